//! Clients outside the cluster call an address that MetalLB announces from the victim.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use jiff::Timestamp;
use serde_json::json;

use super::ELECTOR_LEASE;
use crate::add_on::{self, AddOn, metallb};
use crate::client::{Client, PATIENCE, Query, await_pods, request};
use crate::failover::connections::Tally;
use crate::failover::connections::go_clients::{GoClients, import_server};
use crate::failover::gap::Gap;
use crate::failover::gate::host;
use crate::failover::production::{ControlPlane, Scenario, Trial, VICTIM};
use crate::failover::round::await_recovery;
use crate::lab::Lab;
use crate::machine::Power;
use crate::moment::Moment;
use crate::netns::Namespace;
use crate::topology::{API_PORT, Host, VIRTUAL_API};
use crate::wait::until;
use crate::workload::{NGINX_PODS, NGINX_PORT};

/// MetalLB elects by a hash of node and address. For this one, the victim wins, and `node-2` is second.
pub const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 102);

/// Time limit of the waits that are not measured.
const LIMIT: Duration = Duration::from_secs(120);
/// MetalLB alone has moved the address after this time.
const MEMBERLIST_LIMIT: Duration = Duration::from_secs(10);
/// Time limit from the cut to Ready replacements.
const READY_LIMIT: Duration = Duration::from_secs(80);
/// Longer than a window, and shorter than `move-after`.
const GAP: Duration = Duration::from_millis(600);
/// The clients go on for this time after a fault, or after the address has moved.
const TAIL: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(10);

/// What happens to the victim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// It loses its power, and leads nothing.
    Death,
    /// It also leads etcd, the controller manager and the scheduler, and holds the Lease of kube-vip.
    DeathOfLeader,
    /// It is drained, and then rebooted.
    Reboot,
    /// The network loses it for less than `move-after`.
    Gap,
}

/// What a fault has cost. Times are in ms from its start.
#[derive(Debug, Default)]
pub struct Outcome {
    /// When the client first had another node's MAC address for [`ADDRESS`].
    pub moved: Option<f64>,
    /// The clients `new`, `grpc` and `grpc_retry`. Each begins 100 calls a second, and waits for 3 s.
    pub clients: Vec<(String, Tally)>,
    /// When the replacements were Ready.
    pub ready: Option<f64>,
    /// When the kube-proxy of a survivor had sent a connection to each pod.
    pub forwarded: Option<f64>,
    /// When a survivor took the Lease of kube-vip, if that was before the end of the other measurements.
    pub elected: Option<f64>,
    /// When the address of keepalived answered again.
    pub api_address: Option<f64>,
}

/// Creates a LoadBalancer Service with the policy `Cluster` for the pods of nginx, and lets MetalLB follow our label.
pub fn balance(lab: &Lab, address: Ipv4Addr) -> Result<()> {
    add_on::install(lab, AddOn::Metallb)?;
    metallb::follow_label(lab)?;
    let spec = json!({"type": "LoadBalancer", "selector": {"app": "nginx"}, "ports": [{"port": 80}]});
    lab.apply(
        &json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "front"}, "spec": spec})
            .to_string(),
    )?;
    metallb::assign(lab, "front", address)
}

/// Deploys all that [`play`] needs.
pub fn deploy(lab: &Lab) -> Result<()> {
    lab.apply(&import_server(lab)?)?;
    lab.apply(include_str!("../../../manifests/elector.yaml"))?;
    balance(lab, ADDRESS)
}

/// Waits until the client reaches a pod through this address, and returns the running node that announces it.
pub fn await_announcer(lab: &Lab, address: Ipv4Addr, is_wanted: impl Fn(&str) -> bool) -> Result<String> {
    let (client, mut found) = (lab.client()?, None);
    until("the address is announced, and answers", LIMIT, || {
        let answers = request(&client, (address, 80).into())?.outcome == crate::client::Outcome::Answered;
        let known = client.enter(|| metallb::announcer(address))??;
        found = None;
        for node in lab
            .state()?
            .hosts
            .into_iter()
            .filter(|node| node.power == Power::On)
        {
            let mac = Namespace::open(&node.network)?.hardware_address("eth0")?;
            if known == Some(mac.map(|byte| format!("{byte:02x}")).join(":")) {
                found = Some(node.name);
            }
        }
        Ok(answers && found.as_deref().is_some_and(&is_wanted))
    })
    .with_context(|| format!("announced by {found:?}"))?;
    found.context("no announcer")
}

