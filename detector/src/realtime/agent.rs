//! IO: the agent's loop on the real-time thread. It reads the socket and the kernel maps, and sends probes
//! and other datagrams.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::time::Duration;

use detector_common::gate::GateMap;
use detector_common::packet::Packet;
use serde::Serialize;
use zerocopy::IntoBytes;

use super::hooks::ToHooks;
use super::socket::{MeshSocket, SendResult, Wakeup};
use super::tcp_ping::TcpPinger;
use super::{BATCH, MAX_DATAGRAM};
use crate::clock;
use crate::datapath::{DatagramResult, Datapath, MIN_CHECK_INTERVAL};
use crate::mailbox::{Inbox, Outbox};
use crate::refusals::ListSender;
use crate::thread::Scheduling;
use detector_core::agent::alive::Announcement;
use detector_core::agent::{Agent, AgentCommand, AgentEvent, AgentRoster, AgentStatus};
use detector_core::canary::SharedReceivePath;
use detector_core::gate::{GateCommand, GateInput};
use detector_core::gossip::{GossipSnapshot, ReceivedRoster};
use detector_core::identity::{BootId, MemberId};
use detector_core::message::GoodbyeReason;
use detector_core::peer_states::PeerStates;
use detector_core::pod_ranges::PodRanges;
use detector_core::time::Instant;

/// Time limit of the goodbye. Stewards acknowledge it within a round trip, and the kubelet kills the agent
/// after 5 s.
const GOODBYE: Duration = Duration::from_secs(2);

/// Messages from tokio to the real-time thread.
pub enum ToAgent {
    /// A new roster, with the subjects to probe.
    Roster(Box<AgentRoster>),
    /// Health of the host, as bits of [`detector_common::packet::health`].
    Health(u32),
    /// The ranges of the pods, as this host has learned them.
    PodRanges(Box<PodRanges>),
    /// Whether a link to the members has a carrier.
    Link(bool),
    /// How this host answers probes, for operators.
    EchoMode(&'static str),
    /// The kernel program needs an outage of the link. The thread of the hooks is told when it may begin.
    PlanOutage,
    /// The outage is over.
    EndOutage,
    /// The result of work for the gate.
    Gate(GateInput),
    /// The process ends without a goodbye. Release the gates of all subjects.
    ReleaseGates,
    /// Send the goodbye and end.
    Goodbye(GoodbyeReason),
    /// Send a goodbye that a later one may replace, and stay until [`ToAgent::End`].
    ProvisionalGoodbye(GoodbyeReason),
    /// The last goodbye stands, so end when it is over.
    End,
    /// Send [`FromAgent::Status`].
    Status,
}

/// Messages from the real-time thread to tokio.
pub enum FromAgent {
    /// Another agent has sent a newer roster.
    Roster(Box<ReceivedRoster>),
    /// The roster of this host is still valid at this resource version.
    RosterRevision(u64),
    /// No probes arrive any more. The Node must get the annotation `alive` for this boot.
    AnnounceAlive(Announcement),
    /// Work for the gate, unless it is for the thread of the hooks.
    Gate(GateCommand),
    /// An event for the log.
    Event(AgentEvent),
    /// The kernel maps could not be written. The socket answers the members that are missing there.
    KernelMaps(String),
    /// The socket fails repeatedly. The thread keeps trying.
    SocketFault(std::io::Error),
    /// The requested status.
    Status(Box<AgentSnapshot>),
    /// The goodbye is over, so the process may end.
    Departed {
        /// Whether every steward has acknowledged it.
        acknowledged: bool,
    },
}

/// Everything that `detector status` shows of an agent's real-time thread.
#[derive(Debug, Serialize)]
pub struct AgentSnapshot {
    /// Scheduling of the thread.
    pub scheduling: String,
    /// Packets by result: their number in the kernel, and their number at the socket.
    pub packets: BTreeMap<&'static str, (u64, u64)>,
    /// Errors of the socket that were skipped. Most of them are ICMP answers to earlier datagrams.
    pub socket_errors: u64,
    /// Error of a socket that fails repeatedly. It receives nothing then.
    pub socket_fault: Option<String>,
    /// Status of the state machine.
    #[serde(flatten)]
    pub agent: AgentStatus,
    /// What this host knows of all members. The status shows a summary of it.
    #[serde(skip)]
    pub gossip: GossipSnapshot,
}

impl PeerStates for Datapath {
    fn state(&self, peer: MemberId) -> Option<detector_common::state::PeerState> {
        Self::state(self, peer.0)
    }

