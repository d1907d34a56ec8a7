//! Predicts what stewards would do with the pods of a node if it died now. `detector plan` prints this.
//!
//! The plan needs the same reads as a remediation, and decides with the same functions. Answers may come from an API
//! server or from saved lists.

mod release;
mod replacement;
mod way_out;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use crate::decide::action::{DeleteReason, DeleteWait, PodAction, StayReason};
use crate::decide::candidates::{Candidates, Fit};
use crate::decide::coverage::{AssessedPod, Blocker, Cover, Coverage, Role};
use crate::decide::release_request::Request;
use crate::decide::survey::{Survey, read_of_job, reads_of_claims};
use crate::decide::{moves, policy};
use crate::know::cache::Cache;
use crate::know::nodes::Nodes;
use crate::know::verdicts::Verdicts;
use crate::model::schedule::OPERATOR_WAIT;
use crate::model::settings::Force;
use detector_core::gate::Label;
use detector_core::identity::MemberId;
use detector_k8s::objects::fence::Proof;
use detector_k8s::objects::selector::NodeSelector;
use detector_k8s::objects::{FailOver, Node, Pod, placement};
use detector_k8s::read::Answer;
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;
pub use replacement::{Cause, Delay, Prospects, Replacement, Restraint};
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
    /// The same for programs. None: it is replaced or stuck terminating, or its whole node is left alone.
    #[serde(skip)]
    pub stay_reason: Option<StayReason>,
    /// What its delete waits for. None: it is not deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait: Option<DeleteWait>,
    /// What the forced move would do. None: it is off, or has nothing to do with this pod.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub force: Option<PlannedForce>,
    /// Why its replacement cannot start, for people. None: it gets none, or no obstacle is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cannot_start: Option<String>,
    /// Whether a hard spread by host name may keep its replacement Pending.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unchecked_spread: bool,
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
            (Role::Job { hangs: true }, _) => (
                Some(Proof::Off),
                String::from("its Job hangs until the pod has ended"),
            ),
            (Role::Job { hangs: false }, _) => (
                Some(Proof::Off),
                String::from("its Job asks for no fence, as Kubernetes replaces the pod after 6 minutes"),
            ),
            (Role::Held(blocker), _)
            | (Role::Replaced | Role::OnlyOff | Role::Other, Cover::Missing(blocker)) => {
                (None, blocker.to_string())
            }
            (Role::Replaced | Role::OnlyOff | Role::Other, _) => return None,
            (Role::Waits, _) if has_gate => {
                (Some(Proof::Gate), String::from("its node has a gate that is on"))
            }
            (Role::Waits, Cover::Missing(blocker)) => (Some(Proof::Off), blocker.to_string()),
            (Role::Waits, Cover::Harmless) => (Some(Proof::Off), Blocker::NoVolume.to_string()),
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
                .gate_blocker()
                .filter(|_| wants_gate)
                .map(|blocker| blocker.to_string()),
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
    /// `argoproj.io/v1alpha1/Rollout`.
    Rollout,
    /// `batch/v1/Job`.
    Job,
    /// `resource.k8s.io/v1/ResourceClaim`.
    ResourceClaim,
}

/// The kind and name of the object of a read, if it decides about pods.
fn deciding_object(read: &Read) -> Option<(DecidingKind, String)> {
    let (kind, name) = match read {
        Read::Namespace { name } => (DecidingKind::Namespace, name),
        Read::Claim { name, .. } => (DecidingKind::PersistentVolumeClaim, name),
        Read::Volume { name } => (DecidingKind::PersistentVolume, name),
        Read::ReplicationController { name, .. } => (DecidingKind::ReplicationController, name),
        Read::ReplicaSet { name, .. } => (DecidingKind::ReplicaSet, name),
        Read::Deployment { name, .. } => (DecidingKind::Deployment, name),
        Read::Rollout { name, .. } => (DecidingKind::Rollout, name),
        Read::Job { name, .. } => (DecidingKind::Job, name),
        _ => return None,
    };
    Some((kind, name.clone()))
}

