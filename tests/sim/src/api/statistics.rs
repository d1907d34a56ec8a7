//! Numbers of requests, and what the stewards' writes did to each Node.

use std::collections::{BTreeMap, BTreeSet};

use detector_core::identity::MemberId;
use detector_k8s::call::Call;
use detector_k8s::change::PodChange;
use detector_k8s::objects::PodRef;
use detector_k8s::objects::ledger::Ledger;

use super::Api;

/// Numbers of executed writes of all stewards about one Node and its pods.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeWrites {
    /// Changes of the taints.
    pub taints: usize,
    /// Changes of EndpointSlices, which set the endpoints of the Node to not ready.
    pub endpoints: usize,
    /// Pods that were marked as not ready.
    pub marked: usize,
    /// Pods that were handed over to their Deployment. Each gets a replacement elsewhere, and stays until then.
    pub handed_over: usize,
    /// Deleted pods.
    pub deleted: usize,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Statistics {
    requests: u64,
    writes: u64,
    patches: usize,
    by_node: BTreeMap<String, NodeWrites>,
    /// The steward of each entry in the ledger, by its subject.
    stewards: BTreeMap<MemberId, MemberId>,
    takeovers: usize,
}

impl Statistics {
    fn count_takeovers(&mut self, ledger: &Ledger) {
        let now = ledger.entries.iter().map(|entry| (entry.subject, entry.steward));
        let before = std::mem::replace(&mut self.stewards, now.collect());
        self.takeovers += before
            .iter()
            .filter(|(subject, old)| self.stewards.get(subject).is_some_and(|new| new != *old))
            .count();
    }
}

impl Api {
    /// Number of requests of all agents and stewards, also of those without success.
    #[must_use]
    pub fn requests(&self) -> u64 {
        self.statistics.requests
    }

    /// Number of executed writes of all stewards, including Events.
    #[must_use]
    pub fn writes(&self) -> u64 {
        self.statistics.writes
    }

    /// Number of executed patches of EndpointSlices. One can be about several Nodes.
    #[must_use]
    pub fn patches(&self) -> usize {
        self.statistics.patches
    }

    /// Numbers of writes about this Node.
    #[must_use]
    pub fn node_writes(&self, node: &str) -> NodeWrites {
        self.statistics.by_node.get(node).copied().unwrap_or_default()
    }

    /// How often a steward has taken an entry of the ledger from another one.
    #[must_use]
    pub fn takeovers(&self) -> usize {
        self.statistics.takeovers
    }

    pub(super) fn count_request(&mut self) {
        self.statistics.requests += 1;
    }

    /// Counts a write that was executed.
    pub(super) fn count_write(&mut self, call: &Call) {
        self.statistics.writes += 1;
        if let Call::Ledger { ledger, .. } = call {
            self.statistics.count_takeovers(ledger);
        }
        if let Call::Slice { endpoints, .. } = call {
            self.statistics.patches += 1;
            for node in BTreeSet::from_iter(endpoints.values()) {
                self.statistics.by_node.entry(node.clone()).or_default().endpoints += 1;
            }
        }
        let of_pod = |pod: &PodRef| self.server.pods.get(&pod.uid).map(|pod| pod.node.clone());
        let node = match call {
            Call::Taints { node, .. } => Some(node.clone()),
            Call::Mark { pod, .. } | Call::Delete { pod, .. } | Call::ChangePod { pod, .. } => of_pod(pod),
            _ => None,
        };
        let Some(node) = node else {
            return;
        };
        let writes = self.statistics.by_node.entry(node).or_default();
        match call {
            Call::Taints { .. } => writes.taints += 1,
            Call::Mark { .. } => writes.marked += 1,
            Call::Delete { .. } => writes.deleted += 1,
            Call::ChangePod {
                change: PodChange::HandOver { .. },
                ..
            } => writes.handed_over += 1,
            _ => {}
        }
    }
}
