//! The rounds in which the forced move and the release end the pods of a dead node. Each does what is still missing:
//!
//! 1. A new [survey](Rounds::survey) reads the pods. It takes no answer that was requested before the round began.
//! 2. The rule chooses a [plan](Rounds::adopt), and its pods are marked.
//! 3. The kubelet's Lease and the observers [confirm](Rounds::confirm) that the host is still silent.
//! 4. The rule sends its writes, and [ends](Rounds::end) the round.
//!
//! No step begins while a write is in flight, and a write that fails ends its round. The pauses between the rounds grow until
//! one finds nothing to do.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::context::Context;
use crate::decide::survey::Survey;
use crate::know::cache::Fresh;
use crate::model::schedule;
use crate::model::task::{Incident, Moment};
use crate::rules::shared::confirmation::Confirmation;
use crate::rules::shared::ending::{self, Ending, Grounds};
use crate::rules::shared::kubelet_lease::fresh::FreshLease;
use crate::write::queue::retry::End;
use detector_core::time::Instant;
use detector_k8s::call::WriteKind;
use detector_k8s::objects::{Pod, PodRef};
use detector_k8s::read::Read;

/// The first survey starts this long before the first write may follow.
const SURVEY_LEAD: Duration = Duration::from_millis(400);

/// No write that needs a confirmation follows from an older survey.
const SURVEY_VALID: Duration = Duration::from_secs(10);

/// Shortest pause between two rounds. The second one checks the result of the first.
const NEXT_LOOK: Duration = Duration::from_millis(100);

/// What a rule has chosen to write in one round.
pub(super) trait Plan: Clone {
    const GROUNDS: Grounds;

    /// The kind of write that stalls while a read fails.
    const BLOCKS: WriteKind;

    /// The pods that need a mark. Each is replaced by the pod that its mark has written.
    fn unmarked(&mut self) -> impl Iterator<Item = &mut Pod>;
}

/// The reads of a round.
#[derive(Debug)]
pub(super) enum Reads {
    /// The list of the node's pods, and then the survey that this function starts for them.
    List(fn(Vec<Pod>) -> Survey),
    Survey(Survey),
}

#[derive(Debug)]
enum RoundState<P> {
    /// The next round starts at this time.
    Resting(Instant),
    Surveying(Reads),
    /// The round waits for its marks and its confirmation, and perhaps for a commit.
    Writing(P, Confirmation),
    /// The round waits for its last answers.
    Ending,
}

/// The rounds of one rule on one dead boot.
#[derive(Debug)]
pub(super) struct Rounds<P> {
    state: RoundState<P>,
    /// When the last round was started.
    started: Moment,
    /// Number of rounds since the last one that found nothing to do.
    count: u32,
    /// The writes that the API server has accepted, each with its pod.
    written: BTreeSet<(WriteKind, Option<PodRef>)>,
    pub(super) kubelet: FreshLease,
    pub(super) ending: Ending,
}

impl<P: Plan> Default for Rounds<P> {
    fn default() -> Self {
        Self {
            state: RoundState::Resting(Instant(0)),
            started: Moment::default(),
            count: 0,
            written: BTreeSet::new(),
            kubelet: FreshLease::before(P::BLOCKS),
            ending: Ending::on(P::GROUNDS),
        }
    }
}

impl<P: Plan> Rounds<P> {
    /// Takes in the calls that have ended, so each step of a rule begins with this. Returns whether a write has failed.
    pub(super) fn observe(&mut self, incident: &Incident, context: &mut Context) -> bool {
        let mut has_failed = false;
        for write in context.queue.take_ended(context.task(incident), &WriteKind::ALL) {
            if write.kind != WriteKind::Mark {
                self.ending.observe(&write, incident, context);
                // If the same write succeeds twice, a mutating webhook has undone the first.
                has_failed |= write.end != End::Done || !self.written.insert((write.kind, write.pod));
            } else if let RoundState::Writing(plan, _) = &mut self.state {
                has_failed |= !ending::note_mark(&write, plan.unmarked());
            }
        }
        if has_failed || matches!(self.state, RoundState::Ending) {
            self.end(incident, context);
        } else if let RoundState::Writing(_, confirmation) = &mut self.state {
            confirmation.observe(incident, context);
        }
        self.kubelet.observe(incident, context);
        has_failed
    }

    /// Whether the next round is to [start](Self::start). `due` is when this steward may write first.
    pub(super) fn is_next_due(&self, due: Instant, context: &Context) -> bool {
        matches!(self.state, RoundState::Resting(at) if context.reached(due.before(SURVEY_LEAD).max(at)))
    }

