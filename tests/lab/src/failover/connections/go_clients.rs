//! Runs `tests/clients`: its server as the workload, and its clients in the network of the clients' pod.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use serde_json::json;
use tempfile::NamedTempFile;

use super::LIMIT;
use super::clients::{await_pod, pod_network};
use crate::client::{Outcome, Request};
use crate::lab::Lab;
use crate::moment::Moment;
use crate::netns::Namespace;
use crate::process::{Running, wait_for};
use crate::topology::{API_SERVICE, Host};
use crate::wait::until;
use crate::workload::NGINX;
use crate::{go_program, images};

/// The channels or pools of each client, unless there are more Services.
const POOLS: usize = 24;
const IMAGE: &str = "lab.local/clients:1";
const READY: &str = "ready\n";

fn program() -> Result<PathBuf> {
    let found = go_program::find("clients").ok();
    found.context("there is no target/clients: `cargo xtask bench` builds it for this scene")
}

/// Imports the server, and returns the manifests of nginx with that server in its place.
pub(crate) fn import_server(lab: &Lab) -> Result<String> {
    let archive = lab.layout().root().join("clients.tar");
    images::of_program(IMAGE, &program()?, &archive)?;
    lab.import(&archive)?;
    Ok(NGINX.replace(images::NGINX, &format!("{IMAGE}\n        args: [serve]")))
}

/// Starts a new nginx, because the pools of the last round would lead only to survivors.
fn start_proxy(lab: &Lab, node: Host, services: &[SocketAddr]) -> Result<SocketAddr> {
    let (mut upstreams, mut locations) = (String::new(), String::new());
    for (index, service) in services.iter().enumerate() {
        upstreams += &format!("upstream pool{index} {{ server {service}; keepalive 8; }}\n");
        locations += &format!("location = /{index} {{ proxy_pass http://pool{index}; }}\n");
    }
    let config = format!(
        "daemon off; master_process off; user root root; events {{ worker_connections 1024; }}
         http {{
           access_log off; proxy_http_version 1.1; proxy_set_header Connection '';
           {upstreams} server {{ listen 80; {locations} }}
         }}"
    );
    let metadata = json!({"namespace": "kube-public", "name": "proxy"});
    let objects = json!({"apiVersion": "v1", "kind": "List", "items": [
        {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"nginx.conf": config}},
        {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {
            "nodeName": node.name(),
            "containers": [{"name": "main", "image": images::NGINX, "resources": {"requests": {"cpu": "100m"}},
                            "volumeMounts": [{"name": "config", "mountPath": "/etc/nginx"}]}],
            "volumes": [{"name": "config", "configMap": {"name": "proxy"}}],
        }},
    ]});
    lab.kubectl(&["-n", "kube-public", "delete", "pod/proxy", "--ignore-not-found"])?;
    lab.apply(&objects.to_string())?;
    Ok((await_pod(lab, "proxy")?, 80).into())
}

#[derive(Deserialize)]
struct Call {
    started_ns: u64,
    ended_ns: u64,
    outcome: Outcome,
}

impl Call {
    /// It has only the monotonic clock, and no connection of its own.
    fn as_request(&self) -> Request {
        Request {
            started: Moment {
                monotonic_ns: self.started_ns,
                boottime_ns: 0,
                unix_ns: 0,
            },
            took_ms: self.ended_ns.saturating_sub(self.started_ns) as f64 / 1e6,
            target: ([0; 4], 0).into(),
            port: 0,
            outcome: self.outcome,
        }
    }
}

/// Running clients whose connections are all open.
pub(crate) struct GoClients {
    process: Running,
    output: NamedTempFile,
}

impl GoClients {
    /// grpc-go, `net/http` and nginx call these Services.
    pub(super) fn pools(lab: &Lab, node: Host, services: &[SocketAddr]) -> Result<Self> {
        let pools = Vec::from_iter(services.iter().copied().cycle().take(POOLS.max(services.len())));
        let mut arguments = vec!["pools".to_owned(), start_proxy(lab, node, &pools)?.to_string()];
        arguments.extend(pools.iter().map(ToString::to_string));
        Self::start(lab, &pod_network(lab, node)?, &arguments)
    }

    /// grpc-go calls this address from outside the cluster.
    pub(crate) fn outside(lab: &Lab, target: SocketAddr) -> Result<Self> {
        Self::start(lab, &lab.client()?, &["grpc".to_owned(), target.to_string()])
    }

    /// client-go calls the Service `kubernetes`.
    pub(super) fn api(lab: &Lab, node: Host) -> Result<Self> {
        let pki = lab.layout().pki().display().to_string();
        Self::start(
            lab,
            &pod_network(lab, node)?,
            &["api".to_owned(), format!("{API_SERVICE}:443"), pki],
        )
    }

    fn start(lab: &Lab, network: &Namespace, arguments: &[String]) -> Result<Self> {
        let output = NamedTempFile::new_in(lab.layout().root())?;
        let mut command = network.command(program()?);
        command
            .env_clear()
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(output.reopen()?);
        let mut process = Running::start(command)?;
        until("each of the Go clients has had an answer", LIMIT, || {
            ensure!(process.child().try_wait()?.is_none(), "the Go clients have ended");
            Ok(fs::read_to_string(&output)? == READY)
        })?;
        Ok(Self { process, output })
    }

    /// Waits until they have recovered or given up, and returns the calls of each.
    pub(crate) fn stop(mut self) -> Result<Vec<(String, Vec<Request>)>> {
        drop(self.process.child().stdin.take());
        wait_for(self.process.child(), LIMIT)?.context("the Go clients do not end")?;
        let output = fs::read_to_string(&self.output)?;
        let calls: BTreeMap<String, Vec<Call>> =
            serde_json::from_str(output.trim_start_matches(READY)).context("the output of the Go clients")?;
        Ok(calls
            .into_iter()
            .map(|(name, calls)| (name, calls.iter().map(Call::as_request).collect()))
            .collect())
    }
}
