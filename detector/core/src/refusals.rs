//! The addresses of dead pods at which this host refuses connections. Stewards send them in [`RefusalList`], and the
//! kernel's packet filter applies them.
//!
//! Each steward sends its own lists. So the refusals stay if one steward dies, and an address is refused as long as one
//! list has it. A refusal must never outlast its reason. It ends with the first of these events:
//!
//! - A steward sends an empty list, as it hears the host again.
//! - A packet from the address arrives. The packet filter then removes the address itself. Its new owner may only listen, so
//!   the agent pings the addresses in turn. This does not hold for the scope `Surplus`, whose pods are alive.
//! - An API server answers one of the agent's [own tries](crate::port_tries).
//! - No list has arrived for [`REFUSED_FOR`]. For a list that only asks for redraws, its first arrival counts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crate::caps::{Cap, CapCounts};
use crate::identity::MemberId;
use crate::message::refusal_list::{ListKind, REFUSED_FOR, RefusalList, RefusalScope, RefusedAddress};
use crate::pod_ranges::PodRanges;
use crate::port_tries::{MAX_TRIED, PortTries};
use crate::time::Instant;

/// Maximum number of refused addresses, and of refused ports. Further ones get no refusal, so their clients wait as they did before.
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

/// All that a host refuses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Refused {
    /// The addresses of pods.
    pub addresses: RefusedAddresses,
    /// Single TCP ports, of these pods or of Nodes. Any packet from the address ends their refusal too.
    pub ports: BTreeMap<SocketAddr, RefusalScope>,
}

impl Refused {
    /// Number of addresses and ports.
    #[must_use]
    pub fn len(&self) -> usize {
        self.addresses.len() + self.ports.len()
    }

    /// Whether nothing is refused.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// All addresses, also those of single ports.
    #[must_use]
    pub fn all_addresses(&self) -> BTreeSet<IpAddr> {
        self.with_scope(RefusalScope::Surplus)
    }

    /// The addresses that have at least this scope, as a whole or at one port.
    #[must_use]
    pub fn with_scope(&self, least: RefusalScope) -> BTreeSet<IpAddr> {
        let whole = self.addresses.iter().map(|(address, scope)| (*address, scope));
        let all = whole.chain(self.ports.iter().map(|(port, scope)| (port.ip(), scope)));
        all.filter_map(|(address, scope)| (*scope >= least).then_some(address))
            .collect()
    }

    /// The scope for the packets to this port.
    #[must_use]
    pub fn scope_at(&self, to: SocketAddr) -> Option<RefusalScope> {
        self.addresses.get(&to.ip()).max(self.ports.get(&to)).copied()
    }

    /// Whether the open connections to this port end.
    #[must_use]
    pub fn ends(&self, to: SocketAddr) -> bool {
        self.scope_at(to) >= Some(RefusalScope::All)
    }

    /// Removes all that has a lower scope.
    pub fn keep_from(&mut self, least: RefusalScope) {
        self.addresses.retain(|_, scope| *scope >= least);
        self.ports.retain(|_, scope| *scope >= least);
    }

    /// Takes over all addresses and ports of `newer`.
    pub fn extend(&mut self, newer: Self) {
        self.addresses.extend(newer.addresses);
        self.ports.extend(newer.ports);
    }

    /// Adds an entry, or raises its scope. Returns false if it would be one too many of its sort.
    fn raise(&mut self, entry: RefusedAddress, most: usize) -> bool {
        fn raise<K: Ord>(
            scopes: &mut BTreeMap<K, RefusalScope>,
            key: K,
            to: RefusalScope,
            most: usize,
        ) -> bool {
            let has_room = scopes.len() < most || scopes.contains_key(&key);
            if has_room {
                let scope = scopes.entry(key).or_insert(to);
                *scope = to.max(*scope);
            }
            has_room
        }
        match entry.port {
            None => raise(&mut self.addresses, entry.address, entry.scope, most),
            Some(port) => raise(&mut self.ports, (entry.address, port).into(), entry.scope, most),
        }
    }
}

