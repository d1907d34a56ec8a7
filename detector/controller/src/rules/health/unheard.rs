//! Ends the taint of a degraded or evacuated node while this steward is cut off from the mesh, as when no agent runs at all.
//! The rules that own these taints need verdicts, so they rest then.
//!
//! The Node must stay Ready for minutes. The steward tries this only once: if the taint comes back, another one knows more.

use crate::context::Context;
use crate::model::schedule::SLOW_TURN;
use crate::rules::rule::{Rule, Subject};
use crate::rules::shared::taints::{self, TaintChange};
use crate::write::queue::Event;
use detector_core::identity::MemberId;
use detector_core::time::Instant;
use detector_k8s::objects::OwnTaint;

pub(crate) fn is_needed(member: MemberId, context: &Context) -> bool {
    (context.is_evacuated(member) || context.nodes.has_taint(member, OwnTaint::Degraded))
        && context.is_cut_off()
}

/// The rule for one node.
#[derive(Debug, Default)]
pub(crate) struct Unheard {
    since: Option<Instant>,
    is_done: bool,
}

impl Rule for Unheard {
    fn step(&mut self, Subject { incident, .. }: &mut Subject<'_>, context: &mut Context) -> bool {
        let member = incident.subject;
        let Some(node) = context.nodes.get(member).filter(|_| context.is_cut_off()) else {
            return false;
        };
        let turn = *self.since.get_or_insert(context.now) + SLOW_TURN * context.mesh.rank;
        if self.is_done || node.sick_condition.is_some() || !context.has_outlasted(member, turn) {
            return true;
        }
        let mut taints = [OwnTaint::Evacuation, OwnTaint::Degraded].into_iter();
        if let Some(own) = taints.find(|own| context.nodes.has_taint(member, *own)) {
            let note = "this steward hears too few agents, and the node has stayed Ready for minutes";
            taints::write(
                (own, TaintChange::Lift),
                Some(Event::normal("NodeUntainted", note)),
                incident,
                context,
            );
        } else {
            context.sick.forget(member);
            self.is_done = true;
        }
        true
    }
}
