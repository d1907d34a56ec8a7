//! Which nodes and pods the remediation may change. It changes only what this list allows, and records why it
//! leaves the rest alone.

use crate::decide::action::{DeleteReason, PodAction, StayReason};
use crate::decide::candidates::Fit;
use crate::decide::owner::PodOwner;
use crate::model::settings::Force;
use detector_core::names;
use detector_core::profile::OBSERVERS;
use detector_core::verdict::Hold;
use detector_k8s::objects::{
    Deployment, ForceConsent, HostContent, Node, OwnTaint, Owner, Pod, ReplicaSet, Toleration, WorkloadKind,
    placement,
};
use detector_k8s::read::Answer;
use detector_k8s::scope::{OFF_TAINTS, REMOVED_BY_OTHERS};

/// Access to the persistent volumes of a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum VolumeAccess {
    /// The pod cannot write to them, and other nodes can use them.
    ReadOnly,
    /// The pod can write to them, and so can other nodes.
    Shared,
    /// Only one node can use one of them, or its claim could not be read.
    Exclusive,
}

/// Whether the namespace of a pod allows remediation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NamespacePolicy {
    /// The namespace has not opted out.
    Open,
    /// The namespace has opted out.
    OptedOut,
    /// An option limits the remediation to other namespaces.
    Observed,
    /// The namespace could not be read.
    Unreadable,
}

impl NamespacePolicy {
    /// The policy by the answer to a read. None: there was none.
    pub(crate) const fn of(answer: Option<&Answer>) -> Self {
        match answer {
            Some(Answer::Namespace { opted_out: true, .. }) => Self::OptedOut,
            Some(Answer::Namespace {
                is_observed: true, ..
            }) => Self::Observed,
            Some(Answer::Namespace { .. }) => Self::Open,
            _ => Self::Unreadable,
        }
    }
}

/// Whether pods of this controller may be deleted. Both kinds create a new pod at once, and two of their pods
/// may run at the same time.
pub(crate) fn replaces_at_once(owner: &Owner) -> bool {
    matches!(
        owner.kind(),
        WorkloadKind::ReplicaSet | WorkloadKind::ReplicationController
    )
}

/// Whether the replacement of this pod could be assigned to its dead node. Stewards tolerate our taint for a cold start, but the
/// anti-affinity of the old pod keeps the new one away.
pub(crate) fn may_return_to_dead_node(pod: &Pod) -> bool {
    pod.id.namespace != names::NAMESPACE && pod.tolerations.iter().any(tolerates_our_taint)
}

/// Whether Kubernetes may assign a pod with this toleration to a node with our taint for `Dead`.
pub(crate) fn tolerates_our_taint(toleration: &Toleration) -> bool {
    tolerates(toleration, OwnTaint::Dead)
}

/// The same for this taint of ours.
pub(crate) fn tolerates(toleration: &Toleration, own: OwnTaint) -> bool {
    let effect = toleration.effect.as_deref().unwrap_or("");
    let key = toleration.key.as_deref().unwrap_or("");
    let exists = toleration.operator.as_deref() == Some("Exists");
    // A toleration of our key counts with any operator and value. With `Equal`, only the number of one incident
    // would match, but somebody intended the pod to tolerate our taint.
    (effect.is_empty() || effect == names::NO_SCHEDULE) && ((key.is_empty() && exists) || own.has_key(key))
}

/// Why the pods of this owner are not deleted.
fn spared_owner(owner: Option<&Owner>) -> StayReason {
    match owner.map(Owner::kind) {
        None => StayReason::NoController,
        Some(WorkloadKind::StatefulSet) => StayReason::StatefulSet,
        Some(WorkloadKind::Job | WorkloadKind::ForeignJob) => StayReason::Job,
        Some(WorkloadKind::DaemonSet) => StayReason::DaemonSet,
        Some(WorkloadKind::Node) => StayReason::OwnedByNode,
        Some(_) => StayReason::OtherController,
    }
}

/// Whether a pod is only marked, as it was handed over: at an earlier death, or just now by another steward.
#[must_use]
pub const fn has_replacement(pod: &Pod) -> bool {
    pod.handover.is_some() && !pod.opted_out
}

