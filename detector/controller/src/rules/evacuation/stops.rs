//! What keeps an evacuation from starting, or from going on. It must not spread the disease: a pod or the load may be the cause.

use crate::context::Context;
use crate::know::ledger::budget;
use crate::know::sick::SickNode;
use crate::model::sickness::{Sickness, Stop};
use crate::model::task::Incident;
use crate::rules::shared::planned::{self, Planned};
use crate::write::queue::Event;
use detector_core::identity::MemberId;
use detector_k8s::objects::OwnTaint;

/// Tells the operator. Each steward raises its own alarm, but only the first creates an Event.
pub(super) fn report(stop: Stop, evidence: &str, is_first: bool, incident: &Incident, context: &mut Context) {
    let note = format!(
        "the node is sick ({evidence}), but no pod is moved: {}",
        stop.describe()
    );
    let is_planned = context
        .sick
        .get(incident.subject)
        .is_some_and(|node| is_repair(incident.subject, node, context));
    match (
        stop == Stop::Spreading || (stop == Stop::SameCause && !is_planned),
        is_first,
    ) {
        (true, true) => context.create_event(incident, Event::alarm("EvacuationStopped", note)),
        (true, false) => context.alarm(format!("{}: {note}", incident.node)),
        (false, true) => context.create_event(incident, Event::warning("RemediationHeld", note)),
        (false, false) => {}
    }
}

/// The first stop for this node. None: its pods may be moved.
pub(super) fn find(member: MemberId, node: &SickNode, context: &Context) -> Option<Stop> {
    let others = || context.sick.iter().filter(|(other, _)| *other != member);
    let has_failed = |other: MemberId| {
        let verdict = context.verdicts.get(other);
        verdict.is_some_and(|(_, verdict)| verdict.needs_remediation())
            && !planned::of(other, context).ends_host()
    };
    let is_in_repair = is_repair(member, node, context);
    let faulty = || others().filter(|(id, other)| !is_repair(*id, other, context));
    // Two repairs at once are the upgrade of a pool, whose pods should stay.
    let has_same_cause = |(id, other): (MemberId, &SickNode)| {
        other.shares_cause_with(node) && (is_in_repair || !is_repair(id, other, context))
    };
    let has_spread = || {
        faulty().any(|(_, other)| other.source == Some(member))
            || context.sick.receivers_of(member, context.now).any(has_failed)
    };
    let goes_first = |(id, other): (MemberId, &SickNode)| {
        other.has_turn && (!node.has_turn || (other.order(), id) < (node.order(), member))
    };
    let is_protected = context.hold_of_node(member).is_some() || context.nodes.is_reserved(member);
    Some(
        if is_protected || planned::of(member, context) == Planned::Removal {
            Stop::LeftAlone
        } else if others().any(has_same_cause) {
            Stop::SameCause
        } else if (node.source.is_some() && !is_in_repair) || has_spread() {
            Stop::Spreading
        } else if !context.outage.is_small() {
            Stop::Outage
        } else if others().any(goes_first) {
            Stop::Turn
        } else if !has_place(member, context) {
            Stop::Budget
        } else {
            return None;
        },
    )
}

/// A repair stops services on purpose, so that says nothing about pods, or about nodes without a repair.
fn is_repair(member: MemberId, node: &SickNode, context: &Context) -> bool {
    matches!(node.cause, Sickness::Kubelet | Sickness::Runtime)
        && planned::of(member, context) == Planned::Cordoned
}

/// Whether this node has the taint `degraded` or a cordon in its place, or may get one.
fn has_place(member: MemberId, context: &Context) -> bool {
    let has_taint = |member: MemberId| {
        context.nodes.has_taint(member, OwnTaint::Degraded) || context.is_evacuated(member)
    };
    // A dead node has a budget of its own.
    let takes_place = |other: &&MemberId| {
        has_taint(**other)
            && !context.nodes.has_taint(**other, OwnTaint::Dead)
            && context.is_taint_counted(**other)
    };
    has_taint(member)
        || context.mesh.members.keys().filter(takes_place).count() < budget::limit(context.mesh.size.members)
}
