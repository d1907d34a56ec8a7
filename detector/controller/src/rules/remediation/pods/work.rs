//! The work on one pod of a dead node. It depends on no other pod.

use std::time::Duration;

use crate::context::Context;
use crate::decide::action::{DeleteWait, PodAction, StayReason};
use crate::decide::policy;
use crate::model::schedule::{BUDGET_KEPT, MARK_VALID};
use crate::model::task::Moment;
use crate::rules::shared::failure::FailedNode;
use crate::rules::shared::pod_writes::MarkForm;
use detector_core::time::Instant;
use detector_k8s::objects::Pod;

/// A mark that takes longer shows an overloaded API server. Its watch of pods then lags behind, by up to twice the excess.
/// Stewards allow at most 4.8 s for that, because no controller may be running.
const QUICK_MARK: Duration = Duration::from_millis(800);

/// The part of a mark that sets `ContainersReady=False`. The AWS Load Balancer Controller keeps a pod without it, and
/// takes long to register one again. So it follows the confirmation and `move-after`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ContainersMark {
    /// The pod lacks it.
    Missing,
    /// The mark in flight includes it.
    Sent,
    /// The pod has it.
    Written,
    /// The API server has refused a mark, or the pod gets no mark.
    Waived,
}

/// State of one write to a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Write {
    /// It is sent as soon as it is allowed.
    Due,
    /// It was sent at this time, and has no answer yet.
    Sent(Instant),
    /// It has failed, and is due again when the pod's state has been read.
    Failed,
    /// It has succeeded, perhaps by another steward.
    Done,
    /// The pod stays as it is, or is gone.
    Unneeded,
    /// The API server has refused it.
    Refused,
}

impl Write {
    /// Whether it is not sent again.
    pub(super) const fn is_over(self) -> bool {
        matches!(self, Self::Done | Self::Unneeded | Self::Refused)
    }
}

/// The result of this steward's handovers of one pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Offer {
    NotSent,
    /// One was sent, and may have arrived even if it had no answer.
    Sent,
    /// The API server has refused it, so the pod is deleted instead.
    Refused,
}

/// Whether the replacement of a pod could [preempt](super::preemption) others, or overload their nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Preemption {
    /// The last list is not checked yet.
    Unchecked,
    /// It could, so it waits.
    Possible,
    /// It cannot, or it may.
    Harmless,
}

/// One pod, and the writes that it still needs.
#[derive(Clone, Debug)]
pub(super) struct PodWork {
    /// The newest known state.
    pub(super) pod: Pod,
    /// Lists that were sent up to this moment may be older than that state.
    pub(super) known_since: Moment,
    /// The action for this state. None: it is not decided yet, or the pod has a replacement.
    pub(super) action: Option<PodAction>,
    /// The handover or the delete. For a pod that stays: the record of its reason.
    pub(super) replace: Write,
    pub(super) mark: Write,
    pub(super) containers: ContainersMark,
    /// When this steward learned of the mark.
    pub(super) marked_at: Option<Instant>,
    /// When the EndpointSlice controller can be expected to know of this steward's first mark.
    pub(super) mark_seen_at: Instant,
    /// Whether a mark of this steward has arrived while the node was dead.
    pub(super) has_own_mark: bool,
    pub(super) offer: Offer,
    pub(super) preemption: Preemption,
    /// Whether the incident says that its move waits.
    pub(super) is_wait_reported: bool,
    pub(super) serves_webhook: bool,
    pub(super) has_endpoint: bool,
    /// Whether it is [likely to move](crate::decide::moves::is_likely_moved).
    pub(super) is_likely_moved: bool,
    /// Whether it must stay in a Service, whose clients have no other pod or are tied to this one.
    pub(super) is_spared: bool,
    /// See [`FailedNode::mark_held_until`].
    pub(super) mark_held_until: Instant,
}

impl PodWork {
    /// Starts the work on a pod that a list shows.
    pub(super) fn new(pod: Pod, now: Instant) -> Self {
        let is_marked = pod.marked && !pod.ready;
        Self {
            containers: if is_marked && pod.containers_marked {
                ContainersMark::Written
            } else {
                ContainersMark::Missing
            },
            pod,
            known_since: Moment::default(),
            action: None,
            replace: Write::Due,
            mark: if is_marked { Write::Done } else { Write::Due },
            marked_at: is_marked.then_some(now),
            mark_seen_at: Instant(0),
            has_own_mark: false,
            offer: Offer::NotSent,
            preemption: Preemption::Unchecked,
            is_wait_reported: false,
            serves_webhook: false,
            has_endpoint: false,
            is_likely_moved: false,
            is_spared: false,
            mark_held_until: Instant::NEVER,
        }
    }

