//! Nodes with a gate, and the faults that shut it. The benches repeat these faults, and the tests check each one.

use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use detector_core::gate::{GateState, GateStatus, Record};
use detector_core::identity::BootId;
use detector_core::names::GATE;
use kube::ResourceExt as _;

use super::stateful::{Fence, LIMIT, Move};
use crate::control::HostState;
use crate::lab::Lab;
use crate::moment::Moment;
use crate::pods::agent_status;
use crate::power::Power;
use crate::topology::{CLIENT, STORAGE};
use crate::wait::until;

/// Time limit of a handshake with the old pod, and the pause before the next one.
const KNOCK: Duration = Duration::from_millis(50);

/// Gives all Nodes the label. The machine may be virtual, but all hosts share its clock.
pub fn opt_in(lab: &Lab) -> Result<()> {
    lab.kubectl(&["label", "nodes", "--all", "--overwrite", &format!("{GATE}=0s")])
        .map(drop)
}

/// The state of a host.
pub fn host(lab: &Lab, node: &str) -> Result<HostState> {
    let mut hosts = lab.state()?.hosts.into_iter();
    hosts
        .find(|host| host.name == node)
        .with_context(|| format!("no host {node:?}"))
}

/// Waits until the agent of a node reports such a gate.
pub fn await_status(lab: &Lab, node: &str, holds: impl Fn(&GateStatus) -> bool) -> Result<GateStatus> {
    let mut last = Err(anyhow!("not asked"));
    let waited = until(&format!("the gate of {node} is as expected"), LIMIT, || {
        last = agent_status(lab, &host(lab, node)?).and_then(|status| {
            Ok(serde_json::from_value(
                status.get("gate").context("no gate")?.clone(),
            )?)
        });
        Ok(last.as_ref().is_ok_and(&holds))
    });
    waited.with_context(|| format!("{last:?}"))?;
    last
}

/// Waits until the gate of a node is in this state, and has no reason to leave it.
pub fn await_state(lab: &Lab, node: &str, state: GateState) -> Result<GateStatus> {
    await_status(lab, node, |gate| gate.state == state && gate.obstacle.is_none())
}

/// Waits until the record on a Node says that its gate is on.
pub fn await_record(lab: &Lab, node: &str) -> Result<()> {
    let boot = BootId::of(&host(lab, node)?.boot_id);
    lab.with_cluster(|cluster| {
        until(&format!("the record of {node} has guards"), LIMIT, || {
            let found = cluster
                .nodes()?
                .into_iter()
                .find(|found| found.name_any() == node);
            let record = found.and_then(|found| Record::parse(found.annotations().get(GATE)?));
            Ok(record.is_some_and(|record| record.is_on_in(boot)))
        })
    })
}

/// Number of hosts that have rebooted themselves, or whose power was cut.
pub fn hosts_off(lab: &Lab) -> Result<usize> {
    Ok(lab
        .state()?
        .hosts
        .iter()
        .filter(|host| host.power == Power::Off)
        .count())
}

/// Drops the packets that match a rule of nftables in the hub, while `meanwhile` runs. `hook` says where.
///
/// # Errors
/// Fails if nft or `meanwhile` does. The packets pass again in any case.
pub fn while_dropping<T>(
    lab: &Lab,
    (family, hook): (&str, &str),
    rule: &str,
    meanwhile: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let hub = lab.hub()?;
    let table = format!(
        "table {family} fault {{ chain fault {{ type filter hook {hook} priority 0; {rule} drop; }}; }}"
    );
    hub.exec(&["nft", &table])?;
    let result = meanwhile();
    hub.exec(&["nft", "delete", "table", family, "fault"]).and(result)
}

/// Drops the packets that match these rules in the bridge, also those from and to the hub itself.
pub(crate) fn dropping(
    lab: &Lab,
    number: usize,
    rules: &[&str],
    meanwhile: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let rules: String = rules.iter().map(|rule| format!("{rule} drop; ")).collect();
    let chains = ["prerouting", "postrouting"]
        .map(|hook| format!("chain {hook} {{ type filter hook {hook} priority 0; {rules} }};"));
    let (hub, table) = (lab.hub()?, format!("table bridge fault{number}"));
    hub.exec(&["nft", &format!("{table} {{ {} }}", chains.join(" "))])?;
    meanwhile()?;
    hub.exec(&["nft", &format!("delete {table}")]).map(drop)
}

