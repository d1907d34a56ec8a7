//! The remediation of one node. The taint and the endpoints come first, as they are easy to undo. The pods
//! follow when the node is `Dead`.

pub(super) mod conditions;
pub(super) mod degraded;
mod endpoints;
pub(super) mod failed_node;
mod leases;
pub(super) mod recovery;
mod refusals;
pub(super) mod remediations;
pub(super) mod reported_members;

use std::ops::Range;
use std::time::Duration;

use crate::confirmation::Confirmation;
use crate::context::{Context, Incident};
use crate::force::{self, NodeForce};
use crate::incident::Step;
use crate::ledger::ownership::{Activity, Ownership};
use crate::node::endpoints::EndpointPatches;
use crate::node::failed_node::FailedNode;
use crate::node::leases::NodeLeases;
use crate::node::recovery::Recovery;
use crate::node::refusals::NodeRefusals;
use crate::pods::NodePods;
use crate::pods::restore::Restore;
use crate::purpose::{NodeCall, TaintChange};
use crate::schedule::{BUDGET_KEPT, CONFIRMATION_GIVEN_UP, RETRY};
use crate::stores::slices::LastEndpoints;
use crate::suspects;
use detector_core::identity::BootId;
use detector_core::judge::JudgeEvent;
use detector_core::profile::CONFIRMATION_WAIT_MAX;
use detector_core::time::Instant;
use detector_core::verdict::{Hold, Verdict};
use detector_k8s::objects::OwnTaint;
use detector_k8s::objects::ledger::{LedgerEntry, Progress};
use detector_k8s::reply::Outcome;

/// A suspicion that led to nothing is forgotten after this time.
const SUSPICION_MEMORY: Duration = Duration::from_secs(10);

/// Longest wait of a repeated patch before the start of the first confirmation, and after it.
const PATCH_PAUSE: Duration = Duration::from_millis(20);

/// What this steward has done since the ledger names it.
#[derive(Clone, Debug)]
struct Work {
    since: Instant,
    /// Whether the taint was written for this death. One from an earlier death does not count, as its removal may
    /// still be on its way.
    is_taint_written: bool,
    endpoints: EndpointPatches,
    leases: NodeLeases,
    /// The confirmation, while one is due or valid.
    confirmation: Option<Confirmation>,
}

/// One node that is suspected, in remediation or in recovery, and this steward's work on it.
#[derive(Clone, Debug)]
pub(crate) struct NodeRemediation {
    pub(crate) node: FailedNode,
    ownership: Ownership,
    /// None: another steward works on the node, or none does.
    work: Option<Work>,
    pods: NodePods,
    pub(crate) refusals: NodeRefusals,
    force: NodeForce,
    restore: Restore,
    recovery: Recovery,
    /// When this node must be checked again.
    pub(crate) deadline: Instant,
}

impl NodeRemediation {
    /// Creates the remediation for a suspicion, or for a node that was found in the ledger or by its taint.
    pub(crate) fn new(incident: Incident, at: Instant, context: &Context) -> Self {
        Self {
            node: FailedNode::new(incident, at, context),
            ownership: Ownership::default(),
            work: None,
            pods: NodePods::default(),
            refusals: NodeRefusals::default(),
            force: NodeForce::default(),
            restore: Restore::default(),
            recovery: Recovery::default(),
            deadline: Instant::NEVER,
        }
    }

    /// Continues the remediation of an earlier boot.
    pub(crate) fn continue_from(&mut self, mut old: Self, context: &mut Context) {
        old.stop_work(context);
        if old.node.is_judged {
            self.node.follow_healthy_verdict();
        }
        self.ownership = old.ownership.for_next_boot();
        self.node.heard_again_at = old.node.heard_again_at;
        self.refusals = old.refusals.for_next_boot();
        self.force = old.force.for_next_boot();
    }

