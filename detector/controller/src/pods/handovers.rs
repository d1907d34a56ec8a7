//! The end of each handover. A pod that was handed over returns to its ReplicaSet when its node has recovered. The
//! ReplicaSet then has too many pods and deletes some. If the node stays dead, this steward deletes the pod, but not
//! before Kubernetes itself has noticed the death. Until then, the node may only be paused. Only two kinds of pods go
//! after 10 s: those with old code, and those that a cloud load balancer keeps until they are deleted.
//!
//! This needs no ledger entry. All stewards see these pods by a watch, and act one after the other. Each only does
//! what those before it have not done. So pods also return if the steward that handed them over is gone.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::api::RequiredVerdict;
use crate::cache::{Fresh, Reader};
use crate::confirmation::Confirmation;
use crate::context::{Context, Incident};
use crate::decide::owner::PodOwner;
use crate::pods::facts::ANSWER_VALID;
use crate::pods::handover_steps::{
    NextStep, NodeState, is_outdated, last_outcome, next_after_recovery, state_of,
};
use crate::pods::siblings::{LabelledPods, Siblings};
use crate::pods::writes::{self, MarkForm};
use crate::purpose::{HandoverCall, Purpose};
use crate::schedule::{self, CONFIRMATION_GIVEN_UP, KUBERNETES_NOTICES_AFTER, RETRY, SLOW_TURN};
use detector_core::identity::{BootId, IncidentId, MemberId};
use detector_core::profile::{CONFIRMATION_WAIT_MAX, REBOOT_GRACE};
use detector_core::time::Instant;
use detector_core::verdict::Verdict;
use detector_k8s::call::Call;
use detector_k8s::change::{CostChange, PodChange};
use detector_k8s::objects::{EventObject, Owner, Pod};
use detector_k8s::read::Answer;
use detector_k8s::reply::Outcome;

/// Interval at which all these pods are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A ReplicaSet has noticed its surplus after this time.
const SURPLUS_AFTER: Duration = Duration::from_secs(10);

/// A steward that writes nothing reports pods that have waited for this time. Before, another steward may give them
/// back.
const ALARM_AFTER: Duration = Duration::from_secs(60);

/// A refused write is repeated after this time. An operator must repair the roles or policies first.
const REFUSED_RETRY: Duration = Duration::from_secs(60);

/// Delay from one steward to the next for deletes. Each one marks the pods anew, which would stop the deletes of
/// another.
const DELETE_TURN: Duration = Duration::from_secs(10);

/// The pods of one node with our label.
#[derive(Debug, Default)]
struct NodeHandovers {
    subject: Option<MemberId>,
    pods: BTreeMap<String, Pod>,
    /// The state of the node, and since when this steward sees it.
    state: (NodeState, Instant),
    /// The next step of each pod, and when it is due.
    next: BTreeMap<String, (NextStep, Instant)>,
    /// Pods with a write in flight.
    in_flight: BTreeSet<String>,
    /// The pods that were marked for their deletion, as the mark has left them.
    marked: BTreeMap<String, Pod>,
    siblings: Siblings,
    confirmation: Option<Confirmation>,
    /// Since when no confirmation has found the node dead.
    unconfirmed_since: Option<Instant>,
    /// No write of these pods starts before this time. By then, the watch shows the result of the last one.
    retry_at: BTreeMap<String, Instant>,
    /// Number of failed writes in a row, by pod.
    failures: BTreeMap<String, u32>,
    has_alarm: bool,
}

/// All pods with our label, by the name of their node.
#[derive(Debug, Default)]
pub(crate) struct Handovers {
    by_node: BTreeMap<String, NodeHandovers>,
    by_set: LabelledPods,
    /// The nodes to check again.
    dirty: BTreeSet<String>,
    /// Pods that have returned, by their node and Deployment, until an Event tells it.
    returned: BTreeMap<(String, EventObject), (Incident, usize)>,
    /// When all nodes are checked.
    check_at: Instant,
}

