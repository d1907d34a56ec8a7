//! What becomes of each pod of a sick node. Its host lives, so nothing is forced without a request, and no pod goes on a mere hope.

use crate::decide::action::{DeleteReason, PodAction, StayReason};
use crate::decide::candidates::{Candidates, Fit};
use crate::decide::owner::PodOwner;
use crate::decide::release_request::Request;
use crate::decide::survey::Survey;
use crate::decide::{moves, policy, release};
use crate::rules::shared::ending;
use detector_core::names;
use detector_k8s::objects::{HostContent, OwnTaint, Owner, Pod, WorkloadKind};

/// The next step of a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// It is handed over to this Deployment.
    HandOver(Owner),
    /// It was handed over. It goes when its ReplicaSet has this number of ready pods without it.
    TakeOut {
        replicas: u32,
    },
    /// It belongs to a StatefulSet, which starts its successor when it has ended.
    Evict,
    /// Its owner has asked for its [release], so it goes at once. `is_graceful`: its host can end it.
    Release {
        is_graceful: bool,
    },
    Stay(Stay),
    /// It belongs to its node, or has ended or is ending.
    Ignore,
}

/// Why a pod stays on a sick node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stay {
    /// It would stay on a dead node too.
    Reason(StayReason),
    NoHandover,
    CannotEnd,
    HostData,
    NoOtherNode,
    LastEndpoint,
    NoNodeForRelease,
    LastEndpointOfRelease,
}

impl Stay {
    /// The reason in incident records and Events.
    pub(super) const fn text(self) -> &'static str {
        match self {
            Self::Reason(reason) => reason.text(),
            Self::NoHandover => "it can get no replacement while it runs",
            Self::CannotEnd => "StatefulSet: its host may be unable to end it",
            Self::HostData => "StatefulSet: it keeps data in a hostPath volume",
            Self::NoOtherNode => "StatefulSet: it fits on no other node",
            Self::NoNodeForRelease => "not released: it fits on no other node",
            Self::LastEndpointOfRelease => "not released: it is the last ready endpoint of a Service",
            Self::LastEndpoint => "StatefulSet: it is the last ready endpoint of a Service",
        }
    }
}

/// Whether a host can end its pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PodEnding {
    /// Kubelet, runtime and disk work.
    Works,
    /// Its agent does not report, as during a restart.
    Unknown,
    /// One of them has failed. The wall clock shows `now_ms`.
    Broken { now_ms: u64 },
}

/// The fate of a pod. None: an answer is missing.
pub(super) fn of(pod: &Pod, host: PodEnding, survey: &Survey, candidates: Candidates<'_>) -> Option<Fate> {
    // The other stewards do the work of one on a sick host, and its replacement often has no node.
    let is_steward = pod.id.namespace == names::NAMESPACE;
    let mut tolerations = pod.tolerations.iter();
    let tolerates = tolerations.any(|toleration| policy::tolerates(toleration, OwnTaint::Evacuation));
    let has_request = Request::of(pod, survey.releases_in(&pod.id.namespace)).is_some();
    // A pod may write a checkpoint during its grace period.
    let is_overdue =
        matches!(host, PodEnding::Broken { now_ms } if pod.due_ms.is_some_and(|due_ms| due_ms <= now_ms));
    // A release of which one write is missing, or an eviction that its host cannot finish.
    let is_unfinished = (pod.finished && ending::has_begun(pod))
        || (is_overdue
            && !tolerates
            && pod.handover.is_none()
            && release::is_released(pod, survey, candidates));
    if has_request && is_unfinished {
        return Some(Fate::Release { is_graceful: false });
    }
    if policy::belongs_to_node(pod) || pod.finished || pod.terminating || is_steward {
        return Some(Fate::Ignore);
    }
    if let Some(reason) = policy::closed_reason(pod, survey.policy_of(&pod.id.namespace)?) {
        return Some(Fate::Stay(Stay::Reason(reason)));
    }
    if pod.handover.is_some() {
        return Some(match survey.own_controller(pod)? {
            PodOwner::Known(set, _) => Fate::TakeOut {
                replicas: set.replicas,
            },
            PodOwner::Gone => Fate::TakeOut { replicas: 0 },
            PodOwner::Unreadable => Fate::Stay(Stay::NoHandover),
        });
    }
    if tolerates {
        return Some(Fate::Stay(Stay::Reason(StayReason::ToleratesTaint)));
    }
    let is_stateful = pod
        .owner
        .as_ref()
        .is_some_and(|owner| owner.is(WorkloadKind::StatefulSet));
    let may_release = match host {
        // The pods of a StatefulSet go one at a time.
        PodEnding::Works => !is_stateful,
        PodEnding::Unknown => false,
        PodEnding::Broken { .. } => true,
    };
    let may_hand_over = pod.owner.as_ref().is_some_and(policy::replaces_at_once);
    if may_release && !may_hand_over && release::is_released(pod, survey, candidates) {
        return Some(if fits_elsewhere(pod, survey, candidates) {
            Fate::Release {
                is_graceful: host == PodEnding::Works,
            }
        } else {
            Fate::Stay(Stay::NoNodeForRelease)
        });
    }
    if is_stateful {
        return Some(why_not_evicted(pod, host, survey, candidates).map_or(Fate::Evict, Fate::Stay));
    }
    Some(
        match (moves::action(pod, true, survey, candidates)?, survey.owner(pod)) {
            (PodAction::HandOver(deployment), _) => Fate::HandOver(deployment),
            // A dead pod is deleted to keep the spread. This one may still serve, so its replacement comes first.
            (PodAction::Delete(DeleteReason::KeepsSpread), Some(PodOwner::Known(set, _))) => {
                Fate::HandOver(set.owner?)
            }
            (
                PodAction::Delete(_) | PodAction::Stay(StayReason::NoSurge | StayReason::OwnerUnreadable),
                _,
            ) => Fate::Stay(Stay::NoHandover),
            // It does not hang, because its node lives.
            (PodAction::Stay(StayReason::JobHangs), _) => Fate::Stay(Stay::Reason(StayReason::Job)),
            (PodAction::Stay(reason), _) => Fate::Stay(Stay::Reason(reason)),
        },
    )
}

/// Why the pod of a StatefulSet stays.
fn why_not_evicted(pod: &Pod, host: PodEnding, survey: &Survey, candidates: Candidates<'_>) -> Option<Stay> {
    if host != PodEnding::Works {
        Some(Stay::CannotEnd)
    } else if pod.host_content == HostContent::Data {
        Some(Stay::HostData)
    } else {
        (!fits_elsewhere(pod, survey, candidates)).then_some(Stay::NoOtherNode)
    }
}

fn fits_elsewhere(pod: &Pod, survey: &Survey, candidates: Candidates<'_>) -> bool {
    // A ResourceClaim may be bound to a device of this host.
    let is_bound = candidates.is_bound(&pod.placement) || !pod.resource_claims.is_empty();
    !is_bound && moves::fit(pod, survey, candidates) == Fit::OtherNode
}
