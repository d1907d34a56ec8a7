//! The writer between a remediation part and the API server. It checks the verdict before each try.

use detector_core::profile::WRITE_TIMEOUT;
use detector_core::remediation::api::{ApiEvent, Outcome, Request, RequestId};
use detector_core::remediation::double::{Access, Try, TryEnd};
use detector_core::time::nanos;

use super::processes::stopped_until;
use super::{Cluster, ScheduledAction};

/// Time from a steward to the API server, and the same back, in nanoseconds. A PATCH on an open connection
/// takes 5.9 ms.
const TO_API: u64 = 3_000_000;

/// Time after which the writer ends a try without an answer, in nanoseconds.
pub(super) const TRY: u64 = WRITE_TIMEOUT.as_millis() as u64 * 1_000_000;

/// The writer gives up after this number of tries.
const TRIES: u32 = 6;

/// A request on its way to the API server.
#[derive(Clone, Debug)]
pub(super) struct Attempt {
    /// Index of the steward.
    pub steward: usize,
    /// Number of restarts of the steward before it sent the request.
    pub restarts: u32,
    /// The request.
    pub request: Request,
    /// Number of tries, with this one.
    pub tries: u32,
}

/// An answer on its way to a steward.
#[derive(Clone, Debug)]
pub(super) struct Reply {
    /// Index of the steward.
    pub steward: usize,
    /// Number of restarts of the steward before it sent the request.
    pub restarts: u32,
    /// Id of the answered request.
    pub id: RequestId,
    /// Number of tries that the request needed.
    pub tries: u32,
    /// The result.
    pub outcome: Outcome,
}

impl Cluster {
    /// Makes one try of a call. If the precondition no longer holds, the call fails without a try.
    pub(super) fn try_call(&mut self, attempt: Attempt) {
        let now = self.world.now();
        let host = self.stewards[attempt.steward].host;
        let local = self.world.clock(host);
        let allowed = attempt.request.guard.as_ref().is_none_or(|guard| {
            let remediator = self.stewards[attempt.steward].remediator.as_ref();
            remediator.is_some_and(|remediator| remediator.verdicts().allow(guard, local))
        });
        if !allowed {
            self.send_reply(&attempt, Outcome::Stale, now);
        } else if self.reaches_api(host) {
            let jitter = self.rng.below(TO_API / 2);
            self.schedule
                .push(now + TO_API + jitter, ScheduledAction::Arrive(Box::new(attempt)));
        } else if attempt.tries >= TRIES {
            self.send_reply(&attempt, Outcome::GaveUp("no answer".to_owned()), now + TRY);
        } else {
            let next = Attempt {
                tries: attempt.tries + 1,
                ..attempt
            };
            self.schedule
                .push(now + TRY, ScheduledAction::Retry(Box::new(next)));
        }
    }

    /// Starts the next try, after one that got no answer.
    pub(super) fn retry(&mut self, attempt: Attempt) {
        if self.stewards[attempt.steward].restarts != attempt.restarts {
            return;
        }
        match stopped_until(&self.world, &self.stewards[attempt.steward]) {
            Some(until) => self
                .schedule
                .push(until, ScheduledAction::Retry(Box::new(attempt))),
            None => self.try_call(attempt),
        }
    }

    /// A try arrives at the API server, and meets its faults.
    pub(super) fn handle_arrival(&mut self, mut attempt: Box<Attempt>, now: u64) {
        let call = &attempt.request.call;
        let Some(effect) = self.api_mut().faults().effect(&Access::of(call)).cloned() else {
            return self.answer_call(&attempt, now);
        };
        let course = Try::new(call, attempt.tries - 1, Some(&effect), self.rng.word());
        if let Some(late) = course.late {
            let action = ScheduledAction::ExecuteLate(attempt.clone());
            self.schedule.push(now + nanos(late), action);
        }
        let at = now + nanos(course.takes);
        match course.end {
            TryEnd::Execute => self.schedule.push(at, ScheduledAction::Execute(attempt)),
            TryEnd::Answer(outcome) => self.send_reply(&attempt, outcome, at + TO_API),
            TryEnd::Again => {
                attempt.tries += 1;
                self.schedule.push(at + TO_API, ScheduledAction::Retry(attempt));
            }
        }
    }

    /// Executes a call, and sends its answer.
    pub(super) fn answer_call(&mut self, attempt: &Attempt, now: u64) {
        let outcome = self.execute_call(attempt, now);
        let jitter = self.rng.below(TO_API / 2);
        self.send_reply(attempt, outcome, now + TO_API + jitter);
    }

    /// Executes a call in the API server. This happens even if the sender no longer runs.
    pub(super) fn execute_call(&mut self, attempt: &Attempt, now: u64) -> Outcome {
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

    /// Sends the result of a call back to the steward. It arrives at `at`.
    fn send_reply(&mut self, attempt: &Attempt, outcome: Outcome, at: u64) {
        let reply = Reply {
            steward: attempt.steward,
            restarts: attempt.restarts,
            id: attempt.request.id,
            tries: attempt.tries,
            outcome,
        };
        self.schedule.push(at, ScheduledAction::Reply(Box::new(reply)));
    }

    /// Gives the result of a call to the remediation part.
    pub(super) fn deliver_reply(&mut self, reply: Reply) {
        let (steward, restarts) = (reply.steward, reply.restarts);
        let again = |reply| ScheduledAction::Reply(Box::new(reply));
        self.call_remediator(steward, restarts, reply, again, |remediator, reply, now| {
            remediator.handle_api(
                ApiEvent::Answered {
                    id: reply.id,
                    tries: reply.tries,
                    outcome: reply.outcome,
                },
                now,
            );
        });
    }
}
