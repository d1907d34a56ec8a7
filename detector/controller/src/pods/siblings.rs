//! Decides which pods of a paused node get our deletion cost, so that their ReplicaSet deletes the replacements.
//!
//! A gap can end when only some pods of a ReplicaSet are handed over. Their return gives the ReplicaSet a surplus, and it
//! would delete the others first: they are not ready, or have been ready for the shortest time. So the return waits until
//! they are ready and have our deletion cost too.
//!
//! If several nodes had a gap, each return endangers such pods on all of them. One of them may also run a replacement,
//! which would push the older pod out if it had our deletion cost too. So only the oldest pods get it, as many as the
//! ReplicaSet wants.

use std::collections::{BTreeMap, BTreeSet};

use crate::context::{Context, Incident};
use crate::decide::owner::PodOwner;
use crate::pods::handover_steps::last_outcome;
use crate::purpose::{HandoverCall, Purpose};
use crate::schedule::{self, RETRY};
use detector_core::time::Instant;
use detector_k8s::call::Call;
use detector_k8s::change::{CostChange, PodChange};
use detector_k8s::objects::Pod;
use detector_k8s::objects::ledger::Progress;
use detector_k8s::read::Answer;
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

/// The pods with our label, by the UID of their ReplicaSet and by their own.
#[derive(Debug, Default)]
pub(super) struct LabelledPods(BTreeMap<String, BTreeMap<String, LabelledPod>>);

#[derive(Debug)]
struct LabelledPod {
    node: String,
    is_handed_over: bool,
}

impl LabelledPods {
    /// Adds a pod.
    pub(super) fn insert(&mut self, pod: &Pod) {
        if let Some(set) = pod.own_controller() {
            let labelled = LabelledPod {
                node: pod.node.clone(),
                is_handed_over: pod.handover.is_some(),
            };
            self.0
                .entry(set.uid.clone())
                .or_default()
                .insert(pod.id.uid.clone(), labelled);
        }
    }

    /// Removes a pod that was added in this state.
    pub(super) fn remove(&mut self, pod: &Pod) {
        if let Some(set) = pod.own_controller()
            && let Some(pods) = self.0.get_mut(&set.uid)
        {
            pods.remove(&pod.id.uid);
            if pods.is_empty() {
                self.0.remove(&set.uid);
            }
        }
    }

    /// Whether a pod on any node has yet to return to this ReplicaSet (UID).
    pub(super) fn is_surplus_to_come(&self, set: &str) -> bool {
        self.of(set).any(|pod| pod.is_handed_over)
    }

    fn of(&self, set: &str) -> impl Iterator<Item = &LabelledPod> {
        self.0.get(set).into_iter().flat_map(BTreeMap::values)
    }
}

/// One list of pods.
#[derive(Debug, Default)]
struct List {
    /// The last answer, with the results of the writes since.
    pods: Option<Vec<Pod>>,
    /// No further request starts before this time.
    next_at: Instant,
    answers: u32,
    /// UIDs of the pods that were written since the last answer.
    written: BTreeSet<String>,
}

/// The other pods of the ReplicaSets that one node's pods return to.
#[derive(Debug, Default)]
pub(super) struct Siblings {
    /// By namespace. None: the list of the node, which is enough unless another node has had a gap too.
    lists: BTreeMap<Option<String>, List>,
    /// UIDs of the pods that the API server does not let us protect.
    refused: BTreeSet<String>,
}

