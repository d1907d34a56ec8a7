//! `lab bench overhead`: measures the costs of an agent for its host, in meshes of several sizes: while all members
//! live, and in small ones while one of them is dead.

mod bare_sender;
mod syscalls;
mod usage;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use detector_bench::{Report, Unit};
use detector_core::identity::MemberId;
use rustix::process::Pid;
use serde_json::json;
use xtask_options::OverheadOptions;

use self::syscalls::SyscallCounter;
use self::usage::Usage;
use crate::lab::Launcher;
use crate::mesh::{Mesh, MeshOptions};
use crate::progress::Progress;

/// Wait before the first measurement. The agents greet each other and spread news of the start for some seconds. After
/// 10 s, they return the memory of the start.
const WARM_UP: Duration = Duration::from_secs(15);
/// Largest mesh in which a host dies. Only the eight observers of a dead host work more, in each size. But the hosts of a
/// large mesh need all processors of a small machine. Then more hosts seem silent, and their observers need even more.
const LARGEST_WITH_DEATH: u8 = 50;
/// Time limit for the verdicts about the dead host.
const VERDICT_LIMIT: Duration = Duration::from_secs(10);
/// Exists if the kernel passes bridged packets through its firewall (`br_netfilter`).
const BRIDGE_FIREWALL: &str = "/proc/sys/net/bridge";

/// How the figures are counted, for readers of the document.
const LEGEND: &str = "one sample for each agent; in the state dead, for each observer of the dead node, from its verdict on. \
    cpu_percent: of one processor, with the kernel's work for the agent's packets on the virtual link, also that of the receiver; \
    in the state idle, it is measured before the counters of system calls start; \
    bare_cpu_percent: of a loop that only sleeps and sends one datagram in each slot, measured just before; \
    rss_mib: with the pages of the program, which all agents of a machine share; anon_mib: without them; \
    kib_s and packets_s: IP packets with their headers, as eth0 counts them, and ARP; \
    syscalls_s: by counters of perf(1) at sys_enter; wakeups_s: voluntary switches in /proc";

/// Measures each size.
pub(super) fn run(options: &OverheadOptions, detector: &Path) -> Result<ExitCode> {
    ensure!(options.seconds > 0, "--seconds 0: at least 1 is needed");
    let config = json!({"seconds": options.seconds, "figures": LEGEND});
    detector_bench::run("overhead", config, options.json.as_deref(), |report| {
        options.nodes.iter().try_for_each(|&nodes| {
            let name = format!("{nodes} nodes");
            report.part(&name, |report| {
                Progress::terminal().stage(&name, |progress| {
                    measure(nodes, options.seconds, detector, report, progress)
                })
            })
        })
    })
}

fn measure(
    nodes: u8,
    seconds: u64,
    detector: &Path,
    report: &mut Report,
    progress: &mut Progress,
) -> Result<()> {
    let time = Duration::from_secs(seconds);
    let options = MeshOptions {
        nodes,
        ..MeshOptions::new("overhead", detector.to_owned(), Launcher::this())
    };
    let mut mesh = Mesh::up(&options, progress)?;
    for node in mesh.nodes() {
        // The bridge would send each packet for the dead host to all others, and the counters would include it.
        mesh.hub()
            .exec(&["ip", "link", "set", node, "type", "bridge_slave", "flood", "off"])?;
    }
    if Path::new(BRIDGE_FIREWALL).exists() {
        // The bridge stands for a switch, but the kernel charges its work to the agent that sends.
        mesh.hub().sysctl("net.bridge.bridge-nf-call-iptables", "0")?;
    }
    sleep(WARM_UP);
    let mut agents = mesh.agent_processes()?;
    let (idle, dead) = (format!("{nodes}/idle"), format!("{nodes}/dead"));
    let bare = bare_sender::measure(&mesh, time)?;
    report.push(format!("{idle}/bare_cpu_percent"), Unit::Percent, bare);
    // The counters of system calls cost CPU time, which matters in an idle agent.
    let cpu = cpu_percents(&agents, time)?;
    report.extend(format!("{idle}/cpu_percent"), Unit::Percent, cpu);
    add_costs(&agents, time, &idle, report)?;
    if nodes > LARGEST_WITH_DEATH {
        return mesh.down();
    }
    let victim = agents
        .keys()
        .next_back()
        .context("a mesh without agents")?
        .clone();
    let observers = observers(&mesh, &victim)?;
    let death = mesh.cut(&victim)?;
    let verdicts = mesh.await_verdicts(&death, VERDICT_LIMIT)?;
    ensure!(!verdicts.is_empty(), "no steward has declared {victim} dead");
    agents.retain(|name, _| observers.contains(name));
    let cpu = add_costs(&agents, time, &dead, report)?;
    report.extend(format!("{dead}/cpu_percent"), Unit::Percent, cpu);
    let wrong = mesh.false_verdicts()?;
    ensure!(wrong.is_empty(), "living hosts were declared dead: {wrong:?}");
    mesh.down()
}

