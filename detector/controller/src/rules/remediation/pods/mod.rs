//! The pods of a dead node. Once they are given up, each one is handed over to its Deployment, deleted after a confirmation, or stays for a named
//! reason. All that may be changed are marked: those that are likely to get a replacement at once, the others [later](PodWork::mark_allowed_at).
//! A leaving node gets the handovers and the marks too, as both can be undone.
//!
//! A list shows the pods, and each step sends the writes that they still need. After a failed write, the next list
//! shows what has come of it. The pauses between these lists grow. When each pod has its result, two more lists find
//! the pods that Kubernetes has assigned late.

mod budget;
pub(super) mod facts;
mod lists;
mod marks;
mod preemption;
mod ration;
mod replacements;
mod summary;
mod webhooks;
mod work;

use std::collections::BTreeSet;
use std::time::Duration;

use crate::context::Context;
use crate::decide::action::{DeleteWait, PodAction, StayReason};
use crate::decide::{moves, policy};
use crate::know::group_wait::HANDOVERS_WAIT;
use crate::model::incident::Step;
use crate::model::task::Moment;
use crate::rules::remediation::pods::budget::awaits_forced_move;
use crate::rules::remediation::pods::facts::PodFacts;
use crate::rules::remediation::pods::replacements::delete_due;
use crate::rules::remediation::pods::summary::Summary;
use crate::rules::remediation::pods::work::{Offer, PodWork, Preemption, Write};
use crate::rules::shared::failure::FailedNode;
use crate::rules::shared::suspects;
use crate::write::queue::Ended;
use crate::write::queue::retry::End;
use detector_core::time::Instant;
use detector_core::verdict::Verdict;
use detector_k8s::call::WriteKind;
use detector_k8s::objects::ledger::Progress;

/// A write waits for an earlier one until the API server has answered none about these pods for this time. It is short, because
/// a write may hang in a webhook that only a replacement brings back.
const PATIENCE: Duration = Duration::from_millis(300);

/// The pods of one node, and this steward's work on them.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodePods {
    pub(crate) facts: PodFacts,
    /// UIDs of the pods that are known to have opted out, now or in an earlier list. Their endpoints are left alone.
    opted_out: BTreeSet<String>,
    /// In the order of the list.
    pods: Vec<PodWork>,
    /// The last list that `pods` has taken in.
    list: Option<Moment>,
    /// When the pods are listed again, as something has failed.
    retry_at: Option<Instant>,
    /// Number of such lists since nothing was left to do.
    retries: u32,
    /// When the work on the pods of the dead node began.
    started_at: Option<Instant>,
    /// When the node first had a place in the budget.
    placed_at: Option<Instant>,
    /// When the API server last accepted a mark or a handover.
    answered_at: Instant,
    /// When each pod first had its result or only waited, and the number of [lists for late pods](detector_core::profile::LATE_PODS) since.
    settled: Option<(Instant, usize)>,
    /// How far this steward itself has come.
    progress: Progress,
    summary: Summary,
}

impl NodePods {
    /// How far this steward itself has come.
    pub(super) const fn progress(&self) -> Progress {
        self.progress
    }

    /// Notes that it has come at least so far.
    pub(super) fn reach(&mut self, progress: Progress) {
        self.progress = self.progress.max(progress);
    }

    fn is_finished(&self) -> bool {
        self.progress == Progress::Done
    }

    /// UIDs of the pods whose endpoints are left alone.
    pub(crate) const fn opted_out(&self) -> &BTreeSet<String> {
        &self.opted_out
    }

    /// UIDs of the pods for which this steward has got a replacement.
    pub(crate) fn replaced(&self) -> BTreeSet<&str> {
        let replaced = self.pods.iter().filter(|work| work.replace == Write::Done);
        replaced.map(|work| work.pod.id.uid.as_str()).collect()
    }

    /// Whether this write is in flight, and does not hang. While other answers arrive, it only waits in a queue.
    fn is_awaited(&self, write: Write, context: &Context) -> bool {
        matches!(write, Write::Sent(at) if is_patient(at.max(self.answered_at), context))
    }

    /// Repeats the writes that have failed or hang, without a pause.
    pub(crate) fn try_again(&mut self, node: &FailedNode, context: &mut Context) {
        for work in &mut self.pods {
            if context.queue.cancel_hanging(
                context.task(node.incident()),
                WriteKind::HandOver,
                &work.pod.id.uid,
                context.now,
            ) {
                (work.replace, work.known_since) = (Write::Failed, context.moment());
            }
        }
        if self.retry_at.is_some() || self.pods.iter().any(PodWork::has_failed) {
            (self.retry_at, self.retries) = (Some(context.now), 0);
        }
    }

