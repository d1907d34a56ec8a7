//! Test harness: a few observers in virtual time. Their kernels are tables in memory that use the real packet
//! checks. Each node observes all others.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use detector_common::check::{Answer, Tables, respond};
use detector_common::packet::Packet;
use detector_common::state::{LocalNode, PeerKey, PeerState};
use detector_common::word::Word;

use crate::identity::{BootId, MemberId};
use crate::message::{Hint, Message, Report};
use crate::observer::{Command, Observer, SubjectConfig};
use crate::peer_states::PeerStates;
use crate::profile::Profile;
use crate::time::{Instant, nanos};

pub(super) const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

/// The harness clock at the start.
const START: u64 = 1_000_000_000_000;

/// The kernel of one host.
pub(super) struct Kernel {
    pub(super) me: LocalNode,
    keys: BTreeMap<u64, PeerKey>,
    pub(super) states: BTreeMap<u64, PeerState>,
}

impl Tables for Kernel {
    fn local_node(&self) -> Option<&LocalNode> {
        Some(&self.me)
    }
    fn key(&self, peer: u64) -> Option<PeerKey> {
        self.keys.get(&peer).copied()
    }
    fn state(&self, peer: u64) -> Option<&PeerState> {
        self.states.get(&peer)
    }
}

impl PeerStates for Kernel {
    fn state(&self, peer: MemberId) -> Option<PeerState> {
        self.states.get(&peer.0).cloned()
    }
}

pub(super) struct Node {
    pub(super) kernel: Kernel,
    pub(super) observer: Observer,
    /// Own clock minus the harness clock (wrapping).
    offset: u64,
    /// The agent does not run before this time of the harness clock.
    pub(super) frozen_until: u64,
    /// Reports of this agent to all stewards or to one, with the time of the harness clock.
    pub(super) reports: Vec<(u64, Report)>,
    pub(super) hints: Vec<(u64, Hint)>,
    /// Sending times of its probes, by subject.
    pub(super) probes: BTreeMap<MemberId, Vec<u64>>,
    last_tick: (u64, u32),
}

enum Event {
    Packet {
        from: usize,
        to: usize,
        packet: Packet,
    },
    Message {
        from: usize,
        to: usize,
        message: Message,
    },
}

pub(super) struct ObserverHarness {
    pub(super) now: u64,
    pub(super) nodes: Vec<Node>,
    profile: Profile,
    queue: BTreeMap<(u64, u64), Event>,
    serial: u64,
    pub(super) delay: Duration,
    /// No packet passes from the first node to the second.
    pub(super) cut: BTreeSet<(usize, usize)>,
    /// Probes to these addresses are lost.
    pub(super) dead_addresses: BTreeSet<SocketAddr>,
    /// Probes from these nodes do not leave the host, and the observer is informed.
    pub(super) unsendable: BTreeSet<usize>,
    /// TCP pings: time, observer and subject.
    pub(super) tcp_pings: Vec<(u64, usize, MemberId)>,
    /// A packet is lost if this returns true. The arguments are sender, receiver and serial number.
    pub(super) lose: fn(usize, usize, u64) -> bool,
}

/// Loses every third packet on average, without a pattern.
pub(super) fn lose_a_third(_from: usize, _to: usize, serial: u64) -> bool {
    let mut word = serial.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb) >> 40 & 0xff < 85
}

pub(super) fn id(node: usize) -> MemberId {
    MemberId(node as u64 + 1)
}

/// Each node has three addresses.
pub(super) fn address(node: usize, place: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, place, node as u8], 1))
}

fn key(a: usize, b: usize) -> PeerKey {
    let (low, high) = (a.min(b) as u64, a.max(b) as u64);
    PeerKey {
        k0: low + 1,
        k1: high + 1,
        id: 7,
    }
}

fn new_key(a: usize, b: usize) -> PeerKey {
    PeerKey { id: 8, ..key(a, b) }
}

fn subject_configs(own: usize, n: usize) -> Vec<SubjectConfig> {
    let others = (0..n).filter(|other| *other != own);
    let config = |subject: usize| SubjectConfig {
        id: id(subject),
        addresses: (0..3).map(|place| address(subject, place)).collect(),
        key: key(own, subject),
        observers: (0..n).filter(|observer| *observer != subject).map(id).collect(),
    };
    others.map(config).collect()
}

impl ObserverHarness {
    pub(super) fn new(n: usize) -> Self {
        Self::with_profile(n, Profile::LAN)
    }

