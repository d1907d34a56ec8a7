//! A steward and its agents exchange sealed datagrams, without a network between them.
#![expect(clippy::indexing_slicing, reason = "a test may panic")]

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use super::{Steward, StewardCommand, StewardRoster};
use crate::caps::Cap;
use crate::control::{Control, Delivery};
use crate::identity::{BootId, IncidentId, MemberId};
use crate::judge::{JudgeEvent, JudgeRequest};
use crate::keys::PairSecret;
use crate::message::refusal_list::{ListKind, RefusalScope, RefusedAddress};
use crate::message::{Ability, AgentInfo, Drill, HeardSubject, Heartbeat, Message, Report};
use crate::profile::Profile;
use crate::roster::{Member, PublicKey, Roster, StewardEntry};
use crate::time::Instant;
use crate::verdict::Verdict;

const MS: u64 = 1_000_000;
const PORT: u16 = 700;
const AGENTS: usize = 4;
const STEWARD: MemberId = MemberId(1_000);
const OTHER_STEWARD: MemberId = MemberId(1_001);

fn agent(number: usize) -> MemberId {
    MemberId(number as u64 + 1)
}

fn boot(number: usize) -> BootId {
    BootId(number as u64 + 100)
}

fn pair(one: MemberId, other: MemberId) -> PairSecret {
    let mut secret = [7; 32];
    secret[..8].copy_from_slice(&(one.0 ^ other.0).to_be_bytes());
    PairSecret(secret)
}

fn roster() -> Roster {
    let members = (0..AGENTS).map(|number| {
        let member = Member {
            name: format!("node-{number}"),
            uid: format!("uid-{number}"),
            addresses: vec![IpAddr::V4(Ipv4Addr::new(
                10,
                0,
                0,
                u8::try_from(number).unwrap() + 1,
            ))],
            zone: String::new(),
            key: Some(PublicKey([1; 32])),
            control_plane: false,
            leaving: false,
        };
        (agent(number), member)
    });
    let steward = |id: MemberId, port: u16| StewardEntry {
        id,
        node: String::from("node-0"),
        address: SocketAddr::from((Ipv4Addr::new(10, 0, 0, 1), port)),
        key: PublicKey([2; 32]),
    };
    Roster {
        members: members.collect(),
        stewards: vec![steward(STEWARD, 701), steward(OTHER_STEWARD, 702)],
    }
}

struct StewardHarness {
    now: u64,
    steward: Steward,
    agents: BTreeMap<SocketAddr, (MemberId, Control)>,
    events: Vec<JudgeEvent>,
    /// Messages that the agents and the other steward received.
    received: Vec<(MemberId, Message)>,
}

impl StewardHarness {
    fn new() -> Self {
        let roster = roster();
        let now = 1_000_000 * MS;
        let mut steward = Steward::new(STEWARD, 17, Profile::LAN, Instant(now));
        let ids = roster.members.keys().copied().chain([OTHER_STEWARD]);
        let pairs = ids.map(|id| (id, pair(STEWARD, id))).collect();
        steward.handle_roster(StewardRoster::new(STEWARD, PORT, &roster, &pairs), Instant(now));
        let own = roster.stewards[0].address;
        let peer = |id: MemberId, at: SocketAddr| {
            let mut control = Control::new(id, id.0 * 31);
            control.set_peer(STEWARD, own, pair(STEWARD, id));
            (at, (id, control))
        };
        let agents = roster
            .members
            .iter()
            .map(|(id, member)| peer(*id, member.socket(PORT).unwrap()));
        let fellow = peer(OTHER_STEWARD, roster.stewards[1].address);
        Self {
            now,
            steward,
            agents: agents.chain([fellow]).collect(),
            events: Vec::new(),
            received: Vec::new(),
        }
    }

