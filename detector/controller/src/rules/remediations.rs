//! All remediations of this steward: it starts one for each node that is suspected, dead or found in the work
//! of an earlier steward, and ends it when nothing is left to do.

use std::collections::{BTreeMap, BTreeSet};

use crate::context::Context;
use crate::know::group_wait::{GroupWait, HANDOVERS_WAIT};
use crate::model::incident::{ObserverVote, Step};
use crate::model::task::Incident;
use crate::rules::remediation::NodeRemediation;
use crate::rules::remediation::endpoints::Patches;
use crate::rules::remediation::recovery::Deaths;
use crate::rules::remediation::traffic::{Rejections, Traffic};
use crate::rules::rule::Subject;
use crate::rules::shared::failure::FailedNode;
use crate::rules::shared::failure::silence::Silences;
use crate::rules::shared::planned;
use crate::rules::table::Rules;
use detector_core::identity::{BootId, IncidentId, MemberId};
use detector_core::judge::{JudgeEvent, ObserverReport};
use detector_core::profile::STORM_DIVISOR;
use detector_core::time::{Instant, nanos};
use detector_core::verdict::Verdict;
use detector_k8s::call::WriteKind;
use detector_k8s::objects::{EndpointSlice, Pod};

/// Maximum number of suspected nodes whose pods are listed at once.
const MAX_OPEN_LISTS: usize = 128;

/// The remediations of all nodes, and the rules that run beside them.
#[derive(Debug, Default)]
pub(crate) struct Remediations {
    by_member: BTreeMap<MemberId, NodeRemediation>,
    pub(crate) rules: Rules,
    /// The traffic of the members that are silent or have a remediation.
    traffic: BTreeMap<MemberId, Traffic>,
    /// When the next step of each member is due.
    timers: BTreeMap<MemberId, Instant>,
    /// The members to check again.
    dirty: BTreeSet<MemberId>,
    deaths: Deaths,
    silences: Silences,
}

impl Remediations {
    /// The incident of a member. Without a remediation, it has no number.
    pub(crate) fn incident_of(&self, subject: MemberId, context: &Context) -> Incident {
        let remediation = self.by_member.get(&subject);
        remediation.map_or_else(
            || context.incident(IncidentId(0), subject, BootId(0)),
            |remediation| remediation.node.incident().clone(),
        )
    }

    /// The members that have a remediation.
    pub(crate) fn members(&self) -> impl Iterator<Item = MemberId> {
        self.by_member.keys().copied()
    }

    /// The members that are suspected or worse, each with the time of its suspicion or verdict.
    pub(crate) fn suspected(&self) -> impl Iterator<Item = (MemberId, Instant)> {
        let suspected = self.by_member.iter().filter(|(_, remediation)| {
            let verdict = remediation.node.verdict();
            verdict.is_none_or(|verdict| verdict >= Verdict::Partial)
        });
        suspected.map(|(&subject, remediation)| (subject, remediation.node.failed_at()))
    }

    /// Whether there is a remediation of this member.
    #[cfg(test)]
    pub(crate) fn contains(&self, subject: MemberId) -> bool {
        self.by_member.contains_key(&subject)
    }

    /// When the next member must be checked.
    pub(crate) fn deadline(&self) -> Instant {
        self.timers.values().copied().min().unwrap_or(Instant::NEVER)
    }

    /// Schedules the remediation of a member to be checked, and returns it for a change.
    pub(crate) fn touch(&mut self, subject: MemberId) -> Option<&mut NodeRemediation> {
        self.dirty.insert(subject);
        self.by_member.get_mut(&subject)
    }

    /// Schedules the members that are due.
    pub(crate) fn touch_due(&mut self, now: Instant) {
        let due = self.timers.iter().filter(|(_, at)| **at <= now);
        self.dirty.extend(due.map(|(&subject, _)| subject));
    }

