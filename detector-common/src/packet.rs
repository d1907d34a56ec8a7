//! Format of probes and echoes: 96 bytes in network byte order. Both have the same size, so an echo is never
//! longer than its probe.
//!
//! ```text
//!  0  version u8 · kind u8 · key id u16 · health bits u32      48  acknowledged sequence
//!  8  observer                                                 56  subject's time          (echo)
//! 16  subject                                                  64  subject's boot id       (echo)
//! 24  subject's boot id as last heard                          72  age of agent's stamp ms (echo) u32 · zero u32
//! 32  sequence                                                 80  highest sequence seen   (echo)
//! 40  observer's time                                          88  tag: SipHash-2-4 of bytes 0..88
//! ```
//!
//! [`crate::gate`] gives a meaning to the bytes from 56 to 79 that are zero here.

use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout};

use crate::siphash::{Key, siphash24};

/// Version of this layout. Packets of another version are refused.
pub const VERSION: u8 = 1;

/// Size of a probe or an echo, in bytes.
pub const SIZE: usize = 96;

/// Values of the `kind` byte. A sealed control message uses the same port, and shares only the first two
/// bytes of this layout.
pub mod kind {
    /// A probe of an observer.
    pub const PROBE: u8 = 1;
    /// The echo of the subject.
    pub const ECHO: u8 = 2;
    /// A sealed control message. The kernel program passes it to the agent's socket unchanged.
    pub const SEALED: u8 = 3;
}

/// The health word of a host. Each echo carries it.
pub mod health {
    /// The kubelet did not answer on `healthz`, or its process is gone.
    pub const KUBELET_DOWN: u32 = 1;
    /// The agent said goodbye because the host shuts down.
    pub const LEAVING: u32 = 2;
    /// The agent's socket sent this echo, and not the kernel program.
    pub const USER_ECHO: u32 = 4;
    /// The key file of the host was missing at the agent's last check. An operator should find out why.
    pub const KEY_LOST: u32 = 8;
    /// No container runtime is running, but one was running before.
    pub const RUNTIME_DOWN: u32 = 0x10;
    /// The host's kernel refuses something that each pod needs, such as new processes.
    pub const KERNEL_FAULT: u32 = 0x20;
    /// An interface that the host needs has a problem, or no network agent serves the pods.
    pub const NETWORK_FAULT: u32 = 0x40;
    /// A file system of the host cannot be written.
    pub const STORAGE_FAULT: u32 = 0x80;
    /// Busy processors can delay the softirqs of this host, and so its echoes. Either the host has no softirq
    /// fix, or its state is unknown.
    pub const MAY_STALL: u32 = 0x100;
    /// The agent reaches no API server. This is no problem of the host: the API server may be down.
    pub const NO_API_SERVER: u32 = 0x200;
    /// A network plugin can bypass nftables, so the host rejects connections to dead pods only partly. This is no problem of
    /// the host.
    pub const REFUSES_PARTLY: u32 = 0x400;
    /// The agent asks its guards to release the [gate](crate::gate). This is no problem of the host.
    pub const QUIT: u32 = 0x800;
    /// The problem behind [`RUNTIME_DOWN`] has outlasted its wait. That bit alone also shows a restart.
    pub const RUNTIME_LASTS: u32 = 0x1000;
    /// The same for [`NETWORK_FAULT`].
    pub const NETWORK_LASTS: u32 = 0x2000;
    /// The thread that sends the probes has no real-time priority, and no higher CPU weight in its place. This is no problem of the host.
    pub const NO_REALTIME: u32 = 0x4000;
    /// The agent answers a roll call through the API server, unless it has [`NO_API_SERVER`].
    pub const ANSWERS_ROLL_CALL: u32 = 0x8000;

    /// Mask of the bits above. The upper half of the word holds a number, see [`stall_ms`].
    pub const BITS: u32 = 0xffff;

    /// The longest recent stall of the host's receive path, in milliseconds. Longer stalls than 65,535 ms are
    /// stored as 65,535.
    #[must_use]
    pub const fn stall_ms(word: u32) -> u32 {
        word >> 16
    }

    /// Packs the bits and the stall into one word.
    #[must_use]
    pub const fn word(bits: u32, stall_ms: u32) -> u32 {
        let stall_ms = if stall_ms > 0xffff { 0xffff } else { stall_ms };
        (bits & BITS) | (stall_ms << 16)
    }
}

/// A big-endian `u64` with natural alignment. So one load reads it.
#[derive(Clone, Copy, Default, PartialEq, Eq, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(transparent)]
pub struct Be64(u64);

impl Be64 {
    /// Converts a value from the machine's byte order.
    #[inline(always)]
    #[must_use]
    pub const fn new(value: u64) -> Self {
        Self(value.to_be())
    }

    /// The value in the machine's byte order.
    #[inline(always)]
    #[must_use]
    pub const fn get(self) -> u64 {
        u64::from_be(self.0)
    }

    /// The eight bytes in memory, read as a little-endian word. SipHash needs this form.
    #[inline(always)]
    const fn word(self) -> u64 {
        u64::from_le(self.0)
    }
}

