//! The parts of Kubernetes objects that the remediation needs. They are few, as the Nodes and EndpointSlices of
//! the whole cluster are held in memory. This file has the Node and the pod.

pub mod demands;
mod event;
pub mod fence;
pub mod gate_webhooks;
pub mod job;
pub mod labels;
pub mod lease;
pub mod ledger;
pub mod placement;
pub mod selector;
mod service;
mod taint;
mod volume;
pub mod webhook;
mod workload;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use crate::objects::demands::{Allocatable, Demands};
use crate::objects::fence::{Fence, FenceRequest};
use crate::objects::labels::NodeLabels;
use crate::objects::placement::Placement;
use detector_core::gate::{Label, NodeState, Record};
use detector_core::identity::{BootId, MemberId};
use detector_core::move_after::Floor;
use detector_core::names;
pub use event::EventObject;
pub use service::{Endpoint, EndpointSlice, Port, Routing, Tie};
pub use taint::{OwnTaint, Taint, TaintEffect, Toleration};
pub use volume::{Attachment, Volume, VolumeSource};
pub use workload::{Deployment, Handover, Owner, ReplicaSet, WorkloadKind};

/// The labels of an object.
pub type Labels = BTreeMap<String, String>;

/// Whether one resourceVersion is older than another. Since 1.35, Kubernetes promises that they are numbers in
/// the order of etcd. Others are never older.
#[must_use]
pub fn is_older(version: &str, other: &str) -> bool {
    match (version.parse::<u64>(), other.parse::<u64>()) {
        (Ok(version), Ok(other)) => version < other,
        _ => false,
    }
}

/// Milliseconds since the epoch, for a time in an API object. `None` if it is invalid or before the epoch.
#[must_use]
pub fn milliseconds(time: &str) -> Option<u64> {
    let time: jiff::Timestamp = time.parse().ok()?;
    u64::try_from(time.as_millisecond()).ok()
}

/// A Kubernetes Node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Node {
    /// Name of the Node.
    pub name: String,
    /// Its address of the type `Hostname`. In clouds, it often differs from the name.
    pub hostname: Option<String>,
    /// UID of the Node. A Node that was deleted and created again has another one.
    pub uid: String,
    /// Version of this state.
    pub resource_version: String,
    /// All labels.
    pub labels: NodeLabels,
    /// All taints, also those that others write.
    pub taints: Vec<Taint>,
    /// Value of the annotation [`names::ALIVE`].
    pub alive: Option<String>,
    /// Why this Node is left alone: opt-out, deletion, or an option. A taint that says that its host
    /// is off counts only without the forced move.
    pub spared: Option<&'static str>,
    /// Whether an option limits the remediation to other Nodes. Writes about this one are then only recorded.
    pub is_observed: bool,
    /// Whether the Node belongs to the control plane. See also [`Self::is_reserved`].
    pub control_plane: bool,
    /// Reason of the condition [`names::REACHABLE`]; None: there is no such condition.
    pub reachable: Option<String>,
    /// Whether Kubernetes itself has noticed that the kubelet is silent: the condition `Ready` is `Unknown`.
    pub is_lost: bool,
    /// Whether the condition `Ready` is `False`.
    pub is_not_ready: bool,
    /// Since when `Ready` is `False` or `Unknown`: wall clock in ms since the epoch.
    pub not_ready_ms: Option<u64>,
    /// Whether it has the label [`names::WITHDRAWN`].
    pub is_withdrawn: bool,
    /// Whether `spec.unschedulable` is set.
    pub is_cordoned: bool,
    /// What it offers to pods.
    pub allocatable: Allocatable,
    /// Whether its kubelet says that the host is shutting down.
    pub reports_shutdown: bool,
    /// Whether a volume is attached to it.
    pub has_volumes: bool,
    /// Whether an agent has written its key to the Node. Without a key, the node gets no verdict.
    pub has_key: bool,
    /// The boot whose kubelet wrote the status last.
    pub boot: Option<BootId>,
    /// Value of the annotation [`names::FENCED`]. It may be about an earlier boot.
    pub fence: Option<Fence>,
    /// Set while the condition [`names::FENCE_WANTED`] is true.
    pub fence_wanted: Option<FenceRequest>,
    /// Value of the annotation [`names::GATE`]. It may be of an earlier boot.
    pub gate: Option<Record>,
    /// When an operator last asked for a drill: wall clock in ms since the epoch.
    pub drill_ms: Option<u64>,
    /// Its kind of machine, if that is known to pause.
    pub floor: Option<Floor>,
    /// A condition that it has, and that the option `evacuate` names. Of several, it is the one with the shortest wait.
    pub sick_condition: Option<Box<SickCondition>>,
}