    /// Sends all that is due, except deletes. The node has the taint. `spared` are the UIDs of the pods that must stay
    /// in their Services.
    pub(crate) fn step(&mut self, spared: &BTreeSet<String>, node: &FailedNode, context: &mut Context) {
        let subject = node.subject();
        let is_entered = context
            .ledger
            .get(subject)
            .is_some_and(|entry| entry.progress >= Progress::Condemned && !entry.deaf);
        if node.is_dead()
            && is_entered
            && self.started_at.is_none()
            && context.reached(
                context
                    .turn
                    .group_wait
                    .handovers
                    .min(node.group_wait_end(HANDOVERS_WAIT, context)),
            )
        {
            self.started_at = Some(context.now);
            self.reach(Progress::Tainted);
        }
        self.note_place(node, context);
        let is_dead = node.is_dead() && self.started_at.is_some();
        if self.is_finished() || !(is_dead || node.is_leaving() || node.verdict() == Some(Verdict::Deaf)) {
            return;
        }
        self.take_in_list(node, context);
        self.decide(is_dead && node.is_given_up(), node, context);
        self.check_preemption(node, context);
        for work in &mut self.pods {
            work.is_spared = spared.contains(&work.pod.id.uid);
            work.mark_held_until = node.mark_held_until(&work.pod, context);
            work.is_likely_moved = self.facts.likely_moved().contains(&work.pod.id.uid);
        }
        let is_replacing = (is_dead && self.has_replacements_due(node, context))
            || (node.is_leaving() && !self.due_handovers(node, context).is_empty());
        if is_replacing && !self.is_list_valid(context.now) {
            self.retry_at.get_or_insert(context.now);
        } else if is_replacing {
            self.hand_over(node, context);
        }
        self.mark(is_dead, node, context);
        self.list_if_due(node, context);
        if is_dead {
            self.note_progress(node, context);
        }
    }

    /// Decides about each pod whose facts are there, and notes the results that need no write. Without `is_death`, the silence may
    /// still be a pause, which has no results and counts against no workload.
    fn decide(&mut self, is_death: bool, node: &FailedNode, context: &mut Context) {
        if is_death {
            let open = self.pods.iter().filter(|work| work.replace == Write::Due);
            suspects::note_death(open.map(|work| &work.pod), node, context);
        }
        for work in &mut self.pods {
            if work.is_undecided()
                && let Some(candidates) = context.candidates(node.subject())
                && let Some(action) = moves::action(
                    &work.pod,
                    work.offer != Offer::Refused,
                    &self.facts.survey,
                    candidates,
                )
            {
                work.decide(action);
            }
            let may_move = is_death || (node.is_leaving() && work.needs_handover());
            // The next mark would hide this sign of life.
            let is_ready_again =
                node.is_dead() && work.action == Some(PodAction::Stay(StayReason::ReadyAgain));
            if !(may_move || is_ready_again) || work.replace != Write::Due {
                continue;
            }
            if policy::has_replacement(&work.pod) {
                work.replace = Write::Done;
                let was_offered = work.offer != Offer::NotSent;
                if was_offered {
                    // The handover has arrived, and only its answer was lost.
                    let deployment = work.pod.owner.clone().unwrap_or_default();
                    self.summary.note_handover(work.pod.id.clone(), deployment);
                }
                // The steward that handed it over may have died before it could report that.
                let of_this_death = context.ledger.get(node.subject()).map(|entry| entry.incident);
                let handover = work.pod.handover.as_ref();
                if was_offered || handover.map(|handover| handover.incident) == of_this_death {
                    context.queue.record_unanswered(
                        node.incident(),
                        WriteKind::HandOver,
                        work.pod.id.to_string(),
                        context.now,
                    );
                    suspects::note_move(&work.pod, node, context);
                }
            } else if let Some(suspect) = work
                .is_open()
                .then(|| suspects::held(&work.pod, node, context))
                .flatten()
            {
                (work.replace, work.action) = (Write::Unneeded, Some(PodAction::Stay(StayReason::Suspect)));
                let reason = format!("{}: {suspect}", StayReason::Suspect.text());
                record_stay(work, &reason, node, context);
                self.summary.note_suspect(work.pod.id.clone(), suspect);
            } else if work.cannot_be_deleted() {
                work.replace = Write::Refused;
            } else if let Some(PodAction::Stay(reason)) = work.action {
                work.replace = Write::Unneeded;
                self.summary.note_spared(reason);
                record_stay(work, reason.text(), node, context);
            } else if let Some(PodAction::Delete(reason)) = &work.action
                // The row of a refused handover has the more useful reason.
                && work.offer != Offer::Refused
                && let Some(text) = (!context.outage.is_small()).then_some(DeleteWait::IN_STORM).or(reason.wait().text())
                && !std::mem::replace(&mut work.is_wait_reported, true)
            {
                record_stay(work, text, node, context);
            }
        }
    }

