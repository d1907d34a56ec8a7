//! A death in a full cluster, where a replacement would take the place of a batch pod.

use anyhow::{Context, Result, ensure};
use detector_lab::failover::await_alive;
use detector_lab::failover::production::{ControlPlane, Scenario, VICTIM};
use detector_lab::lab::Lab;
use detector_lab::wait::until;
use detector_lab::workload::{apart, create, while_cordoned};
use serde_json::json;

use crate::{LIMIT, is_lost, up};

const BATCH_CLASS: &str =
    "{apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, metadata: {name: batch}, value: -10}";

/// The number of pods of a workload that are Ready and stay, outside the victim.
fn running(lab: &Lab, name: &str) -> Result<usize> {
    let pods = lab.with_cluster(|cluster| cluster.pods("default"))?;
    let own = pods
        .iter()
        .filter(|pod| pod.name.starts_with(name) && pod.ready && !pod.leaving);
    Ok(own.filter(|pod| pod.node.as_deref() != Some(VICTIM)).count())
}

/// No node has room for two large pods. The batch pod runs on `node-2`, and the other workloads on both other nodes.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn replacement_preempts_only_after_kubernetes_has_lost_the_node() -> Result<()> {
    let lab = up(Scenario::new(ControlPlane::Near))?;
    lab.apply(BATCH_CLASS)?;
    let cpus = lab.kubectl(&["get", "node", VICTIM, "-o", "jsonpath={.status.allocatable.cpu}"])?;
    let large = format!("{}m", cpus.trim().parse::<u32>().context(cpus)? * 510);
    let deploy = |name: &str, replicas: u32, cpu: &str, spec| {
        create(&lab, "Deployment", name, 0, spec)?;
        lab.kubectl(&[
            "set",
            "resources",
            "deployment",
            name,
            &format!("--requests=cpu={cpu}"),
        ])?;
        lab.kubectl(&["scale", "deployment", name, &format!("--replicas={replicas}")])?;
        lab.kubectl(&["rollout", "status", "deployment", name, "--timeout=60s"])
    };
    while_cordoned(&lab, &["node-2"], || {
        deploy("large", 2, &large, json!({}))?;
        deploy("small", 2, "10m", apart("small", "kubernetes.io/hostname"))
    })?;
    deploy("batch", 1, &large, json!({"priorityClassName": "batch"}))?;
    await_alive(&lab, LIMIT)?;
    lab.cut(VICTIM)?;
    until("the small pod is replaced", LIMIT, || {
        Ok(running(&lab, "small")? == 2)
    })?;
    ensure!(
        !is_lost(&lab, VICTIM)?,
        "a pod with room has waited for Kubernetes"
    );
    until("the batch pod is preempted", 2 * LIMIT, || {
        Ok(running(&lab, "batch")? == 0)
    })?;
    ensure!(
        is_lost(&lab, VICTIM)?,
        "the batch pod was preempted before Kubernetes lost the node"
    );
    until("the large pod is replaced", LIMIT, || {
        Ok(running(&lab, "large")? == 2)
    })?;
    lab.down()
}
