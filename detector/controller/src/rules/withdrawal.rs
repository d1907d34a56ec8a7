//! The label `withdrawn`, by which a load balancer such as MetalLB moves its addresses away from a lost node.
//!
//! An address that moves ends its connections, so the label waits for `move-after`. It needs no ledger entry, and the write
//! that removes our taint removes it too. Stewards cannot see which nodes may announce an address. A node that could still
//! announce one therefore has the label only while all other nodes are well, and while no address depends on its endpoints.

use std::time::Duration;

use crate::context::Context;
use crate::model::api::RequiredVerdict;
use crate::model::schedule::{self, RETRY};
use crate::model::task::Incident;
use crate::rules::cold_start;
use crate::rules::rule::{Rule, Subject};
use crate::rules::shared::failure::FailedNode;
use crate::rules::shared::taints;
use crate::write::queue::Write;
use detector_core::identity::MemberId;
use detector_core::time::Instant;
use detector_core::verdict::Verdict;
use detector_k8s::call::WriteKind;
use detector_k8s::change::NodeChange;
use detector_k8s::objects::ledger::Progress;
use detector_k8s::objects::{Node, OwnTaint, Tie};

/// etcd loses the writes that it has passed to its dead leader, and says so only after seconds. A new try at this pace
/// lands right after the election.
const ELECTION_PACE: Duration = Duration::from_millis(200);

/// Later, the time between these tries is this share of the outage, so that they add little to a slow API server.
const PACE_DIVISOR: u32 = 10;

pub(crate) fn is_needed(member: MemberId, context: &Context) -> bool {
    context.nodes.get(member).is_some_and(|node| node.is_withdrawn)
        || has_taint(member, context)
        || matches!(context.verdicts.get(member), Some((_, Verdict::Dead)))
}

fn has_taint(member: MemberId, context: &Context) -> bool {
    let has = |own| context.nodes.has_taint(member, own);
    has(OwnTaint::Dead) || has(OwnTaint::Evacuation)
}

/// Why the label is set or removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    /// The node is given up, or shuts down.
    Lost,
    Evacuated,
    /// The node lives, and another one is in trouble or could not announce its addresses.
    Needed,
    /// An operator has removed the taint alone.
    Untainted,
}

/// The rule for one node.
#[derive(Debug, Default)]
pub(crate) struct Withdrawal {
    /// Why a write is missing, and since when.
    missing: Option<(Reason, Instant)>,
    /// When the last write was sent, and for which version of the Node.
    sent: (Instant, String),
}

impl Rule for Withdrawal {
    fn step(&mut self, subject: &mut Subject<'_>, context: &mut Context) -> bool {
        // Without a remediation, the incident names no boot.
        let mut incident = subject.incident.clone();
        incident.boot = context
            .verdicts
            .heard_boot(incident.subject)
            .unwrap_or(incident.boot);
        let incident = &incident;
        let Some(node) = context.node_of(incident) else {
            return false;
        };
        let Some(reason) = missing_write(&node, subject.failure.as_deref(), incident, context) else {
            self.missing = None;
            return false;
        };
        self.missing.take_if(|(known, _)| *known != reason);
        let (_, since) = *self.missing.get_or_insert((reason, context.now));
        if context.reached(schedule::turn_at(since, context.mesh.rank_beside(&incident.node))) {
            let node: Node = node.into_owned();
            self.write(reason, &node, incident, context);
        }
        false
    }
}

impl Withdrawal {
    fn write(&mut self, reason: Reason, node: &Node, incident: &Incident, context: &mut Context) {
        let (kind, required) = match reason {
            Reason::Lost => (WriteKind::Withdraw, Some(RequiredVerdict::NeedsRemediation)),
            Reason::Evacuated => (WriteKind::Withdraw, Some(RequiredVerdict::Heard)),
            Reason::Needed | Reason::Untainted => (WriteKind::Reinstate, None),
        };
        let (task, is_withdrawn) = (context.task(incident), kind == WriteKind::Withdraw);
        let brings_taint = is_withdrawn && !has_taint(incident.subject, context);
        let outage = self.missing.map(|(_, since)| context.now.since(since));
        let pace = ELECTION_PACE.max(outage.unwrap_or_default() / PACE_DIVISOR) + context.slowness(2);
        let (sent_at, version) = &self.sent;
        if context.queue.is_writing(task, &[kind])
            && (*version != node.resource_version || (brings_taint && context.reached(*sent_at + pace)))
        {
            context.queue.cancel(task, |of, _| of == kind);
        }
        if !taints::is_read_after_conflict(kind, incident, context) {
            return;
        }
        let taints = brings_taint.then(|| OwnTaint::Dead.add_to(&node.taints, incident.id));
        let write = Write::new(kind, node.change(NodeChange::Label { taints, is_withdrawn }));
        let precondition = required.map(|required| incident.requires(required, Instant::NEVER));
        let undoes = !is_withdrawn
            && context
                .nodes
                .get(incident.subject)
                .is_some_and(|real| real.is_withdrawn);
        if context.ensure(incident, write.only_if(precondition).undoing(undoes)) {
            self.sent = (context.now, node.resource_version.clone());
            if brings_taint {
                context.wake_at(context.now + pace);
            }
        }
    }
}

