//! One suspicion. It lasts from the first loss or hint until the stewards have received the reports about its
//! end.
//!
//! An observer probes a silent subject densely for a limited time, called a *run*. Then it *rests*: it uses
//! only its own slots and sends no hints or reports. Runs and rests alternate until an echo arrives.

use std::time::Duration;

use crate::identity::IncidentId;
use crate::profile::{
    DENSE_PROBING_TIME, DENSE_REST, HEARTBEAT_INTERVAL, HINT_LOSSES, MIN_PROBING_TIME, Profile,
    TCP_PING_AGAIN, TCP_PING_INTERVAL, TCP_PING_SERIES, TCP_PINGS,
};
use crate::time::Instant;

use super::probes::LostProbes;
use super::schedule::Pace;

/// State of one suspicion.
#[derive(Clone, Debug)]
pub(super) struct Suspicion {
    profile: Profile,
    pub(super) incident: IncidentId,
    /// Reports continue until this time, even without losses.
    reports_until: Instant,
    /// When the last report was sent. 0 if there was none.
    report_sent_at: Instant,
    /// When the last own hint was sent. 0 if there was none.
    hint_sent_at: Instant,
    /// Whether a hint was sent since the newest echo or rest.
    has_sent_hint: bool,
    /// When the last hint of another observer had an effect. 0 if there was none.
    hint_received_at: Instant,
    /// When that hint arrived, while it still waits for an echo to a later probe.
    hint_unanswered_since: Option<Instant>,
    /// When the current run ends at the latest.
    run_until: Instant,
    /// When the current rest ends. None if there is no rest.
    rest_until: Option<Instant>,
    /// Whether there was a rest since the newest echo. Then this silence is old.
    pub(super) has_rested: bool,
}

impl Suspicion {
    /// Starts a suspicion. It lasts at least until all stewards had their reports. `profile` is the one by
    /// which the stewards judge this subject.
    pub(super) fn new(incident: IncidentId, profile: Profile, now: Instant) -> Self {
        Self {
            profile,
            incident,
            reports_until: now + profile.report_tail(),
            report_sent_at: Instant(0),
            hint_sent_at: Instant(0),
            has_sent_hint: false,
            hint_received_at: Instant(0),
            hint_unanswered_since: None,
            run_until: now + first_run(&profile),
            rest_until: None,
            has_rested: false,
        }
    }

    /// Starts a run, at the first loss after an echo or after a rest.
    pub(super) fn begin_run(&mut self, now: Instant) {
        let length = if self.has_rested {
            self.profile.dense_again()
        } else {
            first_run(&self.profile)
        };
        self.run_until = now + length;
    }

    /// Whether this observer is resting.
    pub(super) fn is_resting(&self) -> bool {
        self.rest_until.is_some()
    }

    /// How often this observer probes the subject at the time `at`.
    pub(super) fn pace(&self, losses: &LostProbes, at: Instant) -> Pace {
        let silent_since = losses.first_sent_at();
        if self.is_resting() || silent_since.or(self.hint_unanswered_since).is_none() {
            Pace::Slots
        } else if self.profile.is_urgent(at.since(silent_since.unwrap_or(at))) {
            Pace::Urgent
        } else {
            Pace::Dense
        }
    }

    /// From this time on, a lost probe gives the own losses the span of a whole window.
    pub(super) fn window_end(&self, losses: &LostProbes) -> Option<Instant> {
        losses.first_sent_at().map(|first| first + self.profile.window)
    }

    /// Starts or ends a rest if it is due. Returns whether a rest started. The caller then discards the
    /// earlier losses.
    pub(super) fn update_rest(&mut self, now: Instant) -> bool {
        match self.rest_until {
            Some(until) if until <= now => self.end_rest(now),
            None if self.run_until <= now => {
                self.rest_until = Some(now + DENSE_REST);
                self.has_rested = true;
                self.has_sent_hint = false;
                return true;
            }
            _ => {}
        }
        false
    }

    /// Ends a rest, for example because a steward asks.
    pub(super) fn end_rest(&mut self, now: Instant) {
        if self.rest_until.take().is_some() {
            self.begin_run(now);
        }
    }

    /// Starts a new run, because a new steward knows nothing yet.
    pub(super) fn restart(&mut self, now: Instant) {
        self.has_rested = false;
        self.rest_until = None;
        self.begin_run(now);
    }

