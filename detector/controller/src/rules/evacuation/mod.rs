//! The evacuation of a node that is sick but alive.
//!
//! 1. The [`diagnosis`] finds a [cause](Sickness) that the option `evacuate` lists.
//! 2. Unless something [stops] it, the node gets our taint `degraded`, with a value that says "evacuation".
//! 3. The [`drain`] hands its pods over, and takes each one out when its replacement is Ready. Agents then redraw for these
//!    [`old_pods`].
//! 4. When the cause has been gone for [`DEGRADED_UNTAINT_AFTER`], the taint is removed. The pods that are still there then
//!    [return](crate::rules::returns::handovers) to their ReplicaSets.
//!
//! The taint and the handed-over pods are all the state that there is, so this needs no ledger entry. Each steward follows the
//! evacuation, and writes in its turn what those before it have not written.
//!
//! A cordon stands in for the taint. Unlike the taint, it lets DaemonSets start their pods, which the repair may need.

mod diagnosis;
mod drain;
mod fate;
pub(crate) mod old_pods;
pub(crate) mod ping_targets;
mod round;
mod signs;
mod stops;

use std::time::Duration;

use crate::context::Context;
use crate::know::sick::SickNode;
use crate::model::incident::Step;
use crate::model::schedule::{RETRY, SLOW_TURN};
use crate::model::sickness::{Sickness, Stop};
use crate::model::task::Incident;
use crate::rules::evacuation::diagnosis::{Diagnosis, Health};
use crate::rules::evacuation::drain::Drain;
use crate::rules::rule::{Rule, Subject};
use crate::rules::shared::planned::{self, Planned};
use crate::rules::shared::taints::{self, TaintChange};
use crate::write::queue::Event;
use detector_core::identity::{BootId, IncidentId, MemberId};
use detector_core::profile::{DEGRADED_UNTAINT_AFTER, POD_NETWORK_DOUBT};
use detector_core::time::Instant;
use detector_k8s::objects::{OwnTaint, Taint};

const OWN: OwnTaint = OwnTaint::Evacuation;

/// Whether a member shows a listed cause, or is being evacuated.
pub(crate) fn is_needed(member: MemberId, context: &Context) -> bool {
    context.is_known(member)
        && (context.is_evacuated(member) || !diagnosis::symptoms(member, context).is_empty())
}

/// The rule that evacuates one node.
#[derive(Debug, Default)]
pub(crate) struct Evacuation {
    /// Created by this steward, or found in the taint. None: the node has been neither sick nor tainted.
    id: Option<IncidentId>,
    diagnosis: Diagnosis,
    /// The health of the node, and since when it has been so.
    health: (Health, Instant),
    /// Whether this steward has seen the node sick.
    was_sick: bool,
    /// The evacuated node from which this one had got pods when it turned sick.
    source: Option<MemberId>,
    /// The stop as it was recorded last, and when. None: nothing is recorded about this sickness.
    recorded: Option<(Option<Stop>, Instant)>,
    /// The work on the pods, while the node has the taint or a cordon in its place.
    drain: Option<Drain>,
    /// Since when it has both.
    cordoned_at: Option<Instant>,
}

impl Rule for Evacuation {
    fn step(&mut self, subject: &mut Subject<'_>, context: &mut Context) -> bool {
        let member = subject.incident.subject;
        self.note_taint(member, context);
        if !is_needed(member, context) {
            context.sick.forget(member);
            if self.id.is_some() {
                context.record(&self.incident(member, context), Step::Closed);
            }
            return false;
        }
        let health = self.diagnosis.step(&self.incident(member, context), context);
        if health != self.health.0 {
            self.handle_change(health, member, context);
        }
        let incident = self.incident(member, context);
        match health {
            Health::Sick(cause) => self.treat(cause, &incident, context),
            Health::Healthy | Health::Unknown => self.end(&incident, context),
        }
        self.leave_to_cordon(&incident, context);
        true
    }

