//! The remediation of one node. The taint and the endpoints come first, as they are easy to undo. The pods
//! follow when the node is `Dead`, and has been [silent for long enough](super::shared::failure::silence).

mod effect;
pub(super) mod endpoints;
mod leases;
mod ownership;
mod pods;
pub(crate) mod recovery;
pub(super) mod traffic;
mod work;

use std::time::Duration;

use crate::context::Context;
use crate::know::cache::Fresh;
use crate::know::group_wait::{GroupWait, HANDOVERS_WAIT, PATCHES_WAIT};
use crate::model::incident::Step;
use crate::model::task::Incident;
use crate::rules::remediation::effect::Softening;
use crate::rules::remediation::endpoints::Patches;
use crate::rules::remediation::ownership::{Activity, Ownership};
use crate::rules::remediation::pods::NodePods;
use crate::rules::remediation::recovery::Recovery;
use crate::rules::remediation::traffic::{Rejections, Traffic};
use crate::rules::remediation::work::Work;
use crate::rules::shared::failure::FailedNode;
use crate::rules::shared::suspects;
use crate::rules::shared::taints;
use crate::rules::{cold_start, force};
use detector_core::judge::JudgeEvent;
use detector_core::time::Instant;
use detector_core::verdict::{Hold, Verdict};
use detector_k8s::call::WriteKind;
use detector_k8s::objects::ledger::{LedgerEntry, Progress};
use detector_k8s::objects::{OwnTaint, TaintEffect};
use detector_k8s::read::Read;

/// A suspicion that led to nothing is forgotten after this time.
const SUSPICION_MEMORY: Duration = Duration::from_secs(10);

/// What stewards owe a node now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Duty {
    /// No verdict counts yet.
    Wait,
    /// It is heard again, or gone.
    Undo,
    /// It has failed, but stewards must not touch it.
    LeaveAlone,
    Remediate,
}

/// One node that is suspected, in remediation or in recovery, and this steward's work on it.
#[derive(Clone, Debug)]
pub(crate) struct NodeRemediation {
    pub(crate) node: FailedNode,
    ownership: Ownership,
    /// None: another steward works on the node, or none does.
    work: Option<Work>,
    pods: NodePods,
    recovery: Recovery,
    softening: Softening,
    /// Whether the work was stopped since the rules last ran.
    has_restarted: bool,
    /// Whether our taint was [waived](cold_start), and has not come back.
    is_taint_waived: bool,
}

impl NodeRemediation {
    /// Creates the remediation for a suspicion, or for a node that was found in the ledger or by its taint.
    pub(crate) fn new(incident: Incident, at: Instant, context: &Context) -> Self {
        Self {
            node: FailedNode::new(incident, at, context),
            ownership: Ownership::default(),
            work: None,
            pods: NodePods::default(),
            recovery: Recovery::default(),
            softening: Softening::default(),
            has_restarted: true,
            is_taint_waived: false,
        }
    }

    /// Continues the remediation of an earlier boot.
    pub(crate) fn continue_from(&mut self, mut old: Self, context: &mut Context) {
        old.stop_work(context);
        self.node.continue_from(&old.node);
        self.ownership = old.ownership.for_next_boot();
    }

    /// Cancels all calls, and forgets what was read and done.
    fn stop_work(&mut self, context: &mut Context) {
        context.stop(self.node.incident());
        context.queue.stalls.forget(self.node.subject(), |_| true);
        self.has_restarted = true;
        self.work = None;
        self.pods = NodePods::default();
    }

    /// Starts again, and drops all that it has concluded from its own writes.
    pub(crate) fn start_again(&mut self, context: &mut Context) {
        self.restart(context.now, context);
        self.node.forget_unordered_off();
    }

    /// Whether the work was stopped since the last call. The rules about the failure then start again.
    pub(crate) fn take_restart(&mut self) -> bool {
        std::mem::take(&mut self.has_restarted)
    }

    /// Starts the work from its beginning.
    fn restart(&mut self, at: Instant, context: &mut Context) {
        self.stop_work(context);
        self.node.restart(at);
        self.ownership.is_own = false;
        self.recovery = Recovery::default();
    }

    /// Repeats the writes that have failed or hang, without a pause: a webhook has a new ready endpoint.
    pub(crate) fn try_again(&mut self, context: &mut Context) {
        let (task, name) = (context.task(self.node.incident()), &self.node.incident().node);
        context
            .queue
            .cancel_hanging(task, WriteKind::Taint, name, context.now);
        context.queue.take_ended(task, &taints::kinds(OwnTaint::Dead));
        self.pods.try_again(&self.node, context);
    }

