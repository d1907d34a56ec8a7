//! One incident that a steward reports: it turns records and reads into the content of the object, and says which read is
//! due.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::draft::{Draft, is_same_boot, object_name};
use super::replacements::{LabelSelector, Places, PodChange, Replacements};
use super::timeline::silence_ms;
use super::{
    ForceReport, KubernetesReaction, LeaseReport, MAX_LEASES, MAX_PODS, MAX_TEXT, NodeIncident, PodOutcome,
    PodReport, ReplacementState, SickReport, Silence, StallReport, WriteReport, cut,
};
use crate::know::cache::Cache;
use crate::model::incident::{CANCELLED, IncidentRecord, Step};
use detector_core::backoff::Backoff;
use detector_core::identity::IncidentId;
use detector_core::mode::Mode;
use detector_core::time::{Instant, Wall};
use detector_core::verdict::Verdict;
use detector_k8s::call::WriteKind;
use detector_k8s::objects::lease::Lease;
use detector_k8s::objects::{Node, Pod};
use detector_k8s::read::{Answer, Read};

/// The kinds of writes that may only take back earlier ones.
const UNDOING: [WriteKind; 9] = [
    WriteKind::Ledger,
    WriteKind::Untaint,
    WriteKind::DegradedUntaint,
    WriteKind::Reinstate,
    WriteKind::Soften,
    WriteKind::Restore,
    WriteKind::GiveBack,
    WriteKind::Condition,
    WriteKind::Event,
];

/// Time from the first verdict to the first write. Most steps have happened by then.
const FIRST_WRITE_AFTER: Duration = Duration::from_millis(500);

/// Pause after a write that has failed. It is also the longest one between two writes of one object.
pub(super) const LONGEST_WRITE_PAUSE: Duration = Duration::from_secs(5);

/// Shortest times between the writes of one object.
const WRITE_PAUSES: Backoff = Backoff::new(Duration::from_secs(1), LONGEST_WRITE_PAUSE);

/// An incident without a new step for this time is forgotten. Kubernetes evicts the pods of a lost node after 6 min.
const FORGET_AFTER: Duration = Duration::from_secs(20 * 60);

/// A sickness that has not ended is kept for this further time, as it can last for days without a step.
const SICKNESS_KEPT: Duration = Duration::from_hours(7 * 24);

/// Interval at which a steward looks what Kubernetes does by itself.
const CHECK_INTERVAL: Duration = Duration::from_secs(20);

/// Time from `Dead` to the list of the host's pods and Leases. The first writes are over by then, no replacement is Ready
/// yet, and no Lease is released.
const READ_HOST_AFTER: Duration = Duration::from_millis(300);

/// Pauses between the reads of the same kind.
const READ_PAUSES: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// Maximum number of tries to list the Leases. Later, they have other holders.
const LEASE_TRIES: u32 = 3;

/// Maximum number of ReplicaSets that are read before the next pause.
const MAX_OWNER_READS: usize = 16;

/// Incidents that begin within this time, in ms, share their replacements. A pod's age has whole seconds.
const TOGETHER_MS: u64 = 1_000;

/// Replacements are still followed for this time after the node is back, in ms.
const FOLLOW_AFTER_RETURN_MS: u64 = 30_000;

/// After a reboot, the first packets can count for the old boot. The new boot is known within this time, in ms. No host
/// that was only paused can reboot so fast.
const NEW_BOOT_WITHIN_MS: u64 = 5_000;

/// Two verdicts date the start of the same silence at most this far apart, in ms.
const SAME_SILENCE_MS: u64 = 50;

/// Maximum number of ids of one incident. Its id changes whenever a smaller one is reported.
const MAX_IDS: usize = 16;

/// Maximum number of pods that are counted, although the report has no room for them.
const MAX_OMITTED_PODS: usize = 4_096;

/// The question that a round of reads answers.
#[derive(Clone, Copy, Debug)]
pub(super) enum Query {
    /// What Kubernetes has done by itself.
    Kubernetes,
    /// Which pods ran on the host, and which Leases they held.
    Host,
    /// Why ReplicaSets create no replacement.
    Owners,
}

