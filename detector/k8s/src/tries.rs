//! How a call is tried: how often and for how long. The writer and the API double follow these rules.

use std::time::Duration;

use crate::call::Call;
use detector_core::backoff::{Backoff, with_jitter};
use detector_core::profile::{LONGEST_TRY, WRITE_TIMEOUT};

/// Maximum number of tries of one call.
pub const MAX_TRIES: u32 = 6;

/// Base of the pauses between tries.
const PAUSE: Duration = Duration::from_millis(20);

/// Longest pause between two tries.
const MAX_PAUSE: Duration = Duration::from_millis(1_000);

/// Time limit of a try, after `tried` failed ones. Then its connection is closed.
///
/// The first try is short, because the API server may have died with the host. The limit then doubles, so that a slow
/// webhook or etcd answers at last. Only a write that costs a pod keeps the short limit.
#[must_use]
pub fn time_limit(call: &Call, tried: u32) -> Duration {
    let growing = Backoff::new(WRITE_TIMEOUT, LONGEST_TRY).pause(tried.saturating_add(1));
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
            WRITE_TIMEOUT * 4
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
    fn pauses_grow_up_to_the_maximum() {
        for n in 1..40 {
            let (least, most) = (pause(n, 0), pause(n, u64::MAX - 1));
            assert!(least <= most && most <= MAX_PAUSE, "{n}: {least:?} {most:?}");
        }
        assert_eq!(pause(1, 0), PAUSE);
        assert!(pause(5, 0) > pause(4, 0));
    }
}
