//! With the option `force`, a steward may fence a dead Node and force its marked pods. Without it, each of these writes
//! is refused.

use anyhow::Result;
use detector_core::names::{DEAD_TAINT, FENCE_WANTED, FENCED, OUT_OF_SERVICE, REASON};
use detector_k8s::call::Call;
use detector_k8s::change::{NodeChange, PodChange};
use detector_k8s::objects::PodRef;
use detector_k8s::objects::fence::FenceRequest;
use detector_lab::api::Cluster;
use serde_json::{Value, json};

use super::account::{Account, JSON, MERGE, PATCH, STRATEGIC, condition};
use super::leases::release;
use super::objects::{self, PODS, Pods, mark, path, text};
use super::restore::body;

/// The value of the option `force-lease-namespaces`.
pub(super) const NAMESPACES: &str = "kube-system";

const BY_STEWARD: &str = "steward.00000000000000b0";
const BY_OPERATOR: &str = "operator.00000000000000b0";
const OFF: &str = "00000000000000b0/off";
const STORAGE: &str = "00000000000000b0/storage";

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";
const HEARTBEATS: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
const DRIVERS: &str = "/apis/storage.k8s.io/v1/csidrivers";
const ATTACHMENTS: &str = "/apis/storage.k8s.io/v1/volumeattachments";

const NODES: &str = "steward-nodes";
const NODE_STATUS: &str = "node-status";
const DELETES: &str = "steward-pods";
const POD_STATUS: &str = "steward-pod-status";

const OTHER_TAINTS: &str = "taints that are not ours";
const OTHER_ANNOTATIONS: &str = "a steward does not write annotations, an agent's key least of all";
const OTHER_CONDITIONS: &str = "conditions that are not ours";

/// A request with its method, path and content type.
struct Write(&'static str, String, &'static str, Value);

impl Write {
    fn allowed(&self, account: &mut Account<'_>) {
        account.allowed(self.0, &self.1, self.2, &self.3);
    }

    fn refused(&self, account: &mut Account<'_>, policy: &str, message: &str) {
        account.refused(policy, message, (self.0, &self.1), self.2, &self.3);
    }
}

fn taint(value: &str, effect: &str) -> Value {
    json!({"key": OUT_OF_SERVICE, "value": value, "effect": effect})
}

/// Creates Nodes, pods and Leases as the administrator. Returns the pods.
pub(super) fn prepare(admin: &Cluster) -> Result<Forced> {
    let dead = json!({"key": DEAD_TAINT, "effect": "NoSchedule"});
    let (theirs, fenced) = (json!({"theirs": "a"}), json!({"theirs": "a", FENCED: STORAGE}));
    for (name, annotations, taints) in [
        ("dead", &theirs, json!([dead])),
        ("fenced", &fenced, json!([taint(BY_STEWARD, "NoSchedule"), dead])),
        (
            "by-operator",
            &theirs,
            json!([taint(BY_OPERATOR, "NoSchedule"), dead]),
        ),
        (
            "by-others",
            &theirs,
            json!([taint("steward.x", "NoSchedule"), dead]),
        ),
        (
            "by-medik8s",
            &theirs,
            json!([taint("nodeshutdown", "NoExecute"), dead]),
        ),
        ("rebooted", &fenced, json!([])),
    ] {
        let ready = json!({"type": "Ready", "status": "True", "lastHeartbeatTime": "2026-01-01T00:00:00Z"});
        let node = json!({
            "metadata": {"name": name, "annotations": annotations},
            "spec": {"taints": taints},
            "status": {"conditions": [ready]},
        });
        admin.request("POST", "/api/v1/nodes", JSON, &node)?;
    }
    let role = "node-role.kubernetes.io/control-plane";
    let reserved = json!({"key": role, "effect": "NoSchedule"});
    for (name, taints) in [
        ("dead-plane", json!([reserved, dead])),
        (
            "off-plane",
            json!([reserved, dead, taint(BY_OPERATOR, "NoSchedule")]),
        ),
        ("dead-busy-plane", json!([dead])),
    ] {
        let node = json!({
            "metadata": {"name": name, "annotations": theirs, "labels": {role: ""}},
            "spec": {"taints": taints},
        });
        admin.request("POST", "/api/v1/nodes", JSON, &node)?;
    }
    for (list, name) in [
        (LEASES, "attacher"),
        (LEASES, "apiserver-a"),
        (HEARTBEATS, "dead"),
    ] {
        let lease = json!({"metadata": {"name": name}, "spec": {"holderIdentity": "dead"}});
        admin.request("POST", list, JSON, &lease)?;
    }
    let driver = json!({"metadata": {"name": "example.org"}, "spec": {}});
    admin.request("POST", DRIVERS, JSON, &driver)?;

    let pod = |name: &str, owner: &str, is_marked: bool, grace: Option<u32>| {
        // The garbage collector leaves a pod alone if it does not know the group of its owner.
        let owner = json!({"apiVersion": "example.org/v1", "kind": owner, "name": "a", "uid": "a", "controller": true});
        let pod = json!({
            "metadata": {"name": name, "ownerReferences": [owner], "finalizers": ["example.org/a"]},
            "spec": {"nodeName": "other", "containers": [{"name": "c", "image": "none"}]},
        });
        admin.request("POST", PODS, JSON, &pod)?;
        if let Some(grace) = grace {
            admin.request("DELETE", &path(name), JSON, &json!({"gracePeriodSeconds": grace}))?;
        }
        let status = if is_marked { mark() } else { json!({}) };
        admin.request("PATCH", &format!("{}/status", path(name)), STRATEGIC, &status)
    };
    pod("held", "StatefulSet", true, Some(0))?;
    pod("held-unmarked", "StatefulSet", false, Some(0))?;
    pod("running-unmarked", "StatefulSet", false, None)?;
    pod("succeeded", "Database", true, None)?;
    let Write(method, status, content, succeeded) = phase("succeeded", "Succeeded");
    admin.request(method, &status, content, &succeeded)?;
    Ok(Forced {
        waiting: pod("waiting", "StatefulSet", true, None)?,
        terminating: pod("terminating", "Database", true, Some(3_600))?,
        daemon: pod("daemon", "DaemonSet", true, None)?,
    })
}