/// Whether a pod exists only for its node, so that nothing replaces it elsewhere.
pub(crate) fn belongs_to_node(pod: &Pod) -> bool {
    let reason = spared_owner(pod.owner.as_ref());
    pod.is_static || matches!(reason, StayReason::DaemonSet | StayReason::OwnedByNode)
}

/// Whether the pod is part of the control plane: a static pod on a [reserved](Node::is_reserved) Node.
pub(crate) const fn is_control_plane(pod: &Pod, is_node_reserved: bool) -> bool {
    is_node_reserved && pod.is_static
}

/// Why nothing at all is written to a pod.
pub(crate) const fn closed_reason(pod: &Pod, namespace: NamespacePolicy) -> Option<StayReason> {
    match namespace {
        _ if pod.opted_out => Some(StayReason::OptedOut),
        NamespacePolicy::OptedOut => Some(StayReason::NamespaceOptedOut),
        NamespacePolicy::Observed => Some(StayReason::NamespaceObserved),
        NamespacePolicy::Unreadable => Some(StayReason::NamespaceUnreadable),
        NamespacePolicy::Open => None,
    }
}

/// Why a pod of a dead node stays, whatever its ReplicaSet says. None: it may be replaced. `access` only counts if the pod has claims.
#[must_use]
pub fn stay_reason(pod: &Pod, namespace: NamespacePolicy, access: VolumeAccess) -> Option<StayReason> {
    if let Some(reason) = closed_reason(pod, namespace) {
        return Some(reason);
    }
    if pod.finished {
        return Some(StayReason::Finished);
    }
    if pod.terminating {
        return Some(StayReason::Terminating);
    }
    if pod.is_static {
        return Some(StayReason::Mirror);
    }
    if !pod.owner.as_ref().is_some_and(replaces_at_once) {
        return Some(spared_owner(pod.owner.as_ref()));
    }
    if pod.shared_volume {
        return Some(StayReason::SharedVolume);
    }
    if !pod.claims.is_empty() && access == VolumeAccess::Exclusive {
        return Some(StayReason::ExclusiveClaim);
    }
    if may_return_to_dead_node(pod) {
        return Some(StayReason::ToleratesTaint);
    }
    placement::tolerates_unreachable(pod).then_some(StayReason::ToleratesUnreachable)
}

/// Whether the claims of a pod must be read. This is only needed if they decide about the pod.
#[must_use]
pub fn needs_claims(pod: &Pod, namespace: NamespacePolicy) -> bool {
    !pod.claims.is_empty() && stay_reason(pod, namespace, VolumeAccess::Shared).is_none()
}

/// Why a pod stays because of its volumes. None: it may be moved. The old pod may still run, and two databases on one
/// volume destroy it. A pod that has no twin may be such a database. An annotation decides otherwise. `set`: its
/// ReplicaSet, if it could be read.
#[must_use]
pub fn held_by_volume(pod: &Pod, set: Option<&ReplicaSet>, access: VolumeAccess) -> Option<StayReason> {
    let of_set = || set.and_then(|set| set.moves_with_volumes);
    match (pod.moves_with_volumes.or_else(of_set), set) {
        (Some(false), _) => Some(StayReason::MoveForbidden),
        (Some(true), _) => None,
        _ if access != VolumeAccess::Shared => None,
        (None, None) => Some(StayReason::PerhapsOnlyWriter),
        (None, Some(set)) if set.replicas < 2 => Some(StayReason::OnlyWriter),
        (None, Some(_)) => None,
    }
}

/// Whether a pod stays because its replacement would start without the data on its host. A pod with a twin is taken for
/// a cache, and the annotations that allow a move count here too.
pub(crate) fn is_held_by_host_data(pod: &Pod, set: Option<&ReplicaSet>) -> bool {
    pod.host_content == HostContent::Data
        && pod.force_consent < ForceConsent::True
        && held_by_volume(pod, set, VolumeAccess::Shared).is_some()
}

/// Whether the annotation `move-early` accepts a twin of this pod. That of the pod wins over that of its Deployment.
pub(crate) fn moves_early(pod: &Pod, deployment: Option<&Deployment>) -> bool {
    (pod.moves_early).unwrap_or_else(|| deployment.is_some_and(|deployment| deployment.moves_early))
}

