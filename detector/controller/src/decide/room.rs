//! Whether a Node has room for a replacement, by the scheduler's filters. Stewards and `plan` share this.
//!
//! The scheduler may choose another Node than the first that fits, so the result for an almost full cluster is an estimate.

use std::collections::{BTreeMap, BTreeSet};
use std::{fmt, ptr};

use detector_k8s::objects::demands::{Demands, PodTerm};
use detector_k8s::objects::placement::admits;
use detector_k8s::objects::selector::NodeSelector;
use detector_k8s::objects::{Labels, Node, Pod};

/// Sums of thousandths are not exact.
pub const TOLERANCE: f64 = 1e-6;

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
    Resource(&'a str),
    Preemption(&'a str),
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
            Self::Resource(name) => write!(f, "with too little {name}"),
            Self::Preemption(name) => write!(f, "with too little {name} unless it preempts other pods"),
        }
    }
}

/// Values of Node labels, by their key.
type Domains<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

/// A list of pods that a check looks through.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Group<'a> {
    OnNode(&'a str),
    InNamespace(&'a str),
    /// Those with an anti-affinity against pods of this namespace. None: it may concern any.
    Repelling(Option<&'a str>),
}

impl<'a> Group<'a> {
    fn of(node: &'a Node, pod: &'a Pod) -> impl Iterator<Item = Self> {
        let (namespace, terms) = (pod.id.namespace.as_str(), &pod.demands.anti_affinity);
        let repelling = Self::Repelling(terms.iter().all(PodTerm::is_local).then_some(namespace));
        let always = [Self::OnNode(&node.name), Self::InNamespace(namespace)];
        always.into_iter().chain((!terms.is_empty()).then_some(repelling))
    }
}

/// The cluster while the replacements arrive.
#[derive(Debug)]
pub struct Room<'a> {
    /// The labels of the namespaces, if a term selects by them.
    namespaces: &'a BTreeMap<String, Labels>,
    /// The pods that the scheduler counts, each with its Node.
    groups: BTreeMap<Group<'a>, Vec<(&'a Node, &'a Pod)>>,
}

impl<'a> Room<'a> {
    /// A cluster without Nodes, whose namespaces have these labels.
    #[must_use]
    pub const fn new(namespaces: &'a BTreeMap<String, Labels>) -> Self {
        Self {
            namespaces,
            groups: BTreeMap::new(),
        }
    }

    /// Counts these pods on this Node, unless they have finished.
    pub fn add(&mut self, node: &'a Node, pods: impl IntoIterator<Item = &'a Pod>) {
        for pod in pods.into_iter().filter(|pod| !pod.finished) {
            Group::of(node, pod).for_each(|group| self.groups.entry(group).or_default().push((node, pod)));
        }
    }

    /// No longer counts this pod on this Node.
    pub fn remove(&mut self, node: &'a Node, pod: &'a Pod) {
        for group in Group::of(node, pod) {
            let pods = self.groups.entry(group).or_default();
            let place = pods
                .iter()
                .rposition(|&(on, one)| ptr::eq(on, node) && ptr::eq(one, pod));
            place.map(|place| pods.swap_remove(place));
        }
    }

    /// Puts a pod like `new` on the first of the `offers` that takes it. `volumes`: the Nodes that can use each of its volumes.
    ///
    /// # Errors
    /// None takes it. The texts count the Nodes by their first misfit.
    pub fn place(
        &mut self,
        new: &'a Pod,
        volumes: &[&NodeSelector],
        offers: impl IntoIterator<Item = &'a Node>,
    ) -> Result<&'a Node, Vec<String>> {
        let (selectors, (barred, wanted)) = (new.placement.selectors(), self.domains(new));
        let mut misfits: BTreeMap<Misfit, usize> = BTreeMap::new();
        for node in offers {
            let is_in = |(key, values): (&&str, &BTreeSet<&str>)| {
                node.labels.get(key).is_some_and(|value| values.contains(value))
            };
            let misfit = if node.is_lost || node.is_not_ready {
                Misfit::NotReady
            } else if !selectors.iter().all(|selector| selector.selects(node)) {
                Misfit::Selector
            } else if !volumes.iter().all(|selector| selector.selects(node)) {
                Misfit::Volume
            } else if !admits(node, new) {
                Misfit::Taint
            } else if barred.iter().any(is_in) {
                Misfit::AntiAffinity
            } else if !wanted.iter().all(is_in) {
                Misfit::Affinity
            } else if let Some(misfit) = self.taken_port(new, node).or_else(|| self.shortage(new, node)) {
                misfit
            } else {
                self.add(node, [new]);
                return Ok(node);
            };
            *misfits.entry(misfit).or_default() += 1;
        }
        let counts = misfits.iter().map(|(misfit, nodes)| format!("{nodes} {misfit}"));
        Err(counts.collect())
    }

    /// The domains that an anti-affinity of either pod bars, and those that the affinity wants. If no pod matches the
    /// affinity, it wants none: the pod is then the first of its group, or its partners were not saved.
    fn domains(&self, new: &'a Pod) -> (Domains<'a>, Domains<'a>) {
        let (mut barred, mut wanted, none) = (Domains::new(), Domains::new(), Labels::new());
        let selects = |term: &PodTerm, holder: &Pod, other: &Pod| {
            let labels = self.namespaces.get(&other.id.namespace);
            term.selects(holder, other, labels.unwrap_or(&none))
        };
        let add = |domains: &mut Domains<'a>, term: &'a PodTerm, node: &'a Node| {
            let value = node.labels.get(&term.topology_key);
            domains.entry(&term.topology_key).or_default().extend(value);
        };
        let (
            namespace,
            Demands {
                affinity,
                anti_affinity,
                ..
            },
        ) = (new.id.namespace.as_str(), &*new.demands);
        for (node, other) in self
            .pods(Group::Repelling(None))
            .chain(self.pods(Group::Repelling(Some(namespace))))
        {
            let theirs = other
                .demands
                .anti_affinity
                .iter()
                .filter(|term| selects(term, other, new));
            theirs.for_each(|term| add(&mut barred, term, node));
        }
        let own = Group::InNamespace(namespace);
        let searched = match affinity.iter().chain(anti_affinity).map(PodTerm::is_local).min() {
            None => return (barred, wanted),
            Some(true) => self.groups.range(own..=own),
            Some(false) => self.groups.range(Group::InNamespace("")..Group::Repelling(None)),
        };
        for &(node, other) in searched.flat_map(|(_, pods)| pods) {
            let own = anti_affinity.iter().filter(|term| selects(term, new, other));
            own.for_each(|term| add(&mut barred, term, node));
            if affinity.iter().all(|term| selects(term, new, other)) {
                affinity.iter().for_each(|term| add(&mut wanted, term, node));
            }
        }
        (barred, wanted)
    }

    fn pods(&self, group: Group<'a>) -> impl Iterator<Item = (&'a Node, &'a Pod)> {
        self.groups.get(&group).into_iter().flatten().copied()
    }

    fn on(&self, node: &'a Node) -> impl Iterator<Item = &'a Pod> {
        self.pods(Group::OnNode(&node.name)).map(|(_, pod)| pod)
    }

    fn taken_port(&self, new: &Pod, node: &'a Node) -> Option<Misfit<'a>> {
        let taken = || self.on(node).flat_map(|tenant| &tenant.demands.host_ports);
        let port =
            (new.demands.host_ports.iter()).find(|port| taken().any(|other| port.collides_with(other)))?;
        Some(Misfit::HostPort(port.host_port))
    }

    fn shortage(&self, new: &'a Pod, node: &'a Node) -> Option<Misfit<'a>> {
        let offered = &node.allocatable.0;
        // The first resource that is short beside the pods with at least this priority.
        let short_beside = |priority: i32| {
            let mut requests = new.demands.requests.iter();
            requests.find(|&(name, &amount)| {
                let staying = self.on(node).filter(|tenant| tenant.priority >= priority);
                let used: f64 = staying
                    .filter_map(|tenant| tenant.demands.requests.get(name))
                    .sum();
                amount > 0.0 && used + amount > offered.get(name).unwrap_or(&0.0) + TOLERANCE
            })
        };
        let (name, _) = short_beside(i32::MIN).filter(|_| !offered.is_empty())?;
        Some(short_beside(new.priority).map_or(Misfit::Preemption(name), |_| Misfit::Resource(name)))
    }
}
