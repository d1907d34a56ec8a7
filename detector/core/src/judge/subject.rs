//! The current boot of one subject: its suspicion, its incident, and the verdict that was last sent.

use crate::identity::{BootId, IncidentId, MemberId};
use crate::judge::dead::{ConfirmationRound, DeadState, Requester, Suspicion};
use crate::judge::deaf::DeafState;
use crate::judge::health::HostHealth;
use crate::judge::lossy::LinkState;
use crate::judge::peer::Peer;
use crate::judge::records::ObserverRecords;
use crate::judge::recovery::Recovery;
use crate::judge::silences::{Silence, SilenceMeter};
use crate::judge::status::SubjectStatus;
use crate::judge::storm_guard::{Standing, StormGuard, StormSilence};
use crate::judge::thresholds::Threshold;
use crate::judge::weigh::WeighedEvidence;
use crate::judge::{JudgeEvent, KubeletReport};
use crate::long_window::LongWindow;
use crate::message::GoodbyeReason;
use crate::profile::{
    AGENT_STALE, ALIVE_BY_API_VALID, ALIVE_REPEAT, DIED_APART, MISSING_REPORT_HALF_WINDOWS, NEW_STEWARD_WAIT,
    Profile,
};
use crate::time::{Instant, nanos};
use crate::verdict::{Cause, Causes, Hold, Verdict, VerdictInputs};

/// Number of ended boots that are remembered. Observers still name an ended boot for a while.
const ENDED_BOOTS: usize = 4;

/// A verdict as it is sent to the remediation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SentVerdict {
    /// The boot that the verdict is about.
    boot: BootId,
    verdict: Verdict,
    /// The reasons for `Degraded`. Empty with every other verdict.
    causes: Causes,
    lasting: Causes,
    /// The reason in the goodbye, if the host or its agent has said goodbye.
    goodbye_reason: Option<GoodbyeReason>,
}

/// The judge's data about one member as a subject.
#[derive(Clone, Debug)]
pub(super) struct Subject {
    id: MemberId,
    /// The current boot. 0 if none was ever heard.
    pub(super) boot: BootId,
    ended_boots: Vec<BootId>,
    /// The reports of each observer about the current boot. The steward's own roster assigns the observers.
    pub(super) records: ObserverRecords,
    /// Newest sign of life that no assigned observer reported. It comes from the subject itself, or from a former
    /// observer.
    pub(super) other_sign: Option<Instant>,
    /// Incarnation of the agent that sent the last heartbeat, of any boot.
    pub(super) agent: Option<u64>,
    /// Arrival of the first message under the subject's current key, of any boot.
    pub(super) key_heard_at: Option<Instant>,
    /// When this steward first learned of a boot of the subject. None after a sign of life that is at least as new.
    /// Observers also name hosts that died before this steward started, with their old echoes.
    awaited_since: Option<Instant>,
    /// The last messages of its agent.
    pub(super) health: HostHealth,
    link: LinkState,

    /// The suspicion, which needs half of the evidence for `Dead`.
    suspicion: Option<Suspicion>,
    /// The silence that the storm guard counts. It needs only two observers.
    pub(super) storm_silence: Option<StormSilence>,
    /// Until when its kubelet's report of a shutdown counts.
    shuts_down_until: Instant,
    /// Whether the remediation knows of this suspicion.
    is_suspicion_sent: bool,
    /// The incident that the suspicion belongs to.
    incident: Option<IncidentId>,
    /// Arrival of the last hint, or of the last report with losses.
    last_loss_at: Instant,

    /// Whether the subject is `Dead`, and what holds this verdict back.
    pub(super) dead: DeadState,
    /// Whether the subject is `Deaf`: it is heard, but no observer gets an echo.
    pub(super) deaf: DeafState,
    /// The progress of the recovery, and the silences that this boot survived.
    pub(super) recovery: Recovery,
    /// Measures its silences for operators.
    pub(super) silences: SilenceMeter,
    /// The confirmation round in progress.
    pub(super) confirmation: Option<ConfirmationRound>,

    /// Whether the host cannot be told from another one. Its silence then proves nothing.
    pub(super) shares_identity: bool,

    /// The verdict that was last sent to the remediation.
    sent_verdict: Option<SentVerdict>,
    /// The hold on this subject alone that was last reported.
    reported_hold: Option<Hold>,