impl<T: IntoIterator<Item = (IpAddr, RefusalScope)>> From<T> for Refused {
    fn from(addresses: T) -> Self {
        Self {
            addresses: addresses.into_iter().collect(),
            ports: BTreeMap::new(),
        }
    }
}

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
    /// The tries of the listed API servers.
    pub tries: PortTries,
    /// The addresses that the packet filter got at `applied_at`.
    applied: Refused,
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

    /// Sets the ranges, as this host has learned them.
    pub fn set_pod_ranges(&mut self, pod_ranges: PodRanges) {
        self.pod_ranges = pod_ranges;
    }

    /// Sets the addresses of all Nodes. They are never refused as a whole: pods in the network of a Node share its address with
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
        if list.kind.is_renewed() || known.parts.is_empty() {
            known.received_at = now;
        }
        if list.is_end() {
            host.heard.clear();
            let ended = host
                .lists
                .iter_mut()
                .filter(|(steward, _)| **steward == from || list.kind.end_is_for_all());
            ended.for_each(|(_, list)| list.parts.clear());
            if list.kind == ListKind::Reject {
                // Its steward may have died, and it must not apply to the next silence.
                self.hosts.remove(&(ListKind::Reset, list.subject));
            }
        } else {
            known.parts.retain(|part, _| *part < list.parts);
            known.parts.insert(list.part, list.addresses);
        }
        true
    }

    /// What the packet filter got last.
    #[must_use]
    pub const fn applied(&self) -> &Refused {
        &self.applied
    }

    /// Handles the addresses that the packet filter still refuses. The others have sent a packet.
    pub fn handle_remaining(&mut self, remaining: &BTreeSet<IpAddr>, now: Instant) {
        if now.since(self.applied_at) < REFUSED_FOR {
            for address in self.applied.all_addresses().difference(remaining) {
                self.handle_heard(*address);
            }
        }
    }

    /// Handles that this address has sent a packet.
    pub fn handle_heard(&mut self, address: IpAddr) {
        for host in self.hosts.values_mut() {
            if host.addresses().any(|refused| refused.address == address) {
                host.heard.insert(address);
            }
        }
    }

    /// Returns the addresses for the packet filter. When it refuses them, call [`Self::note_applied`].
    #[must_use]
    pub fn wanted(&mut self, now: Instant) -> Refused {
        for host in self.hosts.values_mut() {
            host.lists
                .retain(|_, list| now.since(list.received_at) < REFUSED_FOR);
        }
        self.hosts.retain(|_, host| !host.lists.is_empty());
        let mut wanted = Refused::default();
        self.is_full = false;
        for (&(kind, _), host) in &self.hosts {
            let most = if kind == ListKind::ApiServer {
                MAX_TRIED
            } else {
                MAX_REFUSED
            };
            for &entry in host.addresses() {
                if let Some(scope) = self.accepted_scope(kind, entry, &wanted) {
                    self.is_full |= !wanted.raise(RefusedAddress { scope, ..entry }, most);
                }
            }
        }
        let ports = wanted.ports.keys().copied();
        self.tries
            .set(ports.filter(|port| self.node_addresses.contains(&port.ip())));
        wanted
    }

    /// How much of an entry this host applies, after the lists of the `earlier` kinds.
    fn accepted_scope(
        &self,
        kind: ListKind,
        entry: RefusedAddress,
        earlier: &Refused,
    ) -> Option<RefusalScope> {
        let RefusedAddress { address, port, scope } = entry;
        let is_of_node = self.node_addresses.contains(&address);
        let is_of_pod = self.pod_ranges.covers(address) && !is_of_node;
        match kind {
            ListKind::Reject => is_of_pod.then_some(scope),
            ListKind::Redraw | ListKind::Surplus => (is_of_pod && self.can_redraw).then_some(scope),
            ListKind::ApiServer if self.tries.is_silent((address, port?).into()) => {
                is_of_node.then_some(scope)
            }
            ListKind::ApiServer => is_of_node.then_some(RefusalScope::Redraw),
            ListKind::Reset if port.is_some() => is_of_pod.then_some(scope),
            ListKind::Reset => (*earlier.addresses.get(&address)? >= RefusalScope::New).then_some(scope),
        }
    }

    /// Whether the packet filter has just got all that is wanted, so that it needs no change.
    pub fn is_fresh(&mut self, now: Instant) -> bool {
        now.since(self.applied_at) < FRESH_FOR && self.wanted(now) == self.applied
    }

    /// Notes that the packet filter refuses these addresses from now on. Returns those that are new, or have a new scope.
    pub fn note_applied(&mut self, refused: Refused, now: Instant) -> Refused {
        let before = std::mem::replace(&mut self.applied, refused);
        self.applied_at = now;
        if self.is_full {
            self.caps.note(Cap::AgentAddresses);
        }
        if before.addresses.is_empty() {
            self.ping_at = now + PING_AFTER;
        }
        let mut new = self.applied.clone();
        new.addresses
            .retain(|address, scope| before.addresses.get(address) != Some(scope));
        new.ports
            .retain(|port, scope| before.ports.get(port) != Some(scope));
        new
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
        let mut addresses = self.applied.addresses.keys().copied();
        let later = addresses.clone().find(|address| Some(*address) > self.pinged);
        self.pinged = later.or_else(|| addresses.next());
        self.ping_at = now + PING_INTERVAL;
        self.pinged
    }

    /// When the next ping is due.
    #[must_use]
    pub fn next_ping_at(&self) -> Instant {
        if self.applied.addresses.is_empty() {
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
        let dead = |last: &u8| RefusedAddress::whole(address(*last), RefusalScope::New);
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
        wanted.addresses.into_keys().collect()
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
            let addresses = (0..48)
                .map(|last| RefusedAddress::whole(IpAddr::from([10, 2, host, last]), RefusalScope::All));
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
        assert!(wanted.addresses.values().all(|scope| *scope == RefusalScope::All));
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

    /// Each steward lists only the surplus pods of the ReplicaSets that it has settled.
    #[test]
    fn end_of_a_surplus_leaves_that_of_another_steward_until_it_expires() {
        let mut refusals = Refusals::default();
        refusals.set_can_redraw(true);
        let mut send = |steward, addresses: &[u8], now| {
            let surplus = |last: &u8| RefusedAddress::whole(address(*last), RefusalScope::Surplus);
            let entries = Vec::from_iter(addresses.iter().map(surplus));
            for list in RefusalList::split(ListKind::Surplus, HOST, IncidentId(1), &entries) {
                refusals.handle_list(steward, now, list, now);
            }
        };
        send(STEWARDS[0], &[1], at(0));
        send(STEWARDS[1], &[2], at(0));
        send(STEWARDS[1], &[], at(10));
        assert_eq!(refused(&mut refusals, at(10)), [address(1)]);
        assert_eq!(refused(&mut refusals, at(30)), [] as [IpAddr; 0]);
    }

    fn tell(refusals: &mut Refusals, kind: ListKind, entries: &[RefusedAddress]) {
        for list in RefusalList::split(kind, HOST, IncidentId(1), entries) {
            refusals.handle_list(STEWARDS[0], at(0), list, at(0));
        }
    }

    #[test]
    fn whole_pod_is_reset_only_while_rejected_but_a_port_by_itself() {
        let (mut refusals, port) = (Refusals::default(), (address(1), 80).into());
        let resets = [
            RefusedAddress::port(port, RefusalScope::All),
            RefusedAddress::whole(address(2), RefusalScope::BothWays),
        ];
        let rejected = list(0, 1, &[1, 2]).addresses;
        tell(&mut refusals, ListKind::Reset, &resets);
        let wanted = refusals.wanted(at(0));
        assert!(wanted.addresses.is_empty());
        assert_eq!(wanted.ports, [(port, RefusalScope::All)].into());
        let mut of_node = refusals.clone();
        of_node.set_node_addresses([address(1)]);
        assert!(of_node.wanted(at(0)).is_empty());
        tell(&mut refusals, ListKind::Reject, &rejected);
        let wanted = refusals.wanted(at(0));
        assert!(wanted.ends(port) && !wanted.ends((address(1), 81).into()));
        assert_eq!(wanted.with_scope(RefusalScope::BothWays), [address(2)].into());
        tell(&mut refusals, ListKind::Reject, &[]);
        tell(&mut refusals, ListKind::Reject, &rejected);
        assert_eq!(refusals.wanted(at(0)).with_scope(RefusalScope::All), [].into());
    }

    #[test]
    fn api_server_is_reset_only_while_own_tries_get_no_answer() {
        let (mut refusals, port) = (Refusals::default(), (address(1), 6443).into());
        let list = [RefusedAddress::port(port, RefusalScope::All)];
        tell(&mut refusals, ListKind::ApiServer, &list);
        assert!(refusals.wanted(at(0)).is_empty(), "no Node has this address");
        refusals.set_node_addresses([address(1)]);
        assert_eq!(refusals.wanted(at(0)).scope_at(port), Some(RefusalScope::Redraw));
        for (ms, is_sent, ends) in [
            (0, true, false),
            (200, true, false),
            (400, true, false),
            (600, true, true),
            (1_600, true, true),
            (2_600, false, false),
        ] {
            let now = START + Duration::from_millis(ms);
            assert_eq!(refusals.tries.poll_timeout().max(START), now);
            assert_eq!(refusals.tries.due(now), Some(port));
            refusals.tries.note_try(port, is_sent, now);
            assert_eq!(refusals.wanted(now).ends(port), ends, "{ms} ms");
        }
        let end = RefusalList::split(ListKind::ApiServer, HOST, IncidentId(1), &[]).remove(0);
        refusals.handle_list(STEWARDS[1], at(3), end, at(3));
        assert_eq!(refusals.wanted(at(3)).len(), 1, "that steward may be cut off");
        refusals.handle_heard(address(1));
        tell(&mut refusals, ListKind::ApiServer, &list);
        assert!(refusals.wanted(at(3)).is_empty());
        assert_eq!(refusals.tries.poll_timeout(), Instant::NEVER);
    }

    #[test]
    fn false_list_cannot_make_the_agent_scan_a_node() {
        let mut refusals = Refusals::default();
        refusals.set_node_addresses([address(1)]);
        let ports = (1..1_000).map(|port| RefusedAddress::port((address(1), port).into(), RefusalScope::All));
        tell(&mut refusals, ListKind::ApiServer, &Vec::from_iter(ports));
        assert_eq!(refusals.wanted(at(0)).len(), MAX_TRIED);
    }
}
