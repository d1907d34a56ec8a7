//! Tests of [`respond`] with tables in memory: each refusal, and the state that a packet may change.
#![expect(clippy::indexing_slicing, reason = "a failed test panics")]

use super::{Answer, ECHO_MAX_AGE_NS, Refusal, Tables, respond};
use crate::gate::{Echo, Gate, GuardId, OFF, Order, Permit, Setting};
use crate::packet::{Be64, Packet, health, kind};
use crate::state::{Arrival, LocalNode, PeerKey, PeerState};
use crate::word::Word;
use zerocopy::IntoBytes as _;

const OBSERVER: u64 = 0x0b;
const SUBJECT: u64 = 0x5b;
const KEY: PeerKey = PeerKey {
    k0: 11,
    k1: 22,
    id: 0x1234,
};
const NOW: u64 = 5_000_000_000;
const BOOT: u64 = 0xb007;

struct Node {
    local_node: LocalNode,
    peer: u64,
    state: PeerState,
    gate: Option<Gate>,
}

impl Node {
    fn new(id: u64, peer: u64) -> Self {
        let local_node = LocalNode {
            id: Word::new(id),
            boot: Word::new(BOOT),
            incarnation: Word::new(3),
            agent_stamp: Word::new(NOW - 250_000_000),
            health: Word::new(u64::from(health::KUBELET_DOWN)),
        };
        Self {
            local_node,
            peer,
            state: PeerState::default(),
            gate: None,
        }
    }

    fn words(&self) -> [u64; 9] {
        let s = &self.state;
        [
            s.seen_at.get(),
            s.heard_at.get(),
            s.heard_sequence.get(),
            s.bucket.get(),
            s.echoed_at.get(),
            s.echoed_boot.get(),
            s.echoed_offset.get(),
            s.echoed_health.get(),
            s.echoed_highest.get(),
        ]
    }
}

impl Tables for Node {
    fn local_node(&self) -> Option<&LocalNode> {
        Some(&self.local_node)
    }
    fn key(&self, peer: u64) -> Option<PeerKey> {
        (peer == self.peer).then_some(KEY)
    }
    fn state(&self, peer: u64) -> Option<&PeerState> {
        (peer == self.peer).then_some(&self.state)
    }
    fn gate(&self) -> Option<&Gate> {
        self.gate.as_ref()
    }
}

fn probe(sequence: u64) -> Packet {
    let mut packet = Packet::new(kind::PROBE, 0x1234);
    packet.observer = Be64::new(OBSERVER);
    packet.subject = Be64::new(SUBJECT);
    packet.heard_boot = Be64::new(BOOT);
    packet.sequence = Be64::new(sequence);
    packet.observer_time = Be64::new(NOW);
    packet.seal(KEY.key());
    packet
}

fn subject() -> Node {
    Node::new(SUBJECT, OBSERVER)
}

const FIRST: u64 = (3 << 32) | 1;

#[test]
fn observer_notes_the_echo_that_a_subject_made_of_its_probe() {
    let (subject, observer) = (subject(), Node::new(OBSERVER, SUBJECT));
    let mut packet = probe(FIRST);
    assert_eq!(respond(&mut packet, NOW + 1, &subject), Ok(Answer::Echo));
    assert_eq!(
        (packet.kind(), packet.health(), packet.agent_age_ms()),
        (kind::ECHO, health::KUBELET_DOWN, 250)
    );
    assert_eq!(
        (packet.boot.get(), packet.subject_time.get(), packet.highest.get()),
        (BOOT, NOW + 1, FIRST)
    );
    assert_eq!(subject.state.heard_at.get(), NOW + 1);

    assert_eq!(respond(&mut packet, NOW + 9, &observer), Ok(Answer::Noted));
    let arrival = Arrival(observer.state.arrivals[Arrival::slot(FIRST)].get());
    assert!(arrival.is_of(FIRST));
    assert_eq!(arrival.time(NOW + 100), NOW + 9);
    assert_eq!(
        observer.state.echoed_offset.get(),
        (NOW + 1).wrapping_sub(NOW + 9)
    );
    assert_eq!(observer.state.echoed_health.get(), (250 << 32) | 1);
}

