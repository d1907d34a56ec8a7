//! The node that a remediation is about: its incident, the verdict, and the times that follow from them. All rules about this
//! failure read this state, and change it only by the transitions here.

pub(crate) mod off;
pub(crate) mod silence;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::context::Context;
use crate::know::verdicts::Verdicts;
use crate::model::schedule::{self, OPERATOR_WAIT};
use crate::model::task::Incident;
use crate::rules::shared::failure::off::OffTaint;
use crate::rules::shared::failure::silence::{SYN_REPEAT, Silence, Stage};
use crate::rules::shared::planned;
use detector_core::identity::MemberId;
use detector_core::judge::JudgeEvent;
use detector_core::message::{GoodbyeReason, MAX_DRILL};
use detector_core::profile::Profile;
use detector_core::time::Instant;
use detector_core::verdict::Verdict;
use detector_k8s::objects::ledger::Progress;
use detector_k8s::objects::{FailOver, Node, OwnTaint, Pod, PodRef, Taint};

/// Stewards may start a drill for 30 s after its request. It must have ended by this time.
pub(crate) const DRILL_OVER: Duration = MAX_DRILL.saturating_add(Duration::from_secs(35));

/// Whether a silence of this member at this time may be a drill.
pub(crate) fn is_drill(member: MemberId, at: Instant, context: &Context) -> bool {
    let drill_ms = context.nodes.get(member).and_then(|node| node.drill_ms);
    drill_ms.is_some_and(|ms| Duration::from_millis(context.wall_ms(at).abs_diff(ms)) < DRILL_OVER)
}

/// How far the failure of a boot has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// No verdict counts yet: the node is suspected, or was found in the ledger or by its taint.
    Suspected,
    /// No verdict of this steward has needed remediation.
    Heard,
    /// The verdict needs remediation. The clock decides the stage, and the observers confirm that this is more than a gap.
    /// Either can come first.
    Failing { stage: Stage, is_confirmed: bool },
    /// The node is heard after a verdict that needed remediation.
    Recovering,
}

/// What one rule leaves for another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Notice {
    /// The forced move has seen a pod that has failed and is not deleted.
    HalfEndedPod,
    /// The node has returned on the word of Kubernetes alone, and its agent is still missing.
    ReturnedUnheard,
}

/// What this steward has learned about one death. The next death starts without it.
#[derive(Clone, Debug, Default)]
struct Death {
    at: Instant,
    tainted_at: Option<Instant>,
    /// Whether it has seen the Node without our taint since the verdict.
    was_untainted: bool,
    unconfirmed_since: Option<Instant>,
    /// UIDs of the pods that it has forced on a proof.
    forced_pods: BTreeSet<String>,
    /// The claims of the pods that it has set out to force, and that will get replacements.
    claims: BTreeMap<PodRef, Vec<String>>,
}

impl Death {
    fn new(at: Instant) -> Self {
        Self {
            at,
            ..Self::default()
        }
    }
}

/// A node that is suspected, in remediation or in recovery.
#[derive(Clone, Debug)]
pub(crate) struct FailedNode {
    incident: Incident,
    verdicts: Verdicts,
    phase: Phase,
    death: Death,
    silence: Silence,
    verdict_ms: u64,
    /// Goodbye of this boot, and when this steward learned of it.
    goodbye: Option<(GoodbyeReason, Instant)>,
    /// Longest silence from which this boot came back.
    longest_silence: Duration,
    heard_again_at: Instant,
    healthy_since: Option<Instant>,
    off_taint: OffTaint,
    /// Whether the Node itself had our taint when it last had none that says Off.
    is_off_ordered: bool,
    notices: BTreeSet<Notice>,
    /// See [`Context::is_outnumbered_by`].
    may_be_majority: bool,
}

/// The transitions.
impl FailedNode {
    /// Creates the state for a suspicion, or for a node that was found in the ledger or by its taint.
    pub(crate) fn new(incident: Incident, at: Instant, context: &Context) -> Self {
        Self {
            incident,
            verdicts: context.verdicts.clone(),
            phase: Phase::Suspected,
            death: Death::new(at),
            silence: Silence::default(),
            verdict_ms: 0,
            goodbye: None,
            longest_silence: Duration::ZERO,
            heard_again_at: at,
            healthy_since: None,
            off_taint: OffTaint::default(),
            is_off_ordered: false,
            notices: BTreeSet::new(),
            may_be_majority: false,
        }
    }