/// A condition of a Node that says that it is sick.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SickCondition {
    /// Its type.
    pub name: String,
    /// `True`, `False` or `Unknown`.
    pub status: &'static str,
    /// The time for which it must have this status.
    pub wait: Duration,
}

impl Node {
    /// Whether `Ready` is `False` or `Unknown`. A taint of Kubernetes then keeps new pods away.
    #[must_use]
    pub const fn is_unready(&self) -> bool {
        self.is_lost || self.is_not_ready
    }

    /// The fence, unless the Node shows a later boot.
    #[must_use]
    pub fn present_fence(&self) -> Option<Fence> {
        self.fence.filter(|fence| fence.holds_in(self.boot))
    }

    /// Whether the Node is fenced, and shows no later boot.
    #[must_use]
    pub fn is_fenced(&self) -> bool {
        self.present_fence().is_some()
    }

    /// All that this state says about the gate.
    #[must_use]
    pub fn gate_state(&self) -> NodeState {
        NodeState {
            member: MemberId::of_node(&self.uid),
            resource_version: self.resource_version.clone(),
            label: self.gate_label(),
            record: self.gate.clone(),
            fenced: self.fence.map(|fence| fence.boot),
        }
    }

    /// Value of the label [`names::GATE`].
    #[must_use]
    pub fn gate_label(&self) -> Label {
        Label::parse(self.labels.get(names::GATE))
    }

    /// The record of this boot, if its gate is on.
    #[must_use]
    pub fn armed_gate(&self, boot: BootId) -> Option<&Record> {
        self.gate.as_ref().filter(|record| record.is_on_in(boot))
    }

    /// The names that a process on this host may have as the holder of a Lease.
    pub fn host_names(&self) -> impl Iterator<Item = &str> {
        std::iter::once(self.name.as_str()).chain(self.hostname.as_deref())
    }

    /// Returns this taint of ours, if the Node has it.
    #[must_use]
    pub fn own_taint(&self, own: OwnTaint) -> Option<&Taint> {
        self.taints.iter().find(|taint| own.is(taint))
    }

    /// Whether the Node has our taint for `Dead`.
    #[must_use]
    pub fn is_tainted(&self) -> bool {
        self.own_taint(OwnTaint::Dead).is_some()
    }
}

/// Identity of a pod.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct PodRef {
    /// Namespace of the pod.
    pub namespace: String,
    /// Name of the pod. A second later, another pod may have this name.
    pub name: String,
    /// UID of the pod.
    pub uid: String,
}

impl std::fmt::Display for PodRef {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// What a pod keeps in the `hostPath` volumes that it can write to, as far as their paths and types show it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum HostContent {
    /// It has no such volume.
    #[default]
    Nothing,
    /// Sockets, logs or files of the system, which it does not miss on another host.
    Disposable,
    /// Usually the same. But a directory with the name `logs` may be Kafka's, and `/dev` has the host's disks.
    Unclear,
    /// Anything else.
    Data,
}

