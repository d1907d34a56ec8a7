//! `detector agent`. This file starts the threads and tasks of an agent, and connects them.
#![expect(clippy::disallowed_methods, reason = "this file does IO and waits for it")]

mod gate;
mod health;
mod host_key;
mod node;
mod public_key;
mod replacement;
mod service;
mod signals;
mod softirq;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use anyhow::Context;
use detector::cli::config::{AgentConfig, HealthConfig};
use detector::clock;
use detector::datapath::{Config, Datapath, HookEvents, find_or_mount_bpffs, update_echo_routes};
use detector::disk::StateDir;
use detector::gate::{GateWorker, may_be_virtual};
use detector::host::systemd::{SYSTEMD_SOCKET, await_shutdown};
use detector::host::{cpu_weight, kernel_log, kubelet};
use detector::kube::agent::AgentApi;
use detector::metrics::server::MetricsServer;
use detector::netlink::monitor::CarrierMonitor;
use detector::realtime::agent::{AgentLoop, FromAgent, HooksNotifier, ToAgent};
use detector::realtime::hooks::{EchoStatus, FromHooks, HooksLoop, ToHooks};
use detector::realtime::tcp_ping::TcpPinger;
use detector::refusals::{Coverage, RefusalOptions, RefusalThread};
use detector::signals::tcp_checks::TcpCheckHandle;
use detector::signals::{KernelSignal, MissingSignal};
use detector::status::{self, Demand, StatusRequest, StatusServer};
use detector::thread::Scheduling;
use detector_common::packet::health::{
    ANSWERS_ROLL_CALL, MAY_STALL, NO_API_SERVER, NO_REALTIME, REFUSES_PARTLY,
};
use detector_core::agent::Agent;
use detector_core::identity::{BootId, MemberId};
use detector_core::message::GoodbyeReason;
use detector_support::runtime::small_runtime;
use tokio::net::UnixStream;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Notify, mpsc, oneshot, watch};

use super::roster::{Names, PairSecrets, addresses};
use super::{WorkerThread, return_start_memory};
use gate::GateService;
use health::{HealthMonitor, HealthUpdate};
use host_key::StoredKeys;
use node::HostNode;
use replacement::{ReplacementCheck, restart_agent};
use service::{AgentService, Members};
use signals::SignalReceiver;
use softirq::Softirqs;

/// Capacity of each mailbox between tokio and a worker thread, in messages.
const MAILBOX: usize = 256;

/// `detector cleanup` waits so long for the end of the agent. On a busy host, the agent needs some time.
const LEAVE_PATIENCE: Duration = Duration::from_secs(15);
/// Interval at which `detector cleanup` checks whether the agent still runs.
const LEAVE_POLL: Duration = Duration::from_millis(20);

/// Interval at which the CPU weights are raised again, because stewards come and go, and a reload of systemd resets them.
const WEIGHT_INTERVAL: Duration = Duration::from_secs(30);

/// Runs the agent until a Unix signal arrives, or until `detector cleanup` stops it.
pub(crate) fn run(mut config: AgentConfig) -> anyhow::Result<()> {
    super::prepare(&config.common)?;
    config.bpffs = find_or_mount_bpffs(&config.bpffs);
    super::runtime()?.block_on(async { main_loop(&config, start(&config).await?).await })
}

/// Stops the agent that listens on `socket`, if there is one, and waits for its end. The agent says goodbye
/// to the stewards as one that is removed from the host.
pub(crate) fn stop_running_agent(socket: &Path) -> anyhow::Result<()> {
    small_runtime()?.block_on(async {
        if status::ask(socket, StatusRequest::Leave).await.is_err() {
            return Ok(());
        }
        let gone = async {
            while UnixStream::connect(socket).await.is_ok() {
                // Each check is extra work for the agent, which is about to end.
                tokio::time::sleep(LEAVE_POLL).await;
            }
        };
        tokio::time::timeout(LEAVE_PATIENCE, gone).await.with_context(|| {
            format!(
                "{}: the agent was asked to end, but it still runs",
                socket.display()
            )
        })
    })
}

/// The parts of an agent that has started.
struct Started {
    state: StateDir,
    boot: BootId,
    node: HostNode,
    hooks_thread: WorkerThread<ToHooks, FromHooks>,
    mesh_thread: WorkerThread<ToAgent, FromAgent>,
    gate: GateService,
    signals: SignalReceiver,
    service: AgentService,
}

