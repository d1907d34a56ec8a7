//! The rule that decides when a silence is a suspicion, and when it is `Dead`. It only calculates with the
//! probes that able observers lost after the last sign of life.

use std::time::Duration;

use crate::profile::{DEAF_AFTER, EVIDENCE, LOSS_FLOOR, MIN_LOSSES, Profile, quorum};
use crate::time::Instant;

/// The minimum values that a silence must reach.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Threshold {
    /// Number of observers that must have lost at least [`MIN_LOSSES`] probes each.
    pub(super) quorum: usize,
    /// Time from the first loss of all observers to the last.
    pub(super) span: Duration,
    /// Sum of the weights of all losses: Σ losses·ln(1/q̂). Here q̂ is the estimated loss rate of a link.
    pub(super) weight: f64,
}

impl Threshold {
    /// The threshold for `Dead`. `observers` is the number of observers of the subject.
    #[must_use]
    pub(super) const fn dead(observers: usize, profile: &Profile) -> Self {
        Self {
            quorum: quorum(observers),
            span: profile.window,
            weight: EVIDENCE,
        }
    }

    /// The threshold for a suspicion: half the window, half the evidence and half the quorum. If half of the
    /// cluster is cut off, half of each subject's observers are cut off too. With a whole quorum, the storm
    /// guard would then count only a third of the lost members.
    #[must_use]
    pub(super) fn suspected(observers: usize, profile: &Profile) -> Self {
        Self {
            quorum: quorum(observers).div_ceil(2),
            ..Self::dead(observers, profile).half()
        }
    }

    /// The threshold for `Dead` of a host that the API server does not hear either. Most of its observers may have died with
    /// it, and `reporters` are left.
    #[must_use]
    pub(super) fn gone(reporters: usize, profile: &Profile) -> Self {
        Self {
            quorum: reporters.clamp(1, 2),
            span: profile.window,
            weight: EVIDENCE,
        }
    }

    /// The threshold for `Deaf`. It needs the same evidence over a longer time, as `Deaf` is less urgent.
    #[must_use]
    pub(super) fn deaf(observers: usize, profile: &Profile) -> Self {
        Self {
            span: profile.window.max(DEAF_AFTER),
            ..Self::dead(observers, profile)
        }
    }

    /// The same quorum with half of the time and half of the evidence.
    #[must_use]
    pub(super) fn half(self) -> Self {
        Self {
            span: self.span / 2,
            weight: self.weight / 2.0,
            ..self
        }
    }

    /// The threshold for the storm guard: two observers and a quarter of the window. It needs no quorum, as
    /// the other observers may be silent like the subject, and cannot report. One observer is not enough, as
    /// a lying one could then hold every verdict. The time is short, so that most storms are counted
    /// before their first member can be `Dead`.
    #[must_use]
    pub(super) fn storm_suspicion(observers: usize, profile: &Profile) -> Self {
        Self {
            quorum: quorum(observers).min(2),
            span: profile.window / 4,
            weight: 0.0,
        }
    }
}

/// The probes that one able observer lost after the last sign of life.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct ObserverSilence {
    /// Number of lost probes, at least 1.
    pub(super) losses: usize,
    /// Latest time at which the first of them can have been sent.
    pub(super) first: Instant,
    /// Earliest time at which the last of them can have been sent.
    pub(super) last: Instant,
    /// Weight of one loss, see [`loss_weight`].
    pub(super) weight: f64,
}

/// The losses of all observers together.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct SilenceTotals {
    /// Number of observers that lost at least [`MIN_LOSSES`] probes each.
    pub(super) silent: usize,
    /// Number of losses of all observers.
    pub(super) losses: usize,
    /// When the first and the last of the lost probes were sent.
    pub(super) between: Option<(Instant, Instant)>,
    /// The longest time between the losses of one observer. It comes from one clock, so no error of an offset shortens it.
    pub(super) own_span: Duration,
    /// Sum of the weights of all losses: Σ losses·ln(1/q̂).
    pub(super) weight: f64,
}

impl SilenceTotals {
    /// Adds the losses of one more observer.
    #[expect(clippy::cast_precision_loss, reason = "at most a few thousand losses")]
    pub(super) fn add(&mut self, silence: ObserverSilence) {
        self.silent += usize::from(silence.losses >= MIN_LOSSES);
        self.losses += silence.losses;
        self.weight += silence.losses as f64 * silence.weight;
        let (first, last) = self.between.unwrap_or((silence.first, silence.last));
        self.between = Some((first.min(silence.first), last.max(silence.last)));
    }

    /// Time from the first loss to the last.
    #[must_use]
    pub(super) fn span(&self) -> Duration {
        self.between
            .map_or(Duration::ZERO, |(first, last)| last.since(first))
            .max(self.own_span)
    }

