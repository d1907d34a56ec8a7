//! The standard controllers of Kubernetes. Their delays were measured on a real cluster.

use std::collections::BTreeMap;

use detector_core::names::PREFER_NO_SCHEDULE;
use detector_k8s::objects::ledger::{Ledger, Progress};
use detector_k8s::objects::{Node, Pod, PodRef, Taint};

use super::{Api, MS, timestamp};

/// The node controller checks all Nodes at this interval.
pub(super) const MONITOR_PERIOD: u64 = 5_000 * MS;

/// The node controller declares a kubelet lost if it has not renewed its lease for this time (default: 40 s).
const GRACE: u64 = 40_000 * MS;

/// The pods of a lost kubelet are deleted after this further time (`tolerationSeconds` of the default
/// tolerations).
const EVICTION: u64 = 300_000 * MS;

/// Time from the creation of a pod until it is bound to a node.
pub(super) const BIND: u64 = 10 * MS;

/// Time from then until the pod is Ready.
const START: u64 = 700 * MS;

/// A scheduled action of a controller or a kubelet.
#[derive(Clone, Debug)]
pub(super) enum Work {
    /// The node controller checks all Nodes.
    CheckNodes,
    /// The controller of a ReplicaSet replaces missing pods, and deletes surplus ones.
    Replace(String),
    /// The API server answers the controller of a ReplicaSet: it has created this number of pods.
    Created(String, usize),
    /// The delete of a surplus pod arrives.
    DeleteSurplus(PodRef),
    /// The scheduler binds the pod with this UID to a node.
    Bind(String),
    /// The kubelet has started the pod with this UID.
    Started(String),
    /// The slice of this workload is computed from its pods.
    Slice(String),
    /// The controller's update of that slice arrives.
    SliceUpdate(String),
    /// This kubelet starts and removes pods.
    SyncPods(String),
    /// This kubelet repairs the status of its pods.
    StatusRound(String),
    /// This kubelet reaches the API server again.
    KubeletReturn(String),
}

fn takes_pods(node: &Node) -> bool {
    node.taints.iter().all(|taint| taint.effect == PREFER_NO_SCHEDULE)
}

impl Api {
    /// Time of the next action.
    #[must_use]
    pub fn poll_timeout(&self) -> u64 {
        self.work.next_at().unwrap_or(u64::MAX)
    }

    /// Runs the next action, if it is due at `now`. The caller thus sees each state of the objects.
    pub fn handle_timeout(&mut self, now: u64) {
        let Some((at, work)) = self.work.pop(now) else {
            return;
        };
        match work {
            Work::CheckNodes => self.check_nodes(at),
            Work::Replace(set) => self.sync_replica_set(&set, at),
            Work::Created(set, count) => self.finish_creation(&set, count, at),
            Work::DeleteSurplus(pod) => self.terminate(&pod, at),
            Work::Bind(pod) => self.bind_pod(&pod, at),
            Work::Started(pod) => self.start_containers(&pod, at),
            Work::Slice(set) => self.sync_slice(&set, at),
            Work::SliceUpdate(set) => self.finish_slice_update(&set, at),
            Work::SyncPods(node) => self.sync_pods(&node, at),
            Work::StatusRound(node) => self.run_status_round(&node, at),
            Work::KubeletReturn(node) => self.set_kubelet(&node, true, at),
        }
    }

    fn check_nodes(&mut self, now: u64) {
        self.work.push(now + MONITOR_PERIOD, Work::CheckNodes);
        let mut lost = Vec::new();
        let mut evicted = Vec::new();
        for (name, kubelet) in &mut self.kubelets {
            match (kubelet.cut_since, kubelet.unknown_since) {
                (Some(since), None) if now - since >= GRACE => {
                    kubelet.unknown_since = Some(now);
                    lost.push(name.clone());
                }
                (Some(_), Some(unknown)) if now - unknown >= EVICTION => evicted.push(name.clone()),
                (None, Some(_)) => kubelet.unknown_since = None,
                _ => {}
            }
        }
        for node in lost {
            self.set_lost(&node, true);
            for pod in self.pods_of_node(&node) {
                if self.server.pods[&pod.uid].ready {
                    self.server.update_pod(&pod.uid, |pod| pod.ready = false);
                    self.update_slice_soon(&pod, now);
                }
            }
        }
        for node in evicted {
            for pod in self.pods_of_node(&node) {
                if !self.server.pods[&pod.uid].terminating {
                    self.terminate(&pod, now);
                }
            }
        }
    }

    /// Binds a pod to the Node with the fewest pods, among those with room and without a hard taint. One with a soft taint
    /// comes last.
    fn bind_pod(&mut self, uid: &str, now: u64) {
        self.check_replacement(uid, now);
        let mut load: BTreeMap<&str, usize> = BTreeMap::new();
        for pod in self.pods().filter(|pod| !pod.terminating) {
            *load.entry(&pod.node).or_default() += 1;
        }
        let node = self
            .nodes()
            .filter(|node| takes_pods(node))
            .filter(|node| {
                self.capacity
                    .is_none_or(|most| load.get(node.name.as_str()) < Some(&most))
            })
            .min_by_key(|node| (node.taints.len(), load.get(node.name.as_str())))
            .map(|node| node.name.clone());
        let (work, time) = match node {
            Some(_) => (Work::Started(uid.to_owned()), self.start_time.unwrap_or(START)),
            None => (Work::Bind(uid.to_owned()), START),
        };
        let bound = self.server.update_pod(uid, |pod| {
            (pod.node, pod.bound_ms) = (node.unwrap_or_default(), timestamp(now));
        });
        if bound.is_some() {
            self.work.push(now + time, work);
        }
    }

    /// Checks that no replacement can be scheduled to a node that is being remediated. The real scheduler weighs a soft taint
    /// against other scores, so it is not enough that this one would avoid the node.
    fn check_replacement(&self, uid: &str, now: u64) {
        let Some(pod) = self.server.pods.get(uid) else {
            return;
        };
        let is_moved = |old: &Pod| {
            old.own_controller() == pod.own_controller()
                && old.marked
                && (old.handover.is_some() || old.terminating)
        };
        let ledger = Ledger::parse(self.ledger().text.as_deref()).unwrap_or_default();
        let open = ledger
            .entries
            .iter()
            .filter(|entry| entry.progress != Progress::Revoked);
        for node in open.filter_map(|entry| self.node(&entry.node)) {
            assert!(
                !(node.is_tainted()
                    && takes_pods(node)
                    && !self.is_alive(&node.name)
                    && self.pods().any(is_moved)),
                "at {} ms, the replacement {} could be scheduled to the dead {}",
                now / MS,
                pod.id,
                node.name
            );
        }
    }

    /// Writes the condition `Ready` of a Node, and the node controller's own taint.
    pub(super) fn set_lost(&mut self, name: &str, is_lost: bool) {
        const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
        if self.server.nodes[name].is_lost == is_lost {
            return;
        }
        self.server.update_node(name, |node| {
            node.is_lost = is_lost;
            node.taints.retain(|taint| taint.key != UNREACHABLE);
            node.taints.extend(is_lost.then(|| Taint {
                key: UNREACHABLE.to_owned(),
                value: None,
                effect: "NoExecute".to_owned(),
                time_added: None,
            }));
        });
    }
}
