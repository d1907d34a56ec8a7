//! No new connection through a Service fails, however long the real kube-proxy keeps the dead pods.
//!
//! Each client opens 100 connections a second, waits for 3 s, and never retries.

use std::net::SocketAddr;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use detector_lab::client::{Client, Outcome, Query, Request, await_pods};
use detector_lab::failover::await_alive;
use detector_lab::failover::callers::network_of_nginx_on;
use detector_lab::failover::gap::Gap;
use detector_lab::failover::gate::host;
use detector_lab::lab::Lab;
use detector_lab::moment::Moment;
use detector_lab::netns::Namespace;
use detector_lab::network::Network;
use detector_lab::options::{DetectorOptions, Options, ProxyMode};
use detector_lab::pods::agent_status;
use detector_lab::workload::{NGINX, NGINX_PORT, await_returned_pods, deploy_nginx, spread_nginx};
use rustix::process::Signal;

use crate::{LIMIT, detector, up};

/// The node of the clients, and the one that fails.
const SURVIVOR: &str = "node-1";
const VICTIM: &str = "node-2";

/// Each Service has at least a pod on each of so many nodes.
const NODES: usize = 3;

const PATIENCE: Duration = Duration::from_secs(3);

fn start(change: impl FnOnce(&mut Options)) -> Result<Lab> {
    let mut options = Options {
        detector: Some(DetectorOptions::new(&detector(), "lan", "enforce")),
        ..Options::new(&format!("redraws-{}", std::process::id()))
    };
    change(&mut options);
    let lab = up(&options)?;
    deploy_nginx(&lab, LIMIT)?;
    await_alive(&lab, LIMIT)?;
    Ok(lab)
}

/// Calls all Services of nginx in turn: by their NodePorts, from a pod and from the host during a fault. No request may fail that began after the
/// moment that `fault` returns. Earlier ones may have been open.
fn ensure_no_failure(lab: &Lab, fault: impl FnOnce() -> Result<Moment>) -> Result<()> {
    let host = host(lab, SURVIVOR)?;
    let path = r#"jsonpath={range .items[?(@.spec.type=="NodePort")]}{.spec.clusterIP}:{.spec.ports[0].nodePort} {end}"#;
    let (mut services, mut node_ports) = (Vec::new(), Vec::new());
    for both in lab.kubectl(&["get", "services", "-o", path])?.split_whitespace() {
        let both: SocketAddr = both.parse()?;
        services.push(SocketAddr::new(both.ip(), 80));
        node_ports.push(SocketAddr::new(host.address, both.port()));
    }
    let mut clients = Vec::new();
    for (name, network, targets) in [
        ("NodePort", lab.client()?, &node_ports),
        ("pod", network_of_nginx_on(lab, SURVIVOR)?.0, &services),
        ("host", Namespace::open(&host.network)?, &services),
    ] {
        targets
            .iter()
            .try_for_each(|to| await_pods(&network, *to, NODES, LIMIT))?;
        clients.push((
            name,
            Client::asking(network, targets, Query::PatientGet(PATIENCE))?,
        ));
    }
    let began = fault();
    let ended: Vec<_> = clients
        .into_iter()
        .map(|(name, client)| (name, client.stop()))
        .collect();
    let (began, mut failed) = (began?, Vec::new());
    for (name, requests) in ended {
        let mut requests = requests?;
        requests.retain(|request| request.started.ms_since(began) > 0.0);
        let sent = requests.len();
        requests.retain(|request| request.outcome != Outcome::Answered);
        let (late, lost): (Vec<_>, Vec<_>) = requests
            .into_iter()
            .partition(|request| request.outcome == Outcome::Late);
        eprintln!(
            "{name}: {sent} sent, {} failed, {} took over 250 ms",
            lost.len(),
            late.len()
        );
        let describe = |request: &Request| (name, request.outcome, request.started.ms_since(began).round());
        failed.extend(lost.last().map(describe));
    }
    let status = agent_status(lab, &host)?;
    let redraws = status.get("redraws").cloned().unwrap_or_default();
    eprintln!("{redraws}");
    ensure!(failed.is_empty(), "the last failures, in ms: {failed:?}");
    ensure!(
        redraws.get("redrawn").is_some_and(|count| count != 0),
        "no request has drawn a dead pod"
    );
    Ok(())
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn no_connection_fails_while_the_api_server_is_stopped() -> Result<()> {
    let lab = start(|_| {})?;
    let state = lab.state()?;
    let signal = |signal| state.programs.signal(state.supervisor, "kube-apiserver", signal);
    ensure_no_failure(&lab, || {
        ensure!(signal(Signal::STOP)? == 1, "one API server");
        let cut = lab.cut(VICTIM);
        sleep(Duration::from_secs(8));
        signal(Signal::CONT)?;
        sleep(Duration::from_secs(4));
        Ok(cut?.link_down)
    })?;
    lab.down()
}

/// Changes another Service after a pause. kube-proxy then waits for its `minSyncPeriod` before it removes a pod.
fn change_service(lab: &Lab, port: u16) -> Result<()> {
    sleep(Duration::from_millis(300));
    lab.apply(&format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: other}}, spec: {{ports: [{{port: {port}}}]}}}}"
    ))
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn no_connection_fails_beside_a_changing_service() -> Result<()> {
    for (mode, network) in [
        (ProxyMode::Nftables, Network::Routes),
        (ProxyMode::Iptables, Network::Routes),
        (ProxyMode::Nftables, Network::Flannel),
    ] {
        eprintln!("{mode:?}, {network:?}");
        let lab = start(|options| (options.proxy.mode, options.network) = (mode, network))?;
        let change = |port| change_service(&lab, port);
        ensure_no_failure(&lab, || {
            (1..8).try_for_each(change)?;
            let cut = lab.cut(VICTIM)?;
            (8..20).try_for_each(change)?;
            Ok(cut.link_down)
        })?;
        lab.down()?;
    }
    Ok(())
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn no_connection_fails_while_stewards_wait_for_two_of_five() -> Result<()> {
    let lab = start(|options| options.real = 5)?;
    ensure_no_failure(&lab, || {
        let cut = lab.cut_together(&[VICTIM, "node-3"].map(String::from))?;
        sleep(Duration::from_secs(16));
        Ok(cut.ended)
    })?;
    lab.down()
}

/// The clients stop before the surplus replacements are deleted.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn no_connection_fails_in_a_gap() -> Result<()> {
    let lab = start(|_| {})?;
    ensure_no_failure(&lab, || {
        let gap = Gap::make(&lab, VICTIM, |_| {
            sleep(Duration::from_millis(500));
            Ok(())
        })?;
        sleep(Duration::from_secs(2));
        Ok(gap.began)
    })?;
    lab.down()
}

