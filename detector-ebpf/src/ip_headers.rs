//! The layout of the IP headers, for the programs that answer probes and for those that reject connections.

use zerocopy::{FromBytes, Immutable, IntoBytes};

/// Hop limit of the packets that the programs send. Linux uses the same value for its own.
pub(crate) const HOP_LIMIT: u8 = 64;
pub(crate) const IPV4_NO_OPTIONS: u8 = 0x45;
/// The bits that mark a fragment: "more fragments" and the offset. The other two bits are "don't fragment"
/// and a reserved one.
const IPV4_FRAGMENT: u16 = 0x3fff;

/// A 16-bit field in network byte order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(transparent)]
pub(crate) struct Be16(u16);

impl Be16 {
    #[inline(always)]
    pub(crate) const fn new(value: u16) -> Self {
        Self(value.to_be())
    }

    #[inline(always)]
    pub(crate) const fn get(self) -> u16 {
        u16::from_be(self.0)
    }
}

/// An IPv4 header without options.
#[derive(Clone, Copy, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(crate) struct Ipv4 {
    pub(crate) version_and_length: u8,
    pub(crate) service: u8,
    pub(crate) total_length: Be16,
    pub(crate) identification: u16,
    pub(crate) fragment: Be16,
    pub(crate) hop_limit: u8,
    pub(crate) protocol: u8,
    pub(crate) checksum: Be16,
    pub(crate) source: [u16; 2],
    pub(crate) destination: [u16; 2],
}

/// An IPv6 header.
#[derive(Clone, Copy, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(crate) struct Ipv6 {
    pub(crate) version_and_flow: [u16; 2],
    pub(crate) payload_length: Be16,
    pub(crate) next_header: u8,
    pub(crate) hop_limit: u8,
    pub(crate) source: [u16; 8],
    pub(crate) destination: [u16; 8],
}

impl Ipv4 {
    /// Whether it carries this protocol, has no options, and is no fragment.
    #[inline(always)]
    pub(crate) const fn is_plain(&self, protocol: u8) -> bool {
        self.version_and_length == IPV4_NO_OPTIONS
            && self.protocol == protocol
            && self.fragment.get() & IPV4_FRAGMENT == 0
    }
}
