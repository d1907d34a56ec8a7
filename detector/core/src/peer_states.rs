//! What the state machines of an agent read from the kernel.

use detector_common::gate::GateMap;
use detector_common::packet::Packet;
use detector_common::state::PeerState;

use crate::identity::MemberId;
use crate::time::Instant;

/// The kernel's records about all peers. They are in the kernel's maps, or in the memory of the simulation.
pub trait PeerStates {
    /// The current record of this peer. None if it is not a member.
    fn state(&self, peer: MemberId) -> Option<PeerState>;
    /// A copy of the newest echo of this peer, if the kernel keeps it. It may mix the words of two echoes.
    fn last_echo(&self, _peer: MemberId) -> Option<Packet> {
        None
    }
    /// The same for its newest probe.
    fn last_probe(&self, _peer: MemberId) -> Option<Packet> {
        None
    }
    /// The gate of this host, if the kernel has its map.
    fn gate_map(&self) -> Option<&GateMap> {
        None
    }
    /// The time of the gate's clock at this monotonic time.
    fn gate_now(&self, now: Instant) -> Instant {
        now
    }
}
