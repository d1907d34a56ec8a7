//! Carries the tries of a steward's real writer through its real request limit to the API server, and their results back.

use std::collections::BTreeMap;
use std::time::Duration;

use detector_controller::api::{ApiEvent, RequestId};
use detector_controller::double::{Access, Effect, TryEnd};
use detector_controller::verdicts::Verdicts;
use detector_controller::writer::{Try, Writer, WriterCommand};
use detector_core::limit::{End, Flow, Limit, Limiter, Ticket};
use detector_core::profile::WRITE_TIMEOUT;
use detector_core::time::{Instant, nanos};
use detector_k8s::call::build_request;
use detector_k8s::reply::{Outcome, TryResult};
use detector_k8s::tries::Latency;

use super::processes::stopped_until;
use super::{Cluster, ScheduledAction};
use crate::rng::mix;

/// Time from a steward to the API server, and the same back, in nanoseconds. A PATCH on an open connection
/// takes 5.9 ms.
const TO_API: u64 = 3_000_000;

/// Time after which a steward notices that no API server answers, in nanoseconds.
pub(super) const TRY: u64 = WRITE_TIMEOUT.as_millis() as u64 * 1_000_000;

/// The calls of one start of a steward that have no answer yet.
#[derive(Debug)]
pub(super) struct OpenCalls {
    /// It runs by the clock of its host.
    writer: Writer,
    /// The request limit. It runs by the simulated time.
    limiter: Limiter,
    /// The ticket of each call's present try.
    tickets: BTreeMap<RequestId, Ticket>,
    /// The tries that wait for their turn.
    held: BTreeMap<Ticket, Try>,
    /// The time of the timer that writer and limiter share.
    wake: u64,
    latency: Latency,
}

impl OpenCalls {
    pub(super) fn new(verdicts: Verdicts) -> Self {
        Self {
            writer: Writer::new(verdicts),
            limiter: Limiter::new(Limit::STEWARD),
            tickets: BTreeMap::new(),
            held: BTreeMap::new(),
            wake: u64::MAX,
            latency: Latency::default(),
        }
    }

    /// Tells the request limit that the present try of a call has ended, if there is one.
    fn end_try(&mut self, id: RequestId, end: End, now: u64) {
        if let Some(ticket) = self.tickets.remove(&id) {
            self.held.remove(&ticket);
            self.limiter
                .handle_end(ticket, end, Instant(now), mix(now ^ id.0));
        }
    }
}

/// A try that was sent.
#[derive(Clone, Debug)]
pub(super) struct Attempt {
    /// Index of the steward.
    steward: usize,
    /// Number of restarts of the steward before it sent the request.
    restarts: u32,
    sent: Try,
    sent_at: u64,
}

/// The next thing that happens to an attempt.
#[derive(Clone, Debug)]
pub(super) enum CallStep {
    /// The try arrives at the API server.
    Arrive,
    /// The API server has waited as its fault says. Without a result, it now executes the call.
    Leave(Option<TryResult>),
    /// The API server executes the call, although the writer has hung up.
    ExecuteLate,
    /// The result arrives at the steward.
    Deliver(TryResult, End),
}

impl Cluster {
    /// Gives the writer of a steward an input, and does all that follows at once.
    pub(super) fn call_writer(&mut self, steward: usize, input: impl FnOnce(&mut Writer, Instant)) {
        let (now, host) = (self.world.now(), self.stewards[steward].host);
        input(&mut self.stewards[steward].calls.writer, self.world.clock(host));
        let mut new = Vec::new();
        loop {
            let calls = &mut self.stewards[steward].calls;
            if let Some(command) = calls.writer.poll_command() {
                new.extend(self.execute_writer_command(steward, command));
            } else if let Some(ticket) = calls.limiter.poll_start(Instant(now)) {
                let next = calls.held.remove(&ticket).expect("each ticket has a try");
                self.send_try(steward, next);
            } else {
                break;
            }
        }
        let calls = &self.stewards[steward].calls;
        let held = new.iter().filter_map(|ticket| calls.held.get(ticket));
        let held = held.map(|next| Access::of(&next.request.call).resource);
        self.results.held_tries.extend(held);
        let writer_at = match calls.writer.poll_timeout() {
            Instant::NEVER => u64::MAX,
            at => self.world.host(host).clock.when(at).max(now),
        };
        self.wake_writer(steward, writer_at.min(calls.limiter.poll_timeout().0));
    }

    /// Returns the ticket of a new try.
    fn execute_writer_command(&mut self, steward: usize, command: WriterCommand) -> Option<Ticket> {
        let (now, state) = (self.world.now(), &mut self.stewards[steward]);
        match command {
            WriterCommand::Prepare(next) => {
                let http = build_request(&next.request.call, "");
                let flow = Flow::of(next.request.call.priority(), "", http.method, &http.path);
                let ticket = state.calls.limiter.enqueue(flow, Instant(now));
                let ticket = ticket.expect("the lanes of a few namespaces fit into the queue");
                state.calls.tickets.insert(next.request.id, ticket);
                state.calls.held.insert(ticket, next);
                Some(ticket)
            }
            WriterCommand::Answer {
                request,
                tries,
                outcome,
            } => {
                let (id, restarts) = (request.id, state.restarts);
                state.calls.end_try(id, End::Abandoned, now);
                let answer = Box::new(ApiEvent::Answered { id, tries, outcome });
                let action = ScheduledAction::Answer {
                    steward,
                    restarts,
                    answer,
                };
                self.schedule.push(now, action);
                None
            }
        }
    }

