//! The calls of a steward. Each write has its variant, its request, its lane and its kind in the incident log here.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::change::{
    FAILED_MESSAGE, NodeChange, PodChange, RELEASED_MESSAGE, change_node, condition_body, delete, mark_body,
    patch_status, pod_body, restored_conditions, slice_body, taints_body,
};
use crate::http::{
    Http, JSON_PATCH, MERGE, STRATEGIC, config_map, event, get, lease_path, namespaced, node_path, patch,
    with_body,
};
use crate::objects::lease::LeaseName;
use crate::objects::ledger::{self, Ledger};
use crate::objects::{EventObject, Node, PodRef, Taint};
use crate::read::{Answer, Read, parse};
use crate::scope::Scope;
use crate::view::{PodView, SliceView};
use detector_core::identity::BootId;
use detector_core::limit::Priority;
use detector_core::names;
use detector_core::verdict::Verdict;

/// One API call. Each is a single request, and none waits for another.
#[derive(Clone, Debug, PartialEq)]
pub enum Call {
    /// Read an object or a list.
    Read(Read),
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
    /// Write our label or a record of the forced move, if the Node still has this UID and version.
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
    /// Set endpoints of one EndpointSlice to not ready, if each of them still belongs to its node.
    Slice {
        /// Namespace of the EndpointSlice.
        namespace: String,
        /// Name of the EndpointSlice.
        name: String,
        /// The name of the Node of each endpoint, by its position in the EndpointSlice. The API server compares them.
        endpoints: BTreeMap<usize, String>,
    },
    /// Set `Ready=False` and `DisruptionTarget` on a pod in one write, if the pod still has this UID.
    Mark {
        /// The pod to mark.
        pod: PodRef,
        /// Transition time: wall clock in ms since the epoch.
        at_ms: u64,
        /// The boot in which the pod was ready before any mark. Only in this boot may [`Self::Restore`] undo the mark.
        ready_in: Option<BootId>,
        /// Whether `ContainersReady` becomes false too.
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
        /// [`detector_core::profile::WRITE_TIMEOUT`].
        may_be_late: bool,
    },
    /// Delete a released pod, or one of a fenced Node, without a grace period, if it still has this UID and version.
    Force {
        /// The pod to delete.
        pod: PodRef,
        /// The version that showed our mark.
        resource_version: String,
    },
    /// Set the phase of such a pod to `Failed`, if it still has this UID and version.
    FailPod {
        /// The pod that is about to be deleted, or that a finalizer keeps.
        pod: PodRef,
        /// The version that this change is based on.
        resource_version: String,
        /// Whether its owner has asked for this, so that there is no fence.
        is_released: bool,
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
    /// Write the condition [`detector_core::names::REACHABLE`] of a Node.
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

impl Call {
    /// Whether the call changes anything.
    #[must_use]
    pub const fn is_write(&self) -> bool {
        !matches!(self, Self::Read(_))
    }

    /// The pod that the call writes to.
    #[must_use]
    pub const fn pod(&self) -> Option<&PodRef> {
        match self {
            Self::Mark { pod, .. }
            | Self::Restore { pod, .. }
            | Self::ChangePod { pod, .. }
            | Self::Delete { pod, .. }
            | Self::Force { pod, .. }
            | Self::FailPod { pod, .. }
            | Self::Evict { pod } => Some(pod),
            _ => None,
        }
    }

    /// Name of the object, for logs.
    #[must_use]
    pub fn object_name(&self) -> String {
        match self {
            Self::Read(read) => read.object_name(),
            Self::Ledger { .. } => Read::Ledger.object_name(),
            Self::ChangeNode { node, .. } | Self::Taints { node, .. } | Self::Condition { node, .. } => {
                node.clone()
            }
            Self::ReleaseLease { lease, .. } => lease.to_string(),
            Self::Event { object, .. } => object.name.clone(),
            Self::Slice { namespace, name, .. } => format!("{namespace}/{name}"),
            _ => self.pod().map(PodRef::to_string).unwrap_or_default(),
        }
    }

    /// The lane in which the call waits.
    #[must_use]
    pub fn lane(&self) -> Lane {
        match self {
            Self::Read(Read::Ledger) | Self::Ledger { .. } => Lane::Ledger,
            Self::Read(Read::ReplicaSet { .. } | Read::Deployment { .. } | Read::Rollout { .. }) => {
                Lane::Owners
            }
            Self::Read(Read::KubeletLeases) | Self::ReleaseLease { .. } => Lane::Leases,
            Self::Read(Read::PodsIn { .. } | Read::PendingPods { .. } | Read::RunningPods { .. }) => {
                Lane::PodLists
            }
            Self::Read(_) => Lane::Reads,
            Self::Taints { .. } | Self::ChangeNode { .. } => Lane::Taints,
            Self::Slice { namespace, .. } => Lane::Slices(namespace.clone()),
            Self::ChangePod { pod, .. }
            | Self::Delete { pod, .. }
            | Self::Force { pod, .. }
            | Self::Evict { pod } => Lane::Pods(pod.namespace.clone()),
            Self::Mark { pod, .. } | Self::Restore { pod, .. } | Self::FailPod { pod, .. } => {
                Lane::Marks(pod.namespace.clone())
            }
            Self::Condition { .. } => Lane::Conditions,
            Self::Event { .. } => Lane::Events,
        }
    }

    /// Its priority in the limit on requests. Each write to a pod waits for the ledger or the taint, and the taint for a read of
    /// its Node.
    #[must_use]
    pub fn priority(&self) -> Priority {
        if matches!(self, Self::Read(Read::Node { .. })) || matches!(self.lane(), Lane::Ledger | Lane::Taints)
        {
            Priority::Urgent
        } else {
            Priority::Normal
        }
    }

    /// Decodes the body of a successful answer.
    pub(crate) fn decode(&self, body: &[u8], scope: &Scope) -> Result<Answer, String> {
        match self {
            Self::Read(read) => read.decode(body, scope),
            Self::Ledger { .. } => Read::Ledger.decode(body, scope),
            Self::Taints { node, .. } | Self::ChangeNode { node, .. } => Read::node(node).decode(body, scope),
            Self::Slice { .. } => Ok(Answer::Slice(parse::<SliceView>(body)?.slice())),
            Self::Mark { .. } | Self::Restore { .. } | Self::ChangePod { .. } | Self::FailPod { .. } => {
                Ok(Answer::Pod(Box::new(parse::<PodView>(body)?.pod())))
            }
            _ => Ok(Answer::Nothing),
        }
    }
}

impl Node {
    /// A write that the API server refuses if the Node has changed since this state.
    #[must_use]
    pub fn change(&self, change: NodeChange) -> Call {
        Call::ChangeNode {
            node: self.name.clone(),
            uid: self.uid.clone(),
            resource_version: self.resource_version.clone(),
            change,
        }
    }
}

/// The HTTP request of a call. `instance` names this steward in Events.
#[must_use]
pub fn build_request(call: &Call, instance: &str) -> Http {
    match call {
        Call::Read(read) => get(read.path()),
        Call::Ledger {
            resource_version,
            ledger,
            history,
        } => {
            let mut data = BTreeMap::from([(ledger::KEY, ledger.text())]);
            data.extend(history.clone().map(|text| (ledger::HISTORY_KEY, text)));
            let body = json!({"metadata": {"resourceVersion": resource_version}, "data": data});
            patch(config_map(names::LEDGER), MERGE, body)
        }
        Call::Taints {
            node: name,
            uid,
            resource_version,
            taints,
        } => patch(node_path(name), MERGE, taints_body(uid, resource_version, taints)),
        Call::ChangeNode {
            node,
            uid,
            resource_version,
            change,
        } => change_node(node, uid, resource_version, change),
        Call::Slice {
            namespace,
            name,
            endpoints,
        } => patch(
            namespaced("apis/discovery.k8s.io/v1", namespace, "endpointslices", name),
            JSON_PATCH,
            slice_body(endpoints),
        ),
        Call::Mark {
            pod,
            at_ms,
            ready_in,
            with_containers,
        } => patch_status(pod, mark_body(&pod.uid, *at_ms, *ready_in, *with_containers)),
        Call::Restore {
            pod,
            resource_version,
            at_ms,
            with_containers,
            with_disruption,
        } => patch_status(
            pod,
            json!({
                "metadata": {"uid": pod.uid, "resourceVersion": resource_version},
                "status": {"conditions": restored_conditions(*at_ms, *with_containers, *with_disruption)},
            }),
        ),
        Call::ChangePod {
            pod,
            resource_version,
            change,
        } => patch(
            namespaced("api/v1", &pod.namespace, "pods", &pod.name),
            STRATEGIC,
            pod_body(&pod.uid, resource_version, change),
        ),
        Call::Delete {
            pod,
            resource_version,
            has_no_grace,
            ..
        } => delete(pod, resource_version, has_no_grace.then_some(1)),
        Call::Force {
            pod,
            resource_version,
        } => delete(pod, resource_version, Some(0)),
        Call::FailPod {
            pod,
            resource_version,
            is_released,
        } => patch_status(
            pod,
            json!({
                "metadata": {"uid": pod.uid, "resourceVersion": resource_version},
                "status": {
                    "phase": "Failed",
                    "conditions": [{"type": "DisruptionTarget", "message": if *is_released { RELEASED_MESSAGE } else { FAILED_MESSAGE }}],
                },
            }),
        ),
        // A leader that steps down writes the same. Candidates then take the Lease at their next poll.
        Call::ReleaseLease {
            lease,
            resource_version,
        } => patch(
            lease_path(&lease.namespace, &lease.name),
            MERGE,
            json!({
                "metadata": {"resourceVersion": resource_version},
                "spec": {"holderIdentity": "", "leaseDurationSeconds": 1},
            }),
        ),
        Call::Evict { pod } => with_body(
            "POST",
            namespaced("api/v1", &pod.namespace, "pods", &pod.name) + "/eviction",
            json!({
                "apiVersion": "policy/v1", "kind": "Eviction",
                "metadata": {"name": pod.name, "namespace": pod.namespace},
                "deleteOptions": {"preconditions": {"uid": pod.uid}},
            }),
        ),
        Call::Condition {
            node: name,
            uid,
            verdict,
            at_ms,
        } => patch(
            format!("{}/status", node_path(name)),
            STRATEGIC,
            condition_body(uid, *verdict, *at_ms),
        ),
        Call::Event {
            object,
            warning,
            reason,
            note,
            at_ms,
        } => event(
            (names::CONTROLLER, instance, "Remedy"),
            object,
            (if *warning { "Warning" } else { "Normal" }, reason, note),
            *at_ms,
        ),
    }
}

/// Calls that can wait for each other. Webhooks select by resource and namespace, so a slow one blocks only its own
/// lanes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// The read or write of the ledger.
    Ledger,
    /// Reads of ReplicaSets and Deployments. A zone has thousands, and no namespace may wait for them.
    Owners,
    /// Lists of pods that are not on one node. Each holds a page of some megabytes in memory.
    PodLists,
    /// All other reads.
    Reads,
    /// Taints, and the records of a forced move.
    Taints,
    /// Releases of Leases, and the list of those of the kubelets. If that list is late, it counts as an outage of the API server.
    Leases,
    /// EndpointSlices of this namespace.
    Slices(String),
    /// Handovers, returns, deletes and evictions in this namespace.
    Pods(String),
    /// Marks and their undoing in this namespace.
    Marks(String),
    /// Conditions of Nodes.
    Conditions,
    /// Events.
    Events,
}

impl Lane {
    /// Maximum number of its calls at the same time. Each takes a seat in the flow control of the API server.
    #[must_use]
    pub const fn width(&self) -> usize {
        match self {
            Self::Ledger | Self::Events => 2,
            Self::PodLists | Self::Leases | Self::Conditions => 8,
            // The 110 pods of a node need seven round trips. More calls would wait in a busy API server and not in our queue,
            // where they can still be dropped if the node returns.
            Self::Slices(_) | Self::Pods(_) | Self::Marks(_) => 16,
            Self::Owners | Self::Reads | Self::Taints => 32,
        }
    }

