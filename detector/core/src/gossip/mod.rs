//! Gossip between agents: every host learns what all members say of themselves and of their subjects. It needs neither
//! the API server nor a steward.
//!
//! ```text
//!  own health, lost subjects ─▶ table ─▶ a few peers, a few times ─▶ their tables ─▶ …
//!                                 ▲
//!                                 └── news that were missed ◀── digest to one peer, from time to time
//! ```
//! Only the author of news changes them, and the newest version wins. A host passes on each new version once, so a
//! quiet cluster sends only digests. No verdict depends on gossip.
//!
//! The peers are the hosts with which an agent has a sealed channel anyway: its subjects, their observers, and its own
//! observers. These pairs form an expander graph ([`crate::rings`]), so news reach everybody in a few steps.
//!
//! Stewards sign their news, so that agents can pass on verdicts too. These news also name the newest roster. An agent
//! that the API server does not reach copies it from another agent ([`roster_copy`]).
//!
//! A hostile member can invent news in the name of another one. They spread to their alleged author too, and it replaces
//! them by a newer version. No forged version is out of its reach, as no host accepts a large step between two versions.

mod cluster;
mod roster_copy;
mod steward_news;
mod table;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use detector_common::siphash::{Key, siphash24};

use crate::identity::{BootId, MemberId};
use crate::message::news::{LostSubject, MAX_LOST_SUBJECTS, MAX_NEWS, count_fitting};
use crate::message::{MemberNews, Message, NewsDigest, RosterPart, RosterRequest, SignedNews};
use crate::roster::PublicKey;
use crate::roster::shard::RosterCopy;
use crate::time::Instant;

use roster_copy::RosterCopies;
use steward_news::StewardNewsTable;
use table::{NewsTable, Novelty};

pub use cluster::{ClusterMember, ClusterStatus, GossipSnapshot, MemberState};
pub use roster_copy::ReceivedRoster;
pub use steward_news::KnownStewardNews;

/// Number of peers that get the waiting news in one round.
const FANOUT: usize = 3;

/// Number of rounds in which a host passes on the same news. With nine copies from each host, news reach 99.9 % of the
/// members even if a fifth of all datagrams is lost.
const ROUNDS: u8 = 3;

/// Time between two rounds. Together with [`FANOUT`], it limits a host to 60 messages a second.
const ROUND_INTERVAL: Duration = Duration::from_millis(50);

/// Maximum number of authors whose news wait for a round. That is as much as a host can send in five seconds. Members
/// get the others by their digests.
const MAX_QUEUE: usize = 1_000;

/// The first news of a member are passed on if they are younger. Older ones are known to all others: this host has just
/// started, and catches up.
const RECENT: Duration = Duration::from_secs(10);

/// Time between two digests of a host that knows what its peers know. A digest or its answer may be lost.
const DIGEST_INTERVAL: Duration = Duration::from_secs(10);

/// Time until the next digest of a host that has missed news.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(250);

/// Time from the start to the first digest, and between digests that got no answer yet. Handshakes take less.
const START_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of messages in the answer to one digest. They hold the news of 264 healthy members.
const ANSWER_MESSAGES: usize = 8;

/// Shortest time between two answers. It limits a host to 40 messages a second, whoever asks.
const ANSWER_INTERVAL: Duration = Duration::from_millis(200);

/// Shortest time between two comparisons with a digest. With 10,000 members, each takes 0.5 ms of the real-time thread.
const COMPARE_INTERVAL: Duration = Duration::from_millis(50);

/// Shortest time between two versions of the own news. A host that changes all the time must not keep the others busy.
const OWN_INTERVAL: Duration = Duration::from_secs(1);

/// A new process first learns which news of its predecessor the others know. They are often still true.
const FIRST_OWN_NEWS: Duration = Duration::from_secs(2);

/// The gossip of one agent.
#[derive(Debug)]
pub struct Gossip {
    own: MemberId,
    boot: BootId,
    seed: u64,
    table: NewsTable,
    stewards: StewardNewsTable,
    rosters: RosterCopies,
    /// In a random order, which is different on each host. Each message goes to the next ones.
    peers: Vec<MemberId>,
    next_peer: usize,
    /// Authors whose news are passed on, with the number of rounds that are left.
    queue: VecDeque<(MemberId, u8)>,
    /// When the next round is due. [`Instant::NEVER`] if the queue is empty.
    round_at: Instant,
    digest_at: Instant,
    answer_allowed_at: Instant,
    /// Where the next answer begins. So several answers together hold everything.
    answer_from: MemberId,
    own_allowed_at: Instant,
    heard_at: Option<Instant>,
    messages: VecDeque<(MemberId, Message)>,
}

