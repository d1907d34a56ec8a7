//! What stewards change in Nodes, pods and EndpointSlices, and the patches that say so.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::http::{Http, MERGE, STRATEGIC, namespaced, node_path, patch, time, with_body};
use crate::objects::fence::{Fence, FenceRequest};
use crate::objects::{Handover, Owner, Pod, PodRef, Taint, WorkloadKind};
use detector_core::identity::BootId;
use detector_core::names;
use detector_core::verdict::Verdict;

/// A change of a Node other than that of a single taint of ours. Times are those of the transition: wall clock in ms since the epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeChange {
    /// Set or remove the annotation [`detector_core::names::FENCED`], together with the taints.
    Fence {
        /// All taints.
        taints: Vec<Taint>,
        /// The new value.
        fence: Option<Fence>,
    },
    /// Remove a [`crate::objects::fence::BootTaint`].
    Untaint {
        /// All other taints.
        taints: Vec<Taint>,
    },
    /// Write the condition [`detector_core::names::FENCE_WANTED`].
    Request {
        /// None: it becomes false.
        request: Option<FenceRequest>,
        /// Transition time.
        at_ms: u64,
    },
    /// Set or remove the label [`detector_core::names::WITHDRAWN`].
    Label {
        /// All taints, if the write brings ours with it.
        taints: Option<Vec<Taint>>,
        /// Whether the Node has the label afterwards.
        is_withdrawn: bool,
    },
    /// Set the condition `Ready` to `Unknown`.
    SetReadyUnknown {
        /// Transition time.
        at_ms: u64,
    },
}

/// A change of the controller of a pod, or of our annotations on it.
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
    /// The pod gets the lowest deletion cost, as a handed-over pod is about to take its place.
    LowerCost,
    /// The pod loses our deletion cost.
    RemoveCost,
    /// The pod gets a new value of the annotation [`names::NUDGED`], so that its kubelet tries at once to start it.
    Nudge {
        /// Wall clock in ms since the epoch.
        at_ms: u64,
    },
}

impl PodChange {
    /// Gives a pod back that was handed over. None: it was not.
    #[must_use]
    pub fn give_back(pod: &Pod, cost: CostChange) -> Option<Self> {
        let handover = pod.handover.as_ref()?;
        // A ReplicaSet may have adopted the pod: its own if somebody deleted only the Deployment, or a new one after the restore
        // of a backup. The pod then only loses our label and annotation.
        let adopter = pod
            .owner
            .as_ref()
            .filter(|owner| owner.is(WorkloadKind::ReplicaSet));
        let owner = adopter.unwrap_or(&handover.owner);
        let controller = pod.owner.as_ref().filter(|present| present.uid != owner.uid);
        Some(Self::GiveBack {
            controller_uid: controller.map(|owner| owner.uid.clone()).unwrap_or_default(),
            owner: owner.clone(),
            cost,
        })
    }

    /// Undoes all that stewards have done to the metadata of a pod. None: nothing is left to undo.
    #[must_use]
    pub fn undo(pod: &Pod) -> Option<Self> {
        let cost = if pod.has_our_cost() {
            CostChange::Remove
        } else {
            CostChange::None
        };
        Self::give_back(pod, cost).or_else(|| pod.has_our_cost().then_some(Self::RemoveCost))
    }
}

/// A change of the deletion cost of a pod. While a ReplicaSet has too many pods, it deletes those with the lowest cost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CostChange {
    /// The cost stays, as it is the user's or there is none.
    None,
    /// The pod gets the lowest cost.
    Lower,
    /// The pod loses the cost that an earlier return has left.
    Remove,
}

/// Merge patch of a Node with its whole list of taints, as a JSON patch cannot append to a missing list. The
/// API server refuses it for another UID or version. Our label goes in the same write as its taint, so no crash leaves it behind.
pub(crate) fn taints_body(uid: &str, resource_version: &str, taints: &[Taint]) -> Value {
    if !taints.iter().any(Taint::allows_withdrawal) {
        return label_body(uid, resource_version, false, Some(taints));
    }
    json!({
        "metadata": {"uid": uid, "resourceVersion": resource_version},
        "spec": {"taints": taints},
    })
}

/// Such a patch with the label [`names::WITHDRAWN`], or with its removal.
fn label_body(uid: &str, resource_version: &str, is_withdrawn: bool, taints: Option<&[Taint]>) -> Value {
    let labels = json!({names::WITHDRAWN: is_withdrawn.then_some("true")});
    json!({
        "metadata": {"uid": uid, "resourceVersion": resource_version, "labels": labels},
        "spec": taints.map_or_else(|| json!({}), |taints| json!({"taints": taints})),
    })
}

