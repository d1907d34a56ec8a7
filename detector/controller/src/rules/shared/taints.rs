//! The writes of our taints.

use crate::context::Context;
use crate::know::cache::Fresh;
use crate::model::api::RequiredVerdict;
use crate::model::schedule::RETRY;
use crate::model::task::Incident;
use crate::write::queue::retry::End;
use crate::write::queue::{Event, Write};
use detector_core::time::Instant;
use detector_k8s::call::{Call, WriteKind};
use detector_k8s::http;
use detector_k8s::objects::OwnTaint;
use detector_k8s::read::Read;

/// A write of one of our taints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TaintChange {
    Add,
    Remove,
    /// A removal that needs no verdict: a cordon does the same job, Kubernetes has found the node healthy for long, or the taint
    /// could block a cold start.
    Lift,
}

/// The kinds of the writes that add and remove this taint.
pub(crate) const fn kinds(own: OwnTaint) -> [WriteKind; 2] {
    match own {
        OwnTaint::Dead => [WriteKind::Taint, WriteKind::Untaint],
        OwnTaint::Degraded | OwnTaint::Evacuation => [WriteKind::DegradedTaint, WriteKind::DegradedUntaint],
    }
}

/// Whether a write of this taint is in flight, or a read of the Node that it waits for.
pub(crate) fn is_busy(own: OwnTaint, incident: &Incident, context: &Context) -> bool {
    context.queue.is_writing(context.task(incident), &kinds(own))
        || context.is_reading(incident, &Read::node(&incident.node), None)
}

/// Adds or removes this taint of ours, if that is due. The write has the whole list of taints, so the API server refuses it if
/// the Node has changed since it was read.
pub(crate) fn write(
    (own, change): (OwnTaint, TaintChange),
    event: Option<Event>,
    incident: &Incident,
    context: &mut Context,
) {
    let [add, remove] = kinds(own);
    let kind = if change == TaintChange::Add { add } else { remove };
    let required = match (own, change) {
        (OwnTaint::Dead, TaintChange::Add) => Some(RequiredVerdict::NeedsRemediation),
        (OwnTaint::Dead, TaintChange::Remove) => Some(RequiredVerdict::Back),
        (OwnTaint::Degraded, TaintChange::Add) => Some(RequiredVerdict::StartsNoPod),
        (OwnTaint::Evacuation, TaintChange::Add) => Some(RequiredVerdict::Heard),
        (OwnTaint::Degraded | OwnTaint::Evacuation, TaintChange::Remove) => Some(RequiredVerdict::StartsPods),
        (_, TaintChange::Lift) => None,
    };
    // The first taint does not wait for the read at the suspicion. The version in the write covers a watch that hangs.
    let is_urgent = kind == WriteKind::Taint;
    let is_due = !context.queue.is_writing(context.task(incident), &[add, remove])
        && (is_urgent || !is_busy(own, incident, context))
        && (own != OwnTaint::Dead || is_read_after_conflict(kind, incident, context))
        && context.is_due(incident, kind, &incident.node);
    let Some(node) = context.nodes.get(incident.subject).filter(|_| is_due) else {
        return;
    };
    let mut taints = match change {
        TaintChange::Add => own.add_to(&node.taints, incident.id),
        TaintChange::Remove | TaintChange::Lift => own.remove_from(&node.taints),
    };
    // Only a write that changes the Node gives it a new version, and so stops a removal that is still on its way. The time
    // also tells a steward that starts later how old an evacuation is.
    if change == TaintChange::Add
        && (taints == node.taints || own == OwnTaint::Evacuation)
        && let Some(taint) = taints.last_mut()
    {
        taint.time_added = Some(http::time(context.wall_ms(context.now)));
    }
    // An evacuation keeps its taint as long as its cause.
    let undoes = change != TaintChange::Add
        && taints != node.taints
        && context
            .sick
            .get(incident.subject)
            .is_none_or(|_| own == OwnTaint::Dead);
    let call = Call::Taints {
        node: node.name.clone(),
        uid: node.uid.clone(),
        resource_version: node.resource_version.clone(),
        taints,
    };
    let precondition = required.map(|required| incident.requires(required, Instant::NEVER));
    context.ensure(
        incident,
        Write::new(kind, call)
            .only_if(precondition)
            .then(event)
            .undoing(undoes),
    );
}

/// Reads the Node after a conflict, and returns whether that is over. Somebody has changed it, perhaps the host to say that it
/// lives, and the watch may hang.
pub(crate) fn is_read_after_conflict(kind: WriteKind, incident: &Incident, context: &mut Context) -> bool {
    let last = context.queue.last(context.task(incident), kind, &incident.node);
    let Some(conflict) = last.filter(|last| last.end == End::Conflict) else {
        return true;
    };
    let reading = context.read(
        &Read::node(&incident.node),
        Fresh::After(conflict.moment),
        None,
        incident,
    );
    reading.is_some_and(|reading| {
        reading.outcome.answer().is_some() || context.reached(reading.arrived_at + RETRY)
    })
}