    /// Whether each namespace has such a lane.
    #[must_use]
    pub const fn is_namespaced(&self) -> bool {
        matches!(self, Self::Slices(_) | Self::Pods(_) | Self::Marks(_))
    }
}

/// The kinds of writes, in the order of the remediation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WriteKind {
    /// The entry in the ledger. The API server refuses it if the ledger has changed.
    Ledger,
    /// Our taint on the Node.
    Taint,
    /// One EndpointSlice.
    Slice,
    /// One pod gets its Deployment as its controller, so that its ReplicaSet creates a replacement.
    HandOver,
    /// The mark on one pod, in its status.
    Mark,
    /// The graceful delete of one pod.
    Delete,
    /// One pod returns to its ReplicaSet.
    GiveBack,
    /// The removal of our taint.
    Untaint,
    /// The eviction of one pod, so that it leaves a sick node or returns to its former one.
    Evict,
    /// Our taint on a degraded Node.
    DegradedTaint,
    /// The removal of our taint from a degraded Node.
    DegradedUntaint,
    /// Our condition on the Node.
    Condition,
    /// A Kubernetes Event.
    Event,
    /// One Lease loses its holder, so that another candidate takes it.
    Lease,
    /// One pod loses our mark and is ready again, as its host is heard.
    Restore,
    /// The condition that asks for a fence or a reboot becomes true.
    FenceWanted,
    /// The commit of a forced move: the annotation `fenced` and the taint `out-of-service` on the Node.
    Fence,
    /// The condition `Ready` of a fenced Node becomes `Unknown`.
    NodeLost,
    /// The forced delete of one pod.
    Force,
    /// One forced pod that a finalizer keeps gets the phase `Failed`.
    FailPod,
    /// The removal of the taint `out-of-service`, of the annotation `fenced`, or of the request for a fence.
    Unfence,
    /// The label `withdrawn` on the Node.
    Withdraw,
    /// The removal of that label before the taint's, or after somebody else has removed the taint.
    Reinstate,
    /// Our hard taint becomes soft for the rest of a recovery.
    Soften,
    /// The annotation `nudged` on the waiting replacement of a forced pod.
    Nudge,
}