    /// Cancels all calls, and forgets what was read and done.
    fn stop_work(&mut self, context: &mut Context) {
        context.cancel_all(self.node.incident.subject);
        context.stalls.forget(self.node.incident.subject);
        self.node.try_again();
        self.work = None;
        self.pods = NodePods::default();
        self.restore = Restore::default();
        self.force.stop();
    }

    /// Starts again from the beginning.
    pub(crate) fn restart(&mut self, at: Instant, context: &mut Context) {
        self.stop_work(context);
        self.node.restart(at);
        self.ownership.is_own = false;
        self.recovery = Recovery::default();
    }

    /// Repeats the writes that have failed or hang, without a pause: a webhook has a new ready endpoint.
    pub(crate) fn try_again(&mut self, context: &mut Context) {
        if !self.node.is_busy
            || context.cancel_hanging(self.node.incident.subject, &NodeCall::Taint(TaintChange::Add))
        {
            self.node.try_again();
        }
        self.pods.try_again(&self.node, context);
    }

    /// Reads the Node and its pods, so that no read delays the first write after the verdict.
    pub(crate) fn prefetch(&mut self, context: &mut Context) {
        if !self.pods.facts.has_fresh_list(context.now) {
            self.node.read(context);
            self.pods.facts.list(&self.node.incident, context);
        }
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
        let JudgeEvent::Changed {
            incident,
            verdict,
            farewell,
            longest_silence,
            at,
            ..
        } = event
        else {
            return;
        };
        self.node.is_judged = true;
        let needed_remediation = before.is_some_and(Verdict::needs_remediation);
        if !verdict.needs_remediation() {
            if needed_remediation {
                self.stop_work(context);
            }
            if needed_remediation || before.is_none() {
                self.node.heard_again_at = *at;
            }
            self.recovery.start();
            self.node.goodbye = None;
            return;
        }
        if !needed_remediation && self.node.was_in_remediation {
            // This is a new death. Everything that was done and read for the last one is old.
            self.restart(*at, context);
        }
        let (was_dead, is_dead) = (before == Some(Verdict::Dead), *verdict == Verdict::Dead);
        if was_dead != is_dead
            && let Some(work) = &mut self.work
        {
            // A node that is heard may lose its clients but no pod. If it dies after all, everything is read again.
            let is_lease = |call: &NodeCall| matches!(call, NodeCall::ListLeases | NodeCall::ReleaseLease(_));
            context.cancel(self.node.incident.subject, is_lease);
            work.leases = NodeLeases::default();
            self.pods.reconsider(context.now);
        }
        let node = &mut self.node;
        if !needed_remediation || (is_dead && !was_dead) {
            (node.failed_at, node.failed_ms) = (*at, context.wall_ms(*at));
            node.unconfirmed_since = None;
        }
        // A host that was leaving or deaf has no gap.
        node.has_lasted = needed_remediation && (node.has_lasted || !was_dead);
        node.was_in_remediation = true;
        node.incident.id = incident.unwrap_or(node.incident.id);
        node.longest_silence = *longest_silence;
        node.goodbye = node.goodbye.or(farewell.map(|farewell| (farewell, *at)));
    }

    /// Handles that all guards in this version of the Node have voted.
    pub(crate) fn handle_gate_proof(&mut self, resource_version: &str) {
        self.force.handle_gate_proof(resource_version);
    }

    /// Handles that the annotation `alive` has ended a verdict that needed remediation.
    pub(crate) fn handle_alive(&mut self, context: &mut Context) {
        if self.node.is_judged {
            self.stop_work(context);
            self.node.heard_again_at = context.now;
            self.recovery.start();
            context.record(&self.node.incident, Step::Revoked, context.now);
        }
    }

    /// Handles so many healthy rounds that a recovery may begin.
    pub(crate) fn handle_healthy_rounds(&mut self, at: Instant) {
        if !self.node.needs_remediation() {
            self.recovery.handle_healthy_rounds(at);
        }
    }

