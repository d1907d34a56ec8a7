//! The fields of a pod that show whose replacement it is, and how far it has come.

use serde::Deserialize;

use detector_controller::node_incident::{PodPhase, WatchedPod, WorkloadRef};
use detector_core::names;
use detector_k8s::objects::Handover;
use detector_k8s::view::{Meta, Object, milliseconds};

/// The label by which a Deployment tells the pods of its ReplicaSets apart. Argo Rollouts put a prefix before it.
const TEMPLATE_HASH: &str = "pod-template-hash";

/// The label with the name of a pod that a replacement has too. StatefulSets set it, and some operators.
const POD_NAME: &str = "statefulset.kubernetes.io/pod-name";

/// Reasons for which each new container waits.
const NORMAL_WAITS: [&str; 2] = ["ContainerCreating", "PodInitializing"];

/// `v1/Pod`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct WatchedPodView {
    metadata: PodMeta,
    spec: PodSpec,
    status: PodStatus,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PodMeta {
    creation_timestamp: Option<String>,
    owner_references: Vec<OwnerReference>,
    #[serde(flatten)]
    common: Meta,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct OwnerReference {
    kind: String,
    name: String,
    controller: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PodSpec {
    node_name: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PodStatus {
    phase: String,
    conditions: Vec<Condition>,
    init_container_statuses: Vec<ContainerStatus>,
    container_statuses: Vec<ContainerStatus>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Condition {
    r#type: String,
    status: String,
    message: Option<String>,
    last_transition_time: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ContainerStatus {
    name: String,
    state: ContainerState,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ContainerState {
    waiting: Option<Waiting>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Waiting {
    reason: String,
}

impl Object for WatchedPodView {
    fn meta(&self) -> &Meta {
        &self.metadata.common
    }
}

impl WatchedPodView {
    /// The pod for the reporter.
    pub(super) fn pod(&self) -> WatchedPod {
        let meta = self.meta();
        let handover = meta.annotations.get(names::HANDED_OVER);
        let handover = handover.and_then(|text| serde_json::from_str::<Handover>(text).ok());
        let controller = self
            .metadata
            .owner_references
            .iter()
            .find(|owner| owner.controller);
        let owner = match &handover {
            Some(handover) => Some((&handover.owner.kind, &handover.owner.name)),
            None => controller.map(|owner| (&owner.kind, &owner.name)),
        };
        let is_leaving = handover.is_some()
            || meta.deletion_timestamp.is_some()
            || matches!(self.status.phase.as_str(), "Succeeded" | "Failed");
        WatchedPod {
            name: format!("{}/{}", meta.namespace, meta.name),
            uid: meta.uid.clone(),
            node: self.spec.node_name.clone(),
            workload: owner.and_then(|(kind, name)| self.workload(kind, name)),
            created_ms: self
                .metadata
                .creation_timestamp
                .as_deref()
                .and_then(milliseconds)
                .unwrap_or_default(),
            phase: if is_leaving {
                PodPhase::Leaving
            } else {
                self.phase()
            },
        }
    }

    fn workload(&self, kind: &str, name: &str) -> Option<WorkloadRef> {
        let meta = self.meta();
        let is_valid = |text: &str, extra: &str| {
            text.chars()
                .all(|c| c.is_ascii_alphanumeric() || extra.contains(c))
        };
        let mut labels = meta.labels.iter().filter(|(key, value)| {
            !key.starts_with(names::PREFIX)
                && !value.is_empty()
                && is_valid(key, "-_./")
                && is_valid(value, "-_.")
        });
        let hash = labels.clone().find(|(key, _)| key.ends_with(TEMPLATE_HASH));
        let own_name = labels.clone().find(|(key, _)| *key == POD_NAME);
        // Other labels of an operator may change with the role of the pod.
        let owner_name = labels.clone().find(|(_, value)| *value == name);
        let (key, value) = match kind {
            "DaemonSet" | "Node" => return None,
            "ReplicaSet" | "ReplicationController" => hash,
            _ => own_name.or(owner_name),
        }
        .or_else(|| labels.next())?;
        // A Deployment names its ReplicaSets after itself and the hash.
        let deployment = name.strip_suffix(value).and_then(|start| start.strip_suffix('-'));
        Some(WorkloadRef {
            name: format!(
                "{}/{}",
                meta.namespace,
                if key == POD_NAME { value } else { name }
            ),
            is_replica_set: kind == "ReplicaSet",
            deployment: deployment.filter(|_| key == TEMPLATE_HASH).map(str::to_owned),
            label: (key.clone(), value.clone()),
        })
    }

    fn phase(&self) -> PodPhase {
        let status = &self.status;
        let condition = |name: &str, value: &str| {
            let mut conditions = status.conditions.iter();
            conditions.find(|condition| condition.r#type == name && condition.status == value)
        };
        if let Some(ready) = condition("Ready", "True") {
            let since_ms = ready.last_transition_time.as_deref().and_then(milliseconds);
            return PodPhase::Ready(since_ms.unwrap_or(u64::MAX));
        }
        if self.spec.node_name.is_empty() {
            return PodPhase::Pending(
                condition("PodScheduled", "False").and_then(|refusal| refusal.message.clone()),
            );
        }
        let mut containers = status
            .init_container_statuses
            .iter()
            .chain(&status.container_statuses);
        PodPhase::Starting(containers.find_map(|container| {
            let reason = container.state.waiting.as_ref()?.reason.as_str();
            (!NORMAL_WAITS.contains(&reason)).then(|| format!("container {}: {reason}", container.name))
        }))
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(object: &Value) -> WatchedPod {
        serde_json::from_str::<WatchedPodView>(&object.to_string())
            .unwrap()
            .pod()
    }

    #[test]
    fn handed_over_pod_still_names_its_replica_set() {
        let handover = json!({"boot": "0000000000000001", "incident": "0000000000000002",
            "owner": {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web-5d", "uid": "u"}});
        let pod = pod(&json!({"metadata": {
            "namespace": "shop", "name": "web-5d-a", "creationTimestamp": "1970-01-01T00:00:07Z",
            "labels": {"app": "web", "pod-template-hash": "5d"},
            "annotations": {names::HANDED_OVER: handover.to_string()},
            "ownerReferences": [{"kind": "Deployment", "name": "web", "controller": true}],
        }}));
        let workload = WorkloadRef {
            name: "shop/web-5d".to_owned(),
            is_replica_set: true,
            deployment: Some("web".to_owned()),
            label: ("pod-template-hash".to_owned(), "5d".to_owned()),
        };
        assert_eq!(
            (pod.workload, pod.created_ms, pod.phase),
            (Some(workload), 7_000, PodPhase::Leaving)
        );
    }

    #[test]
    fn other_owners_are_found_by_a_label_that_is_safe_in_a_path() {
        let label = |kind: &str, labels: Value| {
            let owners = json!([{"kind": kind, "name": "a", "controller": true}]);
            let workload = pod(&json!({"metadata": {"labels": labels, "ownerReferences": owners}})).workload;
            workload.map(|workload| (workload.label.0, workload.deployment))
        };
        let rollout = json!({"app": "a", "rollouts-pod-template-hash": "5d"});
        assert_eq!(
            label("ReplicaSet", rollout),
            Some(("rollouts-pod-template-hash".to_owned(), None))
        );
        let strange = json!({"a": "x&watch=1", "b": "", "tier": "web"});
        assert_eq!(
            label("ReplicationController", strange),
            Some(("tier".to_owned(), None))
        );
        assert_eq!(label("DaemonSet", json!({"app": "a"})), None);
    }

    #[test]
    fn pods_that_may_be_forced_are_found_by_a_label_that_their_replacement_has() {
        let workload = |kind: &str, labels: Value| {
            let owners = json!([{"kind": kind, "name": "db", "controller": true}]);
            let meta = json!({"namespace": "shop", "labels": labels, "ownerReferences": owners});
            let workload = pod(&json!({"metadata": meta})).workload.unwrap();
            format!("{} {}", workload.name, workload.label.0)
        };
        assert_eq!(
            workload("StatefulSet", json!({"app": "db", POD_NAME: "db-0"})),
            format!("shop/db-0 {POD_NAME}")
        );
        assert_eq!(
            workload("Cluster", json!({"a-role": "primary", "cnpg.io/cluster": "db"})),
            "shop/db cnpg.io/cluster"
        );
    }

    #[test]
    fn phase_has_the_message_of_the_scheduler_or_the_kubelet() {
        let phase =
            |node: &str, status: Value| pod(&json!({"spec": {"nodeName": node}, "status": status})).phase;
        let waiting = |reason: &str| json!({"containerStatuses": [{"name": "c", "state": {"waiting": {"reason": reason}}}]});
        let refused =
            json!({"conditions": [{"type": "PodScheduled", "status": "False", "message": "0/4 nodes"}]});
        let ready = json!({"conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": "1970-01-01T00:00:09Z"}]});
        assert_eq!(phase("", json!({})), PodPhase::Pending(None));
        assert_eq!(
            phase("", refused),
            PodPhase::Pending(Some("0/4 nodes".to_owned()))
        );
        assert_eq!(phase("n", waiting("ContainerCreating")), PodPhase::Starting(None));
        assert_eq!(
            phase("n", waiting("ErrImagePull")),
            PodPhase::Starting(Some("container c: ErrImagePull".to_owned()))
        );
        assert_eq!(phase("n", ready), PodPhase::Ready(9_000));
        assert_eq!(phase("n", json!({"phase": "Failed"})), PodPhase::Leaving);
    }
}
