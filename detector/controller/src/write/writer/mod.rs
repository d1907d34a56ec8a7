//! The writer: decides when each call of the remediation is tried, and when it has ended. The steward and the simulation
//! only send its tries.
//!
//! ```text
//!  Request ─▶ places ─▶ Prepare ─▶ connection, request limit ─▶ start_try ─▶ API server ─▶ handle_result ─▶ Answer
//!                          ▲                                                                    │
//!                          └─────────────── a pause after a failure; the next page ─────────────┘
//! ```
//!
//! [`tries`] has the time limits and the pauses. The verdict and the pause switch are checked right before each try, and
//! again every half second during a wait for the request limit or a long try.

pub(crate) mod permission;
mod places;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use crate::know::verdicts::Verdicts;
use crate::model::api::{Request, RequestId};
use detector_core::caps::{Cap, CapCounts};
use detector_core::profile::WRITE_TIMEOUT;
use detector_core::time::Instant;
use detector_k8s::call::Call;
use detector_k8s::pages::{self, MAX_PAGES, NextPage};
use detector_k8s::read::Answer;
use detector_k8s::reply::{Outcome, TryResult};
use detector_k8s::tries::{self, MAX_TRIES};
use places::Places;

/// An Event is created after this time. Before, it would delay the writes of a remediation, and the controllers of
/// Kubernetes that create replacement pods.
const EVENT_DELAY: Duration = Duration::from_millis(500);

/// Maximum number of running and waiting calls. More are refused. It is enough for the marks of 500 Nodes
/// with 30 pods each, and some more.
pub const MAX_OPEN: usize = 20_000;

/// One try of a call.
#[derive(Clone, Debug, PartialEq)]
pub struct Try {
    /// The call.
    pub request: Arc<Request>,
    /// Number of failed tries before this one.
    pub tried: u32,
    /// The page that it asks for, unless that is the first.
    pub page: Option<NextPage>,
}

