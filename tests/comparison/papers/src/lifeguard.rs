//! The grid of Lifeguard: some members are slow again and again, and the others must not take anybody for dead.
//!
//! Dadgar, Phillips, Currey: "Lifeguard: Local Health Awareness for More Accurate Failure Detection", arXiv 1707.00788.

use std::collections::BTreeSet;
use std::fmt::{self, Display, Formatter};

use anyhow::Result;
use detector_bench::Report;
use detector_sim::cluster::{Cluster, Fault, MS, SECOND, Setup};
use detector_sim::network::ProcessId;
use detector_sim::rng::Rng;
use detector_sim::scenario::{SETTLED, settled};
use serde::{Deserialize, Serialize};

use crate::Plan;
use crate::jobs::run_all;
use crate::outcome::Outcome;

/// Number of members.
pub const MEMBERS: u32 = 128;

/// Length of a run.
pub const LENGTH: u64 = 120 * SECOND;

/// Numbers of slow members.
const SLOW: [usize; 6] = [1, 2, 4, 8, 16, 32];

/// Times for which messages are blocked, in milliseconds.
const BLOCKED_MS: [u64; 5] = [128, 512, 2_048, 8_192, 32_768];

/// Times between two blocks, in milliseconds.
const GAP_MS: [u64; 8] = [1, 4, 16, 64, 256, 1_024, 4_096, 16_384];

/// The part of a slow member whose messages are blocked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Blocked {
    /// The processes. Their messages wait, but the host's kernel answers probes.
    Processes,
    /// The whole host. The packets to its kernel wait, too.
    Host,
}

impl Blocked {
    pub(crate) const ALL: [Self; 2] = [Self::Processes, Self::Host];

    const fn name(self) -> &'static str {
        match self {
            Self::Processes => "processes",
            Self::Host => "host",
        }
    }
}

/// One point of the grid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cell {
    /// What is blocked.
    pub blocked: Blocked,
    /// Number of slow members. They are blocked at the same times.
    pub slow: usize,
    /// Length of a block.
    pub blocked_ms: u64,
    /// Time from the end of a block to the next block.
    pub gap_ms: u64,
}

impl Display for Cell {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        let Self {
            blocked,
            slow,
            blocked_ms,
            gap_ms,
        } = self;
        write!(
            formatter,
            "lifeguard/{}/{slow}/{blocked_ms}/{gap_ms}",
            blocked.name()
        )
    }
}

/// The outcome of one point, for the members that were never slow and for those that were.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CellOutcome {
    /// Verdicts about members that were never slow. The paper counts these.
    pub healthy: Outcome,
    /// Verdicts about slow members.
    pub slow: Outcome,
}

/// Runs one point of the grid.
#[must_use]
pub fn run_cell(cell: &Cell, seed: u64) -> CellOutcome {
    let setup = Setup {
        replicas: Some(MEMBERS as usize),
        is_strict: false,
        ..Setup::new(seed, MEMBERS)
    };
    let mut cluster = settled(setup, 0.0);
    let slow: BTreeSet<u32> = Rng::new(seed, 0x6c67)
        .choose(cell.slow, MEMBERS)
        .into_iter()
        .collect();
    for host in &slow {
        block_again_and_again(&mut cluster, *host, cell);
    }
    cluster.run(SETTLED + LENGTH);
    let healthy = (0..MEMBERS).filter(|host| !slow.contains(host)).collect();
    CellOutcome {
        healthy: Outcome::of_hosts(&cluster, &healthy),
        slow: Outcome::of_hosts(&cluster, &slow),
    }
}

fn block_again_and_again(cluster: &mut Cluster, host: u32, cell: &Cell) {
    let (length, gap) = (cell.blocked_ms * MS, cell.gap_ms * MS);
    let mut at = SETTLED;
    while at < SETTLED + LENGTH {
        for process in [ProcessId::agent(host), ProcessId::steward(host)] {
            cluster.at(at, Fault::StopProcess(process, length));
        }
        if cell.blocked == Blocked::Host {
            cluster.at(at, Fault::StallReceivePath(host, length));
        }
        at += length + gap;
    }
}

/// The whole grid for one kind of block.
pub(crate) fn grid(blocked: Blocked) -> impl Iterator<Item = Cell> {
    let pairs = |slow| BLOCKED_MS.into_iter().map(move |blocked_ms| (slow, blocked_ms));
    let points = SLOW.into_iter().flat_map(pairs);
    points.flat_map(move |(slow, blocked_ms)| {
        GAP_MS.into_iter().map(move |gap_ms| Cell {
            blocked,
            slow,
            blocked_ms,
            gap_ms,
        })
    })
}

/// The published results, and each difference between the paper's set-up and this one.
pub(crate) const NOTES: &[&str] = &[
    "Lifeguard (arXiv 1707.00788): over its grid, SWIM has 339,002 false positives, and Lifeguard 5,193.",
    "The paper's 128 members are real memberlist processes. Ours are simulated, with the real state machines.",
    "The paper counts an event at each of 128 members. We count the verdicts of three stewards, as only these decide.",
    "The ends of the grid are the paper's. The values between them are powers of two and four.",
    "The paper repeats each point. Here each point runs once by default, and no figure is scaled up.",
    "All slow members are blocked at the same times. The stewards run on three of the members, and can be slow.",
];

/// Runs the grid for each kind of block, and adds the sums over its points.
pub(crate) fn run(plan: &Plan, report: &mut Report) -> Result<()> {
    for blocked in Blocked::ALL {
        let mut runs = plan.select(grid(blocked));
        // The seeds are random, so a part of the runs covers the grid evenly.
        runs.sort_by_key(|run| run.seed);
        let label = format!("lifeguard/{}", blocked.name());
        // Each kind of block gets half of the time.
        let limit = plan.grid_limit.map(|limit| limit / 2);
        let cells = run_all(report, &label, runs, limit, |run| run_cell(&run.case, run.seed))?;
        if cells.is_empty() {
            continue;
        }
        report.count(format!("{label}/runs"), cells.len());
        report.count(format!("{label}/grid"), grid(blocked).count());
        let healthy: Outcome = cells.iter().map(|(_, cell)| cell.healthy).sum();
        let slow: Outcome = cells.iter().map(|(_, cell)| cell.slow).sum();
        healthy.add_to(report, &format!("{label}/healthy"));
        slow.add_to(report, &format!("{label}/slow"));
    }
    Ok(())
}
