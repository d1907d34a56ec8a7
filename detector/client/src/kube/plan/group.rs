//! What the loss of several nodes at once would do. This file does no IO.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{bail, ensure};
use serde::Serialize;

use super::PlanReport;
use detector_controller::plan::PlannedAction;
use detector_core::names;
use detector_core::profile::STORM_DIVISOR;
use detector_k8s::objects::placement::{admits, domain_keys};
use detector_k8s::objects::{EndpointSlice, Node, Pod};
use detector_k8s::scope::Scope;
use detector_k8s::view::{Amounts, NodeView, PodView, SliceView, ZONE};
use detector_options::plan::Subject;
use detector_support::text::{self, list, printable};

/// The label of the nodes that run etcd in k3s and RKE2.
const ETCD_ROLE: &str = "node-role.kubernetes.io/etcd";

/// All objects of some kinds. None: they could not be read.
pub(super) struct Inventory {
    pub(super) nodes: Vec<NodeView>,
    pub(super) pods: Option<Vec<PodView>>,
    pub(super) slices: Option<Vec<SliceView>>,
}

/// What stewards would do about so many silent nodes. Users read these words in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Reaction {
    /// The same as for one.
    AtOnce,
    /// Only what can be undone, once the kubelets are silent too.
    AfterLeases,
    /// Nothing, as more than half are silent, no steward is left, or etcd has no majority.
    None,
}

/// How many instances of a component there are, and how many would be left.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
struct Instances {
    all: usize,
    left: usize,
}

/// The plan for a group of nodes. `--output json` prints it as it is.
#[derive(Debug, Serialize)]
pub(super) struct GroupPlan {
    nodes: Vec<String>,
    /// Number of all nodes with an agent, or of all nodes if none has one.
    members: usize,
    reaction: Reaction,
    /// Numbers of pods that would get a replacement without a proof, and of the others that need one.
    moved_pods: usize,
    staying_pods: usize,
    /// None: none was found.
    stewards: Option<Instances>,
    etcd: Option<Instances>,
    /// None: the EndpointSlices could not be read.
    services_without_endpoints: Option<Vec<String>>,
    /// Moved pods for which no other node has room. None: the pods could not be read.
    pods_without_room: Option<Vec<String>>,
    /// Moved pods that a hard spread ties to the lost nodes.
    pinned_pods: Vec<String>,
}

impl Inventory {
    /// The names of the nodes that the user means.
    pub(super) fn select(&self, subject: &Subject) -> anyhow::Result<BTreeSet<String>> {
        ensure!(
            !self.nodes.is_empty(),
            "no Node could be read; a plan for several nodes needs the output of `kubectl get nodes -o json`, or the right to run it"
        );
        let all = self.nodes.iter().map(|node| &node.metadata);
        match subject {
            Subject::Zone(zone) => {
                let in_zone = all.clone().filter(|node| node.labels.get(ZONE) == Some(zone));
                let names: BTreeSet<String> = in_zone.map(|node| node.name.clone()).collect();
                if names.is_empty() {
                    let zones = BTreeSet::from_iter(all.filter_map(|node| node.labels.get(ZONE)));
                    let zones = if zones.is_empty() {
                        format!("none, as no Node has the label {ZONE}")
                    } else {
                        list(&Vec::from_iter(zones))
                    };
                    bail!("--zone: no Node is in zone {zone:?}; allowed: {zones}");
                }
                Ok(names)
            }
            Subject::Nodes(names) => {
                let known: BTreeSet<&String> = all.map(|node| &node.name).collect();
                match names.iter().find(|name| !known.contains(name)) {
                    Some(name) => bail!("there is no Node {name:?}; `kubectl get nodes` lists the names"),
                    None => Ok(names.iter().cloned().collect()),
                }
            }
            Subject::Node(_) | Subject::EachNode => Ok(BTreeSet::new()),
        }
    }

    /// The Nodes after the loss of these.
    pub(super) fn nodes_without(&self, lost: &BTreeSet<String>, scope: &Scope) -> Vec<Node> {
        let mut nodes: Vec<Node> = self.nodes.iter().map(|view| view.node(scope)).collect();
        for node in &mut nodes {
            node.is_lost |= lost.contains(&node.name);
        }
        nodes
    }
}

