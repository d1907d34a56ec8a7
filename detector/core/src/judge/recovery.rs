//! The recovery of a subject: its healthy rounds, and the silences that it survived. The remediation decides
//! how many healthy rounds a Node needs. It needs more if it fails repeatedly.

use std::collections::VecDeque;
use std::time::Duration;

use crate::identity::MemberId;
use crate::judge::health::HostHealth;
use crate::judge::records::ObserverRecords;
use crate::judge::weigh::ObserverView;
use crate::profile::{FLAP_MEMORY, HEARD_VALID, HEARTBEAT_INTERVAL, RETURN_ROUNDS, SOCKET_RESTART, quorum};
use crate::time::{Instant, nanos};

/// Number of survived silences that are kept. If there are more, the two oldest are merged. The result has
/// the length of the longer one and the time of the newer one.
const SILENCES: usize = 8;

/// The progress of one subject's recovery.
#[derive(Clone, Debug, Default)]
pub(super) struct Recovery {
    healthy_since: Option<Instant>,
    /// Echoes before this time do not count.
    interrupted_at: Instant,
    /// When the healthy rounds were last reported.
    reported_at: Option<Instant>,
    /// When the subject was last `Dead`.
    died_at: Option<Instant>,
    silences: VecDeque<(Instant, Duration)>,
}

impl Recovery {
    /// Notes that the subject is `Dead`.
    pub(super) fn note_death(&mut self, now: Instant) {
        self.died_at = Some(now);
        self.interrupt(now);
    }

    /// Notes a silence that ended with a sign of life.
    pub(super) fn note_survived_silence(&mut self, silence: Duration, now: Instant) {
        if self.silences.len() == SILENCES
            && let Some((_, oldest)) = self.silences.pop_front()
            && let Some((_, next)) = self.silences.front_mut()
        {
            *next = oldest.max(*next);
        }
        self.silences.push_back((now, silence));
    }

    /// Starts again for a new boot, which has not survived any silence yet.
    pub(super) fn note_reboot(&mut self, now: Instant) {
        self.silences.clear();
        self.interrupt(now);
    }

    /// The longest silence that was survived within [`FLAP_MEMORY`].
    fn longest_silence(&self, now: Instant) -> Duration {
        let remembered = self
            .silences
            .iter()
            .filter(|(at, _)| now.since(*at) < FLAP_MEMORY);
        remembered.map(|(_, silence)| *silence).max().unwrap_or_default()
    }

    /// The longest silence that the wait before a confirmation must allow for. It includes stalls of the
    /// receive path. If the agent's socket sends the echoes, a restart of the agent is silent too. This is
    /// assumed even before the first restart.
    #[must_use]
    pub(super) fn longest_possible_silence(
        &self,
        health: &HostHealth,
        records: &ObserverRecords,
        now: Instant,
    ) -> Duration {
        let restart = if HostHealth::echoes_by_socket(records) {
            SOCKET_RESTART
        } else {
            Duration::ZERO
        };
        let stall = health.longest_stall(records);
        self.longest_silence(now).max(restart).max(stall)
    }

    /// Starts the count of healthy rounds again, as the subject is suspected. Only later echoes count.
    pub(super) const fn interrupt(&mut self, now: Instant) {
        self.restart_rounds();
        self.interrupted_at = now;
    }

    /// Starts the count of healthy rounds again, as too few observers hear the subject.
    pub(super) const fn restart_rounds(&mut self) {
        self.healthy_since = None;
        self.reported_at = None;
    }

