//! The two writes that get a pod its replacement: the handover, and the delete.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::context::Context;
use crate::decide::action::{DeleteWait, PodAction};
use crate::decide::candidates::Fit;
use crate::decide::moves;
use crate::decide::owner::PodOwner;
use crate::model::api::RequiredVerdict;
use crate::rules::remediation::pods::NodePods;
use crate::rules::remediation::pods::work::{Offer, PodWork, Preemption, Write};
use crate::rules::shared::deletes::may_delete;
use crate::rules::shared::failure::FailedNode;
use crate::rules::shared::{pod_writes, suspects};
use crate::write::queue::Event;
use detector_core::profile::CONFIRMATION_WAIT_MAX;
use detector_core::time::Instant;
use detector_core::verdict::Verdict;

/// A node without a place in the budget hands over no pod for this time after another one has died apart from it. The fault
/// may be rolling from host to host.
const ROLLING_WAIT: Duration = Duration::from_secs(2);

impl NodePods {
    /// Positions of the pods whose handover is due. Beyond a third, an earlier verdict also waits for the kubelets.
    pub(super) fn due_handovers(&self, node: &FailedNode, context: &Context) -> Vec<usize> {
        let subject = node.subject();
        if context.outage.holds(subject) && !context.outage.gone.contains_key(&subject) {
            return Vec::new();
        }
        self.due(PodWork::needs_handover, node, context)
    }

    /// Positions of the pods that are deleted if a confirmation finds the node dead now.
    fn due_deletes(&self, node: &FailedNode, context: &Context) -> Vec<usize> {
        let mut due = self.due(
            |work| work.needs_delete() && context.reached(delete_due(work, node, context)),
            node,
            context,
        );
        if !due.is_empty() && !may_delete(node.subject(), context) {
            due.clear();
        }
        due
    }

    fn due(&self, is_due: impl Fn(&PodWork) -> bool, node: &FailedNode, context: &Context) -> Vec<usize> {
        let mut due: Vec<_> = self
            .pods
            .iter()
            .enumerate()
            .filter(|(_, work)| node.is_given_up() && work.preemption == Preemption::Harmless && is_due(work))
            .collect();
        if !due.is_empty() {
            let webhooks = self.awaited_webhooks(node, context);
            due.retain(|(_, work)| !self.waits_for(&webhooks, work));
        }
        due.into_iter().map(|(position, _)| position).collect()
    }

    pub(super) fn has_replacements_due(&self, node: &FailedNode, context: &Context) -> bool {
        !self.due_handovers(node, context).is_empty() || !self.due_deletes(node, context).is_empty()
    }

    /// Sends the handovers that are due. Without a place in the budget, they follow the pace of the cluster.
    pub(super) fn hand_over(&mut self, node: &FailedNode, context: &mut Context) {
        let (subject, mut due) = (node.subject(), self.due_handovers(node, context));
        // A mark in flight changes the version that the handover names.
        let follows_mark =
            |work: &PodWork| work.needs_mark_first(node, context.now) || self.is_awaited(work.mark, context);
        due.retain(|position| !self.pods.get(*position).is_some_and(follows_mark));
        let has_place = context.ledger.has_death_budget(subject);
        if due.is_empty() || !(has_place || (context.mesh.has_stewards() && !is_rolling(node, context))) {
            return;
        }
        let required = if node.is_leaving() {
            RequiredVerdict::NeedsRemediation
        } else {
            RequiredVerdict::Dead
        };
        let last = if has_place {
            BTreeSet::new()
        } else {
            context.last_endpoints(node.incident()).pods
        };
        for position in due {
            if let Some(work) = self.pods.get_mut(position)
                && let Some(PodAction::HandOver(deployment)) = &work.action
            {
                // A replacement that may have no node, as with a hard spread over zones, says nothing about the others.
                let fit = context
                    .candidates(subject)
                    .map(|candidates| moves::fit(&work.pod, &self.facts.survey, candidates));
                let is_urgent = work.serves_webhook || last.contains(&work.pod.id.uid);
                if let Some(PodOwner::Known(set, _)) = self.facts.survey.owner(&work.pod)
                    && fit == Some(Fit::OtherNode)
                    && context.expects_replacements(subject)
                {
                    let (pace, now) = (&mut context.pace, context.now);
                    if !has_place && !pace.has_room(is_urgent, context.mesh.size.members, now) {
                        continue;
                    }
                    pace.note_handover(&work.pod, set.replicas as usize, now);
                }
                suspects::note_move(&work.pod, node, context);
                pod_writes::hand_over(&work.pod, deployment.clone(), required, node.incident(), context);
                (work.replace, work.offer) = (Write::Sent(context.now), Offer::Sent);
            }
        }
    }

    /// Whether pods wait only for a confirmation.
    pub(crate) fn may_delete(&self, node: &FailedNode, context: &Context) -> bool {
        !self.is_finished()
            && self.is_list_valid(context.now)
            && context.ledger.has_death_budget(node.subject())
            && !self.due_deletes(node, context).is_empty()
    }

    /// Sends the deletes that are due. A confirmation allows them until `not_after`.
    pub(crate) fn delete(&mut self, not_after: Instant, node: &FailedNode, context: &mut Context) {
        let may_be_late = context.has_kubernetes_noticed(node.subject(), node.failed_at());
        for position in self.due_deletes(node, context) {
            if let Some(work) = self.pods.get_mut(position) {
                work.replace = Write::Sent(context.now);
                suspects::note_move(&work.pod, node, context);
                pod_writes::delete(&work.pod, may_be_late, not_after, node.incident(), context);
            }
        }
    }

    /// Gives up the deletes, as no confirmation succeeds. The pods keep their marks, and other dead nodes can use the
    /// budget.
    pub(crate) fn leave_to_kubernetes(&mut self, node: &FailedNode, context: &mut Context) {
        if self.pods.iter().any(PodWork::needs_delete) {
            let note =
                "too few of its observers can confirm that it is silent: its pods are left to Kubernetes";
            context.create_event(node.incident(), Event::alarm("PodsLeft", note));
            for work in self.pods.iter_mut().filter(|work| work.needs_delete()) {
                work.replace = Write::Unneeded;
            }
        }
    }
}

/// Whether another node has just died, and not together with this one.
fn is_rolling(node: &FailedNode, context: &Context) -> bool {
    let together = context.config.profile.settling_time() * 3;
    let is_apart = |at: Instant| at.since(node.failed_at()).max(node.failed_at().since(at)) > together;
    let is_dead = |member| {
        context
            .verdicts
            .get(member)
            .is_some_and(|(_, verdict)| verdict == Verdict::Dead)
    };
    let others = context
        .mesh
        .suspected
        .iter()
        .filter(|&&(member, at)| is_apart(at) && is_dead(member));
    others
        .map(|&(_, at)| at)
        .max()
        .is_some_and(|at| !context.reached(at + ROLLING_WAIT))
}

/// When the confirmation for the delete of this pod may start.
pub(super) fn delete_due(work: &PodWork, node: &FailedNode, context: &Context) -> Instant {
    let due = node.confirmation_due(&context.config.profile);
    let Some(PodAction::Delete(reason)) = &work.action else {
        return Instant::NEVER;
    };
    match reason.wait() {
        DeleteWait::Confirmation => due,
        DeleteWait::TenSeconds => due.max(node.failed_at() + CONFIRMATION_WAIT_MAX),
        DeleteWait::Kubernetes if context.has_kubernetes_noticed(node.subject(), node.failed_at()) => due,
        DeleteWait::Kubernetes | DeleteWait::ForceAfter => Instant::NEVER,
    }
}
