//! The facts that decide about the pods of one node: a list of the pods, their namespaces and their claims.
//! And the plan that follows from them.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::remediation::api::objects::{Owner, Pod, PodRef};
use crate::remediation::api::{Answer, Call, Outcome};
use crate::remediation::context::{Context, Incident};
use crate::remediation::policy::{self, DeleteReason, NamespacePolicy, PodAction, StayReason, VolumeAccess};
use crate::remediation::purpose::Purpose;
use crate::remediation::stores::owners::{Owners, PodOwner};
use crate::time::Instant;

/// An older list is read again. A list from the time of the suspicion gets old if the node waits for the
/// budget or for the API server.
const LIST_VALID: Duration = Duration::from_secs(2);

/// Answers of the API server about the pods of one node.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct PodFacts {
    is_listing: bool,
    /// The newest list, until somebody uses it, and when it arrived.
    pods: Option<(Vec<Pod>, Instant)>,
    /// By name. None: the answer has not arrived yet.
    namespaces: BTreeMap<String, Option<NamespacePolicy>>,
    /// Access to each claim, by namespace and name. None: the answer has not arrived yet.
    claims: BTreeMap<(String, String), Option<VolumeAccess>>,
}

/// The planned action for each pod of one list.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct PodPlan {
    /// Pods to mark, sorted by owner. Kubernetes then changes an EndpointSlice once, and not once per pod.
    pub(crate) mark: Vec<Pod>,
    /// Pods that are handed over to these Deployments, by UID. They are marked already, or will be.
    pub(crate) hand_over: BTreeMap<String, (Pod, Owner)>,
    /// Pods that may be deleted, by UID. They are marked already, or will be.
    pub(crate) delete: BTreeMap<String, Pod>,
    /// Pods that are not deleted, and why.
    pub(crate) spare: Vec<(PodRef, StayReason)>,
}

impl PodFacts {
    /// Whether a request for a list is in flight.
    pub(crate) const fn is_listing(&self) -> bool {
        self.is_listing
    }

    /// Whether there is a list, or will be one.
    pub(crate) const fn has_list(&self) -> bool {
        self.pods.is_some() || self.is_listing
    }

    /// Lists the pods, if no request for a list is in flight.
    pub(crate) fn list(&mut self, incident: &Incident, context: &mut Context) {
        if !std::mem::replace(&mut self.is_listing, true) {
            let node = incident.node.clone();
            context.send(incident, None, Call::ListPods { node }, Purpose::ListPods);
        }
    }

    /// Handles the answer to a list request, and reads what else decides about the pods. Returns whether it
    /// has a list.
    pub(crate) fn handle_list(
        &mut self,
        incident: &Incident,
        outcome: Outcome,
        context: &mut Context,
    ) -> bool {
        self.is_listing = false;
        let Outcome::Done(Answer::Pods(pods)) = outcome else {
            return false;
        };
        let mut namespaces = BTreeSet::new();
        let mut claims = BTreeSet::new();
        for pod in &pods {
            namespaces.insert(pod.id.namespace.clone());
            if policy::needs_claims(pod, NamespacePolicy::Open) {
                let of_pod = pod.claims.iter();
                claims.extend(of_pod.map(|name| (pod.id.namespace.clone(), name.clone())));
            }
            if let Some(owner) = &pod.owner {
                context.read_owner(&pod.id.namespace, owner, incident);
            }
        }
        for name in namespaces {
            if let Entry::Vacant(fact) = self.namespaces.entry(name.clone()) {
                fact.insert(None);
                let call = Call::ReadNamespace { name: name.clone() };
                context.send(incident, None, call, Purpose::ReadNamespace(name));
            }
        }
        for (namespace, name) in claims {
            if let Entry::Vacant(fact) = self.claims.entry((namespace.clone(), name.clone())) {
                fact.insert(None);
                let call = Call::ReadClaim {
                    namespace: namespace.clone(),
                    name: name.clone(),
                };
                context.send(incident, None, call, Purpose::ReadClaim(namespace, name));
            }
        }
        self.pods = Some((pods, context.now));
        true
    }

    /// Handles the answer about a namespace.
    pub(crate) fn handle_namespace(&mut self, name: String, outcome: &Outcome) {
        let namespace = match outcome {
            Outcome::Done(Answer::Namespace { opted_out: true, .. }) => NamespacePolicy::OptedOut,
            Outcome::Done(Answer::Namespace {
                is_observed: true, ..
            }) => NamespacePolicy::Observed,
            Outcome::Done(Answer::Namespace { .. }) => NamespacePolicy::Open,
            _ => NamespacePolicy::Unreadable,
        };
        self.namespaces.insert(name, Some(namespace));
    }

