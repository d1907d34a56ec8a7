//! Follows the Lease of one kubelet, and finds out when it is overdue.

use std::time::Duration;

use crate::context::Context;
use crate::model::task::Incident;
use crate::rules::shared::kubelet_lease::{History, Reads, Renewal};
use detector_k8s::call::WriteKind;
use detector_k8s::read::Read;

/// A Lease is overdue if it has not changed for a period and this time. On a sick node, the wait begins 3 s after the fault, when the agent
/// or the kubelet is missed. So a kubelet may restart for 15 s. After a renewal, the wait is a period longer: the agent may
/// have been down for long, and a kubelet that restarts just before its next renewal needs that time.
const MARGIN: Duration = Duration::from_secs(2);

/// The pause is at least this for each Lease that is followed, as a bad release may crash all agents.
const PAUSE_PER_LEASE: Duration = Duration::from_millis(250);

/// What the reads have shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lease {
    /// It has not changed since the first read, and the wait is not over.
    Unknown,
    /// It has changed, or there is no Lease that could be overdue.
    Renewed,
    Overdue,
}

/// The reads of one Lease.
#[derive(Debug)]
pub(crate) struct LeaseWatch {
    reads: Reads,
    /// The kind of write that stalls while the reads fail.
    blocks: Option<WriteKind>,
    history: Option<History>,
    state: Lease,
}

impl LeaseWatch {
    /// Starts the reads after this pause.
    pub(crate) fn new(pause: Duration, blocks: Option<WriteKind>, context: &Context) -> Self {
        Self {
            reads: Reads {
                due: Some(context.after(pause)),
                has_failed: false,
            },
            blocks,
            history: None,
            state: Lease::Unknown,
        }
    }

    /// The newest change, unless the Lease is overdue.
    pub(crate) fn renewal(&self) -> Option<Renewal> {
        self.history?.renewal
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
        let Some(answer) = self.reads.poll(&read, self.blocks, incident, context) else {
            return self.state;
        };
        let due = self.reads.due.insert(context.after(pause(context)));
        let Ok(sample) = answer else {
            return self.state;
        };
        let history = self
            .history
            .get_or_insert_with(|| History::new(&incident.node, &sample));
        if history.note(&incident.node, &sample).is_some() || history.period().is_none() {
            self.state = Lease::Renewed;
        }
        let Some(period) = history.period() else {
            return self.state;
        };
        let (since, has_changed) = (history.silent_since(), history.changed_at > history.first_at);
        let overdue_at = since + period * (1 + u32::from(has_changed)) + MARGIN;
        if history.read_at >= overdue_at {
            (self.state, history.renewal) = (Lease::Overdue, None);
        } else if overdue_at < due.at && since < sample.reading.arrived_at {
            // A Lease that has just changed keeps its pause, or many crashed agents would cause too many reads.
            *due = context.after(overdue_at.since(context.now));
        }
        self.state
    }
}

/// The shortest pause between two reads of a Lease, if so many are followed.
pub(crate) fn pause_among(leases: usize) -> Duration {
    PAUSE_PER_LEASE.saturating_mul(u32::try_from(leases).unwrap_or(u32::MAX))
}
