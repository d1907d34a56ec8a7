//! A simple model of observers and their reports. Each observer probes every 10 ms, and reports every 10 to
//! 20 ms, with or without losses. The model contains all causes of wrong times:
//! - The clocks drift.
//! - Reports, pongs and heartbeats are lost, are overtaken, or wait.
//! - A hypervisor pauses the steward and the observers, and stops their clocks.

use proptest::prelude::prop_assert;
use proptest::test_runner::TestCaseError;

use super::super::{boot, member, rings};
use crate::clock_offset::PeerTime;
use crate::identity::{IncidentId, MemberId};
use crate::judge::{Command, Judge, JudgeEvent};
use crate::message::{Ability, Heartbeat, Message, Report};
use crate::profile::Profile;
use crate::time::Instant;
use crate::verdict::Verdict;

pub(super) const US: u64 = 1_000;
pub(super) const MS: u64 = 1_000_000;
/// True time at the start of a run. It is far from 0, as some clocks are behind it.
pub(super) const BEGIN: u64 = 1_000_000 * MS;
pub(super) const ROUND_TRIP: u64 = MS;
const DEADLINE: u64 = 10 * MS;

/// The random generator xorshift64*.
struct Rng(u64);

impl Rng {
    fn next(&mut self) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        self.0.wrapping_mul(0x2545_f491_4f6c_dd1d)
    }

    fn below(&mut self, bound: u64) -> u64 {
        (self.next() >> 11) % bound.max(1)
    }

    fn chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }
}

/// A clock that drifts, and sometimes stops.
pub(super) struct Clock {
    offset: u64,
    ppm: i64,
    /// Start and end of each pause, in true time.
    pauses: Vec<(u64, u64)>,
}

impl Clock {
    fn stands(&self, at: u64) -> Option<u64> {
        let pause = self
            .pauses
            .iter()
            .find(|(from, until)| (*from..*until).contains(&at));
        pause.map(|(_, until)| *until)
    }

    pub(super) fn read(&self, at: u64) -> u64 {
        let stood: u64 = self
            .pauses
            .iter()
            .map(|(from, until)| at.clamp(*from, *until) - from)
            .sum();
        let ran = at - BEGIN - stood;
        let drift = ran.cast_signed() / 1_000_000 * self.ppm;
        (self.offset + ran).wrapping_add_signed(drift)
    }
}

pub(super) struct Probe {
    pub(super) sent: u64,
    pub(super) echoed: bool,
}

pub(super) struct Observer {
    clock: Clock,
    /// Times in which the observer cannot hear the subject.
    blackouts: Vec<(u64, u64)>,
    loss: u64,
    /// Each message to the steward waits this long, in µs.
    queue: u64,
    jitter: u64,
    reports_lost: u64,
    pub(super) probes: Vec<Probe>,
    next_probe: u64,
    next_report: u64,
    next_heartbeat: u64,
    /// The confirmation that the observer must answer: its nonce, and its time of arrival.
    open_request: Option<(u64, u64)>,
    /// True time of sealing of each report that has arrived.
    pub(super) arrived: Vec<u64>,
}

/// The quality of the network.
#[derive(Clone, Copy)]
pub(super) struct NetworkQuality {
    pub(super) queue: u64,
    pub(super) jitter: u64,
    pub(super) reports_lost: u64,
    pub(super) pauses: bool,
}

enum Event {
    ToSteward {
        from: usize,
        sealed: u64,
        message: Message,
        of: u64,
    },
    /// A ping or a confirmation request.
    ToObserver { to: usize, message: Message },
}

pub(super) struct ReportModel {
    rng: Rng,
    pub(super) steward: Clock,
    pub(super) observers: Vec<Observer>,
    pub(super) judge: Judge,
    /// The events, by time of arrival.
    events: std::collections::BTreeMap<(u64, u64), Event>,
    serial: u64,
    pub(super) strict: bool,
    pub(super) deads: u64,
}

fn intervals(rng: &mut Rng, count: u64, longest: u64) -> Vec<(u64, u64)> {
    let count = rng.below(count + 1);
    let mut all: Vec<(u64, u64)> = (0..count)
        .map(|_| {
            let from = BEGIN + 1_500 * MS + rng.below(2_000 * MS);
            (from, from + rng.below(longest))
        })
        .collect();
    all.sort_unstable();
    all.dedup_by(|later, earlier| later.0 <= earlier.1);
    all
}

