//! Answers probes by the agent's socket. It uses the same checks as the kernel program, but tables in the
//! agent's memory.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use detector_common::check::{Answer, Refusal, Tables, is_sealed, respond};
use detector_common::count::Count;
use detector_common::gate::{Gate, LastPackets};
use detector_common::packet::{Packet, health};
use detector_common::state::{LocalNode, PeerKey, PeerState};
use detector_core::time::Instant;
use zerocopy::{FromBytes as _, IntoBytes as _};

use super::gate_map::MappedGate;
use crate::clock;

/// Result of a datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DatagramResult {
    /// The datagram was a probe, and is now its echo. The caller must send it back to where it came from.
    Reply {
        /// The member that sent the probe.
        peer: u64,
    },
    /// The datagram was an echo. Its arrival time is stored.
    Noted {
        /// The member that sent the echo.
        peer: u64,
    },
    /// The datagram is a sealed message, and unchanged.
    Sealed,
    /// The datagram was refused and had no effect.
    Refused(Refusal),
}

/// The tables of the socket. They hold the same members as the kernel's maps, but a state of their own for each.
#[derive(Debug)]
pub(super) struct SocketResponder {
    pub(super) local_node: LocalNode,
    peers: BTreeMap<u64, Peer>,
    /// The kernel's gate. Its guards must be obeyed also while a hook is lost.
    pub(super) gate: Option<Arc<MappedGate>>,
    counters: BTreeMap<u32, u64>,
}

#[derive(Debug)]
struct Peer {
    key: PeerKey,
    state: PeerState,
    /// Only the few members that send to this socket get the memory.
    last: OnceCell<Box<LastPackets>>,
}

/// The tables for one datagram. The health of their node makes the echo say that the kernel did not answer.
struct SocketTables<'a> {
    local_node: LocalNode,
    peers: &'a BTreeMap<u64, Peer>,
    gate: Option<&'a Gate>,
}

impl Tables for SocketTables<'_> {
    fn local_node(&self) -> Option<&LocalNode> {
        Some(&self.local_node)
    }

    fn key(&self, peer: u64) -> Option<PeerKey> {
        self.peers.get(&peer).map(|peer| peer.key)
    }

    fn state(&self, peer: u64) -> Option<&PeerState> {
        self.peers.get(&peer).map(|peer| &peer.state)
    }

    fn gate(&self) -> Option<&Gate> {
        self.gate
    }

    fn gate_time(&self, now: u64) -> u64 {
        clock::since_boot(Instant(now)).0
    }

    fn keep(&self, peer: u64, packet: &Packet) {
        if let Some(peer) = self.peers.get(&peer) {
            peer.last.get_or_init(Box::default).keep(packet);
        }
    }
}

impl SocketResponder {
    /// Takes over the identity that an earlier agent left in the kernel, but not its health. This agent must set
    /// the health itself. Otherwise, a shutdown that never came would be reported forever.
    pub(super) fn new(local_node: LocalNode) -> Self {
        local_node.health.set(0);
        Self {
            local_node,
            peers: BTreeMap::new(),
            gate: None,
            counters: BTreeMap::new(),
        }
    }

    pub(super) fn set_peers(&mut self, peers: &BTreeMap<u64, PeerKey>) {
        self.peers.retain(|peer, _| peers.contains_key(peer));
        for (peer, key) in peers {
            let entry = self.peers.entry(*peer).or_insert_with(|| Peer {
                key: *key,
                state: PeerState::default(),
                last: OnceCell::new(),
            });
            entry.key = *key;
        }
    }

    pub(super) fn state_of(&self, peer: u64) -> Option<&PeerState> {
        self.peers.get(&peer).map(|peer| &peer.state)
    }

    pub(super) fn last_packets(&self, peer: u64) -> Option<[Packet; 2]> {
        Some(self.peers.get(&peer)?.last.get()?.packets())
    }

    pub(super) fn key_of(&self, peer: u64) -> Option<&PeerKey> {
        self.peers.get(&peer).map(|peer| &peer.key)
    }

    /// Whether a member is known, so that it can be answered.
    pub(super) fn hold_keys(&self) -> bool {
        !self.peers.is_empty()
    }

    pub(super) fn counters(&self) -> &BTreeMap<u32, u64> {
        &self.counters
    }

    pub(super) fn handle(&mut self, datagram: &mut [u8], now: u64) -> DatagramResult {
        let handled = self.check(datagram, now);
        let counter = match handled {
            DatagramResult::Reply { .. } => Count::Echoed,
            DatagramResult::Noted { .. } => Count::Noted,
            DatagramResult::Sealed => Count::Sealed,
            DatagramResult::Refused(cause) => Count::Refused(cause),
        };
        *self.counters.entry(counter.index()).or_default() += 1;
        handled
    }

