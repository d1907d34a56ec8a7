//! Input and output of the remediation: plain data that tests compare by value. Nothing here executes a call.

pub mod http;
pub mod objects;
pub mod tries;
pub mod webhook;

use crate::fence::{Fence, FenceRequest};
use crate::identity::{BootId, IncidentId, MemberId};
use crate::incident::IncidentRecord;
use crate::leases::{Lease, LeaseName, NODE_LEASES};
use crate::remediation::api::objects::{
    Attachment, Deployment, EndpointSlice, EventObject, Handover, Node, Owner, Pod, PodRef, ReplicaSet,
    Taint, Volume,
};
use crate::remediation::api::webhook::{Labels, Phase, ServiceName, Webhook};
use crate::remediation::ledger::Ledger;
use crate::time::Instant;
use crate::verdict::{JudgeRequest, Verdict};

/// Number of an API call. It is unique while this process runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestId(pub u64);

/// Output of the remediation.
#[derive(Clone, Debug, PartialEq)]
pub enum Command {
    /// Execute this request, and answer with [`ApiEvent::Answered`].
    Call(Request),
    /// Stop trying this request. It still gets its one answer: [`Outcome::Stale`], unless it has just ended.
    Cancel(RequestId),
    /// Exactly the request that mode `enforce` would send. It must not be executed and gets no answer.
    DryRun(Request),
    /// A request to the judge.
    Ask(JudgeRequest),
    /// An entry for the incident log.
    Record(IncidentRecord),
    /// A text for the operator: something is broken, and no retry repairs it.
    Alarm(String),
}

/// One API call, and the condition under which it is valid.
#[derive(Clone, Debug, PartialEq)]
pub struct Request {
    /// Comes back with the answer.
    pub id: RequestId,
    /// The incident that the call belongs to; 0: none.
    pub incident: IncidentId,
    /// Checked again before each try, and during a long one. None: the call is always valid.
    pub guard: Option<Precondition>,
    /// The call to execute.
    pub call: Call,
}

/// Condition that must still hold when a request leaves. If it does not hold, the request is not tried, and
/// its answer is [`Outcome::Stale`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Precondition {
    /// The member that the request is about.
    pub subject: MemberId,
    /// The boot that the request is about.
    pub boot: BootId,
    /// The verdict that is required.
    pub standing: RequiredVerdict,
    /// No try starts after this time.
    pub not_after: Instant,
}

/// The verdict that a [`Precondition`] requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequiredVerdict {
    /// This boot is `Dead`.
    Dead,
    /// This boot is `Dead`, `Leaving` or `Deaf`.
    NeedsRemediation,
    /// The node is none of these, whatever its boot.
    Back,
    /// This boot is heard.
    Heard,
    /// This boot is `Degraded`, and no pod can start on it.
    StartsNoPod,
    /// The node is none of these, whatever its boot, and pods can start on it as far as is known.
    StartsPods,
    /// The node has this verdict, whatever its boot.
    Exactly(Verdict),
}

