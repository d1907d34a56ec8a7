//! The writes of our taints, and the moves that they allow.

use crate::context::Context;
use crate::know::cache::Fresh;
use crate::know::group_wait::HANDOVERS_WAIT;
use crate::model::api::RequiredVerdict;
use crate::model::schedule::RETRY;
use crate::model::task::Incident;
use crate::rules::shared::failure::FailedNode;
use crate::write::queue::retry::End;
use crate::write::queue::{Event, Write};
use detector_core::identity::MemberId;
use detector_core::time::Instant;
use detector_k8s::call::{Call, WriteKind};
use detector_k8s::http;
use detector_k8s::objects::ledger::Progress;
use detector_k8s::objects::{OwnTaint, Taint, TaintEffect};
use detector_k8s::read::Read;

/// A write of one of our taints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TaintChange {
    /// It becomes hard, whether the Node has it already or not.
    Add,
    /// It becomes soft, unless it is hard already or a policy refuses that effect.
    AddSoft,
    /// It becomes hard without a verdict, because the node is fenced or has a gate.
    Harden,
    Soften,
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

/// Whether any dead or leaving node whose work is not over has a soft taint, and whether any has a hard one. Real work and that of
/// a dry run do not mix, so only nodes count that are treated like `member`.
pub(crate) fn at_work(member: MemberId, context: &Context) -> [bool; 2] {
    [TaintEffect::Soft, TaintEffect::Hard].map(|effect| {
        context.ledger.entries().iter().any(|entry| {
            entry.progress < Progress::Done
                && !entry.deaf
                && context.nodes.effect(entry.subject, OwnTaint::Dead) == Some(effect)
                && context.batch_of(entry.subject) == context.batch_of(member)
        })
    })
}

/// Whether the taints allow pods to move from this node. That of another node may never turn hard, so the wait for it ends.
pub(crate) fn allows_moves(node: &FailedNode, context: &Context) -> bool {
    let [is_any_soft, _] = at_work(node.subject(), context);
    context.nodes.effect(node.subject(), OwnTaint::Dead) != Some(TaintEffect::Soft)
        && (!is_any_soft || context.reached(node.given_up_at() + HANDOVERS_WAIT + context.slowness(2)))
}

/// Whether a write of this taint is in flight, or a read of the Node that it waits for.
pub(crate) fn is_busy(own: OwnTaint, incident: &Incident, context: &Context) -> bool {
    context.queue.is_writing(context.task(incident), &kinds(own))
        || context.is_reading(incident, &Read::node(&incident.node), None)
}

/// Adds, changes or removes this taint of ours, if that is due. The write has the whole list of taints, so the API server refuses it if
/// the Node has changed since it was read.
pub(crate) fn write(
    (own, change): (OwnTaint, TaintChange),
    event: Option<Event>,
    incident: &Incident,
    context: &mut Context,
) {
    use TaintChange::{Add, AddSoft, Harden, Lift, Remove, Soften};
    let [add, remove] = kinds(own);
    let kind = match change {
        Add | AddSoft | Harden => add,
        Soften => WriteKind::Soften,
        Remove | Lift => remove,
    };
    let required = match (own, change) {
        (OwnTaint::Dead, Add | AddSoft) => Some(RequiredVerdict::NeedsRemediation),
        (OwnTaint::Dead, Remove | Soften) => Some(RequiredVerdict::Back),
        (OwnTaint::Degraded, Add | AddSoft) => Some(RequiredVerdict::StartsNoPod),
        (OwnTaint::Evacuation, Add | AddSoft) => Some(RequiredVerdict::Heard),
        (OwnTaint::Degraded | OwnTaint::Evacuation, Remove | Soften) => Some(RequiredVerdict::StartsPods),
        (_, Lift | Harden) => None,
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
    let known = node.own_taint(own).and_then(Taint::incident);
    let mut taints = match change {
        Add | AddSoft | Harden => own.add_to(&node.taints, incident.id),
        Soften => own.add_to(&node.taints, known.unwrap_or(incident.id)),
        Remove | Lift => own.remove_from(&node.taints),
    };
    let last = context.queue.last(context.task(incident), add, &incident.node);
    let may_be_soft = context.nodes.effect(incident.subject, own) != Some(TaintEffect::Hard)
        && last.is_none_or(|last| last.end != End::Refused);
    if change == Soften || (change == AddSoft && may_be_soft) {
        taints
            .iter_mut()
            .filter(|taint| own.is(taint))
            .for_each(Taint::soften);
    }
    // Only a write that changes the Node gives it a new version, and so stops a removal that is still on its way. The time
    // also tells a steward that starts later how old an evacuation is.
    if kind == add
        && (taints == node.taints || own == OwnTaint::Evacuation)
        && let Some(taint) = taints.last_mut()
    {
        taint.time_added = Some(http::time(context.wall_ms(context.now)));
    }
    // An evacuation keeps its taint as long as its cause.
    let undoes = kind != add
        && taints != node.taints
        && (change != Soften || own.effect_in(&node.taints) == Some(TaintEffect::Hard))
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
