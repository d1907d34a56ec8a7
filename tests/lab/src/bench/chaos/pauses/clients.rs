//! Runs the callers of all clients, each on a thread of its own, and records their calls.

use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::scope;
use std::time::Duration;

use anyhow::{Context, Result};

use super::LIMIT;
use super::callers::Caller;
use super::judge::{Call, Journal};
use crate::moment::Moment;
use crate::netns::Namespace;
use crate::wait::until;

/// The time between two calls of a caller.
const PACE: Duration = Duration::from_millis(100);
/// The same for calls that need much CPU time.
const SLOW_PACE: Duration = Duration::from_millis(500);
/// The same for calls that must find short faults.
const QUICK_PACE: Duration = Duration::from_millis(20);

/// Callers of one kind, in one network namespace.
pub(super) struct Client {
    name: &'static str,
    network: Namespace,
    callers: Vec<Caller>,
    pace: Duration,
}

impl Client {
    pub(super) fn new(
        name: &'static str,
        network: &Namespace,
        callers: impl IntoIterator<Item = Caller>,
    ) -> Self {
        Self {
            name,
            network: network.clone(),
            callers: Vec::from_iter(callers),
            pace: PACE,
        }
    }

    /// The same client with more calls.
    pub(super) fn quick(self) -> Self {
        Self {
            pace: QUICK_PACE,
            ..self
        }
    }

    /// The same client with fewer calls.
    pub(super) fn slow(self) -> Self {
        Self {
            pace: SLOW_PACE,
            ..self
        }
    }
}

/// Runs `work` while the clients of these neighbours call. It begins when each caller has had an answer.
pub(super) fn during<T>(
    clients: Vec<(&'static str, Client)>,
    work: impl FnOnce() -> Result<T>,
) -> Result<(T, Vec<Journal>)> {
    let (mut journals, mut callers) = (Vec::new(), Vec::new());
    for (neighbour, client) in clients {
        for caller in client.callers {
            journals.push(Mutex::new(Journal {
                neighbour,
                client: client.name,
                calls: Vec::new(),
            }));
            callers.push((caller, client.network.clone(), client.pace));
        }
    }
    let result = scope(|scope| {
        // The callers end when these are dropped.
        let mut leashes = Vec::new();
        for ((caller, network, pace), journal) in callers.into_iter().zip(&journals) {
            let (leash, stop) = channel();
            leashes.push(leash);
            scope.spawn(move || network.enter(move || keep_calling(caller, pace, &stop, journal)));
        }
        journals.iter().try_for_each(await_answer)?;
        work()
    })?;
    let journals = journals
        .into_iter()
        .map(|journal| journal.into_inner().unwrap_or_else(PoisonError::into_inner));
    Ok((result, journals.collect()))
}

fn keep_calling(mut caller: Caller, pace: Duration, stop: &Receiver<()>, journal: &Mutex<Journal>) {
    while stop.recv_timeout(pace) == Err(RecvTimeoutError::Timeout) {
        let began = Moment::now();
        let outcome = caller().map_err(|error| format!("{error:#}"));
        lock(journal).calls.push(Call {
            began,
            ended: Moment::now(),
            outcome,
        });
    }
}

fn await_answer(journal: &Mutex<Journal>) -> Result<()> {
    let has_answer = || {
        Ok(lock(journal)
            .calls
            .last()
            .is_some_and(|call| call.outcome.is_ok()))
    };
    until("it has an answer", LIMIT, has_answer).with_context(|| {
        let Journal {
            neighbour,
            client,
            calls,
        } = &*lock(journal);
        format!(
            "{neighbour}, {client}: {:?}",
            calls.last().map(|call| &call.outcome)
        )
    })
}

fn lock(journal: &Mutex<Journal>) -> MutexGuard<'_, Journal> {
    journal.lock().unwrap_or_else(PoisonError::into_inner)
}
