//! The queue of writes, and all other output of the controller.
//!
//! A rule says in each of its steps which [`Write`]s it wants. The queue sends one unless the same kind of write to the same
//! object is in flight, or its pause from the table of [retries](retry) is running. It records each write and its end, raises
//! the alarms, and reports [`stalls`]. In a dry run, a write is only recorded, and counts as done at once.

pub(crate) mod retry;
pub(crate) mod stalls;
#[cfg(test)]
mod tests;
mod write;

use std::collections::{BTreeMap, VecDeque};
use std::iter::once;
use std::ops::Bound::{Excluded, Unbounded};

use crate::know::ledger::store::LedgerCall;
use crate::model::api::{Command, Precondition, Request, RequestId};
use crate::model::incident::{CANCELLED, IncidentRecord, SCHEMA, Step};
use crate::model::task::{Incident, Moment, Task};
use crate::write::queue::retry::{Counts, End};
use crate::write::queue::stalls::{CallEnd, FORGET_AFTER, STALL_AFTER, StallChange, Stalls};
use detector_core::profile::WRITE_TIMEOUT;
use detector_core::time::{Instant, Wall};
use detector_k8s::call::{Call, WriteKind};
use detector_k8s::objects::PodRef;
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;
use detector_k8s::tries::Latency;

pub(crate) use write::{Delivery, Ended, Event, Level, Write};

/// Why a call has failed whose precondition ended while a try had no answer.
const NO_ANSWER: &str = "no answer in time";

/// Why a call was sent.
#[derive(Debug)]
pub(crate) enum Purpose {
    /// A request of the cache, and the kind of write that waits for it.
    Read(Read, Option<WriteKind>),
    /// The write of a rule.
    Write {
        task: Task,
        kind: WriteKind,
        object: String,
        pod: Option<PodRef>,
        event: Option<Box<Event>>,
        /// See [`Write::also_for`].
        others: Vec<Incident>,
    },
    /// The ledger keeps its own queue, as one write has the changes of many nodes.
    Ledger(LedgerCall),
    Event,
}

impl Purpose {
    /// The kind of this write in the incident log. A write of the ledger is recorded once for each member in it.
    const fn write_kind(&self) -> Option<WriteKind> {
        match self {
            Self::Write { kind, .. } => Some(*kind),
            Self::Event => Some(WriteKind::Event),
            Self::Read(..) | Self::Ledger(_) => None,
        }
    }

    /// The incidents that share the call with its sender.
    pub(crate) fn others(&self) -> &[Incident] {
        match self {
            Self::Write { others, .. } => others,
            Self::Read(..) | Self::Ledger(_) | Self::Event => &[],
        }
    }

    /// The kind of write that cannot succeed while this call fails. None: no remediation or recovery depends on it.
    const fn blocks(&self) -> Option<WriteKind> {
        match (self, self.write_kind()) {
            (Self::Read(_, write), _) => *write,
            (
                _,
                Some(
                    WriteKind::Evict
                    | WriteKind::Condition
                    | WriteKind::Event
                    | WriteKind::Withdraw
                    | WriteKind::Reinstate
                    | WriteKind::Soften
                    | WriteKind::Nudge,
                ),
            ) => None,
            (_, kind) => kind,
        }
    }
}

/// A call that has not ended yet.
#[derive(Debug)]
pub(crate) struct Pending {
    pub(crate) incident: Incident,
    pub(crate) purpose: Purpose,
    /// Name of the object, for logs.
    name: String,
    pub(crate) sent_at: Instant,
    pub(crate) is_cancelled: bool,
}

/// One task's writes of one kind to one object.
#[derive(Debug, Default)]
struct Attempts {
    in_flight: Option<RequestId>,
    last: Option<Ended>,
    counts: Counts,
}

/// The calls in flight, the writes that have ended, and the commands for the shell.
#[derive(Debug)]
pub(crate) struct Queue {
    /// Name of this steward's Node.
    steward: String,
    pub(crate) wall: Wall,
    /// How long the API server takes for the calls that no webhook sees.
    pub(crate) latency: Latency,
    writes: BTreeMap<(Task, WriteKind), BTreeMap<String, Attempts>>,
    pending: BTreeMap<RequestId, Pending>,
    last_call: RequestId,
    /// The last call that has been found without an answer for [`STALL_AFTER`].
    last_overdue: RequestId,
    pub(crate) stalls: Stalls,
    /// The writes that a dry run has only recorded, until they are answered.
    pub(crate) dry_run: Vec<(RequestId, Call)>,
    pub(crate) commands: VecDeque<Command>,
}

