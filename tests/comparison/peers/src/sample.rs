//! The times at which one death became known.

use std::fmt::{self, Display, Formatter};

/// Times in ms from the power cut. A time is missing if too few nodes knew of the death within the limit.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Sample {
    /// The first node knows.
    pub(crate) first_ms: Option<f64>,
    /// Half of the nodes that should know of the death know of it.
    pub(crate) median_ms: Option<f64>,
    /// All of them know.
    pub(crate) last_ms: Option<f64>,
}

impl Sample {
    /// Creates a sample from the times of the nodes that know. `expected` is the number of nodes that should know.
    pub(crate) fn new(mut known_ms: Vec<f64>, expected: usize) -> Self {
        known_ms.sort_unstable_by(f64::total_cmp);
        let time = |rank: usize| known_ms.get(rank.checked_sub(1)?).copied();
        Self {
            first_ms: time(1),
            median_ms: time(expected.div_ceil(2)),
            last_ms: time(expected),
        }
    }
}

impl Display for Sample {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        let time = |ms: Option<f64>| ms.map_or_else(|| "-".to_owned(), |ms| format!("{ms:.1}"));
        write!(
            formatter,
            "known after {}, {} and {} ms",
            time(self.first_ms),
            time(self.median_ms),
            time(self.last_ms)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::Sample;

    #[test]
    fn nodes_that_do_not_know_come_last() {
        let times = |first_ms, median_ms, last_ms| Sample {
            first_ms,
            median_ms,
            last_ms,
        };
        assert_eq!(
            Sample::new(vec![9.0, 1.0, 4.0], 3),
            times(Some(1.0), Some(4.0), Some(9.0))
        );
        assert_eq!(Sample::new(vec![9.0, 1.0], 4), times(Some(1.0), Some(9.0), None));
        assert_eq!(Sample::new(vec![1.0], 8), times(Some(1.0), None, None));
        assert_eq!(Sample::new(Vec::new(), 8), times(None, None, None));
    }
}
