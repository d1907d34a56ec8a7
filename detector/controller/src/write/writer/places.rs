//! The places that limit how many calls run at once: those of each [`Lane`], and those that all namespaces share.

use std::collections::{BTreeMap, VecDeque};

use crate::model::api::RequestId;
use detector_core::profile::WRITE_TIMEOUT;
use detector_core::time::Instant;
use detector_k8s::call::Lane;

/// Maximum number of writes to pods and EndpointSlices at the same time, in all namespaces together. A write counts for
/// at most [`WRITE_TIMEOUT`]. After that it waits for a webhook, and must not delay other namespaces.
pub(super) const MAX_NAMESPACED: usize = 48;

/// The calls that have a place, and those that wait for one in the order of their arrival.
#[derive(Debug, Default)]
struct Queue {
    /// Since when each has its place.
    placed: BTreeMap<RequestId, Instant>,
    /// By the number of their arrival.
    waiting: BTreeMap<u64, RequestId>,
    numbers: BTreeMap<RequestId, u64>,
}

impl Queue {
    fn enter(&mut self, id: RequestId) {
        let number = self.waiting.last_key_value().map_or(0, |(last, _)| last + 1);
        self.waiting.insert(number, id);
        self.numbers.insert(id, number);
    }

    fn leave(&mut self, id: RequestId) {
        self.placed.remove(&id);
        if let Some(number) = self.numbers.remove(&id) {
            self.waiting.remove(&number);
        }
    }

    /// Gives a free place to the next call.
    fn place_next(&mut self, width: usize, now: Instant) -> Option<RequestId> {
        if self.placed.len() >= width {
            return None;
        }
        let (_, id) = self.waiting.pop_first()?;
        self.numbers.remove(&id);
        self.placed.insert(id, now);
        Some(id)
    }
}

/// All places.
#[derive(Debug, Default)]
pub(super) struct Places {
    /// The lanes that have calls.
    lanes: BTreeMap<Lane, Queue>,
    namespaced: Queue,
    /// The calls that have just got the only place that they need.
    admitted: VecDeque<RequestId>,
}

impl Places {
    /// Lets a call wait until [`Self::poll_admitted`] returns it.
    pub(super) fn enter(&mut self, id: RequestId, lane: &Lane, now: Instant) {
        self.lanes.entry(lane.clone()).or_default().enter(id);
        self.fill(lane, now);
    }

    /// Frees the places of a call, or ends its wait.
    pub(super) fn leave(&mut self, id: RequestId, lane: &Lane, now: Instant) {
        if let Some(queue) = self.lanes.get_mut(lane) {
            queue.leave(id);
        }
        if lane.is_namespaced() {
            self.namespaced.leave(id);
        }
        self.fill(lane, now);
    }

    fn fill(&mut self, lane: &Lane, now: Instant) {
        let Some(queue) = self.lanes.get_mut(lane) else {
            return;
        };
        match queue.place_next(lane.width(), now) {
            Some(id) if lane.is_namespaced() => self.namespaced.enter(id),
            next => self.admitted.extend(next),
        }
        if queue.placed.is_empty() {
            self.lanes.remove(lane);
        }
    }

    /// The next call that may start.
    pub(super) fn poll_admitted(&mut self, now: Instant) -> Option<RequestId> {
        self.admitted.pop_front().or_else(|| {
            let shared = &mut self.namespaced;
            shared.placed.retain(|_, since| now < *since + WRITE_TIMEOUT);
            shared.place_next(MAX_NAMESPACED, now)
        })
    }

    /// When a slow write gives its shared place to one that waits.
    pub(super) fn poll_timeout(&self) -> Instant {
        let Queue { placed, waiting, .. } = &self.namespaced;
        let oldest = placed.values().min().filter(|_| !waiting.is_empty());
        oldest.map_or(Instant::NEVER, |since| *since + WRITE_TIMEOUT)
    }
}