/// One API call. Each is a single request, and none waits for another.
#[derive(Clone, Debug, PartialEq)]
pub enum Call {
    /// Read the newest state of the ledger.
    ReadLedger,
    /// Read the newest state of a Node.
    ReadNode {
        /// Name of the Node.
        name: String,
    },
    /// List all pods with this `spec.nodeName`.
    ListPods {
        /// Name of the Node.
        node: String,
    },
    /// List all pods of a namespace.
    ListNamespace {
        /// Name of the namespace.
        namespace: String,
    },
    /// List the Leases of all leader elections.
    ListLeases,
    /// Read whether a namespace has opted out.
    ReadNamespace {
        /// Name of the namespace.
        name: String,
    },
    /// Read whether a volume claim can be shared.
    ReadClaim {
        /// Namespace of the claim.
        namespace: String,
        /// Name of the claim.
        name: String,
    },
    /// Read a PersistentVolume.
    ReadVolume {
        /// Name of the volume.
        name: String,
    },
    /// Read whether a CSI driver is installed.
    ReadDriver {
        /// Name of the driver.
        name: String,
    },
    /// List the VolumeAttachments of a node. The API server cannot select them, so it sends all.
    ListAttachments {
        /// Name of the Node.
        node: String,
    },
    /// Read the Lease that the kubelet of a node renews.
    ReadHeartbeat {
        /// Name of the Node.
        node: String,
    },
    /// Read a ReplicationController.
    ReadReplicationController {
        /// Namespace of the ReplicationController.
        namespace: String,
        /// Name of the ReplicationController.
        name: String,
    },
    /// Read a ReplicaSet.
    ReadReplicaSet {
        /// Namespace of the ReplicaSet.
        namespace: String,
        /// Name of the ReplicaSet.
        name: String,
    },
    /// Read a Deployment.
    ReadDeployment {
        /// Namespace of the Deployment.
        namespace: String,
        /// Name of the Deployment.
        name: String,
    },
    /// Write the whole ledger, if it still has this version.
    Ledger {
        /// The version that this change is based on.
        resource_version: String,
        /// The new content.
        ledger: Ledger,
        /// The new text of the history of workloads. None: it stays as it is.
        history: Option<String>,
    },
    /// Write the whole list of taints, if the Node still has this UID and version. This sets and removes both
    /// of our taints.
    Taints {
        /// Name of the Node.
        node: String,
        /// UID of the Node.
        uid: String,
        /// The version that this change is based on.
        resource_version: String,
        /// All taints. One of ours is added or removed, and the others stay as they were.
        taints: Vec<Taint>,
    },
    /// Write a record of the forced move, if the Node still has this UID and version.
    ChangeNode {
        /// Name of the Node.
        node: String,
        /// UID of the Node.
        uid: String,
        /// The version that this change is based on.
        resource_version: String,
        /// The change.
        change: NodeChange,
    },
    /// Set endpoints of one EndpointSlice to not ready, if each of them still belongs to this node.
    Slice {
        /// Namespace of the EndpointSlice.
        namespace: String,
        /// Name of the EndpointSlice.
        name: String,
        /// Name of the Node. The API server compares it with the endpoint at each position.
        node: String,
        /// Positions of the endpoints in the EndpointSlice, in ascending order.
        positions: Vec<usize>,
        /// Whether `serving` becomes false too. The admission policy of a build that never writes it refuses that.
        with_serving: bool,
    },
    /// Set `Ready=False` and `DisruptionTarget` on a pod in one write, if the pod still has this UID.
    Mark {
        /// The pod to mark.
        pod: PodRef,
        /// Transition time: wall clock in ms since the epoch.
        at_ms: u64,
        /// The boot in which the pod was ready before any mark. Only in this boot may [`Self::Restore`] undo the mark.
        ready_in: Option<BootId>,
        /// Whether `ContainersReady` becomes false too. The admission policy of a build that never writes it refuses that.
        with_containers: bool,
    },
    /// Undo our mark, if the pod still has this UID and version.
    Restore {
        /// The pod to make ready.
        pod: PodRef,
        /// The version that showed our mark.
        resource_version: String,
        /// Transition time: wall clock in ms since the epoch.
        at_ms: u64,
        /// Whether the mark includes `ContainersReady`.
        with_containers: bool,
        /// Whether the pod still has our `DisruptionTarget`.
        with_disruption: bool,
    },
    /// Change the controller of a pod, if the pod still has this UID and version.
    ChangePod {
        /// The pod to change.
        pod: PodRef,
        /// The version that this change is based on.
        resource_version: String,
        /// The change.
        change: PodChange,
    },
    /// Delete a pod gracefully, if it still has this UID and version. A kubelet that came back has written
    /// the pod's status, so the version is then another one.
    Delete {
        /// The pod to delete.
        pod: PodRef,
        /// The version that our mark created.
        resource_version: String,
        /// Whether the pod has a grace period of 0. The delete then has one of a second, as nothing is forced without a proof.
        has_no_grace: bool,
        /// Whether Kubernetes has noticed the death, too. Only then may the delete take longer than
        /// [`crate::profile::WRITE_TIMEOUT`].
        may_be_late: bool,
    },
    /// Delete a pod of a fenced Node without a grace period, if it still has this UID and version.
    Force {
        /// The pod to delete.
        pod: PodRef,
        /// The version that showed our mark.
        resource_version: String,
    },
    /// Set the phase of a pod of a fenced Node to `Failed`, if it still has this UID and version.
    FailPod {
        /// The pod that is about to be deleted, or that a finalizer keeps.
        pod: PodRef,
        /// The version that this change is based on.
        resource_version: String,
    },
    /// Empty the holder of a Lease, if it still has this version. A living holder changes it with each renewal.
    ReleaseLease {
        /// The Lease.
        lease: LeaseName,
        /// The version that was read after the verdict.
        resource_version: String,
    },
    /// Evict a pod, if its PodDisruptionBudget allows it.
    Evict {
        /// The pod to evict.
        pod: PodRef,
    },
    /// Write the condition [`crate::names::REACHABLE`] of a Node.
    Condition {
        /// Name of the Node.
        node: String,
        /// UID of the Node.
        uid: String,
        /// The verdict that the condition shows.
        verdict: Verdict,
        /// Transition time: wall clock in ms since the epoch.
        at_ms: u64,
    },
    /// Create an Event.
    Event {
        /// The object that the Event is about.
        object: EventObject,
        /// Whether the type is `Warning`. Otherwise it is `Normal`.
        warning: bool,
        /// Reason, in one word.
        reason: &'static str,
        /// Text, in one sentence.
        note: String,
        /// Wall clock in ms since the epoch.
        at_ms: u64,
    },
}