impl Queue {
    pub(crate) fn new(steward: String, wall: Wall) -> Self {
        Self {
            steward,
            wall,
            latency: Latency::default(),
            writes: BTreeMap::new(),
            pending: BTreeMap::new(),
            last_call: RequestId(0),
            last_overdue: RequestId(0),
            stalls: Stalls::default(),
            dry_run: Vec::new(),
            commands: VecDeque::new(),
        }
    }

    /// This time, after all calls so far.
    pub(crate) const fn moment(&self, at: Instant) -> Moment {
        let call = self.last_call;
        Moment { at, call }
    }

    /// Sends a call. In a dry run, it is only recorded.
    pub(crate) fn send(
        &mut self,
        incident: &Incident,
        (call, precondition): (Call, Option<Precondition>),
        purpose: Purpose,
        delivery: Delivery,
        now: Instant,
    ) {
        let is_dry_run = delivery == Delivery::Withheld;
        self.last_call.0 += 1;
        let (id, name) = (self.last_call, call.object_name());
        if let Some(write) = purpose.write_kind() {
            let step = Step::Decided {
                write,
                object: name.clone(),
                enforced: !is_dry_run,
            };
            for incident in once(incident).chain(purpose.others()) {
                self.record(incident, step.clone(), now);
            }
        }
        let request = Request {
            id,
            incident: incident.id,
            precondition,
            undoes: delivery == Delivery::Undoing,
            call,
        };
        self.commands.push_back(if is_dry_run {
            self.dry_run.push((id, request.call.clone()));
            Command::DryRun(request)
        } else {
            Command::Call(request)
        });
        let pending = Pending {
            incident: incident.clone(),
            purpose,
            name,
            sent_at: now,
            is_cancelled: false,
        };
        self.pending.insert(id, pending);
    }

    /// Sends a write if it is due. Otherwise it returns when it is.
    pub(crate) fn ensure(
        &mut self,
        task: Task,
        incident: &Incident,
        write: Write,
        is_dry_run: bool,
        now: Instant,
    ) -> Option<Instant> {
        let (kind, object) = (write.kind, write.object());
        let due = match (
            self.due_at(task, kind, &object),
            self.last(task, kind, &object),
            write.list,
        ) {
            (Instant::NEVER, ..) => Instant::NEVER,
            (_, Some(last), Some(list)) if list.is_after(last.moment) => now,
            (_, Some(_), Some(_)) => Instant::NEVER,
            (due, ..) => due,
        };
        if now < due {
            return Some(due);
        }
        let tasks: Vec<Task> = task.and_for(&write.others).collect();
        let purpose = Purpose::Write {
            task,
            kind,
            object: object.clone(),
            pod: write.call.pod().cloned(),
            event: write.event.map(|event| Box::new(event.undoing(write.undoes))),
            others: write.others,
        };
        self.send(
            incident,
            (write.call, write.precondition),
            purpose,
            Delivery::of(write.undoes, is_dry_run),
            now,
        );
        for task in tasks {
            let attempts = self.writes.entry((task, kind)).or_default().entry(object.clone());
            attempts.or_default().in_flight = Some(self.last_call);
        }
        None
    }

    /// A call that has not ended yet.
    pub(crate) fn pending(&self, id: RequestId) -> Option<&Pending> {
        self.pending.get(&id)
    }

    fn attempts(&self, task: Task, kind: WriteKind, object: &str) -> Option<&Attempts> {
        self.writes.get(&(task, kind))?.get(object)
    }

    fn of_kinds(&self, task: Task, kinds: &[WriteKind]) -> impl Iterator<Item = &Attempts> {
        let of_kinds = kinds
            .iter()
            .filter_map(move |&kind| self.writes.get(&(task, kind)));
        of_kinds.flat_map(BTreeMap::values)
    }

    /// When the next such write may start. [`Instant::NEVER`]: one is in flight, or the last one was final.
    pub(crate) fn due_at(&self, task: Task, kind: WriteKind, object: &str) -> Instant {
        let Some(attempts) = self.attempts(task, kind, object) else {
            return Instant(0);
        };
        let last = attempts.last.as_ref().filter(|_| attempts.in_flight.is_none());
        last.map_or(Instant::NEVER, |last| last.retry_at)
    }

