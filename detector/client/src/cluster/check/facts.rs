//! Facts about a cluster, without any judgement.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::Deserialize;

use super::webhooks::{ConfiguredWebhook, Target};
use crate::read::installation::{Installation, Workload};
use crate::tell::impact::Impact;
use detector_controller::rehearsal::report::Report;
use detector_core::mesh_status::MeshStatus;
use detector_k8s::objects::lease::{Lease, LeaseName};
use detector_k8s::objects::selector::Selector;
use detector_k8s::view::{Meta, NodeView};

/// All that the rules need.
#[derive(Debug, Default)]
pub(super) struct Facts {
    /// Version of Kubernetes, such as `v1.34.2`.
    pub(super) version: String,
    /// Resources that the user may not create, although the installation does.
    pub(super) forbidden: Vec<&'static str>,
    /// All Nodes.
    pub(super) nodes: Vec<NodeView>,
    /// The addresses of a sample of the pods. Empty if the user may not read the EndpointSlices.
    pub(super) pod_addresses: BTreeSet<IpAddr>,
    /// Our objects.
    pub(super) installation: Installation,
    /// Names of the admission policies whose bindings deny requests. None: the user may not read them.
    pub(super) policies: Option<BTreeSet<String>>,
    /// The state of the mesh. None: no steward has written it.
    pub(super) mesh: Option<MeshStatus>,
    /// The handed-over pods, as `status` judges them.
    pub(super) impact: Impact,
    /// The time of the API server, in ms since the epoch.
    pub(super) now_ms: u64,
    /// Time in ms that the clock of each Node is ahead of the API server's. Negative if it is behind. None: the user may
    /// not read the Leases.
    pub(super) clocks: Option<BTreeMap<String, i64>>,
    /// The Leases in `kube-system`, each with its duration in seconds. Empty if the user may not read them.
    pub(super) leases: Vec<(Lease, u64)>,
    /// Empty without MetalLB, or if they cannot be read.
    pub(super) advertisements: Vec<Advertisement>,
    /// The same.
    pub(super) pools: Vec<Pool>,
    /// The Leases in the stewards' option `release-leases`.
    pub(super) released_leases: Vec<String>,
    /// Whether the stewards have the option `rebalance` or `evacuate`, but may not evict pods.
    pub(super) lacks_evictions: bool,
    /// All DaemonSets, if the stewards have the option `evacuate` and the user may read them.
    pub(super) daemon_sets: Vec<Workload>,
    /// What matters with the option `force`.
    pub(super) force: ForceFacts,
    /// All webhooks, if a Node has opted in to the gate and the user may read them.
    pub(super) gate_webhooks: Vec<ConfiguredWebhook>,
    /// The last rehearsal, or why its result cannot be read. None: no steward has published one.
    pub(super) rehearsal: Option<Result<Rehearsal, String>>,
}

/// What is only read if the stewards have the option. What the user may not read is left out.
#[derive(Debug, Default)]
pub(super) struct ForceFacts {
    /// Whether each installed CSI driver attaches its volumes. None: the user may not list them.
    pub(super) drivers: Option<BTreeMap<String, bool>>,
    /// The rights that the stewards lack.
    pub(super) missing_rights: Vec<String>,
    /// The policies that should have rules for the option, but lack them.
    pub(super) strict_policies: Vec<String>,
    /// The Leases of all elections, each with its duration in seconds.
    pub(super) leases: Vec<(LeaseName, u64)>,
}

/// The last rehearsal.
#[derive(Debug)]
pub(super) struct Rehearsal {
    pub(super) report: Report,
    /// Time since its end.
    pub(super) age_s: u64,
    /// The labels of the object of each problem, in the same order.
    pub(super) targets: Vec<Target>,
    /// All webhooks of the cluster. None: the user may not read them.
    pub(super) webhooks: Option<Vec<ConfiguredWebhook>>,
}

/// An `L2Advertisement`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Advertisement {
    pub(super) metadata: Meta,
    pub(super) spec: AdvertisementSpec,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct AdvertisementSpec {
    /// A Node must match one of them, if there are any.
    pub(super) node_selectors: Vec<Selector>,
    /// With neither names nor selectors, it is for all pools.
    pub(super) ip_address_pools: Vec<String>,
    pub(super) ip_address_pool_selectors: Vec<Selector>,
}

/// An `IPAddressPool`.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Pool {
    pub(super) metadata: Meta,
}