    /// Whether all three minimum values are reached.
    #[must_use]
    pub(super) fn meets(&self, threshold: &Threshold) -> bool {
        self.silent >= threshold.quorum && self.span() >= threshold.span && self.weight >= threshold.weight
    }
}

/// The weight of one loss on a link that loses the share `estimate` of all probes: ln(1/`estimate`). The
/// estimate counts as at least [`LOSS_FLOOR`]. A loss weighs nothing if the link loses everything, or if the
/// estimate is not a number.
#[must_use]
pub(super) fn loss_weight(estimate: f64) -> f64 {
    if estimate.is_nan() {
        return 0.0;
    }
    -estimate.clamp(LOSS_FLOOR, 1.0).ln()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{ObserverSilence, SilenceTotals, Threshold, loss_weight};
    use crate::profile::Profile;
    use crate::time::Instant;

    const MS: u64 = 1_000_000;
    const START: u64 = 1_000 * MS;

    fn silence(losses: usize, first: u64, last: u64) -> ObserverSilence {
        ObserverSilence {
            losses,
            first: Instant(START + first * MS),
            last: Instant(START + last * MS),
            weight: loss_weight(0.02),
        }
    }

    fn totals(silences: &[ObserverSilence]) -> SilenceTotals {
        let mut totals = SilenceTotals::default();
        silences.iter().for_each(|silence| totals.add(*silence));
        totals
    }

    const DEAD_OF_EIGHT: Threshold = Threshold::dead(8, &Profile::LAN);

    #[test]
    fn five_silent_observers_of_eight_mean_dead() {
        let five = [
            silence(3, 0, 100),
            silence(3, 5, 110),
            silence(3, 9, 120),
            silence(3, 1, 90),
            silence(3, 2, 95),
        ];
        let all = totals(&five);
        assert_eq!(
            (all.silent, all.losses, all.span()),
            (5, 15, Duration::from_millis(120))
        );
        assert!(all.meets(&DEAD_OF_EIGHT));
    }

    #[test]
    fn dead_needs_a_silent_quorum() {
        let four = [silence(30, 0, 300); 4];
        assert!(!totals(&four).meets(&DEAD_OF_EIGHT));
        let fifth_lost_two = [four.as_slice(), &[silence(2, 0, 300)]].concat();
        assert!(!totals(&fifth_lost_two).meets(&DEAD_OF_EIGHT));
        let fifth_lost_three = [four.as_slice(), &[silence(3, 0, 300)]].concat();
        assert!(totals(&fifth_lost_three).meets(&DEAD_OF_EIGHT));
    }

    #[test]
    fn dead_needs_losses_over_a_whole_window() {
        let short = [silence(12, 0, 119); 8];
        assert!(!totals(&short).meets(&DEAD_OF_EIGHT));
        let one_ends_later = [short.as_slice(), &[silence(3, 60, 120)]].concat();
        assert!(totals(&one_ends_later).meets(&DEAD_OF_EIGHT));
    }

    #[test]
    fn losses_on_a_lossy_link_weigh_less() {
        let mut lossy = [silence(3, 0, 130); 5];
        lossy
            .iter_mut()
            .for_each(|silence| silence.weight = loss_weight(0.5));
        assert!(!totals(&lossy).meets(&DEAD_OF_EIGHT), "15 losses of 0.69");
        lossy.iter_mut().for_each(|silence| silence.losses = 11);
        assert!(totals(&lossy).meets(&DEAD_OF_EIGHT), "55 losses of 0.69");
    }

    #[test]
    fn a_suspicion_needs_half_of_the_evidence() {
        let half = [silence(3, 0, 60); 3];
        assert!(totals(&half).meets(&Threshold::suspected(8, &Profile::LAN)));
        assert!(!totals(&half).meets(&DEAD_OF_EIGHT));
        assert!(!totals(&[silence(9, 0, 60); 2]).meets(&Threshold::suspected(8, &Profile::LAN)));
        assert!(!totals(&[silence(3, 0, 59); 5]).meets(&Threshold::suspected(8, &Profile::LAN)));
        assert_eq!(
            Threshold::suspected(3, &Profile::FAST).span,
            Duration::from_millis(30)
        );
    }

    #[test]
    fn silence_without_losses_meets_no_threshold() {
        assert!(!SilenceTotals::default().meets(&DEAD_OF_EIGHT));
        assert!(!SilenceTotals::default().meets(&Threshold::dead(0, &Profile::LAN)));
    }

    #[test]
    fn loss_estimates_outside_their_range_are_limited() {
        assert!((loss_weight(0.02) - 3.912).abs() < 1e-3);
        assert_eq!(loss_weight(0.0).to_bits(), loss_weight(0.02).to_bits());
        assert_eq!(loss_weight(-5.0).to_bits(), loss_weight(0.02).to_bits());
        for all_lost in [1.0, 2.0, f64::INFINITY, f64::NAN] {
            assert_eq!(loss_weight(all_lost), 0.0);
        }
    }
}
