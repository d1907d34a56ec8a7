//! The remediation of one node. The taint and the endpoints come first, as they are easy to undo. The pods
//! follow when the node is `Dead`.

pub(super) mod conditions;
pub(super) mod degraded;
mod endpoints;
pub(super) mod failed_node;
pub(super) mod recovery;
mod refusals;
pub(super) mod remediations;
pub(super) mod reported_members;

use std::time::Duration;

use crate::identity::BootId;
use crate::incident::Step;
use crate::remediation::api::objects::OwnTaint;
use crate::remediation::api::{Outcome, RequestId, RequiredVerdict};
use crate::remediation::context::{Context, Incident};
use crate::remediation::ledger::budget;
use crate::remediation::ledger::ownership::Ownership;
use crate::remediation::ledger::{LedgerEntry, Progress};
use crate::remediation::node::endpoints::EndpointPatches;
use crate::remediation::node::failed_node::FailedNode;
use crate::remediation::node::recovery::Recovery;
use crate::remediation::node::refusals::NodeRefusals;
use crate::remediation::pods::{NodePods, PodRound};
use crate::remediation::purpose::Purpose;
use crate::remediation::schedule::RETRY;
use crate::time::Instant;
use crate::verdict::{Hold, JudgeEvent, Verdict};

/// A suspicion that led to nothing is forgotten after this time.
const SUSPICION_MEMORY: Duration = Duration::from_secs(10);

/// Phase of this steward's work on a node in remediation. It advances only while the ledger names this
/// steward.
#[derive(Clone, Debug, PartialEq)]
enum Phase {
    /// Another steward works on the node, or none does yet.
    Watching,
    /// The taint is being written.
    Tainting,
    /// The node has the taint. If it is `Deaf`, its pods are marked. Nothing more happens before it is `Dead`.
    Tainted,
    /// The pods are read, handed over, marked and deleted.
    Pods(PodRound),
}

/// One node that is suspected, in remediation or in recovery, and this steward's work on it.
#[derive(Clone, Debug)]
pub(crate) struct NodeRemediation {
    pub(crate) node: FailedNode,
    ownership: Ownership,
    phase: Phase,
    endpoints: EndpointPatches,
    pods: NodePods,
    pub(crate) refusals: NodeRefusals,
    recovery: Recovery,
    /// Answers to calls up to this one belong to an earlier start, and are dropped.
    last_old_call: RequestId,
    /// When this node must be checked again.
    pub(crate) deadline: Instant,
}

impl NodeRemediation {
    /// Creates the remediation for a suspicion, or for a node that was found in the ledger or by its taint.
    pub(crate) fn new(incident: Incident, at: Instant, context: &Context) -> Self {
        Self {
            node: FailedNode::new(incident, at),
            ownership: Ownership::default(),
            phase: Phase::Watching,
            endpoints: EndpointPatches::default(),
            pods: NodePods::default(),
            refusals: NodeRefusals::default(),
            recovery: Recovery::default(),
            last_old_call: context.last_call(),
            deadline: Instant::NEVER,
        }
    }

    /// Continues the remediation of an earlier boot. A verdict that needs no remediation is kept: the
    /// recovery needs one, and perhaps no new verdict follows.
    pub(crate) fn continue_from(&mut self, old: Self) {
        self.ownership = old.ownership.for_next_boot();
        self.node.verdict = old.node.verdict.filter(|verdict| !verdict.needs_remediation());
        self.node.heard_again_at = old.node.heard_again_at;
        self.refusals = old.refusals.for_next_boot();
    }

    /// Starts again from the beginning. Answers to pending calls are dropped, and everything is read again.
    pub(crate) fn restart(&mut self, at: Instant, context: &Context) {
        self.node.restart(at);
        self.ownership.is_own = false;
        self.phase = Phase::Watching;
        self.endpoints = EndpointPatches::default();
        self.pods = NodePods::default();
        self.recovery = Recovery::default();
        self.last_old_call = context.last_call();
    }

    /// Reads the Node and its pods, so that no read delays the first write after the verdict.
    pub(crate) fn prefetch(&mut self, context: &mut Context) {
        if !self.pods.facts.has_list() {
            self.node.read(context);
            self.pods.facts.list(&self.node.incident, context);
        }
    }

    /// Whether a request for a list of the pods is in flight.
    pub(crate) const fn is_listing_pods(&self) -> bool {
        self.pods.facts.is_listing()
    }

