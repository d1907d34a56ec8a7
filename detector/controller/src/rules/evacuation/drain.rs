//! The work on the pods of a tainted node: it repeats [rounds](super::round), sends their writes, and reports the result.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::context::Context;
use crate::model::api::RequiredVerdict;
use crate::model::incident::Step;
use crate::model::schedule::SLOW_TURN;
use crate::model::sickness::Sickness;
use crate::model::task::Incident;
use crate::rules::evacuation::fate::Stay;
use crate::rules::evacuation::round::{Action, BLOCKS, Findings, Round, Unfinished};
use crate::rules::shared::ending::{self, Ending, Grounds};
use crate::rules::shared::pod_writes::{self, MarkForm};
use crate::write::queue::{Event, Write};
use detector_core::time::Instant;
use detector_k8s::call::{Call, WriteKind};
use detector_k8s::objects::{Pod, PodRef};

const KINDS: [WriteKind; 5] = [
    WriteKind::HandOver,
    WriteKind::Mark,
    WriteKind::Evict,
    WriteKind::FailPod,
    WriteKind::Force,
];

/// The pause between two rounds is this part of the time without progress, within the next two limits.
const PAUSE_DIVISOR: u32 = 10;
const SHORTEST_PAUSE: Duration = Duration::from_millis(500);
const LONGEST_PAUSE: Duration = Duration::from_secs(10);

/// The longest pause if no pod is open. A node can stay sick for days.
const IDLE_PAUSE: Duration = Duration::from_mins(5);

/// It is at least this for each member, because the API server searches all pods for the replacements.
const PAUSE_PER_MEMBER: Duration = Duration::from_millis(2);

/// The pod of a StatefulSet is evicted when all rounds of this time have allowed it. One round can fall between the end of
/// another pod and the creation of its successor.
const STATEFUL_WAIT: Duration = Duration::from_secs(1);

/// A pod is marked for this time before its eviction. kube-proxy needs up to a second to take it out of its Services, and many
/// programs close their port as soon as they are told to end.
const PROXY_WAIT: Duration = Duration::from_millis(1_500);

/// No try of an eviction starts later than this after its round.
const ROUND_VALID: Duration = Duration::from_secs(5);

/// After this time without progress, the operator is told.
const STALLED_AFTER: Duration = Duration::from_mins(2);

/// Number of pods that an Event names.
const NAMED_PODS: usize = 3;

/// What the operator was told last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Told {
    Nothing,
    Stalled,
    Done,
}

/// This steward's work on the pods of one node.
#[derive(Debug)]
pub(super) struct Drain {
    started_at: Instant,
    round: Round,
    /// The findings of the last round.
    last: Option<Findings>,
    has_work: bool,
    /// When the open pods last changed.
    progress_at: Instant,
    /// Since when all rounds have found each write due.
    due_since: BTreeMap<(PodRef, Action), Instant>,
    /// The pods that were open in any round.
    moved: BTreeSet<PodRef>,
    ending: Ending,
    told: Told,
}

/// Cancels the reads and writes of the work on the pods.
pub(super) fn cancel(incident: &Incident, context: &mut Context) {
    let task = context.task(incident);
    context.queue.cancel(task, |kind, _| KINDS.contains(&kind));
    context.stop_reading(incident, |_, blocks| blocks == BLOCKS);
}

impl Drain {
    /// `started_ms`: the time in the taint.
    pub(super) fn new(started_ms: Option<u64>, context: &Context) -> Self {
        let age = started_ms.map_or(0, |ms| context.wall_ms(context.now).saturating_sub(ms));
        Self {
            started_at: context.now.before(Duration::from_millis(age)),
            round: Round::starting(context.moment()),
            last: None,
            has_work: true,
            progress_at: context.now,
            due_since: BTreeMap::new(),
            moved: BTreeSet::new(),
            ending: Ending::on(Grounds::ReleaseFromSick),
            told: Told::Nothing,
        }
    }

