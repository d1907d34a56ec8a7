//! Health of the host's parts. A task of its own runs the checks and applies the rules. The results go to the
//! mesh, to `detector status` and to the Node.
#![expect(
    clippy::disallowed_methods,
    reason = "this file does IO: it checks at fixed times, and runs long checks in other threads"
)]

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use detector::cli::config::AgentConfig;
use detector::clock;
use detector::host::disk_checks::{self, DiskFindings};
use detector::host::hung_disk::HungDisks;
use detector::host::interfaces::Interfaces;
use detector::host::kernel_log::KernelLog;
use detector::host::kubelet;
use detector::host::mounts::{Mounts, live};
use detector::host::pids::{check_pid_usage, explain_fork_failure};
use detector::host::pod_checks::PodReachability;
use detector::host::problems::{HostCondition, Problems};
use detector::host::processes::{
    has_one_ended, host_room, log_reports_hung_tasks, room, running, waiting_in_the_kernel,
};
use detector::host::rules::{HostPart, HostProblem, Problem};
use detector::host::services::Services;
use detector::host::storage::{Storage, describe_hung_task};
use detector::host::user_rules::UserRules;
use detector::netlink::monitor::InterfaceMonitor;
use detector::signals::KernelSignal;
use detector::signals::tcp_checks::TcpCheckHandle;
use detector_common::packet::health;
use detector_core::time::Instant;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::spawn_blocking;

/// Interval between two checks of the services. The interfaces are checked too, as an event may have been missed.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Interval while something is wrong. A short one finds a recovery soon.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval of the cheap checks: the disks' counters, the processes of the runtime, and the room for new processes.
const QUICK_INTERVAL: Duration = Duration::from_secs(2);
/// Interval at which the mounts are read while the kernel's log reports no failure. The disks that the node needs hardly
/// ever change, and a host can have thousands of mounts.
const MOUNTS_INTERVAL: Duration = Duration::from_mins(5);
/// Delay from a change of the interfaces to their check. Pods start in bursts, and each adds an interface and
/// routes.
const INTERFACES_DELAY: Duration = Duration::from_millis(100);

/// Number of signals that can wait. More are dropped, and the next check finds what they reported.
const MAILBOX: usize = 64;

/// Health of the host, as it is published.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct HealthUpdate {
    /// For the mesh, as bits of [`detector_common::packet::health`].
    pub(super) bits: u32,
    /// For the Node.
    pub(super) conditions: Vec<HostCondition>,
}

impl HealthUpdate {
    /// The bits that this task sets. Other parts of the agent set the rest.
    pub(super) const BITS: u32 =
        health::KUBELET_DOWN | HostPart::BITS | health::RUNTIME_LASTS | health::NETWORK_LASTS;
}

/// Handle of the health task. The task ends when the handle is dropped.
pub(super) struct HealthMonitor {
    signals: mpsc::Sender<KernelSignal>,
    /// Whether a signal was dropped because the mailbox was full.
    dropped: Arc<AtomicBool>,
    /// Problems that other parts of the agent found.
    other_problems: mpsc::Sender<HostProblem>,
    addresses: watch::Sender<Vec<IpAddr>>,
}