    /// The last such write that has ended.
    pub(crate) fn last(&self, task: Task, kind: WriteKind, object: &str) -> Option<&Ended> {
        self.attempts(task, kind, object)?.last.as_ref()
    }

    /// Whether such a write is in flight.
    pub(crate) fn is_in_flight(&self, task: Task, kind: WriteKind, object: &str) -> bool {
        self.attempts(task, kind, object)
            .is_some_and(|attempts| attempts.in_flight.is_some())
    }

    /// Whether a write of one of these kinds is in flight.
    pub(crate) fn is_writing(&self, task: Task, kinds: &[WriteKind]) -> bool {
        self.of_kinds(task, kinds)
            .any(|attempts| attempts.in_flight.is_some())
    }

    /// When to list again, as writes of these kinds have failed since the request for this list.
    pub(crate) fn next_list(&self, task: Task, kinds: &[WriteKind], list: Moment) -> Option<Moment> {
        let ended = self
            .of_kinds(task, kinds)
            .filter_map(|attempts| attempts.last.as_ref());
        let failed = ended
            .filter(|last| matches!(last.end, End::Conflict | End::Failed) && !list.is_after(last.moment));
        failed
            .map(|last| Moment {
                at: last.retry_at,
                ..last.moment
            })
            .min()
    }

    /// Removes the writes of these kinds that have ended, with their pauses. The task then decides what follows them.
    pub(crate) fn take_ended(&mut self, task: Task, kinds: &[WriteKind]) -> Vec<Ended> {
        let mut ended = Vec::new();
        for &kind in kinds {
            if let Some(writes) = self.writes.get_mut(&(task, kind)) {
                let taken = writes.extract_if(.., |_, attempts| attempts.in_flight.is_none());
                ended.extend(taken.filter_map(|(_, attempts)| attempts.last));
            }
        }
        ended
    }

    /// Cancels and forgets those writes of a task that `selects` chooses by kind and object. Their end is still recorded.
    pub(crate) fn cancel(&mut self, task: Task, selects: impl Fn(WriteKind, &str) -> bool) {
        let mut ids = Vec::new();
        // `Ledger` is the first kind.
        let from_task = self.writes.range_mut((task, WriteKind::Ledger)..);
        for (&(_, kind), writes) in from_task.take_while(|((of, _), _)| *of == task) {
            let taken = writes.extract_if(.., |object, _| selects(kind, object));
            ids.extend(taken.filter_map(|(_, attempts)| attempts.in_flight));
        }
        self.cancel_calls(ids);
    }

    /// Cancels these calls, in the order in which they were sent.
    pub(crate) fn cancel_calls(&mut self, mut ids: Vec<RequestId>) {
        ids.sort_unstable();
        for id in ids {
            if let Some(pending) = self.pending.get_mut(&id) {
                pending.is_cancelled = true;
                self.commands.push_back(Command::Cancel(id));
            }
        }
    }

    /// Cancels such a write, if it has had no answer for long. Returns whether it does.
    pub(crate) fn cancel_hanging(&mut self, task: Task, kind: WriteKind, object: &str, now: Instant) -> bool {
        let attempts = self.attempts(task, kind, object);
        let pending = attempts.and_then(|attempts| self.pending.get(&attempts.in_flight?));
        let hangs = pending.is_some_and(|pending| now >= pending.sent_at + WRITE_TIMEOUT);
        if hangs {
            self.cancel(task, |of, key| (of, key) == (kind, object));
        }
        hangs
    }

    /// Takes a call that has ended. A write keeps its Event only if it has succeeded.
    pub(crate) fn end(
        &mut self,
        id: RequestId,
        tries: u32,
        outcome: &Outcome,
        now: Instant,
    ) -> Option<Pending> {
        let (mut pending, moment) = (self.pending.remove(&id)?, self.moment(now));
        if let Purpose::Write {
            task,
            kind,
            object,
            pod,
            event,
            others,
        } = &mut pending.purpose
        {
            let (kind, end) = (*kind, End::of(*kind, outcome));
            event.take_if(|_| pending.is_cancelled || end != End::Done);
            for task in task.and_for(others) {
                let attempts = self
                    .writes
                    .get_mut(&(task, kind))
                    .and_then(|writes| writes.get_mut(object));
                let Some(attempts) = attempts.filter(|attempts| attempts.in_flight == Some(id)) else {
                    continue;
                };
                let pause = attempts.counts.pause_after(kind, end);
                let may_have_arrived = end.may_have_arrived(tries)
                    || attempts.last.as_ref().is_some_and(|last| last.may_have_arrived);
                attempts.in_flight = None;
                attempts.last = Some(Ended {
                    kind,
                    pod: pod.take(),
                    end,
                    may_have_arrived,
                    outcome: outcome.clone(),
                    moment,
                    retry_at: pause.map_or(Instant::NEVER, |pause| now + pause),
                });
            }
        }
        Some(pending)
    }