impl WriteKind {
    /// All kinds.
    pub const ALL: [Self; 25] = [
        Self::Ledger,
        Self::Taint,
        Self::Slice,
        Self::HandOver,
        Self::Mark,
        Self::Delete,
        Self::GiveBack,
        Self::Untaint,
        Self::Evict,
        Self::DegradedTaint,
        Self::DegradedUntaint,
        Self::Condition,
        Self::Event,
        Self::Lease,
        Self::Restore,
        Self::FenceWanted,
        Self::Fence,
        Self::NodeLost,
        Self::Force,
        Self::FailPod,
        Self::Unfence,
        Self::Withdraw,
        Self::Reinstate,
        Self::Soften,
        Self::Nudge,
    ];

    /// What a write to this object asks Kubernetes to do, for people.
    #[must_use]
    pub fn describe(self, object: &str) -> String {
        match self {
            Self::Ledger => "note that one steward works on this node (ledger)".to_owned(),
            Self::Taint => "keep new pods away from the node (taint)".to_owned(),
            Self::Slice => format!("send no more clients to its pods (EndpointSlice {object})"),
            Self::HandOver => format!("replace {object}"),
            Self::Mark => format!("mark {object} as not ready"),
            Self::Restore => format!("mark {object} as ready again"),
            Self::Delete => format!("delete {object}"),
            Self::GiveBack => format!("give {object} back to its ReplicaSet"),
            Self::Untaint => "remove our taint from the node".to_owned(),
            Self::Lease => format!("release the Lease {object}"),
            Self::FenceWanted => format!("show that {object} should be powered off (condition FenceWanted)"),
            Self::Fence => format!("fence {object} until its next boot (taint out-of-service)"),
            Self::NodeLost => format!("set {object} to not ready"),
            Self::Force => format!("force the delete of {object}"),
            Self::FailPod => format!("set {object} to failed"),
            Self::Unfence => format!("end the fence of {object}"),
            Self::Withdraw => "let other nodes announce its addresses (label withdrawn)".to_owned(),
            Self::Reinstate => "let the node announce addresses again (remove the label)".to_owned(),
            Self::Soften => "allow new pods that fit on no other node (soften the taint)".to_owned(),
            Self::Nudge => format!("make the kubelet try again to start {object}"),
            Self::Evict => format!("evict {object}"),
            Self::DegradedTaint => "keep new pods away, as the node cannot start any (taint)".to_owned(),
            Self::DegradedUntaint => {
                "allow new pods, as the node can start them again (remove the taint)".to_owned()
            }
            Self::Condition => "show the verdict in the conditions of the Node".to_owned(),
            Self::Event => format!("create an Event about {object}"),
        }
    }
}

#[cfg(test)]
mod tests;
