//! The agent: the state machine that the real-time thread of `detector agent` runs.
//!
//! ```text
//!  arrivals ─▶ observer ─▶ probes ────────────────────────────────▶ AgentCommand
//!                 │ ▲                                                    ▲
//!   hints, reports│ │hints, confirm requests   heartbeats, goodbye ──┐   │
//!                 ▼ │                                                ▼   │
//!  datagrams ────▶ control (sealed) ◀────────────────────────────────────┘
//! ```
//!
//! The daemon refreshes the agent's stamp in the kernel's [`LocalNode`](detector_common::state::LocalNode)
//! before each [`Agent::handle_timeout`]. Each echo carries the age of this stamp. So the observers know
//! whether this agent still runs.

pub mod alive;
mod command;
mod control_paths;
mod drill;
mod gate;
mod gossip;
mod heartbeats;
mod info;
mod isolation;
mod lost_echoes;
mod outage;
mod pod_pings;
mod roll_call;
mod roster;
mod status;

use std::collections::{BTreeMap, VecDeque};

use detector_common::packet::Packet;
use detector_common::state::PeerKey;

use crate::canary::ReceivePathState;
use crate::control::{Control, Delivery, Received};
use crate::gate::GateHost;
use crate::gossip::Gossip;
use crate::identity::{BootId, MemberId};
use crate::keys::PairSecret;
use crate::message::refusal_list::ListKind;
use crate::message::{Goodbye, GoodbyeReason, HeardSubject, MAX_HEARD_SUBJECTS, Message, TcpPingAnswer};
use crate::observer::{Command, Observer};
use crate::peer_states::PeerStates;
use crate::profile::{OUTAGE_TTL, Profile, STALL_LOGGED, STAMP_INTERVAL};
use crate::rings::Rings;
use crate::roster::Roster;
use crate::time::Instant;

use alive::{Announcement, Blocked};
use control_paths::ControlPaths;
use drill::DrillState;
use gossip::LostSubjects;
use heartbeats::Heartbeats;
use info::InfoSender;
use outage::Outage;
use pod_pings::PodPings;
use roll_call::RollCall;
use roster::StewardHost;

pub use command::{AgentCommand, AgentEvent};
pub use isolation::IsolationDetector;
pub use roster::AgentRoster;
pub use status::AgentStatus;

/// The agent of one host: its observer, its control channels and its heartbeats.
pub struct Agent {
    own: MemberId,
    boot: BootId,
    port: u16,
    observer: Observer,
    control: Control,
    heartbeats: Heartbeats,
    isolation: IsolationDetector,
    roll_call: RollCall,
    control_paths: ControlPaths,
    outage: Outage,
    drill: DrillState,
    gate: GateHost,
    info: InfoSender,
    pod_pings: PodPings,
    gossip: Gossip,
    lost_subjects: LostSubjects,
    /// As in the last [`AgentCommand::RosterRevision`].
    confirmed_revision: u64,
    stewards: Vec<StewardHost>,
    /// Tag keys of all members.
    keys: BTreeMap<u64, PeerKey>,
    /// Number of members in the roster.
    members: usize,
    stall_logged_at: Instant,
    /// When the daemon must refresh its stamp in the kernel.
    stamp_due_at: Instant,
    commands: VecDeque<AgentCommand>,
}

