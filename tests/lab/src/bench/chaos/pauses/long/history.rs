//! What the API has shown of the workloads, at each time. This module does no IO.

use std::collections::BTreeMap;
use std::time::Duration;

use super::workloads::Workload;
use crate::moment::Moment;

/// A time on the monotonic clock.
pub(super) type Time = Duration;

pub(super) const fn time(moment: Moment) -> Time {
    Duration::from_nanos(moment.monotonic_ns)
}

/// The pods and ReplicaSets of a series by their names. Pods that are terminating are left out, because no endpoint of theirs is ready.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct World {
    pub(super) pods: BTreeMap<String, Pod>,
    pub(super) sets: BTreeMap<String, Set>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Pod {
    pub(super) workload: Workload,
    /// The ReplicaSet that has created it, whoever owns it now.
    pub(super) set: String,
    pub(super) node: Option<String>,
    pub(super) is_running: bool,
    pub(super) is_ready: bool,
    pub(super) is_handed_over: bool,
}

/// A ReplicaSet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Set {
    pub(super) workload: Workload,
    /// Whether it has the first version, which a rollout replaces.
    pub(super) is_first: bool,
    pub(super) wanted: usize,
}

impl Pod {
    pub(super) fn is_on(&self, node: &str) -> bool {
        self.node.as_deref() == Some(node)
    }
}

impl World {
    /// The number of pods that a ReplicaSet wants. One that is gone wants none.
    pub(super) fn wanted(&self, set: &str) -> usize {
        self.sets.get(set).map_or(0, |set| set.wanted)
    }

    pub(super) fn pods_of(&self, set: &str) -> impl Iterator<Item = &Pod> {
        self.pods.values().filter(move |pod| pod.set == set)
    }

    /// The number of pods that a ReplicaSet has too many.
    pub(super) fn surplus(&self, set: &str) -> usize {
        self.pods_of(set).count().saturating_sub(self.wanted(set))
    }

    /// Whether a pod of this ReplicaSet is starting on another node than the victim.
    pub(super) fn is_starting(&self, set: &str, victim: &str) -> bool {
        self.pods_of(set).any(|pod| !pod.is_ready && !pod.is_on(victim))
    }

    /// Whether a rollout of this workload has ended: it has a second version, and wants no pod of the first.
    pub(super) fn has_rolled_out(&self, workload: Workload) -> bool {
        let sets = || self.sets.values().filter(|set| set.workload == workload);
        sets().any(|set| !set.is_first) && sets().all(|set| !set.is_first || set.wanted == 0)
    }
}

/// Each world with the time from which it held, in their order.
#[derive(Debug, Clone, Default)]
pub(super) struct History(Vec<(Time, World)>);

impl History {
    /// Adds the world after this change, unless that is the same as before.
    pub(super) fn change(&mut self, at: Time, change: impl FnOnce(&mut World)) {
        let mut world = self.at(at).clone();
        change(&mut world);
        if world != *self.at(at) {
            self.0.push((at, world));
        }
    }

    pub(super) fn at(&self, time: Time) -> &World {
        static EMPTY: World = World {
            pods: BTreeMap::new(),
            sets: BTreeMap::new(),
        };
        self.between(time, time).next().map_or(&EMPTY, |(_, world)| world)
    }

    /// The worlds that held between these times. Each comes with its beginning, or with `from` if that is later.
    pub(super) fn between(&self, from: Time, to: Time) -> impl Iterator<Item = (Time, &World)> {
        let first = self.0.partition_point(|(at, _)| *at <= from).saturating_sub(1);
        let worlds = self.0.iter().skip(first).take_while(move |(at, _)| *at <= to);
        worlds.map(move |(at, world)| (from.max(*at), world))
    }

    pub(super) fn last_change(&self) -> Time {
        self.0.last().map_or(Time::ZERO, |(at, _)| *at)
    }
}