    /// Schedules all remediations and silent members.
    pub(crate) fn touch_all(&mut self) {
        self.dirty.extend(self.traffic.keys());
        self.dirty.extend(self.by_member.keys());
    }

    /// Schedules all members for which a rule runs.
    pub(crate) fn touch_rules(&mut self) {
        self.dirty.extend(self.rules.members());
    }

    /// Whether no remediation is scheduled.
    pub(crate) fn is_idle(&self) -> bool {
        self.dirty.is_empty()
    }

    /// Runs the remediation and the rules of each scheduled member. A steward that `is_cut_off` only watches those for which
    /// the ledger does not name it, unless Kubernetes vouches for them.
    pub(crate) fn advance(&mut self, is_cut_off: bool, context: &mut Context) {
        self.update_group_wait(context);
        let mut patches = Patches::default();
        for member in std::mem::take(&mut self.dirty) {
            let entry = context.ledger.get(member);
            let is_healthy = self
                .by_member
                .get(&member)
                .is_some_and(|remediation| remediation.node.healthy_since().is_some());
            if is_cut_off && !is_healthy && entry.is_none_or(|entry| entry.steward != context.config.own) {
                self.watch(member, context);
            } else {
                self.step(member, &mut patches, context);
            }
            match context.take_timer() {
                Instant::NEVER => self.timers.remove(&member),
                at => self.timers.insert(member, at),
            };
        }
        patches.send(context);
        self.update_group_wait(context);
    }

    /// Keeps up with a member, and writes nothing that needs a verdict.
    fn watch(&mut self, member: MemberId, context: &mut Context) {
        let incident = self.incident_of(member, context);
        let failure = self.by_member.get_mut(&member).map(|remediation| {
            remediation.watch(context);
            &mut remediation.node
        });
        let traffic = self.traffic.entry(member).or_default();
        if !traffic.update(&incident, failure.as_deref(), Rejections::Undecided, context) && failure.is_none()
        {
            self.traffic.remove(&member);
        }
        self.rules
            .step_cut_off(&mut Subject { incident, failure }, context);
    }

    fn step(&mut self, member: MemberId, patches: &mut Patches, context: &mut Context) {
        let incident = self.incident_of(member, context);
        let mut remediation = self.by_member.get_mut(&member);
        let traffic = self.traffic.entry(member).or_default();
        if let Some(remediation) = &mut remediation {
            if let Some(since) = remediation.node.healthy_since()
                && context.reached(since + self.deaths.recovery_time(member, context))
            {
                remediation.handle_healthy_rounds(context.now);
            }
            remediation.step(patches, traffic, context);
            if remediation.take_restart() {
                self.rules.end_failure(&incident, context);
            }
        }
        let (failure, rejections) = match &remediation {
            Some(remediation) => (Some(&remediation.node), remediation.rejections(context)),
            None => (None, Rejections::Undecided),
        };
        let is_silent = traffic.update(&incident, failure, rejections, context);
        let failure = remediation.as_mut().map(|remediation| &mut remediation.node);
        let mut subject = Subject { incident, failure };
        let (is_delayed, incident) = (self.rules.step(&mut subject, context), subject.incident);
        if !is_delayed
            && !traffic.is_ending()
            && remediation.is_some_and(|remediation| remediation.is_over(context))
        {
            self.by_member.remove(&member);
            context.stop(&incident);
            context.forget_lists(member);
            // Another steward may have removed the taint, at which this one failed.
            context
                .queue
                .stalls
                .forget(member, |write| write == WriteKind::Untaint);
            self.rules.end_failure(&incident, context);
        }
        if !is_silent && !self.by_member.contains_key(&member) {
            self.traffic.remove(&member);
        }
    }

