//! What keeps an evacuation from starting, or from going on. It must not spread the disease: a pod or the load may be the cause.

use serde::{Deserialize, Serialize};

use crate::context::Context;
use crate::evacuation::sickness::Sickness;
use crate::ledger::budget;
use crate::planned::{self, Planned};
use crate::queue::Event;
use crate::stores::sick::SickNode;
use crate::task::Incident;
use detector_core::identity::MemberId;
use detector_k8s::objects::OwnTaint;

/// Why no pod of a sick node is moved now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stop {
    /// The Node has opted out, is protected, or is being removed.
    LeftAlone,
    /// A second node shows the same cause.
    SameCause,
    /// This node turned sick after it got evacuated pods, or a node that got its pods has failed.
    Spreading,
    /// More than a third of the members are silent.
    Outage,
    /// An older steward would undo the evacuation.
    OlderSteward,
    /// Another node is being evacuated.
    Turn,
    /// As many nodes as allowed have the taint `degraded`.
    Budget,
}

impl Stop {
    pub(crate) const fn describe(self) -> &'static str {
        match self {
            Self::LeftAlone => "it has opted out, is protected, or is being removed",
            Self::SameCause => "a second node shows the same cause, so the cause may not be the node",
            Self::Spreading => "a node has failed after it got evacuated pods, so these may be the cause",
            Self::Outage => "more than a third of the nodes are silent",
            Self::OlderSteward => "a steward of an older version is still running",
            Self::Turn => "another node is being evacuated",
            Self::Budget => "the maximum number of nodes has the taint degraded",
        }
    }

    /// Tells the operator. Each steward raises its own alarm, but only the first creates an Event.
    pub(super) fn report(self, evidence: &str, is_first: bool, incident: &Incident, context: &mut Context) {
        let note = format!(
            "the node is sick ({evidence}), but no pod is moved: {}",
            self.describe()
        );
        match (matches!(self, Self::SameCause | Self::Spreading), is_first) {
            (true, true) => context.create_event(incident, Event::alarm("EvacuationStopped", note)),
            (true, false) => context.alarm(format!("{}: {note}", incident.node)),
            (false, true) => context.create_event(incident, Event::warning("RemediationHeld", note)),
            (false, false) => {}
        }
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
    // A repair stops services on purpose, so that says nothing about other nodes or about pods.
    let is_repair = |member, node: &SickNode| {
        matches!(node.cause, Sickness::Kubelet | Sickness::Runtime)
            && planned::of(member, context) == Planned::Cordoned
    };
    let faulty = || others().filter(|(id, other)| !is_repair(*id, other));
    let has_spread = || {
        faulty().any(|(_, other)| other.source == Some(member))
            || context.sick.receivers_of(member, context.now).any(has_failed)
    };
    let goes_first = |(id, other): (MemberId, &SickNode)| {
        other.has_turn && (!node.has_turn || (other.order(), id) < (node.order(), member))
    };
    Some(
        if context.hold_of_node(member).is_some() || planned::of(member, context) == Planned::Removal {
            Stop::LeftAlone
        } else if faulty().any(|(_, other)| other.shares_cause_with(node)) {
            Stop::SameCause
        } else if (node.source.is_some() && !is_repair(member, node)) || has_spread() {
            Stop::Spreading
        } else if !context.outage.is_small() {
            Stop::Outage
        } else if !context.are_all_stewards_current() {
            Stop::OlderSteward
        } else if others().any(goes_first) {
            Stop::Turn
        } else if !has_place(member, context) {
            Stop::Budget
        } else {
            return None;
        },
    )
}

/// Whether this node has the taint `degraded`, or may get it.
fn has_place(member: MemberId, context: &Context) -> bool {
    let has_taint = |member: MemberId| context.nodes.has_taint(member, OwnTaint::Degraded);
    // A node that is only observed takes no place, and a dead one has a budget of its own.
    let takes_place = |other: &&MemberId| {
        has_taint(**other)
            && !context.nodes.has_taint(**other, OwnTaint::Dead)
            && (context.is_dry_run() || !context.is_dry_run_on(**other))
    };
    has_taint(member)
        || context.members.keys().filter(takes_place).count() < budget::limit(context.size.members)
}
