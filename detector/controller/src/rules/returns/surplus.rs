//! Keeps new connections away from the pods that a ReplicaSet deletes when its old ones return.
//!
//! A pod without a `preStop` sleep exits before kube-proxy has removed it. We have caused that scale-down, so its clients must
//! not pay for it. Agents therefore redraw for the pod that the ReplicaSet will most likely choose, from before the return. If
//! it chooses another, they learn that from its EndpointSlice. A wrong guess only shifts load until then.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use crate::context::Context;
use crate::decide::owner::PodOwner;
use crate::model::task::{Incident, Moment};
use crate::rules::returns::handover_steps::{is_failing, is_outdated, last_outcome};
use crate::rules::returns::siblings::{LabelledPods, read_of_set};
use crate::write::queue::retry::End;
use detector_core::message::refusal_list::{ListKind, RefusalScope, RefusedAddress};
use detector_core::time::Instant;
use detector_k8s::call::WriteKind;
use detector_k8s::change::CostChange;
use detector_k8s::objects::webhook::ServiceName;
use detector_k8s::objects::{Endpoint, EndpointSlice, Pod};
use detector_k8s::read::Read;

/// A return waits so long after its guess. By then, the agents have the list, and short requests to the pod have ended.
const LEAD: Duration = Duration::from_millis(300);

/// The list ends so long after the last return. ReplicaSets delete 20 pods a second, and kube-proxy follows within about a
/// second.
const LASTS: Duration = Duration::from_secs(10);

/// Time that the list of a full node needs for each agent. A new list starts with the first agent again, so it waits for the last.
const SENDING: Duration = Duration::from_micros(50);

/// The surplus that the returning pods of one node cause.
#[derive(Debug, Default)]
pub(super) struct Surplus {
    /// The Services of these pods.
    services: BTreeMap<ServiceName, Guesses>,
    /// The lists of their ReplicaSets' pods, each with its start until it has ended.
    lists: BTreeMap<Read, Option<Moment>>,
    /// UIDs of the listed pods that may lose traffic: neither they nor their nodes are exempt.
    in_scope: BTreeSet<String>,
    /// When each of the pods may return, by its UID.
    returns_at: BTreeMap<String, Instant>,
    /// The addresses of the pods that were seen terminating. kube-proxy may use them after they have left their slices.
    ending: BTreeSet<IpAddr>,
    /// What the agents were told last, and when all of them know it.
    told: BTreeSet<IpAddr>,
    told_at: Instant,
    /// The incident that the list names, and when the list ends.
    open: Option<(Incident, Instant)>,
}

/// The pods of one Service that are expected to go.
#[derive(Debug, Default)]
struct Guesses {
    /// Their UIDs, the likeliest first.
    pods: Vec<String>,
    /// Number of pods that stay.
    replicas: usize,
}

impl Surplus {
    /// Whether the list has not ended yet.
    pub(super) const fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// Whether it has to end before its time.
    pub(super) fn must_end(&self, context: &Context) -> bool {
        self.open
            .as_ref()
            .is_some_and(|(incident, _)| !is_allowed(incident, context))
    }

    /// Whether this EndpointSlice may show a surplus pod.
    pub(super) fn concerns(&self, slice: &EndpointSlice) -> bool {
        self.is_open() && self.services.contains_key(&slice.service_name())
    }

