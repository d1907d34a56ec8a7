//! The first process of a host. It mounts the host's own file systems, starts the container runtime, and
//! keeps services running. When it is killed, the kernel kills all other processes of the host at the same
//! time.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::mount::{
    MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_bind, mount_change, unmount,
};
use rustix::process::{Pid, Signal, WaitOptions, kill_process};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe};
use serde::{Deserialize, Serialize};

use crate::lab::Launcher;
use crate::netns::Namespace;
use crate::process::Running;
use crate::service::Service;
use crate::signals::Signals;
use crate::{cgroup, process, requirements};

/// Delay before an ended service is started again.
const RESTART_DELAY: Duration = Duration::from_millis(300);
/// Time that a service gets to end after SIGTERM.
const STOP_GRACE: Duration = Duration::from_secs(5);
/// Time limit for containerd to start, and for each import of an image. An emulated host is slow.
const RUNTIME_LIMIT: Duration = Duration::from_secs(300);

/// Description of a host.
#[derive(Debug, Serialize, Deserialize)]
pub struct HostSpec {
    /// Its host name.
    pub name: String,
    /// A UUID, new with every boot. A host with a kernel of its own has that kernel's.
    pub boot_id: Option<String>,
    /// Folder that survives a power cut. It holds `/var/lib` and `/var/log`.
    pub disk: PathBuf,
    /// File with a JSON list of services. It is read at the start and at every SIGHUP.
    pub services: PathBuf,
    /// Whether the BPF file system is mounted. Some distributions do not mount it.
    pub has_bpffs: bool,
    /// Whether no thread can move to the root group of the cpu controller, as with cgroups of version 2. Otherwise an agent
    /// leaves a group that has no time for real-time threads.
    pub hides_root_cpu_group: bool,
    /// The container runtime, if the host has one.
    pub runtime: Option<Runtime>,
}

/// containerd, which must be ready before anything else starts.
#[derive(Debug, Serialize, Deserialize)]
pub struct Runtime {
    /// containerd itself.
    pub(crate) service: Service,
    /// The cgroup of all pods, relative to each controller.
    pub(crate) cgroup: String,
    /// Names of images, and the archives from which it imports them.
    pub(crate) images: Vec<(String, PathBuf)>,
}

/// Returns a new random boot id.
pub(crate) fn new_boot_id() -> Result<String> {
    let text = fs::read_to_string("/proc/sys/kernel/random/uuid")?;
    Ok(text.trim().to_owned())
}

/// Starts the first process of a new PID namespace inside a host's network. `adjust` may change the command.
pub fn start(
    launcher: &Launcher,
    namespace: &Namespace,
    spec: &Path,
    log: &Path,
    adjust: impl FnOnce(&mut Command),
) -> Result<Running> {
    fs::create_dir_all(log.parent().context("a log without a folder")?)?;
    let log = fs::OpenOptions::new().create(true).append(true).open(log)?;
    let mut command = launcher.command();
    process::die_with_parent(&mut command);
    namespace.enter_command(&mut command);
    command.arg("init").arg(spec);
    command.env_clear().env("PATH", requirements::PATH);
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    // The process leaves the terminal's process group, because Ctrl-C is for the caller of `lab up`.
    command.process_group(0);
    adjust(&mut command);
    let here = fs::File::open("/proc/self/ns/pid")?;
    // SAFETY: this changes only the PID namespace of this thread's next child.
    unsafe { unshare_unsafe(UnshareFlags::NEWPID) }?;
    let init = Running::start(command);
    move_into_link_name_space(here.as_fd(), Some(LinkNameSpaceType::ProcessID))?;
    init
}

/// Runs a host until the process is killed.
pub(crate) fn run(spec: &Path) -> Result<()> {
    if std::process::id() != 1 {
        bail!("a host's init is the first process of its PID namespace, started by `lab up`");
    }
    let signals = Signals::block(&[libc::SIGCHLD, libc::SIGHUP])?;
    let spec: HostSpec = serde_json::from_slice(&fs::read(spec)?)?;
    set_up_host(&spec)?;
    let mut manager = ServiceManager::default();
    if let Some(runtime) = &spec.runtime {
        cgroup::create(&runtime.cgroup)?;
        manager.desired.push(runtime.service.clone());
        manager.step(Instant::now());
        start_runtime(&mut manager, runtime)?;
    }
    loop {
        manager.desired = serde_json::from_slice(&fs::read(&spec.services)?).context("reading services")?;
        manager
            .desired
            .extend(spec.runtime.iter().map(|runtime| runtime.service.clone()));
        manager.ended.clear();
        keep(&mut manager, &signals)?;
    }
}

/// Sets the host's mounts, name and boot id.
fn set_up_host(spec: &HostSpec) -> Result<()> {
    // SAFETY: this process has one thread, and no memory or descriptor table is unshared.
    unsafe { unshare_unsafe(UnshareFlags::NEWNS | UnshareFlags::NEWUTS) }?;
    mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
    // SAFETY: the pointer and the length belong to one live string.
    if unsafe { libc::sethostname(spec.name.as_ptr().cast(), spec.name.len()) } != 0 {
        return Err(io::Error::last_os_error()).context("sethostname");
    }
    let (lib, log) = (spec.disk.join("lib"), spec.disk.join("log"));
    for folder in [&lib, &log] {
        fs::create_dir_all(folder)?;
    }
    mount("proc", "/proc", "proc", MountFlags::empty(), None).context("mounting /proc")?;
    if let Some(boot_id) = &spec.boot_id {
        let file = spec.disk.with_extension("boot_id");
        fs::write(&file, format!("{boot_id}\n"))?;
        mount_bind(&file, "/proc/sys/kernel/random/boot_id").context("the boot id")?;
    }
    mount_bind(&lib, "/var/lib").context("mounting /var/lib")?;
    mount_bind(&log, "/var/log").context("mounting /var/log")?;
    mount("tmpfs", "/run", "tmpfs", MountFlags::empty(), None).context("mounting /run")?;
    // An agent arms no gate in a container without this file. A lab's host has one link, so nothing can pass its gate.
    fs::write("/run/unsafe-gate-in-container", "").context("allowing the gate")?;
    // The machine's file system has the pins of its own agent.
    while unmount("/sys/fs/bpf", UnmountFlags::DETACH).is_ok() {}
    if spec.hides_root_cpu_group {
        let threads = Path::new(cgroup::CPU).join("tasks");
        mount_bind("/dev/null", threads).context("hiding the root group's threads")?;
    }
    if spec.has_bpffs {
        mount("bpf", "/sys/fs/bpf", "bpf", MountFlags::empty(), None).context("mounting /sys/fs/bpf")?;
    }
    Ok(())
}

