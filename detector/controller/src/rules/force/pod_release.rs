//! The rule that ends pods without a proof, [on request](crate::decide::release). It waits as long as the forced move, and
//! needs the same confirmation and the same silent kubelet. But it writes nothing to the Node, so the host needs no reboot.
//!
//! The work comes in rounds: a list, a survey, and the writes that are missing. A call that fails ends its round.

use std::time::Duration;

use crate::context::Context;
use crate::decide::release_request::Request;
use crate::decide::survey::Survey;
use crate::decide::{policy, release};
use crate::know::cache::Fresh;
use crate::model::schedule;
use crate::model::task::{Incident, Moment};
use crate::rules::force::{SURVEY_LEAD, SURVEY_VALID, WAITING_LOOK, has_had_turn, write_due};
use crate::rules::rule::{Rule, Subject};
use crate::rules::shared::confirmation::Confirmation;
use crate::rules::shared::deletes::may_delete;
use crate::rules::shared::ending::{self, Ending, Grounds, needs_mark};
use crate::rules::shared::failure::FailedNode;
use crate::rules::shared::kubelet_lease::fresh::FreshLease;
use crate::rules::shared::suspects;
use crate::write::queue::Ended;
use detector_core::time::Instant;
use detector_k8s::call::WriteKind;
use detector_k8s::objects::Pod;
use detector_k8s::read::Read;

/// The kind of write that stalls while a read fails.
const BLOCKS: WriteKind = WriteKind::FailPod;

/// Shortest pause between two rounds. The second one checks the result of the first.
const NEXT_LOOK: Duration = Duration::from_millis(100);

/// Whether the option is on, and the Node shows the boot that is dead.
pub(crate) fn may_release(node: &FailedNode, context: &Context) -> bool {
    let shown = context.nodes.get(node.subject()).and_then(|node| node.boot);
    context.config.settings.release_after.is_some()
        && node.is_dead()
        && shown == Some(node.incident().boot)
        && context.outage.is_small()
        && has_had_turn(node, context)
}

#[derive(Debug)]
enum Stage {
    /// The next round starts at this time.
    Resting(Instant),
    /// The round takes only answers that were requested after this moment. None: the pods are being listed.
    Surveying(Moment, Option<Survey>),
    /// The round waits for its marks and its confirmation.
    Writing {
        pods: Vec<Pod>,
        confirmation: Confirmation,
        valid_until: Instant,
    },
    /// The round waits for its last answers.
    Ending,
}

/// The release of the pods of one dead boot.
#[derive(Debug)]
pub(crate) struct PodRelease {
    stage: Stage,
    kubelet: FreshLease,
    /// Number of rounds since the last one that found nothing to do.
    rounds: u32,
    ending: Ending,
}

impl Default for PodRelease {
    fn default() -> Self {
        Self {
            stage: Stage::Resting(Instant(0)),
            kubelet: FreshLease::before(BLOCKS),
            rounds: 0,
            ending: Ending::on(Grounds::ReleaseFromDead),
        }
    }
}

impl Rule for PodRelease {
    fn step(&mut self, subject: &mut Subject<'_>, context: &mut Context) -> bool {
        let Some(node) = subject.failure.as_deref() else {
            return false;
        };
        let (incident, task) = (node.incident(), context.task(node.incident()));
        for write in context.queue.take_ended(task, &WriteKind::ALL) {
            self.observe_write(&write, incident, context);
        }
        self.kubelet.observe(incident, context);
        if let Stage::Writing { confirmation, .. } = &mut self.stage {
            confirmation.observe(incident, context);
        }
        if context.queue.is_writing(task, &WriteKind::ALL) {
            return false;
        }
        let due = write_due(
            context.config.settings.release_after.unwrap_or_default(),
            None,
            node,
            context,
        );
        if let Stage::Resting(at) = self.stage
            && context.reached(due.before(SURVEY_LEAD).max(at))
        {
            self.rounds = self.rounds.saturating_add(1);
            self.stage = Stage::Surveying(context.moment(), None);
        }
        self.survey(due, node, context);
        if !context.queue.is_writing(task, &WriteKind::ALL) {
            self.write(node, context);
        }
        if matches!(self.stage, Stage::Ending) && !context.queue.is_writing(task, &WriteKind::ALL) {
            self.rest(schedule::retry_pause(self.rounds).max(NEXT_LOOK), context);
        }
        false
    }
}

