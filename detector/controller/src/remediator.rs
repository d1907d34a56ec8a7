//! The state machine of the remediation.

use crate::api::{ApiEvent, Command};
use crate::cache::Reader;
use crate::context::{Context, Incident, PendingCall};
use crate::force;
use crate::force::gate_notices::GateNotices;
use crate::incident::Step;
use crate::ledger::budget;
use crate::ledger::history::Suspect;
use crate::ledger::store::{LedgerCall, LedgerNews};
use crate::node::conditions::Conditions;
use crate::node::degraded::DegradedNodes;
use crate::node::remediations::Remediations;
use crate::node::reported_members::ReportedMembers;
use crate::pods::handovers::Handovers;
use crate::pods::rebalance::Rebalancer;
use crate::pods::stuck::StuckPods;
use crate::purpose::Purpose;
use crate::settings::Config;
use crate::stalls::CallEnd;
use crate::stores::verdicts::{self, Verdicts};
use detector_core::identity::{BootId, IncidentId, MemberId};
use detector_core::judge::{JudgeEvent, JudgeRequest};
use detector_core::mode::Mode;
use detector_core::profile::{HEARTBEAT_INTERVAL, WRITE_TIMEOUT};
use detector_core::roster::Roster;
use detector_core::time::{Instant, Wall};
use detector_k8s::call::{Call, WriteKind};
use detector_k8s::objects::{EndpointSlice, Node, OwnTaint, is_older};
use detector_k8s::read::Answer;
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

/// Maximum number of turns of a loop that gets no new input.
const MAX_TURNS: usize = 32;

/// The state machine of the remediation. It routes events and answers to its parts.
pub struct Remediator {
    context: Context,
    pub(crate) remediations: Remediations,
    conditions: Conditions,
    pub(crate) degraded: DegradedNodes,
    handovers: Handovers,
    rebalancer: Rebalancer,
    stuck_pods: StuckPods,
    gate_notices: GateNotices,
    reported_members: ReportedMembers,
}

impl Remediator {
    /// Creates a state machine that knows no member, Node or verdict yet.
    #[must_use]
    pub fn new(config: Config, wall: Wall) -> Self {
        Self {
            context: Context::new(config, wall),
            remediations: Remediations::default(),
            conditions: Conditions::default(),
            degraded: DegradedNodes::default(),
            handovers: Handovers::default(),
            rebalancer: Rebalancer::default(),
            stuck_pods: StuckPods::default(),
            gate_notices: GateNotices::default(),
            reported_members: ReportedMembers::default(),
        }
    }

    /// Takes a new reading of both clocks, as the wall clock may have been set.
    pub const fn set_wall(&mut self, wall: Wall) {
        self.context.set_wall(wall);
    }

    /// The current verdicts. The writer checks the precondition of each call against them.
    #[must_use]
    pub const fn verdicts(&self) -> &Verdicts {
        &self.context.verdicts
    }

    /// Whether this steward is the first in the takeover order.
    #[must_use]
    pub const fn is_first(&self) -> bool {
        self.context.rank == 0
    }

