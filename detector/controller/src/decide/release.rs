//! Which pods end without a proof, because their owner has said that a twin does no harm.

use thiserror::Error;

use crate::decide::action::StayReason;
use crate::decide::candidates::Candidates;
use crate::decide::policy;
use crate::decide::release_request::Request;
use crate::decide::survey::Survey;
use detector_k8s::objects::{ForceConsent, HostContent, Pod, WorkloadKind, placement};

/// Why a pod is not released in spite of a request.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum Obstacle {
    #[error("{}", .0.text())]
    Stays(StayReason),
    #[error("a volume for one writer needs a proof")]
    OneWriter,
    #[error("a fixed IP or MAC address needs a proof")]
    FixedAddress,
    #[error("the annotation of a namespace covers no pod with a writable volume")]
    WritableVolume,
    #[error("nothing is forced or released on a tainted node of the control plane")]
    ControlPlane,
}

/// Whether a pod that may still run is released. The survey must be over.
pub(crate) fn is_released(pod: &Pod, survey: &Survey, candidates: Candidates<'_>) -> bool {
    let request = Request::of(pod, survey.releases_in(&pod.id.namespace));
    request.is_some_and(|request| obstacle(pod, request, survey, candidates).is_none())
}

/// The reason why such a request would have no effect.
pub(crate) fn obstacle(
    pod: &Pod,
    request: Request,
    survey: &Survey,
    candidates: Candidates<'_>,
) -> Option<Obstacle> {
    if candidates.is_host_reserved() {
        return Some(Obstacle::ControlPlane);
    }
    if let Some(reason) = stay_reason(pod, request, survey, candidates) {
        return Some(Obstacle::Stays(reason));
    }
    // Several nodes can attach a raw block device, but a file system or a VM on it bears one writer.
    let is_for_many = |claim: &String| {
        survey.is_shared(pod, claim)
            && survey
                .volume(pod, claim)
                .is_some_and(|(_, volume)| !volume.is_block)
    };
    if pod.has_inline_disk || !pod.claims.iter().all(is_for_many) {
        return Some(Obstacle::OneWriter);
    }
    if survey.fixed_address(pod).is_some() {
        return Some(Obstacle::FixedAddress);
    }
    let writes = pod
        .claims
        .iter()
        .any(|claim| !pod.read_only_claims.contains(claim))
        || pod.shared_volume
        || pod.writes_inline_volume
        || pod.host_content != HostContent::Nothing;
    (writes && request == Request::Namespace).then_some(Obstacle::WritableVolume)
}

fn stay_reason(
    pod: &Pod,
    request: Request,
    survey: &Survey,
    candidates: Candidates<'_>,
) -> Option<StayReason> {
    let namespace = survey.policy_of(&pod.id.namespace);
    let mut volumes = pod.claims.iter().filter_map(|claim| survey.volume(pod, claim));
    let has_data = pod.host_content == HostContent::Data
        && pod
            .owner
            .as_ref()
            .is_some_and(|owner| owner.is(WorkloadKind::StatefulSet))
        && pod.force_consent < ForceConsent::True;
    let reasons = [
        (pod.finished, StayReason::Finished),
        (pod.owner.is_none(), StayReason::NoController),
        (policy::belongs_to_node(pod), StayReason::OwnedByNode),
        (policy::may_return_to_dead_node(pod), StayReason::ToleratesTaint),
        (
            request == Request::Namespace && placement::tolerates_unreachable(pod),
            StayReason::ToleratesUnreachable,
        ),
        (
            request == Request::Namespace && policy::held_by_spec(pod, None, None).is_some(),
            StayReason::ToleratesLong,
        ),
        (candidates.is_bound(&pod.placement), StayReason::BoundToHost),
        (
            volumes.any(|(_, volume)| candidates.selects_only_host(&volume.nodes)),
            StayReason::VolumeOnHost,
        ),
        (has_data, StayReason::DataOnHost),
    ];
    policy::closed_reason(pod, namespace.unwrap_or(policy::NamespacePolicy::Unreadable)).or_else(|| {
        reasons
            .into_iter()
            .find_map(|(holds, reason)| holds.then_some(reason))
    })
}