/// When something may happen next, with pauses that double.
#[derive(Clone, Copy, Debug)]
struct Timer {
    at: Instant,
    tries: u32,
}

impl Timer {
    const fn new(at: Instant) -> Self {
        Self { at, tries: 0 }
    }

    fn advance(&mut self, pauses: Backoff, now: Instant) {
        self.tries = self.tries.saturating_add(1);
        self.at = now + pauses.pause(self.tries);
    }
}

/// One incident.
#[derive(Debug)]
pub(super) struct OpenReport {
    report: NodeIncident,
    /// The ids in its records. The first one names a new object.
    ids: Vec<IncidentId>,
    /// Both clocks at the first record. A wall clock that is set later changes no time in the report.
    clock: Wall,
    /// Name of the object, once it is written.
    pub(super) name: Option<String>,
    /// Whether this steward writes the object.
    pub(super) is_own: bool,
    /// This steward has seen only the return of the node, or a late proof.
    is_only_return: bool,
    has_changed: bool,
    has_drafted: bool,
    /// Time of the last [`Step::Revoked`].
    revoked_at: Option<Instant>,
    silence: Silence,
    omitted_pods: BTreeSet<String>,
    replacements: Replacements,
    /// Whether the workloads in the report may be out of date.
    pub(super) must_evaluate: bool,
    has_leases: bool,
    /// The pods that were deleted without an eviction, as by a scale-down. Kubernetes still marks them as evicted later.
    deleted_by_others: BTreeSet<String>,
    /// Pods are about to be forced, and only a list before that shows their workloads.
    must_read_host: bool,
    /// The watches that run.
    pub(super) watches: Vec<LabelSelector>,
    /// The watches that must run while replacements are followed.
    selectors: Vec<LabelSelector>,
    write: Timer,
    read_host: Timer,
    read_owners: Timer,
    check_at: Instant,
    /// [`FORGET_AFTER`] after its last record.
    quiet_at: Instant,
}

impl OpenReport {
    /// Opens the report that `record` calls for. It begins with `first`, which may be an earlier record.
    pub(super) fn new(
        record: &IncidentRecord,
        first: &IncidentRecord,
        is_only_return: bool,
        now: Instant,
    ) -> Self {
        let clock = Wall {
            at: instant(record),
            ms: record.wall_ms,
        };
        Self {
            report: NodeIncident {
                node: record.node.clone(),
                boot: if first.step == Step::Revoked {
                    first.boot
                } else {
                    record.boot
                },
                steward: record.steward.clone(),
                started_ms: clock.ms_of(instant(first)),
                ..NodeIncident::default()
            },
            ids: vec![record.incident],
            clock,
            name: None,
            is_own: false,
            is_only_return,
            has_changed: false,
            has_drafted: false,
            revoked_at: None,
            silence: Silence::None,
            omitted_pods: BTreeSet::new(),
            replacements: Replacements::default(),
            must_evaluate: false,
            has_leases: false,
            deleted_by_others: BTreeSet::new(),
            must_read_host: false,
            watches: Vec::new(),
            selectors: Vec::new(),
            write: Timer::new(now + FIRST_WRITE_AFTER),
            read_host: Timer::new(now + READ_HOST_AFTER),
            read_owners: Timer::new(Instant::NEVER),
            check_at: now + CHECK_INTERVAL,
            quiet_at: now + FORGET_AFTER,
        }
    }

    pub(super) fn node(&self) -> &str {
        &self.report.node
    }

    pub(super) fn has_id(&self, id: IncidentId) -> bool {
        self.ids.contains(&id)
    }

    /// Whether the host is back, and nothing is left to do.
    pub(super) fn is_over(&self) -> bool {
        self.is_back() && self.report.ended_ms >= self.report.heard_again_ms
    }

    pub(super) const fn is_back(&self) -> bool {
        self.report.heard_again_ms.is_some()
    }