impl HealthMonitor {
    /// Starts the task. It sends each new problem to `new_problems` once, for an Event.
    pub(super) fn start(
        config: &AgentConfig,
        tcp_checks: TcpCheckHandle,
        new_problems: mpsc::Sender<HostProblem>,
    ) -> (Self, watch::Receiver<HealthUpdate>) {
        let (signals, signal_receiver) = mpsc::channel(MAILBOX);
        let (other_problem_sender, other_problems) = mpsc::channel(MAILBOX);
        let (addresses, address_receiver) = watch::channel(Vec::new());
        let (update_sender, updates) = watch::channel(HealthUpdate::default());
        let kubelet_exited = Arc::new(Notify::new());
        let dropped = Arc::new(AtomicBool::default());
        let task = HealthTask {
            dropped: Arc::clone(&dropped),
            addresses: address_receiver,
            is_kubelet_down: kubelet::watch_kubelet(
                config.kubelet_healthz,
                config.kubelet_down_after,
                Arc::clone(&kubelet_exited),
            ),
            is_kube_proxy_down: kubelet::watch_kube_proxy(config.kube_proxy_healthz),
            kubelet_exited,
            interface_monitor: InterfaceMonitor::open()
                .inspect_err(
                    |error| tracing::warn!(%error, "cannot open rtnetlink; interfaces are not checked"),
                )
                .ok(),
            kernel_log: None,
            user_rules: config.health.kernel_log_rules.clone(),
            disk_findings: disk_checks::start(),
            interfaces: Interfaces::default(),
            interfaces_changed_at: Instant::NEVER,
            interface_problems: Vec::new(),
            mounts: Mounts::default(),
            mounts_read_at: Instant(0),
            are_mounts_stale: false,
            storage: Storage::default(),
            storage_problems: Vec::new(),
            disks: HungDisks::default(),
            disk_problems: Vec::new(),
            tcp_checks,
            pods: PodReachability::default(),
            pod_problem: None,
            pid_problem: None,
            may_have_missed_signal: false,
            has_hung_task: false,
            services: Services::new(&config.health.container_runtimes, &config.health.network_agents)
                .expecting_each(&config.health.each_of),
            problems: Problems::new(config.health.rules.clone()),
        };
        tokio::spawn(task.run(signal_receiver, other_problems, update_sender, new_problems));
        let monitor = Self {
            signals,
            dropped,
            other_problems: other_problem_sender,
            addresses,
        };
        (monitor, updates)
    }

    /// Passes a signal of the kernel to the task.
    pub(super) fn handle_signal(&self, signal: KernelSignal) {
        if self.signals.try_send(signal).is_err() {
            self.dropped.store(true, Ordering::Relaxed);
        }
    }

    /// Passes on a steward's report: so many pods should be gone, but still exist.
    pub(super) fn handle_stuck_pods(&self, pods: u32) {
        // If the mailbox is full, the report is dropped. The steward repeats it.
        let _ = self.other_problems.try_send(HostProblem {
            problem: Problem::PodStuckTerminating,
            about: "pods".to_owned(),
            note: format!("{pods} pods should be gone, but still exist"),
        });
    }

    /// Sets the addresses of this Node.
    pub(super) fn set_addresses(&self, addresses: Vec<IpAddr>) {
        self.addresses.send_replace(addresses);
    }
}

struct HealthTask {
    /// Set by the handle when it drops a signal. The task reads it with the next signal.
    dropped: Arc<AtomicBool>,
    /// Addresses of this Node.
    addresses: watch::Receiver<Vec<IpAddr>>,
    is_kubelet_down: watch::Receiver<bool>,
    /// Starts a poll of the kubelet at once.
    kubelet_exited: Arc<Notify>,
    is_kube_proxy_down: watch::Receiver<bool>,
    kernel_log: Option<KernelLog>,
    user_rules: UserRules,
    disk_findings: watch::Receiver<DiskFindings>,
    interface_monitor: Option<InterfaceMonitor>,
    interfaces: Interfaces,
    /// Time of the first change of an interface since the last check.
    interfaces_changed_at: Instant,
    /// Problems with interfaces, from the last check.
    interface_problems: Vec<HostProblem>,
    mounts: Mounts,
    mounts_read_at: Instant,
    /// Whether the last read of the mounts has failed.
    are_mounts_stale: bool,
    storage: Storage,
    /// Read-only file systems, from the last check.
    storage_problems: Vec<HostProblem>,
    disks: HungDisks,
    /// Disks that hang, from the last check.
    disk_problems: Vec<HostProblem>,
    tcp_checks: TcpCheckHandle,
    pods: PodReachability,
    /// Unreachable pods, from the last check.
    pod_problem: Option<HostProblem>,
    /// Lack of room for new processes, from the last check.
    pid_problem: Option<HostProblem>,
    /// Whether a process may have ended or failed since the last check without a signal. Signals can be lost, and
    /// a kernel without kprobes gives none.
    may_have_missed_signal: bool,
    /// Whether a task has hung in the kernel since the last check.
    has_hung_task: bool,
    services: Services,
    problems: Problems,
}

