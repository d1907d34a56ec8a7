//! The Node's condition `Reachable`, for operators and other controllers. A steward writes it only if it
//! differs from the verdict. So a restart of the steward repeats nothing and loses nothing.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use crate::api::RequiredVerdict;
use crate::context::{Context, Incident};
use crate::purpose::Purpose;
use crate::schedule::{RETRY, SLOW_TURN};
use detector_core::identity::MemberId;
use detector_core::time::Instant;
use detector_core::verdict::Verdict;
use detector_k8s::call::Call;
use detector_k8s::change::reachable_condition;
use detector_k8s::reply::Outcome;

/// Minimum age of a verdict before it is written to the Node. It prevents constant writes on a lossy link. The writes of
/// a remediation also go first.
const MIN_AGE: Duration = Duration::from_secs(1);

/// The same for `Degraded`. A container runtime or network agent that restarts is back by then. The taint for
/// this verdict comes later.
const MIN_AGE_DEGRADED: Duration = Duration::from_secs(5);

/// A verdict that is to be written to the Node's condition.
#[derive(Clone, Debug, PartialEq)]
struct ConditionUpdate {
    verdict: Verdict,
    since: Instant,
    in_flight: bool,
}

impl ConditionUpdate {
    /// When a steward of this rank writes the condition. While a write is in flight, no other one starts.
    fn due(&self, rank: u32) -> Instant {
        let min_age = match self.verdict {
            _ if self.in_flight => return Instant::NEVER,
            Verdict::Degraded => MIN_AGE_DEGRADED,
            _ => MIN_AGE,
        };
        self.since + min_age + SLOW_TURN * rank
    }
}

/// Reason of the Event about a verdict, and whether it is a warning.
const fn event_reason(verdict: Verdict) -> (&'static str, bool) {
    match verdict {
        Verdict::Unknown => ("NodeNotHeardYet", false),
        Verdict::Alive => ("NodeHeard", false),
        Verdict::Degraded => ("NodeDegraded", true),
        Verdict::Away => ("AgentAway", false),
        Verdict::Partial => ("NodePartlyHeard", true),
        Verdict::Deaf => ("NodeDeaf", true),
        Verdict::Leaving => ("NodeLeaving", false),
        Verdict::Dead => ("NodeDead", true),
    }
}

/// Whether the Node's condition differs from the verdict. A healthy node needs no condition.
fn is_outdated(subject: MemberId, verdict: Verdict, context: &Context) -> bool {
    match context.nodes.reachable(subject) {
        None => !matches!(verdict, Verdict::Unknown | Verdict::Alive | Verdict::Away),
        Some(reason) => reason != reachable_condition(verdict).0,
    }
}

/// All conditions that are to be written.
#[derive(Debug, Default)]
pub(crate) struct Conditions(BTreeMap<MemberId, ConditionUpdate>);

impl Conditions {
    /// Compares the verdict with the Node's condition, and queues a write if they differ.
    pub(crate) fn check(&mut self, subject: MemberId, context: &Context) {
        let Some((_, verdict)) = context.verdicts.get(subject) else {
            return;
        };
        let old = self.0.get(&subject);
        if old.is_some_and(|update| update.verdict == verdict) {
            return;
        }
        let in_flight = old.is_some_and(|update| update.in_flight);
        if in_flight || is_outdated(subject, verdict, context) {
            let update = ConditionUpdate {
                verdict,
                since: context.now,
                in_flight,
            };
            self.0.insert(subject, update);
        } else {
            self.0.remove(&subject);
        }
    }

    /// Removes what is queued for this member.
    pub(crate) fn remove(&mut self, subject: MemberId) {
        self.0.remove(&subject);
    }

    /// Removes the members that do not exist any more.
    pub(crate) fn keep(&mut self, is_known: impl Fn(MemberId) -> bool) {
        self.0.retain(|&subject, _| is_known(subject));
    }

    /// When the next condition is written.
    pub(crate) fn deadline(&self, rank: u32) -> Instant {
        let due = self.0.values().map(|update| update.due(rank));
        due.min().unwrap_or(Instant::NEVER)
    }

    /// The members whose conditions are due.
    pub(crate) fn due(&self, context: &Context) -> Vec<MemberId> {
        let due = self.0.iter();
        let due = due.filter(|(_, update)| context.now >= update.due(context.rank));
        due.map(|(&subject, _)| subject).collect()
    }

    /// Writes the condition of one node.
    pub(crate) fn write(&mut self, incident: &Incident, context: &mut Context) {
        let subject = incident.subject;
        let Some(update) = self.0.get_mut(&subject) else {
            return;
        };
        let verdict = update.verdict;
        let node = context.nodes.get(subject);
        let Some(node) = node.filter(|_| is_outdated(subject, verdict, context)) else {
            self.0.remove(&subject);
            return;
        };
        update.in_flight = true;
        let call = Call::Condition {
            node: node.name.clone(),
            uid: node.uid.clone(),
            verdict,
            at_ms: context.wall_ms(context.now),
        };
        let guard = incident.guard(RequiredVerdict::Exactly(verdict), Instant::NEVER);
        context.send(incident, Some(guard), call, Purpose::Condition(verdict));
    }

    /// Handles the answer to a write of the condition.
    pub(crate) fn handle_answer(
        &mut self,
        incident: &Incident,
        verdict: Verdict,
        outcome: &Outcome,
        context: &mut Context,
    ) {
        let is_done = matches!(outcome, Outcome::Done(_));
        let Some(update) = self.0.get_mut(&incident.subject) else {
            return;
        };
        update.in_flight = false;
        let is_final = matches!(outcome, Outcome::Missing | Outcome::Refused(_));
        if update.verdict == verdict && (is_done || is_final) {
            self.0.remove(&incident.subject);
        } else if !is_done {
            update.since = context.now + RETRY;
        }
        if is_done {
            let (reason, is_warning) = event_reason(verdict);
            let mut note = String::from(reachable_condition(verdict).0);
            for cause in context.verdicts.causes(incident.subject).iter() {
                // Writing to a String does not fail.
                let _ = write!(note, ", {cause}");
            }
            let _ = write!(note, ": incident {}", incident.id);
            context.create_event(incident, is_warning, reason, note);
        }
    }
}