/// None: the label is as it should be, or this steward cannot tell.
fn missing_write(
    node: &Node,
    failure: Option<&FailedNode>,
    incident: &Incident,
    context: &Context,
) -> Option<Reason> {
    let member = incident.subject;
    let failure = failure.filter(|failure| failure.needs_remediation());
    if node.is_withdrawn && !has_taint(member, context) {
        return Some(Reason::Untainted);
    }
    let may_withdraw = !node.is_withdrawn && !context.is_cut_off() && context.hold_of(member).is_none();
    let entry = context.ledger.get(member);
    let is_revoked = entry.is_some_and(|entry| entry.progress == Progress::Revoked);
    if let Some(failure) = failure {
        let is_due = may_withdraw
            && failure.is_given_up()
            && !is_revoked
            && !cold_start::is_waived(member, context)
            && (has_taint(member, context) || may_bring_taint(node, failure, context));
        return is_due.then_some(Reason::Lost);
    }
    let is_evacuated = context.nodes.has_taint(member, OwnTaint::Evacuation)
        && context.verdicts.heard_boot(member).is_some();
    let verdict = context.verdicts.get(member).map(|(_, verdict)| verdict);
    // The steward that works on it may know better, and a gate may be shut although the node is heard.
    let may_be_lost = verdict
        .is_none_or(|verdict| verdict == Verdict::Unknown || verdict.needs_remediation())
        || (!is_revoked && entry.is_some_and(|entry| Some(entry.boot) == node.boot))
        || node.is_fenced();
    if may_be_lost || !(node.is_withdrawn || (is_evacuated && may_withdraw)) {
        return None;
    }
    // No change of another node runs this rule.
    context.wake_at(context.now + RETRY);
    let mut others = context.nodes.iter().filter(|(other, _)| *other != member);
    let is_needed = others.any(|(other, node)| node.is_lost || is_in_trouble(other, member, context))
        || serves_local_address(node, member, is_evacuated, context);
    match (node.is_withdrawn, is_needed) {
        (true, true) => Some(Reason::Needed),
        (false, false) => Some(Reason::Evacuated),
        (true, false) | (false, true) => None,
    }
}

/// Whether another node cannot be counted on to announce an address of `viewer`. One that is only observed gets no real taint
/// when it fails, so its verdict counts instead.
fn is_in_trouble(other: MemberId, viewer: MemberId, context: &Context) -> bool {
    let has = |own| context.has_taint_for(viewer, other, own);
    let has_failed = || {
        context
            .verdicts
            .get(other)
            .is_some_and(|(_, verdict)| verdict.needs_remediation())
    };
    has(OwnTaint::Dead) || has(OwnTaint::Evacuation) || (!context.enforces_on(other) && has_failed())
}

/// Only a node with a serving endpoint announces an address with `externalTrafficPolicy: Local`. An evacuated node leaves that to
/// the others as long as they have one. After a pause it does not, because their endpoints may be the surplus that is about to go.
fn serves_local_address(node: &Node, member: MemberId, is_evacuated: bool, context: &Context) -> bool {
    let (slices, name) = (&context.slices, &node.name);
    slices.on(name).any(|slice| {
        let (routing, mut endpoints) = (slices.routing_of(slice), slice.endpoints.iter().flatten());
        let has_other =
            || slices.offers_alternative(&slice.service_name(), name, &context.doubtful_nodes(member));
        routing.is_node_local
            && routing.tie >= Some(Tie::LocalAddress)
            && endpoints.any(|endpoint| endpoint.serving && endpoint.node == *name)
            && !(is_evacuated && has_other())
    })
}

/// Whether the taint is overdue, as the leader of etcd may have died with this node.
fn may_bring_taint(node: &Node, failure: &FailedNode, context: &Context) -> bool {
    let Incident { subject, boot, .. } = *failure.incident();
    node.control_plane
        && node.boot.is_none_or(|shown| shown == boot)
        && (context.ledger.is_busy(subject) || context.ledger.get(subject).is_some())
        && failure.is_dead()
        && failure.tainted_at().is_none()
        && context.mesh.has_stewards()
        && context.reached((failure.failed_at() + ELECTION_PACE).max(context.mesh.stale_until))
}
