//! Predicts what stewards would do with the pods of a node if it died now. `detector plan` prints this.
//!
//! The plan sends the same reads as a remediation, and decides with the same functions. Answers may come from an API
//! server or from saved lists.

mod way_out;

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::api::{Command, Request, RequestId};
use crate::context::{Context, Incident};
use crate::decide::action::{DeleteReason, DeleteWait, PodAction, StayReason};
use crate::decide::candidates::{Candidates, Fit};
use crate::decide::policy;
use crate::force::coverage::{AssessedPod, Cover, Coverage, Gap, Role};
use crate::force::survey::Survey;
use crate::pods::facts::PodFacts;
use crate::purpose::{FactCall, ForceCall, NodeCall, Purpose};
use crate::{Config, Force, Settings};
use detector_core::gate::Label;
use detector_core::identity::{BootId, IncidentId, MemberId};
use detector_core::profile::Profile;
use detector_core::time::{Instant, Wall};
use detector_core::verdict::Hold;
use detector_k8s::call::Call;
use detector_k8s::objects::fence::Proof;
use detector_k8s::objects::selector::NodeSelector;
use detector_k8s::objects::{Node, Pod, placement};
use detector_k8s::read::Answer;
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;
pub use way_out::WayOut;

/// The action of the stewards on a pod. Users read these words in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum PlannedAction {
    /// Hand the pod over to its Deployment. Its ReplicaSet replaces it at once.
    Move,
    /// Delete the pod after a wait. Its controller then replaces it.
    Delete,
    /// Mark the pod, and leave it to Kubernetes.
    Stay,
    /// Do not touch the pod.
    Ignore,
}

impl PlannedAction {
    /// The word for users.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Move => "move",
            Self::Delete => "delete",
            Self::Stay => "stay",
            Self::Ignore => "ignore",
        }
    }
}

/// The plan for one pod.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PlannedPod {
    /// Namespace and name.
    pub pod: String,
    /// What stewards would do.
    pub action: PlannedAction,
    /// The reason, for people.
    pub why: String,
    /// The same for programs. None: it is replaced, or its whole node is left alone.
    #[serde(skip)]
    pub stay_reason: Option<StayReason>,
    /// What its delete waits for. None: it is not deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait: Option<DeleteWait>,
    /// What the forced move would do. None: it is off, or has nothing to do with this pod.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub force: Option<PlannedForce>,
}

/// The plan of the forced move for one pod.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PlannedForce {
    /// The first proof that would move it. Off also moves each pod that another one moves. None: no proof does.
    pub proof: Option<Proof>,
    /// Whether this pod keeps the proof Storage from holding for its node.
    pub blocks_storage: bool,
    /// The reason, or what is missing, for people.
    pub why: String,
    /// Why this pod keeps the proof Gate from holding for its node, for people. None: it does not, or no gate is wanted there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub blocks_gate: Option<String>,
    /// Whether Kubernetes would start it without the data on its host, once somebody has fenced the Node.
    #[serde(skip)]
    pub starts_empty: bool,
}

impl PlannedForce {
    fn of(assessed: &AssessedPod, proves_storage: bool, has_gate: bool, wants_gate: bool) -> Option<Self> {
        let (proof, why) = match (&assessed.role, &assessed.cover) {
            (Role::Held(gap), _) | (Role::Replaced | Role::Other, Cover::Missing(gap)) => {
                (None, gap.to_string())
            }
            (Role::Replaced | Role::Other, _) => return None,
            (Role::Waits, _) if has_gate => {
                (Some(Proof::Gate), String::from("its node has a gate that is on"))
            }
            (Role::Waits, Cover::Missing(gap)) => (Some(Proof::Off), gap.to_string()),
            (Role::Waits, Cover::Harmless) => (Some(Proof::Off), Gap::NoVolume.to_string()),
            (Role::Waits, Cover::Revoked) if proves_storage => (
                Some(Proof::Storage),
                String::from("a detach takes away each volume that it can write to"),
            ),
            (Role::Waits, Cover::Allowed) if proves_storage => (
                Some(Proof::Storage),
                String::from("its annotation allows the force"),
            ),
            (Role::Waits, Cover::Revoked | Cover::Allowed) => (
                Some(Proof::Off),
                String::from("is covered, but the proof Storage does not hold for its node"),
            ),
        };
        Some(Self {
            proof,
            blocks_storage: matches!(assessed.cover, Cover::Missing(_)),
            why,
            blocks_gate: assessed
                .gate_gap()
                .filter(|_| wants_gate)
                .map(|gap| gap.to_string()),
            starts_empty: assessed.starts_empty,
        })
    }
}

