//! This steward's copy of the ledger, and its writes. Only one write is in flight at a time. The next one
//! contains all changes that were queued meanwhile.

use std::collections::BTreeMap;

use crate::know::ledger::budget::{self, ClusterSize};
use crate::know::ledger::history_store::HistoryStore;
use crate::know::overlay::Overlay;
use crate::model::incident::Step;
use crate::model::schedule::{RETRY, conflict_wait};
use detector_core::caps::{Cap, CapCounts};
use detector_core::identity::MemberId;
use detector_core::names;
use detector_core::time::Instant;
use detector_k8s::call::{Call, WriteKind};
use detector_k8s::objects::is_older;
use detector_k8s::objects::ledger::{Ledger, LedgerEntry, LedgerError, LedgerObject, Progress};
use detector_k8s::read::Answer;
use detector_k8s::reply::Outcome;

/// The ConfigMap is missing in this many answers in a row: it is not just being created.
const MISSING_ANSWERS_MAX: u32 = 3;

/// The two calls about the ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LedgerCall {
    Read,
    Write,
}

/// One change of the ledger.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum LedgerChange {
    /// Add this entry, or replace the entry of the same member.
    Put(LedgerEntry),
    /// Remove the entry of a member.
    Remove,
}

impl LedgerChange {
    /// The entry that the member has after this change.
    pub(crate) const fn entry(&self) -> Option<&LedgerEntry> {
        match self {
            Self::Put(entry) => Some(entry),
            Self::Remove => None,
        }
    }
}

/// Results of an answer about the ledger, or of a change that the watch shows.
#[derive(Debug, Default)]
pub(crate) struct LedgerNews {
    /// How the answered write ended, for the incident of each member in it.
    pub(crate) steps: Vec<(MemberId, Step)>,
    /// For the operator.
    pub(crate) alarm: Option<String>,
    /// Whether there is a new state of the ledger. [`LedgerStore::show`] then makes it visible, and all decisions that depend on
    /// it are made again.
    pub(crate) is_new: bool,
    /// The entries that this steward has just written.
    pub(crate) written: Vec<LedgerEntry>,
}

/// Copy of the ledger, with the changes that this steward has queued or sent.
#[derive(Debug, Default)]
pub(crate) struct LedgerStore {
    version: String,
    /// The ledger as it was read last. None: it has not been read yet.
    read: Option<Result<Ledger, LedgerError>>,
    /// `read`, or an empty ledger if the text is invalid, with the withheld entries of all members.
    current: Ledger,
    queued: BTreeMap<MemberId, LedgerChange>,
    /// The changes in the write that is in flight. None: there is no such write.
    in_flight: Option<BTreeMap<MemberId, LedgerChange>>,
    /// The history of workloads. It has a key of the same ConfigMap, so the same writes store it.
    pub(crate) history: HistoryStore,
    /// Whether the ledger must be read before the next write. Somebody else has changed it, or may have.
    is_stale: bool,
    /// Whether a call has failed since the last state arrived. A conflict is no failure.
    has_failed: bool,
    /// The known version when the read that is in flight was sent. None: no read is in flight.
    reading: Option<String>,
    /// Number of conflicts since the last write that succeeded.
    conflicts: u32,
    missing_answers: u32,
    /// The last refusal and the call that it answered. An alarm has reported it. The call is still repeated.
    refused: Option<(LedgerCall, String)>,
    retry_at: Instant,
    /// How often the ledger had no room for an entry.
    pub(crate) caps: CapCounts,
}

/// Whether the budget allows this entry, in addition to those in the ledger.
fn is_allowed(ledger: &Ledger, size: &ClusterSize, entry: &LedgerEntry) -> bool {
    let others = ledger.entries.iter();
    let others = others.filter(|other| other.subject != entry.subject);
    budget::allows(size, entry, ledger.get(entry.subject), others)
}

