//! The objects that one look at the cluster has found. This file does no IO.

use std::collections::{BTreeMap, BTreeSet};

use detector_controller::node_incident::NodeIncident;
use detector_k8s::objects::{Pod, ReplicaSet};
use detector_k8s::view::NodeView;

/// What one look has found.
#[derive(Default)]
pub(super) struct Seen {
    /// The newest incident of each node.
    pub(super) incidents: BTreeMap<String, NodeIncident>,
    /// Names of the nodes that have failed.
    pub(super) failed: BTreeSet<String>,
    /// Names of the other nodes that have handed-over pods.
    pub(super) others: BTreeSet<String>,
    /// The Nodes of these others.
    pub(super) nodes: Vec<NodeView>,
    /// The handed-over pods that still run, or may.
    pub(super) handed_over: Vec<Pod>,
    /// The other pods of the failed nodes.
    pub(super) lost: Vec<Pod>,
    /// The ReplicaSets of both, by UID.
    pub(super) sets: BTreeMap<String, ReplicaSet>,
    /// The pods of these ReplicaSets that are not Ready, on other nodes or on none.
    pub(super) unready: Vec<Pod>,
}

impl Seen {
    /// The ReplicaSet of a pod, also after its handover. None: it is gone, or belongs to no Deployment.
    pub(super) fn set_of(&self, pod: &Pod) -> Option<&ReplicaSet> {
        self.sets.get(&pod.own_controller()?.uid)
    }

    /// The pods of the same owner that are not Ready.
    pub(super) fn unready_beside<'a>(&'a self, pod: &'a Pod) -> impl Iterator<Item = &'a Pod> {
        let uid = |pod: &'a Pod| pod.own_controller().map(|owner| &owner.uid);
        self.unready.iter().filter(move |other| uid(other) == uid(pod))
    }
}