    fn check(&self, datagram: &mut [u8], now: u64) -> DatagramResult {
        if let [version, kind, ..] = *datagram
            && is_sealed([version, kind])
        {
            return DatagramResult::Sealed;
        }
        let Ok(mut packet) = Packet::read_from_bytes(datagram) else {
            return DatagramResult::Refused(Refusal::Length);
        };
        let local_node = self.local_node.clone();
        let health = local_node.health.get() | u64::from(health::USER_ECHO);
        local_node.health.set(health);
        let tables = SocketTables {
            local_node,
            peers: &self.peers,
            gate: self.gate.as_ref().map(|map| &map.gate),
        };
        match respond(&mut packet, now, &tables) {
            Err(cause) => DatagramResult::Refused(cause),
            Ok(Answer::Noted) => DatagramResult::Noted {
                peer: packet.subject.get(),
            },
            Ok(Answer::Echo) => {
                datagram.copy_from_slice(packet.as_bytes());
                DatagramResult::Reply {
                    peer: packet.observer.get(),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {

    use super::{DatagramResult, SocketResponder};
    use detector_common::check::Refusal;
    use detector_common::count::Count;
    use detector_common::packet::{Be64, Packet, SIZE, VERSION, health, kind};
    use detector_common::state::{LocalNode, PeerKey};
    use detector_common::word::Word;
    use zerocopy::{FromBytes as _, IntoBytes as _};

    const KEY: PeerKey = PeerKey { k0: 1, k1: 2, id: 3 };

    fn tables() -> SocketResponder {
        let local_node = LocalNode {
            id: Word::new(5),
            ..LocalNode::default()
        };
        let mut tables = SocketResponder::new(local_node);
        tables.local_node.health.set(u64::from(health::LEAVING));
        tables.set_peers(&[(7, KEY)].into());
        tables
    }

    fn probe() -> Vec<u8> {
        let mut packet = Packet::new(kind::PROBE, 3);
        packet.observer = Be64::new(7);
        packet.subject = Be64::new(5);
        packet.sequence = Be64::new(1 << 32);
        packet.seal(KEY.key());
        packet.as_bytes().to_vec()
    }

    #[test]
    fn echo_says_that_the_socket_answered() {
        let mut tables = tables();
        let mut datagram = probe();
        assert_eq!(tables.handle(&mut datagram, 9), DatagramResult::Reply { peer: 7 });
        let echo = Packet::read_from_bytes(&datagram).unwrap();
        assert_eq!(
            (echo.kind(), echo.health()),
            (kind::ECHO, health::LEAVING | health::USER_ECHO)
        );
        assert_eq!(tables.state_of(7).unwrap().heard_at.get(), 9);
        assert_eq!(tables.counters().get(&Count::Echoed.index()), Some(&1));
    }

    #[test]
    fn identity_of_earlier_agent_is_kept_without_its_health() {
        let left = [5, 0xb007, 3, 9, u64::from(health::LEAVING | health::KUBELET_DOWN)];
        let tables = SocketResponder::new(LocalNode::from_words(left));
        assert_eq!(tables.local_node.to_words(), [5, 0xb007, 3, 9, 0]);
    }

    #[test]
    fn wrong_lengths_are_refused_unless_message_is_sealed() {
        let mut tables = tables();
        for length in [2, SIZE, 1_400] {
            let mut datagram = vec![0; length];
            if let Some(head) = datagram.get_mut(..2) {
                head.copy_from_slice(&[VERSION, kind::SEALED]);
            }
            assert_eq!(tables.handle(&mut datagram, 9), DatagramResult::Sealed);
        }
        for length in [0, 1, SIZE - 1, SIZE + 1] {
            let mut datagram = probe();
            datagram.resize(length, 0);
            assert_eq!(
                tables.handle(&mut datagram, 9),
                DatagramResult::Refused(Refusal::Length)
            );
        }
    }

    #[test]
    fn members_keep_their_state_until_they_are_removed() {
        let mut tables = tables();
        assert_eq!(tables.handle(&mut probe(), 9), DatagramResult::Reply { peer: 7 });
        tables.set_peers(&[(7, KEY), (8, KEY)].into());
        assert_eq!(tables.state_of(7).unwrap().heard_at.get(), 9);
        tables.set_peers(&[(8, KEY)].into());
        assert_eq!(
            tables.handle(&mut probe(), 10),
            DatagramResult::Refused(Refusal::UnknownPeer)
        );
    }
}
