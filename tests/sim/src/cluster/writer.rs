//! The writer between a remediation part and the API server. It follows the rules of the real one: lanes, time limits,
//! pauses, the request limit, and a check of the verdict and the pause switch before each try and during a
//! long one.

use std::collections::BTreeMap;
use std::time::Duration;

use detector_controller::api::{ApiEvent, Request, RequestId};
use detector_controller::double::{Access, Try, TryEnd};
use detector_controller::permission;
use detector_controller::stores::verdicts::Verdicts;
use detector_core::limit::{End, Flow, Limit, Limiter, Ticket};
use detector_core::profile::WRITE_TIMEOUT;
use detector_core::time::{Instant, nanos};
use detector_k8s::call::{Lane, build_request};
use detector_k8s::reply::Outcome;
use detector_k8s::tries::{Latency, MAX_TRIES};

use super::processes::stopped_until;
use super::{Cluster, ScheduledAction};
use crate::rng::mix;

/// Time from a steward to the API server, and the same back, in nanoseconds. A PATCH on an open connection
/// takes 5.9 ms.
const TO_API: u64 = 3_000_000;

/// Time after which the writer notices that no API server answers, or that a verdict has changed, in nanoseconds.
pub(super) const TRY: u64 = WRITE_TIMEOUT.as_millis() as u64 * 1_000_000;

/// The calls of one start of a steward that have no answer yet.
#[derive(Debug)]
pub(super) struct OpenCalls {
    /// Those that have a place in their lane.
    running: BTreeMap<RequestId, Lane>,
    /// Those that wait for one, the oldest first.
    waiting: Vec<(Lane, Request)>,
    /// The request limit. It runs by the simulated time.
    limiter: Limiter,
    /// The ticket of each call's present try.
    tickets: BTreeMap<RequestId, Ticket>,
    /// The tries that wait for their turn.
    held: BTreeMap<Ticket, Box<Attempt>>,
    /// The time of the limiter's timer.
    wake: u64,
    latency: Latency,
}

impl Default for OpenCalls {
    fn default() -> Self {
        Self {
            running: BTreeMap::new(),
            waiting: Vec::new(),
            limiter: Limiter::new(Limit::STEWARD),
            tickets: BTreeMap::new(),
            held: BTreeMap::new(),
            wake: u64::MAX,
            latency: Latency::default(),
        }
    }
}

/// A request on its way to the API server.
#[derive(Clone, Debug)]
pub(super) struct Attempt {
    /// Index of the steward.
    steward: usize,
    /// Number of restarts of the steward before it sent the request.
    restarts: u32,
    request: Request,
    /// Number of tries, with this one.
    tries: u32,
    /// How this try ends for the request limit.
    end: End,
    /// When this try was sent.
    sent_at: u64,
}

/// The next thing that happens to an attempt.
#[derive(Clone, Debug)]
pub(super) enum CallStep {
    /// The writer starts a try.
    Start,
    /// The try arrives at the API server.
    Arrive,
    /// The writer waits for the end of a try that has met a fault, until this time.
    Wait(u64, TryEnd),
    /// The API server executes the call, although the writer has hung up.
    ExecuteLate,
    /// The result arrives at the steward.
    Deliver(Outcome),
}

impl Cluster {
    /// Starts a call, or lets it wait for a place in its lane.
    pub(super) fn start_call(&mut self, steward: usize, request: Request) {
        let lane = request.call.lane();
        let calls = &mut self.stewards[steward].calls;
        if calls.running.values().filter(|other| **other == lane).count() >= lane.width() {
            calls.waiting.push((lane, request));
            return;
        }
        calls.running.insert(request.id, lane);
        self.try_call(Box::new(Attempt {
            steward,
            restarts: self.stewards[steward].restarts,
            request,
            tries: 1,
            end: End::Abandoned,
            sent_at: 0,
        }));
    }

    /// Ends a call. A try that is on its way still arrives.
    pub(super) fn cancel_call(&mut self, steward: usize, id: RequestId) {
        let state = &mut self.stewards[steward];
        let waiting = state
            .calls
            .waiting
            .iter()
            .position(|(_, request)| request.id == id);
        let was_waiting = waiting
            .map(|position| state.calls.waiting.remove(position))
            .is_some();
        if was_waiting || self.end_call(steward, id) {
            let restarts = self.stewards[steward].restarts;
            let action = ScheduledAction::Cancelled {
                steward,
                restarts,
                id,
            };
            self.schedule.push(self.world.now(), action);
        }
    }

    /// Gives the remediation part the answer to a call that it has cancelled.
    pub(super) fn deliver_cancellation(&mut self, steward: usize, restarts: u32, id: RequestId) {
        let again = |id| ScheduledAction::Cancelled {
            steward,
            restarts,
            id,
        };
        self.call_remediator(steward, restarts, id, again, |remediator, id, now| {
            let (tries, outcome) = (0, Outcome::Stale);
            remediator.handle_api(ApiEvent::Answered { id, tries, outcome }, now);
        });
    }

