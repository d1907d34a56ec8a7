//! `lab bench soak --gates`: healthy hosts with armed gates must lose no packet, although their agents are killed.

use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use detector_core::gate::{GateState, GateStatus};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};
use serde_json::json;
use xtask_options::SoakOptions;

use crate::detector::NAMESPACE;
use crate::failover::gap::single_pod;
use crate::failover::gate::{await_state, hosts_off, opt_in};
use crate::failover::stateful;
use crate::lab::{Lab, Launcher};
use crate::options::Options;
use crate::report::{Report, list};
use crate::topology::Host;
use crate::workload::while_cordoned;

/// So each host has three guards.
const NODES: u8 = 4;
/// Shortest time from one kill to the next.
const ROUND: Duration = Duration::from_secs(30);
/// Agents that were killed stay away for this time at least, which is more than a lease.
const AWAY: Duration = Duration::from_secs(4);

/// Runs the bench. The kernel counts each packet that meets a gate without a lease, also while no agent runs.
pub(super) fn run(wanted: &SoakOptions, detector: &Path) -> Result<ExitCode> {
    let options = Options {
        real: NODES,
        csi_driver: false,
        quick_node_status: false,
        ..stateful::options(Some(detector))
    };
    let mut report = Report::new(
        "soak-gates",
        json!({"minutes": wanted.minutes, "seed": wanted.seed, "nodes": NODES}),
    );
    let lab = stateful::up(&options, &Launcher::this())?;
    let hosts: Vec<Host> = options.nodes().collect();
    deploy_pods(&lab, &hosts)?;
    opt_in(&lab)?;
    let mut gates = await_armed(&lab, &hosts)?;
    let mut random = SmallRng::seed_from_u64(wanted.seed);
    let (mut kills, mut unarmed_ms) = (0, Vec::new());
    let end = Instant::now() + Duration::from_mins(wanted.minutes);
    while Instant::now() < end {
        let began = Instant::now();
        // If all die at once, no guard is left to release a gate. That is part of the gate's price.
        let number = random.random_range(1..hosts.len());
        let victims: Vec<String> = hosts
            .choose_multiple(&mut random, number)
            .map(|host| host.name())
            .collect();
        for victim in &victims {
            kills += lab.kill_agent(victim)?;
        }
        std::thread::sleep(AWAY);
        // The kubelet would wait longer and longer before it restarts the same pod.
        for victim in &victims {
            let selectors = [
                &format!("--field-selector=spec.nodeName={victim}"),
                "--selector=app.kubernetes.io/component=agent",
            ];
            lab.kubectl(&[&["-n", NAMESPACE, "delete", "pods"], &selectors[..]].concat())?;
        }
        gates = await_armed(&lab, &hosts)?;
        unarmed_ms.push(began.elapsed().as_secs_f64() * 1e3);
        eprintln!("{victims:?} killed; {} packets dropped so far", dropped(&gates));
        std::thread::sleep(ROUND.saturating_sub(began.elapsed()));
    }
    report.add("armed_again", unarmed_ms);
    let (dropped, reboots) = (dropped(&gates), hosts_off(&lab)?);
    let totals = [
        ("kills", kills as u64),
        ("dropped_packets", dropped),
        ("reboots", reboots as u64),
    ];
    if let Some(path) = &wanted.json {
        let mut fields = vec![("series", list(&report.series)?), ("gates", list(&gates)?)];
        fields.extend(totals.map(|(name, total)| (name, total.to_string())));
        std::fs::write(path, report.document_with(&fields)?)?;
    }
    writeln!(std::io::stdout(), "{}{totals:?}", report.table())?;
    lab.down()?;
    ensure!(
        dropped == 0 && reboots == 0,
        "healthy hosts were harmed: {gates:?}"
    );
    Ok(ExitCode::SUCCESS)
}

/// Gives each node a pod that could be forced.
fn deploy_pods(lab: &Lab, hosts: &[Host]) -> Result<()> {
    for host in hosts {
        let name = host.name();
        let others: Vec<String> = hosts
            .iter()
            .map(|other| other.name())
            .filter(|other| *other != name)
            .collect();
        while_cordoned(
            lab,
            &others.iter().map(String::as_str).collect::<Vec<_>>(),
            || {
                lab.apply(&single_pod("default", &name, &host.zone()))?;
                lab.kubectl(&[
                    "rollout",
                    "status",
                    &format!("statefulset/{name}"),
                    "--timeout=90s",
                ])
            },
        )?;
    }
    Ok(())
}

fn await_armed(lab: &Lab, hosts: &[Host]) -> Result<Vec<GateStatus>> {
    hosts
        .iter()
        .map(|host| await_state(lab, &host.name(), GateState::Armed))
        .collect()
}

fn dropped(gates: &[GateStatus]) -> u64 {
    gates.iter().map(|gate| gate.enforced.packets).sum()
}