impl Agent {
    /// `incarnation` is random and new at each start of the process. The sequences of probes begin with its
    /// low half, which must already be in the kernel's `LocalNode`. `port` is the port of all agents.
    #[must_use]
    pub fn new(
        own: MemberId,
        boot: BootId,
        incarnation: u64,
        port: u16,
        profile: Profile,
        now: Instant,
    ) -> Self {
        let low = u32::try_from(incarnation & u64::from(u32::MAX)).unwrap_or_default();
        Self {
            own,
            boot,
            port,
            observer: Observer::new(own, low, profile, now),
            control: Control::new(own, incarnation),
            heartbeats: Heartbeats::new(boot, profile, now),
            isolation: IsolationDetector::new(&profile),
            roll_call: RollCall::default(),
            control_paths: ControlPaths::default(),
            outage: Outage::None,
            drill: DrillState::default(),
            gate: GateHost::new(own, boot, &profile),
            info: InfoSender::new(now),
            pod_pings: PodPings::default(),
            gossip: Gossip::new(own, boot, incarnation, now),
            lost_subjects: LostSubjects::new(&profile, now),
            confirmed_revision: 0,
            stewards: Vec::new(),
            keys: BTreeMap::new(),
            members: 0,
            stall_logged_at: Instant(0),
            stamp_due_at: now + STAMP_INTERVAL,
            commands: VecDeque::with_capacity(32),
        }
    }

    /// Handles a new roster. A large roster takes long, so build the [`AgentRoster`] on another thread and
    /// call [`Self::handle_agent_roster`].
    pub fn handle_roster(&mut self, roster: &Roster, pairs: &BTreeMap<MemberId, PairSecret>, now: Instant) {
        let roster = AgentRoster::new(self.own, self.port, roster, &Rings::new(roster), pairs);
        self.handle_agent_roster(roster, now);
    }

    /// Handles the part of a new roster that this agent needs.
    pub fn handle_agent_roster(&mut self, roster: AgentRoster, now: Instant) {
        self.control.set_peers(roster.channels);
        let peers: Vec<MemberId> = self.control.peers().collect();
        peers.into_iter().for_each(|peer| self.control.connect(peer, now));
        if self.keys != roster.keys {
            self.keys = roster.keys;
            self.commands.push_back(AgentCommand::Peers(self.keys.clone()));
        }
        self.heartbeats.roster = roster.copy.hash();
        self.members = roster.members;
        self.gate.set_observers(roster.zone, roster.gate_observers);
        self.isolation
            .set_own_observers(roster.own_observers.clone(), roster.members, now);
        self.control_paths.set_own_observers(&roster.own_observers);
        self.observer
            .set_subjects(roster.subjects, &roster.own_observers, now);
        let is_new = |steward: &&StewardHost| !self.stewards.iter().any(|known| known.id == steward.id);
        let new_stewards: Vec<StewardHost> = roster.stewards.iter().filter(is_new).copied().collect();
        self.stewards = roster.stewards;
        let mut peers: Vec<MemberId> = self.control.peers().collect();
        peers.retain(|peer| !self.stewards.iter().any(|steward| steward.id == *peer));
        self.gossip
            .set_members(self.keys.keys().copied().map(MemberId), peers);
        self.gossip.set_stewards(roster.steward_keys);
        self.gossip.set_roster(roster.copy, roster.revision);
        if !new_stewards.is_empty() {
            self.observer.handle_new_stewards(now);
            self.send_goodbye(&new_stewards, now);
            self.outage.restart_notice(now);
        }
        self.send_heartbeats(now);
        self.execute_commands(now);
    }

    /// Handles a datagram of kind [`detector_common::packet::kind::SEALED`].
    pub fn handle_sealed(&mut self, datagram: &[u8], now: Instant) {
        if let Ok(Some(received)) = self.control.handle_datagram(datagram, now) {
            self.receive(&received, now);
            self.execute_commands(now);
        }
    }

