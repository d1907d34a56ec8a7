//! Metrics of a steward. They follow from its incident records, which also exist in mode `observe`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use detector_controller::incident::{CANCELLED, IncidentRecord, Step};
use detector_controller::ledger::budget;
use detector_controller::ledger::history::Suspect;
use detector_controller::node_incident::Silence;
use detector_controller::writer::MAX_OPEN;
use detector_core::caps::{Cap, CapCounts};
use detector_core::identity::{BootId, IncidentId};
use detector_core::roster::Roster;
use detector_core::verdict::{Evidence, Hold, Verdict};
use detector_k8s::call::WriteKind;
use detector_k8s::reply::Outcome;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use serde::Serialize;

use super::silences::SilenceMetric;
use super::table::{
    ALARMS, BUDGET_LIMIT, BUDGET_USED, CAPS, DETECTION, FENCE_WANTED, FENCED, HOLDS, MEMBERS, MISTAKEN,
    MISTAKEN_MOVES, MOVE_AFTER, OUTAGE, RECOVERY, SILENCES, STALLED, STRANDED, SUSPECTS, VERDICTS,
    WRITE_TIME, WRITES,
};
use super::{Labels, register_version};

/// Upper bounds of the buckets for detection times, in seconds. The profiles have windows of 0.06 to 2 s.
const DETECTION_BUCKETS: [f64; 12] = [0.08, 0.1, 0.125, 0.15, 0.175, 0.2, 0.3, 0.5, 1.0, 2.5, 5.0, 10.0];

/// Upper bounds of the buckets for writes, in seconds. One try takes at most 0.5 s, and all tries about 5 s.
const WRITE_BUCKETS: [f64; 10] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0];

/// Upper bounds of the buckets for times to recovery, in seconds. Kubernetes alone needs about 6 min.
const RECOVERY_BUCKETS: [f64; 12] = [0.5, 1.0, 1.5, 2.0, 3.0, 5.0, 10.0, 20.0, 30.0, 60.0, 120.0, 360.0];

/// All holds. Each series exists from the start, so that Prometheus sees its first increase.
const ALL_HOLDS: [Hold; 11] = [
    Hold::Storm,
    Hold::SharedIdentity,
    Hold::Minority,
    Hold::LateTick,
    Hold::TooFewObservers,
    Hold::Answered,
    Hold::Budget,
    Hold::ControlPlane,
    Hold::OptedOut,
    Hold::OwnNode,
    Hold::Ledger,
];

/// Values of the label `result`.
const WRITTEN: &str = "written";
const FAILED: &str = "failed";
/// The object or the verdict has changed, so the write is not needed any more or was decided again.
const OUTDATED: &str = "outdated";
const DRY_RUN: &str = "dry_run";

/// The last verdict about a Node.
struct LastVerdict {
    boot: BootId,
    verdict: Verdict,
    at_us: u64,
    /// The verdicts `Dead` since this boot last showed that it lives.
    silence: Silence,
}

/// One write: the incident, the kind and the object.
type WriteKey = (IncidentId, WriteKind, String);

/// The metrics of a steward, and what it needs to calculate them.
pub struct StewardMetrics {
    members: Gauge,
    verdicts: Family<Labels, Counter>,
    detection: Histogram,
    mistaken: Counter,
    mistaken_moves: Counter,
    move_after: Gauge<f64, AtomicU64>,
    silences: SilenceMetric,
    holds: Family<Labels, Counter>,
    budget_used: Gauge,
    budget_limit: Gauge,
    fenced: Gauge,
    fence_wanted: Gauge,
    stranded: Gauge,
    outage: Family<Labels, Gauge>,
    suspect: Family<Labels, Gauge>,
    writes: Family<Labels, Counter>,
    write_time: Family<Labels, Histogram>,
    recovery: Histogram,
    stalled: Family<Labels, Gauge>,
    alarms: Counter,
    capped: Family<Labels, Counter>,
    /// The writes that make no progress, each with the name of its Node. It holds members only.
    stalls: BTreeSet<(WriteKind, String)>,
    /// The workloads that have a series in `suspect`.
    suspects: Vec<Suspect>,
    /// By name of the Node. It holds members only.
    last_verdicts: BTreeMap<String, LastVerdict>,
    /// Writes without an answer, and when they were decided, in µs.
    open_writes: BTreeMap<WriteKey, u64>,
}