    /// Takes what still holds of the failure of an earlier boot.
    pub(crate) fn continue_from(&mut self, old: &Self) {
        if old.is_judged() {
            self.follow_healthy_verdict();
        }
        (self.heard_again_at, self.off_taint) = (old.heard_again_at, old.off_taint.for_next_boot());
    }

    /// Handles the first verdict of a silence. [`Self::handle_verdict`] follows.
    pub(crate) const fn begin_silence(&mut self, silence: Silence) {
        self.silence = silence;
    }

    /// Handles a new verdict, which has replaced `before`.
    pub(crate) fn handle_verdict(&mut self, event: &JudgeEvent, before: Option<Verdict>, context: &Context) {
        let &JudgeEvent::Changed {
            incident,
            verdict,
            farewell,
            longest_silence,
            at,
            ..
        } = event
        else {
            return;
        };
        let has_failed = before.is_some_and(Verdict::needs_remediation);
        if !verdict.needs_remediation() {
            self.hear(if has_failed || before.is_none() {
                at
            } else {
                self.heard_again_at
            });
            self.goodbye = None;
            return;
        }
        let was_dead = before == Some(Verdict::Dead);
        if !has_failed || (verdict == Verdict::Dead && !was_dead) {
            (self.death.at, self.death.unconfirmed_since) = (at, None);
            self.verdict_ms = context.wall_ms(at);
        }
        self.phase = match self.phase {
            // A host that was leaving or deaf has no gap.
            Phase::Failing { stage, is_confirmed } if has_failed => Phase::Failing {
                stage,
                is_confirmed: is_confirmed || !was_dead,
            },
            _ => Phase::Failing {
                stage: Stage::Verdict,
                is_confirmed: false,
            },
        };
        self.incident.id = incident.unwrap_or(self.incident.id);
        self.longest_silence = longest_silence;
        // An agent says `Restart` until it knows better, so a shutdown replaces any other goodbye.
        if let Some(reason) = farewell
            && let is_shutdown = matches!(reason, GoodbyeReason::PowerOff | GoodbyeReason::Reboot)
            && self
                .goodbye
                .is_none_or(|(known, _)| is_shutdown && known != reason)
        {
            self.goodbye = Some((reason, at));
        }
    }

    /// Handles a sign of life at this time.
    pub(crate) const fn hear(&mut self, at: Instant) {
        self.heard_again_at = at;
        self.phase = if self.was_in_remediation() {
            Phase::Recovering
        } else {
            Phase::Heard
        };
    }

    /// Takes up the current verdict if it needs no remediation. The recovery needs one, and perhaps no new one follows.
    pub(crate) fn follow_healthy_verdict(&mut self) {
        let verdict = self.verdicts.get(self.incident.subject);
        if verdict.is_some_and(|(_, verdict)| !verdict.needs_remediation()) {
            self.hear(self.heard_again_at);
        }
    }

    /// Handles that the ledger tells of a reboot whose goodbye this steward may have missed.
    pub(crate) fn handle_entered_reboot(&mut self, now: Instant) {
        if self.verdict().is_none_or(Verdict::needs_remediation) {
            self.goodbye.get_or_insert((GoodbyeReason::Reboot, now));
        }
    }

    /// Brings the stage of its silence up to date.
    pub(crate) fn follow_silence(&mut self, context: &Context) {
        self.may_be_majority = self.is_dead() && context.is_outnumbered_by(self.subject());
        if self.needs_remediation()
            && let Phase::Failing { stage, .. } = &mut self.phase
            && *stage < Stage::GivenUp
        {
            // The goodbye `Reboot` alone is not enough, as the judge also takes any silence after an agent's restart for one.
            let is_final = planned::of(self.incident.subject, context).is_shutdown()
                || matches!(self.goodbye, Some((GoodbyeReason::PowerOff, _)))
                || self.off_taint.proves_since().is_some();
            *stage = self
                .silence
                .due_stage(self.incident.subject, is_final, context)
                .max(*stage);
        }
    }