    /// Handles a new verdict.
    pub(crate) fn handle_verdict(&mut self, event: &JudgeEvent, context: &Context) {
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
        if !verdict.needs_remediation() {
            if self.node.needs_remediation() || self.node.verdict.is_none() {
                self.node.heard_again_at = *at;
            }
            self.recovery.start();
            self.node.goodbye = None;
            self.node.verdict = Some(*verdict);
            return;
        }
        if !self.node.needs_remediation() && self.node.was_in_remediation {
            // This is a new death. Everything that was done and read for the last one is old.
            self.restart(*at, context);
        }
        let is_dead = *verdict == Verdict::Dead;
        if self.node.is_dead()
            && !is_dead
            && matches!(&self.phase, Phase::Pods(round) if !round.is_finished())
        {
            // The node was heard again, so it may lose its clients but no pod. If it dies after all, its pods
            // are read again.
            self.phase = Phase::Tainted;
            self.pods.facts.take_list();
        }
        let node = &mut self.node;
        if !node.needs_remediation() || (is_dead && !node.is_dead()) {
            (node.failed_at, node.failed_ms) = (*at, context.wall_ms(*at));
            node.unconfirmed_since = None;
        }
        node.was_in_remediation = true;
        node.incident.id = incident.unwrap_or(node.incident.id);
        node.longest_silence = *longest_silence;
        node.goodbye = node.goodbye.or(farewell.map(|farewell| (farewell, *at)));
        node.verdict = Some(*verdict);
    }

