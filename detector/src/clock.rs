//! IO: the only place that reads clocks, the boot id and random numbers.

use std::sync::LazyLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};
use tokio::time::{Interval, MissedTickBehavior};

use detector_core::identity::BootId;
use detector_core::time::{Instant, Wall};

/// Time of CLOCK_MONOTONIC. The kernel programs read the same clock with `bpf_ktime_get_ns`.
#[must_use]
pub fn now() -> Instant {
    read(ClockId::Monotonic)
}

/// The time of CLOCK_BOOTTIME, the clock of the gate, at this monotonic time. Only a suspend makes them differ.
#[must_use]
pub fn since_boot(at: Instant) -> Instant {
    // In this order, the result is never ahead of the kernel's clock.
    at + read(ClockId::Boottime).since(now())
}

#[expect(clippy::disallowed_methods, reason = "the IO file for clocks")]
fn read(clock: ClockId) -> Instant {
    let time = clock_gettime(clock);
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    let nanos = u64::try_from(time.tv_nsec).unwrap_or(0);
    Instant(seconds.saturating_mul(1_000_000_000).saturating_add(nanos))
}

/// Time of CLOCK_MONOTONIC and of the wall clock. The wall clock is only for people.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "the IO file for clocks")]
pub fn wall() -> Wall {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Wall {
        at: now(),
        ms: u64::try_from(since.as_millis()).unwrap_or(u64::MAX),
    }
}

/// Sleeps until `at`, but at most for a minute: the `poll_timeout` of a state machine may be
/// [`Instant::NEVER`].
#[expect(clippy::disallowed_methods, reason = "the IO file for clocks")]
pub async fn sleep_until(at: Instant) {
    const MAX_SLEEP: Duration = Duration::from_secs(60);
    tokio::time::sleep(at.since(now()).min(MAX_SLEEP)).await;
}

/// A timer that ticks at once, and then in each `period`. All these timers of a process count from the same moment. So
/// their ticks share a wake-up, which costs more than most checks.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "the IO file for clocks")]
pub fn shared_interval(period: Duration) -> Interval {
    static ORIGIN: LazyLock<tokio::time::Instant> = LazyLock::new(tokio::time::Instant::now);
    let mut interval = tokio::time::interval_at(*ORIGIN, period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Skip);
    interval
}

/// The id of this boot. This is the id that the kubelet reads: a node that is itself a container may show another
/// one than the kernel. So the agent reads the file of the host's first process, if it can.
///
/// # Errors
/// `/proc` is not mounted.
pub fn boot_id() -> std::io::Result<BootId> {
    std::fs::read_to_string("/proc/1/root/proc/sys/kernel/random/boot_id")
        .or_else(|_| std::fs::read_to_string("/proc/sys/kernel/random/boot_id"))
        .map(|text| BootId::of(&text))
}

/// A random number that is not zero.
///
/// # Errors
/// The kernel has no random numbers yet. This can happen shortly after the machine has started.
#[expect(clippy::disallowed_methods, reason = "the IO file for randomness")]
pub fn random() -> std::io::Result<u64> {
    let mut bytes = [0; 8];
    getrandom::fill(&mut bytes).map_err(|error| std::io::Error::other(error.to_string()))?;
    Ok(u64::from_ne_bytes(bytes).max(1))
}

/// 32 random bytes for a new key.
///
/// # Errors
/// The same as for [`random`].
#[expect(clippy::disallowed_methods, reason = "the IO file for randomness")]
pub fn random_key() -> std::io::Result<[u8; 32]> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(|error| std::io::Error::other(error.to_string()))?;
    Ok(bytes)
}
