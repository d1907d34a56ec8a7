//! Finishes the pods of a fenced Node whose [`ending`] has begun: they have failed and are not deleted, or their delete was
//! cut off halfway. That needs no verdict, so it goes on when the host has returned.
//!
//! The work comes in passes: one list, and the writes that it calls for. A pass starts only after the last one has ended,
//! so a slow API server gets fewer calls, and no write twice at once.

use std::time::Duration;

use crate::context::Context;
use crate::know::cache::Fresh;
use crate::model::task::Moment;
use crate::rules::rule::Subject;
use crate::rules::shared::ending::{self, Grounds};
use crate::rules::shared::failure::{FailedNode, Notice};
use detector_core::backoff::Backoff;
use detector_k8s::read::Read;

/// The pauses between the passes.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_millis(12_800));

/// A cancelled call can still take effect, so the passes go on for at least 1.5 s.
const MIN_PASSES: u32 = 5;

/// How far a fenced host has come back. Each step stops the forced move, perhaps in the middle of a pod.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Return {
    is_not_dead: bool,
    shows_next_boot: bool,
}

#[derive(Clone, Copy, Debug, Default)]
enum Pass {
    /// Nothing is left.
    #[default]
    None,
    /// The list is requested after this moment.
    Listing(Moment),
    /// The writes are in flight, if the list has called for any.
    Writing { is_clean: bool },
}

/// The passes over one node's pods. Each steward makes them, and no verdict stops them: the host is dead again while it reboots.
#[derive(Clone, Debug, Default)]
pub(super) struct HalfEndedPods {
    seen: Return,
    pass: Pass,
    /// Number of passes that have ended.
    passes: u32,
}

impl HalfEndedPods {
    /// Whether the end of the fence must wait, as it also ends this work. It waits only for the first passes, or a pod that
    /// cannot be deleted would keep a healthy host empty.
    pub(super) const fn keeps_fence(&self) -> bool {
        !matches!(self.pass, Pass::None) && self.passes < MIN_PASSES
    }

    /// Continues the passes. The next list shows what has come of a write.
    pub(super) fn step(&mut self, subject: &mut Subject<'_>, context: &mut Context) {
        let (incident, failure) = (&subject.incident, subject.failure.as_deref_mut());
        let is_not_dead = !failure.as_deref().is_some_and(FailedNode::is_dead);
        let has_half_ended_pod = failure.is_some_and(|node| node.take(Notice::HalfEndedPod));
        let (task, read) = (context.task(incident), Read::pods_on(&incident.node));
        let Some(node) = context
            .nodes
            .get(incident.subject)
            .filter(|node| node.fence.is_some())
        else {
            *self = Self::default();
            context
                .queue
                .cancel(task, |kind, _| ending::KINDS.contains(&kind));
            return context.stop_reading(incident, |of, _| *of == read);
        };
        let seen = Return {
            is_not_dead,
            shows_next_boot: !node.is_fenced(),
        };
        let has_returned = std::mem::replace(&mut self.seen, seen) != seen && seen != Return::default();
        if has_returned || (has_half_ended_pod && matches!(self.pass, Pass::None)) {
            self.passes = 0;
            if !matches!(self.pass, Pass::Writing { .. }) && !context.is_reading(incident, &read, None) {
                self.pass = Pass::Listing(context.moment());
            }
        }
        if let Pass::Listing(due) = self.pass
            && let Some(list) = context.read(&read, Fresh::After(due), None, incident)
            && let Some(node) = context.nodes.get(incident.subject)
        {
            let left = list
                .pods()
                .unwrap_or_default()
                .iter()
                .filter(|pod| ending::has_begun(pod));
            let writes: Vec<_> = left
                .filter_map(|pod| ending::next_write(pod, Grounds::Fence, false, node))
                .collect();
            let is_clean = list.pods().is_some() && writes.is_empty();
            self.pass = Pass::Writing { is_clean };
            for write in writes {
                context.ensure(incident, write);
            }
        }
        if let Pass::Writing { is_clean } = self.pass
            && !context.queue.is_writing(task, &ending::KINDS)
        {
            self.passes = self.passes.saturating_add(1);
            self.pass = if is_clean && self.passes >= MIN_PASSES {
                Pass::None
            } else {
                Pass::Listing(context.after(PAUSES.pause(self.passes)))
            };
        }
    }
}
