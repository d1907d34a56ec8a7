//! Options of `bench detection`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use super::Echo;
use crate::PROFILES;

/// Measures the time from a power cut to the verdict.
#[derive(Debug, Args)]
pub struct DetectionOptions {
    /// Number of agents, 2 to 60
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u8).range(2..=60))]
    pub nodes: u8,
    /// Power cuts for each row of the table; a tenth of them for starved agents
    #[arg(long, default_value_t = 100)]
    pub kills: usize,
    /// Also measures under load (32 busy loops and 20,000 foreign packets a second), and with starved agents
    #[arg(long)]
    pub load: bool,
    /// Measures only this echo; default: tc and user
    #[arg(long)]
    pub echo: Option<Echo>,
    /// Priorities that the kernel allows the agents, for example fifo,nice,normal
    #[arg(long, default_value = "fifo", value_delimiter = ',')]
    pub realtime: Vec<Realtime>,
    /// Gives each agent the CPU weight of this request, and the busy loops that of all CPUs, as on a full node. Use it with --realtime nice
    #[arg(long, value_name = "MILLICORES", value_delimiter = ',', value_parser = clap::value_parser!(u32).range(2..=64_000))]
    pub request: Vec<u32>,
    /// Time without echoes before a node is declared dead: lan, fast, cloud, wan, or a window such as 40ms
    #[arg(long, default_value = "lan", value_parser = PROFILES)]
    pub profile: String,
    /// Seed for the order and the times of the power cuts
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Measures only rows whose names begin with this text, for example busy/tc
    #[arg(long, default_value = "")]
    pub only: String,
    /// Prints the first steward's verdict for each power cut, with its evidence
    #[arg(long)]
    pub verbose: bool,
    /// Writes the samples to this file
    #[arg(long)]
    pub json: Option<PathBuf>,
}

/// The priority that the kernel allows the agents' threads that probe. The bench makes the kernel refuse the
/// others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Realtime {
    /// SCHED_FIFO, as the agent requests it.
    Fifo,
    /// Nice −20. The agents run in a cpu cgroup of a kernel with RT_GROUP_SCHED, which refuses SCHED_FIFO.
    Nice,
    /// Normal priority. The agents lack CAP_SYS_NICE.
    Normal,
}