/// A kind of object that decides about pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DecidingKind {
    /// `v1/Node`.
    Node,
    /// `v1/Namespace`.
    Namespace,
    /// `v1/PersistentVolumeClaim`.
    PersistentVolumeClaim,
    /// `v1/PersistentVolume`.
    PersistentVolume,
    /// `v1/ReplicationController`.
    ReplicationController,
    /// `apps/v1/ReplicaSet`.
    ReplicaSet,
    /// `apps/v1/Deployment`.
    Deployment,
    /// `resource.k8s.io/v1/ResourceClaim`.
    ResourceClaim,
}

/// The plan for one node, and the reads that it still needs.
pub struct NodePlan {
    context: Context,
    incident: Incident,
    facts: PodFacts,
    survey: Survey,
    /// Reads without an answer.
    open: BTreeMap<RequestId, Call>,
    /// Why stewards leave the whole node alone.
    left_alone: Option<&'static str>,
    has_agent: bool,
    is_observed: bool,
    /// Whether [`Self::set_nodes`] has given another Node.
    has_other_nodes: bool,
    /// Names of the objects that could not be read, by kind, namespace and name. The key of a Deployment has the name of
    /// its ReplicaSet, and that of a volume has the name of its claim.
    unreadable: BTreeMap<(DecidingKind, String, String), String>,
    /// The Nodes that can use each ResourceClaim, by its namespace and name.
    resource_claims: BTreeMap<(String, String), NodeSelector>,
}

/// A context that only reads. So it needs no settings, and its time stands still.
pub(super) fn reading_context() -> Context {
    let config = Config {
        own: MemberId(0),
        own_node: String::new(),
        profile: Profile::LAN,
        settings: Settings::default(),
        seed: 0,
    };
    Context::new(
        config,
        Wall {
            at: Instant(1),
            ms: 0,
        },
    )
}

impl NodePlan {
    /// Starts a plan for the node with this name.
    #[must_use]
    pub fn new(node: &str) -> Self {
        let incident = Incident {
            id: IncidentId(0),
            subject: MemberId(0),
            boot: BootId(0),
            node: node.to_owned(),
        };
        let mut context = reading_context();
        let name = node.to_owned();
        context.send(
            &incident,
            None,
            Call::Read(Read::Node { name }),
            NodeCall::ReadNode,
        );
        Self {
            context,
            incident,
            facts: PodFacts::default(),
            survey: Survey::default(),
            open: BTreeMap::new(),
            left_alone: None,
            has_agent: false,
            is_observed: false,
            has_other_nodes: false,
            unreadable: BTreeMap::new(),
            resource_claims: BTreeMap::new(),
        }
    }

    /// Also plans the forced move, with these options.
    #[must_use]
    pub fn with_force(mut self, force: Force) -> Self {
        self.context.config.settings.force = Some(force);
        self.survey = Survey::start(false, &self.incident, &mut self.context);
        self
    }

    /// Takes the reads that are needed next. None are left when the plan is complete.
    pub fn take_requests(&mut self) -> Vec<Request> {
        let mut requests = Vec::new();
        while let Some(command) = self.context.take_command() {
            if let Command::Call(request) = command {
                self.open.insert(request.id, request.call.clone());
                requests.push(request);
            }
        }
        requests
    }