    /// Whether a quorum of those observers that can hear the subject does hear it. None if this is not known.
    ///
    /// Observers in remediation count too. Otherwise Nodes that recover together would wait for each other. An
    /// observer that does not hear the subject may be cut off from it alone. That is `Partial`, and no reason
    /// to keep a Node empty. `is_isolated` means that this steward may be cut off itself. Observers that it
    /// does not hear are then not gone.
    #[must_use]
    pub(super) fn is_heard_by_quorum<'a>(
        &self,
        records: &ObserverRecords,
        view: impl Fn(MemberId) -> Option<ObserverView<'a>>,
        listens_since: Instant,
        is_isolated: bool,
        now: Instant,
    ) -> Option<bool> {
        // Observers list each second the subjects that they hear, and one list may be lost.
        let since = self.interrupted_at.max(now.before(HEARD_VALID));
        let (mut hearing, mut not_hearing, mut gone) = (0, 0, 0);
        for record in records.iter() {
            let Some(observer) = view(record.observer) else {
                continue;
            };
            if observer.is_gone(listens_since, now) {
                gone += usize::from(!is_isolated);
            } else if !observer.is_suspected && observer.peer.is_heard(now) {
                let hears = record.last_echo.is_some_and(|echo| echo.latest() > since);
                hearing += usize::from(hears);
                not_hearing += usize::from(!hears);
            }
        }
        if hearing > 0 && hearing >= quorum(records.len() - gone) {
            Some(true)
        } else {
            (not_hearing > 0).then_some(false)
        }
    }

    /// Notes that a quorum of observers hears the subject. Each observer probes once in a `round`. Returns
    /// the number of healthy rounds if it must be reported now.
    ///
    /// It is reported once, as soon as the rounds are enough for a first recovery. A new steward may find old
    /// taints. It is reported each second if a recovery is expected: the subject died recently, or is in
    /// remediation.
    pub(super) fn note_healthy_round(
        &mut self,
        round: Duration,
        in_remediation: bool,
        now: Instant,
    ) -> Option<u32> {
        let since = *self.healthy_since.get_or_insert(now);
        let rounds = u32::try_from(nanos(now.since(since)) / nanos(round).max(1)).unwrap_or(u32::MAX);
        let is_recovery_expected =
            in_remediation || self.died_at.is_some_and(|at| now.since(at) < FLAP_MEMORY);
        let due = self
            .reported_at
            .is_none_or(|at| is_recovery_expected && now.since(at) >= HEARTBEAT_INTERVAL);
        if rounds < RETURN_ROUNDS || !due {
            return None;
        }
        self.reported_at = Some(now);
        Some(rounds)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::Recovery;
    use crate::time::Instant;

    const ROUND: Duration = Duration::from_millis(8 * 20);

    fn at(seconds: u64) -> Instant {
        Instant(seconds * 1_000_000_000)
    }

    #[test]
    fn healthy_rounds_are_counted_from_the_last_interruption() {
        let mut recovery = Recovery::default();
        assert_eq!(recovery.note_healthy_round(ROUND, false, at(10)), None);
        assert_eq!(
            recovery.note_healthy_round(ROUND, false, at(18)),
            Some(50),
            "8 × 20 ms each"
        );
        recovery.interrupt(at(19));
        assert_eq!(recovery.interrupted_at, at(19));
        assert_eq!(recovery.note_healthy_round(ROUND, false, at(20)), None);
        assert_eq!(recovery.note_healthy_round(ROUND, false, at(27)), None);
        assert_eq!(
            recovery.note_healthy_round(ROUND / 4, false, at(27)),
            Some(175),
            "fewer observers, shorter rounds"
        );
    }

    #[test]
    fn healthy_rounds_are_reported_while_a_recovery_is_expected() {
        let count_reports = |recovery: &mut Recovery, in_remediation| {
            let seconds = 10..40;
            seconds
                .filter(|second| {
                    recovery
                        .note_healthy_round(ROUND, in_remediation, at(*second))
                        .is_some()
                })
                .count()
        };
        assert_eq!(count_reports(&mut Recovery::default(), false), 1);
        assert_eq!(count_reports(&mut Recovery::default(), true), 22);
        let mut dead = Recovery::default();
        dead.note_death(at(9));
        assert_eq!(count_reports(&mut dead, false), 22);
    }

    #[test]
    fn the_longest_silence_is_remembered_for_half_an_hour() {
        let mut recovery = Recovery::default();
        recovery.note_survived_silence(Duration::from_millis(700), at(10));
        for second in 11..60 {
            recovery.note_survived_silence(Duration::from_millis(200), at(second));
        }
        assert_eq!(
            recovery.longest_silence(at(60)),
            Duration::from_millis(700),
            "old silences are merged, not lost"
        );
        assert!(recovery.silences.len() <= super::SILENCES);
        assert_eq!(recovery.longest_silence(at(1_900)), Duration::ZERO);
        recovery.note_survived_silence(Duration::from_millis(300), at(2_000));
        recovery.note_reboot(at(2_001));
        assert_eq!(
            recovery.longest_silence(at(2_001)),
            Duration::ZERO,
            "a new boot has survived no silence"
        );
    }
}
