//! Target `echo`: the responder of the kernel program, with frames in memory. There are one host, two members
//! that exchange packets with it, and strangers.
//!
//! This file judges each frame by fixed offsets in its bytes: what it is, and what it may cause. It shares no
//! code with the responder, except the function that computes the tag.

use std::net::Ipv6Addr;

use arbitrary::Unstructured;
use detector_common::check::{ECHO_MAX_AGE_NS, Refusal, Tables};
use detector_common::echo_route::{EchoRoute, ProbeSource, address_words};
use detector_common::gate::{Gate, GuardId, LEASE_NS, LastPackets, OFF, Setting};
use detector_common::packet::{Packet, SIZE, VERSION, kind};
use detector_common::siphash::siphash24;
use detector_common::state::{LocalNode, PeerKey, PeerState};
use detector_common::word::Word;
use zerocopy::{FromBytes, Immutable, IntoBytes};

use crate::frame::{Frame, FrameWriteError};
use crate::responder::{Accepted, EchoRoutes, Rejected, handle};
use crate::{next, next_bytes, pick};

const PORT: u16 = 273;
const OWN: u64 = 5;
const PEERS: [u64; 2] = [7, 8];
const BOOT: u64 = 0xb007;
const INCARNATION: u64 = 3;
const INTERFACE: u32 = 2;
/// This member is behind a router. Echoes to it leave through another interface.
const ROUTED: Ipv6Addr = Ipv6Addr::new(0, 0, 0, 0, 0, 0, 0, 7);
const ROUTED_INTERFACE: u64 = 4;
/// The first member guards the host's gate with this run, in this epoch.
const RUN: u64 = 9;
const EPOCH: u32 = 11;
const GRANT: u64 = 1 << 32 | EPOCH as u64;
const RELEASE: u64 = 2 << 32 | EPOCH as u64;
const KEYS: [PeerKey; 2] = [PeerKey { k0: 1, k1: 2, id: 3 }, PeerKey { k0: 4, k1: 5, id: 6 }];

/// Offsets of the fields in a packet.
mod at {
    pub(super) const OBSERVER: usize = 8;
    pub(super) const SUBJECT: usize = 16;
    pub(super) const HEARD_BOOT: usize = 24;
    pub(super) const SEQUENCE: usize = 32;
    pub(super) const OBSERVER_TIME: usize = 40;
    pub(super) const SUBJECT_TIME: usize = 56;
    pub(super) const RUN: usize = 64;
    pub(super) const ORDER: usize = 72;
    pub(super) const HIGHEST: usize = 80;
    pub(super) const TAG: usize = 88;
}

struct Bytes {
    frame: Vec<u8>,
    /// Whether an echo can only leave through the interface of its probe, as with XDP. Other probes are then
    /// left to the next program.
    only_back: bool,
}

impl Bytes {
    fn write(&mut self, offset: usize, bytes: &[u8]) -> Result<(), FrameWriteError> {
        let place = self
            .frame
            .get_mut(offset..offset + bytes.len())
            .ok_or(FrameWriteError)?;
        place.copy_from_slice(bytes);
        Ok(())
    }
}

impl Frame for Bytes {
    fn has_ethernet(&self) -> bool {
        true
    }

    fn ether_type(&self) -> u16 {
        read_u16(&self.frame, 12)
    }

    fn is_to_this_host(&self) -> bool {
        true
    }

    fn interface(&self) -> u32 {
        INTERFACE
    }

    fn can_send(&self, route: EchoRoute) -> bool {
        route == EchoRoute::BACK || !self.only_back
    }

    fn was_encrypted(&self) -> bool {
        false
    }

    fn load<T: FromBytes>(&self, offset: usize) -> Option<T> {
        T::read_from_bytes(self.frame.get(offset..offset + size_of::<T>())?).ok()
    }

    fn replace_headers<H: IntoBytes + Immutable>(
        &mut self,
        offset: usize,
        headers: &H,
    ) -> Result<(), FrameWriteError> {
        self.write(offset, headers.as_bytes())
    }