impl StewardMetrics {
    /// Registers all metrics of a steward.
    #[must_use]
    pub fn new(registry: &mut Registry) -> Self {
        let metrics = Self {
            members: Gauge::default(),
            verdicts: Family::default(),
            detection: Histogram::new(DETECTION_BUCKETS),
            mistaken: Counter::default(),
            mistaken_moves: Counter::default(),
            move_after: Gauge::default(),
            silences: SilenceMetric::default(),
            holds: Family::default(),
            budget_used: Gauge::default(),
            budget_limit: Gauge::default(),
            fenced: Gauge::default(),
            fence_wanted: Gauge::default(),
            stranded: Gauge::default(),
            outage: Family::default(),
            suspect: Family::default(),
            writes: Family::default(),
            write_time: Family::new_with_constructor(|| Histogram::new(WRITE_BUCKETS)),
            recovery: Histogram::new(RECOVERY_BUCKETS),
            stalled: Family::default(),
            alarms: Counter::default(),
            capped: Family::default(),
            stalls: BTreeSet::new(),
            suspects: Vec::new(),
            last_verdicts: BTreeMap::new(),
            open_writes: BTreeMap::new(),
        };
        for verdict in Verdict::ALL {
            metrics
                .verdicts
                .get_or_create_owned(&VERDICTS.labels([&word(&verdict)]));
        }
        for hold in ALL_HOLDS {
            metrics.holds.get_or_create_owned(&HOLDS.labels([&word(&hold)]));
        }
        for write in WriteKind::ALL {
            metrics
                .write_time
                .get_or_create_owned(&WRITE_TIME.labels([&word(&write)]));
            for result in [WRITTEN, FAILED, OUTDATED, DRY_RUN] {
                metrics
                    .writes
                    .get_or_create_owned(&WRITES.labels([&word(&write), result]));
            }
        }
        metrics.count_stalls();
        metrics.set_caps(&CapCounts::default());
        register_version(registry, "steward");
        MEMBERS.register(registry, metrics.members.clone());
        VERDICTS.register(registry, metrics.verdicts.clone());
        DETECTION.register(registry, metrics.detection.clone());
        MISTAKEN.register(registry, metrics.mistaken.clone());
        MISTAKEN_MOVES.register(registry, metrics.mistaken_moves.clone());
        MOVE_AFTER.register(registry, metrics.move_after.clone());
        SILENCES.register(registry, metrics.silences.clone());
        HOLDS.register(registry, metrics.holds.clone());
        BUDGET_USED.register(registry, metrics.budget_used.clone());
        BUDGET_LIMIT.register(registry, metrics.budget_limit.clone());
        FENCED.register(registry, metrics.fenced.clone());
        FENCE_WANTED.register(registry, metrics.fence_wanted.clone());
        STRANDED.register(registry, metrics.stranded.clone());
        OUTAGE.register(registry, metrics.outage.clone());
        SUSPECTS.register(registry, metrics.suspect.clone());
        WRITES.register(registry, metrics.writes.clone());
        WRITE_TIME.register(registry, metrics.write_time.clone());
        RECOVERY.register(registry, metrics.recovery.clone());
        STALLED.register(registry, metrics.stalled.clone());
        ALARMS.register(registry, metrics.alarms.clone());
        CAPS.register(registry, metrics.capped.clone());
        metrics
    }

    /// The histogram of silences, which does not follow from records.
    #[must_use]
    pub fn silences(&self) -> SilenceMetric {
        self.silences.clone()
    }