    pub(super) fn is_short_pause(&self) -> bool {
        self.report.is_short_pause()
    }

    pub(super) const fn is_sickness(&self) -> bool {
        self.report.sick.is_some()
    }

    /// The name of the cause of a sickness.
    pub(super) fn cause(&self) -> Option<&str> {
        self.report.cause()
    }

    pub(super) fn is_open_sickness(&self) -> bool {
        self.is_sickness() && !self.is_over()
    }

    pub(super) fn forget_at(&self) -> Instant {
        self.quiet_at + SICKNESS_KEPT * u32::from(self.is_open_sickness())
    }

    pub(super) const fn set_drill(&mut self) {
        self.report.drill = true;
    }

    fn ms(&self, at: Instant) -> u64 {
        self.clock.ms_of(at).saturating_sub(self.report.started_ms)
    }

    /// Whether a verdict is about the silence with which this incident began.
    fn is_first_silence(&self, record: &IncidentRecord) -> bool {
        silence_ms(&record.step)
            .is_some_and(|age| self.ms(instant(record)) <= age.saturating_add(SAME_SILENCE_MS))
    }

    /// Whether a failure or a hold belongs to this incident, and begins no new one.
    pub(super) fn is_continued_by(&self, record: &IncidentRecord) -> bool {
        let is_hold = matches!(record.step, Step::Held { .. });
        let is_open = !self.is_back() && (is_hold || self.report.has_failed());
        is_same_boot(self.report.boot, record.boot)
            && !self.is_only_return
            && (self.has_id(record.incident) || is_open || self.is_first_silence(record))
    }

    /// Handles that another incident of the node begins. If it is about another boot, the host was back in between.
    pub(super) fn handle_next_incident(&mut self, record: &IncidentRecord, now: Instant) {
        if !is_same_boot(self.report.boot, record.boot) {
            let silence = silence_ms(&record.step).unwrap_or_default();
            self.note_heard_again(self.ms(instant(record)).saturating_sub(silence), now);
        }
    }

    pub(super) fn handle_record(&mut self, record: &IncidentRecord, now: Instant) {
        if self.is_back() && record.step == Step::Suspected {
            // It may be the start of the next incident.
            return;
        }
        if !self.is_back() && !self.has_id(record.incident) && self.ids.len() < MAX_IDS {
            self.ids.push(record.incident);
        }
        let at_ms = self.ms(instant(record));
        (self.has_changed, self.must_evaluate) = (true, true);
        self.quiet_at = now + FORGET_AFTER;
        match &record.step {
            Step::Verdict { verdict, .. } => {
                self.handle_verdict(record, *verdict, at_ms, now);
                self.report.add_step(&record.step, at_ms);
                self.report.count_from_first_loss();
            }
            Step::Decided {
                write,
                object,
                enforced,
            } => {
                // A dry run really undoes what was written before it.
                let may_undo = UNDOING.contains(write) && self.report.mode.is_some();
                if self.report.mode != Some(Mode::Enforce) && !may_undo {
                    self.report.mode = Some(if *enforced { Mode::Enforce } else { Mode::Observe });
                }
                // With a takeover, another steward acts than the first in the order.
                self.is_own |= *enforced;
                self.handle_write(*write, object, &record.step, at_ms);
            }
            Step::Failed { reason, .. } if reason == CANCELLED => {}
            // Older stewards and clients could not read a timeline with this step.
            Step::Sick {
                cause,
                evidence,
                stop,
            } => {
                let sick = self.report.sick.get_or_insert_with(|| SickReport {
                    cause: cause.name().to_owned(),
                    evidence: cut(evidence, MAX_TEXT),
                    stopped: None,
                });
                // An evicted pod may be gone before the next list, which would then not show its workload.
                self.must_read_host |= stop.is_none() && self.is_own;
                sick.stopped = stop.map(|stop| stop.describe().to_owned());
            }
            Step::Written { write, object, .. } | Step::Failed { write, object, .. } => {
                self.handle_write(*write, object, &record.step, at_ms);
            }
            Step::Spared { pod, .. } => self.handle_pod(pod, PodOutcome::Stayed, &record.step, at_ms),
            Step::Stalled { write, reason } => self.handle_stall(*write, reason.as_deref(), at_ms),
            Step::Proof {
                proof,
                waiting,
                missing,
            } => {
                if proof.is_some() && !waiting.iter().all(|pod| self.replacements.knows(pod)) {
                    (self.must_read_host, self.read_host.at) = (true, now);
                }
                self.force()
                    .merge(ForceReport::of_proof(*proof, waiting, missing, at_ms));
            }
            // Older versions could not read this step either, so it becomes a field.
            Step::Paused => {}
            Step::Revoked => {
                self.revoked_at = Some(instant(record));
                self.note_heard_again(at_ms, now);
                self.report.add_step(&record.step, at_ms);
            }
            Step::Closed | Step::Returned => {
                if self.is_sickness() {
                    self.note_heard_again(at_ms, now);
                }
                self.report.ended_ms = Some(at_ms);
                self.report.add_step(&record.step, at_ms);
            }
            Step::Suspected | Step::Held { .. } | Step::Looked { .. } | Step::Connections { .. } => {
                self.report.add_step(&record.step, at_ms);
            }
        }
        self.silence = self.silence.after(&record.step);
        let is_short = match self.silence {
            Silence::None | Silence::Open => None,
            Silence::Short => Some(true),
            Silence::Long => Some(false),
        };
        self.report.merge_short_pause(is_short);
    }

