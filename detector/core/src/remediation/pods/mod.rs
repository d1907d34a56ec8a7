//! The pods of a dead node. In each round, this steward lists them. It hands most of them over to their Deployments,
//! which can be undone. Then it marks all of them, and deletes the others after a confirmation. The first round follows
//! the taint. Later rounds find the pods that were assigned late.
//!
//! No replacement pod waits for a mark. After each mark, the ReplicaSet controller updates a status, and creates no pod
//! meanwhile.

pub(super) mod action;
pub(super) mod facts;
mod handover_steps;
pub(super) mod handovers;
pub(super) mod rebalance;
pub(super) mod stuck;
mod writes;

use std::collections::{BTreeMap, BTreeSet};

use crate::incident::Step;
use crate::profile::LATE_PODS;
use crate::remediation::api::objects::{EventObject, Owner, Pod, PodRef};
use crate::remediation::api::{Answer, Outcome, RequiredVerdict};
use crate::remediation::confirmation::Confirmation;
use crate::remediation::context::Context;
use crate::remediation::ledger::Progress;
use crate::remediation::ledger::budget;
use crate::remediation::node::failed_node::FailedNode;
use crate::remediation::pods::action::StayReason;
use crate::remediation::pods::facts::PodFacts;
use crate::remediation::purpose::Purpose;
use crate::remediation::schedule::{CONFIRMATION_GIVEN_UP, MARK_VALID};
use crate::time::Instant;

/// The pods of one node, and this steward's work on them.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodePods {
    pub(crate) facts: PodFacts,
    /// UIDs of the pods that are known to have opted out. Their endpoints are left alone.
    opted_out: BTreeSet<String>,
    /// UIDs of the pods that this steward has marked.
    marked: BTreeSet<String>,
    /// Whether the pods of a deaf node were marked.
    are_deaf_pods_marked: bool,
    /// UIDs of the pods whose handover got no answer. They are deleted if the next list still shows them with their
    /// ReplicaSet.
    without_answer: BTreeSet<String>,
    /// UIDs of the pods for which nothing is left to do.
    finished: BTreeSet<String>,
    /// UIDs of the pods that have a replacement, or get one.
    pub(crate) replaced: BTreeSet<String>,
    /// Number of pods handed over so far.
    handed_over: usize,
    /// Number of pods deleted so far.
    deleted: usize,
    /// Number of pods spared so far, by reason.
    spared: BTreeMap<StayReason, usize>,
}

impl NodePods {
    /// UIDs of the pods that are known to have opted out, now or in an earlier list.
    pub(crate) fn update_opted_out(&mut self) -> &BTreeSet<String> {
        self.opted_out.extend(self.facts.opted_out());
        &self.opted_out
    }

    /// Marks the pods of a deaf node. Otherwise Kubernetes would set their endpoints to ready again after a second.
    pub(crate) fn mark_deaf_pods(&mut self, node: &FailedNode, context: &mut Context) {
        if self.are_deaf_pods_marked {
            return;
        }
        self.update_opted_out();
        self.facts.forget_old_list(context.now);
        if !self.facts.has_list() && context.now >= node.retry_at {
            self.facts.list(&node.incident, context);
        }
        let plan = self
            .facts
            .plan(&self.finished, &self.marked, false, &context.owners, context.now);
        if let Some(plan) = plan {
            self.facts.take_list();
            self.are_deaf_pods_marked = true;
            send_marks(plan.mark, RequiredVerdict::NeedsRemediation, node, context);
        }
    }

    /// Some of these marks have failed.
    pub(crate) const fn mark_deaf_pods_again(&mut self) {
        self.are_deaf_pods_marked = false;
    }

    /// Reason and text of the Event about the first round.
    fn summary(&self) -> (&'static str, String) {
        let spared = self
            .spared
            .iter()
            .map(|(why, pods)| format!("{pods}: {}", why.text()));
        let spared: Vec<String> = spared.collect();
        let reason = if self.handed_over > 0 && self.deleted == 0 {
            "PodsHandedOver"
        } else {
            "PodsDeleted"
        };
        let note = format!(
            "{} pods handed over, {} deleted, {} spared ({})",
            self.handed_over,
            self.deleted,
            self.spared.values().sum::<usize>(),
            spared.join("; ")
        );
        (reason, note)
    }
}

/// Sends all marks at once.
fn send_marks(pods: Vec<Pod>, standing: RequiredVerdict, node: &FailedNode, context: &mut Context) {
    for pod in pods {
        let purpose = Purpose::Mark(pod.id.uid.clone());
        writes::mark(pod.id, standing, purpose, &node.incident, context);
    }
}