    // The evidence about other members depends on these results of the last evaluation. So a new boot keeps
    // them until it is evaluated.
    /// It is suspected.
    pub(super) is_suspected: bool,
    /// At least two observers find it silent, or it may be deaf. The storm guard counts it.
    pub(super) is_silent: bool,
    /// The host or its agent has said goodbye.
    pub(super) has_said_goodbye: bool,
    /// Its end was planned, and nobody hears it.
    pub(super) has_left: bool,
}

impl Subject {
    /// Creates a subject about which nothing is known.
    #[must_use]
    pub(super) fn new(id: MemberId, observers: &[MemberId], now: Instant) -> Self {
        Self {
            id,
            boot: BootId(0),
            ended_boots: Vec::new(),
            records: ObserverRecords::new(observers),
            other_sign: None,
            agent: None,
            key_heard_at: None,
            awaited_since: None,
            health: HostHealth::new(now),
            link: LinkState::default(),
            suspicion: None,
            storm_silence: None,
            shuts_down_until: Instant(0),
            is_suspicion_sent: false,
            incident: None,
            last_loss_at: Instant::default(),
            dead: DeadState::default(),
            deaf: DeafState::default(),
            recovery: Recovery::default(),
            silences: SilenceMeter::default(),
            confirmation: None,
            shares_identity: false,
            sent_verdict: None,
            reported_hold: None,
            is_suspected: false,
            is_silent: false,
            has_said_goodbye: false,
            has_left: false,
        }
    }

    /// Sets the observers of a new roster. The reports of observers that remain are kept.
    pub(super) fn set_observers(&mut self, observers: &[MemberId]) {
        let removed_sign = self.records.set_observers(observers);
        self.other_sign = self.other_sign.max(removed_sign);
    }

    /// Notes a sign of life that comes from the subject itself.
    pub(super) fn note_sign(&mut self, at: Instant) {
        self.other_sign = self.other_sign.max(Some(at));
    }

    /// Notes a hint, or a report with losses. If incident ids differ, the smaller one is kept.
    pub(super) fn note_loss(&mut self, incident: IncidentId, now: Instant) {
        self.last_loss_at = now;
        if incident != IncidentId(0) {
            self.incident = Some(self.incident.map_or(incident, |known| known.min(incident)));
        }
    }

    /// Whether this boot has ended. Observers that still name it are only late.
    #[must_use]
    pub(super) fn is_ended(&self, boot: BootId) -> bool {
        self.ended_boots.contains(&boot)
    }

    /// Starts a new boot. Everything that is known about the old boot is dropped, and so is its incident.
    pub(super) fn start_boot(&mut self, boot: BootId, now: Instant) {
        let mut ended_boots = std::mem::take(&mut self.ended_boots);
        ended_boots.retain(|ended| *ended != boot);
        if self.boot != BootId(0) {
            ended_boots.push(self.boot);
            let too_many = ended_boots.len().saturating_sub(ENDED_BOOTS);
            ended_boots.drain(..too_many);
        }
        let mut records = std::mem::take(&mut self.records);
        records.forget_reports();
        let mut recovery = std::mem::take(&mut self.recovery);
        recovery.note_reboot(now);
        *self = Self {
            boot,
            ended_boots,
            records,
            recovery,
            agent: self.agent,
            key_heard_at: self.key_heard_at,
            awaited_since: (self.boot == BootId(0)).then_some(now),
            shares_identity: self.shares_identity,
            sent_verdict: self.sent_verdict,
            reported_hold: self.reported_hold,
            is_suspected: self.is_suspected,
            is_silent: self.is_silent,
            has_said_goodbye: self.has_said_goodbye,
            ..Self::new(self.id, &[], now)
        };
    }

    /// Starts a new boot if a quorum of observers names one. This counts only without a recent heartbeat. A
    /// heartbeat may already name the new boot while observers still name the previous one.
    pub(super) fn follow_quorum_to_new_boot(&mut self, now: Instant) {
        if self.health.has_recent_heartbeat(now) {
            return;
        }
        let named = self.records.boot_of_quorum();
        if let Some(boot) = named
            && boot != BootId(0)
            && boot != self.boot
            && !self.is_ended(boot)
        {
            self.start_boot(boot, now);
        }
    }

