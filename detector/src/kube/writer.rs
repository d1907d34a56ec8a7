//! IO: executes the calls of the remediation.
//!
//! [`tries`] has the time limits, the pauses and the lanes. After a try without an answer, the next one uses another
//! connection. This connection is opened first, as that may take longer. The try then waits for its turn in the
//! [request limit](detector_core::limit). The verdict and the pause switch are checked last, right before each try, and
//! again every half second during a wait or a long try. If all tries fail, the call ends with an error in the log.
#![expect(
    clippy::disallowed_methods,
    reason = "an IO file: each call is a task, and tries have pauses between them"
)]

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::clock;
use crate::kube::client::{Reply, Servers};
use detector_controller::api::{ApiEvent, Request, RequestId};
use detector_controller::permission;
use detector_controller::stores::verdicts::Verdicts;
use detector_core::profile::WRITE_TIMEOUT;
use detector_k8s::call::{Call, Lane, build_request};
use detector_k8s::http::Http;
use detector_k8s::reply::{self, Outcome, TryResult};
use detector_k8s::scope::Scope;
use detector_k8s::tries::{self, MAX_TRIES};

/// An Event is created after this time. Before, it would delay the writes of a remediation, and the controllers of
/// Kubernetes that create replacement pods.
const EVENT_DELAY: Duration = Duration::from_millis(500);

/// Maximum number of writes to pods and EndpointSlices at the same time, in all namespaces together. A write counts for
/// at most [`WRITE_TIMEOUT`]. After that it waits for a webhook, and must not delay other namespaces.
const MAX_NAMESPACED: usize = 48;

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
    /// The places in each lane that has calls.
    lanes: Mutex<BTreeMap<Lane, Weak<Semaphore>>>,
    namespaced: Semaphore,
    /// The running and waiting calls. Dropping a sender cancels its call.
    open_calls: Mutex<BTreeMap<RequestId, oneshot::Sender<()>>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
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
            lanes: Mutex::default(),
            namespaced: Semaphore::new(MAX_NAMESPACED),
            open_calls: Mutex::default(),
        })
    }

    /// Starts a call. Its answer comes through the channel.
    pub fn execute(self: &Arc<Self>, request: Request) {
        let writer = Arc::clone(self);
        let (cancel, cancelled) = oneshot::channel();
        let mut open_calls = lock(&self.open_calls);
        let has_room = open_calls.len() < MAX_OPEN;
        open_calls.insert(request.id, cancel);
        drop(open_calls);
        tokio::spawn(async move {
            let mut tries = 0;
            let outcome = if has_room {
                tokio::select! {
                    biased;
                    _ = cancelled => Outcome::Stale,
                    outcome = writer.run_in_lane(&request, &mut tries) => outcome,
                }
            } else {
                Outcome::GaveUp(format!("{MAX_OPEN} calls are already waiting"))
            };
            lock(&writer.open_calls).remove(&request.id);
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

    /// Ends a call, and closes the connection of its try.
    pub fn cancel(&self, id: RequestId) {
        lock(&self.open_calls).remove(&id);
    }

    fn may_start(&self, request: &Request) -> bool {
        permission::may_start(request, &self.verdicts, clock::now())
    }

    /// Returns when the verdict or the pause switch does not allow a try any more. So a long try outlives its verdict no
    /// longer than a short one.
    async fn permission_ends(&self, request: &Request) {
        loop {
            tokio::time::sleep(WRITE_TIMEOUT).await;
            if !permission::may_go_on(request, &self.verdicts, clock::now()) {
                return;
            }
        }
    }

    fn places_in(&self, lane: &Lane) -> Arc<Semaphore> {
        let mut lanes = lock(&self.lanes);
        if let Some(places) = lanes.get(lane).and_then(Weak::upgrade) {
            return places;
        }
        lanes.retain(|_, places| places.strong_count() > 0);
        let places = Arc::new(Semaphore::new(lane.width()));
        lanes.insert(lane.clone(), Arc::downgrade(&places));
        places
    }

    /// Waits for a place, and runs the call. No semaphore is ever closed.
    async fn run_in_lane(&self, request: &Request, tries: &mut u32) -> Outcome {
        if let Call::Event { .. } = request.call {
            tokio::time::sleep(EVENT_DELAY).await;
        }
        let lane = request.call.lane();
        let places = self.places_in(&lane);
        let _place = places.acquire().await;
        let mut call = pin!(self.run(request, tries));
        if lane.is_namespaced() {
            let _shared = self.namespaced.acquire().await;
            if let Ok(outcome) = tokio::time::timeout(WRITE_TIMEOUT, &mut call).await {
                return outcome;
            }
        }
        call.await
    }

    /// Tries a call until it has a final answer. `tries` counts the tries that have begun.
    async fn run(&self, request: &Request, tries: &mut u32) -> Outcome {
        let http = build_request(&request.call, &self.instance);
        let mut last_error = String::new();
        for tried in 0..MAX_TRIES {
            let pause = tries::pause_before(tried, clock::random().unwrap_or(u64::MAX));
            if !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
            let sent = tokio::select! {
                biased;
                sent = self.try_once(request, &http, tried, tries) => sent,
                () = self.permission_ends(request) => None,
            };
            let result = match sent {
                Some(Ok(reply)) => reply::read(&request.call, reply.code, &reply.body, &self.scope),
                Some(Err(reason)) => TryResult::Again(reason),
                None => return Outcome::Stale,
            };
            match result {
                TryResult::Final(outcome) => return outcome,
                TryResult::Again(reason) => {
                    tracing::warn!(call = ?request.call, tried, reason, "a try of a call to the API server failed");
                    last_error = reason;
                }
            }
        }
        Outcome::GaveUp(last_error)
    }

    /// Makes one try, after `tried` failed ones. None: it is not allowed any more.
    async fn try_once(
        &self,
        request: &Request,
        http: &Http,
        tried: u32,
        tries: &mut u32,
    ) -> Option<Result<Reply, String>> {
        let priority = request.call.priority();
        let (server, turn) = loop {
            if !self.may_start(request) {
                return None;
            }
            let server = self.servers.pick_for_try(tried as usize);
            let mut renewed = server.renewed();
            if !server.is_healthy() {
                let turn = tokio::select! {
                    biased;
                    turn = server.ping_turn(priority) => turn,
                    // Another request has found this server dead. Others may answer by now.
                    _ = renewed.changed() => continue,
                };
                if let Err(reason) = async { server.ping(turn?).await }.await {
                    break (server, Err(reason));
                }
                renewed.mark_unchanged();
            }
            let turn = tokio::select! {
                biased;
                turn = server.turn(priority, http) => turn,
                _ = renewed.changed() => continue,
            };
            break (server, turn);
        };
        // Nothing may wait between this check and the request.
        if !self.may_start(request) {
            return None;
        }
        *tries = tried + 1;
        let limit = tries::time_limit(&request.call, tried, server.latency());
        Some(match turn {
            Err(reason) => Err(reason),
            // Only a write can hang in a webhook.
            Ok(turn) if request.call.is_write() => server.send_with_ping(turn, http, limit).await,
            Ok(turn) => server.send(turn, http, limit).await,
        })
    }
}

#[cfg(test)]
mod tests;
