//! The proof Off: a taint by which somebody says that the machine is off. It counts only if it came after the host's last
//! sign of life. The states of the Node show the order, so no clocks are compared.

use crate::context::Context;
use crate::model::task::Incident;
use crate::rules::shared::failure::FailedNode;
use detector_core::time::Instant;
use detector_k8s::objects::Taint;
use detector_k8s::objects::fence::{BootTaint, FenceRequest};

/// What this steward has seen of such taints on one Node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum OffTaint {
    /// Nothing that says when one came.
    #[default]
    Unseen,
    /// The Node had our taint for this death, and none of them.
    Absent,
    /// One that proves Off has been there since this time.
    Proves(Instant),
    /// One is there that proves nothing. Only its removal changes that.
    Old,
}

impl OffTaint {
    pub(super) const fn for_next_boot(self) -> Self {
        match self {
            Self::Unseen | Self::Absent => Self::Unseen,
            Self::Proves(_) | Self::Old => Self::Old,
        }
    }

    /// Since when the proof holds.
    pub(crate) const fn proves_since(self) -> Option<Instant> {
        match self {
            Self::Proves(since) => Some(since),
            Self::Unseen | Self::Absent | Self::Old => None,
        }
    }

    /// Handles that the host has lived after this time. A taint that came later may still be right.
    pub(super) fn handle_life_after(&mut self, at: Instant) {
        if self.proves_since().is_some_and(|since| since <= at) {
            *self = Self::Old;
        }
    }

    /// The state that follows from the present Node and the verdict.
    pub(super) fn next(self, node: &FailedNode, context: &Context) -> Self {
        let incident = node.incident();
        let is_silent = node.is_dead() || node.verdict().is_none();
        match (self, taints(incident, context).next()) {
            (_, None) if node.is_dead() && node.tainted_at().is_some() => Self::Absent,
            (_, None) => Self::Unseen,
            (_, Some(_)) if !is_silent => Self::Old,
            (Self::Absent, Some(_)) => Self::Proves(context.now),
            (Self::Unseen, Some(_)) if node.is_dead() && is_recorded_as_new(incident, context) => {
                Self::Proves(context.now)
            }
            (state @ (Self::Unseen | Self::Proves(_) | Self::Old), Some(_)) => state,
        }
    }
}

/// The taints that say that the host is off. Our own says nothing, nor does an operator's word about another boot.
pub(crate) fn taints<'a>(incident: &Incident, context: &'a Context) -> impl Iterator<Item = &'a Taint> {
    let (boot, force) = (incident.boot, context.config.settings.force.as_ref());
    let node = context.nodes.get(incident.subject);
    node.into_iter()
        .flat_map(|node| &node.taints)
        .filter(move |taint| {
            force.is_some_and(|force| force.says_off(&taint.key))
                && BootTaint::of(taint).is_none_or(|own| own == BootTaint::Operator(boot))
        })
}

/// Whether the Node itself shows that the taint came after the last sign of life, to a steward that has not seen it come.
fn is_recorded_as_new(incident: &Incident, context: &Context) -> bool {
    let request = context
        .nodes
        .get(incident.subject)
        .and_then(|node| node.fence_wanted);
    let death = context.ledger.get(incident.subject).map(|entry| entry.incident);
    // Stewards remove an operator's word about a host that they hear, or ask for its reboot.
    let by_operator = || taints(incident, context).any(|taint| BootTaint::of(taint).is_some());
    match request {
        Some(FenceRequest::NeedsReboot) => false,
        Some(FenceRequest::PodsWait(asked_in)) if Some(asked_in) == death => true,
        Some(FenceRequest::PodsWait(_)) | None => by_operator(),
    }
}