    fn handle_verdict(&mut self, record: &IncidentRecord, verdict: Verdict, at_ms: u64, now: Instant) {
        let is_first_silence = self.is_first_silence(record);
        let report = &mut self.report;
        let has_just_returned = report
            .heard_again_ms
            .is_some_and(|heard_ms| at_ms.saturating_sub(heard_ms) < NEW_BOOT_WITHIN_MS);
        report.mistaken &= !(has_just_returned && record.boot != report.boot);
        let has_rebooted =
            record.boot != report.boot && (has_just_returned || report.heard_again_ms.is_none());
        if has_rebooted && self.silence == Silence::Short {
            self.silence = Silence::Long;
        }
        if report.verdict.is_none_or(|worst| verdict > worst) {
            report.mistaken &= !verdict.needs_remediation();
            (report.verdict, report.detected_ms) = (Some(verdict), silence_ms(&record.step));
            if verdict == Verdict::Dead {
                self.read_host = Timer::new(now + READ_HOST_AFTER);
            }
        }
        let is_heard = match verdict {
            Verdict::Deaf | Verdict::Leaving | Verdict::Dead => {
                (report.heard_again_ms, report.ended_ms) = (None, None);
                false
            }
            Verdict::Unknown => false,
            // A verdict is also on hold, or withdrawn because its observers fail, while nobody hears the host.
            Verdict::Partial if is_first_silence && self.revoked_at == Some(instant(record)) => {
                report.timeline.pop_if(|last| last.step == Step::Revoked);
                report.heard_again_ms = None;
                false
            }
            // The host can say through the API server that it lives.
            Verdict::Partial if is_first_silence => report.heard_again_ms.is_some(),
            Verdict::Partial => report.has_failed(),
            Verdict::Alive | Verdict::Degraded | Verdict::Away => true,
        };
        if is_heard {
            // Only the stored object may know that the verdict was `Dead`. The flag is dropped if it was not.
            report.mistaken |= record.boot == report.boot;
            self.note_heard_again(at_ms, now);
        }
    }

    /// Notes that the host lives, and looks at once what Kubernetes has done until now.
    fn note_heard_again(&mut self, at_ms: u64, now: Instant) {
        if !self.is_back() {
            self.report.heard_again_ms = Some(at_ms);
            (self.check_at, self.has_changed) = (now, true);
        }
    }