/// An output of the writer.
#[derive(Clone, Debug, PartialEq)]
pub enum WriterCommand {
    /// Get a connection and a turn in the request limit for this try. Then ask [`Writer::start_try`].
    Prepare(Try),
    /// The call has ended. If it has a try, close the connection of that.
    Answer {
        /// The call.
        request: Arc<Request>,
        /// Number of tries that have begun. For a list, those of its last page.
        tries: u32,
        /// How it has ended.
        outcome: Outcome,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CallState {
    /// It asks for its places at its time.
    Delayed,
    /// It waits for its places.
    Queued,
    /// Its next try is prepared at its time.
    Pausing,
    /// A try is being prepared, or runs. Its permission is checked at its time.
    Trying,
}

/// A call without an answer.
#[derive(Debug)]
struct OpenCall {
    next: Try,
    state: CallState,
    due_at: Instant,
    tries: u32,
    /// The pages so far, and their number.
    listed: Answer,
    pages: usize,
}

/// The state machine of the writer.
#[derive(Debug)]
pub struct Writer {
    verdicts: Verdicts,
    calls: BTreeMap<RequestId, OpenCall>,
    /// The time of each call that has one.
    timers: BTreeSet<(Instant, RequestId)>,
    places: Places,
    caps: CapCounts,
    commands: VecDeque<WriterCommand>,
}

impl Writer {
    /// `verdicts` are the current verdicts, which the remediation updates.
    #[must_use]
    pub fn new(verdicts: Verdicts) -> Self {
        Self {
            verdicts,
            calls: BTreeMap::new(),
            timers: BTreeSet::new(),
            places: Places::default(),
            caps: CapCounts::default(),
            commands: VecDeque::new(),
        }
    }

    /// Starts a call. It gets exactly one [`WriterCommand::Answer`].
    pub fn handle_request(&mut self, request: Request, now: Instant) {
        let (id, request) = (request.id, Arc::new(request));
        if self.calls.len() >= MAX_OPEN {
            self.caps.note(Cap::OpenCalls);
            return self.commands.push_back(WriterCommand::Answer {
                request,
                tries: 0,
                outcome: Outcome::GaveUp(format!("{MAX_OPEN} calls are already waiting")),
            });
        }
        let is_event = matches!(request.call, Call::Event { .. });
        let call = OpenCall {
            next: Try {
                request,
                tried: 0,
                page: None,
            },
            state: CallState::Delayed,
            due_at: Instant::NEVER,
            tries: 0,
            listed: Answer::Nothing,
            pages: 0,
        };
        self.calls.insert(id, call);
        let due_at = if is_event { now + EVENT_DELAY } else { now };
        self.set_state(id, CallState::Delayed, due_at);
        self.handle_timeout(now);
    }

    /// Ends a call, unless it has just ended.
    pub fn handle_cancel(&mut self, id: RequestId, now: Instant) {
        self.end(id, Outcome::Stale, now);
        self.handle_timeout(now);
    }

    /// Whether the prepared try of this call may be sent. Nothing may wait between this check and the request.
    pub fn start_try(&mut self, id: RequestId, now: Instant) -> bool {
        let Some(call) = self.calls.get_mut(&id) else {
            return false;
        };
        let is_allowed = permission::may_start(&call.next.request, &self.verdicts, now);
        if is_allowed {
            call.tries = call.next.tried + 1;
        } else {
            self.handle_cancel(id, now);
        }
        is_allowed
    }

    /// Handles the end of a try, as [`pages::read`] gives it. `random` varies the pause after a failure.
    pub fn handle_result(
        &mut self,
        id: RequestId,
        result: (TryResult, Option<NextPage>),
        random: u64,
        now: Instant,
    ) {
        let Some(call) = self.calls.get_mut(&id) else {
            return;
        };
        match result {
            (TryResult::Final(Outcome::Done(page)), next) => {
                let listed = pages::join(std::mem::replace(&mut call.listed, Answer::Nothing), page);
                call.pages += 1;
                if next.is_none() {
                    self.end(id, Outcome::Done(listed), now);
                } else if call.pages < MAX_PAGES {
                    (call.listed, call.next.page, call.next.tried) = (listed, next, 0);
                    self.set_state(id, CallState::Pausing, now);
                } else {
                    self.caps.note(Cap::ListPages);
                    let reason = format!("the list has more than {MAX_PAGES} pages");
                    self.end(id, Outcome::GaveUp(reason), now);
                }
            }
            (TryResult::Final(outcome), _) => self.end(id, outcome, now),
            (TryResult::Again(reason), _) => {
                call.next.tried += 1;
                if call.next.tried < MAX_TRIES {
                    let pause = tries::pause_before(call.next.tried, random);
                    self.set_state(id, CallState::Pausing, now + pause);
                } else {
                    self.end(id, Outcome::GaveUp(reason), now);
                }
            }
        }
        self.handle_timeout(now);
    }

    /// Does what is due at `now`.
    pub fn handle_timeout(&mut self, now: Instant) {
        loop {
            let due = self.timers.first().filter(|(at, _)| *at <= now);
            if let Some(&(_, id)) = due {
                self.timers.pop_first();
                self.advance(id, now);
            } else if let Some(id) = self.places.poll_admitted(now) {
                self.advance(id, now);
            } else {
                return;
            }
        }
    }

    /// Time at which [`Self::handle_timeout`] must be called next.
    #[must_use]
    pub fn poll_timeout(&self) -> Instant {
        let first = self.timers.first().map_or(Instant::NEVER, |(at, _)| *at);
        first.min(self.places.poll_timeout())
    }

    /// Returns the next command.
    pub fn poll_command(&mut self) -> Option<WriterCommand> {
        self.commands.pop_front()
    }

    /// How often the writer's caps have left something out.
    #[must_use]
    pub const fn caps(&self) -> &CapCounts {
        &self.caps
    }

    /// Takes the next step of a call whose time has come, or that has got its places.
    fn advance(&mut self, id: RequestId, now: Instant) {
        let Some(call) = self.calls.get(&id) else {
            return;
        };
        let request = &call.next.request;
        match call.state {
            CallState::Delayed => {
                self.places.enter(id, &request.call.lane(), now);
                self.set_state(id, CallState::Queued, Instant::NEVER);
            }
            CallState::Queued | CallState::Pausing if permission::may_start(request, &self.verdicts, now) => {
                self.commands.push_back(WriterCommand::Prepare(call.next.clone()));
                self.set_state(id, CallState::Trying, now + WRITE_TIMEOUT);
            }
            // A long try outlives its verdict no longer than a short one.
            CallState::Trying if permission::may_go_on(request, &self.verdicts, now) => {
                self.set_state(id, CallState::Trying, now + WRITE_TIMEOUT);
            }
            CallState::Queued | CallState::Pausing | CallState::Trying => self.end(id, Outcome::Stale, now),
        }
    }

    fn set_state(&mut self, id: RequestId, state: CallState, due_at: Instant) {
        if let Some(call) = self.calls.get_mut(&id) {
            self.timers.remove(&(call.due_at, id));
            (call.state, call.due_at) = (state, due_at);
            if due_at != Instant::NEVER {
                self.timers.insert((due_at, id));
            }
        }
    }

    fn end(&mut self, id: RequestId, outcome: Outcome, now: Instant) {
        let Some(call) = self.calls.remove(&id) else {
            return;
        };
        self.timers.remove(&(call.due_at, id));
        let (request, tries) = (call.next.request, call.tries);
        self.places.leave(id, &request.call.lane(), now);
        self.commands.push_back(WriterCommand::Answer {
            request,
            tries,
            outcome,
        });
    }
}

#[cfg(test)]
mod tests;