    /// Notes that this ready pod is about to return with this deletion cost. Returns whether it may do so now. `of_node` are
    /// the pods with our label on its node.
    pub(super) fn prepare_return<'a>(
        &mut self,
        pod: &Pod,
        cost: CostChange,
        of_node: impl Iterator<Item = &'a Pod>,
        labelled: &LabelledPods,
        incident: &Incident,
        context: &mut Context,
    ) -> bool {
        let uid = &pod.id.uid;
        // A return that keeps failing must not take a pod's traffic again and again.
        let last = context
            .queue
            .last(context.task(incident), WriteKind::GiveBack, uid);
        let has_failed = last.is_some_and(|last| last.end != End::Done);
        if has_failed || !is_allowed(incident, context) || !context.watches.is_open(&pod.id.namespace) {
            return true;
        }
        if let Some(at) = self.returns_at.get(uid) {
            return context.reached(*at);
        }
        let has_pod = |slice: &&EndpointSlice| {
            slice
                .endpoints
                .iter()
                .flatten()
                .any(|endpoint| endpoint.pod.as_ref() == Some(uid))
        };
        let slices = context.slices.on(&pod.node).filter(has_pod);
        let services = BTreeSet::from_iter(slices.map(EndpointSlice::service_name));
        if !services.is_empty()
            && !self.read_scope(&read_of_set(pod, of_node, &self.lists), incident, context)
        {
            self.open = Some((incident.clone(), context.now + LASTS));
            return false;
        }
        let mut at = context.now;
        self.returns_at.insert(uid.clone(), at);
        for service in services {
            let ready = ready_pods(&service, &self.returns_at, context);
            let guesses = self.services.entry(service).or_default();
            // A second Service may have the same pods in another order.
            if at == context.now && guesses.add(pod, cost, ready, labelled, context).is_some() {
                at = context.now.max(self.told_at) + LEAD;
            }
        }
        self.returns_at.insert(uid.clone(), at);
        self.open = Some((incident.clone(), at + LASTS));
        context.reached(at)
    }

    /// Finds out which pods of this list may lose traffic, and returns whether that is over. If the list fails, none may.
    fn read_scope(&mut self, read: &Read, incident: &Incident, context: &mut Context) -> bool {
        let listing = self.lists.entry(read.clone()).or_insert(Some(context.moment()));
        if let Some(list) = context.poll(listing, read, None, incident) {
            let exempt = context.exempt_nodes();
            let pods = list.pods().into_iter().flatten();
            let in_scope = pods.filter(|pod| !pod.opted_out && !exempt.contains(pod.node.as_str()));
            self.in_scope.extend(in_scope.map(|pod| pod.id.uid.clone()));
        }
        listing.is_none()
    }

    /// Tells the agents what has changed.
    pub(super) fn update(&mut self, context: &mut Context) {
        let Some((incident, until)) = self.open.clone() else {
            return;
        };
        let is_over = self.must_end(context) || context.reached(until);
        let wanted = if is_over {
            BTreeSet::new()
        } else {
            self.wanted(context)
        };
        if wanted != self.told && (is_over || context.reached(self.told_at)) {
            let scope = RefusalScope::Surplus;
            let addresses = wanted
                .iter()
                .map(|&address| RefusedAddress::whole(address, scope));
            context.tell_agents(ListKind::Surplus, &incident, addresses.collect());
            let agents = context.mesh.size.members.try_into().unwrap_or(u32::MAX);
            (self.told, self.told_at) = (wanted, context.now + SENDING * agents);
        }
        if is_over {
            *self = Self::default();
        }
    }

    /// The addresses of the terminating pods, and of the guesses that their Services can still spare.
    fn wanted(&mut self, context: &Context) -> BTreeSet<IpAddr> {
        let mut guessed = BTreeSet::new();
        for (service, guesses) in &mut self.services {
            let ready = ready_pods(service, &self.returns_at, context);
            guesses
                .pods
                .retain(|guess| ready.iter().any(|(_, uid)| *uid == guess));
            guesses
                .pods
                .truncate(ready.len().saturating_sub(guesses.replicas));
            for endpoint in endpoints(service, context) {
                let Some(uid) = endpoint.pod.as_ref().filter(|uid| self.in_scope.contains(*uid)) else {
                    continue;
                };
                if endpoint.ending {
                    self.ending.extend(&endpoint.addresses);
                } else if guesses.pods.contains(uid) {
                    guessed.extend(&endpoint.addresses);
                }
            }
        }
        &guessed | &self.ending
    }
}

impl Guesses {
    /// Adds the pod that goes when this one returns. A ReplicaSet takes the youngest pod of the node that has most, and new
    /// endpoints stand last in their slice.
    ///
    /// None: the Service also has the pods of another ReplicaSet, or this one has a pod that is not ready, which goes first.
    fn add(
        &mut self,
        pod: &Pod,
        cost: CostChange,
        mut ready: Vec<(&String, &String)>,
        labelled: &LabelledPods,
        context: &Context,
    ) -> Option<()> {
        let owner = PodOwner::of(&pod.id.namespace, pod.own_controller()?, |read| {
            last_outcome(read, context)
        })?;
        let PodOwner::Known(set, Some(deployment)) = &owner else {
            return None;
        };
        ready.retain(|(_, uid)| !self.pods.contains(uid));
        let surplus = ready.len().saturating_sub(set.replicas as usize);
        if !deployment.is_complete
            || is_outdated(&owner)
            || !(1..=labelled.count(&set.uid)).contains(&surplus)
        {
            return None;
        }
        let mut on_node: BTreeMap<_, usize> = BTreeMap::new();
        for &(node, _) in &ready {
            *on_node.entry(node).or_default() += 1;
        }
        // Without our deletion cost, the returning pod may go itself: it has been ready for the shortest time.
        ready.retain(|(node, _)| **node != pod.node || cost != CostChange::Keep);
        let (_, uid) = ready
            .into_iter()
            .max_by_key(|(node, uid)| (on_node.get(node), **uid == pod.id.uid))?;
        self.pods.push(uid.clone());
        self.replicas = set.replicas as usize;
        Some(())
    }
}

/// Node and UID of each ready pod of a Service, in the order of its slices. These may not show yet that a `returning` pod is ready.
fn ready_pods<'a>(
    service: &ServiceName,
    returning: &BTreeMap<String, Instant>,
    context: &'a Context,
) -> Vec<(&'a String, &'a String)> {
    // With two IP families, each pod has two endpoints.
    let mut seen = BTreeSet::new();
    let pods = endpoints(service, context).filter_map(|endpoint| {
        let uid = endpoint.pod.as_ref()?;
        let is_ready = !endpoint.ending && (endpoint.ready || returning.contains_key(uid));
        (is_ready && seen.insert(uid)).then_some((&endpoint.node, uid))
    });
    pods.collect()
}

/// If the node fails again, its clients need the surplus pods.
fn is_allowed(incident: &Incident, context: &Context) -> bool {
    context.config.settings.redraws
        && !is_failing(incident.subject, context)
        && context.can_clean_up_on(incident.subject)
        && context.watches.are_current(context.now)
}

fn endpoints<'a>(
    service: &ServiceName,
    context: &'a Context,
) -> impl Iterator<Item = &'a Endpoint> + use<'a> {
    context
        .slices
        .of(service)
        .flat_map(|slice| slice.endpoints.iter().flatten())
}
