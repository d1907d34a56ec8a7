//! HTTP method, path and body of each call. These functions are pure: tests compare their results, and the
//! writer only sends them.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::fence::FenceRequest;
use crate::identity::BootId;
use crate::leases;
use crate::names;
use crate::remediation::api::objects::{EventObject, Owner, PodRef, Taint};
use crate::remediation::api::{Call, CostChange, NodeChange, PodChange};
use crate::remediation::ledger;
use crate::remediation::suspects::history;
use crate::verdict::Verdict;

/// One HTTP request, without its connection.
#[derive(Clone, Debug, PartialEq)]
pub struct Http {
    /// HTTP method.
    pub method: &'static str,
    /// Path, with the query.
    pub path: String,
    /// Content type of the body. None: there is no body.
    pub content_type: Option<&'static str>,
    /// The body as JSON. `Null`: there is no body.
    pub body: Value,
}

const JSON: &str = "application/json";
/// Content type of a merge patch.
pub const MERGE: &str = "application/merge-patch+json";
/// Content type of a strategic merge patch.
pub const STRATEGIC: &str = "application/strategic-merge-patch+json";
const JSON_PATCH: &str = "application/json-patch+json";

/// Namespace of the Events about objects that have no namespace.
const EVENTS_NAMESPACE: &str = "default";

/// Maximum length of an object's name in the name of an Event, which may have 253 characters.
const EVENT_OBJECT_MAX: usize = 200;

/// Maximum length of an Event's `reportingInstance`, in bytes. A Node's name alone may have 253.
const EVENT_INSTANCE_MAX: usize = 128;

/// Maximum length of an Event's text. The API server accepts 1,024 bytes, and a character may have four.
const EVENT_NOTE_MAX: usize = 250;

/// Encodes a name as one segment of a path. Names come from the API server, but no name may lead to another
/// path.
fn segment(name: &str) -> String {
    use std::fmt::Write as _;
    let mut out = String::with_capacity(name.len());
    for byte in name.bytes() {
        if byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_') {
            out.push(char::from(byte));
        } else {
            // Writing to a String does not fail.
            let _ = write!(out, "%{byte:02X}");
        }
    }
    if matches!(out.as_str(), "." | "..") {
        String::from("%2E")
    } else {
        out
    }
}

/// A request that reads an object.
#[must_use]
pub const fn get(path: String) -> Http {
    Http {
        method: "GET",
        path,
        content_type: None,
        body: Value::Null,
    }
}

/// A request that changes an object.
#[must_use]
pub const fn patch(path: String, content_type: &'static str, body: Value) -> Http {
    Http {
        method: "PATCH",
        path,
        content_type: Some(content_type),
        body,
    }
}

/// A request that creates an object, or replaces all fields that stewards have written.
#[must_use]
pub fn apply(path: &str, body: Value) -> Http {
    let manager = segment(names::CONTROLLER);
    patch(
        format!("{path}?fieldManager={manager}&force=true"),
        "application/apply-patch+yaml",
        body,
    )
}

/// Path of a Node.
#[must_use]
pub fn node_path(name: &str) -> String {
    format!("/api/v1/nodes/{}", segment(name))
}

fn namespaced(group: &str, namespace: &str, resource: &str, name: &str) -> String {
    format!(
        "/{group}/namespaces/{}/{resource}/{}",
        segment(namespace),
        segment(name)
    )
}

fn lease_path(namespace: &str, name: &str) -> String {
    namespaced("apis/coordination.k8s.io/v1", namespace, "leases", name)
}

/// Path of one of our own ConfigMaps.
#[must_use]
pub fn config_map(name: &str) -> String {
    namespaced("api/v1", names::NAMESPACE, "configmaps", name)
}

