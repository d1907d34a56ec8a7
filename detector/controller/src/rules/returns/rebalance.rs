//! Moves pods back to a node that has lost them in a long outage. Kubernetes leaves them where they were moved.
//!
//! The first steward evicts one pod after another from the nodes that took the load, by the Eviction API, so
//! PodDisruptionBudgets hold. The scheduler usually puts the replacement on the emptiest node, which is the returned
//! one. If it does not, the rest stays. This is off by default. A steward that restarts forgets which pods a node has
//! lost.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::context::Context;
use crate::model::api::RequiredVerdict;
use crate::model::task::{Incident, Moment};
use crate::rules::rule::{Change, ClusterRule};
use crate::write::queue::Write;
use crate::write::queue::retry::{End, REFUSED_PAUSE};
use detector_core::identity::{BootId, IncidentId};
use detector_core::time::Instant;
use detector_core::verdict::Verdict;
use detector_k8s::call::{Call, WriteKind};
use detector_k8s::objects::ledger::Progress;
use detector_k8s::objects::{OwnTaint, Owner, Pod};
use detector_k8s::read::Read;

/// Pause between two looks at the pods, for example until a replacement is ready.
const PAUSE: Duration = Duration::from_secs(5);

/// After this time, pods stay where they are.
const MEMORY: Duration = Duration::from_hours(24);

/// A set of pods is left alone if it is not ready for this time.
const GIVE_UP_AFTER: Duration = Duration::from_mins(5);

/// Pods of one ReplicaSet.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct PodSet {
    namespace: String,
    owner: Owner,
    template_hash: Option<String>,
}

impl PodSet {
    /// The list that has these pods. It is repeated after each [`PAUSE`], so it leaves out the rest of the namespace.
    fn list(&self) -> Read {
        Read::PodsIn {
            namespace: self.namespace.clone(),
            hashes: self.template_hash.iter().cloned().collect(),
        }
    }
}

/// The set of pods that is balanced now.
#[derive(Clone, Debug)]
struct Balancing {
    /// It names the returned node.
    incident: Incident,
    set: PodSet,
    /// Number of these pods on the returned node before the last eviction.
    had: Option<usize>,
    /// When all pods were ready last.
    ready_at: Instant,
    /// When the list that is in flight was requested.
    listing: Option<Moment>,
}

/// The pods that nodes have lost, and the work on them.
#[derive(Debug, Default)]
pub(crate) struct Rebalancer {
    /// By node and UID, and when the last one was lost.
    lost: BTreeMap<String, (Instant, BTreeMap<String, PodSet>)>,
    current: Option<Balancing>,
    next_at: Instant,
}

impl ClusterRule for Rebalancer {
    /// Notes a pod that was handed over and is now deleted.
    fn note(&mut self, change: Change<'_>, context: &Context) {
        let Change::HandedOverPod(pod) = change else {
            return;
        };
        let is_lost = pod.terminating && context.config.settings.rebalances;
        if let Some(handover) = pod.handover.as_ref().filter(|_| is_lost) {
            let set = PodSet {
                namespace: pod.id.namespace.clone(),
                owner: handover.owner.clone(),
                template_hash: pod.template_hash().map(str::to_owned),
            };
            let (lost_at, lost) = self.lost.entry(pod.node.clone()).or_default();
            *lost_at = context.now;
            lost.insert(pod.id.uid.clone(), set);
        }
    }

    /// Lists the pods of the current set if that is due, and evicts the next one.
    fn step(&mut self, context: &mut Context) {
        if !self.lost.is_empty() && context.reached(self.next_at) {
            self.start_list(context);
        }
        let Some(current) = &mut self.current else {
            return;
        };
        let list = context.poll(&mut current.listing, &current.set.list(), None, &current.incident);
        let evictions = context
            .queue
            .take_ended(context.task(&current.incident), &[WriteKind::Evict]);
        let pods = list.as_ref().map(|list| list.pods());
        if pods == Some(None) || evictions.iter().any(|eviction| eviction.end != End::Done) {
            // The PodDisruptionBudget may allow the eviction later.
            (current.had, self.next_at) = (None, context.after(REFUSED_PAUSE).at);
        } else if let Some(pods) = pods.flatten() {
            self.evict(pods, context);
        }
    }
}

impl Rebalancer {
    fn start_list(&mut self, context: &Context) {
        self.next_at = context.after(PAUSE).at;
        self.lost
            .retain(|_, (lost_at, _)| context.now.since(*lost_at) < MEMORY);
        // An eviction must not add to the load of a death.
        let is_busy = context
            .ledger
            .entries()
            .iter()
            .any(|entry| entry.progress != Progress::Done);
        if !context.enforces() || context.mesh.rank != 0 || is_busy {
            return;
        }
        if self.current.is_none() {
            self.current = self.choose(context);
        }
        if let Some(current) = &mut self.current
            && !context
                .queue
                .is_writing(context.task(&current.incident), &[WriteKind::Evict])
        {
            current.listing.get_or_insert(context.moment());
        }
    }