impl Handovers {
    /// Handles a new state of a pod.
    pub(crate) fn handle_pod(&mut self, pod: Pod) {
        if pod.handover.is_none() && !pod.is_kept() {
            // Somebody else has set the label.
            self.handle_pod_gone(&pod.node, &pod.id.uid);
            return;
        }
        self.dirty.insert(pod.node.clone());
        let node = self.by_node.entry(pod.node.clone()).or_default();
        if let Some(old) = node.pods.get(&pod.id.uid) {
            self.by_set.remove(old);
        }
        self.by_set.insert(&pod);
        node.pods.insert(pod.id.uid.clone(), pod);
    }

    /// Handles that a pod was deleted or has lost our label.
    pub(crate) fn handle_pod_gone(&mut self, name: &str, uid: &str) {
        if let Some(node) = self.by_node.get_mut(name) {
            if let Some(old) = node.pods.remove(uid) {
                self.by_set.remove(&old);
            }
            if node.pods.is_empty() {
                self.by_node.remove(name);
            }
        }
    }

    /// Schedules the pods of this member to be checked.
    pub(crate) fn touch(&mut self, subject: MemberId) {
        let nodes = self
            .by_node
            .iter()
            .filter(|(_, node)| node.subject.unwrap_or_default() == subject);
        self.dirty.extend(nodes.map(|(name, _)| name.clone()));
    }

    /// When the pods must be checked again.
    pub(crate) fn deadline(&self) -> Instant {
        if self.by_node.is_empty() {
            Instant::NEVER
        } else {
            self.check_at
        }
    }

    /// Does what is due.
    pub(crate) fn advance(&mut self, context: &mut Context) {
        let mut dirty = std::mem::take(&mut self.dirty);
        if context.now >= self.deadline() {
            self.check_at = context.now + CHECK_INTERVAL;
            dirty.extend(self.by_node.keys().cloned());
        }
        for name in dirty {
            if let Some(node) = self.by_node.get_mut(&name) {
                node.advance(&name, &self.by_set, context);
            }
        }
        self.report_returned_pods(context);
        let confirmations = self
            .by_node
            .values()
            .filter_map(|node| node.confirmation.as_ref());
        let confirmations = confirmations.map(|confirmation| context.timer(confirmation.deadline()));
        self.check_at = confirmations.fold(self.check_at, Instant::min);
    }

    /// Creates an Event about each Deployment whose pods have returned, when no other pod of the node is about to.
    fn report_returned_pods(&mut self, context: &mut Context) {
        let is_busy = |name: &str| {
            self.by_node
                .get(name)
                .is_some_and(|node| !node.in_flight.is_empty())
        };
        let done = self.returned.extract_if(.., |(name, _), _| !is_busy(name));
        for ((name, deployment), (incident, pods)) in done {
            let note = format!("{name} is back, and {pods} of its pods belong to their ReplicaSet again");
            context.create_event_about(deployment, &incident, false, "PodsGivenBack", note);
        }
    }

    /// Handles the result of a confirmation that ended at `at`.
    pub(crate) fn handle_confirmation(&mut self, nonce: u64, is_dead: bool, at: Instant, now: Instant) {
        for (name, node) in &mut self.by_node {
            let confirmation = node.confirmation.as_mut();
            if confirmation.is_some_and(|confirmation| confirmation.handle_result(nonce, is_dead, at, now)) {
                self.dirty.insert(name.clone());
                node.unconfirmed_since = (!is_dead).then(|| node.unconfirmed_since.unwrap_or(now));
            }
        }
    }

    /// Handles the answer to a call.
    pub(crate) fn handle_answer(
        &mut self,
        incident: &Incident,
        call: HandoverCall,
        outcome: &Outcome,
        context: &mut Context,
    ) {
        if let (HandoverCall::GiveBack(pod, deployment), Outcome::Done(_)) = (&call, outcome) {
            if let Some(deployment) = deployment.clone() {
                let object = EventObject::controller(pod.namespace.clone(), deployment);
                let key = (incident.node.clone(), object);
                self.returned
                    .entry(key)
                    .or_insert_with(|| (incident.clone(), 0))
                    .1 += 1;
            }
            let note = format!(
                "{} is back: this pod belongs to its ReplicaSet again",
                incident.node
            );
            context.create_event_about(EventObject::pod(pod.clone()), incident, false, "GivenBack", note);
        }
        if let Some(node) = self.by_node.get_mut(&incident.node) {
            self.dirty.insert(incident.node.clone());
            node.handle_answer(incident, call, outcome, context.now);
        }
    }
}