    /// Handles that the silence has turned out to be more than a gap.
    pub(crate) const fn confirm(&mut self) {
        if let Phase::Failing { is_confirmed, .. } = &mut self.phase {
            *is_confirmed = true;
        }
    }

    /// Handles the result of a confirmation.
    pub(crate) fn handle_confirmation(&mut self, is_dead: bool, now: Instant) {
        let since = &mut self.death.unconfirmed_since;
        *since = (!is_dead).then(|| since.unwrap_or(now));
    }

    /// Handles that the API server has accepted this steward's taint at this time.
    pub(crate) const fn handle_written_taint(&mut self, at: Instant) {
        self.death.tainted_at = Some(at);
    }

    /// Notes when this steward first sees the taint of this death, whichever steward wrote it. The API server
    /// has answered since then at the latest.
    pub(crate) fn note_taint(&mut self, context: &Context) {
        if self.death.tainted_at.is_some() || !self.needs_remediation() {
            return;
        }
        let node = context.nodes.get(self.incident.subject);
        self.death.was_untainted |= node.is_some_and(|node| node.own_taint(OwnTaint::Dead).is_none());
        self.death.tainted_at = self.shows_taint(context).then_some(context.now);
    }

    /// Follows the taints that say that the host is off. A sign of life must never go unnoticed here.
    pub(crate) fn note_off_taint(&mut self, context: &Context) {
        if context.config.settings.force.is_some() {
            self.off_taint = self.off_taint.next(self, context);
            if self.off_taint == OffTaint::Absent {
                self.is_off_ordered = self.shows_taint(context);
            }
        }
    }

    /// Handles that the host has lived after this time.
    pub(crate) fn handle_life_after(&mut self, at: Instant) {
        self.off_taint.handle_life_after(at);
    }

    /// Notes the claims of a pod that this steward is about to force.
    pub(crate) fn note_claims(&mut self, pod: &Pod, context: &Context) {
        if context.expects_replacements(self.incident.subject) {
            self.death.claims.insert(pod.id.clone(), pod.claims.clone());
        }
    }

    /// Handles that this steward has forced a pod (UID) on a proof. Returns whether that is new.
    pub(crate) fn handle_forced(&mut self, uid: &str) -> bool {
        self.death.forced_pods.insert(uid.to_owned())
    }

    /// Handles the word of Kubernetes: the node is healthy since then, or it is not.
    pub(crate) const fn handle_health(&mut self, since: Option<Instant>) {
        self.healthy_since = since;
    }

    /// Leaves a notice for another rule.
    pub(crate) fn post(&mut self, notice: Notice) {
        self.notices.insert(notice);
    }

    /// Removes a notice, and returns whether it was there.
    pub(crate) fn take(&mut self, notice: Notice) -> bool {
        self.notices.remove(&notice)
    }

    /// Counts the failure from `at`. If that is another time than before, it is another death.
    pub(crate) fn restart(&mut self, at: Instant) {
        self.heard_again_at = at;
        if at != self.death.at {
            self.death = Death::new(at);
            if let Phase::Failing { is_confirmed, .. } = &mut self.phase {
                *is_confirmed = false;
            }
        }
    }

    /// Drops a proof Off that rests on a taint which this steward has only recorded.
    pub(crate) fn forget_unordered_off(&mut self) {
        if !self.is_off_ordered && self.off_taint != OffTaint::Old {
            self.off_taint = OffTaint::Unseen;
        }
    }
}

/// What rules ask.
impl FailedNode {
    /// The incident that began with the suspicion, and the boot that it is about.
    pub(crate) const fn incident(&self) -> &Incident {
        &self.incident
    }

    /// The member that has failed.
    pub(crate) const fn subject(&self) -> MemberId {
        self.incident.subject
    }

    /// Time of the verdict that needs remediation. Before it: when the node was suspected or found.
    pub(crate) const fn failed_at(&self) -> Instant {
        self.death.at
    }

    /// Wall clock of that verdict, in ms since the epoch.
    pub(crate) const fn verdict_ms(&self) -> u64 {
        self.verdict_ms
    }

    /// Time of the first verdict of its last silence.
    pub(crate) const fn judged_at(&self) -> Instant {
        self.silence.judged_at
    }