    pub(super) const fn started_at(&self) -> Instant {
        self.started_at
    }

    /// Whether a pod has yet to move, as far as is known.
    pub(super) const fn has_work(&self) -> bool {
        self.has_work
    }

    /// Forgets which pods it has moved. It still waits for the successors that it knows of.
    pub(super) fn forget_moves(&mut self) {
        (self.has_work, self.told) = (true, Told::Nothing);
        self.moved.clear();
    }

    /// Drops the round that was interrupted.
    pub(super) fn restart(&mut self, context: &Context) {
        (self.round, self.progress_at) = (Round::starting(context.moment()), context.now);
        self.due_since.clear();
    }

    /// Continues the round. `turn`: the number of stewards that write before this one. None: it only looks.
    pub(super) fn step(
        &mut self,
        cause: Sickness,
        turn: Option<u32>,
        is_stopped: bool,
        incident: &Incident,
        context: &mut Context,
    ) {
        for write in context.queue.take_ended(context.task(incident), &ending::KINDS) {
            self.ending.observe(&write, incident, context);
        }
        let expects_pods = context.expects_replacements(incident.subject);
        let (none, mut is_waiting) = (Findings::default(), false);
        let last = self.last.as_ref().unwrap_or(&none);
        match self.round.step(cause, self.started_at, last, incident, context) {
            Err(Unfinished::Waiting) => return,
            Err(Unfinished::Failed) => self.due_since.clear(),
            Ok(mut findings) => {
                let mut writes = std::mem::take(&mut findings.writes);
                writes.retain(|(pod, _)| !is_stopped || findings.unwanted.contains(&pod.id));
                is_waiting = self.write(writes, turn, incident, context);
                let turn = turn.filter(|_| expects_pods && !is_stopped);
                if !expects_pods || context.sick.is_drill(incident.subject, cause, context.now) {
                    // These pods have made no node sick.
                    findings.receivers.clear();
                }
                self.note(findings, incident, context);
                if let Some(turn) = turn {
                    self.report(turn == 0, incident, context);
                }
            }
        }
        // It may begin while writes are in flight, and then finds the same ones. The queue sends each only once.
        self.round = Round::starting(context.after(self.pause(is_waiting, expects_pods, context)));
    }

    /// `is_waiting`: a write is due in some seconds.
    fn pause(&self, is_waiting: bool, expects_pods: bool, context: &Context) -> Duration {
        let members = u32::try_from(context.mesh.size.members).unwrap_or(u32::MAX);
        let longest = match (is_waiting, expects_pods && self.has_work) {
            (true, _) => SHORTEST_PAUSE,
            (false, true) => LONGEST_PAUSE,
            (false, false) => IDLE_PAUSE,
        };
        let growing = context.now.since(self.progress_at) / PAUSE_DIVISOR;
        growing
            .clamp(SHORTEST_PAUSE, longest)
            .max(PAUSE_PER_MEMBER.saturating_mul(members))
    }