impl HealthTask {
    /// Runs until the agent drops the handle.
    async fn run(
        mut self,
        mut signals: mpsc::Receiver<KernelSignal>,
        mut other_problems: mpsc::Receiver<HostProblem>,
        updates: watch::Sender<HealthUpdate>,
        new_problems: mpsc::Sender<HostProblem>,
    ) {
        // Old messages of the log show faults that still last. Their events were already reported.
        self.kernel_log = KernelLog::open(|message| _ = self.storage.handle_message(message))
            .inspect_err(
                |error| tracing::warn!(%error, "cannot read the kernel's log; disk errors are not reported"),
            )
            .ok();
        self.check_mounts().await;
        // The first check comes at once. The agent only misses services that it has seen.
        let mut checked_at = None;
        let mut quick_due = Instant(0);
        while !updates.is_closed() {
            let interval = if self.is_process_check_urgent() {
                RECHECK_INTERVAL
            } else {
                CHECK_INTERVAL
            };
            let check_at = checked_at.map_or(Instant(0), |checked_at: Instant| checked_at + interval);
            let interface_change = async {
                match &mut self.interface_monitor {
                    Some(monitor) if self.interfaces_changed_at == Instant::NEVER => monitor.changed().await,
                    _ => std::future::pending().await,
                }
            };
            let log_message = async {
                match &mut self.kernel_log {
                    Some(log) => {
                        next_events(log, &mut self.storage, &mut self.user_rules, &self.mounts).await
                    }
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                signal = signals.recv() => match signal {
                    Some(signal) => self.handle_signal(signal).await,
                    None => return,
                },
                Some(problem) = other_problems.recv() => self.problems.handle_happened(&problem, clock::now()),
                () = clock::sleep_until(check_at) => {
                    self.check_all().await;
                    checked_at = Some(clock::now());
                }
                () = clock::sleep_until(quick_due) => {
                    if clock::now() >= self.mounts_read_at + MOUNTS_INTERVAL {
                        self.check_mounts().await;
                    }
                    self.disk_problems = self.disks.check();
                    self.may_have_missed_signal |= self.has_process_trouble().await;
                    quick_due = clock::now() + QUICK_INTERVAL;
                }
                Ok(()) = interface_change => self.interfaces_changed_at = clock::now(),
                event = log_message => match event {
                    Ok(events) => {
                        for problem in &events {
                            self.problems.handle_happened(problem, clock::now());
                        }
                    }
                    Err(error) => {
                        tracing::warn!(
                            %error,
                            "cannot read the kernel's log any more; disk errors are not reported"
                        );
                        self.kernel_log = None;
                    }
                },
                () = clock::sleep_until(self.interfaces_changed_at + INTERFACES_DELAY) => self.check_interfaces(),
                Ok(()) = self.is_kubelet_down.changed() => {}
                Ok(()) = self.is_kube_proxy_down.changed() => {}
                Ok(()) = self.disk_findings.changed() => {
                    self.check_mounts().await;
                    if let Some(crash) = &self.disk_findings.borrow().crash {
                        self.problems.handle_crash(crash, disk_checks::uptime());
                    }
                }
                Ok(()) = self.addresses.changed() => self.check_interfaces(),
                () = clock::sleep_until(self.problems.poll_timeout()) => {}
            }
            if self.storage.needs_mounts() {
                self.check_mounts().await;
            }
            let lasting = self.lasting_problems();
            self.problems.handle_problems(&lasting, clock::now());
            for problem in self.problems.take_new_problems() {
                tracing::warn!(reason = problem.problem.reason(), "{}", problem.note);
                let _ = new_problems.try_send(problem);
            }
            let update = self.update();
            updates.send_if_modified(|last| {
                let has_changed = *last != update;
                *last = update;
                has_changed
            });
        }
    }

    /// The problems that the last checks found.
    fn lasting_problems(&mut self) -> Vec<HostProblem> {
        let mut problems = [
            &self.interface_problems[..],
            &self.services.problems(),
            &self.storage_problems,
            &self.disk_problems,
            &self.disk_findings.borrow().problems,
        ]
        .concat();
        problems.extend(self.pod_problem.clone());
        problems.extend(self.pid_problem.clone());
        if *self.is_kube_proxy_down.borrow_and_update() {
            problems.push(HostProblem {
                problem: Problem::KubeProxyNotHealthy,
                about: "kube-proxy".to_owned(),
                note: "kube-proxy does not answer, so this host keeps its old routes to Services".to_owned(),
            });
        }
        problems
    }

    fn update(&mut self) -> HealthUpdate {
        let kubelet = if *self.is_kubelet_down.borrow_and_update() {
            health::KUBELET_DOWN
        } else {
            0
        };
        HealthUpdate {
            bits: self.problems.bits() | kubelet,
            conditions: self.problems.conditions(),
        }
    }

    async fn handle_signal(&mut self, signal: KernelSignal) {
        self.may_have_missed_signal |= self.dropped.swap(false, Ordering::Relaxed);
        match signal {
            KernelSignal::Exited { who, how } => {
                let is_kubelet = who.name == kubelet::PROCESS_NAME;
                if is_kubelet {
                    self.kubelet_exited.notify_one();
                }
                // Other processes may have the same name. Some network agents are started for each probe of
                // the kubelet.
                if self.services.handle_exit(who.number, &how) || is_kubelet {
                    tracing::warn!(%who, how, "a process that this host needs has ended");
                }
            }
            KernelSignal::ForkFailed {
                who,
                group,
                error,
                unreported,
            } => {
                let number = who.number;
                let runtimes = self.services.runtime_processes();
                let room = spawn_blocking(move || room(number, group, &runtimes));
                let room = room.await.unwrap_or_default();
                tracing::debug!(%who, %error, untold = unreported, ?room, "a process could not be started");
                if let Some(problem) = explain_fork_failure(&who, error, &room) {
                    self.problems.handle_happened(&problem, clock::now());
                }
            }
            KernelSignal::Carrier => {
                self.interfaces_changed_at = self.interfaces_changed_at.min(clock::now());
            }
            KernelSignal::Hung => self.has_hung_task = true,
            KernelSignal::Lost(_) => self.may_have_missed_signal = true,
            KernelSignal::Shutdown { .. } => {}
        }
    }

    /// Whether a container runtime has ended, or no process can start. This reads only a few files, but those of cgroups
    /// wait while a container starts.
    async fn has_process_trouble(&self) -> bool {
        let runtimes = self.services.runtime_processes();
        let check = move || has_one_ended(&runtimes) || check_pid_usage(&host_room(&runtimes)).is_some();
        spawn_blocking(check).await.unwrap_or(false)
    }

    /// Whether the next check may find a process that came back or ended. Other faults last, or the kernel
    /// reports their changes.
    fn is_process_check_urgent(&self) -> bool {
        self.pid_problem.is_some()
            || self.may_have_missed_signal
            || self.has_hung_task
            || !self.services.problems().is_empty()
    }

    /// Runs the regular checks of processes, interfaces, pods and mounts.
    async fn check_all(&mut self) {
        let is_urgent = self.is_process_check_urgent();
        self.may_have_missed_signal = false;
        self.check_processes().await;
        if std::mem::take(&mut self.has_hung_task) {
            self.find_hung_task().await;
        }
        self.check_interfaces();
        let own = self.addresses.borrow().clone();
        self.pod_problem = self
            .pods
            .handle_counts(&self.tcp_checks.read(), &own, clock::now());
        let polls_mounts =
            !self.storage_problems.is_empty() || self.kernel_log.is_none() || self.are_mounts_stale;
        // Pods can cause a check every second.
        if polls_mounts && (!is_urgent || clock::now() >= self.mounts_read_at + CHECK_INTERVAL) {
            self.check_mounts().await;
        }
    }

    async fn check_mounts(&mut self) {
        let linked = self.disk_findings.borrow().linked.clone();
        let mounts = spawn_blocking(move || live::mounts(&linked)).await;
        let mounts = mounts.unwrap_or_else(|error| Err(error.into()));
        self.mounts_read_at = clock::now();
        let were_stale = std::mem::replace(&mut self.are_mounts_stale, mounts.is_err());
        match mounts {
            Ok(mounts) => self.mounts = mounts,
            Err(_) if were_stale => {}
            Err(error) => {
                tracing::warn!(%error, "cannot read /proc/1/mountinfo; the last known mounts are used");
            }
        }
        self.disks.handle_mounts(&self.mounts);
        self.storage_problems = self.storage.handle_mounts(&self.mounts);
    }

    async fn check_processes(&mut self) {
        let (known, runtimes) = (self.services.processes(), self.services.runtime_processes());
        let check = spawn_blocking(move || (has_one_ended(&known), host_room(&runtimes)));
        if let Ok((has_ended, room)) = check.await {
            self.pid_problem = check_pid_usage(&room);
            if !has_ended && !self.services.needs_search(room.threads, clock::now()) {
                return;
            }
        }
        let names = self.services.names();
        // A host may have thousands of processes, so another thread reads them.
        match spawn_blocking(move || running(&names)).await {
            Ok(Ok(running)) => self.services.handle_running(&running, clock::now()),
            Ok(Err(error)) => tracing::debug!(%error, "cannot read /proc"),
            Err(error) => tracing::error!(%error, "the check of all processes failed"),
        }
    }

    /// Finds the task that hangs in the kernel, unless the kernel's log names it.
    async fn find_hung_task(&mut self) {
        let is_log_read = self.kernel_log.is_some();
        let is_named = move || is_log_read && log_reports_hung_tasks();
        let waiting = spawn_blocking(move || (!is_named()).then(waiting_in_the_kernel)).await;
        if let Ok(Some(waiting)) = waiting {
            self.problems
                .handle_happened(&describe_hung_task(&waiting), clock::now());
        }
    }

    fn check_interfaces(&mut self) {
        self.interfaces_changed_at = Instant::NEVER;
        let addresses = self.addresses.borrow_and_update().clone();
        let Some(monitor) = &mut self.interface_monitor else {
            return;
        };
        match monitor.snapshot(&addresses) {
            Ok(snapshot) => {
                self.interface_problems = self.interfaces.handle_snapshot(&snapshot, clock::now());
            }
            Err(error) => tracing::debug!(%error, "cannot check the interfaces"),
        }
    }
}

/// Waits for the next relevant message of the kernel's log. Some hosts log each packet that they drop. No event
/// means that the mounts must be checked.
async fn next_events(
    log: &mut KernelLog,
    storage: &mut Storage,
    user_rules: &mut UserRules,
    mounts: &Mounts,
) -> std::io::Result<Vec<HostProblem>> {
    loop {
        let message = log.next().await?;
        let events = user_rules.handle_message(&message, storage.handle_message(&message), |disk| {
            mounts.owner(disk)
        });
        if !events.is_empty() || storage.needs_mounts() {
            return Ok(events);
        }
    }
}
