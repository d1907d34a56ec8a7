//! Whether the pods of a living Node allow the proof Gate. This is the [`Survey`] and the rule of the forced move, but it
//! asks for one read at a time and reuses answers, as nobody waits for it.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::Force;
use crate::api::Command;
use crate::context::{Context, Incident};
use crate::decide::candidates::Candidates;
use crate::decide::policy;
use crate::force::coverage::{Coverage, is_stateless};
use crate::force::survey::{Survey, SurveyRead};
use crate::plan::reading_context;
use crate::purpose::{ForceCall, NodeCall, Purpose};
use detector_core::time::Instant;
use detector_k8s::call::Call;
use detector_k8s::objects::Pod;
use detector_k8s::read::Answer;
use detector_k8s::reply::Outcome;

/// An answer about anything but the pods is used for this time, also for other Nodes.
const ANSWER_VALID: Duration = Duration::from_secs(60);

/// The answers of the last minute, each with the time of its arrival. The pace of the reads limits their number.
#[derive(Debug, Default)]
pub(super) struct RecentAnswers(BTreeMap<SurveyRead, (Outcome, Instant)>);

impl RecentAnswers {
    pub(super) fn forget_old(&mut self, now: Instant) {
        self.0.retain(|_, (_, at)| now.since(*at) < ANSWER_VALID);
    }
}

/// The check of one Node.
#[derive(Debug)]
pub(super) struct PodCheck {
    pub(super) incident: Incident,
    survey: Survey,
    /// The reads that the survey still needs. The first one may be in flight.
    reads: VecDeque<(SurveyRead, Call)>,
}

impl PodCheck {
    pub(super) fn new(incident: Incident) -> Self {
        let mut scratch = scratch_context();
        let survey = Survey::start(false, &incident, &mut scratch);
        Self {
            incident,
            survey,
            reads: reads_in(scratch).collect(),
        }
    }

    /// The next read that has no recent answer. None: the check is over.
    pub(super) fn next_call(&mut self, recent: &RecentAnswers) -> Option<Call> {
        loop {
            let (read, call) = self.reads.front().filter(|_| !self.survey.has_failed())?;
            let outcome = match recent.0.get(read) {
                Some((outcome, _)) => outcome.clone(),
                // Only the proof Storage needs this list of the whole cluster.
                None if *read == SurveyRead::Attachments => Outcome::Missing,
                None => return Some(call.clone()),
            };
            self.answer_first(outcome);
        }
    }

    /// Handles the answer to the last call.
    pub(super) fn handle_answer(&mut self, outcome: &Outcome, recent: &mut RecentAnswers, now: Instant) {
        if let Outcome::Done(Answer::Pods(pods)) = outcome {
            return self.answer_first(Outcome::Done(Answer::Pods(deciding_pods(pods))));
        }
        let is_final = matches!(outcome, Outcome::Done(_) | Outcome::Missing | Outcome::Refused(_));
        if let Some((read, _)) = self
            .reads
            .front()
            .filter(|(read, _)| is_final && *read != SurveyRead::Pods)
        {
            recent.0.insert(read.clone(), (outcome.clone(), now));
        }
        self.answer_first(outcome.clone());
    }

    fn answer_first(&mut self, outcome: Outcome) {
        if let Some((read, _)) = self.reads.pop_front() {
            let mut scratch = scratch_context();
            (self.survey).handle_answer(read, outcome, &self.incident, &mut scratch);
            self.reads.extend(reads_in(scratch));
        }
    }

    /// The result of a check that is over. None: a read has failed.
    pub(super) fn allows_gate(&self, context: &Context) -> Option<bool> {
        let candidates = Candidates::new(self.incident.subject, context)?;
        (!self.survey.has_failed())
            .then(|| Coverage::of(&self.survey, candidates, &Force::default()).allows_gate())
    }
}

/// Collects the reads of a survey instead of sending them. It lists no driver, as the gate needs none.
fn scratch_context() -> Context {
    let mut context = reading_context();
    context.config.settings.force = Some(Force::default());
    context
}

fn reads_in(mut scratch: Context) -> impl Iterator<Item = (SurveyRead, Call)> {
    std::iter::from_fn(move || {
        let Command::Call(request) = scratch.take_command()? else {
            return None;
        };
        match scratch.pending.remove(&request.id)?.purpose {
            Purpose::Node(NodeCall::Force(ForceCall::Read(read))) => Some((read, request.call)),
            _ => None,
        }
    })
}

/// The pods as the survey gets them. It gets none if no gate would be worth its price, and it does not learn the owners of
/// stateless pods that can block the proof only by an opt-out. That saves most reads.
fn deciding_pods(pods: &[Pod]) -> Vec<Pod> {
    let may_wait = |pod: &Pod| !pod.finished && !is_stateless(pod) && !policy::belongs_to_node(pod);
    if !pods.iter().any(may_wait) {
        return Vec::new();
    }
    let mut pods = pods.to_vec();
    for pod in pods
        .iter_mut()
        .filter(|pod| is_stateless(pod) && !pod.host_network)
    {
        pod.owner.take_if(|owner| policy::replaces_at_once(owner));
    }
    pods
}
