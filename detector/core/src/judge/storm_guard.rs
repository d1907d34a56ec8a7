//! Decides when all verdicts of `Dead` are on hold: after a fault of the network, or of this steward itself.

use std::time::Duration;

use crate::judge::{Extent, JudgeEvent};
use crate::profile::{DENSE_REST, HEARTBEAT_INTERVAL, MAJORITY_WINDOW, Profile, STORM_DIVISOR};
use crate::time::Instant;
use crate::verdict::Hold;

/// Members fell silent together if their last signs of life lie within this many slots. That is two rounds of probes: a
/// member may have few observers left, and a probe may be lost.
const ONSET_SLOTS: u32 = 16;

/// A silence of one member, as the storm guard counts it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StormSilence {
    last_sign: Instant,
    /// When the reports last showed this silence.
    reported_at: Instant,
}

/// What speaks for a verdict about one member while more than a third are silent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// Nothing.
    Undecided,
    /// A quorum gave it before so many were silent.
    Decided,
    /// The same, and so long ago that the fault which begins now is another one.
    Earlier,
    /// The API server does not hear it either.
    Gone,
}

/// The counts of all members that have said no goodbye, including those in remediation. A fault that rolls from host to
/// host shows only here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Census {
    pub(super) members: usize,
    pub(super) heard: usize,
    pub(super) silent: usize,
    /// Number of the silent ones that are `Dead` or `Deaf`.
    pub(super) decided: usize,
    /// Number of the silent ones that did not fall silent together with the last.
    pub(super) earlier: usize,
}

impl Census {
    const fn is_beyond_a_third(self) -> bool {
        !matches!(Extent::of(self.silent, self.members), Extent::UpToAThird)
    }

    const fn is_beyond_half(self) -> bool {
        matches!(Extent::of(self.silent, self.members), Extent::Most)
    }
}

/// The counts of members, and the state of this steward itself. The hold is decided again for each verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StormGuard {
    /// Number of members that should be heard. Members that are in remediation or have said goodbye do not
    /// count.
    pub(super) known: usize,
    /// Number of these that are silent: suspected, or possibly deaf. Members also count if most of their
    /// observers are silent themselves, and cannot report.
    pub(super) silent: usize,
    /// Number of these that were heard within [`crate::profile::MAJORITY_WINDOW`].
    pub(super) heard: usize,
    pub(super) all: Census,
    /// Whether the API server misses some members too.
    pub(super) has_gone: bool,
    /// When more than a third of all members were last silent.
    beyond_a_third_at: Option<Instant>,
    /// When this steward last missed most members.
    pub(super) most_unheard_at: Instant,
    /// When two or more members were last silent.
    pub(super) several_silent_at: Instant,
    /// Time since which this steward listens.
    pub(super) listens_since: Instant,
    /// The newest late tick of this steward.
    pub(super) late_at: Option<Instant>,
    /// The newest storm or minority, and when it was last there.
    fault: Option<(Hold, Instant)>,
    /// Whether remediations hide a storm from these counts, see [`Self::find_hidden_storm`].
    has_hidden_storm: bool,
    /// The hold that was last reported.
    reported_hold: Option<Hold>,
    /// How long the hold remains after such a fault. Silence during the fault is no evidence.
    linger: Duration,
    /// Time after which silence in a report expires.
    expiry: Duration,
    /// How long a silence counts without reports, if there is no storm.
    tail: Duration,
    /// Time of [`ONSET_SLOTS`].
    onset: Duration,
}

impl StormGuard {
    /// Creates a guard that knows no members.
    #[must_use]
    pub(super) fn new(profile: &Profile, now: Instant) -> Self {
        Self {
            known: 0,
            silent: 0,
            heard: 0,
            all: Census::default(),
            has_gone: false,
            beyond_a_third_at: None,
            most_unheard_at: now,
            several_silent_at: now,
            listens_since: now,
            late_at: None,
            fault: None,
            has_hidden_storm: false,
            reported_hold: None,
            expiry: profile.report_expiry(),
            linger: profile.settling_time() + profile.slot,
            tail: profile.report_tail(),
            onset: profile.slot * ONSET_SLOTS,
        }
    }