    fn receive(&mut self, received: &Received, now: Instant) {
        let from = received.from;
        let steward = self.stewards.iter().find(|steward| steward.id == from).copied();
        // Pings between agents only test the control path, and gossip is for people. They are no sign of life and no
        // proof of the receive path. So they can neither cause nor delay a verdict.
        match &received.message {
            Message::Ping(number) if steward.is_none() => return self.answer_ping(from, *number, now),
            Message::Pong(number) if steward.is_none() => {
                return self.control_paths.handle_answer(from, *number);
            }
            message if self.receive_gossip(from, steward.is_some(), message, now) => return,
            _ => {}
        }
        if let Some(host) = steward.map_or(Some(from), |steward| steward.host) {
            self.observer.handle_alive(host, now);
        }
        match &received.message {
            Message::Hint(hint) if steward.is_none() => self.observer.handle_hint(hint, from, now),
            Message::Confirm(request) if steward.is_some() => {
                self.observer.handle_confirm_request(request, from, now);
            }
            Message::Ballot(ballot) if steward.is_some() => self.observer.handle_ballot(ballot, from, now),
            Message::Ping(number) if steward.is_some() => {
                self.control
                    .send(from, &Message::Pong(*number), Delivery::Once, now);
            }
            Message::Heartbeat(_) if steward.is_some() => {}
            Message::RollCall if steward.is_some() => self.announce(self.isolation.blocked()),
            Message::Stuck(pods) if steward.is_some() => self.log(AgentEvent::PodsStuck(*pods)),
            Message::Drill(drill) if steward.is_some() => self.handle_drill(*drill, now),
            Message::PodPing(ping) if steward.is_some() => self.begin_pod_ping(*ping, now),
            Message::GateNotice(notice) if steward.is_some() => self.gate.handle_notice(*notice, now),
            // This host lives, so its own pods do too. It gets such a list in a drill and after a pause.
            Message::RefusalList(list)
                if steward.is_some() && list.subject == self.own && !list.kind.subject_is_alive() =>
            {
                if list.kind == ListKind::Reject && list.is_end() {
                    self.commands.push_back(AgentCommand::ProvokeOwnPods);
                }
            }
            Message::RefusalList(list) if steward.is_some() => {
                self.commands.push_back(AgentCommand::RefuseConnections {
                    steward: from,
                    sent_at: received.sender_time,
                    list: list.clone(),
                });
            }
            _ => self.control.count_misdirected(),
        }
    }

    /// Answers a member that tests whether its sealed messages arrive.
    fn answer_ping(&mut self, from: MemberId, number: u64, now: Instant) {
        match self.control_paths.allows_answer(from, now) {
            Some(true) => self
                .control
                .send(from, &Message::Pong(number), Delivery::Once, now),
            Some(false) => {}
            None => self.control.count_misdirected(),
        }
    }

    /// Handles a probe that did not leave this host (ENOBUFS, ENETDOWN, EPERM; not EHOSTUNREACH).
    pub fn handle_unsent(&mut self, packet: &Packet, now: Instant) {
        self.observer
            .handle_unsent(MemberId(packet.subject.get()), packet.sequence.get(), now);
    }

    /// Handles the answer to a TCP ping that was sent to this subject's kubelet at `sent`. It is accepted or refused.
    pub fn handle_tcp_ping_answer(
        &mut self,
        subject: MemberId,
        sent: Instant,
        is_accepted: bool,
        now: Instant,
    ) {
        let age = now.since(sent);
        self.send_to_stewards(&Message::TcpPingAnswer(TcpPingAnswer { subject, age }), now);
        if is_accepted {
            self.observer.handle_accepted_ping(subject);
            self.send_to_stewards(&Message::TcpPingAccepted(TcpPingAnswer { subject, age }), now);
        }
    }

    /// Handles a change of the carrier. `up` says whether the link that probes use has one.
    pub fn handle_link(&mut self, up: bool, now: Instant) {
        self.drill.is_link_down = !up;
        self.observer.handle_link(up && !self.drill.is_silent(), now);
    }

    /// Sets how this host answers probes, for operators.
    pub fn set_echo_mode(&mut self, mode: &str) {
        mode.clone_into(&mut self.info.echo_mode);
    }

    /// A drill has started or ended. Without keys, the kernel program and the socket answer nobody. As an observer, this
    /// host is like one whose link has failed.
    fn update_silence(&mut self, event: AgentEvent, now: Instant) {
        self.handle_link(!self.drill.is_link_down, now);
        self.commands.push_back(AgentCommand::Peers(self.keys.clone()));
        self.log(event);
    }

