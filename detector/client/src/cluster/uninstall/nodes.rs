//! Removes our taints, label, annotations and conditions from Nodes.

use std::collections::BTreeSet;

use anyhow::bail;
use futures::future::try_join_all;
use serde_json::{Map, Value, json};

use crate::read::api::{ClusterApi, has_code};
use crate::terminal::print;
use detector_core::identity::BootId;
use detector_core::names;
use detector_k8s::http::{Http, MERGE, STRATEGIC, node_path, patch};
use detector_k8s::objects::Taint;
use detector_k8s::objects::fence::BootTaint;
use detector_k8s::scope::Scope;
use detector_k8s::view::{ManagedNodeView, NodeView};

/// Path of all Nodes.
pub(super) const PATH: &str = "/api/v1/nodes";

/// Number of requests at once.
const PARALLEL: usize = 16;

/// Number of tries for a Node that others change at the same time.
const TRIES: usize = 10;

pub(super) fn name(node: &NodeView) -> &str {
    &node.metadata.name
}

/// Names of the Nodes whose kubelet Kubernetes has lost.
pub(super) fn lost(nodes: &[NodeView]) -> BTreeSet<String> {
    let lost = nodes.iter().filter(|node| !node.is_ready());
    lost.map(|node| name(node).to_owned()).collect()
}

/// Whether an operator has set our annotation for the remediation.
pub(super) fn opted_out(node: &NodeView) -> bool {
    node.metadata.annotations.contains_key(names::REMEDIATION)
}

/// Whether an agent has run on its host.
pub(super) fn has_key(node: &NodeView) -> bool {
    node.metadata.annotations.contains_key(names::PUBLIC_KEY)
}

/// The boot that a steward or an operator has fenced, unless the Node shows a later one. Old mounts may still be on the
/// host, so it must get no pods.
fn fenced_boot(view: &NodeView) -> Option<BootId> {
    let node = view.node(&Scope::default());
    let mut taints = node.taints.iter().filter_map(BootTaint::of);
    let taint = taints.find(|taint| taint.holds_in(node.boot));
    let fence = node.present_fence();
    fence.map(|fence| fence.boot).or(taint.map(BootTaint::boot))
}

/// The request that removes our taints and our label, but leaves a fenced host out of service. None: there is nothing to change.
fn untaint(node: &NodeView) -> Option<Http> {
    let fenced = fenced_boot(node);
    let is_removed = |taint: &Taint| taint.is_ours() || (fenced.is_none() && BootTaint::of(taint).is_some());
    let (ours, mut others): (Vec<_>, Vec<_>) = node.spec.taints.iter().cloned().partition(is_removed);
    let has_fence = others
        .iter()
        .any(|taint| taint.key == names::OUT_OF_SERVICE && taint.effect == names::NO_SCHEDULE);
    let lost_fence = fenced.filter(|_| !has_fence);
    others.extend(lost_fence.map(|boot| BootTaint::Steward(boot).taint()));
    // The patch replaces the whole list, so the API server must refuse it if the Node has changed.
    let version = &node.metadata.resource_version;
    let is_withdrawn = node.metadata.labels.contains_key(names::WITHDRAWN);
    let metadata = if is_withdrawn {
        json!({"resourceVersion": version, "labels": {names::WITHDRAWN: null}})
    } else {
        json!({"resourceVersion": version})
    };
    let body = json!({"metadata": metadata, "spec": {"taints": others}});
    (!ours.is_empty() || lost_fence.is_some() || is_withdrawn)
        .then(|| patch(node_path(name(node)), MERGE, body))
}

/// Removes our taints from all Nodes. The stewards must have ended, as they may set one until then. Returns the Nodes
/// that stay out of service.
pub(super) async fn remove_taints(api: &ClusterApi) -> anyhow::Result<Vec<String>> {
    let nodes: Vec<NodeView> = api.list(PATH).await?;
    for node in nodes.iter().filter(|node| untaint(node).is_some()) {
        remove_taint(api, name(node)).await?;
        let kept = fenced_boot(node).map_or("", |_| " dead, and kept out-of-service");
        print(&format!("{}: removed the taint{kept}\n", name(node)))?;
    }
    Ok(fenced(&nodes))
}

/// Names of the Nodes that are fenced in their present boot.
pub(super) fn fenced(nodes: &[NodeView]) -> Vec<String> {
    let fenced = nodes.iter().filter(|node| fenced_boot(node).is_some());
    fenced.map(|node| name(node).to_owned()).collect()
}