/// The IP or MAC address that a pod asks its network plugin for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum AddressRequest {
    /// No annotation names one.
    #[default]
    Any,
    /// An annotation has an address, which the plugin may have chosen. Only the pod's template can tell.
    Ambiguous,
    /// This annotation names a network or a pool, whose own object may fix the address.
    Indirect(String),
    /// This annotation fixes the address.
    Fixed(String),
}

/// Value of the annotation [`names::FORCE`]. Each one allows all that those before it allow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ForceConsent {
    /// There is none, or it has another value.
    #[default]
    Unset,
    /// `gate`: the block devices that the pod shares with other nodes are on the network, so a shut gate stops its writes.
    Gate,
    /// `true`: the pod may move without the data on its host, and although it tolerates an unreachable node. If it needs
    /// the annotation for none of these, the proof Storage covers it whatever its volumes are.
    True,
    /// `always`: the proof Storage covers it in any case.
    Always,
}

impl ForceConsent {
    /// Reads the annotation. An unknown value allows nothing.
    #[must_use]
    pub fn parse(value: &str) -> Self {
        match value.trim().to_ascii_lowercase().as_str() {
            "gate" => Self::Gate,
            "true" => Self::True,
            "always" => Self::Always,
            _ => Self::Unset,
        }
    }
}

/// Value of the annotation [`names::END_CONNECTIONS_AFTER`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionsEnd {
    /// This long after the verdict.
    After(Duration),
    /// They are left to TCP.
    Never,
}

impl ConnectionsEnd {
    /// Reads the annotation.
    ///
    /// # Errors
    /// The annotation, the start of its value, and the allowed values.
    pub fn parse(value: &str) -> Result<Self, String> {
        if value.trim().eq_ignore_ascii_case(names::NEVER) {
            return Ok(Self::Never);
        }
        let time = seconds(names::END_CONNECTIONS_AFTER, value);
        time.map(Self::After).map_err(|error| error + ", or never")
    }
}

/// Reads an annotation that gives a time.
pub(crate) fn seconds(annotation: &str, value: &str) -> Result<Duration, String> {
    match value.trim().parse() {
        Ok(seconds @ 1..=600) => Ok(Duration::from_secs(seconds)),
        _ => Err(format!(
            "{annotation}: {:?} is ignored; allowed: 1 to 600 (seconds)",
            String::from_iter(value.chars().take(20))
        )),
    }
}

/// When a pod of a silent node fails over: it is marked, and the connections to it end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FailOver {
    /// Its mark and its connections have their usual times.
    #[default]
    Usual,
    /// It has an operator and data. If its node is only cut off, it goes on committing what a promotion would then lose. So
    /// only a proof lets it fail over before Kubernetes notices.
    OnProof,
    /// After the silence that its annotation [`names::FAIL_OVER_AFTER`] gives, or on a proof.
    After(Duration),
}

/// The pods of a namespace that may end without a proof.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Releases {
    /// None, because the option `release-pods` is off.
    #[default]
    Off,
    /// Those with the annotation [`names::RELEASE`].
    AnnotatedPods,
    /// The others too, because the namespace has that annotation.
    AllPods,
}