    pub(super) fn with_profile(n: usize, profile: Profile) -> Self {
        let mut harness = Self {
            now: START,
            profile,
            nodes: Vec::new(),
            queue: BTreeMap::new(),
            serial: 0,
            delay: Duration::from_micros(200),
            cut: BTreeSet::new(),
            dead_addresses: BTreeSet::new(),
            unsendable: BTreeSet::new(),
            tcp_pings: Vec::new(),
            lose: |_, _, _| false,
        };
        for own in 0..n {
            let offset = (own as u64 * 7_777_777_777).wrapping_sub(START / 2);
            let peers = (0..n).filter(|peer| *peer != own);
            let kernel = Kernel {
                me: LocalNode {
                    id: Word::new(id(own).0),
                    boot: Word::new(100 + own as u64),
                    incarnation: Word::new(1),
                    ..LocalNode::default()
                },
                keys: peers.clone().map(|peer| (id(peer).0, key(own, peer))).collect(),
                states: peers.map(|peer| (id(peer).0, PeerState::default())).collect(),
            };
            harness.nodes.push(Node {
                kernel,
                observer: agent(own, n, 1, profile, Instant(START.wrapping_add(offset))),
                offset,
                frozen_until: 0,
                reports: Vec::new(),
                hints: Vec::new(),
                probes: BTreeMap::new(),
                last_tick: (0, 0),
            });
        }
        harness
    }

    pub(super) fn settled(n: usize) -> Self {
        Self::new(n).settle()
    }

    /// Runs for three seconds. By then, all observers have measured their subjects.
    pub(super) fn settle(mut self) -> Self {
        self.run(ms(3_000));
        for node in &mut self.nodes {
            node.reports.clear();
            node.probes.clear();
        }
        self
    }

    /// Restarts the agent of `node` with this incarnation. Its kernel state stays.
    pub(super) fn restart(&mut self, node: usize, incarnation: u32) {
        let now = self.clock(node);
        self.nodes[node].observer = agent(node, self.nodes.len(), incarnation, self.profile, now);
        self.nodes[node].kernel.me.incarnation.set(u64::from(incarnation));
    }

    /// The agent of `node` learns that `subject` has a new key.
    pub(super) fn read_new_key(&mut self, node: usize, subject: usize) {
        let now = self.clock(node);
        let mut subjects = subject_configs(node, self.nodes.len());
        let own_observers: Vec<MemberId> = subjects.iter().map(|config| config.id).collect();
        let config = subjects
            .iter_mut()
            .find(|config| config.id == id(subject))
            .unwrap();
        config.key = new_key(node, subject);
        self.nodes[node]
            .observer
            .set_subjects(subjects, &own_observers, now);
        self.use_new_key(node, subject);
    }

    /// The kernel of `node` uses the new key for `peer`.
    pub(super) fn use_new_key(&mut self, node: usize, peer: usize) {
        let key = new_key(node, peer);
        self.nodes[node].kernel.keys.insert(id(peer).0, key);
    }

    /// The own clock of `node`.
    pub(super) fn clock(&self, node: usize) -> Instant {
        Instant(self.now.wrapping_add(self.nodes[node].offset))
    }

    /// Stops all packets to and from `node`.
    pub(super) fn kill(&mut self, node: usize) {
        for other in 0..self.nodes.len() {
            self.cut.extend([(node, other), (other, node)]);
        }
    }

    pub(super) fn boot(&self, node: usize) -> BootId {
        BootId(self.nodes[node].kernel.me.boot.get())
    }

    pub(super) fn run(&mut self, time: Duration) {
        let end = self.now + nanos(time);
        while self.step(end) {}
        self.now = end;
    }

    /// Runs until `node` has just sent a probe to `subject`.
    pub(super) fn until_probe(&mut self, node: usize, subject: usize) {
        let sent = |harness: &Self| harness.nodes[node].probes.get(&id(subject)).map_or(0, Vec::len);
        let before = sent(self);
        while sent(self) == before {
            assert!(self.step(u64::MAX));
        }
    }

    /// Handles one event. Returns false if there is none before `end`.
    pub(super) fn step(&mut self, end: u64) -> bool {
        let due = |node: &Node| match node.observer.poll_timeout() {
            Instant::NEVER => u64::MAX,
            at => at.0.wrapping_sub(node.offset).max(node.frozen_until),
        };
        let tick = self.nodes.iter().map(due).enumerate().min_by_key(|(_, at)| *at);
        let (node, tick_at) = tick.unwrap_or((0, u64::MAX));
        let event_at = self.queue.first_key_value().map_or(u64::MAX, |((at, _), _)| *at);
        if tick_at.min(event_at) >= end {
            return false;
        }
        self.now = self.now.max(tick_at.min(event_at));
        if event_at <= tick_at {
            let event = self.queue.pop_first().map(|(_, event)| event);
            event.into_iter().for_each(|event| self.deliver(event));
        } else {
            self.tick(node);
        }
        true
    }