impl Gossip {
    /// `seed` is a random number.
    #[must_use]
    pub fn new(own: MemberId, boot: BootId, seed: u64, now: Instant) -> Self {
        Self {
            own,
            boot,
            seed,
            table: NewsTable::default(),
            stewards: StewardNewsTable::default(),
            rosters: RosterCopies::new(now),
            peers: Vec::new(),
            next_peer: 0,
            queue: VecDeque::new(),
            round_at: Instant::NEVER,
            // Hosts that start together must not all ask at the same moment.
            digest_at: now + START_INTERVAL + Duration::from_millis(seed % 1_000),
            answer_allowed_at: now,
            answer_from: MemberId(0),
            own_allowed_at: now + FIRST_OWN_NEWS,
            heard_at: None,
            messages: VecDeque::new(),
        }
    }

    /// Sets the other members, and the peers among them. News of all others are forgotten.
    pub fn set_members(&mut self, members: impl Iterator<Item = MemberId>, peers: Vec<MemberId>) {
        self.table.set_members(members.chain([self.own]));
        self.queue.retain(|(author, _)| self.table.get(*author).is_some());
        let key = Key {
            k0: self.seed,
            k1: self.own.0,
        };
        self.peers = peers;
        self.peers.sort_by_cached_key(|peer| siphash24(key, &[peer.0]));
    }

    /// Sets the stewards, with the keys by which they sign.
    pub fn set_stewards(&mut self, keys: BTreeMap<MemberId, PublicKey>) {
        self.stewards.set_stewards(keys);
    }

    /// Sets the roster that this host uses, and its newest resource version. 0: it does not come from an API server.
    pub fn set_roster(&mut self, roster: RosterCopy, revision: u64) {
        self.rosters.set_own(roster, revision);
    }

    /// Handles the present state of this host: its health word, and the subjects that it has lost. If its news say
    /// something else, they get a new version.
    pub fn update_own(&mut self, health: u32, mut lost: Vec<LostSubject>, now: Instant) {
        lost.truncate(MAX_LOST_SUBJECTS);
        let known = self.table.get(self.own).map(|known| &known.news);
        let subjects = |lost: &[LostSubject]| lost.iter().map(|lost| lost.subject).collect::<Vec<_>>();
        let is_same = known.is_some_and(|known| {
            (known.boot, known.health) == (self.boot, health) && subjects(&known.lost) == subjects(&lost)
        });
        if is_same || now < self.own_allowed_at {
            return;
        }
        let news = MemberNews {
            author: self.own,
            boot: self.boot,
            version: known.map_or(0, |known| known.version).saturating_add(1),
            age: Duration::ZERO,
            health,
            lost,
        };
        if self.table.insert(&news, now) != Novelty::Old {
            self.own_allowed_at = now + OWN_INTERVAL;
            self.pass_on(self.own, now);
        }
    }

    /// Handles the news in a message of another agent.
    pub fn handle_news(&mut self, news: &[MemberNews], now: Instant) {
        self.heard_at = Some(now);
        for item in news {
            let novelty = self.table.insert(item, now);
            // Own news that this process did not write are not passed on. The next update corrects them.
            if novelty == Novelty::Old || item.author == self.own {
                continue;
            }
            let is_recent = item.age < RECENT;
            if is_recent || novelty == Novelty::Newer {
                self.pass_on(item.author, now);
            }
            if !is_recent {
                self.digest_at = self.digest_at.min(now + CATCH_UP_INTERVAL);
            }
        }
    }

    /// Handles the signed news of a steward.
    pub fn handle_steward_news(&mut self, news: &SignedNews, now: Instant) {
        self.heard_at = Some(now);
        if let Some(news) = self.stewards.insert(news, now) {
            self.round_at = self.round_at.min(now + ROUND_INTERVAL);
            self.rosters.handle_version(news.roster, now);
        }
    }

    /// The resource version up to which the own roster contains all changes, by the word of a steward that is still heard.
    /// 0: none of them uses this roster.
    pub fn confirmed_revision(&self, is_heard: impl Fn(MemberId) -> bool) -> u64 {
        let news = self.stewards.latest();
        let confirming = news.filter(|news| is_heard(news.steward) && self.rosters.is_own(news.roster));
        confirming
            .map(|news| news.roster.revision.complete)
            .max()
            .unwrap_or(0)
    }

    /// Handles a request of another agent for a part of the roster.
    pub fn handle_roster_request(&mut self, from: MemberId, request: &RosterRequest, now: Instant) {
        if let Some(part) = self.rosters.answer(request, now) {
            self.messages.push_back((from, Message::RosterPart(part)));
        }
    }

    /// Handles a part of a newer roster. Returns this roster when it is complete.
    pub fn handle_roster_part(
        &mut self,
        from: MemberId,
        part: &RosterPart,
        now: Instant,
    ) -> Option<ReceivedRoster> {
        self.rosters.handle_part(from, part, now)
    }