    fn replace_packet(&mut self, offset: usize, packet: &Packet) -> Result<(), FrameWriteError> {
        self.write(offset, packet.as_bytes())
    }
}

/// The host under test.
struct Host {
    me: LocalNode,
    states: [PeerState; 2],
    gate: Gate,
    last: [LastPackets; 2],
}

impl Tables for Host {
    fn local_node(&self) -> Option<&LocalNode> {
        Some(&self.me)
    }

    fn key(&self, peer: u64) -> Option<PeerKey> {
        KEYS.get(peer_index(peer)?).copied()
    }

    fn state(&self, peer: u64) -> Option<&PeerState> {
        self.states.get(peer_index(peer)?)
    }

    fn gate(&self) -> Option<&Gate> {
        Some(&self.gate)
    }

    fn keep(&self, peer: u64, packet: &Packet) {
        let last = peer_index(peer).and_then(|peer| self.last.get(peer));
        assert!(
            peer_index(peer).is_some_and(|peer| is_authentic(packet.as_bytes(), peer)),
            "only authentic packets are kept"
        );
        last.expect("a member").keep(packet);
    }
}

impl EchoRoutes for Host {
    /// Each undamaged frame over IPv6 comes from the member behind the router.
    fn route(&self, source: ProbeSource) -> EchoRoute {
        let routed = ProbeSource::new(address_words(ROUTED.into()), INTERFACE);
        EchoRoute::from_entry((source == routed).then_some(ROUTED_INTERFACE))
    }
}

fn peer_index(peer: u64) -> Option<usize> {
    PEERS.iter().position(|known| *known == peer)
}

/// Runs the target: frames arrive, one after the other.
pub fn run(bytes: &[u8]) {
    let mut script = Unstructured::new(bytes);
    let mut now = 100_000_000_000;
    let mut host = Host {
        me: LocalNode {
            id: Word::new(OWN),
            boot: Word::new(BOOT),
            incarnation: Word::new(INCARNATION),
            agent_stamp: Word::new(now),
            health: Word::new(next::<u32>(&mut script).into()),
        },
        states: Default::default(),
        gate: Gate::default(),
        last: Default::default(),
    };
    let guard = GuardId {
        member: PEERS[0],
        run: RUN,
    };
    let setting = Setting {
        host: OWN,
        boot: BOOT,
        epoch: EPOCH,
        guards: [guard, GuardId::default(), GuardId::default()],
        drops: true,
    };
    host.gate.set(&setting, now);
    let mut seen: Vec<Vec<u8>> = Vec::new();
    while !script.is_empty() {
        let action: u8 = next(&mut script);
        now += u64::from(next::<u16>(&mut script)) * 10_000;
        let mut frame = match action & 3 {
            0 => next_bytes(&mut script).to_vec(),
            1 | 2 => make_frame(&mut script, action & 4 != 0, now),
            // An earlier frame arrives again, or one of our own echoes comes back.
            _ => pick(&mut script, &seen).cloned().unwrap_or_default(),
        };
        if action & 8 != 0 {
            let (place, mask) = (usize::from(next::<u8>(&mut script)), next::<u8>(&mut script));
            if let Some(byte) = frame.get_mut(place) {
                *byte ^= mask;
            }
        }
        if action & 16 != 0 {
            frame.truncate(next::<u8>(&mut script).into());
        }
        seen.push(frame.clone());
        if let Some(echo) = handle_frame(&mut host, frame, action & 32 != 0, now) {
            seen.push(echo);
        }
    }
}