#[test]
fn refused_packet_changes_only_the_seen_stamp() {
    type Spoil = fn(&mut Packet);
    let cases: [(Refusal, bool, Spoil); 7] = [
        (Refusal::Version, false, |p| p.as_mut_bytes()[0] = 9),
        (Refusal::Kind, false, |p| p.as_mut_bytes()[1] = kind::SEALED),
        (Refusal::NotForMe, false, |p| p.subject = Be64::new(1)),
        (Refusal::UnknownPeer, false, |p| p.observer = Be64::new(1)),
        (Refusal::KeyId, true, |p| p.as_mut_bytes()[3] ^= 1),
        (Refusal::Tag, true, |p| p.acknowledged = Be64::new(77)),
        (Refusal::Tag, true, |p| p.tag = Be64::new(p.tag.get() ^ 1)),
    ];
    for (cause, seen, spoil) in cases {
        let subject = subject();
        let mut packet = probe(FIRST);
        spoil(&mut packet);
        let sent = packet;
        assert_eq!(respond(&mut packet, NOW, &subject), Err(cause));
        assert_eq!(packet, sent, "{cause:?} changed the packet");
        let mut expected = [0; 9];
        expected[0] = if seen { NOW } else { 0 };
        assert_eq!(subject.words(), expected, "{cause:?}");
    }
}

#[test]
fn packet_with_any_flipped_bit_is_refused() {
    for bit in 0..crate::packet::SIZE * 8 {
        let subject = subject();
        let mut packet = probe(FIRST);
        packet.as_mut_bytes()[bit / 8] ^= 1 << (bit % 8);
        assert!(respond(&mut packet, NOW, &subject).is_err(), "bit {bit}");
        assert_eq!(subject.state.heard_at.get(), 0, "bit {bit}");
    }
}

#[test]
fn replayed_probe_gets_an_echo_but_does_not_count_as_heard() {
    let subject = subject();
    assert_eq!(respond(&mut probe(FIRST + 5), NOW, &subject), Ok(Answer::Echo));
    let mut replay = probe(FIRST);
    assert_eq!(respond(&mut replay, NOW + 10, &subject), Ok(Answer::Echo));
    assert_eq!(
        replay.highest.get(),
        FIRST + 5,
        "a restarted observer learns the sequence to continue above"
    );
    assert_eq!(
        (subject.state.heard_at.get(), subject.state.heard_sequence.get()),
        (NOW, FIRST + 5)
    );
}

#[test]
fn probe_naming_another_boot_gets_an_echo_but_is_not_heard() {
    let subject = subject();
    for heard in [0, BOOT + 1] {
        let mut packet = probe(FIRST);
        packet.heard_boot = Be64::new(heard);
        packet.seal(KEY.key());
        assert_eq!(respond(&mut packet, NOW, &subject), Ok(Answer::Echo));
        assert_eq!(packet.boot.get(), BOOT, "the next probe will name this boot");
        assert_eq!(
            (subject.state.heard_at.get(), subject.state.heard_sequence.get()),
            (0, 0)
        );
    }
}

#[test]
fn probes_beyond_the_rate_limit_of_a_peer_are_refused() {
    let subject = subject();
    let refused = (0..1_000).find(|n| respond(&mut probe(FIRST + n), NOW, &subject) == Err(Refusal::Rate));
    assert_eq!(refused, Some(201));
}

#[test]
fn echo_of_another_incarnation_or_an_old_probe_is_stale() {
    for (sequence, arrives, learned) in [
        ((2 << 32) | 1, NOW + 2, 0),
        (FIRST, NOW + ECHO_MAX_AGE_NS + 1, FIRST),
        (FIRST, NOW - 1, FIRST),
    ] {
        let observer = Node::new(OBSERVER, SUBJECT);
        let mut packet = probe(sequence);
        assert_eq!(respond(&mut packet, NOW + 1, &subject()), Ok(Answer::Echo));
        assert_eq!(respond(&mut packet, arrives, &observer), Err(Refusal::Stale));
        assert_eq!(observer.state.echoed_at.get(), 0);
        assert_eq!(observer.state.echoed_highest.get(), learned);
    }
}

