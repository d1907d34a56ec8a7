//! The objects of a whole cluster, and whether stewards could act after the loss of some nodes. This file does no IO.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::Serialize;

use super::control_plane::{self, Hosts};
use super::leases::{self, HeldLease};
use super::quota::Quota;
use super::services::{self, Announcement, Service, Services};
use crate::read::listed::Listed;
use crate::read::platform;
use detector_controller::decide::policy;
use detector_controller::plan::Restraint;
use detector_core::judge::Extent;
use detector_core::names;
use detector_core::verdict::Verdict;
use detector_k8s::change::reachable_condition;
use detector_k8s::objects::{Labels, Node, Pod, PodRef};
use detector_k8s::scope::is_tainted_for_removal;
use detector_k8s::view::{
    LeaseView, NodeView, PodView, ServiceView, ShareView, SliceView, WebhooksView, ZONE,
};
use detector_support::text::list;

/// What [`Survivors::stops_evictions`] means for users.
pub(super) const NO_EVICTIONS: &str = "Kubernetes itself would evict no pod, not even after 6 minutes, because it stops in a zone of \
    up to 50 nodes if at least three and 55 % of them are not Ready, but not all.";

/// All objects of the kinds that a plan lists, apart from the Nodes.
pub(super) struct Lists {
    pub(super) pods: Vec<PodView>,
    pub(super) services: Vec<ServiceView>,
    pub(super) slices: Vec<SliceView>,
    pub(super) leases: Vec<LeaseView>,
    pub(super) volumes: Vec<ShareView>,
    pub(super) webhooks: [Vec<WebhooksView>; 2],
    pub(super) announcements: Vec<Announcement>,
    pub(super) quotas: Vec<Quota>,
    /// The kinds that could not be read.
    pub(super) unread: BTreeSet<Listed>,
}

/// The cluster before the loss.
#[derive(Default)]
pub(super) struct Inventory {
    pub(super) nodes: BTreeMap<String, Node>,
    /// The pods that have not ended, by the name of their node, whose Node may be missing.
    pub(super) tenants: BTreeMap<String, Vec<Pod>>,
    /// The labels of the namespaces, if a term selects by them.
    pub(super) namespaces: BTreeMap<String, Labels>,
    /// The node that has each address.
    pub(super) addresses: BTreeMap<IpAddr, String>,
    pub(super) services: Services,
    leases: Vec<HeldLease>,
    announcements: Vec<Announcement>,
    /// What depends on each node.
    dependents: BTreeMap<String, Dependents>,
    /// The Nodes with an agent, or all that can have one if none has.
    members: BTreeSet<String>,
    /// Those of them that are silent already.
    silent: BTreeSet<String>,
    /// The others, without those that are reserved for the control plane.
    workers: BTreeSet<String>,
    /// The Nodes of each zone, and how many of them are Ready. Those without a zone form one.
    zones: BTreeMap<Option<String>, Instances>,
    /// The ResourceQuotas of each namespace.
    pub(super) quotas: BTreeMap<String, Vec<Quota>>,
    /// The kinds that could not be read, and may matter.
    pub(super) unread: BTreeSet<Listed>,
    /// Whether an agent of Cilium runs.
    pub(super) has_cilium: bool,
    /// The nodes that only saved pods name.
    unsaved: BTreeSet<String>,
    /// Whether a user may have saved the pods of one node only.
    lacks_other_pods: bool,
    stewards: Hosts,
    api_servers: Hosts,
    etcd: Hosts,
}

/// The keys of the objects that the loss of a node may concern. With them, the plan for a node needs no pass over the cluster.
#[derive(Default)]
struct Dependents {
    services: BTreeSet<String>,
    leases: BTreeSet<usize>,
    announcements: BTreeSet<usize>,
}

/// Why stewards would move nothing. Users read these words in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Standstill {
    TooFewNodes,
    NoWorker,
    NoSteward,
    NoEtcdMajority,
    NoApiServer,
}

/// How many instances of a component there are, and how many would be left.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Instances {
    pub(super) all: usize,
    pub(super) left: usize,
}

/// What is left after a loss. None: no instance was found.
pub(super) struct Survivors {
    /// The nodes with an agent, or all that can have one if none has.
    pub(super) members: Option<Instances>,
    /// Those of them that are silent already.
    silent: Vec<String>,
    /// Whether one is left that takes ordinary pods.
    has_worker: bool,
    /// Whether Kubernetes would leave the pods of a lost node there for good.
    pub(super) stops_evictions: bool,
    pub(super) stewards: Option<Instances>,
    pub(super) api_servers: Option<Instances>,
    /// The members of etcd, or of dqlite.
    pub(super) etcd: Option<Instances>,
}

