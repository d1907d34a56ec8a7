//! Suspicion, `Dead`, and the confirmation of `Dead`.

use std::time::Duration;

use crate::identity::MemberId;
use crate::judge::life::Life;
use crate::judge::records::{ObserverRecord, ObserverRecords};
use crate::judge::thresholds::{SilenceTotals, Threshold};
use crate::judge::weigh::WeighedEvidence;
use crate::profile::{
    CONFIRM_REPEAT_DIVISOR, CONFIRM_WINDOWS, LONGEST_TRY, NEIGHBOUR_FORGOTTEN, NEIGHBOUR_FOUND,
    PARTIAL_LINGER, PARTIAL_WINDOWS, Profile, quorum,
};
use crate::time::Instant;
use crate::verdict::{Evidence, Hold};

/// A silence that is not yet long enough for `Dead`, until it ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Suspicion {
    /// The last sign of life when the suspicion started.
    pub(super) silent_since: Instant,
    /// When the evidence was last there. If only the reports are missing, the suspicion ends later than the
    /// reports expire. So the storm guard still counts it after a late tick.
    supported_at: Instant,
}

impl Suspicion {
    /// Returns the next state of the suspicion `old`. `is_supported` means that the threshold is reached now.
    /// The suspicion of a dead subject remains until the subject is heard.
    #[must_use]
    pub(super) fn follow(
        old: Option<Self>,
        is_supported: bool,
        last_sign: Instant,
        is_dead: bool,
        profile: &Profile,
        now: Instant,
    ) -> Option<Self> {
        if is_supported {
            return Some(Self {
                silent_since: old.map_or(last_sign, |old| old.silent_since),
                supported_at: now,
            });
        }
        old.filter(|old| {
            let is_heard = last_sign > old.silent_since;
            is_dead || !is_heard && now.since(old.supported_at) < profile.report_tail()
        })
    }
}

/// The verdict `Dead`: the evidence met the rule, and there was no hold.
#[derive(Clone, Debug, PartialEq)]
struct DeadVerdict {
    /// The newest sign of life that this verdict takes into account. Only a later one can end the verdict.
    /// Missing reports do not end it.
    last_sign: Instant,
    /// The last sign of life when the verdict was first given.
    silent_since: Instant,
    /// The evidence when the verdict was first given.
    evidence: Evidence,
    /// Whether it rests on the host's silence at the API server.
    is_by_api: bool,
}

/// Whether the evidence meets the rule for `Dead`, and what holds the verdict back.
#[derive(Clone, Debug, Default)]
pub(super) struct DeadState {
    /// Set while the subject is judged `Dead`.
    verdict: Option<DeadVerdict>,
    /// Time since which the evidence meets the rule.
    rule_met_at: Option<Instant>,
    /// The first losses of this silence that met [`Threshold::gone`]. They are kept, because the observers may rest when
    /// the wait for the kubelet ends.
    first_losses: Option<SilenceTotals>,
    /// The last sign of life when a `Dead` was held back. The subject is `Partial` until a later sign of
    /// life.
    held_back_at: Option<Instant>,
    /// Whether it has such losses, but too few observers are left for a quorum.
    pub(super) lacks_quorum: bool,
    /// Whether nothing but that holds the verdict.
    is_held_by_few: bool,
    pub(super) life: Life,
    /// The rule is met, but a TCP ping to the host was answered.
    is_tcp_ping_answered: bool,
    /// When another cause for `Partial` was last there.
    partial_at: Option<Instant>,
    /// Until then, one-sided losses belong to a silence that has just ended.
    returns_until: Instant,
    /// Until then, so does the annotation `alive`, if the host has answered a probe since that silence began.
    late_writes_until: Instant,
    /// When that silence began.
    last_silence_at: Instant,
    last_echo: Option<Instant>,
}

impl DeadState {
    #[must_use]
    pub(super) const fn is_dead(&self) -> bool {
        self.verdict.is_some()
    }

    /// Whether it is `Dead` or such a verdict was held back, and this sign of life is no later one. That also holds while its
    /// observers rest.
    #[must_use]
    pub(super) fn is_unheard(&self, last_sign: Instant) -> bool {
        let judged = self.verdict.as_ref().map(|verdict| verdict.last_sign);
        judged.or(self.held_back_at) >= Some(last_sign)
    }

    /// Whether the subject is `Dead` by the reports of a quorum alone.
    #[must_use]
    pub(super) fn is_dead_by_quorum(&self) -> bool {
        self.verdict.as_ref().is_some_and(|verdict| !verdict.is_by_api)
    }

    /// Whether the evidence meets the rule, but the subject is not `Dead`.
    #[must_use]
    pub(super) const fn is_held_from_outside(&self) -> bool {
        self.rule_met_at.is_some() && !self.is_dead()
    }