/// A pod from the list of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pod {
    /// Identity of the pod.
    pub id: PodRef,
    /// Version of this state.
    pub resource_version: String,
    /// Name of its node. Empty: it has none yet.
    pub node: String,
    /// Its labels, which its replacement gets too.
    pub labels: Labels,
    /// Controller of the pod; None: it has no controller.
    pub owner: Option<Owner>,
    /// Whether the pod belongs to the kubelet: it has the annotation `kubernetes.io/config.mirror`, or its
    /// source is not the API server.
    pub is_static: bool,
    /// Whether the annotation [`names::REMEDIATION`] is `off`.
    pub opted_out: bool,
    /// The creationTimestamp, as wall clock in ms since the epoch. 0: it is not known.
    pub created_ms: u64,
    /// When it was bound to its node, in the same way. Without the condition `PodScheduled`, it is its creation.
    pub bound_ms: u64,
    /// Whether the annotation [`names::SUSPECT`] is `never`.
    pub is_never_suspect: bool,
    /// Whether the pod has a deletionTimestamp.
    pub terminating: bool,
    /// The deletionTimestamp, as wall clock in ms since the epoch. It includes the grace period, so the pod
    /// should be gone by then.
    pub due_ms: Option<u64>,
    /// When its grace period began, in the same way.
    pub deleted_ms: Option<u64>,
    /// Whether Kubernetes deletes it because of a taint of its Node, or because that is gone.
    pub is_evicted: bool,
    /// Whether the phase is `Succeeded` or `Failed`.
    pub finished: bool,
    /// Whether our mark says that a steward has set the phase to `Failed`.
    pub is_failed_by_steward: bool,
    /// Whether the condition `Ready` is `True`.
    pub ready: bool,
    /// Since when it is ready: wall clock in ms since the epoch, rounded down to seconds.
    pub ready_ms: Option<u64>,
    /// Why it does not run: the scheduler's message while it has no node, and then the reason for which a container waits.
    pub obstacle: Option<String>,
    /// Whether the pod has our condition `DisruptionTarget`.
    pub marked: bool,
    /// Set while `Ready` is false only by our mark: the boot of its node in which the pod was ready before.
    pub ready_in: Option<BootId>,
    /// Whether our mark includes `ContainersReady`.
    pub containers_marked: bool,
    /// Whether a container, a sidecar or a readiness gate is not ready, by the last word of the kubelet.
    pub has_unready_part: bool,
    /// Whether it has the readiness gate of a cloud load balancer that may ignore our mark.
    pub has_balancer_gate: bool,
    /// Set while the pod is handed over.
    pub handover: Option<Handover>,
    /// Value of the annotation [`names::DELETION_COST`].
    pub deletion_cost: Option<String>,
    /// Value of the annotation [`names::MOVE_WITH_VOLUMES`].
    pub moves_with_volumes: Option<bool>,
    /// Value of the annotation [`names::MOVE_EARLY`].
    pub moves_early: Option<bool>,
    /// Value of the annotation [`names::RELEASE`].
    pub release: Option<bool>,
    /// Value of the annotation [`names::END_CONNECTIONS_AFTER`], or what is wrong with it.
    pub connections_end: Option<Result<ConnectionsEnd, String>>,
    /// The same for the annotation [`names::FAIL_OVER_AFTER`].
    pub fail_over_after: Option<Result<Duration, String>>,
    /// Names of the PersistentVolumeClaims that the pod mounts. Those of generic ephemeral volumes are left out: each
    /// pod has its own, and a replacement pod gets a new one.
    pub claims: Vec<String>,
    /// Those of these claims that the pod mounts read-only.
    pub read_only_claims: Vec<String>,
    /// Those of the read-only claims that lack `readOnly` in the pod's `volumes`, so that the node mounts them for writing.
    pub read_only_mounts: Vec<String>,
    /// Whether the pod has a writable inline CSI volume that may hold data, such as a bucket or a network share.
    pub writes_inline_volume: bool,
    /// Whether the pod has another volume that is neither a claim nor local to its node. Two nodes can write to such
    /// a volume, and nothing locks it. A file share with `readOnly` in the pod's `volumes` does not count.
    pub shared_volume: bool,
    /// Whether such a volume may be a disk, which bears only one writer. Only those of file protocols are none.
    pub has_inline_disk: bool,
    /// Whether a container mounts such a volume for writing. If none does, the node still mounts it so.
    pub writes_shared_volume: bool,
    /// What the pod keeps on its host.
    pub host_content: HostContent,
    /// The path of the `hostPath` volume with that content. Empty: it writes to none.
    pub host_path: String,
    /// The ResourceClaims that the pod names. Those from a template are left out, as a replacement gets new ones.
    pub resource_claims: Vec<String>,
    /// Whether the pod uses the host's network.
    pub host_network: bool,
    /// The address that it asks for.
    pub address_request: AddressRequest,
    /// Value of the annotation [`names::FORCE`].
    pub force_consent: ForceConsent,
    /// Whether the pod was deleted with a grace period of 0. A finalizer keeps it, or that delete was cut off halfway.
    pub is_forced: bool,
    /// Whether it has a finalizer.
    pub has_finalizer: bool,
    /// Whether the grace period of the pod is 0. A plain delete then removes the object at once, as a forced one does.
    pub has_no_grace: bool,
    /// The value of its PriorityClass.
    pub priority: i32,
    /// What it demands of a Node and of other pods.
    pub demands: Box<Demands>,
    /// The TCP ports that its containers and sidecars declare.
    pub ports: Vec<u16>,
    /// All tolerations of the pod.
    pub tolerations: Vec<Toleration>,
    /// The Nodes that it allows. Unlike its template, this includes what admission has added.
    pub placement: Placement,
    /// Addresses that belong to this pod alone. Empty for a pod in the network of its host.
    pub addresses: Vec<IpAddr>,
}

