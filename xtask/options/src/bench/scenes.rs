//! The scenes of `bench failover --connections`, as one table. xtask reads it for the tools to install, and the lab plays it.

use std::time::Duration;

use clap::ValueEnum;
use clap::builder::PossibleValue;

use self::RealClient::{Api, Locks, Pools};
use self::Variant::{AtOnce, Floor, HighLimit, Observe};
use crate::Network;

/// The lengths of the gaps in ms, one for each round in turn.
pub const GAPS: [u64; 5] = [500, 200, 1_000, 1_500, 2_000];
/// The same for the scenes whose gaps are all shorter than the default of `move-after`.
pub const SHORT_GAPS: [u64; 5] = [700, 200, 800, 400, 600];

/// A cluster, its clients, and a fault. Nodes have the numbers in their names.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionScene {
    /// Its name on the command line and in its series.
    pub name: &'static str,
    help: &'static str,
    /// Number of nodes.
    pub nodes: u8,
    /// The network between their pods.
    pub network: Network,
    /// Whether kube-proxy has the mode `iptables`.
    pub has_iptables: bool,
    /// Whether each API server lists all members of etcd.
    pub all_etcd_members: bool,
    /// The role of the node that is a QEMU guest, if there is one.
    pub guest: Option<GuestRole>,
    /// The option `move-after`, if it is not 1.
    pub move_after: Option<&'static str>,
    /// A node that has survived a gap of 8 s before the first round. The option `move-after` is then left out.
    pub has_paused: Option<&'static str>,
    /// What the clients call.
    pub workload: Workload,
    /// Whether another Service changes all the time.
    pub is_busy: bool,
    /// Whether the other nodes are cordoned, so that new pods are created and never start.
    pub is_cordoned: bool,
    /// The node of the clients.
    pub entry: u8,
    /// Its real clients. Without any, the lab's own open new connections.
    pub real: &'static [RealClient],
    /// The fault.
    pub fault: Fault,
    /// The lengths that a [`Fault::Gap`] has in turn, in ms, if they differ between rounds.
    pub gaps: &'static [u64],
    /// The nodes that have the fault.
    pub victims: &'static [u8],
    /// Its variants besides this detector and the last release.
    variants: &'static [Variant],
}

const QUIET: ConnectionScene = ConnectionScene {
    name: "quiet",
    help: "One of three nodes dies with two of six pods",
    nodes: 3,
    network: Network::Routes,
    has_iptables: false,
    all_etcd_members: false,
    guest: None,
    move_after: None,
    has_paused: None,
    workload: Workload::SixPods,
    is_busy: false,
    is_cordoned: false,
    entry: 1,
    real: &[],
    fault: Fault::Cut,
    gaps: &[],
    victims: &[2],
    variants: &[],
};

const BUSY: ConnectionScene = ConnectionScene {
    is_busy: true,
    ..QUIET
};
const FULL: ConnectionScene = ConnectionScene {
    workload: Workload::FullNode,
    ..QUIET
};
const COMPARED: ConnectionScene = ConnectionScene {
    variants: &[Observe],
    ..QUIET
};
const PAUSES: ConnectionScene = ConnectionScene {
    fault: gap(0),
    gaps: &SHORT_GAPS,
    variants: &[Observe],
    ..QUIET
};

const OUTAGE: ConnectionScene = ConnectionScene {
    workload: Workload::FourApps,
    fault: Fault::Outage(Outage::Deaths),
    ..COMPARED
};
const SPLIT: ConnectionScene = ConnectionScene {
    fault: Fault::Outage(Outage::Split),
    ..OUTAGE
};
const FROZEN: ConnectionScene = ConnectionScene {
    fault: Fault::Outage(Outage::FrozenSplit),
    ..OUTAGE
};
const CUT_OFF: ConnectionScene = ConnectionScene {
    fault: Fault::Outage(Outage::ControlPlaneCutOff),
    entry: 4,
    ..OUTAGE
};