    /// Sets the option `move-after`, which an alert must outwait.
    pub fn set_move_after(&self, time: Duration) {
        self.move_after.set(time.as_secs_f64());
    }

    /// Handles a new roster.
    pub fn set_roster(&mut self, roster: &Roster) {
        let count = |number: usize| i64::try_from(number).unwrap_or(i64::MAX);
        self.members.set(count(roster.members.len()));
        self.budget_limit.set(count(budget::limit(roster.members.len())));
        let names: BTreeSet<&str> = roster
            .members
            .values()
            .map(|member| member.name.as_str())
            .collect();
        self.last_verdicts.retain(|node, _| names.contains(node.as_str()));
        self.stalls.retain(|(_, node)| names.contains(node.as_str()));
        self.count_stalls();
    }

    /// Sets how often each cap has left something out, and logs those that have done so again.
    pub fn set_caps(&self, counts: &CapCounts) {
        for cap in Cap::OF_STEWARDS {
            let series = self.capped.get_or_create(&CAPS.labels([cap.name()]));
            let times = counts.get(cap).saturating_sub(series.get());
            if times > 0 {
                tracing::warn!(
                    cap = cap.name(),
                    times,
                    "a cap has left out some work; see deploy/docs/reference/installation.md#caps"
                );
                series.inc_by(times);
            }
        }
    }

    fn count_stalls(&self) {
        for write in WriteKind::ALL {
            let nodes = self.stalls.iter().filter(|(kind, _)| *kind == write).count();
            let series = self.stalled.get_or_create(&STALLED.labels([&word(&write)]));
            series.set(i64::try_from(nodes).unwrap_or(i64::MAX));
        }
    }

    /// Counts a workload whose replacements were all Ready after this time.
    pub fn count_recovery(&self, after: Duration) {
        self.recovery.observe(after.as_secs_f64());
    }

    /// Sets the number of dead Nodes that use the budget.
    pub fn set_budget_used(&self, nodes: usize) {
        self.budget_used.set(i64::try_from(nodes).unwrap_or(i64::MAX));
    }

    /// Sets the numbers of Nodes that are fenced, and of Nodes whose pods wait for a proof.
    pub fn set_fences(&self, fenced: usize, wanted: usize) {
        self.fenced.set(i64::try_from(fenced).unwrap_or(i64::MAX));
        self.fence_wanted.set(i64::try_from(wanted).unwrap_or(i64::MAX));
    }

    /// Sets the number of pods that dead nodes keep from running elsewhere.
    pub fn set_stranded_pods(&self, pods: usize) {
        self.stranded.set(i64::try_from(pods).unwrap_or(i64::MAX));
    }

    /// Sets the number of silent nodes, and the zones that are lost. With fewer than two nodes, the series ends.
    pub fn set_outage(&self, nodes: usize, lost_zones: &[String]) {
        self.outage.clear();
        if nodes > 1 {
            let series = self
                .outage
                .get_or_create(&OUTAGE.labels([&lost_zones.join(", ")]));
            series.set(i64::try_from(nodes).unwrap_or(i64::MAX));
        }
    }

    /// Sets the suspect workloads. The series of all others end.
    pub fn set_suspects(&mut self, suspects: Vec<Suspect>) {
        if self.suspects == suspects {
            return;
        }
        self.suspect.clear();
        for suspect in &suspects {
            let labels = SUSPECTS.labels([&suspect.workload, &suspect.hosts.join(", ")]);
            self.suspect.get_or_create(&labels).set(1);
        }
        self.suspects = suspects;
    }

    /// Counts an alarm.
    pub fn count_alarm(&self) {
        self.alarms.inc();
    }