/// The HTTP request of a call. `instance` names this steward in Events.
#[must_use]
pub fn build_request(call: &Call, instance: &str) -> Http {
    match call {
        Call::ReadLedger => get(config_map(names::LEDGER)),
        Call::ReadNode { name } => get(node_path(name)),
        Call::ListPods { node } => get(format!(
            "/api/v1/pods?fieldSelector=spec.nodeName%3D{}",
            segment(node)
        )),
        Call::ListNamespace { namespace } => get(format!("/api/v1/namespaces/{}/pods", segment(namespace))),
        Call::ListLeases => get(leases::LIST_PATH.to_owned()),
        Call::ReadNamespace { name } => get(format!("/api/v1/namespaces/{}", segment(name))),
        Call::ReadClaim { namespace, name } => {
            get(namespaced("api/v1", namespace, "persistentvolumeclaims", name))
        }
        Call::ReadVolume { name } => get(format!("/api/v1/persistentvolumes/{}", segment(name))),
        Call::ReadDriver { name } => get(format!("/apis/storage.k8s.io/v1/csidrivers/{}", segment(name))),
        Call::ListAttachments { .. } => get(String::from("/apis/storage.k8s.io/v1/volumeattachments")),
        Call::ReadHeartbeat { node } => get(lease_path(leases::NODE_LEASES, node)),
        Call::ReadReplicationController { namespace, name } => {
            get(namespaced("api/v1", namespace, "replicationcontrollers", name))
        }
        Call::ReadReplicaSet { namespace, name } => {
            get(namespaced("apis/apps/v1", namespace, "replicasets", name))
        }
        Call::ReadDeployment { namespace, name } => {
            get(namespaced("apis/apps/v1", namespace, "deployments", name))
        }
        Call::Ledger {
            resource_version,
            ledger,
            history,
        } => {
            let mut data = BTreeMap::from([(ledger::KEY, ledger.text())]);
            data.extend(history.clone().map(|text| (history::KEY, text)));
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
            node,
            positions,
            with_serving,
        } => patch(
            namespaced("apis/discovery.k8s.io/v1", namespace, "endpointslices", name),
            JSON_PATCH,
            slice_body(node, positions, *with_serving),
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
        } => patch_status(
            pod,
            json!({
                "metadata": {"uid": pod.uid, "resourceVersion": resource_version},
                "status": {
                    "phase": "Failed",
                    "conditions": [{"type": "DisruptionTarget", "message": FAILED_MESSAGE}],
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
        Call::Evict { pod } => Http {
            method: "POST",
            path: format!(
                "{}/eviction",
                namespaced("api/v1", &pod.namespace, "pods", &pod.name)
            ),
            content_type: Some(JSON),
            body: json!({
                "apiVersion": "policy/v1", "kind": "Eviction",
                "metadata": {"name": pod.name, "namespace": pod.namespace},
                "deleteOptions": {"preconditions": {"uid": pod.uid}},
            }),
        },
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

/// A request that creates an Event about this object.
///
/// The first parameter says who reports it (controller, instance, action). The third is the content (type, reason,
/// note).
#[must_use]
pub fn event(
    (controller, instance, action): (&str, &str, &str),
    object: &EventObject,
    (kind, reason, note): (&str, &str, &str),
    at_ms: u64,
) -> Http {
    let short: String = object.name.chars().take(EVENT_OBJECT_MAX).collect();
    // A part of the name must not end with these characters.
    let short = short.trim_end_matches(['-', '.']);
    let namespace = if object.namespace.is_empty() {
        EVENTS_NAMESPACE
    } else {
        &object.namespace
    };
    let name = format!("{short}.{at_ms:x}.{}", reason.to_ascii_lowercase());
    Http {
        method: "POST",
        path: format!("/apis/events.k8s.io/v1/namespaces/{}/events", segment(namespace)),
        content_type: Some(JSON),
        body: json!({
            "apiVersion": "events.k8s.io/v1", "kind": "Event",
            // If this is a second try, it finds the Event of the first one under the same name, and is done.
            "metadata": {"name": name, "namespace": namespace},
            "eventTime": micro_time(at_ms),
            "reportingController": controller,
            "reportingInstance": shorten_instance(instance),
            "action": action,
            "reason": reason,
            "note": note.chars().take(EVENT_NOTE_MAX).collect::<String>(),
            "type": kind,
            "regarding": regarding(object),
        }),
    }
}

/// Leaves out the middle of a long name. Names of Nodes differ at their start, and a steward's id is at the end.
fn shorten_instance(instance: &str) -> String {
    const GAP: &str = "...";
    if instance.len() <= EVENT_INSTANCE_MAX {
        return instance.to_owned();
    }
    let half = (EVENT_INSTANCE_MAX - GAP.len()) / 2;
    let start = instance.floor_char_boundary(half);
    let end = instance.ceil_char_boundary(instance.len() - half);
    let (start, end) = (instance.get(..start), instance.get(end..));
    [start.unwrap_or_default(), GAP, end.unwrap_or_default()].concat()
}

/// Reference to the object of an Event.
fn regarding(object: &EventObject) -> Value {
    let mut fields = vec![
        ("apiVersion", object.api_version.as_str()),
        ("kind", object.kind.as_str()),
        ("name", object.name.as_str()),
        ("uid", object.uid.as_str()),
    ];
    if !object.namespace.is_empty() {
        fields.push(("namespace", object.namespace.as_str()));
    }
    fields.into_iter().collect()
}

/// Merge patch of a Node with its whole list of taints, as a JSON patch cannot append to a missing list. The
/// API server refuses it for another UID or version.
fn taints_body(uid: &str, resource_version: &str, taints: &[Taint]) -> Value {
    json!({
        "metadata": {"uid": uid, "resourceVersion": resource_version},
        "spec": {"taints": taints},
    })
}

/// JSON patch of an EndpointSlice. It fails as a whole if one of the endpoints does not belong to this node any
/// more.
fn slice_body(node: &str, positions: &[usize], with_serving: bool) -> Value {
    let each = positions.iter().flat_map(|position| {
        let endpoint = format!("/endpoints/{position}");
        // `add` also replaces an old value. A missing condition would count as true.
        let clear =
            |name| json!({"op": "add", "path": format!("{endpoint}/conditions/{name}"), "value": false});
        let test = json!({"op": "test", "path": format!("{endpoint}/nodeName"), "value": node});
        [test, clear("ready")]
            .into_iter()
            .chain(with_serving.then(|| clear("serving")))
    });
    Value::Array(each.collect())
}

/// Strategic merge patch of a pod's status. The API server merges conditions by type, so those of others stay.
fn patch_status(pod: &PodRef, body: Value) -> Http {
    let path = namespaced("api/v1", &pod.namespace, "pods", &pod.name);
    patch(format!("{path}/status"), STRATEGIC, body)
}

/// Message of the conditions of a mark.
const MARK_MESSAGE: &str = "a quorum of observers found the node of this pod dead";

/// Message of `DisruptionTarget` on a pod whose phase a steward has set. The kubelet would drop a `reason` beside the phase.
pub const FAILED_MESSAGE: &str = "the node of this pod is fenced, so a steward has set the pod to Failed";

/// In the message of `Ready`, this and a boot follow if the pod was ready before. A condition has no other field for it.
/// The admission policy looks for these words.
const READY_IN: &str = "; the pod was ready in boot ";

/// The boot that the message of our `Ready=False` names.
#[must_use]
pub fn ready_in(message: &str) -> Option<BootId> {
    message.rsplit_once(READY_IN)?.1.parse().ok()
}

fn mark_body(uid: &str, at_ms: u64, ready_in: Option<BootId>, with_containers: bool) -> Value {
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
fn restored_conditions(at_ms: u64, with_containers: bool, with_disruption: bool) -> Vec<Value> {
    let restored = |r#type: &str| json!({"type": r#type, "status": "True", "reason": null, "message": null, "lastTransitionTime": time(at_ms)});
    let mut conditions = vec![restored("Ready")];
    conditions.extend(with_containers.then(|| restored("ContainersReady")));
    conditions.extend(with_disruption.then(|| json!({"type": "DisruptionTarget", "$patch": "delete"})));
    conditions
}

/// Strategic merge patch of a pod's metadata. The API server merges labels, annotations and owners one by one, so
/// those of others stay. It refuses the patch for another UID or version.
fn pod_body(uid: &str, resource_version: &str, change: &PodChange) -> Value {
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
                CostChange::Keep => (
                    json!("true"),
                    json!({names::HANDED_OVER: null, names::DELETION_COST: names::KEEP_COST}),
                ),
                CostChange::Remove => (
                    Value::Null,
                    json!({names::HANDED_OVER: null, names::DELETION_COST: null}),
                ),
            };
            (label, annotations, replace(controller_uid, owner))
        }
        // An empty list changes no owner.
        PodChange::Keep => (
            json!("true"),
            json!({names::DELETION_COST: names::KEEP_COST}),
            json!([]),
        ),
        PodChange::EndKeeping => (Value::Null, json!({names::DELETION_COST: null}), json!([])),
    };
    json!({"metadata": {
        "uid": uid, "resourceVersion": resource_version,
        "labels": {names::HANDED_OVER: label}, "annotations": annotations, "ownerReferences": owners,
    }})
}

/// The delete of a pod. The API server refuses it for another UID or version. Without `grace_s`, it uses the grace period
/// of the pod.
fn delete(pod: &PodRef, resource_version: &str, grace_s: Option<u32>) -> Http {
    Http {
        method: "DELETE",
        path: namespaced("api/v1", &pod.namespace, "pods", &pod.name),
        content_type: Some(JSON),
        body: json!({
            "apiVersion": "v1", "kind": "DeleteOptions", "gracePeriodSeconds": grace_s,
            "preconditions": {"uid": pod.uid, "resourceVersion": resource_version},
        }),
    }
}

/// A patch of a Node or of its status. The API server refuses it for another UID or version.
fn change_node(name: &str, uid: &str, resource_version: &str, change: &NodeChange) -> Http {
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
        NodeChange::Lose { at_ms } => {
            let message = String::from("a quorum of observers found this node dead, and it is fenced");
            condition("Ready", "Unknown", (names::REASON, message), *at_ms)
        }
    }
}

/// Strategic merge patch of a Node's status, with the condition for this verdict.
fn condition_body(uid: &str, verdict: Verdict, at_ms: u64) -> Value {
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

/// Converts a wall clock, in ms since the epoch, to the API's format `Time`.
#[must_use]
pub fn time(at_ms: u64) -> String {
    let timestamp = i64::try_from(at_ms / 1_000)
        .ok()
        .and_then(|seconds| Timestamp::from_second(seconds).ok());
    timestamp.unwrap_or(Timestamp::UNIX_EPOCH).to_string()
}

/// Converts a wall clock, in ms since the epoch, to the API's format `MicroTime`. It always has six digits.
fn micro_time(at_ms: u64) -> String {
    let whole = time(at_ms);
    let seconds = whole.trim_end_matches('Z');
    format!("{seconds}.{:03}000Z", at_ms % 1_000)
}

#[cfg(test)]
mod tests;
