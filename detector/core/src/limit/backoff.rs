//! The pause between the requests of one flow. It grows quickly with failures, and shrinks slowly with successes, so
//! that thousands of agents do not all return to a server that has only just caught up.

use std::time::Duration;

use crate::backoff::with_jitter;
use crate::time::Instant;

/// Pause after the first failure. It is short, because the next connection may lead to a healthy server.
pub(crate) const FIRST_PAUSE: Duration = Duration::from_millis(20);

/// Factor by which a failure lengthens the pause. A success only halves it.
const GROWTH: u32 = 4;

/// A success ends a pause of up to this length at once.
const SHORT_PAUSE: Duration = Duration::from_millis(100);

/// A flow that has sent nothing for this time starts without a pause. It is longer than any try.
const MEMORY: Duration = Duration::from_secs(30);

/// The state of a flow in which a request has failed.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    pause: Duration,
    /// The pause with its jitter.
    gap: Duration,
    /// When the pause last grew.
    grown_at: Instant,
    /// When the present gap ends.
    next_at: Instant,
    /// Until when the server has asked to wait.
    retry_at: Instant,
    is_failing: bool,
}

impl Backoff {
    pub(super) const fn pause(&self) -> Duration {
        self.pause
    }

    /// Whether the last request that ended has failed.
    pub(super) const fn is_failing(&self) -> bool {
        self.is_failing
    }

    /// When the next request may start.
    pub(super) fn ready_at(&self) -> Instant {
        self.next_at.max(self.retry_at)
    }

    pub(super) fn is_outdated(&self, now: Instant) -> bool {
        now > self.ready_at() + MEMORY
    }

    pub(super) fn handle_start(&mut self, now: Instant) {
        self.next_at = now + self.gap;
    }

    pub(super) fn handle_success(&mut self, now: Instant, random: u64) {
        self.is_failing = false;
        let pause = if self.pause > SHORT_PAUSE {
            self.pause / 2
        } else {
            Duration::ZERO
        };
        self.set_pause(pause, now, random);
    }

    /// Lengthens the pause up to `longest`. Requests that were in flight together count as one failure.
    pub(super) fn handle_failure(
        &mut self,
        started_at: Instant,
        longest: Duration,
        now: Instant,
        random: u64,
    ) {
        self.is_failing = true;
        if started_at >= self.grown_at {
            self.grown_at = now;
            let grown = self.pause.saturating_mul(GROWTH).max(FIRST_PAUSE).min(longest);
            self.set_pause(grown.max(self.pause), now, random);
        }
    }

    /// Waits as long as the server asks, and up to half as long again: it has told many clients the same time.
    pub(super) fn handle_retry_after(&mut self, asked: Duration, now: Instant, random: u64) {
        self.retry_at = self.retry_at.max(now + asked / 2 + with_jitter(asked, random));
    }

    fn set_pause(&mut self, pause: Duration, now: Instant, random: u64) {
        self.pause = pause;
        self.gap = with_jitter(pause, random);
        self.next_at = now + self.gap;
    }
}