/// Finds the identity of this host, loads the eBPF programs, and starts the threads.
async fn start(config: &AgentConfig) -> anyhow::Result<Started> {
    let common = &config.common;
    let state = StateDir::open(&common.state_dir)?;
    let boot = clock::boot_id().context("/proc/sys/kernel/random/boot_id")?;
    let stored_keys = StoredKeys::read(&state, &config.bpffs)?;
    let mut node = HostNode::find(common, &state, &stored_keys).await?;
    let own = MemberId::of_node(&node.uid);
    let key_store = stored_keys.resolve(state.clone(), &config.bpffs, &node.uid, node.announced_key)?;
    if let Some(key) = key_store.key() {
        node.publish_key(key.public());
    }

    let incarnation = clock::random()?;
    let incarnation_low = u32::try_from(incarnation & u64::from(u32::MAX))?;
    let mut softirqs = Softirqs::begin(
        config.softirq,
        &common.status_socket,
        common.profile.stall_limit(),
        common.realtime,
    );
    let (mut datapath, hooks) = Datapath::open(&Config {
        port: common.port,
        echo: config.echo,
        bpffs: config.bpffs.clone(),
        members: Vec::new(),
    });
    // This comes before the first echo. Without `MAY_STALL` in the echo, a steward uses a window that is too
    // short for this host.
    let may_stall = softirqs.check(&BTreeSet::new());
    let health_bits = if may_stall { MAY_STALL } else { 0 };
    let written = datapath.set_health(health_bits);
    if let Err(error) = datapath
        .set_local_node(own.0, boot.0, incarnation_low)
        .and(written)
    {
        tracing::error!(
            error = error.reason(),
            "cannot write this host's identity for the kernel program; the agent's socket answers the probes"
        );
    }
    let socket = super::bind_mesh_socket(
        "port",
        common.port,
        "--port chooses another port, the same on all agents and stewards",
    )?;
    let mut agent = Agent::new(own, boot, incarnation, common.port, common.profile, clock::now())
        .with_guard(NonZeroU64::try_from(clock::random()?)?)
        .with_gate(may_be_virtual(), hooks.is_gate_left(), clock::now());
    agent.set_pod_ranges(common.pod_ranges.clone());
    let gate_map = datapath.gate().cloned();
    let is_gate_on = gate_map.as_ref().is_some_and(|map| map.is_on());
    agent.handle_health(health_bits, clock::now());
    let receive_path = softirqs.receive_path();
    let echo = EchoStatus::of(&hooks);
    let hooks_thread = WorkerThread::start("hooks", false, MAILBOX, |inbox, outbox| {
        let events = HookEvents::open();
        let events = events.inspect_err(
            |error| tracing::warn!(%error, "cannot open rtnetlink; regular checks find changed hooks"),
        );
        let hooks_loop = HooksLoop {
            hooks,
            gate: GateWorker::new(gate_map),
            events: events.ok(),
            inbox,
            outbox,
        };
        move |_| hooks_loop.run()
    })?;
    let hooks_notifier = HooksNotifier::new(hooks_thread.inbox().clone());
    let refusals = RefusalThread::start(RefusalOptions {
        choice: config.refusals,
        may_redraw: common.redraws,
        realtime: common.realtime,
        ranges: common.pod_ranges.clone(),
    })?;
    let (tell_realtime, has_realtime) = oneshot::channel();
    let mesh_thread = WorkerThread::start("mesh", common.realtime, MAILBOX, |inbox, outbox| {
        let agent_loop = AgentLoop {
            agent,
            datapath,
            hooks: hooks_notifier,
            lists: refusals.lists.clone(),
            identity: (own, boot),
            receive_path,
            socket,
            kubelet_port: config.kubelet_port,
            kubelet_pinger: TcpPinger::default(),
            pod_pinger: config.pings_pods.then(TcpPinger::default),
            inbox,
            outbox,
        };
        move |scheduling| {
            let _start_has_failed = tell_realtime.send(*scheduling == Scheduling::Fifo);
            agent_loop.run(scheduling)
        }
    })?;

    let gate = GateService::new(node.api.clone(), mesh_thread.inbox().clone(), is_gate_on);
    let (signals, mut signals_missing) = signals::listen(
        &watched_processes(&config.health),
        common.realtime,
        mesh_thread.inbox().clone(),
    )?;
    let tcp_checks = TcpCheckHandle::begin(kubelet::PROCESS_NAME);
    if let Err(error) = kernel_log::try_open() {
        signals_missing.push(MissingSignal {
            signal: "log",
            reason: error.to_string(),
            instead: "out-of-memory kills, disk errors and a full connection-tracking table are not reported, and hung tasks \
                      only by the signal `hang`",
        });
    }
    let (problem_sender, new_problems) = mpsc::channel(MAILBOX);
    let (health, health_updates) = HealthMonitor::start(config, tcp_checks.clone(), problem_sender);
    node.report_health(config.conditions, health_updates.clone(), new_problems);
    let mut service = AgentService {
        own,
        port: common.port,
        mesh: mesh_thread.inbox().clone(),
        hooks: hooks_thread.inbox().clone(),
        pair_secrets: key_store.key().cloned().map(PairSecrets::new),
        key_store,
        softirqs,
        health_bits,
        sent_health_bits: health_bits,
        health,
        health_updates,
        echo,
        echo_route_targets: follow_echo_routes(config.bpffs.clone()),
        status_readers: None,
        metrics_readers: None,
        names: Names::new(),
        members: Members::default(),
        is_link_up: true,
        signals_missing,
        signals_lost: 0,
        tcp_checks,
        refusals,
        is_leaving: false,
    };
    if has_realtime.await == Ok(false) {
        service.set_health_bit(NO_REALTIME, !(common.realtime && keep_cpu_weight().await));
    }
    service.update_key_health();
    service.log_echo();
    if let Some((roster, revision)) = node.stored_roster.take() {
        service.handle_roster(&roster, revision);
    }
    Ok(Started {
        state,
        boot,
        node,
        hooks_thread,
        mesh_thread,
        gate,
        signals,
        service,
    })
}

