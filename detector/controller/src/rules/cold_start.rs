//! Keeps our taints from blocking a cold start.
//!
//! Only a steward removes them, and its new pod may need other pods first, such as those of a webhook. These do not tolerate our
//! taints. Nothing of ours runs by then, so stewards must *waive* the taints while they still can.
//!
//! That costs little. A Node that is not Ready has a taint of Kubernetes, which does the same job and ends by itself. A Node
//! that is still Ready in its shutdown is left to Kubernetes, and only if the whole cluster goes down.

use std::collections::BTreeSet;

use crate::context::Context;
use crate::know::mesh::Outlook;
use crate::model::schedule;
use crate::rules::force;
use crate::rules::rule::{Rule, Subject};
use crate::rules::shared::planned;
use crate::rules::shared::taints::{self, TaintChange};
use crate::write::queue::Event;
use detector_core::identity::MemberId;
use detector_core::time::Instant;
use detector_core::verdict::Verdict;
use detector_k8s::objects::ledger::Progress;
use detector_k8s::objects::{Node, OwnTaint};

/// Whether stewards can count on being there when the nodes return. Mere silence does not count, so stewards on both sides of
/// a partition agree.
pub(crate) fn outlook(context: &Context) -> Outlook {
    let mesh = &context.mesh;
    let unready = context.nodes.unready();
    let down: BTreeSet<&str> = unready
        .filter_map(|(member, node)| (node.is_lost || node.reports_shutdown).then_some(member))
        .chain(planned::shutdowns(context))
        .filter(|member| !mesh.retired.contains(member))
        .filter_map(|member| Some(mesh.members.get(&member)?.name.as_str()))
        .collect();
    if down.is_empty() {
        Outlook::Running
    } else if down.len() * 2 + mesh.retired.len() > mesh.members.len() || mesh.are_all_stewards_on(&down) {
        Outlook::GoingDown
    } else if context.webhooks.refuse_stewards(&down, &context.slices) {
        Outlook::Irreplaceable
    } else {
        Outlook::Running
    }
}

/// Whether this member must do without our taint `dead`. A fence needs it, and so does the request for one.
pub(crate) fn is_waived(member: MemberId, context: &Context) -> bool {
    let is_needless = |node: &Node| match context.mesh.outlook {
        // In a slow shutdown, the nodes leave one by one, and never make a majority.
        Outlook::Running => node.is_lost && context.mesh.retired.contains(&member),
        // The webhook itself may wait for a volume that only a forced move frees.
        Outlook::Irreplaceable => {
            node.is_lost
                && !(node.has_volumes && context.config.settings.force.is_some() && !node.is_reserved())
        }
        Outlook::GoingDown => node.is_unready() || planned::of(member, context).is_shutdown(),
    };
    context.nodes.get(member).is_some_and(is_needless)
        && !force::keeps_taint(member, context)
        && !force::has_records(member, context)
}

/// Whether this member has neither our taint `dead` nor a waiver.
pub(crate) fn lacks_taint(member: MemberId, context: &Context) -> bool {
    !context.nodes.has_taint(member, OwnTaint::Dead) && !is_waived(member, context)
}

pub(crate) fn is_needed(member: MemberId, context: &Context) -> bool {
    is_waived(member, context) || needs_taint_again(member, context)
}

/// The rule that lifts the taints of one node, and puts `dead` back if the failure outlasts the waiver. The last steward may
/// have only a moment, so it needs no ledger entry, and also acts on its own host.
#[derive(Debug, Default)]
pub(crate) struct Waiver {
    /// The write that is missing, and since when.
    missing: Option<((OwnTaint, TaintChange), Instant)>,
    /// Number of writes that were missing before. Their pauses grow, because somebody else may undo each one.
    rounds: u32,
}

impl Rule for Waiver {
    fn step(&mut self, subject: &mut Subject<'_>, context: &mut Context) -> bool {
        let write = missing_write(subject.incident.subject, context);
        if self
            .missing
            .take_if(|(missing, _)| Some(*missing) != write)
            .is_some()
        {
            self.rounds = self.rounds.saturating_add(1);
        }
        let Some(write @ (_, change)) = write else {
            return false;
        };
        let (_, since) = *self.missing.get_or_insert((write, context.now));
        if context.reached(schedule::turn_at(
            since + schedule::retry_pause(self.rounds),
            context.mesh.rank,
        )) {
            let note = "the node is down, and no steward may be left to remove the taint when it returns";
            let event = (change == TaintChange::Lift).then(|| Event::normal("TaintWaived", note));
            taints::write(write, event, &subject.incident, context);
        }
        true
    }
}

/// Whether a failure has outlasted its waiver, perhaps that of an earlier steward. Until its entry is `Done`, the steward that
/// works on the node writes the taint.
fn needs_taint_again(member: MemberId, context: &Context) -> bool {
    let entry = context
        .ledger
        .get(member)
        .filter(|entry| entry.progress == Progress::Done);
    entry.is_some_and(|entry| context.verdicts.get(member) == Some((entry.boot, Verdict::Dead)))
        && context.nodes.get(member).is_some_and(Node::is_unready)
        && lacks_taint(member, context)
        && context.hold_of(member).is_none()
        && !context.is_cut_off()
}

fn missing_write(member: MemberId, context: &Context) -> Option<(OwnTaint, TaintChange)> {
    let has = |own| context.nodes.has_taint(member, own);
    if !context.enforces_on(member) {
        return None;
    }
    if !is_waived(member, context) {
        return needs_taint_again(member, context).then_some((OwnTaint::Dead, TaintChange::Add));
    }
    if has(OwnTaint::Dead) {
        return Some((OwnTaint::Dead, TaintChange::Lift));
    }
    // On a node that still runs, the rules of this taint would put it back.
    (has(OwnTaint::Degraded) && context.verdicts.heard_boot(member).is_none())
        .then_some((OwnTaint::Degraded, TaintChange::Lift))
}
