//! Finds hosts that cannot be told apart, usually because a machine was cloned. Silence then proves nothing, as the
//! probes for one host may reach the other.
//!
//! - **Two hosts use one Node.** The kubelets of both write its status, so the boot in there changes back and forth.
//! - **Two Nodes have one address.** DHCP servers give the same lease to machines with the same `/etc/machine-id`.
//!
//! The same machine id alone is no problem. Neither Kubernetes nor the mesh knows a host by it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use super::Roster;
use crate::identity::{BootId, MemberId};
use crate::time::Instant;

/// Number of earlier boots of each Node that are remembered. Several machines may be clones of one.
const EARLIER_BOOTS: usize = 4;

/// After the last change back to an earlier boot, the Node counts as shared for this time. Kubelets write a changed status
/// every 10 s.
const REMEMBERED: Duration = Duration::from_secs(300);

/// The boots that the status of one Node has named.
#[derive(Clone, Debug, Default)]
struct ReportedBoots {
    current: BootId,
    earlier: Vec<BootId>,
    /// When the status last changed back to an earlier boot.
    returned_at: Option<Instant>,
}

impl ReportedBoots {
    /// Notes the boot in a new status. Returns whether two hosts use the Node. A single change back is no proof: a virtual
    /// machine may have been reset to a snapshot.
    fn note(&mut self, boot: BootId, now: Instant) -> bool {
        if boot == self.current {
            return false;
        }
        let has_returned = self.earlier.contains(&boot);
        let is_repeated = has_returned && self.returned_at.is_some_and(|at| now.since(at) < REMEMBERED);
        if has_returned {
            self.returned_at = Some(now);
        }
        self.earlier.retain(|earlier| *earlier != boot);
        if self.earlier.len() == EARLIER_BOOTS {
            self.earlier.remove(0);
        }
        self.earlier.push(self.current);
        self.current = boot;
        is_repeated
    }
}

/// Knows the members whose hosts cannot be told from others.
#[derive(Clone, Debug, Default)]
pub struct SharedIdentities {
    boots: BTreeMap<MemberId, ReportedBoots>,
    /// Nodes that two hosts use, and until when this counts.
    by_boot: BTreeMap<MemberId, Instant>,
    /// Nodes whose kubelet is silent. Their addresses may belong to other hosts by now.
    lost: BTreeSet<MemberId>,
    /// Addresses of the members with a key. A virtual Node has no agent, and may have the address of the host on which its
    /// program runs.
    addresses: BTreeMap<MemberId, Vec<IpAddr>>,
    /// Members that have no address of their own. `None`: this must be checked again.
    by_address: Option<BTreeSet<MemberId>>,
    /// The result of the last call of [`Self::take_change`].
    last: BTreeSet<MemberId>,
}

impl SharedIdentities {
    /// Handles the status of a Node: the boot that its kubelet has reported, and whether this kubelet is silent.
    pub fn handle_status(&mut self, member: MemberId, boot: Option<BootId>, is_lost: bool, now: Instant) {
        if let Some(boot) = boot
            && self.boots.entry(member).or_default().note(boot, now)
        {
            self.by_boot.insert(member, now + REMEMBERED);
        }
        let has_changed = if is_lost {
            self.lost.insert(member)
        } else {
            self.lost.remove(&member)
        };
        if has_changed {
            self.by_address = None;
        }
    }

    /// Handles a new roster.
    pub fn set_roster(&mut self, roster: &Roster) {
        self.boots.retain(|member, _| roster.members.contains_key(member));
        self.by_boot
            .retain(|member, _| roster.members.contains_key(member));
        self.lost.retain(|member| roster.members.contains_key(member));
        let keyed = roster.keyed();
        self.addresses = keyed
            .map(|(id, member, _)| (id, member.addresses.clone()))
            .collect();
        self.by_address = None;
    }

    /// All members whose hosts cannot be told from others, if they have changed since the last call.
    pub fn take_change(&mut self, now: Instant) -> Option<Vec<MemberId>> {
        let by_address = self
            .by_address
            .take()
            .unwrap_or_else(|| self.without_own_address());
        self.by_boot.retain(|_, until| now < *until);
        let shared: BTreeSet<MemberId> = self.by_boot.keys().chain(&by_address).copied().collect();
        self.by_address = Some(by_address);
        (shared != self.last).then(|| {
            self.last.clone_from(&shared);
            shared.into_iter().collect()
        })
    }

    /// The members that share all their addresses. One address is enough to tell a host from others. Some Nodes also list
    /// a virtual address that moves.
    fn without_own_address(&self) -> BTreeSet<MemberId> {
        let used = || {
            self.addresses
                .iter()
                .filter(|(member, _)| !self.lost.contains(member))
        };
        let mut users: BTreeMap<IpAddr, usize> = BTreeMap::new();
        for address in used().flat_map(|(_, addresses)| addresses) {
            *users.entry(*address).or_default() += 1;
        }
        let is_shared = |address: &IpAddr| users.get(address).is_some_and(|users| *users > 1);
        let without_own =
            used().filter(|(_, addresses)| !addresses.is_empty() && addresses.iter().all(is_shared));
        without_own.map(|(member, _)| *member).collect()
    }
}

