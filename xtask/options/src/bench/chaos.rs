//! Options of `bench chaos`.

use std::path::PathBuf;

use clap::Args;

use crate::absolute_path;

/// Causes random faults on five nodes, and fails at the first violation of a promise.
#[derive(Debug, Args)]
pub struct ChaosOptions {
    /// Time in which new rounds of faults begin, in minutes
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=1_440))]
    pub minutes: u64,
    /// Seed of the faults
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Begins with this round of the seed, to repeat a violation
    #[arg(long, default_value_t = 1, value_name = "NUMBER", value_parser = clap::value_parser!(u16).range(1..))]
    pub first_round: u16,
    /// Forces a database without a proof instead. The bench must then find a second writer, and fail
    #[arg(long)]
    pub control: bool,
    /// Writes the report to this file. After a failure, the lab's logs are beside it, in a directory that ends in .logs
    #[arg(long, value_name = "FILE", value_parser = absolute_path)]
    pub json: Option<PathBuf>,
}