    /// Handles the decision to write, or the answer.
    fn handle_write(&mut self, write: WriteKind, object: &str, step: &Step, at_ms: u64) {
        let report = || Some(WriteReport::of_step(step, at_ms));
        match write {
            WriteKind::HandOver => self.handle_pod(object, PodOutcome::Moved, step, at_ms),
            WriteKind::Delete => self.handle_pod(object, PodOutcome::Deleted, step, at_ms),
            WriteKind::Evict if self.is_sickness() => {
                let is_handed_over = |pod: &PodReport| pod.outcome == PodOutcome::Moved;
                if !self.report.pods.get(object).is_some_and(is_handed_over) {
                    self.handle_pod(object, PodOutcome::Deleted, step, at_ms);
                }
            }
            WriteKind::Lease => self.handle_release(object, step, at_ms),
            // Its forced delete is recorded at the same moment, and would count as a repetition.
            WriteKind::FailPod if matches!(step, Step::Decided { enforced: false, .. }) => {}
            // The owner of a failed pod may delete it before a steward does.
            WriteKind::Force | WriteKind::FailPod => {
                self.handle_pod(object, PodOutcome::Deleted, step, at_ms);
                if let Some(pod) = self.report.pods.get_mut(object) {
                    WriteReport::merge(&mut pod.force, report());
                }
            }
            // A host that is heard again is only asked for a reboot.
            WriteKind::FenceWanted if self.is_back() => {}
            WriteKind::FenceWanted => WriteReport::merge(&mut self.force().request, report()),
            WriteKind::Fence => WriteReport::merge(&mut self.force().fence, report()),
            WriteKind::NodeLost => WriteReport::merge(&mut self.force().not_ready, report()),
            // `kubectl describe` shows the Events. A node with many pods has many.
            WriteKind::Mark
            | WriteKind::Restore
            | WriteKind::GiveBack
            | WriteKind::Evict
            | WriteKind::Unfence
            | WriteKind::Event => {}
            // Older versions could not read an incident with these steps.
            WriteKind::Withdraw | WriteKind::Reinstate | WriteKind::Soften => {}
            _ => self.report.add_step(step, at_ms),
        }
    }

    fn force(&mut self) -> &mut ForceReport {
        self.report.force.get_or_insert_default()
    }

    fn handle_pod(&mut self, name: &str, outcome: PodOutcome, step: &Step, at_ms: u64) {
        let pods = &mut self.report.pods;
        let is_known = pods.contains_key(name);
        if !is_known && pods.len() >= MAX_PODS {
            if self.omitted_pods.len() < MAX_OMITTED_PODS {
                self.omitted_pods.insert(name.to_owned());
            }
            self.report.omitted_pods = self.report.omitted_pods.max(self.omitted_pods.len());
            return;
        }
        let pod = pods.entry(name.to_owned()).or_insert(PodReport {
            outcome,
            decided_ms: at_ms,
            written_ms: None,
            repeats: 0,
            why: None,
            kubernetes_ms: None,
            force: None,
        });
        match step {
            // A later round finds a pod that is handed over or terminating. It is still a moved pod.
            _ if pod.written_ms.is_some() => {}
            Step::Spared { .. } if pod.force.is_some() => {}
            // In mode `observe`, the forced delete of a pod whose handover was only recorded.
            Step::Decided {
                write: WriteKind::Force,
                enforced: false,
                ..
            } if pod.outcome == PodOutcome::Moved => {}
            Step::Spared { reason, .. } | Step::Failed { reason, .. } => {
                (pod.outcome, pod.why) = (outcome, Some(cut(reason, MAX_TEXT)));
            }
            Step::Written { .. } => (pod.outcome, pod.written_ms, pod.why) = (outcome, Some(at_ms), None),
            _ if pod.outcome == outcome => pod.repeats = pod.repeats.saturating_add(usize::from(is_known)),
            // Its delete has waited until now.
            _ if pod.outcome == PodOutcome::Stayed => {
                (pod.outcome, pod.decided_ms, pod.why) = (outcome, at_ms, None);
            }
            // A pod that cannot be handed over is deleted instead.
            _ => (pod.outcome, pod.why) = (outcome, None),
        }
    }

