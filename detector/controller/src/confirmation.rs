//! The confirmation before a write that would cost a living node something. The observers say whether the node is still
//! silent. At the same time, the steward reads the Node, as its watch may hang.

use std::time::Duration;

use crate::context::{Context, Incident};
use crate::purpose::Purpose;
use crate::schedule;
use detector_core::identity::MemberId;
use detector_core::judge::JudgeRequest;
use detector_core::profile::{CONFIRMATION_VALID, WRITE_TIMEOUT};
use detector_core::time::Instant;
use detector_k8s::call::Call;
use detector_k8s::read::Answer;
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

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
    /// The read started at this time, and its answer has not arrived yet.
    Asked(Instant),
    /// The read started at this time and was answered. The known state of the Node is at least as new.
    Seen(Instant),
}

/// One confirmation. It is repeated until it is used.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Confirmation {
    state: State,
    node_check: NodeCheck,
}

impl Confirmation {
    /// Creates a confirmation that starts at this time.
    pub(super) const fn at(start: Instant) -> Self {
        Self {
            state: State::Waiting(start),
            node_check: NodeCheck::No,
        }
    }

    /// Whether it has not started yet.
    pub(super) const fn is_waiting(&self) -> bool {
        matches!(self.state, State::Waiting(_))
    }

    /// Whether it has found the node dead, and this result still counts.
    pub(super) fn is_valid(&self, now: Instant) -> bool {
        matches!(self.state, State::Dead(until) if now <= until)
    }

    /// When the next step is due.
    pub(super) const fn deadline(&self) -> Instant {
        match self.state {
            State::Waiting(at) | State::Asked { overdue: at, .. } | State::Dead(at) => at,
        }
    }

    /// Does the next step. Returns until when deletes are allowed, if they are allowed now. `may_start`: a
    /// confirmation that is due may start. `purpose` is that of the read of the Node.
    pub(super) fn step(
        &mut self,
        may_start: bool,
        incident: &Incident,
        purpose: Purpose,
        context: &mut Context,
    ) -> Option<Instant> {
        if let (State::Dead(until), NodeCheck::Seen(asked)) = (self.state, self.node_check)
            && context.now <= until
            && context.now.since(asked) <= NODE_CHECK_VALID
        {
            return Some(until);
        }
        if context.now >= self.deadline() && (may_start || !self.is_waiting()) {
            self.start(incident, purpose, context);
        }
        None
    }

    /// Asks the observers, as this steward's clock alone must never allow a delete.
    fn start(&mut self, incident: &Incident, purpose: Purpose, context: &mut Context) {
        let nonce = context.nonce();
        self.state = State::Asked {
            nonce,
            overdue: context.now + schedule::confirmation_timeout(&context.config.profile),
        };
        let needs_read = match self.node_check {
            NodeCheck::No => true,
            NodeCheck::Asked(_) => false,
            NodeCheck::Seen(asked) => context.now.since(asked) > NODE_CHECK_VALID / 2,
        };
        if needs_read {
            self.node_check = NodeCheck::Asked(context.now);
            let name = incident.node.clone();
            context.send(incident, None, Call::Read(Read::Node { name }), purpose);
        }
        context.ask(JudgeRequest::Confirm {
            subject: incident.subject,
            boot: incident.boot,
            nonce,
        });
    }

    /// Handles a result that the observers gave at `at`. Returns false if it belongs to another confirmation.
    pub(super) fn handle_result(&mut self, asked: u64, is_dead: bool, at: Instant, now: Instant) -> bool {
        let is_own = matches!(self.state, State::Asked { nonce, .. } if nonce == asked);
        if is_own {
            let until = schedule::confirmation_valid_until(at);
            self.state = if is_dead && now <= until {
                State::Dead(until)
            } else {
                State::Waiting(now + CONFIRMATION_VALID)
            };
        }
        is_own
    }

    /// Handles the answer to the read of the Node. The new state of the Node is already stored.
    pub(super) fn handle_node_check(&mut self, subject: MemberId, outcome: &Outcome, now: Instant) {
        let is_this_node = match outcome {
            Outcome::Done(Answer::Node(node)) => MemberId::of_node(&node.uid) == subject,
            _ => false,
        };
        self.node_check = match self.node_check {
            NodeCheck::Asked(asked) if is_this_node => NodeCheck::Seen(asked),
            _ => NodeCheck::No,
        };
        if self.node_check == NodeCheck::No && !self.is_waiting() {
            self.state = State::Waiting(now + CONFIRMATION_VALID);
        }
    }
}