    /// Handles the answer about a claim.
    pub(crate) fn handle_claim(&mut self, namespace: String, name: String, outcome: &Outcome) {
        let access = match outcome {
            Outcome::Done(Answer::Claim { shared: true }) => VolumeAccess::Shared,
            _ => VolumeAccess::Exclusive,
        };
        self.claims.insert((namespace, name), Some(access));
    }

    /// The newest list, until somebody uses it.
    pub(crate) fn listed(&self) -> &[Pod] {
        self.pods.as_ref().map_or(&[], |(pods, _)| pods)
    }

    /// Whether the namespace is known to allow remediation.
    pub(crate) fn is_open(&self, namespace: &str) -> bool {
        self.namespaces.get(namespace) == Some(&Some(NamespacePolicy::Open))
    }

    /// Takes the newest list. The next step then needs another one.
    pub(crate) fn take_list(&mut self) -> Option<Vec<Pod>> {
        self.pods.take().map(|(pods, _)| pods)
    }

    /// When the list is too old. If an answer is still missing then, everything is read again.
    pub(crate) fn list_expires(&self) -> Instant {
        self.pods
            .as_ref()
            .map_or(Instant::NEVER, |(_, listed_at)| *listed_at + LIST_VALID)
    }

    /// Drops the list if it is too old.
    pub(crate) fn forget_old_list(&mut self, now: Instant) {
        self.pods
            .take_if(|(_, listed_at)| now.since(*listed_at) >= LIST_VALID);
    }

    /// UIDs of the pods that are known to have opted out, or whose namespaces are only observed.
    pub(crate) fn opted_out(&self) -> impl Iterator<Item = String> {
        let pods = self.pods.iter().flat_map(|(pods, _)| pods);
        let is_closed = |pod: &Pod| {
            let namespace = self.namespace(pod);
            matches!(
                namespace,
                Some(NamespacePolicy::OptedOut | NamespacePolicy::Observed)
            )
        };
        pods.filter(move |pod| pod.opted_out || is_closed(pod))
            .map(|pod| pod.id.uid.clone())
    }

    /// Policy of the namespace of a pod. None: the answer has not arrived yet.
    pub(crate) fn namespace(&self, pod: &Pod) -> Option<NamespacePolicy> {
        self.namespaces.get(&pod.id.namespace).copied().flatten()
    }

    /// Access to the claims of a pod. None: an answer has not arrived yet.
    fn volume_access(&self, pod: &Pod) -> Option<VolumeAccess> {
        let claims = pod.claims.iter().map(|name| {
            let key = (pod.id.namespace.clone(), name.clone());
            let access = self.claims.get(&key).copied().flatten()?;
            let is_shared = access == VolumeAccess::Shared;
            Some(if is_shared && pod.read_only_claims.contains(name) {
                VolumeAccess::ReadOnly
            } else {
                access
            })
        });
        let known: Option<Vec<VolumeAccess>> = claims.collect();
        known.map(|claims| claims.into_iter().max().unwrap_or(VolumeAccess::ReadOnly))
    }

    /// Why a pod stays whatever its owner says, and the access to its volumes. None: a fact that decides has not been
    /// read yet.
    pub(crate) fn reason_without_owner(&self, pod: &Pod) -> Option<(Option<StayReason>, VolumeAccess)> {
        let namespace = self.namespace(pod)?;
        let access = if policy::needs_claims(pod, namespace) {
            self.volume_access(pod)?
        } else {
            VolumeAccess::ReadOnly
        };
        let access = if pod.writes_inline_volume {
            access.max(VolumeAccess::Shared)
        } else {
            access
        };
        Some((policy::stay_reason(pod, namespace, access), access))
    }

    /// The action for a pod. None: a fact that decides has not been read yet.
    pub(crate) fn decide(&self, pod: &Pod, owners: &Owners, now: Instant) -> Option<PodAction> {
        let (reason, access) = self.reason_without_owner(pod)?;
        if let Some(reason) = reason {
            return Some(PodAction::Stay(reason));
        }
        let known = match pod.owner.as_ref().filter(|owner| owner.is_replica_set()) {
            Some(owner) => Some(owners.get(&pod.id.namespace, owner, now)?),
            None => None,
        };
        let set = match &known {
            Some(PodOwner::Known(set, _)) => Some(set),
            Some(PodOwner::Gone | PodOwner::Unreadable) | None => None,
        };
        if let Some(reason) = policy::held_by_volume(pod, set, access) {
            return Some(PodAction::Stay(reason));
        }
        Some(match known {
            Some(PodOwner::Known(set, Some(deployment))) => {
                match policy::new_controller(&set, Some(&deployment)) {
                    Some(controller) => PodAction::HandOver(controller),
                    None => PodAction::Delete(DeleteReason::NoSurge(set.owner.unwrap_or_default().name)),
                }
            }
            Some(PodOwner::Known(_, None)) | None => PodAction::Delete(DeleteReason::NoDeployment),
            Some(PodOwner::Gone) => PodAction::Delete(DeleteReason::OwnerGone),
            Some(PodOwner::Unreadable) => PodAction::Delete(DeleteReason::OwnerUnreadable),
        })
    }