/// Raises the CPU weight of our pods, now and from time to time. Returns whether that is possible.
async fn keep_cpu_weight() -> bool {
    let raise = async || tokio::task::spawn_blocking(cpu_weight::raise).await?;
    if let Err(error) = raise().await {
        tracing::warn!(%error, "cannot raise the CPU weight of this pod, so it gets only the share of its CPU request");
        return false;
    }
    tracing::info!("real-time priority was refused, so our pods on this host have a higher CPU weight");
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(WEIGHT_INTERVAL).await;
            if let Err(error) = raise().await {
                tracing::debug!(%error, "cannot raise the CPU weight again");
            }
        }
    });
    true
}

/// Connects the parts until the goodbye is over.
async fn main_loop(config: &AgentConfig, started: Started) -> anyhow::Result<()> {
    let Started {
        state,
        boot,
        mut node,
        mut hooks_thread,
        mut mesh_thread,
        mut gate,
        mut signals,
        mut service,
    } = started;
    let (common, own) = (&config.common, service.own);
    let mut replacement =
        ReplacementCheck::new(node.api.clone(), common.node_name.clone(), node.uid.clone(), boot);
    let mut demands = StatusServer::listen(common.status_socket.clone());
    let mut metrics_requests = MetricsServer::listen(common.metrics);
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let service_ended = Notify::new();
    let mut shutdown = pin!(await_shutdown(Path::new(SYSTEMD_SOCKET), &service_ended));
    let mut carrier = CarrierMonitor::open().context("rtnetlink")?;
    let mut key_checks = tokio::time::interval(host_key::CHECK_INTERVAL);
    key_checks.reset();
    let mut softirq_checks = clock::shared_interval(softirq::CHECK_INTERVAL);
    tracing::info!(node = %common.node_name, id = %own, boot = %boot, port = common.port, "agent started");
    return_start_memory();
    loop {
        tokio::select! {
            biased;
            // 1. Requests to end: the goodbye comes before all other work.
            _ = terminate.recv(), if !service.is_leaving => service.leave_on_signal(gate.is_on()),
            _ = interrupt.recv(), if !service.is_leaving => service.leave_on_signal(gate.is_on()),
            reason = &mut shutdown, if !service.is_leaving => service.leave(reason),
            // 2. Messages of the real-time thread.
            message = mesh_thread.next() => {
                let message = match message {
                    Ok(message) => message,
                    Err(error) => return Err(mesh_thread.explain_end(error)),
                };
                match &message {
                    FromAgent::AnnounceAlive(announcement) => node.write_alive(*announcement),
                    FromAgent::Roster(copy) => node.rosters.handle_copy(copy),
                    FromAgent::RosterRevision(revision) => node.rosters.handle_revision(*revision),
                    FromAgent::Gate(command) => gate.execute(command.clone()),
                    _ => {}
                }
                if let Some(acknowledged) = service.handle_mesh_message(message) {
                    tracing::info!(acknowledged, "the goodbye was sent; the agent ends");
                    break;
                }
            }
            // 3. Changes in how this host answers probes.
            message = hooks_thread.next() => match message {
                Ok(message) => service.handle_hooks_message(message),
                Err(error) => return Err(hooks_thread.explain_end(error)),
            },
            // 4. New rosters.
            roster = node.rosters.next() => match roster {
                Ok((roster, revision)) => {
                    service.handle_roster(&roster, revision);
                    service.handle_link(carrier.set_members(&addresses(&roster, own)));
                    node.handle_roster(&state, &roster, revision);
                    replacement.handle_roster(&roster);
                }
                Err(error) => tracing::error!(%error, "cannot read the new roster; the agent keeps the last one"),
            },
            () = replacement.confirmed(), if !service.is_leaving && !gate.is_on() => {
                tracing::warn!(uid = node.uid, "the Node with this UID was deleted and made again; the agent starts again as a new member");
                drop(gate);
                return Err(restart_agent());
            }
            // 5. Changes in the health of this host.
            Ok(()) = service.health_updates.changed() => {
                let bits = service.health_updates.borrow_and_update().bits;
                service.update_health_bits(HealthUpdate::BITS, bits);
            }
            _ = key_checks.tick() => {
                service.key_store.check();
                service.update_key_health();
            }
            _ = softirq_checks.tick() => {
                let may_stall = service.softirqs.check(carrier.interfaces());
                service.set_health_bit(MAY_STALL, may_stall);
                service.set_health_bit(NO_API_SERVER, node.has_lost_api(clock::now()));
                service.set_health_bit(ANSWERS_ROLL_CALL, node.api.as_ref().is_some_and(AgentApi::can_write_alive));
                let coverage = service.refusals.status().coverage;
                service.set_health_bit(REFUSES_PARTLY, coverage == Coverage::Partly);
                if let Some(ranges) = service.refusals.take_pod_ranges() {
                    service.mesh.post(ToAgent::PodRanges(Box::new(ranges)));
                }
                // A full mailbox may have lost the last request, or its answer.
                service.request_snapshot();
            }
            // 6. Requests for metrics, and on the status socket. Their servers pace them.
            readers = metrics_requests.next() => {
                service.metrics_readers = Some(readers);
                service.request_snapshot();
            }
            demand = demands.next() => match demand {
                Demand::Document(readers) => {
                    service.status_readers = Some(readers);
                    service.request_snapshot();
                }
                Demand::Leave(client) => {
                    service.leave(GoodbyeReason::Left);
                    status::answer(client, "{}").await;
                }
            },
            // 7. Events of the kernel. Links and routes can change without pause, and would starve any later branch. When the
            // kernel shuts down, the thread of the signals starts the goodbye itself.
            signal = signals.next() => {
                // Some network agents are started for each probe of their pod.
                if matches!(&signal, KernelSignal::Exited { who, .. } if !config.health.network_agents.contains(&who.name)) {
                    service_ended.notify_one();
                }
                if matches!(signal, KernelSignal::Carrier | KernelSignal::Lost(_)) {
                    service.handle_link(carrier.is_up());
                }
                service.handle_signal(signal);
            }
            is_up = carrier.changed() => service.handle_link(is_up?),
        }
    }
    mesh_thread.end()
}

/// Names of the processes whose end the kernel reports at once.
fn watched_processes(config: &HealthConfig) -> Vec<&str> {
    let services = config.container_runtimes.iter().chain(&config.network_agents);
    services
        // The main process of a systemd unit usually has the name of the unit. Regular checks find the end of
        // the others.
        .map(|name| name.strip_suffix(".service").unwrap_or(name))
        .chain([kubelet::PROCESS_NAME])
        .collect()
}

/// Starts a task that keeps the echo routes to members behind routers up to date. It follows the routes to the
/// addresses that the sender gives, until the sender is dropped.
fn follow_echo_routes(bpffs: PathBuf) -> watch::Sender<Vec<IpAddr>> {
    let (sender, members) = watch::channel(Vec::new());
    let updates = update_echo_routes(bpffs, members);
    tokio::spawn(async move {
        if let Err(error) = updates.await {
            tracing::error!(
                error = error.reason(),
                "cannot follow the routes; echoes to members behind routers leave as if these were on the same link"
            );
        }
    });
    sender
}
