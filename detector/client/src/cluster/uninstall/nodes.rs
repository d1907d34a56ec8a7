//! Removes our taints, annotations and conditions from Nodes.

use anyhow::bail;
use futures::future::try_join_all;
use serde_json::{Map, Value, json};

use crate::cluster::api::{ClusterApi, has_code};
use crate::cluster::print;
use detector_core::identity::BootId;
use detector_core::names;
use detector_k8s::http::{Http, MERGE, STRATEGIC, node_path, patch};
use detector_k8s::objects::fence::{BootTaint, Fence};

/// Path of all Nodes.
pub(super) const PATH: &str = "/api/v1/nodes";

/// Number of requests at once.
const PARALLEL: usize = 16;

/// Number of tries for a Node that others change at the same time.
const TRIES: usize = 10;

/// Our taints, also those of earlier versions.
const TAINTS: [&str; 4] = [
    names::DEAD_TAINT,
    names::DEGRADED_TAINT,
    names::OLD_DEAD_TAINT,
    names::OLD_DEGRADED_TAINT,
];

pub(super) fn name(node: &Value) -> &str {
    let name = node.pointer("/metadata/name").and_then(Value::as_str);
    name.unwrap_or_default()
}

fn items<'a>(object: &'a Value, pointer: &str) -> impl Iterator<Item = &'a Value> {
    object
        .pointer(pointer)
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
}

/// Whether its kubelet runs. Without it, no pod can clean the host.
pub(super) fn is_ready(node: &Value) -> bool {
    items(node, "/status/conditions")
        .any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}

fn has_annotation(node: &Value, name: &str) -> bool {
    let annotations = node.pointer("/metadata/annotations");
    annotations.is_some_and(|annotations| annotations.get(name).is_some())
}

/// Whether an operator has set our annotation for the remediation.
pub(super) fn opted_out(node: &Value) -> bool {
    has_annotation(node, names::REMEDIATION)
}

/// Whether an agent has run on its host.
pub(super) fn has_key(node: &Value) -> bool {
    has_annotation(node, names::PUBLIC_KEY)
}

fn boot_taint(taint: &Value) -> Option<BootTaint> {
    BootTaint::of(&serde_json::from_value(taint.clone()).ok()?)
}

/// The boot that a steward or an operator has fenced, unless the Node shows a later one. Old mounts may still be on the
/// host, so it must get no pods.
fn fenced_boot(node: &Value) -> Option<BootId> {
    let shown = node.pointer("/status/nodeInfo/bootID").and_then(Value::as_str);
    let shown = shown.and_then(BootId::shown);
    let annotations = node.pointer("/metadata/annotations");
    let fence = annotations.and_then(|all| Fence::parse(all.get(names::FENCED)?.as_str()?));
    let fence = fence.filter(|fence| fence.holds_in(shown));
    let mut taints = items(node, "/spec/taints").filter_map(boot_taint);
    let taint = taints.find(|taint| taint.holds_in(shown));
    fence.map(|fence| fence.boot).or(taint.map(BootTaint::boot))
}

/// The request that removes our taints, but leaves a fenced host out of service. None: there is nothing to change.
fn untaint(node: &Value) -> Option<Http> {
    let fenced = fenced_boot(node);
    let is_removed = |taint: &Value| {
        TAINTS.iter().any(|key| taint["key"] == **key) || (fenced.is_none() && boot_taint(taint).is_some())
    };
    let (ours, mut others): (Vec<Value>, Vec<Value>) =
        items(node, "/spec/taints").cloned().partition(is_removed);
    let has_fence = others
        .iter()
        .any(|taint| taint["key"] == names::OUT_OF_SERVICE && taint["effect"] == names::NO_SCHEDULE);
    let lost_fence = fenced.filter(|_| !has_fence);
    others.extend(lost_fence.map(|boot| json!(BootTaint::Steward(boot).taint())));
    // The patch replaces the whole list, so the API server must refuse it if the Node has changed.
    let version = node.pointer("/metadata/resourceVersion")?;
    let body = json!({"metadata": {"resourceVersion": version}, "spec": {"taints": others}});
    (!ours.is_empty() || lost_fence.is_some()).then(|| patch(node_path(name(node)), MERGE, body))
}

