//! A workload whose spec forbids a twin gets none from stewards, also after Kubernetes has lost its node.
#![expect(clippy::indexing_slicing, reason = "a missing field of an object is null")]

use anyhow::{Result, ensure};
use detector_lab::failover::await_alive;
use detector_lab::lab::Lab;
use detector_lab::options::Options;
use detector_lab::wait::until;
use detector_lab::workload::while_cordoned;
use serde_json::{Value, json};

use crate::plan::planned;
use crate::{LIMIT, agents_and_stewards, up};

const VICTIM: &str = "node-1";

/// Argo's controller does not run here, so the test creates the ReplicaSets of its Rollouts.
const ROLLOUTS: &str = r"
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: rollouts.argoproj.io}
spec:
  group: argoproj.io
  scope: Namespaced
  names: {kind: Rollout, plural: rollouts}
  versions:
  - {name: v1alpha1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
";

/// Each workload has one pod, and this action in the plan.
const WORKLOADS: [(&str, &str); 6] = [
    ("patient", "stay"),
    ("recreated", "stay"),
    ("ledger", "stay"),
    ("hurried", "move"),
    ("canary", "delete"),
    ("zonal", "delete"),
];

fn workload(kind: &str, name: &str, mut pod: Value) -> Value {
    pod["containers"] = json!([{"name": "nginx", "image": "lab.local/nginx:1", "imagePullPolicy": "Never"}]);
    let labels = json!({"app": name});
    json!({"apiVersion": "apps/v1", "kind": kind, "metadata": {"namespace": "default", "name": name},
        "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}})
}

/// Creates a Rollout, and returns its ReplicaSet.
pub(crate) fn rollout(lab: &Lab, name: &str, canary: &Value, pod: Value) -> Result<Value> {
    lab.apply(ROLLOUTS)?;
    lab.kubectl(&["wait", "--for=condition=Established", "crd/rollouts.argoproj.io"])?;
    let mut rollout = json!({"apiVersion": "argoproj.io/v1alpha1", "kind": "Rollout",
        "metadata": {"namespace": "default", "name": name}, "spec": {"strategy": {"canary": canary}}});
    lab.apply(&rollout.to_string())?;
    let uid = lab.kubectl(&[
        "get",
        "rollout.argoproj.io",
        name,
        "-o",
        "jsonpath={.metadata.uid}",
    ])?;
    let mut set = workload("ReplicaSet", name, pod);
    set["metadata"]["ownerReferences"] = json!([{"apiVersion": rollout["apiVersion"].take(), "kind": "Rollout",
        "name": name, "uid": uid.trim(), "controller": true}]);
    Ok(set)
}

fn create(lab: &Lab) -> Result<()> {
    let hour = json!({"tolerations": [{"key": "node.kubernetes.io/unreachable", "operator": "Exists",
        "effect": "NoExecute", "tolerationSeconds": 3600}]});
    let mut hurried = workload("Deployment", "hurried", hour.clone());
    hurried["metadata"]["annotations"] = json!({"node-failure-detector.io/move-early": "true"});
    let mut recreated = workload("Deployment", "recreated", json!({}));
    recreated["spec"]["strategy"] = json!({"type": "Recreate"});
    let zone = json!({"nodeSelector": {"topology.kubernetes.io/zone": "zone-1"}});
    let workloads = [
        workload("Deployment", "patient", hour),
        recreated,
        rollout(lab, "ledger", &json!({"maxSurge": "0%"}), json!({}))?,
        hurried,
        rollout(lab, "canary", &json!({}), json!({}))?,
        workload("ReplicaSet", "zonal", zone),
    ];
    workloads
        .iter()
        .try_for_each(|workload| lab.apply(&workload.to_string()))
}

/// The number of pods of each workload that are not terminating, on the victim and elsewhere.
fn pods(lab: &Lab) -> Result<[(usize, usize); 6]> {
    let pods = lab.with_cluster(|cluster| cluster.pods("default"))?;
    Ok(WORKLOADS.map(|(name, _)| {
        let own = pods
            .iter()
            .filter(|pod| pod.name.starts_with(name) && !pod.leaving);
        let (old, new): (Vec<_>, Vec<_>) = own.partition(|pod| pod.node.as_deref() == Some(VICTIM));
        (old.len(), new.len())
    }))
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn long_toleration_recreate_and_no_surge_get_no_twin() -> Result<()> {
    let lab = up(&Options::unique("specs").with_detector(agents_and_stewards("enforce")))?;
    while_cordoned(&lab, &["node-2", "node-3"], || {
        create(&lab)?;
        until("each workload has its pod", LIMIT, || {
            Ok(pods(&lab)? == [(1, 0); 6])
        })
    })?;
    lab.kubectl(&["wait", "--for=condition=Ready", "pods", "--all", "--timeout=60s"])?;
    await_alive(&lab, LIMIT)?;
    let planned = planned(&lab, VICTIM)?;
    lab.cut(VICTIM)?;
    // These two are the last deletes of the stewards: both wait until Kubernetes has lost the node.
    until("the old pods of hurried and zonal are deleted", 2 * LIMIT, || {
        Ok(matches!(pods(&lab)?, [.., (0, 1), _, (0, 1)]))
    })?;
    let found = pods(&lab)?;
    ensure!(
        found == [(1, 0), (1, 0), (1, 0), (0, 1), (0, 1), (0, 1)],
        "old and new pods of {WORKLOADS:?}: {found:?}"
    );
    for (name, wanted) in WORKLOADS {
        let mut rows = planned.iter();
        ensure!(
            rows.any(|(pod, action)| pod.starts_with(&format!("default/{name}-")) && action == wanted),
            "{name}: {planned:?}"
        );
    }
    lab.down()
}