/// Returns the hosts that probe this one. The death of a host costs only its observers something.
fn observers(mesh: &Mesh, subject: &str) -> Result<Vec<String>> {
    let id = MemberId::of_node(subject);
    let mut observers = Vec::new();
    for node in mesh.nodes() {
        if mesh
            .agent(node)?
            .subjects
            .iter()
            .any(|probed| probed.subject == id)
        {
            observers.push(node.to_owned());
        }
    }
    ensure!(!observers.is_empty(), "nobody observes {subject}");
    Ok(observers)
}

fn cpu_percents(agents: &BTreeMap<String, Pid>, time: Duration) -> Result<Vec<f64>> {
    let before: Vec<_> = agents.iter().map(read_usage).collect::<Result<_>>()?;
    sleep(time);
    let percent = |(agent, earlier)| Ok(read_usage(agent)?.since(earlier).cpu_percent());
    agents.iter().zip(&before).map(percent).collect()
}

/// Adds all costs of these agents but their CPU shares, which it returns.
fn add_costs(
    agents: &BTreeMap<String, Pid>,
    time: Duration,
    prefix: &str,
    report: &mut Report,
) -> Result<Vec<f64>> {
    let mut counter = SyscallCounter::start(agents.values().copied())?;
    let mut read = |agent: (&String, &Pid)| anyhow::Ok((read_usage(agent)?, counter.of(*agent.1)?));
    let before: Vec<_> = agents.iter().map(&mut read).collect::<Result<_>>()?;
    sleep(time);
    let costs = agents.iter().zip(before).map(|(agent, (earlier, syscalls))| {
        let (usage, total) = read(agent)?;
        ensure!(total > syscalls, "{}: no system call was counted", agent.0);
        let spent = usage.since(&earlier);
        let rate = |count: u64| count as f64 / spent.seconds;
        let mut add = |name, unit, sample| report.push(format!("{prefix}/{name}"), unit, sample);
        add("rss_mib", Unit::MiB, usage.resident_kib as f64 / 1024.0);
        add("anon_mib", Unit::MiB, usage.anonymous_kib as f64 / 1024.0);
        add("tx_kib_s", Unit::KiBPerSecond, rate(spent.sent.bytes) / 1024.0);
        add(
            "rx_kib_s",
            Unit::KiBPerSecond,
            rate(spent.received.bytes) / 1024.0,
        );
        add("tx_packets_s", Unit::PerSecond, rate(spent.sent.packets));
        add("rx_packets_s", Unit::PerSecond, rate(spent.received.packets));
        add("syscalls_s", Unit::PerSecond, rate(total - syscalls));
        add("wakeups_s", Unit::PerSecond, rate(spent.wakeups));
        Ok(spent.cpu_percent())
    });
    costs.collect()
}

fn read_usage((name, process): (&String, &Pid)) -> Result<Usage> {
    Usage::read(*process).with_context(|| format!("the agent of {name}"))
}