impl LedgerStore {
    /// All entries, with the changes from a dry run.
    pub(crate) fn entries(&self) -> &[LedgerEntry] {
        &self.current.entries
    }

    /// The entry of a member, with the changes from a dry run.
    pub(crate) fn get(&self, subject: MemberId) -> Option<&LedgerEntry> {
        self.current.get(subject)
    }

    /// Whether a write can be based on this copy.
    pub(crate) const fn is_readable(&self) -> bool {
        matches!(self.read, Some(Ok(_))) && !self.is_stale
    }

    /// Whether the ledger is invalid, or cannot be read. A copy that another steward's write has outdated is no fault.
    pub(crate) const fn has_fault(&self) -> bool {
        !matches!(self.read, Some(Ok(_))) || self.has_failed
    }

    /// Whether a change of this member's entry is queued or in flight.
    pub(crate) fn is_busy(&self, subject: MemberId) -> bool {
        self.changes_of(subject).next().is_some()
    }

    /// Whether a change of this member's entry is in the write in flight, or waits only for its end.
    pub(crate) fn is_writing(&self, subject: MemberId) -> bool {
        self.in_flight.is_some() && self.is_busy(subject)
    }

    fn changes_of(&self, subject: MemberId) -> impl Iterator<Item = &LedgerChange> {
        let all = std::iter::once(&self.queued).chain(&self.in_flight);
        all.filter_map(move |changes| changes.get(&subject))
    }

    /// Whether a member has a place in the budget for dead nodes, and no change on its way gives it up.
    pub(crate) fn has_death_budget(&self, subject: MemberId) -> bool {
        let changed = self.changes_of(subject).map(LedgerChange::entry);
        let mut entries = changed.chain([self.get(subject)]);
        entries.all(|entry| entry.is_some_and(budget::needs_death_budget))
    }

    /// Whether the ConfigMap has an entry of this member.
    pub(crate) fn has_written(&self, subject: MemberId) -> bool {
        matches!(&self.read, Some(Ok(read)) if read.get(subject).is_some())
    }

    /// The ledger as a basis for decisions. Only those of a dry run see withheld entries.
    pub(crate) fn basis(&self, is_dry_run: bool) -> &Ledger {
        match &self.read {
            Some(Ok(read)) if !is_dry_run => read,
            _ => &self.current,
        }
    }

    /// Whether the budget allows this entry, beside those that are queued.
    pub(crate) fn allows(&self, size: &ClusterSize, entry: &LedgerEntry, is_dry_run: bool) -> bool {
        let ledger = self.basis(is_dry_run);
        let stored = ledger
            .entries
            .iter()
            .filter(|other| !self.queued.contains_key(&other.subject));
        let queued = self.queued.values().filter_map(LedgerChange::entry);
        let others = stored
            .chain(queued)
            .filter(|other| other.subject != entry.subject);
        budget::allows(size, entry, ledger.get(entry.subject), others)
    }

    /// Queues a change.
    pub(crate) fn queue(&mut self, subject: MemberId, change: LedgerChange) {
        self.queued.insert(subject, change);
    }

    /// When the next call is due.
    pub(crate) fn deadline(&self, is_dry_run: bool) -> Instant {
        if self.needs_reading() {
            self.retry_at
        } else {
            self.write_at(is_dry_run)
        }
    }

    /// When the next write is due.
    fn write_at(&self, is_dry_run: bool) -> Instant {
        if self.in_flight.is_some() {
            Instant::NEVER
        } else if !self.queued.is_empty() {
            self.retry_at
        } else if self.is_readable() && !is_dry_run {
            self.retry_at.max(self.history.save_at())
        } else {
            Instant::NEVER
        }
    }

    const fn needs_reading(&self) -> bool {
        (self.read.is_none() || self.is_stale) && self.reading.is_none()
    }

    /// Returns whether the ledger must be read now: at the start, and after a write that failed. Otherwise,
    /// the watch shows each change.
    pub(crate) fn start_reading(&mut self, now: Instant) -> bool {
        let starts = self.needs_reading() && now >= self.retry_at;
        if starts {
            self.reading = Some(self.version.clone());
        }
        starts
    }

