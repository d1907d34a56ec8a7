//! The facts that decide about the pods of one node: a list of the pods, their namespaces, volumes and
//! ReplicationControllers.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::api::RequestId;
use crate::context::{Context, Incident};
use crate::decide::action::{PodAction, StayReason};
use crate::decide::candidates::{Candidates, Fit};
use crate::decide::policy::{self, NamespacePolicy, VolumeAccess};
use crate::purpose::{FactCall, NodeCall};
use crate::stores::owners::PodOwner;
use detector_core::identity::MemberId;
use detector_core::time::Instant;
use detector_k8s::call::Call;
use detector_k8s::objects::selector::NodeSelector;
use detector_k8s::objects::{Labels, Pod};
use detector_k8s::read::Answer;
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

/// An older list starts no work. A list from the time of the suspicion gets old if the node waits for the
/// budget or for the API server.
pub(super) const LIST_VALID: Duration = Duration::from_secs(2);

/// The next list reads a namespace again after this time, as it may have opted out meanwhile.
const NAMESPACE_VALID: Duration = Duration::from_secs(10);

/// The answer to a list request.
#[derive(Clone, Debug, PartialEq)]
struct PodList {
    pods: Vec<Pod>,
    request: RequestId,
    arrived_at: Instant,
}

/// The answer about a namespace.
#[derive(Clone, Debug, PartialEq)]
struct Namespace {
    policy: NamespacePolicy,
    labels: Labels,
    read_at: Instant,
}

/// The answers about a claim and its volume.
#[derive(Clone, Debug, PartialEq)]
enum Claim {
    /// Only one node can use it, or it could not be read.
    Exclusive,
    /// The selected Nodes can use it at once. None: its volume could not be read.
    Shared(Option<NodeSelector>),
}

/// Answers of the API server about the pods of one node.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct PodFacts {
    /// The request for a list that is in flight.
    listing: Option<RequestId>,
    list: Option<PodList>,
    /// By name. None: the answer has not arrived yet.
    namespaces: BTreeMap<String, Option<Namespace>>,
    /// By namespace and name. None: an answer has not arrived yet.
    claims: BTreeMap<(String, String), Option<Claim>>,
    /// The same for ReplicationControllers.
    controllers: BTreeMap<(String, String), Option<PodOwner>>,
}

impl PodFacts {
    /// Whether a request for a list is in flight.
    pub(crate) const fn is_listing(&self) -> bool {
        self.listing.is_some()
    }

    /// Whether there is a list that can start the work, or will be one.
    pub(crate) fn has_fresh_list(&self, now: Instant) -> bool {
        self.is_listing() || self.listed_as().is_some_and(|(_, at)| now.since(at) < LIST_VALID)
    }

    /// The request of the newest list, and when its answer arrived.
    pub(crate) fn listed_as(&self) -> Option<(RequestId, Instant)> {
        self.list.as_ref().map(|list| (list.request, list.arrived_at))
    }

    /// Lists the pods, if no request for a list is in flight.
    pub(crate) fn list(&mut self, incident: &Incident, context: &mut Context) {
        if !self.is_listing() {
            let node = incident.node.clone();
            context.send(
                incident,
                None,
                Call::Read(Read::PodsOn { node }),
                NodeCall::Fact(FactCall::ListPods),
            );
            self.listing = Some(context.last_call());
        }
    }