    fn last_echo(&self, peer: MemberId) -> Option<Packet> {
        self.last_packets(peer.0).map(|[_, echo]| echo)
    }

    fn last_probe(&self, peer: MemberId) -> Option<Packet> {
        self.last_packets(peer.0).map(|[probe, _]| probe)
    }

    fn gate_map(&self) -> Option<&GateMap> {
        Some(self.gate()?)
    }

    fn gate_now(&self, now: Instant) -> Instant {
        clock::since_boot(now)
    }
}

/// Sends news of the datapath to the thread of the hooks. It does so at most as often as that thread checks
/// the hooks.
pub struct HooksNotifier {
    outbox: Outbox<ToHooks>,
    /// Whether the hooks may change, see [`ToHooks::AllowChanges`].
    may_change: bool,
    bypassed: u64,
    reported_at: Instant,
}

impl HooksNotifier {
    /// Creates a notifier that has sent nothing yet.
    #[must_use]
    pub fn new(outbox: Outbox<ToHooks>) -> Self {
        Self {
            outbox,
            may_change: false,
            bypassed: 0,
            reported_at: Instant::default(),
        }
    }

    /// Tells the thread that the stewards know of the outage. If the mailbox is full, the thread asks again.
    fn allow_outage(&self) {
        self.outbox.post(ToHooks::AllowOutage);
    }

    /// Tells the thread that no probes arrive. The agent repeats this while it lasts.
    fn report_no_probes(&self) {
        self.outbox.post(ToHooks::NoProbes);
    }

    /// Sends what is new in the datapath.
    pub fn report(&mut self, datapath: &Datapath, now: Instant) {
        if !self.may_change && datapath.knows_members() {
            self.may_change = self.outbox.post(ToHooks::AllowChanges);
        }
        let bypassed = datapath.bypassed_packets();
        if bypassed != self.bypassed && now.since(self.reported_at) >= MIN_CHECK_INTERVAL {
            self.reported_at = now;
            if self.outbox.post(ToHooks::Bypassed(bypassed)) {
                self.bypassed = bypassed;
            }
        }
    }
}

/// How far the goodbye has come.
#[derive(Default)]
struct Departure {
    /// The time limit of the last goodbye.
    until: Option<Instant>,
    /// Whether the loop ends after it.
    is_final: bool,
}

/// Parts of the loop.
pub struct AgentLoop {
    /// State machine of the agent.
    pub agent: Agent,
    /// The kernel maps.
    pub datapath: Datapath,
    /// Messages to the thread that repairs the hooks.
    pub hooks: HooksNotifier,
    /// Messages to the thread that refuses connections.
    pub lists: ListSender,
    /// Id and boot of this host, for the kernel program.
    pub identity: (MemberId, BootId),
    /// Measurements of the receive path. They are read before the kernel maps. So the maps then hold all
    /// packets whose arrival the measurements prove.
    pub receive_path: Arc<SharedReceivePath>,
    /// The mesh socket.
    pub socket: MeshSocket,
    /// The port of all kubelets. None: they get no TCP pings.
    pub kubelet_port: Option<u16>,
    /// TCP pings to the kubelets of silent hosts.
    pub kubelet_pinger: TcpPinger,
    /// TCP pings to pods. They have a limit of their own, so they cannot crowd out the others. None: the option `evacuate` does not list
    /// their cause.
    pub pod_pinger: Option<TcpPinger>,
    /// Messages from tokio.
    pub inbox: Inbox<ToAgent>,
    /// Messages to tokio.
    pub outbox: Outbox<FromAgent>,
}

impl AgentLoop {
    /// Runs until the goodbye is over. After any end, also by a panic, no gate waits for this guard.
    ///
    /// # Errors
    /// The socket cannot be used any more.
    pub fn run(mut self, scheduling: &Scheduling) -> std::io::Result<()> {
        let ended = catch_unwind(AssertUnwindSafe(|| self.run_until_end(scheduling)));
        self.agent.release_gates(clock::now());
        self.execute_commands();
        ended.unwrap_or_else(|panic| resume_unwind(panic))
    }