    fn lease(&mut self, name: &str) -> Option<&mut LeaseReport> {
        let leases = &mut self.report.leases;
        let has_room = leases.len() < MAX_LEASES || leases.contains_key(name);
        has_room.then(|| leases.entry(name.to_owned()).or_default())
    }

    fn handle_release(&mut self, name: &str, step: &Step, at_ms: u64) {
        let Some(lease) = self.lease(name).filter(|lease| lease.released_ms.is_none()) else {
            return;
        };
        lease.decided_ms.get_or_insert(at_ms);
        if let Step::Failed { reason, .. } = step {
            lease.why = Some(cut(reason, MAX_TEXT));
        } else if let Step::Written { .. } = step {
            (lease.released_ms, lease.why) = (Some(at_ms), None);
        }
    }

    fn handle_stall(&mut self, write: WriteKind, reason: Option<&str>, at_ms: u64) {
        let word = serde_json::to_value(write).unwrap_or_default();
        let word = word.as_str().unwrap_or_default();
        let open = self
            .report
            .stalls
            .get_mut(word)
            .filter(|stall| stall.until_ms.is_none());
        match (open, reason) {
            (Some(stall), Some(reason)) => stall.reason = cut(reason, MAX_TEXT),
            (Some(stall), None) => stall.until_ms = Some(at_ms),
            (None, Some(reason)) => {
                let stall = StallReport {
                    reason: cut(reason, MAX_TEXT),
                    since_ms: at_ms,
                    until_ms: None,
                };
                self.report.stalls.insert(word.to_owned(), stall);
            }
            (None, None) => {}
        }
    }

    /// When the object is written. [`Instant::NEVER`]: not at all.
    pub(super) fn write_at(&self) -> Instant {
        due(self.is_own && self.has_changed, self.write.at)
    }

    /// Whether this may be a real death that no write has tried to store yet.
    pub(super) fn is_urgent(&self) -> bool {
        !self.has_drafted && !self.is_short_pause()
    }

    /// Starts a write. `other_names` are the objects of the steward's other incidents.
    pub(super) fn take_draft(&mut self, other_names: Vec<String>) -> Draft {
        (self.has_changed, self.has_drafted) = (false, true);
        Draft {
            known_name: self.name.clone(),
            new_name: object_name(self.node(), self.ids.first().copied().unwrap_or_default()),
            other_names,
            is_only_return: self.is_only_return,
            report: self.report.clone(),
        }
    }

    /// Handles a write that has failed.
    pub(super) fn handle_failed_write(&mut self, now: Instant) {
        self.has_changed = true;
        self.write.at = now + LONGEST_WRITE_PAUSE;
    }

    /// Handles the name and the content of the object after a write. This steward goes on from what all have recorded.
    pub(super) fn handle_written(&mut self, stored: Option<(String, NodeIncident)>, now: Instant) {
        self.write.advance(WRITE_PAUSES, now);
        if let Some((name, stored)) = stored {
            let own = std::mem::replace(&mut self.report, stored);
            self.report.merge(own);
            (self.name, self.is_only_return, self.must_evaluate) = (Some(name), false, true);
        }
    }

    /// Until when the replacements are followed. They are not if nothing is open.
    fn follow_until(&self) -> Instant {
        let report = &self.report;
        if !self.is_own || report.mode != Some(Mode::Enforce) || report.is_settled() {
            return Instant(0);
        }
        report.heard_again_ms.map_or(self.quiet_at, |heard_ms| {
            let end_ms = report
                .started_ms
                .saturating_add(heard_ms)
                .saturating_add(FOLLOW_AFTER_RETURN_MS);
            self.clock.at + Duration::from_millis(end_ms.saturating_sub(self.clock.ms))
        })
    }

    /// The watches that must run now.
    pub(super) fn wanted_watches(&self, now: Instant) -> &[LabelSelector] {
        if now < self.follow_until() {
            &self.selectors
        } else {
            &[]
        }
    }

    /// When the running watches end.
    pub(super) fn unwatch_at(&self) -> Instant {
        due(!self.watches.is_empty(), self.follow_until())
    }