    /// Handles the answer to a read. Returns false if it has failed. The next list then repeats it.
    pub(crate) fn handle_answer(
        &mut self,
        call: FactCall,
        outcome: Outcome,
        incident: &Incident,
        context: &mut Context,
    ) -> bool {
        let is_answered = !matches!(outcome, Outcome::GaveUp(_) | Outcome::Stale);
        match call {
            FactCall::ListPods => {
                let (Some(request), Outcome::Done(Answer::Pods(pods))) = (self.listing.take(), outcome)
                else {
                    return false;
                };
                self.read_facts_of(&pods, incident, context);
                self.list = Some(PodList {
                    pods,
                    request,
                    arrived_at: context.now,
                });
            }
            FactCall::Namespace(name) if is_answered => {
                let (policy, labels) = match outcome {
                    Outcome::Done(ref answer @ Answer::Namespace { ref labels, .. }) => {
                        (NamespacePolicy::of(Some(answer)), labels.clone())
                    }
                    _ => (NamespacePolicy::Unreadable, Labels::new()),
                };
                self.namespaces.insert(
                    name,
                    Some(Namespace {
                        policy,
                        labels,
                        read_at: context.now,
                    }),
                );
            }
            FactCall::Claim(namespace, name) if is_answered => {
                let claim = match outcome {
                    Outcome::Done(Answer::Claim {
                        shared: true,
                        volume: Some(volume),
                    }) => {
                        let purpose = NodeCall::Fact(FactCall::Volume(namespace, name));
                        context.send(incident, None, Call::Read(Read::Volume { name: volume }), purpose);
                        return true;
                    }
                    Outcome::Done(Answer::Claim { shared: true, .. }) => {
                        Claim::Shared(Some(NodeSelector::default()))
                    }
                    _ => Claim::Exclusive,
                };
                self.claims.insert((namespace, name), Some(claim));
            }
            FactCall::Volume(namespace, name) if is_answered => {
                let nodes = match outcome {
                    Outcome::Done(Answer::Volume(volume)) => Some(volume.nodes),
                    _ => None,
                };
                self.claims.insert((namespace, name), Some(Claim::Shared(nodes)));
            }
            FactCall::ReplicationController(namespace, name) if is_answered => {
                let owner = match outcome {
                    Outcome::Done(Answer::ReplicaSet(controller)) => PodOwner::Known(controller, None),
                    Outcome::Missing => PodOwner::Gone,
                    _ => PodOwner::Unreadable,
                };
                self.controllers.insert((namespace, name), Some(owner));
            }
            FactCall::Namespace(name) => {
                self.namespaces.remove(&name);
            }
            FactCall::Claim(namespace, name) | FactCall::Volume(namespace, name) => {
                self.claims.remove(&(namespace, name));
            }
            FactCall::ReplicationController(namespace, name) => {
                self.controllers.remove(&(namespace, name));
            }
        }
        is_answered
    }

    /// Reads what else decides about these pods.
    fn read_facts_of(&mut self, pods: &[Pod], incident: &Incident, context: &mut Context) {
        let is_valid = |known: &Namespace| context.now.since(known.read_at) < NAMESPACE_VALID;
        self.namespaces
            .retain(|_, known| known.as_ref().is_none_or(is_valid));
        let mut namespaces = BTreeSet::new();
        let mut claims = BTreeSet::new();
        for pod in pods {
            namespaces.insert(pod.id.namespace.clone());
            if policy::needs_claims(pod, NamespacePolicy::Open) {
                let of_pod = pod.claims.iter();
                claims.extend(of_pod.map(|name| (pod.id.namespace.clone(), name.clone())));
            }
            if let Some(owner) = &pod.owner {
                context.read_owner(&pod.id.namespace, owner, incident);
                if owner.is_replication_controller() {
                    self.read_controller(pod.id.namespace.clone(), owner.name.clone(), incident, context);
                }
            }
        }
        for name in namespaces {
            if let Entry::Vacant(fact) = self.namespaces.entry(name.clone()) {
                fact.insert(None);
                let call = Call::Read(Read::Namespace { name: name.clone() });
                context.send(incident, None, call, NodeCall::Fact(FactCall::Namespace(name)));
            }
        }
        for (namespace, name) in claims {
            if let Entry::Vacant(fact) = self.claims.entry((namespace.clone(), name.clone())) {
                fact.insert(None);
                let call = Call::Read(Read::Claim {
                    namespace: namespace.clone(),
                    name: name.clone(),
                });
                context.send(
                    incident,
                    None,
                    call,
                    NodeCall::Fact(FactCall::Claim(namespace, name)),
                );
            }
        }
    }

    fn read_controller(
        &mut self,
        namespace: String,
        name: String,
        incident: &Incident,
        context: &mut Context,
    ) {
        if let Entry::Vacant(fact) = self.controllers.entry((namespace.clone(), name.clone())) {
            fact.insert(None);
            let purpose = NodeCall::Fact(FactCall::ReplicationController(namespace.clone(), name.clone()));
            context.send(
                incident,
                None,
                Call::Read(Read::ReplicationController { namespace, name }),
                purpose,
            );
        }
    }