    /// Handles the health of this host, as bits of [`detector_common::packet::health`].
    pub fn handle_health(&mut self, bits: u32, now: Instant) {
        if self.update_health(|heartbeats| heartbeats.set_health_bits(bits)) {
            self.send_heartbeats(now);
        }
    }

    /// Handles the state of the own receive path. Call it before each [`Self::handle_timeout`]. During a
    /// stall, this host hears nothing and sends no echoes. Its own packets leave until the transmit queue of its
    /// NIC is full, which is soon with byte queue limits. So the agent then sends several heartbeats per window.
    pub fn handle_receive_path(&mut self, state: ReceivePathState, now: Instant) {
        let may_stall = self.heartbeats.may_stall();
        self.observer.handle_receive_path(&state, may_stall, now);
        self.update_health(|heartbeats| heartbeats.set_receive_path(state, now));
    }

    /// Says goodbye. The agent repeats the message to each steward until the steward acknowledges it. For a
    /// shutdown or a reboot, the echoes also carry [`detector_common::packet::health::LEAVING`].
    pub fn handle_goodbye(&mut self, reason: GoodbyeReason, now: Instant) {
        self.outage = Outage::None;
        if self.drill.end() {
            self.update_silence(AgentEvent::DrillEnded, now);
        }
        self.update_health(|heartbeats| heartbeats.goodbye = Some(reason));
        self.send_goodbye(&self.stewards.clone(), now);
        if !matches!(reason, GoodbyeReason::Outage { .. }) {
            self.release_gates(now);
        }
    }

    /// Sends the present goodbye, if there is one, to these stewards.
    fn send_goodbye(&mut self, stewards: &[StewardHost], now: Instant) {
        let Some(reason) = self.heartbeats.goodbye else {
            return;
        };
        let boot = self.boot;
        let goodbye = Message::Goodbye(Goodbye { boot, reason });
        for steward in stewards {
            self.control.send(steward.id, &goodbye, Delivery::Reliable, now);
        }
    }

    /// Tells the stewards that the link will go down for a moment. [`AgentCommand::AllowOutage`] follows when they know.
    pub fn plan_outage(&mut self, now: Instant) {
        if self.heartbeats.goodbye.is_none() {
            self.handle_goodbye(GoodbyeReason::Outage { ttl: OUTAGE_TTL }, now);
            self.outage = Outage::announce(now);
        }
    }

    /// Ends the planned outage. The next heartbeat revokes the announcement.
    pub fn end_outage(&mut self, now: Instant) {
        if std::mem::take(&mut self.outage) != Outage::None {
            self.heartbeats.goodbye = None;
            self.send_heartbeats(now);
        }
    }

    /// Whether a steward has not acknowledged the goodbye yet. The process should then wait a limited time
    /// before it ends.
    #[must_use]
    pub fn is_goodbye_pending(&self) -> bool {
        let mut stewards = self.stewards.iter();
        self.heartbeats.goodbye.is_some() && stewards.any(|steward| self.control.pending(steward.id) > 0)
    }

    /// Changes the health of this host. Returns whether its health word changed. The kernel then gets the new
    /// word, for its echoes.
    fn update_health(&mut self, change: impl FnOnce(&mut Heartbeats)) -> bool {
        let before = self.heartbeats.health_word();
        change(&mut self.heartbeats);
        let word = self.heartbeats.health_word();
        if word != before {
            self.commands.push_back(AgentCommand::Health(word));
        }
        word != before
    }

    /// Whether a subject has losses. Then the state of the own receive path matters.
    #[must_use]
    pub fn has_losses(&self) -> bool {
        self.observer.has_losses()
    }

