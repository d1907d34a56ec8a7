//! One incident that a steward reports, and when its object is written. Its content comes from [`records`] and [`reads`].

mod reads;
mod records;

use std::collections::BTreeSet;
use std::time::Duration;

use super::draft::{Draft, object_name};
use super::replacements::{LabelSelector, Replacements};
use super::{LeaseReport, MAX_LEASES, NodeIncident, Silence};
use crate::model::incident::{IncidentRecord, Step};
use detector_core::backoff::Backoff;
use detector_core::identity::IncidentId;
use detector_core::time::{Instant, Wall};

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

    fn lease(&mut self, name: &str) -> Option<&mut LeaseReport> {
        let leases = &mut self.report.leases;
        let has_room = leases.len() < MAX_LEASES || leases.contains_key(name);
        has_room.then(|| leases.entry(name.to_owned()).or_default())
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
}

/// The time of a record, by the steward's monotonic clock.
pub(super) const fn instant(record: &IncidentRecord) -> Instant {
    Instant(record.at_us.saturating_mul(1_000))
}

/// The time of a timer that only runs if it is needed.
pub(super) const fn due(is_needed: bool, at: Instant) -> Instant {
    if is_needed { at } else { Instant::NEVER }
}
