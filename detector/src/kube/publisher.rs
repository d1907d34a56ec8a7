//! Decides when this steward writes the ConfigMaps with the members, the stewards and the ledger. This module
//! does no IO.
//!
//! It compares the required content with the current one. The first steward in the order writes at once, and
//! the next ones only after a delay. So another steward completes the writes of one that has died.
//!
//! In a large cluster, a changed roster can wait for its [pace](super::roster_pace). The judge then keeps the published members,
//! so that it expects reports from the same observers that the agents choose.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::kube::config_map::{ConfigMapState, ConfigMapWrite};
use crate::kube::retired::LostMembers;
use crate::kube::roster_maps::RosterMaps;
use crate::kube::roster_pace::{DeletedMembers, Lag, RosterPace};
use crate::kube::steward_list::StewardList;
use detector_core::identity::MemberId;
use detector_core::mode::Mode;
use detector_core::names;
use detector_core::roster::{MAX_MEMBERS, Member, Roster, StewardEntry, shard};
use detector_core::time::Instant;

/// Time for which changes of Nodes are collected, as a rollout changes many of them.
const BATCH: Duration = Duration::from_millis(200);

/// Delay from one steward in the order to the next.
const TURN: Duration = Duration::from_secs(2);

/// Pause after a failed write.
const RETRY: Duration = Duration::from_secs(1);

fn has_no_address(member: &Member) -> bool {
    member.addresses.is_empty()
}

/// State machine that decides when this steward writes our ConfigMaps.
#[derive(Debug)]
pub struct Publisher {
    mode: Mode,
    /// Whether an option sets the address of this steward. Otherwise, it is that of its Node.
    has_fixed_address: bool,
    /// By name. A Node may be created again before the delete of the old one is seen.
    members: BTreeMap<String, Member>,
    lost: LostMembers,
    deleted: DeletedMembers,
    synced: bool,
    /// The ConfigMaps with the members.
    roster_maps: RosterMaps,
    pace: RosterPace,
    /// The last check of the roster has found that its write must wait until then.
    held_until: Instant,
    /// State of each other ConfigMap that the watch has shown. `None` means that the ConfigMap does not exist.
    maps: BTreeMap<&'static str, Option<ConfigMapState>>,
    stewards: StewardList,
    /// The write that puts a pause back into its ConfigMap. Not all stewards may know of it, so it waits for no turn.
    lost_pause: Option<ConfigMapWrite>,
    /// When a ConfigMap last changed, or when the first Node changed after that. Later changes of Nodes do not count.
    /// Otherwise, nobody would write while Nodes change all the time.
    changed_at: Instant,
    /// Whether a Node has changed since a ConfigMap last changed.
    has_new_nodes: bool,
    in_flight: Option<&'static str>,
    retry_at: Instant,
    changed: bool,
    /// The last result of [`Self::take_mesh_roster`], and whether anything has changed since.
    mesh: Option<Roster>,
    is_mesh_outdated: bool,
}

impl Publisher {
    /// Starts without any Node or ConfigMap. In mode `observe`, the steward creates no ledger, as it would
    /// not write to it. `has_fixed_address`: the address in `own` stays, whatever the Node of this steward says.
    #[must_use]
    pub fn new(own: StewardEntry, has_fixed_address: bool, mode: Mode) -> Self {
        Self {
            mode,
            has_fixed_address,
            members: BTreeMap::new(),
            lost: LostMembers::default(),
            deleted: DeletedMembers::default(),
            synced: false,
            roster_maps: RosterMaps::default(),
            pace: RosterPace::default(),
            held_until: Instant(0),
            maps: BTreeMap::new(),
            stewards: StewardList::new(own),
            lost_pause: None,
            changed_at: Instant(0),
            has_new_nodes: false,
            in_flight: None,
            retry_at: Instant(0),
            changed: false,
            mesh: None,
            is_mesh_outdated: false,
        }
    }

    /// Handles a new or changed Node.
    pub fn handle_member(&mut self, member: Member, now: Instant) {
        if self.members.get(&member.name) == Some(&member) {
            return;
        }
        if member.name == self.stewards.own_node() && !self.has_fixed_address {
            self.stewards.handle_own_addresses(&member.addresses);
        }
        self.members.insert(member.name.clone(), member);
        self.note_change(now);
    }

    /// Handles whether Kubernetes has lost the kubelet of a Node.
    pub fn handle_lost(&mut self, member: MemberId, is_lost: bool, now: Instant) {
        if self.lost.set(member, is_lost) {
            self.note_change(now);
        }
    }

    /// Drops the key of a member that has left, until Kubernetes hears it again.
    pub fn retire(&mut self, member: MemberId, now: Instant) {
        if self.lost.retire(member) {
            self.note_change(now);
        }
    }

    /// Handles the delete of a Node.
    pub fn handle_member_gone(&mut self, uid: &str, now: Instant) {
        self.lost.set(MemberId::of_node(uid), false);
        let gone = self.members.extract_if(.., |_, member| member.uid == uid).next();
        if let Some((_, member)) = gone {
            self.deleted.insert(&member);
            self.note_change(now);
        }
    }