    /// Whether nothing is left to do.
    pub(super) fn is_finished(&self) -> bool {
        self.replace.is_over() && self.mark.is_over() && self.containers != ContainersMark::Missing
    }

    /// Whether the first confirmation allows its delete.
    fn is_deleted_first(&self) -> bool {
        matches!(&self.action, Some(PodAction::Delete(reason)) if reason.wait() == DeleteWait::Confirmation)
    }

    /// Gives up the mark.
    pub(super) const fn waive_mark(&mut self) {
        (self.mark, self.containers) = (Write::Unneeded, ContainersMark::Waived);
    }

    /// Lets a second mark add `ContainersReady=False`, now that the death is confirmed. A mark changes the pod's version, so it waits for a handover
    /// or delete in flight. A pod that is about to be deleted keeps the version of its first mark, so that the delete
    /// fails if a living kubelet has written since.
    pub(super) fn complete_mark(&mut self) {
        let needs_version = match self.replace {
            Write::Sent(_) => true,
            Write::Due | Write::Failed => self.is_undecided() || self.is_deleted_first(),
            Write::Done | Write::Unneeded | Write::Refused => false,
        };
        if self.mark.is_over() && self.containers == ContainersMark::Missing && !needs_version {
            self.mark = Write::Due;
        }
    }

    /// Notes that its mark is sent, and returns its form.
    pub(super) fn start_mark(&mut self, is_complete: bool, now: Instant) -> MarkForm {
        self.mark = Write::Sent(now);
        if self.containers == ContainersMark::Waived {
            MarkForm::Plain
        } else if is_complete {
            self.containers = ContainersMark::Sent;
            MarkForm::Complete
        } else {
            MarkForm::Undoable
        }
    }

    /// Handles that the API server has accepted its mark.
    pub(super) fn handle_written_mark(&mut self, now: Instant) {
        if let (Write::Sent(at), None) = (self.mark, self.marked_at) {
            self.mark_seen_at = now + now.since(at + QUICK_MARK).min(QUICK_MARK * 3) * 2;
        }
        (self.mark, self.marked_at) = (Write::Done, Some(now));
        if self.containers == ContainersMark::Sent {
            self.containers = ContainersMark::Written;
        }
    }

    /// Handles that the API server has refused its mark. A pod without any mark then gets the plain one.
    pub(super) fn handle_refused_mark(&mut self) {
        let needs_plain_mark = self.containers != ContainersMark::Waived && self.marked_at.is_none();
        self.containers = ContainersMark::Waived;
        self.mark = if needs_plain_mark {
            Write::Due
        } else {
            Write::Refused
        };
    }

    /// Whether a write is in flight.
    pub(super) const fn is_busy(&self) -> bool {
        matches!(self.replace, Write::Sent(_)) || matches!(self.mark, Write::Sent(_))
    }

    /// Whether a write has failed, and only a list can make it due again.
    pub(super) fn has_failed(&self) -> bool {
        self.mark == Write::Failed || (self.replace == Write::Failed && !self.is_busy())
    }

    /// Until when its handover or delete in flight keeps the node's place in the budget. One that hangs for longer must
    /// not block other dead nodes.
    pub(super) fn needs_budget_until(&self) -> Option<Instant> {
        match self.replace {
            Write::Sent(at) => Some(at + BUDGET_KEPT),
            _ => None,
        }
    }

    /// Whether the action must be decided before the next write.
    pub(super) fn is_undecided(&self) -> bool {
        self.action.is_none() && !self.is_finished() && !policy::has_replacement(&self.pod)
    }

    /// Handles the state of the pod in a list that was requested at this moment.
    pub(super) fn handle_listed(&mut self, pod: &Pod, list: Moment, now: Instant) {
        // The mark of an earlier death may have been undone by a write that was still on its way.
        let has_lost_mark = pod.ready && self.pod.marked && !self.pod.ready && !self.has_own_mark;
        if (self.is_finished() && !has_lost_mark) || !list.is_after(self.known_since) {
            return;
        }
        if self.mark == Write::Failed {
            self.mark = Write::Due;
        }
        if self.is_busy() {
            return;
        }
        let is_old = self.marked_at.is_some_and(|at| now.since(at) > MARK_VALID);
        if self.marked_at.is_some() && (pod.ready || !pod.marked || is_old) {
            (self.mark, self.marked_at) = (Write::Due, None);
        }
        self.preemption = Preemption::Unchecked;
        self.set_state(pod.clone());
    }

    /// Takes a new state of the pod, by which it is decided again.
    pub(super) fn set_state(&mut self, pod: Pod) {
        (self.pod, self.action) = (pod, None);
        if self.replace == Write::Failed {
            self.replace = Write::Due;
        }
    }

