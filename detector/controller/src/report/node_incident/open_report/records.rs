//! Turns the records of an incident into the content of its object.

use super::{FORGET_AFTER, OpenReport, READ_HOST_AFTER, Timer, instant};
use crate::model::incident::{CANCELLED, IncidentRecord, Step};
use crate::report::node_incident::draft::is_same_boot;
use crate::report::node_incident::timeline::silence_ms;
use crate::report::node_incident::{
    ForceReport, MAX_PODS, MAX_TEXT, PodOutcome, PodReport, SickReport, Silence, StallReport, WriteReport,
    cut,
};
use detector_core::mode::Mode;
use detector_core::time::Instant;
use detector_core::verdict::Verdict;
use detector_k8s::call::WriteKind;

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

/// After a reboot, the first packets can count for the old boot. The new boot is known within this time, in ms. No host
/// that was only paused can reboot so fast.
const NEW_BOOT_WITHIN_MS: u64 = 5_000;

/// Two verdicts date the start of the same silence at most this far apart, in ms.
const SAME_SILENCE_MS: u64 = 50;

/// Maximum number of ids of one incident. Its id changes whenever a smaller one is reported.
const MAX_IDS: usize = 16;

/// Maximum number of pods that are counted, although the report has no room for them.
const MAX_OMITTED_PODS: usize = 4_096;

impl OpenReport {
    fn ms(&self, at: Instant) -> u64 {
        self.clock.ms_of(at).saturating_sub(self.report.started_ms)
    }

    /// Whether a verdict is about the silence with which this incident began.
    fn is_first_silence(&self, record: &IncidentRecord) -> bool {
        silence_ms(&record.step)
            .is_some_and(|age| self.ms(instant(record)) <= age.saturating_add(SAME_SILENCE_MS))
    }

    /// Whether a failure or a hold belongs to this incident, and begins no new one.
    pub(crate) fn is_continued_by(&self, record: &IncidentRecord) -> bool {
        let is_hold = matches!(record.step, Step::Held { .. });
        let is_open = !self.is_back() && (is_hold || self.report.has_failed());
        is_same_boot(self.report.boot, record.boot)
            && !self.is_only_return
            && (self.has_id(record.incident) || is_open || self.is_first_silence(record))
    }

    /// Handles that another incident of the node begins. If it is about another boot, the host was back in between.
    pub(crate) fn handle_next_incident(&mut self, record: &IncidentRecord, now: Instant) {
        if !is_same_boot(self.report.boot, record.boot) {
            let silence = silence_ms(&record.step).unwrap_or_default();
            self.note_heard_again(self.ms(instant(record)).saturating_sub(silence), now);
        }
    }

    pub(crate) fn handle_record(&mut self, record: &IncidentRecord, now: Instant) {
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
            // The plugin and the stewards of 0.5.0 could not read an incident with these steps.
            WriteKind::Soften | WriteKind::Nudge => {}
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
}