    fn set_roster(&mut self, roster: &Roster, pairs: &BTreeMap<MemberId, PairSecret>) {
        let roster = StewardRoster::new(STEWARD, PORT, roster, pairs);
        self.steward.handle_roster(roster, Instant(self.now));
    }

    /// Delivers all datagrams at once.
    fn deliver(&mut self) {
        let now = Instant(self.now);
        loop {
            let mut quiet = true;
            while let Some(command) = self.steward.poll_command() {
                quiet = false;
                match command {
                    StewardCommand::JudgeEvent(judgement) => self.events.push(judgement),
                    StewardCommand::OtherSteward(_) => {}
                    StewardCommand::Datagram(transmit) => {
                        let (id, control) = self.agents.get_mut(&transmit.to).unwrap();
                        if let Ok(Some(received)) = control.handle_datagram(&transmit.bytes, now) {
                            if let Message::Ping(number) = received.message {
                                control.send(STEWARD, &Message::Pong(number), Delivery::Once, now);
                            }
                            self.received.push((*id, received.message));
                        }
                    }
                }
            }
            for (_, control) in self.agents.values_mut() {
                while let Some(transmit) = control.poll_transmit() {
                    quiet = false;
                    self.steward.handle_sealed(&transmit.bytes, now);
                }
            }
            if quiet {
                return;
            }
        }
    }

    fn say(&mut self, from: MemberId, message: &Message) {
        let now = Instant(self.now);
        let (_, control) = self.agents.values_mut().find(|(id, _)| *id == from).unwrap();
        control.send(STEWARD, message, Delivery::Once, now);
        self.deliver();
    }

    fn run(&mut self, milliseconds: u64) {
        let until = self.now + milliseconds * MS;
        while self.now < until {
            self.now += MS;
            if self.steward.poll_timeout() <= Instant(self.now) {
                self.steward.handle_timeout(Instant(self.now));
            }
            for (_, control) in self.agents.values_mut() {
                control.handle_timeout(Instant(self.now));
            }
            self.deliver();
        }
    }

    /// For so many seconds, these agents send heartbeats and hear each other.
    fn live(&mut self, agents: &[usize], seconds: u64) {
        for _ in 0..seconds {
            for number in agents {
                let heartbeat = Heartbeat {
                    boot: boot(*number),
                    config: Profile::LAN.config_hash(),
                    roster: 0,
                    health: 0,
                };
                self.say(agent(*number), &Message::Heartbeat(heartbeat));
                let heard_subjects =
                    agents
                        .iter()
                        .filter(|other| *other != number)
                        .map(|other| HeardSubject {
                            subject: agent(*other),
                            boot: boot(*other),
                            echo: Duration::from_millis(3),
                            agent: Duration::from_millis(50),
                            health: 0,
                            control: Duration::ZERO,
                        });
                self.say(agent(*number), &Message::HeardSubjects(heard_subjects.collect()));
            }
            self.run(1_000);
        }
    }

    fn verdicts(&self, of: usize) -> Vec<Verdict> {
        let changed = |judgement: &JudgeEvent| match judgement {
            JudgeEvent::Changed { subject, verdict, .. } if *subject == agent(of) => Some(*verdict),
            _ => None,
        };
        self.events.iter().filter_map(changed).collect()
    }

    /// Agent 0 dies now. The other agents report its silence for so long.
    fn crash(&mut self, milliseconds: u64) {
        let echo = self.now;
        while self.now < echo + milliseconds * MS {
            self.run(10);
            let sent = (echo + 10 * MS..self.now - 5 * MS).step_by(5 * 1_000_000);
            let losses: Vec<Duration> = sent.map(|at| Duration::from_nanos(self.now - at)).collect();
            let newest = losses.len().saturating_sub(60);
            for observer in 1..AGENTS {
                let report = Report {
                    subject: agent(0),
                    boot: boot(0),
                    incident: IncidentId(5),
                    config: Profile::LAN.config_hash(),
                    nonce: 0,
                    ability: Ability::Able,
                    echo: Some(Duration::from_nanos(self.now - echo)),
                    sign: None,
                    loss: 0.0,
                    losses: losses[newest..].to_vec(),
                };
                self.say(agent(observer), &Message::Report(report));
            }
        }
    }
}