/// A change of a Node in a forced move. Times are those of the transition: wall clock in ms since the epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeChange {
    /// Set or remove the annotation [`crate::names::FENCED`], together with the taints.
    Fence {
        /// All taints.
        taints: Vec<Taint>,
        /// The new value.
        fence: Option<Fence>,
    },
    /// Remove a [`crate::fence::BootTaint`].
    Untaint {
        /// All other taints.
        taints: Vec<Taint>,
    },
    /// Write the condition [`crate::names::FENCE_WANTED`].
    Request {
        /// None: it becomes false.
        request: Option<FenceRequest>,
        /// Transition time.
        at_ms: u64,
    },
    /// Set the condition `Ready` to `Unknown`.
    Lose {
        /// Transition time.
        at_ms: u64,
    },
}

/// A change of the controller of a pod.
///
/// A ReplicaSet ignores a pod that has another controller, and creates a replacement.
#[derive(Clone, Debug, PartialEq)]
pub enum PodChange {
    /// The pod gets the Deployment of its ReplicaSet as its controller.
    HandOver {
        /// The new controller.
        deployment: Owner,
        /// The old one, for the annotation.
        handover: Handover,
    },
    /// The pod gets its ReplicaSet back.
    GiveBack {
        /// UID of the present controller.
        controller_uid: String,
        /// The ReplicaSet.
        owner: Owner,
        /// The change of the pod's deletion cost.
        cost: CostChange,
    },
    /// The pod gets the highest deletion cost, as a sibling is about to return.
    Keep,
    /// The ReplicaSet has no surplus any more. The pod loses the deletion cost that kept it.
    EndKeeping,
}

impl PodChange {
    /// Gives a pod back that was handed over. None: it was not.
    #[must_use]
    pub fn give_back(pod: &Pod, cost: CostChange) -> Option<Self> {
        let handover = pod.handover.as_ref()?;
        // Somebody may have deleted the Deployment and kept its pods. Then the pod may have its ReplicaSet back
        // already.
        let controller = pod.owner.as_ref().filter(|owner| owner.uid != handover.owner.uid);
        Some(Self::GiveBack {
            controller_uid: controller.map(|owner| owner.uid.clone()).unwrap_or_default(),
            owner: handover.owner.clone(),
            cost,
        })
    }

    /// Undoes all that stewards have done to the metadata of a pod. None: nothing is left to undo.
    #[must_use]
    pub fn undo(pod: &Pod) -> Option<Self> {
        let cost = if pod.is_kept() {
            CostChange::Remove
        } else {
            CostChange::None
        };
        Self::give_back(pod, cost).or_else(|| pod.is_kept().then_some(Self::EndKeeping))
    }
}