    /// Handles the end of the first list: all Nodes are known now.
    pub fn handle_synced(&mut self, now: Instant) {
        if !self.synced {
            (self.synced, self.has_new_nodes) = (true, false);
            self.lost.follow(|| self.roster_maps.members());
            self.note_change(now);
        }
    }

    /// Handles the new state of a ConfigMap. `None` means that it does not exist.
    pub fn handle_map(&mut self, name: &'static str, state: Option<ConfigMapState>, now: Instant) {
        if name == names::STEWARDS {
            let text = state.as_ref().and_then(|state| state.text.as_deref());
            if self.stewards.handle_text(text, now) {
                (self.changed, self.is_mesh_outdated) = (true, true);
            }
        }
        let shard = names::ROSTER_SHARDS.iter().position(|shard| *shard == name);
        let is_first = shard.is_some_and(|shard| !self.roster_maps.is_known(shard));
        let has_changed = match shard {
            Some(shard) => self.roster_maps.handle_map(shard, state),
            None if self.maps.get(name) == Some(&state) => false,
            None => {
                self.maps.insert(name, state);
                true
            }
        };
        if has_changed {
            (self.changed_at, self.has_new_nodes) = (self.changed_at.max(now), false);
        }
        if let Some(shard) = shard.filter(|_| has_changed) {
            self.handle_shard(shard, is_first, now);
        }
    }

    /// Handles a change of a ConfigMap with members. Its first state is no write.
    fn handle_shard(&mut self, shard: usize, is_first: bool, now: Instant) {
        self.pace.set_text(shard, self.roster_maps.shown_text(shard));
        if !is_first {
            self.pace.note_write(shard, now);
        }
        (self.held_until, self.is_mesh_outdated) = (Instant(0), true);
        if let Some(published) = self.roster_maps.published().filter(|_| self.is_roster_whole()) {
            self.deleted.follow(published);
        }
        // A steward that has just started finds the last addresses there.
        let needs_addresses = is_first && self.members.values().any(has_no_address);
        if self.lost.follow(|| self.roster_maps.members()) || needs_addresses {
            self.note_change(now);
        }
    }

    /// Whether the ConfigMaps with the members belong together, and are valid.
    #[must_use]
    pub const fn is_roster_whole(&self) -> bool {
        self.roster_maps.is_whole()
    }

    /// Handles a heartbeat of another steward.
    pub fn handle_heard(&mut self, steward: MemberId, now: Instant) {
        self.stewards.handle_heard(steward, now);
    }

    /// Handles that this steward is cut off from the mesh. The silence of the others then says nothing about them.
    pub fn handle_cut_off(&mut self, now: Instant) {
        self.stewards.handle_cut_off(now);
    }

    /// Sets the write of a pause that its ConfigMap has lost.
    pub fn set_lost_pause(&mut self, write: Option<ConfigMapWrite>) {
        self.lost_pause = write;
    }

    /// Handles the end of a write.
    pub fn handle_written(&mut self, name: &'static str, done: bool, now: Instant) {
        if self.in_flight == Some(name) {
            self.in_flight = None;
        }
        if name == names::STEWARDS {
            self.stewards.handle_written(done);
        }
        // Until the watch shows the new version, another write would name the old one, and be refused.
        self.retry_at = now + if done { BATCH } else { RETRY };
    }

    fn note_change(&mut self, now: Instant) {
        if !std::mem::replace(&mut self.has_new_nodes, true) {
            self.changed_at = now;
        }
        (self.changed, self.is_mesh_outdated, self.held_until) = (true, true, Instant(0));
        self.roster_maps.handle_change();
    }

    /// The roster as the Nodes give it, if all are known and it has changed since the last call. The remediation uses it.
    pub fn take_roster(&mut self) -> Option<Roster> {
        (self.synced && std::mem::take(&mut self.changed)).then(|| self.roster())
    }

    /// The same for the judge. It has the published members, unless their lag is harmful.
    pub fn take_mesh_roster(&mut self) -> Option<&Roster> {
        if !self.synced || !std::mem::take(&mut self.is_mesh_outdated) {
            return None;
        }
        let roster = match self
            .roster_maps
            .published()
            .filter(|_| self.lag() != Lag::Harmful)
        {
            Some(members) => Roster {
                members: members.clone(),
                stewards: self.stewards.entries().to_vec(),
            },
            None => self.roster(),
        };
        (self.mesh.as_ref() != Some(&roster)).then(|| &*self.mesh.insert(roster))
    }

    fn lag(&self) -> Lag {
        self.roster_maps.published().map_or(Lag::Harmful, |published| {
            Lag::of(published, &self.members, &self.deleted, |id| {
                self.lost.is_retired(id)
            })
        })
    }

