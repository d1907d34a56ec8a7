//! The nodes on which the API servers and their datastore run. This file does no IO.

use std::collections::BTreeSet;
use std::net::IpAddr;

use detector_k8s::view::NodeView;

const MICROK8S: &str = "node.kubernetes.io/microk8s-controlplane";

/// Labels of the nodes that run an API server. The third is that of RKE.
const API_ROLES: [&str; 4] = [
    "node-role.kubernetes.io/control-plane",
    "node-role.kubernetes.io/master",
    "node-role.kubernetes.io/controlplane",
    MICROK8S,
];

/// The label of the nodes that run etcd in k3s, RKE and RKE2.
const ETCD_ROLE: &str = "node-role.kubernetes.io/etcd";

/// Labels of the distributions that run a member of the datastore beside each API server, as Talos does too.
const STACKED: [&str; 3] = [MICROK8S, "node.k0sproject.io/role", "node.openshift.io/os_id"];

/// The node of each instance. None: its machine is no Node.
pub(super) type Hosts = Vec<Option<String>>;

/// `of_pods` are the nodes with such a pod, and `endpoints` the addresses behind the Service `kubernetes`.
pub(super) fn api_servers(nodes: &[&NodeView], of_pods: Hosts, endpoints: &BTreeSet<IpAddr>) -> Hosts {
    let servers = nodes.iter().filter(|node| {
        has_any(node, &API_ROLES) || node.all_addresses().any(|address| endpoints.contains(&address))
    });
    let hosts = BTreeSet::from_iter(
        servers
            .map(|node| Some(node.metadata.name.clone()))
            .chain(of_pods),
    );
    let outside = endpoints.len().saturating_sub(hosts.len());
    hosts.into_iter().chain(vec![None; outside]).collect()
}

/// The members of etcd or dqlite, where these are no pods of kubeadm. Empty: they are not known to run on Nodes.
pub(super) fn datastore(nodes: &[&NodeView], api_servers: &Hosts) -> Hosts {
    let is_stacked =
        |node: &&NodeView| has_any(node, &STACKED) || node.status.node_info.os_image.starts_with("Talos");
    if nodes.iter().any(is_stacked) && api_servers.iter().any(Option::is_some) {
        return api_servers.clone();
    }
    let members = nodes.iter().filter(|node| has_any(node, &[ETCD_ROLE]));
    members.map(|node| Some(node.metadata.name.clone())).collect()
}

fn has_any(node: &NodeView, labels: &[&str]) -> bool {
    labels
        .iter()
        .any(|label| node.metadata.labels.contains_key(*label))
}
