//! Records in the BPF maps. The agent and the kernel programs exchange them.

use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout};

use crate::siphash::Key;
use crate::word::Word;

/// Version of the record layout and of its meaning. Programs of another version have their own maps. So a
/// newer agent never misreads the words of an older program.
pub const LAYOUT: u32 = 1;

/// Maximum number of members in the maps of keys and states. Kubernetes supports 5,000 nodes, which is less.
pub const MAX_MEMBERS: u32 = 8_192;

/// Identity and state of this host. The agent writes it, and the kernel program reads it for each packet.
#[derive(Clone, Debug, Default)]
#[repr(C)]
pub struct LocalNode {
    /// Own member id. 0 means that it is unknown. Then no probe gets an echo.
    pub id: Word,
    /// Own boot id. A new value proves that all earlier processes of this host are gone.
    pub boot: Word,
    /// Own incarnation (low 32 bits). It is the high half of each sequence that this agent sends.
    pub incarnation: Word,
    /// Time of the agent's last sign of life, in monotonic nanoseconds. The agent refreshes it every 100 ms.
    pub agent_stamp: Word,
    /// Health of this host, see [`crate::packet::health`].
    pub health: Word,
}

impl LocalNode {
    /// Number of words in a record.
    pub const WORDS: usize = 5;

    /// The record as stored in the map.
    #[must_use]
    pub fn to_words(&self) -> [u64; Self::WORDS] {
        [
            self.id.get(),
            self.boot.get(),
            self.incarnation.get(),
            self.agent_stamp.get(),
            self.health.get(),
        ]
    }

    /// Reads a record from the map.
    #[must_use]
    pub const fn from_words(words: [u64; Self::WORDS]) -> Self {
        let [id, boot, incarnation, agent_stamp, health] = words;
        Self {
            id: Word::new(id),
            boot: Word::new(boot),
            incarnation: Word::new(incarnation),
            agent_stamp: Word::new(agent_stamp),
            health: Word::new(health),
        }
    }
}

/// Tag key that this host shares with one member. The agent writes it when the roster changes. The kernel
/// never writes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub struct PeerKey {
    /// First word of the SipHash key.
    pub k0: u64,
    /// Second word of the SipHash key.
    pub k1: u64,
    /// Identifies the key (low 16 bits), see [`crate::packet::Packet::key_id`].
    pub id: u64,
}

impl PeerKey {
    /// Number of words in a record.
    pub const WORDS: usize = 3;

    /// The record as stored in the map.
    #[must_use]
    pub const fn to_words(self) -> [u64; Self::WORDS] {
        [self.k0, self.k1, self.id]
    }

    /// Reads a record from the map.
    #[must_use]
    pub const fn from_words([k0, k1, id]: [u64; Self::WORDS]) -> Self {
        Self { k0, k1, id }
    }

    /// The SipHash key.
    #[inline(always)]
    #[must_use]
    pub const fn key(&self) -> Key {
        Key {
            k0: self.k0,
            k1: self.k1,
        }
    }
}

/// Arrival slots per peer. The densest probing sends one probe every 5 ms, and the longest retransmission
/// timeout of `lan` is 30 ms. So fewer probes than slots wait for an echo, even if a tick comes 100 ms late.
pub const ARRIVALS: usize = 32;

/// Record of the packets that this host has received from one peer. All fields start at zero, which means
/// never. Times are nanoseconds of the own monotonic clock.
#[derive(Clone, Debug, Default)]
#[repr(C)]
pub struct PeerState {
    /// Arrival of the newest packet that names this peer as its sender, authentic or not. Anybody can move it,
    /// so it only helps to explain problems, such as the direction in which a firewall drops packets.
    pub seen_at: Word,
    /// Arrival of the newest authentic probe of this peer. The probe must name the current boot, and its
    /// sequence must be higher than all before.
    pub heard_at: Word,
    /// The highest sequence of these probes.
    pub heard_sequence: Word,
    /// Token bucket that limits the echoes to this peer, see [`crate::bucket`].
    pub bucket: Word,
    /// Arrival of the newest authentic echo of this peer.
    pub echoed_at: Word,
    /// The boot id in that echo.
    pub echoed_boot: Word,
    /// The subject's time minus the own time at that arrival (wrapping). An observer finds its probe slots
    /// with it.
    pub echoed_offset: Word,
    /// From that echo: age of the subject's agent stamp in ms (high 32 bits), and the subject's health (low
    /// 32 bits).
    pub echoed_health: Word,
    /// The highest of the own sequences that the subject has seen. A restarted observer must continue above
    /// it.
    pub echoed_highest: Word,
    /// Arrival of each echo, indexed by its sequence modulo [`ARRIVALS`]. See [`Arrival`].
    pub arrivals: [Word; ARRIVALS],
}

