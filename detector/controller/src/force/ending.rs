//! The writes that end one pod of a fenced Node, or one that is released.
//!
//! The API server deletes a pod in two transactions, and stops between them if the call is cancelled. A ReplicaSet replaces
//! the pod after the first one, and the kubelet of the next boot would mount the volumes of the terminating pod a second
//! time. So the phase becomes `Failed` first, as in Kubernetes' own garbage collector. That is one transaction, and each
//! state after it is safe: a new kubelet neither starts a failed pod nor mounts its volumes, and their detach begins.

use crate::queue::Write;
use detector_k8s::call::{Call, WriteKind};
use detector_k8s::objects::{Node, Pod, placement};

/// The kinds of these writes.
pub(super) const KINDS: [WriteKind; 2] = [WriteKind::FailPod, WriteKind::Force];

/// Whether a steward has begun to end this pod, and a write is still missing.
pub(crate) fn has_begun(pod: &Pod) -> bool {
    let has_ended = pod.is_forced && pod.finished && pod.has_finalizer;
    let has_failed = pod.finished && pod.is_failed_by_steward;
    pod.marked && (pod.is_forced || has_failed) && !has_ended
}

/// The reason why a pod may be ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Grounds {
    Fence,
    /// Its owner has asked for its [release](crate::decide::release).
    Request,
}

/// The next write. None: the pod has ended, or Kubernetes is about to delete it by its name and would hit its successor.
pub(crate) fn next_write(pod: &Pod, grounds: Grounds, fails_first: bool, node: &Node) -> Option<Write> {
    let is_kept = pod.is_forced && pod.has_finalizer;
    if (is_kept && pod.finished) || (!pod.terminating && placement::is_evicted(pod, node)) {
        return None;
    }
    let (id, resource_version) = (pod.id.clone(), pod.resource_version.clone());
    // An object that a finalizer keeps also keeps its volumes attached, until it has failed.
    Some(if is_kept || (fails_first && !pod.is_forced) {
        Write::new(
            WriteKind::FailPod,
            Call::FailPod {
                pod: id,
                resource_version,
                is_released: grounds == Grounds::Request,
            },
        )
    } else {
        Write::new(
            WriteKind::Force,
            Call::Force {
                pod: id,
                resource_version,
            },
        )
    })
}
