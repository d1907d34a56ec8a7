//! Weighs all reports about one subject at one moment.

use std::time::Duration;

use crate::identity::MemberId;
use crate::judge::peer::Peer;
use crate::judge::records::{ObserverRecord, ObserverRecords, StoredReport};
use crate::judge::thresholds::{SilenceTotals, Threshold};
use crate::message::Ability;
use crate::profile::{MIN_LOSSES, NEW_STEWARD_WAIT, PARTIAL_WINDOWS, Profile, quorum};
use crate::time::{Instant, nanos};
use crate::verdict::Evidence;

/// One member as an observer: a view of its entry in the judge's table.
#[derive(Clone, Copy, Debug)]
pub(super) struct ObserverView<'a> {
    /// The member as a sender of reports.
    pub(super) peer: &'a Peer,
    /// It is itself suspected, so its losses do not count for `Dead`.
    pub(super) is_suspected: bool,
    /// The host or its agent has said goodbye.
    pub(super) has_said_goodbye: bool,
    /// It is in remediation, according to the ledger.
    pub(super) is_in_remediation: bool,
}

impl ObserverView<'_> {
    /// Whether a verdict need not wait for its reports: it has said goodbye, or it is no longer heard.
    #[must_use]
    pub(super) fn is_gone(&self, listens_since: Instant, now: Instant) -> bool {
        self.has_said_goodbye || self.peer.is_lost(listens_since, now)
    }
}

/// The steward's data about the current key of one subject. Losses of observers that use an old key do not
/// count.
///
/// A member with a new key is a new member under the same id. An observer that has not read the new roster
/// still probes with the old key. It gets no echoes, and its silence must not lead to a `Dead`.
///
/// An observer forgets what it heard under another key. So an able observer has heard its subject under the
/// key that it uses. The steward knows in two cases that the subject still has this key:
///
/// - The observer uses the same roster as the steward.
/// - The observer has heard the subject since the subject's first message to this steward under the current
///   key.
///
/// The second case covers every member that was there a moment ago, whatever else changes in the roster. The
/// first case covers all others, as soon as they have read the roster. So no verdict waits if a key stays the
/// same.
#[derive(Clone, Copy, Debug)]
pub(super) struct CurrentKey {
    /// [`crate::roster::Roster::hash`] of the steward's own roster.
    pub(super) roster: u64,
    /// Arrival of the subject's first message under its current key. None if there was no message yet.
    pub(super) heard_at: Option<Instant>,
}

impl CurrentKey {
    /// Whether an observer used this key for the probes in a report that was sealed with this stamp.
    /// `last_sign` is the time at which the observer last heard the subject.
    fn was_used_for(&self, report: &StoredReport, observer: &Peer, last_sign: Option<Instant>) -> bool {
        observer.used_roster(self.roster, report.stamp.sealed)
            || last_sign
                .zip(self.heard_at)
                .is_some_and(|(sign, heard_at)| sign >= heard_at)
    }
}

/// The settings and times by which the evidence is weighed.
#[derive(Clone, Copy, Debug)]
pub(super) struct WeighContext {
    /// The profile for this subject.
    pub(super) profile: Profile,
    /// Silence in a report that was sealed before this time does not count. It has expired, or a tick of this
    /// steward was late since.
    pub(super) silence_from: Instant,
    /// The subject's current key. Losses do not count if the observer used another key.
    pub(super) current_key: CurrentKey,
    /// Start of the confirmation round in progress.
    pub(super) asked_at: Option<Instant>,
    /// Time since which this steward listens.
    pub(super) listens_since: Instant,
    /// This steward has heard more than half of the members since this time.
    pub(super) majority_heard_at: Instant,
    pub(super) now: Instant,
}

impl WeighContext {
    /// Whether the losses in a report count. `last_sign` is the subject's last sign of life.
    ///
    /// An observer that misses most of its subjects may be cut off. But if a third of the cluster dies, chance does that to
    /// many. It is not cut off if nobody hears the subjects that it misses, and this steward has heard most members during the
    /// silence. Otherwise both could be on the small side of a partition, whose observers are too few to show a storm.
    fn is_able(&self, report: &StoredReport, peer: &Peer, last_sign: Instant) -> bool {
        match report.ability {
            Ability::Able => true,
            Ability::MostSilent => {
                !peer.is_contradicted(self.now)
                    && self.majority_heard_at >= last_sign + self.profile.window / 2
            }
            _ => false,
        }
    }

