//! The kernel of a simulated host. The maps of the echo program are in memory, but the checks of packets are
//! the real ones.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use detector_common::check::{Answer, Refusal, Tables, respond};
use detector_common::gate::Gate;
use detector_common::packet::{Packet, kind};
use detector_common::state::{LocalNode, PeerKey, PeerState};
use detector_core::canary::ReceivePathState;
use detector_core::identity::MemberId;
use detector_core::peer_states::PeerStates;
use detector_core::time::Instant;

struct Peer {
    id: u64,
    key: PeerKey,
    /// Created at the first packet, as most members of a large roster never send packets to each other.
    state: OnceCell<Box<PeerState>>,
    /// Its newest probe.
    probe: RefCell<Option<Box<Packet>>>,
}

/// Measurements of the canaries: the stalls of the receive path, by the host's clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReceivePath {
    /// Start of the current stall. None if the receive path runs.
    pub stalled_since: Option<Instant>,
    late_at: Instant,
    worst: Duration,
}

impl ReceivePath {
    /// Ends a stall.
    pub fn end_stall(&mut self, now: Instant) {
        if let Some(since) = self.stalled_since.take() {
            self.late_at = now;
            self.worst = self.worst.max(now - since);
        }
    }

    /// The state that canaries on all CPUs would report.
    #[must_use]
    pub fn state(&self, now: Instant) -> ReceivePathState {
        ReceivePathState {
            proven: self.stalled_since.unwrap_or(now),
            late_at: self.late_at,
            oldest: self.stalled_since.unwrap_or(Instant::NEVER),
            worst: self.worst,
            blind: 0,
        }
    }
}

/// The maps of the gate.
#[derive(Default)]
pub struct GateMaps {
    /// The gate. It would drop only the traffic of pods, which the simulation does not have.
    pub gate: Gate,
    /// The newest packet of each kind from each peer.
    packets: RefCell<BTreeMap<(u8, u64), Packet>>,
    was_shut: Cell<bool>,
}

impl GateMaps {
    /// Whether the gate was ever shut, up to `now`. Call it before anything that can open the gate.
    pub fn note_shut(&self, now: u64) -> bool {
        self.was_shut.set(self.was_shut.get() || self.gate.is_shut(now));
        self.was_shut.get()
    }

    /// The newest probe of each observer.
    #[must_use]
    pub fn probes(&self) -> Vec<Packet> {
        let packets = self.packets.borrow();
        packets
            .values()
            .filter(|packet| packet.kind() == kind::PROBE)
            .copied()
            .collect()
    }
}

/// The pinned maps. They stay when the agent ends, but not when the host reboots.
#[derive(Default)]
pub struct Kernel {
    /// Identity and health of this host.
    pub local_node: LocalNode,
    /// The members with a key, sorted by id.
    peers: Vec<Peer>,
    /// None: the host has no gate, and guards none.
    pub gate: Option<GateMaps>,
    /// Whether the kernel can stall. If so, the host has canaries.
    pub can_stall: bool,
    /// The stalls of the receive path.
    pub receive_path: ReceivePath,
    /// Number of refused packets for each reason.
    pub refused: [u64; Refusal::ALL.len()],
}

impl Kernel {
    /// Sets the keys of the members, as the agent commands. Other members are removed. Members that stay keep
    /// their state.
    pub fn set_peers(&mut self, keys: &BTreeMap<u64, PeerKey>) {
        let mut known: BTreeMap<u64, Peer> = std::mem::take(&mut self.peers)
            .into_iter()
            .map(|peer| (peer.id, peer))
            .collect();
        self.peers = keys
            .iter()
            .map(|(id, key)| Peer {
                id: *id,
                key: *key,
                state: known.remove(id).map(|peer| peer.state).unwrap_or_default(),
                probe: RefCell::default(),
            })
            .collect();
    }

    /// The kernel's record of this member. None if it is no member, or if no packet has arrived.
    #[must_use]
    pub fn peer_state(&self, peer: u64) -> Option<&PeerState> {
        self.find(peer)?.state.get().map(|state| &**state)
    }

    /// Handles a received packet at the host's time `now`. An echo is written into `packet`.
    ///
    /// # Errors
    /// The errors of [`respond`]. They are counted here, as the real kernel program counts them.
    pub fn receive(&mut self, packet: &mut Packet, now: u64) -> Result<Answer, Refusal> {
        if let Some(maps) = &self.gate {
            maps.note_shut(now);
        }
        let answer = respond(packet, now, &*self);
        if let Err(refusal) = answer {
            self.refused[refusal as usize] += 1;
        }
        answer
    }

    fn find(&self, peer: u64) -> Option<&Peer> {
        let index = self.peers.binary_search_by_key(&peer, |entry| entry.id).ok()?;
        self.peers.get(index)
    }
}

impl Tables for Kernel {
    fn local_node(&self) -> Option<&LocalNode> {
        Some(&self.local_node)
    }

    fn key(&self, peer: u64) -> Option<PeerKey> {
        self.find(peer).map(|entry| entry.key)
    }

    fn state(&self, peer: u64) -> Option<&PeerState> {
        self.find(peer)
            .map(|entry| &**entry.state.get_or_init(Box::default))
    }

    fn gate(&self) -> Option<&Gate> {
        self.gate.as_ref().map(|maps| &maps.gate)
    }

    fn keep(&self, peer: u64, packet: &Packet) {
        if let Some(entry) = self.find(peer).filter(|_| packet.kind() == kind::PROBE) {
            **entry.probe.borrow_mut().get_or_insert_with(|| Box::new(*packet)) = *packet;
        }
        if let Some(maps) = &self.gate {
            maps.packets.borrow_mut().insert((packet.kind(), peer), *packet);
        }
    }
}

impl PeerStates for Kernel {
    fn state(&self, peer: MemberId) -> Option<PeerState> {
        self.find(peer.0)
            .map(|entry| entry.state.get_or_init(Box::default).as_ref().clone())
    }

    fn last_probe(&self, peer: MemberId) -> Option<Packet> {
        self.find(peer.0)?.probe.borrow().as_deref().copied()
    }

    fn last_echo(&self, peer: MemberId) -> Option<Packet> {
        self.gate
            .as_ref()?
            .packets
            .borrow()
            .get(&(kind::ECHO, peer.0))
            .copied()
    }
}