/// Stage of a round.
#[derive(Clone, Debug, PartialEq)]
enum PodStage {
    /// Waits for this time, at which the pods are listed.
    BeforeList(Instant),
    /// Waits for the list of pods, and for the facts that decide about them.
    Reading,
    /// Waits until all pods that can be handed over are.
    HandingOver,
    /// Waits for the answers to the marks.
    Marking,
    /// Waits for a confirmation.
    Confirming(Confirmation),
    /// Waits for the answers to the deletes of these pods (UIDs).
    Deleting(BTreeSet<String>),
    /// All work is done, or nothing more can be done.
    Finished,
}

/// One round over the pods of a node.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct PodRound {
    /// Number of earlier rounds.
    number: usize,
    /// When the deletes of the first round were done. In the first round: when it began.
    since: Instant,
    stage: PodStage,
    /// Since when all marks of this round are there. None: they are not.
    marked_at: Option<Instant>,
    /// Pods that are marked after the handovers.
    pods_to_mark: Vec<Pod>,
    /// UIDs of the pods whose mark was sent in this round and has no answer yet.
    open_marks: BTreeSet<String>,
    /// Pods that are being handed over to these Deployments, by UID.
    pods_to_hand_over: BTreeMap<String, (Pod, Owner)>,
    /// Pods that were handed over to these Deployments in this round.
    handed_over: Vec<(PodRef, Owner)>,
    /// Marked pods that may be deleted, by UID. Each has the version that its mark created.
    pods_to_delete: BTreeMap<String, Pod>,
}

impl PodRound {
    const fn new(number: usize, since: Instant, stage: PodStage) -> Self {
        Self {
            number,
            since,
            stage,
            marked_at: None,
            pods_to_mark: Vec::new(),
            open_marks: BTreeSet::new(),
            pods_to_hand_over: BTreeMap::new(),
            handed_over: Vec::new(),
            pods_to_delete: BTreeMap::new(),
        }
    }

    /// Starts the first round.
    pub(crate) const fn first(now: Instant) -> Self {
        Self::new(0, now, PodStage::Reading)
    }

    /// For a node whose pods are left to Kubernetes.
    pub(crate) const fn finished(now: Instant) -> Self {
        Self::new(0, now, PodStage::Finished)
    }

    /// Whether no round follows.
    pub(crate) fn is_finished(&self) -> bool {
        self.stage == PodStage::Finished
    }

    /// Whether there is nothing to do before the confirmation.
    pub(crate) const fn is_waiting(&self) -> bool {
        matches!(&self.stage, PodStage::Confirming(confirmation) if confirmation.is_waiting())
    }

    /// When the next step is due. Other steps follow an answer.
    pub(crate) const fn deadline(&self) -> Instant {
        match &self.stage {
            PodStage::BeforeList(until) => *until,
            PodStage::Confirming(confirmation) => confirmation.deadline(),
            PodStage::Reading
            | PodStage::HandingOver
            | PodStage::Marking
            | PodStage::Deleting(_)
            | PodStage::Finished => Instant::NEVER,
        }
    }

    /// Does the next step. Returns whether another step may follow at once.
    pub(crate) fn step(&mut self, pods: &mut NodePods, node: &mut FailedNode, context: &mut Context) -> bool {
        match &mut self.stage {
            PodStage::BeforeList(until) => {
                let is_due = context.now >= *until;
                if is_due {
                    pods.facts.take_list();
                    self.stage = PodStage::Reading;
                }
                is_due
            }
            PodStage::Reading => self.hand_over(pods, node, context),
            PodStage::HandingOver => {
                let is_done = self.pods_to_hand_over.is_empty();
                if is_done {
                    self.stage = PodStage::Marking;
                    let marks = std::mem::take(&mut self.pods_to_mark);
                    self.open_marks = marks.iter().map(|pod| pod.id.uid.clone()).collect();
                    send_marks(marks, RequiredVerdict::Dead, node, context);
                }
                is_done
            }
            PodStage::Marking => {
                let is_done = self.open_marks.is_empty();
                if is_done {
                    self.finish_marks(node, context);
                }
                is_done
            }
            PodStage::Confirming(confirmation) => {
                // A node that waited for an announced reboot has used no budget. It needs a place in the
                // budget again.
                let subject = node.incident.subject;
                let has_budget = !context.ledger.is_busy(subject)
                    && context
                        .ledger
                        .get(subject)
                        .is_some_and(budget::needs_death_budget);
                let may_start = has_budget && !context.is_quorum_reduced(subject);
                let is_old = |marked: Instant| context.now.since(marked) > MARK_VALID;
                if may_start && context.now >= confirmation.deadline() && self.marked_at.is_some_and(is_old) {
                    self.stage = PodStage::BeforeList(context.now);
                    return true;
                }
                let dead_until = confirmation.step(may_start, &node.incident, Purpose::CheckNode, context);
                if let Some(not_after) = dead_until.filter(|_| node.is_dead()) {
                    self.send_deletes(not_after, node, context);
                    return true;
                }
                false
            }
            PodStage::Deleting(open) => {
                let is_done = open.is_empty();
                if is_done {
                    self.finish_deletes(pods, node, context);
                }
                is_done
            }
            PodStage::Finished => false,
        }
    }

