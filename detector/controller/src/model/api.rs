//! Input and output of the remediation: plain data that tests compare by value. Nothing here executes a call.

use std::net::SocketAddr;

use crate::model::incident::IncidentRecord;
use detector_core::identity::{BootId, IncidentId, MemberId};
use detector_core::judge::JudgeRequest;
use detector_core::move_after::Pauses;
use detector_core::time::Instant;
use detector_core::verdict::Verdict;
use detector_k8s::call::Call;
use detector_k8s::objects::ledger::LedgerObject;
use detector_k8s::objects::webhook::{Phase, ServiceName, Webhook};
use detector_k8s::objects::{EndpointSlice, Node, Pod, Routing};
use detector_k8s::reply::Outcome;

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
    /// This member has left, and its remediation needs no observer any more. The roster drops its key for as long as Kubernetes
    /// does not hear it, so that others observe in its place.
    Retire(MemberId),
}

/// One API call, and the condition under which it is valid.
#[derive(Clone, Debug, PartialEq)]
pub struct Request {
    /// Comes back with the answer.
    pub id: RequestId,
    /// The incident that the call belongs to; 0: none.
    pub incident: IncidentId,
    /// Checked again before each try, and during a long one. None: the call is always valid.
    pub precondition: Option<Precondition>,
    /// Whether it only takes back what stewards have written, so that the pause switch does not stop it.
    pub undoes: bool,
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
    pub required: RequiredVerdict,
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
    /// This boot is heard, by its observers or by the API server.
    Lives,
    /// This boot is `Degraded`, and no pod can start on it.
    StartsNoPod,
    /// The node is none of these, whatever its boot, and pods can start on it as far as is known.
    StartsPods,
    /// The node has this verdict, whatever its boot.
    Exactly(Verdict),
}

/// The watches on which a steward relies while it cannot ask the API server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Watch {
    /// Nodes, for their opt-outs.
    Nodes,
    /// Namespaces, for the same.
    Namespaces,
    /// EndpointSlices, for the addresses of pods.
    Slices,
    /// The pause switch.
    Settings,
}

impl Watch {
    /// All of them.
    pub const ALL: [Self; 4] = [Self::Nodes, Self::Namespaces, Self::Slices, Self::Settings];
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
    /// The watch shows the endpoints of the Service `kubernetes`.
    ApiServers(Vec<SocketAddr>),
    /// The watch shows a Service.
    Service {
        /// Its namespace and name.
        name: ServiceName,
        /// How it uses its endpoints. A deleted Service has the default.
        routing: Routing,
    },
    /// The watch shows a namespace.
    Namespace {
        /// Its name.
        name: String,
        /// Whether it exists, has not opted out, and is not only observed.
        is_open: bool,
    },
    /// A watch has started or ended.
    Watching {
        /// Which one.
        watch: Watch,
        /// Whether it runs now.
        is_running: bool,
    },
    /// The watch shows a pod with the label [`detector_core::names::HANDED_OVER`].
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
    /// The watch shows the name and the value of a PriorityClass. None: it was deleted.
    PriorityClass(String, Option<i32>),
    /// The watch shows the ledger.
    Ledger(LedgerObject),
    /// The watch shows the pauses that the nodes have survived.
    Pauses(Pauses),
    /// The API server was restored from a backup. Its versions have started again at a lower number, and the states
    /// that follow are the current ones.
    Restored,
    /// The watch shows the value of `paused` in the ConfigMap [`detector_core::names::SETTINGS`]. None: the key or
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
