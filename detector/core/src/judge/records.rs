//! The reports of all observers of one subject about its current boot. A sign of life never expires. Silence
//! expires.

use std::time::Duration;

use crate::clock_offset::{ClockOffset, PeerTime, offset_between};
use crate::identity::{BootId, MemberId};
use crate::judge::ObserverReport;
use crate::judge::lossy::ObservedLoss;
use crate::judge::peer::Peer;
use crate::judge::thresholds::{ObserverSilence, loss_weight};
use crate::message::{Ability, HeardSubject, MAX_LOSSES, Report};
use crate::profile::{AGENT_STALE, CONTROL_SILENT, EVIDENCE, MIN_LOSSES, quorum};
use crate::time::Instant;

/// Two ages that differ by at most this time belong to the same probe. Ages are rounded in the packet, and
/// probes are milliseconds apart, but for the one that ends a window.
const SAME_PROBE: Duration = Duration::from_micros(10);

/// When a message was sealed, and when it arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MessageStamp {
    /// Incarnation of the sender. Its times can only be compared with times of the same incarnation.
    pub(super) incarnation: u64,
    /// Time of sealing, by the sender's clock.
    pub(super) sealed: PeerTime,
    /// Time of arrival, by the steward's clock.
    pub(super) arrived: Instant,
}

impl MessageStamp {
    /// Whether the same agent sealed this message after `other`. So `other` is outdated.
    #[must_use]
    pub(super) fn has_overtaken(&self, other: &Self) -> bool {
        self.incarnation == other.incarnation && self.sealed > other.sealed
    }

    /// Whether this message replaces `old`: it was sealed later, or comes from another incarnation. The
    /// control channel rejects older incarnations, so another one is newer.
    #[must_use]
    pub(super) fn replaces(&self, old: &Self) -> bool {
        self.incarnation != old.incarnation || self.sealed > old.sealed
    }
}

/// The newest sign of life that one observer received from the subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SignOfLife {
    incarnation: u64,
    at: PeerTime,
    /// The arrival of a report about it, minus the age in that report. Of several reports, the smallest value
    /// counts. No clock offset is needed: a report that waited, or an observer that paused, can only make the
    /// value later.
    latest: Instant,
}

impl SignOfLife {
    /// The latest time at which it can have happened, by the steward's clock.
    #[must_use]
    pub(super) const fn latest(&self) -> Instant {
        self.latest
    }

    /// Whether this incarnation of the observer has reported it.
    #[must_use]
    pub(super) const fn is_by(&self, incarnation: u64) -> bool {
        self.incarnation == incarnation
    }

    /// The earliest such time. None if no round trip proves one.
    #[must_use]
    pub(super) fn earliest(&self, observer: &Peer, now: Instant) -> Option<Instant> {
        let comparable = self.incarnation == observer.incarnation;
        comparable
            .then(|| observer.offset.earliest(self.at, now))
            .flatten()
    }

    /// A sign of life that had this age when its report was sealed.
    #[must_use]
    pub(super) fn reported(stamp: &MessageStamp, age: Duration) -> Self {
        Self {
            incarnation: stamp.incarnation,
            at: stamp.sealed.before(age),
            latest: stamp.arrived.before(age),
        }
    }

    /// Returns the newer of the two. If both are the same sign of life, the tighter bound is kept.
    #[must_use]
    pub(super) fn newer(self, other: Self) -> Self {
        if self.incarnation != other.incarnation {
            return Self {
                latest: self.latest.max(other.latest),
                ..other
            };
        }
        if other.at.since(self.at).max(self.at.since(other.at)) <= SAME_PROBE {
            return Self {
                latest: self.latest.min(other.latest),
                ..self
            };
        }
        if other.at > self.at { other } else { self }
    }
}

/// The newest report of an observer, with the probes that it lost.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct StoredReport {
    /// When the report was sealed, and when it arrived.
    pub(super) stamp: MessageStamp,
    /// Whether the observer is able, so that its losses count.
    pub(super) ability: Ability,
    /// Weight of one loss.
    weight: f64,
    /// When the probes lost since the last echo were sent, oldest first.
    pub(super) losses: Vec<PeerTime>,
    /// Set if the report is about another boot: the latest time at which the observer can have heard that
    /// boot.
    pub(super) other_heard: Option<Instant>,
}

