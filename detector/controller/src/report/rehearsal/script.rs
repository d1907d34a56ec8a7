//! The writes that a remediation of one node would send. [`NodePlan`] reads and decides, so a rehearsal leaves out the
//! same pods as a remediation.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::may_change;
use super::report::Write;
use crate::decide::owner::PodOwner;
use crate::know::cache::Cache;
use crate::report::plan::{NodePlan, PlannedAction};
use detector_core::identity::{BootId, IncidentId};
use detector_k8s::call::Call;
use detector_k8s::change::PodChange;
use detector_k8s::objects::{EndpointSlice, Handover, Node, OwnTaint, Pod};
use detector_k8s::read::Read;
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
    node: String,
    cache: Cache,
    /// The plan, or the next read for it.
    plan: Result<NodePlan, Call>,
}

impl Script {
    pub(super) fn new(node: &str) -> Self {
        Self {
            node: node.to_owned(),
            cache: Cache::default(),
            plan: Err(Call::Read(Read::node(node))),
        }
    }

    /// The next read. None: all facts are there.
    pub(super) fn next_read(&self) -> Option<&Call> {
        self.plan.as_ref().err()
    }

    /// Handles the outcome of [`Self::next_read`].
    pub(super) fn handle_outcome(&mut self, outcome: Outcome) {
        if let Err(Call::Read(read)) = &self.plan {
            self.cache.insert(read.clone(), outcome);
            let plan = NodePlan::new(&self.node, None, &self.cache);
            self.plan = plan.map_err(|mut missing| Call::Read(missing.swap_remove(0)));
        }
    }

    /// The writes, in the order of a remediation. There are none if stewards would leave the node alone.
    pub(super) fn trials(&self, slices: &[EndpointSlice], wall_ms: u64) -> VecDeque<Trial> {
        let plan = self.plan.as_ref().ok();
        let Some((plan, node)) =
            plan.and_then(|plan| Some((plan, plan.node().filter(|node| may_change(node))?)))
        else {
            return VecDeque::new();
        };
        let planned = plan.pods().unwrap_or_default().into_iter();
        let actions: BTreeMap<String, PlannedAction> = planned.map(|row| (row.pod, row.action)).collect();
        let action = |pod: &Pod| actions.get(&pod.id.to_string()).copied();
        let marked: Vec<&Pod> = (plan.listed().iter())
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
        let outcome_of = |read: &Read| self.cache.last(read).cloned();
        let PodOwner::Known(set, _) = PodOwner::of(&pod.id.namespace, &owner, outcome_of)? else {
            return None;
        };
        let deployment = set.owner?;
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
                        flaps: false,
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
    let endpoints: BTreeMap<usize, String> = (slice.endpoints.iter().enumerate())
        .filter_map(|(position, endpoint)| {
            let endpoint = endpoint.as_ref()?;
            (endpoint.ready && endpoint.node == node && pods.contains(endpoint.pod.as_deref()?))
                .then(|| (position, node.to_owned()))
        })
        .collect();
    (!endpoints.is_empty()).then(|| Trial {
        write: Write::Slice,
        namespace: slice.namespace.clone(),
        name: slice.name.clone(),
        group: String::new(),
        call: Call::Slice {
            namespace: slice.namespace.clone(),
            name: slice.name.clone(),
            endpoints,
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