    /// Reads the Node and its pods, so that no read delays the first write after the verdict.
    pub(crate) fn prefetch(&mut self, context: &mut Context) {
        if !self.pods.facts.has_fresh_list(context.now) {
            let (incident, fresh) = (self.node.incident(), Fresh::After(context.moment()));
            context.read(&Read::node(&incident.node), fresh, None, incident);
            self.pods.facts.list(self.node.incident(), context);
        }
    }

    /// Number of pods in the newest list.
    pub(crate) fn count_pods(&self) -> usize {
        self.pods.facts.listed().len()
    }

    /// Whether a request for a list of the pods is in flight.
    pub(crate) const fn is_listing_pods(&self) -> bool {
        self.pods.facts.is_listing()
    }

    /// Handles a new verdict, which has replaced `before`.
    pub(crate) fn handle_verdict(
        &mut self,
        event: &JudgeEvent,
        before: Option<Verdict>,
        context: &mut Context,
    ) {
        let &JudgeEvent::Changed { verdict, at, .. } = event else {
            return;
        };
        let needed_remediation = before.is_some_and(Verdict::needs_remediation);
        if !verdict.needs_remediation() {
            if needed_remediation {
                self.stop_work(context);
            }
            self.recovery.start();
        } else if !needed_remediation && self.node.was_in_remediation() {
            // This is a new death. Everything that was done and read for the last one is old.
            self.restart(at, context);
        } else if (before == Some(Verdict::Dead)) != (verdict == Verdict::Dead)
            && let Some(work) = &mut self.work
        {
            // A node that is heard may lose its clients but no pod. If it dies after all, everything is read again.
            work.leases.restart(self.node.incident(), context);
            self.pods.reconsider(context.now);
        }
        self.node.handle_verdict(event, before, context);
    }

    /// Handles that a sign of life through the API server has ended a verdict that needed remediation.
    pub(crate) fn handle_alive(&mut self, context: &mut Context) {
        self.stop_work(context);
        self.node.hear(context.now);
        self.recovery.start();
        context.record(self.node.incident(), Step::Revoked);
    }

    /// Handles so many healthy rounds that a recovery may begin.
    pub(crate) fn handle_healthy_rounds(&mut self, at: Instant) {
        if !self.node.needs_remediation() {
            self.recovery.handle_healthy_rounds(at);
        }
    }

    /// Handles that the ledger has this entry, which this steward has written.
    pub(crate) fn handle_written_entry(&mut self, entry: &LedgerEntry, context: &Context) {
        if entry.boot == self.node.incident().boot && entry.steward == context.config.own {
            self.ownership.is_own = true;
        }
    }

    /// Handles that the budget has no place for this node.
    pub(crate) fn handle_full_budget(&mut self, context: &mut Context) {
        self.ownership.set_hold(Some(Hold::Budget), &self.node, context);
    }

    /// Whether the node is dead, and a steward is about to work on it.
    fn is_expected(&self, context: &Context) -> bool {
        self.node.is_dead() && context.hold_of(self.node.subject()).is_none()
    }

    /// Until when other nodes that have died with this one wait for it.
    pub(crate) fn awaited_until(&self, context: &Context) -> GroupWait {
        let (node, subject) = (&self.node, self.node.subject());
        if !self.is_expected(context) {
            let until = if node.needs_remediation() {
                Instant(0)
            } else {
                context.verdict_expected_until(subject)
            };
            return GroupWait {
                patches: until,
                handovers: until,
            };
        }
        let entry = context.ledger.get(subject);
        let is_foreign = entry
            .is_some_and(|entry| entry.steward != context.config.own && entry.progress != Progress::Revoked);
        let has_marked = self.work.as_ref().is_some_and(|work| !work.awaits_marks);
        let can_patch = is_foreign || (has_marked && self.pods.facts.knows_opt_outs());
        let until = |is_there: bool, wait| {
            if is_there {
                Instant(0)
            } else {
                node.group_wait_end(wait, context)
            }
        };
        // A soft taint holds the handovers back by itself, but only once the ledger has this death.
        let is_tainted = (context.nodes.effect(subject, OwnTaint::Dead))
            .is_some_and(|effect| effect == TaintEffect::Hard || self.entry(context).is_some());
        GroupWait {
            patches: until(can_patch, PATCHES_WAIT),
            handovers: until(is_tainted, HANDOVERS_WAIT),
        }
    }