    pub(super) fn handle_pod_change(&mut self, change: PodChange, now: Instant) {
        self.replacements
            .handle_change(change, &self.report, self.clock.ms_of(now));
        self.must_evaluate = true;
    }

    /// Whether both nodes fell silent together, so that the same new pods are younger than both incidents.
    pub(super) const fn began_with(&self, other: &Self) -> bool {
        self.report.started_ms.abs_diff(other.report.started_ms) < TOGETHER_MS
    }

    /// The workload of each moved pod, and when its move was decided.
    pub(super) fn moves(&self) -> impl Iterator<Item = (&str, u64)> {
        self.replacements.moves(&self.report)
    }

    /// Brings the workloads in the report up to date. Returns the time to recovery of those that have become Ready.
    pub(super) fn evaluate(&mut self, places: &Places, now: Instant) -> Vec<Duration> {
        let mut recovered = Vec::new();
        self.must_evaluate = false;
        self.selectors = self.replacements.selectors(&self.report);
        for (name, workload) in self
            .replacements
            .changes(&self.report, places, self.clock.ms_of(now))
        {
            // The pods of a sick node serve until they are replaced, so there is no outage to recover from.
            if workload.state == ReplacementState::Ready && !self.is_sickness() {
                recovered.push(Duration::from_millis(workload.since_ms));
            }
            self.report.workloads.insert(name, workload);
            self.has_changed = true;
        }
        if !self.replacements.has_owners_to_read(&self.report) {
            self.read_owners.at = Instant::NEVER;
        } else if self.read_owners.at == Instant::NEVER {
            self.read_owners.advance(READ_PAUSES, now);
        }
        recovered
    }

    fn wants_leases(&self) -> bool {
        self.is_own
            && self.report.verdict == Some(Verdict::Dead)
            && !self.is_back()
            && !self.has_leases
            && self.read_host.tries < LEASE_TRIES
    }

    fn read_host_at(&self) -> Instant {
        let wants_pods =
            self.read_host.at < self.follow_until() && self.replacements.has_unknown_pods(&self.report);
        due(
            wants_pods || self.must_read_host || self.wants_leases(),
            self.read_host.at,
        )
    }

    fn read_owners_at(&self) -> Instant {
        due(!self.watches.is_empty() && !self.is_back(), self.read_owners.at)
    }

    /// When this steward looks what Kubernetes does by itself.
    fn check_at(&self) -> Instant {
        let report = &self.report;
        let seen = report.kubernetes.as_ref();
        let checked_ms = seen.and_then(|seen| seen.checked_ms);
        // One check follows the return of the host, as Kubernetes may have acted just before.
        let is_last_check_done = self.is_back() && checked_ms >= report.heard_again_ms;
        let is_needed = self.is_own
            && report.mode == Some(Mode::Observe)
            && report.verdict == Some(Verdict::Dead)
            && !is_last_check_done
            && (report.moving_pods().any(|(_, pod)| pod.kubernetes_ms.is_none())
                || seen.is_none_or(|seen| seen.not_ready_ms.is_none()));
        due(is_needed, self.check_at)
    }

    /// When the next read is due.
    pub(super) fn read_at(&self) -> Instant {
        self.read_host_at()
            .min(self.read_owners_at())
            .min(self.check_at())
    }

    /// Returns the round of reads that is due.
    pub(super) fn take_query(&mut self, now: Instant) -> Option<(Query, Vec<Read>)> {
        if now >= self.read_host_at() {
            let mut reads = vec![Read::pods_on(self.node())];
            if self.wants_leases() {
                // The Node only adds a name that a holder may have, so the Leases do not wait for it.
                reads.extend([Read::CachedLeases, Read::node(self.node())]);
            }
            self.must_read_host = false;
            self.read_host.advance(READ_PAUSES, now);
            Some((Query::Host, reads))
        } else if now >= self.read_owners_at() {
            self.read_owners.advance(READ_PAUSES, now);
            let now_ms = self.clock.ms_of(now);
            let reads = self
                .replacements
                .take_owners_to_read(&self.report, MAX_OWNER_READS, now_ms);
            Some((Query::Owners, reads))
        } else if now >= self.check_at() {
            self.check_at = now + CHECK_INTERVAL;
            let reads = vec![Read::node(self.node()), Read::pods_on(self.node())];
            Some((Query::Kubernetes, reads))
        } else {
            None
        }
    }