/// Makes a frame with correct headers. Its packet can be correct too.
fn make_frame(script: &mut Unstructured<'_>, over_ipv6: bool, now: u64) -> Vec<u8> {
    let (kind, flags): (u8, u8) = (next(script), next(script));
    let peer = usize::from(flags & 1);
    let (id, key) = PEERS.iter().zip(KEYS).nth(peer).expect("there are two members");
    let key_id: u64 = if flags & 2 == 0 {
        key.id
    } else {
        next::<u16>(script).into()
    };
    let low: u32 = next(script);
    let sequence = if flags & 4 == 0 {
        INCARNATION << 32 | u64::from(low)
    } else {
        next(script)
    };
    // The probe was sent up to 69 s ago. The limit for an echo is lower.
    let asked = now.wrapping_sub(u64::from(next::<u32>(script)) << 4);
    let (observer, subject) = if kind == kind::ECHO {
        (OWN, *id)
    } else {
        (*id, OWN)
    };
    let head =
        u64::from(VERSION) << 56 | u64::from(kind) << 48 | key_id << 32 | u64::from(next::<u32>(script));
    let mut words = [head, observer, subject, 0, sequence, asked, 0, 0, 0, 0, 0, 0];
    for field in words.iter_mut().filter(|field| **field == 0) {
        *field = next(script);
    }
    if flags & 16 == 0 {
        words[at::HEARD_BOOT / 8] = BOOT;
    }
    if flags & 32 != 0 {
        words[at::RUN / 8] = RUN;
        words[at::SUBJECT_TIME / 8] = asked.wrapping_add(LEASE_NS);
    }
    if flags & 64 != 0 {
        words[at::ORDER / 8] = if flags & 128 == 0 { GRANT } else { RELEASE };
    }
    let mut payload: Vec<u8> = words.iter().flat_map(|word| word.to_be_bytes()).collect();
    if flags & 8 == 0 {
        let tag = tag(&payload, key);
        payload.splice(at::TAG.., tag.to_be_bytes());
    }
    if over_ipv6 { ipv6(&payload) } else { ipv4(&payload) }
}

/// Handles one frame, and checks what has changed. Returns the echo.
fn handle_frame(host: &mut Host, frame: Vec<u8>, only_back: bool, now: u64) -> Option<Vec<u8>> {
    let (me, gate) = (host.me.to_words(), host.gate.clone());
    let before = [0, 1].map(|peer: usize| {
        host.states
            .get(peer)
            .map(PeerState::to_words)
            .expect("there are two members")
    });
    let original = frame.clone();
    let mut frame = Bytes { frame, only_back };
    let result = handle(&mut frame, PORT, host, || now);
    let frame = frame.frame;

    assert_eq!(
        host.me.to_words(),
        me,
        "no packet may change the identity of this host"
    );
    assert_eq!(
        frame.len(),
        original.len(),
        "an echo must be as long as its probe"
    );
    let payload = payload(&original);
    let claimed = payload.and_then(claimed);
    let authentic = payload
        .zip(claimed)
        .filter(|(payload, peer)| is_authentic(payload, *peer));
    let answered = authentic.filter(|_| matches!(result, Ok(Accepted::Echo(_))));
    check_gate(&gate, &host.gate, answered, now);
    for (peer, before) in before.iter().enumerate() {
        let after = host
            .states
            .get(peer)
            .map(PeerState::to_words)
            .expect("there are two members");
        let moved = |words: std::ops::Range<usize>| after.get(words.clone()) != before.get(words);
        if claimed != Some(peer) {
            assert!(
                !moved(0..PeerState::WORDS),
                "a packet must not change the state of another member"
            );
        } else if authentic.is_none() {
            assert!(
                !moved(1..PeerState::WORDS),
                "without a valid tag, only `seen_at` may change"
            );
        }
    }
    let Some((packet, peer)) = authentic else {
        assert_eq!(
            frame, original,
            "a frame that is not authentic must stay unchanged"
        );
        assert!(
            !matches!(result, Ok(Accepted::Echo(_) | Accepted::Noted)),
            "{result:?}"
        );
        return None;
    };
    let state = host.states.get(peer).expect("there are two members");
    let before = PeerState::from_words(before.get(peer).expect("there are two members"));
    let is_probe = packet.get(1) == Some(&kind::PROBE);
    let is_routed =
        is_probe && read_u16(&original, 12) == 0x86dd && original.get(22..38) == Some(&ROUTED.octets());
    if is_routed && only_back {
        assert_eq!(result, Err(Rejected::Foreign));
        assert_eq!(
            (before.to_words(), &original),
            (state.to_words(), &frame),
            "the next program must get the frame unchanged"
        );
        return None;
    }
    let echoed = result
        == Ok(Accepted::Echo(EchoRoute::from_entry(
            is_routed.then_some(ROUTED_INTERFACE),
        )));
    if is_probe {
        assert!(
            echoed || result == Err(Rejected::Refused(Refusal::Rate)),
            "{result:?}"
        );
        check_state_after_probe(&before, state, packet, echoed);
    } else {
        assert!(
            matches!(
                result,
                Ok(Accepted::Noted) | Err(Rejected::Refused(Refusal::Stale))
            ),
            "{result:?}"
        );
        check_state_after_echo(&before, state, packet, result == Ok(Accepted::Noted), now);
    }
    if !echoed {
        assert_eq!(frame, original, "only a probe may become an echo");
        return None;
    }
    check_echo(&original, &frame, peer, host.gate.epoch());
    Some(frame)
}