    /// Takes the next step of a call.
    pub(super) fn continue_call(&mut self, attempt: Box<Attempt>, step: CallStep, now: u64) {
        let stopped = stopped_until(&self.world, &self.stewards[attempt.steward]);
        match (step, stopped) {
            (CallStep::Arrive, _) => self.handle_arrival(attempt, now),
            (CallStep::ExecuteLate, _) => drop(self.execute_call(&attempt, now)),
            // The writer has hung up.
            (CallStep::Start | CallStep::Wait(..) | CallStep::Deliver(_), _) if !self.is_open(&attempt) => {}
            (CallStep::Wait(until, _), None)
                if now < until && !self.allows(&attempt, permission::may_go_on) =>
            {
                self.deliver(&attempt, Outcome::Stale);
            }
            (CallStep::Wait(until, end), _) => self.wait(attempt, until, end, now),
            (step @ (CallStep::Start | CallStep::Deliver(_)), Some(until)) => {
                self.schedule_step(until, attempt, step);
            }
            (CallStep::Start, None) => {
                self.end_try(attempt.steward, attempt.request.id, attempt.end);
                self.try_call(attempt);
            }
            (CallStep::Deliver(outcome), None) => {
                if attempt.end == End::Answered {
                    let took = Duration::from_nanos(now - attempt.sent_at);
                    self.stewards[attempt.steward]
                        .calls
                        .latency
                        .note(took, Instant(now));
                }
                self.end_try(attempt.steward, attempt.request.id, attempt.end);
                self.deliver(&attempt, outcome);
            }
        }
    }

    fn schedule_step(&mut self, at: u64, attempt: Box<Attempt>, step: CallStep) {
        self.schedule
            .push(at, ScheduledAction::Call(attempt, Box::new(step)));
    }

    fn is_open(&self, attempt: &Attempt) -> bool {
        let state = &self.stewards[attempt.steward];
        state.restarts == attempt.restarts && state.calls.running.contains_key(&attempt.request.id)
    }

    fn allows(&self, attempt: &Attempt, rule: fn(&Request, &Verdicts, Instant) -> bool) -> bool {
        let state = &self.stewards[attempt.steward];
        let now = self.world.clock(state.host);
        let remediator = state.remediator.as_ref();
        remediator.is_some_and(|remediator| rule(&attempt.request, remediator.verdicts(), now))
    }

    /// Lets a try wait for its turn in the request limit.
    fn try_call(&mut self, attempt: Box<Attempt>) {
        let (now, steward, call) = (self.world.now(), attempt.steward, &attempt.request.call);
        if !self.allows(&attempt, permission::may_start) {
            return self.schedule_step(now, attempt, CallStep::Deliver(Outcome::Stale));
        }
        let resource = Access::of(call).resource;
        let http = build_request(call, "");
        let flow = Flow::of(call.priority(), "", http.method, &http.path);
        let open = &mut self.stewards[steward].calls;
        let ticket = open.limiter.enqueue(flow, Instant(now));
        let ticket = ticket.expect("the lanes of a few namespaces fit into the queue");
        open.tickets.insert(attempt.request.id, ticket);
        open.held.insert(ticket, attempt);
        self.send_due_tries(steward);
        if self.stewards[steward].calls.held.contains_key(&ticket) {
            self.results.held_tries.push(resource);
        }
    }

    /// Handles the timer of a steward's limiter, unless another one has replaced it.
    pub(super) fn handle_limit_timeout(&mut self, steward: usize, now: u64) {
        if self.stewards[steward].calls.wake == now {
            self.stewards[steward].calls.wake = u64::MAX;
            match stopped_until(&self.world, &self.stewards[steward]) {
                Some(until) => self.wake_limiter(steward, until),
                None => self.send_due_tries(steward),
            }
        }
    }

    fn send_due_tries(&mut self, steward: usize) {
        let now = Instant(self.world.now());
        while let Some(ticket) = self.stewards[steward].calls.limiter.poll_start(now) {
            let attempt = self.stewards[steward].calls.held.remove(&ticket);
            self.send_try(attempt.expect("each ticket has a try"));
        }
        self.wake_limiter(steward, self.stewards[steward].calls.limiter.poll_timeout().0);
    }

    fn wake_limiter(&mut self, steward: usize, at: u64) {
        if at < self.stewards[steward].calls.wake {
            self.stewards[steward].calls.wake = at;
            self.schedule.push(at, ScheduledAction::LimitTimeout(steward));
        }
    }