/// Causes a fault, and restores the lab. Without `awaits_pods`, it does not wait for replacements.
pub fn play(lab: &Lab, fault: Fault, awaits_pods: bool) -> Result<Outcome> {
    let mut scenario = Scenario::new(ControlPlane::Stacked);
    if fault == Fault::DeathOfLeader {
        scenario = scenario.with_leaders();
        give_lease_to_victim(lab)?;
    }
    let trial = Trial::prepare(lab, scenario)?;
    let (client, target) = (lab.client()?, SocketAddr::from((ADDRESS, 80)));
    let survivor = SocketAddr::from((Host(1).address(), NGINX_PORT));
    if fault == Fault::Reboot {
        lab.kubectl(&["drain", VICTIM, "--pod-selector=app=nginx"])?;
    }
    await_announcer(lab, ADDRESS, |node| node == VICTIM)?;
    for target in [target, survivor, (Host(2).address(), NGINX_PORT).into()] {
        await_pods(&client, target, NGINX_PODS, LIMIT)?;
    }
    let has_keepalived = Namespace::open(&host(lab, VICTIM)?.network)?
        .exec(&["ip", "-o", "addr"])?
        .contains(&format!(" {VIRTUAL_API}/"));
    let grpc = GoClients::outside(lab, target)?;
    let new = Client::asking(client.clone(), &[target], Query::PatientGet(PATIENCE))?;
    let before = client.enter(|| metallb::announcer(ADDRESS))??;
    let (mut outcome, is_over) = (Outcome::default(), AtomicBool::new(false));
    let first = |holds: &(dyn Fn() -> bool + Sync)| {
        client.enter(|| {
            while !is_over.load(Ordering::Relaxed) {
                if holds() {
                    return Some(Moment::now());
                }
                sleep(POLL);
            }
            None
        })
    };
    let has_moved = || metallb::announcer(ADDRESS).is_ok_and(|mac| mac.is_some() && mac != before);
    let has_api = || {
        let answers = || TcpStream::connect_timeout(&(VIRTUAL_API, API_PORT).into(), POLL * 10).is_ok();
        // Until the cut, the victim answers. keepalived is slower than MetalLB with our label.
        has_keepalived && has_moved() && answers()
    };
    let (began, lost) = scope(|scope| {
        let watches = [scope.spawn(|| first(&has_moved)), scope.spawn(|| first(&has_api))];
        let mut cause = || match fault {
            Fault::Gap => Gap::lasting(lab, VICTIM, GAP).map(|gap| (gap.began, gap.began)),
            Fault::Reboot => {
                let began = Moment::now();
                lab.shut_down(VICTIM).map(|()| (began, began))
            }
            Fault::Death | Fault::DeathOfLeader => {
                let cut = trial.cut(if awaits_pods {
                    READY_LIMIT
                } else {
                    MEMBERLIST_LIMIT
                })?;
                outcome.ready = cut.timeline.ready;
                if outcome.ready.is_some() {
                    await_pods(&client, survivor, NGINX_PODS, LIMIT)?;
                    outcome.forwarded = Some(Moment::now().ms_since(cut.cut.started));
                }
                until("the address moves", LIMIT, || client.enter(has_moved))?;
                Ok((cut.cut.started, cut.cut.link_down))
            }
        };
        let times = cause().inspect(|_| sleep(TAIL));
        is_over.store(true, Ordering::Relaxed);
        let (began, lost) = times?;
        for (watch, time) in watches
            .into_iter()
            .zip([&mut outcome.moved, &mut outcome.api_address])
        {
            let at = watch.join().map_err(|_| anyhow!("a watch panicked"))??;
            *time = at.map(|at| at.ms_since(began));
        }
        anyhow::Ok((began, lost))
    })?;
    let clients = [("new".to_owned(), new.stop()?)].into_iter().chain(grpc.stop()?);
    outcome.clients = clients
        .map(|(name, calls)| (name, Tally::of_cut(&calls, began, lost)))
        .collect();
    if fault == Fault::DeathOfLeader && !lease(lab, "holderIdentity")?.starts_with(VICTIM) {
        let acquired = lease(lab, "acquireTime")?.parse::<Timestamp>()?.as_nanosecond();
        outcome.elected = Some((acquired - i128::from(began.unix_ns)) as f64 / 1e6).filter(|ms| *ms > 0.0);
    }
    match fault {
        Fault::Gap => await_recovery(lab, VICTIM, LIMIT)?,
        Fault::Reboot => lab.kubectl(&["uncordon", VICTIM]).and_then(|_| trial.reset())?,
        Fault::Death | Fault::DeathOfLeader => trial.reset()?,
    }
    Ok(outcome)
}

fn lease(lab: &Lab, field: &str) -> Result<String> {
    lab.kubectl(&[
        "-n",
        "kube-system",
        "get",
        "lease",
        ELECTOR_LEASE,
        &format!("-o=jsonpath={{.spec.{field}}}"),
    ])
}

/// An elector that finds its own name in the Lease renews it.
fn give_lease_to_victim(lab: &Lab) -> Result<()> {
    lab.kubectl(&["-n", "kube-system", "rollout", "status", "daemonset/elector"])?;
    until("the Lease exists", LIMIT, || {
        Ok(lease(lab, "holderIdentity").is_ok())
    })?;
    let patch = json!({"spec": {"holderIdentity": VICTIM, "renewTime": null}}).to_string();
    lab.kubectl(&[
        "-n",
        "kube-system",
        "patch",
        "lease",
        ELECTOR_LEASE,
        "--type=merge",
        "-p",
        &patch,
    ])?;
    until("the victim renews the Lease", LIMIT, || {
        Ok(!lease(lab, "renewTime")?.is_empty())
    })
}