    /// Returns the report of an observer if it can count. It must be fresh, come from the agent that runs
    /// there now, and be based on the subject's current key.
    pub(super) fn usable_report<'a>(
        &self,
        record: &ObserverRecord,
        report: Option<&'a StoredReport>,
        peer: &Peer,
    ) -> Option<&'a StoredReport> {
        let report = report.filter(|report| report.is_by(peer.incarnation))?;
        let sealed_at = peer.offset.latest(report.stamp.sealed);
        let is_fresh = sealed_at.is_some_and(|at| at >= self.silence_from);
        let last_sign = record.last_sign.map(|sign| sign.latest());
        (is_fresh && self.current_key.was_used_for(report, peer, last_sign)).then_some(report)
    }
}

/// The result of the weighing.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct WeighedEvidence {
    /// Number of observers of the subject.
    pub(super) observers: usize,
    /// Number of those that can report its silence: this steward hears them, and their present agents have heard its boot.
    pub(super) reporters: usize,
    /// The profile for this subject.
    pub(super) profile: Profile,
    /// Latest time at which the newest sign of life can have happened.
    pub(super) last_sign: Option<Instant>,
    /// The same, or a later time at which an observer heard another boot, according to its answer. An answer
    /// counts only if the question was asked at least one window after this time.
    pub(super) last_sign_of_any_boot: Instant,
    /// The losses that count for a suspicion.
    pub(super) suspicion: SilenceTotals,
    /// The losses that count for the storm guard. They include those of all observers that miss most of
    /// their subjects, and those of the last reporter even if it is [alone](Ability::Alone).
    pub(super) storm: SilenceTotals,
    /// The losses that count for `Dead`.
    pub(super) proof: SilenceTotals,
    /// Number of observers that are not able.
    pub(super) unable: usize,
    /// Whether no report is missing. The verdict waits for each observer that counts, that this steward
    /// hears, and that may have heard the subject. Only the window after the last sign of life matters here.
    pub(super) is_complete: bool,
    /// Whether one observer alone reports a silence that is longer than a verdict takes.
    pub(super) is_one_sided: bool,
}

impl WeighedEvidence {
    /// Whether the losses suffice for `Dead`. Reports may still be missing.
    #[must_use]
    pub(super) fn has_enough_losses(&self) -> bool {
        self.proof.meets(&Threshold::dead(self.observers, &self.profile))
    }

    /// The evidence as it is sent with a verdict.
    #[must_use]
    pub(super) fn to_evidence(self, now: Instant) -> Evidence {
        let age = |at: Instant| micros(now.since(at));
        Evidence {
            observers: self.observers,
            quorum: quorum(self.observers),
            silent: self.proof.silent,
            unable: self.unable,
            losses: self.proof.losses,
            window_us: micros(self.profile.window),
            span_us: micros(self.proof.span()),
            weight: self.proof.weight,
            last_echo_us: self.last_sign.map(age),
            first_loss_us: self.proof.between.map(|(first, _)| age(first)),
        }
    }
}

