//! Options of `bench tradeoff`.

use std::path::PathBuf;

use clap::Args;

use crate::absolute_path;

/// Measures detection time against mistaken verdicts: four detectors, five settings each, one trace of faults.
#[derive(Debug, Args)]
pub struct TradeoffOptions {
    /// Length of the trace: each round has six deaths and 24 faults, and takes 21 s for each setting
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u16).range(1..=200))]
    pub rounds: u16,
    /// Settings of each detector, from 1 (the fastest) to 5
    #[arg(
        long = "setting",
        value_name = "NUMBERS",
        value_delimiter = ',',
        default_value = "1,2,3,4,5",
        value_parser = clap::value_parser!(u8).range(1..=5)
    )]
    pub settings: Vec<u8>,
    /// Seed of the trace
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Writes the figures to this file, and draws them beside it as an SVG. If it exists, the bench continues it
    #[arg(long, value_name = "FILE", value_parser = absolute_path)]
    pub json: Option<PathBuf>,
}
