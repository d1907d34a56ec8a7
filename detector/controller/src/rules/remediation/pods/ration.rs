//! The limits on replacements while the steward [may be on the small side of a split](crate::context::Context::is_outnumbered_by),
//! whose few nodes must not be overloaded. It replaces only one pod of each workload that has none on a heard node, and at most
//! doubles the pods of such a node.

use detector_k8s::objects::Pod;

/// The API server rounds the time of a pod's creation down to a second.
const CREATED_PRECISION_MS: u64 = 1_000;

/// Whether the workload of this pod has one among the pods that run on heard nodes, or are about to.
pub(super) fn is_served<'a>(pod: &Pod, mut heard: impl Iterator<Item = &'a Pod>) -> bool {
    heard.any(|other| other.own_controller() == pod.own_controller() && !other.terminating && !other.finished)
}

/// The number of replacements that a node with these pods takes: as many as it ran before the verdict, and at least one.
pub(super) fn places(pods: &[Pod], verdict_ms: u64) -> usize {
    let is_older = |pod: &&Pod| !pod.finished && pod.created_ms + CREATED_PRECISION_MS <= verdict_ms;
    pods.iter().filter(is_older).count().max(1)
}
