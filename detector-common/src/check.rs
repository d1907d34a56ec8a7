//! Checks a packet and updates the state of its sender. The kernel program, the agent's socket and the
//! simulation all use this one function.
//!
//! Cheap checks come first. Before the tag is verified, only [`PeerState::seen_at`] changes. Each authentic
//! probe gets an echo, within the rate limit of the peer. Three conditions decide only whether the state
//! changes: the sender is an observer now, its sequence is new, and it has heard this boot. So a restarted
//! observer or an old roster never makes a healthy host silent.
//!
//! The rate limit is 1,000 echoes a second, and 200 at once. Replayed probes, and probes that name another boot, can
//! use only half of the 200, so they cannot block the member's own probes. The eBPF program drops authentic packets
//! that are over the limit or stale. All others that fail a check pass on unchanged: they may be for another program,
//! and the agent's socket may know a later roster.

use crate::bucket;
use crate::gate::{Gate, Permit};
use crate::packet::{Be64, Packet, VERSION, kind};
use crate::state::{Arrival, LocalNode, PeerKey, PeerState};

/// Maximum age of the probe that an echo answers, in nanoseconds. It is longer than any queue of a working
/// network, because a host that answers late is not silent. It is also far below 5 minutes. After that time,
/// the 16 sequence bits of an arrival slot repeat at the densest probing.
pub const ECHO_MAX_AGE_NS: u64 = 30_000_000_000;

/// Whether a datagram that begins with these two bytes is a sealed control message of our version. Such a
/// datagram goes to the agent's socket, whatever its length is.
#[inline(always)]
#[must_use]
pub const fn is_sealed(head: [u8; 2]) -> bool {
    head[0] == VERSION && head[1] == kind::SEALED
}

/// The tables that the checks read. They are in the kernel's maps, in the agent's memory, or in the
/// simulation.
pub trait Tables {
    /// Identity and state of this host.
    fn local_node(&self) -> Option<&LocalNode>;
    /// The key that this host shares with `peer`. Only members have one.
    fn key(&self, peer: u64) -> Option<PeerKey>;
    /// The packets that this host has received from `peer`.
    fn state(&self, peer: u64) -> Option<&PeerState>;
    /// The gate of this host, if it has one.
    #[inline(always)]
    fn gate(&self) -> Option<&Gate> {
        None
    }
    /// The time of the gate's clock at the monotonic time `now`. Each echo carries it.
    #[inline(always)]
    fn gate_time(&self, now: u64) -> u64 {
        now
    }
    /// Keeps the newest probe and the newest echo of each peer, for the keeper of the gate and for the guard. A reader can
    /// tell by the tag whether its copy is whole.
    #[inline(always)]
    fn keep(&self, _peer: u64, _packet: &Packet) {}
}

/// Why a packet for this port had no effect. The discriminant is the index of its counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u32)]
pub enum Refusal {
    /// The length is not [`crate::packet::SIZE`] bytes.
    Length = 0,
    /// The packet has another layout version.
    Version = 1,
    /// The packet is neither a probe nor an echo.
    Kind = 2,
    /// This host does not know its own id yet.
    NoIdentity = 3,
    /// The packet is a probe for another subject, or an echo for another observer.
    NotForMe = 4,
    /// The sender is not a member of the roster.
    UnknownPeer = 5,
    /// The sender is a member, but the packet names another key than the one of this pair.
    KeyId = 6,
    /// The tag does not match the bytes.
    Tag = 7,
    /// The packet is authentic, but exceeds the rate limit of the peer.
    Rate = 8,
    /// The echo is authentic but too old. It answers a probe of another incarnation, or a probe older than
    /// [`ECHO_MAX_AGE_NS`]. Or the echo of a later probe already uses its arrival slot.
    Stale = 9,
}

impl Refusal {
    /// All causes, in the order of their counters.
    pub const ALL: [Self; 10] = [
        Self::Length,
        Self::Version,
        Self::Kind,
        Self::NoIdentity,
        Self::NotForMe,
        Self::UnknownPeer,
        Self::KeyId,
        Self::Tag,
        Self::Rate,
        Self::Stale,
    ];

    /// Name of the cause in status and metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Length => "length",
            Self::Version => "version",
            Self::Kind => "kind",
            Self::NoIdentity => "no_identity",
            Self::NotForMe => "not_for_me",
            Self::UnknownPeer => "unknown_peer",
            Self::KeyId => "key_id",
            Self::Tag => "tag",
            Self::Rate => "rate",
            Self::Stale => "stale",
        }
    }
}

/// The caller's next step with an accepted packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The packet is now the echo. The caller sends it back to the source of the probe.
    Echo,
    /// The packet was an echo, and its arrival is recorded. The caller drops it.
    Noted,
}