    /// Returns the next state of the silence `old`. `is_reported` says whether the reports show it now. A sign of life ends
    /// it at once. In a storm, it outlasts the rests of the observers. Otherwise, the storm would end with each rest.
    #[must_use]
    pub(super) fn follow_silence(
        &self,
        old: Option<StormSilence>,
        is_reported: bool,
        last_sign: Instant,
        now: Instant,
    ) -> Option<StormSilence> {
        if is_reported {
            return Some(StormSilence {
                last_sign,
                reported_at: now,
            });
        }
        let valid = if self.is_storm() || self.all.is_beyond_a_third() {
            DENSE_REST * 2
        } else {
            self.tail
        };
        old.filter(|old| last_sign <= old.last_sign && now.since(old.reported_at) < valid)
    }

    /// Checks whether more than a third of all `members` fell silent together, although some are in remediation now. The
    /// first `Dead` can come before the last silence is counted, and its remediation must not end the storm. Each silence
    /// comes with whether its member is in remediation.
    pub(super) fn find_hidden_storm(&mut self, mut silences: Vec<(StormSilence, bool)>, members: usize) {
        silences.sort_unstable_by_key(|(silence, _)| silence.last_sign);
        let size = members / STORM_DIVISOR + 1;
        let is_together = |group: &[(StormSilence, bool)]| matches!(group, [(first, _), .., (last, _)] if last.last_sign - first.last_sign < self.onset);
        let first = silences.windows(size).position(is_together);
        let last = silences.windows(size).rposition(is_together);
        let group = first
            .zip(last)
            .and_then(|(first, last)| silences.get(first..last + size));
        let group = group.unwrap_or_default();
        let in_remediation = group
            .iter()
            .filter(|(_, is_in_remediation)| *is_in_remediation)
            .count();
        // If all of them are in remediation, a hold protects nobody.
        self.has_hidden_storm = (1..group.len()).contains(&in_remediation);
    }

    /// Whether this number of members in remediation can hide a storm that is not known yet. Only then is
    /// [`Self::find_hidden_storm`] worth its pass over all members.
    #[must_use]
    pub(super) const fn may_hide_storm(&self, in_remediation: usize) -> bool {
        !self.is_storm() && (self.silent + in_remediation) * STORM_DIVISOR > self.known
    }

    /// Counts a member that has fallen silent, or is heard again.
    pub(super) fn count_silent(&mut self, is_silent: bool, is_in_remediation: bool) {
        let change = if is_silent { 1 } else { -1 };
        self.all.silent = self.all.silent.saturating_add_signed(change);
        if !is_in_remediation {
            self.silent = self.silent.saturating_add_signed(change);
        }
    }

    /// Notes a storm or a minority. It must be called at each tick, and after each change of a count. Returns
    /// an event if the hold has changed. A hold is reported only while members are silent.
    pub(super) fn update(&mut self, now: Instant) -> Option<JudgeEvent> {
        if let Some(fault) = self.fault_now(now) {
            self.fault = Some((fault, now));
        }
        if self.all.is_beyond_a_third() {
            self.beyond_a_third_at = Some(now);
        }
        if self.extent(now) == Extent::Most {
            self.most_unheard_at = now;
        }
        if self.all.silent > 1 {
            self.several_silent_at = now;
        }
        let is_any_silent = self.silent > 0 || self.all.silent > self.all.decided;
        let hold = self.shown_hold(now).filter(|_| is_any_silent);
        let has_changed = hold != self.reported_hold;
        self.reported_hold = hold;
        has_changed.then_some(JudgeEvent::Held {
            subject: None,
            hold,
            at: now,
        })
    }

    /// The reason why all verdicts are on hold at `now`. The most serious reason comes first.
    #[must_use]
    pub(super) fn hold(&self, now: Instant) -> Option<Hold> {
        let late = self.is_late(now).then_some(Hold::LateTick);
        self.fault_now(now).or_else(|| self.fault_lately(now)).or(late)
    }