impl PeerState {
    /// Number of words in a record.
    pub const WORDS: usize = HEAD + ARRIVALS;

    /// The record as stored in the map.
    #[must_use]
    pub fn to_words(&self) -> [u64; Self::WORDS] {
        let mut words = [0; Self::WORDS];
        let fields = self.head().into_iter().chain(&self.arrivals);
        for (word, field) in words.iter_mut().zip(fields) {
            *word = field.get();
        }
        words
    }

    /// Reads a record from the map.
    #[must_use]
    pub fn from_words(words: &[u64; Self::WORDS]) -> Self {
        let state = Self::default();
        let fields = state.head().into_iter().chain(&state.arrivals);
        for (field, word) in fields.zip(words) {
            field.set(*word);
        }
        state
    }

    fn head(&self) -> [&Word; HEAD] {
        [
            &self.seen_at,
            &self.heard_at,
            &self.heard_sequence,
            &self.bucket,
            &self.echoed_at,
            &self.echoed_boot,
            &self.echoed_offset,
            &self.echoed_health,
            &self.echoed_highest,
        ]
    }

    /// Merges what the socket and the kernel program received from the same peer. Each packet takes only one
    /// of these two paths. The newest value wins, and arrivals are merged slot by slot.
    pub fn absorb(&self, other: &Self) {
        let newest = |ours: &Word, theirs: &Word| ours.set(ours.get().max(theirs.get()));
        newest(&self.seen_at, &other.seen_at);
        // The higher sequence decides, and not the later time. A socket that was just opened knows fewer
        // sequences, so it takes a replay for a new probe.
        if other.heard_sequence.get() > self.heard_sequence.get() {
            self.heard_sequence.set(other.heard_sequence.get());
            self.heard_at.set(other.heard_at.get());
        }
        newest(&self.bucket, &other.bucket);
        newest(&self.echoed_highest, &other.echoed_highest);
        if other.echoed_at.get() > self.echoed_at.get() {
            self.echoed_at.set(other.echoed_at.get());
            self.echoed_boot.set(other.echoed_boot.get());
            self.echoed_offset.set(other.echoed_offset.get());
            self.echoed_health.set(other.echoed_health.get());
        }
        for (ours, theirs) in self.arrivals.iter().zip(&other.arrivals) {
            ours.set(Arrival(ours.get()).or(Arrival(theirs.get())).0);
        }
    }
}

/// Number of words in a [`PeerState`] before its arrivals.
const HEAD: usize = 9;

/// Arrival of an echo in one word. The high 16 bits are the low bits of its sequence. The low 48 bits are the
/// low bits of the time in nanoseconds, which repeat after 78 hours.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Arrival(pub u64);

const TIME_BITS: u32 = 48;
const TIME_MASK: u64 = (1 << TIME_BITS) - 1;

impl Arrival {
    /// Index of the slot for this sequence.
    #[inline(always)]
    #[must_use]
    #[expect(
        clippy::cast_possible_truncation,
        reason = "ARRIVALS divides the range of the dropped bits"
    )]
    pub const fn slot(sequence: u64) -> usize {
        sequence as usize % ARRIVALS
    }

    /// The word for an echo to `sequence` that arrived at `now`.
    #[inline(always)]
    #[must_use]
    pub const fn pack(sequence: u64, now: u64) -> Self {
        Self((sequence << TIME_BITS) | (now & TIME_MASK))
    }

    /// Whether this word belongs to `sequence`.
    #[inline(always)]
    #[must_use]
    pub const fn is_of(self, sequence: u64) -> bool {
        self.0 != 0 && self.0 >> TIME_BITS == (sequence << TIME_BITS) >> TIME_BITS
    }

    /// Whether this word belongs to a later probe than `sequence`, which was sent at `sent_at`. Only arrivals
    /// after `sent_at` count. An earlier arrival belongs to an earlier incarnation, and its sequence cannot
    /// be compared.
    #[inline(always)]
    #[must_use]
    pub const fn is_after(self, sequence: u64, sent_at: u64, now: u64) -> bool {
        const HALF: u64 = 1 << 63;
        let ahead = (self.0 & !TIME_MASK).wrapping_sub(sequence << TIME_BITS);
        self.0 != 0 && ahead != 0 && ahead < HALF && self.time(now) >= sent_at
    }

    /// Chooses which of two words of one slot to keep. The newer sequence wins. For the same sequence, the
    /// first arrival wins. Both arrivals must lie within 39 hours, and the sequences of a slot must ascend.
    #[must_use]
    pub const fn or(self, other: Self) -> Self {
        if other.0 == 0 {
            return self;
        }
        if self.0 == 0 {
            return other;
        }
        let other_is_later = (other.0.wrapping_sub(self.0) & TIME_MASK) <= TIME_MASK / 2;
        let same_sequence = self.0 >> TIME_BITS == other.0 >> TIME_BITS;
        if other_is_later != same_sequence {
            other
        } else {
            self
        }
    }

    /// The full arrival time. `now` must not be earlier than the arrival, and less than 78 hours later.
    #[inline(always)]
    #[must_use]
    pub const fn time(self, now: u64) -> u64 {
        now.wrapping_sub(now.wrapping_sub(self.0) & TIME_MASK)
    }
}