impl ReportModel {
    pub(super) fn new(seed: u64, quality: NetworkQuality, strict: bool) -> Self {
        let mut rng = Rng(seed.wrapping_mul(2).wrapping_add(1));
        let members = 3 + usize::try_from(rng.below(7)).unwrap();
        let clock = |rng: &mut Rng, pauses: bool| Clock {
            offset: 1_000 * MS + rng.below(1 << 50),
            ppm: i64::try_from(rng.below(200)).unwrap() - 100,
            pauses: if pauses {
                intervals(rng, 2, 600 * MS)
            } else {
                Vec::new()
            },
        };
        let steward = clock(&mut rng, quality.pauses);
        // The first intervals concern all observers, the later ones a single observer.
        let common = intervals(&mut rng, 3, 500 * MS);
        let observers = (1..members)
            .map(|_| {
                let mut blackouts = common.clone();
                blackouts.extend(intervals(&mut rng, 2, 400 * MS));
                Observer {
                    clock: clock(&mut rng, quality.pauses),
                    blackouts,
                    loss: rng.below(15),
                    queue: if rng.chance(70) {
                        rng.below(2_000)
                    } else {
                        rng.below(quality.queue)
                    },
                    jitter: rng.below(quality.jitter + 1),
                    reports_lost: rng.below(quality.reports_lost + 1),
                    probes: Vec::new(),
                    next_probe: BEGIN + rng.below(10 * MS),
                    next_report: BEGIN + rng.below(20 * MS),
                    next_heartbeat: BEGIN + rng.below(300 * MS),
                    open_request: None,
                    arrived: Vec::new(),
                }
            })
            .collect();
        let start = Instant(steward.read(BEGIN));
        let mut judge = Judge::new(MemberId(99_999), Profile::LAN, start);
        judge.set_rings(&rings(members), 0, start);
        Self {
            rng,
            steward,
            observers,
            judge,
            events: std::collections::BTreeMap::new(),
            serial: 0,
            strict,
            deads: 0,
        }
    }

    fn post(&mut self, at: u64, event: Event) {
        self.serial += 1;
        self.events.insert((at, self.serial), event);
    }

    /// Sends a message from an observer to the steward. It is sealed now.
    fn send(&mut self, from: usize, message: Message, now: u64) {
        let observer = &self.observers[from];
        if self.rng.below(100) < observer.reports_lost {
            return;
        }
        let jitter = if self.rng.chance(80) {
            3_000
        } else {
            observer.jitter
        };
        let delay = 100 * US + observer.queue * US + self.rng.below(jitter * US);
        let sealed = observer.clock.read(now);
        self.post(
            now + delay,
            Event::ToSteward {
                from,
                sealed,
                message,
                of: now,
            },
        );
    }