    fn roster(&self) -> Roster {
        let members = self.members.values().take(MAX_MEMBERS).cloned();
        let mut roster = Roster::new(members, self.stewards.entries().to_vec());
        if roster.members.values().any(has_no_address) {
            self.restore_addresses(&mut roster);
        }
        self.lost.apply(&mut roster);
        roster
    }

    /// A Node can lose its addresses for a while, for example when the cloud does not answer. Its host is then still
    /// reached at the last ones. They come from the ConfigMaps, so all stewards find the same.
    fn restore_addresses(&self, roster: &mut Roster) {
        let mut last = self.roster_maps.members();
        let lost = roster
            .members
            .iter_mut()
            .filter(|(_, member)| has_no_address(member));
        for (id, member) in lost {
            member.addresses = last.remove(id).map(|last| last.addresses).unwrap_or_default();
        }
    }

    /// The next write, if it is due.
    pub fn poll(&mut self, now: Instant) -> Option<ConfigMapWrite> {
        if self.in_flight.is_some() || now < self.retry_at {
            return None;
        }
        let small = self.steward_write(now).into_iter().chain(self.ledger_write());
        let mut due = small.filter(|(at, _)| now >= *at).map(|(_, write)| write);
        // The pause comes last, so that a refusal of it holds nothing else up.
        let write = due.next().or_else(|| self.roster_write(now));
        let write = write.or_else(|| self.lost_pause.clone())?;
        self.in_flight = Some(write.name);
        if write.name == names::STEWARDS {
            self.stewards.start_write(now);
        }
        Some(write)
    }

    /// When [`Self::poll`] should be called next.
    #[must_use]
    pub fn poll_timeout(&self, now: Instant) -> Instant {
        if self.in_flight.is_some() {
            return Instant::NEVER;
        }
        let small = self.steward_write(now).into_iter().chain(self.ledger_write());
        let writes = small.map(|(at, _)| at).chain(self.roster_write_at());
        let writes = writes.chain(self.lost_pause.as_ref().map(|_| now));
        let silence = self.stewards.next_silence(now);
        let times = writes.map(|at| at.max(self.retry_at)).chain(silence);
        times.min().unwrap_or(Instant::NEVER)
    }

    /// When this steward writes what the ones before it have not written.
    fn turn(&self) -> Instant {
        self.changed_at + TURN * self.stewards.rank()
    }

    /// The necessary write of the list of stewards, and when this steward may send it.
    fn steward_write(&self, now: Instant) -> Option<(Instant, ConfigMapWrite)> {
        let state = self.maps.get(names::STEWARDS)?.as_ref();
        let wanted = self.stewards.wanted(now);
        if wanted == self.stewards.entries() && state.is_some_and(|state| state.text.is_some()) {
            return None;
        }
        // A steward adds itself at once. For other changes, it waits for its turn. That turn must come although the
        // ledger changes all the time, as those before this steward may be the silent ones.
        let at = if self.stewards.lists_own() {
            let overdue = self.stewards.overdue_since(now);
            self.turn()
                .min(overdue.map_or(Instant::NEVER, |since| since + TURN * self.stewards.rank()))
        } else {
            self.stewards.add_own_at(now)
        };
        let text = shard::encode_stewards(&Roster::new([], wanted));
        let data = Some((shard::STEWARDS, text));
        Some((at, ConfigMapWrite::of(names::STEWARDS, state, data)))
    }

    /// The creation of the ledger, and when this steward may send it.
    fn ledger_write(&self) -> Option<(Instant, ConfigMapWrite)> {
        let is_missing = self.mode == Mode::Enforce && self.maps.get(names::LEDGER) == Some(&None);
        is_missing.then(|| (self.turn(), ConfigMapWrite::of(names::LEDGER, None, None)))
    }

    /// When this steward checks the ConfigMaps with the members, if that is necessary.
    fn roster_write_at(&self) -> Option<Instant> {
        let needs_check = self.synced && self.roster_maps.needs_check();
        needs_check.then(|| self.turn().max(self.held_until) + BATCH)
    }

    /// When the pace, and the stewards before this one, allow it to write members.
    fn roster_allowed_at(&self) -> Instant {
        let lag = self.lag();
        if lag == Lag::Harmful || self.roster_maps.is_writing() {
            return Instant(0);
        }
        // Agents that start now have no roster, so a broken one is not paced.
        let for_first = if self.is_roster_whole() {
            self.pace.allowed_at(lag)
        } else {
            self.pace.written_at
        };
        for_first + self.pace.slow_write().max(TURN) * self.stewards.rank()
    }

    fn roster_write(&mut self, now: Instant) -> Option<ConfigMapWrite> {
        self.roster_write_at().filter(|at| now >= *at)?;
        self.held_until = self.roster_allowed_at();
        if now < self.held_until {
            self.has_new_nodes = false;
            return None;
        }
        if self.roster_maps.needs_roster() {
            let roster = self.roster();
            self.roster_maps.set_roster(&roster, self.members.len());
        }
        let write = self.roster_maps.next_write();
        self.has_new_nodes &= write.is_some();
        write
    }
}

#[cfg(test)]
mod tests;
