//! Finds the fastest other detector that makes as few mistakes. This module does no IO.
//!
//! Two points are compared only on the faults that count for both. Their own rates would not do: a fault's length decides
//! both its result and its share of the time, so a rate depends on which faults a mesh skipped.

use serde::Serialize;

use super::results::{Point, tenths};

/// A point beside its best rival.
#[derive(Debug, PartialEq, Serialize)]
pub(super) struct Comparison<'a> {
    peer: &'a str,
    setting: &'a str,
    fault: &'a str,
    pub(super) rival: &'a str,
    pub(super) rival_setting: &'a str,
    /// How much longer the point's median time is than the rival's.
    pub(super) behind_ms: f64,
    /// Number of faults that count for both, and the mistakes of each in them.
    pub(super) shared_faults: usize,
    mistakes: usize,
    rival_mistakes: usize,
}

/// Compares `point` with the fastest other detector that makes no more mistakes in the same faults.
pub(super) fn best<'a>(point: &'a Point, all: &'a [Point]) -> Option<Comparison<'a>> {
    all.iter()
        .filter(|other| other.peer != point.peer && other.fault == point.fault)
        .filter_map(|other| compare(point, other))
        .filter(|pair| pair.shared_faults > 0 && pair.rival_mistakes <= pair.mistakes)
        .max_by(|one, other| one.behind_ms.total_cmp(&other.behind_ms))
}

/// Compares two points. `None` means that one of them missed most deaths.
fn compare<'a>(point: &'a Point, rival: &'a Point) -> Option<Comparison<'a>> {
    let pairs = point.mistakes_by_fault.iter().zip(&rival.mistakes_by_fault);
    let shared = pairs.filter_map(|(own, other)| own.zip(*other));
    Some(Comparison {
        peer: &point.peer,
        setting: &point.setting,
        fault: &point.fault,
        rival: &rival.peer,
        rival_setting: &rival.setting,
        behind_ms: tenths(point.detect_p50_ms? - rival.detect_p50_ms?),
        shared_faults: shared.clone().count(),
        mistakes: shared.clone().map(|(own, _)| own).sum(),
        rival_mistakes: shared.map(|(_, other)| other).sum(),
    })
}

#[cfg(test)]
mod tests {
    use super::{Point, best};

    /// `faults` has the mistakes in each fault as a digit, or `-` for a skipped one.
    fn point(peer: &str, ms: f64, faults: &str) -> Point {
        let mut point = Point::default();
        (point.peer, point.detect_p50_ms) = (peer.to_owned(), Some(ms));
        point.mistakes_by_fault = faults
            .chars()
            .map(|digit| digit.to_string().parse().ok())
            .collect();
        point
    }

    #[test]
    fn only_a_rival_with_as_few_mistakes_in_the_same_faults_is_ahead() {
        let all = [
            point("ours", 30.0, "0011"),
            point("careless", 20.0, "0111"),
            point("partly measured", 25.0, "01--"),
            point("not measured", 10.0, "----"),
            point("rival", 42.0, "0011"),
            point("slow", 60.0, "0001"),
        ];
        let ours = point("ours", 50.0, "0011");
        let found = best(&ours, &all).map(|pair| (pair.rival, pair.behind_ms));
        assert_eq!(found, Some(("rival", 8.0)));
    }

    #[test]
    fn skipped_faults_neither_help_nor_hurt() {
        let (whole, partial) = ([point("whole", 50.0, "0011")], [point("partial", 30.0, "--11")]);
        for ([point], rivals, behind_ms) in [(&whole, &partial, 20.0), (&partial, &whole, -20.0)] {
            let found = best(point, rivals).map(|pair| {
                (
                    pair.behind_ms,
                    pair.shared_faults,
                    pair.mistakes,
                    pair.rival_mistakes,
                )
            });
            assert_eq!(found, Some((behind_ms, 2, 2, 2)));
        }
    }
}
