//! The tests' harness: a judge with simulated members that send it messages. It has nine members, if a test
//! does not say otherwise.
#![expect(
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    clippy::needless_pass_by_value,
    reason = "a test may panic"
)]

mod confirmations;
mod control_path;
mod deaf;
mod degraded;
mod goodbyes;
mod guards;
mod keys;
mod missing_reports;
mod new_steward;
mod properties;
mod reports;
mod shared_identity;
mod silences;
mod speed;
mod stalls;
mod thresholds;
mod verdicts;

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Command, Judge, SubjectStatus};
use crate::agent::alive::{Announcement, Blocked};
use crate::clock_offset::{ClockOffset, PeerTime};
use crate::identity::{BootId, IncidentId, MemberId};
use crate::judge::{JudgeEvent, JudgeRequest};
use crate::message::{Ability, HeardSubject, Heartbeat, Message, Report};
use crate::profile::{CONTROL_SILENT, Profile};
use crate::rings::Rings;
use crate::roster::{Member, PublicKey, Roster};
use crate::time::Instant;
use crate::verdict::{Cause, Evidence, Verdict};

const MS: u64 = 1_000_000;
/// The steward's clock at time 0 of the harness.
const EPOCH: u64 = 1_000_000 * MS;

/// The observers of member 0 in a cluster of nine.
const OTHERS: [usize; 8] = [1, 2, 3, 4, 5, 6, 7, 8];

fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

fn member(number: usize) -> MemberId {
    MemberId(number as u64 + 1)
}

fn boot(number: usize) -> BootId {
    BootId(1_000 + number as u64)
}

fn rings(members: usize) -> Rings {
    let entry = |number: usize| Member {
        name: format!("node-{number}"),
        uid: format!("uid-{number}"),
        addresses: Vec::new(),
        zone: String::new(),
        key: Some(PublicKey([1; 32])),
        control_plane: false,
        leaving: false,
    };
    let roster = Roster {
        members: (0..members)
            .map(|number| (member(number), entry(number)))
            .collect(),
        stewards: Vec::new(),
    };
    Rings::new(&roster)
}

/// A judge and its members. All times are in ms since the harness was created.
struct JudgeHarness {
    judge: Judge,
    members: usize,
    rings: Rings,
    now: u64,
    /// Health of member 0, as it and all its observers report it.
    health: u32,
    /// A hypervisor has paused the steward for so many ms in total. The steward's clock stopped meanwhile.
    held: u64,
    /// Members that send heartbeats, report whom they hear, and answer pings.
    awake: BTreeSet<usize>,
    /// Members whose echoes the observers get.
    seen: BTreeSet<usize>,
    /// Pairs of observer and subject. The subject's agent does not answer the observer's questions.
    unanswered: BTreeSet<(usize, usize)>,
    pongs: bool,
    events: Vec<(u64, JudgeEvent)>,
    confirm_requests: Vec<(MemberId, u64)>,
    /// Incarnations of agents that have restarted. All others have incarnation 5.
    incarnations: std::collections::BTreeMap<usize, u64>,
    /// Roster hashes that members use. All others use 0, like the judge.
    rosters: std::collections::BTreeMap<usize, u64>,
}

impl JudgeHarness {
    /// Starts 2 s after all members have begun to send heartbeats and to hear each other.
    fn new(members: usize) -> Self {
        Self::opened(members, Profile::LAN)
    }

    fn opened(members: usize, profile: Profile) -> Self {
        let mut harness = Self {
            judge: Judge::new(MemberId(99_999), profile, Instant(EPOCH)),
            members: 0,
            rings: Rings::default(),
            now: 0,
            health: 0,
            held: 0,
            awake: (0..members).collect(),
            seen: (0..members).collect(),
            unanswered: BTreeSet::new(),
            pongs: true,
            events: Vec::new(),
            confirm_requests: Vec::new(),
            incarnations: Default::default(),
            rosters: Default::default(),
        };
        harness.set_members(members, 0);
        harness.run_to(2_050);
        harness
    }

    /// The steward reads a roster with so many members. `roster` is its hash.
    fn set_members(&mut self, members: usize, roster: u64) {
        self.members = members;
        self.rings = rings(members);
        self.judge.set_rings(&self.rings, roster, self.instant(self.now));
    }

    fn instant(&self, at: u64) -> Instant {
        Instant(EPOCH + (at - self.held) * MS)
    }

    /// The clock of a member. Each member has another one.
    fn clock(number: usize, at: u64) -> PeerTime {
        PeerTime((number as u64 + 3) * 7_777 * MS + at * MS)
    }