/// Removes our taints from all Nodes. The stewards must have ended, as they may set one until then. Returns the Nodes
/// that stay out of service.
pub(super) async fn remove_taints(api: &ClusterApi) -> anyhow::Result<Vec<String>> {
    let nodes: Vec<Value> = api.list(PATH).await?;
    for node in nodes.iter().filter(|node| untaint(node).is_some()) {
        remove_taint(api, name(node)).await?;
        let kept = fenced_boot(node).map_or("", |_| " dead, and kept out-of-service");
        print(&format!("{}: removed the taint{kept}\n", name(node)))?;
    }
    Ok(fenced(&nodes))
}

/// Names of the Nodes that are fenced in their present boot.
pub(super) fn fenced(nodes: &[Value]) -> Vec<String> {
    let fenced = nodes.iter().filter(|node| fenced_boot(node).is_some());
    fenced.map(|node| name(node).to_owned()).collect()
}

async fn remove_taint(api: &ClusterApi, name: &str) -> anyhow::Result<()> {
    for _ in 0..TRIES {
        let node: Option<Value> = api.get(&node_path(name)).await?;
        let Some(request) = node.as_ref().and_then(untaint) else {
            return Ok(());
        };
        match api.send::<Value>(&request).await {
            // Somebody else has changed the Node since the read.
            Err(error) if has_code(&error, 409) => {}
            done => return done.map(drop),
        }
    }
    bail!("Node {name}: others change it all the time, so our taint stays; run this command again")
}

/// The request that removes our annotations. None: the Node has none.
fn remove_annotations(node: &Value, removes_opt_out: bool) -> Option<Http> {
    let annotations = node.pointer("/metadata/annotations")?.as_object()?;
    let ours = annotations
        .keys()
        .filter(|key| key.starts_with(names::PREFIX) && (removes_opt_out || *key != names::REMEDIATION));
    let removed: Map<String, Value> = ours.map(|key| (key.clone(), Value::Null)).collect();
    let is_needed = !removed.is_empty();
    is_needed.then(|| {
        patch(
            node_path(name(node)),
            MERGE,
            json!({"metadata": {"annotations": removed}}),
        )
    })
}

/// The request that removes our conditions. None: the Node has none.
fn remove_conditions(node: &Value) -> Option<Http> {
    let ours = items(node, "/status/conditions")
        .filter_map(|condition| condition.get("type")?.as_str())
        .filter(|name| name.starts_with(names::PREFIX) || is_written_by_agent(node, name));
    let removed: Vec<Value> = ours
        .map(|name| json!({"type": name, "$patch": "delete"}))
        .collect();
    let path = format!("{}/status", node_path(name(node)));
    (!removed.is_empty()).then(|| patch(path, STRATEGIC, json!({"status": {"conditions": removed}})))
}

/// With `--conditions shared`, the names have no prefix.
fn is_written_by_agent(node: &Value, condition: &str) -> bool {
    let key = format!("k:{}", json!({"type": condition}));
    items(node, "/metadata/managedFields").any(|entry| {
        let conditions = entry.pointer("/fieldsV1/f:status/f:conditions");
        entry["manager"] == names::AGENT && conditions.is_some_and(|all| all.get(&key).is_some())
    })
}

/// Removes our annotations and conditions from all Nodes.
pub(super) async fn remove_records(api: &ClusterApi, removes_opt_outs: bool) -> anyhow::Result<()> {
    let nodes: Vec<Value> = api.list(PATH).await?;
    let requests = |node: &Value| {
        [
            remove_annotations(node, removes_opt_outs),
            remove_conditions(node),
        ]
    };
    let requests: Vec<Http> = nodes.iter().flat_map(requests).flatten().collect();
    for some in requests.chunks(PARALLEL) {
        try_join_all(some.iter().map(|request| api.send::<Value>(request))).await?;
    }
    if !requests.is_empty() {
        print(&format!(
            "removed the annotations and conditions of {} Nodes\n",
            nodes.len()
        ))?;
    }
    Ok(())
}

#[cfg(test)]
#[expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "a test may panic")]
mod tests {
    use super::*;

    fn node() -> Value {
        let shared = json!({"type": "KernelReady"}).to_string();
        json!({
            "metadata": {
                "name": "n1", "resourceVersion": "7",
                "annotations": {"a": "b", names::ALIVE: "x 1", names::DRILL: "1 5", names::REMEDIATION: "off"},
                "managedFields": [{
                    "manager": names::AGENT,
                    "fieldsV1": {"f:status": {"f:conditions": {format!("k:{shared}"): {}}}},
                }],
            },
            "spec": {"taints": [{"key": "a"}, {"key": names::DEAD_TAINT}, {"key": names::OLD_DEGRADED_TAINT}]},
            "status": {"conditions": [
                {"type": "Ready", "status": "True"}, {"type": "KernelReady"}, {"type": "StorageReady"},
                {"type": names::REACHABLE},
            ]},
        })
    }

