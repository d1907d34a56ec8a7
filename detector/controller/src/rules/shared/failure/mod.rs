//! The node that a remediation is about: its incident, the verdict, and the times that follow from them. All
//! rules about this failure share this state.

pub(crate) mod off;
pub(crate) mod silence;

use std::collections::BTreeSet;
use std::time::Duration;

use crate::context::Context;
use crate::know::verdicts::Verdicts;
use crate::model::schedule::{self, OPERATOR_WAIT};
use crate::model::task::Incident;
use crate::rules::shared::failure::off::OffTaint;
use crate::rules::shared::failure::silence::{SYN_REPEAT, Silence, Stage};
use crate::rules::shared::planned;
use detector_core::message::{GoodbyeReason, MAX_DRILL};
use detector_core::profile::Profile;
use detector_core::time::Instant;
use detector_core::verdict::Verdict;
use detector_k8s::objects::ledger::Progress;
use detector_k8s::objects::{OwnTaint, Taint};

/// Stewards may start a drill for 30 s after its request. It must have ended by this time.
pub(crate) const DRILL_OVER: Duration = MAX_DRILL.saturating_add(Duration::from_secs(35));

/// How far the failure of a boot has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// No verdict counts yet: the node is suspected, or was found in the ledger or by its taint.
    Suspected,
    /// No verdict of this steward has needed remediation.
    Heard,
    /// The verdict needs remediation, but the silence may be a short gap.
    Unconfirmed,
    /// The silence has turned out to be more than a gap.
    Confirmed,
    /// The node is heard after a verdict that needed remediation.
    Recovering,
}

/// A node that is suspected, in remediation or in recovery.
#[derive(Clone, Debug)]
pub(crate) struct FailedNode {
    /// The incident that began with the suspicion, and the boot that it is about.
    pub(crate) incident: Incident,
    verdicts: Verdicts,
    pub(crate) phase: Phase,
    pub(crate) silence: Silence,
    /// Time of the verdict that needs remediation. Before it: when the node was suspected or found.
    pub(crate) failed_at: Instant,
    /// Wall clock of the verdict, in ms since the epoch.
    pub(crate) failed_ms: u64,
    /// When this steward first saw our taint for this death on the Node.
    pub(crate) tainted_at: Option<Instant>,
    /// Whether it has seen the Node without our taint since the verdict.
    was_untainted: bool,
    /// Since when no confirmation has found the node dead. None: the last one did, or there was none.
    pub(crate) unconfirmed_since: Option<Instant>,
    /// Goodbye of this boot, and when this steward learned of it.
    pub(crate) goodbye: Option<(GoodbyeReason, Instant)>,
    /// Longest silence from which this boot came back.
    pub(crate) longest_silence: Duration,
    /// When the node was last heard again.
    pub(crate) heard_again_at: Instant,
    /// Since when it counts as healthy on the word of Kubernetes alone.
    pub(crate) healthy_since: Option<Instant>,
    /// Whether this steward has let it return on that word, and no rule waits for its agent yet.
    pub(crate) has_returned_unheard: bool,
    /// How far this steward itself has come.
    pub(crate) progress: Progress,
    pub(crate) off_taint: OffTaint,
    /// Whether the forced move has seen a pod that has failed and is not deleted, and nobody has taken that up yet.
    pub(crate) has_half_ended_pod: bool,
    /// UIDs of the pods that this steward has forced on a proof.
    pub(crate) forced_pods: BTreeSet<String>,
    /// Whether the work was stopped since the rules last ran. They then start again.
    pub(crate) has_restarted: bool,
}

