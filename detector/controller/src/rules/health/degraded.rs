//! Our taint for a degraded node that can start no pod, because its kubelet or container runtime is down.
//!
//! A steward sets the taint after [`DEGRADED_TAINT_AFTER`] without a break, and removes it after [`DEGRADED_UNTAINT_AFTER`].
//! It is soft at first, so that a slow restart gives the descheduler no reason to evict, and hard after [`SOFT_FOR`].
//!
//! Each steward compares the state of the node with the taints of its Node, in the takeover order. A steward
//! only remembers since when each of them has been so. So a steward that starts continues what others began.
//! Two stewards that disagree write at most once in these times.
//!
//! [`DegradedLimit`] limits how many nodes have the taint at once. A dead or leaving node is handled by other
//! files. Its `degraded` taint then stays as it is until the node is back.
//!
//! A node with planned work needs no such taint, and its repair may need a new pod of a DaemonSet. A Node that stays Ready for
//! minutes loses it too, as our own check is then likely to be wrong.

use std::time::Duration;

use crate::context::Context;
use crate::decide::policy::describe_hold;
use crate::know::ledger::budget::DegradedLimit;
use crate::model::incident::Step;
use crate::model::schedule::{RETRY, SLOW_TURN};
use crate::model::task::{Incident, Task};
use crate::rules::rule::{Rule, Subject};
use crate::rules::shared::planned::{self, Planned};
use crate::rules::shared::taints::{self, TaintChange};
use crate::write::queue::Event;
use detector_core::identity::{BootId, IncidentId, MemberId};
use detector_core::judge::JudgeEvent;
use detector_core::profile::{DEGRADED_TAINT_AFTER, DEGRADED_UNTAINT_AFTER};
use detector_core::time::Instant;
use detector_core::verdict::Hold;
use detector_k8s::objects::{Node, OwnTaint, TaintEffect};

const OWN: OwnTaint = OwnTaint::Degraded;

/// The taint is soft for this time. It ends 45 s after the verdict, which outlasts a slow restart of k3s.
const SOFT_FOR: Duration = Duration::from_secs(35);

/// Whether a member can start no pod, or has our taint for this.
pub(crate) fn is_degraded(member: MemberId, context: &Context) -> bool {
    (context.verdicts.starts_no_pod(member) == Some(true) || context.nodes.has_taint(member, OWN))
        && applies_to(member, context)
}

/// An [evacuation](crate::rules::evacuation) removes its taint itself. A member of a static roster has no Node, and only gets the records.
fn applies_to(member: MemberId, context: &Context) -> bool {
    context.mesh.members.contains_key(&member) && !context.nodes.has_taint(member, OwnTaint::Evacuation)
}

/// The rule that sets and removes the taint.
#[derive(Debug, Default)]
pub(crate) struct DegradedTaint {
    /// Created by this steward, or found in the taint. Its boot can start no pod.
    incident: Option<Incident>,
    /// Whether the node can start no pod. None: nobody knows, or the node needs remediation.
    starts_no_pod: Option<bool>,
    has_taint: bool,
    /// When the taint came or went. A kubelet that crashes in a loop does not restart this time.
    tainted_at: Instant,
    /// Since when both have been so without a break.
    since: Instant,
    /// Since when it is not known to start pods.
    doubted_since: Option<Instant>,
    /// Since when the taint would do no good, whatever the agent reports.
    needless_since: Option<Instant>,
    /// Why the taint is not set, as it was recorded last, and when that is checked again.
    hold: Option<(Hold, Instant)>,
}

impl Rule for DegradedTaint {
    fn step(&mut self, subject: &mut Subject<'_>, context: &mut Context) -> bool {
        let member = subject.incident.subject;
        if !applies_to(member, context) {
            return false;
        }
        let incident = self.observe(member, context);
        if context
            .queue
            .is_writing(context.task(&incident), &taints::kinds(OWN))
        {
            return true;
        }
        let (id, turn) = (incident.id, self.since + SLOW_TURN * context.mesh.rank);
        let is_needless = context.nodes.get(member).is_none()
            || matches!(planned::of(member, context), Planned::Cordoned | Planned::Removal)
            || self
                .doubted_since
                .is_some_and(|since| context.has_outlasted(member, since));
        self.needless_since = is_needless.then(|| self.needless_since.unwrap_or(context.now));
        let is_lift_due = self.needless_since.is_some_and(|since| {
            context.reached(since.max(self.since) + RETRY + SLOW_TURN * context.mesh.rank)
        });
        match (self.starts_no_pod, self.has_taint) {
            (_, true) if is_lift_due => {
                let note = format!(
                    "it is cordoned or being removed, or has stayed Ready for minutes: incident {id}"
                );
                let event = Event::normal("NodeUntainted", note);
                taints::write((OWN, TaintChange::Lift), Some(event), &incident, context);
            }
            (Some(true), false)
                if !is_needless
                    && context.reached(turn + DEGRADED_TAINT_AFTER)
                    && self.may_taint(&incident, context) =>
            {
                let causes = context.verdicts.causes(member);
                let causes: Vec<String> = causes.iter().map(|cause| cause.to_string()).collect();
                let note = format!("no pod can start there ({}): incident {id}", causes.join(", "));
                taints::write(
                    (OWN, TaintChange::AddSoft),
                    Some(Event::warning("NodeTainted", note)),
                    &incident,
                    context,
                );
            }
            (Some(true), true)
                if context.nodes.effect(member, OWN) == Some(TaintEffect::Soft)
                    && context.hold_of(member).is_none()
                    && context.reached(self.tainted_at + SOFT_FOR + SLOW_TURN * context.mesh.rank) =>
            {
                taints::write((OWN, TaintChange::Add), None, &incident, context);
            }
            (Some(false), true) if context.reached(turn + DEGRADED_UNTAINT_AFTER) => {
                let note = format!("as far as is known, pods can start there again: incident {id}");
                taints::write(
                    (OWN, TaintChange::Remove),
                    Some(Event::normal("NodeUntainted", note)),
                    &incident,
                    context,
                );
            }
            (Some(true), _) | (_, true) => {}
            (_, false) => {
                context.record(&incident, Step::Closed);
                return false;
            }
        }
        true
    }
}