/// Marked pods that no ReplicaSet owns.
pub(super) struct Forced {
    waiting: Value,
    terminating: Value,
    daemon: Value,
}

/// A change of a Node. It is a JSON patch, because controllers append taints of their own at any time.
fn node(name: &str, steps: &[Value]) -> Write {
    Write("PATCH", format!("/api/v1/nodes/{name}"), PATCH, json!(steps))
}

const ANNOTATION: &str = "/metadata/annotations/node-failure-detector.io~1fenced";

fn annotate(value: &str) -> Value {
    json!({"op": "add", "path": ANNOTATION, "value": value})
}

fn add(value: &str, effect: &str) -> Value {
    json!({"op": "add", "path": "/spec/taints/-", "value": taint(value, effect)})
}

fn remove(path: &str) -> Value {
    json!({"op": "remove", "path": path})
}

fn commit(name: &str, annotation: &str, value: &str) -> Write {
    node(name, &[annotate(annotation), add(value, "NoSchedule")])
}

fn untaint(name: &str) -> Write {
    node(name, &[remove("/spec/taints/0")])
}

fn node_status(name: &str, body: Value) -> Write {
    Write("PATCH", format!("/api/v1/nodes/{name}/status"), STRATEGIC, body)
}

/// A change of a condition, as stewards send it.
fn change(name: &str, change: NodeChange) -> Write {
    let call = Call::ChangeNode {
        node: name.to_owned(),
        uid: String::new(),
        resource_version: String::new(),
        change,
    };
    node_status(name, body(&call))
}

fn fence_wanted(name: &str, is_wanted: bool) -> Write {
    let request = is_wanted.then_some(FenceRequest::NeedsReboot);
    change(name, NodeChange::Request { request, at_ms: 0 })
}

fn not_ready(name: &str) -> Write {
    change(name, NodeChange::SetReadyUnknown { at_ms: 0 })
}

fn delete(account: &Account<'_>, pod: &Value, grace: u32) -> Result<Write> {
    let path = path(text(pod, "/metadata/name")?);
    let pod = account.get(&path)?;
    let (uid, version) = (
        text(&pod, "/metadata/uid")?,
        text(&pod, "/metadata/resourceVersion")?,
    );
    let options =
        json!({"gracePeriodSeconds": grace, "preconditions": {"uid": uid, "resourceVersion": version}});
    Ok(Write("DELETE", path, JSON, options))
}

