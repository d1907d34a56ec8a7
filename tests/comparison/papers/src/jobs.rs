//! Runs independent simulations on all processors. Each simulation has its own seed, so their order changes nothing.
#![expect(
    clippy::disallowed_methods,
    reason = "each thread runs whole simulations, the results are sorted, and only the number of runs depends on time"
)]

use std::fmt::Display;
use std::io::Write as _;
use std::num::NonZero;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use detector_bench::Report;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::Run;

/// A note about the progress appears after each of so many parts of the jobs.
const NOTES: usize = 10;

/// Runs the jobs that the report lacks, and saves each as a part. After `limit`, no further job starts. Returns
/// the case and the result of each part whose name starts with `label`, also of earlier ones.
pub(crate) fn run_all<C, R>(
    report: &mut Report,
    label: &str,
    mut jobs: Vec<Run<C>>,
    limit: Option<Duration>,
    run: impl Fn(&Run<C>) -> R + Sync,
) -> Result<Vec<(String, R)>>
where
    C: Display + Sync,
    R: Send + Serialize + DeserializeOwned,
{
    jobs.retain(|job| !report.has_finished(&job.to_string()));
    let next = AtomicUsize::new(0);
    let started = Instant::now();
    let is_in_time = || limit.is_none_or(|limit| started.elapsed() < limit);
    let (sender, results) = mpsc::channel();
    let work = |sender: mpsc::Sender<_>| {
        while is_in_time()
            && let Some(job) = jobs.get(next.fetch_add(1, Ordering::Relaxed))
        {
            let result = catch_unwind(AssertUnwindSafe(|| run(job)));
            let result =
                result.map_err(|_| anyhow!("{job}: the simulation broke a limit, see the message above"));
            if sender.send((job, result)).is_err() {
                // Another job has failed.
                return;
            }
        }
    };
    let threads = thread::available_parallelism().map_or(1, NonZero::get);
    thread::scope(|scope| {
        for _ in 0..threads.min(jobs.len()) {
            let sender = sender.clone();
            scope.spawn(|| work(sender));
        }
        // The channel ends with the last worker.
        drop(sender);
        for (done, (job, result)) in results.into_iter().enumerate() {
            let record = (job.case.to_string(), result?);
            report.part(&job.to_string(), |report| report.record(record))?;
            note_progress(label, done + 1, jobs.len());
        }
        anyhow::Ok(())
    })?;
    let mut results: Vec<(String, R)> = report.records(label)?;
    results.sort_by(|(one, _), (other, _)| one.cmp(other));
    Ok(results)
}

fn note_progress(label: &str, done: usize, all: usize) {
    if done * NOTES / all != (done - 1) * NOTES / all {
        let _ignored = writeln!(std::io::stderr(), "{label}: {done} of {all} runs");
    }
}
