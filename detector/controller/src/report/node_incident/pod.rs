//! The workload and the phase of a pod, as the incident report sees them.

use detector_core::names;
use detector_k8s::objects::{Owner, Pod, WorkloadKind};

/// The label by which a Deployment tells the pods of its ReplicaSets apart. Argo Rollouts put a prefix before it.
const TEMPLATE_HASH: &str = "pod-template-hash";

/// The label with the name of a pod that a replacement has too. StatefulSets set it, and some operators.
const POD_NAME: &str = "statefulset.kubernetes.io/pod-name";

/// The controller of a pod. Each pod of a StatefulSet is a workload of its own, because its replacement has its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct WorkloadRef {
    /// Its `namespace/name`.
    pub(super) name: String,
    /// Namespace of its pods.
    pub(super) namespace: String,
    /// The controller, also after a handover.
    pub(super) owner: Owner,
    /// Name of its Deployment.
    pub(super) deployment: Option<String>,
    /// Key and value of a label that all its pods have.
    pub(super) label: (String, String),
}

impl WorkloadRef {
    /// None: the pod gets no replacement on another node, or has no label by which a watch could find one.
    pub(super) fn of(pod: &Pod) -> Option<Self> {
        let owner = pod.own_controller()?;
        let name = owner.name.as_str();
        let is_valid = |text: &str, extra: &str| {
            text.chars()
                .all(|c| c.is_ascii_alphanumeric() || extra.contains(c))
        };
        let mut labels = pod.labels.iter().filter(|(key, value)| {
            !key.starts_with(names::PREFIX)
                && !value.is_empty()
                && is_valid(key, "-_./")
                && is_valid(value, "-_.")
        });
        let hash = labels.clone().find(|(key, _)| key.ends_with(TEMPLATE_HASH));
        let own_name = labels.clone().find(|(key, _)| *key == POD_NAME);
        // Other labels of an operator may change with the role of the pod.
        let owner_name = labels.clone().find(|(_, value)| *value == name);
        let (key, value) = match owner.kind() {
            kind if kind.is_per_node() => return None,
            WorkloadKind::ReplicaSet | WorkloadKind::ReplicationController => hash,
            _ => own_name.or(owner_name),
        }
        .or_else(|| labels.next())?;
        // A Deployment names its ReplicaSets after itself and the hash.
        let deployment = name.strip_suffix(value).and_then(|start| start.strip_suffix('-'));
        Some(WorkloadRef {
            name: format!(
                "{}/{}",
                pod.id.namespace,
                if key == POD_NAME { value } else { name }
            ),
            namespace: pod.id.namespace.clone(),
            owner: owner.clone(),
            deployment: deployment.filter(|_| key == TEMPLATE_HASH).map(str::to_owned),
            label: (key.clone(), value.clone()),
        })
    }
}

/// How far a pod has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum PodPhase {
    /// It has no node. The text is the scheduler's, if it has tried.
    Pending(Option<String>),
    /// It has a node. The text says why a container fails.
    Starting(Option<String>),
    /// It is Ready since this time, in ms since the epoch and rounded down to seconds.
    Ready(u64),
    /// Its owner does not count it: it is handed over, terminating or finished.
    Leaving,
}

impl PodPhase {
    pub(super) fn of(pod: &Pod) -> Self {
        if pod.handover.is_some() || pod.terminating || pod.finished {
            Self::Leaving
        } else if pod.ready {
            Self::Ready(pod.ready_ms.unwrap_or(u64::MAX))
        } else if pod.node.is_empty() {
            Self::Pending(pod.obstacle.clone())
        } else {
            Self::Starting(pod.obstacle.clone())
        }
    }
}

#[cfg(test)]
#[expect(clippy::indexing_slicing, reason = "a test may panic")]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use detector_k8s::view::PodView;

    fn pod(object: &Value) -> Pod {
        serde_json::from_str::<PodView>(&object.to_string())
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
            namespace: "shop".to_owned(),
            owner: serde_json::from_value(handover["owner"].clone()).unwrap(),
            deployment: Some("web".to_owned()),
            label: ("pod-template-hash".to_owned(), "5d".to_owned()),
        };
        assert_eq!(
            (WorkloadRef::of(&pod), pod.created_ms, PodPhase::of(&pod)),
            (Some(workload), 7_000, PodPhase::Leaving)
        );
    }

    #[test]
    fn other_owners_are_found_by_a_label_that_is_safe_in_a_path() {
        let label = |kind: &str, labels: Value| {
            let version = if kind == "ReplicationController" {
                "v1"
            } else {
                "apps/v1"
            };
            let owners = json!([{"apiVersion": version, "kind": kind, "name": "a", "controller": true}]);
            let workload = WorkloadRef::of(&pod(
                &json!({"metadata": {"labels": labels, "ownerReferences": owners}}),
            ));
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
            let workload = WorkloadRef::of(&pod(&json!({"metadata": meta}))).unwrap();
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
        let phase = |node: &str, status: Value| {
            PodPhase::of(&pod(&json!({"spec": {"nodeName": node}, "status": status})))
        };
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