impl NodeHandovers {
    fn advance(&mut self, name: &str, by_set: &LabelledPods, context: &mut Context) {
        if self
            .subject
            .is_none_or(|subject| context.nodes.get(subject).is_none())
        {
            self.subject = context.nodes.find(name);
        }
        let subject = self.subject.unwrap_or_default();
        let state = state_of(subject, context);
        if self.state.0 != state {
            self.state = (state, context.now);
            (self.has_alarm, self.confirmation, self.unconfirmed_since) = (false, None, None);
            self.siblings = Siblings::default();
            self.marked.clear();
            self.next.clear();
            self.failures.clear();
        }
        self.marked.retain(|uid, _| self.pods.contains_key(uid));
        self.failures.retain(|uid, _| self.pods.contains_key(uid));
        self.retry_at.retain(|_, at| context.now < *at);
        self.read_owners(context);
        self.update_next_steps(subject, by_set, context);
        if context.is_dry_run() {
            self.report_waiting_pods(name, context);
        } else {
            self.give_back(by_set, context);
            self.delete(context);
        }
    }

    /// The incident of the handover, with the present boot of the node.
    fn incident(&self, pod: &Pod, context: &Context) -> Incident {
        let handover = pod.handover.as_ref();
        let id = handover.map_or(IncidentId(0), |handover| handover.incident);
        let boot = match self.state.0 {
            NodeState::Dead(boot) | NodeState::Recovered(boot) => boot,
            NodeState::Other => BootId(0),
        };
        let mut incident = context.incident(id, self.subject.unwrap_or_default(), boot);
        incident.node.clone_from(&pod.node);
        incident
    }

    /// Reads the ReplicaSets that decide about these pods, as users may change them at any time.
    fn read_owners(&self, context: &mut Context) {
        if self.state.0 == NodeState::Other {
            return;
        }
        for pod in self.pods.values() {
            if let Some(owner) = pod.own_controller() {
                let incident = self.incident(pod, context);
                let fresh = Fresh::Within {
                    age: ANSWER_VALID,
                    of: context.now,
                };
                PodOwner::of(&pod.id.namespace, owner, |read| {
                    context.read(read, fresh, Reader::Handovers, &incident);
                    last_outcome(read, context)
                });
            }
        }
    }

