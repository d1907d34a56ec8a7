//! The Lease of one kubelet. It tells a frozen host from a crashed agent, and a dead kubelet from one that restarts.
//!
//! No clocks are compared: the time in the Lease is only a value that changes.

use std::time::Duration;

use crate::context::Context;
use crate::task::{Incident, Moment};
use detector_core::identity::MemberId;
use detector_core::time::Instant;
use detector_k8s::call::WriteKind;
use detector_k8s::objects::lease::Heartbeat;
use detector_k8s::read::{Answer, Read};

/// A Lease is overdue if it has not changed for a period and this time. The wait begins 3 s after the fault, when the agent
/// or the kubelet is missed. So a kubelet may restart for 15 s. After a renewal, the wait is a period longer: the agent may
/// have been down for long, and a kubelet that restarts just before its next renewal needs that time.
const MARGIN: Duration = Duration::from_secs(2);

/// Pause between two reads.
const PAUSE: Duration = Duration::from_secs(2);

/// The pause is at least this for each Lease that is followed, as a bad release may crash all agents.
const PAUSE_PER_LEASE: Duration = Duration::from_millis(250);

/// An answer that comes this much later than it was due shows an outage of the API server, or a pause of this steward.
const LATE: Duration = Duration::from_millis(2_500);

/// What the reads have shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lease {
    /// It has not changed since the first read, and the wait is not over.
    Unknown,
    /// It has changed, or there is no Lease that could be overdue.
    Renewed,
    Overdue,
}

/// The reads of one Lease.
#[derive(Debug)]
pub(super) struct LeaseWatch {
    due: Moment,
    /// The Lease, and since when it is known to be unchanged while the API server answers.
    last: Option<(Heartbeat, Instant)>,
    has_failed: bool,
    has_seen_renewal: bool,
    state: Lease,
}

impl LeaseWatch {
    pub(super) fn new(member: MemberId, context: &mut Context) -> Self {
        context.sick.followed.remove(&member);
        let due = context.after(stagger(context));
        context.sick.followed.insert(member);
        Self {
            due,
            last: None,
            has_failed: false,
            has_seen_renewal: false,
            state: Lease::Unknown,
        }
    }

    /// Reads the Lease if that is due, and returns its state.
    pub(super) fn step(&mut self, incident: &Incident, context: &mut Context) -> Lease {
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
        let blocks = Some(WriteKind::DegradedTaint);
        let Some(reading) = context.poll(&mut Some(self.due), &read, blocks, incident) else {
            return self.state;
        };
        let is_late = reading.tries > 1 || reading.arrived_at.since(self.due.at) > LATE;
        self.due = context.after(PAUSE.max(stagger(context)));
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
                reading.arrived_at
            }
            Some((_, since)) if !was_down => since,
            _ => reading.arrived_at,
        };
        self.last = Some((lease, since));
        let overdue_at = since + period * (1 + u32::from(self.has_seen_renewal)) + MARGIN;
        if reading.sent.at >= overdue_at {
            self.state = Lease::Overdue;
        } else if overdue_at < self.due.at && since < reading.arrived_at {
            // A Lease that has just changed keeps its pause, or many crashed agents would cause too many reads.
            self.due = context.after(overdue_at.since(context.now));
        }
        self.state
    }
}

fn stagger(context: &Context) -> Duration {
    PAUSE_PER_LEASE.saturating_mul(u32::try_from(context.sick.followed.len()).unwrap_or(u32::MAX))
}