    fn run_until_end(&mut self, scheduling: &Scheduling) -> std::io::Result<()> {
        let mut departure = Departure::default();
        let mut wakeup = Wakeup::UNKNOWN;
        loop {
            // 1. Received datagrams, so that they are known before any decision.
            if wakeup.has_datagram {
                self.receive()?;
            }
            if let Some(fault) = self.socket.take_fault() {
                self.outbox.post(FromAgent::SocketFault(fault));
            }
            // 2. Messages from tokio.
            if wakeup.has_message {
                self.inbox.clear_wakeup();
            }
            while let Some(message) = self.inbox.take() {
                self.handle(message, scheduling, &mut departure);
            }
            // 3. Timers. The timestamp for the kernel program comes first, as it shows that the agent runs.
            let now = clock::now();
            let stamped = self.datapath.stamp(now.0);
            self.report_failure(stamped);
            for ping in self.kubelet_pinger.take_ended(now) {
                if ping.is_answered_in_time(now) {
                    self.agent
                        .handle_tcp_ping_answer(ping.subject, ping.sent, ping.is_accepted, now);
                }
            }
            for ping in self
                .pod_pinger
                .iter_mut()
                .flat_map(|pinger| pinger.take_ended(now))
            {
                self.agent
                    .handle_pod_ping(ping.subject, ping.to, ping.is_answered, now);
            }
            self.agent.handle_receive_path(self.receive_path.read(), now);
            self.agent.handle_timeout(now, &self.datapath);
            self.receive_path.set_has_losses(self.agent.has_losses());
            // 4. Output of the state machine.
            self.execute_commands();
            self.hooks.report(&self.datapath, now);
            let goodbye_until = departure.until.filter(|_| departure.is_final);
            if let Some(by) = goodbye_until
                && (now >= by || !(self.agent.is_goodbye_pending() || self.agent.waits_for_gate()))
            {
                self.outbox.post(FromAgent::Departed {
                    acknowledged: !self.agent.is_goodbye_pending(),
                });
                return Ok(());
            }
            // 5. The wait. Its deadline is read last, after all changes of the state.
            let until = self
                .agent
                .poll_timeout()
                .min(goodbye_until.unwrap_or(Instant::NEVER));
            wakeup = self.socket.wait(&self.inbox, until);
        }
    }

    fn receive(&mut self) -> std::io::Result<()> {
        let mut buffer = [0_u8; MAX_DATAGRAM];
        for _ in 0..BATCH {
            let Some((length, from)) = self.socket.receive(&mut buffer)? else {
                return Ok(());
            };
            let Some(datagram) = buffer.get_mut(..length) else {
                continue;
            };
            let now = clock::now();
            match self.datapath.handle_datagram(datagram, now.0) {
                // An echo that cannot leave is lost, like one that the network drops. The observer counts it.
                DatagramResult::Reply { .. } => _ = self.socket.send(from, datagram),
                // The control channel counts refused messages.
                DatagramResult::Sealed => self.agent.handle_sealed(datagram, now),
                DatagramResult::Noted { .. } | DatagramResult::Refused(_) => {}
            }
        }
        Ok(())
    }

