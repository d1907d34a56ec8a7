//! One host of a mesh: its own network, PID, mount and host-name namespaces, boot id, BPF file system and
//! disk.

use std::fs::{self, File};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use detector_core::identity::BootId;
use rustix::process::{Pid, Signal, kill_process};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::files::Files;
use super::identity::{HostIdentity, Role, STEWARD_PORT};
use super::options::MeshOptions;
use crate::init::{self, HostSpec};
use crate::kubeconfig::write_json;
use crate::netns::Namespace;
use crate::power::Power;
use crate::process::{self, Running};
use crate::processes;
use crate::service::{Service, last_lines};
use crate::wait::pause;

/// Time limit for a process to end, or to be started by its init.
const PROCESS_LIMIT: Duration = Duration::from_secs(60);
/// Interval of checks while waiting.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// A host, with its namespace and its first process.
#[derive(Debug)]
pub(super) struct Host {
    pub(super) identity: HostIdentity,
    pub(super) power: Power,
    /// Boot id, as all other hosts know it.
    pub(super) boot: BootId,
    pub(super) namespace: Namespace,
    pub(super) init: Running,
}

impl Host {
    /// Boots a host in its network, with a new boot id and its old disk. `cgroup` is the list of a group's
    /// processes, which the host joins.
    pub(super) fn boot(
        files: &Files,
        options: &MeshOptions,
        identity: &HostIdentity,
        namespace: Namespace,
        cgroup: Option<File>,
    ) -> Result<Self> {
        let HostIdentity { name, role, .. } = identity;
        let boot_id = init::new_boot_id()?;
        let config = files.layout.root().join("hosts").join(name);
        fs::create_dir_all(&config)?;
        let services = config.join("services.json");
        let service = Service::new(role.word(), &files.log(name), arguments(files, options, identity)).once();
        write_json(&services, &serde_json::to_value([service])?)?;
        let spec = HostSpec {
            name: name.clone(),
            boot_id: Some(boot_id.clone()),
            disk: files.disk(name),
            services,
            has_bpffs: true,
            hides_root_cpu_group: options.has_cpu_group,
            runtime: None,
        };
        let path = config.join("host.json");
        write_json(&path, &serde_json::to_value(&spec)?)?;
        let log = files.layout.log(&format!("{name}/init"));
        let join = |command: &mut Command| {
            if let Some(cgroup) = cgroup {
                join_cgroup(command, cgroup);
            }
        };
        let init = init::start(&options.launcher, &namespace, &path, &log, join)
            .with_context(|| format!("starting {name}"))?;
        Ok(Self {
            identity: identity.clone(),
            power: Power::On,
            boot: BootId::of(&boot_id),
            namespace,
            init,
        })
    }

    /// Fails if the host has ended without a power cut.
    pub(super) fn check(&mut self, files: &Files) -> Result<()> {
        if self.power == Power::On && self.init.child().try_wait()?.is_some() {
            let name = &self.identity.name;
            bail!(
                "{name} ended\n{}",
                last_lines(&files.layout.log(&format!("{name}/init")), 10)
            );
        }
        Ok(())
    }

    /// Returns the detector's process.
    pub(super) fn process(&self) -> Result<Option<Pid>> {
        let word = self.identity.role.word();
        let is_it = |pid: &Pid| {
            processes::command_line(*pid)
                .get(1)
                .is_some_and(|argument| argument == word)
        };
        Ok(processes::tree(self.init.id())?.into_iter().find(is_it))
    }

    /// Signals only the detector's process.
    pub(super) fn signal(&self, signal: Signal) -> Result<()> {
        let name = &self.identity.name;
        let process = self
            .process()?
            .with_context(|| format!("{name} runs no {}", self.identity.role.word()))?;
        Ok(kill_process(process, signal)?)
    }

    /// Ends the detector's process by a signal and waits for its end. The process does not run again until
    /// `start`.
    pub(super) fn end(&self, signal: Signal) -> Result<()> {
        self.signal(signal)?;
        self.await_no_process()
    }

