//! Facts about a cluster, without any judgement.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::force::ForceFacts;
use super::metallb::{Advertisement, Pool};
use super::rehearsal::Rehearsal;
use super::webhooks::ConfiguredWebhook;
use crate::cluster::impact::Impact;
use crate::cluster::installation::{Installation, Workload};
use detector_core::mesh_status::MeshStatus;
use detector_k8s::objects::lease::Lease;
use detector_k8s::view::NodeView;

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