const fn gap(ms: u64) -> Fault {
    Fault::Gap(Duration::from_millis(ms))
}

/// All scenes. Those before the first one with a guest are the default.
#[rustfmt::skip]
const SCENES: &[ConnectionScene] = {
    use ConnectionScene as Scene;
    &[
        Scene { variants: &[AtOnce], ..QUIET },
        Scene { name: "busy", help: "The same while another Service changes every 0.4 s", ..BUSY },
        Scene { name: "iptables", help: "As busy, with kube-proxy in mode iptables", has_iptables: true, ..BUSY },
        Scene { name: "flannel", help: "As busy, with flannel", network: Network::Flannel, ..BUSY },
        Scene { name: "dns", help: "As busy, with queries to CoreDNS", workload: Workload::Dns, ..BUSY },
        Scene { name: "full", help: "The node has a pod of each of 30 Services", variants: &[Floor], ..FULL },
        Scene { name: "without_api", help: "The API server is stopped for 8 s", fault: Fault::CutWithoutApi, ..QUIET },
        Scene { name: "two_of_five", help: "Two of five nodes die", nodes: 5, victims: &[2, 3], ..QUIET },
        Scene { name: "gaps", help: "The network loses a node for 0.2 to 2 s", gaps: &GAPS, ..PAUSES },
        Scene { name: "guest", help: "As iptables, through an emulated node with Linux 6.1. Use it with --profile cloud",
            guest: Some(GuestRole::Entry), ..BUSY },
        Scene { name: "packed_gaps", help: "Gaps of 0.2 to 0.8 s, while batch pods of lower priority request all spare CPU",
            workload: Workload::Packed, ..PAUSES },
        Scene { name: "full_gaps", help: "Such gaps of a node with a pod of each of 30 Services",
            workload: Workload::FullNode, ..PAUSES },
        Scene { name: "full_cordoned", help: "As full, while the other nodes are cordoned, so that no replacement starts",
            is_cordoned: true, ..FULL },
        Scene { name: "crowded", help: "The same with 110 Services",
            workload: Workload::CrowdedNode, is_cordoned: true, variants: &[Floor, HighLimit], ..QUIET },
        Scene { name: "bypass_gaps", help: "Gaps of 0.2 to 0.8 s under the double of Cilium",
            network: Network::BypassAtConnect, ..PAUSES },
        Scene { name: "many_gaps", help: "Twenty gaps of 0.3 s in five minutes, with the alerts in a Prometheus, and then a death",
            fault: Fault::CutAfterGaps, ..QUIET },
        Scene { name: "paused_guest", help: "QEMU pauses an emulated node for 5 s, with move-after 8. Use it with --profile cloud",
            guest: Some(GuestRole::Victim), move_after: Some("8"), fault: gap(5_000), ..QUIET },
        Scene { name: "flapping", help: "A node is heard for 0.2 s in each second", fault: Fault::Flapping, ..QUIET },
        Scene { name: "prefer_close", help: "The only pod in the clients' zone dies, behind a Service with PreferClose",
            nodes: 4, workload: Workload::PreferClose, victims: &[4], ..QUIET },
        Scene { name: "late_move", help: "As quiet, with move-after 40", move_after: Some("40"), ..QUIET },
        Scene { name: "learned", help: "As quiet, after the node has survived a gap of 8 s", has_paused: Some("node-2"), ..QUIET },
        Scene { name: "beside_learned", help: "As quiet, after another node has survived such a gap", has_paused: Some("node-3"), ..QUIET },
        Scene { name: "bypass", help: "As quiet, under the double of Cilium", network: Network::BypassAtConnect, ..COMPARED },
        Scene { name: "bypass_per_packet", help: "The same if it translates each packet", network: Network::BypassPerPacket, ..COMPARED },
        Scene { name: "quota", help: "As quiet, without clients, while a ResourceQuota allows seven pods; it runs only once",
            workload: Workload::Quota, ..COMPARED },
        Scene { name: "traefik", help: "As quiet, behind Traefik", workload: Workload::Traefik, ..QUIET },
        Scene { name: "pools", help: "As quiet, with the open connections of grpc-go, net/http and nginx", real: &[Pools], ..COMPARED },
        Scene { name: "full_pools", help: "As full, with those clients", workload: Workload::FullNode, real: &[Pools], ..COMPARED },
        Scene { name: "locks", help: "Two workers die that hold row locks in PostgreSQL; one has end-connections-after 1",
            real: &[Locks], ..COMPARED },
        Scene { name: "short_gap", help: "A gap of 0.8 s, with the clients of pools and locks",
            real: &[Pools, Locks], fault: gap(800), ..COMPARED },
        Scene { name: "long_gap", help: "The same for 3 s", real: &[Pools, Locks], fault: gap(3_000), ..COMPARED },
        Scene { name: "api_server", help: "A node dies with one of three API servers and etcd's leader, while client-go calls them",
            real: &[Api], fault: Fault::CutEtcdLeader, ..COMPARED },
        Scene { name: "all_etcd_members", help: "The same if each API server lists all members of etcd; it runs only once",
            all_etcd_members: true, real: &[Api], fault: Fault::CutEtcdLeader, ..COMPARED },
        Scene { name: "control_plane_dns", help: "A tainted control-plane node that leads nothing dies with both pods of CoreDNS",
            nodes: 4, workload: Workload::ControlPlaneDns, entry: 4, real: &[Api], ..COMPARED },
        Scene { name: "one_of_two", help: "One of two nodes dies", nodes: 2, ..OUTAGE },
        Scene { name: "second_of_three", help: "The second of three nodes dies, 20 s after the first",
            fault: Fault::Outage(Outage::DeathsInTurn), victims: &[2, 3], ..OUTAGE },
        Scene { name: "two_of_four", help: "Two of four nodes die together", nodes: 4, victims: &[2, 3], ..OUTAGE },
        Scene { name: "three_of_five", help: "Three of five nodes die together, with all pods of two Deployments",
            nodes: 5, victims: &[2, 3, 4], ..OUTAGE },
        Scene { name: "split_two", help: "Two nodes lose each other for 30 s, and both reach the API server", nodes: 2, ..SPLIT },
        Scene { name: "split_four", help: "The same between two halves of four nodes", nodes: 4, victims: &[3, 4], ..SPLIT },
        Scene { name: "frozen_two", help: "As split_two, while one side's open connections to the API server are frozen",
            nodes: 2, ..FROZEN },
        Scene { name: "frozen_four", help: "The same for split_four", nodes: 4, victims: &[3, 4], ..FROZEN },
        Scene { name: "cut_off_alone", help: "The only, tainted, control-plane node is cut off from three workers for 20 s",
            nodes: 4, victims: &[2, 3, 4], ..CUT_OFF },
        Scene { name: "cut_off_with_worker", help: "The same with a fourth worker on its side",
            nodes: 5, victims: &[3, 4, 5], ..CUT_OFF },
    ]
};