    /// Handles the hint of another observer. Returns whether it had an effect. The limit here ensures that
    /// hints cause no more probes than own losses do.
    ///
    /// The hint ends a rest that is at least half over, so that all observers probe together. It does not end
    /// a rest that has just begun. Otherwise, the observers would prevent each other from resting.
    pub(super) fn handle_hint(&mut self, incident: IncidentId, now: Instant) -> bool {
        let is_too_soon =
            self.hint_received_at != Instant(0) && now.since(self.hint_received_at) < self.profile.slot / 2;
        if is_too_soon {
            return false;
        }
        if self
            .rest_until
            .is_some_and(|until| until.since(now) <= DENSE_REST / 2)
        {
            self.end_rest(now);
        }
        if self.is_resting() {
            return false;
        }
        self.incident = self.incident.min(incident);
        self.hint_received_at = now;
        self.hint_unanswered_since.get_or_insert(now);
        self.reports_until = self.reports_until.max(now + self.profile.report_tail());
        true
    }

    /// Handles an echo to the probe that was sent at `sent_at`. Returns whether a hint waited for it.
    pub(super) fn handle_echo(&mut self, sent_at: Instant) -> bool {
        let hint = self.hint_unanswered_since.take_if(|since| sent_at >= *since);
        hint.is_some()
    }

    /// Handles an echo that removed all losses. Reports continue for a while, and the next silence counts as
    /// a new one.
    pub(super) fn end_silence(&mut self, now: Instant) {
        self.reports_until = self.reports_until.max(now + self.profile.report_tail());
        self.has_sent_hint = false;
        self.rest_until = None;
        self.has_rested = false;
    }

    /// Whether the other observers must get a hint now. If so, it counts as sent. The first hint of a run is
    /// sent at once. Repeated ones need a proven loss.
    pub(super) fn take_hint(&mut self, losses: &LostProbes, now: Instant) -> bool {
        let is_due = self.hint_due_at(losses).is_some_and(|due_at| due_at <= now);
        if is_due {
            self.hint_sent_at = now;
            self.has_sent_hint = true;
        }
        is_due
    }

    fn hint_due_at(&self, losses: &LostProbes) -> Option<Instant> {
        let is_silent = !self.is_resting() && losses.len() >= HINT_LOSSES as usize;
        let is_allowed = !self.has_sent_hint || losses.proven() > 0;
        let due_at = if self.hint_sent_at == Instant(0) {
            Instant(0)
        } else {
            self.hint_sent_at + self.profile.report_interval()
        };
        (is_silent && is_allowed).then_some(due_at)
    }

    /// Whether the stewards must get a report now. If so, it counts as sent.
    pub(super) fn take_report(&mut self, has_news: bool, now: Instant) -> bool {
        let is_due = !self.is_resting()
            && (has_news
                || self.report_sent_at == Instant(0)
                || now.since(self.report_sent_at) >= self.profile.report_interval());
        if is_due {
            self.report_sent_at = now;
        }
        is_due
    }

    /// Forgets a hint that no echo has answered for too long.
    pub(super) fn expire_hint(&mut self, now: Instant) {
        if now.since(self.hint_received_at) >= self.profile.report_tail() {
            self.hint_unanswered_since = None;
        }
    }

    /// Whether nothing is left to report.
    pub(super) fn is_over(&self, losses: &LostProbes, now: Instant) -> bool {
        losses.is_empty()
            && self.hint_unanswered_since.is_none()
            && !self.has_rested
            && self.reports_until <= now
    }

    /// When something is due next.
    pub(super) fn next_due(&self, losses: &LostProbes) -> Instant {
        let report = (!self.is_resting()).then(|| self.report_sent_at + self.profile.report_interval());
        let hint_expiry = self
            .hint_unanswered_since
            .map(|_| self.hint_received_at + self.profile.report_tail());
        let end = if self.has_rested || !losses.is_empty() {
            self.next_turn()
        } else {
            self.reports_until
        };
        let others = [report, hint_expiry, self.hint_due_at(losses)];
        others.into_iter().flatten().fold(end, Instant::min)
    }

    /// When the current run or rest ends.
    fn next_turn(&self) -> Instant {
        self.rest_until.unwrap_or(self.run_until)
    }
}

/// Length of the first run. It contains ten windows, as far as [`DENSE_PROBING_TIME`] allows, and at least two. The window
/// is longer if softirqs can be delayed.
fn first_run(profile: &Profile) -> Duration {
    (profile.window * 10)
        .clamp(MIN_PROBING_TIME, DENSE_PROBING_TIME)
        .max(profile.window * 2)
}

/// Schedule of TCP pings to the kubelet of a silent subject. The host may still answer there if only its mesh
/// port is closed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TcpPingSchedule {
    series_began_at: Instant,
    sent_at: Instant,
    /// Number of TCP pings in the current series.
    count: u32,
    /// Whether the ping before this series was accepted. The series then goes on during a rest.
    pub(super) is_accepted: bool,
}