impl PodRelease {
    fn rest(&mut self, pause: Duration, context: &Context) {
        self.stage = Stage::Resting(context.now + pause);
        context.wake_at(context.now + pause);
    }

    /// Continues the reads. When they are over and the time has come, it chooses the pods and marks them.
    fn survey(&mut self, due: Instant, node: &FailedNode, context: &mut Context) {
        let (Stage::Surveying(started, survey), incident) = (&mut self.stage, node.incident()) else {
            return;
        };
        let (fresh, valid_until) = (Fresh::After(*started), started.at + SURVEY_VALID);
        if survey.is_none() {
            let Some(list) = context.read(&Read::pods_on(&incident.node), fresh, Some(BLOCKS), incident)
            else {
                return;
            };
            *survey = list.pods().map(|pods| Survey::for_release(pods.to_vec()));
        }
        if let Some(survey) = survey {
            survey.advance(|read| Some(context.read(read, fresh, Some(BLOCKS), incident)?.outcome.clone()));
            if !survey.is_over() || !context.reached(due) {
                return;
            }
        }
        let survey = survey.take().filter(|survey| !survey.has_failed());
        let (Some(survey), Some(candidates)) = (survey, context.candidates(incident.subject)) else {
            self.stage = Stage::Ending;
            return;
        };
        let left = survey
            .all_pods()
            .iter()
            .filter(|pod| !policy::has_replacement(pod));
        let is_wanted = |pod: &&Pod| {
            let has_request = Request::of(pod, survey.releases_in(&pod.id.namespace)).is_some();
            release::is_released(pod, &survey, candidates)
                || (has_request && pod.finished && ending::has_begun(pod))
        };
        let (mut pods, others): (Vec<&Pod>, Vec<&Pod>) = left.partition(is_wanted);
        suspects::note_death(pods.iter().copied(), node, context);
        pods.retain(|pod| suspects::held(pod, node, context).is_none());
        if pods.is_empty() {
            // A pod that stays may still get the annotation.
            let may_follow =
                |pod: &&Pod| !pod.finished && pod.owner.is_some() && !policy::belongs_to_node(pod);
            self.rounds = 0;
            self.stage = Stage::Resting(Instant::NEVER);
            if others.iter().any(may_follow) {
                self.rest(WAITING_LOOK * context.mesh.rank.saturating_add(1), context);
            }
            return;
        }
        for pod in pods.iter().filter(|pod| needs_mark(pod)) {
            self.ending.mark(pod, incident, context);
        }
        self.stage = Stage::Writing {
            pods: pods.into_iter().cloned().collect(),
            confirmation: Confirmation::new(BLOCKS),
            valid_until,
        };
    }

    /// Runs the confirmation, and then sends the first write that ends each pod.
    fn write(&mut self, failed: &FailedNode, context: &mut Context) {
        let (
            Stage::Writing {
                pods,
                confirmation,
                valid_until,
            },
            incident,
        ) = (&mut self.stage, failed.incident())
        else {
            return;
        };
        if context.reached(*valid_until) {
            self.stage = Stage::Ending;
            return;
        }
        let is_silent = self.kubelet.check(incident, context) & may_delete(incident.subject, context);
        let confirmed = confirmation
            .step(is_silent, incident, context)
            .filter(|_| is_silent);
        let Some(not_after) = confirmed else {
            return;
        };
        for pod in pods.iter().filter(|pod| !needs_mark(pod)) {
            suspects::note_move(pod, failed, context);
            if let Some(write) = self.ending.begin(pod, true, not_after, incident, context) {
                context.ensure(incident, write);
            }
        }
        self.stage = Stage::Ending;
    }

    fn observe_write(&mut self, write: &Ended, incident: &Incident, context: &mut Context) {
        if write.kind != WriteKind::Mark {
            self.ending.observe(write, incident, context);
        } else if let Stage::Writing { pods, .. } = &mut self.stage
            && !ending::note_mark(write, pods.iter_mut())
        {
            self.stage = Stage::Ending;
        }
    }
}
