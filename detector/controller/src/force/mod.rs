//! The forced move: pods that must run only once leave a dead node, on a proof about this boot.
//!
//! Silence is no proof, as a host that is cut off still writes. So the order is:
//!
//! 1. A [survey](crate::decide::survey) reads the pods and their volumes, and [coverage](crate::decide::coverage) says which of them wait and what covers them.
//!    [Volumes](crate::decide::volumes) whose pods are gone can wait too.
//! 2. With a proof, all pods are marked. Without one, the condition `FenceWanted` asks for it.
//! 3. After a confirmation, and for a gate the votes of its guards ([`gate_proof`]), one write to the Node commits the move.
//!    The [`forced_move`] then sets the pods to `Failed` and deletes them ([`ending`]). If the host returns or the steward dies
//!    meanwhile, [`leftovers`] finishes what has begun.
//! 4. At the next boot, the [`release`] gives the Node back.
//!
//! The Node holds the whole record, and each write to it names the version that it is based on. So no ledger entry says
//! who works: the stewards act in turn, each does what those before it have not done, and two at once do no harm.

mod ending;
mod forced_move;
pub(super) mod gate_notices;
mod gate_proof;
mod heartbeat;
mod leftovers;
mod off;
mod release;

use crate::cache::Reader;
use crate::context::Context;
use crate::force::forced_move::ForcedMove;
use crate::force::leftovers::Leftovers;
use crate::force::off::OffTaint;
use crate::force::release::Release;
use crate::node::failed_node::FailedNode;
use crate::purpose::{ForceCall, NodeCall};
use detector_core::time::Instant;
use detector_k8s::objects::OwnTaint;
use detector_k8s::objects::ledger::Progress;
use detector_k8s::reply::Outcome;

pub(super) use release::{ReleaseWrite, has_records, keeps_taint};

/// This steward's part in the forced move of one node.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeForce {
    off: OffTaint,
    /// The move, while the node is dead and in remediation.
    forced_move: Option<Box<ForcedMove>>,
    pub(crate) leftovers: Leftovers,
    release: Release,
}

impl NodeForce {
    /// Keeps what also holds for the next boot.
    pub(crate) fn for_next_boot(self) -> Self {
        Self {
            off: self.off.for_next_boot(),
            ..Self::default()
        }
    }

    /// Forgets all work, as its calls were cancelled.
    pub(crate) fn stop(&mut self) {
        (self.forced_move, self.release) = (None, Release::default());
        self.leftovers.stop();
    }

    /// Does all that is due.
    pub(crate) fn step(&mut self, node: &FailedNode, context: &mut Context) {
        if context.config.settings.force.is_none() {
            return;
        }
        self.off.note(node, context);
        if is_in_remediation(node, context) {
            let forced_move = self.forced_move.get_or_insert_default();
            forced_move.step(&mut self.off, node, context);
            if std::mem::take(&mut forced_move.has_seen_leftover) {
                self.leftovers.start(context.now);
            }
        } else if self.forced_move.take().is_some() {
            context.cancel(node.incident.subject, |call| matches!(call, NodeCall::Force(_)));
            context.stop_reading(node.incident.subject, Reader::Force);
        }
        self.leftovers.step(node, context);
        let may_unfence = !self.leftovers.keeps_fence();
        self.release.step(may_unfence, &node.incident, context);
    }

    /// Handles the result of a confirmation that ended at `at`.
    pub(crate) fn handle_confirmation(&mut self, nonce: u64, is_dead: bool, at: Instant, now: Instant) {
        if let Some(forced_move) = &mut self.forced_move {
            forced_move.handle_confirmation(nonce, is_dead, at, now);
        }
    }

    /// Handles that all guards in this version of the Node have voted.
    pub(crate) fn handle_gate_proof(&mut self, resource_version: &str) {
        if let Some(forced_move) = &mut self.forced_move {
            forced_move.gate.handle_proof(resource_version);
        }
    }

    /// Handles the answer to a call of the move.
    pub(crate) fn handle_answer(
        &mut self,
        call: ForceCall,
        outcome: Outcome,
        node: &FailedNode,
        context: &mut Context,
    ) {
        if let Some(forced_move) = &mut self.forced_move {
            forced_move.handle_answer(call, outcome, &node.incident, context);
        }
    }

    /// The part that gives the Node back.
    pub(crate) const fn release(&mut self) -> &mut Release {
        &mut self.release
    }

    /// When the next step is due.
    pub(crate) fn deadline(&self, context: &Context) -> Instant {
        let of_move = self.forced_move.as_ref().map(|work| work.deadline(context));
        context.first_timer(
            of_move
                .into_iter()
                .chain([self.release.deadline(context), self.leftovers.deadline()]),
        )
    }
}

/// Whether this boot is dead, has had its place in the budget, and has our taint.
fn is_in_remediation(node: &FailedNode, context: &Context) -> bool {
    let subject = node.incident.subject;
    let has_had_budget = context.ledger.get(subject).is_some_and(|entry| {
        entry.boot == node.incident.boot && (Progress::Tainted..Progress::Revoked).contains(&entry.progress)
    });
    node.is_dead()
        && has_had_budget
        && context.hold_of(subject).is_none()
        && context.nodes.has_taint(subject, OwnTaint::Dead)
}
