//! The observer: probes its subjects in turn, and reports their silence to the stewards.
//!
//! ```text
//!  schedule ─▶ probe ─▶ (subject's kernel) ─▶ echo ─▶ probes ─▶ losses ─▶ report ─▶ stewards
//!     ▲ slot                                   │                   ▲
//!     └─ suspicion                             └─▶ boot, link      └─ self_check
//! ```
//!
//! The observer decides nothing: a report holds only numbers. Each rule here prevents one way in which an
//! observer could report a healthy host as silent. The rule for verdicts is in [`crate::judge`].

mod boot;
mod guard;
mod link;
mod probes;
mod recent;
mod schedule;
mod self_check;
mod slot;
mod status;
mod subject;
mod suspicion;

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use detector_common::packet::Packet;

use crate::canary::ReceivePathState;
use crate::gate::Guard;
use crate::identity::{BootId, MemberId};
use crate::message::{Ability, ConfirmRequest, HeardSubject, Hint, LossCount, Message, Report};
use crate::peer_states::PeerStates;
use crate::profile::Profile;
use crate::time::Instant;

use schedule::PendingConfirmation;
use self_check::{ReceiveProof, SelfCheck, SilentSubjects};
use subject::{Subject, last_heard_at};

pub use status::{ObserverCounters, SubjectStatus};
pub use subject::SubjectConfig;

/// An output of the observer, for the agent to execute.
#[derive(Clone, Debug, PartialEq)]
pub enum Command {
    /// Send this packet once.
    Probe {
        /// The subject that gets the probe.
        subject: MemberId,
        /// Address of the subject.
        to: SocketAddr,
        /// The complete probe, with its tag.
        packet: Packet,
    },
    /// Send a message to one other observer or steward, once.
    Send {
        /// The receiver.
        to: MemberId,
        /// The message.
        message: Message,
    },
    /// Send a message to each steward, once.
    SendToStewards(Message),
    /// Send a TCP ping to the kubelet at this address, and report an answer.
    TcpPing {
        /// The silent subject.
        subject: MemberId,
        /// Address of its Node.
        to: IpAddr,
    },
    /// The own incarnation has changed to this one. The kernel must know it before it receives the next echo.
    Incarnation(u32),
}

/// The observer of one host, with all its subjects.
#[derive(Debug)]
pub struct Observer {
    own: MemberId,
    incarnation: u32,
    profile: Profile,
    config: u64,
    /// Sorted by id.
    subjects: Vec<Subject>,
    /// All other hosts that regularly send authentic packets to this host: the subjects, and the observers of
    /// this host.
    peers: Vec<MemberId>,
    /// None: this observer guards no gates.
    guard: Option<Guard>,
    receive_proof: ReceiveProof,
    /// When a subject was last called as a witness, see [`Self::call_witness`].
    witness_called_at: Instant,
    self_check: SelfCheck,
    /// Whether the receive path stalled since the last tick. Losses from that time prove nothing.
    was_stalled: bool,
    timer_at: Instant,
    last_tick_at: Instant,
    commands: VecDeque<Command>,
    counters: ObserverCounters,
}

impl Observer {
    /// `incarnation` is the high half of the first sequences. It should be higher than at all earlier starts.
    /// If these are unknown, any value works, because subjects report the highest sequence that they have
    /// seen.
    #[must_use]
    pub fn new(own: MemberId, incarnation: u32, profile: Profile, now: Instant) -> Self {
        Self {
            own,
            incarnation,
            profile,
            config: profile.config_hash(),
            subjects: Vec::new(),
            peers: Vec::new(),
            guard: None,
            receive_proof: ReceiveProof::new(),
            witness_called_at: Instant(0),
            self_check: SelfCheck::new(),
            was_stalled: false,
            timer_at: Instant::NEVER,
            last_tick_at: now,
            commands: VecDeque::with_capacity(32),
            counters: ObserverCounters::default(),
        }
    }

    /// Sets the subjects of this host, and the observers of this host. Subjects that stay keep their state. A
    /// subject is left out if this host is not in the list of its observers.
    pub fn set_subjects(&mut self, subjects: Vec<SubjectConfig>, own_observers: &[MemberId], now: Instant) {
        let mut old = std::mem::take(&mut self.subjects);
        let fresh = subjects
            .into_iter()
            .filter_map(|config| Subject::new(self.own, config, self.profile, now));
        self.subjects = fresh
            .map(|fresh| match old.iter().position(|kept| kept.id == fresh.id) {
                Some(index) => {
                    let mut kept = old.swap_remove(index);
                    kept.update(fresh);
                    kept
                }
                None => fresh,
            })
            .collect();
        if let Some(guard) = &mut self.guard {
            let releases = old.iter().flat_map(|left| guard::release(guard, left, now));
            self.commands.extend(releases);
        }
        self.subjects.sort_unstable_by_key(|subject| subject.id);
        self.subjects.dedup_by_key(|subject| subject.id);
        let subjects = self.subjects.iter().map(|subject| subject.id);
        self.peers = subjects
            .chain(own_observers.iter().copied())
            .filter(|peer| *peer != self.own)
            .collect();
        self.peers.sort_unstable();
        self.peers.dedup();
        self.reset_timer(now);
    }