    /// Decides about all pods, and hands over those that can return.
    fn hand_over(&mut self, pods: &mut NodePods, node: &FailedNode, context: &mut Context) -> bool {
        pods.update_opted_out();
        pods.facts.forget_old_list(context.now);
        if !pods.facts.has_list() && context.now >= node.retry_at {
            pods.facts.list(&node.incident, context);
        }
        // After a long wait, or after the wait of another steward, Kubernetes may soon remove the old marks.
        let marks_again = self.marked_at.is_some() || node.is_rebooting() || pods.are_deaf_pods_marked;
        let Some(plan) = pods.facts.plan(
            &pods.finished,
            &pods.marked,
            marks_again,
            &context.owners,
            context.now,
        ) else {
            return false;
        };
        pods.facts.take_list();
        for (pod, why) in plan.spare {
            *pods.spared.entry(why).or_default() += 1;
            let step = Step::Spared {
                pod: pod.to_string(),
                reason: why.text().to_owned(),
            };
            pods.finished.insert(pod.uid);
            context.record(&node.incident, step, context.now);
        }
        self.pods_to_delete = plan.delete;
        for (uid, (pod, deployment)) in plan.hand_over {
            if pods.without_answer.contains(&uid) {
                self.pods_to_delete.insert(uid, pod);
            } else {
                writes::hand_over(&pod, deployment.clone(), &node.incident, context);
                self.pods_to_hand_over.insert(uid, (pod, deployment));
            }
        }
        self.pods_to_mark = plan.mark;
        self.stage = PodStage::HandingOver;
        true
    }

    /// Handles the end of all marks. If there are pods to delete, the confirmation follows.
    fn finish_marks(&mut self, node: &mut FailedNode, context: &mut Context) {
        self.marked_at = Some(context.now);
        node.progress = node.progress.max(Progress::Marked);
        self.report_handovers(node, context);
        self.stage = if self.pods_to_delete.is_empty() {
            PodStage::Deleting(BTreeSet::new())
        } else {
            PodStage::Confirming(Confirmation::at(node.confirmation_due(&context.config.profile)))
        };
    }

    /// Creates the Events about the pods that were handed over.
    fn report_handovers(&mut self, node: &FailedNode, context: &mut Context) {
        let name = &node.incident.node;
        let mut deployments: BTreeMap<EventObject, usize> = BTreeMap::new();
        for (pod, deployment) in std::mem::take(&mut self.handed_over) {
            let deployment = EventObject::controller(pod.namespace.clone(), deployment);
            *deployments.entry(deployment).or_default() += 1;
            let note = format!("{name} is dead: this pod gets a replacement, and returns with its node");
            context.create_event_about(EventObject::pod(pod), &node.incident, true, "HandedOver", note);
        }
        for (deployment, pods) in deployments {
            let note =
                format!("{pods} pods on the dead node {name} get replacements, and return with the node");
            context.create_event_about(deployment, &node.incident, true, "PodsHandedOver", note);
        }
    }

    /// Handles the answer to a call of this round.
    pub(crate) fn handle_answer(
        &mut self,
        purpose: &Purpose,
        outcome: Outcome,
        pods: &mut NodePods,
        node: &FailedNode,
        context: &mut Context,
    ) {
        match purpose {
            Purpose::CheckNode => {
                if let PodStage::Confirming(confirmation) = &mut self.stage {
                    confirmation.handle_node_check(node.incident.subject, &outcome, context.now);
                }
            }
            Purpose::Mark(uid) => self.handle_mark(uid, outcome, pods),
            Purpose::HandOver(uid) => self.handle_handover(uid, &outcome, pods),
            Purpose::Delete(uid) => self.handle_delete(uid, &outcome, pods),
            _ => {}
        }
    }

    /// Handles the result of a confirmation that ended at `at`.
    pub(crate) fn handle_confirmation(
        &mut self,
        nonce: u64,
        is_dead: bool,
        at: Instant,
        node: &mut FailedNode,
        context: &mut Context,
    ) {
        let is_own = match &mut self.stage {
            PodStage::Confirming(confirmation) => confirmation.handle_result(nonce, is_dead, at, context.now),
            _ => false,
        };
        if !is_own {
            return;
        }
        if is_dead {
            node.unconfirmed_since = None;
        } else {
            let since = *node.unconfirmed_since.get_or_insert(context.now);
            if context.now.since(since) >= CONFIRMATION_GIVEN_UP {
                self.leave_pods_to_kubernetes(node, context);
            }
        }
    }

