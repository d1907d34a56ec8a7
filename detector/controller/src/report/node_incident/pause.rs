//! Tells a short pause from a silence that outlasted `move-after`.

use super::NodeIncident;
use crate::model::incident::Step;
use detector_core::verdict::Verdict;

/// The course of the verdicts `Dead` since a host was last healthy, by the records of one steward.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Silence {
    /// There was no such verdict.
    #[default]
    None,
    /// The last one still stands.
    Open,
    /// Each one ended before the pods were given up.
    Short,
    /// One did not.
    Long,
}

impl Silence {
    /// The state after this step.
    #[must_use]
    pub fn after(self, step: &Step) -> Self {
        let is = |wanted| matches!(step, Step::Verdict { verdict, .. } if *verdict == wanted);
        match (self, step) {
            (Self::None | Self::Short, _) if is(Verdict::Dead) => Self::Open,
            (Self::Open, Step::Paused) => Self::Short,
            (Self::Open, Step::Revoked) => Self::Long,
            _ => self,
        }
    }
}

impl NodeIncident {
    /// Whether this was a pause that moved nothing.
    #[must_use]
    pub fn is_short_pause(&self) -> bool {
        self.short_pause == Some(true)
    }

    /// Whether the node is dead, but may still turn out to have paused.
    #[must_use]
    pub fn may_become_short_pause(&self) -> bool {
        self.verdict == Some(Verdict::Dead) && self.heard_again_ms.is_none() && !self.has_given_up()
    }

    fn has_given_up(&self) -> bool {
        self.moving_pods().next().is_some()
            || self.leases.values().any(|lease| lease.decided_ms.is_some())
            || self
                .force
                .iter()
                .any(|force| force.request.is_some() || force.fence.is_some())
    }

    /// Adds whether one steward saw a short pause. A no is final, and a yes holds only while the host is heard.
    pub(super) fn merge_short_pause(&mut self, own: Option<bool>) {
        let agreed = self.short_pause.into_iter().chain(own).min();
        self.short_pause = agreed
            .map(|is_short| is_short && !self.has_given_up())
            .filter(|is_short| !is_short || self.heard_again_ms.is_some());
    }
}