impl ConnectionScene {
    /// Whether it is measured with this detector.
    pub(super) fn runs_with(&self, variant: Variant) -> bool {
        matches!(variant, Variant::Ours | Variant::Previous) || self.variants.contains(&variant)
    }

    /// Whether it needs Traefik, CoreDNS or Prometheus.
    #[must_use]
    pub fn has_add_ons(&self) -> bool {
        matches!(
            self.workload,
            Workload::Dns | Workload::ControlPlaneDns | Workload::Traefik
        ) || self.fault == Fault::CutAfterGaps
    }
}

impl ValueEnum for ConnectionScene {
    fn value_variants<'a>() -> &'a [Self] {
        SCENES
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        let variants = self
            .variants
            .iter()
            .map(|variant| format!("; also as {}", variant.name()));
        let help = self.help.to_owned() + &variants.collect::<String>();
        Some(PossibleValue::new(self.name).help(help))
    }
}

/// What an emulated node does in a scene.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GuestRole {
    /// The clients call through it.
    Entry,
    /// QEMU pauses it.
    Victim,
}

/// What the clients call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    /// Six pods of nginx behind one Service.
    SixPods,
    /// 30 Deployments with a Service each, and one pod of each on each of three nodes.
    FullNode,
    /// 110 such Deployments, with one pod of each on the victim, and one on another node.
    CrowdedNode,
    /// Two pods of CoreDNS, of which one is on the victim. The six pods run too.
    Dns,
    /// Two pods of CoreDNS, both on the victim, which has the taint of a control plane.
    ControlPlaneDns,
    /// The six pods, while batch pods of lower priority request all spare CPU.
    Packed,
    /// The six pods, with a ResourceQuota for seven. No client calls them.
    Quota,
    /// The six pods behind Traefik, which runs on the clients' node.
    Traefik,
    /// Three pods behind a Service with `PreferClose`. The victim has the only one in the clients' zone.
    PreferClose,
    /// Four Deployments with two pods and a Service each, which an [`Outage`] places.
    FourApps,
}

