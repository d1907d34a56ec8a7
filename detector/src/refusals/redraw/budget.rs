//! The limits on redraws: for each packet, for each Service, and for each second.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use detector_core::time::Instant;

use super::packet::Packet;
use crate::refusals::family::TCP;

/// Number of packets that the agent takes from each lane in a second.
const PER_SECOND: u32 = 5_000;

/// The share of each address and port of a Service: packets in a second, and at once. Ten Services can use theirs in full.
pub(super) const SHARE: u32 = PER_SECOND / 10;
pub(super) const SHARE_BURST: u32 = 100;

/// A Service has only its share for the rest of a second in which so many of its clients have found no other pod.
const HOPELESS_CLIENTS: usize = 8;

/// A packet keeps this many hops for its way to the pod. Each draw costs one, and forwarding another. A pod that starts with 64
/// thus gets 28 redraws. If half of the endpoints are dead, that fails for one connection in 500 million.
const MIN_HOPS: u8 = 8;

/// A way from the rules to the agent. Each has its own buffer and budget, so a flood to one Service leaves the others their shares.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    /// For the packets within the [`SHARE`] of their Service.
    Share,
    /// For all others.
    Excess,
}

impl Lane {
    /// The numbers of its queues, from "nf" on. The second is for packets whose connection is in the conntrack table.
    pub(super) const fn queues(self) -> [u16; 2] {
        match self {
            Self::Share => [0x6e66, 0x6e67],
            Self::Excess => [0x6e68, 0x6e69],
        }
    }
}

/// The budget of one second.
#[derive(Debug)]
pub(super) struct Budget {
    pub(super) ends_at: Instant,
    taken: BTreeMap<Lane, u32>,
    /// For each Service, the clients of which a packet has used up its draws. Beyond the share, their next packets count only once.
    hopeless: BTreeMap<SocketAddr, BTreeSet<IpAddr>>,
}

impl Budget {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            ends_at: now + Duration::from_secs(1),
            taken: BTreeMap::new(),
            hopeless: BTreeMap::new(),
        }
    }

    /// Counts a packet. Returns whether it is the one that spends the budget.
    pub(super) fn take(&mut self, lane: Lane) -> bool {
        let taken = self.taken.entry(lane).or_default();
        *taken = taken.saturating_add(1);
        *taken == PER_SECOND
    }

    pub(super) fn is_spent(&self, lane: Lane) -> bool {
        self.taken.get(&lane) >= Some(&PER_SECOND)
    }

    /// Whether this packet may have another draw. It `is_tracked` if conntrack has given it the pod of an earlier packet.
    pub(super) fn allows(&mut self, packet: &Packet, lane: Lane, is_tracked: bool) -> bool {
        let (client, service) = (packet.tuple.from.ip(), packet.tuple.to);
        if packet.hops < MIN_HOPS {
            self.hopeless.entry(service).or_default().insert(client);
            return false;
        }
        if is_tracked && packet.tuple.protocol == TCP {
            // A repeated SYN has had no draw yet, and kube-proxy may know another pod by now.
            return true;
        }
        self.hopeless.get(&service).is_none_or(|clients| {
            let (is_new, is_in_share) = (!clients.contains(&client), lane == Lane::Share);
            if clients.len() < HOPELESS_CLIENTS {
                // kube-proxy may know another pod by now. Without a draw, the client would alternate between the two.
                is_new || is_in_share
            } else {
                is_new && is_in_share
            }
        })
    }
}