    /// Handles the digest of another agent: sends it the news in which the two hosts differ.
    pub fn handle_digest(&mut self, from: MemberId, digest: &NewsDigest, now: Instant) {
        self.heard_at = Some(now);
        if now < self.answer_allowed_at {
            return;
        }
        self.answer_allowed_at = now + COMPARE_INTERVAL;
        let news = self
            .table
            .differences(digest, self.answer_from, ANSWER_MESSAGES * MAX_NEWS, now);
        if !news.is_empty() {
            self.send_steward_news(from, now);
        }
        let mut rest = news.as_slice();
        for _ in 0..ANSWER_MESSAGES {
            let (part, later) = rest.split_at(count_fitting(rest));
            let Some(last) = part.last() else { return };
            self.answer_allowed_at = now + ANSWER_INTERVAL;
            self.answer_from = last.author;
            self.messages.push_back((from, Message::News(part.to_vec())));
            rest = later;
        }
    }

    /// Does everything that is due at `now`.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.round_at <= now {
            self.send_round(now);
        }
        if self.digest_at <= now {
            self.digest_at = now
                + if self.table.knows_others() {
                    DIGEST_INTERVAL
                } else {
                    START_INTERVAL
                };
            if let Some(peer) = self.next_peers(1).first().copied() {
                let digest = Message::NewsDigest(self.table.digest());
                self.messages.push_back((peer, digest));
                self.send_steward_news(peer, now);
            }
        }
        if let Some((peer, request)) = self.rosters.take_request(&self.peers, now) {
            self.messages.push_back((peer, Message::RosterRequest(request)));
        }
    }

    /// Sends all news of stewards to a host that may have missed some. There are three of them, so no digest is needed.
    fn send_steward_news(&mut self, to: MemberId, now: Instant) {
        let news = self
            .stewards
            .all(now)
            .map(|news| (to, Message::StewardNews(news)));
        self.messages.extend(news);
    }

    /// When [`Self::handle_timeout`] is due next.
    #[must_use]
    pub fn poll_timeout(&self) -> Instant {
        self.round_at.min(self.digest_at).min(self.rosters.poll_timeout())
    }

    /// Returns the next message, with its receiver. Each message is sent once.
    pub fn poll_message(&mut self) -> Option<(MemberId, Message)> {
        self.messages.pop_front()
    }

    /// Returns everything that this host knows at `now`.
    #[must_use]
    pub fn snapshot(&self, now: Instant) -> GossipSnapshot {
        GossipSnapshot {
            news: self.table.news(now).collect(),
            stewards: self.stewards.snapshot(now),
            heard: self.heard_at.map(|at| now.since(at)),
        }
    }

    fn pass_on(&mut self, author: MemberId, now: Instant) {
        self.round_at = self.round_at.min(now + ROUND_INTERVAL);
        let is_full = self.queue.len() == MAX_QUEUE;
        match self.queue.iter_mut().find(|(queued, _)| *queued == author) {
            Some((_, rounds)) => *rounds = ROUNDS,
            None if is_full => {}
            None => self.queue.push_back((author, ROUNDS)),
        }
    }

    /// Sends the news that have waited longest, as many as fit into one message.
    fn send_round(&mut self, now: Instant) {
        let waiting = self.queue.iter().take(MAX_NEWS);
        let mut news: Vec<MemberNews> = waiting
            .filter_map(|(author, _)| Some(self.table.get(*author)?.at(now)))
            .collect();
        news.truncate(count_fitting(&news));
        let sent: Vec<_> = self.queue.drain(..news.len()).collect();
        let again = sent.into_iter().filter(|(_, rounds)| *rounds > 1);
        self.queue
            .extend(again.map(|(author, rounds)| (author, rounds - 1)));
        let mut messages: Vec<Message> = self
            .stewards
            .take_round(now)
            .into_iter()
            .map(Message::StewardNews)
            .collect();
        // All authors in the queue may have left the roster since.
        messages.extend((!news.is_empty()).then_some(Message::News(news)));
        self.round_at = if self.queue.is_empty() && !self.stewards.is_waiting() {
            Instant::NEVER
        } else {
            now + ROUND_INTERVAL
        };
        for message in messages {
            let peers = self.next_peers(FANOUT);
            self.messages
                .extend(peers.into_iter().map(|peer| (peer, message.clone())));
        }
    }

    /// The peers whose turn it is.
    fn next_peers(&mut self, count: usize) -> Vec<MemberId> {
        let next = self.peers.iter().cycle().skip(self.next_peer);
        let next = next.take(count.min(self.peers.len())).copied().collect();
        self.next_peer = (self.next_peer + count) % self.peers.len().max(1);
        next
    }
}

#[cfg(test)]
mod tests;