/// The Nodes of a cluster, which the plans for all of them share. Saved Nodes may have no UID, so they are numbered by name.
#[derive(Default)]
pub struct AllNodes {
    nodes: Nodes,
    numbers: BTreeMap<String, MemberId>,
}

impl FromIterator<Node> for AllNodes {
    fn from_iter<T: IntoIterator<Item = Node>>(nodes: T) -> Self {
        let by_name = BTreeMap::from_iter(nodes.into_iter().map(|node| (node.name.clone(), node)));
        let mut all = Self::default();
        for (number, (name, node)) in (1..).map(MemberId).zip(by_name) {
            all.numbers.insert(name, number);
            all.nodes.insert(number, node);
        }
        all
    }
}

/// The plan for one node.
#[derive(Default)]
pub struct NodePlan {
    name: String,
    force: Option<Force>,
    node: Option<Node>,
    cluster: Arc<AllNodes>,
    /// There are none, as no judge runs.
    verdicts: Verdicts,
    is_node_refused: bool,
    /// None: the pods could not be listed.
    moves: Option<Survey>,
    /// The survey of the forced move. It is empty if that is off.
    proof: Survey,
    /// Why stewards leave the whole node alone.
    left_alone: Option<&'static str>,
    /// Whether [`Self::set_nodes`] has given another Node.
    has_other_nodes: bool,
    /// The Nodes that can use each ResourceClaim, by its namespace and name. None: it could not be read.
    resource_claims: BTreeMap<(String, String), Option<NodeSelector>>,
    prospects: Arc<Prospects>,
}

impl NodePlan {
    /// Makes the plan for the node with this name. With options for the forced move, it plans that too.
    ///
    /// # Errors
    /// The cache lacks these reads. Add their outcomes, and call this again.
    pub fn new(node: &str, force: Option<&Force>, cache: &Cache) -> Result<Self, Vec<Read>> {
        Self::from_outcomes(node, force.cloned(), |read| cache.last(read).cloned())
    }

    fn from_outcomes(
        name: &str,
        force: Option<Force>,
        outcome_of: impl Fn(&Read) -> Option<Outcome>,
    ) -> Result<Self, Vec<Read>> {
        let required = |read: Read| outcome_of(&read).ok_or_else(|| vec![read]);
        let mut plan = Self {
            name: name.to_owned(),
            ..Self::default()
        };
        match required(Read::node(name))? {
            Outcome::Done(Answer::Node(node)) => {
                plan.left_alone = policy::why_spared(&node, force.as_ref());
                plan.node = Some(*node);
            }
            other => {
                plan.left_alone = Some("its Node could not be read");
                plan.is_node_refused = matches!(other, Outcome::Refused(_));
            }
        }
        if let Outcome::Done(Answer::Pods(pods)) = required(Read::pods_on(name))? {
            plan.moves.insert(Survey::for_moves(pods)).advance(&outcome_of);
        }
        if let Some(force) = &force {
            plan.proof = Survey::for_proof(name, &force.drivers, false);
            plan.proof.advance(&outcome_of);
        }
        plan.force = force;
        let missing: Vec<Read> = plan.surveys().flat_map(Survey::missing).cloned().collect();
        if missing.is_empty() {
            Ok(plan)
        } else {
            Err(missing)
        }
    }

    fn surveys(&self) -> impl Iterator<Item = &Survey> {
        self.moves.iter().chain([&self.proof])
    }

    /// The Node, if it could be read.
    #[must_use]
    pub const fn node(&self) -> Option<&Node> {
        self.node.as_ref()
    }

    /// The pods on the node.
    pub(crate) fn listed(&self) -> &[Pod] {
        self.moves.as_ref().map_or(&[], Survey::all_pods)
    }

