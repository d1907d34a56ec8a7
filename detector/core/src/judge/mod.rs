//! The judge collects the evidence about every member and decides its verdict. It runs on the steward's
//! real-time thread.
//!
//! ```text
//!  report ─▶ peer (clock) ─▶ observer records ─▶ weigh ─▶ thresholds ─┐
//!  heartbeat, heard subjects, goodbye ─▶ health ──────────────────────┼─▶ subject: verdict ─▶ JudgeEvent
//!  storm, minority, own late tick ─▶ storm guard: hold ───────────────┘
//! ```
//!
//! The judge weighs the evidence at each report, not once for several reports. `Dead` stands until the next
//! sign of life, and `Deaf` until the next echo. Missing reports end neither, as observers may be cut off
//! later, or may pause their frequent probes.
//!
//! Each file builds only on those before it: `thresholds`, `peer`, `lossy`, `records` and `weigh`; the states `life`,
//! `dead`, `deaf`, `health`, `recovery` and `silences` of a subject; `subject`; and this file with the table of all members.
//!
//! # Why a healthy host is not declared dead
//!
//! | Accident | Rule | Where |
//! |---|---|---|
//! | Busy CPUs, or a dead agent | The eBPF program sends the echo. | `detector-ebpf` |
//! | The eBPF program is removed. | The agent's socket answers until it is back. | `detector::datapath` |
//! | A restarted observer, or an old roster | Each authentic probe of a member gets an echo. | `detector_common::check` |
//! | One address of the host fails. | Observers probe its other addresses too. | `observer::link` |
//! | A full queue delays echoes. | The timeout follows the round trip, and a late echo is a sign of life. | `observer::link` |
//! | A link always loses packets. | Each loss on it weighs less. | `thresholds` |
//! | An observer is late, cut off or stalled. | It is not able. | `observer::self_check`, `weigh` |
//! | The reports of an observer that hears the host are lost. | The verdict waits for it. | `weigh`, `dead` |
//! | Reports are late, or the steward is. | Silence expires after 2.5 probe intervals, and at a late tick. | this file |
//! | A firewall closes the mesh port, in either direction. | Its kubelet's port accepts connections, or the API server hears it. | `agent::isolation`, `life` |
//! | The host can stall. | Its window is longer. | `subject` |
//! | The host has a new key. | Losses with the old key do not count. | `weigh` |
//! | The agent restarts, and its socket sent the echoes. | Its goodbye excuses the silence. | `health` |
//! | More than a third of the hosts are silent, or the steward is cut off. | `Dead` waits until the API server misses these hosts too. | `storm_guard`, `roll` |

mod dead;
mod deaf;
mod health;
mod life;
mod link;
mod lossy;
mod messages;
mod peer;
mod pod_network;
mod pod_pings;
mod records;
mod recovery;
mod roll;
mod silences;
mod status;
mod storm_guard;
mod subject;
mod thresholds;
mod weigh;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use crate::identity::MemberId;
use crate::message::{ConfirmRequest, Message};
use crate::profile::{DIED_APART, HEARTBEAT_INTERVAL, OBSERVERS, Profile, SWEEP, SWEEP_PARTS, WIDE_OUTAGE};
use crate::rings::Rings;
use crate::time::Instant;
use crate::verdict::Hold;

use dead::Requester;
pub(crate) use health::reported_causes;
pub use link::{
    Extent, JudgeEvent, JudgeRequest, KubeletReport, ObserverReport, PingTarget, PodSilence, PodTargets, Roll,
};
use peer::Peer;
use pod_pings::PodPings;
use records::ObserverRecord;
pub(crate) use silences::LongestSilences;
pub use silences::Silence;
use silences::common_losses;
pub use status::{JudgeCounters, LostPath, SubjectStatus};
use storm_guard::{Census, Standing, StormGuard};
use subject::Subject;
use weigh::{CurrentKey, ObserverView, WeighContext, weigh};

/// An output of the judge, for the steward to execute.
#[derive(Clone, Debug, PartialEq)]
pub enum Command {
    /// An event for the remediation.
    Event(JudgeEvent),
    /// Send this message once. The judge itself repeats a question without an answer.
    Send {
        /// The receiver.
        to: MemberId,
        /// The message.
        message: Message,
    },
}