    /// Handles the annotation `alive` for this boot: the host says that it lives.
    pub(crate) fn handle_alive(&mut self, boot: BootId, context: &mut Context) {
        if self.node.incident.boot == boot && self.node.needs_remediation() {
            self.node.verdict = Some(Verdict::Partial);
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
        if self.node.incident.boot == boot
            && self.node.is_dead()
            && let Phase::Pods(round) = &mut self.phase
        {
            round.handle_confirmation(nonce, is_dead, at, &mut self.node, context);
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

    /// Whether this call belongs to the current start.
    pub(crate) fn has_sent(&self, id: RequestId) -> bool {
        id > self.last_old_call
    }

    /// Handles the answer to a call of the current start.
    pub(crate) fn handle_answer(&mut self, purpose: Purpose, outcome: Outcome, context: &mut Context) {
        let facts = &mut self.pods.facts;
        match purpose {
            Purpose::AddTaint(_) => self.handle_added_taint(&outcome, context),
            Purpose::RemoveTaint(_) => self.handle_removed_taint(&outcome, context),
            Purpose::ReadNode => self.node.handle_read(&outcome, context.now),
            Purpose::ListPods => {
                if facts.handle_list(&self.node.incident, outcome, context) {
                    self.refusals.handle_list(facts.listed(), context);
                } else {
                    self.node.retry_at = context.now + RETRY;
                }
            }
            Purpose::ReadNamespace(name) => facts.handle_namespace(name, &outcome),
            Purpose::ReadClaim(namespace, name) => facts.handle_claim(namespace, name, &outcome),
            Purpose::PatchSlice(slice) => self.endpoints.handle_answer(&slice),
            Purpose::Mark(_) if self.phase == Phase::Tainted => {
                if matches!(outcome, Outcome::GaveUp(_)) {
                    self.pods.mark_deaf_pods_again();
                    self.node.retry_at = context.now + RETRY;
                }
            }
            purpose => {
                if let Phase::Pods(round) = &mut self.phase {
                    round.handle_answer(&purpose, outcome, &mut self.pods, &self.node, context);
                }
            }
        }
    }

    fn handle_added_taint(&mut self, outcome: &Outcome, context: &mut Context) {
        self.node.is_busy = false;
        match outcome {
            Outcome::Done(_) => self.node.handle_written_taints(),
            Outcome::Conflict => self.node.handle_conflict(context),
            Outcome::Missing | Outcome::Refused(_) => {
                // Without the taint, Kubernetes would assign replacement pods to this node. So no further
                // step is done.
                self.phase = Phase::Pods(PodRound::finished(context.now));
                self.node.progress = Progress::Done;
            }
            Outcome::GaveUp(_) | Outcome::Stale => self.node.retry_at = context.now + RETRY,
        }
    }

    fn handle_removed_taint(&mut self, outcome: &Outcome, context: &mut Context) {
        self.node.is_busy = false;
        match outcome {
            Outcome::Done(_) => {
                self.node.handle_written_taints();
                self.recovery.handle_removed_taint(&self.node, context);
            }
            Outcome::Conflict => self.node.handle_conflict(context),
            _ => self.node.retry_at = context.now + RETRY,
        }
    }

    /// Does the next step. Returns whether another step may follow at once.
    pub(crate) fn step(&mut self, context: &mut Context) -> bool {
        let (subject, boot) = (self.node.incident.subject, self.node.incident.boot);
        self.ownership.note_entry(&mut self.node, context);
        self.node.note_taint(context);
        let is_gone = context.is_gone(subject);
        if self.node.verdict.is_none() && !is_gone {
            self.ownership.release_budget(&self.node, context);
            return false;
        }
        if !self.node.needs_remediation() || is_gone {
            self.refusals.end(&self.node.incident, context);
            if context.now >= self.node.retry_at && !self.ownership.revoke(&self.node, context) {
                let facts = &mut self.pods.facts;
                self.recovery.step(&mut self.node, facts, context);
            }
            return false;
        }
        let hold = context.hold_of(subject);
        if hold.is_some() || context.nodes.get(subject).is_none() {
            self.ownership.set_hold(hold, &self.node, context);
            self.refusals.end(&self.node.incident, context);
            // These reasons apply to all stewards, not only to this one.
            if matches!(hold, Some(Hold::OptedOut | Hold::ControlPlane)) {
                self.ownership.release_budget(&self.node, context);
            }
            return false;
        }
        let entry = context.ledger.get(subject);
        let entry = entry.filter(|entry| entry.boot == boot && entry.progress != Progress::Revoked);
        let entry = entry.cloned();
        if entry.is_some() {
            self.refusals.update(&self.node, &self.pods, context);
        }
        match entry {
            Some(entry) if entry.steward != context.config.own => {
                if self.phase != Phase::Watching {
                    // Another steward has taken over from this one.
                    self.restart(self.node.failed_at, context);
                }
                if self.ownership.take_over(&entry, &self.node, context) {
                    // The list from the time of the suspicion may be old by now.
                    self.pods.facts.take_list();
                }
                false
            }
            Some(entry) if self.ownership.is_own => self.work(&entry, context),
            _ => {
                self.phase = Phase::Watching;
                self.ownership.enter(&self.node, context);
                false
            }
        }
    }

    /// The ledger names this steward. It does the next step.
    fn work(&mut self, entry: &LedgerEntry, context: &mut Context) -> bool {
        if self.endpoints.take_check(context.now) {
            self.patch_endpoints(context);
        }
        let is_waiting = matches!(&self.phase, Phase::Pods(round) if round.is_waiting());
        self.ownership.update(entry, is_waiting, &self.node, context);
        match &mut self.phase {
            Phase::Watching => {
                self.phase = Phase::Tainting;
                self.endpoints.start(context.now);
                self.patch_endpoints(context);
                true
            }
            Phase::Tainting => self.taint(context),
            Phase::Tainted => {
                let continues = self.node.is_dead() && budget::needs_death_budget(entry);
                if continues {
                    self.node.progress = self.node.progress.max(Progress::Tainted);
                    self.phase = Phase::Pods(PodRound::first(context.now));
                } else if self.node.verdict == Some(Verdict::Deaf) {
                    self.pods.mark_deaf_pods(&self.node, context);
                }
                continues
            }
            Phase::Pods(round) => round.step(&mut self.pods, &mut self.node, context),
        }
    }

    /// Sets the endpoints to not ready.
    fn patch_endpoints(&mut self, context: &mut Context) {
        let incident = &self.node.incident;
        let opted_out = self.pods.update_opted_out();
        for (slice, call) in self.endpoints.patch(&context.slices, &incident.node, opted_out) {
            let guard = incident.guard(RequiredVerdict::NeedsRemediation, Instant::NEVER);
            context.send(incident, Some(guard), call, Purpose::PatchSlice(slice));
        }
    }

    /// Sets the taint. Without it, Kubernetes would assign replacement pods to the dead node.
    fn taint(&mut self, context: &mut Context) -> bool {
        let is_tainted = context
            .nodes
            .has_taint(self.node.incident.subject, OwnTaint::Dead);
        if is_tainted {
            // The taint may be from an earlier death. The API server has just answered the write of the
            // ledger.
            self.node.tainted_at.get_or_insert(context.now);
            self.phase = Phase::Tainted;
        } else if !self.node.is_busy && context.now >= self.node.retry_at {
            self.node.is_busy = context.add_taint(&self.node.incident, OwnTaint::Dead);
        }
        is_tainted
    }

    /// Whether nothing is left to do for this node. The end of an incident is recorded.
    pub(crate) fn is_over(&self, context: &mut Context) -> bool {
        let node = &self.node;
        let subject = node.incident.subject;
        let is_forgotten = match node.verdict {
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
            && !node.is_busy
            && self.recovery.is_over();
        if is_over && node.verdict.is_some() {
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
        let mut at = context
            .timer(node.retry_at)
            .min(context.timer(self.endpoints.check_due()))
            .min(context.timer(self.pods.facts.list_expires()))
            .min(context.timer(self.refusals.deadline(node, context)))
            .min(self.ownership.deadline(node, context));
        if !node.needs_remediation() {
            at = at.min(self.recovery.deadline(context));
            if matches!(node.verdict, None | Some(Verdict::Partial)) {
                at = at.min(context.timer(node.failed_at + SUSPICION_MEMORY));
            }
        } else if let Phase::Pods(round) = &self.phase {
            at = at.min(context.timer(round.deadline()));
        }
        self.deadline = at;
    }
}
