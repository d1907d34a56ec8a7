//! The limits on redraws: for each packet, and for each second.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use detector_core::time::Instant;

use super::packet::Packet;

/// Number of packets that the agent takes from the queue in a second.
const PER_SECOND: u32 = 5_000;

/// A packet keeps this many hops for its way to the pod. Each draw costs one, and forwarding another. A pod that starts with 64
/// thus gets 28 redraws. If half of the endpoints are dead, that fails for one connection in 500 million.
const MIN_HOPS: u8 = 8;

/// The budget of one second.
#[derive(Debug)]
pub(super) struct Budget {
    pub(super) ends_at: Instant,
    taken: u32,
    /// Each client and Service for which a packet has used up its draws. Their next packets count only once.
    hopeless: BTreeSet<(IpAddr, SocketAddr)>,
}

impl Budget {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            ends_at: now + Duration::from_secs(1),
            taken: 0,
            hopeless: BTreeSet::new(),
        }
    }

    /// Counts a packet. Returns whether it is the one that spends the budget.
    pub(super) const fn take(&mut self) -> bool {
        self.taken = self.taken.saturating_add(1);
        self.taken == PER_SECOND
    }

    pub(super) const fn is_spent(&self) -> bool {
        self.taken >= PER_SECOND
    }

    /// Whether this packet may have another draw.
    pub(super) fn allows(&mut self, packet: &Packet) -> bool {
        let call = (packet.tuple.from.ip(), packet.tuple.to);
        if packet.hops < MIN_HOPS {
            self.hopeless.insert(call);
        }
        !self.hopeless.contains(&call)
    }
}