    /// The hold for operators. A storm holds nothing back once each silent member has its verdict.
    #[must_use]
    pub(super) fn shown_hold(&self, now: Instant) -> Option<Hold> {
        let is_handled = self.all.decided > 0 && self.all.decided >= self.all.silent;
        self.hold_of(Standing::Undecided, now).filter(|hold| {
            *hold == Hold::LateTick || !is_handled || *hold == Hold::Minority && !self.misses_the_dead()
        })
    }

    /// Whether deaths explain that this steward misses most members. Up to a third of them do not.
    const fn misses_the_dead(&self) -> bool {
        self.has_gone && self.all.is_beyond_a_third()
    }

    /// The reason why the verdict about a member with this standing is on hold.
    #[must_use]
    pub(super) fn hold_of(&self, standing: Standing, now: Instant) -> Option<Hold> {
        let is_rolling = self.all.is_beyond_a_third()
            || self
                .beyond_a_third_at
                .is_some_and(|at| now.since(at) < self.linger);
        match (self.hold(now), standing) {
            (_, Standing::Gone) => self.is_late(now).then_some(Hold::LateTick),
            (Some(Hold::Minority), _) => Some(Hold::Minority),
            (Some(Hold::Storm), Standing::Earlier) => None,
            (_, Standing::Undecided) if is_rolling => Some(Hold::Storm),
            (hold, _) => hold,
        }
    }

    /// The share of all members that is silent. A host whose observers have all died with it is silent for nobody, so those
    /// that this steward does not hear count towards half.
    #[must_use]
    pub(super) fn extent(&self, now: Instant) -> Extent {
        let Census { heard, earlier, .. } = self.all;
        let (silent, members) = (
            self.all.silent.saturating_sub(earlier),
            self.all.members - earlier,
        );
        match self.all.is_beyond_a_third() {
            false if self.is_minority(now) => Extent::Most,
            false => Extent::UpToAThird,
            true if Extent::of(silent, members) == Extent::Most || heard * 2 < members => Extent::Most,
            true => Extent::UpToHalf,
        }
    }

    fn fault_now(&self, now: Instant) -> Option<Hold> {
        if self.is_minority(now) {
            Some(Hold::Minority)
        } else if self.is_storm() {
            Some(Hold::Storm)
        } else {
            None
        }
    }

    /// When a partition ends, some members are heard before others. The silence of the last ones must not
    /// lead to a `Dead`.
    fn fault_lately(&self, now: Instant) -> Option<Hold> {
        let lately = self.fault.filter(|(_, at)| now.since(*at) < self.linger);
        lately.map(|(fault, _)| fault)
    }

    /// Whether less than half of the members are heard, although few are silent for their observers or only one is left. The fault
    /// then lies with this steward, unless the API server misses them too, and its verdicts grow old.
    #[must_use]
    pub(super) fn is_cut_off(&self, now: Instant) -> bool {
        self.heard * 2 < self.known
            && (!self.all.is_beyond_a_third() || self.heard <= 1)
            && !self.misses_the_dead()
            && now.since(self.listens_since) >= MAJORITY_WINDOW
    }

    /// Whether less than half of the members are heard. A new steward also counts as a minority until one
    /// heartbeat interval has passed.
    fn is_minority(&self, now: Instant) -> bool {
        self.heard * 2 < self.known || now.since(self.listens_since) < HEARTBEAT_INTERVAL
    }

    /// Whether more than a third of the members are silent at once, or more than half in all.
    const fn is_storm(&self) -> bool {
        self.silent * STORM_DIVISOR > self.known || self.has_hidden_storm || self.all.is_beyond_half()
    }

