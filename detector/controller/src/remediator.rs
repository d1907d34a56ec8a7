//! The state machine of the remediation.

use std::time::Duration;

use crate::context::Context;
use crate::know::cache::LONGEST_AGE;
use crate::know::ledger::budget;
use crate::know::ledger::history::Suspect;
use crate::know::ledger::store::{LedgerCall, LedgerNews};
use crate::know::sick::Sign;
use crate::know::verdicts::{self, Verdicts};
use crate::model::api::{ApiEvent, Command, RequestId};
use crate::model::incident::Step;
use crate::model::settings::Config;
use crate::model::sickness::Sickness;
use crate::model::task::{Incident, RuleId, Task};
use crate::report::judge::ReportedMembers;
use crate::rules::remediations::Remediations;
use crate::rules::rule::Change;
use crate::rules::shared::planned;
use crate::rules::shared::taints;
use crate::rules::table::ClusterRules;
use crate::rules::{cold_start, force};
use crate::write::queue::stalls::CallEnd;
use crate::write::queue::{Delivery, Pending, Purpose};
use detector_core::agent::alive::{Announcement, Blocked};
use detector_core::caps::CapCounts;
use detector_core::identity::{BootId, IncidentId, MemberId};
use detector_core::judge::{JudgeEvent, JudgeRequest};
use detector_core::mode::Mode;
use detector_core::move_after::MoveAfter;
use detector_core::profile::{AGENT_STALE, HEARTBEAT_INTERVAL, WRITE_TIMEOUT};
use detector_core::roster::Roster;
use detector_core::time::{Instant, Wall};
use detector_core::verdict::Verdict;
use detector_k8s::call::{Call, WriteKind};
use detector_k8s::objects::fence::FenceRequest;
use detector_k8s::objects::{EndpointSlice, Node, OwnTaint, is_older};
use detector_k8s::read::Answer;
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

/// Maximum number of turns of a loop that gets no new input.
const MAX_TURNS: usize = 32;

/// A step looks at all pods of a node, and each pod causes a dozen inputs. So after a step, these inputs wait this long for each
/// pod, and share the next step. The work for a death then grows with the number of pods, and not with its square.
const STEP_PAUSE_PER_POD: Duration = Duration::from_micros(250);

/// The inputs about a node with so few pods wait for nothing. Further pods count up to the second number.
const PAUSED_PODS: (u32, u32) = (16, 200);

/// The state machine of the remediation. It stores each input, and runs the rules that it concerns.
pub struct Remediator {
    context: Context,
    pub(crate) remediations: Remediations,
    cluster_rules: ClusterRules,
    reported_members: ReportedMembers,
    /// When the rules about the whole cluster must run again.
    timer: Instant,
    swept_at: Instant,
    stepped_at: Instant,
    /// Whether the rules were last held, see [`Context::is_cut_off`].
    was_cut_off: bool,
}

impl Remediator {
    /// Creates a state machine that knows no member, Node or verdict yet.
    #[must_use]
    pub fn new(config: Config, wall: Wall) -> Self {
        Self {
            context: Context::new(config, wall),
            remediations: Remediations::default(),
            cluster_rules: ClusterRules::new(),
            reported_members: ReportedMembers::default(),
            timer: Instant(0),
            swept_at: wall.at,
            stepped_at: wall.at,
            was_cut_off: false,
        }
    }

    /// Takes a new reading of both clocks, as the wall clock may have been set.
    pub const fn set_wall(&mut self, wall: Wall) {
        self.context.queue.wall = wall;
    }

    /// The current verdicts. The writer checks the precondition of each call against them.
    #[must_use]
    pub const fn verdicts(&self) -> &Verdicts {
        &self.context.verdicts
    }

    /// Whether this steward is the first in the takeover order.
    #[must_use]
    pub const fn is_first(&self) -> bool {
        self.context.mesh.rank == 0
    }