    /// Handles the result of a confirmation that ended at `at`.
    pub(crate) fn handle_confirmation(
        &mut self,
        boot: BootId,
        nonce: u64,
        is_dead: bool,
        at: Instant,
        context: &mut Context,
    ) {
        self.force.handle_confirmation(nonce, is_dead, at, context.now);
        let node = &mut self.node;
        let Some(work) = self
            .work
            .as_mut()
            .filter(|_| node.incident.boot == boot && node.is_dead())
        else {
            return;
        };
        let confirmation = work.confirmation.as_mut();
        if !confirmation
            .is_some_and(|confirmation| confirmation.handle_result(nonce, is_dead, at, context.now))
        {
            return;
        }
        if is_dead {
            node.unconfirmed_since = None;
        } else if context
            .now
            .since(*node.unconfirmed_since.get_or_insert(context.now))
            >= CONFIRMATION_GIVEN_UP
        {
            // The verdict has stood for so long that marks are right, although no delete is.
            node.has_lasted = true;
            work.leases.give_up();
            self.pods.leave_to_kubernetes(node, context);
        }
    }

    /// Handles that the ledger has this entry, which this steward has written.
    pub(crate) fn handle_written_entry(&mut self, entry: &LedgerEntry, context: &Context) {
        if entry.boot == self.node.incident.boot && entry.steward == context.config.own {
            self.ownership.is_own = true;
        }
    }

    /// Handles that the budget has no place for this node.
    pub(crate) fn handle_full_budget(&mut self, context: &mut Context) {
        self.ownership.set_hold(Some(Hold::Budget), &self.node, context);
    }

    /// Handles the answer to a call that was not cancelled.
    pub(crate) fn handle_answer(&mut self, call: NodeCall, outcome: Outcome, context: &mut Context) {
        let node = &mut self.node;
        match (call, &mut self.work) {
            (NodeCall::ReadNode, _) => node.handle_read(&outcome, context.now),
            (NodeCall::Taint(change), _) => self.handle_taints(change, &outcome, context),
            (NodeCall::ListPods, _) => {
                if self.pods.handle_list(outcome, context.now) {
                    self.refusals.handle_list(self.pods.facts.listed(), context);
                } else if !node.needs_remediation() {
                    // The recovery has asked for this list.
                    node.retry_at = context.now + RETRY;
                }
            }
            (NodeCall::Pod(write, uid), _) => self.pods.handle_write(write, &uid, outcome, node, context),
            (NodeCall::PatchSlice(slice), Some(work)) => {
                work.endpoints.handle_answer(&slice, &outcome, context.now);
            }
            (NodeCall::Restore(call), _) => {
                self.restore.handle_answer(call, outcome, &node.incident, context);
            }
            (NodeCall::Force(call), _) => self.force.handle_answer(call, outcome, node, context),
            (NodeCall::Leftover(_), _) => {
                self.force
                    .leftovers
                    .handle_answer(outcome, &node.incident, context);
            }
            (NodeCall::Release(call), _) => {
                self.force
                    .release()
                    .handle_answer(call, outcome, &node.incident, context);
            }
            (NodeCall::ListLeases, Some(work)) => work.leases.handle_list(outcome, node, context),
            (NodeCall::ReleaseLease(name), Some(work)) => {
                work.leases.handle_release(&name, &outcome, node, context);
            }
            (NodeCall::CheckNode, Some(work)) => {
                if let Some(confirmation) = &mut work.confirmation {
                    confirmation.handle_node_check(node.incident.subject, &outcome, context.now);
                }
            }
            // The state of the Node in this very answer has ended the work.
            (
                NodeCall::PatchSlice(_)
                | NodeCall::ListLeases
                | NodeCall::ReleaseLease(_)
                | NodeCall::CheckNode,
                None,
            ) => {}
        }
    }

