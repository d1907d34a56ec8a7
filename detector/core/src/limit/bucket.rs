//! A token bucket.

use std::time::Duration;

use crate::time::Instant;

/// Holds up to `burst` tokens, and gains one in each `interval`. It starts full.
#[derive(Clone, Debug)]
pub(crate) struct Bucket {
    interval: Duration,
    burst: u32,
    /// When all tokens are back.
    full_at: Instant,
}

impl Bucket {
    pub(crate) const fn new(interval: Duration, burst: u32) -> Self {
        Self {
            interval,
            burst,
            full_at: Instant(0),
        }
    }

    /// When a token can be taken so that `kept` others remain.
    pub(crate) fn ready_at(&self, kept: u32) -> Instant {
        let may_be_missing = self.burst.saturating_sub(kept).saturating_sub(1);
        self.full_at.before(self.interval.saturating_mul(may_be_missing))
    }

    /// Takes a token. The caller has waited for [`Self::ready_at`].
    pub(crate) fn take(&mut self, now: Instant) {
        self.full_at = self.full_at.max(now) + self.interval;
    }
}
