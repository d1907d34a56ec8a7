//! The ledger entry of one node. It decides which steward works on the node, and when another one takes over.

use std::time::Duration;

use crate::context::Context;
use crate::decide::policy::describe_hold;
use crate::know::ledger::budget;
use crate::know::ledger::store::LedgerChange;
use crate::model::schedule::{self, CONFIRMATION_GIVEN_UP, TAINT_ENTRY_DELAY};
use crate::rules::cold_start;
use crate::rules::shared::failure::FailedNode;
use crate::rules::shared::planned;
use detector_core::profile::WRITE_TIMEOUT;
use detector_core::time::Instant;
use detector_core::verdict::{Hold, Verdict};
use detector_k8s::objects::ledger::{LedgerEntry, Progress};

/// If the judge says nothing about a node for this time, the node's ledger entry gives its budget back.
const PLACE_GIVEN_UP_AFTER: Duration = Duration::from_secs(60);

/// What the steward that works on a node is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Activity {
    /// It keeps its place in the budget, if it has one.
    Working,
    /// It only waits, so another node can have its place in the budget.
    Waiting,
    /// Its confirmations fail, and another steward may hear more observers.
    Failing,
}

/// This steward's knowledge of the ledger entry of one node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ownership {
    /// Whether this steward wrote the entry for this verdict.
    pub(crate) is_own: bool,
    /// The entry, and when this steward last saw it change.
    entry: Option<(LedgerEntry, Instant)>,
    /// Why this steward does not act, as it was recorded last.
    hold: Option<Hold>,
}

/// Returns `entry` with this steward's progress and the state of the node. `waits`: the remediation needs no budget now.
fn updated_entry(entry: &LedgerEntry, progress: Progress, node: &FailedNode, waits: bool) -> LedgerEntry {
    let mut next = entry.clone();
    next.progress = next.progress.max(progress);
    if node.is_dead() {
        next.progress = next.progress.max(Progress::Condemned);
    }
    next.reboot |= node.is_rebooting();
    next.shutdown |= node.is_leaving();
    next.deaf = node.verdict() == Some(Verdict::Deaf);
    next.waits = match next.progress {
        Progress::Done => false,
        _ if node.is_dead() => waits,
        // A leaving node needs no budget, even if its taint has taken long. A deaf one keeps its place.
        progress => progress == Progress::Deleted && !next.deaf,
    };
    next
}

/// Lets the entry of a dead node wait if the budget has no place for it. `is_new`: this death has had no entry yet.
fn within_budget(mut entry: LedgerEntry, is_new: bool, node: &FailedNode, context: &Context) -> LedgerEntry {
    if !budget::needs_death_budget(&entry) || !node.is_dead() {
        return entry;
    }
    let has_groups = context.mesh.has_stewards();
    entry.waits = has_groups && !context.has_budget_for(&entry);
    // No move is forced beyond a third, so a place in that time is no turn for it.
    let misses_turn = entry.waits || (has_groups && !context.outage.is_small());
    entry.awaits_turn = misses_turn && (entry.awaits_turn || is_new);
    entry
}

impl Ownership {
    /// The ownership for the next boot of the same node. The ledger may still have the entry of this boot.
    pub(crate) fn for_next_boot(self) -> Self {
        Self {
            entry: self.entry,
            ..Self::default()
        }
    }

    /// Notes when the ledger entry has changed.
    pub(crate) fn note_entry(&mut self, node: &mut FailedNode, context: &Context) {
        let entry = context.ledger.get(node.subject());
        if entry != self.entry.as_ref().map(|(entry, _)| entry) {
            self.entry = entry.map(|entry| (entry.clone(), context.now));
        }
        let announces_reboot = entry.is_some_and(|entry| {
            entry.reboot && entry.boot == node.incident().boot && entry.progress != Progress::Revoked
        });
        if announces_reboot {
            node.handle_entered_reboot(context.now);
        }
    }

    /// Sets the hold, and records a new one once.
    pub(crate) fn set_hold(&mut self, hold: Option<Hold>, node: &FailedNode, context: &mut Context) {
        if self.hold == hold {
            return;
        }
        self.hold = hold;
        if let Some(hold) = hold {
            let what = if hold == Hold::Budget && node.tainted_at().is_some() {
                "has stopped the traffic to this node, but does not move all its pods yet"
            } else {
                "does not act on this node"
            };
            let note = format!("this steward {what}: {}", describe_hold(hold));
            context.report_hold(node.incident(), hold, note);
        }
    }