impl StoredReport {
    /// Stores a report about the current boot. The losses are limited in number and sorted, whatever the peer
    /// has sent.
    #[must_use]
    pub(super) fn new(stamp: MessageStamp, report: &Report) -> Self {
        let ages = report.losses.iter().take(MAX_LOSSES);
        let mut losses: Vec<PeerTime> = ages.map(|age| stamp.sealed.before(*age)).collect();
        losses.sort_unstable();
        Self {
            stamp,
            ability: report.ability,
            weight: loss_weight(report.loss),
            losses,
            other_heard: None,
        }
    }

    /// Stores a report about another boot, or about none. It is no evidence about the current boot. `heard`
    /// is the last sign of life of the other boot.
    #[must_use]
    pub(super) fn of_other_boot(stamp: MessageStamp, heard: Option<SignOfLife>) -> Self {
        Self {
            stamp,
            ability: Ability::NeverHeard,
            weight: 0.0,
            losses: Vec::new(),
            other_heard: heard.map(|sign| sign.latest),
        }
    }

    /// Makes the observer count as not able, because it uses another profile.
    pub(super) fn disable(&mut self) {
        self.ability = Ability::NotObserver;
    }

    /// Whether this incarnation of the observer sent the report.
    #[must_use]
    pub(super) const fn is_by(&self, incarnation: u64) -> bool {
        self.stamp.incarnation == incarnation
    }

    /// Time from the first loss to the last. Both are times of one clock, so no offset is needed.
    pub(super) fn span(&self) -> Duration {
        match (self.losses.first(), self.losses.last()) {
            (Some(first), Some(last)) => last.since(*first),
            _ => Duration::ZERO,
        }
    }

    /// Whether the losses weigh half of the evidence for `Dead`. Chance alone causes so many losses in a row
    /// on one link no more often than it causes a suspicion.
    #[expect(clippy::cast_precision_loss, reason = "at most MAX_LOSSES")]
    pub(super) fn is_heavy(&self) -> bool {
        self.losses.len() as f64 * self.weight >= EVIDENCE / 2.0
    }

    /// Whether [`MIN_LOSSES`] of the lost probes were sent before this sign of life.
    pub(super) fn has_losses_before(&self, sign: Instant, offset: &ClockOffset) -> bool {
        let loss = self.losses.get(MIN_LOSSES - 1);
        loss.and_then(|loss| offset.latest(*loss))
            .is_some_and(|at| at < sign)
    }

    /// Returns the losses for which `after` is true. If it is true for one loss, it must be true for all
    /// later ones.
    fn losses_after(&self, after: impl Fn(PeerTime) -> bool) -> &[PeerTime] {
        let split = self.losses.partition_point(|loss| !after(*loss));
        self.losses.get(split..).unwrap_or_default()
    }

    fn silence(
        &self,
        losses: &[PeerTime],
        first: impl Fn(PeerTime) -> Option<Instant>,
        last: impl Fn(PeerTime) -> Option<Instant>,
    ) -> Option<ObserverSilence> {
        Some(ObserverSilence {
            losses: losses.len(),
            first: first(*losses.first()?)?,
            last: last(*losses.last()?)?,
            weight: self.weight,
        })
    }

    /// The silence after `sign`, by the upper bound of the clock offset alone. It serves only for a
    /// suspicion, which decides nothing.
    pub(super) fn suspected_since(&self, sign: Instant, offset: &ClockOffset) -> Option<ObserverSilence> {
        let latest = |time| offset.latest(time);
        let losses = self.losses_after(|loss| latest(loss).is_some_and(|at| at > sign));
        self.silence(losses, latest, latest)
    }

    /// The silence after `sign`, by the bounds that make it shortest. Only this silence counts for `Dead`.
    pub(super) fn proven_since(
        &self,
        sign: Instant,
        offset: &ClockOffset,
        now: Instant,
    ) -> Option<ObserverSilence> {
        let earliest = |time| offset.earliest(time, now);
        let losses = self.losses_after(|loss| earliest(loss).is_some_and(|at| at > sign));
        let highest_offset = offset_between(self.stamp.arrived, self.stamp.sealed);
        self.silence(losses, |time| Some(time.to_own_clock(highest_offset)), earliest)
    }
}

/// The state of the subject's agent, as an observer reads it from the echoes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ObservedAgent {
    /// When the observer's message was sealed, and when it arrived.
    pub(super) stamp: MessageStamp,
    /// Latest time at which the probe of the echo can have been sent, by the steward's clock.
    pub(super) at: Instant,
    /// Age of the agent's time stamp in that echo.
    pub(super) agent_age: Duration,
    /// Health in that echo.
    pub(super) health: u32,
    /// How long the agent had answered none of this observer's questions, when the observer reported it.
    unanswered_for: Duration,
}

