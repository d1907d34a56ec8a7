//! Objects for the tests of the policies.

use anyhow::{Context, Result, bail};
use detector_core::identity::{BootId, IncidentId};
use detector_k8s::call::{Call, build_request};
use detector_k8s::change::PodChange;
use detector_k8s::objects::{Handover, Owner, PodRef};
use detector_lab::api::Cluster;
use serde_json::{Value, json};

use super::account::{JSON, STRATEGIC};

/// Nodes and pods without a kubelet, and slices without a Service.
pub(super) const OBJECTS: &str = r#"
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: too-wide}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cluster-admin}
subjects:
- {kind: ServiceAccount, name: agent, namespace: node-failure-detector}
- {kind: ServiceAccount, name: steward, namespace: node-failure-detector}
---
{apiVersion: v1, kind: Node, metadata: {name: own, annotations: {theirs: a}}, spec: {taints: [{key: theirs, effect: NoSchedule}]}}
---
{apiVersion: v1, kind: Node, metadata: {name: other}}
---
apiVersion: v1
kind: Node
metadata: {name: plane, labels: {node-role.kubernetes.io/control-plane: ""}}
spec: {taints: [{key: theirs, effect: NoSchedule}]}
---
apiVersion: v1
kind: Node
metadata: {name: tainted-plane, labels: {node-role.kubernetes.io/control-plane: ""}}
spec: {taints: [{key: node-failure-detector.io/dead, effect: NoSchedule}, {key: theirs, effect: NoSchedule}]}
---
# A Node of a small cluster. The taints show states. The node controller may remove the first, but the second stays.
apiVersion: v1
kind: Node
metadata: {name: busy-plane, labels: {node-role.kubernetes.io/control-plane: ""}}
spec: {taints: [{key: node.kubernetes.io/unreachable, effect: NoExecute}, {key: node.cloudprovider.kubernetes.io/uninitialized, effect: NoSchedule}]}
---
apiVersion: apps/v1
kind: ReplicaSet
metadata: {name: set}
spec:
  replicas: 2
  selector: {matchLabels: {app: set}}
  template:
    metadata: {labels: {app: set}}
    # The pod needs a node. Otherwise the API server itself forces its deletion.
    spec: {nodeName: other, containers: [{name: c, image: none}]}
---
apiVersion: apps/v1
kind: ReplicaSet
metadata: {name: mirror}
spec:
  replicas: 1
  selector: {matchLabels: {app: mirror}}
  template:
    metadata: {labels: {app: mirror}, annotations: {kubernetes.io/config.mirror: a}}
    spec: {nodeName: other, containers: [{name: c, image: none}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: moved}
spec:
  replicas: 1
  selector: {matchLabels: {app: moved}}
  template:
    metadata: {labels: {app: moved}}
    spec: {nodeName: other, containers: [{name: c, image: none}]}
---
{apiVersion: v1, kind: Pod, metadata: {name: bare}, spec: {nodeSelector: {no: such-node}, containers: [{name: c, image: none}]}}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: ours, labels: {kubernetes.io/service-name: none, endpointslice.kubernetes.io/managed-by: endpointslice-controller.k8s.io}}
addressType: IPv4
ports: [{port: 80}]
endpoints:
- {addresses: [10.1.1.1], nodeName: own, zone: z, hostname: a, hints: {forZones: [{name: z}]}, conditions: {ready: true, serving: true}, targetRef: {kind: Pod, name: a, uid: u1}}
- {addresses: [10.1.1.2], nodeName: own, conditions: {ready: false, serving: true, terminating: true}}
- {addresses: [10.1.1.3], nodeName: own, conditions: {ready: false, serving: false}}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: theirs, labels: {kubernetes.io/service-name: none, endpointslice.kubernetes.io/managed-by: somebody.else}}
addressType: IPv4
endpoints: [{addresses: [10.1.1.1], conditions: {ready: true}}]
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: node-failure-detector-ledger, namespace: node-failure-detector}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: node-failure-detector-status, namespace: node-failure-detector}}
"#;

pub(super) const PODS: &str = "/api/v1/namespaces/default/pods";

/// Pods for the tests of the policies.
pub(super) struct Pods {
    /// A pod of a ReplicaSet, with our marks.
    pub(super) marked: Value,
    /// A pod of a ReplicaSet, without marks.
    pub(super) plain: Value,
    /// A pod without a controller, with our marks.
    pub(super) bare: Value,
    /// A marked pod of a ReplicaSet that is also a mirror pod. A kubelet creates mirror pods for the pods in
    /// its own files.
    pub(super) mirror: Value,
    /// A pod that was handed over from its ReplicaSet to its Deployment.
    pub(super) moved: Value,
}