    fn handle_taints(&mut self, change: TaintChange, outcome: &Outcome, context: &mut Context) {
        self.node.is_busy = false;
        let has_taint = context
            .nodes
            .has_taint(self.node.incident.subject, OwnTaint::Dead);
        match outcome {
            // A mutating webhook has taken the taint out of the write.
            Outcome::Done(_) if change == TaintChange::Add && !has_taint => {
                self.node.handle_failed_taints(context.now);
            }
            Outcome::Done(_) => {
                self.node.handle_written_taints();
                match (change, &mut self.work) {
                    (TaintChange::Add, Some(work)) => {
                        (work.is_taint_written, self.node.tainted_at) = (true, Some(context.now));
                    }
                    (TaintChange::Add, None) => {}
                    (TaintChange::Remove, _) => self.recovery.handle_removed_taint(&self.node, context),
                }
            }
            Outcome::Conflict => self.node.handle_conflict(context),
            Outcome::Missing | Outcome::Refused(_) | Outcome::GaveUp(_) | Outcome::Stale => {
                self.node.handle_failed_taints(context.now);
            }
        }
    }

    /// Does all that is due.
    pub(crate) fn step(&mut self, context: &mut Context) {
        self.pods.read(&self.node.incident, context);
        self.remediate(context);
        self.force.step(&self.node, context);
    }

    /// Does all that is due without a proof.
    fn remediate(&mut self, context: &mut Context) {
        let (subject, boot) = (self.node.incident.subject, self.node.incident.boot);
        self.ownership.note_entry(&mut self.node, context);
        self.node.note_taint(context);
        self.restore.step(&self.node.incident, context);
        let is_gone = context.is_gone(subject);
        if self.node.verdict().is_none() && !is_gone {
            self.ownership.release_budget(&self.node, context);
            return;
        }
        if !self.node.needs_remediation() || is_gone {
            self.refusals.end(&self.node.incident, context);
            suspects::note_return(&self.node, context);
            if !self.ownership.revoke(&self.node, context) && context.now >= self.node.retry_at {
                self.recovery.step(&mut self.node, &mut self.pods.facts, context);
            }
            return;
        }
        let hold = context.hold_of(subject);
        if hold.is_some() || context.nodes.get(subject).is_none() {
            if self.work.is_some() {
                self.stop_work(context);
            }
            self.ownership.set_hold(hold, &self.node, context);
            self.refusals.end(&self.node.incident, context);
            // These reasons apply to all stewards, not only to this one.
            if matches!(hold, Some(Hold::OptedOut | Hold::ControlPlane)) {
                self.ownership.release_budget(&self.node, context);
            }
            return;
        }
        let entry = context.ledger.get(subject);
        let entry = entry.filter(|entry| entry.boot == boot && entry.progress != Progress::Revoked);
        let entry = entry.cloned();
        let has_entry = entry.is_some();
        // If the taint has gone, this steward may have been paused. So the ledger must allow the work anew.
        let has_lost_taint = self.work.as_ref().is_some_and(|work| work.is_taint_written)
            && !context.nodes.has_taint(subject, OwnTaint::Dead)
            && self.node.progress < Progress::Done;
        match entry {
            Some(entry)
                if entry.steward == context.config.own && self.ownership.is_own && !has_lost_taint =>
            {
                self.work(&entry, context);
            }
            entry => {
                if self.work.is_some() {
                    // Another steward may have taken over, or revoked the entry.
                    self.restart(self.node.failed_at, context);
                }
                match entry.filter(|entry| entry.steward != context.config.own) {
                    Some(entry) => {
                        if self.ownership.take_over(&entry, &self.node, context) {
                            // The list from the time of the suspicion may be old by now.
                            self.pods.facts.take_list();
                        }
                    }
                    None => self.ownership.enter(&self.node, context),
                }
            }
        }
        if has_entry {
            self.refusals.update(&self.node, &self.pods, context);
        }
    }