/// JSON patch of an EndpointSlice. It fails as a whole if one of the endpoints does not belong to this node any
/// more.
pub(crate) fn slice_body(endpoints: &BTreeMap<usize, String>) -> Value {
    let each = endpoints.iter().flat_map(|(position, node)| {
        let endpoint = format!("/endpoints/{position}");
        // `add` also replaces an old value. A missing condition would count as true.
        let clear =
            |name| json!({"op": "add", "path": format!("{endpoint}/conditions/{name}"), "value": false});
        let test = json!({"op": "test", "path": format!("{endpoint}/nodeName"), "value": node});
        [test, clear("ready"), clear("serving")]
    });
    Value::Array(each.collect())
}

/// Strategic merge patch of a pod's status. The API server merges conditions by type, so those of others stay.
pub(crate) fn patch_status(pod: &PodRef, body: Value) -> Http {
    let path = namespaced("api/v1", &pod.namespace, "pods", &pod.name);
    patch(format!("{path}/status"), STRATEGIC, body)
}

/// Message of the conditions of a mark.
const MARK_MESSAGE: &str = "the stewards found the node of this pod dead or frozen";

/// Message of `DisruptionTarget` on a pod whose phase a steward has set. The kubelet would drop a `reason` beside the phase.
pub const FAILED_MESSAGE: &str = "the node of this pod is fenced, so a steward has set the pod to Failed";

/// The same for a pod that is released on request.
pub const RELEASED_MESSAGE: &str =
    "the node of this pod has failed, so a steward has set the pod to Failed, as an annotation allows";

/// In the message of `Ready`, this and a boot follow if the pod was ready before. A condition has no other field for it.
/// The admission policy looks for these words.
const READY_IN: &str = "; the pod was ready in boot ";

/// The boot that the message of our `Ready=False` names.
#[must_use]
pub fn ready_in(message: &str) -> Option<BootId> {
    message.rsplit_once(READY_IN)?.1.parse().ok()
}

pub(crate) fn mark_body(uid: &str, at_ms: u64, ready_in: Option<BootId>, with_containers: bool) -> Value {
    let condition = |r#type: &str, status: &str, message: &str| {
        json!({
            "type": r#type, "status": status, "reason": names::REASON, "lastTransitionTime": time(at_ms),
            "message": message,
        })
    };
    let boot = ready_in
        .map(|boot| format!("{READY_IN}{boot}"))
        .unwrap_or_default();
    let mut conditions = vec![
        condition("Ready", "False", &format!("{MARK_MESSAGE}{boot}")),
        condition("DisruptionTarget", "True", MARK_MESSAGE),
    ];
    conditions.extend(with_containers.then(|| condition("ContainersReady", "False", MARK_MESSAGE)));
    json!({"metadata": {"uid": uid}, "status": {"conditions": conditions}})
}

/// The changes of conditions that undo a mark.
pub(crate) fn restored_conditions(at_ms: u64, with_containers: bool, with_disruption: bool) -> Vec<Value> {
    let restored = |r#type: &str| json!({"type": r#type, "status": "True", "reason": null, "message": null, "lastTransitionTime": time(at_ms)});
    let mut conditions = vec![restored("Ready")];
    conditions.extend(with_containers.then(|| restored("ContainersReady")));
    conditions.extend(with_disruption.then(|| json!({"type": "DisruptionTarget", "$patch": "delete"})));
    conditions
}

/// Strategic merge patch of a pod's metadata. The API server merges labels, annotations and owners one by one, so
/// those of others stay. It refuses the patch for another UID or version.
pub(crate) fn pod_body(uid: &str, resource_version: &str, change: &PodChange) -> Value {
    // The field `blockOwnerDeletion` would need a permission for the owner.
    let replace = |old: &str, new: &Owner| {
        json!([{"$patch": "delete", "uid": old},
            {"apiVersion": new.api_version, "kind": new.kind, "name": new.name, "uid": new.uid, "controller": true}])
    };
    let (label, annotations, owners) = match change {
        PodChange::HandOver { deployment, handover } => {
            // Plain data always serializes.
            let text = serde_json::to_string(handover).unwrap_or_default();
            let owners = replace(&handover.owner.uid, deployment);
            (json!("true"), json!({names::HANDED_OVER: text}), owners)
        }
        PodChange::GiveBack {
            controller_uid,
            owner,
            cost,
        } => {
            let (label, annotations) = match cost {
                CostChange::None => (Value::Null, json!({names::HANDED_OVER: null})),
                CostChange::Lower => (
                    json!("true"),
                    json!({names::HANDED_OVER: null, names::DELETION_COST: names::SURPLUS_COST}),
                ),
                CostChange::Remove => (
                    Value::Null,
                    json!({names::HANDED_OVER: null, names::DELETION_COST: null}),
                ),
            };
            (label, annotations, replace(controller_uid, owner))
        }
        // An empty list changes no owner.
        PodChange::LowerCost => (
            json!("true"),
            json!({names::DELETION_COST: names::SURPLUS_COST}),
            json!([]),
        ),
        PodChange::RemoveCost => (Value::Null, json!({names::DELETION_COST: null}), json!([])),
        PodChange::Nudge { at_ms } => {
            return json!({"metadata": {"uid": uid, "annotations": {names::NUDGED: time(*at_ms)}}});
        }
    };
    // A pod that starts changes all the time, and the admission policy protects a cost that its owner has set meanwhile.
    let resource_version = (*change != PodChange::LowerCost).then_some(resource_version);
    json!({"metadata": {
        "uid": uid, "resourceVersion": resource_version,
        "labels": {names::HANDED_OVER: label}, "annotations": annotations, "ownerReferences": owners,
    }})
}

