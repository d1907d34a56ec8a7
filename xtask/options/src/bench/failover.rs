//! Options of `bench failover`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use crate::{PROFILES, absolute_path};

/// Cuts the power of nodes in a real cluster, with and without the detector. The report has milliseconds from
/// the cut.
#[derive(Debug, Args)]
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

/// A scene of `--connections`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "snake_case")]
pub enum ConnectionScene {
    /// One of three nodes dies with two of six pods; also with move-after 0
    Quiet,
    /// The same while another Service changes every 0.4 s
    Busy,
    /// As busy, with kube-proxy in mode iptables
    Iptables,
    /// As busy, with flannel
    Flannel,
    /// As busy, with queries to CoreDNS
    Dns,
    /// The node has a pod of each of 30 Services; also with the floor
    Full,
    /// The API server is stopped for 8 s
    WithoutApi,
    /// Two of five nodes die
    TwoOfFive,
    /// The network loses a node for 0.2 to 2 s; also in mode observe
    Gaps,
    /// As iptables, through an emulated node with Linux 6.1. Use it with --profile cloud
    Guest,
    /// Gaps of 0.2 to 0.8 s, while batch pods of lower priority request all spare CPU; also in mode observe
    PackedGaps,
    /// Such gaps of a node with a pod of each of 30 Services
    FullGaps,
    /// As full, while the other nodes are cordoned, so that no replacement starts
    FullCordoned,
    /// The same with 110 Services; also with the floor, and with a higher request limit
    Crowded,
    /// Gaps of 0.2 to 0.8 s under the double of Cilium
    BypassGaps,
    /// Twenty gaps of 0.3 s in five minutes, with the alerts in a Prometheus, and then a death
    ManyGaps,
    /// QEMU pauses an emulated node for 5 s, with move-after 8. Use it with --profile cloud
    PausedGuest,
    /// A node is heard for 0.2 s in each second
    Flapping,
    /// The only pod in the clients' zone dies, behind a Service with PreferClose
    PreferClose,
    /// As quiet, with move-after 40
    LateMove,
    /// As quiet, under the double of Cilium
    Bypass,
    /// As quiet, behind Traefik
    Traefik,
    /// As quiet, with the open connections of grpc-go, net/http and nginx. This scene and the following ones also run once in
    /// mode observe
    Pools,
    /// As full, with those clients
    FullPools,
    /// Two workers die that hold row locks in PostgreSQL; one has end-connections-after 1
    Locks,
    /// A gap of 0.8 s, with the clients of pools and locks
    ShortGap,
    /// The same for 3 s
    LongGap,
    /// A node dies with one of three API servers and etcd's leader, while client-go calls the Service kubernetes
    ApiServer,
    /// The same if each API server lists all members of etcd; it runs only once
    AllEtcdMembers,
    /// A tainted control-plane node that leads nothing dies with both pods of CoreDNS, while client-go calls too
    ControlPlaneDns,
}

/// The detector with which a scene of `--connections` runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "snake_case")]
pub enum Variant {
    /// This one
    Ours,
    /// This one with move-after 0
    AtOnce,
    /// The last release
    Previous,
    /// This one in mode observe
    Observe,
    /// No node dies, and each Deployment is scaled up by one: the time that Kubernetes needs for so many new pods
    Floor,
    /// This one, while the controller manager has --kube-api-qps=100 and --kube-api-burst=200
    HighLimit,
}

impl Variant {
    /// Its name on the command line and in its series.
    #[must_use]
    pub fn name(self) -> String {
        crate::word_of(&self)
    }
}

impl ConnectionScene {
    /// Whether one of its nodes is a QEMU guest.
    #[must_use]
    pub const fn has_guest(self) -> bool {
        matches!(self, Self::Guest | Self::PausedGuest)
    }

    /// Whether its clients are real programs, which keep their connections open.
    #[must_use]
    pub const fn has_real_clients(self) -> bool {
        matches!(
            self,
            Self::Pools
                | Self::FullPools
                | Self::Locks
                | Self::ShortGap
                | Self::LongGap
                | Self::ApiServer
                | Self::AllEtcdMembers
                | Self::ControlPlaneDns
        )
    }

    const fn has(self, variant: Variant) -> bool {
        match variant {
            Variant::Ours | Variant::Previous => true,
            Variant::AtOnce => matches!(self, Self::Quiet),
            Variant::Floor => matches!(self, Self::Full | Self::Crowded),
            Variant::HighLimit => matches!(self, Self::Crowded),
            Variant::Observe if self.has_real_clients() => true,
            Variant::Observe => matches!(
                self,
                Self::Gaps | Self::PackedGaps | Self::FullGaps | Self::BypassGaps
            ),
        }
    }

    /// Its name on the command line and in its series.
    #[must_use]
    pub fn name(self) -> String {
        crate::word_of(&self)
    }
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
        all.take_while(|scene| *scene != ConnectionScene::Guest).collect()
    }

    /// The variants with which it measures a scene.
    pub fn variants(&self, scene: ConnectionScene) -> impl Iterator<Item = Variant> {
        let all = Variant::value_variants().iter().copied();
        all.filter(move |one| scene.has(*one) && (self.variants.is_empty() || self.variants.contains(one)))
    }
}
