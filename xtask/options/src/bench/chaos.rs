//! Options of `bench chaos`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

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
    /// The mode with planned work.
    #[command(flatten)]
    pub planned: MaintenanceOptions,
    /// The modes with pauses.
    #[command(flatten)]
    pub short: PausesOptions,
}

/// Options of `bench chaos --pauses`.
#[derive(Debug, Args)]
pub struct PausesOptions {
    /// Makes the same gaps of 0.15 to 0.8 s in the modes observe and enforce instead, and compares what clients see
    #[arg(long, group = "comparison", conflicts_with_all = ["control", "minutes", "first_round"])]
    pub pauses: bool,
    /// Makes gaps of 2 to 35 s in mode enforce instead, and checks that each return settles the pods within 3 s
    #[arg(long, requires = "pauses", conflicts_with = "death")]
    pub long: bool,
    /// Number of gaps in each mode
    #[arg(long, default_value_t = 50, value_name = "NUMBER", value_parser = clap::value_parser!(u16).range(1..=1_000), requires = "pauses")]
    pub gaps: u16,
    /// Leaves out the neighbours that need MetalLB, CoreDNS, Traefik or the descheduler; --long has none of them
    #[arg(long, requires = "pauses", default_value_if("long", "true", "true"))]
    pub skip_add_ons: bool,
    /// Cuts the power of a node in the end, and measures when each client has another pod
    #[arg(long, requires = "pauses")]
    pub death: bool,
}

/// Options of `bench chaos --maintenance`.
#[derive(Debug, Args)]
pub struct MaintenanceOptions {
    /// Does planned work instead, in a lab with the detector and in one without it, and compares them
    #[arg(long, group = "comparison", conflicts_with = "control")]
    pub maintenance: bool,
    /// Plays only the rounds with these operations
    #[arg(long, value_name = "NAMES", value_delimiter = ',', requires = "maintenance")]
    pub only: Vec<Operation>,
    /// Ends after this number of rounds
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u16).range(1..), requires = "maintenance")]
    pub rounds: Option<u16>,
    /// Gives each operation this mishap, if it allows it; default: by the seed
    #[arg(long, requires = "maintenance")]
    pub mishap: Option<Mishap>,
    /// Tests the detector of the last release instead; with --maintenance, also its chart and alerts
    #[arg(long, requires = "comparison")]
    pub previous: bool,
    /// The detector of the last release; default: xtask builds it
    #[arg(long, value_name = "FILE", value_parser = absolute_path, requires_all = ["comparison", "previous_deploy"])]
    pub previous_detector: Option<PathBuf>,
    /// The directory deploy of that release
    #[arg(long, value_name = "DIRECTORY", value_parser = absolute_path, requires = "previous_detector")]
    pub previous_deploy: Option<PathBuf>,
}

impl MaintenanceOptions {
    /// Whether the bench plays the rounds with this operation.
    #[must_use]
    pub fn plays(&self, operation: Operation) -> bool {
        self.maintenance && (self.only.is_empty() || self.only.contains(&operation))
    }
}

/// A kind of planned work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "snake_case")]
pub enum Operation {
    /// A rolling update of a Deployment
    Rollout,
    /// A rollout is paused, and later resumed
    PausedRollout,
    /// A rollout to a missing image, which is later undone
    FailingRollout,
    /// A rollout of one pod a node, by a host port
    HostPortRollout,
    /// A rollout of one pod a node, by required anti-affinity
    AntiAffinityRollout,
    /// A rollout whose surge fills a ResourceQuota
    QuotaRollout,
    /// A Deployment grows and shrinks
    Scale,
    /// A node is drained, and later uncordoned
    Drain,
    /// All nodes but one are drained
    DrainToOne,
    /// A node is drained and rebooted
    DrainedReboot,
    /// Three nodes reboot in turn, without a drain
    RollingReboot,
    /// A reboot without a drain takes three minutes
    SlowReboot,
    /// A node reboots, and its agent does not start again
    RebootWithoutAgent,
    /// All nodes shut down in turn. The last one boots only when the others take pods again
    ColdStart,
    /// All kubelets report a graceful shutdown at once, and end their pods
    GracefulColdStart,
    /// The same in turn. The last node boots only when the others run the pods again
    StaggeredColdStart,
    /// One node loses its power, and 5 s later all others do. They stay off until their pods are gone
    Blackout,
    /// An autoscaler taints, drains and removes two nodes, and two new ones join
    ScaleDown,
    /// A node is tainted for removal and goes before its pods, and a new one joins
    Spot,
    /// Two kubelets restart in turn
    KubeletRestart,
    /// The kubelet of a cordoned node is stopped for 35 s
    KubeletUpgrade,
    /// Helm upgrades the detector from the last release, during a rollout
    Upgrade,
}

/// What happens to another node during an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Mishap {
    /// Nothing
    None,
    /// It loses all packets for 3 s
    Gap,
    /// It has no power for 20 s
    Death,
}
