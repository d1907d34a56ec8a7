//! IO: executes the calls of the remediation.
//!
//! Each try of a write takes at most half a second, and the next one uses another connection. This connection is opened
//! first, as that may take longer. The verdict is checked last, right before each try. If all tries fail, the call ends
//! with an error in the log.
//!
//! A busy server says how long to wait. Until then, only other servers get this call.
#![expect(
    clippy::disallowed_methods,
    reason = "an IO file: each call is a task, and tries have pauses between them"
)]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{Semaphore, mpsc};

use crate::clock;
use crate::kube::client::Servers;
use crate::kube::reply::{self, TryResult};
use detector_core::profile::WRITE_TIMEOUT;
use detector_core::remediation::api::http::build_request;
use detector_core::remediation::api::{ApiEvent, Call, Outcome, Request};
use detector_core::remediation::scope::Scope;
use detector_core::remediation::stores::verdicts::Verdicts;
use detector_core::time::{Instant, nanos};

/// Maximum number of tries of one call. With their pauses, they take about five seconds in all, or three times as long
/// if the server answers no ping.
const MAX_TRIES: u32 = 6;

/// Base of the pauses between tries. A pause doubles with each try, up to [`MAX_PAUSE`], and half of it is
/// random.
const PAUSE: Duration = Duration::from_millis(20);

/// Longest pause between two tries.
const MAX_PAUSE: Duration = Duration::from_millis(1_000);

/// Maximum number of marks, handovers and deletes at the same time. More are not faster on two cores, and each one
/// takes a seat in the flow control of the API server.
const MAX_BULK: usize = 16;

/// Maximum number of conditions at the same time. A slow API server may need seconds for each, and no mark waits for
/// it.
const MAX_CONDITIONS: usize = 8;

/// Maximum number of Events at the same time. There is one for each pod, and no step waits for them.
const MAX_EVENTS: usize = 2;

/// An Event is created after this time. Before, it would delay the writes of a remediation, and the controllers of
/// Kubernetes that create replacement pods.
const EVENT_DELAY: Duration = Duration::from_millis(500);

/// Maximum number of urgent calls at the same time: ledger, taints, EndpointSlices and reads.
const MAX_URGENT: usize = 32;

/// Maximum number of running and waiting calls. More are refused. It is enough for the marks of 500 Nodes
/// with 30 pods each, and some more.
const MAX_OPEN: usize = 20_000;

/// Executes the calls of the remediation, with limits for the number of calls at the same time.
pub struct Writer {
    servers: Arc<Servers>,
    verdicts: Verdicts,
    instance: String,
    scope: Scope,
    answers: mpsc::Sender<ApiEvent>,
    urgent: Semaphore,
    bulk: Semaphore,
    conditions: Semaphore,
    events: Semaphore,
    open_calls: AtomicUsize,
}

impl Writer {
    /// `verdicts` are the current verdicts, which the remediation updates. `instance` is the name of this
    /// steward in Events. `scope` has the options that limit the remediation.
    #[must_use]
    pub fn new(
        servers: Arc<Servers>,
        verdicts: Verdicts,
        instance: String,
        scope: Scope,
        answers: mpsc::Sender<ApiEvent>,
    ) -> Arc<Self> {
        Arc::new(Self {
            servers,
            verdicts,
            instance,
            scope,
            answers,
            urgent: Semaphore::new(MAX_URGENT),
            bulk: Semaphore::new(MAX_BULK),
            conditions: Semaphore::new(MAX_CONDITIONS),
            events: Semaphore::new(MAX_EVENTS),
            open_calls: AtomicUsize::new(0),
        })
    }

