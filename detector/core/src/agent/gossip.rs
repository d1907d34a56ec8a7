//! The own news of this agent: the health of its host, and the subjects that it does not hear any more.

use std::collections::BTreeMap;
use std::time::Duration;

use detector_common::packet::health;

use super::{Agent, AgentCommand};
use crate::control::Delivery;
use crate::gossip::GossipSnapshot;
use crate::identity::MemberId;
use crate::message::news::LostSubject;
use crate::message::{Ability, Message};
use crate::observer::SubjectStatus;
use crate::profile::{HEARTBEAT_INTERVAL, PING_IDLE, Profile};
use crate::time::Instant;

/// Shortest interval at which the state of this host is compared with its news. The comparison has no timer, as the agent
/// wakes up more often for its stamp.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// A subject is lost after this time without any packet, and after at least two windows. So short silences, which only
/// stewards need to know, cause no gossip.
const LOST_AFTER: Duration = Duration::from_secs(1);

/// Finds the subjects that this host has lost.
#[derive(Debug)]
pub(super) struct LostSubjects {
    lost_after: Duration,
    /// When this process first saw each of its subjects. A subject that was never heard is silent since then.
    observed_since: BTreeMap<MemberId, Instant>,
    check_at: Instant,
}

impl LostSubjects {
    pub(super) fn new(profile: &Profile, now: Instant) -> Self {
        Self {
            lost_after: LOST_AFTER.max(profile.window * 2),
            observed_since: BTreeMap::new(),
            check_at: now,
        }
    }

    /// Returns the lost subjects. None if this host has a reason to doubt its own clock, link or receive path.
    fn find(&mut self, subjects: &[SubjectStatus], now: Instant) -> Option<Vec<LostSubject>> {
        let old = std::mem::take(&mut self.observed_since);
        let since = |subject: &SubjectStatus| old.get(&subject.subject).copied().unwrap_or(now);
        self.observed_since = subjects
            .iter()
            .map(|subject| (subject.subject, since(subject)))
            .collect();
        let is_doubtful = |subject: &SubjectStatus| {
            matches!(
                subject.ability,
                Ability::LateTick | Ability::LinkDown | Ability::Starved
            )
        };
        if subjects.iter().any(is_doubtful) {
            return None;
        }
        let silences = subjects.iter().map(|subject| LostSubject {
            subject: subject.subject,
            silence: subject.heard_ms.map_or_else(
                || now.since(since(subject)),
                |ms| Duration::from_secs_f64(ms.max(0.0) / 1e3),
            ),
        });
        Some(
            silences
                .filter(|subject| subject.silence >= self.lost_after)
                .collect(),
        )
    }
}

impl Agent {
    /// Returns what this host knows of all members at `now`.
    #[must_use]
    pub fn gossip_snapshot(&self, now: Instant) -> GossipSnapshot {
        self.gossip.snapshot(now)
    }

    /// Handles a message if it belongs to the gossip. Returns whether this is so. Of the gossip, a steward sends only its
    /// own news.
    pub(super) fn receive_gossip(
        &mut self,
        from: MemberId,
        is_steward: bool,
        message: &Message,
        now: Instant,
    ) -> bool {
        match message {
            Message::StewardNews(news) => self.gossip.handle_steward_news(news, now),
            _ if is_steward => return false,
            Message::News(news) => self.gossip.handle_news(news, now),
            Message::NewsDigest(digest) => self.gossip.handle_digest(from, digest, now),
            Message::RosterRequest(request) => self.gossip.handle_roster_request(from, request, now),
            Message::RosterPart(part) => {
                let roster = self.gossip.handle_roster_part(from, part, now);
                self.commands.extend(roster.map(AgentCommand::Roster));
            }
            _ => return false,
        }
        true
    }

    /// Updates the own news, and does what is due.
    pub(super) fn update_gossip(&mut self, now: Instant) {
        if self.lost_subjects.check_at <= now {
            self.lost_subjects.check_at = now + CHECK_INTERVAL;
            if let Some(lost) = self.lost_subjects.find(&self.observer.status(now), now) {
                // The length of the last stall changes often, and says nothing to people elsewhere.
                let bits = self.heartbeats.health_word() & health::BITS;
                self.gossip.update_own(bits, lost, now);
            }
            // A steward pings each agent, and tries again if it gets no answer.
            let since = now.before(PING_IDLE + HEARTBEAT_INTERVAL * 3);
            let revision = (self.gossip).confirmed_revision(|steward| self.control.is_heard(steward, since));
            if std::mem::replace(&mut self.confirmed_revision, revision) != revision {
                self.commands.push_back(AgentCommand::RosterRevision(revision));
            }
        }
        self.gossip.handle_timeout(now);
    }

    /// Sends the messages of the gossip.
    pub(super) fn send_gossip(&mut self, now: Instant) {
        while let Some((to, message)) = self.gossip.poll_message() {
            self.control.send(to, &message, Delivery::Once, now);
        }
    }
}
