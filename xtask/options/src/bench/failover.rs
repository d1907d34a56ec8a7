//! Options of `bench failover`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use super::scenes::{ConnectionScene, Variant};
use crate::{PROFILES, absolute_path};

/// Cuts the power of nodes in a real cluster, with and without the detector. The report has milliseconds from
/// the cut.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("has_names").args(["all_in_one", "sick"]))]
pub struct FailoverOptions {
    /// Power cuts with the detector
    #[arg(long, default_value_t = 20)]
    pub kills: usize,
    /// Leaves out Kubernetes without the detector, which takes about twenty minutes
    #[arg(long)]
    pub skip_stock: bool,
    /// Leaves out the series with another Service that changes all the time
    #[arg(long)]
    pub skip_busy: bool,
    /// Leaves out the nodes that stand still or reboot, and the node with 50 pods
    #[arg(long)]
    pub skip_returns: bool,
    /// Measures the series production/* instead of the others: all, or those in this list. They are added to the report
    /// that the file already holds
    #[arg(long, value_name = "SERIES", num_args = 0..=1, value_delimiter = ',', value_parser = FailoverOptions::PRODUCTION)]
    pub production: Option<Vec<String>>,
    /// Measures the series gap/* instead of the others: the network loses a healthy node for 0.4, 3 and 20 s, this
    /// often each [default: 10]
    #[arg(long, value_name = "N", num_args = 0..=1, default_missing_value = "10", conflicts_with = "production")]
    pub gaps: Option<usize>,
    /// Measures the series group/* instead of the others: one, two and three of six nodes and two of five lose their power,
    /// this often each [default: 10]
    #[arg(long, value_name = "N", num_args = 0..=1, default_missing_value = "10", conflicts_with_all = ["production", "gaps"])]
    pub groups: Option<usize>,
    /// Measures the series sick/* instead of the others: a node has each fault that the option evacuate covers, this often
    /// [default: 3]
    #[arg(long, value_name = "N", num_args = 0..=1, default_missing_value = "3", conflicts_with_all = ["production", "gaps", "groups"])]
    pub sick: Option<usize>,
    /// Measures the series addons/* instead of the others: a node dies beside Jobs, Traefik and CoreDNS, this often [default: 10]
    #[arg(long, value_name = "N", num_args = 0..=1, default_missing_value = "10", conflicts_with_all = ["production", "gaps", "groups", "sick"])]
    pub addons: Option<usize>,
    /// Measures the series networks/* instead of the others: clients in pods call a node that dies, this often under each pod
    /// network [default: 10]
    #[arg(long, value_name = "N", num_args = 0..=1, default_missing_value = "10", value_parser = clap::value_parser!(u16).range(1..),
        conflicts_with_all = ["production", "gaps", "groups", "sick", "addons"])]
    pub networks: Option<u16>,
    /// Measures the series connections/* instead of the others: what a fault costs clients that wait for 3 s, this often in each
    /// scene, and as often with the last release [default: 5]
    #[arg(long, value_name = "N", num_args = 0..=1, default_missing_value = "5", value_parser = clap::value_parser!(u16).range(1..),
        conflicts_with_all = ["production", "gaps", "groups", "sick", "addons", "networks"])]
    pub connections: Option<u16>,
    /// Measures the series all_in_one/* instead of the others: three machines run the control plane, MetalLB and CloudNativePG.
    /// Each scene has this many faults, but one with a database at most two [default: 5]
    #[arg(long, value_name = "N", num_args = 0..=1, default_missing_value = "5", value_parser = clap::value_parser!(u16).range(1..),
        conflicts_with_all = ["production", "gaps", "groups", "sick", "addons", "networks", "connections"])]
    pub all_in_one: Option<u16>,
    /// The scenes of --all-in-one, or the faults of --sick; default: all
    #[arg(long, value_name = "NAMES", value_delimiter = ',', requires = "has_names")]
    pub only: Vec<String>,
    /// The scenes of --connections; default: those from quiet to gaps
    #[arg(
        long = "scene",
        value_name = "NAMES",
        value_delimiter = ',',
        requires = "connections"
    )]
    pub scenes: Vec<ConnectionScene>,
    /// The variants of --connections; default: all that a scene has
    #[arg(
        long = "variant",
        value_name = "NAMES",
        value_delimiter = ',',
        requires = "connections"
    )]
    pub variants: Vec<Variant>,
    /// Measures nothing, and adds the finished parts in these files of --connections to that of --json
    #[arg(long, value_name = "FILE", num_args = 1.., requires_all = ["connections", "json"], conflicts_with_all = ["scenes", "variants"])]
    pub join: Vec<PathBuf>,
    /// The directory deploy of the last release, for its alerts in the scene many_gaps; default: xtask provides it
    #[arg(long, value_name = "DIR", value_parser = absolute_path, requires = "connections")]
    pub previous_deploy: Option<PathBuf>,
    /// The optimised detector of the last release, for --connections; default: xtask builds it
    #[arg(long, value_name = "FILE", value_parser = absolute_path, requires = "connections")]
    pub previous_detector: Option<PathBuf>,
    /// Leaves the last release out of --connections
    #[arg(long, requires = "connections", conflicts_with = "previous_detector")]
    pub skip_previous: bool,
    /// Time without echoes before a node is declared dead
    #[arg(long, default_value = "lan", value_parser = PROFILES)]
    pub profile: String,
    /// Writes the report to this file
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
}

impl FailoverOptions {
    /// Names of the series `production/*`.
    pub const PRODUCTION: [&str; 9] = [
        "empty",
        "webhook_pods",
        "webhook_nodes",
        "distant_api",
        "stacked",
        "webhook_one_of_three",
        "webhook_only_pod",
        "leaders",
        "leaders_released",
    ];

    /// The scenes that `--connections` measures.
    #[must_use]
    pub fn scenes(&self) -> Vec<ConnectionScene> {
        if !self.scenes.is_empty() {
            return self.scenes.clone();
        }
        let all = ConnectionScene::value_variants().iter().copied();
        all.take_while(|scene| scene.guest.is_none()).collect()
    }

    /// The variants with which it measures a scene.
    pub fn variants(&self, scene: ConnectionScene) -> impl Iterator<Item = Variant> {
        let all = Variant::value_variants().iter().copied();
        all.filter(move |one| {
            scene.runs_with(*one) && (self.variants.is_empty() || self.variants.contains(one))
        })
    }
}