impl Workload {
    /// The namespace of its pods.
    #[must_use]
    pub const fn namespace(self) -> &'static str {
        match self {
            Self::Dns | Self::ControlPlaneDns => "coredns",
            _ => "default",
        }
    }

    /// Number of all its pods.
    #[must_use]
    pub fn pods(self) -> usize {
        usize::from(self.services()) * self.replicas()
    }

    /// Number of its Services.
    #[must_use]
    pub const fn services(self) -> u16 {
        match self {
            Self::FullNode => 30,
            Self::CrowdedNode => 110,
            Self::FourApps => 4,
            _ => 1,
        }
    }

    /// Number of pods behind each Service.
    #[must_use]
    pub const fn replicas(self) -> usize {
        match self {
            Self::SixPods | Self::Packed | Self::Quota | Self::Traefik => 6,
            Self::FullNode | Self::PreferClose => 3,
            Self::Dns | Self::ControlPlaneDns | Self::CrowdedNode | Self::FourApps => 2,
        }
    }
}

/// Stock programs that keep their connections open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RealClient {
    /// grpc-go, Go's `net/http` and nginx call the workload, whose pods then run a Go server.
    Pools,
    /// psql holds row locks from the victim.
    Locks,
    /// client-go calls the API servers of a stacked control plane.
    Api,
}

/// What happens to the victims.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// They lose their power.
    Cut,
    /// The same, while the API server is stopped for 8 s.
    CutWithoutApi,
    /// They lose their power while the first of them leads etcd.
    CutEtcdLeader,
    /// The network loses the first of them for this time.
    Gap(Duration),
    /// They lose their power after many gaps, in which their pods may have been replaced already.
    CutAfterGaps,
    /// The first of them is heard for 0.2 s in each second, until its pods have moved.
    Flapping,
    /// They are only cordoned, and each Deployment gets one more pod.
    ScaleUp,
    /// So few nodes are left that they cannot decide without the API server.
    Outage(Outage),
}

/// A fault that needs a roll call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// The victims lose their power together.
    Deaths,
    /// They lose it 20 s apart, and the last death is measured.
    DeathsInTurn,
    /// No packet passes between them and the other nodes for 30 s. All reach the API server.
    Split,
    /// The same, but the victims reach it only through new connections.
    FrozenSplit,
    /// For 20 s, they reach neither the other nodes nor the API server. The first node is a tainted control plane.
    ControlPlaneCutOff,
}

impl Outage {
    /// Whether the victims die.
    #[must_use]
    pub const fn is_death(self) -> bool {
        matches!(self, Self::Deaths | Self::DeathsInTurn)
    }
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
