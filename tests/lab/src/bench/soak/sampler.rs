//! Samples all agents and stewards regularly, on a thread of its own.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use rustix::process::Pid;

use super::usage::Usage;
use crate::processes::{command_line, find_role};

/// The option that names the host of an agent or a steward.
const NAME: &str = "--node-name=";

/// The usage of a process at a moment.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Sample {
    /// Time since the start of the first part, in seconds.
    pub(super) at_s: f64,
    /// The part of the run, from 0.
    pub(super) part: usize,
    /// Process id. It tells the incarnations of an agent or a steward apart.
    pub(super) process: i32,
    pub(super) usage: Usage,
}

/// All samples, by host.
pub(super) type Samples = BTreeMap<String, Vec<Sample>>;

/// The thread that takes samples until it is stopped.
#[derive(Debug)]
pub(super) struct Sampler {
    shared: Arc<Shared>,
    /// The thread ends when this is dropped.
    lifeline: Option<Sender<()>>,
    thread: Option<JoinHandle<Result<()>>>,
}

#[derive(Debug, Default)]
struct Shared {
    samples: Mutex<Samples>,
    part: AtomicUsize,
}

impl Sampler {
    /// Starts to sample the descendants of this process.
    pub(super) fn start(interval: Duration) -> Self {
        let shared = Arc::new(Shared::default());
        let of_thread = Arc::clone(&shared);
        let (lifeline, end) = channel();
        Self {
            shared,
            lifeline: Some(lifeline),
            thread: Some(std::thread::spawn(move || of_thread.run(interval, &end))),
        }
    }

    /// Says that the next part of the run begins.
    pub(super) fn begin(&self, part: usize) {
        self.shared.part.store(part, Ordering::Relaxed);
    }

    /// Stops the thread and returns all samples.
    pub(super) fn stop(mut self) -> Result<Samples> {
        self.end()?;
        let mut samples = self.shared.samples.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(std::mem::take(&mut *samples))
    }

    fn end(&mut self) -> Result<()> {
        drop(self.lifeline.take());
        let Some(thread) = self.thread.take() else {
            return Ok(());
        };
        thread
            .join()
            .map_err(|_| anyhow!("the thread that samples panicked"))?
    }
}

impl Drop for Sampler {
    fn drop(&mut self) {
        if let Err(error) = self.end() {
            eprintln!("the samples are incomplete: {error:#}");
        }
    }
}

impl Shared {
    fn run(&self, interval: Duration, end: &Receiver<()>) -> Result<()> {
        let started = Instant::now();
        let mut next = started;
        while end.recv_timeout(next.saturating_duration_since(Instant::now()))
            == Err(RecvTimeoutError::Timeout)
        {
            next += interval;
            let part = self.part.load(Ordering::Relaxed);
            for process in processes()? {
                let name = command_line(process)
                    .iter()
                    .find_map(|word| Some(word.strip_prefix(NAME)?.to_owned()));
                // The process may end at any time. If a host is never sampled, the comparison fails.
                let (Some(name), Ok(usage)) = (name, Usage::read(process)) else {
                    continue;
                };
                let sample = Sample {
                    at_s: (started.elapsed().as_secs_f64() * 10.0).round() / 10.0,
                    part,
                    process: process.as_raw_pid(),
                    usage,
                };
                let mut samples = self.samples.lock().unwrap_or_else(PoisonError::into_inner);
                samples.entry(name).or_default().push(sample);
            }
        }
        Ok(())
    }
}

/// All agents and stewards that this process has started.
fn processes() -> Result<Vec<Pid>> {
    let of_role = |role| find_role(std::process::id(), "detector", role);
    Ok([of_role("agent")?, of_role("steward")?].concat())
}
