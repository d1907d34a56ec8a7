//! The kubelets: they start and remove pods, and repair a status that another client has changed.

use std::collections::BTreeMap;

use detector_core::identity::BootId;
use detector_k8s::objects::PodRef;

use super::controllers::Work;
use super::{Api, MS};
use crate::rng::mix;

/// A kubelet compares the status of its pods with the API server at this interval (`syncPeriod` of its status manager).
const STATUS_ROUND: u64 = 10_000 * MS;

/// A kubelet that reaches the API server again is Ready after this time.
const RETURN: u64 = 700 * MS;

/// A kubelet, and what the node controller knows about it.
#[derive(Clone, Debug, Default)]
pub(super) struct Kubelet {
    /// Time at which the kubelet lost the API server. None if it reaches the API server.
    pub(super) cut_since: Option<u64>,
    /// Time at which the node controller declared the kubelet lost.
    pub(super) unknown_since: Option<u64>,
    /// Time of its first status round.
    pub(super) phase: u64,
    /// The boot that its host runs.
    pub(super) boot: BootId,
    /// When the containers of each running pod started, by its UID.
    pub(super) running: BTreeMap<String, u64>,
}

impl Kubelet {
    /// Creates the kubelet with this number. Each has its rounds at other times.
    pub(super) fn new(number: u64) -> Self {
        Self {
            phase: mix(number) % STATUS_ROUND,
            ..Self::default()
        }
    }

    fn next_round(&self, now: u64) -> u64 {
        now + STATUS_ROUND - (now + STATUS_ROUND - self.phase) % STATUS_ROUND
    }
}

impl Api {
    /// Notes whether a kubelet reaches the API server. Its power, a pause or a cut can change this.
    pub fn set_kubelet(&mut self, node: &str, reaches: bool, now: u64) {
        let Some(kubelet) = self.kubelets.get_mut(node) else {
            return;
        };
        if reaches && kubelet.cut_since.take().is_some() {
            self.work.push(now + RETURN, Work::SyncPods(node.to_owned()));
            self.schedule_status_round(node, now);
        } else if !reaches && kubelet.cut_since.is_none() {
            kubelet.cut_since = Some(now);
        }
    }

    /// The kubelet reaches the API server again at `at`.
    pub fn set_kubelet_later(&mut self, node: &str, at: u64) {
        self.work.push(at, Work::KubeletReturn(node.to_owned()));
    }

    /// The containers of a node end, as its host has lost its power.
    pub fn stop_containers(&mut self, node: &str) {
        if let Some(kubelet) = self.kubelets.get_mut(node) {
            kubelet.running.clear();
        }
    }

    /// Starts the containers of a pod, if its kubelet knows of it. The pod is then Ready.
    pub(super) fn start_containers(&mut self, uid: &str, now: u64) {
        if let Some(pod) = self.server.pods.get(uid)
            && let Some(kubelet) = self.kubelets.get_mut(&pod.node)
            && kubelet.cut_since.is_none()
            && !pod.finished
            && !kubelet.running.contains_key(uid)
        {
            kubelet.running.insert(uid.to_owned(), now);
            self.write_ready(&pod.id.clone(), now, now);
        }
    }

    /// The kubelet renews its Node, removes the pods that were deleted, and starts those that do not run.
    pub(super) fn sync_pods(&mut self, node: &str, now: u64) {
        if !self.is_alive(node) {
            return;
        }
        self.report_boot(node);
        self.set_lost(node, false);
        for pod in self.pods_of_node(node) {
            if self.server.pods[&pod.uid].terminating {
                self.server.remove_pod(&pod.uid);
                self.update_slice_soon(&pod, now);
            } else {
                self.start_containers(&pod.uid, now);
            }
        }
    }

    /// Schedules the next status round of a kubelet. Only rounds that may find something are simulated.
    pub(super) fn schedule_status_round(&mut self, node: &str, now: u64) {
        if let Some(kubelet) = self.kubelets.get(node) {
            self.work
                .push(kubelet.next_round(now), Work::StatusRound(node.to_owned()));
        }
    }

    /// The kubelet writes its own status of each running pod over those of other clients.
    pub(super) fn run_status_round(&mut self, node: &str, now: u64) {
        if !self.is_alive(node) {
            return;
        }
        for pod in self.pods_of_node(node) {
            if let Some(&started) = self.kubelets[node].running.get(&pod.uid) {
                self.write_ready(&pod, started, now);
            }
        }
    }

    /// Writes the status of a pod that is Ready since this time. This also removes our mark.
    fn write_ready(&mut self, id: &PodRef, since: u64, now: u64) {
        self.ready_since.insert(id.uid.clone(), since);
        let pod = &self.server.pods[&id.uid];
        if !pod.ready && !pod.finished {
            self.server.update_pod(&id.uid, |pod| {
                (pod.ready, pod.ready_in) = (true, None);
                (pod.marked, pod.containers_marked) = (false, false);
            });
            self.update_slice_soon(id, now);
        }
    }
}
