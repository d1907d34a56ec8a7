//! The list of stewards. Each steward adds itself. It moves silent ones to the end, and later removes them.
//!
//! Stewards of all versions take their rank from this list. A change of the list therefore reaches them all, while a
//! rule that each applied for itself would let them disagree about who is first.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use detector_core::identity::MemberId;
use detector_core::names;
use detector_core::roster::shard;
use detector_core::roster::{MAX_STEWARDS, StewardEntry};
use detector_core::time::Instant;

/// After this time of silence, a steward is moved to the end of the list, so that one that runs becomes the first. A
/// mistake costs little, as the moved steward keeps working.
const QUIET: Duration = Duration::from_secs(15);

/// After this time of silence, a steward is removed from the list.
pub(super) const FORGOTTEN: Duration = Duration::from_secs(60);

/// The same for a steward that was added after this one, and was never heard. The time is longer than [`FORGOTTEN`], as
/// the heartbeats of a new steward may not arrive here yet.
pub(super) const NEVER_HEARD: Duration = Duration::from_secs(300);

/// What this steward knows about another one in the list.
#[derive(Clone, Copy, Debug)]
struct Fellow {
    /// Its last heartbeat, or the later time since which both are in the list.
    silent_since: Instant,
    /// After this time of silence, it is removed.
    patience: Duration,
    /// Whether this steward has moved it to the end in this silence. It does so only once, as two that do not hear each
    /// other would otherwise swap their places all the time.
    is_demoted: bool,
}

impl Fellow {
    const fn new(patience: Duration, now: Instant) -> Self {
        Self {
            silent_since: now,
            patience,
            is_demoted: false,
        }
    }
}

/// The list in its ConfigMap, and when each steward was last heard.
#[derive(Debug)]
pub(super) struct StewardList {
    own: StewardEntry,
    entries: Vec<StewardEntry>,
    /// The other stewards in the list.
    fellows: BTreeMap<MemberId, Fellow>,
    /// What they become if the write in flight succeeds.
    after_write: Vec<(MemberId, Fellow)>,
    /// Whether the list has ever had this steward.
    has_joined: bool,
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
            fellows: BTreeMap::new(),
            after_write: Vec::new(),
            has_joined: false,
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
        self.follow_entries(was_listed, now);
        true
    }

    /// Keeps a [`Fellow`] for each other entry. `was_listed`: the list had this steward before its change.
    fn follow_entries(&mut self, was_listed: bool, now: Instant) {
        self.has_joined |= self.lists_own();
        let new = Fellow::new(if self.has_joined { NEVER_HEARD } else { FORGOTTEN }, now);
        let before = std::mem::take(&mut self.fellows);
        for entry in self.entries.iter().filter(|entry| entry.id != self.own.id) {
            let old = before.get(&entry.id).copied().unwrap_or(new);
            let fellow = if was_listed {
                old
            } else {
                Fellow::new(old.patience, now)
            };
            self.fellows.insert(entry.id, fellow);
        }
    }

    /// Handles a heartbeat of another steward.
    pub(super) fn handle_heard(&mut self, steward: MemberId, now: Instant) {
        if let Some(fellow) = self.fellows.get_mut(&steward) {
            *fellow = Fellow::new(FORGOTTEN, now);
        }
    }

    /// Lets the silence of each other steward start again. A steward that is not in the list hears no agent for that
    /// reason alone, and may need the place of a silent one.
    pub(super) fn handle_cut_off(&mut self, now: Instant) {
        if self.lists_own() {
            self.fellows
                .values_mut()
                .for_each(|fellow| fellow.silent_since = now);
        }
    }

    /// Notes that the write of [`Self::wanted`] starts.
    pub(super) fn start_write(&mut self, now: Instant) {
        let changed = self.fellows.iter().filter_map(|(&id, &fellow)| {
            // A removed steward that runs adds itself again at once, and the watch may never show the list without it.
            let removed = (now >= self.removed_from(id)).then_some(Fellow::new(NEVER_HEARD, now));
            let demoted = (now >= self.demoted_from(id)).then_some(Fellow {
                is_demoted: true,
                ..fellow
            });
            Some((id, removed.or(demoted)?))
        });
        self.after_write = changed.collect();
    }

    /// Handles the end of that write.
    pub(super) fn handle_written(&mut self, done: bool) {
        for (id, changed) in std::mem::take(&mut self.after_write) {
            if let Some(fellow) = self.fellows.get_mut(&id).filter(|_| done) {
                *fellow = changed;
            }
        }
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

    /// When the next of the other stewards will be moved or removed, if it is not heard before.
    pub(super) fn next_silence(&self, now: Instant) -> Option<Instant> {
        self.silences().filter(|&at| at > now).min()
    }

    /// Since when a move or a removal is due.
    pub(super) fn overdue_since(&self, now: Instant) -> Option<Instant> {
        self.silences().filter(|&at| at <= now).min()
    }

    fn silences(&self) -> impl Iterator<Item = Instant> {
        let times = |&id: &MemberId| [self.demoted_from(id), self.removed_from(id)];
        self.fellows.keys().flat_map(times)
    }

    /// Another steward, if its silence means something. It sends heartbeats only to those in the list.
    fn expected(&self, steward: MemberId) -> Option<&Fellow> {
        self.fellows.get(&steward).filter(|_| self.lists_own())
    }

    /// When a steward is moved to the end if it is not heard before. Only those before this one are moved.
    fn demoted_from(&self, steward: MemberId) -> Instant {
        let mut before_own = self.entries.iter().take_while(|entry| entry.id != self.own.id);
        let is_before = before_own.any(|entry| entry.id == steward);
        let fellow = self
            .expected(steward)
            .filter(|fellow| is_before && !fellow.is_demoted);
        fellow.map_or(Instant::NEVER, |fellow| fellow.silent_since + QUIET)
    }

    /// When a steward is removed if it is not heard before.
    fn removed_from(&self, steward: MemberId) -> Instant {
        let fellow = self.expected(steward);
        fellow.map_or(Instant::NEVER, |fellow| fellow.silent_since + fellow.patience)
    }

    /// The list as it should be: with this steward, with quiet ones at the end, and without those that have been silent
    /// for long or that this one has replaced.
    pub(super) fn wanted(&self, now: Instant) -> Vec<StewardEntry> {
        let silent = |entry: &StewardEntry| now >= self.removed_from(entry.id);
        let current = |entry: &StewardEntry| {
            if entry.id == self.own.id {
                return Some(self.own.clone());
            }
            let stays = entry.address != self.own.address && !silent(entry);
            stays.then(|| entry.clone())
        };
        let mut wanted: Vec<StewardEntry> = self.entries.iter().filter_map(current).collect();
        wanted.sort_by_key(|entry| now >= self.demoted_from(entry.id));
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