impl GroupPlan {
    /// `plans` has the plan for each lost node, and `nodes` all Nodes after the loss.
    pub(super) fn new(plans: &[(String, PlanReport)], nodes: &[Node], inventory: &Inventory) -> Self {
        let is_left = |name: &str| nodes.iter().any(|node| node.name == name && !node.is_lost);
        let pods: Vec<(Pod, Amounts)> = inventory
            .pods
            .iter()
            .flatten()
            .map(|view| (view.pod(), view.requests()))
            .collect();
        let hosts_of = |namespace: &str, label: &str, value: &str| {
            let found = pods.iter().map(|(pod, _)| pod).filter(|pod| {
                pod.id.namespace == namespace
                    && pod.labels.get(label).is_some_and(|found| found == value)
                    && pod.ready
                    && !pod.terminating
            });
            Instances::on(found.map(|pod| is_left(&pod.node)))
        };
        let stewards = hosts_of(names::NAMESPACE, "app.kubernetes.io/component", "steward");
        let with_role = nodes.iter().filter(|node| node.labels.get(ETCD_ROLE).is_some());
        let etcd = hosts_of("kube-system", "component", "etcd")
            .or_else(|| Instances::on(with_role.map(|node| !node.is_lost)));

        let has_agents = nodes.iter().any(|node| node.has_key);
        let members = || nodes.iter().filter(|node| node.has_key || !has_agents);
        let (all, silent) = (members().count(), members().filter(|node| node.is_lost).count());
        let can_write = stewards.is_none_or(|stewards| stewards.left > 0)
            && etcd.is_none_or(|etcd| etcd.left * 2 > etcd.all);
        let reaction = if silent * 2 > all || !can_write {
            Reaction::None
        } else if silent * STORM_DIVISOR > all {
            Reaction::AfterLeases
        } else {
            Reaction::AtOnce
        };

        let rows = plans.iter().flat_map(|(_, plan)| &plan.pods);
        let rows = rows.filter(|row| {
            !row.stay_reason
                .is_some_and(|reason| reason.needs_no_replacement())
        });
        let (moved, staying): (Vec<_>, Vec<_>) = rows.partition(|row| {
            matches!(
                (row.action, reaction),
                (PlannedAction::Move, Reaction::AtOnce | Reaction::AfterLeases)
                    | (PlannedAction::Delete, Reaction::AtOnce)
            )
        });
        let names: BTreeSet<&str> = moved.iter().map(|row| row.pod.as_str()).collect();
        let replaced = pods
            .iter()
            .filter(|(pod, _)| names.contains(pod.id.to_string().as_str()));
        let (pinned, free): (Vec<_>, Vec<_>) = replaced.partition(|(pod, _)| is_pinned(pod, nodes));
        let slices = inventory.slices.as_ref();
        Self {
            nodes: plans.iter().map(|(node, _)| node.clone()).collect(),
            members: all,
            reaction,
            moved_pods: moved.len(),
            staying_pods: staying.len(),
            stewards,
            etcd,
            services_without_endpoints: slices
                .map(|slices| services_without_endpoints(slices.iter().map(SliceView::slice), is_left)),
            pods_without_room: inventory
                .pods
                .as_ref()
                .map(|_| without_room(free, &pods, nodes, inventory)),
            pinned_pods: pinned.iter().map(|(pod, _)| pod.id.to_string()).collect(),
        }
    }

    /// The plan as one line of JSON.
    pub(super) fn json(&self) -> serde_json::Result<String> {
        Ok(text::json(&serde_json::to_string(self)?))
    }

    /// The plan for people.
    pub(super) fn text(&self, subject: &Subject) -> String {
        let share = format!("{} of {} nodes", self.nodes.len(), self.members);
        let loss = match subject {
            Subject::Zone(zone) => format!("zone {} is lost, with {share}", printable(zone)),
            _ => format!("{share} are lost"),
        };
        let reaction = match self.reaction {
            Reaction::AtOnce => {
                "They lose their traffic at once, and their pods move as those of one node do."
            }
            Reaction::AfterLeases => {
                "More than a third are silent then. Stewards wait about 11 s for the Leases of the kubelets, and then only hand pods over."
            }
            Reaction::None => {
                "Stewards do nothing then, because more than half of the nodes are silent, no steward is left, or etcd has no majority."
            }
        };
        let stewards = match self.stewards {
            None => String::from("none found"),
            Some(Instances { all, left: 0 }) => format!("PROBLEM: 0 of {all} are left"),
            Some(Instances { all, left }) => format!("{left} of {all} are left, and one is enough"),
        };
        let etcd = match self.etcd {
            None => String::from("not found on these Nodes, so its majority is not checked"),
            Some(Instances { all, left }) if left * 2 > all => {
                format!("{left} of {all} are left, which is a majority")
            }
            Some(Instances { all, left }) => {
                format!("PROBLEM: {left} of {all} are left, so nothing can be written, and no pod moves")
            }
        };
        let check = |found: Option<&Vec<String>>, resource: &str, fine: &str, problem: &str| match found {
            None => format!(
                "not checked, because the output of `kubectl get {resource} -A -o json` could not be read"
            ),
            Some(found) if found.is_empty() => fine.to_owned(),
            Some(found) => format!("PROBLEM: {problem}: {}", list(found)),
        };
        let mut rows = vec![
            (
                "pods",
                format!(
                    "{} get a replacement, and {} wait for Kubernetes or a proof",
                    self.moved_pods, self.staying_pods
                ),
            ),
            (
                "Services",
                check(
                    self.services_without_endpoints.as_ref(),
                    "endpointslices",
                    "each keeps a ready endpoint",
                    "these lose all their endpoints",
                ),
            ),
            (
                "room",
                check(
                    self.pods_without_room.as_ref(),
                    "pods",
                    "the requests of the replacements fit on the other nodes",
                    "no other node has room for",
                ),
            ),
            ("stewards", stewards),
            ("etcd", etcd),
        ];
        if !self.pinned_pods.is_empty() {
            rows.push((
                "spread",
                format!(
                    "PROBLEM: a hard topology spread may keep their replacements Pending: {}",
                    list(&self.pinned_pods)
                ),
            ));
        }
        let rows: String = rows
            .iter()
            .map(|(name, found)| format!("{name:<10}{found}\n"))
            .collect();
        format!("If {loss}: {}\n{reaction}\n\n{rows}", list(&self.nodes))
    }
}