/// Waits for containerd and imports the images. A disk that was used before already has them.
fn start_runtime(manager: &mut ServiceManager, runtime: &Runtime) -> Result<()> {
    let deadline = Instant::now() + RUNTIME_LIMIT;
    let ctr = |arguments: &[&str]| {
        let mut command = Command::new("ctr");
        process::die_with_parent(&mut command);
        command.args(["-n", "k8s.io"]).args(arguments);
        process::output(&mut command, RUNTIME_LIMIT)
    };
    let present = loop {
        // A check of the socket is cheaper than a program that fails.
        if Path::new("/run/containerd/containerd.sock").exists()
            && let Ok(present) = ctr(&["images", "ls", "-q"])
        {
            break present;
        }
        if Instant::now() > deadline {
            bail!("containerd did not answer within {} s", RUNTIME_LIMIT.as_secs());
        }
        std::thread::sleep(Duration::from_millis(20));
        manager.reap();
        manager.step(Instant::now());
    };
    for (name, archive) in &runtime.images {
        if !present.lines().any(|line| line == name) {
            ctr(&["images", "import", &archive.display().to_string()])?;
        }
    }
    Ok(())
}

/// Keeps the services running until SIGHUP asks to read the list again.
fn keep(manager: &mut ServiceManager, signals: &Signals) -> Result<()> {
    loop {
        manager.reap();
        let now = Instant::now();
        manager.step(now);
        let limit = manager
            .next()
            .map(|at| at.saturating_duration_since(now))
            .map(Timespec::try_from);
        match poll(
            &mut [PollFd::new(signals, PollFlags::IN)],
            limit.transpose()?.as_ref(),
        ) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        while let Some(signal) = signals.take() {
            if signal == libc::SIGHUP {
                return Ok(());
            }
        }
    }
}

/// Starts and stops processes so that exactly the desired services run.
#[derive(Default)]
struct ServiceManager {
    desired: Vec<Service>,
    running: BTreeMap<i32, Process>,
    /// Earliest time at which an ended service may start again.
    not_before: BTreeMap<String, Instant>,
    /// Services that have ended and must not be started again.
    ended: BTreeSet<String>,
}

struct Process {
    pid: Pid,
    service: Service,
    /// Set if the process was asked to end. It is killed at this time.
    stopping: Option<Instant>,
}

impl ServiceManager {
    /// Stops services that are no longer desired in this form. Starts desired services that do not run.
    fn step(&mut self, now: Instant) {
        for process in self.running.values_mut() {
            let wanted = self.desired.contains(&process.service);
            match process.stopping {
                None if !wanted => {
                    signal(process.pid, Signal::TERM);
                    process.stopping = Some(now + STOP_GRACE);
                }
                Some(at) if at <= now => signal(process.pid, Signal::KILL),
                _ => {}
            }
        }
        for service in &self.desired {
            let runs = self
                .running
                .values()
                .any(|process| process.service.name == service.name);
            let waits = self.not_before.get(&service.name).is_some_and(|at| *at > now);
            if runs || waits || self.ended.contains(&service.name) {
                continue;
            }
            match service.command().and_then(|mut command| command.spawn()) {
                Ok(child) => {
                    let process = Process {
                        pid: Pid::from_child(&child),
                        service: service.clone(),
                        stopping: None,
                    };
                    self.running.insert(process.pid.as_raw_pid(), process);
                }
                Err(error) => {
                    eprintln!("{}: cannot be started: {error}", service.name);
                    self.not_before.insert(service.name.clone(), now + RESTART_DELAY);
                }
            }
        }
    }

    /// Collects all processes that have ended: services, and orphans, which are also children of this
    /// process.
    fn reap(&mut self) {
        while let Ok(Some((pid, status))) = rustix::process::wait(WaitOptions::NOHANG) {
            let Some(process) = self.running.remove(&pid.as_raw_pid()) else {
                continue;
            };
            let how = process::ended(ExitStatus::from_raw(status.as_raw()));
            eprintln!("{}: {how}", process.service.name);
            if !process.service.restart {
                self.ended.insert(process.service.name);
            } else if process.stopping.is_none() {
                self.not_before
                    .insert(process.service.name, Instant::now() + RESTART_DELAY);
            }
        }
    }

    /// Returns the time at which `step` must be called again, even if no process ends before.
    fn next(&self) -> Option<Instant> {
        let stops = self.running.values().filter_map(|process| process.stopping);
        let starts = self
            .desired
            .iter()
            .filter_map(|service| self.not_before.get(&service.name).copied());
        let now = Instant::now();
        stops.chain(starts.filter(|at| *at > now)).min()
    }
}

fn signal(pid: Pid, signal: Signal) {
    // The next `reap` collects a process that has just ended.
    let _ = kill_process(pid, signal);
}
