//! The agent outside its real-time threads. It reacts to rosters, echo modes, signals, health and status requests,
//! and starts the goodbye.

use std::net::IpAddr;

use detector::host::pod_checks::TcpCheckCounts;
use detector::host::problems::HostCondition;
use detector::host::systemd::{BUS_SOCKET, SYSTEMD_SOCKET, say_goodbyes};
use detector::mailbox::Outbox;
use detector::metrics;
use detector::realtime::agent::{AgentSnapshot, FromAgent, ToAgent};
use detector::realtime::hooks::{EchoStatus, FromHooks, ToHooks};
use detector::refusals::{RedrawStatus, RefusalStatus, RefusalThread};
use detector::signals::tcp_checks::TcpCheckHandle;
use detector::signals::{KernelSignal, MissingSignal};
use detector::status;
use detector_common::packet::health;
use detector_core::agent::alive::Blocked;
use detector_core::agent::{AgentEvent, AgentRoster};
use detector_core::gossip::ClusterStatus;
use detector_core::identity::MemberId;
use detector_core::message::GoodbyeReason;
use detector_core::rings::Rings;
use detector_core::roster::Roster;
use serde::Serialize;
use tokio::sync::{oneshot, watch};

use super::health::{HealthMonitor, HealthUpdate};
use super::host_key::HostKeyStore;
use super::softirq::{SoftirqStatus, Softirqs};
use crate::daemon::roster::{Names, PairSecrets, addresses, names};

/// JSON document of `detector status` for an agent.
#[derive(Serialize)]
struct Status<'a> {
    /// Last alarm for an operator since this agent started, or null.
    alarm: Option<&'a str>,
    #[serde(flatten)]
    softirqs: SoftirqStatus,
    /// Kernel signals that are not available on this host.
    signals_missing: Vec<&'a MissingSignal>,
    /// Number of kernel signals that were dropped since the start. Regular checks find what they reported.
    signals_lost: u64,
    /// TCP connections of the kubelet to its pods, and those of this agent, as the kernel counts them.
    tcp_checks: Vec<TcpCheckCounts>,
    /// Whether this host refuses connections to dead pods.
    refusals: RefusalStatus,
    /// Whether it gives their clients other pods.
    redraws: RedrawStatus,
    /// Condition of each part of the host.
    conditions: &'a [HostCondition],
    /// Names of the members and stewards whose ids are in this document.
    names: &'a Names,
    #[serde(flatten)]
    echo: &'a EchoStatus,
    #[serde(flatten)]
    snapshot: &'a AgentSnapshot,
    #[serde(flatten)]
    cluster: ClusterStatus,
}

/// The members of the roster, as the status of the whole cluster needs them.
#[derive(Default)]
pub(super) struct Members {
    names: Names,
    rings: Rings,
}

/// State of an agent outside its real-time threads.
pub(super) struct AgentService {
    pub(super) own: MemberId,
    pub(super) port: u16,
    /// Mailbox of the real-time thread that sends and receives packets.
    pub(super) mesh: Outbox<ToAgent>,
    /// Mailbox of the thread that repairs the kernel programs.
    pub(super) hooks: Outbox<ToHooks>,
    pub(super) key_store: HostKeyStore,
    /// None if the host's key is lost. The kernel and the socket then answer probes with the pinned pair keys.
    pub(super) pair_secrets: Option<PairSecrets>,
    pub(super) softirqs: Softirqs,
    /// Health bits of this host.
    pub(super) health_bits: u32,
    /// Health bits that the real-time thread has got. They differ from `health_bits` if its mailbox was full.
    pub(super) sent_health_bits: u32,
    pub(super) health: HealthMonitor,
    pub(super) health_updates: watch::Receiver<HealthUpdate>,
    pub(super) echo: EchoStatus,
    /// Addresses of the members. The echo routes to them are kept up to date.
    pub(super) echo_route_targets: watch::Sender<Vec<IpAddr>>,
    /// Where the status and the metrics go when the next snapshot arrives. Each server asks for one text at a time.
    pub(super) status_readers: Option<oneshot::Sender<String>>,
    pub(super) metrics_readers: Option<oneshot::Sender<String>>,
    pub(super) names: Names,
    pub(super) members: Members,
    pub(super) is_link_up: bool,
    pub(super) signals_missing: Vec<MissingSignal>,
    pub(super) signals_lost: u64,
    pub(super) tcp_checks: TcpCheckHandle,
    pub(super) refusals: RefusalThread,
    /// Whether the goodbye was started.
    pub(super) is_leaving: bool,
}

impl AgentService {
    /// Starts the goodbye. The agent ends when the stewards have acknowledged it.
    pub(super) fn leave(&mut self, reason: GoodbyeReason) {
        if self.begin_leaving() {
            tracing::info!(?reason, "sending the goodbye");
            self.mesh.post(ToAgent::Goodbye(reason));
        }
    }

