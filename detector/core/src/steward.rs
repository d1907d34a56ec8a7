//! The steward: the part of `detector steward` that runs on the real-time thread.
//!
//! ```text
//!  datagrams ─▶ control (sealed) ─▶ judge ─▶ JudgeEvent ─▶ remediation (tokio)
//!                  ▲                 │  ▲                       │
//!                  ├─ questions ─────┘  └───── JudgeRequest ────┘
//!                  └─ heartbeats to the other stewards
//! ```

mod gates;
mod news;
mod refusal_lists;
pub mod silences;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use crate::caps::{Cap, CapCounts};
use crate::clock_offset::PeerTime;
use crate::control::{Control, Delivery, PeerStatus, Received, Transmit};
use crate::gate::GateStatus;
use crate::identity::{BootId, MemberId};
use crate::judge::{Command, Judge, JudgeCounters, JudgeEvent, JudgeRequest, LostPath, SubjectStatus};
use crate::keys::{HostKey, PairSecret};
use crate::message::{AgentInfo, DRILL_PAUSE, Heartbeat, Message, RefusalList};
use crate::profile::{AGENT_STALE, HEARTBEAT_INTERVAL, Profile};
use crate::rings::Rings;
use crate::roster::shard::RosterCopy;
use crate::roster::{Roster, RosterRevision, RosterVersion};
use crate::time::Instant;
use crate::verdict::Hold;

use gates::Gates;
use news::{NewsWriter, RECEIVERS};
use refusal_lists::RefusalListSender;
use silences::SeenSilences;

/// An agent that was not heard for this time gets no refusal lists. Its host is probably dead, too.
const AGENT_SILENT: Duration = Duration::from_secs(5);

/// Maximum number of lost paths in the status. If each of 5,000 hosts has a firewall, 40,000 paths are lost.
const MAX_LOST_PATHS: usize = 256;

/// Number of members that [`Steward::continue_status`] adds. This takes less than 1 ms.
const STATUS_PART: usize = 500;

/// The parts of a roster that a steward needs: the observers of each member, and the addresses and secrets of
/// all peers. They are built outside the real-time thread, as the observers of 5,000 members take longer than
/// one slot.
#[derive(Clone)]
pub struct StewardRoster {
    /// [`Roster::hash`] of this roster.
    hash: u64,
    /// The version that this steward signs. Its revision is 0 if the roster does not come from an API server.
    pub version: RosterVersion,
    rings: Rings,
    /// The member on whose host this steward runs.
    host: Option<MemberId>,
    /// Address and secret of each agent and of each other steward.
    channels: BTreeMap<MemberId, (SocketAddr, PairSecret)>,
    /// The other stewards.
    other_stewards: BTreeSet<MemberId>,
}

impl StewardRoster {
    /// Creates the data for the steward `own`. `pairs` holds the secret that this process shares with each
    /// member and steward. Peers without a secret are left out. `port` is the port of all agents.
    #[must_use]
    pub fn new(own: MemberId, port: u16, roster: &Roster, pairs: &BTreeMap<MemberId, PairSecret>) -> Self {
        let agents = roster
            .members
            .iter()
            .filter_map(|(id, member)| Some((*id, member.socket(port)?)));
        let other_stewards = roster.stewards.iter().filter(|steward| steward.id != own);
        let addresses = agents.chain(
            other_stewards
                .clone()
                .map(|steward| (steward.id, steward.address)),
        );
        let copy = RosterCopy::of(roster);
        let entry = roster.stewards.iter().find(|steward| steward.id == own);
        Self {
            host: entry
                .and_then(|entry| roster.named(&entry.node))
                .map(|(id, _)| id),
            hash: copy.hash(),
            version: RosterVersion {
                revision: RosterRevision::default(),
                digest: copy.digest,
            },
            rings: Rings::new(roster),
            channels: addresses
                .filter_map(|(id, address)| Some((id, (address, pairs.get(&id)?.clone()))))
                .collect(),
            other_stewards: other_stewards.map(|steward| steward.id).collect(),
        }
    }
}