    /// Starts a call. Its answer comes through the channel.
    pub fn execute(self: &Arc<Self>, request: Request) {
        let writer = Arc::clone(self);
        let open_calls = self.open_calls.fetch_add(1, Ordering::Relaxed);
        tokio::spawn(async move {
            let (tries, outcome) = if open_calls < MAX_OPEN {
                writer.run(&request).await
            } else {
                (
                    0,
                    Outcome::GaveUp(format!("{MAX_OPEN} calls are already waiting")),
                )
            };
            writer.open_calls.fetch_sub(1, Ordering::Relaxed);
            if let Outcome::GaveUp(reason) | Outcome::Refused(reason) = &outcome {
                tracing::error!(incident = %request.incident, call = ?request.call, reason, tries, "a call to the API server failed; giving up");
            }
            let answer = ApiEvent::Answered {
                id: request.id,
                tries,
                outcome,
            };
            // The channel is closed only while the steward ends.
            let _ended = writer.answers.send(answer).await;
        });
    }

    fn is_allowed(&self, request: &Request) -> bool {
        request
            .guard
            .is_none_or(|guard| self.verdicts.allow(&guard, clock::now()))
    }

    async fn run(&self, request: &Request) -> (u32, Outcome) {
        let limit = match request.call {
            Call::Mark { .. } | Call::ChangePod { .. } | Call::Delete { .. } | Call::Evict { .. } => {
                &self.bulk
            }
            Call::Condition { .. } => &self.conditions,
            Call::Event { .. } => {
                tokio::time::sleep(EVENT_DELAY).await;
                &self.events
            }
            _ => &self.urgent,
        };
        // The semaphore is never closed.
        let _permit = limit.acquire().await;
        let http = build_request(&request.call, &self.instance);
        let mut last_error = String::new();
        // Until when each busy server asked to wait, by address.
        let mut busy: BTreeMap<String, Instant> = BTreeMap::new();
        let pause = |n| pause(n, clock::random().unwrap_or(u64::MAX));
        for tried in 0..MAX_TRIES {
            if tried > 1 {
                // The second try follows at once, as it uses another connection.
                tokio::time::sleep(pause(tried - 1)).await;
            }
            let server = self.servers.pick(tried as usize);
            if let Some(&until) = busy.get(&server.address()) {
                clock::sleep_until(until).await;
            }
            if !self.is_allowed(request) {
                return (tried, Outcome::Stale);
            }
            let connected = server.reconnect().await;
            if !self.is_allowed(request) {
                return (tried, Outcome::Stale);
            }
            let sent = match connected {
                Ok(()) => server.send_within(&http, time_limit(&request.call, tried)).await,
                Err(reason) => Err(reason),
            };
            let result = match sent {
                Ok(reply) => {
                    if let Some(wait) = reply.retry_after {
                        busy.insert(server.address(), clock::now() + wait + pause(tried + 1));
                    }
                    reply::read(&request.call, reply.code, &reply.body, &self.scope)
                }
                Err(reason) => TryResult::Again(reason),
            };
            match result {
                TryResult::Final(outcome) => return (tried + 1, outcome),
                TryResult::Again(reason) => {
                    tracing::warn!(call = ?request.call, tried, reason, "a try of a call to the API server failed");
                    last_error = reason;
                }
            }
        }
        (MAX_TRIES, Outcome::GaveUp(last_error))
    }
}

/// Time limit of a try. After it, the connection is closed, so that no write arrives after the verdict has changed.
///
/// Calls that harm no host if they are late get more time with each try, up to 4 s. So a slow API server answers them
/// at last, instead of starting again and again.
fn time_limit(call: &Call, tried: u32) -> Duration {
    let may_be_late = match call {
        // An Event stays true. A condition is compared with the verdict after its answer.
        Call::Event { .. } | Call::Condition { .. } => true,
        // The API server refuses it if the ledger has changed.
        Call::Ledger { .. } => true,
        call => !call.is_write(),
    };
    WRITE_TIMEOUT * if may_be_late { 1 << tried.min(3) } else { 1 }
}

/// Pause number `n` between tries. Half of it is random, so that calls that failed together are not repeated
/// together.
pub(super) fn pause(n: u32, random: u64) -> Duration {
    let whole = PAUSE
        .saturating_mul(1_u32.checked_shl(n).unwrap_or(u32::MAX))
        .min(MAX_PAUSE);
    let half = whole / 2;
    half + Duration::from_nanos(random % nanos(half).max(1))
}

#[cfg(test)]
mod tests;