    fn start_again(&mut self, member: MemberId, context: &mut Context) {
        if let Some(drain) = &mut self.drain {
            drain.forget_moves();
            self.cancel_drain(member, context);
        }
    }
}

impl Evacuation {
    fn incident(&self, member: MemberId, context: &Context) -> Incident {
        let boot = context.verdicts.get(member).map_or(BootId(0), |(boot, _)| boot);
        context.incident(self.id.unwrap_or_default(), member, boot)
    }

    /// Starts the work on the pods when the taint appears, and ends it when the taint is gone.
    fn note_taint(&mut self, member: MemberId, context: &mut Context) {
        if !context.nodes.has_taint(member, OWN) {
            if planned::of(member, context) != Planned::Cordoned {
                self.stop_drain(member, context);
            }
            return;
        }
        let taint = context.nodes.get(member).and_then(|node| node.own_taint(OWN));
        let id = taint.and_then(Taint::incident).or(self.id);
        if std::mem::replace(&mut self.id, id) != id {
            // The next record tells the report of this sickness its new id.
            self.recorded = None;
        }
        let started_ms = taint.and_then(Taint::added_ms);
        self.start_drain(started_ms, member, context);
    }

    fn start_drain(&mut self, started_ms: Option<u64>, member: MemberId, context: &mut Context) {
        self.drain.get_or_insert_with(|| Drain::new(started_ms, context));
        context.sick.evacuated.insert(member);
    }

    fn stop_drain(&mut self, member: MemberId, context: &mut Context) {
        context.sick.evacuated.remove(&member);
        if self.drain.take().is_some() {
            self.cancel_drain(member, context);
        }
    }

    /// Removes the taint from a cordoned node. The pause limits the writes if somebody sets it again.
    fn leave_to_cordon(&mut self, incident: &Incident, context: &mut Context) {
        let has_both = context.nodes.has_taint(incident.subject, OWN)
            && planned::of(incident.subject, context) == Planned::Cordoned;
        self.cordoned_at = has_both.then(|| self.cordoned_at.unwrap_or(context.now));
        let turn = RETRY + SLOW_TURN * context.mesh.rank_beside(&incident.node);
        if self.cordoned_at.is_some_and(|at| context.reached(at + turn)) {
            let note = format!(
                "it is cordoned, so its evacuation goes on without the taint: incident {}",
                incident.id
            );
            let event = Event::normal("NodeUntainted", note);
            taints::write((OWN, TaintChange::Lift), Some(event), incident, context);
        }
    }

    fn cancel_drain(&mut self, member: MemberId, context: &mut Context) {
        let incident = self.incident(member, context);
        drain::cancel(&incident, context);
        if let Some(drain) = &mut self.drain {
            drain.restart(context);
        }
    }

    fn handle_change(&mut self, health: Health, member: MemberId, context: &mut Context) {
        (self.health, self.recorded) = ((health, context.now), None);
        context.sick.remove(member);
        self.cancel_drain(member, context);
        // Neither a taint nor its removal may arrive after its reason has gone.
        let task = context.task(&self.incident(member, context));
        context
            .queue
            .cancel(task, |kind, _| taints::kinds(OWN).contains(&kind));
        if let Health::Sick(_) = health {
            self.was_sick = true;
            let boot = self.incident(member, context).boot;
            self.id
                .get_or_insert_with(|| IncidentId::mint(context.config.own, boot, context.now.0));
            if self.drain.is_none() {
                self.source = self.source.or(context.sick.source_of(member, context.now));
            }
        }
    }

