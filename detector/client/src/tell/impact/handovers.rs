//! Whether a pod may still be handed over. This is the stewards' rule for returns, with a margin on each time.

use serde::Serialize;

use super::Reason;
use super::nodes::{AffectedNode, State};
use super::seen::Seen;
use detector_core::verdict::Verdict;
use detector_k8s::objects::{Pod, Taint};

/// Limit for a pod that stewards give back within 3 s, in ms.
const PROMPT_MS: u64 = 10_000;

/// Limit for a pod that may wait for 10 minutes, in ms.
const LONGEST_MS: u64 = 11 * 60_000;

/// A handed-over pod.
#[derive(Debug, Serialize)]
pub(super) struct HandedOver {
    /// Its `namespace/name`.
    pub(super) pod: String,
    pub(super) node: String,
    pub(super) reason: Reason,
}

/// Judges each of [`Seen::handed_over`], in that order.
pub(super) fn judge(seen: &Seen, nodes: &[AffectedNode], now_ms: u64) -> Vec<HandedOver> {
    let judge = |pod: &Pod| {
        let node = nodes.iter().find(|node| node.node == pod.node);
        HandedOver {
            pod: pod.id.to_string(),
            node: pod.node.clone(),
            reason: match node.map(|node| (node, node.state)) {
                Some((node, State::Back)) => after_return(pod, node, seen, now_ms),
                Some((_, State::Evacuated)) => Reason::Evacuation,
                Some((_, State::Failed | State::Unclear)) | None => Reason::NodeDown,
            },
        }
    };
    seen.handed_over.iter().map(judge).collect()
}

fn after_return(pod: &Pod, node: &AffectedNode, seen: &Seen, now_ms: u64) -> Reason {
    let (incident, handover) = (seen.incidents.get(&node.node), pod.handover.as_ref());
    let set = seen.set_of(pod).filter(|set| set.replicas > 0);
    let was_paused = handover.map(|handover| handover.boot) == node.object.boot
        && incident.is_none_or(|incident| incident.sick.is_none());
    // A replacement that nobody has refused and that was not listed may be starting, too.
    let is_starting = set.is_some_and(|set| {
        let unready = Vec::from_iter(seen.unready_beside(pod));
        let may_be_unlisted = unready.is_empty() && set.ready < set.replicas && set.create_failure.is_none();
        may_be_unlisted || unready.iter().any(|new| !new.node.is_empty())
    });
    // A node that is back has a verdict such as `Dead` only until the next state of the mesh.
    let is_unwell = node
        .verdict
        .is_some_and(|one| one != Verdict::Alive && !one.needs_remediation());
    let (reason, since_ms, limit_ms) = if is_unwell || (set.is_some() && !was_paused) {
        if node.object.taints.iter().any(Taint::is_ours) {
            return Reason::Recovery;
        }
        // The incident ends with the taint.
        let ended_ms = incident.and_then(|incident| incident.started_ms.checked_add(incident.ended_ms?));
        (
            Reason::Recovery,
            node.changed_ms.max(ended_ms.unwrap_or_default()),
            LONGEST_MS,
        )
    } else if is_starting && handover.is_some_and(|handover| handover.flaps) {
        (Reason::Flapping, node.changed_ms, LONGEST_MS)
    } else {
        (Reason::Returning, node.changed_ms, PROMPT_MS)
    };
    if now_ms.saturating_sub(since_ms) > limit_ms {
        Reason::Overdue
    } else {
        reason
    }
}
