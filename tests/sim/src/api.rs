//! A Kubernetes control plane in memory: the API double of the core, and the standard controllers.
//!
//! ```text
//!  Call ─▶ ApiServer (UIDs, versions) ─▶ objects ─▶ watch events
//!                                          ▲
//!  power of the hosts ─▶ controllers ──────┘   (kubelets, ReplicaSet, scheduler, slices, node controller)
//! ```
//!
//! The delays were measured on a real control plane.

mod calls;
mod controllers;
mod kubelet;
mod replica_set;
mod slices;
mod statistics;
mod storage;
mod workload;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Range;

use detector_controller::api::ApiEvent;
use detector_controller::double::{ApiServer, Faults};
use detector_k8s::objects::ledger::LedgerObject;
use detector_k8s::objects::{Endpoint, Node, Pod, PodRef};

use crate::members;
use crate::queue::Queue;
use controllers::Work;
use kubelet::Kubelet;
use replica_set::ReplicaSetState;
use slices::SliceController;
use statistics::Statistics;
pub(crate) use workload::set_of;

pub use statistics::NodeWrites;
pub use storage::DISKS;
pub use workload::{Controller, OptOut, Volume, Workload};

const MS: u64 = 1_000_000;

/// Wall-clock time at the start of each run, in milliseconds since the Unix epoch.
pub(crate) const EPOCH_MS: u64 = 1_800_000_000_000;

/// A time in an object. The API server keeps only whole seconds.
const fn timestamp(now: u64) -> u64 {
    EPOCH_MS + now / (1_000 * MS) * 1_000
}

/// A pod delete by a steward, with the state of the node at that time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deletion {
    /// Time of the delete.
    pub at: u64,
    /// The deleted pod.
    pub pod: PodRef,
    /// The node of the pod.
    pub node: String,
    /// Whether the host was alive and reached the API server. If so, the delete was a mistake.
    pub alive: bool,
}

/// The API server, etcd and the controllers.
#[derive(Default)]
pub struct Api {
    server: ApiServer,
    created_pods: u64,
    /// By the name of the Node.
    kubelets: BTreeMap<String, Kubelet>,
    /// By the name of the workload.
    sets: BTreeMap<String, ReplicaSetState>,
    /// When each Ready pod became Ready, by its UID. The pods of [`Self::deploy`] have the time 0.
    ready_since: BTreeMap<String, u64>,
    /// The times in which the API server was down.
    outages: Vec<Range<u64>>,
    /// Number of pods that fit on a Node. None: all do.
    capacity: Option<usize>,
    /// The time that a bound pod needs to become Ready. None: that of a small server.
    start_time: Option<u64>,
    /// The time for which each request occupies the API server, and when those so far have ended.
    service_time: u64,
    busy_until: u64,
    slice_controller: SliceController,
    work: Queue<Work>,
    deletions: Vec<Deletion>,
    forced: Vec<Deletion>,
    statistics: Statistics,
}

impl Api {
    /// Creates a cluster with these Nodes, given as name and UID. All of them are Ready.
    #[must_use]
    pub fn new(nodes: &[(String, String)]) -> Self {
        let mut api = Self::default();
        for (number, (name, uid)) in (0..).zip(nodes) {
            let node = Node {
                name: name.clone(),
                uid: uid.clone(),
                resource_version: api.server.next_version(),
                ..Node::default()
            };
            api.server.nodes.insert(name.clone(), node);
            api.kubelets.insert(name.clone(), Kubelet::new(number));
        }
        api.server.ledger.resource_version = api.server.next_version();
        api.work.push(controllers::MONITOR_PERIOD, Work::CheckNodes);
        api
    }

    /// Creates the objects of a workload. Its pods are placed on its Nodes in turn, and are Ready at once.
    pub fn deploy(&mut self, workload: &Workload) {
        workload.create_in(&mut self.server);
        let set = workload.name;
        self.sets.insert(set.to_owned(), ReplicaSetState::new(*workload));
        let nodes: Vec<String> = match workload.hosts {
            [] => self.server.nodes.keys().cloned().collect(),
            hosts => hosts.iter().copied().map(members::name).collect(),
        };
        for node in nodes.into_iter().cycle().take(workload.replicas) {
            let uid = self.create_pod(set, 0);
            // It was deployed long before the run.
            self.server
                .update_pod(&uid, |pod| (pod.node, pod.created_ms) = (node, 0));
            self.start_containers(&uid, 0);
        }
        self.recompute_slice(set);
    }

    /// The state of all watched objects, as the first list of a steward returns it.
    #[must_use]
    pub fn snapshot(&self) -> Vec<ApiEvent> {
        self.server.snapshot()
    }