impl Inventory {
    /// `is_whole`: the lists are those of an API server, and no selection of a user.
    pub(super) fn new(nodes: &[(NodeView, Node)], lists: Lists, is_whole: bool) -> Self {
        let addresses = nodes
            .iter()
            .flat_map(|(view, node)| view.all_addresses().map(|address| (address, node.name.clone())));
        let mut all = Self {
            nodes: nodes
                .iter()
                .map(|(_, node)| (node.name.clone(), node.clone()))
                .collect(),
            addresses: addresses.collect(),
            services: services::join(lists.services, &lists.slices),
            announcements: lists.announcements,
            unread: lists.unread,
            ..Self::default()
        };
        for view in lists.pods {
            let pod = view.pod();
            if !pod.finished && !pod.node.is_empty() {
                all.tenants.entry(pod.node.clone()).or_default().push(pod);
            }
        }
        for quota in lists.quotas {
            let namespace = quota.metadata.namespace.clone();
            all.quotas.entry(namespace).or_default().push(quota);
        }
        if !is_whole {
            let unsaved = all.tenants.keys().filter(|name| !all.nodes.contains_key(*name));
            all.unsaved = unsaved.cloned().collect();
            all.lacks_other_pods = all.tenants.len() < 2;
        }
        all.find_control_plane(nodes, &lists.slices);
        all.leases = leases::locate(&lists.leases, &all.nodes, &all.tenants);
        let webhooks = lists
            .webhooks
            .into_iter()
            .flatten()
            .flat_map(|view| view.webhooks);
        services::add_users(&mut all.services, webhooks, &lists.volumes);
        if all.all_tenants().all(|tenant| tenant.claims.is_empty()) {
            all.unread.remove(&Listed::VOLUMES);
        }
        let views = all.services.values().filter_map(|service| service.view.as_ref());
        if !views
            .flat_map(|view| view.metadata.annotations.keys())
            .any(|key| key.starts_with("metallb."))
        {
            all.unread.remove(&Listed::ANNOUNCEMENTS);
        }
        let is_cilium = |pod: &Pod| pod.labels.get("k8s-app").is_some_and(|app| app == "cilium");
        let has_cilium = all.all_tenants().any(is_cilium);
        all.has_cilium = has_cilium;
        all.find_members();
        all.dependents = all.find_dependents();
        all
    }

    fn find_members(&mut self) {
        let has_agents = self.nodes.values().any(|node| node.has_key);
        for (name, node) in &self.nodes {
            if (node.has_key || !has_agents) && platform::unsupported(node).is_none() && !has_left(node) {
                self.members.insert(name.clone());
                self.silent.extend(is_silent(node).then(|| name.clone()));
                self.workers
                    .extend((!is_silent(node) && !node.is_reserved()).then(|| name.clone()));
            }
            let zone = self
                .zones
                .entry(node.labels.get(ZONE).map(str::to_owned))
                .or_default();
            zone.all += 1;
            zone.left += usize::from(is_ready(node));
        }
    }

    fn find_dependents(&self) -> BTreeMap<String, Dependents> {
        let mut all = BTreeMap::<String, Dependents>::new();
        for (name, service) in &self.services {
            let hosts = service.endpoints().map(|endpoint| endpoint.node.as_str());
            let owners = service
                .outside_addresses()
                .filter_map(|address| self.addresses.get(&address));
            for node in hosts
                .chain(owners.map(String::as_str))
                .chain(services::announcers(service))
            {
                all.entry(node.to_owned())
                    .or_default()
                    .services
                    .insert(name.clone());
            }
        }
        for (key, held) in self.leases.iter().enumerate() {
            for node in &held.nodes {
                all.entry(node.clone()).or_default().leases.insert(key);
            }
        }
        for (key, announcement) in self.announcements.iter().enumerate() {
            all.entry(announcement.status.node.clone())
                .or_default()
                .announcements
                .insert(key);
        }
        all
    }

    fn keys_on<K: Ord>(
        &self,
        nodes: &BTreeSet<String>,
        keys: fn(&Dependents) -> &BTreeSet<K>,
    ) -> BTreeSet<&K> {
        nodes
            .iter()
            .filter_map(|node| self.dependents.get(node))
            .flat_map(keys)
            .collect()
    }

    /// The Services with a ready endpoint or an outside address on these nodes.
    pub(super) fn services_on(&self, nodes: &BTreeSet<String>) -> Vec<(&String, &Service)> {
        let keys = self.keys_on(nodes, |one| &one.services).into_iter();
        keys.filter_map(|key| self.services.get_key_value(key)).collect()
    }

    /// The Leases whose holders run on these nodes.
    pub(super) fn leases_on(&self, nodes: &BTreeSet<String>) -> Vec<&HeldLease> {
        let keys = self.keys_on(nodes, |one| &one.leases).into_iter();
        keys.filter_map(|key| self.leases.get(*key)).collect()
    }

