//! Removes the kernel programs and files from the hosts. A temporary DaemonSet runs `detector cleanup` on each of them.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context;
use serde_json::{Value, json};

use super::nodes::{PATH, has_key, name};
use super::objects::remove_workloads;
use crate::read::api::ClusterApi;
use crate::read::installation::{Component, Workload};
use crate::terminal::{pause, print};
use detector_core::names;
use detector_k8s::http::with_body;
use detector_k8s::view::{NodeView, PodView};

/// Interval between two requests while the command waits.
const POLL: Duration = Duration::from_secs(1);

/// Number of requests without another clean host until the others are given up. Their image is already on the host.
const IDLE_POLLS: usize = 60;

/// The files of the host, as the temporary pods see them.
const HOST: &str = "/host";

/// Paths of the agent's files in its container.
const STATE: &str = "/var/lib/node-failure-detector";
const RUN: &str = "/run/node-failure-detector";

/// Removes the agents, and then their programs and files. `lost` are the Nodes without a kubelet. Returns a text about the
/// hosts that are not clean, or an empty one. The temporary DaemonSet stays.
pub(super) async fn clean(api: &ClusterApi, lost: &mut BTreeSet<String>) -> anyhow::Result<String> {
    let earlier: Vec<Value> = api.list(&Component::Cleanup.workloads_path()).await?;
    let cleanup = if let Some(earlier) = earlier.into_iter().next() {
        earlier
    } else {
        let agents: Vec<Value> = api.list(&Component::Agent.workloads_path()).await?;
        let Some(agent) = agents.first() else {
            let reason = "the DaemonSet of the agents is gone, so no pod can clean this host";
            let nodes: Vec<NodeView> = api.list(PATH).await?;
            let unknown = json!({"spec": {"template": {"spec": {"containers": [{}]}}}});
            return Ok(describe_dirty_hosts(
                &hosts_without_pod(&nodes, &[], reason),
                &daemon_set(&unknown).unwrap_or_default(),
            ));
        };
        let cleanup = daemon_set(agent).context("the DaemonSet of the agents has no container")?;
        let path = format!("/apis/apps/v1/namespaces/{}/daemonsets", names::NAMESPACE);
        let request = with_body("POST", path, cleanup.clone());
        api.send::<Value>(&request).await?;
        cleanup
    };
    // Each host is cleaned when its agent has ended.
    if remove_workloads(api, Component::Agent, lost).await? {
        print("stopped the agents\n")?;
    }
    survey(api, &await_pods(api, lost).await?, lost, &cleanup).await
}

/// A text about the hosts that are not clean yet. It is empty if the cleaning has not begun, or is over.
pub(super) async fn unfinished(api: &ClusterApi, lost: &BTreeSet<String>) -> anyhow::Result<String> {
    let workloads: Vec<Value> = api.list(&Component::Cleanup.workloads_path()).await?;
    match workloads.first() {
        Some(cleanup) => {
            survey(
                api,
                &api.list(&Component::Cleanup.pods_path()).await?,
                lost,
                cleanup,
            )
            .await
        }
        None => Ok(String::new()),
    }
}

/// Prints how many hosts these pods of the temporary DaemonSet have cleaned, and returns a text about the others.
async fn survey(
    api: &ClusterApi,
    pods: &[PodView],
    lost: &BTreeSet<String>,
    cleanup: &Value,
) -> anyhow::Result<String> {
    let dirty = pods.iter().filter(|pod| !pod.is_ready());
    let mut dirty: Vec<_> = dirty.map(|pod| explain_dirty_host(pod, lost)).collect();
    print(&format!(
        "removed the kernel programs and files of {} hosts\n",
        pods.len() - dirty.len()
    ))?;
    let reason = "Kubernetes created no pod there; a policy or the node affinity of the agents may forbid it";
    let nodes: Vec<NodeView> = api.list(PATH).await?;
    dirty.extend(hosts_without_pod(&nodes, pods, reason));
    Ok(describe_dirty_hosts(&dirty, cleanup))
}

/// Waits until all hosts are clean that can be reached. Returns their pods.
async fn await_pods(api: &ClusterApi, lost: &BTreeSet<String>) -> anyhow::Result<Vec<PodView>> {
    let component = Component::Cleanup;
    let (mut idle, mut most) = (0, 0);
    while idle < IDLE_POLLS {
        let workloads: Vec<Workload> = api.list(&component.workloads_path()).await?;
        let ready = workloads.first().map_or(0, Workload::ready);
        let is_complete = |workload: &Workload| {
            workload.is_current() && workload.ready() >= workload.wanted().saturating_sub(lost.len())
        };
        if workloads.first().is_none_or(is_complete) {
            let pods: Vec<PodView> = api.list(&component.pods_path()).await?;
            let is_lost = |pod: &PodView| pod.node().is_some_and(|node| lost.contains(node));
            if pods.iter().all(|pod| pod.is_ready() || is_lost(pod)) {
                return Ok(pods);
            }
        }
        idle = if ready > most { 0 } else { idle + 1 };
        most = most.max(ready);
        pause(POLL).await;
    }
    api.list(&component.pods_path()).await
}

