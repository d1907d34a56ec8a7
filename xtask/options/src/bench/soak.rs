//! Options of `bench soak`.

use std::path::PathBuf;

use clap::Args;

use crate::absolute_path;

/// Runs nine agents under changing load for a long time, and finds what grows.
#[derive(Debug, Args)]
pub struct SoakOptions {
    /// Duration in minutes
    #[arg(long, default_value_t = 60)]
    pub minutes: u64,
    /// Seed of the load and the restarts
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Runs four Kubernetes nodes with armed gates instead, kills their agents, and counts the dropped packets
    #[arg(long)]
    pub gates: bool,
    /// Writes the figures to this file
    #[arg(long, value_name = "FILE", value_parser = absolute_path)]
    pub json: Option<PathBuf>,
}