    /// Takes in what Kubernetes shows of a boot. It never overrules a boot that is heard.
    pub(super) fn note_kubelet(&mut self, boot: BootId, report: KubeletReport, now: Instant) {
        match (report, boot == self.boot) {
            (KubeletReport::ShuttingDown, true) => self.shuts_down_until = now + ALIVE_BY_API_VALID,
            (KubeletReport::StaysUp, true) => self.health.cancel_shutdown(),
            (KubeletReport::NewBoot, false) if !self.is_heard(now) => {
                self.start_boot(boot, now);
                // If the Node was out of date, the next heartbeat corrects that.
                (self.agent, self.awaited_since) = (None, None);
            }
            _ => {}
        }
    }

    /// Whether anybody has heard the current boot in the last seconds.
    pub(super) fn is_heard(&self, now: Instant) -> bool {
        self.last_sign().is_some_and(|at| now.since(at) < AGENT_STALE)
    }

    /// Whether it has said goodbye or has left, so that its silence is no part of an outage.
    pub(super) const fn is_absence_planned(&self) -> bool {
        self.has_said_goodbye || self.has_left
    }

    /// Whether a quorum of observers has heard the current boot.
    #[must_use]
    pub(super) fn is_known(&self) -> bool {
        let heard_by = self.records.heard_by();
        heard_by > 0 && heard_by >= self.records.quorum()
    }

    /// The profile for this subject. Its window is longer than that of `profile` if the host's kernel can
    /// delay received packets while CPUs are busy. During such a stall, the host lives but hears nothing and
    /// sends no echoes.
    ///
    /// Such a host sets `MAY_STALL` in every echo and heartbeat, together with its longest recent stall. If
    /// nobody has reported the health of a host yet, the judge assumes that it can stall. The host sets the
    /// flag before the first echo of a boot. But a new steward may not have heard it yet.
    ///
    /// During a stall, the agent sends extra heartbeats. So the longer window only matters if the agent stalls
    /// too, or if its heartbeats do not leave the host.
    #[must_use]
    pub(super) fn profile(&self, profile: &Profile) -> Profile {
        profile.of_host(self.health.word(&self.records))
    }

    /// Updates the suspicion, which needs half of the evidence for `Dead`. Returns whether this evidence is
    /// there now.
    pub(super) fn update_suspicion(
        &mut self,
        weighed: &WeighedEvidence,
        profile: &Profile,
        guard: &StormGuard,
        now: Instant,
    ) -> bool {
        let last_sign = weighed.last_sign.unwrap_or_default();
        let threshold = Threshold::suspected(weighed.observers, &weighed.profile);
        let is_supported = self.boot != BootId(0) && weighed.suspicion.meets(&threshold);
        let storm_threshold = Threshold::storm_suspicion(weighed.observers, profile);
        let is_reported = weighed.storm.meets(&storm_threshold) && weighed.reporters > 1
            || weighed.storm.meets(&Threshold::gone(weighed.reporters, profile));
        let heard_at = weighed.last_sign_of_any_boot;
        let old = self.suspicion;
        self.suspicion = Suspicion::follow(old, is_supported, last_sign, self.dead.is_dead(), profile, now);
        self.storm_silence = guard.follow_silence(self.storm_silence, is_reported, heard_at, now);
        if let (Some(old), None) = (old, self.suspicion)
            && last_sign > old.silent_since
        {
            self.recovery
                .note_survived_silence(last_sign.since(old.silent_since), now);
            self.is_suspicion_sent = false;
        }
        if self.suspicion.is_some() {
            self.recovery.interrupt(now);
        }
        self.is_suspected = self.suspicion.is_some();
        self.has_said_goodbye = self.health.goodbye_reason(&self.records, now).is_some();
        self.is_silent = self.storm_silence.is_some()
            || self.is_suspected
            || self.dead.is_unheard(last_sign)
            || self.deaf.is_possibly_deaf(weighed);
        is_supported
    }

    /// Returns the event of a new suspicion, once. A goodbye can excuse the silence. `steward` is the id of
    /// this steward. It is a part of the incident's id if no observer has sent one.
    pub(super) fn suspicion_event(
        &mut self,
        weighed: &WeighedEvidence,
        steward: MemberId,
        now: Instant,
    ) -> Option<JudgeEvent> {
        if self.is_suspicion_sent || self.health.excuses_silence(&self.records, now) {
            return None;
        }
        self.is_suspicion_sent = true;
        let boot = self.boot;
        let silent_since = weighed.last_sign.unwrap_or_default();
        let new_id = || IncidentId::mint(steward, boot, silent_since.0);
        Some(JudgeEvent::Suspected {
            subject: self.id,
            boot,
            incident: *self.incident.get_or_insert_with(new_id),
            at: now,
        })
    }