#[test]
fn repeated_echo_keeps_its_first_arrival() {
    let observer = Node::new(OBSERVER, SUBJECT);
    let mut packet = probe(FIRST);
    assert_eq!(respond(&mut packet, NOW + 1, &subject()), Ok(Answer::Echo));
    for later in [2, 500_000_000] {
        assert_eq!(
            respond(&mut { packet }, NOW + later, &observer),
            Ok(Answer::Noted)
        );
    }
    assert_eq!(observer.state.echoed_at.get(), NOW + 2);
}

/// The echo of a fresh subject to the probe with this sequence. The probe was sent at [`NOW`].
fn echo(sequence: u64) -> Packet {
    let mut packet = probe(sequence);
    assert_eq!(respond(&mut packet, NOW + 1, &subject()), Ok(Answer::Echo));
    packet
}

#[test]
fn echo_changes_nothing_when_a_later_echo_uses_its_slot() {
    // In the second case, the low 16 bits of the later sequence start again at 0.
    for first in [FIRST, (3 << 32) | 0xfff0] {
        let observer = Node::new(OBSERVER, SUBJECT);
        let later = first + crate::state::ARRIVALS as u64;
        assert_eq!(respond(&mut echo(first), NOW + 2, &observer), Ok(Answer::Noted));
        assert_eq!(respond(&mut echo(later), NOW + 3, &observer), Ok(Answer::Noted));
        let before = observer.state.to_words();
        assert_eq!(respond(&mut echo(first), NOW + 9, &observer), Err(Refusal::Stale));
        // Everything except `seen_at` is unchanged.
        assert_eq!(observer.state.to_words()[1..], before[1..]);
    }
}

#[test]
fn slot_of_an_earlier_incarnation_does_not_refuse_an_echo() {
    let observer = Node::new(OBSERVER, SUBJECT);
    let left = Arrival::pack(FIRST + 320, NOW - 1);
    observer.state.arrivals[Arrival::slot(FIRST)].set(left.0);
    assert_eq!(respond(&mut echo(FIRST), NOW + 2, &observer), Ok(Answer::Noted));
    assert_eq!(observer.state.echoed_at.get(), NOW + 2);
}

#[test]
fn probe_reflected_to_its_sender_is_refused() {
    let observer = Node::new(OBSERVER, SUBJECT);
    assert_eq!(respond(&mut probe(FIRST), NOW, &observer), Err(Refusal::NotForMe));
}

#[test]
fn probe_is_refused_when_the_own_id_is_unknown() {
    let subject = subject();
    subject.local_node.id.set(0);
    assert_eq!(
        respond(&mut probe(FIRST), NOW, &subject),
        Err(Refusal::NoIdentity)
    );
}

#[test]
fn each_refusal_is_counted_at_its_own_index() {
    for (index, cause) in Refusal::ALL.into_iter().enumerate() {
        assert_eq!(cause as usize, index);
    }
}

#[test]
fn only_an_authentic_probe_reaches_the_gate() {
    let (host, boot, epoch) = (SUBJECT, BOOT, 5);
    let guard = GuardId {
        member: OBSERVER,
        run: 7,
    };
    let (mut node, guards) = (subject(), [guard; 3]);
    node.gate.insert(Gate::default()).set(
        &Setting {
            drops: true,
            host,
            boot,
            epoch,
            guards,
        },
        NOW,
    );
    let mut release = probe(FIRST);
    Permit {
        guard,
        host,
        boot,
        epoch,
        time: NOW,
        order: Order::Release,
    }
    .write(&mut release);
    let echoed_epoch = |mut packet| respond(&mut packet, NOW, &node).map(|_| Echo::of(&packet).epoch);
    assert_eq!(echoed_epoch(release), Err(Refusal::Tag));
    assert_eq!(echoed_epoch(probe(FIRST)), Ok(epoch));
    release.seal(KEY.key());
    assert_eq!(echoed_epoch(release), Ok(OFF));
}