const _: () = {
    assert!(size_of::<LocalNode>() == LocalNode::WORDS * 8);
    assert!(size_of::<PeerKey>() == PeerKey::WORDS * 8);
    assert!(size_of::<PeerState>() == PeerState::WORDS * 8 && align_of::<PeerState>() == 8);
    assert!(core::mem::offset_of!(PeerState, arrivals) == HEAD * 8);
    assert!(ARRIVALS.is_power_of_two());
};

#[cfg(test)]
mod tests {
    use super::{ARRIVALS, Arrival, PeerState};

    #[test]
    fn arrival_is_correct_when_its_48_bit_clock_wraps() {
        let sequence = (7_u64 << 32) | 0x0001_ffff;
        for at in [1_u64, (1 << 48) - 5, (1 << 48) + 5, 3 << 50] {
            let word = Arrival::pack(sequence, at);
            assert!(word.is_of(sequence));
            assert!(!word.is_of(sequence + 1));
            assert_eq!(word.time(at + 1_000_000), at);
        }
    }

    #[test]
    fn empty_slot_belongs_to_no_sequence() {
        assert!(!Arrival(0).is_of(0));
    }

    #[test]
    fn peer_state_is_unchanged_after_conversion_to_words() {
        let words = core::array::from_fn(|n| 1_000 + n as u64);
        let state = PeerState::from_words(&words);
        assert_eq!(state.to_words(), words);
        assert_eq!((state.seen_at.get(), state.echoed_highest.get()), (1_000, 1_008));
        assert_eq!(
            state.arrivals.last().map(super::Word::get),
            Some(1_008 + ARRIVALS as u64)
        );
    }

    #[test]
    fn merged_state_keeps_the_newest_values_of_both_paths() {
        let (kernel, socket) = (PeerState::default(), PeerState::default());
        kernel.echoed_at.set(70);
        kernel.echoed_boot.set(7);
        socket.echoed_at.set(90);
        socket.echoed_boot.set(9);
        kernel.heard_at.set(80);
        kernel.heard_sequence.set(5);
        socket.heard_at.set(99); // a replay, but this socket does not know the newer sequence
        socket.heard_sequence.set(4);
        for (slot, (ours, theirs, kept)) in [
            (Arrival::pack(1, 50), Arrival(0), Arrival::pack(1, 50)),
            (Arrival(0), Arrival::pack(2, 60), Arrival::pack(2, 60)),
            (
                Arrival::pack(35, 100),
                Arrival::pack(3, 20),
                Arrival::pack(35, 100),
            ),
            (
                Arrival::pack(4, 20),
                Arrival::pack(36, 100),
                Arrival::pack(36, 100),
            ),
            (Arrival::pack(5, 30), Arrival::pack(5, 20), Arrival::pack(5, 20)),
            (Arrival::pack(6, 20), Arrival::pack(6, 30), Arrival::pack(6, 20)),
            (
                Arrival::pack(7, (1 << 48) - 9),
                Arrival::pack(39, (1 << 48) + 9),
                Arrival::pack(39, (1 << 48) + 9),
            ),
        ]
        .into_iter()
        .enumerate()
        {
            assert_eq!(ours.or(theirs), kept, "slot {slot}");
        }
        kernel.absorb(&socket);
        assert_eq!(
            (
                kernel.echoed_at.get(),
                kernel.echoed_boot.get(),
                kernel.heard_at.get()
            ),
            (90, 9, 80)
        );
    }
}
