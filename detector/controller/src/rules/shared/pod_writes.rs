//! The writes to one pod of a dead or sick node. Each one is refused if the node has another verdict by then.

use crate::context::Context;
use crate::model::api::RequiredVerdict;
use crate::model::schedule::FLAPS_WITHIN;
use crate::model::task::Incident;
use crate::write::queue::Write;
use detector_core::time::Instant;
use detector_k8s::call::{Call, WriteKind};
use detector_k8s::change::PodChange;
use detector_k8s::objects::{Handover, Owner, Pod};

/// What a mark writes beside `Ready=False` and `DisruptionTarget`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MarkForm {
    /// Nothing. Our admission policy refuses the other forms if somebody else has set the pod to not ready since it was read.
    Plain,
    /// The boot in which it may be undone.
    Undoable,
    /// That boot, and `ContainersReady=False`.
    Complete,
}

/// Sets a pod to not ready, and marks it for a disruption.
pub(crate) fn mark(
    pod: &Pod,
    form: MarkForm,
    required: RequiredVerdict,
    incident: &Incident,
    context: &mut Context,
) {
    let ready_in = pod.ready.then_some(incident.boot).or(pod.ready_in);
    let call = Call::Mark {
        pod: pod.id.clone(),
        at_ms: context.wall_ms(context.now),
        ready_in: ready_in.filter(|_| form != MarkForm::Plain),
        with_containers: form == MarkForm::Complete,
    };
    let precondition = incident.requires(required, Instant::NEVER);
    context.ensure(incident, Write::new(WriteKind::Mark, call).only_if(precondition));
}

/// Hands a pod over to its Deployment. This needs no confirmation, as it can be undone. Its ReplicaSet then
/// creates a replacement at once.
pub(crate) fn hand_over(
    pod: &Pod,
    deployment: Owner,
    required: RequiredVerdict,
    incident: &Incident,
    context: &mut Context,
) {
    let returned_at = context.mesh.returned_at.get(&incident.subject);
    let handover = Handover {
        owner: pod.owner.clone().unwrap_or_default(),
        boot: incident.boot,
        incident: incident.id,
        flaps: required == RequiredVerdict::Dead
            && returned_at.is_some_and(|at| context.now < *at + FLAPS_WITHIN),
    };
    let call = Call::ChangePod {
        pod: pod.id.clone(),
        resource_version: pod.resource_version.clone(),
        change: PodChange::HandOver { deployment, handover },
    };
    let precondition = incident.requires(required, Instant::NEVER);
    context.ensure(
        incident,
        Write::new(WriteKind::HandOver, call).only_if(precondition),
    );
}

/// Deletes a pod in the state that its mark created. A confirmation allows this until `not_after`. `may_be_late`:
/// Kubernetes has noticed the death, too.
pub(crate) fn delete(
    pod: &Pod,
    may_be_late: bool,
    not_after: Instant,
    incident: &Incident,
    context: &mut Context,
) {
    let precondition = incident.requires(RequiredVerdict::Dead, not_after);
    let call = Call::Delete {
        pod: pod.id.clone(),
        resource_version: pod.resource_version.clone(),
        has_no_grace: pod.has_no_grace,
        may_be_late,
    };
    context.ensure(
        incident,
        Write::new(WriteKind::Delete, call).only_if(precondition),
    );
}