/// Checks `packet`, which arrived at `now` (own monotonic clock, nanoseconds). Turns a probe into its echo in
/// place.
///
/// # Errors
/// Returns the first check that failed. The packet is then unchanged, and only `seen_at` has changed in the
/// state.
#[inline(always)]
pub fn respond<T: Tables>(packet: &mut Packet, now: u64, tables: &T) -> Result<Answer, Refusal> {
    if packet.version() != VERSION {
        return Err(Refusal::Version);
    }
    let node = tables.local_node().ok_or(Refusal::NoIdentity)?;
    let own = node.id.get();
    if own == 0 {
        return Err(Refusal::NoIdentity);
    }
    let (target, peer) = match packet.kind() {
        kind::PROBE => (packet.subject.get(), packet.observer.get()),
        kind::ECHO => (packet.observer.get(), packet.subject.get()),
        _ => return Err(Refusal::Kind),
    };
    if target != own {
        return Err(Refusal::NotForMe);
    }
    let key = tables.key(peer).ok_or(Refusal::UnknownPeer)?;
    let state = tables.state(peer).ok_or(Refusal::UnknownPeer)?;
    state.seen_at.set(now);
    if u64::from(packet.key_id()) != key.id {
        return Err(Refusal::KeyId);
    }
    if packet.tag.get() != packet.expected_tag(key.key()) {
        return Err(Refusal::Tag);
    }
    if packet.kind() == kind::PROBE {
        answer_probe(packet, now, node, state, &key, tables)
    } else {
        record_echo(packet, now, node, state, tables)
    }
}

#[inline(always)]
fn answer_probe(
    packet: &mut Packet,
    now: u64,
    node: &LocalNode,
    state: &PeerState,
    key: &PeerKey,
    tables: &impl Tables,
) -> Result<Answer, Refusal> {
    let sequence = packet.sequence.get();
    let highest = state.heard_sequence.get();
    // A reboot clears the stored sequences. A probe that was recorded before the reboot names another boot,
    // so it also counts as a replay.
    let replay = sequence <= highest || packet.heard_boot.get() != node.boot.get();
    if !bucket::take(&state.bucket, now, replay) {
        return Err(Refusal::Rate);
    }
    if !replay {
        state.heard_sequence.set(sequence);
        state.heard_at.set(now);
        tables.keep(packet.observer.get(), packet);
    }
    let (gate, gate_time) = (tables.gate(), tables.gate_time(now));
    if let Some(gate) = gate {
        gate.obey(&Permit::of(packet), gate_time);
    }
    let age_ms = now.saturating_sub(node.agent_stamp.get()) / 1_000_000;
    #[expect(
        clippy::cast_possible_truncation,
        reason = "health has 32 bits in a 64-bit word, and the age is limited first"
    )]
    packet.set_echo(node.health.get() as u32, age_ms.min(u64::from(u32::MAX)) as u32);
    packet.subject_time = Be64::new(gate_time);
    packet.boot = Be64::new(node.boot.get());
    packet.highest = Be64::new(highest.max(sequence));
    if let Some(gate) = gate {
        gate.stamp(packet);
    }
    packet.seal(key.key());
    Ok(Answer::Echo)
}

#[inline(always)]
#[expect(
    clippy::indexing_slicing,
    reason = "a slot index is always below the array length, and verifiers can see this"
)]
fn record_echo(
    packet: &Packet,
    now: u64,
    node: &LocalNode,
    state: &PeerState,
    tables: &impl Tables,
) -> Result<Answer, Refusal> {
    let sequence = packet.sequence.get();
    let sent_at = packet.observer_time.get();
    if sequence >> 32 != node.incarnation.get() {
        return Err(Refusal::Stale);
    }
    // An echo of any age updates this value. A restarted observer needs it to continue its sequence above the
    // old one.
    state
        .echoed_highest
        .set(state.echoed_highest.get().max(packet.highest.get()));
    if sent_at > now || now - sent_at > ECHO_MAX_AGE_NS {
        return Err(Refusal::Stale);
    }
    let slot = &state.arrivals[Arrival::slot(sequence)];
    if Arrival(slot.get()).is_of(sequence) {
        return Ok(Answer::Noted);
    }
    // The slot already holds the echo of a later probe, so this echo counts as a replay. Its first arrival is
    // no longer recorded, and its boot and health are outdated.
    if Arrival(slot.get()).is_after(sequence, sent_at, now) {
        return Err(Refusal::Stale);
    }
    slot.set(Arrival::pack(sequence, now).0);
    state.echoed_boot.set(packet.boot.get());
    state
        .echoed_offset
        .set(packet.subject_time.get().wrapping_sub(now));
    state
        .echoed_health
        .set((u64::from(packet.agent_age_ms()) << 32) | u64::from(packet.health()));
    state.echoed_at.set(now);
    tables.keep(packet.subject.get(), packet);
    Ok(Answer::Noted)
}

#[cfg(test)]
mod tests;
