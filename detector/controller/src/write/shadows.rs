//! What the withheld writes of a rule would have done to its Node and its pods. Only that rule sees it, and only on that node.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::know::cache::Reading;
use crate::model::task::Task;
use detector_core::identity::MemberId;
use detector_k8s::call::Call;
use detector_k8s::change::{NodeChange, PodChange};
use detector_k8s::objects::fence::{Fence, FenceRequest};
use detector_k8s::objects::{Node, Pod};
use detector_k8s::read::{Answer, Read};
use detector_k8s::reply::Outcome;

/// How far a pod has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PodState {
    Marked,
    Failed,
    /// It has left its node. No real replacement will come, so the rule must not wait for one.
    Moved,
}

#[derive(Debug, Default)]
struct Shadow {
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
}

/// The results of all withheld writes, by their task.
#[derive(Debug, Default)]
pub(crate) struct Shadows(BTreeMap<Task, Shadow>);

impl Shadows {
    /// Notes a write, and returns the answer that it would have had. `listed` are the pods of its node.
    pub(crate) fn apply(&mut self, task: Task, call: &Call, listed: &[Pod]) -> Answer {
        let shadow = self.0.entry(task).or_default();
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
                    NodeChange::Fence { fence, .. } => shadow.fence = fence,
                    NodeChange::Request { request, .. } => shadow.fence_wanted = request,
                    NodeChange::SetReadyUnknown { .. } => shadow.is_lost = true,
                    NodeChange::Label { is_withdrawn, .. } => shadow.is_withdrawn = Some(is_withdrawn),
                    NodeChange::Untaint { .. } => {}
                }
                return Answer::Nothing;
            }
            _ => return Answer::Nothing,
        };
        shadow.pods.insert(id.uid.clone(), state);
        let changed = listed
            .iter()
            .find(|pod| pod.id == *id)
            .and_then(|pod| shadow.pod(pod));
        changed.map_or(Answer::Nothing, |pod| Answer::Pod(Box::new(pod)))
    }

    /// Adds the writes of this task to its Node.
    pub(crate) fn show_on(&self, task: Task, node: &mut Node) {
        if let Some(shadow) = self.0.get(&task) {
            node.fence = shadow.fence.or(node.fence);
            node.fence_wanted = shadow.fence_wanted.or(node.fence_wanted);
            node.is_lost |= shadow.is_lost;
            node.is_withdrawn = shadow.is_withdrawn.unwrap_or(node.is_withdrawn);
        }
    }

    /// A reading with the writes of this task. A list that reaches beyond its node has an invented successor for each moved pod:
    /// the same pod, ready and without a UID.
    pub(crate) fn show_in(&mut self, task: Task, read: &Read, reading: &Arc<Reading>) -> Arc<Reading> {
        let (Some(shadow), Some(real)) = (self.0.get_mut(&task), reading.pods()) else {
            return Arc::clone(reading);
        };
        let is_of_node = matches!(read, Read::PodsOn { .. });
        if is_of_node {
            shadow
                .pods
                .retain(|uid, _| real.iter().any(|pod| pod.id.uid == *uid));
        }
        let successor = |moved: &Pod| {
            let mut pod = moved.clone();
            (pod.id.uid, pod.ready) = (String::new(), true);
            (!is_of_node).then_some(pod)
        };
        let pods = real
            .iter()
            .filter_map(|pod| shadow.pod(pod).or_else(|| successor(pod)));
        let outcome = Outcome::Done(Answer::Pods(pods.collect()));
        Arc::new(Reading { outcome, ..**reading })
    }

    /// The members about which a write was withheld.
    pub(crate) fn members(&self) -> impl Iterator<Item = MemberId> {
        self.0.keys().map(|task| task.subject)
    }

    /// Drops the results of these tasks.
    pub(crate) fn forget(&mut self, selects: impl Fn(Task) -> bool) {
        self.0.retain(|task, _| !selects(*task));
    }
}
