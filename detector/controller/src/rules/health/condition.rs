//! The Node's condition `Reachable`, for operators and other controllers. A steward writes it only if it
//! differs from the verdict. So a restart of the steward repeats nothing and loses nothing.

use std::time::Duration;

use crate::context::Context;
use crate::model::api::RequiredVerdict;
use crate::model::schedule::SLOW_TURN;
use crate::model::task::Incident;
use crate::rules::rule::{Rule, Subject};
use crate::write::queue::retry::End;
use crate::write::queue::{Event, Write};
use detector_core::identity::MemberId;
use detector_core::time::Instant;
use detector_core::verdict::Verdict;
use detector_k8s::call::{Call, WriteKind};
use detector_k8s::change::reachable_condition;

/// Minimum age of a verdict before it is written to the Node. It prevents constant writes on a lossy link. The writes of
/// a remediation also go first.
const MIN_AGE: Duration = Duration::from_secs(1);

/// The same for `Degraded`. A container runtime or network agent that restarts is back by then. The taint for
/// this verdict comes later.
const MIN_AGE_DEGRADED: Duration = Duration::from_secs(5);

/// Whether the Node's condition differs from the verdict. A healthy node needs no condition, and a split of a large cluster
/// causes no write for each of its nodes.
pub(crate) fn is_outdated(member: MemberId, context: &Context) -> bool {
    let verdict = context
        .verdicts
        .get(member)
        .filter(|_| context.mesh.members.contains_key(&member));
    verdict.is_some_and(|(_, verdict)| match context.nodes.reachable(member) {
        _ if verdict == Verdict::Alive && is_misleading(member, context) => true,
        _ if verdict == Verdict::Partial && context.outage.is_wide() => false,
        None => !matches!(verdict, Verdict::Unknown | Verdict::Alive | Verdict::Away),
        Some(reason) => reason != reachable_condition(verdict).0,
    })
}

/// Whether the real condition, and not that of a dry run, is wrong for a healthy node.
fn is_misleading(member: MemberId, context: &Context) -> bool {
    let reason = context
        .nodes
        .get(member)
        .and_then(|node| node.reachable.as_deref());
    reason.is_some_and(|reason| reason != reachable_condition(Verdict::Alive).0)
}

/// The rule that writes the condition.
#[derive(Debug, Default)]
pub(crate) struct Condition {
    /// The verdict, and since when it is to be written.
    wanted: Option<(Verdict, Instant)>,
    /// The verdict in the last write, and the version that the Node had then.
    sent: Option<(Verdict, String)>,
}

impl Rule for Condition {
    fn step(&mut self, Subject { incident, .. }: &mut Subject<'_>, context: &mut Context) -> bool {
        let (member, task, kind) = (incident.subject, context.task(incident), WriteKind::Condition);
        let (Some((_, verdict)), Some(node)) = (context.verdicts.get(member), context.nodes.get(member))
        else {
            return false;
        };
        self.wanted.take_if(|(wanted, _)| *wanted != verdict);
        let (_, since) = self.wanted.get_or_insert((verdict, context.now));
        if context.queue.is_writing(task, &[kind]) {
            return true;
        }
        match (context.queue.last(task, kind, &node.name), &self.sent) {
            (Some(last), _) if matches!(last.end, End::Conflict | End::Failed) => {
                *since = last.retry_at.max(*since);
            }
            // Only a new state of the Node can show that the write is needed again.
            (Some(_), Some((sent, version))) if *sent == verdict && *version == node.resource_version => {
                return false;
            }
            (Some(_), Some((sent, _))) if *sent == verdict => *since = context.now,
            _ => {}
        }
        context.queue.take_ended(task, &[kind]);
        let min_age = if verdict == Verdict::Degraded {
            MIN_AGE_DEGRADED
        } else {
            MIN_AGE
        };
        if !is_outdated(member, context) || !context.reached(*since + min_age + SLOW_TURN * context.mesh.rank)
        {
            return false;
        }
        let undoes = verdict == Verdict::Alive && is_misleading(member, context);
        self.sent = Some((verdict, node.resource_version.clone()));
        let call = Call::Condition {
            node: node.name.clone(),
            uid: node.uid.clone(),
            verdict,
            at_ms: context.wall_ms(context.now),
        };
        let precondition = incident.requires(RequiredVerdict::Exactly(verdict), Instant::NEVER);
        let event = event(verdict, incident, context);
        context.ensure(
            incident,
            Write::new(kind, call)
                .only_if(precondition)
                .then(event)
                .undoing(undoes),
        )
    }
}

/// The Event about a verdict.
fn event(verdict: Verdict, incident: &Incident, context: &Context) -> Event {
    let mut words = vec![reachable_condition(verdict).0.to_owned()];
    words.extend(
        context
            .verdicts
            .causes(incident.subject)
            .iter()
            .map(|cause| cause.to_string()),
    );
    let note = format!("{}: incident {}", words.join(", "), incident.id);
    match verdict {
        Verdict::Unknown => Event::normal("NodeNotHeardYet", note),
        Verdict::Alive => Event::normal("NodeHeard", note),
        Verdict::Degraded => Event::warning("NodeDegraded", note),
        Verdict::Away => Event::normal("AgentAway", note),
        Verdict::Partial => Event::warning("NodePartlyHeard", note),
        Verdict::Deaf => Event::warning("NodeDeaf", note),
        Verdict::Leaving => Event::normal("NodeLeaving", note),
        Verdict::Dead => Event::warning("NodeDead", note),
    }
}