    /// Handles the answer to a read. [`Outcome::Refused`]: the object could not be read.
    pub fn handle_answer(&mut self, id: RequestId, outcome: Outcome) {
        let Some(call) = self.open.remove(&id) else {
            return;
        };
        let Some(pending) = self.context.end_call(id, 1, &outcome) else {
            return;
        };
        if matches!(outcome, Outcome::Refused(_)) {
            self.note_unreadable(call, &pending.purpose);
        }
        match pending.purpose {
            Purpose::Node(NodeCall::ReadNode) => {
                if let Outcome::Done(Answer::Node(node)) = outcome {
                    self.left_alone = why_left_alone(&node, self.context.config.settings.force.as_ref());
                    self.has_agent = node.has_key;
                    self.is_observed = node.is_observed;
                    self.context.nodes.insert(self.incident.subject, *node);
                } else {
                    self.left_alone = Some("its Node could not be read");
                }
                self.facts.list(&self.incident, &mut self.context);
            }
            Purpose::Node(NodeCall::Fact(call)) => {
                self.facts
                    .handle_answer(call, outcome, &self.incident, &mut self.context);
            }
            Purpose::Node(NodeCall::Force(ForceCall::Read(read))) => {
                self.survey
                    .handle_answer(read, outcome, &self.incident, &mut self.context);
            }
            Purpose::ReadOwner(key) => {
                if let Some(call) = self.context.owners.handle_answer(&key, outcome) {
                    self.context
                        .send(&self.incident, None, call, Purpose::ReadOwner(key));
                }
            }
            other => debug_assert!(false, "a plan sends no call for {other:?}"),
        }
    }

    /// Whether the plan for a pod may depend on the other Nodes. Listing them is expensive in a large cluster.
    #[must_use]
    pub fn needs_nodes(&self) -> bool {
        let mut pods = self.facts.listed().iter();
        self.coverage()
            .0
            .iter()
            .any(|assessed| matches!(assessed.role, Role::Held(_)))
            || pods.any(|pod| {
                matches!(
                    self.action(pod),
                    Some(
                        PodAction::HandOver(_)
                            | PodAction::Delete(_)
                            | PodAction::Stay(StayReason::BoundToHost | StayReason::VolumeOnHost)
                    )
                )
            })
    }

    /// Sets the Nodes of the cluster, which a steward knows from its watch. Without them, no other Node fits.
    pub fn set_nodes(&mut self, nodes: Vec<Node>) {
        let others = nodes.into_iter().filter(|node| node.name != self.incident.node);
        // Saved Nodes may have no UID.
        for (id, node) in (1..).map(MemberId).zip(others) {
            self.context.nodes.insert(id, node);
            self.has_other_nodes = true;
        }
    }

    /// Namespace and name of the ResourceClaims that replacements would use. Stewards do not read them, as they change no
    /// action, but one can keep a replacement from starting.
    #[must_use]
    pub fn needed_resource_claims(&self) -> BTreeSet<(String, String)> {
        let pods = self.facts.listed().iter().filter(|pod| self.is_replaced(pod));
        pods.flat_map(|pod| (pod.resource_claims.iter()).map(|name| (pod.id.namespace.clone(), name.clone())))
            .collect()
    }

    /// Sets the Nodes that can use the devices of a ResourceClaim. None: it could not be read.
    pub fn set_resource_claim(&mut self, namespace: String, name: String, nodes: Option<NodeSelector>) {
        if let Some(nodes) = nodes {
            self.resource_claims.insert((namespace, name), nodes);
        } else {
            let key = (DecidingKind::ResourceClaim, namespace, name.clone());
            self.unreadable.insert(key, name);
        }
    }

    fn is_replaced(&self, pod: &Pod) -> bool {
        matches!(
            self.action(pod),
            Some(PodAction::HandOver(_) | PodAction::Delete(_))
        )
    }