/// The ReplicaSet deletes its surplus pods as in any scale-down. They must serve until kube-proxy has removed them.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn no_connection_fails_until_a_gap_has_settled_if_pods_end_late() -> Result<()> {
    let lab = start(|_| {})?;
    let hook = r#"{"spec": {"template": {"spec": {"containers": [{"name": "nginx", "lifecycle": {"preStop": {"sleep": {"seconds": 3}}}}]}}}}"#;
    lab.kubectl(&["patch", "deployment", "nginx", "--patch", hook])?;
    spread_nginx(&lab, LIMIT)?;
    ensure_no_failure(&lab, || {
        let gap = Gap::make(&lab, VICTIM, |_| {
            sleep(Duration::from_millis(500));
            Ok(())
        })?;
        (1..30).try_for_each(|port| change_service(&lab, port))?;
        await_returned_pods(&lab, LIMIT)?;
        Ok(gap.began)
    })?;
    lab.down()
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn no_connection_fails_with_thirty_services() -> Result<()> {
    let lab = start(|_| {})?;
    for number in 1..30 {
        let manifest = NGINX
            .replace(": nginx", &format!(": web-{number}"))
            .replace(&NGINX_PORT.to_string(), &(NGINX_PORT + number).to_string())
            .replace("replicas: 6", &format!("replicas: {NODES}"))
            .replace("cpu: 100m", "cpu: 20m");
        lab.apply(&manifest)?;
        lab.kubectl(&["rollout", "status", &format!("deployment/web-{number}")])?;
    }
    await_alive(&lab, LIMIT)?;
    ensure_no_failure(&lab, || {
        let cut = lab.cut(VICTIM)?;
        sleep(Duration::from_secs(20));
        Ok(cut.link_down)
    })?;
    lab.down()
}