/// A change of the deletion cost of a pod. While a ReplicaSet has too many pods, it deletes those with the lowest cost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CostChange {
    /// The cost stays, as it is the user's or there is none.
    None,
    /// The pod gets the highest cost.
    Keep,
    /// The pod loses the cost that an earlier return has left.
    Remove,
}

impl Call {
    /// Whether the call changes anything.
    #[must_use]
    pub const fn is_write(&self) -> bool {
        match self {
            Self::ReadLedger
            | Self::ReadNode { .. }
            | Self::ListPods { .. }
            | Self::ListNamespace { .. }
            | Self::ListLeases
            | Self::ReadNamespace { .. }
            | Self::ReadClaim { .. }
            | Self::ReadVolume { .. }
            | Self::ReadDriver { .. }
            | Self::ListAttachments { .. }
            | Self::ReadHeartbeat { .. }
            | Self::ReadReplicationController { .. }
            | Self::ReadReplicaSet { .. }
            | Self::ReadDeployment { .. } => false,
            Self::Ledger { .. }
            | Self::Taints { .. }
            | Self::Slice { .. }
            | Self::Mark { .. }
            | Self::Restore { .. }
            | Self::ChangePod { .. }
            | Self::Delete { .. }
            | Self::ChangeNode { .. }
            | Self::Force { .. }
            | Self::FailPod { .. }
            | Self::ReleaseLease { .. }
            | Self::Evict { .. }
            | Self::Condition { .. }
            | Self::Event { .. } => true,
        }
    }

    /// Name of the object, for logs.
    pub(super) fn object_name(&self) -> String {
        match self {
            Self::ReadLedger | Self::Ledger { .. } => String::from("ledger"),
            Self::ReadNode { name }
            | Self::ReadNamespace { name }
            | Self::ReadVolume { name }
            | Self::ReadDriver { name } => name.clone(),
            Self::ListPods { node }
            | Self::ChangeNode { node, .. }
            | Self::Taints { node, .. }
            | Self::Condition { node, .. } => node.clone(),
            Self::ListNamespace { namespace } => namespace.clone(),
            Self::ListLeases => String::from("leases"),
            Self::ListAttachments { .. } => String::from("volumeattachments"),
            Self::ReadHeartbeat { node } => format!("{NODE_LEASES}/{node}"),
            Self::ReleaseLease { lease, .. } => lease.to_string(),
            Self::Event { object, .. } => object.name.clone(),
            Self::ReadClaim { namespace, name }
            | Self::ReadReplicationController { namespace, name }
            | Self::ReadReplicaSet { namespace, name }
            | Self::ReadDeployment { namespace, name }
            | Self::Slice { namespace, name, .. } => format!("{namespace}/{name}"),
            Self::Mark { pod, .. }
            | Self::Restore { pod, .. }
            | Self::ChangePod { pod, .. }
            | Self::Delete { pod, .. }
            | Self::Force { pod, .. }
            | Self::FailPod { pod, .. }
            | Self::Evict { pod } => pod.to_string(),
        }
    }
}

/// Input from the API server.
#[derive(Clone, Debug, PartialEq)]
pub enum ApiEvent {
    /// The watch shows a Node.
    Node(Node),
    /// A Node was deleted.
    NodeGone {
        /// UID of the Node.
        uid: String,
    },
    /// The watch shows an EndpointSlice.
    Slice(EndpointSlice),
    /// An EndpointSlice was deleted.
    SliceGone {
        /// Namespace of the EndpointSlice.
        namespace: String,
        /// Name of the EndpointSlice.
        name: String,
    },
    /// The watch shows a Service.
    Service {
        /// Its namespace and name.
        name: ServiceName,
        /// Its field `publishNotReadyAddresses`. False if the Service was deleted.
        publishes_unready: bool,
    },
    /// The watch shows a pod with the label [`crate::names::HANDED_OVER`].
    HandedOverPod(Box<Pod>),
    /// Such a pod was deleted, or has lost the label.
    HandedOverPodGone {
        /// Name of its node.
        node: String,
        /// UID of the pod.
        uid: String,
    },
    /// The watch shows a configuration of webhooks.
    Webhooks {
        /// Its kind.
        phase: Phase,
        /// Its name.
        name: String,
        /// Its webhooks. There are none if it was deleted.
        webhooks: Vec<Webhook>,
    },
    /// The watch shows the ledger.
    Ledger(LedgerObject),
    /// The API server was restored from a backup. Its versions have started again at a lower number, and the states
    /// that follow are the current ones.
    Restored,
    /// The watch shows the value of `paused` in the ConfigMap [`crate::names::SETTINGS`]. None: the key or
    /// the ConfigMap does not exist.
    Paused(Option<String>),
    /// A [`Command::Call`] has ended. Each call ends exactly once.
    Answered {
        /// The number of the request.
        id: RequestId,
        /// How many tries there were.
        tries: u32,
        /// How the call ended.
        outcome: Outcome,
    },
}