/// One member in both roles: as a sender of messages, and as a subject.
#[derive(Debug)]
struct MemberEntry {
    peer: Peer,
    subject: Subject,
}

/// Collects the evidence about all members, and decides their verdicts.
#[derive(Debug)]
pub struct Judge {
    /// Id of this steward.
    own: MemberId,
    /// The member on whose host it runs.
    pub(crate) host: Option<MemberId>,
    profile: Profile,
    /// Hash of the profile.
    config: u64,
    /// [`crate::roster::Roster::hash`] of the steward's own roster.
    roster: u64,
    members: BTreeMap<MemberId, MemberEntry>,
    rings: Rings,
    /// Members that are no observers, see [`crate::judge::JudgeRequest::Lost`].
    lost: BTreeSet<MemberId>,
    /// Members whose end was planned, see [`crate::judge::JudgeRequest::Departing`].
    departing: BTreeSet<MemberId>,
    /// Subjects that can change without a new message. They are evaluated at each tick.
    ticking_subjects: BTreeSet<MemberId>,
    /// Members in remediation, according to the ledger.
    in_remediation: BTreeSet<MemberId>,
    /// Members that cannot be told from others, see [`crate::judge::JudgeRequest::SharedIdentity`].
    shared: BTreeSet<MemberId>,
    guard: StormGuard,
    /// The content of the last [`JudgeEvent::Outage`], and when it was sent.
    sent_outage: (Vec<MemberId>, Extent, Roll, Instant),
    /// While this steward is cut off: when it last said so.
    sent_cut_off_at: Option<Instant>,
    /// This steward has heard more than half of the members since this time.
    majority_heard_at: Instant,
    /// Whether a report since the last tick needs that time.
    is_majority_needed: bool,
    tick_at: Instant,
    sweep_at: Instant,
    last_swept: MemberId,
    /// Number of pings that were sent.
    pings: u64,
    /// Number of confirmation rounds that the judge itself has started.
    rounds: u64,
    /// The silences that have ended since [`Judge::take_silences`].
    silences: LongestSilences<Silence>,
    pod_pings: PodPings,
    commands: VecDeque<Command>,
    counters: JudgeCounters,
}

impl Judge {
    /// Creates a judge without members. It listens from `now` on.
    #[must_use]
    pub fn new(own: MemberId, profile: Profile, now: Instant) -> Self {
        Self {
            own,
            host: None,
            profile,
            config: profile.config_hash(),
            roster: 0,
            members: BTreeMap::new(),
            rings: Rings::default(),
            lost: BTreeSet::new(),
            departing: BTreeSet::new(),
            ticking_subjects: BTreeSet::new(),
            in_remediation: BTreeSet::new(),
            shared: BTreeSet::new(),
            guard: StormGuard::new(&profile, now),
            sent_outage: Default::default(),
            sent_cut_off_at: None,
            majority_heard_at: Instant(0),
            is_majority_needed: false,
            tick_at: Instant::NEVER,
            sweep_at: now + SWEEP,
            last_swept: MemberId(0),
            pings: 0,
            rounds: 0,
            silences: LongestSilences::new(),
            pod_pings: PodPings::new(),
            commands: VecDeque::new(),
            counters: JudgeCounters::default(),
        }
    }

    /// Sets the members that have a key, and the observers of each. `roster` is the hash of their roster. The
    /// evidence about members that remain is kept.
    pub fn set_rings(&mut self, rings: &Rings, roster: u64, now: Instant) {
        self.roster = roster;
        let members: BTreeSet<MemberId> = rings.iter().map(|(id, _)| id).collect();
        self.members.retain(|id, _| members.contains(id));
        self.ticking_subjects.retain(|id| members.contains(id));
        self.rings = rings.clone();
        self.assign_observers(now);
        self.count_members(now);
    }

