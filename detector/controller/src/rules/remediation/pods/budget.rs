//! When the work on the pods of a dead node needs a place in the budget, and how long it keeps one.

use crate::context::Context;
use crate::model::schedule::BUDGET_KEPT;
use crate::rules::remediation::pods::NodePods;
use crate::rules::shared::failure::FailedNode;
use detector_core::time::Instant;
use detector_k8s::objects::ledger::Progress;

impl NodePods {
    /// Notes when the node first has a place in the budget. It may have waited long for it, so its time with the place counts from
    /// now: the lists for late pods start again, and an old list is replaced before any delete rests on it.
    pub(super) fn note_place(&mut self, node: &FailedNode, context: &Context) {
        if self.started_at.is_some()
            && self.placed_at.is_none()
            && context.ledger.has_death_budget(node.subject())
        {
            (self.placed_at, self.settled) = (Some(context.now), None);
            if self.list.is_some() && !self.facts.has_fresh_list(context.now) {
                self.facts.forget_list();
                self.retry_at = Some(context.now);
            }
        }
    }

    /// Whether the node has work that only a place in the budget allows: handovers that the pace has left, deletes, or the
    /// forced move.
    pub(crate) fn needs_place(&self, node: &FailedNode, context: &Context) -> bool {
        let is_started = self.started_at.is_some() && !self.is_finished();
        let may_force = awaits_forced_move(node, context) && context.outage.is_small();
        is_started && (may_force || self.has_replacements_due(node, context))
    }

    /// Until when the node keeps its place in the budget, even if no write is due. The wait for `move-after` does not use up
    /// its turn.
    fn budget_kept_until(&self, node: &FailedNode) -> Option<Instant> {
        let settled_at = self.settled.map(|(since, _)| since).max(self.placed_at);
        self.started_at.map(|started_at| {
            started_at
                .max(node.given_up_at())
                .max(settled_at.unwrap_or_default())
                + BUDGET_KEPT
        })
    }

    /// Whether no handover or delete is due or under way, so that another node can have the place in the budget.
    pub(crate) fn is_waiting(&self, node: &FailedNode, context: &Context) -> bool {
        let waits_for_reboot = node.is_in_reboot_grace(context) && self.progress >= Progress::Marked;
        self.budget_kept_until(node)
            .is_some_and(|until| context.reached(until) || waits_for_reboot)
            && !self.pods.iter().any(|work| {
                work.needs_budget_until()
                    .is_some_and(|until| !context.reached(until))
            })
            && !self.has_replacements_due(node, context)
    }
}

/// Whether the forced move is on, and waits for the node's first place in the budget.
pub(super) fn awaits_forced_move(node: &FailedNode, context: &Context) -> bool {
    let entry = context.ledger.get(node.subject());
    context.config.settings.force.is_some() && entry.is_some_and(|entry| entry.awaits_turn)
}