    /// The newest sign of life of any source.
    pub(super) fn last_sign(&self) -> Option<Instant> {
        self.records.last_sign().max(self.other_sign)
    }

    /// Whether it is silent without a goodbye.
    pub(super) const fn is_unheard(&self) -> bool {
        self.is_silent && !self.is_absence_planned()
    }

    /// Whether its agent would answer a roll call.
    pub(super) fn answers_roll_call(&self, now: Instant) -> bool {
        let last_sign = self.last_sign().unwrap_or_default();
        self.health.answers_roll_call(&self.records, last_sign) && !self.dead.life.accepts(last_sign, now)
    }

    /// Whether neither the observers nor the API server hear the host.
    fn is_gone(&self, weighed: &WeighedEvidence) -> bool {
        let is_unheard = |since: Instant| weighed.last_sign_of_any_boot < since;
        self.is_silent && self.dead.life.gone_since.is_some_and(is_unheard)
    }

    /// What speaks for a verdict about this subject while many members are silent.
    pub(super) fn standing(&self, weighed: &WeighedEvidence, now: Instant) -> Standing {
        if self.is_gone(weighed) {
            Standing::Gone
        } else if self.dead.is_dead_by_quorum() && now.since(weighed.last_sign_of_any_boot) > DIED_APART {
            Standing::Earlier
        } else if self.dead.is_dead_by_quorum() || self.deaf.is_deaf() {
            Standing::Decided
        } else {
            Standing::Undecided
        }
    }

    /// Starts or ends `Dead` and `Deaf`. `hold` is the hold on its verdicts.
    pub(super) fn update_verdicts(
        &mut self,
        weighed: &WeighedEvidence,
        profile: &Profile,
        hold: Option<Hold>,
        now: Instant,
    ) {
        let is_excused = self.health.excuses_silence(&self.records, now);
        self.awaited_since
            .take_if(|since| weighed.last_sign >= Some(*since));
        self.dead
            .note_echo(self.records.last_echo(), profile.window.min(ALIVE_REPEAT / 4));
        let is_gone = self.is_gone(weighed);
        if let Some(silence) = self.dead.update(weighed, is_excused, is_gone, hold, now) {
            self.recovery.note_survived_silence(silence, now);
        }
        if self.dead.is_dead() || weighed.has_enough_losses() {
            // Messages that are missed while the whole host is silent say nothing about its control path.
            self.health.restart_timers(now);
        }
        if self.dead.is_dead() {
            self.recovery.note_death(now);
        }
        self.deaf.update(weighed, &self.dead.life, hold, now);
    }

    /// Returns a silence that has ended, unless no choice of `profile` would have made it a `Dead`. `losses` are the first
    /// and the last probe that all observers have lost.
    pub(super) fn measure_silence(
        &mut self,
        losses: Option<(Instant, Instant)>,
        weighed: &WeighedEvidence,
        profile: &Profile,
        hold: Option<Hold>,
        guard: &StormGuard,
        now: Instant,
    ) -> Option<Silence> {
        // Without a quorum, only the verdict shows that nobody hears the subject.
        let losses = losses.or(weighed.storm.between.filter(|_| self.dead.is_dead()));
        let is_held = hold.is_some() || self.health.excuses_silence(&self.records, now);
        let last_sign = weighed.last_sign.unwrap_or_default();
        let ended = (self.silences).update(self.id, losses, last_sign, &self.dead, is_held, guard);
        let silence = self.silences.prove(ended, self.records.last_echo())?;
        // A host that can stall keeps its longer window in every profile.
        let own_window = weighed.profile.window;
        (own_window == profile.window || silence.length >= own_window).then_some(silence)
    }

    /// Starts a confirmation round without answers. Returns the round that it replaces.
    pub(super) fn start_confirmation(
        &mut self,
        requester: Requester,
        nonce: u64,
        now: Instant,
    ) -> Option<ConfirmationRound> {
        self.records.forget_answers();
        self.confirmation
            .replace(ConfirmationRound::new(requester, nonce, now))
    }