    /// Runs a program with the host's files, processes and network. Returns its standard output.
    pub(super) fn exec(&self, argv: &[&str]) -> Result<String> {
        let (program, arguments) = argv.split_first().context("an empty command")?;
        let namespace = |kind: &str| File::open(format!("/proc/{}/ns/{kind}", self.init.id()));
        let (mounts, processes) = (namespace("mnt")?, namespace("pid")?);
        let enter = move || {
            let kind = Some(LinkNameSpaceType::Mount);
            Ok(move_into_link_name_space(mounts.as_fd(), kind)?)
        };
        let mut command = self.namespace.command(program);
        command.args(arguments);
        // SAFETY: the closure makes one system call and allocates nothing, which is all that is allowed after
        // a fork.
        unsafe { command.pre_exec(enter) };
        // The PID namespace of a thread's children cannot be changed back here. So this needs a thread of its
        // own.
        let inside = || {
            move_into_link_name_space(processes.as_fd(), Some(LinkNameSpaceType::ProcessID))?;
            process::output(&mut command, PROCESS_LIMIT)
        };
        std::thread::scope(|scope| scope.spawn(inside).join())
            .map_err(|_| anyhow!("the thread that enters panicked"))?
            .with_context(|| format!("on {}", self.identity.name))
    }

    /// Waits until the detector's process has ended and its init has collected it. Before that, the init
    /// would ignore the order to start it.
    pub(super) fn await_no_process(&self) -> Result<()> {
        // A process that is ending has no command line any more, so this counts processes. The end may take
        // long, as the kernel waits for the BPF programs.
        self.wait("ends", || Ok(processes::tree(self.init.id())?.len() == 1))
    }

    /// Starts the detector again.
    pub(super) fn start(&self) -> Result<()> {
        let name = &self.identity.name;
        ensure!(
            self.process()?.is_none(),
            "{name}: the {} runs already",
            self.identity.role.word()
        );
        kill_process(self.init.pid(), Signal::HUP)?;
        self.wait("starts", || Ok(self.process()?.is_some()))
    }

    /// Stops all processes, or continues them.
    pub(super) fn pause(&mut self, stop: bool) -> Result<()> {
        processes::signal_tree(self.init.id(), if stop { Signal::STOP } else { Signal::CONT })?;
        self.power = if stop { Power::Paused } else { Power::On };
        Ok(())
    }

    fn wait(&self, verb: &str, condition: impl Fn() -> Result<bool>) -> Result<()> {
        let deadline = Instant::now() + PROCESS_LIMIT;
        loop {
            let checked = Instant::now();
            if condition()? {
                return Ok(());
            }
            let HostIdentity { name, role, .. } = &self.identity;
            ensure!(
                Instant::now() < deadline,
                "{name}: this did not happen within {} s: its {} {verb}",
                PROCESS_LIMIT.as_secs(),
                role.word()
            );
            pause(CHECK_INTERVAL, checked);
        }
    }
}

/// The command line of an agent or a steward.
fn arguments(files: &Files, options: &MeshOptions, identity: &HostIdentity) -> Vec<String> {
    let mut argv = vec![
        files.detector().display().to_string(),
        identity.role.word().to_owned(),
        format!("--roster={}", files.roster().display()),
        format!("--node-name={}", identity.name),
        format!("--profile={}", options.profile),
        format!("--realtime={}", if options.realtime { "fifo" } else { "normal" }),
        format!("--status-socket={}", files.socket(&identity.name).display()),
    ];
    match identity.role {
        Role::Agent => argv.extend([
            format!("--echo={}", options.echo),
            format!("--kubelet-healthz={}", options.kubelet_healthz),
        ]),
        Role::Steward => argv.push(format!("--steward-port={STEWARD_PORT}")),
    }
    match options.missing_features.get(&identity.name) {
        Some(lack) => [lack.before.clone(), argv, lack.flags.clone()].concat(),
        None => argv,
    }
}

/// Makes a command's process join a cgroup before it runs. So all its children are in the group.
pub(super) fn join_cgroup(command: &mut Command, processes: File) {
    let join = move || {
        rustix::io::write(processes.as_fd(), b"0")?;
        Ok(())
    };
    // SAFETY: the closure makes one system call and allocates nothing, which is all that is allowed after a
    // fork.
    unsafe { command.pre_exec(join) };
}