    /// When this steward first saw our taint for this death on the Node.
    pub(crate) const fn tainted_at(&self) -> Option<Instant> {
        self.death.tainted_at
    }

    /// Since when no confirmation has found the node dead. None: the last one did, or there was none.
    pub(crate) const fn unconfirmed_since(&self) -> Option<Instant> {
        self.death.unconfirmed_since
    }

    /// Whether this steward has forced this pod (UID) on a proof.
    pub(crate) fn has_forced(&self, uid: &str) -> bool {
        self.death.forced_pods.contains(uid)
    }

    /// Namespace and name of each claim whose pod this steward has forced.
    pub(crate) fn freed_claims(&self) -> impl Iterator<Item = (&String, &String)> {
        let forced = self
            .death
            .claims
            .iter()
            .filter(|(pod, _)| self.has_forced(&pod.uid));
        forced.flat_map(|(pod, claims)| claims.iter().map(move |claim| (&pod.namespace, claim)))
    }

    /// When the node was last heard again.
    pub(crate) const fn heard_again_at(&self) -> Instant {
        self.heard_again_at
    }

    /// Since when it counts as healthy on the word of Kubernetes alone.
    pub(crate) const fn healthy_since(&self) -> Option<Instant> {
        self.healthy_since
    }

    /// What this steward has seen of taints that say that the host is off.
    pub(crate) const fn off_taint(&self) -> OffTaint {
        self.off_taint
    }

    /// The steps that its silence allows.
    pub(crate) const fn stage(&self) -> Stage {
        match self.phase {
            Phase::Failing { stage, .. } => stage,
            Phase::Suspected | Phase::Heard | Phase::Recovering => Stage::Verdict,
        }
    }

    /// The verdict about the node, if it counts.
    pub(crate) fn verdict(&self) -> Option<Verdict> {
        let (_, verdict) = self.verdicts.get(self.incident.subject)?;
        self.is_judged().then_some(verdict)
    }

    /// Whether the verdict counts for this remediation.
    pub(crate) fn is_judged(&self) -> bool {
        self.phase != Phase::Suspected
    }

    /// Whether this boot needs remediation, or has needed it.
    pub(crate) const fn was_in_remediation(&self) -> bool {
        !matches!(self.phase, Phase::Suspected | Phase::Heard)
    }

    /// Whether the verdict needs remediation.
    pub(crate) fn needs_remediation(&self) -> bool {
        self.verdict().is_some_and(Verdict::needs_remediation)
    }

    /// Whether the verdict is `Dead`.
    pub(crate) fn is_dead(&self) -> bool {
        self.verdict() == Some(Verdict::Dead)
    }

    /// Whether the verdict is `Leaving`: the host shuts down, and may still serve.
    pub(crate) fn is_leaving(&self) -> bool {
        self.verdict() == Some(Verdict::Leaving)
    }

    /// Whether the failure is more than a gap: a confirmation has found the node dead, or it is leaving or deaf.
    pub(crate) fn is_confirmed(&self) -> bool {
        matches!(
            self.phase,
            Phase::Failing {
                is_confirmed: true,
                ..
            }
        ) || self.is_rebooting()
            || matches!(self.verdict(), Some(Verdict::Leaving | Verdict::Deaf))
    }

    /// Whether `move-after` is over, or does not apply.
    pub(crate) fn is_given_up(&self) -> bool {
        self.stage() == Stage::GivenUp
    }

    /// When its pods are given up. That is never before the present verdict.
    pub(crate) fn given_up_at(&self) -> Instant {
        self.silence.given_up_at().max(self.death.at)
    }

    /// Whether its pods may still serve the clients that have no others.
    pub(crate) fn may_serve(&self) -> bool {
        !self.is_confirmed() || !self.is_given_up() || self.is_leaving() || self.may_be_majority
    }

    /// When such a pod fails over. [`Instant::NEVER`]: it does not, or not without a proof.
    pub(crate) fn fail_over_at(&self, fail_over: FailOver, context: &Context) -> Instant {
        let is_proven = self.off_taint.proves_since().is_some()
            || context.nodes.get(self.subject()).is_some_and(Node::is_fenced);
        match fail_over {
            FailOver::OnProof | FailOver::After(_) if is_proven => self.given_up_at(),
            FailOver::After(silence) => self.silence.lasts(silence).max(self.given_up_at()),
            FailOver::OnProof | FailOver::Usual => Instant::NEVER,
        }
    }

