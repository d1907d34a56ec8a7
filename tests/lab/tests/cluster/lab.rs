//! Tests of the lab itself. It serves clients, installs agents and stewards with the given settings, cuts and
//! pauses hosts, and leaves nothing behind.
#![expect(clippy::indexing_slicing, reason = "a missing field of a status is null")]

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use detector_lab::client::{Outcome, request};
use detector_lab::control::{HostState, State};
use detector_lab::failover::await_alive;
use detector_lab::lab::Lab;
use detector_lab::machine::{Cut, Power};
use detector_lab::netns::Namespace;
use detector_lab::options::Options;
use detector_lab::pods::{agent_status, steward_statuses};
use detector_lab::processes::find_role;
use detector_lab::wait::until;
use detector_lab::workload::nginx_targets;
use rustix::process::Pid;
use serde_json::Value;

use crate::{LIMIT, agents_and_stewards, eventually, up};

pub(crate) fn sends_clients_to_pods(lab: &Lab) -> Result<()> {
    let state = lab.state()?;
    let targets = nginx_targets(&state);
    ensure!(targets.len() == 3, "{targets:?}");
    for target in &targets {
        let answer = request(&lab.client()?, *target)?;
        ensure!(
            answer.outcome == Outcome::Answered,
            "no answer through {target}: {answer:?}"
        );
    }

    // The address of the service works too, as for any process on a node.
    let service = lab.kubectl(&["get", "service", "nginx", "-o", "jsonpath={.spec.clusterIP}"])?;
    let node = state.hosts.first().context("no host")?;
    let answer = request(
        &Namespace::open(&node.network)?,
        SocketAddr::new(service.trim().parse()?, 80),
    )?;
    ensure!(
        answer.outcome == Outcome::Answered,
        "no answer by the service's address: {answer:?}"
    );
    Ok(())
}

/// Process ids of the agents or stewards on a host.
fn running(lab: &Lab, role: &str, host: &str) -> Result<Vec<Pid>> {
    let hosts = lab.state()?.hosts;
    let host = hosts.iter().find(|state| state.name == host);
    find_role(host.context("no such host")?.init, "detector", role)
}

/// The kubelet starts a killed agent again. The agent answers in a container with the rights that it needs.
pub(crate) fn restarts_an_agent(lab: &Lab) -> Result<()> {
    let before = running(lab, "agent", "node-1")?;
    ensure!(before.len() == 1, "one agent: {before:?}");
    ensure!(lab.kill_agent("node-1")? == 1, "one agent");
    until("node-1 runs another agent", LIMIT, || {
        let now = running(lab, "agent", "node-1")?;
        Ok(now.len() == 1 && now != before)
    })?;
    await_alive(lab, LIMIT)?;
    for host in &lab.state()?.hosts {
        let mut last = None;
        let works = |status: &Value| {
            let text = |field: &str| status[field].as_str().unwrap_or_default().to_owned();
            ["tcx", "clsact"].contains(&text("echo_mode").as_str())
                && text("scheduling").starts_with("SCHED_FIFO")
        };
        until("its agent works as on a host", LIMIT, || {
            let answer = agent_status(lab, host);
            let is_fine = answer.as_ref().is_ok_and(works);
            last = Some(answer);
            Ok(is_fine)
        })
        .with_context(|| format!("{}: {last:#?}", host.name))?;
    }
    Ok(())
}

/// Stewards get another mode, so Kubernetes replaces them. Agents run on.
pub(crate) fn changes_mode(lab: &Lab) -> Result<()> {
    let hosts = ["node-1", "node-2", "node-3"];
    let of = |role: &str| {
        let running = hosts.map(|host| running(lab, role, host));
        running.into_iter().collect::<Result<Vec<_>>>()
    };
    let (agents, stewards) = (of("agent")?, of("steward")?);
    lab.reconfigure(&agents_and_stewards("enforce"))?;
    await_alive(lab, LIMIT)?;
    // A rollout does not wait for the end of the old pods.
    eventually(|| {
        for (old, new) in stewards.iter().zip(of("steward")?) {
            ensure!(
                new.len() == 1 && *old != new,
                "the stewards were {old:?}, and are {new:?}"
            );
        }
        for status in steward_statuses(lab, &lab.state()?) {
            let status = status?;
            ensure!(status["mode"] == "enforce", "{status:#}");
        }
        Ok(())
    })?;
    ensure!(of("agent")? == agents, "other agents than {agents:?}");
    Ok(())
}

/// State of a host before a power cut. It is compared with the state after the cut.
pub(crate) struct Victim {
    host: HostState,
    network: u64,
    kept: PathBuf,
}

impl Victim {
    pub(crate) fn new(lab: &Lab, name: &str) -> Result<Self> {
        let mut hosts = lab.state()?.hosts.into_iter();
        let host = hosts.find(|host| host.name == name).context("no such host")?;
        let kept = lab.layout().disk(name).join("lib/kept");
        fs::write(&kept, "a")?;
        Ok(Self {
            network: fs::metadata(&host.network)?.ino(),
            host,
            kept,
        })
    }