    /// Finds out until when the nodes that have just failed wait for each other.
    fn update_group_wait(&mut self, context: &mut Context) {
        let is_recent = |remediation: &&NodeRemediation| {
            let node = &remediation.node;
            context.now
                < node
                    .group_wait_end(HANDOVERS_WAIT, context)
                    .max(context.verdict_expected_until(node.subject()))
        };
        let recent = self.by_member.values().filter(is_recent);
        let mut group_wait = GroupWait::default();
        if recent.clone().nth(1).is_some() && context.mesh.has_stewards() {
            for until in recent.map(|remediation| remediation.awaited_until(context)) {
                group_wait.patches = group_wait.patches.max(until.patches);
                group_wait.handovers = group_wait.handovers.max(until.handovers);
            }
        }
        if group_wait.end_before(
            std::mem::replace(&mut context.turn.group_wait, group_wait),
            context.now,
        ) {
            self.touch_all();
        }
    }

    /// Stores the new state of an EndpointSlice. Another pod may use the address of a dead one now, a webhook may
    /// work again, a replacement may be ready, or Kubernetes may have undone a patch.
    pub(crate) fn handle_slice(&mut self, slice: EndpointSlice, context: &mut Context) {
        let serves_webhook = !self.by_member.is_empty() && context.webhooks.are_served_by(&slice);
        let is_dead = |name: &str| {
            let mut nodes = self.by_member.values().map(|remediation| &remediation.node);
            nodes.any(|node| node.incident().node == name && node.needs_remediation())
        };
        let is_webhook_back = serves_webhook && context.slices.gains_ready_pod(&slice, is_dead);
        for (&subject, remediation) in &mut self.by_member {
            let node = &remediation.node;
            let is_concerned =
                node.needs_remediation() && context.slices.concerns(&slice, &node.incident().node);
            if serves_webhook || is_concerned {
                self.dirty.insert(subject);
            }
            if is_webhook_back {
                remediation.try_again(context);
            }
        }
        for (&subject, traffic) in &mut self.traffic {
            self.dirty.extend(traffic.handle_slice(&slice).then_some(subject));
        }
        context.slices.insert(slice);
    }

    /// Handles that a pod was handed over, perhaps by another steward.
    pub(crate) fn note_handover(&mut self, pod: &Pod) {
        let mut remediations = self.by_member.iter();
        let of_node = remediations.find(|(_, remediation)| remediation.node.incident().node == pod.node);
        if let Some((subject, _)) = of_node {
            self.traffic
                .entry(*subject)
                .or_default()
                .note_handover(&pod.id.uid);
            self.dirty.insert(*subject);
        }
    }

    /// Removes the deaths and silences of members that do not exist any more.
    pub(crate) fn keep_deaths(&mut self, is_known: impl Fn(MemberId) -> bool) {
        self.silences.keep(&is_known);
        self.deaths.keep(is_known);
    }

    /// Starts the remediation and the rules of a member again.
    pub(crate) fn start_again(&mut self, subject: MemberId, context: &mut Context) {
        if let Some(remediation) = self.touch(subject) {
            remediation.start_again(context);
        }
        self.traffic.entry(subject).and_modify(Traffic::forget_own_moves);
        self.rules.start_again(subject, context);
    }

    /// The same for all members.
    pub(crate) fn start_all_again(&mut self, context: &mut Context) {
        for subject in BTreeSet::from_iter(self.members().chain(self.rules.members())) {
            self.start_again(subject, context);
        }
    }

    /// Starts the remediation of a new boot.
    fn start(&mut self, id: IncidentId, subject: MemberId, boot: BootId, at: Instant, context: &mut Context) {
        let incident = context.incident(id, subject, boot);
        let mut remediation = NodeRemediation::new(incident, at, context);
        if let Some(old) = self.by_member.remove(&subject) {
            remediation.continue_from(old, context);
            self.traffic.remove(&subject);
        }
        self.by_member.insert(subject, remediation);
    }