impl FailedNode {
    /// Creates the state for a suspicion, or for a node that was found in the ledger or by its taint.
    pub(crate) fn new(incident: Incident, at: Instant, context: &Context) -> Self {
        Self {
            incident,
            verdicts: context.verdicts.clone(),
            phase: Phase::Suspected,
            silence: Silence::default(),
            failed_at: at,
            failed_ms: 0,
            tainted_at: None,
            was_untainted: false,
            unconfirmed_since: None,
            goodbye: None,
            longest_silence: Duration::ZERO,
            heard_again_at: at,
            healthy_since: None,
            has_returned_unheard: false,
            progress: Progress::Leaving,
            off_taint: OffTaint::default(),
            has_half_ended_pod: false,
            forced_pods: BTreeSet::new(),
            has_restarted: true,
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

    /// Handles a sign of life, or a verdict that needs no remediation.
    pub(crate) const fn hear(&mut self) {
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
            self.hear();
        }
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
        self.phase == Phase::Confirmed
            || self.is_rebooting()
            || matches!(self.verdict(), Some(Verdict::Leaving | Verdict::Deaf))
    }

    /// Brings the stage of its silence up to date.
    pub(crate) fn follow_silence(&mut self, context: &Context) {
        if self.needs_remediation() {
            // The goodbye `Reboot` alone is not enough, as the judge also takes any silence after an agent's restart for one.
            let is_final = planned::of(self.incident.subject, context).is_shutdown()
                || matches!(self.goodbye, Some((GoodbyeReason::PowerOff, _)))
                || self.off_taint.proves_since().is_some();
            self.silence.advance(is_final, context);
        }
    }

    /// Whether `move-after` is over, or does not apply.
    pub(crate) fn is_given_up(&self) -> bool {
        self.silence.allows(Stage::GivenUp)
    }

    /// When its pods are given up. That is never before the present verdict.
    pub(crate) fn given_up_at(&self) -> Instant {
        self.silence.given_up_at().max(self.failed_at)
    }

    /// Whether its pods may still serve the clients that have no others.
    pub(crate) fn may_serve(&self) -> bool {
        !self.is_confirmed() || !self.is_given_up() || self.is_leaving()
    }

    /// When the pods of operators are marked.
    pub(crate) fn operator_marks_due(&self) -> Instant {
        self.given_up_at().max(self.failed_at + OPERATOR_WAIT)
    }

    /// Whether the silence may be a drill, as it began soon after the request for one.
    pub(crate) fn is_drill(&self, context: &Context) -> bool {
        let node = context.nodes.get(self.incident.subject);
        let drill_ms = node.and_then(|node| node.drill_ms);
        drill_ms.is_some_and(|ms| {
            Duration::from_millis(context.wall_ms(self.failed_at).abs_diff(ms)) < DRILL_OVER
        })
    }

    /// Whether any connection may end before its usual time. The host of a drill lives, and so may those of a large outage.
    pub(crate) fn allows_early_ends(&self, context: &Context) -> bool {
        self.is_dead() && self.is_given_up() && context.outage.is_small() && !self.is_drill(context)
    }

    /// Whether the clients that have another server lose their connections: after `move-after`, a second, and two windows.
    pub(crate) fn is_early_end_due(&self, context: &Context) -> bool {
        // The verdict has taken the first window.
        let window = context.config.profile.window;
        self.allows_early_ends(context)
            && context.reached(self.failed_at + SYN_REPEAT.saturating_sub(window).max(window))
    }

    /// Notes a goodbye. An agent says `Restart` until it knows better, so a shutdown replaces any other goodbye.
    pub(crate) fn note_goodbye(&mut self, reason: GoodbyeReason, at: Instant) {
        let is_shutdown = matches!(reason, GoodbyeReason::PowerOff | GoodbyeReason::Reboot);
        if self
            .goodbye
            .is_none_or(|(known, _)| is_shutdown && known != reason)
        {
            self.goodbye = Some((reason, at));
        }
    }

    /// Whether the host announced a reboot.
    pub(crate) fn is_rebooting(&self) -> bool {
        schedule::reboot_grace_end(self.goodbye).is_some()
    }

    /// Whether the time for an announced reboot is still running.
    pub(crate) fn is_in_reboot_grace(&self, context: &Context) -> bool {
        schedule::reboot_grace_end(self.goodbye).is_some_and(|end| !context.reached(end))
    }

    /// Forgets what this steward has done for the node. The verdict stays. `at` counts as its time.
    pub(crate) fn restart(&mut self, at: Instant) {
        if at != self.failed_at {
            (self.tainted_at, self.was_untainted, self.unconfirmed_since) = (None, false, None);
            self.forced_pods.clear();
            if self.phase == Phase::Confirmed {
                self.phase = Phase::Unconfirmed;
            }
        }
        (self.failed_at, self.heard_again_at) = (at, at);
        self.progress = Progress::Leaving;
    }

    /// Until when this node and those that have died with it wait for each other at most. A slow API server adds the
    /// time of two entries in the ledger and of the reads.
    pub(crate) fn group_wait_end(&self, wait: Duration, context: &Context) -> Instant {
        self.failed_at + wait + context.slowness(5)
    }

    /// When the first confirmation starts.
    pub(crate) fn confirmation_due(&self, profile: &Profile) -> Instant {
        schedule::confirmation_due(
            profile,
            self.failed_at,
            self.tainted_at,
            self.longest_silence,
            self.goodbye,
        )
    }

    /// Whether the Node has got our taint for this death since the verdict. No earlier removal can take that one away.
    pub(crate) fn has_new_taint(&self, context: &Context) -> bool {
        self.was_untainted
            && self.tainted_at.is_some()
            && context.nodes.has_taint(self.incident.subject, OwnTaint::Dead)
    }

    /// Notes when this steward first sees the taint of this death, whichever steward wrote it. The API server
    /// has answered since then at the latest.
    pub(crate) fn note_taint(&mut self, context: &Context) {
        if self.tainted_at.is_some() || !self.needs_remediation() {
            return;
        }
        let node = context.nodes.get(self.incident.subject);
        self.was_untainted |= node.is_some_and(|node| node.own_taint(OwnTaint::Dead).is_none());
        self.tainted_at = self.shows_taint(context).then_some(context.now);
    }

    /// Whether the Node itself has the taint of this death.
    pub(crate) fn shows_taint(&self, context: &Context) -> bool {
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
