//! Workloads that users of a lab deploy.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use detector_core::names::HANDED_OVER;
use serde_json::{Value, json};

use crate::client::await_pods;
use crate::control::State;
use crate::lab::Lab;
use crate::machine::Power;
use crate::process;
use crate::wait::until;

/// Deployment and Service `nginx`: six pods behind a NodePort.
pub const NGINX: &str = include_str!("../manifests/nginx.yaml");
/// Port on which every node answers for this Service.
pub const NGINX_PORT: u16 = 30080;

/// Number of pods.
pub const NGINX_PODS: usize = 6;

/// Creates a Deployment or StatefulSet of nginx pods with the label `app: NAME`. `spec` has the other fields of these pods.
pub fn create(lab: &Lab, kind: &str, name: &str, replicas: usize, mut spec: Value) -> Result<()> {
    let containers = json!([{"name": "nginx", "image": "lab.local/nginx:1", "imagePullPolicy": "Never"}]);
    let fields = spec.as_object_mut().context("a pod's spec is an object")?;
    fields.insert("containers".to_owned(), containers);
    let labels = json!({"app": name});
    let template = json!({"metadata": {"labels": labels}, "spec": spec});
    let workload = json!({"apiVersion": "apps/v1", "kind": kind, "metadata": {"namespace": "default", "name": name},
        "spec": {"replicas": replicas, "selector": {"matchLabels": labels}, "template": template}});
    lab.apply(&workload.to_string())
}

/// Fields of a pod's spec that keep the pods with the label `app: NAME` apart, by this label of their nodes.
#[must_use]
pub fn apart(name: &str, topology: &str) -> Value {
    let term = json!({"topologyKey": topology, "labelSelector": {"matchLabels": {"app": name}}});
    json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}})
}

/// Deploys nginx. Waits until its six pods are Ready and every running node forwards requests to all of them.
pub fn deploy_nginx(lab: &Lab, limit: Duration) -> Result<()> {
    lab.apply(NGINX)?;
    await_rollout(lab, limit)?;
    await_nginx(lab, limit)
}

/// Replaces nginx's pods by six new ones on the running nodes, and waits for them in the same way. After a
/// failover, the node that came back has no pods.
pub fn spread_nginx(lab: &Lab, limit: Duration) -> Result<()> {
    remove_pods(lab)?;
    scale(lab, NGINX_PODS, limit)?;
    await_nginx(lab, limit)
}

/// The same, but this number of pods runs on this node.
pub fn crowd_nginx(lab: &Lab, node: &str, pods: usize, limit: Duration) -> Result<()> {
    let hosts = lab.state()?.hosts;
    let others = hosts
        .iter()
        .map(|host| host.name.as_str())
        .filter(|name| *name != node);
    let others: Vec<_> = others.collect();
    remove_pods(lab)?;
    while_cordoned(lab, &others, || scale(lab, pods, limit))?;
    while_cordoned(lab, &[node], || scale(lab, NGINX_PODS, limit))?;
    await_nginx(lab, limit)
}

/// Runs an action while these nodes get no new pods.
///
/// # Errors
/// Fails if the action fails, or kubectl. After a failure, the nodes stay cordoned.
pub fn while_cordoned<T>(lab: &Lab, nodes: &[&str], action: impl FnOnce() -> Result<T>) -> Result<T> {
    lab.kubectl(&[&["cordon"], nodes].concat())?;
    let result = action()?;
    lab.kubectl(&[&["uncordon"], nodes].concat())?;
    Ok(result)
}

/// Deletes all pods. They would count in the spread of the new ones.
pub(crate) fn remove_pods(lab: &Lab) -> Result<()> {
    lab.kubectl(&["scale", "deployment/nginx", "--replicas=0"])?;
    lab.kubectl(&["delete", "pods", "-l", "app=nginx", "--force", "--grace-period=0"])
        .map(drop)
}

/// Waits until this number of pods is Ready.
pub(crate) fn scale(lab: &Lab, pods: usize, limit: Duration) -> Result<()> {
    lab.kubectl(&["scale", "deployment/nginx", &format!("--replicas={pods}")])?;
    await_rollout(lab, limit)
}

fn await_rollout(lab: &Lab, limit: Duration) -> Result<()> {
    // `Lab::kubectl` would give up after two minutes.
    let mut kubectl = lab.kubectl_command()?;
    let rollout = process::output(kubectl.args(["rollout", "status", "deployment/nginx"]), limit);
    rollout.map(drop).map_err(|error| {
        let pods = lab.kubectl(&["get", "pods", "-o", "wide"]).unwrap_or_default();
        error.context(format!("nginx is not Ready:\n{pods}"))
    })
}

/// Waits until every running node forwards requests to all pods.
fn await_nginx(lab: &Lab, limit: Duration) -> Result<()> {
    let client = lab.client()?;
    nginx_targets(&lab.state()?)
        .into_iter()
        .try_for_each(|target| await_pods(&client, target, NGINX_PODS, limit))
}

/// Waits until no pod is handed over any more, and the ReplicaSet of nginx has deleted its surplus.
pub fn await_returned_pods(lab: &Lab, limit: Duration) -> Result<()> {
    let mut pods = [String::new(), String::new()];
    until("all pods are given back, and none is too many", limit, || {
        let select = |label: &str| lab.kubectl(&["get", "pods", "-A", "-l", label, "-o", "name"]);
        pods = [select(HANDED_OVER)?, select("app=nginx")?];
        let [handed_over, nginx] = &pods;
        Ok(handed_over.is_empty() && nginx.lines().count() == NGINX_PODS)
    })
    .with_context(|| format!("{pods:#?}"))
}

/// UIDs of the pods of nginx on this node that are not being deleted.
pub fn nginx_on(lab: &Lab, node: &str) -> Result<BTreeSet<String>> {
    let pods = lab.with_cluster(|cluster| cluster.pods("default"))?;
    let pods = pods
        .into_iter()
        .filter(|pod| pod.name.starts_with("nginx-") && !pod.leaving && pod.node.as_deref() == Some(node));
    Ok(pods.map(|pod| pod.uid).collect())
}

/// Returns the address of nginx on each running node.
#[must_use]
pub fn nginx_targets(state: &State) -> Vec<SocketAddr> {
    let on = state
        .hosts
        .iter()
        .filter(|host| host.power == Power::On && host.name.starts_with("node-"));
    on.map(|host| SocketAddr::from((host.address, NGINX_PORT)))
        .collect()
}