    #[test]
    fn only_our_parts_of_a_node_are_removed() {
        let node = node();
        let taints = untaint(&node).unwrap();
        assert_eq!(
            taints.body,
            json!({"metadata": {"resourceVersion": "7"}, "spec": {"taints": [{"key": "a"}]}})
        );
        let annotations = |removes_opt_out| remove_annotations(&node, removes_opt_out).unwrap().body;
        let mut removed = json!({names::ALIVE: null, names::DRILL: null});
        assert_eq!(annotations(false), json!({"metadata": {"annotations": removed}}));
        removed[names::REMEDIATION] = Value::Null;
        assert_eq!(annotations(true), json!({"metadata": {"annotations": removed}}));
        let conditions = remove_conditions(&node).unwrap();
        assert_eq!(conditions.path, "/api/v1/nodes/n1/status");
        let removed = ["KernelReady", names::REACHABLE].map(|name| json!({"type": name, "$patch": "delete"}));
        assert_eq!(conditions.body, json!({"status": {"conditions": removed}}));
    }

    #[test]
    fn fenced_host_stays_out_of_service_until_it_has_rebooted() {
        let boot = BootId::of("first");
        let (steward, operator) = (
            json!(BootTaint::Steward(boot).taint()),
            json!(BootTaint::Operator(boot).taint()),
        );
        let foreign = json!({"key": names::OUT_OF_SERVICE, "value": "nodeshutdown", "effect": "NoSchedule"});
        let fence = json!({names::FENCED: format!("{boot}/off")});
        for (present, annotations, taint, left) in [
            ("first", &fence, &steward, vec![&steward]),
            ("first", &json!({}), &operator, vec![&operator]),
            ("first", &fence, &foreign, vec![&foreign]),
            (
                "first",
                &fence,
                &json!({"key": names::DEGRADED_TAINT}),
                vec![&steward],
            ),
            ("second", &fence, &steward, vec![]),
            ("second", &json!({}), &operator, vec![]),
            ("second", &fence, &foreign, vec![&foreign]),
        ] {
            let node = json!({
                "metadata": {"name": "n1", "resourceVersion": "7", "annotations": annotations},
                "spec": {"taints": [{"key": names::DEAD_TAINT}, taint]},
                "status": {"nodeInfo": {"bootID": present}},
            });
            assert_eq!(
                untaint(&node).unwrap().body["spec"]["taints"],
                json!(left),
                "{node}"
            );
            assert_eq!(fenced(&[node]).len(), usize::from(present == "first"));
        }
    }

    #[test]
    fn fenced_host_stays_out_of_service_while_its_node_shows_no_boot() {
        let boot = BootId::of("first");
        let fence = json!({names::FENCED: format!("{boot}/off")});
        for status in [json!({}), json!({"nodeInfo": {"bootID": ""}})] {
            for (annotations, taint) in [
                (&fence, BootTaint::Steward(boot)),
                (&json!({}), BootTaint::Operator(boot)),
            ] {
                let node = json!({
                    "metadata": {"name": "n1", "resourceVersion": "7", "annotations": annotations},
                    "spec": {"taints": [{"key": names::DEAD_TAINT}, taint.taint()]},
                    "status": status,
                });
                let left = &untaint(&node).unwrap().body["spec"]["taints"];
                assert_eq!(*left, json!([taint.taint()]), "{node}");
                assert_eq!(fenced(&[node]), ["n1"]);
            }
        }
    }

    #[test]
    fn clean_node_gets_no_request() {
        let node = json!({
            "metadata": {"name": "n1", "resourceVersion": "7", "annotations": {"a": "b", names::REMEDIATION: "off"}},
            "spec": {"taints": [{"key": "a"}]},
            "status": {"conditions": [{"type": "Ready"}]},
        });
        assert_eq!(untaint(&node), None);
        assert_eq!(remove_annotations(&node, false), None);
        assert_eq!(remove_conditions(&node), None);
        assert!(opted_out(&node) && !is_ready(&node));
    }
}
