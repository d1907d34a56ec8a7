//! The clients of a scene: beside the cluster, in a pod, and on a host.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;
use serde_json::json;

use super::{Entry, LIMIT, Workload};
use crate::client::{Client, Query, Request, await_pods};
use crate::failover::callers::namespace_of_pod;
use crate::failover::gate::host;
use crate::lab::Lab;
use crate::netns::Namespace;

const PATIENCE: Duration = Duration::from_secs(3);

/// The client's pod is no part of the workload, so that no scale-down takes its network away.
const POD: [&str; 3] = ["-n", "kube-public", "pod/client"];

/// Starts the pod whose network a client uses.
pub(super) fn deploy_pod(lab: &Lab, entry: Entry) -> Result<()> {
    let Entry::Host(node) = entry else { return Ok(()) };
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"namespace": "kube-public", "name": "client"},
        "spec": {"nodeName": node.name(), "containers": [{"name": "main", "image": "lab.local/nginx:1"}]},
    });
    lab.apply(&pod.to_string())?;
    lab.kubectl(&[&["wait", "--for=condition=Ready", "--timeout=100s"][..], &POD].concat())
        .map(drop)
}

/// Running clients with their names. Each calls all Services in turn.
pub(super) struct Clients(Vec<(&'static str, Client)>);

impl Clients {
    /// Starts them, once kube-proxy knows all pods.
    pub(super) fn start(lab: &Lab, workload: Workload, entry: Entry) -> Result<Self> {
        let (query, port) = match workload {
            Workload::Dns => (Query::Lookup, 53),
            Workload::SixPods | Workload::FullNode => (Query::PatientGet(PATIENCE), 80),
        };
        let path = r#"jsonpath={range .items[?(@.spec.type=="NodePort")]}{.spec.clusterIP}:{.spec.ports[0].nodePort} {end}"#;
        let listed = lab.kubectl(&["-n", workload.namespace(), "get", "services", "-o", path])?;
        let (mut services, mut node_ports) = (Vec::new(), Vec::new());
        for both in listed.split_whitespace() {
            let both: SocketAddr = both.parse()?;
            let node_port = SocketAddr::from((entry.host().address(), both.port()));
            if query != Query::Lookup {
                await_pods(&lab.client()?, node_port, workload.replicas(), LIMIT)?;
            }
            services.push(SocketAddr::new(both.ip(), port));
            node_ports.push(node_port);
        }
        let mut clients = vec![("node_port", Client::asking(lab.client()?, &node_ports, query)?)];
        if let Entry::Host(node) = entry {
            let host = host(lab, &node.name())?;
            let address = lab.kubectl(&[&["get", "-o", "jsonpath={.status.podIP}"][..], &POD].concat())?;
            let (pod, _) = namespace_of_pod(host.init, address.parse()?)?;
            for (name, network) in [("pod", pod), ("host", Namespace::open(&host.network)?)] {
                clients.push((name, Client::asking(network, &services, query)?));
            }
        }
        Ok(Self(clients))
    }

    /// Returns the requests of each.
    pub(super) fn stop(self) -> Result<Vec<(&'static str, Vec<Request>)>> {
        self.0
            .into_iter()
            .map(|(name, client)| Ok((name, client.stop()?)))
            .collect()
    }
}