    fn note_progress(&mut self, node: &FailedNode, context: &mut Context) {
        if self.list.is_none() || self.facts.is_listing() {
            return;
        }
        if !self.pods.iter().any(PodWork::is_busy) {
            self.summary.report_handovers(node.incident(), context);
        }
        if node.is_confirmed() {
            self.summary.report_suspects(node.incident(), context);
        }
        let now = context.now;
        // Until then, only this steward's patches keep the endpoints out. So the next steward must take over quickly.
        let are_marked = self
            .pods
            .iter()
            .all(|work| work.mark.is_over() || work.mark == Write::Failed);
        if are_marked {
            self.reach(Progress::Marked);
        }
        if !node.is_given_up()
            || self.retry_at.is_some()
            || !self.pods.iter().all(|work| is_settled(work, node, context))
        {
            return;
        }
        self.retries = 0;
        self.settled.get_or_insert((now, 0));
        context.wake_at(self.late_list_at().unwrap_or_default());
        if self.pods.iter().all(|work| work.replace.is_over()) {
            self.summary.report_once(node.incident(), context);
        }
        if !are_marked || !node.is_confirmed() {
            return;
        }
        self.reach(Progress::Deleted);
        if self.late_list_at().is_none()
            && !awaits_forced_move(node, context)
            && self.pods.iter().all(PodWork::is_finished)
        {
            self.reach(Progress::Done);
            context.record(node.incident(), Step::Closed);
        }
    }

    /// Takes in the writes and reads that have ended, and asks for the reads that follow from them. The next list repeats a call
    /// that has failed. Returns whether there is a new list.
    pub(crate) fn observe(&mut self, node: &FailedNode, context: &mut Context) -> bool {
        let kinds = [WriteKind::HandOver, WriteKind::Mark, WriteKind::Delete];
        for write in context.queue.take_ended(context.task(node.incident()), &kinds) {
            self.observe_write(&write, node, context);
        }
        let is_listed = self.facts.poll_list(node.incident(), context);
        if is_listed == Some(false) {
            self.retry_later(context.now);
        }
        if is_listed == Some(true) || !self.facts.survey.is_over() {
            self.read_facts(node, context);
        }
        is_listed == Some(true)
    }

    fn observe_write(&mut self, write: &Ended, node: &FailedNode, context: &mut Context) {
        // A later list may have shown that the pod is gone.
        let Some(work) = self
            .pods
            .iter_mut()
            .find(|work| Some(&work.pod.id) == write.pod.as_ref())
        else {
            return;
        };
        work.known_since = write.moment;
        match (write.kind, write.end) {
            (_, End::Missing) => {
                if work.replace != Write::Done {
                    work.replace = Write::Unneeded;
                }
                work.waive_mark();
            }
            (WriteKind::Mark, End::Done) => {
                work.handle_written_mark(context.now);
                self.answered_at = context.now;
                if let Some(pod) = write.written_pod() {
                    work.has_own_mark |= node.is_dead();
                    if matches!(work.replace, Write::Sent(_)) && pod.handover.is_none() {
                        // The mark has overtaken the handover, which can only end in a conflict now.
                        let is_handover = |kind, uid: &str| kind == WriteKind::HandOver && uid == pod.id.uid;
                        context.queue.cancel(context.task(node.incident()), is_handover);
                        work.replace = Write::Due;
                    }
                    work.set_state(pod.clone());
                }
            }
            (WriteKind::Mark, End::Refused) => work.handle_refused_mark(),
            (WriteKind::Mark, End::Conflict | End::Failed) => work.mark = Write::Failed,
            (WriteKind::HandOver, End::Done) => {
                (work.replace, self.answered_at) = (Write::Done, context.now);
                let deployment = match &work.action {
                    Some(PodAction::HandOver(deployment)) => Some(deployment.clone()),
                    _ => write.written_pod().and_then(|pod| pod.owner.clone()),
                };
                self.summary
                    .note_handover(work.pod.id.clone(), deployment.unwrap_or_default());
            }
            (WriteKind::HandOver, End::Refused) => {
                (work.replace, work.action, work.offer) = (Write::Due, None, Offer::Refused);
            }
            (_, End::Done) => {
                work.replace = Write::Done;
                work.waive_mark();
                self.summary.note_delete();
            }
            (_, End::Refused) => work.replace = Write::Refused,
            // The pod has changed, or its state is not known. A handover that got no answer never turns into a delete.
            (_, End::Conflict | End::Failed) => work.replace = Write::Failed,
        }
    }
}

/// Whether a wait for an answer goes on that began at this time.
fn is_patient(since: Instant, context: &Context) -> bool {
    !context.reached(since + PATIENCE + context.slowness(1))
}

/// Records why a pod gets no replacement, or none yet.
fn record_stay(work: &PodWork, reason: &str, node: &FailedNode, context: &mut Context) {
    let step = Step::Spared {
        pod: work.pod.id.to_string(),
        reason: reason.to_owned(),
    };
    context.record(node.incident(), step);
}

/// Whether a pod has its result, or only waits: for the time of its mark, for room, or for a delete that comes later than the
/// first confirmation.
fn is_settled(work: &PodWork, node: &FailedNode, context: &Context) -> bool {
    let is_deleted_late = || {
        let first = node.confirmation_due(&context.config.profile);
        work.replace == Write::Due
            && matches!(work.action, Some(PodAction::Delete(_)))
            && delete_due(work, node, context) > first.max(context.now)
    };
    (work.mark.is_over() || work.is_mark_deferred(node, context))
        && (work.replace.is_over() || work.preemption == Preemption::Possible || is_deleted_late())
}
