//! Tests of two real agents that observe each other, and of `detector doctor`. One host answers by its kernel
//! program, and the other one by its agent's socket. The reports of agents and doctor must be true.

use std::fs::File;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use aya::programs::LinkOrder;
use detector::clock;
use detector::datapath::{cleanup, detach};
use detector::disk::StateDir;
use detector::doctor::Level;
use detector::status::StatusRequest;
use detector_lab::mesh::{AgentView, DoctorReport, Role, RosterEntry, read_status, roster_text};
use detector_lab::mounts::BPFFS;
use detector_lab::process::{Running, ended, wait_for};
use detector_lab::wait::{runtime, until};
use rustix::mount::{MountFlags, mount_remount};
use rustix::thread::{CapabilitySet, remove_capability_from_bounding_set};
use tempfile::TempDir;

use crate::neighbours::{Neighbour, SHOT};
use crate::net::{Net, best_mode, in_a_net, no_tcx, v4};
use crate::pins::kernel_objects;

/// Host whose kernel program answers probes.
const SUBJECT: &str = "subject";
/// Host whose agent answers probes by its socket.
const OBSERVER: &str = "observer";

/// Limit for each wait. The machine may be busy.
const PATIENCE: Duration = Duration::from_secs(60);
/// Limit for the end of an agent. An agent that leaves waits 2 s for its stewards.
const GOODBYE: Duration = Duration::from_secs(20);

/// Variable with the lockdown mode in which this kernel was booted. It is only set for such a kernel.
const LOCKDOWN: &str = "DETECTOR_LOCKDOWN";

/// Capabilities to load programs, and to read the programs of others.
const LOADING: &[CapabilitySet] = &[CapabilitySet::BPF, CapabilitySet::SYS_ADMIN];
/// The same capabilities, and the one to remove filters.
const LOADING_AND_FILTERS: &[CapabilitySet] = &[
    CapabilitySet::BPF,
    CapabilitySet::SYS_ADMIN,
    CapabilitySet::NET_ADMIN,
];

/// Files of two agents: their keys, and a roster. The roster also names a steward, which does not run.
struct Pair<'a> {
    net: &'a Net,
    folder: TempDir,
}

