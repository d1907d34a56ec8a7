//! The addresses of dead pods at which this host refuses connections. Stewards send them in [`RefusalList`], and the
//! kernel's packet filter applies them.
//!
//! Each steward sends its own lists. So the refusals stay if one steward dies, and an address is refused as long as one
//! list has it. A refusal must never outlast its reason. It ends with the first of these events:
//!
//! - A steward sends an empty list, as it hears the host again.
//! - A packet from the address arrives. The packet filter then removes the address itself. Its new owner may only listen, so
//!   the agent pings the addresses in turn. This does not hold for the scope `Surplus`, whose pods are alive.
//! - No list has arrived for [`REFUSED_FOR`]. For a list that only asks for redraws, its first arrival counts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use crate::caps::{Cap, CapCounts};
use crate::identity::MemberId;
use crate::message::refusal_list::{ListKind, REFUSED_FOR, RefusalList, RefusalScope, RefusedAddress};
use crate::pod_ranges::PodRanges;
use crate::time::Instant;

/// Maximum number of refused addresses. Further ones get no refusal, so their clients wait as they did before.
pub const MAX_REFUSED: usize = 4_096;

/// Maximum number of dead hosts whose lists of one kind are kept. It is the budget of the largest cluster.
const MAX_HOSTS: usize = 1_000;

/// The same addresses are not applied again within this time. All stewards send their lists at about the same moment.
const FRESH_FOR: Duration = Duration::from_secs(1);

/// Pings begin this long after the first refusal. Until then, a network plugin hardly gives an address away.
const PING_AFTER: Duration = Duration::from_secs(20);

/// Pause between two pings, whatever the number of addresses, because all agents ping the same ones.
const PING_INTERVAL: Duration = Duration::from_secs(1);

/// The refused addresses.
pub type RefusedAddresses = BTreeMap<IpAddr, RefusalScope>;

/// The newest list of one steward about one host.
#[derive(Clone, Debug)]
struct StewardList {
    /// The steward's clock when it made the list.
    sent_at: Instant,
    /// It expires [`REFUSED_FOR`] after this time.
    received_at: Instant,
    parts: BTreeMap<u8, Vec<RefusedAddress>>,
}

/// The lists of all stewards about one dead host.
#[derive(Clone, Debug, Default)]
struct DeadHost {
    /// By steward.
    lists: BTreeMap<MemberId, StewardList>,
    /// Addresses that have sent a packet since this host died. Other pods use them, or the host is back.
    heard: BTreeSet<IpAddr>,
}

impl DeadHost {
    fn addresses(&self) -> impl Iterator<Item = &RefusedAddress> {
        let parts = self.lists.values().flat_map(|list| list.parts.values());
        parts
            .flatten()
            .filter(|refused| !self.heard.contains(&refused.address))
    }
}

/// The refusals of one host.
#[derive(Clone, Debug, Default)]
pub struct Refusals {
    pod_ranges: PodRanges,
    node_addresses: BTreeSet<IpAddr>,
    hosts: BTreeMap<(ListKind, MemberId), DeadHost>,
    can_redraw: bool,
    /// The addresses that the packet filter got at `applied_at`.
    applied: RefusedAddresses,
    applied_at: Instant,
    /// The last address that was pinged, and when the next one is.
    pinged: Option<IpAddr>,
    ping_at: Instant,
    /// Whether the last result of [`Self::wanted`] had no room for an address.
    is_full: bool,
    caps: CapCounts,
}

impl Refusals {
    /// Refuses only addresses that these ranges cover.
    #[must_use]
    pub fn new(pod_ranges: PodRanges) -> Self {
        Self {
            pod_ranges,
            ..Self::default()
        }
    }

    /// Sets the addresses of all Nodes. They are never refused: pods in the network of a Node share its address with
    /// its agent, and a refusal would hide the host from its observers.
    pub fn set_node_addresses(&mut self, addresses: impl IntoIterator<Item = IpAddr>) {
        self.node_addresses = addresses.into_iter().collect();
    }

    /// Sets whether this host can redraw. Otherwise, the scope `Redraw` is not wanted.
    pub const fn set_can_redraw(&mut self, can_redraw: bool) {
        self.can_redraw = can_redraw;
    }