/// Whether the strategy of these owners allows no new pod beside an old one.
pub(crate) fn forbids_surge(set: Option<&ReplicaSet>, deployment: Option<&Deployment>) -> bool {
    set.is_some_and(|set| set.forbids_surge) || deployment.is_some_and(|deployment| !deployment.surges)
}

/// Why the workload's own spec allows no replacement before Kubernetes would start one.
pub(crate) fn held_by_spec(
    pod: &Pod,
    set: Option<&ReplicaSet>,
    deployment: Option<&Deployment>,
) -> Option<StayReason> {
    if moves_early(pod, deployment) {
        None
    } else if forbids_surge(set, deployment) {
        Some(StayReason::NoSurge)
    } else {
        placement::tolerates_long(pod).then_some(StayReason::ToleratesLong)
    }
}

/// How a pod that only its owners could hold gets its replacement. `may_hand_over` is false once the API server has refused that.
/// `fit` looks at all Nodes, so it is not called for an ordinary pod.
pub(crate) fn how_to_move(
    pod: &Pod,
    owner: &PodOwner,
    may_hand_over: bool,
    fit: impl Fn() -> Fit,
) -> PodAction {
    let (set, deployment) = match owner {
        PodOwner::Known(set, deployment) => (Some(&**set), deployment.as_deref()),
        PodOwner::Gone | PodOwner::Unreadable => (None, None),
    };
    if let Some(reason) = held_by_spec(pod, set, deployment) {
        return PodAction::Stay(reason);
    }
    let heir = set
        .and_then(|set| set.owner.clone())
        .filter(|owner| owner.is(WorkloadKind::Deployment));
    let reason = match (owner, heir) {
        (_, Some(heir)) if deployment.is_some_and(|deployment| deployment.surges) => {
            if placement::has_hard_spread(pod) && fit() == Fit::OtherNode {
                return PodAction::Delete(DeleteReason::KeepsSpread);
            }
            if may_hand_over {
                // This is right even if no Node fits: it can be undone, and an autoscaler may add a machine.
                return PodAction::HandOver(heir);
            }
            DeleteReason::HandoverRefused
        }
        _ if moves_early(pod, deployment) => DeleteReason::MovesEarly,
        (PodOwner::Known(..), _) => DeleteReason::NoDeployment,
        (PodOwner::Gone, _) => DeleteReason::OwnerGone,
        (PodOwner::Unreadable, _) => return PodAction::Stay(StayReason::OwnerUnreadable),
    };
    PodAction::Delete(match fit() {
        Fit::OtherNode => reason,
        Fit::OtherDomain => DeleteReason::NoNodeInDomain,
        Fit::Nowhere => DeleteReason::NoOtherNode,
        Fit::Unknown => DeleteReason::VolumeUnreadable,
    })
}

/// Why the remediation leaves this Node alone. A taint that says that its host is off is such a reason, unless the forced
/// move takes it as a proof.
#[must_use]
pub fn why_spared(node: &Node, force: Option<&Force>) -> Option<&'static str> {
    let force = force.filter(|_| !node.is_reserved());
    let mut keys = node.taints.iter().map(|taint| taint.key.as_str());
    let is_left_to_others = |key| OFF_TAINTS.contains(&key) && force.is_none_or(|force| !force.says_off(key));
    node.spared
        .or_else(|| keys.any(is_left_to_others).then_some(REMOVED_BY_OTHERS))
}

/// Whether a lost member makes the quorums smaller, because a mesh of this size has no other observer in its place.
#[must_use]
pub const fn loss_reduces_quorum(members: usize) -> bool {
    members <= OBSERVERS
}