    /// Does everything that is due at `now`.
    pub fn handle_timeout(&mut self, now: Instant, arrivals: &impl PeerStates) {
        if self.observer.has_work(now) {
            let before = self.observer.counters();
            self.observer.handle_timeout(now, arrivals);
            if self.observer.counters().late_ticks > before.late_ticks {
                self.log(AgentEvent::LateTick);
            }
            if self.observer.counters().starved > before.starved
                && now.since(self.stall_logged_at) >= STALL_LOGGED
            {
                self.stall_logged_at = now;
                self.log(AgentEvent::Stalled);
            }
        }
        if self.drill.until <= now && self.drill.end() {
            self.update_silence(AgentEvent::DrillEnded, now);
            self.heartbeats.due_at = now;
        }
        self.tick_gate(arrivals, now);
        self.announce_if_due(arrivals, now);
        if self.heartbeats.extra_due_at(self.isolation.is_isolated()) <= now {
            let heartbeat = self.heartbeats.take_extra(now);
            self.send_to_stewards(&heartbeat, now);
        }
        if self.heartbeats.due_at <= now {
            self.send_heartbeats(now);
        }
        // Before the first roster, there may be stewards that this agent does not know.
        let is_known = !self.stewards.is_empty() && !self.is_goodbye_pending();
        if self.gate.is_off() && self.outage.take_permission(is_known, now) {
            self.commands.push_back(AgentCommand::AllowOutage);
        } else if self.outage.is_overdue(now) {
            self.end_outage(now);
        }
        self.update_gossip(now);
        self.control.handle_timeout(now);
        self.stamp_due_at = now + STAMP_INTERVAL;
        self.execute_commands(now);
    }

    /// Says through the API server that this host lives, if its observers or a steward may miss it.
    fn announce_if_due(&mut self, arrivals: &impl PeerStates, now: Instant) {
        let isolation = self.isolation.check(now, self.observer.poll_timeout(), arrivals);
        // By chance, all observers of some hosts are on the other side of a split.
        let is_split = |since| self.observer.sees_split(since);
        let is_isolated = isolation.is_some() && !self.isolation.isolated_since(now).is_some_and(is_split);
        if is_isolated {
            self.roll_call.isolated_at = now;
        }
        let has_steward = |id| self.stewards.iter().any(|steward| steward.host == Some(id));
        let missed = self.observer.missed_subjects().filter(|(id, _)| has_steward(*id));
        if self.roll_call.take_due(missed, now) || is_isolated {
            self.announce(self.isolation.blocked());
        }
    }

    fn announce(&mut self, blocked: Blocked) {
        let boot = self.boot;
        self.commands
            .push_back(AgentCommand::AnnounceAlive(Announcement { boot, blocked }));
    }

    /// Sends a heartbeat and the list of heard subjects to each steward, and tests the control paths to these
    /// subjects.
    fn send_heartbeats(&mut self, now: Instant) {
        let Some(heartbeat) = self.heartbeats.take_regular(now) else {
            return;
        };
        self.send_to_stewards(&heartbeat, now);
        let with_control = |heard: HeardSubject| HeardSubject {
            control: self.control_paths.silence(heard.subject, now),
            ..heard
        };
        let heard_subjects: Vec<_> = self.observer.heard_subjects(now).map(with_control).collect();
        for (subject, lost) in self.control_paths.take_changes(&heard_subjects, now) {
            self.log(AgentEvent::ControlPath { subject, lost });
        }
        for (subject, number) in self.control_paths.take_due_pings(&heard_subjects, now) {
            self.control
                .send(subject, &Message::Ping(number), Delivery::Once, now);
        }
        for chunk in heard_subjects.chunks(MAX_HEARD_SUBJECTS) {
            self.send_to_stewards(&Message::HeardSubjects(chunk.to_vec()), now);
        }
        if let Some(info) = self.info.take_due(&self.observer, now) {
            self.send_to_stewards(&info, now);
        }
        if self.observer.loss_counts().any(|(_, count)| count.is_lossy()) {
            let losses = Message::Losses(self.observer.loss_counts().collect());
            self.send_to_stewards(&losses, now);
        }
    }

