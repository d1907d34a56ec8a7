//! Pauses that double.

use std::time::Duration;

/// The pauses between the attempts at something that keeps failing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    /// Number of failures before the one that is followed by `first`.
    grace: u32,
    shortest: Duration,
}

impl Backoff {
    /// The first failure is followed by `first`, and each further one by twice the pause before, up to `longest`.
    #[must_use]
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Self {
            first,
            longest,
            grace: 0,
            shortest: Duration::ZERO,
        }
    }

    /// The same pauses, but they begin one failure later.
    #[must_use]
    pub const fn from_second_failure(self) -> Self {
        Self { grace: 1, ..self }
    }

    /// The same pauses, but none is shorter than this.
    #[must_use]
    pub const fn at_least(self, shortest: Duration) -> Self {
        Self { shortest, ..self }
    }

    /// The pause after so many failures in a row.
    #[must_use]
    pub fn pause(self, failures: u32) -> Duration {
        let doubled = |doublings| self.first.saturating_mul(2_u32.saturating_pow(doublings));
        let pause = failures
            .checked_sub(self.grace + 1)
            .map_or(Duration::ZERO, doubled);
        pause.min(self.longest).max(self.shortest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_between_their_limits() {
        let ms = Duration::from_millis;
        let pauses = |backoff: Backoff| [0, 1, 2, 3, 4, u32::MAX].map(|failures| backoff.pause(failures));
        let plain = Backoff::new(ms(10), ms(50));
        assert_eq!(pauses(plain), [0, 10, 20, 40, 50, 50].map(ms));
        assert_eq!(
            pauses(plain.from_second_failure()),
            [0, 0, 10, 20, 40, 50].map(ms)
        );
        assert_eq!(pauses(plain.at_least(ms(15))), [15, 15, 20, 40, 50, 50].map(ms));
    }
}
