//! How a pod of a dead node moves without a proof, by the objects in a survey. None means that an answer is missing.

use crate::decide::action::{PodAction, StayReason};
use crate::decide::candidates::{Candidates, Fit};
use crate::decide::owner::PodOwner;
use crate::decide::policy::{self, VolumeAccess};
use crate::decide::survey::{Survey, read_of_job};
use detector_k8s::objects::Pod;
use detector_k8s::objects::selector::NodeSelector;
use detector_k8s::read::Read;

/// The action for a pod.
pub(crate) fn action(
    pod: &Pod,
    may_hand_over: bool,
    survey: &Survey,
    candidates: Candidates<'_>,
) -> Option<PodAction> {
    if policy::is_control_plane(pod, candidates.is_host_reserved()) {
        return Some(PodAction::Stay(StayReason::ControlPlane));
    }
    let (reason, access) = reason_without_owner(pod, survey)?;
    if let Some(job) =
        read_of_job(pod).filter(|_| matches!(reason, Some(StayReason::Job | StayReason::Terminating)))
    {
        survey.outcome(&job)?;
        if survey.job(pod).is_some_and(|job| job.awaits_pod_end) {
            return Some(PodAction::Stay(StayReason::JobHangs));
        }
    }
    if let Some(reason) = reason {
        return Some(PodAction::Stay(reason));
    }
    let owner = survey.owner(pod)?;
    let set = match &owner {
        PodOwner::Known(set, _) => Some(&**set),
        PodOwner::Gone | PodOwner::Unreadable => None,
    };
    Some(if let Some(reason) = policy::held_by_volume(pod, set, access) {
        PodAction::Stay(reason)
    } else if candidates.is_bound(&pod.placement) || set.is_some_and(|set| candidates.is_bound(&set.template))
    {
        PodAction::Stay(StayReason::BoundToHost)
    } else if (volume_nodes(pod, survey).flatten()).any(|nodes| candidates.selects_only_host(nodes)) {
        PodAction::Stay(StayReason::VolumeOnHost)
    } else if survey.fixed_address(pod).is_some() {
        PodAction::Stay(StayReason::FixedAddress)
    } else if policy::is_held_by_host_data(pod, set) {
        PodAction::Stay(StayReason::DataOnHost)
    } else {
        policy::how_to_move(pod, &owner, may_hand_over, || fit(pod, survey, candidates))
    })
}

/// Why a pod stays whatever its owner says, and the access to its volumes.
pub(crate) fn reason_without_owner(pod: &Pod, survey: &Survey) -> Option<(Option<StayReason>, VolumeAccess)> {
    let namespace = survey.policy_of(&pod.id.namespace)?;
    let mut access = VolumeAccess::ReadOnly;
    if policy::needs_claims(pod, namespace) {
        access = volume_access(pod, survey)?;
    }
    if pod.writes_inline_volume {
        access = access.max(VolumeAccess::Shared);
    }
    Some((policy::stay_reason(pod, namespace, access), access))
}

/// Whether a pod seems to be that of a Deployment, and only its owners could keep it from moving. That is enough for the steps
/// that send its clients to another pod, so these wait for no read of an owner.
pub(crate) fn is_likely_moved(pod: &Pod, survey: &Survey) -> Option<bool> {
    let (reason, _) = reason_without_owner(pod, survey)?;
    let is_free = reason.or_else(|| policy::held_by_spec(pod, None, None)).is_none();
    Some(is_free && pod.deployment_name().is_some())
}

/// Where the replacement of a pod can run.
pub(crate) fn fit(pod: &Pod, survey: &Survey, candidates: Candidates<'_>) -> Fit {
    let volumes: Option<Vec<_>> = volume_nodes(pod, survey).collect();
    volumes.map_or(Fit::Unknown, |volumes| candidates.fit(pod, &volumes))
}

/// The node affinity of each volume of a pod, where it could be read. A claim without a volume has none to yield.
pub(crate) fn volume_nodes<'a>(
    pod: &'a Pod,
    survey: &'a Survey,
) -> impl Iterator<Item = Option<&'a NodeSelector>> {
    let is_unbound = |claim: &str| survey.is_shared(pod, claim) && survey.volume_name(pod, claim).is_none();
    let bound = pod.claims.iter().filter(move |claim| !is_unbound(claim));
    bound.map(|claim| survey.volume(pod, claim).map(|(_, volume)| &volume.nodes))
}