    fn observers(&self, subject: usize) -> Vec<usize> {
        let observers = self.rings.observers(member(subject));
        observers.iter().map(|id| id.0 as usize - 1).collect()
    }

    fn drain(&mut self) {
        while let Some(command) = self.judge.poll_command() {
            match command {
                Command::Event(event) => self.events.push((self.now, event)),
                Command::Send {
                    to,
                    message: Message::Ping(number),
                } => {
                    let to = to.0 as usize - 1;
                    if self.pongs && self.awake.contains(&to) {
                        self.send(to, Message::Pong(number));
                    }
                }
                Command::Send {
                    to,
                    message: Message::Confirm(request),
                } => self.confirm_requests.push((to, request.nonce)),
                Command::Send { .. } => panic!("the judge sends nothing else"),
            }
        }
    }

    /// Sends a message that arrives at once.
    fn send(&mut self, from: usize, message: Message) {
        self.send_late(from, self.now, message);
    }

    /// Sends a message that was sealed at `sealed` and arrives now.
    fn send_late(&mut self, from: usize, sealed: u64, message: Message) {
        let now = self.instant(self.now);
        let incarnation = self.incarnations.get(&from).copied().unwrap_or(5);
        self.judge.handle_message(
            member(from),
            incarnation,
            Self::clock(from, sealed),
            &message,
            now,
        );
        self.drain();
    }

    fn request(&mut self, request: JudgeRequest) {
        self.judge.handle_request(&request, self.instant(self.now));
        self.drain();
    }

    fn heartbeat(number: usize) -> Heartbeat {
        Heartbeat {
            boot: boot(number),
            config: Profile::LAN.config_hash(),
            roster: 0,
            health: 0,
        }
    }

    fn heartbeat_of(&self, number: usize) -> Heartbeat {
        Heartbeat {
            roster: self.rosters.get(&number).copied().unwrap_or_default(),
            health: if number == 0 { self.health } else { 0 },
            ..Self::heartbeat(number)
        }
    }

    fn heard_subjects(&self, observer: usize) -> Vec<HeardSubject> {
        let subjects = self.rings.subjects(member(observer)).iter();
        subjects
            .filter(|subject| self.seen.contains(&(subject.0 as usize - 1)))
            .map(|subject| HeardSubject {
                subject: *subject,
                boot: boot(subject.0 as usize - 1),
                echo: ms(10),
                agent: ms(50),
                health: if *subject == member(0) { self.health } else { 0 },
                control: if self.unanswered.contains(&(observer, subject.0 as usize - 1)) {
                    CONTROL_SILENT + ms(50)
                } else {
                    ms(0)
                },
            })
            .collect()
    }

    /// Lets time pass. The judge is called when it is due. Awake members send heartbeats and whom they hear
    /// each second.
    fn run_to(&mut self, until: u64) {
        while self.now < until {
            let due = self.judge.poll_timeout().0.saturating_sub(EPOCH).div_ceil(MS);
            let due = due.saturating_add(self.held);
            let next_second = (self.now / 1_000 + 1) * 1_000;
            self.now = due
                .max(self.now + u64::from(due <= self.now))
                .min(next_second)
                .min(until);
            if self.judge.poll_timeout() <= self.instant(self.now) {
                self.judge.handle_timeout(self.instant(self.now));
                self.drain();
            }
            if self.now == next_second {
                for number in self.awake.clone() {
                    self.send(number, Message::Heartbeat(self.heartbeat_of(number)));
                    let heard = self.heard_subjects(number);
                    self.send(number, Message::HeardSubjects(heard));
                }
            }
        }
    }

    /// The report of an able observer that probes every 10 ms. It got its last echo for a probe sent at
    /// `echo`, and lost all probes sent from `lost_from` to `lost_to`.
    fn report(&self, subject: usize, echo: u64, lost_from: u64, lost_to: u64) -> Report {
        Report {
            subject: member(subject),
            boot: boot(subject),
            incident: IncidentId(77),
            config: Profile::LAN.config_hash(),
            nonce: 0,
            ability: Ability::Able,
            echo: Some(ms(self.now - echo)),
            sign: None,
            loss: 0.0,
            losses: (lost_from..=lost_to)
                .step_by(10)
                .map(|at| ms(self.now - at))
                .collect(),
        }
    }

    /// From now on, the observers `silent` lose all probes. They report every 10 ms until `until`. The others
    /// report nothing.
    fn silence(&mut self, subject: usize, silent: &[usize], until: u64) {
        self.silence_but(subject, silent, until, |_, report| Some(report));
    }

