//! Whether the pods of a living Node allow the proof Gate. This is the [`Survey`] and the rule of the forced move, but it
//! asks for one read at a time and reuses answers, as nobody waits for it.

use crate::context::Context;
use crate::decide::coverage::{Coverage, is_stateless};
use crate::decide::policy;
use crate::decide::survey::Survey;
use crate::know::cache::{Fresh, LONGEST_AGE};
use crate::model::settings::Force;
use crate::model::task::{Incident, Moment};
use detector_k8s::objects::{Pod, WorkloadKind};
use detector_k8s::read::{Answer, Read};
use detector_k8s::reply::Outcome;

/// The check of one Node.
#[derive(Debug)]
pub(super) struct PodCheck {
    pub(super) incident: Incident,
    survey: Survey,
    started: Moment,
}

impl PodCheck {
    /// Starts a check. It lists no driver, as the gate needs none.
    pub(super) fn new(incident: Incident, context: &Context) -> Self {
        Self {
            survey: Survey::for_proof(&incident.node, &[], false),
            incident,
            started: context.moment(),
        }
    }

    /// Takes the answers that the cache has, and asks for the first one that it lacks. Returns false if the check is over.
    pub(super) fn read(&mut self, context: &mut Context) -> bool {
        let fresh = |read: &Read| match read {
            Read::PodsOn { .. } => Fresh::After(self.started),
            _ => Fresh::Within {
                age: LONGEST_AGE,
                of: self.started.at,
            },
        };
        self.survey.advance(|read| {
            Some(match &context.cache.get(read, fresh(read))?.outcome {
                Outcome::Done(Answer::Pods(pods)) => Outcome::Done(Answer::Pods(deciding_pods(pods))),
                other => other.clone(),
            })
        });
        let Some(read) = self.survey.missing().next().filter(|_| !self.survey.has_failed()) else {
            return false;
        };
        context.read(read, fresh(read), None, &self.incident);
        true
    }

    /// Whether its read is in flight.
    pub(super) fn is_reading(&self, context: &Context) -> bool {
        let read = self.survey.missing().next();
        read.is_some_and(|read| context.is_reading(&self.incident, read, None))
    }

    /// The result of a check that is over. None: a read has failed.
    pub(super) fn allows_gate(&self, context: &Context) -> Option<bool> {
        let candidates = context.candidates(self.incident.subject)?;
        (!self.survey.has_failed())
            .then(|| Coverage::of(&self.survey, candidates, &Force::default()).allows_gate())
    }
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
        pod.owner
            .take_if(|owner| policy::replaces_at_once(owner) || owner.is(WorkloadKind::Job));
    }
    pods
}
