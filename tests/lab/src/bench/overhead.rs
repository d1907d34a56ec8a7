//! `lab bench overhead`: measures the costs of an agent for its host, in meshes of several sizes: while all members
//! live, and in small ones while one of them is dead.

mod bare_sender;
mod figures;
mod syscalls;
mod usage;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use detector_core::identity::MemberId;
use rustix::process::Pid;
use xtask_options::OverheadOptions;

use self::figures::{AgentCost, Figures, State};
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

/// Measures each size.
pub(super) fn run(options: &OverheadOptions, detector: &Path) -> Result<ExitCode> {
    ensure!(options.seconds > 0, "--seconds 0: at least 1 is needed");
    let mut progress = Progress::terminal();
    let mut figures = Figures::new(options.seconds);
    for &nodes in &options.nodes {
        progress.stage(&format!("{nodes} nodes"), |progress| {
            measure(nodes, options.seconds, detector, &mut figures, progress)
        })?;
        // The document is written after each size, as the user may stop a long run.
        if let Some(path) = &options.json {
            figures.write(path)?;
        }
    }
    figures.print()?;
    Ok(ExitCode::SUCCESS)
}

fn measure(
    nodes: u8,
    seconds: u64,
    detector: &Path,
    figures: &mut Figures,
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
    let bare_cpu_percent = bare_sender::measure(&mesh, time)?;
    figures.add(
        nodes,
        State::Idle,
        &spend_idle(&agents, time)?,
        Some(bare_cpu_percent),
    );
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
    figures.add(nodes, State::Dead, &spend(&agents, time)?, None);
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

/// Measures idle agents. The counters of system calls cost them processor time, so this time is measured before.
fn spend_idle(agents: &BTreeMap<String, Pid>, time: Duration) -> Result<Vec<AgentCost>> {
    let before: Vec<_> = agents.iter().map(read_usage).collect::<Result<_>>()?;
    sleep(time);
    let after: Vec<_> = agents.iter().map(read_usage).collect::<Result<_>>()?;
    let mut costs = spend(agents, time)?;
    for (cost, (usage, earlier)) in costs.iter_mut().zip(after.iter().zip(&before)) {
        cost.cpu_percent = usage.since(earlier).cpu_percent();
    }
    Ok(costs)
}

/// Measures these agents for some time, and counts their system calls meanwhile.
fn spend(agents: &BTreeMap<String, Pid>, time: Duration) -> Result<Vec<AgentCost>> {
    let mut counter = SyscallCounter::start(agents.values().copied())?;
    let mut read = |agent: (&String, &Pid)| anyhow::Ok((read_usage(agent)?, counter.of(*agent.1)?));
    let before: Vec<_> = agents.iter().map(&mut read).collect::<Result<_>>()?;
    sleep(time);
    let costs = agents.iter().zip(before).map(|(agent, (earlier, syscalls))| {
        let (usage, total) = read(agent)?;
        ensure!(total > syscalls, "{}: no system call was counted", agent.0);
        Ok(AgentCost::new(&usage, &usage.since(&earlier), total - syscalls))
    });
    costs.collect()
}

fn read_usage((name, process): (&String, &Pid)) -> Result<Usage> {
    Usage::read(*process).with_context(|| format!("the agent of {name}"))
}