    fn update_next_steps(&mut self, subject: MemberId, by_set: &LabelledPods, context: &Context) {
        let is_lost = context.nodes.get(subject).is_some_and(|node| node.is_lost);
        let dead_for = context.now.since(self.state.1);
        // Without an entry, this steward does not know yet whether the host announced a reboot.
        let entry = context.ledger.get(subject);
        let has_time = |reboots| {
            dead_for
                < if reboots {
                    REBOOT_GRACE
                } else {
                    KUBERNETES_NOTICES_AFTER
                }
        };
        let is_given_up = is_lost && entry.is_some_and(|entry| !has_time(entry.reboot));
        let state = self.state.0;
        // None: the owner is not known now, so the last step stays.
        let next = |pod: &Pod| -> Option<Option<(NextStep, Duration)>> {
            let owner =
                |owner: &Owner| PodOwner::of(&pod.id.namespace, owner, |read| last_outcome(read, context));
            let Some(handover) = &pod.handover else {
                // It has returned, and is only kept.
                let set = pod.owner.as_ref()?;
                let is_over = !by_set.is_surplus_to_come(&set.uid)
                    && matches!(owner(set)?, PodOwner::Known(set, _) if !set.has_surplus);
                return Some(is_over.then_some((NextStep::EndKeeping, SURPLUS_AFTER)));
            };
            if pod.terminating {
                // Otherwise the ReplicaSet could wait for its deletion for five minutes, and create nothing.
                return Some(Some((NextStep::GiveBackUnready, Duration::ZERO)));
            }
            if state == NodeState::Other {
                return Some(None);
            }
            let known = owner(&handover.owner).filter(|known| *known != PodOwner::Unreadable)?;
            Some(match state {
                NodeState::Dead(_) => {
                    let is_harmful = is_outdated(&known) || pod.has_balancer_gate;
                    let is_doomed = is_given_up || (dead_for >= CONFIRMATION_WAIT_MAX && is_harmful);
                    is_doomed.then_some((NextStep::Delete, Duration::ZERO))
                }
                NodeState::Recovered(boot) => next_after_recovery(pod, handover, &known, boot),
                NodeState::Other => None,
            })
        };
        let mut old = std::mem::take(&mut self.next);
        for (uid, pod) in &self.pods {
            let old = old.remove(uid);
            let next = match next(pod) {
                None => old,
                Some(next) => next.map(|(step, wait)| {
                    let same = old.filter(|(old, _)| *old == step);
                    same.unwrap_or((step, context.now + wait))
                }),
            };
            if let Some(next) = next {
                self.next.insert(uid.clone(), next);
            }
        }
    }

    /// The pods whose next step is due for this steward, and that have no write in flight.
    fn due(&self, context: &Context) -> Vec<(Pod, NextStep)> {
        let due = self.next.iter().filter(|(uid, (step, due_at))| {
            let turn = if *step == NextStep::Delete {
                DELETE_TURN
            } else {
                SLOW_TURN
            };
            context.now >= *due_at + turn * context.rank
                && !self.in_flight.contains(*uid)
                && !self.retry_at.contains_key(*uid)
        });
        due.filter_map(|(uid, (step, _))| Some((self.pods.get(uid)?.clone(), *step)))
            .collect()
    }

    fn give_back(&mut self, by_set: &LabelledPods, context: &mut Context) {
        for (pod, step) in self.due(context) {
            let incident = self.incident(&pod, context);
            let change = match step {
                NextStep::GiveBack(CostChange::Keep) => self
                    .siblings
                    .prepare_return(&pod, by_set, &incident, context)
                    .and_then(|cost| PodChange::give_back(&pod, cost)),
                NextStep::GiveBack(cost) => PodChange::give_back(&pod, cost),
                NextStep::GiveBackUnready | NextStep::EndKeeping => PodChange::undo(&pod),
                NextStep::Delete => None,
            };
            if let Some(change) = change {
                self.change(pod, change, &incident, context);
            }
        }
    }

    fn change(&mut self, pod: Pod, change: PodChange, incident: &Incident, context: &mut Context) {
        // A pod that is being deleted returns in any case.
        let is_return = !pod.terminating && pod.handover.is_some();
        // The write may be repeated for seconds. Meanwhile nobody may reach the node any more.
        let verdict = context.verdicts.get(incident.subject).map(|(_, verdict)| verdict);
        let is_degraded = verdict == Some(Verdict::Degraded);
        let required = if is_degraded {
            Verdict::Degraded
        } else {
            Verdict::Alive
        };
        let guard = is_return.then(|| incident.guard(RequiredVerdict::Exactly(required), Instant::NEVER));
        self.in_flight.insert(pod.id.uid.clone());
        let answer = if is_return {
            HandoverCall::GiveBack(pod.id.clone(), pod.owner.filter(Owner::is_deployment))
        } else {
            HandoverCall::Release(pod.id.uid.clone())
        };
        let call = Call::ChangePod {
            pod: pod.id,
            resource_version: pod.resource_version,
            change,
        };
        context.send(incident, guard, call, Purpose::EndHandover(answer));
    }