fn phase(pod: &str, phase: &str) -> Write {
    let body = json!({"status": {"phase": phase}});
    Write("PATCH", format!("{}/status", path(pod)), STRATEGIC, body)
}

/// The write of the phase `Failed`, as stewards send it.
fn fail(pod: &str) -> Write {
    let call = Call::FailPod {
        is_released: false,
        pod: PodRef::default(),
        resource_version: String::new(),
    };
    Write("PATCH", format!("{}/status", path(pod)), STRATEGIC, body(&call))
}

fn nudge(pod: &Value) -> Result<Write> {
    let body = objects::change(pod, PodChange::Nudge { at_ms: 0 })?;
    Ok(Write(
        "PATCH",
        path(text(pod, "/metadata/name")?),
        STRATEGIC,
        body,
    ))
}

fn release_of(lease: &str) -> Write {
    Write("PATCH", format!("{LEASES}/{lease}"), MERGE, release())
}

/// All writes of a forced move, each with the policy and the message that refuse it without the option.
fn writes(
    account: &Account<'_>,
    pods: &Pods,
    on: &Forced,
) -> Result<Vec<(Write, &'static str, &'static str)>> {
    let not_enabled = "forced deletion is not enabled";
    let unlisted = "a Lease that release-leases does not list";
    // The host died again before a steward had lifted its fence.
    let next_boot = [
        remove("/spec/taints/0"),
        annotate("00000000000000b1/off"),
        add("steward.00000000000000b1", "NoSchedule"),
    ];
    Ok(vec![
        (fence_wanted("dead", true), NODE_STATUS, OTHER_CONDITIONS),
        (fence_wanted("rebooted", true), NODE_STATUS, OTHER_CONDITIONS),
        (fence_wanted("own", false), NODE_STATUS, OTHER_CONDITIONS),
        (commit("dead", STORAGE, BY_STEWARD), NODES, OTHER_TAINTS),
        (
            commit("dead", "00000000000000b0/gate", BY_STEWARD),
            NODES,
            OTHER_TAINTS,
        ),
        (commit("by-medik8s", OFF, BY_STEWARD), NODES, OTHER_TAINTS),
        (node("by-operator", &[annotate(OFF)]), NODES, OTHER_ANNOTATIONS),
        (node("by-others", &[annotate(OFF)]), NODES, OTHER_ANNOTATIONS),
        (node("fenced", &next_boot), NODES, OTHER_TAINTS),
        (not_ready("fenced"), NODE_STATUS, OTHER_CONDITIONS),
        (delete(account, &on.waiting, 0)?, DELETES, "owner"),
        (delete(account, &on.terminating, 0)?, DELETES, "owner"),
        (delete(account, &pods.marked, 0)?, DELETES, not_enabled),
        (delete(account, &pods.moved, 0)?, DELETES, not_enabled),
        (fail("waiting"), POD_STATUS, "phase"),
        (fail("terminating"), POD_STATUS, "phase"),
        (fail("held"), POD_STATUS, "phase"),
        (
            nudge(&pods.plain)?,
            "steward-pod-owner",
            "annotations that are not ours",
        ),
        (release_of("attacher"), "steward-leases", unlisted),
        (untaint("fenced"), NODES, OTHER_TAINTS),
        (untaint("by-operator"), NODES, OTHER_TAINTS),
        (node("rebooted", &[remove(ANNOTATION)]), NODES, OTHER_ANNOTATIONS),
    ])
}

/// A fence that is left after the option was switched off does not block the other writes to its Node.
fn usual_writes_to_a_fenced_node(account: &mut Account<'_>) {
    node("fenced", &[remove("/spec/taints/1")]).allowed(account);
    let reachable = condition("node-failure-detector.io/Reachable", "True", "Alive");
    node_status("fenced", reachable).allowed(account);
}

pub(super) fn tries_without(account: &mut Account<'_>, pods: &Pods, on: &Forced) -> Result<()> {
    for (write, policy, message) in writes(account, pods, on)? {
        write.refused(account, policy, message);
    }
    not_ready("own").refused(account, NODE_STATUS, OTHER_CONDITIONS);
    fence_wanted("dead-plane", true).refused(account, NODE_STATUS, OTHER_CONDITIONS);
    commit("dead-plane", STORAGE, BY_STEWARD).refused(account, NODES, OTHER_TAINTS);
    delete(account, &pods.bare, 30)?.refused(account, DELETES, "owner");
    usual_writes_to_a_fenced_node(account);
    Ok(())
}

