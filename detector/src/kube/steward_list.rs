//! The list of stewards. Each steward adds itself, and removes those that are silent.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use detector_core::identity::MemberId;
use detector_core::names;
use detector_core::roster::shard;
use detector_core::roster::{MAX_STEWARDS, StewardEntry};
use detector_core::time::Instant;

/// After this time of silence, a steward that was heard before is removed from the list.
pub(super) const FORGOTTEN: Duration = Duration::from_secs(60);

/// After this time in the list, a steward that was never heard is removed. This happens after an update of
/// all stewards, as those that heard it are gone, too. The time is longer than [`FORGOTTEN`], as the
/// heartbeats of a new steward may not arrive here yet.
pub(super) const NEVER_HEARD: Duration = Duration::from_secs(300);

/// The list in its ConfigMap, and when each steward was last heard.
#[derive(Debug)]
pub(super) struct StewardList {
    own: StewardEntry,
    entries: Vec<StewardEntry>,
    heard: BTreeMap<MemberId, Instant>,
    /// When each steward was first seen in the list.
    listed: BTreeMap<MemberId, Instant>,
    /// When another steward with the address of this one last took its place in the list.
    replaced_at: Option<Instant>,
    /// Whether this has happened twice within [`FORGOTTEN`]. Once can be an old list, from a backup of the API server.
    has_rival: bool,
}

impl StewardList {
    /// Starts with an empty list.
    pub(super) const fn new(own: StewardEntry) -> Self {
        Self {
            own,
            entries: Vec::new(),
            heard: BTreeMap::new(),
            listed: BTreeMap::new(),
            replaced_at: None,
            has_rival: false,
        }
    }

    /// Name of the Node on which this steward runs.
    pub(super) fn own_node(&self) -> &str {
        &self.own.node
    }

    /// Handles the addresses of the Node on which this steward runs. Agents reach the steward at one of them.
    pub(super) fn handle_own_addresses(&mut self, addresses: &[IpAddr]) {
        if let Some(first) = addresses.first()
            && !addresses.contains(&self.own.address.ip())
        {
            tracing::info!(old = %self.own.address.ip(), new = %first, "the address of this steward has changed");
            self.own.address.set_ip(*first);
            self.replaced_at = None;
        }
    }

    /// The stewards in the order in which they act.
    pub(super) fn entries(&self) -> &[StewardEntry] {
        &self.entries
    }

    /// Handles the text of the list. `None` means that there is none. Returns whether the list has changed.
    pub(super) fn handle_text(&mut self, text: Option<&str>, now: Instant) -> bool {
        let entries = text.map(stewards_of).unwrap_or_default();
        if entries == self.entries {
            return false;
        }
        let was_listed = self.lists_own();
        self.entries = entries;
        let mut others = self.entries.iter().filter(|entry| entry.id != self.own.id);
        if was_listed && others.any(|entry| entry.address == self.own.address) {
            let last = self.replaced_at.replace(now);
            self.has_rival = last.is_some_and(|at| now.since(at) < FORGOTTEN);
        }
        let before = std::mem::take(&mut self.listed);
        let of = |entry: &StewardEntry| (entry.id, before.get(&entry.id).copied().unwrap_or(now));
        self.listed = self.entries.iter().map(of).collect();
        true
    }

    /// Handles a heartbeat of another steward.
    pub(super) fn handle_heard(&mut self, steward: MemberId, now: Instant) {
        self.heard.insert(steward, now);
    }

    /// Position of this steward in the order. It comes after all others if it is not in the list.
    pub(super) fn rank(&self) -> u32 {
        let place = self.entries.iter().position(|entry| entry.id == self.own.id);
        u32::try_from(place.unwrap_or(self.entries.len())).unwrap_or(u32::MAX)
    }

    /// Whether the list has the current entry of this steward.
    pub(super) fn lists_own(&self) -> bool {
        self.entries.contains(&self.own)
    }

    /// When this steward may add itself to the list. If another one has taken its place, both run: their Nodes have the
    /// same address, or two hosts have one Node. Without a pause, they would replace each other all the time.
    pub(super) fn add_own_at(&self, now: Instant) -> Instant {
        let replaced_at = self.replaced_at.filter(|_| self.has_rival);
        replaced_at.map_or(now, |at| now.max(at + FORGOTTEN))
    }

    /// When the next of the other stewards will count as silent.
    pub(super) fn next_silence(&self, now: Instant) -> Option<Instant> {
        let others = self.entries.iter().filter(|entry| **entry != self.own);
        let silent = others.map(|entry| self.silent_from(entry.id));
        silent.filter(|&at| at > now).min()
    }

    /// When a steward will count as silent if it is not heard before.
    fn silent_from(&self, steward: MemberId) -> Instant {
        let listed = self.listed.get(&steward).map(|&listed| listed + NEVER_HEARD);
        let heard = self.heard.get(&steward).map(|&heard| heard + FORGOTTEN);
        heard.or(listed).unwrap_or(Instant::NEVER)
    }

    /// The list as it should be: with this steward, and without those that are silent or that this one has
    /// replaced.
    pub(super) fn wanted(&self, now: Instant) -> Vec<StewardEntry> {
        let silent = |entry: &StewardEntry| now >= self.silent_from(entry.id);
        let current = |entry: &StewardEntry| {
            if entry.id == self.own.id {
                return Some(self.own.clone());
            }
            let stays = entry.address != self.own.address && !silent(entry);
            stays.then(|| entry.clone())
        };
        let mut wanted: Vec<StewardEntry> = self.entries.iter().filter_map(current).collect();
        if !wanted.contains(&self.own) {
            // If the list is full, the first of the others are removed.
            while wanted.len() >= MAX_STEWARDS {
                wanted.remove(0);
            }
            wanted.push(self.own.clone());
        }
        wanted
    }
}

/// Parses a list of stewards. An invalid text gives an empty list, as the stewards then add themselves again.
pub(super) fn stewards_of(text: &str) -> Vec<StewardEntry> {
    shard::decode_stewards(text).unwrap_or_else(|error| {
        tracing::error!(%error, map = names::STEWARDS, "the list of stewards is invalid; writing a new one");
        Vec::new()
    })
}