    /// Gives the remediation part the answer to a call.
    pub(super) fn deliver_answer(&mut self, steward: usize, restarts: u32, answer: Box<ApiEvent>) {
        let again = |answer| ScheduledAction::Answer {
            steward,
            restarts,
            answer,
        };
        self.call_remediator(steward, restarts, answer, again, |remediator, answer, now| {
            remediator.handle_api(*answer, now);
        });
    }

    /// Handles the timer of a steward's writer and limiter, unless another one has replaced it.
    pub(super) fn handle_writer_timeout(&mut self, steward: usize, now: u64) {
        if self.stewards[steward].calls.wake == now {
            self.stewards[steward].calls.wake = u64::MAX;
            match stopped_until(&self.world, &self.stewards[steward]) {
                Some(until) => self.wake_writer(steward, until),
                None => self.call_writer(steward, Writer::handle_timeout),
            }
        }
    }

    fn wake_writer(&mut self, steward: usize, at: u64) {
        if at < self.stewards[steward].calls.wake {
            self.stewards[steward].calls.wake = at;
            self.schedule.push(at, ScheduledAction::WriterTimeout(steward));
        }
    }

    /// Sends a try whose turn has come, if the writer still allows it.
    fn send_try(&mut self, steward: usize, sent: Try) {
        let (now, state) = (self.world.now(), &mut self.stewards[steward]);
        let (host, restarts) = (state.host, state.restarts);
        if !state
            .calls
            .writer
            .start_try(sent.request.id, self.world.clock(host))
        {
            return;
        }
        let (takes, step) = if self.reaches_api(host) {
            (self.time_to_api(), CallStep::Arrive)
        } else {
            let silence = TryResult::Again("no answer".to_owned());
            (TRY, CallStep::Deliver(silence, End::Unreachable))
        };
        let attempt = Attempt {
            steward,
            restarts,
            sent,
            sent_at: now,
        };
        self.schedule_step(now + takes, Box::new(attempt), step);
    }

    /// Takes the next step of a try.
    pub(super) fn continue_call(&mut self, attempt: Box<Attempt>, step: CallStep, now: u64) {
        let state = &self.stewards[attempt.steward];
        let is_open =
            state.restarts == attempt.restarts && state.calls.tickets.contains_key(&attempt.sent.request.id);
        match (step, stopped_until(&self.world, state)) {
            (CallStep::Arrive, _) => self.handle_arrival(attempt, now),
            (CallStep::ExecuteLate, _) => drop(self.execute_call(&attempt, now)),
            // The writer has hung up.
            (CallStep::Leave(_) | CallStep::Deliver(..), _) if !is_open => {}
            (CallStep::Leave(result), _) => self.send_result(attempt, result, now),
            (step @ CallStep::Deliver(..), Some(until)) => self.schedule_step(until, attempt, step),
            (CallStep::Deliver(result, end), None) => {
                let (id, calls) = (attempt.sent.request.id, &mut self.stewards[attempt.steward].calls);
                if end == End::Answered {
                    let took = Duration::from_nanos(now - attempt.sent_at);
                    calls.latency.note(took, Instant(now));
                }
                calls.end_try(id, end, now);
                self.call_writer(attempt.steward, |writer, at| {
                    writer.handle_result(id, (result, None), mix(now ^ !id.0), at);
                });
            }
        }
    }

    fn schedule_step(&mut self, at: u64, attempt: Box<Attempt>, step: CallStep) {
        self.schedule
            .push(at, ScheduledAction::Call(attempt, Box::new(step)));
    }

    fn time_to_api(&mut self) -> u64 {
        TO_API + self.rng.below(TO_API / 2)
    }

    /// A try arrives at the API server, and meets its faults.
    fn handle_arrival(&mut self, attempt: Box<Attempt>, now: u64) {
        let call = &attempt.sent.request.call;
        let effect = self.api_mut().faults().effect(&Access::of(call)).cloned();
        let wait = self.api_mut().serve(1, now);
        let effect = effect.or_else(|| (wait > 0).then(|| Effect::Slow(Duration::from_nanos(wait))));
        let latency = self.stewards[attempt.steward].calls.latency.at(Instant(now));
        let TryEnd { takes, result, late } = TryEnd::of(call, attempt.sent.tried, latency, effect.as_ref());
        if let Some(late) = late {
            self.schedule_step(now + nanos(late), attempt.clone(), CallStep::ExecuteLate);
        }
        if takes.is_zero() {
            self.send_result(attempt, result, now);
        } else {
            self.schedule_step(now + nanos(takes), attempt, CallStep::Leave(result));
        }
    }

    /// Sends the result of a fault back, or else executes the call.
    fn send_result(&mut self, attempt: Box<Attempt>, result: Option<TryResult>, now: u64) {
        let end = match result {
            Some(TryResult::Again(_) | TryResult::Final(Outcome::GaveUp(_))) => End::Overloaded(None),
            Some(TryResult::Final(_)) | None => End::Answered,
        };
        let result = result.unwrap_or_else(|| TryResult::Final(self.execute_call(&attempt, now)));
        let at = now + self.time_to_api();
        self.schedule_step(at, attempt, CallStep::Deliver(result, end));
    }

    /// Executes a call in the API server. This happens even if the sender no longer runs.
    fn execute_call(&mut self, attempt: &Attempt, now: u64) -> Outcome {
        let call = &attempt.sent.request.call;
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
}
