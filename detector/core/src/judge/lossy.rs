//! Whether the link of a living host loses packets. That is a cause of an evacuation, and changes no verdict.
//!
//! As for `Dead`, three conditions must hold:
//!
//! 1. A quorum of observers has lost at least a tenth of its newest probes.
//! 2. Each of them reaches its other subjects well. So neither the observer nor the whole network is at fault.
//! 3. The difference is too large for chance.

use crate::message::LossCount;
use crate::profile::{AGENT_STALE, Profile};
use crate::time::Instant;

/// An observer needs this number of probes to the subject, and as many to its other subjects.
const MIN_PROBES: u16 = 16;

/// The loss to its other subjects is at most this part of the loss to the subject.
const CONTRAST: u32 = 4;

/// If all links lose the same share of packets, a [`surprise`] of this size has a chance of about e⁻³⁰ = 10⁻¹³.
const SURPRISE: f64 = 30.0;

/// The conditions must hold for this number of probe slots: 3 s in `lan`. A burst that has ended is still in the counts then,
/// so their newest quarter must show the loss too.
const LASTS_SLOTS: u32 = 150;

/// The newest counts of one observer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ObservedLoss {
    arrived: Instant,
    subject: LossCount,
    /// The sum of its other subjects.
    others: LossCount,
}

impl ObservedLoss {
    /// `all` is the sum of all its subjects.
    pub(super) const fn new(subject: LossCount, all: LossCount, arrived: Instant) -> Self {
        let others = LossCount {
            probes: all.probes.saturating_sub(subject.probes),
            lost: all.lost.saturating_sub(subject.lost),
            lost_lately: all.lost_lately.saturating_sub(subject.lost_lately),
        };
        Self {
            arrived,
            subject,
            others,
        }
    }

    /// Whether the link to the subject is lossy, and the others are not nearly as bad.
    fn stands_out(&self) -> bool {
        let (subject, others) = (self.subject, self.others);
        let product = |lost: u16, probes: u16| u64::from(lost) * u64::from(probes);
        subject.probes.min(others.probes) >= MIN_PROBES
            && subject.is_lossy()
            && product(subject.lost, others.probes)
                >= product(others.lost, subject.probes) * u64::from(CONTRAST)
    }

    const fn has_lost_a_tenth(&self) -> bool {
        self.subject.lost >= self.subject.probes.div_ceil(10)
    }
}

/// The state of one subject's link.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum LinkState {
    #[default]
    Clean,
    /// The conditions have held since this time.
    Doubtful(Instant),
    /// They have held long enough. Half of the loss keeps this state, so that it does not flap.
    Lossy,
}

impl LinkState {
    /// Weighs the counts of the observers. Returns their sum if the link is lossy.
    pub(super) fn update<'a>(
        &mut self,
        observed: impl Iterator<Item = &'a ObservedLoss> + Clone,
        quorum: usize,
        profile: &Profile,
        now: Instant,
    ) -> Option<LossCount> {
        let recent = observed.filter(|loss| now.since(loss.arrived) < AGENT_STALE);
        let witnesses = recent.clone().filter(|loss| loss.stands_out());
        let subject: LossCount = recent.clone().map(|loss| loss.subject).sum();
        let is_proven = witnesses.clone().filter(|loss| loss.has_lost_a_tenth()).count() >= quorum
            && surprise(subject, recent.map(|loss| loss.others).sum()) >= SURPRISE;
        let goes_on = subject.lost_lately >= (subject.probes / 4).div_ceil(10);
        *self = match *self {
            Self::Lossy if witnesses.count() >= quorum => Self::Lossy,
            _ if !is_proven => Self::Clean,
            Self::Clean => Self::Doubtful(now),
            Self::Doubtful(since) if now.since(since) < profile.slot * LASTS_SLOTS || !goes_on => *self,
            Self::Doubtful(_) | Self::Lossy => Self::Lossy,
        };
        matches!(self, Self::Lossy).then_some(subject)
    }
}

/// How much better two loss rates explain both counts than one rate does: the logarithm of the likelihood ratio.
fn surprise(one: LossCount, other: LossCount) -> f64 {
    let likelihood = |count: LossCount| {
        let parts = [count.lost, count.probes.saturating_sub(count.lost)];
        let parts = parts.into_iter().filter(|part| *part > 0).map(f64::from);
        parts
            .map(|part| part * (part / f64::from(count.probes)).ln())
            .sum::<f64>()
    };
    likelihood(one) + likelihood(other) - likelihood([one, other].into_iter().sum())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Eight observers, each with its losses of 32 probes to the subject, and of 224 to the others.
    fn observed(lost: [u16; 8], of_others: u16, at: Instant) -> [ObservedLoss; 8] {
        lost.map(|lost| {
            let all = LossCount {
                probes: 256,
                lost: lost + of_others,
                lost_lately: lost,
            };
            ObservedLoss::new(
                LossCount {
                    probes: 32,
                    lost,
                    lost_lately: lost / 4,
                },
                all,
                at,
            )
        })
    }

    /// The seconds in which the link is lossy, if each has these counts.
    fn lossy_seconds(seconds: &[([u16; 8], u16)]) -> Vec<u64> {
        let mut state = LinkState::default();
        let lossy = (0..).zip(seconds).filter(|(second, (lost, of_others))| {
            let now = Instant(0) + Duration::from_secs(*second);
            state
                .update(observed(*lost, *of_others, now).iter(), 5, &Profile::LAN, now)
                .is_some()
        });
        lossy.map(|(second, _)| second).collect()
    }

    #[test]
    fn each_condition_is_needed() {
        let is_found = |lost, of_others| !lossy_seconds(&[(lost, of_others); 4]).is_empty();
        assert!(is_found([4; 8], 0) && is_found([9, 9, 9, 9, 9, 0, 0, 0], 4));
        assert!(!is_found([3; 8], 0), "less than a tenth");
        assert!(!is_found([20, 20, 20, 20, 0, 0, 0, 0], 0), "no quorum");
        assert!(!is_found([16; 8], 29), "the other subjects are not clean");
        assert!(!is_found([4; 8], 6), "it may be chance");
    }

    #[test]
    fn loss_must_last_and_ends_at_half_of_its_threshold() {
        let [high, half, low] = [9, 2, 1].map(|lost| ([lost; 8], 0));
        let seconds = [high, high, high, half, high, high, high, high, half, low, half];
        assert_eq!(lossy_seconds(&seconds), [7, 8]);
    }

    #[test]
    fn burst_that_has_ended_is_no_lossy_link() {
        let (mut state, now) = (
            LinkState::Doubtful(Instant(0)),
            Instant(0) + Duration::from_secs(4),
        );
        let mut counts = observed([9; 8], 0, now);
        counts
            .iter_mut()
            .skip(3)
            .for_each(|loss| loss.subject.lost_lately = 0);
        assert_eq!(state.update(counts.iter(), 5, &Profile::LAN, now), None);
    }

    #[test]
    fn old_counts_and_an_observer_of_one_subject_prove_nothing() {
        let (mut state, at) = (LinkState::Lossy, Instant(0));
        let counts = observed([9; 8], 0, at);
        assert!(state.update(counts.iter(), 5, &Profile::LAN, at).is_some());
        assert_eq!(
            state.update(counts.iter(), 5, &Profile::LAN, at + AGENT_STALE),
            None
        );
        let only = LossCount {
            probes: 99,
            lost: 50,
            lost_lately: 9,
        };
        assert!(!ObservedLoss::new(only, only, at).stands_out());
    }
}