    /// Asks all observers if `Dead` only lacks the report of an observer that this steward hears. That
    /// observer may hear the subject. `rounds` is the number of rounds that the judge has started so far.
    pub(super) fn request_missing_reports(
        &mut self,
        weighed: &WeighedEvidence,
        hold: Option<Hold>,
        rounds: &mut u64,
        now: Instant,
    ) {
        let window = weighed.profile.window;
        let last_sign = weighed.last_sign_of_any_boot;
        let can_be_dead = !self.dead.is_dead() && hold.is_none();
        let lacks_report = can_be_dead
            && weighed.has_enough_losses()
            && !weighed.is_complete
            && weighed.last_sign.is_some()
            && now.since(last_sign) >= window * MISSING_REPORT_HALF_WINDOWS / 2;
        match self.confirmation {
            Some(round) if round.requester == Requester::Remediation => {}
            Some(round) if lacks_report && round.asked_at >= last_sign + window => {}
            // A missing report can keep the evidence below the threshold. The question then remains open.
            Some(_) if self.suspicion.is_none() || !can_be_dead => self.confirmation = None,
            _ if lacks_report => {
                *rounds += 1;
                self.start_confirmation(Requester::Judge, *rounds, now);
            }
            _ => {}
        }
    }

    /// Ends the confirmation of the remediation if the answers suffice, or if its time is over. Returns the
    /// result.
    pub(super) fn finish_confirmation(
        &mut self,
        answers: &WeighedEvidence,
        profile: &Profile,
        hold: Option<Hold>,
        now: Instant,
    ) -> Option<JudgeEvent> {
        let round = self.confirmation?;
        let is_proven = answers.has_enough_losses() && answers.is_complete;
        let is_heard = answers.last_sign.is_some_and(|sign| sign >= round.asked_at);
        if !is_proven && !is_heard && !round.is_over(profile, now) {
            return None;
        }
        self.confirmation = None;
        Some(JudgeEvent::ConfirmationResult {
            subject: self.id,
            boot: self.boot,
            nonce: round.nonce,
            // Only a `Dead` that still stands can be confirmed.
            dead: is_proven && hold.is_none() && self.dead.is_dead(),
            evidence: answers.to_evidence(now),
            at: now,
        })
    }

    /// Returns an event if the hold on this subject alone has changed.
    pub(super) fn hold_event(&mut self, now: Instant) -> Option<JudgeEvent> {
        let shared = self.identity_hold().filter(|_| self.dead.is_held_from_outside());
        let hold = self.dead.hold().or(shared);
        let has_changed = hold != self.reported_hold;
        self.reported_hold = hold;
        has_changed.then_some(JudgeEvent::Held {
            subject: Some(self.id),
            hold,
            at: now,
        })
    }

    /// Returns an event if its link loses packets. A host that has stalled for a window may drop them because it is busy.
    pub(super) fn lossy_event(&mut self, profile: &Profile, now: Instant) -> Option<JudgeEvent> {
        let observed = self.records.iter().filter_map(|record| record.loss.as_ref());
        let count = self
            .link
            .update(observed, self.records.quorum().max(2), profile, now)?;
        let is_busy = self.health.longest_stall(&self.records) >= profile.window;
        (!is_busy && !self.shares_identity).then_some(JudgeEvent::Lossy {
            subject: self.id,
            count,
        })
    }

    /// Why no new `Dead` or `Deaf` of this subject is possible, whatever the evidence is.
    pub(super) fn identity_hold(&self) -> Option<Hold> {
        self.shares_identity.then_some(Hold::SharedIdentity)
    }

    /// Returns an event if the verdict has changed.
    pub(super) fn verdict_event(&mut self, weighed: &WeighedEvidence, now: Instant) -> Option<JudgeEvent> {
        let current = self.current_verdict(now);
        // A host that shares its address may never be heard. An operator must learn of it all the same.
        let is_unheard = self.boot == BootId(0) && !self.shares_identity && self.sent_verdict.is_none();
        let is_premature =
            current.verdict == Verdict::Unknown && self.sent_verdict.is_none() && self.is_awaited(now);
        if is_unheard || is_premature || self.sent_verdict == Some(current) {
            return None;
        }
        self.sent_verdict = Some(current);
        let mut farewell = current.goodbye_reason;
        if current.verdict == Verdict::Dead {
            farewell = self
                .health
                .last_words(farewell, weighed.last_sign.unwrap_or_default());
        }
        let is_contradicted = current.verdict == Verdict::Partial && weighed.is_one_sided;
        Some(JudgeEvent::Changed {
            subject: self.id,
            boot: self.boot,
            incident: self.incident,
            verdict: current.verdict,
            causes: current.causes,
            lasting: current.lasting,
            evidence: self
                .dead
                .evidence()
                .cloned()
                .unwrap_or_else(|| weighed.to_evidence(now)),
            heard_by: self.records.last_hearer().filter(|_| is_contradicted),
            reports: self.records.summary(now),
            farewell,
            longest_silence: self
                .recovery
                .longest_possible_silence(&self.health, &self.records, now),
            at: now,
        })
    }

