//! The forced move: pods that must run only once leave a dead node, on a proof about this boot.
//!
//! Silence is no proof, as a host that is cut off still writes. So the order is:
//!
//! 1. A [survey](crate::decide::survey) reads the pods and their volumes, and [coverage](crate::decide::coverage) says which of them wait and what covers them.
//!    [Volumes](crate::decide::volumes) whose pods are gone can wait too.
//! 2. With a proof, all pods are marked. Without one, the condition `FenceWanted` asks for it.
//! 3. After a confirmation, and for a gate the votes of its guards ([`gate_proof`]), one write to the Node commits the move.
//!    The [`forced_move`] then sets the pods to `Failed` and deletes them ([`ending`](super::shared::ending)). If the host returns or the steward dies
//!    meanwhile, [`half_ended`] finishes what has begun. [`nudges`] keep the kubelets of the replacements from backing off.
//! 4. At the next boot, [`unfence`] gives the Node back.
//!
//! The Node holds the whole record, and each write to it names the version that it is based on. So no ledger entry says
//! who works: the stewards act in turn, each does what those before it have not done, and two at once do no harm.
//!
//! The [`pod_release`] ends pods in the same way without a proof, if their owners ask for it. Both rules work in
//! [`rounds`].

mod forced_move;
pub(crate) mod gate_notices;
mod gate_proof;
mod half_ended;
mod nudges;
mod pod_release;
mod rounds;
mod unfence;

use std::time::Duration;

use crate::context::Context;
use crate::model::schedule::SLOW_TURN;
use crate::rules::shared::failure::{DRILL_OVER, FailedNode};
use crate::rules::shared::taints;
use crate::write::queue::{Event, Write};
use detector_core::time::Instant;
use detector_k8s::call::{Call, WriteKind};
use detector_k8s::objects::lease::Lease;
use detector_k8s::objects::ledger::Progress;
use detector_k8s::objects::{Node, OwnTaint};

pub(crate) use forced_move::ForcedMove;
pub(crate) use nudges::Nudges;
pub(crate) use pod_release::{PodRelease, may_release};
pub(crate) use unfence::{Unfence, has_records, keeps_taint};

/// While pods wait, the first steward looks at this interval whether their owners have changed something.
const WAITING_LOOK: Duration = Duration::from_secs(30);

/// The write that takes a Lease from its holder on a dead node.
pub(crate) fn vacate_lease(lease: &Lease) -> Write {
    let call = Call::ReleaseLease {
        lease: lease.id.clone(),
        resource_version: lease.resource_version.clone(),
    };
    let note = format!("the Lease {} was held on this node, and is released", lease.id);
    Write::new(WriteKind::Lease, call).then(Event::warning("LeaseReleased", note))
}

/// Whether the forced move is on, and may work on this node. While more than a third of the members are silent, only a move that
/// is committed goes on.
pub(crate) fn may_move(node: &FailedNode, context: &Context) -> bool {
    context.config.settings.force.is_some()
        && (context.outage.is_small() || context.nodes.get(node.subject()).is_some_and(Node::is_fenced))
        && has_had_turn(node, context)
}

/// Whether this boot has had its place in the budget and has our taint, and nothing protects its Node.
fn has_had_turn(node: &FailedNode, context: &Context) -> bool {
    let subject = node.subject();
    let has_had_budget = context.ledger.get(subject).is_some_and(|entry| {
        entry.boot == node.incident().boot
            && !entry.awaits_turn
            && (Progress::Tainted..Progress::Revoked).contains(&entry.progress)
    });
    let is_protected = context.hold_of(subject).is_some() || context.nodes.is_reserved(subject);
    has_had_budget && !is_protected && context.nodes.has_taint(subject, OwnTaint::Dead)
}

/// When it is this steward's turn to write, if the host must be silent for `after`. The other waits that give a host time to
/// return do not apply to one that is off.
fn write_due(after: Duration, off_since: Option<Instant>, node: &FailedNode, context: &Context) -> Instant {
    let profile = &context.config.profile;
    // At the verdict, the host has been silent for a window.
    let silent = node.failed_at() + after.saturating_sub(profile.window);
    let waited = off_since.unwrap_or_else(|| node.confirmation_due(profile).max(node.given_up_at()));
    let in_drill = node.is_drill(context);
    let after_drill = node.failed_at() + if in_drill { DRILL_OVER } else { Duration::ZERO };
    let due = silent.max(waited).max(after_drill) + SLOW_TURN * context.mesh.rank;
    // The survey may start behind a soft taint, but no write may.
    if context.now >= due && !taints::allows_moves(node, context) {
        return Instant::NEVER;
    }
    due
}
