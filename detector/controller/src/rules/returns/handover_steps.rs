//! The next step of a pod that was handed over, by the state of its node and of its ReplicaSet.

use std::time::Duration;

use crate::context::Context;
use crate::decide::owner::PodOwner;
use crate::decide::surplus::Keep;
use crate::know::cache::Fresh;
use crate::model::schedule::ANSWER_VALID;
use crate::rules::evacuation;
use crate::rules::shared::planned::{self, Planned};
use detector_core::identity::{BootId, MemberId};
use detector_core::time::Instant;
use detector_core::verdict::{Cause, Verdict};
use detector_k8s::objects::ledger::Progress;
use detector_k8s::objects::{Handover, Node, OwnTaint, Pod};
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

/// So long after the recovery of its node, a pod returns whatever it waits for. If it is not ready, its ReplicaSet then deletes it,
/// and it has a replacement.
pub(super) const LONGEST_WAIT: Duration = Duration::from_mins(10);

/// So long after its node has rebooted, a pod no longer waits for the end of a rollout. It may hold the very place, port or quota
/// that the rollout waits for.
const ROLLOUT_WAIT: Duration = Duration::from_secs(25);

/// The next write for a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NextStep {
    /// It returns to its ReplicaSet as a part of a [settlement](super::settlement).
    Settle(Keep),
    /// It returns to its ReplicaSet at once, although it does not run.
    GiveBackUnready,
    /// It was to go and has stayed, so it loses our deletion cost.
    RemoveCost,
    /// It is deleted.
    Delete,
}

/// State of a node, as far as it decides about its pods.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum NodeState {
    /// This boot is dead.
    Dead(BootId),
    /// This boot is healthy, but the recovery still keeps new pods away.
    Heard(BootId),
    /// This boot is healthy, and its remediation is over.
    Recovered(BootId),
    /// Nothing happens until it is one of the others.
    #[default]
    Other,
}

/// The last outcome of a read about a ReplicaSet or its Deployment, if it was fresh at this time or has arrived since.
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
    let is_in_recovery =
        context.nodes.has_taint(subject, OwnTaint::Dead) || context.ledger.get(subject).is_some();
    match (context.verdicts.get(subject), context.nodes.ready(subject)) {
        (Some((boot, Verdict::Dead)), _) if !context.is_cut_off() => NodeState::Dead(boot),
        _ if is_sick(subject, context) => NodeState::Other,
        (Some((boot, _)), _) if serves(subject, context) && is_in_recovery => NodeState::Heard(boot),
        (Some((boot, _)), _) if serves(subject, context) => NodeState::Recovered(boot),
        _ if is_in_recovery => NodeState::Other,
        // It has recovered in a boot without an agent. A boot that had a handover is unknown only to a new steward. That one
        // must hear it first, or it would keep the replacements.
        (Some((boot, Verdict::Unknown)), Some((ready, _)))
            if boot == ready
                && !may_be_evacuated(subject, context)
                && handovers.all(|handover| handover.boot != boot) =>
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

/// Whether the node is sick, or its evacuation is not over.
pub(super) fn is_sick(subject: MemberId, context: &Context) -> bool {
    context.is_evacuated(subject) || context.sick.get(subject).is_some()
}

/// A cordoned node has no taint that would tell a new steward of its evacuation.
fn may_be_evacuated(subject: MemberId, context: &Context) -> bool {
    planned::of(subject, context) == Planned::Cordoned && evacuation::is_needed(subject, context)
}

/// Whether the observers hear the node, and nothing keeps it from serving its pods.
fn serves(subject: MemberId, context: &Context) -> bool {
    let causes = context.verdicts.causes(subject);
    let is_broken = |cause| {
        matches!(
            cause,
            Cause::Kubelet | Cause::Runtime | Cause::Kernel | Cause::Network
        )
    };
    let is_well = context.verdicts.get(subject).is_some_and(|(_, verdict)| {
        verdict == Verdict::Alive
            || (verdict == Verdict::Degraded && !causes.is_empty() && !causes.iter().any(is_broken))
    });
    is_well && !context.is_cut_off() && !is_sick(subject, context) && !may_be_evacuated(subject, context)
}

/// The boot whose pods may be ready.
pub(super) fn heard_boot(member: MemberId, context: &Context) -> Option<BootId> {
    // On a Node that is not ready, the pods would not be ready without us either.
    let is_ready = context
        .nodes
        .get(member)
        .is_some_and(|node| !node.is_lost && !node.is_not_ready);
    // While the entry stands, another steward finds the node dead, and this one may only lag behind.
    let entry = context.ledger.get(member);
    let is_revoked = entry.is_none_or(|entry| entry.progress == Progress::Revoked);
    // Only its observers can show that a fenced host is back. Without them, a gate shuts.
    let heard = match context.nodes.get(member) {
        Some(node) if node.is_fenced() || node.gate.is_some() => context.verdicts.heard_boot(member),
        _ => context.verdicts.living_boot(member, context.now),
    };
    heard.filter(|_| is_ready && is_revoked)
}

/// The boot whose handed-over pods were only paused, and are settled now. None: the node is shutting down, is fenced, or may be
/// unable to serve them. A drain makes no difference: it may spare these pods for days.
pub(crate) fn paused_boot(subject: MemberId, context: &Context) -> Option<BootId> {
    let boot = heard_boot(subject, context)?;
    let is_fenced = context.nodes.get(subject).is_some_and(Node::is_fenced);
    (serves(subject, context) && !is_fenced && !planned::of(subject, context).is_shutdown()).then_some(boot)
}

/// Whether the pod has no place to return to: its ReplicaSet is gone, or wants no pod.
pub(super) fn is_unwanted(owner: &PodOwner) -> bool {
    matches!(owner, PodOwner::Gone) || matches!(owner, PodOwner::Known(set, _) if set.replicas == 0)
}

/// Whether the pod would run old code after a boot: its ReplicaSet is gone, wants no pod, or is not the newest.
fn is_outdated(owner: &PodOwner) -> bool {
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

/// The next step of a pod whose node has recovered in another boot, and how long it waits. The node has been back for `back_for`.
pub(crate) fn next_after_reboot(
    pod: &Pod,
    owner: &PodOwner,
    back_for: Duration,
) -> Option<(NextStep, Duration)> {
    let PodOwner::Known(_, deployment) = owner else {
        return None;
    };
    let rollout = deployment.as_ref().filter(|deployment| !deployment.is_complete);
    if rollout.is_some_and(|rollout| !rollout.is_halted) && back_for < ROLLOUT_WAIT {
        return None;
    }
    let is_in_the_way = rollout.is_some() || is_outdated(owner);
    if pod.ready {
        let min_ready = deployment
            .as_ref()
            .filter(|_| !is_in_the_way)
            .map(|deployment| deployment.min_ready);
        Some((NextStep::Settle(Keep::Spread), min_ready.unwrap_or_default()))
    } else {
        is_in_the_way.then_some((NextStep::GiveBackUnready, Duration::ZERO))
    }
}
