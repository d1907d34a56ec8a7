//! The writes to one pod of a dead node. Each one is refused if the node is back.

use crate::api::RequiredVerdict;
use crate::context::{Context, Incident};
use crate::purpose::{NodeCall, PodWrite, Purpose};
use detector_core::time::Instant;
use detector_k8s::call::Call;
use detector_k8s::change::PodChange;
use detector_k8s::objects::{Handover, Owner, Pod};

/// What a mark writes beside `Ready=False` and `DisruptionTarget`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MarkForm {
    /// Nothing, as in the first release. Each admission policy of ours accepts it.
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
    standing: RequiredVerdict,
    purpose: Purpose,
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
    let guard = incident.guard(standing, Instant::NEVER);
    context.send(incident, Some(guard), call, purpose);
}

/// Hands a pod over to its Deployment. This needs no confirmation, as it can be undone. Its ReplicaSet then
/// creates a replacement at once.
pub(crate) fn hand_over(pod: &Pod, deployment: Owner, incident: &Incident, context: &mut Context) {
    let handover = Handover {
        owner: pod.owner.clone().unwrap_or_default(),
        boot: incident.boot,
        incident: incident.id,
    };
    let call = Call::ChangePod {
        pod: pod.id.clone(),
        resource_version: pod.resource_version.clone(),
        change: PodChange::HandOver { deployment, handover },
    };
    let guard = incident.guard(RequiredVerdict::Dead, Instant::NEVER);
    context.send(
        incident,
        Some(guard),
        call,
        NodeCall::Pod(PodWrite::HandOver, pod.id.uid.clone()),
    );
}

/// Deletes a pod in the state that its mark created. A confirmation allows this until `not_after`. `may_be_late`:
/// Kubernetes has noticed the death, too.
pub(crate) fn delete(
    pod: &Pod,
    may_be_late: bool,
    not_after: Instant,
    purpose: Purpose,
    incident: &Incident,
    context: &mut Context,
) {
    let guard = incident.guard(RequiredVerdict::Dead, not_after);
    let call = Call::Delete {
        pod: pod.id.clone(),
        resource_version: pod.resource_version.clone(),
        has_no_grace: pod.has_no_grace,
        may_be_late,
    };
    context.send(incident, Some(guard), call, purpose);
}