    /// Adopts a remediation that an earlier steward has left, and that no verdict of this steward has
    /// started. An earlier verdict counts only for the recovery.
    pub(crate) fn adopt(&mut self, id: IncidentId, subject: MemberId, boot: BootId, context: &mut Context) {
        if !self.by_member.contains_key(&subject) {
            self.start(id, subject, boot, context.now, context);
            if let Some(remediation) = self.by_member.get_mut(&subject) {
                remediation.node.follow_healthy_verdict();
            }
            self.dirty.insert(subject);
        }
    }

    /// The highest number of pods that one of these nodes has.
    pub(crate) fn most_pods(&self) -> usize {
        let remediations = self.by_member.values();
        remediations.map(NodeRemediation::count_pods).max().unwrap_or(0)
    }

    /// Number of requests for lists of pods that are in flight.
    pub(crate) fn count_open_lists(&self) -> usize {
        let remediations = self.by_member.values();
        remediations
            .filter(|remediation| remediation.is_listing_pods())
            .count()
    }

    /// Handles a suspicion: half of the evidence for `Dead` is there. The steward now reads what a
    /// remediation needs.
    pub(crate) fn handle_suspected(
        &mut self,
        id: IncidentId,
        subject: MemberId,
        boot: BootId,
        at: Instant,
        context: &mut Context,
    ) {
        self.dirty.insert(subject);
        if !context.mesh.members.contains_key(&subject) {
            return;
        }
        context.mesh.suspected_at.insert(subject, at);
        let old = self.by_member.get(&subject);
        if old.is_none_or(|old| old.node.incident().boot != boot) {
            self.start(id, subject, boot, at, context);
        }
        // The API server is busy in a storm, and no verdict follows soon.
        let may_read = !context.outage.is_wide()
            && self.count_open_lists() < (context.mesh.size.members / STORM_DIVISOR).clamp(1, MAX_OPEN_LISTS);
        if let Some(remediation) = self.by_member.get_mut(&subject) {
            context
                .queue
                .record(remediation.node.incident(), Step::Suspected, at);
            if may_read {
                remediation.prefetch(context);
            }
        }
    }

    /// The verdict that counts for the remediation of a member.
    pub(crate) fn verdict_of(&self, subject: MemberId) -> Option<Verdict> {
        self.by_member.get(&subject)?.node.verdict()
    }

    /// Handles a new verdict about a node. Until now, [`Self::verdict_of`] gave `before`.
    pub(crate) fn handle_verdict(
        &mut self,
        event: &JudgeEvent,
        mut before: Option<Verdict>,
        context: &mut Context,
    ) {
        let JudgeEvent::Changed {
            subject,
            boot,
            incident,
            verdict,
            causes,
            evidence,
            heard_by,
            reports,
            at,
            ..
        } = event
        else {
            return;
        };
        self.dirty.insert(*subject);
        if !context.mesh.members.contains_key(subject) {
            return;
        }
        let needs_remediation = verdict.needs_remediation();
        if !needs_remediation {
            self.silences.end(*subject, *at);
            // A leaving node was heard all along, and a steward that was paused does not know when the silence ended.
            if before == Some(Verdict::Leaving) || context.now < context.mesh.stale_until {
                self.silences.forget(*subject);
            }
        }
        let old = self.by_member.get(subject).map(|old| &old.node);
        let old_boot = old
            .filter(|_| before.is_some_and(Verdict::needs_remediation))
            .map(|old| old.incident().boot);
        if needs_remediation && old.is_none_or(|old| old.incident().boot != *boot) {
            self.start(incident.unwrap_or_default(), *subject, *boot, *at, context);
            before = None;
        }
        let observer = heard_by.and_then(|observer| context.mesh.members.get(&observer));
        let step = Step::Verdict {
            verdict: *verdict,
            causes: *causes,
            evidence: evidence.clone(),
            heard_by: observer.map(|observer| observer.name.clone()),
            reports: if *verdict >= Verdict::Partial {
                votes(reports, context)
            } else {
                Vec::new()
            },
            move_after: matches!(verdict, Verdict::Dead | Verdict::Deaf)
                .then(|| context.move_after(*subject)),
        };
        let Some(remediation) = self.by_member.get_mut(subject) else {
            // Nothing is suspected. The reason may be one observer alone, so the log names it.
            if heard_by.is_some() {
                let incident = context.incident(incident.unwrap_or_default(), *subject, *boot);
                context.queue.record(&incident, step, *at);
            }
            return;
        };
        if needs_remediation && old_boot != Some(*boot) {
            remediation
                .node
                .begin_silence(self.silences.begin(*subject, *at, context));
        } else if !needs_remediation && old_boot == Some(*boot) {
            note_if_paused(&remediation.node, *at, &mut self.deaths, context);
        }
        if old_boot.is_some_and(|old_boot| !needs_remediation || old_boot != *boot) {
            context
                .queue
                .record(remediation.node.incident(), Step::Revoked, *at);
        }
        // Planned reboots do not make a host flapping.
        if *verdict == Verdict::Dead
            && before != Some(Verdict::Dead)
            && !planned::of(*subject, context).is_shutdown()
        {
            self.deaths.note(*subject, *at);
        }
        remediation.handle_verdict(event, before, context);
        // The verdict on a host that has started again is about its new boot.
        let incident = Incident {
            boot: *boot,
            ..remediation.node.incident().clone()
        };
        context.queue.record(&incident, step, *at);
    }