    /// Whether the last late tick was just now. It dropped all older silence. The first new reports must not
    /// be judged before the others have arrived. Otherwise the storm guard would count too few members.
    fn is_late(&self, now: Instant) -> bool {
        self.late_at.is_some_and(|at| now.since(at) < self.expiry)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::StormGuard;
    use crate::profile::Profile;
    use crate::time::Instant;
    use crate::verdict::Hold;

    const NOW: Instant = Instant(100_000_000_000);

    fn guard(known: usize, heard: usize, silent: usize) -> StormGuard {
        StormGuard {
            known,
            silent,
            heard,
            ..StormGuard::new(&Profile::LAN, Instant(1))
        }
    }

    #[test]
    fn a_storm_needs_more_than_a_third_of_the_members() {
        assert_eq!(guard(9, 9, 3).hold(NOW), None);
        assert_eq!(guard(9, 9, 4).hold(NOW), Some(Hold::Storm));
        assert_eq!(guard(3, 3, 1).hold(NOW), None);
        assert_eq!(guard(3, 3, 2).hold(NOW), Some(Hold::Storm));
        assert_eq!(guard(2, 2, 1).hold(NOW), Some(Hold::Storm));
    }

    #[test]
    fn a_steward_that_hears_less_than_half_is_a_minority() {
        assert_eq!(guard(10, 5, 0).hold(NOW), None);
        assert_eq!(guard(10, 4, 0).hold(NOW), Some(Hold::Minority));
        assert_eq!(
            guard(10, 4, 9).hold(NOW),
            Some(Hold::Minority),
            "the most serious reason is reported"
        );
    }

    #[test]
    fn a_storm_holds_verdicts_until_new_silence_can_be_evidence() {
        let mut guard = guard(9, 9, 4);
        guard.update(NOW);
        guard.silent = 1;
        assert_eq!(guard.hold(NOW + Duration::from_millis(139)), Some(Hold::Storm));
        assert_eq!(guard.hold(NOW + Duration::from_millis(140)), None);
    }

    #[test]
    fn hidden_storm_needs_members_that_fell_silent_together() {
        let is_storm = |last_signs: &[(u64, bool)]| {
            let mut guard = guard(4, 3, 1);
            let silences = last_signs.iter().filter_map(|(ms, is_in_remediation)| {
                let last_sign = NOW.before(Duration::from_millis(*ms));
                Some((
                    guard.follow_silence(None, true, last_sign, NOW)?,
                    *is_in_remediation,
                ))
            });
            guard.find_hidden_storm(silences.collect(), 5);
            guard.hold(NOW) == Some(Hold::Storm)
        };
        assert!(is_storm(&[(9_000, false), (9_319, true)]));
        assert!(!is_storm(&[(9_000, false), (9_320, true)]), "one after the other");
        assert!(!is_storm(&[(9_000, false), (100, true)]), "a tainted host flaps");
        assert!(!is_storm(&[(9_000, true), (9_000, true), (100, false)]));
        assert!(!is_storm(&[]));
    }

    #[test]
    fn silence_outlasts_a_rest_only_in_a_storm() {
        let (calm, storm) = (guard(9, 9, 3), guard(9, 9, 4));
        let after = |seconds| NOW + Duration::from_secs(seconds);
        let silence = calm.follow_silence(None, true, NOW, NOW);
        assert!(calm.follow_silence(silence, false, NOW, after(1)).is_none());
        assert!(storm.follow_silence(silence, false, NOW, after(6)).is_some());
        assert!(storm.follow_silence(silence, false, NOW, after(10)).is_none());
        assert!(
            storm.follow_silence(silence, false, after(1), after(1)).is_none(),
            "heard"
        );
    }

    #[test]
    fn a_new_steward_holds_verdicts_for_one_second() {
        let new = StormGuard {
            listens_since: NOW,
            ..guard(9, 9, 0)
        };
        assert_eq!(new.hold(NOW + Duration::from_millis(999)), Some(Hold::Minority));
        assert_eq!(new.hold(NOW + Duration::from_millis(1_000)), None);
    }

    #[test]
    fn a_late_tick_holds_verdicts_until_new_reports_arrive() {
        let late = StormGuard {
            late_at: Some(NOW),
            ..guard(9, 9, 1)
        };
        assert_eq!(late.hold(NOW), Some(Hold::LateTick));
        assert_eq!(late.hold(NOW + Duration::from_millis(50)), None);
    }
}