    /// The ledger names this steward. It compares the node and its pods with their goal, and writes what is missing.
    fn work(&mut self, entry: &LedgerEntry, context: &mut Context) {
        let (node, pods) = (&mut self.node, &mut self.pods);
        if self.work.is_none() && !pods.facts.has_fresh_list(context.now) {
            pods.facts.list(&node.incident, context);
        }
        let work = self.work.get_or_insert_with(|| Work::new(entry, node, context));
        work.write(pods, node, context);
        if node.is_dead() {
            work.leases.read(node, context);
        }
        let was_confirmed = node.is_confirmed();
        work.confirm(pods, node, context);
        if node.is_confirmed() && !was_confirmed {
            work.write(pods, node, context);
        }
        let activity = work.activity(pods, node, context);
        let is_in_reboot_grace = work.is_taint_written && node.is_in_reboot_grace(context.now);
        if activity == Activity::Waiting && !is_in_reboot_grace && !pods.has_deferred_marks(node, context.now)
        {
            // From this step on, a renewal every few seconds is enough.
            node.progress = node.progress.max(Progress::Deleted);
        }
        self.ownership.update(entry, activity, node, context);
    }

    /// Whether nothing is left to do for this node. The end of an incident is recorded.
    pub(crate) fn is_over(&self, context: &mut Context) -> bool {
        let node = &self.node;
        let subject = node.incident.subject;
        let is_forgotten = match node.verdict() {
            None => self.is_suspicion_over(context.now),
            // Between suspicion and `Dead`, some observers may hear the node. The facts about its pods are
            // kept.
            Some(Verdict::Partial) if !node.was_in_remediation => self.is_suspicion_over(context.now),
            Some(_) => !node.needs_remediation() || context.is_gone(subject),
        };
        let is_over = is_forgotten
            && context.ledger.get(subject).is_none()
            && !context.ledger.is_busy(subject)
            && !context.nodes.has_taint(subject, OwnTaint::Dead)
            && !force::has_records(subject, context)
            && !node.is_busy
            && self.restore.is_over()
            && self.recovery.is_over();
        if is_over && node.is_judged {
            context.record(&node.incident, Step::Closed, context.now);
        }
        is_over
    }

    fn is_suspicion_over(&self, now: Instant) -> bool {
        now >= self.node.failed_at + SUSPICION_MEMORY
    }

    /// Calculates when this node must be checked again.
    pub(crate) fn update_deadline(&mut self, context: &Context) {
        let node = &self.node;
        let mut times = vec![
            node.retry_at,
            self.restore.deadline(),
            self.force.deadline(context),
            self.refusals.deadline(node, context),
            self.ownership.deadline(node, context),
        ];
        if !node.needs_remediation() {
            times.push(self.recovery.deadline(context));
            if matches!(node.verdict(), None | Some(Verdict::Partial)) {
                times.push(node.failed_at + SUSPICION_MEMORY);
            }
        } else if let Some(work) = &self.work {
            times.extend([
                work.since + BUDGET_KEPT,
                work.endpoints.deadline(context),
                work.first_confirmation_due(node, context),
                work.patch_pause(node, context).end,
                work.leases.read_at(),
                work.leases.confirmation_due(node, context),
                work.confirmation
                    .as_ref()
                    .map_or(Instant::NEVER, Confirmation::deadline),
                self.pods.deadline(node, context),
            ]);
        }
        self.deadline = context.first_timer(times);
    }
}

impl Work {
    fn new(entry: &LedgerEntry, node: &FailedNode, context: &Context) -> Self {
        Self {
            since: context.now,
            // After a takeover, the entry says whether the other steward has got past the taint.
            is_taint_written: entry.progress >= Progress::Tainted
                && node.tainted_at.is_some()
                && context.nodes.has_taint(entry.subject, OwnTaint::Dead),
            endpoints: EndpointPatches::new(context.now),
            leases: NodeLeases::default(),
            confirmation: None,
        }
    }

    fn activity(&self, pods: &NodePods, node: &FailedNode, context: &Context) -> Activity {
        let is_waiting = if self.is_taint_written {
            pods.is_waiting(node, context)
        } else {
            context.now >= self.since + BUDGET_KEPT
        };
        if self.confirmation.is_some() && node.unconfirmed_since.is_some() {
            Activity::Failing
        } else if is_waiting {
            Activity::Waiting
        } else {
            Activity::Working
        }
    }