#[cfg(test)]
mod tests {

    use std::net::IpAddr;
    use std::time::Duration;

    use super::{REMEMBERED, SharedIdentities};
    use crate::identity::{BootId, MemberId};
    use crate::roster::{Member, PublicKey, Roster};
    use crate::time::Instant;

    const START: Instant = Instant(1_000_000_000_000);

    /// A roster of Nodes with these addresses. Their names are their positions.
    fn roster(nodes: &[&[u8]]) -> Roster {
        let member = |(number, last_bytes): (usize, &&[u8])| Member {
            name: number.to_string(),
            uid: number.to_string(),
            addresses: last_bytes
                .iter()
                .map(|last| IpAddr::from([10, 0, 0, *last]))
                .collect(),
            zone: String::new(),
            key: Some(PublicKey([1; 32])),
            control_plane: false,
            leaving: false,
        };
        Roster::new(nodes.iter().enumerate().map(member), vec![])
    }

    fn ids(numbers: &[usize]) -> Vec<MemberId> {
        let mut ids: Vec<MemberId> = numbers
            .iter()
            .map(|number| MemberId::of_node(&number.to_string()))
            .collect();
        ids.sort_unstable();
        ids
    }

    #[test]
    fn node_is_shared_when_its_boot_changes_back_and_forth() {
        let mut identities = SharedIdentities::default();
        identities.set_roster(&roster(&[&[1], &[2]]));
        let [shared, rebooting] = [0, 1].map(|number: usize| MemberId::of_node(&number.to_string()));
        let at = |seconds: u64| START + Duration::from_secs(seconds);
        // Each of two kubelets writes every 10 s. The other Node is reset to a snapshot once, and reboots often.
        for (second, boot, other, is_found) in [
            (0, 1, 1, false),
            (5, 2, 2, false),
            (10, 1, 1, false),
            (15, 2, 3, true),
            (20, 1, 4, true),
            (25, 1, 5, true),
        ] {
            identities.handle_status(shared, Some(BootId(boot)), false, at(second));
            identities.handle_status(rebooting, Some(BootId(other)), false, at(second));
            let change = identities.take_change(at(second));
            assert_eq!(change.is_some(), second == 15, "at {second} s");
            assert_eq!(identities.last.contains(&shared), is_found, "at {second} s");
            assert!(!identities.last.contains(&rebooting));
        }
        let end = at(20) + REMEMBERED;
        assert_eq!(identities.take_change(end.before(Duration::from_nanos(1))), None);
        assert_eq!(
            identities.take_change(end),
            Some(vec![]),
            "one of the hosts is gone"
        );
    }

    #[test]
    fn member_needs_one_address_of_its_own() {
        for (nodes, shared) in [
            (&[&[1][..], &[2], &[3]][..], &[][..]),
            (&[&[1], &[2], &[1]], &[0, 2]),
            // The second Node has only the virtual address of the first one.
            (&[&[1, 9], &[9], &[3]], &[1]),
            (&[&[1, 2], &[2, 1]], &[0, 1]),
            // Nobody can reach these.
            (&[&[], &[]], &[]),
        ] {
            let mut identities = SharedIdentities::default();
            identities.set_roster(&roster(nodes));
            let found = identities.take_change(START).unwrap_or_default();
            assert_eq!(found, ids(shared), "{nodes:?}");
        }
    }

    #[test]
    fn virtual_node_does_not_share_the_address_of_its_host() {
        let mut roster = roster(&[&[1], &[1]]);
        roster.members.values_mut().next().unwrap().key = None;
        let mut identities = SharedIdentities::default();
        identities.set_roster(&roster);
        assert_eq!(identities.take_change(START), None);
    }

    /// The DHCP server has given the address of a dead host to a new one. Nobody has deleted the old Node yet.
    #[test]
    fn address_of_a_lost_node_belongs_to_the_other_one() {
        let mut identities = SharedIdentities::default();
        identities.set_roster(&roster(&[&[1], &[1]]));
        assert_eq!(identities.take_change(START), Some(ids(&[0, 1])));
        let dead = MemberId::of_node("0");
        identities.handle_status(dead, None, true, START);
        assert_eq!(identities.take_change(START), Some(vec![]));
        identities.handle_status(dead, None, false, START);
        assert_eq!(identities.take_change(START), Some(ids(&[0, 1])));
    }

    #[test]
    fn deleted_node_is_forgotten() {
        let mut identities = SharedIdentities::default();
        identities.set_roster(&roster(&[&[1], &[1]]));
        assert_eq!(identities.take_change(START), Some(ids(&[0, 1])));
        identities.set_roster(&roster(&[&[1]]));
        assert_eq!(identities.take_change(START), Some(vec![]));
        assert_eq!(identities.take_change(START), None);
    }
}
