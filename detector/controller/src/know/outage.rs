//! The members that are silent together, and what the API server has heard of them.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use detector_core::identity::MemberId;
use detector_core::judge::{Extent, Roll};
use detector_core::profile::{DIED_APART, WIDE_OUTAGE};
use detector_core::time::Instant;

/// A host that the others have left alone behind a firewall gets this time to tell the API server that it lives.
pub(crate) const ALONE_WAIT: Duration = Duration::from_secs(3);

/// The Leases are listed for this time after a delete has asked for them. It asks again after each list.
pub(crate) const LEASES_AWAITED: Duration = Duration::from_secs(15);

/// The members that are silent, if there are several or their observers cannot decide.
#[derive(Debug, Default)]
pub(crate) struct Outage {
    /// Each with its last sign of life.
    pub(crate) members: BTreeMap<MemberId, Instant>,
    pub(crate) extent: Extent,
    pub(crate) roll: Roll,
    /// When the judge has last said so.
    pub(crate) reported_at: Instant,
    /// Those whose kubelets have not renewed their Leases since these times, for a whole period.
    pub(crate) silent_kubelets: BTreeMap<MemberId, Instant>,
    /// Those for which the judge ends its hold: they have such a kubelet, or have missed a roll call.
    pub(crate) gone: BTreeMap<MemberId, Instant>,
    /// Whether one of the kubelets has renewed its Lease during the silence.
    pub(crate) has_living_kubelet: bool,
    /// Whether the Leases have shown an outage of the API server, or a renewal that may have been in flight.
    pub(crate) has_doubts: bool,
    /// When the annotation `alive` of each member last changed.
    pub(crate) spoke_at: BTreeMap<MemberId, Instant>,
    /// When this steward last acted although it missed most members.
    most_gone_at: Option<Instant>,
    /// Until when the last list of the Leases is recent enough for a delete.
    pub(crate) listed_until: Instant,
    /// Until when the Leases are listed, because a delete depends on them.
    pub(crate) awaited_until: Cell<Instant>,
    /// When the members last changed while a delete depended on the Leases.
    pub(crate) changed_at: Instant,
}

impl Outage {
    /// Handles the judge's list of silent members. Returns whether it has changed.
    pub(crate) fn set(
        &mut self,
        members: &[(MemberId, Instant)],
        extent: Extent,
        roll: Roll,
        now: Instant,
    ) -> bool {
        let members = BTreeMap::from_iter(members.iter().copied());
        let has_changed = extent != self.extent || !members.keys().eq(self.members.keys());
        self.note_most(now);
        let is_unheard = |member: &MemberId, since: &mut Instant| {
            members.get(member).is_some_and(|last_sign| last_sign < since)
        };
        self.silent_kubelets.retain(is_unheard);
        self.gone.retain(is_unheard);
        self.has_living_kubelet &= extent != Extent::UpToAThird;
        if has_changed && now < self.awaited_until.get() {
            self.changed_at = now;
        }
        (self.members, self.extent, self.reported_at) = (members, extent, now);
        let old_roll = std::mem::replace(&mut self.roll, roll);
        has_changed || old_roll.unheard.is_empty() != self.roll.unheard.is_empty()
    }

    /// Whether this member is silent, and its verdict needs the API server as a witness.
    pub(crate) fn needs_witness(&self, member: MemberId) -> bool {
        self.holds(member) || self.roll.undecided.contains(&member)
    }

    /// Whether the API server has heard a silent member in its silence, and has not missed its kubelet since.
    pub(crate) fn has_living_member(&self) -> bool {
        let lives =
            |member: &MemberId| self.has_spoken(*member) && !self.silent_kubelets.contains_key(member);
        self.has_living_kubelet || self.spoke_at.keys().any(lives)
    }

    /// Whether this member is silent, and has written the annotation `alive` since its last sign of life.
    pub(crate) fn has_spoken(&self, member: MemberId) -> bool {
        (self.members.get(&member)).is_some_and(|last_sign| self.spoke_at.get(&member) > Some(last_sign))
    }

    /// Handles that a member is heard again in the same boot. If it had missed a roll call, the others may live too.
    pub(crate) fn handle_return(&mut self, member: MemberId, now: Instant) {
        if self.gone.contains_key(&member) {
            self.note_most(now);
            self.gone
                .retain(|member, _| self.silent_kubelets.contains_key(member));
        }
    }

    /// Ends all verdicts that rest on silence at the API server.
    pub(crate) fn restore_hold(&mut self, now: Instant) {
        self.note_most(now);
        self.gone.clear();
    }

    fn note_most(&mut self, now: Instant) {
        self.most_gone_at = self.misses_most().then_some(now).or(self.most_gone_at);
    }

    fn misses_most(&self) -> bool {
        self.extent == Extent::Most && !self.gone.is_empty()
    }

    /// Until when this steward may be on the small side of a split. Its members return one by one, so that outlasts it.
    pub(crate) fn outnumbered_until(&self) -> Instant {
        match self.most_gone_at {
            _ if self.misses_most() => Instant::NEVER,
            at => at.map_or(Instant(0), |at| at + DIED_APART),
        }
    }

    /// Whether at most a third of the members are silent. Otherwise, stewards only do what they can undo.
    pub(crate) fn is_small(&self) -> bool {
        self.extent == Extent::UpToAThird
    }

    /// Whether so many members are silent that requests about each of them would be a flood.
    pub(crate) fn is_wide(&self) -> bool {
        self.members.len() > WIDE_OUTAGE
    }

    /// Whether this member is heard while over a third are silent. It then misses the probes of its dead observers, and tells
    /// the API server that it lives, although no firewall hides it.
    pub(crate) fn is_survived_by(&self, member: MemberId) -> bool {
        (self.extent == Extent::UpToHalf || self.misses_most()) && !self.members.contains_key(&member)
    }

    /// Whether this member is silent, and the judge may hold its verdict only because so many others are.
    pub(crate) fn holds(&self, member: MemberId) -> bool {
        !self.is_small() && self.members.contains_key(&member)
    }
}