/// The label by which a Deployment tells its ReplicaSets apart. It is also the end of their names.
pub const TEMPLATE_HASH: &str = "pod-template-hash";

impl Pod {
    /// Its label [`TEMPLATE_HASH`], unless that is empty.
    #[must_use]
    pub fn template_hash(&self) -> Option<&str> {
        self.labels
            .get(TEMPLATE_HASH)
            .map(String::as_str)
            .filter(|hash| !hash.is_empty())
    }

    /// The name of its Deployment, as the name of its ReplicaSet suggests.
    #[must_use]
    pub fn deployment_name(&self) -> Option<&str> {
        let set = self
            .own_controller()
            .filter(|owner| owner.is(WorkloadKind::ReplicaSet))?;
        set.name.strip_suffix(self.template_hash()?)?.strip_suffix('-')
    }

    /// Whether it has a volume that may be on the network.
    #[must_use]
    pub const fn has_volume(&self) -> bool {
        !self.claims.is_empty() || self.shared_volume || self.writes_inline_volume
    }

    /// Whether an operator watches it.
    #[must_use]
    pub fn has_operator(&self) -> bool {
        self.owner.as_ref().is_some_and(Owner::is_custom)
    }

    /// When it fails over.
    #[must_use]
    pub fn fail_over(&self) -> FailOver {
        let has_data = self.has_volume() || self.host_content >= HostContent::Unclear;
        match self.fail_over_after {
            Some(Ok(silence)) => FailOver::After(silence),
            _ if self.has_operator() && has_data => FailOver::OnProof,
            _ => FailOver::Usual,
        }
    }

    /// Whether stewards have set its deletion cost.
    #[must_use]
    pub fn has_our_cost(&self) -> bool {
        matches!(
            self.deletion_cost.as_deref(),
            Some(names::SURPLUS_COST | names::KEEP_COST)
        )
    }

    /// Whether stewards have chosen it as a surplus of its ReplicaSet.
    #[must_use]
    pub fn is_chosen(&self) -> bool {
        self.deletion_cost.as_deref() == Some(names::SURPLUS_COST)
    }

    /// The controller that the pod belongs to, or returns to after its handover.
    #[must_use]
    pub fn own_controller(&self) -> Option<&Owner> {
        let former = self.handover.as_ref().map(|handover| &handover.owner);
        former.or(self.owner.as_ref())
    }

    /// Whether the pod is ready, or was ready until our mark and has reported nothing else since.
    #[must_use]
    pub fn works(&self) -> bool {
        self.ready || self.ready_in.is_some_and(|boot| self.is_restorable_in(boot))
    }

    /// Whether only our mark keeps the pod from being ready, as long as this boot of its node runs.
    #[must_use]
    pub fn is_restorable_in(&self, boot: BootId) -> bool {
        self.ready_in == Some(boot) && !self.has_unready_part && !self.terminating && !self.finished
    }
}
