//! Rehearsals: a steward sends the writes of a remediation with `dryRun=All`, while all nodes are well.
//!
//! The API server runs authorization, webhooks and admission policies for such a request, and stores nothing. So a
//! rehearsal finds what would refuse or delay a remediation, also in mode `observe`.
//!
//! ```text
//!  Nodes ─▶ Rehearser ─▶ round ─▶ script (one node) ─▶ reads, dry runs ─▶ Report ─▶ `detector cluster check`
//! ```
//!
//! A rehearsal must not delay a remediation. It has one request open at most, and a suspicion ends it.

pub mod report;
mod round;
mod script;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::time::Duration;

use crate::decide::policy;
use detector_core::judge::JudgeEvent;
use detector_core::time::{Instant, Wall};
use detector_k8s::call::Call;
use detector_k8s::http::Http;
use detector_k8s::objects::{EndpointSlice, Node, OwnTaint};
use detector_k8s::reply::Outcome;
use report::Report;
use round::Round;

/// Time from the start of a steward to its first round. Its watches are complete by then.
const FIRST_ROUND: Duration = Duration::from_secs(15);

/// Pause after a round without a problem.
const INTERVAL: Duration = Duration::from_mins(10);

/// Pause after a round with a problem. An operator who has fixed it waits for the next result.
const INTERVAL_AFTER_PROBLEM: Duration = Duration::from_mins(2);

/// Pause after a round that was interrupted, or that found nothing to write.
const RETRY: Duration = Duration::from_secs(30);

/// No round starts for this time after a suspicion. It is short, because a large cluster has several in a minute.
const QUIET_AFTER_SUSPICION: Duration = Duration::from_secs(5);

/// No round starts for this time after a verdict that needs a remediation.
const QUIET_AFTER_VERDICT: Duration = Duration::from_mins(1);

/// Number of nodes that take their turn in a round.
const NODES_PER_ROUND: usize = 3;

/// Time limit of a request. A webhook has up to 30 s, and only the API server's answer names it.
pub const TIME_LIMIT: Duration = Duration::from_secs(35);

/// A request to the API server. Neither kind changes anything.
#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    /// A read. Its reply is [`Reply::Read`].
    Read(Box<Call>),
    /// A write with `dryRun=All`. Its reply is [`Reply::Status`] or [`Reply::Silence`].
    DryRun(Http),
}

/// How a request ended.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// The outcome of a read.
    Read(Box<Outcome>),
    /// The API server's answer to a dry run.
    Status {
        /// HTTP status code.
        code: u16,
        /// The API server's message, if it refused.
        message: String,
    },
    /// There was no answer, for this reason.
    Silence(String),
}

/// Decides when to rehearse, and on which nodes.
pub struct Rehearser {
    /// Names of the Nodes that stewards may change, by UID. UIDs are random, so neighbours are a random sample.
    nodes: BTreeMap<String, String>,
    /// UID of the Node that had the last turn.
    last_turn: String,
    is_allowed: bool,
    due_at: Instant,
    round: Option<Round>,
    report: Option<Report>,
}

/// Whether stewards would change this Node if it died now.
fn may_change(node: &Node) -> bool {
    let has_failed = node.is_lost || node.own_taint(OwnTaint::Dead).is_some();
    node.has_key && !node.is_observed && !has_failed && policy::why_spared(node, None).is_none()
}

impl Rehearser {
    /// Creates a state machine that knows no Node, and is not allowed to rehearse yet.
    #[must_use]
    pub fn new(now: Instant) -> Self {
        Self {
            nodes: BTreeMap::new(),
            last_turn: String::new(),
            is_allowed: false,
            due_at: now + FIRST_ROUND,
            round: None,
            report: None,
        }
    }

    /// The result of the last complete round.
    #[must_use]
    pub const fn report(&self) -> Option<&Report> {
        self.report.as_ref()
    }

    /// Allows or forbids rehearsals. Only the first steward rehearses, and not while the pause switch is on.
    pub fn set_allowed(&mut self, is_allowed: bool, now: Instant) {
        self.is_allowed = is_allowed;
        if !is_allowed {
            self.interrupt(now);
        }
    }