    fn candidates(&self) -> Option<Candidates<'_>> {
        let AllNodes { nodes, numbers } = &*self.cluster;
        let number = numbers.get(&self.name).copied().unwrap_or(MemberId(0));
        Some(Candidates::beside(self.node()?, number, nodes, &self.verdicts))
    }

    /// Whether the plan for a pod may depend on the other Nodes. Listing them is expensive in a large cluster.
    #[must_use]
    pub fn needs_nodes(&self) -> bool {
        let mut pods = self.listed().iter();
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
    pub fn set_nodes(&mut self, nodes: Arc<AllNodes>) {
        self.has_other_nodes = nodes.numbers.keys().any(|name| *name != self.name);
        self.cluster = nodes;
    }

    /// Namespace and name of the ResourceClaims that replacements would use. Stewards do not read them, as they change no
    /// action, but one can keep a replacement from starting.
    #[must_use]
    pub fn needed_resource_claims(&self) -> BTreeSet<(String, String)> {
        let pods = self.listed().iter().filter(|pod| self.is_replaced(pod));
        pods.flat_map(|pod| (pod.resource_claims.iter()).map(|name| (pod.id.namespace.clone(), name.clone())))
            .collect()
    }

    /// Sets the Nodes that can use the devices of a ResourceClaim. None: it could not be read.
    pub fn set_resource_claim(&mut self, namespace: String, name: String, nodes: Option<NodeSelector>) {
        self.resource_claims.insert((namespace, name), nodes);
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
        let candidates = self.candidates()?;
        let is_on_host = |name: &&String| {
            let nodes = self
                .resource_claims
                .get(&(pod.id.namespace.clone(), (*name).clone()));
            nodes
                .and_then(Option::as_ref)
                .is_some_and(|nodes| candidates.selects_only_host(nodes))
        };
        let claim = pod.resource_claims.iter().find(is_on_host)?;
        self.is_replaced(pod).then_some(claim)
    }

    /// Why stewards leave the whole node alone. None: they act if it dies.
    #[must_use]
    pub const fn left_alone(&self) -> Option<&'static str> {
        self.left_alone
    }

    /// Notes that the node can never have an agent, so that stewards do nothing about it.
    pub const fn rule_out_agent(&mut self) {
        self.left_alone = Some("no agent can run on it");
    }

    /// Whether the node has had an agent. Without one, stewards do not notice its death. The plan then shows what they
    /// would do with an agent.
    #[must_use]
    pub fn has_agent(&self) -> bool {
        self.node().is_some_and(|node| node.has_key)
    }

    /// Whether an option limits the remediation to other nodes.
    #[must_use]
    pub fn is_observed(&self) -> bool {
        self.node().is_some_and(|node| node.is_observed)
    }

    /// The kinds of all objects that could not be read. Empty: none of them decides about a pod.
    #[must_use]
    pub fn unreadable_kinds(&self) -> BTreeSet<DecidingKind> {
        let pods = self.listed();
        let mut kinds = BTreeSet::new();
        if pods.iter().any(|pod| self.unreadable_object(pod).is_some()) {
            let refused = self
                .surveys()
                .flat_map(Survey::refused)
                .filter_map(deciding_object);
            kinds.extend(refused.map(|(kind, _)| kind));
            kinds.extend(self.is_node_refused.then_some(DecidingKind::Node));
            let lacks_claim = self.resource_claims.values().any(Option::is_none);
            kinds.extend(lacks_claim.then_some(DecidingKind::ResourceClaim));
        }
        if pods.iter().any(|pod| self.misses_nodes(pod)) {
            kinds.insert(DecidingKind::Node);
        }
        kinds
    }

    /// The plan for each pod, by namespace and name. None: a read has failed.
    #[must_use]
    pub fn pods(&self) -> Option<Vec<PlannedPod>> {
        let pods = self.moves.as_ref()?.all_pods().iter();
        let mut planned: Vec<PlannedPod> = pods.map(|pod| self.plan_pod(pod)).collect::<Option<_>>()?;
        let coverage = self.coverage();
        // Without a pod that waits, no proof is needed, and so no pod blocks one.
        let is_needed = coverage.0.iter().any(AssessedPod::is_concerned);
        let (has_gate, wants_gate) = (self.has_gate(&coverage), self.wants_gate());
        for assessed in coverage
            .0
            .iter()
            .filter(|assessed| is_needed || assessed.moves_by_force())
        {
            let name = assessed.pod.id.to_string();
            if let Some(planned) = planned.iter_mut().find(|planned| planned.pod == name) {
                planned.force = PlannedForce::of(assessed, coverage.proves_storage(), has_gate, wants_gate);
                if let Some(force) = planned
                    .force
                    .as_mut()
                    .filter(|force| self.is_storm() && force.proof.is_some())
                {
                    (force.proof, force.why) = (None, DeleteWait::IN_STORM.to_owned());
                }
                if let (Some(force), Some(obstacle)) = (&mut planned.force, &planned.cannot_start)
                    && planned.stay_reason.is_some()
                {
                    force.why = format!("{}; its replacement cannot start: {obstacle}", force.why);
                }
            }
        }
        planned.sort_by(|a, b| a.pod.cmp(&b.pod));
        Some(planned)
    }

    fn is_gate_armed(&self) -> bool {
        let node = self.node();
        node.is_some_and(|node| node.boot.and_then(|boot| node.armed_gate(boot)).is_some())
    }

    /// Whether the proof Gate holds for the node.
    fn has_gate(&self, coverage: &Coverage) -> bool {
        self.is_gate_armed() && coverage.allows_gate()
    }

    /// The label is enough, because a gate is switched off while a pod blocks it.
    fn wants_gate(&self) -> bool {
        let node = self.node();
        self.is_gate_armed() || node.is_some_and(|node| node.gate_label() != Label::Off)
    }

    /// What is wrong with the annotations of its pods.
    pub fn annotation_errors(&self) -> impl Iterator<Item = String> {
        let pods = self.moves.iter().flat_map(Survey::pods);
        pods.flat_map(|pod| {
            let errors = [
                pod.connections_end.clone().and_then(Result::err),
                pod.fail_over_after.clone().and_then(Result::err),
            ];
            errors
                .into_iter()
                .flatten()
                .map(|error| format!("{}: {error}", pod.id))
        })
    }

    /// The pods as the forced move sees them. There are none if it is off, or if the node is left alone or reserved.
    fn coverage(&self) -> Coverage {
        let may_force = self.left_alone.is_none() && !self.node().is_some_and(Node::is_reserved);
        let force = self.force.as_ref().filter(|_| may_force);
        let known = force.zip(self.candidates());
        known.map_or_else(Coverage::default, |(force, candidates)| {
            Coverage::of(&self.proof, candidates, force)
        })
    }

    /// The action of the stewards. None: they decide nothing about this pod, or a read has failed.
    fn action(&self, pod: &Pod) -> Option<PodAction> {
        if self.left_alone.is_some() || policy::has_replacement(pod) {
            return None;
        }
        moves::action(pod, true, self.moves.as_ref()?, self.candidates()?)
    }

    fn plan_pod(&self, pod: &Pod) -> Option<PlannedPod> {
        let (mut wait, mut stay_reason) = (None, None);
        let is_held = self.is_storm()
            && (self.is_released(pod) || matches!(self.action(pod), Some(PodAction::Delete(_))));
        let cannot_start = self.cannot_start(pod).filter(|_| !is_held);
        let unchecked_spread = !is_held && self.has_unchecked_spread(pod);
        let delay = self.prospects.delays.get(&pod.id.to_string());
        let (action, mut why) = if let Some(reason) = self.left_alone {
            let why = format!("the whole node is left alone: {reason}");
            (PlannedAction::Ignore, why)
        } else if policy::has_replacement(pod) {
            let why = "was handed over at an earlier death, and has a replacement";
            (PlannedAction::Stay, why.to_owned())
        } else if is_held {
            (PlannedAction::Stay, DeleteWait::IN_STORM.to_owned())
        } else if self.is_released(pod) {
            wait = Some(self.wait(DeleteWait::ForceAfter));
            (PlannedAction::Delete, self.why_released(pod))
        } else {
            match self.action(pod)? {
                PodAction::HandOver(deployment) => {
                    let mut why = format!("handed over to Deployment {}", deployment.name);
                    if cannot_start.is_none() && delay.is_none() && !unchecked_spread {
                        why = format!("{why}, {}", self.prospect(pod)?);
                    }
                    (PlannedAction::Move, why)
                }
                PodAction::Delete(reason) => {
                    let wait = *wait.insert(self.wait(reason.wait()));
                    (PlannedAction::Delete, why_deleted(pod, &reason, &self.when(wait)))
                }
                PodAction::Stay(reason) => {
                    stay_reason = Some(reason);
                    let action = if reason.is_marked() {
                        PlannedAction::Stay
                    } else {
                        PlannedAction::Ignore
                    };
                    let refusal = self
                        .why_not_released(pod)
                        .filter(|why| why != reason.text() && !reason.needs_no_replacement());
                    let refusal = refusal.map(|why| format!("; not released: {why}"));
                    (
                        action,
                        self.why_stays(pod, reason)? + &refusal.unwrap_or_default(),
                    )
                }
            }
        };
        if let Some(Delay { time, cause }) = delay.filter(|_| cannot_start.is_none()) {
            let seconds = time.as_secs_f32();
            why = format!("{why}; its replacement waits for {cause}, and starts after {seconds} s or more");
        }
        if let Some(obstacle) = cannot_start.as_ref().filter(|_| stay_reason.is_none()) {
            why = format!("{why}, but its replacement cannot start: {obstacle}");
        } else if unchecked_spread {
            why += "; its hard spread by host name may keep a replacement Pending (not checked)";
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
            cannot_start,
            unchecked_spread,
        })
    }

    /// The stored text of a reason, or a more exact one.
    fn why_stays(&self, pod: &Pod, reason: StayReason) -> Option<String> {
        let (text, key) = (reason.text(), self.moves.as_ref()?.fixed_address(pod));
        let has_operator = pod.has_operator() && !self.prospects.nothing_moves;
        Some(match (reason, key, self.mixed_claim(pod)) {
            (StayReason::FixedAddress, Some(key), _) => format!("{text} ({key})"),
            (StayReason::ExclusiveClaim, _, Some(claim)) => {
                format!(
                    "its claim {claim} has ReadWriteMany beside an access mode for one node, and stewards go by the stricter one"
                )
            }
            (StayReason::OtherController, ..) if has_operator => {
                let after = |wait: Duration| {
                    let seconds = wait.max(self.handover_wait()).as_secs_f32();
                    format!("after {seconds} s")
                };
                let when = match pod.fail_over() {
                    FailOver::Usual => after(OPERATOR_WAIT),
                    FailOver::After(silence) => after(silence),
                    FailOver::OnProof => {
                        "by Kubernetes after about 45 s, or sooner with a proof or the annotation fail-over-after".to_owned()
                    }
                };
                format!(
                    "other controller: marked not ready {when}, and its operator decides about a promotion or a replacement"
                )
            }
            _ => text.to_owned(),
        })
    }

    /// A claim of this pod that would be shared without its access modes for one node.
    fn mixed_claim<'a>(&self, pod: &'a Pod) -> Option<&'a String> {
        let survey = self.moves.as_ref()?;
        pod.claims.iter().find(|claim| {
            let outcome = survey.outcome(&Read::claim(&pod.id.namespace, claim));
            matches!(outcome, Some(Outcome::Done(Answer::Claim { is_mixed: true, .. })))
        })
    }

    /// What becomes of the replacement of a pod that is handed over.
    fn prospect(&self, pod: &Pod) -> Option<String> {
        let when = match self.handover_wait() {
            wait if self.prospects.restraint == Some(Restraint::MostNodesSilent) => format!(
                "after about 45 s, or {} s as the first pod of a workload that has no other left",
                wait.as_secs_f32()
            ),
            wait if !self.prospects.backlog.is_zero() => format!(
                "after {} to {} s, as the controller manager's default request limit allows",
                wait.as_secs_f32(),
                (wait + self.prospects.backlog).as_secs_f32()
            ),
            wait if self.is_storm() => format!("after about {} s", wait.as_secs_f32()),
            Duration::ZERO => "at once".to_owned(),
            wait => format!("after {} s", wait.as_secs_f32()),
        };
        Some(match moves::fit(pod, self.moves.as_ref()?, self.candidates()?) {
            _ if self.prospects.nothing_moves => "but only if stewards could act".to_owned(),
            Fit::Nowhere if self.has_other_nodes => {
                "but no other Node fits: its replacement waits for one".to_owned()
            }
            Fit::OtherDomain => {
                format!("and replaced {when}, in another domain of its spread if that allows it")
            }
            Fit::OtherNode | Fit::Nowhere | Fit::Unknown => format!("and replaced {when}"),
        })
    }

    /// When a delete comes. It names `move-after` if that can be the longer wait.
    fn when(&self, wait: DeleteWait) -> String {
        let usual = match wait {
            DeleteWait::Confirmation => "after a confirmation",
            DeleteWait::ForceAfter => "after force-after",
            DeleteWait::TenSeconds => "after 10 s",
            DeleteWait::Kubernetes => "when Kubernetes has noticed the death",
        };
        match self.prospects.move_after.as_secs_f32() {
            _ if self.prospects.move_after <= replacement::shortest(wait) => usual.to_owned(),
            seconds if wait == DeleteWait::TenSeconds => format!("after {seconds} s"),
            seconds => format!("{usual}, but not before {seconds} s"),
        }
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
    fn unreadable_object(&self, pod: &Pod) -> Option<(DecidingKind, String)> {
        if self.left_alone.is_some() {
            return self
                .is_node_refused
                .then(|| (DecidingKind::Node, self.name.clone()));
        }
        if policy::has_replacement(pod) || pod.opted_out {
            return None;
        }
        let (survey, namespace) = (self.moves.as_ref()?, &pod.id.namespace);
        let mut reads = vec![Read::namespace(namespace)];
        if policy::needs_claims(pod, survey.policy_of(namespace)?) {
            reads.extend(reads_of_claims(pod));
        }
        if Request::of(pod, survey.releases_in(namespace)).is_some() {
            let volumes = pod
                .claims
                .iter()
                .filter_map(|claim| survey.volume_name(pod, claim));
            reads.extend(reads_of_claims(pod).chain(volumes.map(Read::volume)));
        }
        reads.extend(read_of_job(pod));
        // The rest only decides about pods that may be deleted otherwise.
        let may_move = matches!(moves::reason_without_owner(pod, survey), Some((None, _)));
        if may_move {
            let volumes = pod
                .claims
                .iter()
                .filter_map(|claim| survey.volume_name(pod, claim));
            reads.extend(survey.reads_of_owners(pod).chain(volumes.map(Read::volume)));
        }
        if let Some(read) = reads.iter().find(|read| survey.is_refused(read)) {
            return deciding_object(read);
        }
        let is_unreadable = |claim: &&String| {
            may_move && self.resource_claims.get(&(namespace.clone(), (*claim).clone())) == Some(&None)
        };
        let claim = pod.resource_claims.iter().find(is_unreadable)?;
        Some((DecidingKind::ResourceClaim, claim.clone()))
    }
}

fn why_deleted(pod: &Pod, reason: &DeleteReason, when: &str) -> String {
    let owner = pod.owner.clone().unwrap_or_default();
    let why = match reason {
        DeleteReason::NoDeployment => &format!("{} {} belongs to no Deployment", owner.kind, owner.name),
        DeleteReason::HandoverRefused => "the API server refuses the handover",
        DeleteReason::OwnerGone => "its controller or Deployment does not exist any more",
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