    /// Leaves the pods to Kubernetes. They keep their marks, and other dead nodes can use the budget.
    fn leave_pods_to_kubernetes(&mut self, node: &mut FailedNode, context: &mut Context) {
        self.finish(node);
        let note = "too few of its observers can confirm that it is silent: its pods are left to Kubernetes";
        context.alarm(format!("{}: {note}", node.incident.node));
        context.create_event(&node.incident, true, "PodsLeft", note.to_owned());
        context.record(&node.incident, Step::Closed, context.now);
    }

    fn finish(&mut self, node: &mut FailedNode) {
        node.progress = node.progress.max(Progress::Done);
        self.stage = PodStage::Finished;
    }

    /// Sends all deletes at once.
    fn send_deletes(&mut self, not_after: Instant, node: &FailedNode, context: &mut Context) {
        self.stage = PodStage::Deleting(self.pods_to_delete.keys().cloned().collect());
        for pod in self.pods_to_delete.values() {
            let purpose = Purpose::Delete(pod.id.uid.clone());
            let version = pod.resource_version.clone();
            writes::delete(pod, version, not_after, purpose, &node.incident, context);
        }
    }

    /// Handles that a pod was handed over, or why it was not.
    fn handle_handover(&mut self, uid: &str, outcome: &Outcome, pods: &mut NodePods) {
        let Some((pod, deployment)) = self.pods_to_hand_over.remove(uid) else {
            return;
        };
        match outcome {
            Outcome::Done(_) => {
                pods.handed_over += 1;
                pods.replaced.insert(uid.to_owned());
                pods.finished.insert(uid.to_owned());
                self.handed_over.push((pod.id, deployment));
            }
            Outcome::Refused(_) => {
                self.pods_to_delete.insert(uid.to_owned(), pod);
            }
            Outcome::GaveUp(_) => {
                pods.without_answer.insert(uid.to_owned());
            }
            // The node is back, or the pod has changed since the list. A later list shows it again.
            Outcome::Stale | Outcome::Conflict | Outcome::Missing => {}
        }
    }

    /// Handles the answer to a mark.
    fn handle_mark(&mut self, uid: &str, outcome: Outcome, pods: &mut NodePods) {
        if !self.open_marks.remove(uid) {
            // This mark is from before this round, or nothing follows it.
            return;
        }
        let Outcome::Done(answer) = outcome else {
            // A later list shows the pod again.
            pods.finished.remove(uid);
            self.pods_to_delete.remove(uid);
            return;
        };
        pods.marked.insert(uid.to_owned());
        // A dry run has no new version.
        if let (Answer::Version(version), Some(pod)) = (answer, self.pods_to_delete.get_mut(uid)) {
            pod.resource_version = version;
        }
    }

    /// Handles the answer to a delete.
    fn handle_delete(&mut self, uid: &str, outcome: &Outcome, pods: &mut NodePods) {
        if let PodStage::Deleting(open) = &mut self.stage {
            open.remove(uid);
        }
        match outcome {
            // The confirmation was too old when this delete should leave. Another confirmation follows.
            Outcome::Stale => return,
            Outcome::Done(_) => {
                pods.deleted += 1;
                pods.replaced.insert(uid.to_owned());
                pods.finished.insert(uid.to_owned());
            }
            Outcome::Missing | Outcome::Refused(_) => {
                pods.finished.insert(uid.to_owned());
            }
            // The pod has changed since its mark, or its state is not known. A later list shows it again.
            Outcome::Conflict | Outcome::GaveUp(_) => {}
        }
        self.pods_to_delete.remove(uid);
    }

    /// Handles the end of all deletes. The next round starts later, as Kubernetes assigns some pods late.
    fn finish_deletes(&mut self, pods: &NodePods, node: &mut FailedNode, context: &mut Context) {
        if !self.pods_to_delete.is_empty() {
            self.stage = PodStage::Confirming(Confirmation::at(context.now));
            return;
        }
        if self.number == 0 {
            node.progress = node.progress.max(Progress::Deleted);
            self.since = context.now;
            let (reason, note) = pods.summary();
            context.create_event(&node.incident, true, reason, note);
        }
        if let Some(&wait) = LATE_PODS.get(self.number) {
            let list_at = self.since + wait;
            *self = Self::new(self.number + 1, self.since, PodStage::BeforeList(list_at));
        } else {
            self.finish(node);
            context.record(&node.incident, Step::Closed, context.now);
        }
    }
}
