//! The [settlements](super::settlement) of one node that is back. They share their rounds of reads, and one list for the agents.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use crate::context::Context;
use crate::decide::surplus::Keep;
use crate::model::task::{Incident, Moment};
use crate::rules::returns::settlement::{Round, Settlement};
use detector_core::message::refusal_list::{ListKind, RefusalScope, RefusedAddress};
use detector_core::time::Instant;
use detector_k8s::change::CostChange;
use detector_k8s::objects::{EndpointSlice, Pod};
use detector_k8s::read::Read;

/// Time from one round to the next. Users may scale a ReplicaSet at any time, and a replacement may have no Service.
const ROUND: Duration = Duration::from_secs(1);

/// The redraws for a ReplicaSet end so long after its pods have returned. ReplicaSets delete 20 pods a second, and kube-proxy
/// follows within about a second.
const LASTS: Duration = Duration::from_secs(10);

/// Time that the list of a full node needs for each agent. A new list starts with the first agent again, so it waits for the last.
const SENDING: Duration = Duration::from_micros(50);

/// The surplus that the handed-over pods of one node cause.
#[derive(Debug, Default)]
pub(super) struct Surplus {
    /// By the UID of the ReplicaSet. The time is that at which its last old pod had returned.
    sets: BTreeMap<String, (Settlement, Option<Instant>)>,
    /// The start of the present round, and its list for each namespace.
    round: Moment,
    lists: BTreeMap<String, Read>,
    /// What the agents were told last, and when all of them know it.
    told: BTreeSet<IpAddr>,
    told_at: Instant,
    /// The incident that their list names.
    incident: Option<Incident>,
}

impl Surplus {
    /// Whether the agents' list has not ended yet.
    pub(super) const fn is_open(&self) -> bool {
        self.incident.is_some()
    }

    /// Takes in a new state of an EndpointSlice. Returns whether it matters.
    pub(super) fn handle_slice(&mut self, slice: &EndpointSlice) -> bool {
        let node = self.incident.as_ref().map_or("", |incident| &incident.node);
        let sets = self.sets.values_mut();
        sets.fold(false, |is_new, (set, _)| set.handle_slice(slice, node) || is_new)
    }

    /// Works on these handed-over pods, and returns those that go back to their ReplicaSets now.
    pub(super) fn step(
        &mut self,
        pods: &[(&Pod, Keep)],
        turn: Duration,
        incident: &Incident,
        context: &mut Context,
    ) -> Vec<(Pod, CostChange)> {
        let mut by_set: BTreeMap<&String, (Vec<&Pod>, Keep)> = BTreeMap::new();
        for &(pod, keep) in pods {
            if let Some(set) = pod.own_controller() {
                let (old, of_set) = by_set.entry(&set.uid).or_insert((Vec::new(), keep));
                old.push(pod);
                *of_set = keep.max(*of_set);
            }
        }
        self.sets.retain(|uid, (set, returned_at)| {
            if by_set.contains_key(uid) {
                // Further pods begin anew.
                return returned_at.is_none();
            }
            set.finish(context.now);
            !context.reached(*returned_at.get_or_insert(context.now) + LASTS)
        });
        let is_read = |uid: &&String| {
            self.sets
                .get(*uid)
                .is_none_or(|(set, _)| set.has_read(self.round))
        };
        let has_new_set = by_set.keys().any(|uid| !self.sets.contains_key(*uid));
        if has_new_set
            || (!pods.is_empty()
                && by_set.keys().all(is_read)
                && context.reached(self.round.at + ROUND + turn))
        {
            (self.round, self.lists) = (context.moment(), lists(pods));
            self.incident = Some(incident.clone());
            context.wake_at(context.now + ROUND + turn);
        }
        let mut returning = Vec::new();
        for (uid, (old, keep)) in by_set {
            if let Some(list) = old.first().and_then(|pod| self.lists.get(&pod.id.namespace)) {
                let (start, (set, _)) = (self.round, self.sets.entry(uid.clone()).or_default());
                returning.extend(set.step(&old, keep, &Round { start, list, turn }, incident, context));
            }
        }
        self.tell_agents(context);
        returning
    }

    /// Drops all work. If the node has failed again, its clients need the surplus pods.
    pub(super) fn stop(&mut self, context: &mut Context) {
        self.sets.clear();
        self.tell_agents(context);
    }

    fn tell_agents(&mut self, context: &mut Context) {
        let Some(incident) = self.incident.clone() else {
            return;
        };
        let mut wanted = BTreeSet::new();
        if context.config.settings.redraws && context.watches.are_current(context.now) {
            let exempt = context.exempt_nodes();
            wanted.extend(
                self.sets
                    .values_mut()
                    .flat_map(|(set, _)| set.avoided(&exempt, context)),
            );
        }
        if wanted != self.told && (wanted.is_empty() || context.reached(self.told_at)) {
            let agents = context.mesh.size.members.try_into().unwrap_or(u32::MAX);
            (self.told, self.told_at) = (wanted, context.now + SENDING * agents);
        }
        let addresses = self
            .told
            .iter()
            .map(|&address| RefusedAddress::whole(address, RefusalScope::Surplus));
        context.tell_agents(ListKind::Surplus, &incident, addresses.collect());
        if self.sets.is_empty() {
            *self = Self::default();
        }
    }
}

/// For each namespace, one list that has the ReplicaSets of all these pods.
fn lists(pods: &[(&Pod, Keep)]) -> BTreeMap<String, Read> {
    let mut hashes: BTreeMap<&String, Vec<Option<String>>> = BTreeMap::new();
    for (pod, _) in pods {
        hashes
            .entry(&pod.id.namespace)
            .or_default()
            .push(pod.template_hash().map(str::to_owned));
    }
    let list = |(namespace, hashes): (&String, Vec<_>)| {
        // Without hashes, the list has the whole namespace.
        let hashes = Option::from_iter(hashes).unwrap_or_default();
        (
            namespace.clone(),
            Read::PodsIn {
                namespace: namespace.clone(),
                hashes,
            },
        )
    };
    hashes.into_iter().map(list).collect()
}