    /// Handles a new state of a Node.
    pub fn handle_node(&mut self, node: &Node, now: Instant) {
        if may_change(node) {
            self.nodes.insert(node.uid.clone(), node.name.clone());
        } else {
            self.handle_node_gone(&node.uid, now);
        }
    }

    /// Handles a Node that was deleted.
    pub fn handle_node_gone(&mut self, uid: &str, now: Instant) {
        if let Some(name) = self.nodes.remove(uid)
            && self.round.as_ref().is_some_and(|round| round.is_at(&name))
        {
            self.interrupt(now);
        }
    }

    /// Makes way for a remediation that may follow this event.
    pub fn handle_judge_event(&mut self, event: &JudgeEvent, now: Instant) {
        let quiet = match event {
            JudgeEvent::Suspected { .. } => QUIET_AFTER_SUSPICION,
            JudgeEvent::Changed { verdict, .. } if verdict.needs_remediation() => QUIET_AFTER_VERDICT,
            JudgeEvent::Changed { .. }
            | JudgeEvent::Held { .. }
            | JudgeEvent::Outage { .. }
            | JudgeEvent::CutOff(_)
            | JudgeEvent::Lossy { .. }
            | JudgeEvent::PodsUnreachable { .. }
            | JudgeEvent::ConfirmationResult { .. }
            | JudgeEvent::GateProven { .. }
            | JudgeEvent::HealthyRounds { .. } => return,
        };
        self.interrupt(now);
        self.due_at = self.due_at.max(now + quiet);
    }

    fn interrupt(&mut self, now: Instant) {
        if self.round.take().is_some() {
            self.due_at = now + RETRY;
        }
    }

    /// Whether the last request still needs its reply. Otherwise the caller cancels it.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.round.as_ref().is_some_and(Round::is_waiting)
    }

    /// Handles the reply to the last request.
    pub fn handle_reply(&mut self, reply: Reply, now: Instant) {
        if let Some(round) = &mut self.round {
            round.handle_reply(reply, now);
        }
    }

    /// Time at which [`Self::poll_request`] must be called next, if nothing else happens.
    #[must_use]
    pub const fn poll_timeout(&self) -> Instant {
        if self.is_allowed && self.round.is_none() {
            self.due_at
        } else {
            Instant::NEVER
        }
    }

    /// Returns the next request. `slices_on` finds the EndpointSlices with endpoints on a node.
    pub fn poll_request(
        &mut self,
        wall: Wall,
        slices_on: impl Fn(&str) -> Vec<EndpointSlice>,
    ) -> Option<Request> {
        if self.poll_timeout() <= wall.at {
            self.round = Some(Round::new(self.choose_nodes(), wall.at));
        }
        let round = self.round.as_mut().filter(|round| !round.is_waiting())?;
        let request = round.next_request(wall, slices_on);
        if request.is_none() {
            let report = self.round.take()?.finish(wall.ms);
            let pause = if report.writes.is_empty() {
                RETRY
            } else if report.problems.is_empty() {
                INTERVAL
            } else {
                INTERVAL_AFTER_PROBLEM
            };
            self.due_at = wall.at + pause;
            // A round that could read nothing must not hide the problems of the one before.
            if !report.writes.is_empty() || self.nodes.is_empty() {
                self.report = Some(report);
            }
        }
        request
    }

    /// The nodes that had a problem, so that it stays in the report until it is fixed. Then those whose turn it is.
    fn choose_nodes(&mut self) -> VecDeque<String> {
        let problems = self.report.iter().flat_map(|report| &report.problems);
        let again = problems
            .map(|problem| &problem.node)
            .filter(|name| self.nodes.values().any(|known| known == *name));
        let later = (Bound::Excluded(&self.last_turn), Bound::Unbounded);
        let turns: Vec<_> = (self.nodes.range::<String, _>(later).chain(&self.nodes))
            .take(NODES_PER_ROUND)
            .collect();
        let mut chosen = VecDeque::new();
        for name in again.chain(turns.iter().map(|(_, name)| *name)) {
            if !chosen.contains(name) {
                chosen.push_back(name.clone());
            }
        }
        if let Some((uid, _)) = turns.last() {
            self.last_turn.clone_from(uid);
        }
        chosen
    }
}

#[cfg(test)]
mod tests;
