//! The cache of reads. One request serves all rules and all nodes, and each reader says how fresh its answer must be.
//!
//! A reader handles no answer. It asks, gets nothing yet, and is run again when the request has ended.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::api::RequestId;
use detector_core::identity::MemberId;
use detector_core::time::Instant;
use detector_k8s::call::WriteKind;
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

/// No reader accepts an older answer, so it is dropped.
pub(crate) const LONGEST_AGE: Duration = Duration::from_secs(60);

/// How fresh an answer must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fresh {
    /// It was requested after this call. The reader never joins an earlier request, even one that is still in flight.
    After(RequestId),
    /// It arrived at most `age` before `of`, or later. The reader joins any request in flight, so a slow API server does
    /// not get the same one again and again. A failure before `of` does not count.
    Within { age: Duration, of: Instant },
}

/// The part of the controller that waits for a read about a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reader {
    /// The work on the pods of a failed node.
    Pods,
    /// The forced move.
    Force,
    /// The end of handovers.
    Handovers,
    /// The check whether a gate is worth its price.
    Gate,
}

impl Reader {
    /// The kind of write that cannot succeed while its reads fail.
    pub(crate) const fn blocks(self) -> Option<WriteKind> {
        match self {
            Self::Pods | Self::Handovers => Some(WriteKind::HandOver),
            Self::Force => Some(WriteKind::Fence),
            Self::Gate => None,
        }
    }
}

/// The readers that wait for one request, each with its node.
pub(crate) type Waiters = BTreeSet<(MemberId, Reader)>;

/// A request that has ended.
#[derive(Debug)]
struct Ended {
    request: RequestId,
    at: Instant,
    outcome: Outcome,
}

/// The newest outcome of each read, and the requests in flight.
#[derive(Debug, Default)]
pub struct Cache {
    ended: BTreeMap<Read, Ended>,
    open: BTreeMap<Read, BTreeMap<RequestId, Waiters>>,
    swept_at: Instant,
}

/// Whether the API server has said what it has to say: the object, that there is none, or that it may not be read.
pub(crate) const fn is_answer(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Done(_) | Outcome::Missing | Outcome::Refused(_))
}

impl Cache {
    /// Stores an outcome for a caller that makes its own requests and has no clock, such as `plan`.
    pub fn insert(&mut self, read: Read, outcome: Outcome) {
        let (request, at) = Default::default();
        self.ended.insert(read, Ended { request, at, outcome });
    }

    /// The newest outcome of a read, however old it is.
    #[must_use]
    pub fn last(&self, read: &Read) -> Option<&Outcome> {
        self.ended.get(read).map(|ended| &ended.outcome)
    }

    /// The reads that the API server has refused.
    pub fn refused(&self) -> impl Iterator<Item = &Read> {
        let all = self.ended.iter();
        all.filter_map(|(read, ended)| matches!(ended.outcome, Outcome::Refused(_)).then_some(read))
    }

    /// The outcome of a read, if it is fresh enough.
    pub(crate) fn get(&self, read: &Read, fresh: Fresh) -> Option<&Outcome> {
        let ended = self.ended.get(read)?;
        let is_fresh = match fresh {
            Fresh::After(call) => ended.request > call,
            Fresh::Within { age, of } if is_answer(&ended.outcome) => ended.at + age >= of,
            Fresh::Within { of, .. } => ended.at >= of,
        };
        is_fresh.then_some(&ended.outcome)
    }

    /// Lets a reader wait for a request in flight. Returns false if none is fresh enough.
    pub(crate) fn join(&mut self, read: &Read, fresh: Fresh, waiter: (MemberId, Reader)) -> bool {
        let mut open = self.open.get_mut(read).into_iter().flatten();
        let found = open.find(|(request, _)| !matches!(fresh, Fresh::After(call) if **request <= call));
        found.map(|(_, waiters)| waiters.insert(waiter)).is_some()
    }

    /// Notes that a request was sent for this reader.
    pub(crate) fn start(&mut self, read: Read, request: RequestId, waiter: (MemberId, Reader)) {
        self.open
            .entry(read)
            .or_default()
            .insert(request, [waiter].into());
    }

    /// Ends all waits of a reader. Returns the requests that nobody waits for any more. Their outcomes are not stored.
    pub(crate) fn leave(&mut self, waiter: (MemberId, Reader)) -> Vec<RequestId> {
        let mut unwanted = Vec::new();
        self.open.retain(|_, open| {
            let left = open.extract_if(.., |_, waiters| waiters.remove(&waiter) && waiters.is_empty());
            unwanted.extend(left.map(|(request, _)| request));
            !open.is_empty()
        });
        unwanted
    }