#[test]
fn sealed_reports_become_verdicts() {
    let mut harness = StewardHarness::new();
    harness.live(&[0, 1, 2, 3], 2);
    assert_eq!(harness.verdicts(0), [Verdict::Unknown, Verdict::Alive]);
    harness.crash(250);
    assert_eq!(harness.verdicts(0)[2..], [Verdict::Dead]);
    for number in [1, 2] {
        assert_eq!(harness.verdicts(number), [Verdict::Unknown, Verdict::Alive]);
    }
    // A quorum lists this host before its own heartbeat arrives, and the first verdict waits for that sign of life.
    assert_eq!(harness.verdicts(3), [Verdict::Alive]);
    let status = harness.steward.status(Instant(harness.now));
    assert_eq!(status.hold, None);
    assert_eq!(status.subjects.len(), AGENTS);
    assert_eq!(status.subjects[0].verdict, Verdict::Dead);
    assert!(status.control["received"] > 80);
}

#[test]
fn confirmation_requests_go_to_the_observers() {
    let mut harness = StewardHarness::new();
    harness.live(&[0, 1, 2, 3], 2);
    harness.crash(250);
    let ask = JudgeRequest::Confirm {
        subject: agent(0),
        boot: boot(0),
        nonce: 99,
    };
    harness.steward.handle_request(&ask, Instant(harness.now));
    harness.deliver();
    let asked = harness.received.iter().filter_map(|(to, message)| match message {
        Message::Confirm(look) => Some((*to, look.nonce)),
        _ => None,
    });
    let asked: Vec<_> = asked.collect();
    assert_eq!(asked, [(agent(1), 99), (agent(2), 99), (agent(3), 99)]);
}

#[test]
fn heartbeats_between_stewards_do_not_reach_the_judge() {
    let mut harness = StewardHarness::new();
    let before = harness.steward.judge().counters();
    let heartbeat = Message::Heartbeat(Heartbeat {
        boot: BootId(0),
        config: 0,
        roster: 0,
        health: 0,
    });
    harness.say(OTHER_STEWARD, &heartbeat);
    harness.run(3_050);
    let greeted = harness.received.iter().filter(|(to, message)| {
        *to == OTHER_STEWARD && matches!(message, Message::Heartbeat(Heartbeat { boot: BootId(0), .. }))
    });
    assert!((3..=5).contains(&greeted.count()));
    let status = harness.steward.status(Instant(harness.now));
    assert!(status.fellows[0].connected);
    assert_eq!(status.fellows[0].heard_ms, Some(3_050.0));
    assert_eq!(harness.steward.judge().counters(), before);
    harness.say(OTHER_STEWARD, &Message::Ping(1));
    assert_eq!(
        harness.steward.status(Instant(harness.now)).control["misdirected"],
        1
    );
}

#[test]
fn a_member_with_a_new_key_must_be_heard_before_it_can_be_dead() {
    let mut harness = StewardHarness::new();
    harness.live(&[0, 1, 2, 3], 2);
    let members = roster().members.into_keys();
    let mut pairs: BTreeMap<_, _> = members.map(|id| (id, pair(STEWARD, id))).collect();
    pairs.insert(agent(0), PairSecret([9; 32]));
    harness.set_roster(&roster(), &pairs);
    harness.crash(250);
    assert_eq!(harness.verdicts(0), [Verdict::Unknown, Verdict::Alive]);
}