    /// Tells the request limit that the present try of a call has ended, if there is one.
    fn end_try(&mut self, steward: usize, id: RequestId, end: End) {
        let (now, open) = (self.world.now(), &mut self.stewards[steward].calls);
        if let Some(ticket) = open.tickets.remove(&id) {
            open.held.remove(&ticket);
            open.limiter
                .handle_end(ticket, end, Instant(now), mix(now ^ id.0));
            self.send_due_tries(steward);
        }
    }

    /// Sends a try whose turn has come. If the precondition no longer holds, the call fails without it.
    fn send_try(&mut self, mut attempt: Box<Attempt>) {
        let now = self.world.now();
        (attempt.end, attempt.sent_at) = (End::Unreachable, now);
        let (at, step) = if !self.allows(&attempt, permission::may_start) {
            attempt.end = End::Abandoned;
            (now, CallStep::Deliver(Outcome::Stale))
        } else if self.reaches_api(self.stewards[attempt.steward].host) {
            (now + self.time_to_api(), CallStep::Arrive)
        } else if attempt.tries >= MAX_TRIES {
            (
                now + TRY,
                CallStep::Deliver(Outcome::GaveUp("no answer".to_owned())),
            )
        } else {
            attempt.tries += 1;
            (now + TRY, CallStep::Start)
        };
        self.schedule_step(at, attempt, step);
    }

    fn time_to_api(&mut self) -> u64 {
        TO_API + self.rng.below(TO_API / 2)
    }

    /// A try arrives at the API server, and meets its faults.
    fn handle_arrival(&mut self, attempt: Box<Attempt>, now: u64) {
        let call = &attempt.request.call;
        let Some(effect) = self.api_mut().faults().effect(&Access::of(call)).cloned() else {
            return self.wait(attempt, now, TryEnd::Execute, now);
        };
        let latency = self.stewards[attempt.steward].calls.latency.at(Instant(now));
        let Try { takes, end, late } =
            Try::new(call, attempt.tries - 1, latency, Some(&effect), self.rng.word());
        if let Some(late) = late {
            self.schedule_step(now + nanos(late), attempt.clone(), CallStep::ExecuteLate);
        }
        self.wait(attempt, now + nanos(takes), end, now);
    }

    /// Ends a try at `until`. Before that, the writer looks at the verdict from time to time.
    fn wait(&mut self, mut attempt: Box<Attempt>, until: u64, end: TryEnd, now: u64) {
        if now < until {
            return self.schedule_step(until.min(now + TRY), attempt, CallStep::Wait(until, end));
        }
        attempt.end = match end {
            TryEnd::Again => End::Overloaded(None),
            TryEnd::Answer(ref outcome) if matches!(**outcome, Outcome::GaveUp(_)) => End::Overloaded(None),
            TryEnd::Execute | TryEnd::Answer(_) => End::Answered,
        };
        let step = match end {
            TryEnd::Execute => CallStep::Deliver(self.execute_call(&attempt, now)),
            TryEnd::Answer(outcome) => CallStep::Deliver(*outcome),
            TryEnd::Again => {
                attempt.tries += 1;
                CallStep::Start
            }
        };
        let at = now + self.time_to_api();
        self.schedule_step(at, attempt, step);
    }

    /// Executes a call in the API server. This happens even if the sender no longer runs.
    fn execute_call(&mut self, attempt: &Attempt, now: u64) -> Outcome {
        let Request { call, .. } = &attempt.request;
        let outcome = self.api_mut().call(call, now);
        let is_executed = call.is_write() && matches!(outcome, Outcome::Done(_));
        self.send_watch_events();
        self.check_budget();
        self.check_degraded();
        let is_same_start = self.stewards[attempt.steward].restarts == attempt.restarts;
        if is_executed && is_same_start {
            self.stewards[attempt.steward].writes += 1;
            self.cause_steward_fault(attempt.steward);
        }
        outcome
    }

    /// Gives the place of a running call to the next one in its lane. Returns whether the call was running.
    fn end_call(&mut self, steward: usize, id: RequestId) -> bool {
        self.end_try(steward, id, End::Abandoned);
        let calls = &mut self.stewards[steward].calls;
        let Some(lane) = calls.running.remove(&id) else {
            return false;
        };
        if let Some(next) = calls.waiting.iter().position(|(other, _)| *other == lane) {
            let (_, request) = calls.waiting.remove(next);
            self.start_call(steward, request);
        }
        true
    }

    /// Gives the result of an open call to the remediation part, which runs.
    fn deliver(&mut self, attempt: &Attempt, outcome: Outcome) {
        let Attempt { steward, tries, .. } = *attempt;
        let id = attempt.request.id;
        self.end_call(steward, id);
        let now = self.world.clock(self.stewards[steward].host);
        if let Some(remediator) = &mut self.stewards[steward].remediator {
            remediator.handle_api(ApiEvent::Answered { id, tries, outcome }, now);
            self.execute_commands(steward);
        }
    }
}