    /// Sets the action that the facts give, unless this steward's earlier writes speak against it.
    pub(super) fn decide(&mut self, action: PodAction) {
        let action = match action {
            PodAction::Stay(_) => action,
            // Only the kubelet sets a pod back to Ready, so this node is alive.
            _ if self.pod.ready && self.has_own_mark => PodAction::Stay(StayReason::ReadyAgain),
            PodAction::HandOver(_) | PodAction::Delete(_) => action,
        };
        if matches!(action, PodAction::Stay(reason) if !reason.is_marked()) {
            self.waive_mark();
        }
        self.action = Some(action);
    }

    /// Whether it is decided, and stewards may write to it.
    pub(super) const fn is_open(&self) -> bool {
        match self.action {
            None => false,
            Some(PodAction::Stay(reason)) => reason.is_marked(),
            Some(PodAction::HandOver(_) | PodAction::Delete(_)) => true,
        }
    }

    /// Whether its handover or delete must still be sent.
    pub(super) fn needs_move(&self) -> bool {
        self.replace == Write::Due
            && matches!(self.action, Some(PodAction::HandOver(_) | PodAction::Delete(_)))
    }

    /// Whether its handover must still be sent.
    pub(super) fn needs_handover(&self) -> bool {
        self.replace == Write::Due && matches!(self.action, Some(PodAction::HandOver(_)))
    }

    /// Whether its mark must precede its handover. The new pod makes Kubernetes compute the EndpointSlice again, which undoes
    /// our patch unless the old pod is marked. The replacement of a webhook's backend is more urgent than that.
    pub(super) fn needs_mark_first(&self, node: &FailedNode, now: Instant) -> bool {
        self.mark == Write::Due
            && self.marked_at.is_none()
            && self.has_endpoint
            && !self.serves_webhook
            && node.is_dead()
            && self.mark_allowed_at(node) <= now
    }

    /// Whether its delete is the next write. The API server deletes only marked pods.
    pub(super) fn needs_delete(&self) -> bool {
        self.replace == Write::Due
            && self.mark.is_over()
            && self.marked_at.is_some()
            && matches!(self.action, Some(PodAction::Delete(_)))
    }

    /// Whether it should be deleted, but the API server has refused its mark.
    pub(super) const fn cannot_be_deleted(&self) -> bool {
        matches!(self.action, Some(PodAction::Delete(_))) && self.mark.is_over() && self.marked_at.is_none()
    }

    /// From when on a mark does more good than harm. It keeps the pod out of its Services, or allows its delete. Before the
    /// confirmation, only a pod that is likely to be replaced gets one. A pod without endpoints also waits for `move-after`.
    pub(super) fn mark_allowed_at(&self, node: &FailedNode) -> Instant {
        let gets_replacement = self.is_likely_moved
            || self.replace == Write::Done
            || policy::has_replacement(&self.pod)
            || matches!(self.action, Some(PodAction::HandOver(_)));
        let is_useful = self.is_deleted_first()
            || (self.has_endpoint && gets_replacement)
            || (node.is_confirmed() && (self.has_endpoint || node.is_given_up()));
        if !is_useful || (node.may_serve() && self.is_spared) {
            Instant::NEVER
        } else {
            self.mark_held_until
        }
    }

    /// Whether its mark waits for the confirmation, for `move-after`, or for the time that an operator gets.
    pub(super) fn is_mark_deferred(&self, node: &FailedNode, context: &Context) -> bool {
        self.mark == Write::Due && !self.is_undecided() && !context.reached(self.mark_allowed_at(node))
    }

    /// When its mark is sent. A mark changes the pod's version, and its ReplicaSet then writes a status in place of
    /// creating pods. So it follows a handover in flight, unless that hangs. `answered_at`: when the API server last accepted a
    /// write to a pod of this node. Until then, this one has probably waited in a queue.
    pub(super) fn mark_due(&self, answered_at: Instant, node: &FailedNode) -> Instant {
        const PATIENCE: Duration = Duration::from_millis(150);
        // Only the decision tells whether a second mark would hide a sign of life.
        let needs_no_decision = self.is_likely_moved && self.has_endpoint && !self.has_own_mark;
        let after_handover = match self.replace {
            _ if self.mark != Write::Due || (self.is_undecided() && !needs_no_decision) => Instant::NEVER,
            Write::Sent(at) => answered_at.clamp(at, at + PATIENCE * 2) + PATIENCE,
            _ => Instant(0),
        };
        after_handover.max(self.mark_allowed_at(node))
    }
}