    /// Handles the outcomes of a round of reads. It has ended at `now_ms`, by the API server's clock.
    pub(super) fn handle_answers(&mut self, query: Query, answers: &Cache, now_ms: u64) {
        let answer = |read| answers.last(&read)?.answer();
        let node = match answer(Read::node(self.node())) {
            Some(Answer::Node(node)) => Some(&**node),
            _ => None,
        };
        match (query, answer(Read::pods_on(self.node()))) {
            (Query::Owners, _) => self.replacements.handle_owners(answers),
            (Query::Kubernetes, Some(Answer::Pods(pods))) => self.handle_kubernetes(node, pods, now_ms),
            (Query::Host, Some(Answer::Pods(pods))) => {
                self.replacements.handle_host_pods(pods, &self.report);
                if let Some(Answer::Leases(leases)) = answer(Read::CachedLeases) {
                    self.handle_leases(node, pods, leases);
                }
            }
            (Query::Kubernetes | Query::Host, _) => return,
        }
        self.must_evaluate = true;
    }

    fn handle_leases(&mut self, node: Option<&Node>, pods: &[Pod], leases: &[Lease]) {
        let name = self.report.node.clone();
        let hostname = node.and_then(|node| node.hostname.as_deref());
        let pods = pods.iter().map(|pod| pod.id.name.as_str());
        let names = pods.chain([name.as_str()]).chain(hostname);
        self.has_leases = true;
        for held in leases.iter().filter(|lease| lease.is_held_by(names.clone())) {
            if let Some(lease) = self.lease(&held.id.to_string()) {
                lease.holder = Some(cut(&held.holder, MAX_TEXT));
                self.has_changed = true;
            }
        }
    }

    fn handle_kubernetes(&mut self, node: Option<&Node>, pods: &[Pod], now_ms: u64) {
        let started_ms = self.report.started_ms;
        let since_start = |at_ms: u64| at_ms.saturating_sub(started_ms);
        let before = self.report.clone();
        // An old value is from an earlier failure.
        let not_ready_ms = node
            .and_then(|node| node.not_ready_ms)
            .filter(|at| *at >= started_ms)
            .map(since_start);
        let seen = self
            .report
            .kubernetes
            .get_or_insert_with(KubernetesReaction::default);
        seen.not_ready_ms = seen.not_ready_ms.or(not_ready_ms);
        let deleted: BTreeMap<_, _> = pods
            .iter()
            .map(|pod| (pod.id.to_string(), pod.deleted_ms))
            .collect();
        let others = pods.iter().filter(|pod| pod.terminating && !pod.is_evicted);
        (self.deleted_by_others).extend(others.map(|pod| pod.id.to_string()));
        let recorded = self.report.pods.iter_mut();
        for (name, pod) in recorded.filter(|(name, _)| !self.deleted_by_others.contains(*name)) {
            let evicted_at = deleted.get(name).copied().unwrap_or(Some(now_ms));
            pod.kubernetes_ms = pod.kubernetes_ms.or(evicted_at.map(since_start));
        }
        if self.report != before {
            self.has_changed = true;
        }
        if let Some(seen) = &mut self.report.kubernetes {
            seen.checked_ms = Some(since_start(now_ms));
        }
    }
}

/// The time of a record, by the steward's monotonic clock.
pub(super) const fn instant(record: &IncidentRecord) -> Instant {
    Instant(record.at_us.saturating_mul(1_000))
}

/// The time of a timer that only runs if it is needed.
pub(super) const fn due(is_needed: bool, at: Instant) -> Instant {
    if is_needed { at } else { Instant::NEVER }
}