    /// The ResourceClaim that keeps the replacement of this pod from starting. Its devices are on the dead host, and
    /// Kubernetes frees them only when the old pod is gone.
    fn binding_resource_claim<'a>(&self, pod: &'a Pod) -> Option<&'a str> {
        let candidates = Candidates::new(self.incident.subject, &self.context)?;
        let is_on_host = |name: &&String| {
            let nodes = self
                .resource_claims
                .get(&(pod.id.namespace.clone(), (*name).clone()));
            nodes.is_some_and(|nodes| candidates.selects_only_host(nodes))
        };
        let claim = pod.resource_claims.iter().find(is_on_host)?;
        self.is_replaced(pod).then_some(claim)
    }

    fn note_unreadable(&mut self, call: Call, purpose: &Purpose) {
        let (kind, namespace, name) = match call {
            Call::Read(Read::Node { name }) => (DecidingKind::Node, String::new(), name),
            Call::Read(Read::Namespace { name }) => (DecidingKind::Namespace, String::new(), name),
            Call::Read(Read::Claim { namespace, name }) => {
                (DecidingKind::PersistentVolumeClaim, namespace, name)
            }
            Call::Read(Read::Volume { name }) => (DecidingKind::PersistentVolume, String::new(), name),
            Call::Read(Read::ReplicationController { namespace, name }) => {
                (DecidingKind::ReplicationController, namespace, name)
            }
            Call::Read(Read::ReplicaSet { namespace, name }) => (DecidingKind::ReplicaSet, namespace, name),
            Call::Read(Read::Deployment { namespace, name }) => (DecidingKind::Deployment, namespace, name),
            _ => return,
        };
        let (namespace, known_as) = match purpose {
            Purpose::ReadOwner(key) => key.clone(),
            Purpose::Node(NodeCall::Fact(FactCall::Volume(namespace, claim))) => {
                (namespace.clone(), claim.clone())
            }
            _ => (namespace, name.clone()),
        };
        self.unreadable.insert((kind, namespace, known_as), name);
    }

    /// Why stewards leave the whole node alone. None: they act if it dies.
    #[must_use]
    pub const fn left_alone(&self) -> Option<&'static str> {
        self.left_alone
    }

    /// Whether the node has had an agent. Without one, stewards do not notice its death. The plan then shows what they
    /// would do with an agent.
    #[must_use]
    pub const fn has_agent(&self) -> bool {
        self.has_agent
    }

    /// Whether an option limits the remediation to other nodes.
    #[must_use]
    pub const fn is_observed(&self) -> bool {
        self.is_observed
    }

    /// The kinds of all objects that could not be read. Empty: none of them decides about a pod.
    #[must_use]
    pub fn unreadable_kinds(&self) -> BTreeSet<DecidingKind> {
        let pods = self.facts.listed();
        let mut kinds = BTreeSet::new();
        if pods.iter().any(|pod| self.unreadable_object(pod).is_some()) {
            kinds.extend(self.unreadable.keys().map(|(kind, ..)| *kind));
        }
        if pods.iter().any(|pod| self.misses_nodes(pod)) {
            kinds.insert(DecidingKind::Node);
        }
        kinds
    }

    /// The plan for each pod, by namespace and name. None: an answer is still missing.
    #[must_use]
    pub fn pods(&self) -> Option<Vec<PlannedPod>> {
        if !self.open.is_empty() || !self.facts.has_fresh_list(self.context.now) {
            return None;
        }
        let pods = self.facts.listed().iter();
        let mut planned: Vec<PlannedPod> = pods.map(|pod| self.plan_pod(pod)).collect::<Option<_>>()?;
        let coverage = self.coverage();
        // Without a pod that waits, no proof is needed, and so no pod blocks one.
        let is_needed = coverage.0.iter().any(AssessedPod::is_concerned);
        let (has_gate, wants_gate) = (self.has_gate(&coverage), self.wants_gate());
        for assessed in coverage.0.iter().filter(|_| is_needed) {
            let name = assessed.pod.id.to_string();
            if let Some(planned) = planned.iter_mut().find(|planned| planned.pod == name) {
                planned.force = PlannedForce::of(assessed, coverage.proves_storage(), has_gate, wants_gate);
            }
        }
        planned.sort_by(|a, b| a.pod.cmp(&b.pod));
        Some(planned)
    }

    fn is_gate_armed(&self) -> bool {
        let node = self.context.nodes.get(self.incident.subject);
        node.is_some_and(|node| node.boot.and_then(|boot| node.armed_gate(boot)).is_some())
    }

    /// Whether the proof Gate holds for the node.
    fn has_gate(&self, coverage: &Coverage) -> bool {
        self.is_gate_armed() && coverage.allows_gate()
    }

    /// The label is enough, because a gate is switched off while a pod blocks it.
    fn wants_gate(&self) -> bool {
        let node = self.context.nodes.get(self.incident.subject);
        self.is_gate_armed() || node.is_some_and(|node| node.gate_label() != Label::Off)
    }

    /// The pods as the forced move sees them. There are none if it is off, or if the node is left alone.
    fn coverage(&self) -> Coverage {
        let force = self
            .context
            .config
            .settings
            .force
            .as_ref()
            .filter(|_| self.left_alone.is_none());
        let known = force.zip(Candidates::new(self.incident.subject, &self.context));
        known.map_or_else(Coverage::default, |(force, candidates)| {
            Coverage::of(&self.survey, candidates, force)
        })
    }

    /// The action of the stewards. None: they decide nothing about this pod, or an answer is still missing.
    fn action(&self, pod: &Pod) -> Option<PodAction> {
        if self.left_alone.is_some() || policy::has_replacement(pod) {
            return None;
        }
        self.facts.decide(pod, true, self.incident.subject, &self.context)
    }

    fn plan_pod(&self, pod: &Pod) -> Option<PlannedPod> {
        let (mut wait, mut stay_reason) = (None, None);
        let (action, mut why) = if let Some(reason) = self.left_alone {
            let why = format!("the whole node is left alone: {reason}");
            (PlannedAction::Ignore, why)
        } else if policy::has_replacement(pod) {
            let why = "was handed over at an earlier death, and has a replacement";
            (PlannedAction::Stay, why.to_owned())
        } else {
            match self.action(pod)? {
                PodAction::HandOver(deployment) if self.binding_resource_claim(pod).is_some() => (
                    PlannedAction::Move,
                    format!("handed over to Deployment {}", deployment.name),
                ),
                PodAction::HandOver(deployment) => {
                    let why = format!(
                        "handed over to Deployment {}, {}",
                        deployment.name,
                        self.prospect(pod)?
                    );
                    (PlannedAction::Move, why)
                }
                PodAction::Delete(reason) => {
                    wait = Some(reason.wait());
                    (PlannedAction::Delete, why_deleted(pod, &reason))
                }
                PodAction::Stay(reason) => {
                    stay_reason = Some(reason);
                    let action = if reason.is_marked() {
                        PlannedAction::Stay
                    } else {
                        PlannedAction::Ignore
                    };
                    (action, reason.text().to_owned())
                }
            }
        };
        if let Some(claim) = self.binding_resource_claim(pod) {
            why = format!(
                "{why}, but its replacement cannot start: the old pod keeps the ResourceClaim {claim} allocated on this node"
            );
        }
        if let Some((kind, name)) = self.unreadable_object(pod) {
            why = format!("{why} (not read: {kind:?} {name})");
        } else if self.misses_nodes(pod) {
            why = format!("{why} (not read: other Nodes)");
        }
        Some(PlannedPod {
            pod: pod.id.to_string(),
            action,
            why,
            stay_reason,
            wait,
            force: None,
        })
    }

    /// What becomes of the replacement of a pod that is handed over.
    fn prospect(&self, pod: &Pod) -> Option<&'static str> {
        let candidates = Candidates::new(self.incident.subject, &self.context)?;
        Some(match self.facts.fit(pod, candidates) {
            Fit::Nowhere if self.has_other_nodes => "but no other Node fits: its replacement waits for one",
            Fit::OtherDomain => "and replaced at once, in another domain of its spread if that allows it",
            Fit::OtherNode | Fit::Nowhere | Fit::Unknown => "and replaced at once",
        })
    }

    /// Whether the other Nodes decide about this pod, and none is known.
    fn misses_nodes(&self, pod: &Pod) -> bool {
        !self.has_other_nodes
            && match self.action(pod) {
                Some(PodAction::HandOver(_)) => placement::has_hard_spread(pod),
                Some(PodAction::Delete(reason)) => reason == DeleteReason::NoOtherNode,
                Some(PodAction::Stay(_)) | None => false,
            }
    }

    /// The first object that decides about this pod and could not be read: its kind and name.
    fn unreadable_object(&self, pod: &Pod) -> Option<(DecidingKind, &str)> {
        let find = |kind: DecidingKind, namespace: &str, name: &str| {
            let key = (kind, namespace.to_owned(), name.to_owned());
            self.unreadable.get(&key).map(|name| (kind, name.as_str()))
        };
        if self.left_alone.is_some() {
            return find(DecidingKind::Node, "", &self.incident.node);
        }
        if policy::has_replacement(pod) || pod.opted_out {
            return None;
        }
        let namespace = &pod.id.namespace;
        if let Some(found) = find(DecidingKind::Namespace, "", namespace) {
            return Some(found);
        }
        if policy::needs_claims(pod, self.facts.namespace(pod)?) {
            let mut claims = pod.claims.iter();
            let found = claims.find_map(|claim| find(DecidingKind::PersistentVolumeClaim, namespace, claim));
            if found.is_some() {
                return found;
            }
        }
        // The owner only decides about pods that may be deleted otherwise.
        let (reason, _) = self.facts.reason_without_owner(pod)?;
        let owner = pod.owner.as_ref().filter(|_| reason.is_none())?;
        let of_owner = if owner.is_replica_set() {
            find(DecidingKind::ReplicaSet, namespace, &owner.name)
                .or_else(|| find(DecidingKind::Deployment, namespace, &owner.name))
        } else {
            find(DecidingKind::ReplicationController, namespace, &owner.name)
        };
        let (mut claims, mut resource_claims) = (pod.claims.iter(), pod.resource_claims.iter());
        of_owner
            .or_else(|| claims.find_map(|claim| find(DecidingKind::PersistentVolume, namespace, claim)))
            .or_else(|| resource_claims.find_map(|claim| find(DecidingKind::ResourceClaim, namespace, claim)))
    }
}