    /// Reads the ledger again before the next write.
    pub(crate) const fn read_again(&mut self) {
        self.is_stale = true;
    }

    /// The members with queued changes.
    pub(crate) fn members_queued(&self) -> Vec<MemberId> {
        self.queued.keys().copied().collect()
    }

    /// Takes the changes of these members out of the queue.
    pub(crate) fn take_queued(
        &mut self,
        selects: impl Fn(MemberId) -> bool,
    ) -> Vec<(MemberId, LedgerChange)> {
        self.queued
            .extract_if(.., |&subject, _| selects(subject))
            .collect()
    }

    /// Whether the queued change of a member revokes or removes a real entry.
    pub(crate) fn is_undoing(&self, subject: MemberId) -> bool {
        let ends = |change: &LedgerChange| {
            change
                .entry()
                .is_none_or(|entry| entry.progress == Progress::Revoked)
        };
        self.has_written(subject) && self.queued.get(&subject).is_some_and(ends)
    }

    /// Starts a write with all queued changes, if no write is in flight. Also returns the members for whose
    /// changes the budget has no place.
    pub(crate) fn start_writing(
        &mut self,
        size: &ClusterSize,
        is_dry_run: bool,
        now: Instant,
    ) -> (Option<Call>, Vec<MemberId>) {
        let mut refused = Vec::new();
        if now < self.write_at(is_dry_run) {
            return (None, refused);
        }
        let queued = std::mem::take(&mut self.queued);
        if !self.is_readable() {
            return (None, refused);
        }
        let mut ledger = self.basis(is_dry_run).clone();
        let mut applied = BTreeMap::new();
        for (subject, change) in queued {
            let is_applied = match &change {
                LedgerChange::Put(entry) if !is_allowed(&ledger, size, entry) => false,
                LedgerChange::Put(entry) => {
                    let has_room = ledger.put(entry.clone());
                    if !has_room {
                        self.caps.note(Cap::LedgerEntries);
                    }
                    has_room
                }
                LedgerChange::Remove => {
                    ledger.remove(subject);
                    true
                }
            };
            if is_applied {
                applied.insert(subject, change);
            } else {
                refused.push(subject);
            }
        }
        let history = self.history.unsaved_text().filter(|_| !is_dry_run);
        if history.is_some() {
            self.history.note_sent(now);
        } else if applied.is_empty() {
            return (None, refused);
        }
        self.in_flight = Some(applied);
        let call = Call::Ledger {
            resource_version: self.version.clone(),
            ledger,
            history,
        };
        (Some(call), refused)
    }

    /// The members in the write that is in flight.
    pub(crate) fn members_in_flight(&self) -> Vec<MemberId> {
        self.in_flight.iter().flat_map(BTreeMap::keys).copied().collect()
    }

    /// Handles a state of the ledger, unless a newer one is known.
    pub(crate) fn handle_object(&mut self, state: &LedgerObject) -> LedgerNews {
        if self.read.is_some() && is_older(&state.resource_version, &self.version) {
            return LedgerNews::default();
        }
        self.store(state)
    }

    /// Stores a new state of the ledger.
    fn store(&mut self, state: &LedgerObject) -> LedgerNews {
        let mut news = LedgerNews {
            alarm: self.history.handle_text(state.history.as_deref()),
            ..LedgerNews::default()
        };
        let read = Ledger::parse(state.text.as_deref());
        if let Err(error) = &read
            && self.read.as_ref() != Some(&read)
        {
            news.alarm = Some(format!(
                "ledger: {error}; remediation is stopped until the ConfigMap is repaired"
            ));
        }
        self.version.clone_from(&state.resource_version);
        self.read = Some(read);
        (self.is_stale, self.has_failed) = (false, false);
        self.missing_answers = 0;
        // The queued changes were based on the old state. They are decided again.
        self.queued.clear();
        news.is_new = true;
        news
    }