impl ObservedAgent {
    /// Whether the echo is recent, and the agent was running.
    #[must_use]
    pub(super) fn is_running(&self, now: Instant) -> bool {
        now.since(self.at) < AGENT_STALE && self.agent_age < AGENT_STALE
    }

    /// Whether echoes arrive and the agent runs, but sealed messages do not get through. The time in which
    /// the agent itself stalled does not count.
    #[must_use]
    pub(super) fn is_control_lost(&self, now: Instant) -> bool {
        self.is_running(now) && self.unanswered_for.saturating_sub(self.agent_age) >= CONTROL_SILENT
    }
}

/// The reports of one observer about the subject. The steward's own roster assigns the observer.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ObserverRecord {
    /// Id of the observer.
    pub(super) observer: MemberId,
    /// The boot that the observer named last. 0 if none.
    pub(super) boot: BootId,
    /// Newest sign of life of the current boot.
    pub(super) last_sign: Option<SignOfLife>,
    /// The same, but only from echoes to the observer's own probes.
    pub(super) last_echo: Option<SignOfLife>,
    /// State of the agent in the current boot.
    pub(super) agent: Option<ObservedAgent>,
    /// Its newest counts of lost probes.
    pub(super) loss: Option<ObservedLoss>,
    /// Newest report about the current boot.
    pub(super) report: Option<StoredReport>,
    /// The answer to the confirmation round in progress.
    pub(super) answer: Option<StoredReport>,
    /// Newest report while no boot of the subject is known. Only the storm guard counts it. A steward that starts in a
    /// storm never learns the boot of a member that has lost half of its observers.
    pub(super) early_report: Option<StoredReport>,
}

impl ObserverRecord {
    /// Creates a record without reports.
    #[must_use]
    pub(super) const fn new(observer: MemberId) -> Self {
        Self {
            observer,
            boot: BootId(0),
            last_sign: None,
            last_echo: None,
            agent: None,
            loss: None,
            report: None,
            answer: None,
            early_report: None,
        }
    }

    /// Notes a sign of life of the current boot.
    pub(super) fn note_sign(&mut self, sign: SignOfLife) {
        self.last_sign = Some(self.last_sign.map_or(sign, |old| old.newer(sign)));
    }

    /// Notes an echo to a probe of this observer.
    pub(super) fn note_echo(&mut self, sign: SignOfLife) {
        self.last_echo = Some(self.last_echo.map_or(sign, |old| old.newer(sign)));
    }

    /// Notes the state of the subject's agent, unless a later one is stored.
    pub(super) fn note_agent(&mut self, stamp: &MessageStamp, heard: &HeardSubject) {
        if self.agent.is_none_or(|old| stamp.replaces(&old.stamp)) {
            self.agent = Some(ObservedAgent {
                stamp: *stamp,
                at: stamp.arrived.before(heard.echo),
                agent_age: heard.agent,
                health: heard.health,
                unanswered_for: heard.control,
            });
        }
    }

    /// Stores a report, unless a later one is stored.
    pub(super) fn store_report(&mut self, report: StoredReport) {
        store(&mut self.report, report);
    }

    /// Stores an [early report](Self::early_report), unless a later one is stored. `heard` is its last sign of life.
    pub(super) fn store_early_report(&mut self, mut report: StoredReport, heard: Option<SignOfLife>) {
        report.other_heard = heard.map(|sign| sign.latest);
        store(&mut self.early_report, report);
    }

    /// Stores an answer to the confirmation, unless a later one is stored.
    pub(super) fn store_answer(&mut self, answer: StoredReport) {
        store(&mut self.answer, answer);
    }
}

fn store(place: &mut Option<StoredReport>, report: StoredReport) {
    let old = place.as_ref();
    if old.is_none_or(|old| report.stamp.replaces(&old.stamp)) {
        *place = Some(report);
    }
}

/// The records of all observers of one subject, sorted by the id of the observer.
#[derive(Clone, Debug, Default)]
pub(super) struct ObserverRecords(Vec<ObserverRecord>);

impl ObserverRecords {
    /// The last report of each observer, for people.
    pub(super) fn summary(&self, now: Instant) -> Vec<ObserverReport> {
        let summary = self.0.iter().map(|record| ObserverReport {
            observer: record.observer,
            ability: record.report.as_ref().map(|report| report.ability),
            losses: record.report.as_ref().map_or(0, |report| report.losses.len()),
            heard: record.last_sign.map(|sign| now.since(sign.latest())),
        });
        summary.collect()
    }