    /// Handles a new list of stewards. New stewards know nothing yet, so this observer reports each silence
    /// again from its beginning.
    pub fn handle_new_stewards(&mut self, now: Instant) {
        self.subjects
            .iter_mut()
            .for_each(|subject| subject.restart_suspicion(now));
        self.reset_timer(now);
    }

    /// Handles the hint of another observer that a subject is silent. It has an effect only if the sender
    /// also observes this subject. Hints are also limited to the rate of own losses. So no member can make
    /// this host probe or report more often than a suspicion does.
    pub fn handle_hint(&mut self, hint: &Hint, from: MemberId, now: Instant) {
        let own = self.own;
        let Some(subject) = self.subject(hint.subject) else {
            self.counters.hints_refused += 1;
            return;
        };
        if from == own || subject.observers.binary_search(&from).is_err() {
            self.counters.hints_refused += 1;
        } else if subject.handle_hint(hint, now) {
            self.reset_timer(now);
        } else {
            self.counters.hints_limited += 1;
        }
    }

    /// Handles the request of a steward for a report that is newer than the request. The caller has checked
    /// that the sender is a steward.
    pub fn handle_confirm_request(&mut self, request: &ConfirmRequest, from: MemberId, now: Instant) {
        let pending = PendingConfirmation {
            steward: from,
            nonce: request.nonce,
            asked_at: now,
        };
        if let Some(subject) = self.subject(request.subject) {
            let has_dropped = subject.add_confirmation(pending);
            self.counters.looks_dropped += u64::from(has_dropped);
            self.reset_timer(now);
        } else {
            let message = Message::Report(self.not_observer(request));
            self.commands.push_back(Command::Send { to: from, message });
        }
    }

    /// The answer about a member that this host does not observe.
    fn not_observer(&self, request: &ConfirmRequest) -> Report {
        Report {
            subject: request.subject,
            boot: BootId(0),
            incident: Default::default(),
            config: self.config,
            nonce: request.nonce,
            ability: Ability::NotObserver,
            echo: None,
            sign: None,
            loss: 1.0,
            losses: Vec::new(),
        }
    }

    /// Handles an authentic message from a process on `host`. Such messages do not pass the kernel's maps,
    /// and messages of this host itself are ignored. The message may have waited in the socket since the last
    /// tick. So it counts as received at that tick.
    pub fn handle_alive(&mut self, host: MemberId, now: Instant) {
        let at = self.last_tick_at.min(now);
        if host == self.own {
            return;
        }
        self.receive_proof.note(host, at);
        if let Some(subject) = self.subject(host) {
            subject.heard_at = subject.heard_at.max(at);
        }
    }

    /// Handles a probe that did not leave this host (ENOBUFS, ENETDOWN, EPERM). It is no loss. Do not call
    /// this if the subject was unreachable (EHOSTUNREACH, ENETUNREACH), because that probe was lost.
    pub fn handle_unsent(&mut self, id: MemberId, sequence: u64, now: Instant) {
        if (sequence >> 32) != u64::from(self.incarnation) {
            return;
        }
        let counter = u32::try_from(sequence & u64::from(u32::MAX)).unwrap_or_default();
        if let Some(subject) = self.subject(id)
            && subject.handle_unsent(counter)
        {
            self.counters.unsent += 1;
            self.reset_timer(now);
        }
    }

    /// Handles a change of the carrier. `up` says whether the link that probes use has one.
    pub fn handle_link(&mut self, up: bool, now: Instant) {
        if self.self_check.handle_link(up, now, &self.profile) {
            self.subjects.iter_mut().for_each(Subject::excuse_losses);
            self.reset_timer(now);
        }
    }

    /// Handles what the canaries show about the own receive path. If `may_stall` is set, each loss needs a
    /// proof: a canary that was sent after its deadline and arrived without delay.
    pub fn handle_receive_path(&mut self, state: &ReceivePathState, may_stall: bool, now: Instant) {
        self.receive_proof
            .set_canaries(if may_stall { state.proven } else { Instant::NEVER });
        self.was_stalled |= self.self_check.handle_receive_path(state, now, &self.profile);
    }

    /// Whether probes to a subject are missing, and may soon count as silence.
    #[must_use]
    pub fn has_losses(&self) -> bool {
        self.subjects.iter().any(|subject| !subject.losses.is_empty())
    }

