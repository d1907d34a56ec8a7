//! Decides how soon a changed roster is written. This module does no IO.
//!
//! Each agent receives the whole ConfigMap after each write, so writes are paced by their bytes. Every steward counts the
//! writes that its watches show, whoever made them. All stewards therefore share one limit.

use std::collections::BTreeMap;
use std::time::Duration;

use detector_core::identity::MemberId;
use detector_core::roster::shard::MAX_SHARDS;
use detector_core::roster::{MAX_MEMBERS, Member, PublicKey};
use detector_core::time::Instant;

/// The rate at which each agent receives rosters while Nodes keep changing. The roster of 5,000 Nodes then takes about 55 s.
const BYTES_PER_SECOND: u32 = 27_000;

/// The metadata of a ConfigMap in a watch event.
const ENVELOPE: usize = 600;

/// At most this share of the published members may be deleted Nodes. They are silent, and observe nobody.
const DELETED_SHARE: usize = 10;

/// How the published members differ from the Nodes. Of several differences, the last one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lag {
    /// Not at all, or in nothing that anybody waits for: a few Nodes that have left, have no agent yet, or have another zone.
    Harmless,
    /// A node has an agent, and is not observed yet. Room for one write is kept for this, so a join in a quiet cluster
    /// never waits.
    NewKey,
    /// A living host would be found dead, or keep its taint, or a storm would be seen that is over. This write never waits.
    Harmful,
}

/// The keys of the deleted Nodes that the ConfigMaps may still have.
#[derive(Debug, Default)]
pub(super) struct DeletedMembers(BTreeMap<MemberId, PublicKey>);

impl DeletedMembers {
    pub(super) fn insert(&mut self, member: &Member) {
        if let Some(key) = member.key.filter(|_| self.0.len() < MAX_MEMBERS) {
            self.0.insert(MemberId::of_node(&member.uid), key);
        }
    }

    /// Forgets those that a new roster does not have.
    pub(super) fn follow(&mut self, published: &BTreeMap<MemberId, Member>) {
        self.0.retain(|member, _| published.contains_key(member));
    }
}

impl Lag {
    /// Compares the published members with the `nodes`, which are sorted by name.
    ///
    /// Each published key must be that of a Node, or of one that this steward saw being deleted. A forged ConfigMap
    /// therefore gets no key into the judge's roster.
    pub(super) fn of(
        published: &BTreeMap<MemberId, Member>,
        nodes: &BTreeMap<String, Member>,
        deleted: &DeletedMembers,
        is_retired: impl Fn(MemberId) -> bool,
    ) -> Self {
        let (mut keys, mut deleted_keys) = (0, 0);
        for (id, member) in published.iter().filter(|(_, member)| member.key.is_some()) {
            keys += 1;
            match nodes.get(&member.name).filter(|node| node.uid == member.uid) {
                // A Node without addresses keeps the published ones.
                Some(node)
                    if node.key == member.key
                        && (node.addresses.is_empty() || node.addresses == member.addresses) => {}
                None if deleted.0.get(id) == member.key.as_ref() => deleted_keys += 1,
                _ => return Self::Harmful,
            }
        }
        if deleted_keys * DELETED_SHARE > keys {
            return Self::Harmful;
        }
        let of_node = |node: &Member| {
            let id = MemberId::of_node(&node.uid);
            match published.get(&id) {
                _ if node.key.is_none() || is_retired(id) => Self::Harmless,
                Some(member) if member.key.is_some() => Self::Harmless,
                // It had left, and is back. Only a verdict ends its taint.
                Some(member) if member.leaving => Self::Harmful,
                _ => Self::NewKey,
            }
        };
        nodes.values().map(of_node).max().unwrap_or(Self::Harmless)
    }
}

/// The limit on writes. It counts bytes as the time that they take at [`BYTES_PER_SECOND`].
#[derive(Debug, Default)]
pub(super) struct RosterPace {
    /// The cost of each ConfigMap, in the order of the shards.
    costs: [Duration; MAX_SHARDS],
    /// When the writes so far are paid for.
    paid_at: Instant,
    /// When the last write was seen.
    pub(super) written_at: Instant,
}

impl RosterPace {
    /// Notes the text that a ConfigMap has now.
    pub(super) fn set_text(&mut self, shard: usize, text: Option<&str>) {
        // The text is JSON within JSON, so each quote gets a backslash.
        let bytes = text.map_or(0, |text| ENVELOPE + text.len() + text.matches('"').count());
        if let Some(cost) = self.costs.get_mut(shard) {
            *cost = Duration::from_secs(bytes as u64) / BYTES_PER_SECOND;
        }
    }

    /// Counts a write of this ConfigMap. Writes that did not wait delay the next one no more than others do.
    pub(super) fn note_write(&mut self, shard: usize, now: Instant) {
        let cost = self.costs.get(shard).copied().unwrap_or_default();
        self.paid_at = (self.paid_at.max(now) + cost).min(now + self.whole() * 2);
        self.written_at = now;
    }

    /// When a roster may be written that ends this lag.
    pub(super) fn allowed_at(&self, lag: Lag) -> Instant {
        match lag {
            Lag::Harmless => self.paid_at,
            Lag::NewKey => self.paid_at.before(self.whole()),
            Lag::Harmful => Instant(0),
        }
    }

    /// The time that a busy steward may need for one write: 7 s with 5,000 Nodes. If the next steward began sooner, the two
    /// would replace each other's ConfigMaps.
    pub(super) fn slow_write(&self) -> Duration {
        self.whole() / 8
    }

    fn whole(&self) -> Duration {
        self.costs.iter().sum()
    }
}