    /// Enters the node in the ledger. This is the first write of each remediation.
    pub(crate) fn enter(&mut self, node: &FailedNode, context: &mut Context) {
        let subject = node.subject();
        if !context.reached(schedule::turn_at(node.failed_at(), context.mesh.rank))
            || context.ledger.is_busy(subject)
        {
            return;
        }
        if !context.ledger.is_readable() {
            if context.ledger.has_fault() {
                self.set_hold(Some(Hold::Ledger), node, context);
            }
            return;
        }
        let Some(object) = context.nodes.get(subject) else {
            return;
        };
        let zone = context
            .mesh
            .members
            .get(&subject)
            .map(|member| member.zone.clone());
        let entry = LedgerEntry {
            subject,
            node: object.name.clone(),
            uid: object.uid.clone(),
            zone: zone.unwrap_or_default(),
            boot: node.incident().boot,
            incident: node.incident().id,
            steward: context.config.own,
            progress: if node.is_dead() {
                Progress::Condemned
            } else {
                Progress::Leaving
            },
            reboot: node.is_rebooting(),
            shutdown: planned::of(subject, context).is_shutdown(),
            deaf: node.verdict() == Some(Verdict::Deaf),
            waits: false,
            awaits_turn: false,
            verdict_ms: node.verdict_ms(),
            unknown: serde_json::Map::new(),
        };
        self.queue(within_budget(entry, true, node, context), node, context);
    }

    /// Queues an entry, if the budget allows it. Returns whether it does.
    fn queue(&mut self, entry: LedgerEntry, node: &FailedNode, context: &mut Context) -> bool {
        let is_allowed = context.has_budget_for(&entry);
        // An entry that waits for its place keeps its hold.
        if !entry.waits || self.hold != Some(Hold::Budget) {
            self.set_hold((!is_allowed).then_some(Hold::Budget), node, context);
        }
        if is_allowed {
            context.ledger.queue(entry.subject, LedgerChange::Put(entry));
        }
        is_allowed
    }

    /// Updates the ledger entry of this steward to what is done, as the next steward continues from there. If nothing
    /// has changed for too long, it renews the entry, so that no other steward takes over. `needs_place`: the node has, or
    /// asks for, a place in the budget.
    pub(crate) fn update(
        &mut self,
        entry: &LedgerEntry,
        (progress, activity): (Progress, Activity),
        needs_place: bool,
        node: &FailedNode,
        context: &mut Context,
    ) {
        if context.ledger.is_busy(entry.subject) {
            return;
        }
        let next = updated_entry(entry, progress, node, !needs_place);
        let next = within_budget(next, entry.progress == Progress::Leaving, node, context);
        if entry.waits && next.waits && node.is_dead() {
            self.set_hold(needs_place.then_some(Hold::Budget), node, context);
        }
        let is_only_tainted = next.progress == Progress::Tainted
            && *entry
                == LedgerEntry {
                    progress: entry.progress,
                    ..next.clone()
                };
        let has_news = next != *entry && (!is_only_tainted || context.reached(self.enter_taint_at()));
        if has_news {
            let is_queued = self.queue(next, node, context);
            // If the budget is full, others can only take over an entry that waits.
            if is_queued || !entry.waits {
                return;
            }
        }
        if activity == Activity::Failing {
            return;
        }
        let renew_at = schedule::renewal_due(self.changed_at(node), self.next_step_due(entry, node, context));
        context.renew_entry(entry, renew_at);
    }

    /// When the ledger says that the node is tainted, if nothing else changes before.
    fn enter_taint_at(&self) -> Instant {
        let changed_at = self.entry.as_ref().map(|(_, since)| *since);
        changed_at.unwrap_or_default() + TAINT_ENTRY_DELAY
    }

    /// Takes the node over from another steward, if the ledger stands still. Returns whether this steward
    /// tries to.
    pub(crate) fn take_over(
        &mut self,
        entry: &LedgerEntry,
        node: &FailedNode,
        context: &mut Context,
    ) -> bool {
        if !context.reached(self.take_over_at(entry, node, context)) {
            self.set_hold(None, node, context);
            return false;
        }
        if context.ledger.is_busy(entry.subject) {
            return false;
        }
        let next = updated_entry(entry, entry.progress, node, entry.waits);
        let mut next = within_budget(next, entry.progress == Progress::Leaving, node, context);
        next.steward = context.config.own;
        self.queue(next, node, context);
        true
    }