    /// Handles a message from tokio.
    fn handle(&mut self, message: ToAgent, scheduling: &Scheduling, departure: &mut Departure) {
        let now = clock::now();
        match message {
            ToAgent::Roster(neighbours) => self.agent.handle_agent_roster(*neighbours, now),
            ToAgent::Health(bits) => self.agent.handle_health(bits, now),
            ToAgent::PodRanges(ranges) => self.agent.set_pod_ranges(*ranges),
            ToAgent::Link(up) => self.agent.handle_link(up, now),
            ToAgent::EchoMode(mode) => self.agent.set_echo_mode(mode),
            ToAgent::PlanOutage => self.agent.plan_outage(now),
            ToAgent::EndOutage => self.agent.end_outage(now),
            ToAgent::Gate(input) => self.agent.handle_gate_input(input, &self.datapath, now),
            ToAgent::ReleaseGates => self.agent.release_gates(now),
            // The kernel has reported its shutdown meanwhile.
            ToAgent::ProvisionalGoodbye(_) if departure.is_final => {}
            ToAgent::Goodbye(reason) | ToAgent::ProvisionalGoodbye(reason) => {
                self.agent.handle_goodbye(reason, now);
                departure.until = Some(now + GOODBYE);
                departure.is_final = matches!(message, ToAgent::Goodbye(_));
            }
            ToAgent::End => departure.is_final = true,
            ToAgent::Status => {
                let snapshot = AgentSnapshot {
                    scheduling: scheduling.to_string(),
                    packets: self
                        .datapath
                        .counters()
                        .map(|counters| counters.by_name())
                        .unwrap_or_default(),
                    socket_errors: self.socket.skipped(),
                    socket_fault: self.socket.fault().map(|fault| fault.to_string()),
                    agent: self.agent.status(now, &self.datapath),
                    gossip: self.agent.gossip_snapshot(now),
                };
                self.outbox.post(FromAgent::Status(Box::new(snapshot)));
            }
        }
    }

    fn execute_commands(&mut self) {
        while let Some(command) = self.agent.poll_command() {
            match command {
                AgentCommand::Probe { to, packet } => self.send_probe(to, &packet),
                AgentCommand::Datagram(transmit) => _ = self.socket.send(transmit.to, &transmit.bytes),
                AgentCommand::Peers(keys) => {
                    let set = self.datapath.set_peers(&keys);
                    self.report_failure(set);
                }
                AgentCommand::Health(bits) => {
                    let set = self.datapath.set_health(bits);
                    self.report_failure(set);
                }
                AgentCommand::Incarnation(incarnation) => {
                    let (id, boot) = self.identity;
                    let set = self.datapath.set_local_node(id.0, boot.0, incarnation);
                    self.report_failure(set);
                }
                AgentCommand::TcpPing { subject, to } => {
                    if let Some(port) = self.kubelet_port {
                        self.kubelet_pinger
                            .begin(subject, (to, port).into(), clock::now());
                    }
                }
                AgentCommand::PingPod { subject, to } => {
                    if let Some(pinger) = &mut self.pod_pinger {
                        pinger.begin(subject, to, clock::now());
                    }
                }
                AgentCommand::AnnounceAlive(announcement) => {
                    self.outbox.post(FromAgent::AnnounceAlive(announcement));
                    self.hooks.report_no_probes();
                }
                AgentCommand::RefuseConnections {
                    steward,
                    sent_at,
                    list,
                } => self.lists.send(steward, sent_at, list),
                AgentCommand::ProvokeOwnPods => self.lists.provoke_own_pods(),
                AgentCommand::Roster(roster) => _ = self.outbox.post(FromAgent::Roster(Box::new(roster))),
                AgentCommand::RosterRevision(revision) => {
                    self.outbox.post(FromAgent::RosterRevision(revision));
                }
                AgentCommand::AllowOutage => self.hooks.allow_outage(),
                AgentCommand::Gate(GateCommand::Hooks(order)) => {
                    _ = self.hooks.outbox.post(ToHooks::Gate(order));
                }
                AgentCommand::Gate(command) => _ = self.outbox.post(FromAgent::Gate(command)),
                AgentCommand::Event(event) => _ = self.outbox.post(FromAgent::Event(event)),
            }
        }
    }

    fn send_probe(&mut self, to: std::net::SocketAddr, packet: &Packet) {
        if self.socket.send(to, packet.as_bytes()) == SendResult::Kept {
            self.agent.handle_unsent(packet, clock::now());
        }
    }

    fn report_failure(&self, result: Result<(), crate::datapath::Error>) {
        if let Err(error) = result {
            self.outbox.post(FromAgent::KernelMaps(error.reason()));
        }
    }
}