/// The status of a steward.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct StewardStatus {
    /// Id of this steward.
    pub id: MemberId,
    /// [`Roster::hash`] of its roster. 0 without a roster.
    pub roster: u64,
    /// The reason why all verdicts are on hold.
    pub hold: Option<Hold>,
    /// The status of each member.
    pub subjects: Vec<SubjectStatus>,
    /// Paths on which no sealed message arrives, although both ends are healthy. At most [`MAX_LOST_PATHS`]
    /// are listed.
    pub control_lost: Vec<LostPath>,
    /// The other stewards.
    pub fellows: Vec<PeerStatus>,
    /// The counters of the judge.
    pub judge: JudgeCounters,
    /// The counters of the sealed messages, by name. They include the rejected messages, by reason.
    pub control: BTreeMap<String, u64>,
    /// What each agent says for operators. [`crate::mesh_status`] shows it.
    #[serde(skip)]
    pub agent_infos: BTreeMap<MemberId, Arc<AgentInfo>>,
    /// The gate of each Node that has opted in. [`crate::mesh_status`] shows it too.
    #[serde(skip)]
    pub gates: BTreeMap<MemberId, GateStatus>,
    /// How often a list of addresses was cut or left out. The metrics show it.
    #[serde(skip)]
    pub caps: CapCounts,
}

/// An output of the steward, for the daemon to execute.
#[derive(Clone, Debug, PartialEq)]
pub enum StewardCommand {
    /// Send this datagram.
    Datagram(Transmit),
    /// An event for the remediation.
    JudgeEvent(JudgeEvent),
    /// A message from another steward has arrived, so its entry in the roster is not stale.
    OtherSteward(MemberId),
}

/// Opens sealed messages, passes them to the judge, and sends the judge's questions.
pub struct Steward {
    own: MemberId,
    /// Hash of the profile.
    config: u64,
    control: Control,
    judge: Judge,
    /// The other stewards.
    other_stewards: BTreeSet<MemberId>,
    /// [`Roster::hash`] of the current roster. 0 without a roster.
    roster_hash: u64,
    /// When the next heartbeat to the other stewards is due.
    heartbeat_at: Instant,
    refusal_lists: RefusalListSender,
    news: NewsWriter,
    /// The agent that got the last news.
    news_receiver: MemberId,
    /// What each agent says for operators.
    agent_infos: BTreeMap<MemberId, Arc<AgentInfo>>,
    gates: Gates,
    /// In a drill of this host, this steward is silent until then.
    silent_until: Instant,
    /// When this steward may be silent again. The agent does not take part in a drill before.
    drill_allowed_at: Instant,
    commands: VecDeque<StewardCommand>,
}

impl Steward {
    /// Creates a steward without a roster. `incarnation` is a new random number for each start of the
    /// process.
    #[must_use]
    pub fn new(own: MemberId, incarnation: u64, profile: Profile, now: Instant) -> Self {
        Self {
            own,
            config: profile.config_hash(),
            control: Control::new(own, incarnation),
            judge: Judge::new(own, profile, now),
            other_stewards: BTreeSet::new(),
            roster_hash: 0,
            heartbeat_at: now,
            refusal_lists: RefusalListSender::default(),
            news: NewsWriter::new(own, now),
            news_receiver: MemberId(incarnation),
            agent_infos: BTreeMap::new(),
            gates: Gates::default(),
            silent_until: Instant::NEVER,
            drill_allowed_at: now,
            commands: VecDeque::with_capacity(32),
        }
    }

    /// Starts to sign news with the key of this steward. The versions continue above `version`, so that agents prefer them to
    /// the news of an earlier process.
    #[must_use]
    pub fn with_news(mut self, key: HostKey, version: u64) -> Self {
        self.news.start(key, version);
        self
    }

    /// Applies a new roster.
    pub fn handle_roster(&mut self, roster: StewardRoster, now: Instant) {
        for member in self.control.set_peers(roster.channels) {
            self.judge.handle_new_key(member);
        }
        self.other_stewards = roster.other_stewards;
        for steward in &self.other_stewards {
            self.control.connect(*steward, now);
        }
        self.roster_hash = roster.hash;
        let peers: BTreeSet<MemberId> = self.control.peers().collect();
        self.agent_infos.retain(|agent, _| peers.contains(agent));
        self.gates.keep(&peers);
        self.news.set_roster(roster.version, &peers);
        self.judge.host = roster.host;
        self.judge.set_rings(&roster.rings, roster.hash, now);
        self.execute_commands(now);
    }

