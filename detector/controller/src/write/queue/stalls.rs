//! Finds remediations and recoveries that make no progress. Failed calls are repeated without end, so without a report
//! nobody would notice that they never succeed.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::model::task::Incident;
use detector_core::identity::MemberId;
use detector_core::time::Instant;
use detector_k8s::call::WriteKind;

/// Calls about one object that have failed or hung for this time are a stall.
pub(crate) const STALL_AFTER: Duration = Duration::from_secs(10);

/// Nobody repeats a call any more that has not failed for this time. It is longer than the longest pause and call.
pub(super) const FORGET_AFTER: Duration = Duration::from_secs(120);

/// So many conflicts in a row count as one failure. Fewer are normal.
const MANY_CONFLICTS: u32 = 5;

/// What has become of a call, as far as progress is concerned.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum CallEnd {
    /// It succeeded, or is not needed any more.
    Over,
    /// Somebody else has changed the object.
    Conflict,
    /// It failed for this reason.
    Failed(String),
    /// It has had no answer for [`STALL_AFTER`], and goes on.
    Overdue,
}

/// The start or the end of a stall.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct StallChange {
    pub(crate) incident: Incident,
    pub(crate) write: WriteKind,
    /// The object and its last error. None: the stall is over.
    pub(crate) reason: Option<String>,
}

/// The failures of the calls about one object.
#[derive(Debug)]
struct Failures {
    /// When the first of these calls was sent.
    since: Instant,
    last_at: Instant,
    conflicts: u32,
    last_reason: Option<String>,
}

/// The failing calls about one node that block one kind of write.
#[derive(Debug, Default)]
struct Blocked {
    /// By the name of the object.
    objects: BTreeMap<String, Failures>,
    /// The incident for which a stall was reported.
    reported: Option<Incident>,
}

/// All calls that fail.
#[derive(Debug, Default)]
pub(crate) struct Stalls {
    blocked: BTreeMap<(MemberId, WriteKind), Blocked>,
    changes: Vec<StallChange>,
}

impl Stalls {
    /// Notes the end of a call that lasted from `sent_at` until `now`. Returns whether it is a repetition: the last
    /// call about this object failed for the same reason.
    pub(crate) fn note(
        &mut self,
        incident: &Incident,
        (write, object): (WriteKind, &str),
        end: CallEnd,
        (sent_at, now): (Instant, Instant),
    ) -> bool {
        let key = (incident.subject, write);
        let is_overdue = end == CallEnd::Overdue;
        let reason = match end {
            CallEnd::Over => {
                if let Some(blocked) = self.blocked.get_mut(&key) {
                    blocked.objects.remove(object);
                }
                return false;
            }
            CallEnd::Conflict => None,
            CallEnd::Failed(reason) => Some(reason),
            CallEnd::Overdue => Some(format!("no answer for {STALL_AFTER:?}")),
        };
        let blocked = self.blocked.entry(key).or_default();
        let failures = blocked.objects.entry(object.to_owned()).or_insert(Failures {
            since: sent_at,
            last_at: now,
            conflicts: 0,
            last_reason: None,
        });
        failures.last_at = now;
        failures.conflicts = failures.conflicts.saturating_add(reason.is_none().into());
        let is_failure = reason.is_some() || failures.conflicts >= MANY_CONFLICTS;
        if is_failure && now.since(failures.since) >= STALL_AFTER && blocked.reported.is_none() {
            blocked.reported = Some(incident.clone());
            let reason = reason.as_deref().unwrap_or("it changes before each write");
            self.changes.push(StallChange {
                incident: incident.clone(),
                write,
                reason: Some(format!("{object}: {reason}")),
            });
        }
        !is_overdue && std::mem::replace(&mut failures.last_reason, reason.clone()) == reason
    }

    /// Forgets the failures of some kinds of writes about a node, as its remediation starts again, is revoked or is over.
    pub(crate) fn forget(&mut self, subject: MemberId, selects: impl Fn(WriteKind) -> bool) {
        for (&(of, write), blocked) in &mut self.blocked {
            if of == subject && selects(write) {
                blocked.objects.clear();
            }
        }
    }

    /// Takes the stalls that have begun or ended.
    pub(crate) fn take_changes(&mut self, now: Instant) -> Vec<StallChange> {
        self.blocked.retain(|&(_, write), blocked| {
            blocked
                .objects
                .retain(|_, failures| now < failures.last_at + FORGET_AFTER);
            let is_over = blocked.objects.is_empty();
            if let Some(incident) = blocked.reported.take_if(|_| is_over) {
                self.changes.push(StallChange {
                    incident,
                    write,
                    reason: None,
                });
            }
            !is_over
        });
        std::mem::take(&mut self.changes)
    }

    /// When the next failures are forgotten.
    pub(crate) fn deadline(&self) -> Instant {
        let failures = self.blocked.values().flat_map(|blocked| blocked.objects.values());
        failures
            .map(|failures| failures.last_at + FORGET_AFTER)
            .min()
            .unwrap_or(Instant::NEVER)
    }
}