    /// Since when the entry has stood still for this verdict.
    fn changed_at(&self, node: &FailedNode) -> Instant {
        let changed_at = self.entry.as_ref().map(|(_, since)| *since);
        changed_at.unwrap_or_default().max(node.failed_at())
    }

    /// When the other stewards expect the next change of the entry.
    fn next_step_due(&self, entry: &LedgerEntry, node: &FailedNode, context: &Context) -> Instant {
        if !node.is_dead() && !cold_start::lacks_taint(entry.subject, context) {
            // Only marks may be left, and those of operators' pods come last. A renewal after their time shows that they were sent.
            let marks_due = node.operator_marks_due();
            return if entry.deaf && self.changed_at(node) < marks_due {
                marks_due + WRITE_TIMEOUT * 2
            } else {
                Instant::NEVER
            };
        }
        let profile = &context.config.profile;
        schedule::next_step_due(
            entry.progress,
            self.changed_at(node),
            node.confirmation_due(profile),
            schedule::confirmation_timeout(profile),
        )
    }

    fn take_over_at(&self, entry: &LedgerEntry, node: &FailedNode, context: &Context) -> Instant {
        // The other steward's renewal may be on its way, behind another write.
        let mut due = self.next_step_due(entry, node, context) + context.slowness(2);
        if entry.progress == Progress::Condemned && context.slices.has_many_on(&node.incident().node) {
            // Its first renewal is among the patches, whose latency no other steward sees.
            due = due + WRITE_TIMEOUT;
        }
        // A steward whose own confirmations have failed first leaves the node to the others.
        let others_first_until = node
            .unconfirmed_since()
            .map_or(due, |since| since + CONFIRMATION_GIVEN_UP);
        schedule::turn_at(due.max(others_first_until), context.mesh.rank)
    }

    /// Ends the use of the budget by an entry on which no steward will work any more. The node opted out
    /// during its remediation, or no judge has said anything about it for a long time.
    pub(crate) fn give_up_place(&self, node: &FailedNode, context: &mut Context) {
        if let Some((entry, _)) = &self.entry
            && budget::needs_budget(entry)
            && !context.ledger.is_busy(entry.subject)
            && context.reached(self.give_up_at(node, context))
        {
            let mut entry = entry.clone();
            entry.progress = Progress::Done;
            context.ledger.queue(entry.subject, LedgerChange::Put(entry));
        }
    }

    fn give_up_at(&self, node: &FailedNode, context: &Context) -> Instant {
        let Some((entry, since)) = &self.entry else {
            return Instant::NEVER;
        };
        // A steward with other options may still work on a node that is left out here.
        let may_continue = entry.steward != context.config.own && context.is_left_out(node.subject());
        let after = if node.verdict().is_none() || may_continue {
            PLACE_GIVEN_UP_AFTER
        } else {
            Duration::ZERO
        };
        schedule::turn_at(*since + after, context.mesh.rank)
    }

    /// Marks the entry as revoked, as the node is heard again. Returns whether it does so now.
    pub(crate) fn revoke(&self, node: &FailedNode, context: &mut Context) -> bool {
        let subject = node.subject();
        let entry = context.ledger.get(subject);
        let Some(entry) = entry.filter(|entry| entry.progress != Progress::Revoked) else {
            return false;
        };
        // The other steward may have seen the silence of the kubelets already, or be on the larger side of a partition.
        let is_only_held = entry.steward != context.config.own && context.outage.holds(subject);
        let is_due = !is_only_held
            && !context.ledger.is_busy(subject)
            && !context.is_gone(subject)
            && context.reached(self.revoke_at(node, context));
        if is_due {
            let entry = LedgerEntry {
                progress: Progress::Revoked,
                waits: false,
                steward: context.config.own,
                ..entry.clone()
            };
            context.ledger.queue(subject, LedgerChange::Put(entry));
        }
        is_due
    }

    /// The steward that wrote the entry revokes it at once. Another one does it if the ledger stands still.
    fn revoke_at(&self, node: &FailedNode, context: &Context) -> Instant {
        match &self.entry {
            None => Instant::NEVER,
            Some((entry, since)) if entry.steward == context.config.own => *since,
            Some((_, since)) => {
                let since = (*since).max(node.heard_again_at());
                schedule::turn_at(since + WRITE_TIMEOUT, context.mesh.rank)
            }
        }
    }
}
