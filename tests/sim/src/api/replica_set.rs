//! The ReplicaSet controller of Kubernetes: which pods it counts, creates and deletes.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use detector_controller::double::{Access, Effect, Resource, Verb, key};
use detector_core::time::nanos;
use detector_k8s::objects::{Pod, PodRef, WorkloadKind};

use super::controllers::{BIND, Work};
use super::workload::number_of;
use super::{Api, MS, Workload, set_of};
use crate::rng::mix;

/// Time from the change of a pod to the creation of its replacement.
const REPLACE: u64 = 18 * MS;

/// Time from the decision to delete a surplus pod to the delete.
const DELETE: u64 = 5 * MS;

/// The controller waits for the result of its deletes for this time (`ExpectationsTimeout`).
const EXPECTATIONS: u64 = 300_000 * MS;

/// The API server waits this long for a webhook (the default of `timeoutSeconds`).
const WEBHOOK_TIMEOUT: u64 = 10_000 * MS;

/// Pause after the first failed creation. It doubles with each failure (`DefaultControllerRateLimiter`).
const BACKOFF: u64 = 5 * MS;

/// State of the controller about one ReplicaSet.
#[derive(Clone, Debug)]
pub(super) struct ReplicaSetState {
    pub(super) workload: Workload,
    /// UIDs of the pods that it has decided to delete, and when. Until it sees their end, it does nothing else.
    expected: BTreeMap<String, u64>,
    /// Whether it waits for the API server's answer to a creation. It does nothing else meanwhile.
    is_creating: bool,
    /// Number of failed creations since the last successful one.
    failures: u32,
}

impl ReplicaSetState {
    pub(super) const fn new(workload: Workload) -> Self {
        Self {
            workload,
            expected: BTreeMap::new(),
            is_creating: false,
            failures: 0,
        }
    }
}

/// Whether a ReplicaSet is the controller of this pod. It ignores pods with another controller.
fn is_owned(pod: &Pod) -> bool {
    pod.owner
        .as_ref()
        .is_some_and(|owner| owner.is(WorkloadKind::ReplicaSet))
}

impl Api {
    /// The pods that the ReplicaSet counts.
    fn claimed(&self, set: &str) -> Vec<&Pod> {
        self.pods()
            .filter(|pod| set_of(&pod.id) == set && !pod.terminating && is_owned(pod))
            .collect()
    }

    /// Whether the ReplicaSet of this pod counts more pods than it wants.
    pub(crate) fn has_surplus(&self, pod: &PodRef) -> bool {
        self.claimed(set_of(pod)).len() > self.workload(set_of(pod)).replicas
    }

    /// The pods that the ReplicaSet of this pod counts.
    pub(crate) fn claimed_beside(&self, pod: &PodRef) -> Vec<&Pod> {
        self.claimed(set_of(pod))
    }

    /// Changes the number of pods that a workload wants.
    pub fn scale(&mut self, set: &str, replicas: usize, now: u64) {
        let workload = &mut self.set_mut(set).workload;
        workload.replicas = replicas;
        let key = key(workload.namespace, &workload.set_name());
        if let Some(set) = self.server.replica_sets.get_mut(&key) {
            set.replicas = replicas as u32;
        }
        self.work.push(now + REPLACE, Work::Replace(set.to_owned()));
    }

    fn set_mut(&mut self, set: &str) -> &mut ReplicaSetState {
        self.sets.get_mut(set).expect("a workload")
    }

    /// The controller sees a change of a pod. It sees the pod's end only if it is the pod's controller.
    pub(super) fn sync_replica_set_soon(&mut self, id: &PodRef, now: u64) {
        let pod = &self.server.pods[&id.uid];
        if pod.terminating && is_owned(pod) {
            self.set_mut(set_of(id)).expected.remove(&id.uid);
        }
        self.work
            .push(now + REPLACE, Work::Replace(set_of(id).to_owned()));
    }