    /// The roster is the same, and follows the API server up to this revision. Agents can then continue their watches from
    /// there.
    pub fn set_roster_revision(&mut self, revision: RosterRevision) {
        self.news.set_revision(revision);
    }

    /// Handles a datagram of kind [`detector_common::packet::kind::SEALED`].
    pub fn handle_sealed(&mut self, datagram: &[u8], now: Instant) {
        if let Ok(Some(received)) = self.control.handle_datagram(datagram, now) {
            self.handle_message(&received, now);
            self.execute_commands(now);
        }
    }

    fn handle_message(&mut self, received: &Received, now: Instant) {
        if !self.other_stewards.contains(&received.from) {
            if let Message::AgentInfo(info) = &received.message {
                self.agent_infos.insert(received.from, Arc::new(info.clone()));
            }
            self.gates.handle_message(received.from, &received.message, now);
            let sealed = PeerTime(received.sender_time.0);
            self.judge.handle_message(
                received.from,
                received.incarnation,
                sealed,
                &received.message,
                now,
            );
            return;
        }
        self.commands
            .push_back(StewardCommand::OtherSteward(received.from));
        if !matches!(received.message, Message::Heartbeat(_)) {
            self.control.count_misdirected();
        }
    }

    /// Handles a request from the remediation.
    pub fn handle_request(&mut self, request: &JudgeRequest, now: Instant) {
        if let JudgeRequest::SendRefusalList {
            kind,
            subject,
            incident,
            addresses,
        } = request
        {
            let is_agent = |peer: &MemberId| {
                // The observers hear a host that returns before this steward hears its agent.
                let is_back = peer == subject && addresses.is_empty();
                !self.other_stewards.contains(peer)
                    && (is_back || self.control.is_heard(*peer, now.before(AGENT_SILENT)))
            };
            let agents = self.control.peers().filter(is_agent).collect();
            let lists = RefusalList::split(*kind, *subject, *incident, addresses);
            if lists.iter().map(|list| list.addresses.len()).sum::<usize>() < addresses.len() {
                self.refusal_lists.caps.note(Cap::NodeAddresses);
            }
            self.refusal_lists.start((*kind, *subject), lists, agents, now);
            self.send_refusal_lists(now);
            return;
        }
        if let JudgeRequest::SendGateNotices(notices) = request {
            return self.send_gate_notices(notices, now);
        }
        if let JudgeRequest::ProveGate { node, boot } = request {
            return self.prove_gate(node, *boot, now);
        }
        if let JudgeRequest::Drill {
            drill,
            is_own_host: true,
            ..
        } = request
            && now >= self.drill_allowed_at
        {
            self.silent_until = now + drill.length;
            self.drill_allowed_at = now + DRILL_PAUSE;
        }
        self.judge.handle_request(request, now);
        self.execute_commands(now);
    }

    /// Sends the refusal lists that are due.
    fn send_refusal_lists(&mut self, now: Instant) {
        for (agent, message) in self.refusal_lists.take_due(now) {
            self.control.send(agent, &message, Delivery::Reliable, now);
        }
    }

    /// Sends new news to a few agents, which pass them on. The ids are hashes, so the next ones are random hosts.
    fn send_news(&mut self, now: Instant) {
        let Some(news) = self.news.take_due(now) else {
            return;
        };
        let heard_since = now.before(AGENT_SILENT);
        let is_agent = |peer: &MemberId| {
            !self.other_stewards.contains(peer) && self.control.is_heard(*peer, heard_since)
        };
        let (before, after): (Vec<_>, Vec<_>) = self
            .control
            .peers()
            .filter(is_agent)
            .partition(|peer| *peer <= self.news_receiver);
        for agent in after.into_iter().chain(before).take(RECEIVERS) {
            self.news_receiver = agent;
            let message = Message::StewardNews(news.clone());
            self.control.send(agent, &message, Delivery::Once, now);
        }
    }

    /// The last verdict about this subject was not delivered. The judge sends it again.
    pub fn resend_verdict(&mut self, subject: MemberId) {
        self.judge.resend_verdict(subject);
    }

