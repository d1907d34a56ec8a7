//! The cache of reads. One request serves all rules and all nodes, and each reader says how fresh its answer must be.
//!
//! A reader handles no answer. It asks, gets nothing yet, and is run again when the request has ended.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::model::api::RequestId;
use crate::model::task::{Moment, Task};
use detector_core::time::Instant;
use detector_k8s::call::WriteKind;
use detector_k8s::objects::Pod;
use detector_k8s::read::{Answer, Read};
use detector_k8s::reply::Outcome;

/// No reader accepts an older answer, so it is dropped.
pub(crate) const LONGEST_AGE: Duration = Duration::from_secs(60);

/// How fresh an answer must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fresh {
    /// It was requested after this moment. The reader never joins an earlier request, even one that is still in flight.
    After(Moment),
    /// It arrived at most `age` before `of`, or later. The reader joins any request in flight, so a slow API server does
    /// not get the same one again and again. A failure before `of` does not count.
    Within { age: Duration, of: Instant },
}

/// A task that waits for a read, and the kind of write that cannot succeed while the read fails.
pub(crate) type Reader = (Task, Option<WriteKind>);

/// A request that has ended.
#[derive(Debug)]
pub(crate) struct Reading {
    pub(crate) sent: Moment,
    pub(crate) arrived_at: Instant,
    pub(crate) tries: u32,
    pub(crate) outcome: Outcome,
}

impl Reading {
    /// The pods of a list. None: it has failed.
    pub(crate) fn pods(&self) -> Option<&[Pod]> {
        match self.outcome.answer()? {
            Answer::Pods(pods) => Some(pods),
            _ => None,
        }
    }
}

/// The newest outcome of each read, and the requests in flight with their readers.
#[derive(Debug, Default)]
pub struct Cache {
    ended: BTreeMap<Read, Arc<Reading>>,
    open: BTreeMap<Read, BTreeMap<Moment, BTreeSet<Reader>>>,
}

/// Whether the API server has said what it has to say: the object, that there is none, or that it may not be read.
pub(crate) const fn is_answer(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Done(_) | Outcome::Missing | Outcome::Refused(_))
}

impl Cache {
    /// Stores an outcome for a caller that makes its own requests and has no clock, such as `plan`.
    pub fn insert(&mut self, read: Read, outcome: Outcome) {
        let (sent, arrived_at) = Default::default();
        self.ended.insert(
            read,
            Arc::new(Reading {
                sent,
                arrived_at,
                tries: 1,
                outcome,
            }),
        );
    }

    /// The newest outcome of a read, however old it is.
    #[must_use]
    pub fn last(&self, read: &Read) -> Option<&Outcome> {
        self.ended.get(read).map(|ended| &ended.outcome)
    }

    /// The newest reading, if it is fresh enough.
    pub(crate) fn get(&self, read: &Read, fresh: Fresh) -> Option<&Arc<Reading>> {
        self.ended.get(read).filter(|reading| match fresh {
            Fresh::After(moment) => reading.sent.is_after(moment),
            Fresh::Within { age, of } if is_answer(&reading.outcome) => reading.arrived_at + age >= of,
            Fresh::Within { of, .. } => reading.arrived_at >= of,
        })
    }

    /// Lets a reader wait for a request in flight. Returns false if none is fresh enough.
    pub(crate) fn join(&mut self, read: &Read, fresh: Fresh, reader: Reader) -> bool {
        let mut open = self.open.get_mut(read).into_iter().flatten();
        let found = open.find(|(sent, _)| !matches!(fresh, Fresh::After(moment) if !sent.is_after(moment)));
        found.map(|(_, readers)| readers.insert(reader)).is_some()
    }

    /// Notes that a request was sent for this reader.
    pub(crate) fn start(&mut self, read: Read, sent: Moment, reader: Reader) {
        self.open.entry(read).or_default().insert(sent, [reader].into());
    }

    /// Whether this reader waits for a request.
    pub(crate) fn is_awaited(&self, read: &Read, reader: Reader) -> bool {
        let mut open = self.open.get(read).into_iter().flatten();
        open.any(|(_, readers)| readers.contains(&reader))
    }

    /// Ends the waits that `selects` chooses. Returns the requests that nobody waits for any more. Their outcomes are not stored.
    pub(crate) fn leave(&mut self, selects: impl Fn(&Read, Reader) -> bool) -> Vec<RequestId> {
        let mut unwanted = Vec::new();
        self.open.retain(|read, open| {
            let left = open.extract_if(.., |_, readers| {
                readers.retain(|&reader| !selects(read, reader));
                readers.is_empty()
            });
            unwanted.extend(left.map(|(sent, _)| sent.call));
            !open.is_empty()
        });
        unwanted
    }