#[test]
fn members_that_left_the_roster_are_forgotten() {
    let mut harness = StewardHarness::new();
    harness.live(&[0, 1, 2, 3], 2);
    let mut smaller = roster();
    smaller.members.remove(&agent(3));
    smaller.stewards.pop();
    let pairs = smaller
        .members
        .keys()
        .map(|id| (*id, pair(STEWARD, *id)))
        .collect();
    harness.set_roster(&smaller, &pairs);
    let status = harness.steward.status(Instant(harness.now));
    assert_eq!((status.subjects.len(), status.fellows.len()), (3, 0));
    assert_eq!(harness.steward.control.peers().count(), 3);
    assert_eq!(status.roster, smaller.hash());
}

#[test]
fn a_status_is_serialized_as_json() {
    let harness = StewardHarness::new();
    let status = harness.steward.status(Instant(harness.now));
    let json = serde_json::to_value(&status).unwrap();
    assert_eq!(json["subjects"][0]["verdict"], "Unknown");
}

#[test]
fn steward_keeps_what_agents_say_for_operators() {
    let mut harness = StewardHarness::new();
    harness.live(&[0, 1, 2, 3], 2);
    let info = AgentInfo {
        version: "1.2.3".to_owned(),
        ..AgentInfo::default()
    };
    harness.say(agent(1), &Message::AgentInfo(info.clone()));
    harness.run(10);
    let infos = harness.steward.status(Instant(harness.now)).agent_infos;
    assert_eq!(infos.get(&agent(1)).map(|info| &**info), Some(&info));
}

#[test]
fn status_of_a_large_cluster_comes_in_parts() {
    let mut roster = roster();
    let (_, member) = roster.members.pop_first().unwrap();
    roster.members = (0..1_200).map(|number| (agent(number), member.clone())).collect();
    let pairs = (0..1_200).map(|number| (agent(number), pair(agent(number), STEWARD)));
    let now = Instant(1_000_000 * MS);
    let own = MemberId(1_000_000);
    let mut steward = Steward::new(own, 17, Profile::LAN, now);
    steward.handle_roster(StewardRoster::new(own, 700, &roster, &pairs.collect()), now);
    let mut status = steward.start_status(now);
    let mut sizes = Vec::new();
    while !steward.continue_status(&mut status, now) {
        sizes.push(status.subjects.len());
    }
    assert_eq!(sizes, [500, 1_000]);
    let ids: Vec<_> = status.subjects.iter().map(|subject| subject.subject).collect();
    assert!(ids.into_iter().eq((0..1_200).map(agent)));
}

#[test]
fn steward_on_the_host_of_a_drill_is_silent() {
    let mut harness = StewardHarness::new();
    harness.live(&[0, 1, 2, 3], 2);
    let drill = JudgeRequest::Drill {
        subject: agent(0),
        drill: Drill {
            id: 1,
            length: Duration::from_secs(5),
        },
        is_own_host: true,
    };
    harness.steward.handle_request(&drill, Instant(harness.now));
    harness.received.clear();
    harness.run(4_900);
    assert!(harness.received.is_empty(), "{:?}", harness.received);
    harness.run(3_000);
    assert!(!harness.received.is_empty());
    harness.steward.handle_request(&drill, Instant(harness.now));
    harness.received.clear();
    harness.run(3_000);
    assert!(!harness.received.is_empty(), "its agent takes part once a minute");
}

#[test]
fn list_with_too_many_addresses_is_counted() {
    let mut harness = StewardHarness::new();
    let now = Instant(harness.now);
    for (addresses, capped) in [(1_536, 0), (1_537, 1)] {
        let refused = |number: u32| {
            RefusedAddress::whole(Ipv4Addr::from(0x0a01_0000 + number).into(), RefusalScope::New)
        };
        let request = JudgeRequest::SendRefusalList {
            kind: ListKind::Reject,
            subject: agent(0),
            incident: IncidentId(1),
            addresses: (0..addresses).map(refused).collect(),
        };
        harness.steward.handle_request(&request, now);
        assert_eq!(harness.steward.status(now).caps.get(Cap::NodeAddresses), capped);
    }
}
