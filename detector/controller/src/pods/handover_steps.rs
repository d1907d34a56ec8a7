//! The next step of a pod that was handed over, by the state of its node and of its ReplicaSet.

use std::time::Duration;

use crate::cache::Fresh;
use crate::context::Context;
use crate::decide::owner::PodOwner;
use crate::pods::facts::ANSWER_VALID;
use detector_core::identity::{BootId, MemberId};
use detector_core::verdict::{Cause, Verdict};
use detector_k8s::change::CostChange;
use detector_k8s::objects::{Handover, OwnTaint, Pod};
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

/// A pod that does not become ready returns after this time. Its ReplicaSet then deletes it, and it has a replacement.
const UNREADY_AFTER: Duration = Duration::from_mins(10);

/// The next write for a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NextStep {
    /// It returns to its ReplicaSet.
    GiveBack(CostChange),
    /// It returns to its ReplicaSet, although it does not run.
    GiveBackUnready,
    /// It loses the deletion cost that kept it.
    EndKeeping,
    /// It is deleted.
    Delete,
}

/// State of a node, as far as it decides about its pods.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum NodeState {
    /// This boot is dead.
    Dead(BootId),
    /// This boot is healthy, and its remediation is over.
    Recovered(BootId),
    /// Nothing happens until it is one of the others.
    #[default]
    Other,
}

/// The last outcome of a read about a ReplicaSet or its Deployment. It stays valid while the next one is on its way.
pub(super) fn last_outcome(read: &Read, context: &Context) -> Option<Outcome> {
    let fresh = Fresh::Within {
        age: ANSWER_VALID * 2,
        of: context.now,
    };
    context
        .cache
        .get(read, fresh)
        .map(|reading| reading.outcome.clone())
}

/// State of a node. Only a node that can run and serve pods gives them back. On a node that nobody can reach, pods are
/// ready too, and their ReplicaSet would delete the replacements.
pub(crate) fn state_of(subject: MemberId, context: &Context) -> NodeState {
    let is_in_remediation = context.nodes.has_taint(subject, OwnTaint::Dead)
        || context.ledger.get(subject).is_some()
        || context.nodes.has_taint(subject, OwnTaint::Evacuation)
        || context.sick.get(subject).is_some();
    match context.verdicts.get(subject) {
        Some((boot, Verdict::Dead)) => NodeState::Dead(boot),
        Some((boot, Verdict::Alive)) if !is_in_remediation => NodeState::Recovered(boot),
        Some((boot, Verdict::Degraded)) if !is_in_remediation => {
            let causes = context.verdicts.causes(subject);
            let is_broken = |cause: Cause| {
                matches!(
                    cause,
                    Cause::Kubelet | Cause::Runtime | Cause::Kernel | Cause::Network
                )
            };
            if !causes.is_empty() && !causes.iter().any(is_broken) {
                NodeState::Recovered(boot)
            } else {
                NodeState::Other
            }
        }
        _ => NodeState::Other,
    }
}

/// The change of the deletion cost of a pod that returns. Only a pod of a paused node gets one: it never stopped,
/// and its replacements go. After a reboot, its ReplicaSet decides, and the load spreads.
fn cost_change(pod: &Pod, handover: &Handover, boot: BootId) -> CostChange {
    let was_paused = handover.boot == boot;
    match (was_paused, pod.is_kept()) {
        (true, is_kept) if is_kept || pod.deletion_cost.is_none() => CostChange::Keep,
        (false, true) => CostChange::Remove,
        _ => CostChange::None,
    }
}

/// Whether the pod would run old code after a boot: its ReplicaSet is gone, wants no pod, or is not the newest.
pub(crate) fn is_outdated(owner: &PodOwner) -> bool {
    match owner {
        PodOwner::Gone => true,
        PodOwner::Unreadable | PodOwner::Known(_, None) => false,
        PodOwner::Known(set, Some(deployment)) => set.replicas == 0 || set.revision != deployment.revision,
    }
}

/// The next step of a pod on a healthy node, and how long it waits.
pub(crate) fn next_after_recovery(
    pod: &Pod,
    handover: &Handover,
    owner: &PodOwner,
    boot: BootId,
) -> Option<(NextStep, Duration)> {
    let min_ready = match owner {
        PodOwner::Unreadable => return None,
        // The garbage collector deletes it then.
        PodOwner::Gone => return Some((NextStep::GiveBackUnready, Duration::ZERO)),
        PodOwner::Known(_, Some(deployment)) if !deployment.is_complete => return None,
        PodOwner::Known(_, deployment) => deployment.as_ref().map(|deployment| deployment.min_ready),
    };
    Some(if pod.ready {
        let cost = cost_change(pod, handover, boot);
        (NextStep::GiveBack(cost), min_ready.unwrap_or_default())
    } else if pod.finished {
        (NextStep::GiveBackUnready, Duration::ZERO)
    } else {
        (NextStep::GiveBackUnready, UNREADY_AFTER)
    })
}