    /// Chooses a set of pods whose node is healthy again.
    fn choose(&self, context: &Context) -> Option<Balancing> {
        let is_back = |node: &String| {
            let subject = context.nodes.find(node);
            subject.is_some_and(|subject| {
                let verdict = context.verdicts.get(subject);
                verdict.is_some_and(|(_, verdict)| verdict == Verdict::Alive)
                    && !context.nodes.has_taint(subject, OwnTaint::Evacuation)
            })
        };
        let (node, (_, lost)) = self.lost.iter().find(|(node, _)| is_back(node))?;
        Some(Balancing {
            incident: context.incident(IncidentId(0), context.nodes.find(node)?, BootId(0)),
            set: lost.values().next()?.clone(),
            had: None,
            ready_at: context.now,
            listing: None,
        })
    }

    fn evict(&mut self, pods: &[Pod], context: &mut Context) {
        let Some(current) = &mut self.current else {
            return;
        };
        let of_set = |pod: &&Pod| {
            !pod.terminating
                && pod
                    .owner
                    .as_ref()
                    .is_some_and(|owner| owner.uid == current.set.owner.uid)
        };
        let pods: Vec<&Pod> = pods.iter().filter(of_set).collect();
        if pods.iter().any(|pod| !pod.ready) {
            if context.now.since(current.ready_at) >= GIVE_UP_AFTER {
                self.finish();
            }
            return;
        }
        current.ready_at = context.now;
        let lost = self.lost.get(&current.incident.node);
        let wanted = lost.map_or(0, |(_, lost)| {
            lost.values().filter(|set| **set == current.set).count()
        });
        match evicted_pod(&pods, &current.incident.node, wanted, current.had) {
            Some((pod, had)) => {
                current.had = Some(had);
                let precondition = current
                    .incident
                    .requires(RequiredVerdict::Exactly(Verdict::Alive), Instant::NEVER);
                let write = Write::new(WriteKind::Evict, Call::Evict { pod: pod.id.clone() });
                context.ensure(&current.incident, write.only_if(precondition));
            }
            None => self.finish(),
        }
    }

    /// Forgets the current set.
    fn finish(&mut self) {
        if let Some(current) = self.current.take()
            && let Some((_, lost)) = self.lost.get_mut(&current.incident.node)
        {
            lost.retain(|_, set| *set != current.set);
            if lost.is_empty() {
                self.lost.remove(&current.incident.node);
            }
        }
    }
}

/// The pod to evict next, and the number of pods on the returned node. None: nothing is left to do. `had` is this
/// number before the last eviction. `wanted` is the number of pods that the node has lost.
fn evicted_pod<'a>(
    pods: &[&'a Pod],
    node: &str,
    wanted: usize,
    had: Option<usize>,
) -> Option<(&'a Pod, usize)> {
    let mut by_node: BTreeMap<&str, Vec<&'a Pod>> = BTreeMap::new();
    for pod in pods {
        by_node.entry(&pod.node).or_default().push(pod);
    }
    let here = by_node.get(node).map_or(0, Vec::len);
    let is_fruitless = had.is_some_and(|had| here <= had);
    let fullest = by_node.values().max_by_key(|pods| pods.len())?;
    let is_balanced = here >= wanted || fullest.len() <= here + 1;
    if is_fruitless || is_balanced {
        return None;
    }
    Some((*fullest.first()?, here))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pods(nodes: &[&str]) -> Vec<Pod> {
        let pod = |node: &&str| Pod {
            node: (*node).to_owned(),
            ..Pod::default()
        };
        nodes.iter().map(pod).collect()
    }

    #[test]
    fn evictions_restore_the_former_spread() {
        for (nodes, had, evicted) in [
            (["b", "b", "b", "b", "c", "c"], None, Some(("b", 0))),
            (["a", "b", "b", "c", "c", "c"], Some(0), Some(("c", 1))),
            (["a", "a", "b", "b", "c", "c"], Some(1), None),
            (["a", "b", "b", "c", "c", "c"], Some(1), None),
            (["b", "b", "b", "c", "c", "c"], Some(0), None),
        ] {
            let pods = pods(&nodes);
            let all: Vec<&Pod> = pods.iter().collect();
            let found = evicted_pod(&all, "a", 2, had);
            let found = found.map(|(pod, here)| (pod.node.as_str(), here));
            assert_eq!(found, evicted, "{nodes:?} {had:?}");
        }
    }
}