    /// Handles the answer to a read or a write of the ledger. `is_optional`: a missing ConfigMap counts as
    /// empty.
    pub(crate) fn handle_answer(
        &mut self,
        call: LedgerCall,
        tries: u32,
        outcome: Outcome,
        is_optional: bool,
        now: Instant,
    ) -> LedgerNews {
        let known = self.reading.take_if(|_| call == LedgerCall::Read);
        let changes = match call {
            LedgerCall::Write => self.end_writing(),
            LedgerCall::Read => BTreeMap::new(),
        };
        let write = WriteKind::Ledger;
        let object = || String::from("ledger");
        let mut alarm = None;
        let reason = match outcome {
            Outcome::Done(Answer::Ledger(state)) => {
                self.refused.take_if(|(refused, _)| *refused == call);
                if call == LedgerCall::Write {
                    self.conflicts = 0;
                }
                // The answer to a read is newer than the state that was known before. It has a lower version only if the
                // API server was restored from a backup.
                let mut news = if known.as_ref() == Some(&self.version) {
                    self.store(&state)
                } else {
                    self.handle_object(&state)
                };
                let written = |&subject: &MemberId| {
                    let object = object();
                    (subject, Step::Written { write, object, tries })
                };
                news.steps = changes.keys().map(written).collect();
                news.written = changes
                    .values()
                    .filter_map(LedgerChange::entry)
                    .cloned()
                    .collect();
                return news;
            }
            Outcome::Conflict => {
                // Another steward wrote first.
                self.is_stale = true;
                self.conflicts = self.conflicts.saturating_add(1);
                self.retry_at = now + conflict_wait(self.conflicts);
                return LedgerNews::default();
            }
            Outcome::Missing if is_optional => return self.handle_object(&LedgerObject::default()),
            Outcome::Missing => {
                self.missing_answers = self.missing_answers.saturating_add(1);
                if self.missing_answers == MISSING_ANSWERS_MAX {
                    alarm = Some(format!(
                        "ledger: ConfigMap {}/{} is missing; remediation is stopped until it exists",
                        names::NAMESPACE,
                        names::LEDGER
                    ));
                }
                String::from("the ConfigMap does not exist")
            }
            Outcome::Refused(reason) => {
                let refused = Some((call, reason.clone()));
                if self.refused != refused {
                    alarm = Some(format!(
                        "ledger: the API server refuses the call: {reason}; it is repeated"
                    ));
                    self.refused = refused;
                }
                reason
            }
            Outcome::GaveUp(reason) => reason,
            Outcome::Stale => String::from("the precondition does not hold any more"),
            Outcome::Done(_) => String::from("the answer has an unexpected type"),
        };
        (self.is_stale, self.has_failed) = (true, true);
        self.retry_at = now + RETRY;
        let failed = |&subject: &MemberId| {
            let (object, reason) = (object(), reason.clone());
            (
                subject,
                Step::Failed {
                    write,
                    object,
                    reason,
                },
            )
        };
        LedgerNews {
            steps: changes.keys().map(failed).collect(),
            alarm,
            ..LedgerNews::default()
        }
    }

    /// Ends the write that is in flight, and returns its changes.
    pub(crate) fn end_writing(&mut self) -> BTreeMap<MemberId, LedgerChange> {
        self.in_flight.take().unwrap_or_default()
    }

    /// Shows the rules the ledger as it was read last, with the entries of all overlays. The budget of a dry run needs them all.
    pub(crate) fn show(&mut self, overlays: &BTreeMap<MemberId, Overlay>) {
        self.current = match &self.read {
            Some(Ok(read)) => read.clone(),
            _ => Ledger::empty(),
        };
        for entry in overlays.values().filter_map(|overlay| overlay.entry.as_ref()) {
            self.current.put(entry.clone());
        }
    }
}
