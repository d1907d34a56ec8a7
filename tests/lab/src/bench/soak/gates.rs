//! `lab bench soak --gates`: healthy hosts with armed gates must lose no packet, although their agents are killed. A client
//! calls a pod on each host all the time.
//!
//! A host that loses all three guards at once must reach the API server before its lease ends. If that is slow, the gate shuts,
//! which is part of its price. The bench fails all the same, and counts these rounds apart to show the cause.

use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use detector_bench::{Report, Unit};
use detector_core::gate::{GateState, GateStatus};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};
use serde_json::json;
use xtask_options::SoakOptions;

use crate::client::{Client, Outcome};
use crate::detector::NAMESPACE;
use crate::failover::gap::single_pod;
use crate::failover::gate::{await_state, host, hosts_off, opt_in};
use crate::failover::stateful;
use crate::lab::{Lab, Launcher};
use crate::options::Options;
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
    let config = json!({"minutes": wanted.minutes, "seed": wanted.seed, "nodes": NODES});
    detector_bench::run("soak-gates", config, wanted.json.as_deref(), |report| {
        measure(wanted, detector, report)
    })
}

fn measure(wanted: &SoakOptions, detector: &Path, report: &mut Report) -> Result<()> {
    let options = Options {
        real: NODES,
        csi_driver: false,
        quick_node_status: false,
        ..stateful::options(Some(detector))
    };
    let lab = stateful::up(&options, &Launcher::this())?;
    let hosts: Vec<Host> = options.nodes().collect();
    deploy_pods(&lab, &hosts)?;
    let pods = route_to_pods(&lab, &hosts)?;
    opt_in(&lab)?;
    let mut gates = await_armed(&lab, &hosts)?;
    let mut random = SmallRng::seed_from_u64(wanted.seed);
    let mut kills = 0;
    let mut harm = Harm::default();
    let client = Client::start(lab.client()?, &pods)?;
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
        let before = std::mem::replace(&mut gates, await_armed(&lab, &hosts)?);
        for ((host, before), after) in hosts.iter().zip(before).zip(&gates) {
            let has_lost_all = number == hosts.len() - 1 && !victims.contains(&host.name());
            harm.note(has_lost_all, after.enforced != before.enforced);
        }
        report.push("armed_again", Unit::Ms, began.elapsed().as_secs_f64() * 1e3);
        eprintln!("{victims:?} killed; {} packets dropped so far", dropped(&gates));
        std::thread::sleep(ROUND.saturating_sub(began.elapsed()));
    }
    let requests = client.stop()?;
    let answers = |pod: &SocketAddr| {
        let of_pod = requests.iter().filter(|request| request.target == *pod);
        of_pod
            .filter(|request| request.outcome == Outcome::Answered)
            .count()
    };
    let answers: Vec<usize> = pods.iter().map(answers).collect();
    let (dropped, reboots) = (dropped(&gates), hosts_off(&lab)?);
    let totals = [
        ("kills", kills as u64),
        ("dropped_packets", dropped),
        ("reboots", reboots as u64),
        ("requests", requests.len() as u64),
        ("answers", answers.iter().sum::<usize>() as u64),
        ("lost_all_guards", harm.lost_all_guards),
        ("shut_without_guards", harm.shut_without_guards),
        ("shut_with_a_guard", harm.shut_with_a_guard),
    ];
    for (name, total) in totals {
        report.push(name, Unit::Count, total as f64);
    }
    gates.iter().try_for_each(|gate| report.record(gate))?;
    lab.down()?;
    ensure!(
        answers
            .iter()
            .all(|answers| answers * pods.len() * 2 > requests.len()),
        "a pod has answered less than half of its requests, so its gate had too little to drop: {answers:?}"
    );
    ensure!(
        dropped == 0 && harm.shut_with_a_guard == 0 && reboots == 0,
        "healthy hosts were harmed: {harm:?}, {gates:?}"
    );
    Ok(())
}

/// Counts what happened to each host in each round.
#[derive(Debug, Default)]
struct Harm {
    lost_all_guards: u64,
    shut_without_guards: u64,
    shut_with_a_guard: u64,
}

impl Harm {
    fn note(&mut self, has_lost_all_guards: bool, was_shut: bool) {
        self.lost_all_guards += u64::from(has_lost_all_guards);
        self.shut_without_guards += u64::from(was_shut && has_lost_all_guards);
        self.shut_with_a_guard += u64::from(was_shut && !has_lost_all_guards);
    }
}

/// Lets the client reach the pod of each host directly, so that each answer passes that host's gate. Returns their addresses.
fn route_to_pods(lab: &Lab, hosts: &[Host]) -> Result<Vec<SocketAddr>> {
    let client = lab.client()?;
    let route = |node: &Host| {
        let name = node.name();
        let pod = lab.kubectl(&[
            "get",
            "pod",
            &format!("{name}-0"),
            "-o",
            "jsonpath={.status.podIP}",
        ])?;
        let via = host(lab, &name)?.address.to_string();
        client.exec(&["ip", "route", "replace", pod.trim(), "via", &via])?;
        Ok(SocketAddr::new(pod.trim().parse()?, 80))
    };
    hosts.iter().map(route).collect()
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