    /// Whether the pause switch is on.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.context.verdicts.is_paused()
    }

    /// Number of dead Nodes that use the budget, with the changes from a dry run.
    #[must_use]
    pub fn budget_used(&self) -> usize {
        let entries = self.context.ledger.entries().iter();
        entries.filter(|entry| budget::needs_death_budget(entry)).count()
    }

    /// Number of Nodes that are fenced in their present boot, and of those that ask for a fence or a reboot.
    #[must_use]
    pub fn fences(&self) -> (usize, usize) {
        let nodes = || {
            self.remediations
                .members()
                .filter_map(|subject| self.context.nodes.get(subject))
        };
        let fenced = nodes().filter(|node| node.is_fenced());
        (
            fenced.count(),
            nodes().filter(|node| node.fence_wanted.is_some()).count(),
        )
    }

    /// The workloads that are suspect at this time.
    #[must_use]
    pub fn suspects(&self, now: Instant) -> Vec<Suspect> {
        self.context
            .ledger
            .history
            .get()
            .suspects(self.context.wall_ms(now))
    }

    /// The EndpointSlices that have an endpoint on this node.
    pub fn slices_on(&self, node: &str) -> impl Iterator<Item = &EndpointSlice> {
        self.context.slices.on(node)
    }

    /// Handles a change of members or stewards.
    pub fn set_roster(&mut self, roster: &Roster, now: Instant) {
        self.set_now(now);
        self.context.set_roster(roster);
        let is_known = |subject: MemberId| roster.members.contains_key(&subject);
        self.remediations.keep_deaths(is_known);
        self.conditions.keep(is_known);
        self.degraded.keep(is_known);
        for subject in self.context.nodes.members() {
            self.degraded.check(subject, &mut self.context);
        }
        self.touch_all();
        self.run_until_idle();
    }

    /// Handles an event from the judge.
    pub fn handle_judge_event(&mut self, event: &JudgeEvent, now: Instant) {
        let before = match event {
            JudgeEvent::Changed { subject, .. } => self.remediations.verdict_of(*subject),
            _ => None,
        };
        // The writer may start a try at any time. So its verdicts come first.
        self.context.verdicts.note(event);
        self.set_now(now);
        match event {
            JudgeEvent::Suspected {
                subject,
                boot,
                incident,
                at,
            } => self
                .remediations
                .handle_suspected(*incident, *subject, *boot, *at, &mut self.context),
            JudgeEvent::Changed { subject, .. } => {
                if self.context.members.contains_key(subject) {
                    self.conditions.check(*subject, &self.context);
                }
                self.remediations.handle_verdict(event, before, &mut self.context);
                self.degraded.handle_verdict(*subject, event, &mut self.context);
            }
            JudgeEvent::Held { subject, hold, at } => {
                if let Some(hold) = *hold {
                    let incident = subject.map_or_else(Incident::none, |subject| self.incident_of(subject));
                    self.context.record(&incident, Step::Held { hold }, *at);
                }
            }
            JudgeEvent::ConfirmationResult {
                subject,
                boot,
                nonce,
                dead,
                evidence,
                at,
            } => {
                let step = Step::Looked {
                    dead: *dead,
                    evidence: evidence.clone(),
                };
                self.context.record(&self.incident_of(*subject), step, *at);
                self.handovers.handle_confirmation(*nonce, *dead, *at, now);
                if let Some(remediation) = self.remediations.touch(*subject) {
                    remediation.handle_confirmation(*boot, *nonce, *dead, *at, &mut self.context);
                }
            }
            JudgeEvent::GateProven {
                subject,
                resource_version,
            } => {
                if let Some(remediation) = self.remediations.touch(*subject) {
                    remediation.handle_gate_proof(resource_version);
                }
            }
            JudgeEvent::HealthyRounds {
                subject, rounds, at, ..
            } => self.remediations.handle_healthy_rounds(*subject, *rounds, *at),
        }
        self.run_until_idle();
    }

    /// Handles an event from a watch, or the answer to a call.
    pub fn handle_api(&mut self, event: ApiEvent, now: Instant) {
        self.set_now(now);
        match event {
            ApiEvent::Node(node) => self.handle_node(node),
            ApiEvent::NodeGone { uid } => self.handle_deleted_node(MemberId::of_node(&uid)),
            ApiEvent::Slice(slice) => self.remediations.handle_slice(slice, &mut self.context),
            ApiEvent::SliceGone { namespace, name } => self.context.slices.remove(&namespace, &name),
            ApiEvent::Service {
                name,
                publishes_unready,
            } => self.context.slices.set_service(name, publishes_unready),
            ApiEvent::HandedOverPod(pod) => {
                self.rebalancer.note(&pod, &self.context);
                self.remediations.note_handover(&pod);
                self.handovers.handle_pod(*pod);
            }
            ApiEvent::HandedOverPodGone { node, uid } => self.handovers.handle_pod_gone(&node, &uid),
            ApiEvent::Webhooks {
                phase,
                name,
                webhooks,
            } => {
                self.context.webhooks.set(phase, name, webhooks);
                self.remediations.touch_all();
            }
            ApiEvent::Ledger(state) => {
                let news = self.context.ledger.handle_object(&state);
                self.handle_ledger_news(news);
            }
            ApiEvent::Restored => self.context.handle_restored_api(),
            ApiEvent::Paused(value) => self.handle_pause_switch(value.as_deref()),
            ApiEvent::Answered { id, tries, outcome } => {
                if let Some(call) = self.context.end_call(id, tries, &outcome) {
                    self.route(call, tries, outcome);
                }
            }
        }
        self.run_until_idle();
    }

    /// Does what is due at `now`.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.set_now(now);
        self.context.cache.sweep(now);
        self.remediations.touch_due(now);
        self.run_until_idle();
    }

    /// Time at which [`Self::handle_timeout`] must be called next.
    #[must_use]
    pub fn poll_timeout(&self) -> Instant {
        let rank = self.context.rank;
        self.remediations
            .deadline()
            .min(self.conditions.deadline(rank))
            .min(self.degraded.deadline(rank))
            .min(self.handovers.deadline())
            .min(self.rebalancer.deadline())
            .min(self.stuck_pods.due())
            .min(self.gate_notices.due())
            .min(self.context.ledger.deadline(self.context.is_dry_run()))
            .min(self.context.stalls_due())
    }

    /// Returns the next command.
    pub fn poll_command(&mut self) -> Option<Command> {
        self.context.take_command()
    }

    /// Takes the time of an input. A timer that is long overdue shows that this steward was paused.
    fn set_now(&mut self, now: Instant) {
        if now > self.context.now + WRITE_TIMEOUT && now > self.poll_timeout() + WRITE_TIMEOUT {
            self.context.stale_until = now + HEARTBEAT_INTERVAL * 2;
        }
        self.context.now = now;
    }

    /// Continues all work until nothing more can happen without new input.
    fn run_until_idle(&mut self) {
        self.context.set_suspected(self.remediations.suspected());
        for _ in 0..MAX_TURNS {
            self.read_ledger();
            self.remediations.advance(&mut self.context);
            self.write_conditions();
            self.degraded.write_taints(&mut self.context);
            self.handovers.advance(&mut self.context);
            self.rebalancer.advance(&mut self.context);
            self.stuck_pods.search(&mut self.context);
            self.gate_notices.send(&mut self.context);
            self.write_ledger();
            self.context.report_stalls();
            if !self.answer_dry_run() && self.remediations.is_idle() {
                break;
            }
        }
        self.reported_members.report(&mut self.context);
    }

    /// Schedules all remediations to be checked again.
    fn touch_all(&mut self) {
        self.remediations.touch_all();
        self.reported_members.check_again();
    }

    fn incident_of(&self, subject: MemberId) -> Incident {
        self.remediations.incident_of(subject, &self.context)
    }

    /// Handles a new state of a Node.
    fn handle_node(&mut self, node: Node) {
        let subject = MemberId::of_node(&node.uid);
        if self.context.nodes.is_outdated(subject, &node) {
            return;
        }
        let old = self.context.nodes.get(subject);
        // An annotation that was there when this steward started may be old. So may one from a backup of the API server.
        let is_newer = |old: &Node| !is_older(&node.resource_version, &old.resource_version);
        let has_changed = old.is_some_and(|old| old.alive != node.alive && is_newer(old));
        let annotation = node.alive.clone().filter(|_| has_changed);
        let is_lost = old.is_some_and(|old| old.is_lost);
        let was_observed = old.map(|old| old.is_observed);
        let was_tainted = self.context.nodes.has_taint(subject, OwnTaint::Dead);
        if is_lost != node.is_lost {
            self.reported_members.check_again();
        }
        let is_observed = node.is_observed;
        let was_dry_run = self.context.is_dry_run_on(subject);
        self.gate_notices.handle_node(subject, &node, self.context.now);
        self.context.nodes.insert(subject, node);
        // Another steward with other options may have set a taint.
        let ends_dry_run = was_dry_run && !self.context.is_dry_run_on(subject);
        if ends_dry_run || was_observed.is_some_and(|was_observed| was_observed != is_observed) {
            self.start_again(subject);
        }
        if let Some(annotation) = annotation {
            self.handle_alive_annotation(subject, &annotation);
        }
        self.remediations.touch(subject);
        if self.context.nodes.has_taint(subject, OwnTaint::Dead) != was_tainted {
            self.reported_members.check_again();
        }
        self.check_node(subject);
    }

    /// Drops the results of a dry run about this node, and starts its remediation again from the beginning.
    fn start_again(&mut self, subject: MemberId) {
        self.context.forget_dry_run_on(subject);
        self.remediations.restart(subject, &mut self.context);
    }

    /// Handles the annotation `alive`: the host says that it lives. A host that gets no probes but reaches
    /// the API server is not dead.
    fn handle_alive_annotation(&mut self, subject: MemberId, annotation: &str) {
        let boot = annotation.split_whitespace().next();
        let Some(boot) = boot.and_then(|boot| boot.parse::<BootId>().ok()) else {
            return;
        };
        let is_revoked = self.context.verdicts.says_alive(subject, boot);
        if let Some(remediation) = self.remediations.touch(subject).filter(|_| is_revoked) {
            remediation.handle_alive(&mut self.context);
        }
        self.context.ask(JudgeRequest::AliveByApi { subject, boot });
    }

    fn handle_deleted_node(&mut self, subject: MemberId) {
        self.context.nodes.remove(subject);
        if !self.context.is_dry_run() {
            // No label says any more that the node was only observed. An entry that is only in a dry run would then be
            // removed from the real ledger, again and again.
            self.context.forget_dry_run_on(subject);
        }
        self.gate_notices.remove(subject);
        self.conditions.remove(subject);
        self.degraded.remove(subject);
        self.remediations.touch(subject);
        self.reported_members.check_again();
    }

    /// Compares our taints and the condition of a Node with the current verdict. Our taint for `Dead` may be
    /// from an earlier steward. A dry run may have removed it. It then stays on the Node and is ignored.
    fn check_node(&mut self, subject: MemberId) {
        let nodes = &self.context.nodes;
        let node = nodes
            .get(subject)
            .filter(|_| nodes.has_taint(subject, OwnTaint::Dead));
        if let Some(taint) = node.and_then(|node| node.own_taint(OwnTaint::Dead)) {
            let id = taint.incident().unwrap_or_default();
            self.remediations.adopt(id, subject, BootId(0), &mut self.context);
        } else if force::has_records(subject, &self.context) {
            self.remediations
                .adopt(IncidentId(0), subject, BootId(0), &mut self.context);
        }
        self.conditions.check(subject, &self.context);
        self.degraded.check(subject, &mut self.context);
    }

    fn handle_pause_switch(&mut self, value: Option<&str>) {
        if !self.context.verdicts.set_paused(verdicts::is_paused(value)) {
            return;
        }
        self.touch_all();
        self.gate_notices.send_all_soon(self.context.now);
        if self.context.is_dry_run() {
            return;
        }
        // The pause has ended. All writes that were only recorded are now done, from the beginning and with
        // new timers.
        self.context.forget_dry_run();
        self.remediations.restart_all(&mut self.context);
        for subject in self.context.nodes.members() {
            self.check_node(subject);
        }
    }

    fn write_conditions(&mut self) {
        for subject in self.conditions.due(&self.context) {
            let incident = self.incident_of(subject);
            self.conditions.write(&incident, &mut self.context);
        }
    }

    /// Hands an answer to the part that asked.
    fn route(&mut self, call: PendingCall, tries: u32, outcome: Outcome) {
        let PendingCall {
            id,
            incident,
            purpose,
            is_cancelled,
            ..
        } = call;
        if let Outcome::Done(Answer::Node(node)) = &outcome {
            self.context.nodes.end_reading(incident.subject);
            self.handle_node(Node::clone(node));
        } else if let Outcome::Done(Answer::Slice(slice)) = &outcome {
            self.context.slices.insert_patched(slice.clone());
        }
        let context = &mut self.context;
        match purpose {
            Purpose::Ledger(call) => {
                // In mode `observe`, no steward creates the ConfigMap.
                let is_optional = context.config.settings.mode == Mode::Observe;
                let news = context
                    .ledger
                    .handle_answer(call, tries, outcome, is_optional, context.now);
                self.handle_ledger_news(news);
            }
            Purpose::Node(call) => {
                if let Some(remediation) = self
                    .remediations
                    .touch(incident.subject)
                    .filter(|_| !is_cancelled)
                {
                    remediation.handle_answer(call, outcome, context);
                }
            }
            // Nothing waits for an Event.
            Purpose::Event => {}
            Purpose::Condition(verdict) => self
                .conditions
                .handle_answer(&incident, verdict, &outcome, context),
            Purpose::DegradedTaint(_) => self.degraded.handle_answer(&incident, &outcome, context),
            Purpose::Cached(read, _) => {
                for (subject, reader) in context.cache.end(read, id, outcome, context.now) {
                    match reader {
                        Reader::Pods | Reader::Force => drop(self.remediations.touch(subject)),
                        Reader::Handovers => self.handovers.touch(subject),
                        Reader::Gate => self.gate_notices.handle_ended_read(context.now),
                    }
                }
            }
            Purpose::EndHandover(call) => self.handovers.handle_answer(&incident, call, &outcome, context),
            Purpose::Rebalance | Purpose::Evict => self.rebalancer.handle_answer(&outcome, context),
            Purpose::FindStuckPods => self.stuck_pods.handle_list(&incident, outcome, context),
        }
    }

    fn read_ledger(&mut self) {
        if self.context.ledger.start_reading(self.context.now) {
            let purpose = Purpose::Ledger(LedgerCall::Read);
            self.context
                .send(&Incident::none(), None, Call::Read(Read::Ledger), purpose);
        }
    }

    /// Writes the queued changes of the ledger, if no write is in flight.
    fn write_ledger(&mut self) {
        self.observe_entries();
        let context = &mut self.context;
        let is_dry_run = context.is_dry_run();
        let (call, refused) = context
            .ledger
            .start_writing(&context.size, is_dry_run, context.now);
        for subject in refused {
            self.remediations.handle_full_budget(subject, &mut self.context);
        }
        let Some(call) = call else {
            return;
        };
        for subject in self.context.ledger.members_in_flight() {
            self.record_entry(subject, !is_dry_run);
        }
        let purpose = Purpose::Ledger(LedgerCall::Write);
        self.context.send(&Incident::none(), None, call, purpose);
    }

    /// Handles the entries of nodes that are only observed, while others are written.
    fn observe_entries(&mut self) {
        if self.context.is_dry_run() {
            return;
        }
        for subject in self.context.ledger.members_queued() {
            if self.context.is_dry_run_on(subject) {
                self.record_entry(subject, false);
                let news = self.context.ledger.observe(subject);
                self.handle_ledger_news(news);
            }
        }
    }

    fn record_entry(&mut self, subject: MemberId, enforced: bool) {
        let step = Step::Decided {
            write: WriteKind::Ledger,
            object: String::from("ledger"),
            enforced,
        };
        let incident = self.incident_of(subject);
        self.context.record(&incident, step, self.context.now);
    }

    fn handle_ledger_news(&mut self, news: LedgerNews) {
        if let Some(alarm) = news.alarm {
            self.context.alarm(alarm);
        }
        for (subject, step) in news.steps {
            let (incident, now) = (self.incident_of(subject), self.context.now);
            let end = match &step {
                Step::Failed { reason, .. } => CallEnd::Failed(reason.clone()),
                _ => CallEnd::Over,
            };
            self.context
                .stalls
                .note(&incident, (WriteKind::Ledger, "ledger"), end, (now, now));
            self.context.record(&incident, step, now);
        }
        if news.is_new {
            for subject in self.context.ended_dry_runs() {
                self.start_again(subject);
            }
            let entries = self.context.ledger.entries().iter();
            let entries: Vec<_> = entries
                .map(|entry| (entry.incident, entry.subject, entry.boot))
                .collect();
            for (incident, subject, boot) in entries {
                self.remediations
                    .adopt(incident, subject, boot, &mut self.context);
            }
            self.touch_all();
        }
        for entry in news.written {
            if let Some(remediation) = self.remediations.touch(entry.subject) {
                remediation.handle_written_entry(&entry, &self.context);
            }
        }
    }

    /// Answers each write of a dry run as if it had succeeded. Returns whether there was one.
    fn answer_dry_run(&mut self) -> bool {
        let writes = self.context.take_dry_run_writes();
        let has_written = !writes.is_empty();
        if has_written {
            self.reported_members.check_again();
        }
        for (id, call) in writes {
            let Some(pending) = self.context.end_dry_run_write(id, &call) else {
                continue;
            };
            if let Purpose::Ledger(_) = pending.purpose {
                let news = self.context.ledger.handle_dry_run();
                self.handle_ledger_news(news);
            } else {
                self.route(pending, 1, Outcome::Done(Answer::Nothing));
            }
        }
        has_written
    }
}