    /// The last verdict was not delivered. The next evaluation sends it again.
    pub(super) const fn resend_verdict(&mut self) {
        self.sent_verdict = None;
    }

    /// Whether this steward has only just learned of the subject, and knows of no sign of life since then. A new steward
    /// needs seconds to hear all observers and to measure their clocks. Until then, each `Dead` is on hold.
    fn is_awaited(&self, now: Instant) -> bool {
        self.awaited_since
            .is_some_and(|since| now.since(since) < NEW_STEWARD_WAIT)
    }

    fn current_verdict(&self, now: Instant) -> SentVerdict {
        let goodbye_reason = self.health.goodbye_reason(&self.records, now);
        let is_leaving = matches!(
            goodbye_reason,
            Some(GoodbyeReason::PowerOff | GoodbyeReason::Reboot)
        );
        let inputs = VerdictInputs {
            known: self.is_known() && self.awaited_since.is_none(),
            degraded: self.health.is_degraded(&self.records, now),
            away: goodbye_reason.is_some() && !is_leaving,
            // All observers of a member may have left with it.
            partial: (self.dead.is_partial(now) || self.has_left) && !self.is_awaited(now),
            deaf: self.deaf.is_deaf(),
            leaving: is_leaving || now < self.shuts_down_until,
            dead: self.dead.is_dead(),
            excused: self.health.excuses_silence(&self.records, now),
        };
        let verdict = match inputs.verdict() {
            verdict if self.shares_identity && !verdict.needs_remediation() => Verdict::Degraded,
            verdict => verdict,
        };
        let causes = match verdict {
            Verdict::Degraded if self.shares_identity => Causes::NONE.with(Cause::SharedIdentity),
            Verdict::Degraded => self.health.causes(&self.records, now),
            _ => Causes::NONE,
        };
        SentVerdict {
            boot: self.boot,
            verdict,
            causes,
            lasting: self.health.lasting(causes, &self.records),
            goodbye_reason,
        }
    }

    /// Whether the reports about the subject can soon decide. Observers are then asked, and their clocks are
    /// measured more often.
    #[must_use]
    pub(super) fn is_undecided(&self, profile: &Profile, now: Instant) -> bool {
        self.confirmation.is_some() || self.has_recent_loss(profile, now) && !self.dead.is_dead()
    }

    /// Whether the subject can change as time passes, or with the next report. It is then evaluated at each
    /// tick.
    #[must_use]
    pub(super) fn needs_tick(&self, profile: &Profile, now: Instant) -> bool {
        self.suspicion.is_some()
            || self.confirmation.is_some()
            || self.reported_hold.is_some()
            || self.dead.can_change(now)
            || self.silences.is_waiting()
            || self.has_recent_loss(profile, now)
    }

    fn has_recent_loss(&self, profile: &Profile, now: Instant) -> bool {
        now.since(self.last_loss_at) < profile.report_tail()
    }

    /// Ends the incident, as no observer reports silence any more.
    pub(super) const fn end_incident(&mut self) {
        self.incident = None;
        self.is_suspicion_sent = false;
        self.dead.end_incident();
    }

    pub(super) fn status(&self, peer: &Peer, profile: &Profile, now: Instant) -> SubjectStatus {
        let current = self.current_verdict(now);
        SubjectStatus {
            subject: self.id,
            boot: self.boot,
            verdict: current.verdict,
            causes: current.causes,
            window_ms: nanos(self.profile(profile).window) / 1_000_000,
            long_window: LongWindow::of(profile, self.health.word(&self.records)),
            suspected: self.suspicion.is_some(),
            silent: self.is_silent && !self.is_absence_planned(),
            hold: self.reported_hold,
            incident: self.incident,
            heard_by: self.records.heard_by(),
            observers: self.records.len(),
            message_ms: peer.heard_at.map(|at| nanos(now.since(at)) / 1_000_000),
            other_profile: peer.has_other_profile,
            blocked: self.dead.life.blocked(now),
            refuses_partly: self.health.refuses_partly(&self.records),
            lacks_realtime: self.health.lacks_realtime(&self.records),
        }
    }
}