    /// The subjects that have lost several probes in a row, each with the time of its last answered one.
    pub fn missed_subjects(&self) -> impl Iterator<Item = (MemberId, Instant)> {
        let missed = self.subjects.iter().filter(|subject| subject.is_missed());
        missed.filter_map(|subject| Some((subject.id, subject.boot.echoed_sent_at?)))
    }

    /// Whether several subjects are missed, while another one was heard since this time. The network is then split, or hosts
    /// have died.
    #[must_use]
    pub fn sees_split(&self, since: Instant) -> bool {
        self.missed_subjects().nth(1).is_some()
            && self.subjects.iter().any(|subject| subject.heard_at > since)
    }

    /// Handles that the kubelet's port of this subject has accepted a TCP ping.
    pub fn handle_accepted_ping(&mut self, id: MemberId) {
        if let Some(subject) = self.subject(id) {
            subject.tcp_pings.handle_accepted();
        }
    }

    /// The subjects that this host hears or has heard before, with the content of their newest echoes.
    pub fn heard_subjects(&self, now: Instant) -> impl Iterator<Item = HeardSubject> {
        self.subjects
            .iter()
            .filter_map(move |subject| subject.boot.heard_subject(subject.id, now))
    }

    /// Does everything that is due at `now`.
    pub fn handle_timeout(&mut self, now: Instant, arrivals: &impl PeerStates) {
        let is_late = self.self_check.handle_tick(self.timer_at, now, &self.profile);
        self.counters.late_ticks += u64::from(is_late);
        let was_stalled = std::mem::take(&mut self.was_stalled);
        self.counters.starved += u64::from(was_stalled);
        let unproven_deadline = self.read_echoes(is_late || was_stalled, now, arrivals);
        if let Some(deadline) = unproven_deadline {
            self.prove_receive_path(deadline, arrivals);
            self.call_witness(now);
        }
        let silent = SilentSubjects::count(&self.subjects);
        for index in 0..self.subjects.len() {
            self.update_subject(index, &silent, now);
        }
        self.last_tick_at = now;
        self.timer_at = self.next_wake();
    }

    /// Reads the arrivals of each subject that waits for something. If this host was stalled, no silence
    /// counts. Returns the newest deadline of the losses that still need a proof of the receive path.
    fn read_echoes(
        &mut self,
        was_stalled: bool,
        now: Instant,
        arrivals: &impl PeerStates,
    ) -> Option<Instant> {
        let mut unproven_deadline = None;
        let mut incarnation = self.incarnation;
        for subject in &mut self.subjects {
            if subject.timer.due_at > now && subject.losses.unproven_deadline().is_none() && !was_stalled {
                continue;
            }
            if was_stalled {
                // This happens before the echoes are read, because a delay on this host says nothing about
                // the link.
                subject.probes.excuse_missing();
            }
            let state = subject.needs_reading().then(|| arrivals.state(subject.id));
            if let Some(state) = state.flatten() {
                subject.has_news |= subject.read(&state, self.incarnation, now);
                self.receive_proof.note(subject.id, last_heard_at(&state));
                if let Some(guard) = &mut self.guard {
                    guard::take_echo(guard, subject, arrivals, now);
                }
                let highest = state.echoed_highest.get();
                incarnation = incarnation.max(subject.probes.raise_incarnation(highest, self.incarnation));
            }
            if was_stalled {
                subject.losses.clear();
                subject.has_news |= subject.suspicion.is_some();
            }
            unproven_deadline = unproven_deadline.max(subject.losses.unproven_deadline());
        }
        if incarnation == self.incarnation {
            return unproven_deadline;
        }
        // From now on, the kernel refuses echoes to the previous incarnation. So these missing echoes are no
        // losses.
        self.subjects.iter_mut().for_each(Subject::ignore_probes);
        self.incarnation = incarnation;
        self.counters.raised += 1;
        self.commands.push_back(Command::Incarnation(incarnation));
        None
    }

    /// Reads whether another host was heard after `deadline`.
    fn prove_receive_path(&mut self, deadline: Instant, arrivals: &impl PeerStates) {
        for peer in &self.peers {
            if self.receive_proof.covers(deadline) {
                return;
            }
            if let Some(state) = arrivals.state(*peer) {
                self.receive_proof.note(*peer, last_heard_at(&state));
            }
        }
    }

    /// Probes a living subject if an urgent loss still needs a proof of the receive path. The echo of this *witness* takes
    /// one round trip, while the next packet of any other host may be a slot away. The subjects take turns.
    fn call_witness(&mut self, now: Instant) {
        let needs_witness = |subject: &Subject| {
            subject.urgent_deadline(now).is_some_and(|deadline| {
                deadline > self.witness_called_at && deadline >= self.receive_proof.proven_until(subject.id)
            })
        };
        if !self.subjects.iter().any(needs_witness) {
            return;
        }
        self.witness_called_at = now;
        let subjects = self.subjects.iter_mut();
        let witnesses = subjects.filter_map(|subject| Some((subject.witness_probed_at()?, subject)));
        if let Some((_, witness)) = witnesses.min_by_key(|(probed_at, _)| *probed_at) {
            witness.call_as_witness(now);
        }
    }

