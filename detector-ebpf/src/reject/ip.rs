//! The IP header of a rejected packet, and that of its answer. All fields are in network byte order.

use detector_common::echo_route::{ipv4_header_words, ipv6_header_words};
use detector_common::reject::SIGNATURE;
use zerocopy::{FromBytes, Immutable, IntoBytes};

pub(crate) const TCP: u8 = 6;
pub(crate) const UDP: u8 = 17;

const HOP_LIMIT: u8 = 64;
const IPV4_NO_OPTIONS: u8 = 0x45;
const DONT_FRAGMENT: u16 = 0x4000;
/// "More fragments" and the offset.
const FRAGMENT: u16 = 0x3fff;

/// The header of one version of IP.
pub(crate) trait Ip: FromBytes + IntoBytes + Immutable + Copy {
    /// Protocol number of its ICMP.
    const ICMP: u8;
    /// Whether the checksum of its ICMP covers the pseudo-header.
    const ICMP_SUMS_ADDRESSES: bool;
    /// Type and code of these ICMP errors.
    const PORT_UNREACHABLE: [u8; 2];
    const NO_ROUTE: [u8; 2];

    /// The addresses, as keys of the maps.
    fn source(&self) -> [u64; 2];
    fn destination(&self) -> [u64; 2];
    /// Whether a header of this protocol follows at once. That excludes options, extension headers and fragments.
    fn carries(&self, protocol: u8) -> bool;
    fn payload_length(&self) -> u16;
    /// Whether it has the [`SIGNATURE`].
    fn is_answer(&self) -> bool;
    /// The header of an answer with this payload.
    fn answer(&self, protocol: u8, length: u16) -> Self;
    /// The [`sum`] of its pseudo-header.
    fn pseudo_sum(&self) -> u32;
}

#[derive(Clone, Copy, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(crate) struct Ipv4 {
    version_and_length: u8,
    service: u8,
    total_length: u16,
    identification: [u8; 2],
    fragment: u16,
    hop_limit: u8,
    protocol: u8,
    checksum: u16,
    source: [u16; 2],
    destination: [u16; 2],
}

#[derive(Clone, Copy, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(crate) struct Ipv6 {
    version_and_class: [u8; 2],
    end_of_flow_label: [u8; 2],
    payload_length: u16,
    next_header: u8,
    hop_limit: u8,
    source: [u16; 8],
    destination: [u16; 8],
}

impl Ip for Ipv4 {
    const ICMP: u8 = 1;
    const ICMP_SUMS_ADDRESSES: bool = false;
    const PORT_UNREACHABLE: [u8; 2] = [3, 3];
    const NO_ROUTE: [u8; 2] = [3, 0];

    #[inline(always)]
    fn source(&self) -> [u64; 2] {
        ipv4_header_words(self.source)
    }

    #[inline(always)]
    fn destination(&self) -> [u64; 2] {
        ipv4_header_words(self.destination)
    }

    #[inline(always)]
    fn carries(&self, protocol: u8) -> bool {
        self.protocol == protocol
            && self.version_and_length == IPV4_NO_OPTIONS
            && u16::from_be(self.fragment) & FRAGMENT == 0
    }

    #[inline(always)]
    fn payload_length(&self) -> u16 {
        u16::from_be(self.total_length).saturating_sub(size_of::<Self>() as u16)
    }

    #[inline(always)]
    fn is_answer(&self) -> bool {
        u16::from_ne_bytes(self.identification) == u16::from_ne_bytes(SIGNATURE)
    }

    #[inline(always)]
    fn answer(&self, protocol: u8, length: u16) -> Self {
        let mut header = Self {
            version_and_length: IPV4_NO_OPTIONS,
            service: 0,
            total_length: (size_of::<Self>() as u16 + length).to_be(),
            identification: SIGNATURE,
            fragment: DONT_FRAGMENT.to_be(),
            hop_limit: HOP_LIMIT,
            protocol,
            checksum: 0,
            source: self.destination,
            destination: self.source,
        };
        header.checksum = checksum(sum(&header));
        header
    }

    #[inline(always)]
    fn pseudo_sum(&self) -> u32 {
        let rest = [u16::from(self.protocol).to_be(), self.payload_length().to_be()];
        sum(&self.source) + sum(&self.destination) + sum(&rest)
    }
}

impl Ip for Ipv6 {
    const ICMP: u8 = 58;
    const ICMP_SUMS_ADDRESSES: bool = true;
    const PORT_UNREACHABLE: [u8; 2] = [1, 4];
    const NO_ROUTE: [u8; 2] = [1, 0];

    #[inline(always)]
    fn source(&self) -> [u64; 2] {
        ipv6_header_words(self.source)
    }

    #[inline(always)]
    fn destination(&self) -> [u64; 2] {
        ipv6_header_words(self.destination)
    }

    #[inline(always)]
    fn carries(&self, protocol: u8) -> bool {
        self.next_header == protocol
    }

    #[inline(always)]
    fn payload_length(&self) -> u16 {
        u16::from_be(self.payload_length)
    }

    #[inline(always)]
    fn is_answer(&self) -> bool {
        u16::from_ne_bytes(self.end_of_flow_label) == u16::from_ne_bytes(SIGNATURE)
    }

    #[inline(always)]
    fn answer(&self, protocol: u8, length: u16) -> Self {
        Self {
            version_and_class: [0x60, 0],
            end_of_flow_label: SIGNATURE,
            payload_length: length.to_be(),
            next_header: protocol,
            hop_limit: HOP_LIMIT,
            source: self.destination,
            destination: self.source,
        }
    }

    #[inline(always)]
    fn pseudo_sum(&self) -> u32 {
        let rest = [u16::from(self.next_header).to_be(), self.payload_length];
        sum(&self.source) + sum(&self.destination) + sum(&rest)
    }
}

/// The sum of the 16-bit words of a header. The Internet checksum works in either byte order (RFC 1071).
#[inline(always)]
pub(crate) fn sum<T: IntoBytes + Immutable>(header: &T) -> u32 {
    let (words, _) = header.as_bytes().as_chunks();
    words
        .iter()
        .map(|word| u32::from(u16::from_ne_bytes(*word)))
        .sum()
}

/// The checksum for a [`sum`].
#[inline(always)]
pub(crate) const fn checksum(sum: u32) -> u16 {
    let folded = (sum & 0xffff) + (sum >> 16);
    !((folded + (folded >> 16)) as u16)
}