    /// Checks that the host is off: no process runs there, and its link is down.
    pub(crate) fn is_off(&self, lab: &Lab, cut: &Cut) -> Result<()> {
        let Self { host, network, .. } = self;
        ensure!(
            cut.ended.ms_since(cut.started) < 50.0,
            "the cut took too long: {cut:?}"
        );
        let processes = fs::read_dir("/proc")?.filter_map(Result::ok).filter(|entry| {
            fs::metadata(entry.path().join("ns/net")).is_ok_and(|meta| meta.ino() == *network)
        });
        let states = processes.filter_map(|entry| fs::read_to_string(entry.path().join("status")).ok());
        // A process that was just starting another one sleeps in the kernel, until both stop.
        let is_stopped =
            |status: &String| status.contains("T (stopped)") || status.contains("D (disk sleep)");
        let running: Vec<_> = states.filter(|status| !is_stopped(status)).collect();
        ensure!(running.is_empty(), "processes run after the cut: {running:#?}");
        let links = lab.hub()?.exec(&["ip", "-br", "link", "show", &host.name])?;
        ensure!(links.contains("DOWN"), "its link is up: {links}");
        let hosts = lab.state()?.hosts;
        let mut off = hosts.iter().filter(|host| host.power == Power::Off);
        ensure!(
            off.any(|off| off.name == host.name),
            "the lab does not report it as off"
        );
        Ok(())
    }

    /// Checks that the host has booted again, from the same disk.
    pub(crate) fn is_back(&self, lab: &Lab) -> Result<()> {
        let hosts = lab.state()?.hosts;
        let now = hosts.iter().find(|host| host.name == self.host.name);
        ensure!(
            now.context("no such host")?.boot_id != self.host.boot_id,
            "the same boot id after a power cut"
        );
        ensure!(self.kept.exists(), "the disk did not survive the power cut");
        Ok(())
    }
}

pub(crate) fn pauses_a_host(lab: &Lab) -> Result<()> {
    let stopped = lab.pause("node-1")?;
    ensure!(
        stopped >= 4,
        "{stopped} processes stopped: init, containerd, kubelet, kube-proxy at least"
    );
    ensure!(lab.cut("nobody").is_err() && lab.heal("node-2").is_err());
    ensure!(lab.resume("node-1")? >= stopped);
    await_alive(lab, LIMIT)
}

/// Traces of a lab that can be found from outside.
struct Traces {
    name: String,
    root: PathBuf,
    /// Inodes of its network namespaces.
    networks: BTreeSet<u64>,
}

impl Traces {
    fn of(lab: &Lab, state: &State) -> Result<Self> {
        let hub = PathBuf::from(format!("/proc/{}/ns/net", state.supervisor));
        let hosts = state.hosts.iter().map(|host| host.network.clone());
        let paths = hosts.chain([hub, state.client.clone()]);
        let networks = paths
            .map(|path| Ok(fs::metadata(path)?.ino()))
            .collect::<Result<_>>()?;
        let root = lab.layout().root().to_owned();
        Ok(Self {
            name: lab.layout().name().to_owned(),
            root,
            networks,
        })
    }

    /// Descriptions of all traces that are still there.
    fn left(&self) -> Result<Vec<String>> {
        let mut left = Vec::new();
        for entry in fs::read_dir("/proc")?.filter_map(Result::ok) {
            let network = fs::metadata(entry.path().join("ns/net")).map(|meta| meta.ino());
            let words = fs::read(entry.path().join("cmdline")).unwrap_or_default();
            let words = String::from_utf8_lossy(&words).replace('\0', " ");
            let named = words.contains(&self.root.display().to_string());
            if named || network.is_ok_and(|inode| self.networks.contains(&inode)) {
                left.push(format!("process {}: {words}", entry.file_name().display()));
            }
        }
        let cgroups = Path::new("/sys/fs/cgroup");
        let hierarchies = fs::read_dir(cgroups)?
            .filter_map(Result::ok)
            .map(|entry| entry.path());
        for hierarchy in hierarchies
            .chain([cgroups.to_owned()])
            .filter(|path| path.is_dir())
        {
            for entry in fs::read_dir(hierarchy)?.filter_map(Result::ok) {
                if entry.file_name().to_string_lossy().contains(&self.name) {
                    left.push(format!("cgroup {}", entry.path().display()));
                }
            }
        }
        if fs::read_to_string("/proc/self/mountinfo")?.contains(&self.name) {
            left.push("a mount".to_owned());
        }
        if self.root.exists() {
            left.push(format!("folder {}", self.root.display()));
        }
        Ok(left)
    }
}

pub(crate) fn leaves_nothing(lab: Lab) -> Result<()> {
    let traces = Traces::of(&lab, &lab.state()?)?;
    ensure!(
        !traces.left()?.is_empty(),
        "a running lab has no traces, so this test cannot find any"
    );
    let began = Instant::now();
    lab.down()?;
    eprintln!("the lab ends: {:.1} s", began.elapsed().as_secs_f64());
    let left = traces.left()?;
    ensure!(left.is_empty(), "left behind: {left:#?}");
    Ok(())
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn lab_leaves_nothing_when_its_supervisor_is_killed() -> Result<()> {
    let lab = up(&Options::unique("killed")
        .with_nodes(1)
        .with_detector(agents_and_stewards("observe")))?;
    // One node has room for one of the three stewards.
    ensure!(running(&lab, "steward", "node-1")?.len() == 1);
    let state = lab.state()?;
    let traces = Traces::of(&lab, &state)?;
    let pid = Pid::from_raw(i32::try_from(state.supervisor)?).context("no process id")?;
    rustix::process::kill_process(pid, rustix::process::Signal::KILL)?;
    // The supervisor itself stays a zombie, without a namespace or a command line, until this test ends.
    until("nothing is left", LIMIT, || Ok(traces.left()?.is_empty()))
        .with_context(|| format!("left behind: {:#?}", traces.left()))
}
