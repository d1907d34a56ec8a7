//! The marks that keep the pods of a dead node out of their Services.

use std::collections::BTreeSet;

use crate::context::Context;
use crate::model::api::RequiredVerdict;
use crate::rules::remediation::pods::work::Write;
use crate::rules::remediation::pods::{NodePods, PATIENCE, is_patient};
use crate::rules::shared::failure::FailedNode;
use crate::rules::shared::pod_writes;
use detector_core::time::Instant;
use detector_k8s::objects::Node;

impl NodePods {
    /// UIDs of the pods that get an early mark, which Kubernetes may not have seen yet. Marks that hang do not count. Answers that
    /// have taken long since the work began show a busy server, whose answers come in bursts.
    pub(crate) fn awaiting_marks(&self, since: Instant, context: &Context) -> BTreeSet<&str> {
        let last = self.answered_at.max(since);
        let is_patient = is_patient(last + last.since(since) + PATIENCE, context);
        let likely = self.facts.likely_moved().iter().map(String::as_str);
        let mut pods = BTreeSet::from_iter(likely.filter(|_| is_patient));
        for work in &self.pods {
            if !context.reached(work.mark_seen_at) {
                pods.insert(&work.pod.id.uid);
            } else if work.marked_at.is_some() || !matches!(work.mark, Write::Due | Write::Sent(_)) {
                pods.remove(work.pod.id.uid.as_str());
            }
        }
        pods
    }

    /// Whether the pods were listed, and no mark is missing.
    pub(crate) fn are_marked(&self) -> bool {
        self.is_finished() || (self.list.is_some() && self.pods.iter().all(|work| work.mark.is_over()))
    }

    /// Whether a mark waits for the confirmation, for `move-after`, or for the time that an operator gets.
    pub(crate) fn has_deferred_marks(&self, node: &FailedNode, context: &Context) -> bool {
        self.pods.iter().any(|work| work.is_mark_deferred(node, context))
    }

    /// Sends the marks that are due. Without them, Kubernetes would set the endpoints to ready again after a second.
    pub(super) fn mark(&mut self, is_dead: bool, node: &FailedNode, context: &mut Context) {
        let required = if is_dead {
            RequiredVerdict::Dead
        } else {
            RequiredVerdict::NeedsRemediation
        };
        let is_fenced = context.nodes.get(node.subject()).is_some_and(Node::is_fenced);
        let is_complete = node.is_confirmed() && node.is_given_up();
        // Second marks would only delay the handovers.
        let is_handing_over = self.pods.iter().any(|work| {
            self.is_awaited(work.replace, context)
                || (work.needs_handover() && self.is_awaited(work.mark, context))
        });
        for work in &mut self.pods {
            if is_fenced && work.is_mark_deferred(node, context) {
                // The forced move has marked the pod. By the end of the wait, its name may be that of its successor.
                work.waive_mark();
            }
            if is_complete && !is_handing_over {
                work.complete_mark();
            }
            if context.reached(work.mark_due(self.answered_at, node)) {
                let form = work.start_mark(is_complete, context.now);
                pod_writes::mark(&work.pod, form, required, node.incident(), context);
            }
        }
    }
}