/// The delete of a pod. The API server refuses it for another UID or version. Without `grace_s`, it uses the grace period
/// of the pod.
pub(crate) fn delete(pod: &PodRef, resource_version: &str, grace_s: Option<u32>) -> Http {
    let path = namespaced("api/v1", &pod.namespace, "pods", &pod.name);
    let body = json!({
        "apiVersion": "v1", "kind": "DeleteOptions", "gracePeriodSeconds": grace_s,
        "preconditions": {"uid": pod.uid, "resourceVersion": resource_version},
    });
    with_body("DELETE", path, body)
}

/// A patch of a Node or of its status. The API server refuses it for another UID or version.
pub(crate) fn change_node(name: &str, uid: &str, resource_version: &str, change: &NodeChange) -> Http {
    let condition = |r#type: &str, status: &str, (reason, message): (&str, String), at_ms: u64| {
        let body = json!({
            "metadata": {"uid": uid, "resourceVersion": resource_version},
            "status": {"conditions": [{
                "type": r#type, "status": status, "reason": reason, "message": message,
                "lastTransitionTime": time(at_ms),
            }]},
        });
        patch(format!("{}/status", node_path(name)), STRATEGIC, body)
    };
    match change {
        NodeChange::Fence { taints, fence } => {
            let annotations = json!({names::FENCED: fence.map(|fence| fence.to_string())});
            let body = json!({
                "metadata": {"uid": uid, "resourceVersion": resource_version, "annotations": annotations},
                "spec": {"taints": taints},
            });
            patch(node_path(name), MERGE, body)
        }
        NodeChange::Untaint { taints } => {
            patch(node_path(name), MERGE, taints_body(uid, resource_version, taints))
        }
        NodeChange::Label { taints, is_withdrawn } => patch(
            node_path(name),
            MERGE,
            label_body(uid, resource_version, *is_withdrawn, taints.as_deref()),
        ),
        NodeChange::Request { request, at_ms } => {
            let none = || ("NotNeeded", String::from("no pod waits for a fence of this host"));
            let status = if request.is_some() { "True" } else { "False" };
            condition(
                names::FENCE_WANTED,
                status,
                request.map_or_else(none, FenceRequest::describe),
                *at_ms,
            )
        }
        // The kubelet's `lastHeartbeatTime` stays, or Kubernetes would take this write for a sign of life.
        NodeChange::SetReadyUnknown { at_ms } => {
            let message = String::from("a quorum of observers found this node dead, and it is fenced");
            condition("Ready", "Unknown", (names::REASON, message), *at_ms)
        }
    }
}

/// Strategic merge patch of a Node's status, with the condition for this verdict.
pub(crate) fn condition_body(uid: &str, verdict: Verdict, at_ms: u64) -> Value {
    let (reason, status) = reachable_condition(verdict);
    json!({
        "metadata": {"uid": uid},
        "status": {"conditions": [{
            "type": names::REACHABLE, "status": status, "reason": reason, "lastTransitionTime": time(at_ms),
            "message": "whether the observers of this node hear it",
        }]},
    })
}

/// Reason and status of the condition [`names::REACHABLE`]. Each verdict has its own reason.
#[must_use]
pub const fn reachable_condition(verdict: Verdict) -> (&'static str, &'static str) {
    match verdict {
        Verdict::Unknown => ("NotHeardYet", "Unknown"),
        Verdict::Alive => ("Heard", "True"),
        Verdict::Degraded => ("Degraded", "True"),
        Verdict::Away => ("AgentAway", "Unknown"),
        Verdict::Partial => ("PartlyHeard", "Unknown"),
        Verdict::Deaf => ("HearsNobody", "False"),
        Verdict::Leaving => ("Leaving", "False"),
        Verdict::Dead => (names::REASON, "False"),
    }
}