    /// Stores the outcome of a request, unless a later one has ended before it. Returns who has waited for it.
    pub(crate) fn end(
        &mut self,
        read: Read,
        request: RequestId,
        (tries, outcome): (u32, Outcome),
        arrived_at: Instant,
    ) -> BTreeSet<Reader> {
        let open = self.open.get_mut(&read);
        let Some((sent, readers)) =
            open.and_then(|open| open.extract_if(.., |sent, _| sent.call == request).next())
        else {
            return BTreeSet::new();
        };
        if self.open.get(&read).is_some_and(BTreeMap::is_empty) {
            self.open.remove(&read);
        }
        if self.ended.get(&read).is_none_or(|last| last.sent.call < request) {
            self.ended.insert(
                read,
                Arc::new(Reading {
                    sent,
                    arrived_at,
                    tries,
                    outcome,
                }),
            );
        }
        readers
    }

    /// Drops the outcomes that are too old for each reader.
    pub(crate) fn sweep(&mut self, now: Instant) {
        self.ended
            .retain(|_, reading| now.since(reading.arrived_at) <= LONGEST_AGE);
    }

    /// Drops all outcomes, as the API server was restored from a backup.
    pub(crate) fn clear(&mut self) {
        self.ended.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::task::RuleId;
    use detector_core::identity::MemberId;

    const READ: Read = Read::Leases;
    const FIRST: Reader = reader(1);
    const SECOND: Reader = reader(2);
    const AGE: Duration = Duration::from_secs(5);
    const START: Instant = Instant(1);

    const fn reader(member: u64) -> Reader {
        let (subject, rule) = (MemberId(member), RuleId::Remediation);
        (Task { subject, rule }, None)
    }

    const fn call(id: u64) -> Moment {
        let (at, call) = (START, RequestId(id));
        Moment { at, call }
    }

    fn outcome<'a>(cache: &'a Cache, read: &Read, fresh: Fresh) -> Option<&'a Outcome> {
        cache.get(read, fresh).map(|reading| &reading.outcome)
    }

    const fn within(of: Instant) -> Fresh {
        Fresh::Within { age: AGE, of }
    }

    fn reading() -> Cache {
        let mut cache = Cache::default();
        cache.start(READ, call(1), FIRST);
        cache
    }

    #[test]
    fn read_is_sent_again_only_after_its_end() {
        let (mut cache, later) = (reading(), START + AGE * 4);
        assert!(cache.join(&READ, within(later), SECOND), "the API server is slow");
        let failure = Outcome::GaveUp("no answer".into());
        let waiters = cache.end(READ, RequestId(1), (1, failure.clone()), later);
        assert_eq!(waiters, [FIRST, SECOND].into());
        assert_eq!(outcome(&cache, &READ, within(later)), Some(&failure));
        let next = within(later + Duration::from_millis(1));
        assert_eq!(outcome(&cache, &READ, next), None, "a failure is not reused");
        assert!(!cache.join(&READ, next, FIRST));
    }

    #[test]
    fn answer_is_reused_until_it_is_too_old() {
        let mut cache = reading();
        cache.end(READ, RequestId(1), (1, Outcome::Missing), START);
        assert_eq!(
            outcome(&cache, &READ, within(START + AGE)),
            Some(&Outcome::Missing)
        );
        assert_eq!(outcome(&cache, &READ, within(START + AGE * 2)), None, "too old");
        assert_eq!(outcome(&cache, &Read::Ledger, within(START)), None);
        cache.sweep(START + LONGEST_AGE * 2);
        assert_eq!(cache.last(&READ), None);
    }

    #[test]
    fn round_never_gets_an_answer_that_was_requested_before_it() {
        let (mut cache, round) = (reading(), Fresh::After(call(1)));
        assert!(!cache.join(&READ, round, SECOND));
        cache.start(READ, call(2), SECOND);
        cache.end(READ, RequestId(1), (1, Outcome::Missing), START);
        assert_eq!(
            outcome(&cache, &READ, round),
            None,
            "it arrived in the round, but is older"
        );
        let refused = Outcome::Refused("403".into());
        cache.end(READ, RequestId(2), (1, refused.clone()), START);
        assert_eq!(outcome(&cache, &READ, round), Some(&refused));
    }

    #[test]
    fn late_answer_replaces_no_newer_one() {
        let mut cache = reading();
        cache.start(READ, call(2), SECOND);
        cache.end(READ, RequestId(2), (1, Outcome::Missing), START);
        let waiters = cache.end(READ, RequestId(1), (1, Outcome::Refused("403".into())), START);
        assert_eq!(waiters, [FIRST].into());
        assert_eq!(cache.last(&READ), Some(&Outcome::Missing));
    }

    #[test]
    fn request_is_cancelled_when_its_last_reader_leaves() {
        let mut cache = reading();
        cache.join(&READ, within(START), SECOND);
        assert_eq!(cache.leave(|_, reader| reader == FIRST), []);
        assert_eq!(cache.leave(|_, reader| reader == SECOND), [RequestId(1)]);
        assert_eq!(
            cache.end(READ, RequestId(1), (1, Outcome::Stale), START),
            [].into()
        );
        assert_eq!(cache.last(&READ), None);
    }
}