    /// The evidence when the subject was judged `Dead`.
    #[must_use]
    pub(super) fn evidence(&self) -> Option<&Evidence> {
        self.verdict.as_ref().map(|verdict| &verdict.evidence)
    }

    /// Whether some observers do not hear the subject, or a `Dead` is held back.
    #[must_use]
    pub(super) fn is_partial(&self, now: Instant) -> bool {
        // An annotation that arrives after a return was sent in the silence, and has waited for TCP to repeat it.
        // Only an echo shows a return, because single packets of a steward on the host may pass a firewall.
        let is_late = now < self.late_writes_until && self.last_echo > Some(self.last_silence_at);
        let is_vouched = self.life.is_alive_by_api(now) && !is_late;
        self.held_back_at.is_some() || is_vouched || self.has_partial_cause(now)
    }

    /// Whether the state can change as time passes.
    #[must_use]
    pub(super) fn can_change(&self, now: Instant) -> bool {
        self.life.is_alive_by_api(now) || self.has_partial_cause(now)
    }

    fn has_partial_cause(&self, now: Instant) -> bool {
        self.partial_at.is_some_and(|at| now.since(at) < PARTIAL_LINGER)
    }

    /// Why a `Dead` of this subject alone is on hold.
    #[must_use]
    pub(super) fn hold(&self) -> Option<Hold> {
        let has_too_few = self.lacks_quorum && self.is_held_by_few && !self.is_dead();
        let too_few = has_too_few.then_some(Hold::TooFewObservers);
        self.is_tcp_ping_answered.then_some(Hold::Answered).or(too_few)
    }

    /// Notes the last echo, see [`Life::note_echo`].
    pub(super) fn note_echo(&mut self, last_echo: Option<Instant>, margin: Duration) {
        self.last_echo = last_echo;
        self.life.note_echo(last_echo, margin);
    }

    /// Starts or ends `Dead`. It needs the whole evidence, and ends with a later sign of life. Returns the
    /// length of the silence if such a sign has ended it. `is_excused` means that a goodbye explains the
    /// silence, and `is_gone` that the API server does not hear the host either.
    pub(super) fn update(
        &mut self,
        weighed: &WeighedEvidence,
        is_excused: bool,
        is_gone: bool,
        hold: Option<Hold>,
        now: Instant,
    ) -> Option<Duration> {
        let is_rule_met = weighed.has_enough_losses()
            && weighed.is_complete
            && weighed.last_sign.is_some()
            && weighed.observers > 1;
        let last_sign = weighed.last_sign.unwrap_or_default();
        self.rule_met_at = is_rule_met.then(|| self.rule_met_at.unwrap_or(now));
        let gone = Threshold::gone(weighed.reporters, &weighed.profile);
        let is_current = |losses: &SilenceTotals| losses.between.is_some_and(|(_, last)| last > last_sign);
        let losses = self.first_losses.filter(is_current).unwrap_or(weighed.storm);
        self.first_losses = Some(losses).filter(|losses| losses.meets(&gone) && weighed.last_sign.is_some());
        self.lacks_quorum = self.first_losses.is_some()
            && !is_rule_met
            && weighed.reporters < quorum(weighed.observers).max(2);
        self.is_held_by_few = hold.is_none() || weighed.observers < 2;
        let is_answered = (self.first_losses.is_some() || is_rule_met) && self.life.accepts(last_sign, now)
            || (self.rule_met_at).is_some_and(|at| self.life.answers(last_sign, at, now));
        self.is_tcp_ping_answered = is_answered && !self.is_dead();
        let is_held_back = self.life.is_alive_by_api(now)
            || is_excused
            || matches!(hold, Some(Hold::Storm | Hold::Minority));
        if !is_rule_met && let Some(since) = self.held_back_at.take_if(|since| last_sign > *since) {
            self.note_return(since, last_sign, &weighed.profile, now);
        }
        if weighed.is_one_sided && now >= self.returns_until {
            self.partial_at = Some(now);
        }
        if let Some(verdict) = &mut self.verdict {
            // A sign of life can be reported late. The verdict stands if the silence after it is enough
            // evidence by itself.
            let is_heard = last_sign > verdict.last_sign;
            verdict.last_sign = verdict.last_sign.max(last_sign);
            if is_heard && !is_rule_met {
                let since = verdict.silent_since;
                self.verdict = None;
                self.note_return(since, last_sign, &weighed.profile, now);
                return Some(last_sign.since(since));
            }
            if is_held_back {
                self.held_back_at = Some(last_sign);
                self.verdict = None;
            }
        } else if is_rule_met && is_held_back || self.lacks_quorum && !is_gone && !is_excused {
            self.held_back_at = Some(last_sign);
        } else if self.is_tcp_ping_answered {
            self.partial_at = Some(now);
        } else if hold.is_some() || is_held_back {
            return None;
        } else if let Some(proof) = self.first_losses.filter(|_| is_gone) {
            let evidence = Evidence {
                quorum: gone.quorum,
                ..WeighedEvidence { proof, ..*weighed }.to_evidence(now)
            };
            self.declare(last_sign, evidence, true);
        } else if is_rule_met {
            self.declare(last_sign, weighed.to_evidence(now), is_gone);
        }
        None
    }

