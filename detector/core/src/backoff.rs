//! Pauses that double.

use std::time::Duration;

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
    }
}