    /// Returns the watch events since the last call.
    pub fn take_changes(&mut self) -> Vec<ApiEvent> {
        self.server.take_events()
    }

    /// Changes a Node, as its kubelet, an operator or an autoscaler does.
    pub fn change_node(&mut self, name: &str, change: fn(&mut Node)) {
        self.server.update_node(name, change);
    }

    /// The faults of the API server. They also apply to the pods that a ReplicaSet creates.
    pub fn faults(&mut self) -> &mut Faults {
        &mut self.server.faults
    }

    /// From now on, the scheduler puts at most so many pods on a Node. None: any number.
    pub const fn set_capacity(&mut self, pods: Option<usize>) {
        self.capacity = pods;
    }

    /// From now on, a bound pod needs this time to become Ready.
    pub const fn set_start_time(&mut self, time: u64) {
        self.start_time = Some(time);
    }

    /// Turns the pause switch on or off.
    pub fn set_paused(&mut self, is_on: bool) {
        self.server.set_paused(is_on.then(|| "true".to_owned()));
    }

    /// From now on, the API server handles one request after the other, and needs this time for each.
    pub const fn set_service_time(&mut self, time: u64) {
        self.service_time = time;
    }

    /// Lets so many requests wait for the API server. Returns the time until it has handled them.
    pub(crate) fn serve(&mut self, requests: u64, now: u64) -> u64 {
        self.busy_until = self.busy_until.max(now) + requests * self.service_time;
        if self.service_time == 0 {
            0
        } else {
            self.busy_until - now
        }
    }

    /// A Node.
    #[must_use]
    pub fn node(&self, name: &str) -> Option<&Node> {
        self.server.nodes.get(name)
    }

    /// All Nodes.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.server.nodes.values()
    }

    /// All pods.
    pub fn pods(&self) -> impl Iterator<Item = &Pod> {
        self.server.pods.values()
    }

    /// A pod.
    #[must_use]
    pub fn pod(&self, id: &PodRef) -> Option<&Pod> {
        self.server.pods.get(&id.uid)
    }

    /// The ledger as it is stored.
    #[must_use]
    pub fn ledger(&self) -> &LedgerObject {
        &self.server.ledger
    }

    /// All pod deletes by stewards.
    #[must_use]
    pub fn deletions(&self) -> &[Deletion] {
        &self.deletions
    }

    /// Number of pods of this workload that run on a living node and are Ready.
    #[must_use]
    pub fn serving(&self, set: &str) -> usize {
        self.pods()
            .filter(|pod| set_of(&pod.id) == set && pod.ready && !pod.terminating && self.is_alive(&pod.node))
            .count()
    }

    /// The ready endpoints of this workload's Service.
    pub fn ready_endpoints(&self, set: &str) -> impl Iterator<Item = &Endpoint> {
        let endpoints = self.slice(set).endpoints.iter().flatten();
        endpoints.filter(|endpoint| endpoint.ready)
    }

    /// Numbers of ready endpoints of this workload: on living nodes, and on dead ones.
    #[must_use]
    pub fn endpoints(&self, set: &str) -> (usize, usize) {
        let (alive, dead): (Vec<&Endpoint>, Vec<&Endpoint>) = self
            .ready_endpoints(set)
            .partition(|endpoint| self.is_alive(&endpoint.node));
        (alive.len(), dead.len())
    }

    /// The pods on this node.
    #[must_use]
    pub fn pods_of_node(&self, node: &str) -> Vec<PodRef> {
        let pods = self.pods().filter(|pod| pod.node == node);
        pods.map(|pod| pod.id.clone()).collect()
    }

    /// Gives this address to another pod, which is Ready on a living node.
    pub fn reuse_address(&mut self, address: IpAddr) {
        let found = self
            .pods()
            .find(|pod| !pod.addresses.contains(&address) && pod.ready && self.is_alive(&pod.node));
        if let Some(id) = found.map(|pod| pod.id.clone()) {
            self.server
                .update_pod(&id.uid, |pod| pod.addresses = vec![address]);
            self.recompute_slice(set_of(&id));
        }
    }

    fn workload(&self, set: &str) -> &Workload {
        &self.sets[set].workload
    }

    fn is_alive(&self, node: &str) -> bool {
        let kubelet = self.kubelets.get(node);
        kubelet.is_some_and(|kubelet| kubelet.cut_since.is_none())
    }

    /// Creates a pod without a node, and returns its UID.
    fn create_pod(&mut self, set: &str, now: u64) -> String {
        self.created_pods += 1;
        let pod = Pod {
            resource_version: self.server.next_version(),
            created_ms: timestamp(now),
            ..self.workload(set).pod(self.created_pods)
        };
        let uid = pod.id.uid.clone();
        self.server.pods.insert(uid.clone(), pod);
        uid
    }
}