async fn remove_taint(api: &ClusterApi, name: &str) -> anyhow::Result<()> {
    for _ in 0..TRIES {
        let node: Option<NodeView> = api.get(&node_path(name)).await?;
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
fn remove_annotations(node: &NodeView, removes_opt_out: bool) -> Option<Http> {
    let keys = node.metadata.annotations.keys();
    let ours =
        keys.filter(|key| key.starts_with(names::PREFIX) && (removes_opt_out || *key != names::REMEDIATION));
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
fn remove_conditions(node: &ManagedNodeView) -> Option<Http> {
    // With `--conditions shared`, the names have no prefix.
    let is_of_agent = |name: &str| node.managers_of(name).any(|manager| manager == names::AGENT);
    let ours = (node.view.status.conditions.iter())
        .map(|condition| &condition.r#type)
        .filter(|name| name.starts_with(names::PREFIX) || is_of_agent(name));
    let removed: Vec<Value> = ours
        .map(|name| json!({"type": name, "$patch": "delete"}))
        .collect();
    let path = format!("{}/status", node_path(name(&node.view)));
    (!removed.is_empty()).then(|| patch(path, STRATEGIC, json!({"status": {"conditions": removed}})))
}

/// Removes our annotations and conditions from all Nodes.
pub(super) async fn remove_records(api: &ClusterApi, removes_opt_outs: bool) -> anyhow::Result<()> {
    let nodes: Vec<ManagedNodeView> = api.list(PATH).await?;
    let requests = |node: &ManagedNodeView| {
        [
            remove_annotations(&node.view, removes_opt_outs),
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
#[expect(clippy::indexing_slicing, reason = "a test may panic")]
mod tests {
    use super::*;

    fn read(node: &Value) -> ManagedNodeView {
        node.clone().try_into().unwrap()
    }

    fn taint_of(key: &str) -> Value {
        json!({"key": key, "effect": "NoSchedule"})
    }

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
            "spec": {"taints": [taint_of("a"), taint_of(names::DEAD_TAINT), taint_of(names::OLD_DEGRADED_TAINT)]},
            "status": {"conditions": [
                {"type": "Ready", "status": "True"}, {"type": "KernelReady"}, {"type": "StorageReady"},
                {"type": names::REACHABLE},
            ]},
        })
    }

    #[test]
    fn only_our_parts_of_a_node_are_removed() {
        let node = read(&node());
        let taints = untaint(&node.view).unwrap();
        assert_eq!(
            taints.body,
            json!({"metadata": {"resourceVersion": "7"}, "spec": {"taints": [taint_of("a")]}})
        );
        let annotations = |removes_opt_out| remove_annotations(&node.view, removes_opt_out).unwrap().body;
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
            ("first", &fence, &taint_of(names::DEGRADED_TAINT), vec![&steward]),
            ("second", &fence, &steward, vec![]),
            ("second", &json!({}), &operator, vec![]),
            ("second", &fence, &foreign, vec![&foreign]),
        ] {
            let node = json!({
                "metadata": {"name": "n1", "resourceVersion": "7", "annotations": annotations},
                "spec": {"taints": [taint_of(names::DEAD_TAINT), taint]},
                "status": {"nodeInfo": {"bootID": present}},
            });
            assert_eq!(
                untaint(&read(&node).view).unwrap().body["spec"]["taints"],
                json!(left),
                "{node}"
            );
            assert_eq!(fenced(&[read(&node).view]).len(), usize::from(present == "first"));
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
                    "spec": {"taints": [taint_of(names::DEAD_TAINT), taint.taint()]},
                    "status": status,
                });
                let left = &untaint(&read(&node).view).unwrap().body["spec"]["taints"];
                assert_eq!(*left, json!([taint.taint()]), "{node}");
                assert_eq!(fenced(&[read(&node).view]), ["n1"]);
            }
        }
    }

    #[test]
    fn label_is_removed_even_without_our_taint() {
        let labels = json!({"a": "b", names::WITHDRAWN: "true"});
        let node = read(&json!({"metadata": {"name": "n1", "labels": labels}}));
        let body = untaint(&node.view).unwrap().body;
        assert_eq!(body["metadata"]["labels"], json!({names::WITHDRAWN: null}));
    }

    #[test]
    fn clean_node_gets_no_request() {
        let node = json!({
            "metadata": {"name": "n1", "resourceVersion": "7", "annotations": {"a": "b", names::REMEDIATION: "off"}},
            "spec": {"taints": [taint_of("a")]},
            "status": {"conditions": [{"type": "Ready"}]},
        });
        let node = read(&node);
        assert_eq!(untaint(&node.view), None);
        assert_eq!(remove_annotations(&node.view, false), None);
        assert_eq!(remove_conditions(&node), None);
        assert!(opted_out(&node.view) && !node.view.is_ready());
    }

    #[test]
    fn patches_have_only_fields_of_kubernetes() {
        use detector_test_support::shape::{shape, value_faults};

        let node = read(&node());
        let annotations = remove_annotations(&node.view, true);
        for request in [untaint(&node.view), annotations, remove_conditions(&node)] {
            let body = request.unwrap().body;
            let faults = value_faults(shape::<k8s_openapi::api::core::v1::Node>, "", &body);
            assert!(faults.is_empty(), "{faults:?}");
        }
    }
}