    pub(super) fn start(&mut self, reads: Reads, context: &Context) {
        self.state = RoundState::Surveying(reads);
        self.started = context.moment();
        self.count = self.count.saturating_add(1);
    }

    /// Continues the reads, and returns the survey once all are answered and `due` has come. The round ends unless the rule
    /// then adopts a plan or reads more.
    pub(super) fn survey(
        &mut self,
        due: Instant,
        incident: &Incident,
        context: &mut Context,
    ) -> Option<Survey> {
        let RoundState::Surveying(reads) = &mut self.state else {
            return None;
        };
        let mut read =
            |read: &Read| context.read(read, Fresh::After(self.started), Some(P::BLOCKS), incident);
        if let Reads::List(start_survey) = *reads {
            let list = read(&Read::pods_on(&incident.node))?;
            if let Some(pods) = list.pods() {
                *reads = Reads::Survey(start_survey(pods.to_vec()));
            }
        }
        if let Reads::Survey(survey) = reads {
            survey.advance(|missing| Some(read(missing)?.outcome.clone()));
            if !survey.is_over() || !context.reached(due) {
                return None;
            }
            if !survey.has_failed() {
                let survey = std::mem::take(survey);
                self.state = RoundState::Ending;
                return Some(survey);
            }
        }
        // The list or the survey has failed.
        self.end(incident, context);
        None
    }

    /// Until when a plan may follow from the survey of this round.
    pub(super) fn valid_until(&self) -> Instant {
        self.started.at + SURVEY_VALID
    }

    /// Takes back a survey to which the rule has added reads.
    pub(super) fn read_more(&mut self, survey: Survey) {
        self.state = RoundState::Surveying(Reads::Survey(survey));
    }

    /// Ends a round that has found nothing to do. The next one starts at this time.
    pub(super) fn rest_until(&mut self, at: Instant, context: &Context) {
        (self.state, self.count) = (RoundState::Resting(at), 0);
        context.wake_at(at);
    }

    /// Takes the plan of this round, and sends its marks.
    pub(super) fn adopt(&mut self, mut plan: P, incident: &Incident, context: &mut Context) {
        for pod in plan.unmarked() {
            self.ending.mark(pod, incident, context);
        }
        self.state = RoundState::Writing(plan, Confirmation::new(P::BLOCKS));
    }

    /// Whether the round has a plan that is too old, and no write in flight.
    pub(super) fn has_expired(&self, incident: &Incident, context: &Context) -> bool {
        matches!(self.state, RoundState::Writing(..))
            && !is_writing(incident, context)
            && context.reached(self.valid_until())
    }

    /// Returns the plan once the kubelet is silent and the death is confirmed, with the time after which no try of its writes may
    /// start. `may_confirm` learns whether the kubelet is silent, and says whether a confirmation may start and be used.
    pub(super) fn confirm(
        &mut self,
        may_confirm: impl FnOnce(bool, &Context) -> bool,
        incident: &Incident,
        context: &mut Context,
    ) -> Option<(P, Instant)> {
        if self.has_expired(incident, context) {
            self.end(incident, context);
        }
        let RoundState::Writing(plan, confirmation) = &mut self.state else {
            return None;
        };
        if is_writing(incident, context) {
            return None;
        }
        let is_kubelet_silent = self.kubelet.check(incident, context);
        let may_confirm = may_confirm(is_kubelet_silent, context);
        let not_after = confirmation.step(may_confirm, incident, context)?;
        (is_kubelet_silent && may_confirm).then(|| (plan.clone(), not_after))
    }

    /// Ends the round. Its writes go on, and the pause before the next round begins with their last answer.
    pub(super) fn end(&mut self, incident: &Incident, context: &Context) {
        self.state = RoundState::Ending;
        if !is_writing(incident, context) {
            let pause = match self.count {
                0 => Duration::ZERO,
                count => schedule::retry_pause(count).max(NEXT_LOOK),
            };
            self.state = RoundState::Resting(context.now + pause);
            context.wake_at(context.now + pause);
        }
    }

    /// Ends the round, and lets the next one follow without a pause.
    pub(super) fn start_again(&mut self, incident: &Incident, context: &Context) {
        self.count = 0;
        self.end(incident, context);
    }
}

/// Whether a write of the present rule is in flight.
pub(super) fn is_writing(incident: &Incident, context: &Context) -> bool {
    context.queue.is_writing(context.task(incident), &WriteKind::ALL)
}