    /// Makes the plan for the newest list. None: there is no list, or a fact that decides about a pod has not
    /// been read yet. `marks_again`: old marks do not count.
    pub(crate) fn plan(
        &self,
        finished_pods: &BTreeSet<String>,
        marked: &BTreeSet<String>,
        marks_again: bool,
        owners: &Owners,
        now: Instant,
    ) -> Option<PodPlan> {
        let (pods, _) = self.pods.as_ref()?;
        let mut plan = PodPlan::default();
        for pod in pods {
            let uid = &pod.id.uid;
            if finished_pods.contains(uid) {
                continue;
            }
            let needs_mark = pod.ready || !pod.marked || marks_again;
            if policy::has_replacement(pod) {
                plan.mark.extend(needs_mark.then(|| pod.clone()));
                continue;
            }
            let mut action = self.decide(pod, owners, now)?;
            // Only the kubelet sets a pod back to Ready, so this node is alive.
            if pod.ready && marked.contains(uid) && !matches!(action, PodAction::Stay(_)) {
                action = PodAction::Stay(StayReason::ReadyAgain);
            }
            if needs_mark && !matches!(action, PodAction::Stay(reason) if !reason.is_marked()) {
                plan.mark.push(pod.clone());
            }
            match action {
                PodAction::HandOver(deployment) => {
                    plan.hand_over.insert(uid.clone(), (pod.clone(), deployment));
                }
                PodAction::Delete(_) => {
                    plan.delete.insert(uid.clone(), pod.clone());
                }
                PodAction::Stay(reason) => plan.spare.push((pod.id.clone(), reason)),
            }
        }
        plan.mark.sort_by_cached_key(|pod| {
            let owner = pod.owner.as_ref().map(|owner| owner.uid.clone());
            (pod.id.namespace.clone(), owner, pod.id.name.clone())
        });
        Some(plan)
    }
}

#[cfg(test)]
#[expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test fails by panicking"
)]
mod tests {
    use super::*;
    use crate::remediation::api::objects::{Deployment, Handover, ReplicaSet};

    fn pod(name: &str, owner: &str) -> Pod {
        Pod {
            id: PodRef {
                namespace: "d".into(),
                name: name.into(),
                uid: format!("uid-{name}"),
            },
            resource_version: "1".into(),
            owner: Some(Owner {
                api_version: "apps/v1".into(),
                kind: "ReplicaSet".into(),
                name: owner.into(),
                uid: owner.into(),
            }),
            ready: true,
            ..Pod::default()
        }
    }

    fn open() -> PodFacts {
        PodFacts {
            namespaces: [("d".to_owned(), Some(NamespacePolicy::Open))].into(),
            ..PodFacts::default()
        }
    }

    fn plan(
        pods: &[Pod],
        facts: &PodFacts,
        finished_pods: &BTreeSet<String>,
        marked: &BTreeSet<String>,
    ) -> Option<PodPlan> {
        let facts = PodFacts {
            pods: Some((pods.to_vec(), Instant(1))),
            ..facts.clone()
        };
        facts.plan(finished_pods, marked, false, &owners(), Instant(1))
    }

    /// The ReplicaSet `web` has a Deployment, and `x` and `y` have none.
    fn owners() -> Owners {
        let deployment = Owner {
            api_version: "apps/v1".into(),
            kind: "Deployment".into(),
            ..Owner::default()
        };
        let known = ["web", "x", "y"].map(|name| {
            let set = ReplicaSet {
                uid: name.into(),
                owner: (name == "web").then(|| deployment.clone()),
                replicas: 2,
                ..ReplicaSet::default()
            };
            let deployment = Deployment {
                surges: true,
                ..Deployment::default()
            };
            let owner = PodOwner::Known(set, (name == "web").then(|| Box::new(deployment)));
            (("d".to_owned(), name.to_owned()), owner)
        });
        Owners::known(known, Instant(1))
    }

    fn names(pods: &[Pod]) -> Vec<&str> {
        pods.iter().map(|pod| pod.id.name.as_str()).collect()
    }