    /// Sends the patches, the taint, the handovers and the marks that are due.
    fn write(&mut self, pods: &mut NodePods, node: &mut FailedNode, context: &mut Context) {
        let spared = if node.is_confirmed() {
            LastEndpoints::default()
        } else {
            context.last_endpoints(&node.incident.node)
        };
        let is_lost = context
            .nodes
            .get(node.incident.subject)
            .is_some_and(|object| object.is_lost);
        // The pods of a leaving node get no marks, and those of a lost one have the marks of Kubernetes.
        if node.verdict() != Some(Verdict::Leaving) && !is_lost && !pods.are_marked() {
            self.endpoints.prolong(context.now);
        }
        // The work on the pods repeats failed reads, but it starts only after the taint, and never for a leaving node.
        let must_list = !self.is_taint_written || node.verdict() == Some(Verdict::Leaving);
        self.endpoints
            .note_facts(&mut pods.facts, must_list, &node.incident, context);
        let may_repeat = node.is_confirmed() || !self.patch_pause(node, context).contains(&context.now);
        self.endpoints
            .step(&spared.slices, pods, may_repeat, &node.incident, context);
        if self.taint(node, context) {
            pods.step(&spared.pods, node, context);
        }
    }

    /// Sets the taint, and returns whether it is there. Without it, Kubernetes would assign replacement pods to the
    /// dead node.
    fn taint(&self, node: &mut FailedNode, context: &mut Context) -> bool {
        if !self.is_taint_written && !node.is_busy && context.now >= node.retry_at {
            node.is_busy = context.add_taint(&node.incident, OwnTaint::Dead);
        }
        self.is_taint_written
    }

    /// When the confirmation starts that ends a gap. Its wait counts from the taint, unless that keeps failing.
    fn first_confirmation_due(&self, node: &FailedNode, context: &Context) -> Instant {
        if self.is_taint_written {
            node.confirmation_due(&context.config.profile)
        } else {
            self.since + CONFIRMATION_WAIT_MAX
        }
    }

    /// The time in which repeated patches wait for the result of the first confirmation. In `lan`, Kubernetes undoes the first
    /// patches at that very moment, and new ones would cost a host that is just back another second.
    fn patch_pause(&self, node: &FailedNode, context: &Context) -> Range<Instant> {
        let due = self.first_confirmation_due(node, context);
        due.before(PATCH_PAUSE)..due + PATCH_PAUSE
    }

    /// Runs a confirmation if marks, deletes or Leases wait for one. After it, deletes the pods and releases the Leases.
    fn confirm(&mut self, pods: &mut NodePods, node: &mut FailedNode, context: &mut Context) {
        let (subject, now) = (node.incident.subject, context.now);
        let may_delete = self.is_taint_written && pods.may_delete(node, context);
        let may_release =
            now >= self.leases.confirmation_due(node, context) && !context.is_quorum_reduced(subject);
        let is_first = !node.is_confirmed() && now >= self.first_confirmation_due(node, context);
        if !node.is_dead() || !(is_first || may_delete || may_release) {
            // The deletes follow the marks, and can use the same confirmation.
            let is_useless = |confirmation: &mut Confirmation| !node.is_dead() || !confirmation.is_valid(now);
            if self.confirmation.take_if(is_useless).is_some() {
                context.cancel(subject, |call| *call == NodeCall::CheckNode);
            }
            return;
        }
        let confirmation = self.confirmation.get_or_insert_with(|| Confirmation::at(now));
        if let Some(not_after) = confirmation.step(true, &node.incident, NodeCall::CheckNode.into(), context)
        {
            node.has_lasted = true;
            if may_release {
                self.leases.release(not_after, node, context);
            }
            if may_delete {
                pods.delete(not_after, node, context);
            }
        }
    }
}