/// Hosts on which an agent has run, and that no pod has cleaned. Each gets this reason.
fn hosts_without_pod(nodes: &[NodeView], pods: &[PodView], reason: &str) -> Vec<(String, String)> {
    let with_pod: BTreeSet<&str> = pods.iter().filter_map(PodView::node).collect();
    let without = nodes
        .iter()
        .filter(|node| has_key(node) && !with_pod.contains(name(node)));
    without
        .map(|node| (name(node).to_owned(), reason.to_owned()))
        .collect()
}

/// Name of the Node, and why its host is not clean.
fn explain_dirty_host(pod: &PodView, lost: &BTreeSet<String>) -> (String, String) {
    let node = pod.node().unwrap_or("unknown");
    let reason = if lost.contains(node) {
        "its kubelet does not answer"
    } else {
        pod.problem().unwrap_or("its pod does not start")
    };
    (node.to_owned(), reason.to_owned())
}

/// Names the hosts, each with a reason, and the command that cleans them later. It is that of the temporary DaemonSet.
fn describe_dirty_hosts(dirty: &[(String, String)], cleanup: &Value) -> String {
    if dirty.is_empty() {
        return String::new();
    }
    let container = cleanup.pointer("/spec/template/spec/initContainers/0");
    let field = |name: &str| container.and_then(|container| container.get(name));
    let command = field("command").and_then(Value::as_array).into_iter().flatten();
    let command: Vec<&str> = command.filter_map(Value::as_str).collect();
    let hosts = dirty
        .iter()
        .map(|(node, reason)| format!("{node} is not clean: {}\n", reason.trim()));
    format!(
        "{}Run this command for each of them when its kubelet works:\n  \
         kubectl debug node/NODE --profile=sysadmin --image={} -- {}",
        hosts.collect::<String>(),
        field("image").and_then(Value::as_str).unwrap_or("IMAGE"),
        command.join(" ")
    )
}

/// The temporary DaemonSet. It has the image, rights and Nodes of the agents. Its pods are ready when their host is clean.
#[must_use]
pub fn daemon_set(agent: &Value) -> Option<Value> {
    let mut pod = agent.pointer("/spec/template/spec")?.clone();
    let container = pod.pointer("/containers/0")?.clone();
    // The directories themselves are removed, too. So they cannot be mounted, and the whole host is.
    let on_host = |path: &str| format!("{HOST}{}", host_path(&pod, &container, path).unwrap_or(path));
    let command = [
        "detector",
        "cleanup",
        "--bpffs",
        &format!("{HOST}/sys/fs/bpf"),
        "--status-socket",
        &format!("{}/agent.sock", on_host(RUN)),
        "--remove-state",
        "--state-dir",
        &on_host(STATE),
    ]
    .map(str::to_owned);
    let with_command = |name: &str, command: &[String]| {
        json!({
            "name": name,
            "image": container.get("image"),
            "imagePullPolicy": container.get("imagePullPolicy"),
            "command": command,
            "securityContext": container.get("securityContext"),
            "resources": container.get("resources"),
            "terminationMessagePolicy": "FallbackToLogsOnError",
            "volumeMounts": [{"name": "host", "mountPath": HOST}],
        })
    };
    let labels = json!({
        "app.kubernetes.io/name": names::NAMESPACE,
        "app.kubernetes.io/component": Component::Cleanup.label(),
    });
    let stay = [command.as_slice(), &["--stay".to_owned()]].concat();
    // The agent must have ended, or it would write its files again.
    let after_agent = json!({"requiredDuringSchedulingIgnoredDuringExecution": [
        {"topologyKey": "kubernetes.io/hostname", "labelSelector": agent.pointer("/spec/selector")},
    ]});
    let host = json!([{"name": "host", "hostPath": {"path": "/"}}]);
    let fields = pod.as_object_mut()?;
    fields.insert(
        "initContainers".to_owned(),
        json!([with_command("cleanup", &command)]),
    );
    fields.insert("containers".to_owned(), json!([with_command("stay", &stay)]));
    fields.insert("volumes".to_owned(), host);
    let affinity = fields.entry("affinity").or_insert_with(|| json!({}));
    affinity
        .as_object_mut()?
        .insert("podAntiAffinity".to_owned(), after_agent);
    Some(json!({
        "apiVersion": "apps/v1",
        "kind": "DaemonSet",
        "metadata": {"name": "cleanup", "namespace": names::NAMESPACE, "labels": labels},
        "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}},
    }))
}

/// The path on the host that the container sees at `path`.
fn host_path<'a>(pod: &'a Value, container: &Value, path: &str) -> Option<&'a str> {
    let mut mounts = container["volumeMounts"].as_array()?.iter();
    let mount = mounts.find(|mount| mount["mountPath"] == path)?;
    let mut volumes = pod["volumes"].as_array()?.iter();
    let volume = volumes.find(|volume| volume["name"] == mount["name"])?;
    volume.pointer("/hostPath/path")?.as_str()
}

#[cfg(test)]
mod tests;
