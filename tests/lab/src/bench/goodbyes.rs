//! Measures how soon every steward knows the goodbye of an agent. It needs no guest and no emulation.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use detector_core::identity::MemberId;
use detector_core::verdict::Verdict;
use rustix::process::Signal;

use super::signals::ms;
use crate::lab::Launcher;
use crate::mesh::{Mesh, MeshOptions};
use crate::progress::Progress;

/// Time limit of all steps that take only a moment by design.
const WAIT_LIMIT: Duration = Duration::from_secs(60);
/// The node whose agent says goodbye.
const NODE: &str = "node-1";

/// Measures the time from SIGTERM to an agent until the last of three stewards has the verdict `Away`, in ms.
/// Repeats this `rounds` times.
pub fn measure(
    detector: &Path,
    launcher: Launcher,
    rounds: usize,
    progress: &mut Progress,
) -> Result<Vec<f64>> {
    let options = MeshOptions {
        nodes: 5,
        ..MeshOptions::new("word", detector.to_owned(), launcher)
    };
    let mut mesh = Mesh::up(&options, progress)?;
    let mut samples = Vec::new();
    let stewards: Vec<String> = mesh.stewards().map(str::to_owned).collect();
    let member = MemberId::of_node(NODE);
    for _ in 0..rounds {
        let signalled_at = Instant::now();
        mesh.signal(NODE, Signal::TERM)?;
        // The stewards are asked one after the other without a pause. Each answer takes a fraction of a
        // millisecond.
        for steward in &stewards {
            while mesh.steward(steward)?.of(member).map(|status| status.verdict) != Some(Verdict::Away) {
                ensure!(signalled_at.elapsed() < WAIT_LIMIT, "{steward} heard no goodbye");
            }
        }
        samples.push(ms(signalled_at.elapsed()));
        mesh.await_end(NODE)?;
        mesh.start(NODE)?;
        mesh.await_ready(WAIT_LIMIT)?;
    }
    ensure!(
        mesh.false_verdicts()?.is_empty(),
        "a steward declared a living node dead"
    );
    mesh.down()?;
    Ok(samples)
}
