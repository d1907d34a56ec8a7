//! Options of `bench scale`.

use std::path::PathBuf;

use clap::Args;

use crate::absolute_path;

/// Measures how verdicts and traffic depend on the size of the cluster, in the simulation.
#[derive(Debug, Args)]
pub struct ScaleOptions {
    /// Numbers of nodes, with commas between them. 10,000 nodes take very long.
    #[arg(long, value_delimiter = ',', default_value = "100,1000", value_parser = clap::value_parser!(u32).range(3..=10_000))]
    pub nodes: Vec<u32>,
    /// Deaths for each size
    #[arg(long, default_value_t = 30)]
    pub kills: usize,
    /// Measures the loss of one of three zones instead, beside one death. Above 300 nodes, it measures only the verdicts.
    #[arg(long, conflicts_with = "kills")]
    pub groups: bool,
    /// Puts half of the nodes behind a firewall instead, and counts the API requests in each of so many seconds.
    #[arg(long, value_name = "SECONDS", conflicts_with_all = ["kills", "groups"])]
    pub firewall: Option<u64>,
    /// Seed of all random numbers. The same seed gives the same figures.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Writes the figures to this file
    #[arg(long, value_name = "FILE", value_parser = absolute_path)]
    pub json: Option<PathBuf>,
}
