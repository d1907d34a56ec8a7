//! The option `evacuate` with real kubelets, controllers and admission policies, while a client sends requests.

use anyhow::{Result, ensure};
use detector_core::names::DEGRADED_TAINT;
use detector_lab::client::{Client, ErrorWindow};
use detector_lab::failover::await_alive;
use detector_lab::lab::Lab;
use detector_lab::moment::Moment;
use detector_lab::options::{EnvVar, Options};
use detector_lab::wait::until;
use detector_lab::workload::{NGINX_PODS, await_returned_pods, deploy_nginx, nginx_on, nginx_targets};

use crate::failover::{await_events, taints};
use crate::{LIMIT, agents_and_stewards, up};

/// A budget that allows an eviction only beside a replacement, and a StatefulSet with a pod on each of two nodes.
const WORKLOADS: &str = r"
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: nginx}
spec: {maxUnavailable: 0, selector: {matchLabels: {app: nginx}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  replicas: 2
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: db}}}
      containers: [{name: c, image: lab.local/nginx:1, imagePullPolicy: Never}]
";

/// The nodes of the pods with this prefix that are Ready and not terminating.
fn serving(lab: &Lab, prefix: &str) -> Result<Vec<String>> {
    let pods = lab.with_cluster(|cluster| cluster.pods("default"))?.into_iter();
    let serving = pods.filter(|pod| pod.name.starts_with(prefix) && pod.ready && !pod.leaving);
    Ok(serving.filter_map(|pod| pod.node).collect())
}

/// Waits until this number of these pods serves, and none of them on the victim.
fn await_elsewhere(lab: &Lab, prefix: &str, pods: usize, victim: &str) -> Result<()> {
    until("its pods run elsewhere", LIMIT, || {
        let nodes = serving(lab, prefix)?;
        Ok(nodes.len() == pods && nodes.iter().all(|node| node != victim))
    })
}

fn await_no_taint(lab: &Lab, victim: &str) -> Result<()> {
    until("the taint is gone", LIMIT, || {
        Ok(!taints(lab, victim)?.contains(DEGRADED_TAINT))
    })
}

/// A client of the other nodes.
fn client(lab: &Lab, victim: &str) -> Result<Client> {
    let mut state = lab.state()?;
    state.hosts.retain(|host| host.name != victim);
    Client::start(lab.client()?, &nginx_targets(&state))
}

fn set_condition(lab: &Lab, node: &str, status: &str) -> Result<()> {
    let patch =
        format!(r#"{{"status": {{"conditions": [{{"type": "GPUHealthy", "status": "{status}"}}]}}}}"#);
    lab.kubectl(&["patch", "node", node, "--subresource=status", "-p", &patch])
        .map(drop)
}

/// All processes of a host stop. Its pods are marked, and are the same ones after it has recovered.
fn frozen_host(lab: &Lab, victim: &str) -> Result<()> {
    let before = nginx_on(lab, victim)?;
    ensure!(!before.is_empty(), "no pod on {victim}");
    let (client, frozen) = (client(lab, victim)?, Moment::now());
    lab.pause(victim)?;
    await_elsewhere(lab, "nginx-", NGINX_PODS, victim)?;
    let moved_ms = Moment::now().ms_since(frozen);
    let path = r#"jsonpath={.status.conditions[?(@.type=="Ready")].status}"#;
    let ready = lab.kubectl(&["get", "node", victim, "-o", path])?;
    ensure!(
        ready == "True",
        "Kubernetes has noticed it first, after {moved_ms:.0} ms"
    );
    await_events(lab, victim, &["NodeEvacuating", "NodeEvacuated"])?;
    let errors = ErrorWindow::since(frozen, &client.stop()?);
    eprintln!("frozen host: out of its Service after {moved_ms:.0} ms; {errors:?}");

    lab.resume(victim)?;
    await_no_taint(lab, victim)?;
    await_returned_pods(lab, LIMIT)?;
    let after = nginx_on(lab, victim)?;
    ensure!(after == before, "its pods were {before:?}, and are {after:?}");
    Ok(())
}

/// A condition shows a fault. Its pods are evicted, also that of the StatefulSet.
fn named_condition(lab: &Lab, victim: &str) -> Result<()> {
    let (client, began) = (client(lab, victim)?, Moment::now());
    set_condition(lab, victim, "False")?;
    await_elsewhere(lab, "nginx-", NGINX_PODS, victim)?;
    let moved_ms = Moment::now().ms_since(began);
    await_elsewhere(lab, "db-", 2, victim)?;
    let errors = ErrorWindow::since(began, &client.stop()?);
    eprintln!("named condition: out of its Service after {moved_ms:.0} ms; {errors:?}");
    ensure!(nginx_on(lab, victim)?.is_empty(), "its pods are not evicted");

    set_condition(lab, victim, "True")?;
    await_no_taint(lab, victim)?;
    await_returned_pods(lab, LIMIT)
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn sick_node_loses_its_pods_and_recovers() -> Result<()> {
    let mut detector = agents_and_stewards("enforce");
    let option = EnvVar::new("DETECTOR_EVACUATE", "all,GPUHealthy=False:0");
    detector.steward_env.push(option);
    let lab = up(&Options {
        real: 4,
        detector: Some(detector),
        ..Options::new(&format!("evacuation-{}", std::process::id()))
    })?;
    deploy_nginx(&lab, LIMIT)?;
    lab.apply(WORKLOADS)?;
    let mut nodes = Vec::new();
    until("the StatefulSet is ready", LIMIT, || {
        nodes = serving(&lab, "db-")?;
        Ok(nodes.len() == 2)
    })?;
    await_alive(&lab, LIMIT)?;
    // It is the same node twice, as the others get its pods and are then not evacuated.
    let victim = nodes.swap_remove(0);
    frozen_host(&lab, &victim)?;
    await_alive(&lab, LIMIT)?;
    named_condition(&lab, &victim)?;
    lab.down()
}