pub(super) fn tries_with(account: &mut Account<'_>, pods: &Pods, on: &Forced) -> Result<()> {
    for (write, _, _) in writes(account, pods, on)? {
        write.allowed(account);
    }
    usual_writes_to_a_fenced_node(account);
    fences(account);
    conditions(account);
    control_plane(account);
    forced_pods(account, pods, on)?;
    let unlisted = "a Lease that release-leases does not list";
    release_of("apiserver-a").refused(account, "steward-leases", unlisted);
    Ok(())
}

/// The taint `dead` allows a fence, except on a Node that a taint reserves for the control plane.
fn control_plane(account: &mut Account<'_>) {
    let fence = "no fence for a tainted control-plane Node";
    let wanted = "no FenceWanted on a tainted control-plane Node";
    commit("dead-plane", STORAGE, BY_STEWARD).refused(account, NODES, fence);
    node("off-plane", &[annotate(OFF)]).refused(account, NODES, fence);
    fence_wanted("dead-plane", true).refused(account, NODE_STATUS, wanted);
    fence_wanted("dead-plane", false).allowed(account);
    node("dead-plane", &[remove("/spec/taints/1")]).allowed(account);
    commit("dead-busy-plane", STORAGE, BY_STEWARD).allowed(account);
    fence_wanted("dead-busy-plane", true).allowed(account);
}

fn fences(account: &mut Account<'_>) {
    let dead = "a fence only for a Node with the taint dead";
    let form = "the annotation fenced is BOOT/off, BOOT/storage or BOOT/gate";
    let boot = "the taint out-of-service only as steward.BOOT, with the boot of the annotation fenced";
    let alone = "the annotation fenced only with the taint out-of-service";
    let stays = "the annotation fenced stays as long as the steward's taint out-of-service";
    let ours = || add(BY_STEWARD, "NoSchedule");
    let add_dead =
        json!({"op": "add", "path": "/spec/taints/-", "value": {"key": DEAD_TAINT, "effect": "NoSchedule"}});
    let no_value = json!({"op": "add", "path": "/spec/taints/-", "value": {"key": OUT_OF_SERVICE, "effect": "NoSchedule"}});
    let make_ours = json!({"op": "replace", "path": "/spec/taints/0/value", "value": BY_STEWARD});
    for (write, message) in [
        (commit("own", OFF, BY_STEWARD), dead),
        (node("own", &[annotate(OFF), ours(), add_dead]), dead),
        (
            node("dead", &[annotate(OFF), ours(), remove("/spec/taints/0")]),
            dead,
        ),
        (node("rebooted", &[annotate(OFF)]), dead),
        (commit("dead", "00000000000000b0/watchdog", BY_STEWARD), form),
        (commit("dead", "00000000000000b0/off/a", BY_STEWARD), form),
        (node("by-operator", &[annotate("b0/off")]), form),
        (node("fenced", &[annotate("")]), form),
        (node("dead", &[annotate(OFF)]), alone),
        (node("by-medik8s", &[annotate(OFF)]), alone),
        (node("dead", &[ours()]), boot),
        (commit("dead", OFF, "steward.00000000000000b1"), boot),
        // With this taint, a steward would write its own proof.
        (commit("dead", OFF, BY_OPERATOR), boot),
        (commit("dead", OFF, "nodeshutdown"), OTHER_TAINTS),
        (node("dead", &[annotate(OFF), no_value]), OTHER_TAINTS),
        (node("fenced", &[add(BY_STEWARD, "NoExecute")]), OTHER_TAINTS),
        (node("by-others", &[annotate(OFF), make_ours]), OTHER_TAINTS),
        (untaint("by-others"), OTHER_TAINTS),
        (untaint("by-medik8s"), OTHER_TAINTS),
        (node("fenced", &[remove(ANNOTATION)]), stays),
        (
            node("fenced", &[remove("/metadata/annotations/theirs")]),
            OTHER_ANNOTATIONS,
        ),
    ] {
        write.refused(account, NODES, message);
    }
}