    /// The newest list.
    pub(crate) fn listed(&self) -> &[Pod] {
        self.list.as_ref().map_or(&[], |list| &list.pods)
    }

    /// Takes the newest list. The next step then needs another one.
    pub(crate) fn take_list(&mut self) -> Option<Vec<Pod>> {
        self.list.take().map(|list| list.pods)
    }

    fn known(&self, namespace: &str) -> Option<&Namespace> {
        self.namespaces.get(namespace)?.as_ref()
    }

    /// Whether the namespace is known to allow remediation.
    pub(crate) fn is_open(&self, namespace: &str) -> bool {
        self.known(namespace)
            .is_some_and(|known| known.policy == NamespacePolicy::Open)
    }

    /// Whether there is a list, and an answer about the namespace of each of its pods.
    pub(crate) fn knows_opt_outs(&self) -> bool {
        self.list.is_some() && self.listed().iter().all(|pod| self.namespace(pod).is_some())
    }

    /// UIDs of the pods that are known to allow remediation.
    pub(crate) fn open_pods(&self) -> BTreeSet<&str> {
        let open = self
            .listed()
            .iter()
            .filter(|pod| !pod.opted_out && self.is_open(&pod.id.namespace));
        open.map(|pod| pod.id.uid.as_str()).collect()
    }

    /// The labels of a namespace. None: the answer has not arrived yet.
    pub(crate) fn labels_of(&self, namespace: &str) -> Option<&Labels> {
        self.known(namespace).map(|known| &known.labels)
    }

    /// UIDs of the pods that are known to have opted out, or whose namespaces are only observed.
    pub(crate) fn opted_out(&self) -> impl Iterator<Item = String> {
        let pods = self.listed().iter();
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
        self.known(&pod.id.namespace).map(|known| known.policy)
    }

    fn claim(&self, pod: &Pod, name: &str) -> Option<&Claim> {
        self.claims
            .get(&(pod.id.namespace.clone(), name.to_owned()))?
            .as_ref()
    }

    /// The node affinity of each volume of a pod. None: this one is not known.
    fn volume_nodes(&self, pod: &Pod) -> impl Iterator<Item = Option<&NodeSelector>> {
        pod.claims.iter().map(|name| match self.claim(pod, name)? {
            Claim::Shared(nodes) => nodes.as_ref(),
            Claim::Exclusive => None,
        })
    }

