//! The clock of an API server, as far as it differs from that of this host. Kubernetes compares times in objects with
//! the clock of the API server, and a host's clock may be hours ahead. This module does no IO.

use std::sync::atomic::{AtomicI64, Ordering};

use hyper::header::HeaderMap;

use detector_core::time::Wall;
use detector_support::exchange::date_ms;

/// A smaller difference counts as none. The server names whole seconds, and its answer is on the way for some time.
const TOLERANCE_MS: i64 = 3_000;

/// The clock of one API server.
#[derive(Debug, Default)]
pub struct ApiClock {
    /// Time in ms that it is ahead of this host's clock. Negative if it is behind.
    ahead_ms: AtomicI64,
}

impl ApiClock {
    /// Handles the headers of an answer that arrives now. `wall` is this host's clock.
    pub fn handle_headers(&self, headers: &HeaderMap, wall: Wall) {
        let Some(date_ms) = date_ms(headers) else {
            return;
        };
        let ahead = date_ms.saturating_sub_unsigned(wall.ms);
        let ahead = if ahead.abs() > TOLERANCE_MS { ahead } else { 0 };
        let before = self.ahead_ms.swap(ahead, Ordering::Relaxed);
        if before == 0 && ahead != 0 {
            tracing::warn!(
                seconds = ahead / 1_000,
                "the API server's clock is ahead of this host's, or behind it; using that of the API server"
            );
        }
    }

    /// Corrects a reading of this host's clock.
    #[must_use]
    pub fn correct(&self, wall: Wall) -> Wall {
        Wall {
            ms: wall
                .ms
                .saturating_add_signed(self.ahead_ms.load(Ordering::Relaxed)),
            ..wall
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use detector_core::time::Instant;
    use hyper::header::DATE;

    /// 2026-01-01T00:02:00Z.
    const TRUE_TIME: u64 = 1_767_225_720_000;

    /// Returns the time that a steward uses if its host's clock shows `ms`.
    fn corrected(ms: u64, date: &'static str) -> u64 {
        let clock = ApiClock::default();
        let wall = Wall { at: Instant(1), ms };
        let headers = [(DATE, date.parse().unwrap_or_else(|_| panic!("{date}")))];
        clock.handle_headers(&headers.into_iter().collect(), wall);
        clock.correct(wall).ms
    }

    #[test]
    fn clock_of_the_api_server_counts_when_that_of_the_host_is_wrong() {
        let date = "Thu, 01 Jan 2026 00:02:00 GMT";
        for host in [TRUE_TIME + 31_939_000, TRUE_TIME - 31_939_000, 0] {
            assert_eq!(corrected(host, date), TRUE_TIME);
        }
        assert_eq!(corrected(TRUE_TIME + 1_234, date), TRUE_TIME + 1_234);
        assert_eq!(corrected(7, "soon"), 7);
    }
}