    fn declare(&mut self, last_sign: Instant, evidence: Evidence, is_by_api: bool) {
        self.held_back_at = None;
        self.verdict = Some(DeadVerdict {
            last_sign,
            silent_since: last_sign,
            evidence,
            is_by_api,
        });
    }

    /// Notes that the subject is heard after a silence for all observers. Their losses were no cause for `Partial`, which
    /// would keep its pods marked. They hear it one after the other, so each gets as much time as for a new silence.
    fn note_return(&mut self, silent_since: Instant, heard_at: Instant, profile: &Profile, now: Instant) {
        let mut wait = profile.settling_time() * PARTIAL_WINDOWS;
        if heard_at.since(silent_since) >= NEIGHBOUR_FORGOTTEN {
            wait = wait.max(NEIGHBOUR_FOUND);
        }
        (self.partial_at, self.returns_until) = (None, now + wait);
        (self.last_silence_at, self.late_writes_until) = (silent_since, now + LONGEST_TRY);
    }

    /// Ends the incident. `Partial` ends with it.
    pub(super) const fn end_incident(&mut self) {
        self.partial_at = None;
    }
}

/// The part of the steward that needs the answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Requester {
    /// The remediation, which gets the result. It asks before a write that cannot be undone.
    Remediation,
    /// The judge, as long as `Dead` only lacks the report of an observer. Maybe this observer does not probe
    /// the subject, or its report was lost.
    Judge,
}

/// A confirmation round in progress: each observer is asked whether the subject is still silent. The records
/// of the observers hold the answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ConfirmationRound {
    /// The part that started the round.
    pub(super) requester: Requester,
    /// Never 0, and unique among the rounds of this steward. Answers are sealed for this incarnation of the
    /// steward. So every answer is newer than the reason for the question.
    pub(super) nonce: u64,
    /// Start of the round. A message that was sealed earlier is no answer.
    pub(super) asked_at: Instant,
    repeat_at: Instant,
}

impl ConfirmationRound {
    /// Starts a round. The next call of [`ConfirmationRound::observers_to_ask`] returns all observers.
    #[must_use]
    pub(super) const fn new(requester: Requester, nonce: u64, now: Instant) -> Self {
        Self {
            requester,
            nonce,
            asked_at: now,
            repeat_at: now,
        }
    }

    /// Returns the observers to ask now, and notes that they were asked. Observers without an answer are
    /// asked repeatedly.
    pub(super) fn observers_to_ask<'a, F: Fn(&ObserverRecord) -> bool>(
        &mut self,
        records: &'a ObserverRecords,
        has_answered: F,
        profile: &Profile,
        now: Instant,
    ) -> impl Iterator<Item = MemberId> + use<'a, F> {
        let is_due = self.repeat_at <= now;
        if is_due {
            self.repeat_at = now + profile.window / CONFIRM_REPEAT_DIVISOR;
        }
        let to_ask = records
            .iter()
            .filter(move |record| is_due && !has_answered(record));
        to_ask.map(|record| record.observer)
    }

    /// Whether the time for answers is over.
    #[must_use]
    pub(super) fn is_over(&self, profile: &Profile, now: Instant) -> bool {
        now.since(self.asked_at) >= profile.settling_time() * CONFIRM_WINDOWS
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{ConfirmationRound, Requester};
    use crate::identity::MemberId;
    use crate::judge::records::ObserverRecords;
    use crate::profile::Profile;
    use crate::time::Instant;

    #[test]
    fn observers_without_an_answer_are_asked_again() {
        let records = ObserverRecords::new(&[MemberId(1), MemberId(2), MemberId(3)]);
        let start = Instant(1_000_000_000);
        let mut round = ConfirmationRound::new(Requester::Remediation, 7, start);
        let mut asked = |after: u64| {
            let now = start + Duration::from_millis(after);
            round
                .observers_to_ask(&records, |_| false, &Profile::LAN, now)
                .count()
        };
        assert_eq!(
            [asked(0), asked(1), asked(29), asked(30), asked(31)],
            [3, 0, 0, 3, 0]
        );
        assert!(!round.is_over(&Profile::LAN, start + Duration::from_millis(359)));
        assert!(round.is_over(&Profile::LAN, start + Duration::from_millis(360)));
    }
}
