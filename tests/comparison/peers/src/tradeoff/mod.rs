//! `cargo xtask bench tradeoff`: detection time against mistaken verdicts. Any detector is fast if it may be wrong.
//!
//! ```text
//! trace ─▶ replay, in one mesh of each contender ─▶ tally ─▶ estimate ─▶ results: JSON ─▶ rival, svg
//! ```
//! The four meshes of a setting run side by side, so that noise of the machine hits all of them.

mod contender;
mod estimate;
mod replay;
mod results;
mod rival;
mod stalls;
mod svg;
mod tally;
mod trace;

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use detector::thread;
use detector_lab::progress::Progress;
use xtask_options::TradeoffOptions;

use self::contender::CONTENDERS;
use self::replay::Replay;
use self::results::Point;
use self::stalls::StallWatch;
use self::trace::{CALM, Slot};
use crate::usage::Reading;

/// Number of nodes in each mesh. Each node is then observed by all others.
const NODES: u8 = 9;
/// Time limit for all nodes to meet. If a busy start splits foca's mesh, it calls the other part only every 65 s.
const JOIN_LIMIT: Duration = Duration::from_secs(140);
/// Wait after the start. All detectors then know their round trips.
const WARM_UP: Duration = Duration::from_secs(3);
/// Each mesh gets the trace so much later than the one before, so that their suspicions do not compete for the processors.
const STAGGER: Duration = Duration::from_millis(330);

/// Runs the bench.
pub(crate) fn run(options: &TradeoffOptions, detector: &Path) -> Result<ExitCode> {
    let trace: Arc<[Slot]> = trace::generate(options.seed, options.rounds).into();
    results::run(options, &trace, |setting| {
        let mut progress = Progress::terminal();
        let length: Duration = trace.iter().map(Slot::total).sum();
        progress.print(format!("setting {setting}: {} s of faults", length.as_secs()));
        measure(setting, &trace, detector, &mut progress)
    })
}

/// Replays the trace in one mesh of each contender.
fn measure(setting: u8, trace: &Arc<[Slot]>, detector: &Path, progress: &mut Progress) -> Result<Vec<Point>> {
    let (mut meshes, mut replays) = (Vec::new(), Vec::new());
    for contender in &CONTENDERS {
        let mesh = contender.start(setting, detector);
        meshes.push((contender, mesh.with_context(|| contender.name())?));
    }
    for (contender, mesh) in &mut meshes {
        let is_ready = mesh.await_ready(JOIN_LIMIT)?;
        ensure!(is_ready, "{}: {}", contender.name(), mesh.describe_missing());
        replays.push(Replay::new(mesh.as_ref())?);
    }
    std::thread::sleep(WARM_UP);
    let (watch, mut stalls) = (StallWatch::start()?, Vec::new());
    let mut threads = Vec::new();
    for (turn, replay) in (0..).zip(replays) {
        let trace = Arc::clone(trace);
        // Other load must not change the lengths of the faults.
        threads.push(thread::start("replay", true, move |_| {
            std::thread::sleep(STAGGER * turn);
            replay.run(&trace)
        })?);
    }
    let read = || -> Result<Vec<Reading>> {
        let readings = meshes.iter().map(|(_, mesh)| Reading::new(&mesh.hosts()?));
        readings.collect()
    };
    let before = read()?;
    std::thread::sleep(CALM);
    let after = read()?;
    let usages = after
        .iter()
        .zip(&before)
        .map(|(after, before)| after.since(before));
    let mut points = Vec::new();
    for (((contender, mesh), thread), usage) in meshes.iter_mut().zip(threads).zip(usages) {
        let bounds = thread.join().map_err(|_| anyhow!("a replay panicked"))??;
        stalls.extend(watch.take()?);
        let outcomes = tally::outcomes(&mesh.pairs(), mesh.take_entries()?, trace, &bounds, &stalls);
        points.extend(Point::all(contender, setting, &outcomes, usage));
    }
    progress.print(format!(
        "setting {setting}: the machine stalled {} times",
        stalls.len()
    ));
    Ok(points)
}
