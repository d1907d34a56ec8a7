//! Pauses that double.

use std::time::Duration;

use crate::time::nanos;

/// The pauses between the attempts at something that keeps failing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
}

impl Backoff {
    /// The first failure is followed by `first`, and each further one by twice the pause before, up to `longest`.
    #[must_use]
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Self { first, longest }
    }

    /// The pause after so many failures in a row.
    #[must_use]
    pub fn pause(self, failures: u32) -> Duration {
        let doubled = |doublings| self.first.saturating_mul(2_u32.saturating_pow(doublings));
        let pause = failures.checked_sub(1).map_or(Duration::ZERO, doubled);
        pause.min(self.longest)
    }

    /// The pause that follows `last`, for a caller that counts no failures. Zero is followed by the first pause.
    #[must_use]
    pub fn after(self, last: Duration) -> Duration {
        last.saturating_mul(2).max(self.first).min(self.longest)
    }
}

/// A random time between half of `pause` and all of it, so that attempts that failed together are not repeated together.
#[must_use]
pub fn with_jitter(pause: Duration, random: u64) -> Duration {
    let half = pause / 2;
    half + Duration::from_nanos(random % nanos(half).max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_their_limit() {
        let ms = Duration::from_millis;
        let backoff = Backoff::new(ms(10), ms(50));
        let pauses = [0, 1, 2, 3, 4, u32::MAX].map(|failures| backoff.pause(failures));
        assert_eq!(pauses, [0, 10, 20, 40, 50, 50].map(ms));
        let next = [0, 10, 20, 40, 50, u64::MAX].map(|last| backoff.after(ms(last)));
        assert_eq!(next, [10, 20, 40, 50, 50, 50].map(ms));
    }

    #[test]
    fn jitter_takes_at_most_half_of_a_pause() {
        let ns = Duration::from_nanos;
        let pauses = [0, 49, 50].map(|random| with_jitter(ns(100), random));
        assert_eq!(pauses, [50, 99, 50].map(ns));
        assert_eq!(with_jitter(Duration::ZERO, 7), Duration::ZERO);
    }
}