    #[test]
    fn marks_are_sorted_by_owner() {
        let pods = [pod("a", "y"), pod("b", "x"), pod("c", "y"), pod("d", "x")];
        let plan = plan(&pods, &open(), &BTreeSet::new(), &BTreeSet::new()).unwrap();
        assert_eq!(names(&plan.mark), ["b", "d", "a", "c"]);
        assert_eq!(plan.delete.len(), 4);
    }

    #[test]
    fn plan_waits_for_all_facts_that_decide() {
        let mut with_claim = pod("a", "x");
        with_claim.claims = vec!["data".into()];
        let pods = [with_claim];
        let none = BTreeSet::new();
        assert_eq!(
            plan(&[pod("b", "x")], &PodFacts::default(), &none, &none),
            None,
            "the namespace is not read yet"
        );
        assert_eq!(plan(&pods, &PodFacts::default(), &none, &none), None);
        assert_eq!(plan(&pods, &open(), &none, &none), None);
        for access in [VolumeAccess::Exclusive, VolumeAccess::Shared] {
            let mut reads = open();
            reads.claims.insert(("d".into(), "data".into()), Some(access));
            let plan = plan(&pods, &reads, &none, &none).unwrap();
            assert_eq!(plan.delete.len(), usize::from(access == VolumeAccess::Shared));
            assert_eq!(plan.mark.len(), 1, "marked in any case");
        }
    }

    #[test]
    fn plan_waits_for_the_owner_of_a_pod() {
        let none = BTreeSet::new();
        assert_eq!(plan(&[pod("a", "not read yet")], &open(), &none, &none), None);
    }

    #[test]
    fn pod_is_handed_over_once_and_marked_again_when_ready() {
        let none = BTreeSet::new();
        let mut web = pod("a", "web");
        let first = plan(&[web.clone()], &open(), &none, &none).unwrap();
        assert_eq!(first.hand_over["uid-a"].1.kind, "Deployment");
        assert_eq!((first.delete.len(), first.mark.len()), (0, 1));
        web.handover = web.owner.clone().map(|owner| Handover {
            owner,
            boot: crate::identity::BootId(1),
            incident: crate::identity::IncidentId(1),
        });
        let again = plan(&[web], &open(), &none, &none).unwrap();
        assert_eq!(
            (again.hand_over.len(), again.delete.len(), again.mark.len()),
            (0, 0, 1)
        );
    }

    #[test]
    fn read_only_mount_of_a_shared_claim_needs_no_twin() {
        let mut reads = open();
        let claim = ("d".to_owned(), "data".to_owned());
        reads.claims.insert(claim, Some(VolumeAccess::Shared));
        let mut reader = pod("a", "x");
        reader.claims = vec!["data".into()];
        assert_eq!(reads.volume_access(&reader), Some(VolumeAccess::Shared));
        reader.read_only_claims = reader.claims.clone();
        assert_eq!(reads.volume_access(&reader), Some(VolumeAccess::ReadOnly));
    }

    #[test]
    fn pod_that_writes_to_an_inline_volume_needs_a_twin() {
        let none = BTreeSet::new();
        let mut writer = pod("a", "x");
        writer.writes_inline_volume = true;
        let plan = |replicas| {
            let set = ReplicaSet {
                uid: "x".into(),
                replicas,
                ..ReplicaSet::default()
            };
            let key = ("d".to_owned(), "x".to_owned());
            let owners = Owners::known([(key, PodOwner::Known(set, None))], Instant(1));
            let facts = PodFacts {
                pods: Some((vec![writer.clone()], Instant(1))),
                ..open()
            };
            facts.plan(&none, &none, false, &owners, Instant(1)).unwrap()
        };
        assert_eq!((plan(1).delete.len(), plan(1).spare.len()), (0, 1));
        assert_eq!((plan(2).delete.len(), plan(2).spare.len()), (1, 0));
    }

    #[test]
    fn plan_skips_finished_pods_and_marks_no_pod_twice() {
        let mut marked = pod("a", "x");
        (marked.marked, marked.ready) = (true, false);
        let pods = [marked, pod("b", "x")];
        let finished_pods = ["uid-b".to_owned()].into();
        let plan = plan(&pods, &open(), &finished_pods, &BTreeSet::new()).unwrap();
        assert_eq!(plan.mark, []);
        assert_eq!(plan.delete["uid-a"].resource_version, "1");
        assert_eq!(plan.delete.len(), 1);
    }

    #[test]
    fn pod_that_is_ready_again_is_not_deleted() {
        let again = [pod("a", "x")];
        let marked = ["uid-a".to_owned()].into();
        let plan = plan(&again, &open(), &BTreeSet::new(), &marked).unwrap();
        assert!(plan.delete.is_empty() && plan.mark.is_empty());
        assert_eq!(plan.spare.len(), 1);
    }
}