    /// Until when the mark of this pod waits, because an operator would act on it.
    pub(crate) fn mark_held_until(&self, pod: &Pod, context: &Context) -> Instant {
        let is_lost = context.nodes.get(self.subject()).is_some_and(|node| node.is_lost);
        match pod.fail_over() {
            FailOver::Usual if pod.has_operator() => self.operator_marks_due(),
            FailOver::Usual => Instant(0),
            // Kubernetes has marked the pod, so ours adds nothing for an operator.
            fail_over if is_lost => self
                .fail_over_at(fail_over, context)
                .min(self.operator_marks_due()),
            fail_over => self.fail_over_at(fail_over, context),
        }
    }

    /// When the pods of operators are marked that have no data.
    pub(crate) fn operator_marks_due(&self) -> Instant {
        self.given_up_at().max(self.death.at + OPERATOR_WAIT)
    }

    /// Whether the silence may be a drill, as it began soon after the request for one.
    pub(crate) fn is_drill(&self, context: &Context) -> bool {
        is_drill(self.subject(), self.death.at, context)
    }

    /// Whether any connection may end before its usual time. The host of a drill lives, and so may those of a large outage.
    pub(crate) fn allows_early_ends(&self, context: &Context) -> bool {
        self.is_dead()
            && self.is_given_up()
            && context.outage.is_small()
            && !self.may_be_majority
            && !self.is_drill(context)
    }

    /// Whether the clients that have another server lose their connections: after `move-after`, a second, and two windows.
    pub(crate) fn is_early_end_due(&self, context: &Context) -> bool {
        // The verdict has taken the first window.
        let window = context.config.profile.window;
        self.allows_early_ends(context)
            && context.reached(self.death.at + SYN_REPEAT.saturating_sub(window).max(window))
    }

    /// Whether the host announced a reboot.
    pub(crate) fn is_rebooting(&self) -> bool {
        schedule::reboot_grace_end(self.goodbye).is_some()
    }

    /// Whether the time for an announced reboot is still running.
    pub(crate) fn is_in_reboot_grace(&self, context: &Context) -> bool {
        schedule::reboot_grace_end(self.goodbye).is_some_and(|end| !context.reached(end))
    }

    /// Until when this node and those that have died with it wait for each other at most. A slow API server adds the
    /// time of two entries in the ledger and of the reads.
    pub(crate) fn group_wait_end(&self, wait: Duration, context: &Context) -> Instant {
        self.death.at + wait + context.slowness(5)
    }

    /// When the first confirmation starts.
    pub(crate) fn confirmation_due(&self, profile: &Profile) -> Instant {
        let Death { at, tainted_at, .. } = self.death;
        schedule::confirmation_due(profile, at, tainted_at, self.longest_silence, self.goodbye)
    }

    /// When it starts for a step that an announced reboot does not delay.
    pub(crate) fn confirmation_due_despite_reboot(&self, profile: &Profile) -> Instant {
        let Death { at, tainted_at, .. } = self.death;
        schedule::confirmation_due(profile, at, tainted_at, self.longest_silence, None)
    }

    /// Whether the Node has got our taint for this death since the verdict. No earlier removal can take that one away.
    pub(crate) fn has_new_taint(&self, context: &Context) -> bool {
        self.death.was_untainted
            && self.death.tainted_at.is_some()
            && context.nodes.has_taint(self.incident.subject, OwnTaint::Dead)
    }

    /// Whether the Node itself has the taint of this death.
    fn shows_taint(&self, context: &Context) -> bool {
        let subject = self.incident.subject;
        let entry = context.ledger.get(subject);
        let entry =
            entry.filter(|entry| entry.boot == self.incident.boot && entry.progress != Progress::Revoked);
        let incidents = [Some(self.incident.id), entry.map(|entry| entry.incident)];
        let is_of_this_death = |taint: &Taint| {
            let incident = taint.incident();
            OwnTaint::Dead.is(taint) && incident.is_some() && incidents.contains(&incident)
        };
        let node = context.nodes.get(subject);
        node.is_some_and(|node| node.taints.iter().any(is_of_this_death))
    }
}