impl Pods {
    /// Waits for the pods of the ReplicaSets, and marks pods as the administrator.
    pub(super) fn prepare(admin: &Cluster) -> Result<Self> {
        let Ok([marked, plain]) = <[Value; 2]>::try_from(pods_of(admin, "set", 2)?) else {
            bail!("not two pods")
        };
        let Ok([mirror]) = <[Value; 1]>::try_from(pods_of(admin, "mirror", 1)?) else {
            bail!("not one pod")
        };
        let bare = admin.request("GET", &path("bare"), JSON, &Value::Null)?;
        for pod in [&marked, &bare, &mirror] {
            let status = format!("{}/status", path(text(pod, "/metadata/name")?));
            admin.request("PATCH", &status, STRATEGIC, &mark())?;
        }
        Ok(Self {
            marked,
            plain,
            bare,
            mirror,
            moved: Self::hand_over(admin)?,
        })
    }

    /// Hands a pod over as the administrator, with the request of a steward.
    fn hand_over(admin: &Cluster) -> Result<Value> {
        let Ok([pod]) = <[Value; 1]>::try_from(pods_of(admin, "moved", 1)?) else {
            bail!("not one pod")
        };
        let path = path(text(&pod, "/metadata/name")?);
        let pod = admin.request("PATCH", &format!("{path}/status"), STRATEGIC, &mark())?;
        let deployment = "/apis/apps/v1/namespaces/default/deployments/moved";
        let deployment = admin.request("GET", deployment, JSON, &Value::Null)?;
        let deployment = Owner {
            api_version: "apps/v1".to_owned(),
            kind: "Deployment".to_owned(),
            name: "moved".to_owned(),
            uid: text(&deployment, "/metadata/uid")?.to_owned(),
        };
        admin.request("PATCH", &path, STRATEGIC, &handover(&pod, deployment)?)
    }
}

fn pods_of(admin: &Cluster, app: &str, count: usize) -> Result<Vec<Value>> {
    for _ in 0..100 {
        let list = admin.request(
            "GET",
            &format!("{PODS}?labelSelector=app%3D{app}"),
            JSON,
            &Value::Null,
        )?;
        let found = list
            .pointer("/items")
            .and_then(Value::as_array)
            .cloned()
            .unwrap_or_default();
        if found.len() == count {
            return Ok(found);
        }
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
    bail!("the ReplicaSet {app} made no {count} pods within 10 s")
}

/// The controller of a pod.
pub(super) fn controller(pod: &Value) -> Result<Owner> {
    let owner = pod.pointer("/metadata/ownerReferences/0").context("no owner")?;
    Ok(serde_json::from_value(owner.clone())?)
}

/// The body of a request of a steward that changes this pod.
pub(super) fn change(pod: &Value, change: PodChange) -> Result<Value> {
    let call = Call::ChangePod {
        pod: PodRef {
            namespace: "default".to_owned(),
            name: text(pod, "/metadata/name")?.to_owned(),
            uid: text(pod, "/metadata/uid")?.to_owned(),
        },
        resource_version: text(pod, "/metadata/resourceVersion")?.to_owned(),
        change,
    };
    Ok(build_request(&call, "").body)
}

/// The body of the request that hands a pod over to this Deployment.
pub(super) fn handover(pod: &Value, deployment: Owner) -> Result<Value> {
    let handover = Handover {
        owner: controller(pod)?,
        boot: BootId(1),
        incident: IncidentId(1),
        flaps: false,
    };
    change(pod, PodChange::HandOver { deployment, handover })
}

pub(super) fn path(pod: &str) -> String {
    format!("{PODS}/{pod}")
}

/// Our marks on a pod, as stewards of 0.1.0 send them. They need a time. The disruption controller treats a
/// DisruptionTarget without a time as outdated, and clears it at once.
pub(super) fn mark() -> Value {
    let now = jiff::Timestamp::now();
    let message = "a quorum of observers found the node of this pod dead";
    json!({"status": {"conditions": [
        {"type": "Ready", "status": "False", "reason": "NodeFailureDetected", "message": message, "lastTransitionTime": now},
        {"type": "DisruptionTarget", "status": "True", "reason": "NodeFailureDetected", "message": message, "lastTransitionTime": now},
    ]}})
}

pub(super) fn text<'a>(value: &'a Value, pointer: &str) -> Result<&'a str> {
    value
        .pointer(pointer)
        .and_then(Value::as_str)
        .with_context(|| format!("no {pointer} in {value}"))
}
