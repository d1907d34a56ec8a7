//! The rules about pods and their owners.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;
use std::time::Duration;

use super::{Case, Count, DEADLINE};
use crate::bench::chaos::pauses::long::history::{Pod, Time, World};
use crate::bench::chaos::pauses::long::workloads::Workload;

/// The interval at which the judge looks for surplus pods.
const STEP: Duration = Duration::from_millis(20);
/// The watch of the pods can be so far ahead of that of the ReplicaSets.
const WATCH_SKEW: Duration = Duration::from_millis(500);

impl<'a> Case<'a> {
    /// The names of the pods that were outside their ReplicaSet at some time.
    pub(super) fn handed_over(self) -> BTreeSet<&'a str> {
        let pods = self.worlds().flat_map(|(_, world)| &world.pods);
        pods.filter(|(_, pod)| pod.is_handed_over)
            .map(|(name, _)| name.as_str())
            .collect()
    }

    /// The time from the return until, for the first time, no ReplicaSet had a surplus beside a pod on the victim. The slow pod of a node that flaps is left
    /// out, because it waits for its replacement.
    pub(super) fn settled(self) -> Option<Duration> {
        let is_unsettled = |world: &World| {
            world.pods.values().any(|pod| {
                pod.is_on(&self.played.victim)
                    && world.surplus(&pod.set) > 0
                    && !(self.flaps && pod.workload == Workload::Slow)
            })
        };
        let history = &self.played.history;
        let mut worlds = history.between(self.gap.returned, self.gap.watched_until);
        let (at, _) = worlds.find(|(_, world)| !is_unsettled(world))?;
        Some(at - self.gap.returned)
    }

    /// Counts the highest surplus of each ReplicaSet from the deadline on.
    pub(super) fn surplus_pods(self) -> Vec<Count> {
        let times = successors(Some(self.gap.returned + DEADLINE), |at| Some(*at + STEP));
        let mut found = BTreeMap::new();
        for at in times.take_while(|at| *at <= self.gap.watched_until) {
            let world = self.played.history.at(at);
            for Pod { set, .. } in world.pods.values() {
                if world.surplus(set) > 0 && !self.may_have_surplus(set, at) {
                    let (most, _, last) = found.entry(set).or_insert((0, at, at));
                    (*most, *last) = (world.surplus(set).max(*most), at);
                }
            }
        }
        let count = |(set, (number, first, last))| Count {
            number,
            evidence: format!(
                "{set} had {number} too many from {} to {}",
                self.when(first),
                self.when(last)
            ),
        };
        found.into_iter().map(count).collect()
    }

    /// A ReplicaSet gets a new deadline when it is scaled, and on a node that flaps, when its last replacement has started.
    fn may_have_surplus(self, set: &str, at: Time) -> bool {
        let Self { played, flaps, .. } = self;
        let (since, wanted) = (at - DEADLINE, played.history.at(at).wanted(set));
        let mut around = played.history.between(since, at + WATCH_SKEW);
        let mut before = played.history.between(since, at);
        around.any(|(_, world)| world.wanted(set) != wanted)
            || (flaps && before.any(|(_, world)| world.is_starting(set, &played.victim)))
    }

    pub(super) fn old_pods_lost(self) -> Vec<Count> {
        self.ended(|pod| !self.flaps && pod.is_handed_over)
    }

    pub(super) fn starts_over(self) -> Vec<Count> {
        self.ended(|pod| self.flaps && pod.workload == Workload::Slow && !pod.is_on(&self.played.victim))
    }

    /// Counts the pods of this kind that have ended, although their ReplicaSet has not shrunk.
    fn ended(self, selects: impl Fn(&Pod) -> bool) -> Vec<Count> {
        let mut last_seen = BTreeMap::new();
        for (at, world) in self.worlds() {
            for (name, pod) in world.pods.iter().filter(|(_, pod)| selects(pod)) {
                last_seen.insert(name, (at, &pod.set));
            }
        }
        let history = &self.played.history;
        let (before, after) = (history.at(self.gap.began), history.at(self.gap.watched_until));
        let count = |(name, (seen, set)): (&String, (Time, &String))| {
            let mut later = history.between(seen, self.gap.watched_until);
            let (ended, _) = later.find(|(_, world)| !world.pods.contains_key(name))?;
            (after.wanted(set) >= before.wanted(set)).then(|| Count {
                number: 1,
                evidence: format!("{name} was deleted at {}", self.when(ended)),
            })
        };
        last_seen.into_iter().filter_map(count).collect()
    }

    pub(super) fn autoscaler_steps(self) -> Vec<Count> {
        let mut sizes = Vec::from_iter(self.worlds().filter_map(|(_, world)| {
            let mut sets = world.sets.values();
            Some(sets.find(|set| set.workload == Workload::Cache)?.wanted)
        }));
        sizes.dedup();
        vec![Count {
            number: sizes.array_windows().filter(|[from, to]| to > from).count(),
            evidence: format!("at constant load, it wanted {sizes:?} pods"),
        }]
    }
}