impl DegradedTaint {
    /// Notes whether the node can start pods, and whether its Node has the taint. Returns the incident.
    fn observe(&mut self, member: MemberId, context: &mut Context) -> Incident {
        let (now, starts_no_pod) = (context.now, context.verdicts.starts_no_pod(member));
        let has_taint = context.nodes.has_taint(member, OWN);
        self.doubted_since = (starts_no_pod != Some(false)).then(|| self.doubted_since.unwrap_or(now));
        let boot = context.verdicts.get(member).map_or(BootId(0), |(boot, _)| boot);
        let taint = context.nodes.get(member).and_then(|node| node.own_taint(OWN));
        let of_taint = taint.map(|taint| taint.incident().unwrap_or_default());
        let incident = self.incident.get_or_insert_with(|| {
            let id = of_taint.unwrap_or_else(|| IncidentId::mint(context.config.own, boot, now.0));
            context.incident(id, member, boot)
        });
        if starts_no_pod == Some(true) && incident.boot != boot {
            // The problem of the boot before is over, even if no steward has seen its end.
            (incident.boot, self.since) = (boot, now);
        }
        if self.has_taint != has_taint {
            (self.has_taint, self.since, self.tainted_at) = (has_taint, now, now);
            // The steward that set the taint has also chosen the incident.
            incident.id = of_taint.filter(|_| has_taint).unwrap_or(incident.id);
        }
        if self.starts_no_pod != starts_no_pod {
            (self.starts_no_pod, self.since, self.hold) = (starts_no_pod, now, None);
            if let Some(JudgeEvent::Changed {
                subject,
                verdict,
                causes,
                evidence,
                at,
                ..
            }) = &context.turn.judge_event
                && (*subject, starts_no_pod) == (member, Some(true))
            {
                let step = Step::Verdict {
                    verdict: *verdict,
                    causes: *causes,
                    evidence: evidence.clone(),
                    heard_by: None,
                    reports: Vec::new(),
                    move_after: None,
                };
                context.queue.record(incident, step, *at);
            }
        }
        incident.clone()
    }

    /// Whether the write is due and no hold stops it. It then counts for the limit. A new hold is recorded once.
    fn may_taint(&mut self, incident: &Incident, context: &mut Context) -> bool {
        let [kind, _] = taints::kinds(OWN);
        if !context.is_due(incident, kind, &incident.node)
            || self.hold.is_some_and(|(_, until)| !context.reached(until))
        {
            return false;
        }
        let member = context.mesh.members.get(&incident.subject);
        let zone = member.map(|member| member.zone.clone()).unwrap_or_default();
        let mut limit = context
            .turn
            .degraded
            .take()
            .unwrap_or_else(|| count(context.task(incident), context));
        let is_reserved = context.nodes.is_reserved(incident.subject);
        let hold = context
            .hold_of(incident.subject)
            .or(is_reserved.then_some(Hold::ControlPlane))
            .or_else(|| limit.hold(&zone));
        match hold {
            None => limit.add_tainted(&zone),
            Some(hold) if self.hold.is_some_and(|(last, _)| last == hold) => {}
            Some(hold) => {
                let why = match hold {
                    Hold::Storm => "too many nodes have this problem at once",
                    Hold::Budget => "the maximum number of nodes has the taint; the node waits for its turn",
                    _ => describe_hold(hold),
                };
                let note = format!("no pod can start there, but the taint is not set: {why}");
                context.report_hold(incident, hold, note);
            }
        }
        context.turn.degraded = Some(limit);
        self.hold = hold.map(|hold| (hold, context.after(RETRY).at));
        hold.is_none()
    }
}

/// Counts the nodes that the limit depends on.
fn count(task: Task, context: &Context) -> DegradedLimit {
    let mut limit = DegradedLimit::default();
    for (&subject, member) in &context.mesh.members {
        let node = context.nodes.get(subject);
        let is_reserved = node.map_or(member.control_plane, Node::is_reserved);
        if is_reserved
            || (context.nodes.has_taint(subject, OwnTaint::Dead) && context.is_taint_counted(subject))
        {
            continue;
        }
        limit.add_node(&member.zone);
        let is_writing = context
            .queue
            .is_writing(Task { subject, ..task }, &taints::kinds(OWN));
        let has_taint =
            (is_writing || context.nodes.has_taint(subject, OWN)) && context.is_taint_counted(subject);
        let is_down = context.verdicts.starts_no_pod(subject) == Some(true)
            && planned::of(subject, context) == Planned::Nothing;
        if has_taint || is_down {
            limit.add_degraded();
        }
        if has_taint {
            limit.add_tainted(&member.zone);
        }
    }
    limit
}
