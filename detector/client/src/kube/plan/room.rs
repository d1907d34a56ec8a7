//! Places replacements on the Nodes that are left, by the scheduler's filters. This file does no IO.
//!
//! The largest comes first, and takes the first Node that fits. The scheduler may choose otherwise, so the result for an
//! almost full cluster is an estimate.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::inventory::{Inventory, Offer, Tenant};
use detector_controller::plan::{Cause, Replacement};
use detector_k8s::objects::demands::PodTerm;
use detector_k8s::objects::placement::admits;
use detector_k8s::objects::{Labels, Node};
use detector_support::text::list;

/// Sums of thousandths are not exact.
const TOLERANCE: f64 = 1e-6;

/// The result of the check.
#[derive(Default)]
pub(super) struct Findings {
    /// Why a replacement finds no Node, by namespace and name of the old pod.
    pub(super) obstacles: BTreeMap<String, String>,
    /// Says that missing objects could change the result.
    pub(super) hint: Option<&'static str>,
}

/// Why one Node does not take a pod.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Misfit<'a> {
    NotReady,
    Selector,
    Volume,
    Taint,
    HostPort(i32),
    AntiAffinity,
    Affinity,
    Resource { name: &'a str, may_preempt: bool },
}

impl fmt::Display for Misfit<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotReady => write!(f, "not ready"),
            Self::Selector => write!(f, "outside its node selector or affinity"),
            Self::Volume => write!(f, "without access to its volumes or ResourceClaims"),
            Self::Taint => write!(f, "with a taint, a cordon or no label for its spread"),
            Self::HostPort(port) => write!(f, "with host port {port} in use"),
            Self::AntiAffinity => write!(f, "excluded by a required anti-affinity"),
            Self::Affinity => write!(f, "without a pod for its required affinity"),
            Self::Resource {
                name,
                may_preempt: false,
            } => write!(f, "with too little {name}"),
            Self::Resource {
                name,
                may_preempt: true,
            } => write!(f, "with too little {name} unless it preempts other pods"),
        }
    }
}

/// Values of Node labels, by their key.
type Domains<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

/// The cluster while the replacements arrive.
struct Room<'a> {
    inventory: &'a Inventory,
    /// The Nodes that are not lost.
    offers: Vec<&'a Offer>,
    /// The pods that the scheduler counts, by the name of their node.
    tenants: BTreeMap<&'a str, Vec<&'a Tenant>>,
    /// Those with an anti-affinity. Most replacements need to look at no others.
    repelling: BTreeMap<&'a str, Vec<&'a Tenant>>,
}

/// Checks the replacements of pods on the `lost` nodes.
pub(super) fn check<'a>(
    inventory: &Inventory,
    lost: &BTreeSet<String>,
    replacements: impl IntoIterator<Item = &'a Replacement>,
) -> Findings {
    let old = inventory.tenants_of(lost);
    let mut pending: Vec<(&Replacement, &Tenant)> = (replacements.into_iter())
        .filter_map(|replacement| Some((replacement, *old.get(&replacement.of)?)))
        .collect();
    let size = |tenant: &Tenant, name| tenant.demands.requests.get(name).copied().unwrap_or_default();
    pending.sort_by(|(first, a), (second, b)| {
        (first.cause.cmp(&second.cause))
            .then(size(b, "memory").total_cmp(&size(a, "memory")))
            .then(size(b, "cpu").total_cmp(&size(a, "cpu")))
    });
    let has_demands = pending.iter().any(|(_, Tenant { demands, .. })| {
        demands.requests.keys().any(|name| name != "pods")
            || demands.host_ports.len() + demands.affinity.len() + demands.anti_affinity.len() > 0
    });
    let mut room = Room::new(inventory, lost, &pending);
    let mut obstacles = BTreeMap::new();
    // Without another Node there is nothing to check. A replacement with an affinity may fit once its partner is placed.
    while !room.offers.is_empty() {
        let before = pending.len();
        pending.retain(|(replacement, tenant)| {
            let (name, placed) = (replacement.of.to_string(), room.place(replacement, tenant));
            obstacles.remove(&name);
            let may_fit_later = placed.is_err() && !tenant.demands.affinity.is_empty();
            obstacles.extend(placed.err().map(|why| (name, why)));
            may_fit_later
        });
        if pending.len() == before {
            break;
        }
    }
    let is_unsure = inventory.is_partial() && (has_demands || !obstacles.is_empty());
    let hint = is_unsure.then_some(
        "Resources, host ports and the affinity between pods are not fully checked, because other Nodes or their pods seem to be \
         missing. This needs the output of `kubectl get nodes,pods -A -o json`, or the right to run it.",
    );
    Findings { obstacles, hint }
}

impl<'a> Room<'a> {
    fn new(inventory: &'a Inventory, lost: &BTreeSet<String>, pending: &[(&Replacement, &Tenant)]) -> Self {
        let offers = inventory
            .nodes
            .values()
            .filter(|(node, _)| !lost.contains(&node.name));
        let mut tenants: BTreeMap<&str, Vec<&Tenant>> = (inventory.tenants.iter())
            .map(|(node, tenants)| (node.as_str(), tenants.iter().collect()))
            .collect();
        for (replacement, old) in pending {
            if replacement.cause != Cause::Move
                && let Some(on_node) = tenants.get_mut(old.pod.node.as_str())
            {
                on_node.retain(|tenant| tenant.pod.id != old.pod.id);
            }
        }
        let mut repelling = tenants.clone();
        repelling.retain(|_, on_node| {
            on_node.retain(|tenant| !tenant.demands.anti_affinity.is_empty());
            !on_node.is_empty()
        });
        Self {
            inventory,
            offers: offers.collect(),
            tenants,
            repelling,
        }
    }