    /// Sets the observers of each member. Lost members are left out.
    fn assign_observers(&mut self, now: Instant) {
        for (id, all) in self.rings.iter() {
            let left = all.iter().filter(|observer| !self.lost.contains(observer));
            let left: Vec<MemberId> = left.copied().collect();
            // One observer alone decides nothing, so it must not become a quorum. In a larger cluster, lost members
            // rarely hide a death, and a few observers must not become a quorum there.
            let observers = if left.len() < 2 || all.len() >= OBSERVERS {
                all
            } else {
                &left
            };
            self.members
                .entry(id)
                .and_modify(|entry| entry.subject.set_observers(observers))
                .or_insert_with(|| MemberEntry {
                    peer: Peer::default(),
                    subject: Subject::new(id, observers, now),
                })
                .subject
                .shares_identity = self.shared.contains(&id);
        }
    }

    /// The last verdict about `subject` was not delivered. The next tick or sweep sends it again.
    pub fn resend_verdict(&mut self, subject: MemberId) {
        if let Some(entry) = self.members.get_mut(&subject) {
            entry.subject.resend_verdict();
        }
    }

    /// Does the work that is due: a tick, a sweep, and pings to pods.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.check_tick(now);
        if self.tick_at <= now {
            let ticking: Vec<MemberId> = self.ticking_subjects.iter().copied().collect();
            self.tick_at = now + self.profile.slot;
            if std::mem::take(&mut self.is_majority_needed) {
                self.majority_heard_at = self.find_majority_heard_at();
            }
            for id in ticking {
                self.evaluate(id, now);
            }
            if self.ticking_subjects.is_empty() {
                self.tick_at = Instant::NEVER;
            }
            self.update_guard(now);
        }
        if self.sweep_at <= now {
            self.sweep_at = now + SWEEP;
            self.sweep(now);
        }
        self.ping_pods(now);
    }

    /// When the next call of [`Judge::handle_timeout`] is due.
    #[must_use]
    pub fn poll_timeout(&self) -> Instant {
        self.tick_at.min(self.sweep_at).min(self.pod_pings.due_at)
    }

    /// Returns the next command, in order.
    pub fn poll_command(&mut self) -> Option<Command> {
        self.commands.pop_front()
    }

    /// Detects a late tick, also if a message arrives before the tick. This steward may have paused while
    /// messages waited. So silence from before the late tick no longer counts.
    fn check_tick(&mut self, now: Instant) {
        let due_at = self.poll_timeout();
        if now.since(due_at) < self.profile.late_tick() {
            return;
        }
        self.counters.late_ticks += 1;
        self.guard.late_at = Some(now);
        for entry in self.members.values_mut() {
            entry.subject.health.restart_timers(now);
        }
        // The next tick counts as late only if it is late itself.
        self.sweep_at = self.sweep_at.max(now);
        self.tick_at = self.tick_at.max(now);
        self.update_guard(now);
    }

    /// Counts the members for the storm guard, and evaluates a part of the members.
    fn sweep(&mut self, now: Instant) {
        self.count_members(now);
        self.send_outage(now);
        self.send_cut_off(now);
        let part = self.members.len().div_ceil(SWEEP_PARTS);
        let after = (Bound::Excluded(self.last_swept), Bound::Unbounded);
        let ids: Vec<MemberId> = self.members.range(after).map(|(id, _)| *id).take(part).collect();
        self.last_swept = if ids.len() < part {
            MemberId(0)
        } else {
            ids.last().copied().unwrap_or_default()
        };
        for id in ids {
            self.evaluate(id, now);
            self.count_healthy_round(id, now);
            let entry = self.members.get_mut(&id);
            let lossy = entry.and_then(|entry| entry.subject.lossy_event(&self.profile, now));
            self.commands.extend(lossy.map(Command::Event));
            self.ping(id, false, now);
        }
    }

    /// Counts the known, heard and silent members for the storm guard.
    fn count_members(&mut self, now: Instant) {
        (self.guard.known, self.guard.heard, self.guard.silent) = (0, 0, 0);
        self.guard.all = Census::default();
        let (mut silences, mut last_signs) = (Vec::new(), Vec::new());
        for (id, MemberEntry { peer, subject }) in &self.members {
            if subject.is_absence_planned() {
                continue;
            }
            let all = &mut self.guard.all;
            all.members += 1;
            all.heard += usize::from(peer.is_heard(now));
            all.silent += usize::from(subject.is_silent);
            all.decided +=
                usize::from(subject.is_silent && (subject.dead.is_dead() || subject.deaf.is_deaf()));
            last_signs.extend(subject.is_silent.then(|| subject.last_sign()).flatten());
            let is_in_remediation = self.in_remediation.contains(id);
            silences.extend(subject.storm_silence.map(|silence| (silence, is_in_remediation)));
            if !is_in_remediation {
                self.guard.known += 1;
                self.guard.heard += usize::from(peer.is_heard(now));
                self.guard.silent += usize::from(subject.is_silent);
            }
        }
        let newest = last_signs.iter().max().copied().unwrap_or_default();
        self.guard.all.earlier = last_signs
            .iter()
            .filter(|at| newest.since(**at) > DIED_APART)
            .count();
        self.guard.find_hidden_storm(silences, self.members.len());
        self.update_guard(now);
    }

    /// Tells the remediation whether this steward is cut off.
    fn send_cut_off(&mut self, now: Instant) {
        let is_cut_off = self.guard.is_cut_off(now);
        let is_due = |at| !is_cut_off || now.since(at) >= HEARTBEAT_INTERVAL;
        if self.sent_cut_off_at.map_or(is_cut_off, is_due) {
            self.sent_cut_off_at = is_cut_off.then_some(now);
            self.commands
                .push_back(Command::Event(JudgeEvent::CutOff(is_cut_off)));
        }
    }

    /// The median of the times at which the members were last heard. Members in remediation count too, so that the first
    /// verdicts do not make a majority of a small side.
    fn find_majority_heard_at(&self) -> Instant {
        let members = self.members.values().filter(|entry| !entry.subject.has_left);
        let mut times: Vec<Option<Instant>> = members.map(|entry| entry.peer.heard_at).collect();
        let Some(last) = times.len().checked_sub(1) else {
            return Instant(0);
        };
        times.select_nth_unstable(last / 2).1.unwrap_or_default()
    }

    fn update_guard(&mut self, now: Instant) {
        self.commands.extend(self.guard.update(now).map(Command::Event));
    }

    /// The member in its role as an observer.
    fn view_observer(&self, id: MemberId) -> Option<ObserverView<'_>> {
        let entry = self.members.get(&id)?;
        Some(ObserverView {
            peer: &entry.peer,
            is_suspected: entry.subject.is_suspected,
            has_said_goodbye: entry.subject.has_said_goodbye,
            is_in_remediation: self.in_remediation.contains(&id),
        })
    }

    fn weigh_context(&self, subject: &Subject, now: Instant) -> WeighContext {
        let late_at = self.guard.late_at.unwrap_or_default();
        WeighContext {
            profile: subject.profile(&self.profile),
            silence_from: late_at.max(now.before(self.profile.report_expiry())),
            current_key: CurrentKey {
                roster: self.roster,
                heard_at: subject.key_heard_at,
            },
            asked_at: subject.confirmation.map(|round| round.asked_at),
            listens_since: self.guard.listens_since,
            majority_heard_at: self.majority_heard_at,
            now,
        }
    }

    /// Weighs all evidence about one subject, decides its verdict, and sends what has changed.
    fn evaluate(&mut self, id: MemberId, now: Instant) {
        let Some(MemberEntry { subject, .. }) = self.members.get(&id) else {
            return;
        };
        // The evidence is weighed first, as this reads the entries of all observers. Then only the entry of the
        // subject changes.
        let (records, other_sign) = (&subject.records, subject.other_sign);
        let context = self.weigh_context(subject, now);
        let view = |observer| self.view_observer(observer);
        let weighed = weigh(
            records,
            other_sign,
            |record| record.report.as_ref(),
            view,
            &context,
        );
        let unanswered = subject
            .deaf
            .sum_unanswered_probes(records, &weighed, view, &context);
        let losses = common_losses(records, &weighed, view, &context);
        let is_requested = subject
            .confirmation
            .is_some_and(|round| round.requester == Requester::Remediation);
        let answers = is_requested.then(|| {
            // An answer belongs to one confirmation, and does not expire.
            let context = WeighContext {
                silence_from: self.guard.late_at.unwrap_or_default(),
                ..context
            };
            weigh(
                records,
                other_sign,
                |record| record.answer.as_ref(),
                view,
                &context,
            )
        });

        let Some(MemberEntry { subject, .. }) = self.members.get_mut(&id) else {
            return;
        };
        subject.deaf.set_unanswered_probes(unanswered);
        subject.has_left = self.departing.contains(&id) && !subject.is_heard(now);
        let (was_silent, had_storm_silence) = (subject.is_silent, subject.storm_silence.is_some());
        let is_suspicious = subject.update_suspicion(&weighed, &self.profile, &self.guard, now);
        if subject.is_silent != was_silent {
            if !subject.is_absence_planned() {
                self.guard
                    .count_silent(subject.is_silent, self.in_remediation.contains(&id));
            }
            self.commands.extend(self.guard.update(now).map(Command::Event));
        }
        // A sweep would find a hidden storm too late, as it can follow the verdict.
        let is_new_silence = subject.storm_silence.is_some() && !had_storm_silence;
        if is_new_silence && self.guard.may_hide_storm(self.in_remediation.len()) {
            self.count_members(now);
        }

        let Some(MemberEntry { subject, .. }) = self.members.get_mut(&id) else {
            return;
        };
        let suspected = if is_suspicious {
            subject.suspicion_event(&weighed, self.own, now)
        } else {
            None
        };
        let hold = self
            .guard
            .hold_of(subject.standing(&weighed, now), now)
            .or(subject.identity_hold());
        subject.update_verdicts(&weighed, &self.profile, hold, now);
        if let Some(silence) =
            subject.measure_silence(losses, &weighed, &self.profile, hold, &self.guard, now)
        {
            self.silences.push(silence);
        }
        subject.request_missing_reports(&weighed, hold, &mut self.rounds, now);
        // Silence at the API server confirms nothing, so it allows no write that cannot be undone.
        let by_quorum = if subject.dead.is_dead_by_quorum() {
            Standing::Decided
        } else {
            Standing::Undecided
        };
        let hold = hold.or(self.guard.hold_of(by_quorum, now));
        let events = [
            suspected,
            answers.and_then(|answers| subject.finish_confirmation(&answers, &self.profile, hold, now)),
            subject.hold_event(now),
            subject.verdict_event(&weighed, now),
        ];
        if subject.needs_tick(&self.profile, now) {
            self.ticking_subjects.insert(id);
            self.tick_at = self.tick_at.min(now + self.profile.slot);
        } else if self.ticking_subjects.remove(&id) && !subject.dead.is_dead() {
            subject.end_incident();
        }
        if self.guard.all.silent > WIDE_OUTAGE && self.sent_outage.0.is_empty() && events[0].is_some() {
            // The remediation must know of it before the suspicions, for each of which it would read the node's pods.
            self.send_outage(now);
        }
        self.commands
            .extend(events.into_iter().flatten().map(Command::Event));
        self.send_questions(id, now);
    }

    /// Sends the questions of the confirmation, and the pings that the evidence needs.
    fn send_questions(&mut self, id: MemberId, now: Instant) {
        let Some(MemberEntry { subject, .. }) = self.members.get(&id) else {
            return;
        };
        if !subject.is_undecided(&self.profile, now) {
            return;
        }
        let observers: Vec<MemberId> = subject.records.iter().map(|record| record.observer).collect();
        let mut confirmation = subject.confirmation;
        if let Some(round) = &mut confirmation {
            let message = Message::Confirm(ConfirmRequest {
                subject: id,
                boot: subject.boot,
                nonce: round.nonce,
            });
            // If the agent has restarted since its answer, the answer no longer counts, and the agent is
            // asked again.
            let has_answered = |record: &ObserverRecord| {
                let entry = self.members.get(&record.observer);
                let incarnation = entry.map_or(0, |entry| entry.peer.incarnation);
                let answer = record.answer.as_ref();
                answer.is_some_and(|answer| answer.is_by(incarnation))
            };
            let to_ask = round.observers_to_ask(&subject.records, has_answered, &self.profile, now);
            self.commands.extend(to_ask.map(|to| Command::Send {
                to,
                message: message.clone(),
            }));
        }
        if let Some(entry) = self.members.get_mut(&id) {
            entry.subject.confirmation = confirmation;
        }
        for observer in observers {
            self.ping(observer, true, now);
        }
    }

    /// Sends a ping if one is due. `is_urgent` means that a verdict may need the offset of this clock now.
    fn ping(&mut self, to: MemberId, is_urgent: bool, now: Instant) {
        if self.in_remediation.contains(&to) {
            return;
        }
        if let Some(MemberEntry { peer, subject }) = self.members.get_mut(&to)
            && peer.start_ping(self.pings, is_urgent, now)
        {
            subject.health.note_ping(now);
            let message = Message::Ping(self.pings);
            self.pings += 1;
            self.commands.push_back(Command::Send { to, message });
        }
    }

    /// Counts a healthy round of the subject, or interrupts its recovery.
    fn count_healthy_round(&mut self, id: MemberId, now: Instant) {
        let Some(MemberEntry { subject, .. }) = self.members.get(&id) else {
            return;
        };
        let is_heard = subject.recovery.is_heard_by_quorum(
            &subject.records,
            |observer| self.view_observer(observer),
            self.guard.listens_since,
            self.guard.hold(now).is_some(),
            now,
        );
        let Some(MemberEntry { subject, .. }) = self.members.get_mut(&id) else {
            return;
        };
        match is_heard {
            Some(true) => {
                let observers = u32::try_from(subject.records.len()).unwrap_or(u32::MAX);
                let round = self.profile.slot * observers.max(1);
                let is_in_remediation = self.in_remediation.contains(&id);
                let rounds = subject.recovery.note_healthy_round(round, is_in_remediation, now);
                self.commands.extend(rounds.map(|rounds| {
                    Command::Event(JudgeEvent::HealthyRounds {
                        subject: id,
                        boot: subject.boot,
                        rounds,
                        at: now,
                    })
                }));
            }
            Some(false) => subject.recovery.restart_rounds(),
            None => {}
        }
    }

    /// Returns the silences from which members have come back since the last call.
    pub fn take_silences(&mut self) -> Vec<Silence> {
        let silences = std::mem::replace(&mut self.silences, LongestSilences::new());
        silences.iter().copied().collect()
    }

    /// Number of members that have a key.
    #[must_use]
    pub fn members(&self) -> usize {
        self.members.len()
    }

    /// The counters of messages that did not count, and of late ticks.
    #[must_use]
    pub const fn counters(&self) -> JudgeCounters {
        self.counters
    }

    /// The reason why all verdicts are on hold.
    #[must_use]
    pub fn hold(&self, now: Instant) -> Option<Hold> {
        self.guard.shown_hold(now)
    }

    /// Whether this member is suspected.
    #[cfg(test)]
    fn is_suspected(&self, member: MemberId) -> bool {
        let entry = self.members.get(&member);
        entry.is_some_and(|entry| entry.subject.is_suspected)
    }

    /// The status of the members after this one, by id. None: of all members.
    pub fn status_after(&self, last: Option<MemberId>, now: Instant) -> impl Iterator<Item = SubjectStatus> {
        let first = last.map_or(Bound::Unbounded, Bound::Excluded);
        let entries = self.members.range((first, Bound::Unbounded));
        entries.map(move |(_, entry)| entry.subject.status(&entry.peer, &self.profile, now))
    }

    /// All lost paths, including those that only one observer reports.
    pub fn lost_paths(&self, now: Instant) -> impl Iterator<Item = LostPath> {
        self.members
            .iter()
            .flat_map(move |(id, MemberEntry { subject, .. })| {
                subject.health.lost_paths(*id, self.own, &subject.records, now)
            })
    }
}

#[cfg(test)]
mod tests;