    /// Records how a call has ended that the API server has got, and raises an alarm about a new failure.
    pub(crate) fn report_end(&mut self, call: &Pending, tries: u32, outcome: &Outcome, now: Instant) {
        let end = match outcome {
            Outcome::Done(_) | Outcome::Missing => Some(CallEnd::Over),
            _ if call.is_cancelled => None,
            Outcome::Conflict => Some(CallEnd::Conflict),
            Outcome::Refused(reason) | Outcome::GaveUp(reason) => Some(CallEnd::Failed(reason.clone())),
            Outcome::Stale => (tries > 0).then(|| CallEnd::Failed(NO_ANSWER.to_owned())),
        };
        let incidents = || once(&call.incident).chain(call.purpose.others());
        let mut is_repetition = false;
        if let Some((write, end)) = call.purpose.blocks().zip(end) {
            for incident in incidents() {
                is_repetition |=
                    self.stalls
                        .note(incident, (write, &call.name), end.clone(), (call.sent_at, now));
            }
        }
        let Some(write) = call.purpose.write_kind() else {
            return;
        };
        let failed = |reason| Step::Failed {
            write,
            object: call.name.clone(),
            reason,
        };
        let step = match outcome {
            Outcome::Done(_) => Step::Written {
                write,
                object: call.name.clone(),
                tries,
            },
            _ if call.is_cancelled => failed(CANCELLED.to_owned()),
            // The API server may have executed a try, so the record must not say that there was none.
            Outcome::Stale if tries > 0 => failed(NO_ANSWER.to_owned()),
            other => failed(other.describe()),
        };
        for incident in incidents() {
            self.record(incident, step.clone(), now);
        }
        if let Outcome::GaveUp(reason) | Outcome::Refused(reason) = outcome
            && !is_repetition
        {
            let alarm = format!("{write:?} of {} failed: {reason}", call.name);
            self.commands.push_back(Command::Alarm(alarm));
        }
    }

    /// Records that a write has arrived, although this steward has no answer that says so.
    pub(crate) fn record_unanswered(
        &mut self,
        incident: &Incident,
        write: WriteKind,
        object: String,
        now: Instant,
    ) {
        self.stalls
            .note(incident, (write, &object), CallEnd::Over, (now, now));
        let tries = 1;
        self.record(incident, Step::Written { write, object, tries }, now);
    }

    /// Writes a record to the incident log.
    pub(crate) fn record(&mut self, incident: &Incident, step: Step, at: Instant) {
        self.commands.push_back(Command::Record(IncidentRecord {
            v: SCHEMA,
            incident: incident.id,
            node: incident.node.clone(),
            boot: incident.boot,
            steward: self.steward.clone(),
            at_us: at.0 / 1_000,
            wall_ms: self.wall.ms_of(at),
            step,
        }));
    }

    /// Takes the stalls that have begun or ended. Also returns when there may be more.
    pub(crate) fn take_stalls(&mut self, now: Instant) -> (Vec<StallChange>, Instant) {
        let mut overdue_at = Instant::NEVER;
        for (&id, call) in self.pending.range((Excluded(self.last_overdue), Unbounded)) {
            if now < call.sent_at + STALL_AFTER {
                overdue_at = call.sent_at + STALL_AFTER;
                break;
            }
            self.last_overdue = id;
            if let Some(write) = call.purpose.blocks().filter(|_| !call.is_cancelled) {
                self.stalls.note(
                    &call.incident,
                    (write, &call.name),
                    CallEnd::Overdue,
                    (call.sent_at, now),
                );
            }
        }
        (
            self.stalls.take_changes(now),
            overdue_at.min(self.stalls.deadline()),
        )
    }

    /// Forgets the writes that nobody has repeated for long.
    pub(crate) fn sweep(&mut self, now: Instant) {
        self.writes.retain(|_, writes| {
            writes.retain(|_, attempts| {
                let is_recent = |last: &Ended| now < last.retry_at + FORGET_AFTER;
                attempts.in_flight.is_some() || attempts.last.as_ref().is_some_and(is_recent)
            });
            !writes.is_empty()
        });
    }
}
