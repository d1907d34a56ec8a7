//! Finishes the pods of a fenced Node whose [`ending`] has begun: they have failed and are not deleted, or their delete was
//! cut off halfway. That needs no verdict, so it goes on when the host has returned.
//!
//! The work comes in passes: one list, and the writes that it calls for. A pass starts only after the last one has ended,
//! so a slow API server gets fewer calls, and no write twice at once.

use std::time::Duration;

use crate::context::{Context, Incident};
use crate::force::{ending, release};
use crate::node::failed_node::FailedNode;
use crate::purpose::{LeftoverCall, NodeCall};
use detector_core::time::Instant;
use detector_k8s::call::Call;
use detector_k8s::read::Answer;
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

/// The pause between two passes starts with this time, and doubles up to 12.8 s.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const MAX_DOUBLINGS: u32 = 7;

/// A cancelled call can still take effect, so the passes go on for at least 1.5 s.
const MIN_PASSES: u32 = 5;

/// How far a fenced host has come back. Each step stops the forced move, perhaps in the middle of a pod.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Return {
    is_not_dead: bool,
    shows_next_boot: bool,
}

/// The passes over one node's pods. Each steward makes them, and no verdict stops them: the host is dead again while it reboots.
#[derive(Clone, Debug, Default)]
pub(crate) struct Leftovers {
    seen: Return,
    /// When the next pass is due, or the present one was. None: nothing is left.
    due: Option<Instant>,
    /// Number of passes that have ended.
    passes: u32,
    /// Number of calls in flight.
    open: usize,
}

impl Leftovers {
    /// Starts the passes, unless they are under way.
    pub(super) const fn start(&mut self, now: Instant) {
        if self.due.is_none() {
            (self.due, self.passes) = (Some(now), 0);
        }
    }

    /// Handles that all calls were cancelled. Their pass is repeated.
    pub(super) const fn stop(&mut self) {
        self.open = 0;
    }

    /// Whether the end of the fence must wait, as it also ends this work. It waits only for the first passes, or a pod that
    /// cannot be deleted would keep a healthy host empty.
    pub(super) const fn keeps_fence(&self) -> bool {
        self.due.is_some() && self.passes < MIN_PASSES
    }

    /// Sends the list that is due.
    pub(super) fn step(&mut self, node: &FailedNode, context: &mut Context) {
        let subject = node.incident.subject;
        let object = context.nodes.get(subject);
        let object = object.filter(|object| object.fence.is_some() && release::may_write(subject, context));
        let Some(object) = object else {
            // No precondition stops the tries of these writes in a pause.
            if std::mem::take(self).open > 0 {
                context.cancel(subject, |call| matches!(call, NodeCall::Leftover(_)));
            }
            return;
        };
        let seen = Return {
            is_not_dead: !node.is_dead(),
            shows_next_boot: !object.is_fenced(),
        };
        if std::mem::replace(&mut self.seen, seen) != seen && seen != Return::default() {
            (self.due, self.passes) = (Some(context.now), 0);
        }
        if context.now >= self.deadline() {
            self.open = 1;
            let call = Call::Read(Read::PodsOn {
                node: node.incident.node.clone(),
            });
            context.send(&node.incident, None, call, NodeCall::Leftover(LeftoverCall::List));
        }
    }

    /// Handles the answer to a call. The next list shows what has come of a write.
    pub(crate) fn handle_answer(&mut self, outcome: Outcome, incident: &Incident, context: &mut Context) {
        self.open = self.open.saturating_sub(1);
        let mut is_clean = false;
        if let (Outcome::Done(Answer::Pods(pods)), Some(node)) =
            (outcome, context.nodes.get(incident.subject))
        {
            let left = pods.iter().filter(|pod| ending::has_begun(pod));
            let writes: Vec<_> = left
                .filter_map(|pod| ending::next_write(pod, false, node))
                .collect();
            (self.open, is_clean) = (writes.len(), writes.is_empty());
            for (write, call) in writes {
                let purpose = NodeCall::Leftover(LeftoverCall::Write(write));
                context.send(incident, None, call, purpose);
            }
        }
        if self.open == 0 {
            let pause = FIRST_PAUSE * (1 << self.passes.min(MAX_DOUBLINGS));
            self.passes = self.passes.saturating_add(1);
            self.due = (!is_clean || self.passes < MIN_PASSES).then(|| context.now + pause);
        }
    }

    /// When the next list is due.
    pub(super) fn deadline(&self) -> Instant {
        self.due.filter(|_| self.open == 0).unwrap_or(Instant::NEVER)
    }
}
