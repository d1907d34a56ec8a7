//! The clients of a scene: beside the cluster, in a pod, and on a host.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use super::go_clients::GoClients;
use super::{Entry, LIMIT, RealClient, Scene, Workload};
use crate::add_on::AddOn;
use crate::cgroup::{self, Sockets};
use crate::client::{Client, PATIENCE, Query, Request, await_pods};
use crate::failover::callers::namespace_of_pod;
use crate::failover::gate::host;
use crate::lab::Lab;
use crate::netns::Namespace;
use crate::topology::Host;
use crate::workload::NGINX_PORT;

/// Starts the pod whose network a client uses. It is no part of the workload, so that no scale-down takes it away.
pub(crate) fn deploy_pod(lab: &Lab, entry: Entry) -> Result<()> {
    let Entry::Host(node) = entry else { return Ok(()) };
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"namespace": "kube-public", "name": "client"},
        "spec": {"nodeName": node.name(), "containers": [{"name": "main", "image": "lab.local/nginx:1"}]},
    });
    lab.apply(&pod.to_string())?;
    await_pod(lab, "client").map(drop)
}

/// Waits until a pod in `kube-public` is Ready, and returns its address.
pub(super) fn await_pod(lab: &Lab, name: &str) -> Result<IpAddr> {
    let wait = [
        "wait",
        "--for=condition=Ready",
        "--timeout=100s",
        "-o=jsonpath={.status.podIP}",
    ];
    Ok(lab
        .kubectl(&[wait, ["-n", "kube-public", "pod", name]].concat())?
        .parse()?)
}

/// The network of the clients' pod, which runs on this node.
pub(crate) fn pod_network(lab: &Lab, node: Host) -> Result<Namespace> {
    Ok(namespace_of_pod(host(lab, &node.name())?.init, await_pod(lab, "client")?)?.0)
}

/// Fails if the clients' node forwards to a second pod, because kube-proxy then ignores `PreferClose`.
pub(super) fn ensure_one_pod(lab: &Lab, entry: Entry) -> Result<()> {
    let target = SocketAddr::from((entry.host().address(), NGINX_PORT));
    let second = await_pods(&lab.client()?, target, 2, Duration::from_millis(100));
    ensure!(second.is_err(), "{target} leads to pods of other zones");
    Ok(())
}

/// Running clients with their names. Each calls all Services in turn.
pub(super) struct Clients {
    own: Vec<(&'static str, Client)>,
    go: Option<GoClients>,
}

impl Clients {
    /// Starts them, once kube-proxy knows all pods.
    pub(super) fn start(lab: &Lab, scene: &Scene) -> Result<Self> {
        let Scene { workload, entry, .. } = *scene;
        let (query, namespace, port) = match workload {
            Workload::Dns | Workload::ControlPlaneDns => (Query::Lookup, workload.namespace(), 53),
            Workload::Quota => {
                return Ok(Self {
                    own: Vec::new(),
                    go: None,
                });
            }
            Workload::Traefik => (Query::PatientGet(PATIENCE), AddOn::Traefik.name(), 8_000),
            _ => (Query::PatientGet(PATIENCE), workload.namespace(), 80),
        };
        let reachable = if workload == Workload::PreferClose {
            1
        } else {
            workload.replicas()
        };
        let path = r#"jsonpath={range .items[?(@.spec.type=="NodePort")]}{.spec.clusterIP}:{.spec.ports[0].nodePort} {end}"#;
        let listed = lab.kubectl(&["-n", namespace, "get", "services", "-o", path])?;
        let (mut services, mut node_ports) = (Vec::new(), Vec::new());
        for both in listed.split_whitespace() {
            let both: SocketAddr = both.parse()?;
            let node_port = SocketAddr::from((entry.host().address(), both.port()));
            if query != Query::Lookup {
                await_pods(&lab.client()?, node_port, reachable, LIMIT)?;
            }
            services.push(SocketAddr::new(both.ip(), port));
            node_ports.push(node_port);
        }
        let go = if scene.has(RealClient::Pools) {
            Some(GoClients::pools(lab, entry.host(), &services)?)
        } else if scene.has(RealClient::Api) {
            Some(GoClients::api(lab, entry.host())?)
        } else {
            None
        };
        // Other scenes measure new connections, which would only take CPU time from the real clients.
        if !scene.real.is_empty() && query != Query::Lookup {
            return Ok(Self { own: Vec::new(), go });
        }
        let mut clients = vec![("node_port", Client::asking(lab.client()?, &node_ports, query)?)];
        // An ingress has its clients outside. With three of them, it would also lack CPU time while the replacements start.
        if let Entry::Host(node) = entry
            && workload != Workload::Traefik
        {
            let host = host(lab, &node.name())?;
            let (pod, process) = namespace_of_pod(host.init, await_pod(lab, "client")?)?;
            let at_connect = lab.state()?.network.translates_at_connect();
            let group = at_connect.then(|| cgroup::of_process(process)).transpose()?;
            for (name, network) in [("pod", pod), ("host", Namespace::open(&host.network)?)] {
                let sockets = group.clone().map(Sockets::new);
                clients.push((name, Client::with_sockets(network, &services, query, sockets)?));
            }
        }
        Ok(Self { own: clients, go })
    }

    /// Returns the requests of each.
    pub(super) fn stop(self) -> Result<Vec<(String, Vec<Request>)>> {
        let mut requests = self.go.map(GoClients::stop).transpose()?.unwrap_or_default();
        for (name, client) in self.own {
            requests.push((name.to_owned(), client.stop()?));
        }
        Ok(requests)
    }
}