    fn observe(&mut self, place: usize, now: u64) {
        let observer = &mut self.observers[place];
        if observer.clock.stands(now).is_some() {
            return;
        }
        if now >= observer.next_probe {
            let dark = observer
                .blackouts
                .iter()
                .any(|(from, until)| (*from..*until).contains(&now));
            // An echo is lost if it arrives while the observer's host is paused.
            let back = observer.clock.stands(now + ROUND_TRIP).is_none();
            let echoed = !dark && back && !self.rng.chance(observer.loss);
            observer.probes.push(Probe { sent: now, echoed });
            observer.next_probe = now + 10 * MS;
        }
        if now >= observer.next_heartbeat {
            observer.next_heartbeat = now + 300 * MS;
            let heartbeat = Heartbeat {
                boot: boot(place + 1),
                config: Profile::LAN.config_hash(),
                roster: 0,
                health: 0,
            };
            self.send(place, Message::Heartbeat(heartbeat), now);
        }
        let observer = &mut self.observers[place];
        if now >= observer.next_report {
            observer.next_report = now + 10 * MS + self.rng.below(10 * MS);
            let clock = &observer.clock;
            let age = |sent: u64| std::time::Duration::from_nanos(clock.read(now) - clock.read(sent));
            let settled = |probe: &&Probe| clock.read(now) >= clock.read(probe.sent) + DEADLINE;
            let heard = observer
                .probes
                .iter()
                .rev()
                .find(|probe| probe.echoed && probe.sent + ROUND_TRIP <= now);
            let since = heard.map_or(0, |probe| probe.sent);
            let losses = observer.probes.iter().rev().take(60).rev();
            let losses = losses
                .filter(|probe| !probe.echoed && probe.sent > since)
                .filter(settled);
            // A confirmation asks for the result of a probe that was sent after the request arrived.
            let decided = |asked: u64| {
                let mut probes = observer.probes.iter().filter(|probe| probe.sent >= asked);
                probes.any(|probe| probe.sent + ROUND_TRIP <= now && probe.echoed || settled(&probe))
            };
            let answered = observer.open_request.filter(|(_, asked)| decided(*asked));
            let report = Report {
                subject: member(0),
                boot: boot(0),
                incident: IncidentId(7),
                config: Profile::LAN.config_hash(),
                nonce: answered.map_or(0, |(nonce, _)| nonce),
                ability: Ability::Able,
                echo: heard.map(|probe| age(probe.sent)),
                sign: None,
                loss: 0.05,
                losses: losses.map(|probe| age(probe.sent)).collect(),
            };
            if answered.is_some() {
                observer.open_request = None;
            }
            self.send(place, Message::Report(report), now);
        }
    }

    /// Handles a message from the steward to an observer.
    fn handle_request(&mut self, to: usize, message: Message, now: u64) {
        match (message, self.observers[to].clock.stands(now)) {
            (message, Some(later)) => self.post(later, Event::ToObserver { to, message }),
            (Message::Ping(number), None) => self.send(to, Message::Pong(number), now),
            (Message::Confirm(request), None) => self.observers[to].open_request = Some((request.nonce, now)),
            (message, None) => panic!("the judge must not send this to an observer: {message:?}"),
        }
    }

    fn drain(&mut self, now: u64) -> Result<(), TestCaseError> {
        while let Some(command) = self.judge.poll_command() {
            match command {
                Command::Send {
                    to,
                    message: message @ (Message::Ping(_) | Message::Confirm(_)),
                } if to != member(0) => {
                    let to = usize::try_from(to.0).unwrap() - 2;
                    let delay = 100 * US + self.rng.below(300 * US);
                    if !self.rng.chance(self.observers[to].reports_lost) {
                        self.post(now + delay, Event::ToObserver { to, message });
                    }
                }
                Command::Event(JudgeEvent::Changed {
                    subject,
                    verdict: Verdict::Dead,
                    evidence,
                    ..
                }) if subject == member(0) => {
                    self.deads += 1;
                    let kept = self.check_rule(now);
                    prop_assert!(
                        kept.is_ok(),
                        "{kept:?} at {} ms: {evidence:?}",
                        (now - BEGIN) / MS
                    );
                }
                _ => {}
            }
        }
        Ok(())
    }

    pub(super) fn run(&mut self, until: u64) -> Result<(), TestCaseError> {
        let mut now = BEGIN;
        while now < until {
            now += 500 * US;
            for place in 0..self.observers.len() {
                self.observe(place, now);
            }
            if self.steward.stands(now).is_some() {
                continue;
            }
            while let Some(entry) = self.events.first_entry()
                && entry.key().0 <= now
            {
                match entry.remove() {
                    Event::ToObserver { to, message } => self.handle_request(to, message, now),
                    Event::ToSteward {
                        from,
                        sealed,
                        message,
                        of,
                    } => {
                        if matches!(message, Message::Report(_)) {
                            self.observers[from].arrived.push(of);
                        }
                        let own = Instant(self.steward.read(now));
                        self.judge
                            .handle_message(member(from + 1), 5, PeerTime(sealed), &message, own);
                        self.drain(now)?;
                    }
                }
            }
            let own = Instant(self.steward.read(now));
            if self.judge.poll_timeout() <= own {
                self.judge.handle_timeout(own);
                self.drain(now)?;
            }
        }
        Ok(())
    }
}
