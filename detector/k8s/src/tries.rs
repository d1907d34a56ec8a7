//! How a call is tried: how often and for how long. The writer and the API double follow these rules.

use std::time::Duration;

use crate::call::Call;
use detector_core::backoff::{Backoff, with_jitter};
use detector_core::profile::{LONGEST_TRY, WRITE_TIMEOUT};
use detector_core::time::Instant;

/// Maximum number of tries of one call.
pub const MAX_TRIES: u32 = 6;

/// Base of the pauses between tries.
const PAUSE: Duration = Duration::from_millis(20);

/// Longest pause between two tries.
const MAX_PAUSE: Duration = Duration::from_millis(1_000);

/// A slow answer counts for this time.
const LATENCY_MEMORY: Duration = Duration::from_secs(30);

/// The longest time limit of a first try. So a call that hangs is still repeated soon.
const LONGEST_FIRST_TRY: Duration = Duration::from_secs(4);

/// How long the slow ones among the recent answers of an API server have taken.
#[derive(Clone, Copy, Debug, Default)]
pub struct Latency {
    took: Duration,
    at: Instant,
}

impl Latency {
    /// Notes an answer. Much faster ones do not count, as a read says little about a write.
    pub fn note(&mut self, took: Duration, now: Instant) {
        if took >= self.at(now) / 2 {
            *self = Self { took, at: now };
        }
    }

    /// The latency at this time.
    #[must_use]
    pub fn at(&self, now: Instant) -> Duration {
        if now.since(self.at) < LATENCY_MEMORY {
            self.took
        } else {
            Duration::ZERO
        }
    }
}

/// Time limit of a try, after `tried` failed ones. Then its connection is closed.
///
/// The first try is short, because the API server may have died with the host. But it has thrice the measured `latency`, or it
/// would cancel a write that is about to land. The limit then doubles, so that a slow webhook or etcd answers at last. Only a
/// write that costs a pod keeps the short limit.
#[must_use]
pub fn time_limit(call: &Call, tried: u32, latency: Duration) -> Duration {
    let first = latency.saturating_mul(3).clamp(WRITE_TIMEOUT, LONGEST_FIRST_TRY);
    let growing = Backoff::new(first, LONGEST_TRY).pause(tried.saturating_add(1));
    match call {
        Call::Delete {
            may_be_late: false, ..
        }
        | Call::Evict { .. } => WRITE_TIMEOUT,
        // A confirmation expires before a second try could start.
        Call::Delete {
            may_be_late: true, ..
        } => LONGEST_TRY,
        // It has only one try too, and the Lease would expire during a long one.
        // The writes of a forced move must outlast a slow webhook. The version of their object stops one that is late.
        Call::ReleaseLease { .. } | Call::ChangeNode { .. } | Call::Force { .. } | Call::FailPod { .. } => {
            first.max(WRITE_TIMEOUT * 4)
        }
        // The API server has just answered the ledger, so a delay is more likely a webhook.
        Call::Taints { .. } | Call::ChangePod { .. } => growing.max(WRITE_TIMEOUT * 2),
        _ => growing,
    }
}

/// Pause number `n` between tries. Half of it is random, so that calls that failed together are not repeated
/// together.
#[must_use]
pub fn pause(n: u32, random: u64) -> Duration {
    with_jitter(Backoff::new(PAUSE, MAX_PAUSE).pause(n.saturating_add(1)), random)
}

/// Pause before the next try of a call, after `tried` failed ones. The second try follows at once, as it uses another
/// connection.
#[must_use]
pub fn pause_before(tried: u32, random: u64) -> Duration {
    if tried > 1 {
        pause(tried - 1, random)
    } else {
        Duration::ZERO
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_limit_follows_the_latency_but_not_for_a_delete() {
        let (mut latency, start) = (Latency::default(), Instant(1_000_000_000));
        let ms = Duration::from_millis;
        let limit = |call: &Call, latency: Latency, after| time_limit(call, 0, latency.at(start + ms(after)));
        let read = Call::Read(crate::read::Read::Ledger);
        latency.note(ms(20), start);
        assert_eq!(limit(&read, latency, 0), WRITE_TIMEOUT);
        latency.note(ms(900), start);
        latency.note(ms(20), start + ms(1));
        assert_eq!(limit(&read, latency, 29_000), ms(2_700));
        assert_eq!(limit(&read, latency, 30_000), WRITE_TIMEOUT);
        let delete = Call::Delete {
            pod: crate::objects::PodRef::default(),
            resource_version: String::new(),
            has_no_grace: false,
            may_be_late: false,
        };
        assert_eq!(limit(&delete, latency, 0), WRITE_TIMEOUT);
        latency.note(ms(15_000), start);
        assert_eq!(limit(&read, latency, 0), LONGEST_FIRST_TRY);
    }

    #[test]
    fn pauses_grow_up_to_the_maximum() {
        for n in 1..40 {
            let (least, most) = (pause(n, 0), pause(n, u64::MAX - 1));
            assert!(least <= most && most <= MAX_PAUSE, "{n}: {least:?} {most:?}");
        }
        assert_eq!(pause(1, 0), PAUSE);
        assert!(pause(5, 0) > pause(4, 0));
    }
}
