//! The work on one pod of a dead node. It depends on no other pod.

use std::time::Duration;

use crate::remediation::api::RequestId;
use crate::remediation::api::objects::Pod;
use crate::remediation::pods::action::{DeleteReason, PodAction, StayReason};
use crate::remediation::policy;
use crate::remediation::purpose::{NodeCall, PodWrite};
use crate::remediation::schedule::{BUDGET_KEPT, MARK_VALID};
use crate::time::Instant;

/// State of one write to a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Write {
    /// It is sent as soon as it is allowed.
    Due,
    /// It was sent at this time, and has no answer yet.
    Sent(Instant),
    /// It has failed, and is due again when the pod's state has been read.
    Failed,
    /// It has succeeded, is not needed, or was refused.
    Over,
}

/// One pod, and the writes that it still needs.
#[derive(Clone, Debug)]
pub(super) struct PodWork {
    /// The newest known state.
    pub(super) pod: Pod,
    /// Lists that were sent up to this call may be older than that state.
    pub(super) known_since: RequestId,
    /// The action for this state. None: it is not decided yet, or the pod has a replacement.
    pub(super) action: Option<PodAction>,
    /// The handover or the delete. For a pod that stays: the record of its reason.
    pub(super) replace: Write,
    pub(super) mark: Write,
    /// When this steward learned of the mark.
    pub(super) marked_at: Option<Instant>,
    /// Whether a mark of this steward has arrived while the node was dead.
    pub(super) has_own_mark: bool,
    /// Whether this steward has sent a handover.
    pub(super) was_offered: bool,
    /// Whether the API server has refused the handover.
    pub(super) is_handover_refused: bool,
    /// Whether the pod has a replacement, or gets one.
    pub(super) is_replaced: bool,
    pub(super) serves_webhook: bool,
}

impl PodWork {
    /// Starts the work on a pod that a list shows.
    pub(super) fn new(pod: Pod, serves_webhook: bool, now: Instant) -> Self {
        let is_marked = pod.marked && !pod.ready;
        Self {
            pod,
            known_since: RequestId(0),
            action: None,
            replace: Write::Due,
            mark: if is_marked { Write::Over } else { Write::Due },
            marked_at: is_marked.then_some(now),
            has_own_mark: false,
            was_offered: false,
            is_handover_refused: false,
            is_replaced: false,
            serves_webhook,
        }
    }

    /// Whether nothing is left to do.
    pub(super) fn is_finished(&self) -> bool {
        (self.replace, self.mark) == (Write::Over, Write::Over)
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
            Write::Due | Write::Failed | Write::Over => None,
        }
    }

    /// The purpose of a write to this pod.
    pub(super) fn call(&self, write: PodWrite) -> NodeCall {
        NodeCall::Pod(write, self.pod.id.uid.clone())
    }

    /// Whether the action must be decided before the next write.
    pub(super) fn is_undecided(&self) -> bool {
        self.action.is_none() && !self.is_finished() && !policy::has_replacement(&self.pod)
    }

    /// Handles the state of the pod in a list that was sent as this call.
    pub(super) fn handle_listed(&mut self, pod: &Pod, list: RequestId, now: Instant) {
        if self.is_finished() || list <= self.known_since {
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
            PodAction::HandOver(_) if self.is_handover_refused => {
                PodAction::Delete(DeleteReason::HandoverRefused)
            }
            PodAction::HandOver(_) | PodAction::Delete(_) => action,
        };
        if matches!(action, PodAction::Stay(reason) if !reason.is_marked()) {
            self.mark = Write::Over;
        }
        self.action = Some(action);
    }

    /// Whether its handover is the next write.
    pub(super) fn needs_handover(&self) -> bool {
        self.replace == Write::Due
            && matches!(self.action, Some(PodAction::HandOver(_)))
            && !matches!(self.mark, Write::Sent(_))
    }

    /// Whether its delete is the next write. The API server deletes only marked pods.
    pub(super) fn needs_delete(&self) -> bool {
        (self.replace, self.mark) == (Write::Due, Write::Over)
            && self.marked_at.is_some()
            && matches!(self.action, Some(PodAction::Delete(_)))
    }

    /// Whether it should be deleted, but the API server has refused its mark.
    pub(super) const fn cannot_be_deleted(&self) -> bool {
        matches!(
            (&self.action, self.mark, self.marked_at),
            (Some(PodAction::Delete(_)), Write::Over, None)
        )
    }

    /// When its mark is sent. A mark changes the pod's version, and its ReplicaSet then writes a status in place of
    /// creating pods. So it follows the handover, unless that hangs. `answered_at`: when the API server last accepted a
    /// handover on this node. Until then, this one has probably waited in a queue.
    pub(super) fn mark_due(&self, answered_at: Instant) -> Instant {
        const PATIENCE: Duration = Duration::from_millis(150);
        match self.replace {
            _ if self.mark != Write::Due || self.is_undecided() => Instant::NEVER,
            Write::Sent(at) => answered_at.clamp(at, at + PATIENCE * 2) + PATIENCE,
            Write::Due | Write::Failed | Write::Over => Instant(0),
        }
    }
}
