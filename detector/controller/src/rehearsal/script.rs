//! The writes that a remediation of one node would send. [`NodePlan`] reads and decides, so a rehearsal leaves out the
//! same pods as a remediation.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::may_change;
use super::report::Write;
use crate::api::Request;
use crate::plan::{NodePlan, PlannedAction};
use detector_core::identity::{BootId, IncidentId};
use detector_k8s::call::Call;
use detector_k8s::change::PodChange;
use detector_k8s::objects::{EndpointSlice, Handover, Node, OwnTaint, Owner, Pod};
use detector_k8s::read::Answer;
use detector_k8s::reply::Outcome;

/// One write to rehearse.
pub(super) struct Trial {
    pub(super) write: Write,
    /// Namespace of the object. Empty for a Node.
    pub(super) namespace: String,
    /// Name of the object.
    pub(super) name: String,
    /// Writes of one kind and namespace with the same group are alike, so a round tries only one of them.
    pub(super) group: String,
    pub(super) call: Call,
}

/// The reads about one node, and what they have found.
pub(super) struct Script {
    plan: NodePlan,
    /// Reads without an answer. The first one is sent next.
    reads: VecDeque<Request>,
    node: Option<Node>,
    pods: Vec<Pod>,
    /// The controller of each ReplicaSet, by the UID of the ReplicaSet.
    controllers: BTreeMap<String, Owner>,
}

impl Script {
    pub(super) fn new(node: &str) -> Self {
        let mut plan = NodePlan::new(node);
        Self {
            reads: plan.take_requests().into(),
            plan,
            node: None,
            pods: Vec::new(),
            controllers: BTreeMap::new(),
        }
    }

    /// The next read. None: all facts are there.
    pub(super) fn next_read(&self) -> Option<&Call> {
        self.reads.front().map(|request| &request.call)
    }

    /// Handles the outcome of [`Self::next_read`].
    pub(super) fn handle_outcome(&mut self, outcome: Outcome) {
        let Some(request) = self.reads.pop_front() else {
            return;
        };
        if let Outcome::Done(answer) = &outcome {
            if let Answer::Node(node) = answer {
                self.node = Some(Node::clone(node));
            } else if let Answer::Pods(pods) = answer {
                self.pods.clone_from(pods);
            } else if let Answer::ReplicaSet(set) = answer {
                let owner = set.owner.clone();
                self.controllers
                    .extend(owner.map(|owner| (set.uid.clone(), owner)));
            }
        }
        self.plan.handle_answer(request.id, outcome);
        self.reads.extend(self.plan.take_requests());
    }

    /// The writes, in the order of a remediation. There are none if stewards would leave the node alone.
    pub(super) fn trials(&self, slices: &[EndpointSlice], wall_ms: u64) -> VecDeque<Trial> {
        let Some(node) = self.node.as_ref().filter(|node| may_change(node)) else {
            return VecDeque::new();
        };
        let planned = self.plan.pods().unwrap_or_default().into_iter();
        let actions: BTreeMap<String, PlannedAction> = planned.map(|row| (row.pod, row.action)).collect();
        let action = |pod: &Pod| actions.get(&pod.id.to_string()).copied();
        let marked: Vec<&Pod> = (self.pods.iter())
            .filter(|pod| action(pod).is_some_and(|action| action != PlannedAction::Ignore))
            .collect();
        let uids: BTreeSet<&str> = marked.iter().map(|pod| pod.id.uid.as_str()).collect();
        let moved = marked
            .iter()
            .filter(|pod| action(pod) == Some(PlannedAction::Move));
        std::iter::once(taint(node))
            .chain(
                slices
                    .iter()
                    .filter_map(|slice| slice_patch(slice, &node.name, &uids)),
            )
            .chain(moved.filter_map(|pod| self.handover(pod)))
            .chain(marked.iter().map(|pod| mark(pod, wall_ms)))
            .collect()
    }

    /// Policies often refuse the pods of one workload only, so each ReplicaSet is a group of its own.
    fn handover(&self, pod: &Pod) -> Option<Trial> {
        let owner = pod.owner.clone()?;
        let deployment = self.controllers.get(&owner.uid)?.clone();
        Some(Trial {
            write: Write::Handover,
            namespace: pod.id.namespace.clone(),
            name: pod.id.name.clone(),
            group: owner.uid.clone(),
            call: Call::ChangePod {
                pod: pod.id.clone(),
                resource_version: pod.resource_version.clone(),
                change: PodChange::HandOver {
                    deployment,
                    handover: Handover {
                        owner,
                        boot: BootId(0),
                        incident: IncidentId(0),
                    },
                },
            },
        })
    }
}

fn taint(node: &Node) -> Trial {
    Trial {
        write: Write::Taint,
        namespace: String::new(),
        name: node.name.clone(),
        group: node.uid.clone(),
        call: Call::Taints {
            node: node.name.clone(),
            uid: node.uid.clone(),
            resource_version: node.resource_version.clone(),
            taints: OwnTaint::Dead.add_to(&node.taints, IncidentId(0)),
        },
    }
}

/// The patch of the ready endpoints of these pods (UIDs). None: the slice has none.
fn slice_patch(slice: &EndpointSlice, node: &str, pods: &BTreeSet<&str>) -> Option<Trial> {
    let positions: Vec<usize> = (slice.endpoints.iter().enumerate())
        .filter_map(|(position, endpoint)| {
            let endpoint = endpoint.as_ref()?;
            (endpoint.ready && endpoint.node == node && pods.contains(endpoint.pod.as_deref()?))
                .then_some(position)
        })
        .collect();
    (!positions.is_empty()).then(|| Trial {
        write: Write::Slice,
        namespace: slice.namespace.clone(),
        name: slice.name.clone(),
        group: String::new(),
        call: Call::Slice {
            namespace: slice.namespace.clone(),
            name: slice.name.clone(),
            node: node.to_owned(),
            positions,
            with_serving: true,
        },
    })
}

fn mark(pod: &Pod, at_ms: u64) -> Trial {
    Trial {
        write: Write::Mark,
        namespace: pod.id.namespace.clone(),
        name: pod.id.name.clone(),
        group: String::new(),
        call: Call::Mark {
            pod: pod.id.clone(),
            at_ms,
            ready_in: None,
            with_containers: true,
        },
    }
}
