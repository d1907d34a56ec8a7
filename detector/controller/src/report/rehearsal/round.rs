//! One round: it reads about one node after another, tries their writes, and judges the answers.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use super::report::{Fault, MAX_PROBLEMS, Problem, Report, SLOW, Write};
use super::script::{Script, Trial};
use super::{Reply, Request};
use detector_core::time::{Instant, Wall};
use detector_k8s::call::build_request;
use detector_k8s::http::Http;
use detector_k8s::objects::EndpointSlice;
use detector_k8s::reply::Outcome;
use detector_k8s::reply::Refuser;

/// No request starts later in a round. Its facts would be too old, and an operator waits for the result.
const MAX_LENGTH: Duration = Duration::from_mins(1);

/// A round ends after this number of writes.
const MAX_WRITES: usize = 100;

/// Longest message in a report, in characters.
const MAX_MESSAGE: usize = 400;

/// The work on one node.
enum NodeWork {
    Reading(Box<Script>),
    /// The first trial is sent next.
    Writing(VecDeque<Trial>),
}

pub(super) struct Round {
    /// The nodes that come later.
    nodes: VecDeque<String>,
    /// Name of the present node.
    node: String,
    work: NodeWork,
    ends_at: Instant,
    /// When the open request was sent.
    sent_at: Option<Instant>,
    /// Whether the first trial has failed once. A cold connection to a webhook is slow, so only a second try counts.
    has_failed_once: bool,
    /// Kind, namespace and group of the writes that have a result.
    tried: BTreeSet<(Write, String, String)>,
    report: Report,
}

impl Round {
    pub(super) fn new(nodes: VecDeque<String>, now: Instant) -> Self {
        Self {
            nodes,
            node: String::new(),
            work: NodeWork::Writing(VecDeque::new()),
            ends_at: now + MAX_LENGTH,
            sent_at: None,
            has_failed_once: false,
            tried: BTreeSet::new(),
            report: Report::default(),
        }
    }

    pub(super) fn is_at(&self, node: &str) -> bool {
        self.node == node
    }

    pub(super) const fn is_waiting(&self) -> bool {
        self.sent_at.is_some()
    }

    pub(super) fn finish(self, finished_ms: u64) -> Report {
        Report {
            finished_ms,
            ..self.report
        }
    }

    /// The next request. None: the round is over.
    pub(super) fn next_request(
        &mut self,
        wall: Wall,
        slices_on: impl Fn(&str) -> Vec<EndpointSlice>,
    ) -> Option<Request> {
        let is_full = self.tried.len() >= MAX_WRITES || self.report.problems.len() >= MAX_PROBLEMS;
        if (is_full || wall.at >= self.ends_at) && !self.has_failed_once {
            return None;
        }
        let request = loop {
            match &mut self.work {
                NodeWork::Reading(script) => match script.next_read() {
                    Some(call) => break Request::Read(Box::new(call.clone())),
                    None => self.work = NodeWork::Writing(script.trials(&slices_on(&self.node), wall.ms)),
                },
                NodeWork::Writing(trials) => match trials.front() {
                    Some(trial) if is_known(trial, &self.tried, &self.report) => drop(trials.pop_front()),
                    Some(trial) => break Request::DryRun(dry_run(build_request(&trial.call, ""))),
                    None => {
                        self.node = self.nodes.pop_front()?;
                        self.work = NodeWork::Reading(Box::new(Script::new(&self.node)));
                    }
                },
            }
        };
        self.sent_at = Some(wall.at);
        Some(request)
    }

    pub(super) fn handle_reply(&mut self, reply: Reply, now: Instant) {
        let Some(took) = self.sent_at.take().map(|sent_at| now.since(sent_at)) else {
            return;
        };
        let trials = match &mut self.work {
            NodeWork::Reading(script) => {
                return script.handle_outcome(match reply {
                    Reply::Read(outcome) => *outcome,
                    Reply::Status { message, .. } | Reply::Silence(message) => Outcome::GaveUp(message),
                });
            }
            NodeWork::Writing(trials) => trials,
        };
        let Some(trial) = trials.pop_front() else {
            return;
        };
        let is_second_try = std::mem::take(&mut self.has_failed_once);
        match judge(trial.write, reply, took) {
            Finding::Inconclusive => return,
            Finding::Passed => {}
            Finding::Failed(_) if !is_second_try => {
                self.has_failed_once = true;
                return trials.push_front(trial);
            }
            Finding::Failed(fault) => self.report.problems.push(Problem {
                write: trial.write,
                node: self.node.clone(),
                namespace: trial.namespace.clone(),
                name: trial.name,
                took_ms: u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
                fault,
            }),
        }
        self.report.nodes.insert(self.node.clone());
        *self.report.writes.entry(trial.write).or_default() += 1;
        self.tried.insert((trial.write, trial.namespace, trial.group));
    }
}

/// Whether a trial would show nothing new: one like it was tried, or its kind has a problem in its namespace.
fn is_known(trial: &Trial, tried: &BTreeSet<(Write, String, String)>, report: &Report) -> bool {
    let mut problems = report.problems.iter();
    problems.any(|problem| problem.write == trial.write && problem.namespace == trial.namespace)
        || tried.contains(&(trial.write, trial.namespace.clone(), trial.group.clone()))
}

/// The same patch, of which the API server stores nothing.
fn dry_run(mut patch: Http) -> Http {
    patch.path.push(if patch.path.contains('?') { '&' } else { '?' });
    patch.path.push_str("dryRun=All");
    patch
}

/// What a dry run has shown.
enum Finding {
    Passed,
    /// The object has changed or gone since it was read.
    Inconclusive,
    Failed(Fault),
}

fn judge(write: Write, reply: Reply, took: Duration) -> Finding {
    let shorten = |text: String| text.chars().take(MAX_MESSAGE).collect();
    let (code, message) = match reply {
        Reply::Status { code, message } => (code, message),
        Reply::Silence(reason) => {
            return Finding::Failed(Fault::Unanswered {
                reason: shorten(reason),
            });
        }
        Reply::Read(_) => return Finding::Inconclusive,
    };
    // A failed `test` of a JSON patch gives 422. But webhooks and policies can choose their code.
    let has_changed = matches!((code, write), (404 | 409, _) | (422, Write::Slice));
    match code {
        200..=299 if took > SLOW => Finding::Failed(Fault::Slow),
        200..=299 => Finding::Passed,
        _ if has_changed && Refuser::of(&message).is_none() => Finding::Inconclusive,
        _ => Finding::Failed(Fault::Refused {
            code,
            message: shorten(message),
        }),
    }
}