/// The ConfigMap of the ledger.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LedgerObject {
    /// The version of this state.
    pub resource_version: String,
    /// The text below the key [`crate::remediation::ledger::KEY`]. None: nobody has written it yet.
    pub text: Option<String>,
    /// The same for the key [`crate::remediation::suspects::history::KEY`].
    pub history: Option<String>,
}

/// How a call ended.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// The call succeeded.
    Done(Answer),
    /// The object has changed: the API server answered 409, or a test in a JSON patch failed.
    Conflict,
    /// The object does not exist: the API server answered 404.
    Missing,
    /// The API server refused the call, and would refuse it again.
    Refused(String),
    /// The writer gave up after several tries. The write may have been done or not.
    GaveUp(String),
    /// The precondition did not hold or the call was cancelled, so there was no further try.
    Stale,
}

impl Outcome {
    /// Describes the outcome for the incident log.
    #[must_use]
    pub fn describe(&self) -> String {
        match self {
            Self::Done(_) => String::from("done"),
            Self::Conflict => String::from("the object has changed"),
            Self::Missing => String::from("the object does not exist any more"),
            Self::Refused(reason) => format!("refused: {reason}"),
            Self::GaveUp(reason) => format!("given up after several tries: {reason}"),
            Self::Stale => String::from("not tried: the precondition does not hold any more"),
        }
    }
}

/// Content of the answer to a successful call.
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// The answer has no content that matters.
    Nothing,
    /// Answer to [`Call::ReadLedger`] and [`Call::Ledger`].
    Ledger(LedgerObject),
    /// Answer to [`Call::ReadNode`], [`Call::Taints`] and [`Call::ChangeNode`].
    Node(Box<Node>),
    /// Answer to [`Call::ListPods`] and [`Call::ListNamespace`].
    Pods(Vec<Pod>),
    /// Answer to [`Call::ReadNamespace`].
    Namespace {
        /// Whether the namespace has the annotation `remediation: off`.
        opted_out: bool,
        /// Whether an option limits the remediation to other namespaces.
        is_observed: bool,
        /// Its labels.
        labels: Labels,
    },
    /// Answer to [`Call::ListLeases`].
    Leases(Vec<Lease>),
    /// Answer to [`Call::ReadClaim`].
    Claim {
        /// Whether several nodes can use the claim at once, by each of its access modes.
        shared: bool,
        /// Name of its PersistentVolume. None: it has none yet.
        volume: Option<String>,
    },
    /// Answer to [`Call::ReadVolume`].
    Volume(Volume),
    /// Answer to [`Call::ListAttachments`].
    Attachments(Vec<Attachment>),
    /// Answer to [`Call::ReadHeartbeat`]: the last renewal by the kubelet's wall clock, in ms since the epoch.
    Heartbeat(u64),
    /// Answer to [`Call::ReadReplicaSet`] and [`Call::ReadReplicationController`].
    ReplicaSet(ReplicaSet),
    /// Answer to [`Call::ReadDeployment`].
    Deployment(Deployment),
    /// Answer to [`Call::Slice`].
    Slice(EndpointSlice),
    /// Answer to [`Call::Mark`], [`Call::Restore`], [`Call::ChangePod`] and [`Call::FailPod`]: the pod after the write.
    Pod(Box<Pod>),
}