/// Describes a hold for Events.
#[must_use]
pub const fn describe_hold(hold: Hold) -> &'static str {
    match hold {
        Hold::Storm => "too many hosts are silent at once",
        Hold::Minority => "this steward hears too few members",
        Hold::LateTick => "this steward's own thread was late",
        Hold::TooFewObservers => "one observer alone cannot decide",
        Hold::Answered => "its address answers a TCP ping",
        Hold::Budget => "the maximum number of nodes is in remediation; the node waits for its turn",
        Hold::ControlPlane => "a tainted node of the control plane gets only the taint dead",
        Hold::OptedOut => "it has opted out, an option leaves it out, or another controller removes it",
        Hold::OwnNode => "this steward runs on it, so the host is alive",
        Hold::Ledger => "the ledger cannot be read",
        Hold::SharedIdentity => "another host uses the same Node or the same address",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use detector_k8s::objects::Taint;

    fn owned(api_version: &str, kind: &str) -> Pod {
        Pod {
            owner: Some(Owner {
                api_version: api_version.into(),
                kind: kind.into(),
                name: "web".into(),
                uid: "o".into(),
            }),
            ready: true,
            ..Pod::default()
        }
    }

    fn toleration(key: &str, operator: &str, effect: &str) -> Toleration {
        let some = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        Toleration {
            key: some(key),
            operator: some(operator),
            value: None,
            effect: some(effect),
            toleration_seconds: Some(300),
        }
    }

    #[test]
    fn taint_that_says_off_spares_a_node_unless_it_is_a_proof() {
        for (key, is_proof) in OFF_TAINTS.into_iter().zip([false, true]) {
            let mut node = Node::default();
            node.taints.push(Taint {
                key: key.into(),
                value: None,
                effect: "NoExecute".into(),
                time_added: None,
            });
            assert!(why_spared(&node, None).is_some());
            assert_eq!(why_spared(&node, Some(&Force::default())).is_none(), is_proof);
        }
    }

    #[test]
    fn only_pods_of_listed_controllers_are_deleted() {
        for (api_version, kind, deleted) in [
            ("apps/v1", "ReplicaSet", true),
            ("v1", "ReplicationController", true),
            ("apps/v1", "StatefulSet", false),
            ("batch/v1", "Job", false),
            ("apps/v1", "DaemonSet", false),
            ("v1", "Node", false),
            ("example.org/v1", "ReplicaSet", false),
            ("apps/v1", "replicaset", false),
        ] {
            let fate = stay_reason(
                &owned(api_version, kind),
                NamespacePolicy::Open,
                VolumeAccess::Exclusive,
            );
            assert_eq!(fate.is_none(), deleted, "{api_version} {kind}: {fate:?}");
            assert!(
                fate.is_none_or(StayReason::is_marked),
                "{kind}: its pods are still marked"
            );
        }
        let orphan = Pod::default();
        assert!(matches!(
            stay_reason(&orphan, NamespacePolicy::Open, VolumeAccess::Shared),
            Some(reason) if reason.is_marked()
        ));
    }

    #[test]
    fn special_pods_of_listed_controllers_are_not_deleted() {
        let base = owned("apps/v1", "ReplicaSet");
        let with = |change: fn(&mut Pod)| {
            let mut pod = base.clone();
            change(&mut pod);
            stay_reason(&pod, NamespacePolicy::Open, VolumeAccess::Exclusive)
        };
        assert_eq!(with(|_| ()), None);
        assert!(matches!(with(|pod| pod.is_static = true), Some(reason) if reason.is_marked()));
        assert!(matches!(with(|pod| pod.terminating = true), Some(reason) if reason.is_marked()));
        assert!(matches!(
            with(|pod| pod.claims = vec!["data".into()]),
            Some(reason) if reason.is_marked()
        ));
        assert!(matches!(
            with(|pod| pod.shared_volume = true),
            Some(reason) if reason.is_marked()
        ));
        assert!(matches!(with(|pod| pod.opted_out = true), Some(reason) if !reason.is_marked()));
        assert!(matches!(with(|pod| pod.finished = true), Some(reason) if !reason.is_marked()));
    }

    #[test]
    fn claim_is_read_only_when_it_decides_about_the_pod() {
        let mut pod = owned("apps/v1", "ReplicaSet");
        pod.claims = vec!["data".into()];
        assert_eq!(
            stay_reason(&pod, NamespacePolicy::Open, VolumeAccess::Shared),
            None
        );
        assert!(needs_claims(&pod, NamespacePolicy::Open));
        pod.owner = owned("apps/v1", "StatefulSet").owner;
        assert!(!needs_claims(&pod, NamespacePolicy::Open));
    }

    #[test]
    fn pod_with_a_writable_volume_is_moved_only_with_a_twin() {
        let set = |replicas, moves_with_volumes| ReplicaSet {
            replicas,
            moves_with_volumes,
            ..ReplicaSet::default()
        };
        for (of_pod, set, moved) in [
            (None, Some(set(1, None)), false),
            (None, Some(set(2, None)), true),
            (None, None, false),
            (None, Some(set(1, Some(true))), true),
            (None, Some(set(2, Some(false))), false),
            (Some(false), Some(set(2, Some(true))), false),
            (Some(true), None, true),
        ] {
            let mut pod = owned("apps/v1", "ReplicaSet");
            pod.moves_with_volumes = of_pod;
            assert_eq!(
                held_by_volume(&pod, set.as_ref(), VolumeAccess::Shared).is_none(),
                moved,
                "{of_pod:?} {set:?}"
            );
        }
    }

    #[test]
    fn annotation_also_holds_a_pod_without_a_claim() {
        let mut pod = owned("apps/v1", "ReplicaSet");
        assert_eq!(held_by_volume(&pod, None, VolumeAccess::ReadOnly), None);
        pod.moves_with_volumes = Some(false);
        assert!(held_by_volume(&pod, None, VolumeAccess::ReadOnly).is_some());
    }

    #[test]
    fn pod_is_not_handed_over_without_surge() {
        let set = ReplicaSet {
            owner: owned("apps/v1", "Deployment").owner,
            ..ReplicaSet::default()
        };
        let action = |surges: Option<bool>| {
            let deployment = surges.map(|surges| Deployment {
                surges,
                ..Deployment::default()
            });
            let owner = PodOwner::Known(Box::new(set.clone()), deployment.map(Box::new));
            how_to_move(&owned("apps/v1", "ReplicaSet"), &owner, true, || {
                assert_ne!(surges, Some(true), "an ordinary pod waits for no search");
                Fit::OtherNode
            })
        };
        assert_eq!(
            Some(action(Some(true))),
            set.owner.clone().map(PodAction::HandOver)
        );
        assert_eq!(action(Some(false)), PodAction::Stay(StayReason::NoSurge));
        assert_eq!(action(None), PodAction::Delete(DeleteReason::NoDeployment));
    }

    #[test]
    fn pods_of_other_namespaces_are_ignored() {
        let pod = owned("apps/v1", "ReplicaSet");
        for (namespace, deleted) in [
            (NamespacePolicy::Open, true),
            (NamespacePolicy::OptedOut, false),
            (NamespacePolicy::Observed, false),
            (NamespacePolicy::Unreadable, false),
        ] {
            let fate = stay_reason(&pod, namespace, VolumeAccess::Exclusive);
            assert_eq!(fate.is_none(), deleted);
            assert_eq!(fate.is_some_and(|reason| !reason.is_marked()), !deleted);
        }
    }

    #[test]
    fn pod_is_not_deleted_when_it_tolerates_our_taint() {
        for (toleration, spared) in [
            (toleration("", "Exists", ""), true),
            (toleration("", "Exists", "NoSchedule"), true),
            (toleration("", "Exists", "NoExecute"), false),
            (toleration(names::DEAD_TAINT, "Exists", ""), true),
            (toleration(names::DEAD_TAINT, "", "NoSchedule"), true),
            (toleration(names::OLD_DEAD_TAINT, "", "NoSchedule"), true),
            (
                toleration("node.kubernetes.io/not-ready", "Exists", "NoExecute"),
                false,
            ),
            (toleration("node.kubernetes.io/unreachable", "Exists", ""), false),
        ] {
            let mut pod = owned("apps/v1", "ReplicaSet");
            pod.tolerations = vec![toleration.clone()];
            assert_eq!(
                stay_reason(&pod, NamespacePolicy::Open, VolumeAccess::Exclusive).is_some(),
                spared,
                "{toleration:?}"
            );
            pod.id.namespace = names::NAMESPACE.into();
            assert_eq!(
                stay_reason(&pod, NamespacePolicy::Open, VolumeAccess::Exclusive),
                None
            );
        }
    }
}
