//! The Lease of one kubelet. It tells a frozen host from a crashed agent, a dead kubelet from one that restarts, and a
//! dead host from one behind a firewall.
//!
//! No clocks of two hosts are compared here.

use std::time::Duration;

use crate::context::Context;
use crate::task::{Incident, Moment};
use detector_core::time::Instant;
use detector_k8s::call::WriteKind;
use detector_k8s::objects::lease::Heartbeat;
use detector_k8s::read::{Answer, Read};

/// A Lease is overdue if it has not changed for a period and this time. On a sick node, the wait begins 3 s after the fault, when the agent
/// or the kubelet is missed. So a kubelet may restart for 15 s. After a renewal, the wait is a period longer: the agent may
/// have been down for long, and a kubelet that restarts just before its next renewal needs that time.
const MARGIN: Duration = Duration::from_secs(2);

/// A kubelet adds up to 4 % to its period, and its request takes time.
const JITTER: Duration = Duration::from_secs(1);

/// The pause is at least this for each Lease that is followed, as a bad release may crash all agents.
const PAUSE_PER_LEASE: Duration = Duration::from_millis(250);

/// An answer that comes this much later than it was due shows an outage of the API server, or a pause of this steward.
const LATE: Duration = Duration::from_millis(2_500);

/// What the reads have shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lease {
    /// It has not changed since the first read, and the wait is not over.
    Unknown,
    /// It has changed, or there is no Lease that could be overdue.
    Renewed,
    Overdue,
}

/// A change of the Lease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Renewal {
    /// The kubelet's wall clock when it sent it, in ms since the epoch.
    pub(crate) renewed_ms: u64,
    /// Whether it is the first since the first read, or since the Lease was overdue.
    pub(crate) is_first: bool,
    /// Whether it follows the one before by one period.
    pub(crate) is_on_beat: bool,
}

/// The reads of one Lease.
#[derive(Debug)]
pub(crate) struct LeaseWatch {
    due: Moment,
    /// The kind of write that stalls while the reads fail.
    blocks: Option<WriteKind>,
    renewal: Option<Renewal>,
    /// The Lease, and since when it is known to be unchanged while the API server answers.
    last: Option<(Heartbeat, Instant)>,
    has_failed: bool,
    has_seen_renewal: bool,
    state: Lease,
}

impl LeaseWatch {
    /// Starts the reads after this pause.
    pub(crate) fn new(pause: Duration, blocks: Option<WriteKind>, context: &Context) -> Self {
        Self {
            due: context.after(pause),
            blocks,
            renewal: None,
            last: None,
            has_failed: false,
            has_seen_renewal: false,
            state: Lease::Unknown,
        }
    }

    /// The newest change, unless the Lease is overdue.
    pub(crate) const fn renewal(&self) -> Option<Renewal> {
        self.renewal
    }

    /// Reads the Lease if that is due, and returns its state. `pause` gives the time to the next read.
    pub(crate) fn step(
        &mut self,
        pause: impl FnOnce(&Context) -> Duration,
        incident: &Incident,
        context: &mut Context,
    ) -> Lease {
        if context
            .nodes
            .get(incident.subject)
            .is_some_and(|node| node.is_lost)
        {
            // Kubernetes has found the same, and the watch shows when that ends.
            return Lease::Overdue;
        }
        let read = Read::Heartbeat {
            node: incident.node.clone(),
        };
        let Some(reading) = context.poll(&mut Some(self.due), &read, self.blocks, incident) else {
            return self.state;
        };
        let is_late = reading.tries > 1 || reading.arrived_at.since(self.due.at) > LATE;
        self.due = context.after(pause(context));
        let Some(Answer::Heartbeats(leases)) = reading.outcome.answer() else {
            self.has_failed = true;
            return self.state;
        };
        let was_down = std::mem::take(&mut self.has_failed) || is_late;
        let lease = leases.get(&incident.node).copied();
        let Some((lease, period)) = lease.zip(lease.and_then(Heartbeat::period)) else {
            self.state = Lease::Renewed;
            return self.state;
        };
        let since = match self.last {
            Some((last, _)) if last != lease => {
                (self.state, self.has_seen_renewal) = (Lease::Renewed, true);
                let distance = Duration::from_millis(lease.renewed_ms.saturating_sub(last.renewed_ms));
                self.renewal = Some(Renewal {
                    renewed_ms: lease.renewed_ms,
                    is_first: self.renewal.is_none(),
                    is_on_beat: (period..=period + JITTER).contains(&distance),
                });
                reading.arrived_at
            }
            Some((_, since)) if !was_down => since,
            _ => reading.arrived_at,
        };
        self.last = Some((lease, since));
        let overdue_at = since + period * (1 + u32::from(self.has_seen_renewal)) + MARGIN;
        if reading.sent.at >= overdue_at {
            (self.state, self.renewal) = (Lease::Overdue, None);
        } else if overdue_at < self.due.at && since < reading.arrived_at {
            // A Lease that has just changed keeps its pause, or many crashed agents would cause too many reads.
            self.due = context.after(overdue_at.since(context.now));
        }
        self.state
    }
}

/// The shortest pause between two reads of a Lease, if so many are followed.
pub(crate) fn pause_among(leases: usize) -> Duration {
    PAUSE_PER_LEASE.saturating_mul(u32::try_from(leases).unwrap_or(u32::MAX))
}