    fn tick(&mut self, place: usize) {
        let now = self.clock(place);
        let node = &mut self.nodes[place];
        let (at, times) = node.last_tick;
        node.last_tick = (self.now, if at == self.now { times + 1 } else { 0 });
        assert!(node.last_tick.1 < 5, "node {place} handles timeouts without end");
        node.observer.handle_timeout(now, &node.kernel);
        self.drain(place);
    }

    /// Executes the commands of the observer on node `place`.
    pub(super) fn drain(&mut self, place: usize) {
        let now = self.clock(place);
        while let Some(command) = self.nodes[place].observer.poll_command() {
            match command {
                Command::Probe { subject, to, packet } => {
                    if self.unsendable.contains(&place) {
                        let sequence = packet.sequence.get();
                        self.nodes[place].observer.handle_unsent(subject, sequence, now);
                        continue;
                    }
                    self.nodes[place]
                        .probes
                        .entry(subject)
                        .or_default()
                        .push(self.now);
                    if self.dead_addresses.contains(&to) {
                        continue;
                    }
                    self.send(place, subject.0 as usize - 1, |from, to| Event::Packet {
                        from,
                        to,
                        packet,
                    });
                }
                Command::TcpPing { subject, .. } => self.tcp_pings.push((self.now, place, subject)),
                Command::Send {
                    to,
                    message: Message::Report(report),
                } => {
                    assert!(to.0 >= 1_000, "a member must not get a report");
                    self.nodes[place].reports.push((self.now, report));
                }
                Command::Send { to, message } => {
                    self.send(place, to.0 as usize - 1, |from, to| Event::Message {
                        from,
                        to,
                        message,
                    });
                }
                Command::SendToStewards(Message::Report(report)) => {
                    self.nodes[place].reports.push((self.now, report));
                }
                Command::SendToStewards(Message::Hint(hint)) => {
                    self.nodes[place].hints.push((self.now, hint));
                }
                Command::SendToStewards(other) => panic!("{other:?}"),
                Command::Incarnation(incarnation) => {
                    self.nodes[place]
                        .kernel
                        .me
                        .incarnation
                        .set(u64::from(incarnation));
                }
            }
        }
    }

    fn send(&mut self, from: usize, to: usize, event: impl FnOnce(usize, usize) -> Event) {
        self.serial += 1;
        if self.cut.contains(&(from, to)) || (self.lose)(from, to, self.serial) {
            return;
        }
        let at = self.now + nanos(self.delay);
        self.queue.insert((at, self.serial), event(from, to));
    }

    fn deliver(&mut self, event: Event) {
        match event {
            Event::Packet { from, to, mut packet } => {
                let now = self.clock(to).0;
                if respond(&mut packet, now, &self.nodes[to].kernel) == Ok(Answer::Echo) {
                    self.send(to, from, |from, to| Event::Packet { from, to, packet });
                }
            }
            Event::Message { from, to, message } => {
                let now = self.clock(to);
                let observer = &mut self.nodes[to].observer;
                observer.handle_alive(id(from), now);
                match message {
                    Message::Hint(hint) => observer.handle_hint(&hint, id(from), now),
                    other => panic!("{other:?}"),
                }
            }
        }
    }

    /// The newest report of `node` about `subject`.
    pub(super) fn last_report(&self, node: usize, subject: usize) -> Option<&Report> {
        let mut reports = self.nodes[node].reports.iter().rev();
        reports
            .find(|(_, report)| report.subject == id(subject))
            .map(|(_, report)| report)
    }

    /// The highest number of proven losses in a report of `node` about `subject`.
    pub(super) fn most_losses(&self, node: usize, subject: usize) -> usize {
        let reports = self.nodes[node].reports.iter().filter(|(_, report)| {
            report.subject == id(subject) && report.ability != crate::message::Ability::Alone
        });
        reports.map(|(_, report)| report.losses.len()).max().unwrap_or(0)
    }
}

fn agent(own: usize, n: usize, incarnation: u32, profile: Profile, now: Instant) -> Observer {
    let mut observer = Observer::new(id(own), incarnation, profile, now);
    let own_observers: Vec<MemberId> = (0..n).filter(|other| *other != own).map(id).collect();
    observer.set_subjects(subject_configs(own, n), &own_observers, now);
    observer
}