    /// The same, but `change` replaces each report, or drops it.
    fn silence_but(
        &mut self,
        subject: usize,
        silent: &[usize],
        until: u64,
        change: impl Fn(usize, Report) -> Option<Report>,
    ) {
        let echo = self.now;
        while self.now < until {
            self.run_to(self.now + 10);
            for (turn, observer) in (0..).zip(silent) {
                let first = echo + 12 + turn;
                if self.now >= first + 6 {
                    let last = self.now - 6;
                    let report = self.report(subject, echo, first, last);
                    if let Some(report) = change(*observer, report) {
                        self.send(*observer, Message::Report(report));
                    }
                }
            }
        }
    }

    /// A host loses its power. All its observers lose their probes.
    fn crash(&mut self, subject: usize, until: u64) {
        self.awake.remove(&subject);
        self.seen.remove(&subject);
        let silent = self.observers(subject);
        self.silence(subject, &silent, until);
    }

    /// The offset between the clocks of this member and of the steward.
    fn clock_offset(&mut self, number: usize) -> &mut ClockOffset {
        &mut self.judge.members.get_mut(&member(number)).unwrap().peer.offset
    }

    /// Until its next heartbeat, the messages of this member are no signs of life.
    fn forget_agent(&mut self, number: usize) {
        let entry = self.judge.members.get_mut(&member(number)).unwrap();
        entry.subject.health.forget_agent();
    }

    /// These observers have never reported anything about member 0.
    fn forget_reports(&mut self, observers: &[usize]) {
        let entry = self.judge.members.get_mut(&member(0)).unwrap();
        for observer in observers {
            let record = entry.subject.records.get_mut(member(*observer)).unwrap();
            (record.last_sign, record.agent) = (None, None);
        }
    }

    /// The steward listens only from now on, as if it had just started.
    fn start_listening(&mut self) {
        self.judge.guard.listens_since = self.instant(self.now);
    }

    /// Number of members that the storm guard counts, and how many of them are silent.
    fn counted_members(&self) -> (usize, usize) {
        (self.judge.guard.known, self.judge.guard.silent)
    }

    /// Number of members that the judge knows.
    fn known_members(&self) -> usize {
        self.judge.members.len()
    }

    fn status(&self, subject: usize) -> SubjectStatus {
        let mut all = self.judge.status_after(None, self.instant(self.now));
        all.find(|status| status.subject == member(subject)).unwrap()
    }

    fn verdict(&self, subject: usize) -> Verdict {
        self.status(subject).verdict
    }

    /// The verdicts about one member that were sent, with their times.
    fn sent_verdicts(&self, of: usize) -> Vec<(u64, Verdict)> {
        let changed = |(at, event): &(u64, JudgeEvent)| match event {
            JudgeEvent::Changed { subject, verdict, .. } if *subject == member(of) => Some((*at, *verdict)),
            _ => None,
        };
        self.events.iter().filter_map(changed).collect()
    }

    fn verdicts(&self, of: usize) -> Vec<Verdict> {
        self.sent_verdicts(of)
            .into_iter()
            .map(|(_, verdict)| verdict)
            .collect()
    }

    /// The causes that were sent with the verdicts about one member, starting with the first `Degraded`.
    fn causes(&self, of: usize) -> Vec<Vec<Cause>> {
        let events = self.events.iter().filter_map(|(_, event)| match event {
            JudgeEvent::Changed {
                subject,
                verdict,
                causes,
                ..
            } if *subject == member(of) => Some((*verdict, causes.iter().collect())),
            _ => None,
        });
        let from_the_first = events.skip_while(|(verdict, _)| *verdict != Verdict::Degraded);
        from_the_first.map(|(_, causes)| causes).collect()
    }

    /// The reports of healthy rounds of one member: the time, and the number of rounds.
    fn healthy_rounds(&self, of: usize) -> Vec<(u64, u32)> {
        let reports = self.events.iter().filter_map(|(at, event)| match event {
            JudgeEvent::HealthyRounds { subject, rounds, .. } if *subject == member(of) => {
                Some((*at, *rounds))
            }
            _ => None,
        });
        reports.collect()
    }

    fn died(&self, of: usize) -> bool {
        self.verdicts(of).contains(&Verdict::Dead)
    }

    fn evidence(&self, of: usize, about: Verdict) -> Evidence {
        let found = self.events.iter().rev().find_map(|(_, event)| match event {
            JudgeEvent::Changed {
                subject,
                verdict,
                evidence,
                ..
            } if *subject == member(of) && *verdict == about => Some(evidence.clone()),
            _ => None,
        });
        found.unwrap()
    }
}

/// What the agent of this boot says if no probe arrives.
const fn inbound(boot: BootId) -> Announcement {
    let blocked = Blocked::Inbound;
    Announcement { boot, blocked }
}
