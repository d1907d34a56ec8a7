//! Finishes the forced deletes that the return of a fenced host has cut off.
//!
//! The API server deletes a pod in two transactions, and stops between them if the call is cancelled. A ReplicaSet replaces
//! the pod after the first one. The kubelet of the next boot would find the old pod, and mount its volumes a second time.

use std::time::Duration;

use crate::remediation::api::{Answer, Call, Outcome};
use crate::remediation::context::{Context, Incident};
use crate::remediation::force::{forced_move, release};
use crate::remediation::node::failed_node::FailedNode;
use crate::remediation::purpose::{LeftoverCall, NodeCall};
use crate::time::Instant;

/// The pause between two lists starts with this time, and doubles up to 12.8 s.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const MAX_DOUBLINGS: u32 = 7;

/// A cancelled call can still take effect, so the lists go on for at least 1.5 s.
const MIN_LISTS: u32 = 5;

/// The lists of one node's pods. Each steward sends them, and no verdict stops them: the host is dead again while it reboots.
#[derive(Clone, Debug, Default)]
pub(crate) struct Leftovers {
    was_heard: bool,
    /// Number of lists so far, and when the next one is due.
    next: Option<(u32, Instant)>,
}

impl Leftovers {
    /// Sends the list that is due.
    pub(super) fn step(&mut self, node: &FailedNode, context: &mut Context) {
        let subject = node.incident.subject;
        let has_fence = context
            .nodes
            .get(subject)
            .is_some_and(|node| node.fence.is_some());
        if !has_fence || !release::may_write(subject, context) {
            *self = Self::default();
            return;
        }
        if !std::mem::replace(&mut self.was_heard, !node.is_dead()) && self.was_heard {
            self.next = Some((0, context.now));
        }
        if let Some((lists, _)) = self.next.filter(|(_, at)| context.now >= *at) {
            let pause = FIRST_PAUSE * (1 << lists.min(MAX_DOUBLINGS));
            self.next = Some((lists.saturating_add(1), context.now + pause));
            let call = Call::ListPods {
                node: node.incident.node.clone(),
            };
            context.send(&node.incident, None, call, NodeCall::Leftover(LeftoverCall::List));
        }
    }

    /// Handles the answer to a call. The next list shows what has come of a write.
    pub(crate) fn handle_answer(&mut self, outcome: Outcome, incident: &Incident, context: &mut Context) {
        let (Outcome::Done(Answer::Pods(pods)), Some(node), Some((lists, _))) =
            (outcome, context.nodes.get(incident.subject), self.next)
        else {
            return;
        };
        let left = pods
            .iter()
            .filter(|pod| pod.is_forced && pod.marked && !pod.finished);
        let writes: Vec<_> = left.filter_map(|pod| forced_move::force(pod, node)).collect();
        if writes.is_empty() && lists >= MIN_LISTS {
            self.next = None;
        }
        for (write, call) in writes {
            context.send(
                incident,
                None,
                call,
                NodeCall::Leftover(LeftoverCall::Write(write)),
            );
        }
    }

    /// When the next list is due.
    pub(super) fn deadline(&self) -> Instant {
        self.next.map_or(Instant::NEVER, |(_, at)| at)
    }
}