impl core::fmt::Debug for Be64 {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{:#x}", self.get())
    }
}

/// A probe or an echo. The module documentation shows the layout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub struct Packet {
    head: Be64,
    /// Member id of the observer.
    pub observer: Be64,
    /// Member id of the subject.
    pub subject: Be64,
    /// The subject's boot id that the observer heard last. 0 means never.
    pub heard_boot: Be64,
    /// The observer's incarnation (high 32 bits) and a counter (low 32 bits).
    pub sequence: Be64,
    /// The observer's monotonic time when it sent the probe, in nanoseconds.
    pub observer_time: Be64,
    /// The newest sequence whose echo the observer has received.
    pub acknowledged: Be64,
    /// In an echo: the subject's time since its boot when it answered, in nanoseconds.
    pub subject_time: Be64,
    /// In an echo: the subject's boot id.
    pub boot: Be64,
    pub(crate) age: Be64,
    /// In an echo: the highest sequence that the subject has seen from this observer, including this probe.
    pub highest: Be64,
    /// SipHash-2-4 of all fields above, with the tag key of this pair.
    pub tag: Be64,
}

impl Packet {
    /// Creates a packet of this kind. All other fields are zero.
    #[inline(always)]
    #[must_use]
    pub fn new(kind: u8, key_id: u16) -> Self {
        let head = ((VERSION as u64) << 56) | ((kind as u64) << 48) | ((key_id as u64) << 32);
        Self {
            head: Be64::new(head),
            ..Self::default()
        }
    }

    /// Version of the layout.
    #[inline(always)]
    #[must_use]
    pub fn version(&self) -> u8 {
        (self.head.get() >> 56) as u8
    }

    /// The kind of this packet, see [`kind`].
    #[inline(always)]
    #[must_use]
    #[expect(
        clippy::cast_possible_truncation,
        reason = "this is the second byte of the word"
    )]
    pub fn kind(&self) -> u8 {
        (self.head.get() >> 48) as u8
    }

    /// Identifies the key of the pair. So a receiver can tell a wrong key from a forged tag.
    #[inline(always)]
    #[must_use]
    #[expect(
        clippy::cast_possible_truncation,
        reason = "this is the second 16-bit part of the word"
    )]
    pub fn key_id(&self) -> u16 {
        (self.head.get() >> 32) as u16
    }

    /// In an echo: the health word, see [`health`].
    #[inline(always)]
    #[must_use]
    #[expect(clippy::cast_possible_truncation, reason = "this is the low half of the word")]
    pub fn health(&self) -> u32 {
        self.head.get() as u32
    }

    /// In an echo: the time since the subject's agent last refreshed its stamp, in milliseconds. Longer times
    /// are stored as the maximum.
    #[inline(always)]
    #[must_use]
    pub fn agent_age_ms(&self) -> u32 {
        (self.age.get() >> 32) as u32
    }

    /// Turns a probe into an echo with this health and agent age. The caller sets the other fields of the
    /// echo.
    #[inline(always)]
    pub fn set_echo(&mut self, health: u32, agent_age_ms: u32) {
        let key_id = (self.key_id() as u64) << 32;
        self.head =
            Be64::new(((VERSION as u64) << 56) | ((kind::ECHO as u64) << 48) | key_id | health as u64);
        self.age = Be64::new((agent_age_ms as u64) << 32);
    }

    /// Computes the tag of the current bytes with `key`.
    #[inline(always)]
    #[must_use]
    pub fn expected_tag(&self, key: Key) -> u64 {
        siphash24(
            key,
            &[
                self.head.word(),
                self.observer.word(),
                self.subject.word(),
                self.heard_boot.word(),
                self.sequence.word(),
                self.observer_time.word(),
                self.acknowledged.word(),
                self.subject_time.word(),
                self.boot.word(),
                self.age.word(),
                self.highest.word(),
            ],
        )
    }

    /// Writes the tag for the current bytes.
    #[inline(always)]
    pub fn seal(&mut self, key: Key) {
        self.tag = Be64::new(self.expected_tag(key));
    }
}

const _: () = {
    assert!(size_of::<Packet>() == SIZE && align_of::<Packet>() == 8);
    assert!(core::mem::offset_of!(Packet, observer) == 8);
    assert!(core::mem::offset_of!(Packet, subject) == 16);
    assert!(core::mem::offset_of!(Packet, heard_boot) == 24);
    assert!(core::mem::offset_of!(Packet, sequence) == 32);
    assert!(core::mem::offset_of!(Packet, observer_time) == 40);
    assert!(core::mem::offset_of!(Packet, acknowledged) == 48);
    assert!(core::mem::offset_of!(Packet, subject_time) == 56);
    assert!(core::mem::offset_of!(Packet, boot) == 64);
    assert!(core::mem::offset_of!(Packet, age) == 72);
    assert!(core::mem::offset_of!(Packet, highest) == 80);
    assert!(core::mem::offset_of!(Packet, tag) == 88);
};
