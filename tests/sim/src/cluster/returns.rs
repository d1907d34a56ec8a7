//! The check of each run that a return settles the pods: 3 s after a paused host is heard, each of its workloads has only the pods
//! that its owner wants.

use std::collections::{BTreeMap, BTreeSet};

use super::processes::stopped_until;
use super::{Cluster, MS, SECOND};
use crate::api::set_of;
use detector_core::verdict::Verdict;
use detector_k8s::objects::{Pod, PodRef};

const DEADLINE: u64 = 3 * SECOND;

/// The time between two looks.
const STEP: u64 = 50 * MS;

/// Stewards may repeat a failed request so much later, so the deadline does not run until then.
const AFTER_FAULTS: u64 = 15 * SECOND;

/// The pods that are due for a settlement.
#[derive(Debug, Default)]
pub(super) struct Returns {
    /// Since when each has been due. It stays here after its give-back, until the surplus has gone.
    since: BTreeMap<PodRef, u64>,
    /// The hosts that were in a gap at the last look. If one leaves or returns, the deadline of its workloads begins anew.
    silent: BTreeSet<String>,
    /// The stewards that could work then. If one fails, all deadlines begin anew.
    working: BTreeSet<usize>,
    check_at: u64,
}

impl Cluster {
    /// Panics if a return has not settled a pod in time.
    pub(super) fn check_returns(&mut self) {
        let now = self.world.now();
        if now < self.returns.check_at || self.api.is_none() {
            return;
        }
        self.returns.check_at = now + STEP;
        let known = std::mem::take(&mut self.returns.since);
        if !self.api_open || !self.api_mut().faults().is_empty() {
            self.returns.check_at = now + AFTER_FAULTS;
            return;
        }
        let api = self.api();
        let silent = api
            .nodes()
            .filter(|node| !known.is_empty() && self.healthy_host(node).is_none());
        let silent = BTreeSet::from_iter(silent.map(|node| node.name.clone()));
        let changed = &silent ^ &self.returns.silent;
        let disturbed = api.pods().filter(|pod| changed.contains(&pod.node));
        let disturbed = BTreeSet::from_iter(disturbed.map(|pod| set_of(&pod.id)));
        let working = BTreeSet::from_iter(self.working_stewards());
        let is_steady = working.is_superset(&self.returns.working);
        let is_due = |pod: &&Pod| match &pod.handover {
            None => known.contains_key(&pod.id) && api.has_surplus(&pod.id),
            Some(handover) => {
                let mut others = api.claimed_beside(&pod.id).into_iter();
                self.was_only_paused(pod) && !others.any(|other| self.delays(other, handover.flaps))
            }
        };
        let mut due = BTreeMap::new();
        for pod in api.pods().filter(|pod| !pod.terminating).filter(is_due) {
            let since = known
                .get(&pod.id)
                .filter(|_| is_steady && !disturbed.contains(set_of(&pod.id)));
            let since = since.copied().unwrap_or(now);
            assert!(
                now - since < DEADLINE,
                "{} was heard at {} ms, and this pod is not settled at {} ms: {pod:?}",
                pod.node,
                since / MS,
                now / MS
            );
            due.insert(pod.id.clone(), since);
        }
        (self.returns.since, self.returns.silent, self.returns.working) = (due, silent, working);
    }

    fn working_stewards(&self) -> impl Iterator<Item = usize> {
        (0..self.stewards.len()).filter(|number| {
            let steward = &self.stewards[*number];
            steward.remediator.is_some()
                && self.reaches_api(steward.host)
                && stopped_until(&self.world, steward).is_none()
        })
    }

    /// Whether a return may wait for this pod of its ReplicaSet, which would otherwise be deleted first: its own host is in a gap
    /// too, or it is the starting replacement for a host that `flaps`.
    fn delays(&self, pod: &Pod, flaps: bool) -> bool {
        let node = self.api().node(&pod.node);
        node.is_some_and(|node| self.healthy_host(node).is_none() || (flaps && !pod.ready))
    }

    /// Whether the host of a handed-over pod still runs the same boot, and Kubernetes and all stewards that can work find it healthy.
    fn was_only_paused(&self, pod: &Pod) -> bool {
        let Some(node) = self.api().node(&pod.node) else {
            return false;
        };
        let Some(host) = self.healthy_host(node) else {
            return false;
        };
        let boot = pod.handover.as_ref().map(|handover| handover.boot);
        let mut stewards = self.working_stewards().peekable();
        Some(self.world.host(host).boot) == boot
            && stewards.peek().is_some()
            && stewards.all(|steward| self.results.last_verdict(steward, host) == Some(Verdict::Alive))
    }
}
