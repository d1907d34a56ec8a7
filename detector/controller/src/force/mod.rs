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
mod kubelet_lease;
mod leftovers;
mod release;

use crate::context::Context;
use crate::failure::FailedNode;
use crate::queue::{Event, Write};
use detector_k8s::call::{Call, WriteKind};
use detector_k8s::objects::lease::Lease;
use detector_k8s::objects::ledger::Progress;
use detector_k8s::objects::{Node, OwnTaint};

pub(super) use forced_move::ForcedMove;
pub(super) use release::{Release, has_records, keeps_taint};

/// The write that takes a Lease from its holder on a dead node.
pub(super) fn release_lease(lease: &Lease) -> Write {
    let call = Call::ReleaseLease {
        lease: lease.id.clone(),
        resource_version: lease.resource_version.clone(),
    };
    let note = format!("the Lease {} was held on this node, and is released", lease.id);
    Write::new(WriteKind::Lease, call).then(Event::warning("LeaseReleased", note))
}

/// Whether the forced move is on, and this boot has had its place in the budget and has our taint. While more than a third of
/// the members are silent, only a move that is committed goes on.
pub(super) fn may_move(node: &FailedNode, context: &Context) -> bool {
    let subject = node.incident.subject;
    let has_had_budget = context.ledger.get(subject).is_some_and(|entry| {
        entry.boot == node.incident.boot
            && !entry.awaits_turn
            && (Progress::Tainted..Progress::Revoked).contains(&entry.progress)
    });
    context.config.settings.force.is_some()
        && has_had_budget
        && (context.outage.is_small() || context.nodes.get(subject).is_some_and(Node::is_fenced))
        && context.hold_of(subject).is_none()
        && context.nodes.has_taint(subject, OwnTaint::Dead)
}