fn why_deleted(pod: &Pod, reason: &DeleteReason) -> String {
    let when = match reason.wait() {
        DeleteWait::Confirmation => "after a confirmation",
        DeleteWait::TenSeconds => "after 10 s",
        DeleteWait::Kubernetes => "when Kubernetes has noticed the death",
    };
    let owner = pod.owner.clone().unwrap_or_default();
    let why = match reason {
        DeleteReason::NoSurge(name) if owner.is_replication_controller() => {
            &format!("DeploymentConfig {name} allows no new pod beside the old one")
        }
        DeleteReason::NoSurge(name) => &format!("Deployment {name} allows no new pod beside the old one"),
        DeleteReason::NoDeployment => &format!("{} {} belongs to no Deployment", owner.kind, owner.name),
        DeleteReason::HandoverRefused => "the API server refuses the handover",
        DeleteReason::OwnerGone => "its controller or Deployment does not exist any more",
        DeleteReason::OwnerUnreadable => "its controller or Deployment could not be read",
        DeleteReason::MovesEarly => "its owner allows no handover, and it has the annotation move-early",
        DeleteReason::KeepsSpread => "a handover could skew its topology spread",
        DeleteReason::NoOtherNode => "its owner allows no handover, and no other Node fits",
        DeleteReason::NoNodeInDomain => {
            "its owner allows no handover, and no other Node fits in the domain of its spread"
        }
        DeleteReason::VolumeUnreadable => {
            "its owner allows no handover, and one of its volumes could not be read"
        }
    };
    format!("deleted {when}, and not handed over: {why}")
}

fn why_left_alone(node: &Node, force: Option<&Force>) -> Option<&'static str> {
    match policy::hold_of_node(node, force)? {
        Hold::OptedOut => policy::why_spared(node, force),
        hold => Some(policy::describe_hold(hold)),
    }
}