/// Weighs the reports of all observers. `other_sign` is the newest sign of life from any other source.
/// `select` picks either the reports or the answers to a confirmation. `view` returns an observer.
///
/// A report counts under these conditions: the steward's own roster assigns the observer, and the observer is
/// able. It is neither suspected nor in remediation. The report is fresh, which depends on the time of
/// sealing, never on the time of arrival.
pub(super) fn weigh<'a>(
    records: &'a ObserverRecords,
    other_sign: Option<Instant>,
    select: impl Fn(&'a ObserverRecord) -> Option<&'a StoredReport>,
    view: impl Fn(MemberId) -> Option<ObserverView<'a>>,
    context: &WeighContext,
) -> WeighedEvidence {
    let (now, window) = (context.now, context.profile.window);
    let last_sign = records.last_sign().max(other_sign);
    let since = last_sign.unwrap_or_default();
    let others = records
        .iter()
        .flat_map(|record| [&record.answer, &record.early_report]);
    let other_boots = others.flatten().filter_map(|report| report.other_heard);
    let last_sign_of_any_boot = other_boots.fold(since, Instant::max);
    let can_report = |record: &&ObserverRecord| {
        view(record.observer).is_some_and(|observer| {
            let has_heard = record
                .last_sign
                .is_some_and(|sign| sign.is_by(observer.peer.incarnation));
            (has_heard || records.heard_by() == 0)
                && !observer.is_in_remediation
                && !observer.is_gone(context.listens_since, now)
        })
    };
    let mut weighed = WeighedEvidence {
        observers: records.len(),
        reporters: records.iter().filter(can_report).count(),
        profile: context.profile,
        last_sign,
        last_sign_of_any_boot,
        suspicion: SilenceTotals::default(),
        storm: SilenceTotals::default(),
        proof: SilenceTotals::default(),
        unable: 0,
        is_complete: true,
        is_one_sided: false,
    };
    let proof_until = since + window;
    let are_answers_new = context
        .asked_at
        .is_some_and(|at| at >= last_sign_of_any_boot + window);
    // An observer that does not get the questions still lists each second the subjects that it hears. Such a
    // list is enough if the observer's slots in that window are over.
    let slots = context.profile.slot * u32::try_from(records.len()).unwrap_or(u32::MAX);
    let slots_over_at = proof_until + slots + context.profile.timeout_cap();
    for record in records.iter() {
        let Some(observer) = view(record.observer) else {
            continue;
        };
        let peer = observer.peer;
        let report = context.usable_report(record, select(record), peer);
        let silence = report.and_then(|report| report.suspected_since(since, &peer.offset));
        let early = || {
            let early = context.usable_report(record, record.early_report.as_ref(), peer)?;
            Some((early, early.suspected_since(last_sign_of_any_boot, &peer.offset)?))
        };
        if let Some((report, silence)) = report.zip(silence).or_else(early)
            && (matches!(report.ability, Ability::Able | Ability::MostSilent)
                || report.ability == Ability::Alone && weighed.reporters == 1)
            && !observer.is_in_remediation
        {
            weighed.storm.add(silence);
        }
        if report.is_some_and(|report| !context.is_able(report, peer, since)) || peer.has_other_profile {
            weighed.unable += 1;
            continue;
        }
        if observer.is_in_remediation {
            continue;
        }
        if let Some(report) = report {
            if let Some(silence) = silence {
                weighed.suspicion.add(silence);
            }
            weighed.is_one_sided |= report.losses.len() >= MIN_LOSSES
                && report.span() >= context.profile.settling_time() * PARTIAL_WINDOWS
                && report.is_heavy();
        }
        if observer.is_suspected {
            continue;
        }
        let earliest_sign = record.last_sign.and_then(|sign| sign.earliest(peer, now));
        let proven = report.filter(|report| {
            let sealed_at = peer.offset.earliest(report.stamp.sealed, now);
            sealed_at.is_some_and(|at| at >= context.silence_from)
                && context.current_key.was_used_for(report, peer, earliest_sign)
        });
        let silence = proven.and_then(|report| report.proven_since(since, &peer.offset, now));
        if let Some((report, silence)) = proven.zip(silence) {
            weighed.proof.add(silence);
            weighed.proof.own_span = weighed.proof.own_span.max(span_of_newest(report, silence.losses));
        }
        let has_lost_whole_window = silence.is_some_and(|silence| silence.last >= proof_until);
        let answer = record.answer.as_ref().filter(|_| are_answers_new);
        let has_answered = answer.is_some_and(|answer| answer.is_by(peer.incarnation));
        let has_reported_later = record
            .agent
            .filter(|agent| agent.stamp.incarnation == peer.incarnation)
            .and_then(|agent| peer.offset.earliest(agent.stamp.sealed, now))
            .is_some_and(|sealed_at| sealed_at >= slots_over_at);
        let has_never_reported = record.last_sign.is_none() && now.since(since) >= NEW_STEWARD_WAIT;
        weighed.is_complete &= has_lost_whole_window
            || has_answered
            || has_reported_later
            || has_never_reported
            || observer.is_gone(context.listens_since, now);
    }
    weighed
}

/// Time from the first to the last of the `count` newest losses in a report.
fn span_of_newest(report: &StoredReport, count: usize) -> Duration {
    match report.losses.get(report.losses.len().saturating_sub(count)..) {
        Some([first, .., last]) => last.since(*first),
        _ => Duration::ZERO,
    }
}

fn micros(duration: Duration) -> u64 {
    nanos(duration) / 1_000
}
