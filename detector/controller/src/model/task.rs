//! On whose behalf a call is sent, and when.

use std::ops::Add;
use std::time::Duration;

use crate::model::api::{Precondition, RequestId, RequiredVerdict};
use detector_core::identity::{BootId, IncidentId, MemberId};
use detector_core::time::Instant;

/// One suspicion and all that follows, and the node that it is about. Each call and each record belongs to one. The
/// default is for those that concern no single node.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Incident {
    /// 0: a call or record without an incident.
    pub(crate) id: IncidentId,
    pub(crate) subject: MemberId,
    pub(crate) boot: BootId,
    /// Name of the Node.
    pub(crate) node: String,
}

impl Incident {
    /// Creates a precondition: this node must have the given verdict.
    pub(crate) const fn requires(&self, required: RequiredVerdict, not_after: Instant) -> Precondition {
        Precondition {
            subject: self.subject,
            boot: self.boot,
            required,
            not_after,
        }
    }
}

/// Tells the rules apart, so that each one sees and cancels only its own calls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RuleId {
    /// The remediation of a node, from its ledger entry to its recovery.
    #[default]
    Remediation,
    /// The rule about one node in this row of the [table](crate::rules::table).
    Node(usize),
    /// The same for a rule about the whole cluster.
    Cluster(usize),
}

/// One rule's work on one member. It runs again when one of its calls has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Task {
    pub(crate) subject: MemberId,
    pub(crate) rule: RuleId,
}

impl Task {
    /// This task, and those of its rule for these incidents.
    pub(crate) fn and_for(self, others: &[Incident]) -> impl Iterator<Item = Self> {
        let others = others
            .iter()
            .map(move |&Incident { subject, .. }| Self { subject, ..self });
        std::iter::once(self).chain(others)
    }
}

/// A time, and the last call up to it. Many things happen at one time, so only the call tells their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Moment {
    pub(crate) at: Instant,
    pub(crate) call: RequestId,
}

impl Moment {
    /// Whether the request that was sent at this moment came after `other`.
    pub(crate) fn is_after(self, other: Self) -> bool {
        self.call > other.call && self.at >= other.at
    }
}

impl Add<Duration> for Moment {
    type Output = Self;

    fn add(self, pause: Duration) -> Self {
        let at = self.at + pause;
        Self { at, ..self }
    }
}