    /// Takes in what has ended, and does all that is due. The patches of EndpointSlices are only added to `patches`.
    pub(crate) fn step(&mut self, patches: &mut Patches, traffic: &mut Traffic, context: &mut Context) {
        self.watch(context);
        if self.pods.observe(&self.node, context) {
            traffic.handle_list(self.pods.facts.listed(), &self.node, context);
        }
        if let Some(work) = &mut self.work {
            work.observe(&mut self.pods, &mut self.node, context);
        }
        self.recovery.observe(&mut self.node, context);
        self.remediate(patches, context);
        self.softening.step(&self.node, context);
        self.node.note_off_taint(context);
    }

    /// What it allows for the connections of the node's pods.
    pub(crate) fn rejections(&self, context: &Context) -> Rejections<'_> {
        match self.duty(context) {
            Duty::Remediate if self.entry(context).is_some() => Rejections::Allowed(&self.pods),
            Duty::Remediate | Duty::Wait => Rejections::Undecided,
            Duty::Undo | Duty::LeaveAlone => Rejections::Ended,
        }
    }

    fn duty(&self, context: &Context) -> Duty {
        match self.node.verdict() {
            _ if context.is_gone(self.node.subject()) => Duty::Undo,
            None => Duty::Wait,
            Some(verdict) if !verdict.needs_remediation() => Duty::Undo,
            Some(_) if self.is_left_alone(context) => Duty::LeaveAlone,
            Some(_) => Duty::Remediate,
        }
    }

    /// Its entry in the ledger, unless that is revoked or about another boot.
    fn entry<'a>(&self, context: &'a Context) -> Option<&'a LedgerEntry> {
        let Incident { subject, boot, .. } = *self.node.incident();
        let entry = context.ledger.get(subject);
        entry.filter(|entry| entry.boot == boot && entry.progress != Progress::Revoked)
    }

    /// Keeps up with the Node and the time, and writes nothing.
    pub(crate) fn watch(&mut self, context: &Context) {
        self.node.note_off_taint(context);
        self.node.follow_silence(context);
    }

    fn remediate(&mut self, patches: &mut Patches, context: &mut Context) {
        let subject = self.node.subject();
        self.ownership.note_entry(&mut self.node, context);
        self.node.note_taint(context);
        if self.node.needs_remediation() {
            self.is_taint_waived = !context.nodes.has_taint(subject, OwnTaint::Dead)
                && (self.is_taint_waived || cold_start::is_waived(subject, context));
        }
        match self.duty(context) {
            Duty::Wait => self.ownership.give_up_place(&self.node, context),
            Duty::Undo => {
                suspects::note_return(&self.node, context);
                if !self.ownership.revoke(&self.node, context) {
                    self.recovery.step(&mut self.node, context);
                }
            }
            Duty::LeaveAlone => self.leave_alone(context),
            Duty::Remediate => self.follow_ledger(patches, context),
        }
    }

    fn leave_alone(&mut self, context: &mut Context) {
        if self.work.is_some() {
            self.stop_work(context);
        }
        let hold = context.hold_of(self.node.subject());
        self.ownership.set_hold(hold, &self.node, context);
        // These reasons apply to all stewards, not only to this one. But a new one may just not have seen the Node yet.
        if hold == Some(Hold::OptedOut) || (hold == Some(Hold::ControlPlane) && self.ownership.is_own) {
            self.ownership.give_up_place(&self.node, context);
        }
    }

    /// Works on the node if the ledger names this steward. Otherwise it enters the node, or takes over when that is due.
    fn follow_ledger(&mut self, patches: &mut Patches, context: &mut Context) {
        let subject = self.node.subject();
        let entry = self.entry(context).cloned();
        // If the taint has gone, this steward may have been paused. So the ledger must allow the work anew.
        let has_lost_taint = self.work.as_ref().is_some_and(|work| work.is_taint_written)
            && cold_start::lacks_taint(subject, context)
            && self.pods.progress() < Progress::Done;
        match entry {
            Some(entry)
                if entry.steward == context.config.own && self.ownership.is_own && !has_lost_taint =>
            {
                self.work(&entry, patches, context);
            }
            entry => {
                if self.work.is_some() {
                    // Another steward may have taken over, or revoked the entry.
                    self.restart(self.node.failed_at(), context);
                }
                match entry.filter(|entry| entry.steward != context.config.own) {
                    Some(entry) => {
                        if self.ownership.take_over(&entry, &self.node, context) {
                            // The list from the time of the suspicion may be old by now.
                            self.pods.facts.forget_list();
                        }
                    }
                    None => {
                        self.ownership.enter(&self.node, context);
                        self.taint_beside_entry(context);
                    }
                }
            }
        }
    }

    /// Whether the node is held, has no Node, or is Ready in a new boot with no taint to keep pods away. The verdict on its
    /// old boot lasts for some seconds more, and must not cost these pods anything.
    fn is_left_alone(&self, context: &Context) -> bool {
        let Incident { subject, boot, .. } = *self.node.incident();
        let has_booted = context
            .nodes
            .ready(subject)
            .is_some_and(|(ready, _)| ready != boot);
        (self.is_taint_waived && has_booted)
            || context.hold_of(subject).is_some()
            || context.nodes.get(subject).is_none()
    }

    /// Sends the taint while the first entry is on its way, which saves a round trip. The taint needs no place in the
    /// budget, and any steward removes one that has no entry.
    fn taint_beside_entry(&self, context: &mut Context) {
        let (node, subject) = (&self.node, self.node.subject());
        let is_first_entry = context.ledger.get(subject).is_none() && context.ledger.is_writing(subject);
        // After a pause of this steward, the verdict may be old.
        let is_sure =
            node.is_dead() && context.now >= context.mesh.stale_until && node.tainted_at().is_none();
        if is_first_entry
            && is_sure
            && context.mesh.rank == 0
            && context.mesh.has_stewards()
            && cold_start::lacks_taint(subject, context)
        {
            let change = effect::due_change(node, context);
            taints::write((OwnTaint::Dead, change), None, node.incident(), context);
        }
    }

    /// The ledger names this steward. It compares the node and its pods with their goal, and writes what is missing.
    fn work(&mut self, entry: &LedgerEntry, patches: &mut Patches, context: &mut Context) {
        let (node, pods) = (&mut self.node, &mut self.pods);
        let work = self.work.get_or_insert_with(|| {
            pods.start_work(node, context);
            let mut work = Work::new(entry, node, context);
            work.observe(pods, node, context);
            work
        });
        let activity = work.step(pods, patches, node, context);
        let needs_place = if entry.waits {
            pods.needs_place(node, context)
        } else {
            activity != Activity::Waiting
        };
        let is_queued =
            entry.waits && needs_place && node.is_confirmed() && pods.progress() >= Progress::Marked;
        let is_in_reboot_grace = work.is_taint_written && node.is_in_reboot_grace(context);
        let is_first_pass_over = (activity == Activity::Waiting || is_queued)
            && node.is_given_up()
            && !is_in_reboot_grace
            && !pods.has_deferred_marks(node, context);
        if is_first_pass_over {
            // Despite its name, `Deleted` only says that no urgent write is left. The remaining pods wait, perhaps for minutes, and
            // move later. In this step, the other stewards wait several seconds before they take over, so the entry needs few renewals.
            pods.reach(Progress::Deleted);
        }
        self.ownership
            .update(entry, (pods.progress(), activity), needs_place, node, context);
    }

    /// Whether nothing is left to do for this node. The end of an incident is recorded.
    pub(crate) fn is_over(&self, context: &mut Context) -> bool {
        let node = &self.node;
        let subject = node.subject();
        let is_forgotten = match node.verdict() {
            None => self.is_suspicion_over(context),
            // Between suspicion and `Dead`, some observers may hear the node. The facts about its pods are
            // kept.
            Some(Verdict::Partial) if !node.was_in_remediation() => self.is_suspicion_over(context),
            Some(_) => !node.needs_remediation() || context.is_gone(subject),
        };
        let is_over = is_forgotten
            && context.ledger.get(subject).is_none()
            && !context.ledger.is_busy(subject)
            && !context.nodes.has_taint(subject, OwnTaint::Dead)
            && !force::has_records(subject, context)
            && !taints::is_busy(OwnTaint::Dead, node.incident(), context)
            && self.recovery.is_over();
        if is_over && node.is_judged() {
            context.record(node.incident(), Step::Closed);
        }
        is_over
    }

    fn is_suspicion_over(&self, context: &Context) -> bool {
        // A storm may hold its verdict, and a steward on it must stay last in the takeover order.
        !context.outage.members.contains_key(&self.node.subject())
            && context.reached(self.node.failed_at() + SUSPICION_MEMORY)
    }
}