fn conditions(account: &mut Account<'_>) {
    let wanted = "FenceWanted is False, or True on a Node that is fenced or has the taint dead";
    let unknown = "Ready only to Unknown, with our reason";
    let ready = |status, reason| node_status("fenced", condition("Ready", status, reason));
    let mut renewed = not_ready("fenced");
    renewed.3["status"]["conditions"][0]["lastHeartbeatTime"] = json!("2026-01-01T00:00:01Z");
    let removed = json!({"status": {"conditions": [{"type": "Ready", "$patch": "delete"}]}});
    for (write, message) in [
        (fence_wanted("own", true), wanted),
        (
            node_status("dead", condition(FENCE_WANTED, "Unknown", "a")),
            wanted,
        ),
        (not_ready("own"), "Ready only on a fenced Node"),
        (not_ready("by-operator"), "Ready only on a fenced Node"),
        (ready("True", REASON), unknown),
        (ready("False", REASON), unknown),
        (ready("Unknown", "a"), unknown),
        (node_status("fenced", removed), unknown),
        (renewed, "the heartbeat of Ready"),
        (
            node_status("fenced", condition("DiskPressure", "True", "a")),
            OTHER_CONDITIONS,
        ),
    ] {
        write.refused(account, NODE_STATUS, message);
    }
}

fn forced_pods(account: &mut Account<'_>, pods: &Pods, on: &Forced) -> Result<()> {
    let replaced = "a forced delete only of a pod that its owner replaces on another node";
    let mut any_version = delete(account, &on.waiting, 0)?;
    any_version.3["preconditions"]["resourceVersion"].take();
    for (write, message) in [
        (delete(account, &on.waiting, 1)?, "owner"),
        (any_version, "a forced delete only by resourceVersion"),
        (
            delete(account, &pods.plain, 0)?,
            "not marked DisruptionTarget/NodeFailureDetected",
        ),
        (delete(account, &pods.mirror, 0)?, "mirror pod"),
        (delete(account, &pods.bare, 0)?, replaced),
        (delete(account, &on.daemon, 0)?, replaced),
    ] {
        write.refused(account, DELETES, message);
    }
    for (pod, to) in [
        ("running-unmarked", "Failed"),
        ("held-unmarked", "Failed"),
        ("succeeded", "Failed"),
        ("waiting", "Succeeded"),
        ("held", "Succeeded"),
    ] {
        phase(pod, to).refused(account, POD_STATUS, "phase");
    }
    let replaced = "Failed only for a pod that its owner replaces on another node";
    for pod in [&pods.mirror, &pods.bare, &on.daemon] {
        fail(text(pod, "/metadata/name")?).refused(account, POD_STATUS, replaced);
    }
    Ok(())
}

/// The agent of the Node `fenced` can neither change its fence nor ask for one.
pub(super) fn tries_of_an_agent(account: &mut Account<'_>) {
    let annotations = "annotations that are not an agent's";
    node("fenced", &[annotate(OFF)]).refused(account, "agent", annotations);
    node("fenced", &[remove(ANNOTATION)]).refused(account, "agent", annotations);
    untaint("fenced").refused(account, "agent", "an agent does not write a Node's spec");
    let through_status = node_status("fenced", json!({"metadata": {"annotations": {FENCED: OFF}}}));
    through_status.refused(account, NODE_STATUS, "annotations");
    fence_wanted("fenced", true).refused(account, NODE_STATUS, OTHER_CONDITIONS);
    not_ready("fenced").refused(account, NODE_STATUS, OTHER_CONDITIONS);
}

/// An account with only its roles. `is_on`: it is a steward with the option.
pub(super) fn tries_with_roles(account: &mut Account<'_>, is_on: bool) {
    let (driver, heartbeat) = (format!("{DRIVERS}/example.org"), format!("{HEARTBEATS}/dead"));
    let reads = [driver.as_str(), ATTACHMENTS, &heartbeat];
    let reads = reads.map(|path| Write("GET", path.to_owned(), JSON, Value::Null));
    for request in reads.into_iter().chain([release_of("attacher")]) {
        if is_on {
            request.allowed(account);
        } else {
            account.forbidden(request.0, &request.1);
        }
    }
    account.forbidden("PATCH", &driver);
    account.forbidden("PATCH", &heartbeat);
    account.forbidden("DELETE", &format!("{ATTACHMENTS}/any"));
    account.forbidden("DELETE", &format!("{LEASES}/attacher"));
}
