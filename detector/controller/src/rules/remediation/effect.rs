//! The effect of our taint `dead`. The descheduler evicts the pods of a node with `NoSchedule`, so the taint is soft in a short
//! pause and in the recovery. **It is hard whenever a replacement could otherwise be scheduled to a silent node.**
//!
//! The scheduler does not know whose pod it replaces. So the taints of all silent nodes are hard while the pods of one move.

use std::time::Duration;

use crate::context::Context;
use crate::know::cache::Fresh;
use crate::model::schedule::{RETRY, SLOW_TURN};
use crate::model::task::Moment;
use crate::rules::returns::handover_steps::paused_boot;
use crate::rules::shared::failure::FailedNode;
use crate::rules::shared::taints::{self, TaintChange};
use detector_core::identity::MemberId;
use detector_core::mode::Mode;
use detector_k8s::objects::{Node, OwnTaint, Pod, TaintEffect};
use detector_k8s::read::Read;

/// The taint turns hard so long before the pods are given up. That is enough for the write, for those of other silent nodes, and
/// for the scheduler's watch. A longer lead would let the descheduler meet shorter pauses, so it does not grow
/// with the latency of the API server. The moves wait for a slow write instead.
const LEAD: Duration = Duration::from_millis(150);

/// A ReplicaSet has created the replacement of a pod so long after its handover.
const CREATION: Duration = Duration::from_millis(300);

/// Whether a fence or a gate can make new pods useless or harmful there, even while the node is heard.
fn is_always_hard(member: MemberId, context: &Context) -> bool {
    let is_gated = |node: &Node| {
        let gate = node.boot.and_then(|boot| node.armed_gate(boot));
        gate.is_some_and(|gate| gate.terms.mode == Mode::Enforce)
    };
    let node = context.nodes.get(member);
    node.is_some_and(|node| node.fence.is_some() || is_gated(node))
}

/// Whether a node in its recovery has just been suspected again, while the pods of another one move. Its verdict may come after their replacements.
fn is_silent_beside_moves(member: MemberId, context: &Context) -> bool {
    let [_, is_any_hard] = taints::at_work(member, context);
    is_any_hard && !context.reached(context.verdict_expected_until(member))
}

/// The write of the taint that a node in remediation needs now.
pub(super) fn due_change(node: &FailedNode, context: &Context) -> TaintChange {
    let [_, is_any_hard] = taints::at_work(node.subject(), context);
    let is_hard = context.reached(node.given_up_at().before(LEAD))
        || is_always_hard(node.subject(), context)
        || is_any_hard;
    if is_hard {
        TaintChange::Add
    } else {
        TaintChange::AddSoft
    }
}

/// Makes the taint of a node soft when it is heard and can run pods, and no replacement waits for a node.
#[derive(Clone, Debug, Default)]
pub(super) struct Softening {
    /// Wall clock of the verdict that has made the taint hard. Each pod that was created since then may be a replacement.
    since_ms: Option<u64>,
    /// When the pods without a node are listed.
    due: Option<Moment>,
}

impl Softening {
    pub(super) fn step(&mut self, node: &FailedNode, context: &mut Context) {
        let (member, incident) = (node.subject(), node.incident());
        let effect = context.nodes.effect(member, OwnTaint::Dead);
        let is_hard = effect == Some(TaintEffect::Hard);
        let verdict_ms = context.ledger.get(member).map(|entry| entry.verdict_ms);
        self.since_ms = self.since_ms.or(verdict_ms).filter(|_| is_hard);
        if effect.is_none() || node.needs_remediation() {
            self.due = None;
            return;
        }
        let must_be_hard = is_always_hard(member, context) || is_silent_beside_moves(member, context);
        let turn = SLOW_TURN * context.mesh.rank_beside(&incident.node);
        if must_be_hard && !is_hard && context.reached(node.heard_again_at() + turn) {
            taints::write((OwnTaint::Dead, TaintChange::Harden), None, incident, context);
        }
        if !is_hard || must_be_hard || paused_boot(member, context).is_none() {
            self.due = None;
            return;
        }
        let due = *self.due.get_or_insert_with(|| context.after(CREATION + turn));
        let Some(list) = context.read(&Read::pods_on(""), Fresh::After(due), None, incident) else {
            return;
        };
        // The time of a pod is rounded down to seconds.
        let waits =
            |pod: &Pod| !pod.terminating && pod.created_ms + 1_000 > self.since_ms.unwrap_or_default();
        if list.pods().is_some_and(|pods| !pods.iter().any(waits)) {
            taints::write((OwnTaint::Dead, TaintChange::Soften), None, incident, context);
        } else {
            self.due = Some(context.after(RETRY + turn));
        }
    }
}