    /// Puts a pod like `new` on a Node. The error counts the Nodes by their first misfit.
    fn place(&mut self, replacement: &Replacement, new: &'a Tenant) -> Result<(), String> {
        let (selectors, (barred, wanted)) = (new.pod.placement.selectors(), self.domains(new));
        let mut misfits: BTreeMap<Misfit, usize> = BTreeMap::new();
        for offer @ (node, _) in self.offers.iter().copied() {
            let is_in = |(key, values): (&&str, &BTreeSet<&str>)| {
                node.labels.get(key).is_some_and(|value| values.contains(value))
            };
            let misfit = if node.is_lost || node.is_not_ready {
                Misfit::NotReady
            } else if !selectors.iter().all(|selector| selector.selects(node)) {
                Misfit::Selector
            } else if !replacement
                .selectors
                .iter()
                .all(|selector| selector.selects(node))
            {
                Misfit::Volume
            } else if !admits(node, &new.pod) {
                Misfit::Taint
            } else if barred.iter().any(is_in) {
                Misfit::AntiAffinity
            } else if !wanted.iter().all(is_in) {
                Misfit::Affinity
            } else if let Some(misfit) = self.taken_port(new, node).or_else(|| self.shortage(new, offer)) {
                misfit
            } else {
                self.tenants.entry(&node.name).or_default().push(new);
                if !new.demands.anti_affinity.is_empty() {
                    self.repelling.entry(&node.name).or_default().push(new);
                }
                return Ok(());
            };
            *misfits.entry(misfit).or_default() += 1;
        }
        let counts = misfits.iter().map(|(misfit, nodes)| format!("{nodes} {misfit}"));
        Err(format!("no other Node fits ({})", list(&Vec::from_iter(counts))))
    }

    /// The domains that an anti-affinity of either pod bars, and those that the affinity wants. If no pod matches the
    /// affinity, it wants none: the pod is then the first of its group, or its partners were not saved.
    fn domains(&self, new: &'a Tenant) -> (Domains<'a>, Domains<'a>) {
        let (mut barred, mut wanted, none) = (Domains::new(), Domains::new(), Labels::new());
        let selects = |term: &PodTerm, holder: &Tenant, other: &Tenant| {
            let labels = self.inventory.namespaces.get(&other.pod.id.namespace);
            term.selects(&holder.pod, &other.pod, labels.unwrap_or(&none))
        };
        let has_terms = !new.demands.affinity.is_empty() || !new.demands.anti_affinity.is_empty();
        let neighbours = if has_terms { &self.tenants } else { &self.repelling };
        for (name, tenants) in neighbours {
            let add = |domains: &mut Domains<'a>, term: &'a PodTerm| {
                let node = self.inventory.nodes.get(*name);
                let value = node.and_then(|(node, _)| node.labels.get(&term.topology_key));
                domains.entry(&term.topology_key).or_default().extend(value);
            };
            for &other in tenants {
                let own = new
                    .demands
                    .anti_affinity
                    .iter()
                    .filter(|term| selects(term, new, other));
                let theirs = other
                    .demands
                    .anti_affinity
                    .iter()
                    .filter(|term| selects(term, other, new));
                own.chain(theirs).for_each(|term| add(&mut barred, term));
                if new.demands.affinity.iter().all(|term| selects(term, new, other)) {
                    new.demands
                        .affinity
                        .iter()
                        .for_each(|term| add(&mut wanted, term));
                }
            }
        }
        (barred, wanted)
    }

    fn on(&self, node: &Node) -> impl Iterator<Item = &Tenant> {
        self.tenants
            .get(node.name.as_str())
            .into_iter()
            .flatten()
            .copied()
    }

    fn taken_port(&self, new: &Tenant, node: &Node) -> Option<Misfit<'a>> {
        let taken = || self.on(node).flat_map(|tenant| &tenant.demands.host_ports);
        let port =
            (new.demands.host_ports.iter()).find(|port| taken().any(|other| port.collides_with(other)))?;
        Some(Misfit::HostPort(port.host_port))
    }

    fn shortage(&self, new: &'a Tenant, (node, offered): &Offer) -> Option<Misfit<'a>> {
        // The first resource that is short beside the pods with at least this priority.
        let short_beside = |priority: i32| {
            let mut requests = new.demands.requests.iter();
            requests.find(|&(name, &amount)| {
                let staying = self.on(node).filter(|tenant| tenant.demands.priority >= priority);
                let used: f64 = staying
                    .filter_map(|tenant| tenant.demands.requests.get(name))
                    .sum();
                amount > 0.0 && used + amount > offered.get(name).unwrap_or(&0.0) + TOLERANCE
            })
        };
        let (name, _) = short_beside(i32::MIN).filter(|_| !offered.is_empty())?;
        let may_preempt = short_beside(new.demands.priority).is_none();
        Some(Misfit::Resource { name, may_preempt })
    }
}