    /// Handles a new incident record.
    pub fn handle_record(&mut self, record: &IncidentRecord) {
        match &record.step {
            Step::Verdict {
                verdict, evidence, ..
            } => self.handle_verdict(record, *verdict, evidence),
            Step::Held { hold } => _ = self.holds.get_or_create(&HOLDS.labels([&word(hold)])).inc(),
            Step::Decided {
                write,
                enforced: false,
                ..
            } => self.count_write(*write, DRY_RUN),
            Step::Decided { write, object, .. } => {
                if self.open_writes.len() >= MAX_OPEN {
                    // These writes still count, but their times are unknown.
                    self.open_writes.clear();
                }
                let key = (record.incident, *write, object.clone());
                self.open_writes.insert(key, record.at_us);
            }
            Step::Written { write, object, .. } => self.end_write(record, *write, object, WRITTEN),
            Step::Failed {
                write,
                object,
                reason,
            } => {
                let outdated = [Outcome::Conflict, Outcome::Missing, Outcome::Stale];
                let is_outdated =
                    reason == CANCELLED || outdated.iter().any(|outcome| outcome.describe() == *reason);
                let result = if is_outdated { OUTDATED } else { FAILED };
                self.end_write(record, *write, object, result);
            }
            Step::Stalled { write, reason } => {
                let stall = (*write, record.node.clone());
                match reason {
                    Some(_) => self.stalls.insert(stall),
                    None => self.stalls.remove(&stall),
                };
                self.count_stalls();
            }
            Step::Paused | Step::Revoked => {
                if let Some(last) = self.last_verdicts.get_mut(&record.node) {
                    last.silence = last.silence.after(&record.step);
                }
            }
            Step::Suspected
            | Step::Looked { .. }
            | Step::Spared { .. }
            | Step::Proof { .. }
            | Step::Connections { .. }
            | Step::Sick { .. }
            | Step::Returned
            | Step::Closed => {}
        }
    }

    fn handle_verdict(&mut self, record: &IncidentRecord, verdict: Verdict, evidence: &Evidence) {
        let last = self.last_verdicts.get(&record.node);
        let last = last.filter(|last| last.boot == record.boot);
        if last.is_some_and(|last| (last.verdict, last.at_us) == (verdict, record.at_us)) {
            // One verdict can belong to two incidents.
            return;
        }
        let silence = last.map_or(Silence::None, |last| last.silence);
        self.verdicts
            .get_or_create(&VERDICTS.labels([&word(&verdict)]))
            .inc();
        if verdict == Verdict::Dead
            && let Some(micros) = evidence.last_echo_us.or(evidence.first_loss_us)
        {
            self.detection.observe(seconds(micros));
        }
        // A verdict is also withdrawn if its observers fail. This says nothing about the host.
        let lives = matches!(verdict, Verdict::Alive | Verdict::Degraded | Verdict::Away);
        if lives && silence != Silence::None {
            self.mistaken.inc();
            self.mistaken_moves.inc_by(u64::from(silence != Silence::Short));
        }
        let last = LastVerdict {
            boot: record.boot,
            verdict,
            at_us: record.at_us,
            silence: if lives {
                Silence::None
            } else {
                silence.after(&record.step)
            },
        };
        self.last_verdicts.insert(record.node.clone(), last);
    }

    fn count_write(&self, write: WriteKind, result: &str) {
        self.writes
            .get_or_create(&WRITES.labels([&word(&write), result]))
            .inc();
    }

    fn end_write(&mut self, record: &IncidentRecord, write: WriteKind, object: &str, result: &str) {
        self.count_write(write, result);
        let key = (record.incident, write, object.to_owned());
        if let Some(decided_us) = self.open_writes.remove(&key) {
            let time = seconds(record.at_us.saturating_sub(decided_us));
            self.write_time
                .get_or_create(&WRITE_TIME.labels([&word(&write)]))
                .observe(time);
        }
    }
}

fn seconds(micros: u64) -> f64 {
    Duration::from_micros(micros).as_secs_f64()
}

/// The word for this value in incident records.
fn word(value: &impl Serialize) -> String {
    let value = serde_json::to_value(value).unwrap_or_default();
    value.as_str().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests;