impl<'a> Pair<'a> {
    fn new(net: &'a Net) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let entry = |(role, name, last)| {
            let state = StateDir::open(&folder.path().join(name))?;
            Ok(RosterEntry {
                role,
                name,
                address: v4(last),
                key: state.keygen(name, clock::random_key()?)?,
            })
        };
        let entries = [
            (Role::Agent, SUBJECT, 2),
            (Role::Agent, OBSERVER, 3),
            (Role::Steward, "steward", 9),
        ];
        let entries = entries.into_iter().map(entry).collect::<Result<Vec<_>>>()?;
        std::fs::write(folder.path().join("roster"), roster_text(&entries))?;
        Ok(Self { net, folder })
    }

    fn at(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// The command `detector ROLE` on a host, as root without the capabilities in `lacks`.
    fn detector(&self, role: &str, name: &str, lacks: &'static [CapabilitySet]) -> Command {
        let program = std::env::var_os("DETECTOR_BIN").map(PathBuf::from);
        let program =
            program.unwrap_or_else(|| Path::new(env!("CARGO_BIN_EXE_lab")).with_file_name("detector"));
        let host = if name == SUBJECT {
            &self.net.subject
        } else {
            &self.net.observer
        };
        let mut command = host.command(program);
        let place = |option: &str, file: &str| format!("--{option}={}", self.at(file).display());
        command.args([
            role,
            &place("roster", "roster"),
            &place("state-dir", name),
            &place("status-socket", &format!("{name}.sock")),
        ]);
        // An emulated guest on a slow machine is too slow for the other profiles. Its agent would never count
        // as able.
        command.env("DETECTOR_PROFILE", "wan");
        if name == OBSERVER {
            // Pins are named by interface, and the pins of the other host already have these names.
            command.args(["--echo=user", &place("bpffs", "nowhere")]);
        }
        let drop_capabilities = move || {
            let mut lacks = lacks.iter();
            Ok(lacks.try_for_each(|one| remove_capability_from_bounding_set(*one))?)
        };
        // SAFETY: the closure only makes system calls, and allocates nothing. Nothing else is allowed after a
        // fork.
        unsafe { command.pre_exec(drop_capabilities) };
        command
    }

    /// Runs an agent of the subject until its kernel program answers. Then only the program is left.
    fn leave_kernel_program(&self) -> Result<()> {
        let _agent = self.start(SUBJECT, &[])?;
        self.await_status(SUBJECT, "that its kernel answers", works_by_kernel)?;
        Ok(())
    }

    fn start(&self, name: &str, lacks: &'static [CapabilitySet]) -> Result<Running> {
        let mut command = self.detector("agent", name, lacks);
        command
            .args([&format!("--node-name={name}"), "--kubelet-healthz=off"])
            // These agents see the kernel's threads, and a change to them would outlive the test.
            .arg("--softirq=leave")
            .stderr(File::create(self.at(&format!("{name}.log")))?);
        Running::start(command)
    }

    /// Waits until the status of an agent meets a condition. `what` describes the condition.
    fn await_status(&self, name: &str, what: &str, is_met: impl Fn(&AgentView) -> bool) -> Result<AgentView> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            // The agent may not answer yet.
            let status = read_status(&self.at(&format!("{name}.sock")));
            match status {
                Ok(status) if is_met(&status) => return Ok(status),
                status => ensure!(
                    Instant::now() < deadline,
                    "{name} does not report {what}: {status:?}\n{}",
                    self.log(name)?
                ),
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    fn log(&self, name: &str) -> Result<String> {
        Ok(std::fs::read_to_string(self.at(&format!("{name}.log")))?)
    }

    /// Findings of the doctor on the subject's host, without the capabilities in `lacks`.
    fn run_doctor(&self, lacks: &'static [CapabilitySet]) -> Result<DoctorReport> {
        let mut command = self.detector("doctor", SUBJECT, lacks);
        DoctorReport::of(&command.arg("--output=json").output()?)
    }
}

/// Whether the agent hears the other host.
fn observes(agent: &AgentView) -> bool {
    agent.subjects.iter().any(|subject| subject.rtt_ms.is_some())
}

/// Whether the agent observes, and its kernel program answers probes.
fn works_by_kernel(agent: &AgentView) -> bool {
    agent.echo_mode == best_mode().as_str() && observes(agent)
}

/// Whether the agent observes, and its socket answers probes.
fn works_by_socket(agent: &AgentView) -> bool {
    agent.echo_mode == "user" && observes(agent) && agent.echo_obstacle.is_none()
}

/// No packet reaches the socket here, and the kernel reports no new tcx program. So only the missing probes show it.
#[test]
fn calm_agent_checks_its_hook_when_probes_stop() -> Result<()> {
    in_a_net(|net| {
        let pair = Pair::new(net)?;
        let _agents = [pair.start(SUBJECT, &[])?, pair.start(OBSERVER, &[])?];
        let mut drops = Neighbour::new("drops", SHOT)?;
        // 30 probes take 3 s. The checks have just become rare then.
        pair.await_status(SUBJECT, "30 echoes of its kernel", |agent| {
            agent
                .packets
                .get("echoed")
                .is_some_and(|(kernel, _)| *kernel >= 30)
        })?;
        match no_tcx() {
            None => drops.join(net, LinkOrder::first())?,
            Some(_) => drops.filter(net, 1)?,
        }
        let hidden_at = Instant::now();
        pair.await_status(SUBJECT, "that it has moved its hook", |agent| {
            agent.echo_reason.contains("lost once")
        })?;
        let took = hidden_at.elapsed();
        eprintln!("moved after {} ms", took.as_millis());
        // Two regular checks would need 9 s.
        ensure!(took < Duration::from_secs(7), "{took:?}");
        Ok(())
    })
}

/// This works on any kernel, also with lockdown. The doctor must report the lockdown mode of
/// `DETECTOR_LOCKDOWN`.
#[test]
fn kernel_answers_and_doctor_reports_it() -> Result<()> {
    in_a_net(|net| {
        let pair = Pair::new(net)?;
        let _agents = [pair.start(SUBJECT, &[])?, pair.start(OBSERVER, &[])?];
        pair.await_status(OBSERVER, "that it hears the other", works_by_socket)?;
        pair.await_status(SUBJECT, "that its kernel has answered", |agent| {
            let echoed = agent.packets.get("echoed");
            works_by_kernel(agent) && echoed.is_some_and(|(kernel, _)| *kernel > 0)
        })?;
        let report = pair.run_doctor(&[])?;
        for feature in [
            "bpffs",
            "kernel program",
            "TC ingress",
            "agent",
            "agent's echo",
            "lockdown",
        ] {
            let finding = report.findings.get(feature);
            ensure!(
                finding.is_some_and(|finding| finding.level == Level::Fine),
                "{feature}: {report:#?}"
            );
        }
        if let Ok(mode) = std::env::var(LOCKDOWN) {
            let found = report.findings.get("lockdown").map(|finding| &finding.found);
            ensure!(
                found.is_some_and(|found| found.starts_with(&format!("{mode};"))),
                "{found:?}, and not {mode}"
            );
        }
        Ok(())
    })
}

/// The agent must remove the kernel program of an earlier agent. This program would still answer, and would
/// keep the echoes for the new agent.
#[test]
fn agent_uses_its_socket_when_it_may_not_load_programs() -> Result<()> {
    in_a_net(|net| {
        let pair = Pair::new(net)?;
        let _observer = pair.start(OBSERVER, &[])?;
        pair.leave_kernel_program()?;
        let _agent = pair.start(SUBJECT, LOADING)?;
        pair.await_status(SUBJECT, "that its socket answers", works_by_socket)?;
        Ok(())
    })
}

#[test]
fn agent_reports_old_hooks_until_they_are_removed() -> Result<()> {
    in_a_net(|net| {
        let pair = Pair::new(net)?;
        let _observer = pair.start(OBSERVER, &[])?;
        pair.leave_kernel_program()?;
        // This is like a volume that is mounted read-only.
        mount_remount(BPFFS, MountFlags::BIND | MountFlags::RDONLY, "")?;
        let _agent = pair.start(SUBJECT, LOADING_AND_FILTERS)?;
        let agent = pair.await_status(SUBJECT, "an obstacle", |agent| agent.echo_obstacle.is_some())?;
        let obstacle = agent.echo_obstacle.clone().unwrap_or_default();
        ensure!(obstacle.starts_with("removing "), "{obstacle}");
        ensure!(!observes(&agent), "it hears echoes: {agent:?}");
        until(&format!("it logs {obstacle:?}"), PATIENCE, || {
            Ok(pair.log(SUBJECT)?.contains(&obstacle))
        })?;
        let report = pair.run_doctor(LOADING_AND_FILTERS)?;
        let echo = report.findings.get("agent's echo").context("no finding")?;
        ensure!(
            echo.level == Level::Degraded && echo.found.contains(&obstacle),
            "{echo:?}"
        );
        // `detector cleanup` does the same.
        mount_remount(BPFFS, MountFlags::BIND, "")?;
        net.subject.enter(|| detach(Path::new(BPFFS)))??;
        pair.await_status(SUBJECT, "that its socket answers", works_by_socket)?;
        Ok(())
    })
}

#[test]
fn leaving_agent_does_not_restore_removed_hooks() -> Result<()> {
    in_a_net(|net| {
        let pair = Pair::new(net)?;
        let _observer = pair.start(OBSERVER, &[])?;
        let mut agent = pair.start(SUBJECT, &[])?;
        pair.await_status(SUBJECT, "that its kernel answers", works_by_kernel)?;
        let runtime = runtime()?;
        let socket = pair.at(&format!("{SUBJECT}.sock"));
        runtime.block_on(detector::status::ask(&socket, StatusRequest::Leave))?;
        // The agent still runs, as it waits for an answer of its steward.
        net.subject.enter(|| cleanup(Path::new(BPFFS)))??;
        let status = wait_for(agent.child(), GOODBYE)?.context("the agent does not end")?;
        ensure!(status.success(), "{}", ended(status));
        let left = kernel_objects(net)?;
        ensure!(left.is_empty(), "{left:#?}");
        Ok(())
    })
}