    /// Does the work that is due.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.silent_until <= now {
            self.silent_until = Instant::NEVER;
        }
        if self.judge.poll_timeout() <= now {
            self.judge.handle_timeout(now);
        }
        if self.heartbeat_at <= now {
            self.heartbeat_at = now + HEARTBEAT_INTERVAL;
            let heartbeat = Message::Heartbeat(Heartbeat {
                boot: BootId(0),
                config: self.config,
                roster: self.roster_hash,
                health: 0,
            });
            for steward in &self.other_stewards {
                self.control.send(*steward, &heartbeat, Delivery::Once, now);
            }
            let is_heard = |steward: &MemberId| self.control.is_heard(*steward, now.before(AGENT_STALE));
            self.judge
                .set_other_stewards(self.other_stewards.iter().copied().filter(is_heard));
        }
        self.send_refusal_lists(now);
        self.send_news(now);
        self.control.handle_timeout(now);
        self.execute_commands(now);
    }

    /// Executes the commands of the judge. Each message is sent once, as the judge repeats a question without
    /// an answer.
    fn execute_commands(&mut self, now: Instant) {
        while let Some(command) = self.judge.poll_command() {
            match command {
                Command::Event(event) => {
                    self.news.handle_judge_event(&event);
                    self.commands.push_back(StewardCommand::JudgeEvent(event));
                }
                Command::Send { to, message } => self.control.send(to, &message, Delivery::Once, now),
            }
        }
    }

    /// Returns the next command: first the events of the judge, then the datagrams.
    pub fn poll_command(&mut self) -> Option<StewardCommand> {
        if let Some(command) = self.commands.pop_front() {
            return Some(command);
        }
        while let Some(transmit) = self.control.poll_transmit() {
            if self.silent_until == Instant::NEVER {
                return Some(StewardCommand::Datagram(transmit));
            }
        }
        None
    }

    /// When the next call of [`Self::handle_timeout`] is due.
    #[must_use]
    pub fn poll_timeout(&self) -> Instant {
        self.heartbeat_at
            .min(self.judge.poll_timeout())
            .min(self.refusal_lists.poll_timeout())
            .min(self.news.poll_timeout())
            .min(self.silent_until)
            .min(self.control.poll_timeout())
    }

    /// Returns what the judge has seen of silences since the last call.
    pub fn take_silences(&mut self, now: Instant) -> SeenSilences {
        SeenSilences {
            silences: self.judge.take_silences(),
            is_watching: self.roster_hash != 0 && self.judge.hold(now).is_none(),
            members: self.judge.members(),
        }
    }

    /// Returns the current status.
    #[must_use]
    pub fn status(&self, now: Instant) -> StewardStatus {
        let mut status = self.start_status(now);
        while !self.continue_status(&mut status, now) {}
        status
    }

    /// Adds the next members to this status. Returns whether it is complete. With 10,000 members at once, the next tick
    /// could be late.
    pub fn continue_status(&self, status: &mut StewardStatus, now: Instant) -> bool {
        let before = status.subjects.len();
        let last = status.subjects.last().map(|subject| subject.subject);
        let next = self.judge.status_after(last, now).take(STATUS_PART);
        status.subjects.extend(next);
        status.subjects.len() < before + STATUS_PART
    }

    /// Returns the current status without the members.
    #[must_use]
    pub fn start_status(&self, now: Instant) -> StewardStatus {
        StewardStatus {
            id: self.own,
            roster: self.roster_hash,
            hold: self.judge.hold(now),
            subjects: Vec::new(),
            control_lost: self.judge.lost_paths(now).take(MAX_LOST_PATHS).collect(),
            fellows: self
                .other_stewards
                .iter()
                .map(|steward| self.control.peer_status(*steward, now))
                .collect(),
            judge: self.judge.counters(),
            control: self.control.counts().by_name(),
            agent_infos: self.agent_infos.clone(),
            gates: self.gates.status(now),
            caps: self.refusal_lists.caps.clone(),
        }
    }

    /// The judge, with all that it knows about the members.
    #[must_use]
    pub const fn judge(&self) -> &Judge {
        &self.judge
    }
}

#[cfg(test)]
mod tests;