/// Checks that only an order of the guard changes the gate, and only as far as it says. `probe` is one that got an echo.
fn check_gate(before: &Gate, after: &Gate, probe: Option<(&[u8], usize)>, now: u64) {
    let of_guard = probe.filter(|&(probe, peer)| {
        peer == 0
            && read_u64(probe, at::RUN) == RUN
            && read_u64(probe, at::HEARD_BOOT) == BOOT
            && before.epoch() == EPOCH
    });
    match of_guard.map(|(probe, _)| (read_u64(probe, at::ORDER), read_u64(probe, at::SUBJECT_TIME))) {
        Some((RELEASE, _)) => assert_eq!(after.epoch(), OFF),
        Some((GRANT, time)) if time <= now => {
            let end = time + LEASE_NS;
            assert!(!after.is_shut(end - 1), "a grant opens the gate for one lease");
            assert_eq!(after.is_shut(end), before.is_shut(end), "and no longer");
        }
        _ => assert_eq!(
            before.to_words(),
            after.to_words(),
            "nothing else changes the gate"
        ),
    }
}

fn check_state_after_probe(before: &PeerState, after: &PeerState, packet: &[u8], echoed: bool) {
    let is_after = read_u64(packet, at::SEQUENCE) > before.heard_sequence.get();
    let new = echoed && is_after && read_u64(packet, at::HEARD_BOOT) == BOOT;
    let heard = |state: &PeerState| (state.heard_at.get(), state.heard_sequence.get());
    assert_eq!(
        new,
        heard(before) != heard(after),
        "only a new probe is a sign of life"
    );
    assert!(after.heard_sequence.get() >= before.heard_sequence.get());
    assert_eq!(echoed, before.bucket.get() != after.bucket.get());
    assert_eq!(
        before.to_words().get(4..),
        after.to_words().get(4..),
        "a probe must not change the state for echoes"
    );
}

fn check_state_after_echo(before: &PeerState, after: &PeerState, packet: &[u8], noted: bool, now: u64) {
    let (original, current) = (before.to_words(), after.to_words());
    assert_eq!(
        original.get(1..4),
        current.get(1..4),
        "an echo must not change the state for probes"
    );
    let is_ours = read_u64(packet, at::SEQUENCE) >> 32 == INCARNATION;
    let highest = if is_ours { read_u64(packet, at::HIGHEST) } else { 0 };
    assert_eq!(
        after.echoed_highest.get(),
        before.echoed_highest.get().max(highest)
    );
    let echo_state = |words: &[u64; PeerState::WORDS]| {
        (
            words.get(4..8).map(<[u64]>::to_vec),
            words.get(9..).map(<[u64]>::to_vec),
        )
    };
    if echo_state(&original) == echo_state(&current) {
        return;
    }
    let asked = read_u64(packet, at::OBSERVER_TIME);
    assert!(noted && is_ours, "the echo answers no probe of this host");
    assert!(
        asked <= now && now - asked <= ECHO_MAX_AGE_NS,
        "the echo is too old"
    );
    let arrivals = original
        .iter()
        .zip(&current)
        .skip(9)
        .filter(|(original, current)| original != current);
    assert_eq!(arrivals.count(), 1, "an echo must add one arrival");
    assert_eq!(after.echoed_at.get(), now);
    assert_eq!(
        after.echoed_offset.get(),
        read_u64(packet, at::SUBJECT_TIME).wrapping_sub(now)
    );
}