    /// Creates records without reports. `observers` is sorted.
    #[must_use]
    pub(super) fn new(observers: &[MemberId]) -> Self {
        Self(observers.iter().copied().map(ObserverRecord::new).collect())
    }

    /// Sets the observers of a new roster. The reports of observers that remain are kept. Returns the newest
    /// sign of life that a removed observer reported, as it still counts.
    pub(super) fn set_observers(&mut self, observers: &[MemberId]) -> Option<Instant> {
        let old = std::mem::replace(self, Self::new(observers));
        let mut removed_sign = None;
        for record in old.0 {
            match self.get_mut(record.observer) {
                Some(kept) => *kept = record,
                None => removed_sign = removed_sign.max(record.last_sign.map(|sign| sign.latest())),
            }
        }
        removed_sign
    }

    /// The record of this observer, if the steward's own roster assigns it.
    pub(super) fn get_mut(&mut self, observer: MemberId) -> Option<&mut ObserverRecord> {
        let place = self.0.binary_search_by_key(&observer, |record| record.observer);
        self.0.get_mut(place.ok()?)
    }

    pub(super) fn iter(&self) -> std::slice::Iter<'_, ObserverRecord> {
        self.0.iter()
    }

    /// Number of observers.
    #[must_use]
    pub(super) const fn len(&self) -> usize {
        self.0.len()
    }

    /// More than half of the observers.
    #[must_use]
    pub(super) const fn quorum(&self) -> usize {
        quorum(self.0.len())
    }

    /// Drops all reports, as they are about a boot that has ended.
    pub(super) fn forget_reports(&mut self) {
        for record in &mut self.0 {
            *record = ObserverRecord {
                boot: record.boot,
                ..ObserverRecord::new(record.observer)
            };
        }
    }

    /// Drops all answers, as a new confirmation round starts.
    pub(super) fn forget_answers(&mut self) {
        self.0.iter_mut().for_each(|record| record.answer = None);
    }

    /// Number of observers that have heard the current boot.
    #[must_use]
    pub(super) fn heard_by(&self) -> usize {
        self.0.iter().filter(|record| record.last_sign.is_some()).count()
    }

    /// The observer that heard the current boot last, and has lost no probe since.
    #[must_use]
    pub(super) fn last_hearer(&self) -> Option<MemberId> {
        let heard = self.0.iter().filter_map(|record| {
            let sign = record.last_sign?;
            let last_loss = record.report.as_ref().and_then(|report| report.losses.last());
            let hears = last_loss.is_none_or(|loss| *loss < sign.at);
            hears.then_some((sign.latest, record.observer))
        });
        heard.max().map(|(_, observer)| observer)
    }

    /// The boot that a quorum of observers named last.
    #[must_use]
    pub(super) fn boot_of_quorum(&self) -> Option<BootId> {
        let named = |boot: BootId| self.0.iter().filter(|record| record.boot == boot).count();
        let mut boots = self.0.iter().map(|record| record.boot);
        boots.find(|boot| named(*boot) >= self.quorum())
    }

    /// The latest time at which an observer can have heard the current boot last.
    #[must_use]
    pub(super) fn last_sign(&self) -> Option<Instant> {
        let signs = self.0.iter().filter_map(|record| record.last_sign);
        signs.map(|sign| sign.latest()).max()
    }

    /// When the newest probe with an echo was sent, at the latest. The echoes of all observers count.
    #[must_use]
    pub(super) fn last_echo(&self) -> Option<Instant> {
        let echoes = self.0.iter().filter_map(|record| record.last_echo);
        echoes.map(|echo| echo.latest()).max()
    }
}

#[cfg(test)]
mod tests {
    use super::MessageStamp;
    use crate::clock_offset::PeerTime;
    use crate::time::Instant;

    #[test]
    fn a_message_that_was_overtaken_replaces_nothing() {
        let stamp = |incarnation, sealed| MessageStamp {
            incarnation,
            sealed: PeerTime(sealed),
            arrived: Instant(1),
        };
        let newest = stamp(7, 5);
        assert!(!stamp(7, 4).replaces(&newest) && newest.has_overtaken(&stamp(7, 4)));
        assert!(stamp(7, 6).replaces(&newest));
        assert!(stamp(8, 0).replaces(&newest), "another incarnation");
        assert!(!newest.has_overtaken(&stamp(8, 0)));
    }
}
