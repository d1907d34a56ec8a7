//! The news of the stewards. Their signatures are checked, so no agent can invent a verdict.

use std::collections::BTreeMap;
use std::time::Duration;

use super::ROUNDS;
use crate::identity::MemberId;
use crate::message::SignedNews;
use crate::message::steward_news::StewardNews;
use crate::roster::PublicKey;
use crate::time::Instant;

/// Shortest time between two checks of a steward's signature. A check takes 0.1 ms of the real-time thread. News that are
/// not checked come again from other hosts.
const CHECK_INTERVAL: Duration = Duration::from_millis(2);

/// The last news of one steward.
#[derive(Clone, Debug, PartialEq)]
pub struct KnownStewardNews {
    /// What it said.
    pub news: StewardNews,
    /// How long ago.
    pub age: Duration,
}

#[derive(Debug)]
struct Known {
    news: StewardNews,
    signed: SignedNews,
    received_at: Instant,
    /// Number of rounds in which this host still passes them on.
    rounds: u8,
}

impl Known {
    fn age(&self, now: Instant) -> Duration {
        self.signed.age.saturating_add(now.since(self.received_at))
    }

    /// The news as a message, with their present age.
    fn signed(&self, now: Instant) -> SignedNews {
        SignedNews {
            age: self.age(now),
            ..self.signed.clone()
        }
    }
}

/// A steward of the roster.
#[derive(Debug)]
struct Steward {
    key: PublicKey,
    known: Option<Known>,
    check_allowed_at: Instant,
}

/// The stewards of the roster, and what is known of each of them. There is no room for others.
#[derive(Debug, Default)]
pub(super) struct StewardNewsTable {
    stewards: BTreeMap<MemberId, Steward>,
}

impl StewardNewsTable {
    /// Sets the stewards, and forgets the news of all others.
    pub(super) fn set_stewards(&mut self, keys: BTreeMap<MemberId, PublicKey>) {
        let mut old = std::mem::take(&mut self.stewards);
        let of = |(id, key)| {
            let steward = old.remove(&id).filter(|steward| steward.key == key);
            let steward = steward.unwrap_or(Steward {
                key,
                known: None,
                check_allowed_at: Instant(0),
            });
            (id, steward)
        };
        self.stewards = keys.into_iter().map(of).collect();
    }

    /// Stores news that are newer than the known ones. Returns the news if this is so.
    pub(super) fn insert(&mut self, signed: &SignedNews, now: Instant) -> Option<&StewardNews> {
        let (steward, version) = signed.author()?;
        let steward = self.stewards.get_mut(&steward)?;
        let is_old = steward
            .known
            .as_ref()
            .is_some_and(|known| version <= known.news.version);
        if is_old || now < steward.check_allowed_at {
            return None;
        }
        steward.check_allowed_at = now + CHECK_INTERVAL;
        let news = signed.open(&steward.key)?;
        let known = steward.known.insert(Known {
            news,
            signed: signed.clone(),
            received_at: now,
            rounds: ROUNDS,
        });
        Some(&known.news)
    }

    /// Whether some news must be passed on.
    pub(super) fn is_waiting(&self) -> bool {
        let mut known = self.known();
        known.any(|known| known.rounds > 0)
    }

    /// The news for the next round.
    pub(super) fn take_round(&mut self, now: Instant) -> Vec<SignedNews> {
        let known = self
            .stewards
            .values_mut()
            .filter_map(|steward| steward.known.as_mut());
        let waiting = known.filter(|known| known.rounds > 0);
        waiting
            .map(|known| {
                known.rounds -= 1;
                known.signed(now)
            })
            .collect()
    }

    /// All news, for a host that may have missed some.
    pub(super) fn all(&self, now: Instant) -> impl Iterator<Item = SignedNews> {
        self.known().map(move |known| known.signed(now))
    }

    /// The last news of each steward.
    pub(super) fn latest(&self) -> impl Iterator<Item = &StewardNews> {
        self.known().map(|known| &known.news)
    }

    /// All news, for people.
    pub(super) fn snapshot(&self, now: Instant) -> Vec<KnownStewardNews> {
        let of = |known: &Known| KnownStewardNews {
            news: known.news.clone(),
            age: known.age(now),
        };
        self.known().map(of).collect()
    }

    fn known(&self) -> impl Iterator<Item = &Known> {
        self.stewards
            .values()
            .filter_map(|steward| steward.known.as_ref())
    }
}