/// Checks an echo. It repeats the fields of the probe, has a valid tag, and goes back to the probe's sender.
fn check_echo(original: &[u8], frame: &[u8], peer: usize, epoch: u32) {
    let asked = payload(original).expect("it was a probe");
    // The echo is as long as the probe. In the frame, padding can follow it.
    let start = if read_u16(original, 12) == 0x0800 { 42 } else { 62 };
    let answer = frame
        .get(start..start + SIZE)
        .expect("the echo is as long as the probe");
    assert_eq!(answer.get(1), Some(&kind::ECHO));
    assert_eq!(
        asked.get(at::OBSERVER..at::SUBJECT_TIME),
        answer.get(at::OBSERVER..at::SUBJECT_TIME)
    );
    assert_eq!(
        read_u64(answer, at::ORDER) & u64::from(u32::MAX),
        u64::from(epoch)
    );
    assert!(read_u64(answer, at::HIGHEST) >= read_u64(asked, at::SEQUENCE));
    let key = KEYS.get(peer).expect("there are two members");
    assert_eq!(
        read_u64(answer, at::TAG),
        tag(answer, *key),
        "the echo must have a valid tag"
    );
    let assert_swapped = |first: usize, second: usize, length: usize| {
        let of = |frame: &[u8], place: usize| frame.get(place..place + length).map(<[u8]>::to_vec);
        assert_eq!(of(original, first), of(frame, second));
        assert_eq!(of(original, second), of(frame, first));
    };
    assert_swapped(0, 6, 6);
    if read_u16(original, 12) == 0x0800 {
        assert_swapped(26, 30, 4);
        assert_swapped(34, 36, 2);
        assert_eq!(
            ipv4_header_sum(original) == 0xffff,
            ipv4_header_sum(frame) == 0xffff,
            "the checksum is right if it was right in the probe"
        );
    } else {
        assert_swapped(22, 38, 16);
        assert_swapped(54, 56, 2);
    }
}

/// The packet in a frame for our port. The frame must be plain UDP with matching lengths and [`SIZE`] bytes.
fn payload(frame: &[u8]) -> Option<&[u8]> {
    let udp = 8 + SIZE;
    let (start, is_plain, length) = match read_u16(frame, 12) {
        0x0800 => {
            let fragment = read_u16(frame, 20) & 0x3fff;
            let is_plain = frame.get(14) == Some(&0x45) && frame.get(23) == Some(&17) && fragment == 0;
            (34, is_plain, usize::from(read_u16(frame, 16)).checked_sub(20)?)
        }
        0x86dd => (54, frame.get(20) == Some(&17), usize::from(read_u16(frame, 18))),
        _ => return None,
    };
    let fits = length == udp && usize::from(read_u16(frame, start + 4)) == udp;
    (is_plain && fits && read_u16(frame, start + 2) == PORT).then_some(())?;
    frame.get(start + 8..start + udp)
}

/// The member that this packet claims to come from. None if it is not for this host, or not from a member.
fn claimed(packet: &[u8]) -> Option<usize> {
    let (target, peer) = match packet {
        [VERSION, kind::PROBE, ..] => (at::SUBJECT, at::OBSERVER),
        [VERSION, kind::ECHO, ..] => (at::OBSERVER, at::SUBJECT),
        _ => return None,
    };
    peer_index(read_u64(packet, peer)).filter(|_| read_u64(packet, target) == OWN)
}

fn is_authentic(packet: &[u8], peer: usize) -> bool {
    let key = KEYS.get(peer).expect("there are two members");
    u64::from(read_u16(packet, 2)) == key.id && read_u64(packet, at::TAG) == tag(packet, *key)
}

/// Computes the tag of a packet, from all bytes before the tag.
fn tag(packet: &[u8], key: PeerKey) -> u64 {
    let mut words = [0; at::TAG / 8];
    for (word, bytes) in words.iter_mut().zip(packet.as_chunks::<8>().0) {
        *word = u64::from_le_bytes(*bytes);
    }
    siphash24(key.key(), &words)
}