    /// Stores the outcome of a request, unless a later one has ended before it. Returns who has waited for it.
    pub(crate) fn end(&mut self, read: Read, request: RequestId, outcome: Outcome, at: Instant) -> Waiters {
        let Some(waiters) = self.open.get_mut(&read).and_then(|open| open.remove(&request)) else {
            return Waiters::new();
        };
        if self.open.get(&read).is_some_and(BTreeMap::is_empty) {
            self.open.remove(&read);
        }
        if self.ended.get(&read).is_none_or(|last| last.request < request) {
            self.ended.insert(read, Ended { request, at, outcome });
        }
        waiters
    }

    /// Drops the outcomes that are too old for each reader.
    pub(crate) fn sweep(&mut self, now: Instant) {
        if now.since(self.swept_at) >= LONGEST_AGE {
            self.swept_at = now;
            self.ended.retain(|_, ended| now.since(ended.at) <= LONGEST_AGE);
        }
    }

    /// Drops all outcomes, as the API server was restored from a backup.
    pub(crate) fn clear(&mut self) {
        self.ended.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const READ: Read = Read::Leases;
    const FIRST: (MemberId, Reader) = (MemberId(1), Reader::Pods);
    const SECOND: (MemberId, Reader) = (MemberId(2), Reader::Force);
    const AGE: Duration = Duration::from_secs(5);
    const START: Instant = Instant(1);

    const fn within(of: Instant) -> Fresh {
        Fresh::Within { age: AGE, of }
    }

    fn reading() -> Cache {
        let mut cache = Cache::default();
        cache.start(READ, RequestId(1), FIRST);
        cache
    }

    #[test]
    fn read_is_sent_again_only_after_its_end() {
        let (mut cache, later) = (reading(), START + AGE * 4);
        assert!(cache.join(&READ, within(later), SECOND), "the API server is slow");
        let failure = Outcome::GaveUp("no answer".into());
        let waiters = cache.end(READ, RequestId(1), failure.clone(), later);
        assert_eq!(waiters, [FIRST, SECOND].into());
        assert_eq!(cache.get(&READ, within(later)), Some(&failure));
        let next = within(later + Duration::from_millis(1));
        assert_eq!(cache.get(&READ, next), None, "a failure is not reused");
        assert!(!cache.join(&READ, next, FIRST));
    }

    #[test]
    fn answer_is_reused_until_it_is_too_old() {
        let mut cache = reading();
        cache.end(READ, RequestId(1), Outcome::Missing, START);
        assert_eq!(cache.get(&READ, within(START + AGE)), Some(&Outcome::Missing));
        assert_eq!(cache.get(&READ, within(START + AGE * 2)), None, "too old");
        assert_eq!(cache.get(&Read::Ledger, within(START)), None);
        cache.sweep(START + LONGEST_AGE * 2);
        assert_eq!(cache.last(&READ), None);
    }

    #[test]
    fn round_never_gets_an_answer_that_was_requested_before_it() {
        let (mut cache, round) = (reading(), Fresh::After(RequestId(1)));
        assert!(!cache.join(&READ, round, SECOND));
        cache.start(READ, RequestId(2), SECOND);
        cache.end(READ, RequestId(1), Outcome::Missing, START);
        assert_eq!(
            cache.get(&READ, round),
            None,
            "it arrived in the round, but is older"
        );
        let refused = Outcome::Refused("403".into());
        cache.end(READ, RequestId(2), refused.clone(), START);
        assert_eq!(cache.get(&READ, round), Some(&refused));
    }

    #[test]
    fn late_answer_replaces_no_newer_one() {
        let mut cache = reading();
        cache.start(READ, RequestId(2), SECOND);
        cache.end(READ, RequestId(2), Outcome::Missing, START);
        let waiters = cache.end(READ, RequestId(1), Outcome::Refused("403".into()), START);
        assert_eq!(waiters, [FIRST].into());
        assert_eq!(cache.last(&READ), Some(&Outcome::Missing));
    }

    #[test]
    fn request_is_cancelled_when_its_last_reader_leaves() {
        let mut cache = reading();
        cache.join(&READ, within(START), SECOND);
        assert_eq!(cache.leave(FIRST), []);
        assert_eq!(cache.leave(SECOND), [RequestId(1)]);
        assert_eq!(cache.end(READ, RequestId(1), Outcome::Stale, START), [].into());
        assert_eq!(cache.last(&READ), None);
    }
}
