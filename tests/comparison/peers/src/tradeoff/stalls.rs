//! Notices when the machine itself keeps processes waiting. All nodes share it, so a mistake then says nothing about the
//! trace.

use std::io;
use std::ops::Range;
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::Result;
use detector::thread;
use detector_lab::moment::Moment;
use rustix::process::setpriority_process;
use rustix::thread::{CpuSet, gettid, sched_getaffinity, sched_setaffinity};

/// A thread on each processor sleeps so long, again and again.
const SLEEP: Duration = Duration::from_millis(4);
/// A sleep that takes longer is a stall, in ms. The fastest detectors bear about 20 ms.
const STALL_MS: f64 = 14.0;

/// The threads that watch the processors. They end with this value.
#[derive(Debug)]
pub(super) struct StallWatch {
    stalls: Receiver<io::Result<Range<u64>>>,
    _lifeline: Arc<()>,
}

impl StallWatch {
    /// Starts to watch.
    pub(super) fn start() -> Result<Self> {
        let (sender, stalls) = mpsc::channel();
        let lifeline = Arc::new(());
        let allowed = sched_getaffinity(None)?;
        for processor in (0..CpuSet::MAX_CPU).filter(|processor| allowed.is_set(*processor)) {
            let (sender, lifeline) = (sender.clone(), Arc::downgrade(&lifeline));
            thread::start("stalls", false, move |_| {
                watch(processor, &lifeline, &sender).or_else(|error| sender.send(Err(error)))
            })?;
        }
        Ok(Self {
            stalls,
            _lifeline: lifeline,
        })
    }

    /// Returns the stalls since the last call, on `CLOCK_MONOTONIC`.
    pub(super) fn take(&self) -> io::Result<Vec<Range<u64>>> {
        self.stalls.try_iter().collect()
    }
}

/// Watches one processor, with the priority of the detectors.
fn watch(processor: usize, lifeline: &Weak<()>, stalls: &Sender<io::Result<Range<u64>>>) -> io::Result<()> {
    let mut only = CpuSet::new();
    only.set(processor);
    sched_setaffinity(None, &only)?;
    setpriority_process(Some(gettid()), -20)?;
    let mut last = Moment::now();
    while lifeline.strong_count() > 0 {
        std::thread::sleep(SLEEP);
        let now = Moment::now();
        if now.ms_since(last) > STALL_MS && stalls.send(Ok(last.monotonic_ns..now.monotonic_ns)).is_err() {
            break;
        }
        last = now;
    }
    Ok(())
}