    /// Starts the goodbye after a signal, which does not tell whether the host shuts down too.
    #[expect(
        clippy::disallowed_methods,
        reason = "the main loop must serve the gate while systemd is asked"
    )]
    pub(super) fn leave_on_signal(&mut self, has_gate: bool) {
        if self.begin_leaving() {
            let mesh = self.mesh.clone();
            tokio::spawn(async move {
                let say = |reason| {
                    tracing::info!(?reason, "sending the goodbye");
                    mesh.post(ToAgent::ProvisionalGoodbye(reason));
                };
                say_goodbyes(SYSTEMD_SOCKET.as_ref(), BUS_SOCKET.as_ref(), has_gate, say).await;
                mesh.post(ToAgent::End);
            });
        }
    }

    /// Returns false if the goodbye was started before.
    fn begin_leaving(&mut self) -> bool {
        // No network card may reset any more, as the goodbye must arrive.
        self.hooks.post(ToHooks::StopRepairs);
        !std::mem::replace(&mut self.is_leaving, true)
    }

    /// Handles a new roster. `revision` is its newest resource version.
    pub(super) fn handle_roster(&mut self, roster: &Roster, revision: u64) {
        let others = addresses(roster, self.own);
        self.echo_route_targets.send_replace(others.clone());
        self.hooks.post(ToHooks::Members(others.clone()));
        let own = roster.members.get(&self.own);
        let own_addresses = own.map(|member| member.addresses.clone()).unwrap_or_default();
        self.refusals
            .set_node_addresses([others, own_addresses.clone()].concat());
        self.health.set_addresses(own_addresses);
        let Some(pair_secrets) = &mut self.pair_secrets else {
            return;
        };
        if !roster.members.contains_key(&self.own) {
            tracing::warn!("this host is not in the roster, so no observer probes it");
        }
        let pairs = pair_secrets.with(roster, self.own);
        let rings = Rings::new(roster);
        self.names = names(roster, rings.subjects(self.own));
        let mut agent_roster = AgentRoster::new(self.own, self.port, roster, &rings, &pairs);
        agent_roster.revision = revision;
        let members = roster.members.iter();
        self.members = Members {
            names: members.map(|(id, member)| (*id, member.name.clone())).collect(),
            rings,
        };
        tracing::info!(
            members = roster.members.len(),
            stewards = roster.stewards.len(),
            "received a new roster"
        );
        self.mesh.post(ToAgent::Roster(Box::new(agent_roster)));
    }

    pub(super) fn handle_hooks_message(&mut self, message: FromHooks) {
        match message {
            FromHooks::Status(echo) => self.handle_echo(echo),
            FromHooks::PlanOutage => {
                tracing::warn!(
                    "a network card may reset, as its driver gets or loses the kernel program; telling the stewards first"
                );
                self.mesh.post(ToAgent::PlanOutage);
            }
            FromHooks::Gate(result) => _ = self.mesh.post(ToAgent::Gate(result)),
            FromHooks::EndOutage => _ = self.mesh.post(ToAgent::EndOutage),
        }
    }

    fn handle_echo(&mut self, echo: EchoStatus) {
        if echo.echo_losses > self.echo.echo_losses {
            tracing::warn!(
                times = echo.echo_losses,
                "the kernel program lost a hook; the agent attaches it again"
            );
        }
        self.echo = echo;
        self.log_echo();
    }

    /// Logs how this host answers probes, and tells the mesh.
    pub(super) fn log_echo(&self) {
        self.mesh.post(ToAgent::EchoMode(self.echo.echo_mode));
        tracing::info!(
            mode = self.echo.echo_mode,
            reason = self.echo.echo_reason,
            "how this host answers probes"
        );
        if let Some(obstacle) = &self.echo.echo_obstacle {
            tracing::error!(
                obstacle,
                "the kernel program of an earlier agent may still be attached; this agent then gets no echoes and observes \
                 nobody; run `detector cleanup` on the host as root, or remove the obstacle"
            );
        }
    }

    pub(super) fn handle_link(&mut self, is_up: bool) {
        if std::mem::replace(&mut self.is_link_up, is_up) != is_up {
            tracing::warn!(up = is_up, "the link to the members has changed");
            self.mesh.post(ToAgent::Link(is_up));
        }
    }

    /// Handles a signal of the kernel.
    pub(super) fn handle_signal(&mut self, signal: KernelSignal) {
        match &signal {
            KernelSignal::Shutdown { reason, by } => {
                // The real-time thread already sends the goodbye.
                tracing::warn!(%by, farewell = ?reason, "the kernel is shutting down");
                self.is_leaving = true;
            }
            KernelSignal::Lost(count) => {
                tracing::warn!(
                    count,
                    "kernel signals were dropped; regular checks find what they reported"
                );
                self.signals_lost += count;
            }
            KernelSignal::Carrier
            | KernelSignal::Exited { .. }
            | KernelSignal::ForkFailed { .. }
            | KernelSignal::Hung => {}
        }
        self.health.handle_signal(signal);
    }

    /// Sets or clears one bit of [`health`].
    pub(super) fn set_health_bit(&mut self, bit: u32, is_set: bool) {
        self.update_health_bits(bit, if is_set { bit } else { 0 });
    }

    /// Replaces the bits in `mask` by `bits`, and sends a changed health to the mesh.
    pub(super) fn update_health_bits(&mut self, mask: u32, bits: u32) {
        self.health_bits = self.health_bits & !mask | bits & mask;
        if self.health_bits != self.sent_health_bits && self.mesh.post(ToAgent::Health(self.health_bits)) {
            self.sent_health_bits = self.health_bits;
        }
    }

    /// Reports a lost key file to the mesh.
    pub(super) fn update_key_health(&mut self) {
        self.set_health_bit(health::KEY_LOST, self.key_store.is_lost());
    }

    /// Requests a snapshot of the real-time thread, if readers wait for one.
    pub(super) fn request_snapshot(&self) {
        if self.status_readers.is_some() || self.metrics_readers.is_some() {
            self.mesh.post(ToAgent::Status);
        }
    }

    /// Handles a message of the real-time thread. After the goodbye, it returns whether all stewards have
    /// acknowledged it.
    pub(super) fn handle_mesh_message(&mut self, message: FromAgent) -> Option<bool> {
        match message {
            FromAgent::Departed { acknowledged } => return Some(acknowledged),
            // The source of the rosters gets these, and the gate's service the last.
            FromAgent::Roster(_) | FromAgent::RosterRevision(_) | FromAgent::Gate(_) => {}
            FromAgent::AnnounceAlive(announcement) if announcement.blocked == Blocked::Nothing => {
                tracing::info!("other nodes are silent; answering a roll call with the `alive` annotation");
            }
            FromAgent::AnnounceAlive(announcement) => {
                let (boot, blocked) = (announcement.boot, announcement.blocked.name());
                tracing::warn!(%boot, blocked, "no probes arrive, or no echoes; writing the `alive` annotation to the Node");
            }
            FromAgent::SocketFault(error) => tracing::error!(
                %error,
                "the mesh socket receives nothing; the agent keeps trying"
            ),
            FromAgent::KernelMaps(error) => tracing::error!(
                error,
                "cannot write the kernel maps; the socket answers the missing members"
            ),
            FromAgent::Event(AgentEvent::LateTick) => {
                tracing::warn!(
                    "a timer of this agent was late; as an observer, it is not able for one window"
                );
            }
            FromAgent::Event(AgentEvent::Stalled) => {
                tracing::warn!(
                    "the receive path of this host stalled; as an observer, this agent is not able for one window"
                );
            }
            FromAgent::Event(AgentEvent::SequenceRaised { incarnation }) => {
                tracing::info!(
                    incarnation,
                    "sequence numbers continue above those of an earlier agent process"
                );
            }
            FromAgent::Event(AgentEvent::DrillStarted) => {
                tracing::warn!(
                    "an operator tests the detection: this host sends nothing to the mesh for a while"
                );
            }
            FromAgent::Event(AgentEvent::DrillEnded) => tracing::warn!("the test of the detection is over"),
            FromAgent::Event(AgentEvent::PodsStuck(pods)) => self.health.handle_stuck_pods(pods),
            FromAgent::Event(AgentEvent::ControlPath { subject, lost: true }) => tracing::warn!(
                %subject,
                "the subject's kernel answers, but its running agent does not: does a firewall drop the mesh's port?"
            ),
            FromAgent::Event(AgentEvent::ControlPath { subject, lost: false }) => {
                tracing::info!(%subject, "the subject's agent answers again");
            }
            FromAgent::Status(snapshot) => self.answer_clients(&snapshot),
        }
        None
    }

    /// Answers all clients that wait for this snapshot. It can answer several requests, so the next one may find
    /// nobody who waits.
    fn answer_clients(&mut self, snapshot: &AgentSnapshot) {
        if let Some(readers) = self.metrics_readers.take() {
            let has_alarm = self.key_store.is_alarmed();
            let text = metrics::agent::text(
                snapshot,
                &self.names,
                self.echo.echo_mode,
                has_alarm,
                &self.refusals.redraws(),
                &self.refusals.caps(),
            );
            let _gone = readers.send(text);
        }
        if let Some(readers) = self.status_readers.take() {
            let _gone = readers.send(self.status(snapshot));
        }
    }

    /// The JSON document of `detector status`.
    fn status(&self, snapshot: &AgentSnapshot) -> String {
        let status = Status {
            alarm: self.key_store.alarm(),
            softirqs: self.softirqs.status(),
            signals_missing: self
                .signals_missing
                .iter()
                .chain(self.tcp_checks.missing())
                .collect(),
            signals_lost: self.signals_lost,
            tcp_checks: self.tcp_checks.read(),
            refusals: self.refusals.status(),
            redraws: self.refusals.redraws(),
            conditions: &self.health_updates.borrow().conditions,
            names: &self.names,
            echo: &self.echo,
            snapshot,
            cluster: ClusterStatus::new(&self.members.names, &self.members.rings, &snapshot.gossip),
        };
        status::encode(&status)
    }
}
