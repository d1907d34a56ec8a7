//! Prepares the death of a node of a stacked control plane.

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::LIMIT;
use super::workload::only_on;
use crate::add_on::{self, AddOn};
use crate::lab::Lab;
use crate::topology::{CONTROL_PLANE_ROLE, Host, STACKED};
use crate::wait::until;

/// Taints the control plane, and starts CoreDNS. As with kubeadm, both of its pods may run on one such node.
pub(super) fn deploy_dns(lab: &Lab) -> Result<()> {
    add_on::install(lab, AddOn::Coredns)?;
    let patch = json!({"spec": {"replicas": 0, "template": {"spec": {
        "affinity": null,
        "priorityClassName": "system-cluster-critical",
        "tolerations": [{"key": CONTROL_PLANE_ROLE, "effect": "NoSchedule"}],
    }}}});
    lab.kubectl(&[
        "-n",
        "coredns",
        "patch",
        "deployment/coredns",
        "-p",
        &patch.to_string(),
    ])?;
    let taint = format!("{CONTROL_PLANE_ROLE}:NoSchedule");
    lab.kubectl(&["taint", "nodes", "-l", CONTROL_PLANE_ROLE, &taint])?;
    // The clients look this name up.
    lab.kubectl(&["create", "service", "clusterip", "nginx", "--tcp=80"])
        .map(drop)
}

/// Moves both pods of CoreDNS to these nodes.
pub(super) fn crowd_dns(lab: &Lab, victims: &[Host]) -> Result<()> {
    let scale = |replicas| lab.kubectl(&["-n", "coredns", "scale", "deployment/coredns", replicas]);
    scale("--replicas=0")?;
    lab.kubectl(&["-n", "coredns", "delete", "pods", "--all", "--ignore-not-found"])?;
    only_on(lab, victims, || {
        scale("--replicas=2")?;
        add_on::await_pods(lab, AddOn::Coredns)
    })
}

/// Waits for all API servers, and lets the first node lead everything.
pub(super) fn arrange(lab: &Lab) -> Result<()> {
    until("the Service kubernetes has all API servers", LIMIT, || {
        has_all_api_servers(lab)
    })?;
    lab.move_leaders_to(&Host(1).name())
}

/// Whether each API server is an endpoint of the Service `kubernetes`.
pub(super) fn has_all_api_servers(lab: &Lab) -> Result<bool> {
    const SLICE: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes";
    let slice =
        lab.with_cluster(|cluster| cluster.request("GET", SLICE, "application/json", &Value::Null))?;
    let endpoints = slice.get("endpoints").and_then(Value::as_array);
    Ok(endpoints
        .context("the Service kubernetes has no endpoints")?
        .len()
        == usize::from(STACKED))
}