    /// Handles that a sign of life through the API server has ended a verdict that needed remediation.
    pub(crate) fn handle_alive(&mut self, subject: MemberId, context: &mut Context) {
        self.silences.end(subject, context.now);
        let remediation = self.by_member.get_mut(&subject);
        if let Some(remediation) = remediation.filter(|remediation| remediation.node.is_judged()) {
            note_if_paused(&remediation.node, context.now, &mut self.deaths, context);
            remediation.handle_alive(context);
        }
    }

    /// Handles that the budget has no place for this member. The next change of the ledger may free one.
    pub(crate) fn handle_full_budget(&mut self, subject: MemberId, context: &mut Context) {
        if let Some(remediation) = self.by_member.get_mut(&subject) {
            remediation.handle_full_budget(context);
        }
    }

    /// Handles so many healthy rounds in a row. A steward does not see a gap of its own host, and counts the rounds through it.
    /// So its recovery begins when it has learned of the failure.
    pub(crate) fn handle_healthy_rounds(
        &mut self,
        subject: MemberId,
        rounds: u32,
        at: Instant,
        context: &Context,
    ) {
        let needed_rounds = self.deaths.needed_rounds(subject, at);
        let recovery_time = self.deaths.recovery_time(subject, context);
        if let Some(remediation) = self.touch(subject)
            && rounds >= needed_rounds
        {
            let node = &remediation.node;
            let is_own_host = node.incident().node == context.config.own_node;
            let earliest = if is_own_host {
                node.failed_at() + recovery_time
            } else {
                at
            };
            remediation.handle_healthy_rounds(at.max(earliest));
        }
    }
}

/// Handles that the same boot is back. If its pods were not given up yet, it has only paused.
fn note_if_paused(node: &FailedNode, at: Instant, deaths: &mut Deaths, context: &mut Context) {
    if !node.is_given_up() {
        deaths.take_back(node.subject(), node.judged_at());
        context.queue.record(node.incident(), Step::Paused, at);
    }
}

/// The reports of all observers, with their names.
fn votes(reports: &[ObserverReport], context: &Context) -> Vec<ObserverVote> {
    let votes = reports.iter().filter_map(|report| {
        Some(ObserverVote {
            observer: context.mesh.members.get(&report.observer)?.name.clone(),
            ability: report.ability,
            losses: report.losses,
            heard_ms: report.heard.map(|age| nanos(age) / 1_000_000),
        })
    });
    votes.collect()
}