    /// Sends all hints, reports and probes that are due for one subject.
    fn update_subject(&mut self, index: usize, silent: &SilentSubjects, now: Instant) {
        let Some(subject) = self.subjects.get_mut(index) else {
            return;
        };
        let has_proven = subject.losses.prove(self.receive_proof.proven_until(subject.id));
        let has_news = std::mem::take(&mut subject.has_news) || has_proven;
        if subject.timer.due_at > now && !has_news {
            return;
        }
        subject.update_rest(now);
        if let Some(hint) = subject.take_hint(now) {
            let own = self.own;
            let others = subject.observers.iter().filter(|observer| **observer != own);
            self.commands.extend(others.map(|observer| Command::Send {
                to: *observer,
                message: Message::Hint(hint),
            }));
            self.commands
                .push_back(Command::SendToStewards(Message::Hint(hint)));
        }
        if let Some(to) = subject.take_tcp_ping(now) {
            let subject = subject.id;
            self.commands.push_back(Command::TcpPing { subject, to });
        }
        let ability = self.self_check.ability(subject, silent, now);
        while let Some(request) = subject.take_answerable(now) {
            let report = subject.report(ability, self.config, request.nonce, now);
            self.commands.push_back(Command::Send {
                to: request.steward,
                message: Message::Report(report),
            });
        }
        if subject.take_report(has_news, now) {
            let is_alone = matches!(ability, Ability::Able | Ability::MostSilent)
                && subject.losses.unproven_deadline().is_some()
                && (self.receive_proof).is_alone(subject.id, now.before(self.profile.window));
            let ability = if is_alone { Ability::Alone } else { ability };
            let report = subject.report(ability, self.config, 0, now);
            self.commands
                .push_back(Command::SendToStewards(Message::Report(report)));
        }
        subject.close_suspicion(now);
        if let Some((to, packet)) = subject.take_probe(self.incarnation, self.guard.as_ref(), now) {
            let subject = subject.id;
            self.commands.push_back(Command::Probe { subject, to, packet });
        }
        subject.set_timer(now);
    }

    /// Returns the next command. Commands must be executed in this order.
    pub fn poll_command(&mut self) -> Option<Command> {
        self.commands.pop_front()
    }

    /// Whether [`Self::handle_timeout`] has something to do now, perhaps sooner than needed.
    #[must_use]
    pub fn has_work(&self, now: Instant) -> bool {
        self.subjects.iter().any(|subject| subject.timer.due_at <= now)
    }

    /// When [`Self::handle_timeout`] is due next. [`Instant::NEVER`] if there are no subjects.
    #[must_use]
    pub fn poll_timeout(&self) -> Instant {
        self.timer_at
    }

    fn reset_timer(&mut self, now: Instant) {
        for subject in &mut self.subjects {
            subject.set_timer_earlier(now);
        }
        self.timer_at = self.next_wake();
    }

    fn next_wake(&self) -> Instant {
        let wake = self.subjects.iter().map(|subject| subject.timer.wake_at);
        wake.min().unwrap_or(Instant::NEVER)
    }

    fn subject(&mut self, id: MemberId) -> Option<&mut Subject> {
        let index = self
            .subjects
            .binary_search_by_key(&id, |subject| subject.id)
            .ok()?;
        self.subjects.get_mut(index)
    }

    /// Status of each subject.
    #[must_use]
    pub fn status(&self, now: Instant) -> Vec<SubjectStatus> {
        let silent = SilentSubjects::count(&self.subjects);
        let subjects = self.subjects.iter();
        subjects
            .map(|subject| subject.status(self.self_check.ability(subject, &silent, now), now))
            .collect()
    }

    /// Subject, round trip and loss rate of each link that is measured, or that has never had an echo.
    pub fn links(&self) -> impl Iterator<Item = (MemberId, Option<Duration>, f64)> {
        self.subjects.iter().filter_map(|subject| subject.link())
    }

    /// The newest regular probes to each subject.
    pub fn loss_counts(&self) -> impl Iterator<Item = (MemberId, LossCount)> {
        let subjects = self.subjects.iter();
        subjects.map(|subject| (subject.id, subject.recent.count(subject.observers.len())))
    }

    /// Counters since the start of the process.
    #[must_use]
    pub fn counters(&self) -> ObserverCounters {
        self.counters
    }

    /// High half of the own sequences.
    #[must_use]
    pub fn incarnation(&self) -> u32 {
        self.incarnation
    }
}

#[cfg(test)]
mod tests;