    /// Creates missing pods, and deletes surplus ones.
    pub(super) fn sync_replica_set(&mut self, set: &str, now: u64) {
        let state = self.set_mut(set);
        state.expected.retain(|_, decided| now - *decided < EXPECTATIONS);
        if !state.workload.controller.has_replica_set() || !state.expected.is_empty() || state.is_creating {
            return;
        }
        let wanted = state.workload.replicas;
        let claimed = self.claimed(set);
        if claimed.len() < wanted {
            self.start_creation(set, wanted - claimed.len(), now);
            return;
        }
        let surplus = claimed.len() - wanted;
        for pod in self.ranked(set, claimed, now).into_iter().take(surplus) {
            self.set_mut(set).expected.insert(pod.uid.clone(), now);
            self.work.push(now + DELETE, Work::DeleteSurplus(pod));
        }
    }

    /// Sorts pods in the order in which a surplus is deleted (`ActivePodsWithRanks`): without a node, not ready, with the
    /// lowest deletion cost, on the node with most pods of the workload, then Ready for the shortest time. The pods on a
    /// node are counted by their labels, so those that are handed over count too. Times are compared by their binary
    /// logarithm, and the random UID decides a tie.
    fn ranked(&self, set: &str, mut pods: Vec<&Pod>, now: u64) -> Vec<PodRef> {
        let mut by_node: BTreeMap<&str, usize> = BTreeMap::new();
        for pod in self
            .pods()
            .filter(|pod| set_of(&pod.id) == set && !pod.terminating)
        {
            *by_node.entry(&pod.node).or_default() += 1;
        }
        pods.sort_by_cached_key(|pod| {
            let cost = pod
                .deletion_cost
                .as_deref()
                .and_then(|cost| cost.parse::<i32>().ok());
            let ready_for = match self.ready_since.get(&pod.id.uid).filter(|_| pod.ready) {
                None => 0,
                // It was deployed long before the run.
                Some(0) => u64::MAX,
                Some(since) => now - since,
            };
            (
                !pod.node.is_empty(),
                pod.ready,
                cost.unwrap_or(0),
                Reverse(by_node[pod.node.as_str()]),
                ready_for.checked_ilog2(),
                mix(number_of(&pod.id)),
            )
        });
        pods.into_iter().map(|pod| pod.id.clone()).collect()
    }

    /// Sends new pods to the API server, where they meet its faults.
    pub(super) fn start_creation(&mut self, set: &str, count: usize, now: u64) {
        let access = Access {
            verb: Verb::Create,
            resource: Resource::Pods,
            namespace: self.workload(set).namespace,
            name: "",
        };
        let (takes, created) = match self.server.faults.effect(&access) {
            None => return self.create_pods(set, count, now),
            Some(Effect::Slow(time) | Effect::Late(time)) => (nanos(*time), count),
            Some(Effect::Hang) => (WEBHOOK_TIMEOUT, 0),
            Some(Effect::Fail | Effect::Answer(_)) => (0, 0),
        };
        self.set_mut(set).is_creating = true;
        self.work
            .push(now + takes, Work::Created(set.to_owned(), created));
    }

    /// The API server has answered: it has created this number of pods.
    pub(super) fn finish_creation(&mut self, set: &str, created: usize, now: u64) {
        let state = self.set_mut(set);
        state.is_creating = false;
        let pause = if created == 0 {
            state.failures += 1;
            BACKOFF << (state.failures - 1).min(17)
        } else {
            self.create_pods(set, created, now);
            REPLACE
        };
        self.work.push(now + pause, Work::Replace(set.to_owned()));
    }

    fn create_pods(&mut self, set: &str, count: usize, now: u64) {
        self.set_mut(set).failures = 0;
        for _ in 0..count {
            let uid = self.create_pod(set, now);
            self.update_slice_soon(&self.server.pods[&uid].id.clone(), now);
            self.work.push(now + BIND, Work::Bind(uid));
        }
    }

    /// Writes the status of the ReplicaSet and its Deployment.
    pub(super) fn update_status(&mut self, set: &str) {
        let Some(&ReplicaSetState { workload, .. }) = self.sets.get(set) else {
            return;
        };
        let (key, pods) = (|name: &str| key(workload.namespace, name), self.claimed(set));
        let (count, ready) = (pods.len(), pods.iter().filter(|pod| pod.ready).count());
        if let Some(set) = self.server.replica_sets.get_mut(&key(&workload.set_name())) {
            set.ready = ready as u32;
        }
        if let Some(deployment) = self.server.deployments.get_mut(&key(set)) {
            deployment.is_complete = count == workload.replicas;
        }
    }
}