impl TcpPingSchedule {
    /// Handles that the kubelet's port has accepted a ping. The pings go on for as long as it does.
    pub(super) const fn handle_accepted(&mut self) {
        (self.count, self.is_accepted) = (0, true);
    }

    /// Whether a TCP ping is due now. If so, it counts as sent. `silent_since` is when the first lost probe
    /// of this silence was sent.
    pub(super) fn take_ping(&mut self, silent_since: Instant, profile: &Profile, now: Instant) -> bool {
        let is_new_silence = silent_since > self.sent_at;
        let pause = if is_new_silence {
            TCP_PING_AGAIN
        } else {
            TCP_PING_SERIES
        };
        if self.count > 0 && now.since(self.series_began_at) >= pause {
            self.count = 0;
        }
        let interval = match self.count {
            0 if is_new_silence => Duration::ZERO,
            0 => HEARTBEAT_INTERVAL,
            _ => TCP_PING_INTERVAL,
        };
        let is_too_soon = now.since(silent_since) < profile.window / 2 || now.since(self.sent_at) < interval;
        if is_too_soon || self.count >= TCP_PINGS {
            return false;
        }
        if self.count == 0 {
            self.series_began_at = now;
        }
        self.sent_at = now;
        self.count += 1;
        self.is_accepted &= self.count < TCP_PINGS;
        true
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Suspicion, TcpPingSchedule, first_run};
    use crate::identity::IncidentId;
    use crate::profile::{DENSE_REST, Profile, TCP_PING_SERIES, TCP_PINGS};
    use crate::time::Instant;

    #[test]
    fn long_silence_alternates_between_runs_and_rests() {
        let start = Instant(1_000);
        let mut suspicion = Suspicion::new(IncidentId(1), Profile::LAN, start);
        suspicion.begin_run(start);
        assert!(!suspicion.update_rest(Instant(start.0 + 1)));
        let rest = start + first_run(&Profile::LAN);
        assert!(suspicion.update_rest(rest) && suspicion.is_resting());
        assert!(!suspicion.update_rest(rest), "the rest has already started");
        let again = rest + DENSE_REST;
        assert!(!suspicion.update_rest(again) && !suspicion.is_resting());
        assert!(
            suspicion.update_rest(again + Profile::LAN.dense_again()),
            "later runs are shorter"
        );
    }

    #[test]
    fn silence_after_an_echo_counts_as_a_new_one() {
        let mut suspicion = Suspicion::new(IncidentId(1), Profile::LAN, Instant(0));
        let end = Instant(0) + first_run(&Profile::LAN);
        assert!(suspicion.update_rest(end));
        suspicion.end_silence(end);
        suspicion.begin_run(end);
        assert!(!suspicion.has_rested && !suspicion.is_resting());
        assert_eq!(suspicion.next_turn(), end + first_run(&Profile::LAN));
    }

    #[test]
    fn long_silence_gets_few_tcp_pings_per_minute() {
        let start = Instant(1_000_000_000);
        let mut schedule = TcpPingSchedule::default();
        let minutes = crate::time::nanos(TCP_PING_SERIES) / 1_000_000 * 2;
        let at: Vec<u64> = (0..minutes)
            .step_by(10)
            .filter(|after| {
                let now = start + Duration::from_millis(*after);
                schedule.take_ping(start, &Profile::LAN, now)
            })
            .collect();
        assert_eq!(at.len(), 2 * TCP_PINGS as usize);
        assert_eq!(at.get(..6), Some(&[60, 310, 560, 810, 1_060, 60_060][..]));
    }

    #[test]
    fn new_silence_gets_its_own_series_of_tcp_pings() {
        let at = |seconds: u64| Instant(seconds * 1_000_000_000);
        let mut schedule = TcpPingSchedule::default();
        let mut pings = |silent_since: Instant, ends: Instant| {
            let times = (0..).map(|step| silent_since + Duration::from_millis(10) * step);
            let times = times.take_while(|now| *now < ends);
            times
                .filter(|now| schedule.take_ping(silent_since, &Profile::LAN, *now))
                .count()
        };
        assert_eq!(pings(at(100), at(103)), TCP_PINGS as usize);
        assert_eq!(pings(at(105), at(108)), 0, "the link fails again and again");
        assert_eq!(pings(at(120), at(123)), TCP_PINGS as usize);
    }

    #[test]
    fn short_silence_gets_no_tcp_ping() {
        let start = Instant(1_000_000_000);
        let now = start + Duration::from_millis(59);
        assert!(!TcpPingSchedule::default().take_ping(start, &Profile::LAN, now));
    }
}