    /// Taints the node and moves its pods, unless something stops that.
    fn treat(&mut self, cause: Sickness, incident: &Incident, context: &mut Context) {
        // Other nodes decide about the stops, and no change of theirs runs this rule.
        context.wake_at(context.now + RETRY);
        if !context.mesh.has_stewards() {
            return;
        }
        let member = incident.subject;
        let has_work = self.drain.as_ref().is_none_or(Drain::has_work);
        let has_begun = self.drain.is_some() || context.sick.get(member).is_some_and(|node| node.has_turn);
        let mut node = SickNode {
            cause,
            since: self.health.1,
            source: self.source,
            evacuated_at: self.drain.as_ref().map(Drain::started_at),
            has_turn: has_work && has_begun,
        };
        let stop = stops::find(member, &node, context);
        if stop == Some(Stop::LeftAlone) {
            context.sick.remove(member);
        } else {
            if self.drain.is_none() {
                node.has_turn = stop.is_none();
            }
            context.store_sick_node(member, node);
        }
        // A steward never acts on its own host, but it must know when the turn of that host ends.
        let turn =
            (incident.node != context.config.own_node).then(|| context.mesh.rank_beside(&incident.node));
        if has_work && self.recorded.is_none_or(|(recorded, _)| recorded != stop) {
            self.recorded = Some((stop, context.now));
            let evidence = signs::describe(cause, member, context);
            let step = Step::Sick {
                cause,
                evidence: evidence.clone(),
                stop,
            };
            context.record(incident, step);
            if let Some(stop) = stop {
                self.cancel_drain(member, context);
                stops::report(stop, &evidence, turn == Some(0), incident, context);
            }
        }
        let event = |context: &Context| {
            let (cause, id) = (signs::describe(cause, member, context), incident.id);
            Event::warning(
                "NodeEvacuating",
                format!("the node is sick ({cause}), so its pods are moved: incident {id}"),
            )
        };
        if self.drain.is_none() && stop.is_none() && planned::of(member, context) == Planned::Cordoned {
            self.start_drain(None, member, context);
            if turn == Some(0) {
                context.create_event(incident, event(context));
            }
        }
        if let Some(drain) = &mut self.drain {
            let turn = turn.filter(|_| stop != Some(Stop::LeftAlone));
            drain.step(cause, turn, stop.is_some(), incident, context);
        } else if let Some((turn, (None, since))) = turn.zip(self.recorded)
            && context.reached(since + SLOW_TURN * turn)
        {
            taints::write((OWN, TaintChange::Add), Some(event(context)), incident, context);
        }
    }

    /// Ends the evacuation of a node that has recovered, or that stays Ready while its agent reports nothing.
    fn end(&mut self, incident: &Incident, context: &mut Context) {
        // A steward that has started later cannot see that the pods were unreachable, as none is left to ping.
        let is_blind = !self.was_sick && context.config.settings.evacuate.contains(&Sickness::Pods);
        let wait = if is_blind {
            POD_NETWORK_DOUBT
        } else {
            DEGRADED_UNTAINT_AFTER
        };
        let (member, (health, since)) = (incident.subject, self.health);
        let since = since + SLOW_TURN * context.mesh.rank_beside(&incident.node);
        // The steward on that node may be the last one that has not got the option yet.
        let is_own = incident.node == context.config.own_node && context.mesh.has_other_stewards();
        let has_taint = context.nodes.has_taint(member, OWN);
        if self.drain.is_none() || (is_own && has_taint) || !context.reached(since + wait) {
            return;
        }
        let has_condition = context
            .nodes
            .get(member)
            .is_some_and(|node| node.sick_condition.is_some());
        let change = if health == Health::Healthy && context.verdicts.starts_no_pod(member) == Some(false) {
            TaintChange::Remove
        } else if !has_condition && context.has_outlasted(member, since) {
            TaintChange::Lift
        } else {
            return;
        };
        if has_taint {
            let note = format!(
                "as far as is known, the node is not sick any more: incident {}",
                incident.id
            );
            taints::write(
                (OWN, change),
                Some(Event::normal("NodeUntainted", note)),
                incident,
                context,
            );
        } else {
            self.stop_drain(member, context);
            // No change of the Node runs the step that closes the incident.
            context.after(Duration::ZERO);
        }
    }
}