    /// Whether a firewall may keep this steward from the others, so that it must not contradict them.
    #[must_use]
    pub const fn is_cut_off(&self) -> bool {
        self.was_cut_off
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

    /// Number of Nodes that are fenced in their present boot, and of those that wait for a fence or a reboot.
    #[must_use]
    pub fn fences(&self) -> (usize, usize) {
        let nodes = || {
            self.remediations
                .members()
                .filter_map(|subject| self.context.nodes.get(subject))
        };
        let fenced = nodes().filter(|node| node.is_fenced());
        // The request stays on the Node after the fence.
        let waits = |node: &&Node| match node.fence_wanted {
            Some(FenceRequest::PodsWait(_)) => !node.is_fenced(),
            Some(FenceRequest::NeedsReboot) => true,
            None => false,
        };
        (fenced.count(), nodes().filter(waits).count())
    }

    /// Number of pods that dead nodes keep from running elsewhere. Only the first steward counts them.
    #[must_use]
    pub const fn stranded_pods(&self) -> usize {
        self.context.counts.unreplaced_pods
    }

    /// How often the caps of the remediation have left something out.
    #[must_use]
    pub fn caps(&self) -> CapCounts {
        self.context.counts.caps.clone().and(&self.context.ledger.caps)
    }

    /// Whether this member is shutting down, or tainted for removal.
    #[must_use]
    pub fn is_end_planned(&self, member: MemberId) -> bool {
        planned::of(member, &self.context).ends_host()
    }

    /// The members that have a `move-after` of their own.
    pub fn own_move_afters(&self) -> impl Iterator<Item = (MemberId, MoveAfter)> {
        let nodes = self.context.nodes.iter();
        let times = nodes.map(|(member, _)| (member, self.context.move_after(member)));
        times.filter(|(_, time)| time.is_own())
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
        self.context.mesh.set_roster(roster);
        self.context
            .verdicts
            .keep(|subject| roster.members.contains_key(&subject));
        self.remediations
            .keep_deaths(|subject| roster.members.contains_key(&subject));
        for subject in self.context.nodes.members() {
            self.remediations.touch(subject);
        }
        self.remediations.touch_rules();
        self.touch_all();
        self.run_until_idle();
    }

    /// Handles an event from the judge.
    pub fn handle_judge_event(&mut self, event: &JudgeEvent, now: Instant) {
        let before = match event {
            JudgeEvent::Changed { subject, .. } => self.remediations.verdict_of(*subject),
            _ => None,
        };
        if let &JudgeEvent::Changed {
            subject,
            boot,
            verdict,
            ..
        } = event
            && !verdict.needs_remediation()
            && self.context.verdicts.get(subject) == Some((boot, Verdict::Dead))
        {
            self.context.outage.handle_return(subject, now);
        }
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
                self.remediations.handle_verdict(event, before, &mut self.context);
                self.reported_members.check_departure(*subject, &self.context);
            }
            JudgeEvent::Held { subject, hold, at } => {
                if let Some(hold) = *hold {
                    let incident =
                        subject.map_or_else(Incident::default, |subject| self.incident_of(subject));
                    self.context.queue.record(&incident, Step::Held { hold }, *at);
                }
            }
            JudgeEvent::Outage {
                members,
                extent,
                roll,
            } => {
                if self.context.outage.set(members, *extent, roll.clone(), now) {
                    for (member, _) in members {
                        self.remediations.touch(*member);
                    }
                    self.remediations.touch_all();
                }
            }
            JudgeEvent::CutOff(is_cut_off) => {
                self.context.mesh.deaf_until = if *is_cut_off {
                    now + AGENT_STALE
                } else {
                    Instant(0)
                };
            }
            JudgeEvent::Lossy { subject, count } => {
                self.note_sign(*subject, Sickness::Link, Sign::Loss(*count), now + AGENT_STALE);
            }
            JudgeEvent::PodsUnreachable { subject, silence } => {
                self.note_sign(
                    *subject,
                    Sickness::Pods,
                    Sign::Silence(*silence),
                    now + AGENT_STALE,
                );
            }
            JudgeEvent::ConfirmationResult {
                subject,
                dead,
                evidence,
                at,
                ..
            } => {
                let step = Step::Looked {
                    dead: *dead,
                    evidence: evidence.clone(),
                };
                self.context.queue.record(&self.incident_of(*subject), step, *at);
                self.cluster_rules.note(Change::Answered(*subject), &self.context);
                self.remediations.touch(*subject);
            }
            JudgeEvent::GateProven { subject, .. } => drop(self.remediations.touch(*subject)),
            JudgeEvent::HealthyRounds {
                subject, rounds, at, ..
            } => self
                .remediations
                .handle_healthy_rounds(*subject, *rounds, *at, &self.context),
        }
        self.context.turn.judge_event = Some(event.clone());
        self.run_until_idle();
        self.context.turn.judge_event = None;
    }

    /// Handles that an operator asks to treat a member as sick until then. The option `evacuate` must list the cause.
    pub fn handle_drill(&mut self, subject: MemberId, cause: Sickness, until: Instant, now: Instant) {
        self.set_now(now);
        self.note_sign(subject, cause, Sign::Drill, until);
        self.run_until_idle();
    }

    fn note_sign(&mut self, subject: MemberId, cause: Sickness, sign: Sign, until: Instant) {
        if self.context.config.settings.evacuate.contains(&cause) && self.context.is_known(subject) {
            self.context.sick.note_sign(subject, cause, sign, until);
            self.remediations.touch(subject);
        }
    }

    /// Handles an event from a watch, or the answer to a call.
    pub fn handle_api(&mut self, event: ApiEvent, now: Instant) {
        self.set_now(now);
        let pause = self.pause_before(&event);
        match event {
            ApiEvent::Node(node) => self.handle_node(node),
            ApiEvent::NodeGone { uid } => self.handle_deleted_node(MemberId::of_node(&uid)),
            ApiEvent::Slice(slice) => {
                self.context.learn_pod_ranges(&slice);
                self.context
                    .forget_patches(&(slice.namespace.clone(), slice.name.clone()));
                self.cluster_rules.note(Change::Slice(&slice), &self.context);
                self.remediations.handle_slice(slice, &mut self.context);
            }
            ApiEvent::SliceGone { namespace, name } => self.context.slices.remove(&namespace, &name),
            ApiEvent::ApiServers(servers) => {
                self.context.slices.api_servers = servers;
                self.remediations.touch_all();
            }
            ApiEvent::Service { name, routing } => self.context.slices.set_service(name, routing),
            ApiEvent::Namespace { name, is_open } => {
                if self.context.watches.set_namespace(name, is_open) {
                    self.remediations.touch_all();
                }
            }
            ApiEvent::Watching { watch, is_running } => {
                self.context.watches.set_running(watch, is_running, now);
            }
            ApiEvent::HandedOverPod(pod) => {
                if pod.handover.is_some() {
                    self.remediations.note_handover(&pod);
                }
                self.cluster_rules
                    .note(Change::HandedOverPod(&pod), &self.context);
            }
            ApiEvent::HandedOverPodGone { node, uid } => {
                let (node, uid) = (&node, &uid);
                self.cluster_rules
                    .note(Change::HandedOverPodGone { node, uid }, &self.context);
            }
            ApiEvent::Webhooks {
                phase,
                name,
                webhooks,
            } => {
                self.context.webhooks.set(phase, name, webhooks);
                self.remediations.touch_all();
            }
            ApiEvent::PriorityClass(name, value) => self.context.priorities.set_class(name, value),
            ApiEvent::Ledger(state) => {
                let news = self.context.ledger.handle_object(&state);
                self.handle_ledger_news(news);
            }
            ApiEvent::Pauses(pauses) => {
                self.context.pauses = pauses;
                self.remediations.touch_all();
            }
            ApiEvent::Restored => self.context.handle_restored_api(),
            ApiEvent::Paused(value) => self.handle_pause_switch(value.as_deref()),
            ApiEvent::Answered { id, tries, outcome } => {
                if let Some(call) = self.context.queue.end(id, tries, &outcome, now) {
                    self.context.queue.report_end(&call, tries, &outcome, now);
                    self.store_answer(id, call, tries, outcome);
                }
            }
        }
        if pause.is_zero() {
            self.run_until_idle();
        } else {
            self.timer = self.timer.min(now.max(self.stepped_at + pause));
        }
    }

    /// The least time between the last step and the one for this event. The rules must see each state of a Node and of the ledger.
    fn pause_before(&self, event: &ApiEvent) -> Duration {
        let may_wait = match event {
            ApiEvent::Slice(_) | ApiEvent::HandedOverPod(_) | ApiEvent::HandedOverPodGone { .. } => true,
            ApiEvent::Answered { outcome, .. } => {
                matches!(outcome.answer(), Some(answer) if !matches!(answer, Answer::Node(_) | Answer::Ledger(_)))
            }
            _ => false,
        };
        let pods = if may_wait {
            self.remediations.most_pods()
        } else {
            0
        };
        let (few, most) = PAUSED_PODS;
        STEP_PAUSE_PER_POD * u32::try_from(pods).unwrap_or(most).saturating_sub(few).min(most)
    }

    /// Does what is due at `now`.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.set_now(now);
        if now.since(self.swept_at) >= LONGEST_AGE {
            self.swept_at = now;
            self.context.cache.sweep(now);
            self.context.queue.sweep(now);
        }
        self.remediations.touch_due(now);
        self.run_until_idle();
    }

    /// Time at which [`Self::handle_timeout`] must be called next.
    #[must_use]
    pub fn poll_timeout(&self) -> Instant {
        let ledger = self.context.ledger.deadline(self.context.is_dry_run());
        self.timer.min(self.remediations.deadline()).min(ledger)
    }

    /// Returns the next command.
    pub fn poll_command(&mut self) -> Option<Command> {
        self.context.queue.commands.pop_front()
    }

    /// Takes the time of an input. A timer that is long overdue shows that this steward was paused.
    fn set_now(&mut self, now: Instant) {
        if now > self.context.now + WRITE_TIMEOUT && now > self.poll_timeout() + WRITE_TIMEOUT {
            self.context.mesh.stale_until = now + HEARTBEAT_INTERVAL * 2;
        }
        self.context.now = now;
    }

    /// Continues all work until nothing more can happen without new input.
    fn run_until_idle(&mut self) {
        self.stepped_at = self.context.now;
        let rank = self.context.mesh.rank;
        let mut vouched = self.context.verdicts.vouched(self.context.now);
        vouched.retain(|(member, _)| !self.context.outage.is_survived_by(*member));
        self.context
            .mesh
            .set_doubts(self.remediations.suspected().collect(), vouched);
        if self.context.mesh.rank != rank {
            self.remediations.touch_rules();
        }
        let outlook = cold_start::outlook(&self.context);
        if std::mem::replace(&mut self.context.mesh.outlook, outlook) != outlook {
            self.remediations.touch_rules();
            self.remediations.touch_all();
        }
        let is_cut_off = self.context.is_cut_off();
        let cut_off_until = self.context.take_timer();
        if std::mem::replace(&mut self.was_cut_off, is_cut_off) != is_cut_off {
            for subject in self.context.nodes.members() {
                self.remediations.touch(subject);
            }
            self.touch_all();
        }
        for _ in 0..MAX_TURNS {
            self.context.turn.degraded = None;
            self.read_ledger();
            self.remediations.advance(is_cut_off, &mut self.context);
            for (subject, announcement) in std::mem::take(&mut self.context.turn.announced) {
                self.handle_announcement(subject, announcement);
            }
            self.cluster_rules.step(is_cut_off, &mut self.context);
            if std::mem::take(&mut self.context.turn.has_news) {
                self.remediations.touch_all();
            }
            self.context.take_back_lists();
            self.write_ledger();
            self.context.report_stalls();
            self.timer = self.context.take_timer().min(cut_off_until);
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
        let announcement = node
            .alive
            .as_deref()
            .filter(|_| has_changed)
            .and_then(Announcement::parse);
        let is_lost = old.is_some_and(|old| old.is_lost);
        let was_observed = old.map(|old| old.is_observed);
        let was_tainted = self.context.nodes.has_taint(subject, OwnTaint::Dead);
        let old_effects = taints::at_work(subject, &self.context);
        if is_lost != node.is_lost {
            self.reported_members.check_again();
        }
        let is_observed = node.is_observed;
        let was_dry_run = self.context.is_dry_run_on(subject);
        self.cluster_rules
            .note(Change::Node(subject, &node), &self.context);
        self.context.nodes.insert(subject, node);
        self.context.nodes.note_readiness(subject, self.context.now);
        self.reported_members.check_departure(subject, &self.context);
        // Another steward with other options may have set a taint.
        let ends_dry_run = was_dry_run && !self.context.is_dry_run_on(subject);
        if ends_dry_run || was_observed.is_some_and(|was_observed| was_observed != is_observed) {
            self.start_again(subject);
        }
        if let Some(announcement) = announcement {
            self.context.outage.spoke_at.insert(subject, self.context.now);
            if announcement.blocked != Blocked::Nothing && !self.context.outage.is_survived_by(subject) {
                self.handle_announcement(subject, announcement);
            }
        }
        if self.context.nodes.has_taint(subject, OwnTaint::Dead) != was_tainted {
            self.reported_members.check_again();
        }
        if taints::at_work(subject, &self.context) != old_effects {
            self.remediations.touch_all();
        }
        self.check_node(subject);
    }

    /// Drops the results of a dry run about this node, and starts its remediation again from the beginning.
    fn start_again(&mut self, subject: MemberId) {
        self.context.forget_dry_run(|member| member == subject);
        self.remediations.start_again(subject, &mut self.context);
    }

    /// Handles that the API server hears a host. Its observers may miss it, but it is not dead.
    fn handle_announcement(&mut self, subject: MemberId, announcement: Announcement) {
        let is_revoked = self
            .context
            .verdicts
            .says_alive(subject, announcement.boot, self.context.now);
        self.remediations.touch(subject);
        if is_revoked {
            self.remediations.handle_alive(subject, &mut self.context);
        }
        self.context.ask(JudgeRequest::AliveByApi {
            subject,
            announcement,
        });
    }

    fn handle_deleted_node(&mut self, subject: MemberId) {
        self.context.nodes.remove(subject);
        self.context.outage.spoke_at.remove(&subject);
        if !self.context.is_dry_run() {
            // No label says any more that the node was only observed. An entry that is only in a dry run would then be
            // removed from the real ledger, again and again.
            self.context.forget_dry_run(|member| member == subject);
        }
        self.cluster_rules.note(Change::NodeGone(subject), &self.context);
        self.remediations.touch(subject);
        self.reported_members.check_again();
    }

    /// Schedules the rules of a Node, and adopts what other stewards have left on it. Our taint for `Dead` may be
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
        self.remediations.touch(subject);
    }

    fn handle_pause_switch(&mut self, value: Option<&str>) {
        if !self.context.verdicts.set_paused(verdicts::is_paused(value)) {
            return;
        }
        self.touch_all();
        self.cluster_rules.note(Change::Switched, &self.context);
        if self.context.is_dry_run() {
            return;
        }
        // The pause has ended. All writes that were only recorded are now done, from the beginning and with
        // new timers.
        self.context.forget_dry_run(|_| true);
        self.remediations.start_all_again(&mut self.context);
        for subject in self.context.nodes.members() {
            self.check_node(subject);
        }
    }

    /// Stores the answer to a call, and schedules the tasks that have waited for it.
    fn store_answer(&mut self, id: RequestId, call: Pending, tries: u32, outcome: Outcome) {
        let Pending {
            incident,
            purpose,
            sent_at,
            ..
        } = call;
        if matches!(purpose, Purpose::Ledger(_) | Purpose::Read(Read::Node { .. }, _))
            && !matches!(outcome, Outcome::Stale | Outcome::GaveUp(_))
        {
            let now = self.context.now;
            self.context
                .queue
                .latency
                .note(now.since(sent_at) / tries.max(1), now);
        }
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
            Purpose::Read(read, _) => {
                for (task, _) in context.cache.end(read, id, (tries, outcome), context.now) {
                    self.wake(task);
                }
            }
            Purpose::Write {
                task, event, others, ..
            } => {
                if let Some(event) = event {
                    context.create_event(&incident, *event);
                }
                task.and_for(&others).for_each(|task| self.wake(task));
            }
            Purpose::Event => {}
        }
    }

    fn wake(&mut self, Task { subject, rule }: Task) {
        match rule {
            RuleId::Remediation | RuleId::Node(_) => drop(self.remediations.touch(subject)),
            RuleId::Cluster(row) => self.cluster_rules.wake(row, subject, &self.context),
        }
    }

    fn read_ledger(&mut self) {
        if self.context.ledger.start_reading(self.context.now) {
            self.context
                .call_ledger(Call::Read(Read::Ledger), LedgerCall::Read, Delivery::Sent);
        }
    }

    /// Writes the queued changes of the ledger, if no write is in flight.
    fn write_ledger(&mut self) {
        self.observe_entries();
        let context = &mut self.context;
        let undoes = context.is_dry_run() && context.keep_only_undoing();
        let is_dry_run = context.is_dry_run() && !undoes;
        let (call, refused) = context
            .ledger
            .start_writing(&context.mesh.size, is_dry_run, context.now);
        for subject in refused {
            self.remediations.handle_full_budget(subject, &mut self.context);
        }
        let Some(call) = call else {
            return;
        };
        for subject in self.context.ledger.members_in_flight() {
            self.record_entry(subject, !is_dry_run);
            if self.context.ledger.get(subject).is_none() {
                // Its taint follows at once.
                self.remediations.touch(subject);
            }
        }
        self.context
            .call_ledger(call, LedgerCall::Write, Delivery::of(undoes, is_dry_run));
    }

    /// Handles the entries of nodes that are only observed, while others are written.
    fn observe_entries(&mut self) {
        if self.context.is_dry_run() {
            return;
        }
        for subject in self.context.ledger.members_queued() {
            if self.context.is_dry_run_on(subject) {
                self.record_entry(subject, false);
                let changes = self.context.ledger.take_queued(|member| member == subject);
                let news = self.context.withhold_entries(changes);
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
        self.context.record(&incident, step);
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
                .queue
                .stalls
                .note(&incident, (WriteKind::Ledger, "ledger"), end, (now, now));
            self.context.queue.record(&incident, step, now);
        }
        if news.is_new {
            self.context.ledger.show(&self.context.nodes.overlays);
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
        let writes = std::mem::take(&mut self.context.queue.dry_run);
        let has_written = !writes.is_empty();
        if has_written {
            self.reported_members.check_again();
        }
        for (id, call) in writes {
            let outcome = Outcome::Done(self.context.apply_dry_run(id, &call));
            let Some(pending) = self.context.queue.end(id, 1, &outcome, self.context.now) else {
                continue;
            };
            if let Purpose::Ledger(_) = pending.purpose {
                let changes = self.context.ledger.end_writing();
                let news = self.context.withhold_entries(changes);
                self.handle_ledger_news(news);
            } else {
                self.store_answer(id, pending, 1, outcome);
            }
        }
        has_written
    }
}
