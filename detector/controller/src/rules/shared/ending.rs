//! Ends the pods of a fenced Node, and those that are released: a mark, the phase `Failed`, and a forced delete. The rules only
//! choose the pods and the time.
//!
//! The API server deletes a pod in two transactions, and stops between them if the call is cancelled. A ReplicaSet replaces
//! the pod after the first one, and the kubelet of the next boot would mount the volumes of the terminating pod a second
//! time. So the phase becomes `Failed` first, as in Kubernetes' own garbage collector. That is one transaction, and each
//! state after it is safe: a new kubelet neither starts a failed pod nor mounts its volumes, and their detach begins.

use std::collections::{BTreeMap, BTreeSet};

use crate::context::Context;
use crate::model::api::{Precondition, RequiredVerdict};
use crate::model::task::Incident;
use crate::rules::shared::pod_writes::{self, MarkForm};
use crate::write::queue::retry::End;
use crate::write::queue::{Ended, Event, Write};
use detector_core::time::Instant;
use detector_k8s::call::{Call, WriteKind};
use detector_k8s::objects::{Node, Pod, PodRef, placement};

/// The kinds of these writes.
pub(crate) const KINDS: [WriteKind; 2] = [WriteKind::FailPod, WriteKind::Force];

/// Whether a steward has begun to end this pod, and a write is still missing.
pub(crate) fn has_begun(pod: &Pod) -> bool {
    let has_ended = pod.is_forced && pod.finished && pod.has_finalizer;
    let has_failed = pod.finished && pod.is_failed_by_steward;
    pod.marked && (pod.is_forced || has_failed) && !has_ended
}

/// The reason why a pod may be ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Grounds {
    #[default]
    Fence,
    /// Its node is dead, and its owner has asked for its [release](crate::decide::release).
    ReleaseFromDead,
    /// The same on a node that is heard, but cannot end it.
    ReleaseFromSick,
}

/// The API server ends only a pod with our mark, and Kubernetes takes a part of it away after two minutes.
pub(crate) const fn needs_mark(pod: &Pod) -> bool {
    !pod.finished && (pod.ready || !pod.marked)
}

/// Brings the pod that a mark was for up to date. Returns whether the work on these pods can go on without a new list.
pub(crate) fn note_mark<'a>(mark: &Ended, mut pods: impl Iterator<Item = &'a mut Pod>) -> bool {
    let Some(pod) = pods.find(|pod| Some(&pod.id) == mark.pod.as_ref()) else {
        return true;
    };
    match (mark.end, mark.written_pod()) {
        (End::Done, Some(written)) => pod.clone_from(written),
        // One such pod must not keep the others from moving.
        (End::Refused, _) => {}
        (End::Done | End::Missing | End::Conflict | End::Failed, _) => return false,
    }
    true
}

/// The pods that one rule ends on one node.
#[derive(Debug, Default)]
pub(crate) struct Ending {
    grounds: Grounds,
    /// UID of each pod that has failed or was deleted, by its name.
    ended: BTreeMap<String, String>,
    /// The pods that the API server does not let fail before their delete, as an older admission policy does.
    must_not_fail: BTreeSet<PodRef>,
}

impl Ending {
    pub(crate) fn on(grounds: Grounds) -> Self {
        Self {
            grounds,
            ..Self::default()
        }
    }

    /// UID of the last pod with this name that was ended.
    pub(crate) fn ended_as(&self, pod: &Pod) -> Option<&String> {
        self.ended.get(&pod.id.to_string())
    }

    /// UIDs of all pods that have ended.
    pub(crate) fn ended(&self) -> impl Iterator<Item = &String> {
        self.ended.values()
    }

    const fn precondition(&self, not_after: Instant, incident: &Incident) -> Precondition {
        let required = match self.grounds {
            Grounds::Fence | Grounds::ReleaseFromDead => RequiredVerdict::Dead,
            Grounds::ReleaseFromSick => RequiredVerdict::Heard,
        };
        incident.requires(required, not_after)
    }

    /// Sends the mark, which needs no confirmation.
    pub(crate) fn mark(&self, pod: &Pod, incident: &Incident, context: &mut Context) {
        let required = self.precondition(Instant::NEVER, incident).required;
        pod_writes::mark(pod, MarkForm::Complete, required, incident, context);
    }

    /// The write that ends a marked pod. No try of it starts after `not_after`. Without `may_fail`, the pod is only deleted.
    pub(crate) fn begin(
        &self,
        pod: &Pod,
        may_fail: bool,
        not_after: Instant,
        incident: &Incident,
        context: &Context,
    ) -> Option<Write> {
        let fails_first = may_fail && !pod.finished && !self.must_not_fail.contains(&pod.id);
        let write = next_write(
            pod,
            self.grounds,
            fails_first,
            context.nodes.get(incident.subject)?,
        )?;
        let event = (self.grounds != Grounds::Fence && !pod.finished).then(|| {
            let note = format!(
                "the pod {} is ended without a proof, as an annotation allows",
                pod.id
            );
            Event::warning("PodReleased", note)
        });
        Some(write.only_if(self.precondition(not_after, incident)).then(event))
    }

    /// Takes in a write that has ended, and deletes a pod that has failed.
    pub(crate) fn observe(&mut self, write: &Ended, incident: &Incident, context: &mut Context) {
        let Some(id) = &write.pod else {
            return;
        };
        match (
            write.kind,
            write.end,
            write.written_pod().filter(|pod| pod.finished),
        ) {
            (WriteKind::FailPod, End::Done, Some(pod)) => {
                self.ended.insert(id.to_string(), id.uid.clone());
                // The delete needs no new confirmation, as the pod has ended for good.
                if let Some(delete) = self.begin(pod, false, Instant::NEVER, incident, context) {
                    context.ensure(incident, delete);
                }
            }
            // A mutating webhook can undo the write. A release tries again, because its Job waits for the phase.
            (WriteKind::FailPod, End::Done | End::Refused, _) if self.grounds == Grounds::Fence => {
                self.must_not_fail.insert(id.clone());
            }
            (WriteKind::Force, End::Done, _) => _ = self.ended.insert(id.to_string(), id.uid.clone()),
            _ => {}
        }
    }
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
                is_released: grounds != Grounds::Fence,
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
