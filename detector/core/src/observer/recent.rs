//! The results of the newest regular probes of one link. They show a link that loses packets, although its host is never silent
//! for long.

use crate::message::LossCount;

/// Number of probes that all observers of a subject count together: 5 s in `lan`.
const PROBES: usize = 256;

/// The results, one bit each.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RecentProbes {
    /// The lowest bit is the newest probe. It is set if the probe was lost.
    lost: u128,
    probes: u32,
}

impl RecentProbes {
    /// Adds a result. Only two losses in a row count, or one pause of the host would look like a bad link for 5 s.
    pub(super) fn record(&mut self, is_lost: bool) {
        if !is_lost || self.lost.trailing_ones() < 2 {
            self.lost = (self.lost << 1) | u128::from(is_lost);
            self.probes = self.probes.saturating_add(1);
        }
    }

    /// Takes the newest loss back, as an echo was only late. A busy host or a full queue causes that.
    pub(super) const fn forgive(&mut self) {
        self.lost &= self.lost.wrapping_sub(1);
    }

    /// The share of this observer, if the subject has this number of them.
    pub(super) fn count(self, observers: usize) -> LossCount {
        let share = u32::try_from(PROBES / observers.max(2)).unwrap_or(u128::BITS);
        let probes = self.probes.min(share);
        let lost_of = |newest: u32| {
            let lost = self.lost.unbounded_shl(u128::BITS - newest).count_ones();
            lost.try_into().unwrap_or_default()
        };
        LossCount {
            probes: probes.try_into().unwrap_or_default(),
            lost: lost_of(probes),
            lost_lately: lost_of(probes / 4),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::RecentProbes;

    /// Probes and losses. `x` is a loss, `.` an echo, and `!` a late echo.
    fn count(results: &str, observers: usize) -> (u16, u16) {
        let mut recent = RecentProbes::default();
        for result in results.chars() {
            match result {
                '!' => recent.forgive(),
                _ => recent.record(result == 'x'),
            }
        }
        let count = recent.count(observers);
        (count.probes, count.lost)
    }

    #[test]
    fn pauses_and_late_echoes_hardly_count() {
        assert_eq!(count("", 8), (0, 0));
        assert_eq!(count("x.x.xx.", 8), (7, 4));
        assert_eq!(count(".xxxxxxxx.", 8), (4, 2));
        assert_eq!(count("!x!.x!x.", 8), (5, 1));
    }

    #[test]
    fn fewer_observers_count_more_probes_each() {
        let results = "x...".repeat(100);
        assert_eq!(count(&results, 8), (32, 8));
        assert_eq!(count(&results, 3), (85, 21));
        assert_eq!(count(&results, 1), (128, 32));
    }
}