impl Siblings {
    /// The deletion cost with which this pod returns. None: its return could still harm a sibling, and this sends the calls
    /// that end that.
    pub(super) fn prepare_return(
        &mut self,
        pod: &Pod,
        labelled: &LabelledPods,
        incident: &Incident,
        context: &mut Context,
    ) -> Option<CostChange> {
        let set = pod.own_controller()?;
        let PodOwner::Known(wishes, _) =
            PodOwner::of(&pod.id.namespace, set, |read| last_outcome(read, context))?
        else {
            return None;
        };
        // A pod whose handover failed has no label, but our restore has made it the youngest.
        let entries = context.ledger.entries().iter();
        let recovering = entries
            .filter(|entry| entry.progress == Progress::Revoked)
            .map(|entry| &entry.node);
        let with_gap: BTreeSet<String> = labelled
            .of(&set.uid)
            .map(|other| &other.node)
            .chain(recovering)
            .cloned()
            .collect();
        let scope = (with_gap.len() > 1).then(|| pod.id.namespace.clone());
        let list = self.lists.entry(scope.clone()).or_default();
        let mut of_set: Vec<&Pod> = list.pods.iter().flatten().collect();
        of_set.retain(|other| {
            other.own_controller().is_some_and(|owner| owner.uid == set.uid)
                && !other.terminating
                && !other.finished
        });
        of_set.sort_by_key(|other| other.created_ms);
        let last_wanted = of_set.get((wishes.replicas as usize).saturating_sub(1));
        let is_wanted = |pod: &Pod| last_wanted.is_none_or(|last| pod.created_ms <= last.created_ms);

        let mut is_allowed = list.pods.is_some();
        let is_sibling = |other: &Pod| {
            let is_exposed = other.node == pod.node || (other.ready && with_gap.contains(&other.node));
            is_exposed && other.handover.is_none() && is_wanted(other)
        };
        for sibling in of_set.iter().filter(|other| is_sibling(other)) {
            let uid = &sibling.id.uid;
            let needs_cost =
                sibling.deletion_cost.is_none() && !sibling.opted_out && !self.refused.contains(uid);
            is_allowed &= !needs_cost && !sibling.is_restorable_in(incident.boot);
            if needs_cost && list.written.insert(uid.clone()) {
                let call = Call::ChangePod {
                    pod: sibling.id.clone(),
                    resource_version: sibling.resource_version.clone(),
                    change: PodChange::Keep,
                };
                let purpose = Purpose::EndHandover(HandoverCall::KeepSibling(uid.clone()));
                context.send(incident, None, call, purpose);
            }
        }
        if !is_allowed && context.now >= list.next_at {
            list.next_at = Instant::NEVER;
            let call = match scope.clone() {
                Some(namespace) => Call::Read(Read::PodsIn { namespace }),
                None => Call::Read(Read::PodsOn {
                    node: incident.node.clone(),
                }),
            };
            context.send(
                incident,
                None,
                call,
                Purpose::EndHandover(HandoverCall::ListSiblings(scope)),
            );
        }
        is_allowed.then(|| match (is_wanted(pod), pod.is_kept()) {
            (true, _) => CostChange::Keep,
            (false, true) => CostChange::Remove,
            (false, false) => CostChange::None,
        })
    }

    /// Handles the answer to the list of a namespace, or else of the node.
    pub(super) fn handle_list(&mut self, scope: Option<String>, outcome: &Outcome, now: Instant) {
        let list = self.lists.entry(scope).or_default();
        list.answers = list.answers.saturating_add(1);
        list.next_at = now + schedule::retry_pause(list.answers).max(RETRY);
        if let Outcome::Done(Answer::Pods(pods)) = outcome {
            list.pods = Some(pods.clone());
            list.written.clear();
        }
    }

    /// Handles the answer to the write to the pod with this UID. After a failure, the next list shows its state.
    pub(super) fn handle_write(&mut self, uid: String, outcome: &Outcome) {
        match outcome {
            Outcome::Done(Answer::Pod(new)) => {
                let listed = self
                    .lists
                    .values_mut()
                    .flat_map(|list| list.pods.iter_mut().flatten());
                for old in listed.filter(|pod| pod.id.uid == uid) {
                    old.clone_from(new);
                }
            }
            Outcome::Refused(_) => drop(self.refused.insert(uid)),
            Outcome::Done(_) | Outcome::Missing | Outcome::Conflict | Outcome::GaveUp(_) | Outcome::Stale => {
            }
        }
    }
}
