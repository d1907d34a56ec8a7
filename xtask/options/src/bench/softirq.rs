//! Options of `bench softirq`.

use std::path::PathBuf;

use clap::Args;

use crate::{KERNELS, PROFILES};

/// Values of the detector's `--softirq`.
const MODES: [&str; 4] = ["auto", "leave", "fifo", "threaded"];

/// The cases. Each boots guests of its own.
const CASES: [&str; 6] = ["guards", "subject", "observers", "twelve", "sender", "flood"];

/// Measures echoes and verdicts of guests whose softirqs wait for busy processors.
#[derive(Debug, Args)]
pub struct SoftirqOptions {
    /// Kernel of the guests (may be repeated). 6.12 delays no softirqs, and is the control
    #[arg(long = "kernel", value_name = "V", default_values = ["6.12", "5.10", "6.1"], value_parser = KERNELS)]
    pub kernels: Vec<String>,
    /// Value of the agents' `--softirq` (may be repeated). For auto, the agents get no option
    #[arg(long = "cure", value_name = "MODE", default_values = ["auto", "leave"], value_parser = MODES)]
    pub modes: Vec<String>,
    /// The limits of auto, a loaded subject, loaded observers, a mesh of twelve, bulk traffic from an e1000e, or a flood (may be repeated)
    #[arg(long = "case", value_name = "NAME", default_values = CASES, value_parser = CASES)]
    pub cases: Vec<String>,
    /// Seconds for each load
    #[arg(long, default_value_t = 15, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    pub seconds: u64,
    /// Profile of all agents and stewards
    #[arg(long, default_value = "cloud", value_parser = PROFILES)]
    pub profile: String,
    /// Writes the samples to this file. If it exists, the bench resumes it
    #[arg(long)]
    pub json: Option<PathBuf>,
}