    fn send_to_stewards(&mut self, message: &Message, now: Instant) {
        for steward in &self.stewards {
            self.control.send(steward.id, message, Delivery::Once, now);
        }
    }

    fn log(&mut self, event: AgentEvent) {
        self.commands.push_back(AgentCommand::Event(event));
    }

    /// Executes the commands of the observer. Then sends the gossip, as nobody waits for it.
    fn execute_commands(&mut self, now: Instant) {
        while let Some(command) = self.observer.poll_command() {
            match command {
                Command::Probe { to, packet, .. } => {
                    self.commands.push_back(AgentCommand::Probe { to, packet });
                }
                Command::Send { to, message } => self.control.send(to, &message, Delivery::Once, now),
                Command::SendToStewards(message) => self.send_to_stewards(&message, now),
                Command::TcpPing { subject, to } => {
                    self.commands.push_back(AgentCommand::TcpPing { subject, to });
                }
                Command::Incarnation(incarnation) => {
                    self.commands.push_back(AgentCommand::Incarnation(incarnation));
                    self.log(AgentEvent::SequenceRaised { incarnation });
                }
            }
        }
        self.send_gossip(now);
    }

    /// Returns the next command. Updates of the kernel's maps and probes come before datagrams.
    pub fn poll_command(&mut self) -> Option<AgentCommand> {
        loop {
            let command = self.commands.pop_front();
            let command = command.or_else(|| self.gate.poll_command().map(AgentCommand::Gate));
            let command = command.or_else(|| self.control.poll_transmit().map(AgentCommand::Datagram))?;
            if let Some(command) = self.drill.filter(command) {
                return Some(command);
            }
        }
    }

    /// When [`Self::handle_timeout`] is due next.
    #[must_use]
    pub fn poll_timeout(&self) -> Instant {
        let extra = self.heartbeats.extra_due_at(self.isolation.is_isolated());
        [
            self.heartbeats.due_at,
            extra,
            self.isolation.due_at(),
            // While an outage waits for the gate, the gate's ticks wake the agent.
            if self.gate.is_off() {
                self.outage.due_at()
            } else {
                Instant::NEVER
            },
            self.drill.until,
            self.gate.poll_timeout(),
            self.observer.poll_timeout(),
            self.gossip.poll_timeout(),
            self.control.poll_timeout(),
        ]
        .into_iter()
        .fold(self.stamp_due_at, Instant::min)
    }

    /// Returns the status at `now`.
    #[must_use]
    pub fn status(&self, now: Instant, arrivals: &impl PeerStates) -> AgentStatus {
        let mut subjects = self.observer.status(now);
        for subject in &mut subjects {
            subject.control_ms = self.control_paths.silence(subject.subject, now).as_secs_f64() * 1e3;
        }
        let heard_subjects = self.observer.heard_subjects(now);
        let lost = heard_subjects.filter(|heard| self.control_paths.is_lost(heard, now));
        let stewards = self.stewards.iter();
        AgentStatus {
            id: self.own,
            boot: self.boot,
            incarnation: self.observer.incarnation(),
            roster: self.heartbeats.roster,
            members: self.members,
            health: self.heartbeats.health_word(),
            stall_ms: self.heartbeats.receive_path.worst.as_secs_f64() * 1e3,
            long_window: self.heartbeats.long_window(),
            asked_ms: self.isolation.heard_ms(now, arrivals),
            control_lost: lost.map(|heard| heard.subject).collect(),
            gate: self.gate.status(),
            subjects,
            stewards: stewards
                .map(|steward| self.control.peer_status(steward.id, now))
                .collect(),
            observer: self.observer.counters(),
            control: self.control.counts().by_name(),
        }
    }
}

#[cfg(test)]
mod tests;