    /// Marks the pods once more, waits for a confirmation, and deletes them.
    fn delete(&mut self, context: &mut Context) {
        let mut doomed = self.due(context);
        doomed.retain(|(_, step)| *step == NextStep::Delete);
        let Some((first, _)) = doomed.first() else {
            self.confirmation = None;
            return;
        };
        let incident = self.incident(first, context);
        let is_given_up = |since: Instant| context.now.since(since) >= CONFIRMATION_GIVEN_UP;
        let is_left_alone =
            context.hold_of(incident.subject).is_some() || context.is_dry_run_on(incident.subject);
        if is_left_alone || self.unconfirmed_since.is_some_and(is_given_up) {
            // Kubernetes deletes these pods later.
            return;
        }
        for (pod, _) in &doomed {
            let uid = &pod.id.uid;
            if !self.marked.contains_key(uid) {
                self.in_flight.insert(uid.clone());
                let purpose = Purpose::EndHandover(HandoverCall::Mark(uid.clone()));
                writes::mark(
                    pod,
                    MarkForm::Undoable,
                    RequiredVerdict::Dead,
                    purpose,
                    &incident,
                    context,
                );
            }
        }
        if !self.in_flight.is_empty() {
            return;
        }
        let confirmation = self
            .confirmation
            .get_or_insert_with(|| Confirmation::at(context.now));
        let check = Purpose::EndHandover(HandoverCall::CheckNode);
        let may_start = !context.is_quorum_reduced(incident.subject);
        let Some(not_after) = confirmation.step(may_start, &incident, check, context) else {
            return;
        };
        self.confirmation = None;
        let may_be_late = context.has_kubernetes_noticed(incident.subject, self.state.1);
        for (pod, _) in doomed {
            let uid = pod.id.uid.clone();
            let Some(marked) = self.marked.remove(&uid) else {
                continue;
            };
            self.in_flight.insert(uid.clone());
            let purpose = Purpose::EndHandover(HandoverCall::Delete(uid));
            writes::delete(&marked, may_be_late, not_after, purpose, &incident, context);
        }
    }

    fn handle_answer(&mut self, incident: &Incident, call: HandoverCall, outcome: &Outcome, now: Instant) {
        let uid = match call {
            HandoverCall::CheckNode => {
                if let Some(confirmation) = &mut self.confirmation {
                    confirmation.handle_node_check(incident.subject, outcome, now);
                }
                return;
            }
            HandoverCall::ListSiblings(scope) => return self.siblings.handle_list(scope, outcome, now),
            HandoverCall::KeepSibling(uid) => return self.siblings.handle_write(uid, outcome),
            HandoverCall::Mark(uid) => {
                if let Outcome::Done(Answer::Pod(pod)) = outcome {
                    self.in_flight.remove(&uid);
                    self.marked.insert(uid, Pod::clone(pod));
                    return;
                }
                uid
            }
            HandoverCall::GiveBack(pod, _) => pod.uid,
            HandoverCall::Release(uid) | HandoverCall::Delete(uid) => uid,
        };
        self.in_flight.remove(&uid);
        let failures = self.failures.entry(uid.clone()).or_default();
        *failures = if matches!(outcome, Outcome::Done(_)) {
            0
        } else {
            failures.saturating_add(1)
        };
        let pause = if matches!(outcome, Outcome::Refused(_)) {
            REFUSED_RETRY
        } else {
            schedule::retry_pause(*failures).max(RETRY)
        };
        self.retry_at.insert(uid, now + pause);
    }

    /// Raises an alarm about pods that wait for a steward that may write.
    fn report_waiting_pods(&mut self, name: &str, context: &mut Context) {
        if !matches!(self.state.0, NodeState::Recovered(_)) {
            return;
        }
        let is_late = |due_at: Instant| context.now >= due_at + ALARM_AFTER;
        let waiting = self
            .next
            .values()
            .filter(|(step, due_at)| *step != NextStep::EndKeeping && is_late(*due_at));
        let pods = waiting.count();
        if pods > 0 && !std::mem::replace(&mut self.has_alarm, true) {
            context.alarm(format!(
                "{name} is back, and {pods} of its pods still have a replacement; this steward writes nothing, so run in its pod: detector give-back"
            ));
        }
    }
}
