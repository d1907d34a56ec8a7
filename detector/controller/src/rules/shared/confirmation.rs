//! The confirmation before a write that would cost a living node something. The observers say whether the node is still
//! silent. At the same time, the steward reads the Node, as its watch may hang.

use std::time::Duration;

use crate::context::Context;
use crate::know::cache::Fresh;
use crate::model::schedule;
use crate::model::task::{Incident, Moment};
use detector_core::identity::MemberId;
use detector_core::judge::{JudgeEvent, JudgeRequest};
use detector_core::profile::{CONFIRMATION_VALID, WRITE_TIMEOUT};
use detector_core::time::Instant;
use detector_k8s::call::WriteKind;
use detector_k8s::read::Answer;
use detector_k8s::read::Read;

/// A read of the Node is valid for this time after its start. This is longer than a confirmation is valid. A
/// slow API server may need a whole try for the answer, and then another confirmation follows.
const NODE_CHECK_VALID: Duration = WRITE_TIMEOUT.saturating_mul(2);

#[derive(Clone, Copy, Debug, PartialEq)]
enum State {
    /// The confirmation starts at this time.
    Waiting(Instant),
    /// The observers were asked.
    Asked {
        /// Random number of this confirmation.
        nonce: u64,
        /// When the next one starts.
        overdue: Instant,
    },
    /// The node was found dead. This allows deletes until the given time.
    Dead(Instant),
}

/// The read of the Node. Its API server may have died with the node, and then the watch shows nothing new.
#[derive(Clone, Copy, Debug, PartialEq)]
enum NodeCheck {
    /// There is no valid read.
    No,
    /// The read started at this moment, and its answer has not arrived yet.
    Asked(Moment),
    /// The read started at this time and was answered. The known state of the Node is at least as new.
    Seen(Instant),
}

/// One confirmation. It is repeated until it is used.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Confirmation {
    state: State,
    node_check: NodeCheck,
    /// The kind of write that waits for it.
    write: WriteKind,
}

impl Confirmation {
    /// Creates a confirmation for this kind of write. It starts with its first step.
    pub(crate) const fn new(write: WriteKind) -> Self {
        Self {
            write,
            state: State::Waiting(Instant(0)),
            node_check: NodeCheck::No,
        }
    }

    /// Whether it has not started yet.
    const fn is_waiting(&self) -> bool {
        matches!(self.state, State::Waiting(_))
    }

    /// Whether it has found the node dead, and this result still counts.
    pub(crate) fn is_valid(&self, now: Instant) -> bool {
        matches!(self.state, State::Dead(until) if now <= until)
    }

    /// Whether the observers have found the node dead, and the Node has been read since the start.
    pub(crate) const fn has_found_dead(&self) -> bool {
        matches!(
            (self.state, self.node_check),
            (State::Dead(_), NodeCheck::Seen(_))
        )
    }

    /// Does the next step. Returns until when deletes are allowed, if they are allowed now. `may_start`: a
    /// confirmation that is due may start.
    pub(crate) fn step(
        &mut self,
        may_start: bool,
        incident: &Incident,
        context: &mut Context,
    ) -> Option<Instant> {
        if let (State::Dead(until), NodeCheck::Seen(asked)) = (self.state, self.node_check)
            && context.now <= until
            && context.now.since(asked) <= NODE_CHECK_VALID
        {
            return Some(until);
        }
        let (State::Waiting(due) | State::Asked { overdue: due, .. } | State::Dead(due)) = self.state;
        if context.reached(due) && (may_start || !self.is_waiting()) {
            self.start(incident, context);
        }
        None
    }

    /// Asks the observers, as this steward's clock alone must never allow a delete.
    fn start(&mut self, incident: &Incident, context: &mut Context) {
        let nonce = context.nonce();
        let overdue = context
            .after(schedule::confirmation_timeout(&context.config.profile))
            .at;
        self.state = State::Asked { nonce, overdue };
        let needs_read = match self.node_check {
            NodeCheck::No => true,
            NodeCheck::Asked(_) => false,
            NodeCheck::Seen(asked) => context.now.since(asked) > NODE_CHECK_VALID / 2,
        };
        if needs_read {
            self.node_check = NodeCheck::Asked(context.moment());
            self.check_node(incident, context);
        }
        context.ask(JudgeRequest::Confirm {
            subject: incident.subject,
            boot: incident.boot,
            nonce,
        });
    }

    /// Takes in what has arrived, so each step of its rule begins with this. Returns whether the observers find the node dead,
    /// if they have just answered.
    pub(crate) fn observe(&mut self, incident: &Incident, context: &mut Context) -> Option<bool> {
        self.check_node(incident, context);
        let Some(JudgeEvent::ConfirmationResult { nonce, dead, at, .. }) = context.turn.judge_event else {
            return None;
        };
        if !matches!(self.state, State::Asked { nonce: asked, .. } if nonce == asked) {
            return None;
        }
        let until = schedule::confirmation_valid_until(at);
        self.state = if dead && context.now <= until {
            State::Dead(until)
        } else {
            State::Waiting(context.now + CONFIRMATION_VALID)
        };
        Some(dead)
    }

    /// Continues the read of the Node. When it has ended, the new state of the Node is already stored.
    fn check_node(&mut self, incident: &Incident, context: &mut Context) {
        let NodeCheck::Asked(asked) = self.node_check else {
            return;
        };
        let Some(reading) = context.read(
            &Read::node(&incident.node),
            Fresh::After(asked),
            Some(self.write),
            incident,
        ) else {
            return;
        };
        self.node_check = match reading.outcome.answer() {
            Some(Answer::Node(node)) if MemberId::of_node(&node.uid) == incident.subject => {
                NodeCheck::Seen(reading.sent.at)
            }
            _ => NodeCheck::No,
        };
        if self.node_check == NodeCheck::No && !self.is_waiting() {
            self.state = State::Waiting(context.now + CONFIRMATION_VALID);
        }
    }
}