impl Instances {
    /// Counts instances by whether each is left. None: there is none.
    fn on(are_left: impl Iterator<Item = bool>) -> Option<Self> {
        let (all, left) = are_left.fold((0, 0), |(all, left), is_left| {
            (all + 1, left + usize::from(is_left))
        });
        (all > 0).then_some(Self { all, left })
    }
}

/// The Services that have ready endpoints, but none on a node that is left.
fn services_without_endpoints(
    slices: impl Iterator<Item = EndpointSlice>,
    is_left: impl Fn(&str) -> bool,
) -> Vec<String> {
    let mut keeps_one: BTreeMap<String, bool> = BTreeMap::new();
    for slice in slices.filter(|slice| !slice.service.is_empty()) {
        for endpoint in slice.endpoints.iter().flatten().filter(|endpoint| endpoint.ready) {
            *keeps_one
                .entry(format!("{}/{}", slice.namespace, slice.service))
                .or_default() |= is_left(&endpoint.node);
        }
    }
    keeps_one
        .into_iter()
        .filter(|(_, keeps_one)| !keeps_one)
        .map(|(service, _)| service)
        .collect()
}

/// Whether no node is left in a domain of the pod's hard spread. The scheduler still counts that domain.
fn is_pinned(pod: &Pod, nodes: &[Node]) -> bool {
    let host = nodes.iter().find(|node| node.name == pod.node);
    domain_keys(pod).any(|key| {
        let domain = host.and_then(|host| host.labels.get(key));
        !nodes
            .iter()
            .any(|node| !node.is_lost && node.labels.get(key) == domain)
    })
}

/// Places the replacements on the first node with room, the largest first. Returns those for which there is none.
fn without_room(
    mut replaced: Vec<&(Pod, Amounts)>,
    pods: &[(Pod, Amounts)],
    nodes: &[Node],
    inventory: &Inventory,
) -> Vec<String> {
    let offers = nodes
        .iter()
        .zip(&inventory.nodes)
        .filter(|(node, _)| !node.is_lost && !node.is_not_ready);
    let mut free: BTreeMap<&str, (&Node, Amounts)> = offers
        .map(|(node, view)| (node.name.as_str(), (node, view.allocatable())))
        .collect();
    let take = |free: &mut Amounts, requests: &Amounts| {
        for (name, amount) in requests {
            *free.entry(name.clone()).or_default() -= amount;
        }
    };
    for (pod, requests) in pods.iter().filter(|(pod, _)| !pod.finished) {
        if let Some((_, free)) = free.get_mut(pod.node.as_str()) {
            take(free, requests);
        }
    }
    let size = |requests: &Amounts, name| requests.get(name).copied().unwrap_or_default();
    replaced.sort_by(|(_, a), (_, b)| {
        size(b, "memory")
            .total_cmp(&size(a, "memory"))
            .then(size(b, "cpu").total_cmp(&size(a, "cpu")))
    });
    replaced.retain(|(pod, requests)| {
        let selectors = pod.placement.selectors();
        let fits = |node: &Node, free: &Amounts| {
            // Sums of thousandths are not exact.
            let has_room = |(name, amount): (&String, &f64)| {
                *amount == 0.0 || free.get(name).is_some_and(|free| free + 1e-6 >= *amount)
            };
            requests.iter().all(has_room)
                && admits(node, pod)
                && selectors.iter().all(|selector| selector.selects(node))
        };
        let found = free.values_mut().find(|(node, free)| fits(node, free));
        found.map(|(_, free)| take(free, requests)).is_none()
    });
    let mut names: Vec<String> = replaced.iter().map(|(pod, _)| pod.id.to_string()).collect();
    names.sort_unstable();
    names
}
