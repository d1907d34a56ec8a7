//! Puts each pod of the workload on a chosen node, so that each round loses the same.

use anyhow::Result;
use serde_json::json;
use xtask_options::scenes::Outage;

use super::{LIMIT, Stage};
use crate::topology::{Host, spare_client};
use crate::wait::until;
use crate::workload::{NGINX, NGINX_PORT, while_cordoned};

/// If most nodes have the fault, so many Deployments have both pods on them.
const STRANDED: usize = 2;

impl Stage {
    /// The nodes of the two pods of each Deployment. The first is a victim.
    fn places(&self) -> Vec<[Host; 2]> {
        let victims = &self.scene.victims;
        let is_reserved = |node: &Host| self.outage == Outage::ControlPlaneCutOff && *node == Host(1);
        let others =
            (self.nodes.iter().copied()).filter(|node| !victims.contains(node) && !is_reserved(node));
        let (mut victims, mut others) = (victims.iter().copied().cycle(), others.cycle());
        let pairs = (0..usize::from(self.scene.workload.services())).filter_map(|app| {
            let is_stranded = self.is_most() && app < STRANDED;
            let other = if is_stranded { None } else { others.next() };
            Some([victims.next()?, other.or_else(|| victims.next())?])
        });
        pairs.collect()
    }

    /// Whether the Service with this NodePort has a pod on a node that is no victim.
    pub(super) fn spans_both_sides(&self, node_port: u16) -> bool {
        let places = self.places();
        let nodes = places.get(usize::from(node_port.saturating_sub(NGINX_PORT)));
        nodes.is_some_and(|nodes| nodes.iter().any(|node| !self.scene.victims.contains(node)))
    }

    /// Creates the workload, and binds its pods in place of the scheduler. It does not wait for their start.
    pub(super) fn place_pods(&self) -> Result<()> {
        let (lab, workload, places) = (&self.lab, self.scene.workload, self.places());
        let names = Vec::from_iter(self.nodes.iter().map(|node| node.name()));
        while_cordoned(lab, &Vec::from_iter(names.iter().map(String::as_str)), || {
            lab.apply(&self.scene.copies_of(NGINX, workload.replicas()))?;
            lab.with_cluster(|cluster| {
                let mut pods = Vec::new();
                until("all pods are created", LIMIT, || {
                    pods = cluster.pods("default")?;
                    Ok(pods.len() == workload.pods())
                })?;
                // The list is sorted by name, and so by Deployment.
                pods.iter().zip(places.as_flattened()).try_for_each(|(pod, node)| {
                    let binding = json!({"apiVersion": "v1", "kind": "Binding", "metadata": {"name": pod.name},
                        "target": {"kind": "Node", "name": node.name()}});
                    let path = format!("/api/v1/namespaces/default/pods/{}/binding", pod.name);
                    cluster.request("POST", &path, "application/json", &binding).map(drop)
                })
            })
        })
    }

    /// Deletes the pods, also those of dead nodes. The Services and the client get other addresses, because conntrack would
    /// send a request from the port of a failed one to a pod that is gone.
    pub(super) fn remove_workload(&self) -> Result<()> {
        let lab = &self.lab;
        lab.apply(&self.scene.copies_of(NGINX, 0))?;
        lab.kubectl(&["delete", "services", "--field-selector=metadata.name!=kubernetes"])?;
        lab.send_from(spare_client(self.played))?;
        until("the ReplicaSets want no pod", LIMIT, || {
            let counts = "-o=jsonpath={.items[*].spec.replicas} {.items[*].status.replicas}";
            let counts = lab.kubectl(&["get", "replicasets", counts])?;
            Ok(counts.split_whitespace().all(|count| count == "0"))
        })?;
        lab.kubectl(&["delete", "pods", "--all", "--force", "--grace-period=0"])
            .map(drop)
    }
}
