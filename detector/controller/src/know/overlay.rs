//! What the withheld writes about one member would have done. No other store keeps such a result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::know::cache::Reading;
use crate::know::slices::SliceKey;
use crate::model::task::RuleId;
use detector_k8s::call::Call;
use detector_k8s::change::{NodeChange, PodChange};
use detector_k8s::objects::fence::{Fence, FenceRequest};
use detector_k8s::objects::ledger::LedgerEntry;
use detector_k8s::objects::{Node, OwnTaint, Pod, TaintEffect};
use detector_k8s::read::{Answer, Read};
use detector_k8s::reply::Outcome;

/// The results of all withheld writes about one member.
#[derive(Debug, Default)]
pub(crate) struct Overlay {
    /// Those of our taints that would differ from the real ones. One without an effect would be gone.
    pub(crate) taints: Vec<(OwnTaint, Option<TaintEffect>)>,
    /// The reason of the condition `Reachable`.
    pub(crate) reachable: Option<&'static str>,
    /// The entry in the ledger. A removal clears it, and so hides no entry that another steward writes later.
    pub(crate) entry: Option<LedgerEntry>,
    pub(crate) shadows: BTreeMap<RuleId, Shadow>,
}

/// How far a pod has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PodState {
    Marked,
    Failed,
    /// It has left its node. No real replacement will come, so the rule must not wait for one.
    Moved,
}

/// The results that only one rule sees. They end when the rule stops.
#[derive(Debug, Default)]
pub(crate) struct Shadow {
    /// The positions of the endpoints that would be not ready. They count until the watch shows their EndpointSlice again.
    pub(crate) patched: BTreeMap<SliceKey, BTreeSet<usize>>,
    fence: Option<Fence>,
    fence_wanted: Option<FenceRequest>,
    is_lost: bool,
    is_withdrawn: Option<bool>,
    /// By UID.
    pods: BTreeMap<String, PodState>,
}

impl Shadow {
    /// None: the pod has moved.
    fn pod(&self, real: &Pod) -> Option<Pod> {
        let mut pod = real.clone();
        match self.pods.get(&pod.id.uid) {
            None => return Some(pod),
            Some(PodState::Moved) => return None,
            Some(PodState::Marked) => {}
            Some(PodState::Failed) => (pod.finished, pod.is_failed_by_steward) = (true, true),
        }
        (pod.marked, pod.ready) = (true, false);
        Some(pod)
    }

    /// Notes a write, and returns the answer that it would have had. `listed` are the pods of its node.
    pub(crate) fn apply(&mut self, call: &Call, listed: &[Pod]) -> Answer {
        let (id, state) = match call {
            Call::Mark { pod, .. } => (pod, PodState::Marked),
            Call::FailPod { pod, .. } => (pod, PodState::Failed),
            Call::Force { pod, .. }
            | Call::Evict { pod }
            | Call::ChangePod {
                pod,
                change: PodChange::HandOver { .. },
                ..
            } => (pod, PodState::Moved),
            Call::ChangeNode { change, .. } => {
                match *change {
                    NodeChange::Fence { fence, .. } => self.fence = fence,
                    NodeChange::Request { request, .. } => self.fence_wanted = request,
                    NodeChange::SetReadyUnknown { .. } => self.is_lost = true,
                    NodeChange::Label { is_withdrawn, .. } => self.is_withdrawn = Some(is_withdrawn),
                    NodeChange::Untaint { .. } => {}
                }
                return Answer::Nothing;
            }
            _ => return Answer::Nothing,
        };
        self.pods.insert(id.uid.clone(), state);
        let changed = listed
            .iter()
            .find(|pod| pod.id == *id)
            .and_then(|pod| self.pod(pod));
        changed.map_or(Answer::Nothing, |pod| Answer::Pod(Box::new(pod)))
    }

    /// Adds the writes of the rule to its Node.
    pub(crate) fn show_on(&self, node: &mut Node) {
        node.fence = self.fence.or(node.fence);
        node.fence_wanted = self.fence_wanted.or(node.fence_wanted);
        node.is_lost |= self.is_lost;
        node.is_withdrawn = self.is_withdrawn.unwrap_or(node.is_withdrawn);
    }

    /// A reading with the writes of the rule. A list that reaches beyond its node has an invented successor for each moved pod:
    /// the same pod, ready and without a UID.
    pub(crate) fn show_in(&mut self, read: &Read, reading: &Arc<Reading>) -> Arc<Reading> {
        let Some(real) = reading.pods().filter(|_| !self.pods.is_empty()) else {
            return Arc::clone(reading);
        };
        let is_of_node = matches!(read, Read::PodsOn { .. });
        if is_of_node {
            self.pods
                .retain(|uid, _| real.iter().any(|pod| pod.id.uid == *uid));
        }
        let successor = |moved: &Pod| {
            let mut pod = moved.clone();
            (pod.id.uid, pod.ready) = (String::new(), true);
            (!is_of_node).then_some(pod)
        };
        let pods = real
            .iter()
            .filter_map(|pod| self.pod(pod).or_else(|| successor(pod)));
        let outcome = Outcome::Done(Answer::Pods(pods.collect()));
        Arc::new(Reading { outcome, ..**reading })
    }
}