/// The access to the claims of a pod. One that could not be read counts as exclusive.
fn volume_access(pod: &Pod, survey: &Survey) -> Option<VolumeAccess> {
    pod.claims
        .iter()
        .try_fold(VolumeAccess::ReadOnly, |access, claim| {
            survey.outcome(&Read::claim(&pod.id.namespace, claim))?;
            if !survey.is_shared(pod, claim) {
                return Some(VolumeAccess::Exclusive);
            }
            if let Some(volume) = survey.volume_name(pod, claim) {
                // Its node affinity decides too.
                survey.outcome(&Read::volume(volume))?;
            }
            let is_read_only = pod.read_only_claims.contains(claim);
            Some(if is_read_only {
                access
            } else {
                access.max(VolumeAccess::Shared)
            })
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::decide::action::DeleteReason;
    use crate::know::nodes::Nodes;
    use crate::know::verdicts::Verdicts;
    use detector_core::identity::MemberId;
    use detector_k8s::objects::{
        Deployment, Labels, Node, Owner, PodRef, Releases, ReplicaSet, WorkloadKind,
    };
    use detector_k8s::read::Answer;
    use detector_k8s::reply::Outcome;

    fn controller(kind: &str, name: &str) -> Owner {
        Owner {
            api_version: "apps/v1".into(),
            kind: kind.into(),
            name: name.into(),
            uid: name.into(),
        }
    }

    fn pod(name: &str, owner: &str) -> Pod {
        Pod {
            id: PodRef {
                namespace: "d".into(),
                name: name.into(),
                uid: format!("uid-{name}"),
            },
            resource_version: "1".into(),
            owner: Some(controller("ReplicaSet", owner)),
            ready: true,
            ..Pod::default()
        }
    }

    /// What the API server has answered. The ReplicaSet `web` has a Deployment, and `x` has none.
    #[derive(Clone, Copy)]
    struct Answers {
        has_namespace: bool,
        is_claim_shared: Option<bool>,
        replicas: u32,
    }

    const OPEN: Answers = Answers {
        has_namespace: true,
        is_claim_shared: None,
        replicas: 2,
    };

    const NO_NAMESPACE: Answers = Answers {
        has_namespace: false,
        ..OPEN
    };

    const fn with_claim(shared: bool) -> Answers {
        Answers {
            is_claim_shared: Some(shared),
            ..OPEN
        }
    }

    fn survey(pod: &Pod, answers: Answers) -> Survey {
        let mut survey = Survey::for_moves(vec![pod.clone()]);
        survey.advance(|read| {
            Some(Outcome::Done(match read {
                Read::Namespace { .. } if answers.has_namespace => Answer::Namespace {
                    opted_out: false,
                    is_observed: false,
                    releases: Releases::Off,
                    labels: Labels::new(),
                },
                Read::Claim { .. } => Answer::Claim {
                    shared: answers.is_claim_shared?,
                    is_mixed: false,
                    volume: None,
                },
                Read::ReplicaSet { name, .. } if name == "web" || name == "x" => {
                    Answer::ReplicaSet(ReplicaSet {
                        uid: name.clone(),
                        owner: (name == "web").then(|| controller("Deployment", "")),
                        replicas: answers.replicas,
                        ..ReplicaSet::default()
                    })
                }
                Read::Deployment { .. } => Answer::Deployment(Deployment {
                    surges: true,
                    ..Deployment::default()
                }),
                _ => return None,
            }))
        });
        survey
    }

    /// Decides in a cluster of two Nodes.
    fn decide(pod: &Pod, answers: Answers) -> Option<PodAction> {
        let (mut nodes, verdicts) = (Nodes::default(), Verdicts::default());
        for id in [0, 1] {
            let node = Node {
                name: format!("n{id}"),
                ..Node::default()
            };
            nodes.insert(MemberId(id), node);
        }
        action(
            pod,
            true,
            &survey(pod, answers),
            Candidates::new(MemberId(0), &nodes, &verdicts)?,
        )
    }

    const DELETE: Option<PodAction> = Some(PodAction::Delete(DeleteReason::NoDeployment));

    #[test]
    fn decision_waits_for_all_facts_that_decide() {
        let mut claimant = pod("a", "x");
        claimant.claims = vec!["data".into()];
        assert_eq!(
            decide(&pod("b", "x"), NO_NAMESPACE),
            None,
            "the namespace is not read yet"
        );
        assert_eq!(decide(&claimant, NO_NAMESPACE), None);
        assert_eq!(decide(&claimant, OPEN), None);
        let stays = Some(PodAction::Stay(StayReason::ExclusiveClaim));
        assert_eq!(decide(&claimant, with_claim(false)), stays);
        assert_eq!(decide(&claimant, with_claim(true)), DELETE);
    }

    #[test]
    fn decision_waits_for_the_owner_of_a_pod() {
        assert_eq!(decide(&pod("a", "not read yet"), OPEN), None);
        let action = decide(&pod("a", "web"), OPEN);
        assert!(matches!(action, Some(PodAction::HandOver(owner)) if owner.is(WorkloadKind::Deployment)));
    }

    #[test]
    fn read_only_mount_of_a_shared_claim_needs_no_twin() {
        let mut reader = pod("a", "x");
        reader.claims = vec!["data".into()];
        let survey = survey(&reader, with_claim(true));
        assert_eq!(volume_access(&reader, &survey), Some(VolumeAccess::Shared));
        reader.read_only_claims = reader.claims.clone();
        assert_eq!(volume_access(&reader, &survey), Some(VolumeAccess::ReadOnly));
    }

    #[test]
    fn pod_that_writes_to_an_inline_volume_needs_a_twin() {
        let mut writer = pod("a", "x");
        writer.writes_inline_volume = true;
        let decide = |replicas| decide(&writer, Answers { replicas, ..OPEN });
        assert_eq!(decide(1), Some(PodAction::Stay(StayReason::OnlyWriter)));
        assert_eq!(decide(2), DELETE);
    }
}
