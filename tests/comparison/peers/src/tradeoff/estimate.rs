//! Estimates that stay comparable when meshes skip different slots of the trace. This module does no IO.

use super::tally::Outcome;
use super::trace::Slot;

/// Half the width of a 95 % confidence interval, in standard errors.
const CONFIDENCE: f64 = 1.96;

/// A median time in ms. A value is missing if the silences ended too early to show it.
#[derive(Debug, PartialEq)]
pub(super) struct Median {
    pub(super) ms: Option<f64>,
    /// The ends of its 95 % confidence interval.
    pub(super) interval_ms: [Option<f64>; 2],
}

/// Estimates the median time to a verdict (Kaplan-Meier, with Greenwood's variance).
///
/// `undetected_ms` has the lengths of the silences that ended without a verdict. Each shows that the verdict takes longer
/// than that. Leaving them out would favour a detector whose times vary, because short silences show only its fast verdicts.
pub(super) fn median(detected_ms: &[f64], undetected_ms: &[f64]) -> Median {
    let mut times = detected_ms.to_vec();
    times.sort_unstable_by(f64::total_cmp);
    let (mut undetected_share, mut greenwood, mut steps) = (1.0, 0.0, Vec::new());
    for (rank, &ms) in times.iter().enumerate() {
        let longer = undetected_ms.iter().filter(|length| **length >= ms).count();
        let waiting = (times.len() - rank + longer) as f64;
        undetected_share *= 1.0 - 1.0 / waiting;
        // After the last silence the share is 0, and so is its error.
        greenwood += 1.0 / (waiting * (waiting - 1.0).max(1.0));
        steps.push((ms, undetected_share, undetected_share * greenwood.sqrt()));
    }
    let half_at = |errors: f64| {
        // The product may miss an exact half by rounding.
        let step = steps
            .iter()
            .find(|(_, share, error)| share + errors * error <= 0.5 + 1e-9);
        step.map(|(ms, ..)| *ms)
    };
    Median {
        ms: half_at(0.0),
        interval_ms: [-CONFIDENCE, CONFIDENCE].map(half_at),
    }
}

/// Estimates the mistakes in a slot: the mean of the counted faults of its kind that are nearest in length. For a fault that
/// counts, this is its own result, except that loss gets the mean of its rate. `None` means that none of its kind counts.
pub(super) fn mistakes(slot: &Slot, faults: &[&Outcome]) -> Option<f64> {
    let alike = || {
        faults
            .iter()
            .filter(|fault| fault.counts && fault.slot.is_like(slot))
    };
    let distance = |fault: &Outcome| fault.slot.length.abs_diff(slot.length);
    let least = alike().map(|fault| distance(fault)).min()?;
    let nearest = || alike().filter(|fault| distance(fault) == least);
    let sum: usize = nearest().map(|fault| fault.mistakes()).sum();
    Some(sum as f64 / nearest().count() as f64)
}

#[cfg(test)]
mod tests {
    use super::{Median, median};

    #[test]
    fn median_of_detected_silences_is_the_usual_one() {
        let times: Vec<f64> = (1..=100).rev().map(f64::from).collect();
        let expected = Median {
            ms: Some(50.0),
            interval_ms: [Some(41.0), Some(60.0)],
        };
        assert_eq!(median(&times, &[]), expected);
        assert_eq!(median(&[7.0], &[]).ms, Some(7.0));
        assert_eq!(median(&[], &[]).ms, None);
    }

    #[test]
    fn undetected_silence_counts_only_up_to_its_length() {
        let with = |undetected_ms: &[f64]| median(&[10.0, 20.0, 30.0], undetected_ms).ms;
        assert_eq!(with(&[5.0; 4]), Some(20.0));
        assert_eq!(with(&[25.0; 4]), Some(30.0));
        assert_eq!(with(&[500.0; 4]), None);
    }
}