    /// Handles a part of a list. The steward's clock showed `sent_at` when it made the list. Returns whether the part is
    /// new.
    pub fn handle_list(&mut self, from: MemberId, sent_at: Instant, list: RefusalList, now: Instant) -> bool {
        let key = (list.kind, list.subject);
        let of_kind = self.hosts.keys().filter(|(kind, _)| *kind == list.kind);
        if !self.hosts.contains_key(&key) && of_kind.count() >= MAX_HOSTS {
            self.caps.note(list.kind.cap());
            return false;
        }
        let host = self.hosts.entry(key).or_default();
        let known = host.lists.entry(from).or_insert_with(|| StewardList {
            sent_at,
            received_at: now,
            parts: BTreeMap::new(),
        });
        if sent_at < known.sent_at {
            return false;
        }
        known.sent_at = sent_at;
        if list.kind == ListKind::Reject || known.parts.is_empty() {
            known.received_at = now;
        }
        if list.is_end() {
            host.heard.clear();
            host.lists.values_mut().for_each(|list| list.parts.clear());
        } else {
            known.parts.retain(|part, _| *part < list.parts);
            known.parts.insert(list.part, list.addresses);
        }
        true
    }

    /// The addresses that the packet filter got last.
    pub fn applied(&self) -> impl Iterator<Item = IpAddr> {
        self.applied.keys().copied()
    }

    /// Handles the addresses that the packet filter still refuses. The others have sent a packet.
    pub fn handle_remaining(&mut self, remaining: &BTreeSet<IpAddr>, now: Instant) {
        if now.since(self.applied_at) >= REFUSED_FOR {
            return;
        }
        let heard = self.applied.keys().filter(|address| !remaining.contains(address));
        for address in heard {
            for host in self.hosts.values_mut() {
                if host.addresses().any(|refused| refused.address == *address) {
                    host.heard.insert(*address);
                }
            }
        }
    }

    /// Returns the addresses for the packet filter. When it refuses them, call [`Self::note_applied`].
    #[must_use]
    pub fn wanted(&mut self, now: Instant) -> RefusedAddresses {
        for host in self.hosts.values_mut() {
            host.lists
                .retain(|_, list| now.since(list.received_at) < REFUSED_FOR);
        }
        self.hosts.retain(|_, host| !host.lists.is_empty());
        let mut wanted = RefusedAddresses::new();
        self.is_full = false;
        for refused in self.hosts.values().flat_map(DeadHost::addresses) {
            let has_room = wanted.len() < MAX_REFUSED || wanted.contains_key(&refused.address);
            let is_of_pod =
                self.pod_ranges.covers(refused.address) && !self.node_addresses.contains(&refused.address);
            let is_wanted = is_of_pod && (self.can_redraw || refused.scope > RefusalScope::Redraw);
            self.is_full |= is_wanted && !has_room;
            if is_wanted && has_room {
                let scope = wanted.entry(refused.address).or_insert(refused.scope);
                *scope = (*scope).max(refused.scope);
            }
        }
        wanted
    }

    /// Whether the packet filter has just got all that is wanted, so that it needs no change.
    pub fn is_fresh(&mut self, now: Instant) -> bool {
        now.since(self.applied_at) < FRESH_FOR && self.wanted(now) == self.applied
    }

    /// Notes that the packet filter refuses these addresses from now on. Returns those that are new, or have a new scope.
    pub fn note_applied(&mut self, refused: RefusedAddresses, now: Instant) -> RefusedAddresses {
        let before = std::mem::replace(&mut self.applied, refused);
        self.applied_at = now;
        if self.is_full {
            self.caps.note(Cap::AgentAddresses);
        }
        if before.is_empty() {
            self.ping_at = now + PING_AFTER;
        }
        let is_new = |(address, scope): &(&IpAddr, &RefusalScope)| before.get(*address) != Some(*scope);
        let new = self.applied.iter().filter(is_new);
        new.map(|(address, scope)| (*address, *scope)).collect()
    }

    /// How often a list or an address has found no room.
    #[must_use]
    pub const fn caps(&self) -> &CapCounts {
        &self.caps
    }