/// Lets a node reach only its storage and the client, while `meanwhile` runs. Nothing but its gate then stops its pods.
pub fn while_cut_off_from_cluster<T>(
    lab: &Lab,
    node: &str,
    meanwhile: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let hook = format!("ingress device \"{node}\"");
    while_dropping(
        lab,
        ("netdev", &hook),
        &format!("ip daddr != {{ {STORAGE}, {CLIENT} }}"),
        meanwhile,
    )
}

/// Takes the links of all nodes away for this time, as the reboot of a central switch does.
pub fn reboot_switch(lab: &Lab, time: Duration) -> Result<()> {
    let (hub, hosts) = (lab.hub()?, lab.state()?.hosts);
    let set = |state| {
        hosts
            .iter()
            .try_for_each(|host| hub.exec(&["ip", "link", "set", &host.name, state]).map(drop))
    };
    set("down")?;
    std::thread::sleep(time);
    set("up")
}

/// The end of a fault that a gate has met.
#[derive(Debug, Clone, Copy)]
pub struct Aftermath {
    /// Whether the victim was fenced. It has then rebooted itself, and is off.
    pub was_fenced: bool,
    /// Connections that the old pod accepted after the commit.
    pub late_answers: usize,
}

impl Move<'_> {
    /// Causes a fault that ends by itself, and waits until the victim has rebooted or is in use again. Meanwhile, the client
    /// keeps connecting to the old pod's own address.
    ///
    /// # Errors
    /// Fails if neither happens, or if the victim reboots without a fence.
    pub fn survive(&self, fault: impl FnOnce() -> Result<()>) -> Result<Aftermath> {
        let (lab, victim) = (self.lab, &self.victim);
        let address = lab.kubectl(&["get", "pod", &self.old.name, "-o", "jsonpath={.status.podIP}"])?;
        let pod = SocketAddr::new(address.trim().parse()?, self.database.engine().port());
        let client = lab.client()?;
        client.exec(&[
            "ip",
            "route",
            "replace",
            address.trim(),
            "via",
            &host(lab, victim)?.address.to_string(),
        ])?;
        let answers = || TcpStream::connect_timeout(&pod, KNOCK).is_ok();
        client.enter(|| until("the old pod answers before the fault", LIMIT, || Ok(answers())))??;
        let is_over = AtomicBool::new(false);
        let knock = || {
            let mut answered = Vec::new();
            while !is_over.load(Ordering::Relaxed) {
                answered.extend(answers().then(Moment::now));
                std::thread::sleep(KNOCK);
            }
            answered
        };
        let (ended, answered) = std::thread::scope(|scope| {
            let knocker = scope.spawn(|| client.enter(knock));
            let ended = fault().and_then(|()| self.await_end());
            is_over.store(true, Ordering::Relaxed);
            (ended, knocker.join())
        });
        let (has_rebooted, answered) = (ended?, answered.map_err(|_| anyhow!("the client panicked"))??);
        let committed_at = self.committed_at();
        ensure!(
            has_rebooted == committed_at.is_some(),
            "{victim}: reboot {has_rebooted}, commit {committed_at:?}"
        );
        let is_late = |at: &&Moment| committed_at.is_some_and(|commit| at.monotonic_ns > commit.monotonic_ns);
        Ok(Aftermath {
            was_fenced: has_rebooted,
            late_answers: answered.iter().filter(is_late).count(),
        })
    }

    /// Returns whether the victim has rebooted. Otherwise, its Node has no taint left, and its gate is open.
    fn await_end(&self) -> Result<bool> {
        let (lab, victim) = (self.lab, &self.victim);
        let mut has_rebooted = false;
        until(&format!("{victim} reboots or recovers"), LIMIT, || {
            has_rebooted = host(lab, victim)?.power == Power::Off;
            let nodes = lab.with_cluster(|cluster| cluster.nodes())?;
            let mut nodes = nodes
                .iter()
                .filter(|node| node.metadata.name.as_ref() == Some(victim));
            Ok(
                has_rebooted
                    || nodes.any(|node| node.spec.as_ref().is_some_and(|spec| spec.taints.is_none())),
            )
        })?;
        if has_rebooted {
            Fence::wait(lab, victim, "the proof is Gate", |fence| {
                fence.proof() == Some("gate")
            })?;
        } else {
            await_status(lab, victim, |gate| gate.state != GateState::Shut)?;
        }
        Ok(has_rebooted)
    }
}
