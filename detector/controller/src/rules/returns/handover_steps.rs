//! The next step of a pod that was handed over, by the state of its node and of its ReplicaSet.

use std::time::Duration;

use crate::context::Context;
use crate::decide::owner::PodOwner;
use crate::know::cache::Fresh;
use crate::model::schedule::ANSWER_VALID;
use crate::rules::evacuation;
use crate::rules::shared::planned::{self, Planned};
use detector_core::identity::{BootId, MemberId};
use detector_core::time::Instant;
use detector_core::verdict::{Cause, Verdict};
use detector_k8s::change::CostChange;
use detector_k8s::objects::{Handover, OwnTaint, Pod};
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

/// So long after the recovery of its node, a pod returns whatever it waits for, and loses our deletion cost. If it is not ready, its
/// ReplicaSet then deletes it, and it has a replacement.
pub(super) const LONGEST_WAIT: Duration = Duration::from_mins(10);

/// So long after its node is back, a pod no longer waits for the end of a rollout. It may hold the very place, port or quota
/// that the rollout waits for.
const ROLLOUT_WAIT: Duration = Duration::from_secs(25);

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
    outcome_as_of(read, context.now.before(ANSWER_VALID), context)
}

/// The last such outcome, if it was fresh at this time or has arrived since.
pub(super) fn outcome_as_of(read: &Read, of: Instant, context: &Context) -> Option<Outcome> {
    let fresh = Fresh::Within {
        age: ANSWER_VALID,
        of,
    };
    context
        .cache
        .get(read, fresh)
        .map(|reading| reading.outcome.clone())
}

/// State of a node. Only a node that can run and serve pods gives them back. On a node that nobody can reach, pods are
/// ready too, and their ReplicaSet would delete the replacements.
///
/// Without a verdict that says so, the word of Kubernetes counts after some minutes from `back_at`, the end of the failure.
pub(crate) fn state_of<'a>(
    subject: MemberId,
    mut handovers: impl Iterator<Item = &'a Handover>,
    back_at: Instant,
    context: &Context,
) -> NodeState {
    let is_in_remediation = context.nodes.has_taint(subject, OwnTaint::Dead)
        || context.ledger.get(subject).is_some()
        || context.is_evacuated(subject)
        || context.sick.get(subject).is_some();
    // A cordoned node has no taint that would tell a new steward of its evacuation.
    let may_be_evacuated =
        planned::of(subject, context) == Planned::Cordoned && evacuation::is_needed(subject, context);
    let is_sure = !context.is_cut_off();
    let causes = context.verdicts.causes(subject);
    let is_broken = |cause: Cause| {
        matches!(
            cause,
            Cause::Kubelet | Cause::Runtime | Cause::Kernel | Cause::Network
        )
    };
    let serves = |verdict| {
        verdict == Verdict::Alive
            || (verdict == Verdict::Degraded && !causes.is_empty() && !causes.iter().any(is_broken))
    };
    match (context.verdicts.get(subject), context.nodes.ready(subject)) {
        (Some((boot, Verdict::Dead)), _) if is_sure => NodeState::Dead(boot),
        _ if is_in_remediation => NodeState::Other,
        (Some((boot, verdict)), _) if is_sure && serves(verdict) && !may_be_evacuated => {
            NodeState::Recovered(boot)
        }
        // It has recovered in a boot without an agent. A boot that had a handover is unknown only to a new steward. That one
        // must hear it first, or its pods would return without the deletion cost that keeps them.
        (Some((boot, Verdict::Unknown)), Some((ready, _)))
            if boot == ready && !may_be_evacuated && handovers.all(|handover| handover.boot != boot) =>
        {
            NodeState::Recovered(boot)
        }
        (_, Some((boot, _))) if context.has_outlasted(subject, back_at) => NodeState::Recovered(boot),
        _ => NodeState::Other,
    }
}

/// Whether the failure or the sickness of this node still lasts.
pub(super) fn is_failing(subject: MemberId, context: &Context) -> bool {
    context.sick.get(subject).is_some()
        || context
            .verdicts
            .get(subject)
            .is_some_and(|(_, verdict)| verdict.needs_remediation())
}

/// The boot whose pods are preferred to their replacements. None: the node is shutting down, or may be unreachable. A drain
/// makes no difference: it may spare these pods for days, while their ReplicaSet would ask no disruption budget.
pub(super) fn preferred_boot(subject: MemberId, context: &Context) -> Option<BootId> {
    context
        .verdicts
        .heard_boot(subject)
        .filter(|_| !planned::of(subject, context).is_shutdown())
}

/// The change of the deletion cost of a pod that returns. Only a pod of a paused node gets one: it never stopped,
/// and its replacements go. After a reboot, its ReplicaSet decides, and the load spreads.
fn cost_change(pod: &Pod, handover: &Handover, preferred: Option<BootId>) -> CostChange {
    let was_paused = Some(handover.boot) == preferred;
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

/// Whether the host has booted since the handover, and has not made this pod ready again yet.
pub(super) fn is_starting_again(pod: &Pod, subject: MemberId, context: &Context) -> bool {
    let boot = context.nodes.get(subject).and_then(|node| node.boot);
    !pod.ready
        && pod
            .handover
            .as_ref()
            .zip(boot)
            .is_some_and(|(handover, boot)| handover.boot != boot)
}

/// Whether the owner wants one pod, and has a ready one. A second one would spread no load.
pub(super) fn has_its_only_pod(owner: &PodOwner) -> bool {
    matches!(owner, PodOwner::Known(set, _) if (set.replicas, set.ready) == (1, 1))
}

/// The next step of a pod on a node that has been back for this time, and how long it waits.
pub(crate) fn next_after_recovery(
    pod: &Pod,
    handover: &Handover,
    owner: &PodOwner,
    preferred: Option<BootId>,
    back_for: Duration,
) -> Option<(NextStep, Duration)> {
    let deployment = match owner {
        PodOwner::Unreadable => return None,
        // The garbage collector deletes it then.
        PodOwner::Gone => return Some((NextStep::GiveBackUnready, Duration::ZERO)),
        PodOwner::Known(_, deployment) => deployment.as_ref(),
    };
    let rollout = deployment.filter(|deployment| !deployment.is_complete);
    if rollout.is_some_and(|rollout| !rollout.is_halted) && back_for < ROLLOUT_WAIT {
        return None;
    }
    let is_in_the_way = rollout.is_some() || is_outdated(owner);
    if pod.ready {
        let min_ready = deployment
            .filter(|_| !is_in_the_way)
            .map(|deployment| deployment.min_ready);
        Some((
            NextStep::GiveBack(cost_change(pod, handover, preferred)),
            min_ready.unwrap_or_default(),
        ))
    } else {
        (pod.finished || is_in_the_way).then_some((NextStep::GiveBackUnready, Duration::ZERO))
    }
}
