//! Experiments of published papers, repeated in the simulation. The report names each published result, its source, and
//! each difference in the set-up.

pub mod farm;
mod jobs;
pub mod lease;
pub mod lifeguard;
pub mod outcome;
pub mod rapid;

use std::fmt::{self, Display, Formatter};
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use detector_bench::Report;
use detector_sim::rng::mix;
use serde_json::json;

use self::lifeguard::Blocked;

/// The runs that the user wants.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Seed of all random numbers.
    pub seed: u64,
    /// Runs of each experiment, and of each point of a grid.
    pub repetitions: u32,
    /// Only experiments whose names begin with this text run.
    pub only: String,
    /// After this time, no further point of Lifeguard's grid starts. None: the whole grid runs.
    pub grid_limit: Option<Duration>,
}

/// Repeats the experiments, and prints the published results above ours. Each run is a part of the report.
pub fn run(plan: &Plan, json: Option<&Path>) -> Result<()> {
    let papers = [
        (
            plan.select(Blocked::ALL.into_iter().flat_map(lifeguard::grid))
                .len(),
            lifeguard::NOTES,
        ),
        (plan.select(rapid::Case::ALL).len(), rapid::NOTES),
        (plan.select(farm::points()).len(), farm::NOTES),
    ];
    ensure!(
        papers.iter().any(|(runs, _)| *runs > 0),
        "--only: no experiment begins with {:?}; the names begin with lifeguard/, rapid/ or farm/",
        plan.only
    );
    for (_, notes) in papers.iter().filter(|(runs, _)| *runs > 0) {
        eprintln!("{}\n", notes.join("\n  - "));
    }
    let config = json!({"seed": plan.seed, "papers": papers.map(|(_, notes)| notes)});
    detector_bench::ensure_comparable(json, &config, &["seed"])?;
    detector_bench::run("papers", config, json, |report| measure(plan, report)).map(drop)
}

/// Does the runs that the report lacks, and adds the series of all that it then has.
pub fn measure(plan: &Plan, report: &mut Report) -> Result<()> {
    lifeguard::run(plan, report)?;
    rapid::run(plan, report)?;
    farm::run(plan, report)
}

impl Plan {
    /// The runs of these cases. A case has the same seed whatever else runs.
    fn select<C: Copy + Display>(&self, cases: impl IntoIterator<Item = C>) -> Vec<Run<C>> {
        let chosen = cases
            .into_iter()
            .filter(|case| case.to_string().starts_with(&self.only));
        let runs = chosen.flat_map(|case| (0..self.repetitions).map(move |repetition| (case, repetition)));
        runs.map(|(case, repetition)| {
            let start = mix(self.seed ^ mix(repetition.into()));
            let seed = case
                .to_string()
                .bytes()
                .fold(start, |seed, byte| mix(seed ^ u64::from(byte)));
            Run {
                case,
                // JSON readers keep 53 bits of a number.
                seed: seed >> 11,
            }
        })
        .collect()
    }
}

/// One run of one case.
#[derive(Clone, Copy, Debug)]
struct Run<C> {
    case: C,
    seed: u64,
}

impl<C: Display> Display for Run<C> {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}, seed {}", self.case, self.seed)
    }
}