    /// The Services that MetalLB announces from these nodes.
    pub(super) fn announcements_on(&self, nodes: &BTreeSet<String>) -> Vec<&Announcement> {
        let keys = self.keys_on(nodes, |one| &one.announcements).into_iter();
        keys.filter_map(|key| self.announcements.get(*key)).collect()
    }

    fn find_control_plane(&mut self, nodes: &[(NodeView, Node)], slices: &[SliceView]) {
        if !self.lacks_other_pods {
            self.stewards = self.hosts_of(names::NAMESPACE, "app.kubernetes.io/component", "steward");
            self.api_servers = self.hosts_of("kube-system", "component", "kube-apiserver");
            self.etcd = self.hosts_of("kube-system", "component", "etcd");
        }
        let nodes = Vec::from_iter(nodes.iter().map(|(view, _)| view));
        // A Node that was not saved may run an API server without a pod.
        if self.unsaved.is_empty() {
            let slices = slices
                .iter()
                .filter(|view| view.metadata.namespace == "default" && view.metadata.name == "kubernetes");
            let endpoints = slices
                .flat_map(SliceView::sockets)
                .map(|(address, _)| address)
                .collect();
            self.api_servers =
                control_plane::api_servers(&nodes, std::mem::take(&mut self.api_servers), &endpoints);
        }
        if self.etcd.is_empty() {
            self.etcd = control_plane::datastore(&nodes, &self.api_servers);
        }
    }

    fn hosts_of(&self, namespace: &str, label: &str, value: &str) -> Hosts {
        let found = self.all_tenants().filter(|pod| {
            pod.id.namespace == namespace
                && pod.labels.get(label).is_some_and(|found| found == value)
                && pod.ready
                && !pod.terminating
        });
        found.map(|pod| Some(pod.node.clone())).collect()
    }

    pub(super) fn all_tenants(&self) -> impl Iterator<Item = &Pod> {
        self.tenants.values().flatten()
    }

    /// The pods on these nodes.
    pub(super) fn tenants_of(&self, nodes: &BTreeSet<String>) -> BTreeMap<&PodRef, &Pod> {
        let tenants = nodes.iter().filter_map(|node| self.tenants.get(node)).flatten();
        tenants.map(|tenant| (&tenant.id, tenant)).collect()
    }

    /// The namespaces whose labels may decide where a pod can run.
    pub(super) fn needed_namespaces(&self) -> BTreeSet<String> {
        let demands = self.all_tenants().map(|tenant| &tenant.demands);
        let mut terms = demands.flat_map(|demands| demands.affinity.iter().chain(&demands.anti_affinity));
        let is_needed = terms.any(|term| term.needs_namespaces());
        let tenants = self.all_tenants().filter(|_| is_needed);
        tenants.map(|tenant| tenant.id.namespace.clone()).collect()
    }

    /// Whether Nodes or pods seem to be missing.
    pub(super) fn is_partial(&self) -> bool {
        self.nodes.is_empty() || self.lacks_other_pods || !self.unsaved.is_empty()
    }

    /// Whether this node still runs after the loss.
    pub(super) fn is_left(&self, name: &str, lost: &BTreeSet<String>) -> bool {
        let node = self.nodes.get(name);
        !lost.contains(name) && node.map_or_else(|| self.unsaved.contains(name), |node| !node.is_lost)
    }

    /// The rule of Kubernetes' node controller, with its default flags.
    fn stops_evictions(&self, lost: &BTreeSet<String>) -> bool {
        let mut failing = BTreeMap::<_, usize>::new();
        for node in lost.iter().filter_map(|name| self.nodes.get(name)) {
            *failing
                .entry(node.labels.get(ZONE).map(str::to_owned))
                .or_default() += usize::from(is_ready(node));
        }
        failing.iter().any(|(zone, failing)| {
            let Instances { all, left } = self.zones.get(zone).copied().unwrap_or_default();
            let unready = all - left + failing;
            (3..all).contains(&unready) && unready * 100 >= all * 55 && all <= 50
        })
    }

    pub(super) fn survivors(&self, lost: &BTreeSet<String>) -> Survivors {
        let count = |hosts: &Hosts| {
            let gone = hosts.iter().flatten().filter(|host| !self.is_left(host, lost));
            let (all, left) = (hosts.len(), hosts.len() - gone.count());
            (all > 0 && !self.nodes.is_empty()).then_some(Instances { all, left })
        };
        let silent = Vec::from_iter(self.silent.difference(lost).cloned());
        let gone = lost
            .iter()
            .filter(|name| self.members.contains(*name) || self.unsaved.contains(*name));
        let all = self.members.len() + self.unsaved.len();
        let left = all - gone.count() - silent.len();
        Survivors {
            members: (all > 0 && !self.nodes.is_empty()).then_some(Instances { all, left }),
            silent,
            has_worker: self
                .workers
                .iter()
                .chain(&self.unsaved)
                .any(|name| !lost.contains(name)),
            stops_evictions: self.stops_evictions(lost),
            stewards: count(&self.stewards),
            api_servers: count(&self.api_servers),
            etcd: count(&self.etcd),
        }
    }
}