    /// Access to the claims of a pod. None: an answer has not arrived yet.
    fn volume_access(&self, pod: &Pod) -> Option<VolumeAccess> {
        let claims = pod.claims.iter().map(|name| {
            Some(match self.claim(pod, name)? {
                Claim::Shared(_) if pod.read_only_claims.contains(name) => VolumeAccess::ReadOnly,
                Claim::Shared(_) => VolumeAccess::Shared,
                Claim::Exclusive => VolumeAccess::Exclusive,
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

    /// Where the replacement of a pod can run.
    pub(crate) fn fit(&self, pod: &Pod, candidates: Candidates<'_>) -> Fit {
        let volumes: Option<Vec<_>> = self.volume_nodes(pod).collect();
        volumes.map_or(Fit::Unknown, |volumes| candidates.fit(pod, &volumes))
    }

    /// The action for a pod on the node `subject`. None: a fact that decides has not been read yet.
    pub(crate) fn decide(
        &self,
        pod: &Pod,
        may_hand_over: bool,
        subject: MemberId,
        context: &Context,
    ) -> Option<PodAction> {
        let (reason, access) = self.reason_without_owner(pod)?;
        if let Some(reason) = reason {
            return Some(PodAction::Stay(reason));
        }
        let (namespace, controller) = (&pod.id.namespace, pod.owner.as_ref()?);
        let owner = if controller.is_replica_set() {
            context.owners.get(namespace, controller, context.now)?
        } else {
            self.controllers
                .get(&(namespace.clone(), controller.name.clone()))?
                .clone()?
        };
        let set = match &owner {
            PodOwner::Known(set, _) => Some(set),
            PodOwner::Gone | PodOwner::Unreadable => None,
        };
        let candidates = Candidates::new(subject, context)?;
        Some(if let Some(reason) = policy::held_by_volume(pod, set, access) {
            PodAction::Stay(reason)
        } else if candidates.is_bound(&pod.placement)
            || set.is_some_and(|set| candidates.is_bound(&set.template))
        {
            PodAction::Stay(StayReason::BoundToHost)
        } else if (self.volume_nodes(pod).flatten()).any(|nodes| candidates.selects_only_host(nodes)) {
            PodAction::Stay(StayReason::VolumeOnHost)
        } else if policy::is_held_by_host_data(pod, set) {
            PodAction::Stay(StayReason::DataOnHost)
        } else {
            policy::how_to_move(pod, &owner, may_hand_over, || self.fit(pod, candidates))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::decide::action::DeleteReason;
    use crate::plan::reading_context;
    use crate::stores::owners::Owners;
    use detector_k8s::objects::{Deployment, Node, Owner, PodRef, ReplicaSet};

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
        let namespace = Namespace {
            policy: NamespacePolicy::Open,
            labels: Labels::new(),
            read_at: Instant(1),
        };
        PodFacts {
            namespaces: [("d".to_owned(), Some(namespace))].into(),
            ..PodFacts::default()
        }
    }

    fn decide(pod: &Pod, facts: &PodFacts) -> Option<PodAction> {
        decide_with(pod, facts, owners())
    }

    /// Decides in a cluster of two Nodes.
    fn decide_with(pod: &Pod, facts: &PodFacts, owners: Owners) -> Option<PodAction> {
        let mut context = reading_context();
        context.owners = owners;
        for id in [0, 1] {
            let node = Node {
                name: format!("n{id}"),
                ..Node::default()
            };
            context.nodes.insert(MemberId(id), node);
        }
        facts.decide(pod, true, MemberId(0), &context)
    }

    fn shared() -> Claim {
        Claim::Shared(Some(NodeSelector::default()))
    }

    const DELETE: Option<PodAction> = Some(PodAction::Delete(DeleteReason::NoDeployment));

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

    #[test]
    fn decision_waits_for_all_facts_that_decide() {
        let mut with_claim = pod("a", "x");
        with_claim.claims = vec!["data".into()];
        assert_eq!(
            decide(&pod("b", "x"), &PodFacts::default()),
            None,
            "the namespace is not read yet"
        );
        assert_eq!(decide(&with_claim, &PodFacts::default()), None);
        assert_eq!(decide(&with_claim, &open()), None);
        for (claim, action) in [
            (
                Claim::Exclusive,
                Some(PodAction::Stay(StayReason::ExclusiveClaim)),
            ),
            (shared(), DELETE),
        ] {
            let mut reads = open();
            reads.claims.insert(("d".into(), "data".into()), Some(claim));
            assert_eq!(decide(&with_claim, &reads), action);
        }
    }

    #[test]
    fn decision_waits_for_the_owner_of_a_pod() {
        assert_eq!(decide(&pod("a", "not read yet"), &open()), None);
        let action = decide(&pod("a", "web"), &open());
        assert!(matches!(action, Some(PodAction::HandOver(owner)) if owner.is_deployment()));
    }

    #[test]
    fn read_only_mount_of_a_shared_claim_needs_no_twin() {
        let mut reads = open();
        let claim = ("d".to_owned(), "data".to_owned());
        reads.claims.insert(claim, Some(shared()));
        let mut reader = pod("a", "x");
        reader.claims = vec!["data".into()];
        assert_eq!(reads.volume_access(&reader), Some(VolumeAccess::Shared));
        reader.read_only_claims = reader.claims.clone();
        assert_eq!(reads.volume_access(&reader), Some(VolumeAccess::ReadOnly));
    }

    #[test]
    fn pod_that_writes_to_an_inline_volume_needs_a_twin() {
        let mut writer = pod("a", "x");
        writer.writes_inline_volume = true;
        let decide = |replicas| {
            let set = ReplicaSet {
                uid: "x".into(),
                replicas,
                ..ReplicaSet::default()
            };
            let key = ("d".to_owned(), "x".to_owned());
            let owners = Owners::known([(key, PodOwner::Known(set, None))], Instant(1));
            decide_with(&writer, &open(), owners)
        };
        assert_eq!(decide(1), Some(PodAction::Stay(StayReason::OnlyWriter)));
        assert_eq!(decide(2), DELETE);
    }
}
