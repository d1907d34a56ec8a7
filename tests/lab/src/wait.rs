//! Waits for a condition or a future.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tokio::runtime::{Builder, Runtime};

/// Interval of the checks.
const PACE: Duration = Duration::from_millis(25);

/// Longest pause after a slow check.
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

/// Waits until `holds` returns true. `what` describes the condition for the error.
pub fn until(what: &str, limit: Duration, mut holds: impl FnMut() -> Result<bool>) -> Result<()> {
    let deadline = Instant::now() + limit;
    loop {
        let checked = Instant::now();
        if holds()? {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "not within {limit:?}: {what}");
        pause(PACE, checked);
    }
}

/// Sleeps after a check that began at this time. In an emulated guest, a check takes much processor time, which the processes of
/// the test need. So the pause is longer than `interval` after a slow check.
pub(crate) fn pause(interval: Duration, checked: Instant) {
    let longer = (checked.elapsed() * 4).min(LONGEST_PAUSE);
    std::thread::sleep(interval.max(longer));
}

/// A runtime on the calling thread, so that its sockets stay in the namespace of that thread.
pub fn runtime() -> Result<Runtime> {
    let runtime = Builder::new_current_thread().enable_all().build();
    runtime.context("starting a runtime")
}