const fn is_ready(node: &Node) -> bool {
    !node.is_lost && !node.is_not_ready
}

fn has_verdict(node: &Node, verdict: Verdict) -> bool {
    node.reachable.as_deref() == Some(reachable_condition(verdict).0)
}

/// Whether the mesh misses this node. Kubernetes notices that later, and also loses a node whose kubelet alone is down.
fn is_silent(node: &Node) -> bool {
    has_verdict(node, Verdict::Dead) || (node.is_lost && !has_verdict(node, Verdict::Degraded))
}

/// Whether its Node shows that its end was planned, so that it counts for no outage.
fn has_left(node: &Node) -> bool {
    node.is_lost && (is_tainted_for_removal(&node.taints) || has_verdict(node, Verdict::Leaving))
}

impl Instances {
    const fn extent(self) -> Extent {
        Extent::of(self.all - self.left, self.all)
    }
}

impl Survivors {
    /// What stewards would hold back. None: nothing, or everything because of a [`Standstill`].
    pub(super) fn restraint(&self) -> Option<Restraint> {
        let members = self.members.filter(|_| self.standstill().is_none())?;
        // Earlier deaths do not count here, so the second of three nodes is one of two.
        let all = members.all - self.silent.len();
        if (Instances { all, ..members }).extent() == Extent::Most {
            return Some(Restraint::MostNodesSilent);
        }
        if members.extent() != Extent::UpToAThird {
            return Some(Restraint::Storm);
        }
        (!self.silent.is_empty() && policy::loss_reduces_quorum(members.all))
            .then_some(Restraint::ReducedQuorum)
    }

    /// Names the nodes that are silent already, with the way out. None: there is none.
    pub(super) fn earlier_losses(&self) -> Option<String> {
        (!self.silent.is_empty()).then(|| {
            format!("Already lost: {}. Bring each back, or delete its Node once the machine is off. One that announced its shutdown may not count.", list(&self.silent))
        })
    }

    /// None: nothing is known that would stop the stewards.
    pub(super) fn standstill(&self) -> Option<Standstill> {
        let members = self.members?;
        if members.left == 0 {
            Some(Standstill::TooFewNodes)
        } else if self.stewards.is_some_and(|stewards| stewards.left == 0) {
            Some(Standstill::NoSteward)
        } else {
            let needs_worker = members.extent() != Extent::UpToAThird && !self.has_worker;
            self.control_plane_failure()
                .or(needs_worker.then_some(Standstill::NoWorker))
        }
    }

    /// Why Kubernetes itself could change nothing.
    pub(super) fn control_plane_failure(&self) -> Option<Standstill> {
        if self.etcd.is_some_and(|etcd| etcd.left * 2 <= etcd.all) {
            return Some(Standstill::NoEtcdMajority);
        }
        self.api_servers
            .filter(|servers| servers.left == 0)
            .map(|_| Standstill::NoApiServer)
    }
}

impl Standstill {
    /// The end of a sentence with "because".
    pub(super) const fn reason(self) -> &'static str {
        match self {
            Self::TooFewNodes => "no other node with an agent would be left",
            Self::NoWorker => "only nodes that are reserved for the control plane would be left",
            Self::NoSteward => "no steward would be left",
            Self::NoEtcdMajority => "etcd or dqlite would have no majority",
            Self::NoApiServer => "no API server would be left",
        }
    }

    /// Whole sentences. `is_certain`: the whole cluster was read.
    pub(super) fn text(self, is_certain: bool) -> String {
        let assumption = if is_certain {
            ""
        } else {
            " This assumes that the files have all Nodes and pods."
        };
        format!("Nothing would move, because {}.{assumption}", self.reason())
    }
}

/// Explains a restraint in whole sentences.
pub(super) const fn describe(restraint: Restraint) -> &'static str {
    match restraint {
        Restraint::Storm => {
            "More than a third of the nodes are silent then. After a roll call through the API server, which takes about 1.5 s, \
             stewards only shift traffic and hand pods over. With hold-storms on, they do nothing."
        }
        Restraint::MostNodesSilent => {
            "More than half of the nodes fall silent together. After a roll call through the API server, which takes about 1.5 s, \
             stewards shift traffic, and hand over one pod of each workload that has no other left. That at most doubles the pods of \
             the other nodes. The remaining handovers follow after about 45 s. With hold-storms on, stewards do nothing."
        }
        Restraint::ReducedQuorum => {
            "The quorum lacks an observer. Deletes, and the proofs Storage and Gate, wait until Kubernetes has noticed the death."
        }
    }
}