    /// Sends those of these writes for which the turn of this steward has come. Returns whether one must still wait.
    fn write(
        &mut self,
        writes: Vec<(Pod, Action)>,
        turn: Option<u32>,
        incident: &Incident,
        context: &mut Context,
    ) -> bool {
        let before = std::mem::take(&mut self.due_since);
        let Some(turn) = turn else {
            return false;
        };
        let mut is_waiting = false;
        for (pod, action) in writes {
            let key = (pod.id.clone(), action.clone());
            let since = before.get(&key).copied().unwrap_or(context.now);
            self.due_since.insert(key, since);
            let turn_at = since + SLOW_TURN * turn;
            let due_at = match action {
                Action::Evict => turn_at + PROXY_WAIT,
                Action::EvictStateful => turn_at + STATEFUL_WAIT,
                Action::HandOver(_) | Action::Mark | Action::EvictReleased | Action::End => turn_at,
            };
            let is_early = context.now < due_at;
            is_waiting |= is_early;
            let action = match action {
                Action::Evict if is_early && context.now >= turn_at && pod.ready => Action::Mark,
                _ if is_early => continue,
                action => action,
            };
            let required = RequiredVerdict::Heard;
            let precondition = incident.requires(required, context.now + ROUND_VALID);
            match action {
                Action::HandOver(deployment) => {
                    pod_writes::hand_over(&pod, deployment, required, incident, context);
                }
                Action::Mark => pod_writes::mark(&pod, MarkForm::Complete, required, incident, context),
                Action::Evict | Action::EvictStateful | Action::EvictReleased => {
                    let write = Write::new(WriteKind::Evict, Call::Evict { pod: pod.id });
                    context.ensure(incident, write.only_if(precondition));
                }
                Action::End if !pod.marked => {
                    self.ending.mark(&pod, incident, context);
                }
                Action::End => {
                    if let Some(write) =
                        self.ending
                            .begin(&pod, true, precondition.not_after, incident, context)
                    {
                        context.ensure(incident, write);
                    }
                }
            }
        }
        is_waiting
    }

    /// Records the pods that stay, and notes the nodes that have got replacements.
    fn note(&mut self, findings: Findings, incident: &Incident, context: &mut Context) {
        let last = self.last.take().unwrap_or_default();
        for (pod, stay) in &findings.stays {
            self.moved.remove(pod);
            if last.stays.get(pod) != Some(stay) {
                let (pod, reason) = (pod.to_string(), stay.text().to_owned());
                context.record(incident, Step::Spared { pod, reason });
            }
        }
        for node in &findings.receivers {
            if let Some(receiver) = context.nodes.find(node) {
                context
                    .sick
                    .note_receiver(receiver, incident.subject, context.now);
            }
        }
        if findings.open != last.open {
            (self.progress_at, self.told) = (context.now, Told::Nothing);
        }
        self.moved.extend(findings.open.iter().cloned());
        context
            .sick
            .moving
            .insert(incident.subject, findings.open.clone());
        self.has_work = !findings.open.is_empty();
        self.last = Some(findings);
    }

    /// Tells the operator once that all pods have their result, or that some have waited for long.
    fn report(&mut self, is_first: bool, incident: &Incident, context: &mut Context) {
        let Some(last) = self.last.as_ref().filter(|_| self.told == Told::Nothing) else {
            return;
        };
        let event = if last.open.is_empty() {
            self.told = Told::Done;
            let stay = |(pod, stay): (&PodRef, &Stay)| format!("{pod} ({})", stay.text());
            let (moved, stays) = (
                std::mem::take(&mut self.moved).len(),
                some_of(last.stays.iter().map(stay)),
            );
            // A steward that starts later has seen nothing move.
            let is_new = moved > 0 || context.now.since(self.started_at) < STALLED_AFTER;
            is_new.then(|| {
                Event::normal(
                    "NodeEvacuated",
                    format!("pods that run elsewhere now: {moved}; that stay: {stays}"),
                )
            })
        } else if context.now.since(self.progress_at) >= STALLED_AFTER {
            self.told = Told::Stalled;
            let note = format!(
                "these pods wait for a replacement that is Ready, or for their PodDisruptionBudget: {}",
                some_of(last.open.iter().map(PodRef::to_string))
            );
            Some(Event::alarm("EvacuationStalled", note))
        } else {
            None
        };
        if let Some(event) = event.filter(|_| is_first) {
            context.create_event(incident, event);
        }
    }
}

/// The first of these texts, and the number of the others.
fn some_of(texts: impl ExactSizeIterator<Item = String>) -> String {
    let (count, named) = (texts.len(), Vec::from_iter(texts.take(NAMED_PODS)).join(", "));
    match count {
        0 => String::from("none"),
        1..=NAMED_PODS => named,
        _ => format!("{named} and {} more", count - NAMED_PODS),
    }
}