/// Reads a big-endian number. Beyond the end, it is 0.
fn read_u16(bytes: &[u8], at: usize) -> u16 {
    let two = bytes.get(at..).and_then(<[u8]>::first_chunk);
    two.map_or(0, |two| u16::from_be_bytes(*two))
}

/// Reads a big-endian number. Beyond the end, it is 0.
fn read_u64(bytes: &[u8], at: usize) -> u64 {
    let eight = bytes.get(at..).and_then(<[u8]>::first_chunk);
    eight.map_or(0, |eight| u64::from_be_bytes(*eight))
}

/// The ones' complement sum of a frame's IPv4 header. It is 0xffff if the checksum is right.
fn ipv4_header_sum(frame: &[u8]) -> u32 {
    let total: u32 = (14..34).step_by(2).map(|at| u32::from(read_u16(frame, at))).sum();
    let once = (total & 0xffff) + (total >> 16);
    (once & 0xffff) + (once >> 16)
}

const ETHERNET: [u8; 12] = [2, 0, 0, 0, 0, 5, 2, 0, 0, 0, 0, 7];

fn udp(payload: &[u8]) -> Vec<u8> {
    let length = u16::try_from(8 + payload.len()).unwrap_or(u16::MAX);
    let header = [4_000, PORT, length, 0].map(u16::to_be_bytes);
    [header.as_flattened(), payload].concat()
}

fn ipv4(payload: &[u8]) -> Vec<u8> {
    let udp = udp(payload);
    let length = u16::try_from(20 + udp.len()).unwrap_or(u16::MAX).to_be_bytes();
    let head = [0x45, 0, length[0], length[1], 0, 0, 0x40, 0, 63, 17, 0, 0];
    let addresses = [10, 0, 0, 7, 10, 0, 0, 5];
    let mut frame = [&ETHERNET[..], &[8, 0], &head, &addresses, &udp].concat();
    let checksum = u16::try_from(!ipv4_header_sum(&frame) & 0xffff).unwrap_or(0);
    frame.splice(24..26, checksum.to_be_bytes());
    frame
}

fn ipv6(payload: &[u8]) -> Vec<u8> {
    let udp = udp(payload);
    let length = u16::try_from(udp.len()).unwrap_or(u16::MAX).to_be_bytes();
    let head = [0x60, 0, 0, 0, length[0], length[1], 17, 63];
    let mut addresses = [0; 32];
    (addresses[15], addresses[31]) = (7, 5);
    [&ETHERNET[..], &[0x86, 0xdd], &head, &addresses, &udp].concat()
}

/// Seeds: a probe and an echo as packets, whole frames of both IP versions, a replay, and a reflected frame.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let health = [0, 0, 0, 0];
    let packet = |action: u8, kind: u8, low: u8| {
        let mut step = vec![action, 1, 0, kind, 0];
        step.extend([low, 0, 0, 0, 100, 0, 0, 0, 0, 0, 0, 0]);
        step.extend([0; 56]);
        step
    };
    let frame = |bytes: &[u8]| {
        let length = u16::try_from(bytes.len()).unwrap_or(u16::MAX).to_le_bytes();
        [&[0, 1, 0][..], &length, bytes].concat()
    };
    let again = |index: u8| vec![3, 1, 0, index, 0];
    let steps = [
        [packet(1, kind::PROBE, 1), again(0), again(1)].concat(),
        [packet(5, kind::PROBE, 1), packet(1, kind::PROBE, 2), again(0)].concat(),
        [
            packet(1, kind::ECHO, 1),
            again(0),
            packet(5, kind::ECHO, 33),
            again(0),
        ]
        .concat(),
        [packet(9, kind::PROBE, 1), vec![100, 1]].concat(),
        frame(&ipv4(&[VERSION; SIZE])),
        frame(&ipv6(&[VERSION; SIZE])),
        frame(&ipv4(&[VERSION, kind::SEALED, 0, 0])),
    ];
    steps.map(|steps| [&health[..], &steps].concat()).into()
}