    /// The address to ping now, if one is due.
    pub fn poll_ping(&mut self, now: Instant) -> Option<IpAddr> {
        if now < self.next_ping_at() {
            return None;
        }
        let later = self.applied().find(|address| Some(*address) > self.pinged);
        self.pinged = later.or_else(|| self.applied().next());
        self.ping_at = now + PING_INTERVAL;
        self.pinged
    }

    /// When the next ping is due.
    #[must_use]
    pub fn next_ping_at(&self) -> Instant {
        if self.applied.is_empty() {
            Instant::NEVER
        } else {
            self.ping_at
        }
    }

    /// When [`Self::wanted`] changes next, as a list expires.
    #[must_use]
    pub fn poll_timeout(&self) -> Instant {
        let lists = self.hosts.values().flat_map(|host| host.lists.values());
        let ends = lists.map(|list| list.received_at + REFUSED_FOR);
        ends.min().unwrap_or(Instant::NEVER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::IncidentId;

    const HOST: MemberId = MemberId(7);
    const STEWARDS: [MemberId; 2] = [MemberId(1), MemberId(2)];
    const START: Instant = Instant(1_000_000_000_000);

    fn address(last: u8) -> IpAddr {
        IpAddr::from([10, 1, 0, last])
    }

    fn at(seconds: u64) -> Instant {
        START + Duration::from_secs(seconds)
    }

    fn list(part: u8, parts: u8, addresses: &[u8]) -> RefusalList {
        let dead = |last: &u8| RefusedAddress {
            address: address(*last),
            scope: RefusalScope::New,
        };
        RefusalList {
            kind: ListKind::Reject,
            subject: HOST,
            incident: IncidentId(1),
            part,
            parts,
            addresses: addresses.iter().map(dead).collect(),
        }
    }

    /// Applies what is wanted, and returns it.
    fn refused(refusals: &mut Refusals, now: Instant) -> Vec<IpAddr> {
        let wanted = refusals.wanted(now);
        let _new = refusals.note_applied(wanted.clone(), now);
        wanted.into_keys().collect()
    }

    #[test]
    fn newer_list_replaces_all_parts_of_an_older_one() {
        let mut refusals = Refusals::default();
        for (part, last) in [(0, 1), (1, 2)] {
            assert!(refusals.handle_list(STEWARDS[0], at(0), list(part, 2, &[last]), at(0)));
        }
        assert_eq!(refused(&mut refusals, at(0)), [address(1), address(2)]);
        assert!(refusals.handle_list(STEWARDS[0], at(1), list(0, 1, &[3]), at(1)));
        assert!(
            !refusals.handle_list(STEWARDS[0], at(0), list(1, 2, &[2]), at(1)),
            "it is late"
        );
        assert_eq!(refused(&mut refusals, at(1)), [address(3)]);
    }

    #[test]
    fn addresses_are_pinged_in_turn_while_they_are_refused() {
        let mut refusals = Refusals::default();
        for seconds in [0, 10] {
            refusals.handle_list(STEWARDS[0], at(seconds), list(0, 1, &[1, 2]), at(seconds));
            refused(&mut refusals, at(seconds));
        }
        assert_eq!(
            [19, 20, 20, 21, 22].map(|seconds| refusals.poll_ping(at(seconds))),
            [None, Some(1), None, Some(2), Some(1)].map(|last| last.map(address))
        );
        refused(&mut refusals, at(40));
        assert_eq!(refusals.next_ping_at(), Instant::NEVER);
    }

    #[test]
    fn empty_list_of_any_steward_ends_all_refusals() {
        let mut refusals = Refusals::default();
        for steward in STEWARDS {
            refusals.handle_list(steward, at(0), list(0, 1, &[1]), at(0));
        }
        refusals.handle_list(STEWARDS[1], at(3), list(0, 1, &[]), at(3));
        assert_eq!(refused(&mut refusals, at(3)), [] as [IpAddr; 0]);
    }

    /// The packet filter did not accept the second address. So nobody knows whether it was heard.
    #[test]
    fn address_that_was_never_applied_was_not_heard() {
        let mut refusals = Refusals::default();
        refusals.handle_list(STEWARDS[0], at(0), list(0, 1, &[1]), at(0));
        refused(&mut refusals, at(0));
        refusals.handle_list(STEWARDS[0], at(1), list(0, 1, &[1, 2]), at(1));
        assert_eq!(refusals.wanted(at(1)).len(), 2);
        refusals.handle_remaining(&[address(1)].into(), at(2));
        assert_eq!(refused(&mut refusals, at(2)), [address(1), address(2)]);
    }

    #[test]
    fn same_list_of_another_steward_needs_no_change() {
        let mut refusals = Refusals::default();
        refusals.handle_list(STEWARDS[0], at(0), list(0, 1, &[1]), at(0));
        refused(&mut refusals, at(0));
        refusals.handle_list(STEWARDS[1], at(0), list(0, 1, &[1]), at(0));
        assert!(refusals.is_fresh(at(0)));
        assert!(!refusals.is_fresh(at(10)), "a renewal restarts the timeouts");
        refusals.handle_list(STEWARDS[1], at(0), list(0, 1, &[1, 2]), at(0));
        assert!(!refusals.is_fresh(at(0)));
    }

    #[test]
    fn late_part_brings_nothing_back_after_the_end() {
        let mut refusals = Refusals::default();
        refusals.handle_list(STEWARDS[0], at(0), list(0, 1, &[1]), at(0));
        refusals.handle_list(STEWARDS[0], at(3), list(0, 1, &[]), at(3));
        refusals.handle_list(STEWARDS[0], at(0), list(0, 1, &[1]), at(4));
        assert_eq!(refused(&mut refusals, at(4)), [] as [IpAddr; 0]);
    }

    #[test]
    fn new_scope_of_an_address_is_reported_once() {
        let mut refusals = Refusals::default();
        let scopes = [RefusalScope::New, RefusalScope::New, RefusalScope::All];
        let new = scopes.map(|scope| refusals.note_applied([(address(1), scope)].into(), at(0)).len());
        assert_eq!(new, [1, 0, 1]);
    }

    #[test]
    fn refusal_stays_while_one_steward_repeats_its_list() {
        let mut refusals = Refusals::default();
        refusals.handle_list(STEWARDS[0], at(0), list(0, 1, &[1]), at(0));
        // The clocks of stewards cannot be compared.
        assert!(refusals.handle_list(STEWARDS[1], Instant(5), list(0, 1, &[1]), at(20)));
        assert_eq!(refusals.poll_timeout(), at(30));
        assert_eq!(refused(&mut refusals, at(49)), [address(1)]);
        assert_eq!(refused(&mut refusals, at(50)), [] as [IpAddr; 0]);
        assert_eq!(refusals.poll_timeout(), Instant::NEVER);
    }

    #[test]
    fn address_that_was_heard_is_refused_again_only_after_another_death() {
        let mut refusals = Refusals::default();
        refusals.handle_list(STEWARDS[0], at(0), list(0, 1, &[1, 2]), at(0));
        refused(&mut refusals, at(0));
        refusals.handle_remaining(&[address(2)].into(), at(10));
        refusals.handle_list(STEWARDS[0], at(10), list(0, 1, &[1, 2]), at(10));
        assert_eq!(refused(&mut refusals, at(10)), [address(2)]);
        refusals.handle_list(STEWARDS[0], at(11), list(0, 1, &[]), at(11));
        refusals.handle_list(STEWARDS[0], at(12), list(0, 1, &[1, 2]), at(12));
        assert_eq!(refused(&mut refusals, at(12)), [address(1), address(2)]);
    }

    /// After a standstill of this host, the packet filter has dropped all addresses, though none was heard.
    #[test]
    fn expired_address_was_not_heard() {
        let mut refusals = Refusals::default();
        refusals.handle_list(STEWARDS[0], at(0), list(0, 1, &[1]), at(0));
        refused(&mut refusals, at(0));
        refusals.handle_list(STEWARDS[0], at(40), list(0, 1, &[1]), at(40));
        refusals.handle_remaining(&BTreeSet::new(), at(40));
        assert_eq!(refused(&mut refusals, at(40)), [address(1)]);
    }

    #[test]
    fn address_of_a_node_is_never_refused() {
        let mut refusals = Refusals::default();
        refusals.set_node_addresses([address(1)]);
        refusals.handle_list(STEWARDS[0], at(0), list(0, 1, &[1, 2]), at(0));
        assert_eq!(refused(&mut refusals, at(0)), [address(2)]);
    }

    #[test]
    fn public_address_is_not_refused_by_default() {
        let mut refusals = Refusals::default();
        let mut pods = list(0, 1, &[1, 2]);
        if let Some(pod) = pods.addresses.first_mut() {
            pod.address = IpAddr::from([8, 8, 8, 8]);
        }
        refusals.handle_list(STEWARDS[0], at(0), pods, at(0));
        assert_eq!(refused(&mut refusals, at(0)), [address(2)]);
    }

    #[test]
    fn global_address_is_refused_only_inside_the_pod_ranges() -> Result<(), String> {
        let mut refusals = Refusals::new(PodRanges::parse("2001:db8:1::/48")?);
        let [inside, outside] = [1, 2].map(|net| IpAddr::from([0x2001, 0xdb8, net, 0, 0, 0, 0, 1]));
        let mut pods = list(0, 1, &[1, 2]);
        for (pod, address) in pods.addresses.iter_mut().zip([inside, outside]) {
            pod.address = address;
        }
        refusals.handle_list(STEWARDS[0], at(0), pods, at(0));
        assert_eq!(refused(&mut refusals, at(0)), [inside]);
        Ok(())
    }

    #[test]
    fn number_of_refused_addresses_is_limited() {
        let mut refusals = Refusals::default();
        for host in 0..=100_u8 {
            let addresses = (0..48).map(|last| RefusedAddress {
                address: IpAddr::from([10, 2, host, last]),
                scope: RefusalScope::All,
            });
            let pods = RefusalList {
                kind: ListKind::Reject,
                subject: MemberId(u64::from(host) + 1),
                incident: IncidentId(1),
                part: 0,
                parts: 1,
                addresses: addresses.collect(),
            };
            refusals.handle_list(STEWARDS[0], at(0), pods, at(0));
        }
        let wanted = refusals.wanted(at(0));
        assert_eq!(wanted.len(), MAX_REFUSED);
        assert!(wanted.values().all(|scope| *scope == RefusalScope::All));
        let _new = refusals.note_applied(wanted, at(0));
        assert_eq!(refusals.caps().get(Cap::AgentAddresses), 1);
        assert!(refused(&mut refusals, at(60)).is_empty());
        assert_eq!(refusals.caps().get(Cap::AgentAddresses), 1, "there is room again");
    }

    fn redraws(addresses: &[u8]) -> RefusalList {
        let mut list = list(0, 1, addresses);
        list.kind = ListKind::Redraw;
        list.addresses
            .iter_mut()
            .for_each(|dead| dead.scope = RefusalScope::Redraw);
        list
    }

    #[test]
    fn redraws_neither_weaken_nor_end_a_refusal() {
        let mut refusals = Refusals::default();
        let (rejected, redrawn) = (
            (address(1), RefusalScope::New),
            (address(2), RefusalScope::Redraw),
        );
        refusals.handle_list(STEWARDS[0], at(1), redraws(&[1, 2]), at(1));
        refusals.handle_list(STEWARDS[0], at(0), list(0, 1, &[1]), at(1));
        assert_eq!(refusals.wanted(at(1)), [rejected].into());
        refusals.set_can_redraw(true);
        assert_eq!(refusals.wanted(at(1)), [rejected, redrawn].into());
        refusals.handle_list(STEWARDS[0], at(2), redraws(&[]), at(2));
        assert_eq!(refusals.wanted(at(2)), [rejected].into());
    }

    #[test]
    fn changed_list_does_not_prolong_redraws() {
        let mut refusals = Refusals::default();
        refusals.set_can_redraw(true);
        refusals.handle_list(STEWARDS[0], at(0), redraws(&[1, 2]), at(0));
        refusals.handle_list(STEWARDS[0], at(20), redraws(&[1]), at(20));
        assert_eq!(refused(&mut refusals, at(29)), [address(1)]);
        assert_eq!(refused(&mut refusals, at(30)), [] as [IpAddr; 0]);
    }
}
