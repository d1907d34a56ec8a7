//! The IP header of a rejected packet, and that of its answer.

use detector_common::echo_route::{ipv4_header_words, ipv6_header_words};
use detector_common::reject::SIGNATURE;
use zerocopy::{FromBytes, Immutable, IntoBytes};

use crate::ip_headers::{Be16, HOP_LIMIT, IPV4_NO_OPTIONS, Ipv4, Ipv6};

pub(crate) const TCP: u8 = 6;
pub(crate) const UDP: u8 = 17;

const DONT_FRAGMENT: u16 = 0x4000;

/// The header of one version of IP.
pub(crate) trait Ip: FromBytes + IntoBytes + Immutable + Copy {
    /// Protocol number of its ICMP.
    const ICMP: u8;
    /// Whether the checksum of its ICMP covers the pseudo-header.
    const ICMP_SUMS_ADDRESSES: bool;
    /// Type and code of this ICMP error.
    const PORT_UNREACHABLE: [u8; 2];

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

impl Ip for Ipv4 {
    const ICMP: u8 = 1;
    const ICMP_SUMS_ADDRESSES: bool = false;
    const PORT_UNREACHABLE: [u8; 2] = [3, 3];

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
        self.is_plain(protocol)
    }

    #[inline(always)]
    fn payload_length(&self) -> u16 {
        self.total_length.get().saturating_sub(size_of::<Self>() as u16)
    }

    #[inline(always)]
    fn is_answer(&self) -> bool {
        self.identification == u16::from_ne_bytes(SIGNATURE)
    }

    #[inline(always)]
    fn answer(&self, protocol: u8, length: u16) -> Self {
        let mut header = Self {
            version_and_length: IPV4_NO_OPTIONS,
            service: 0,
            total_length: Be16::new(size_of::<Self>() as u16 + length),
            identification: u16::from_ne_bytes(SIGNATURE),
            fragment: Be16::new(DONT_FRAGMENT),
            hop_limit: HOP_LIMIT,
            protocol,
            checksum: Be16::new(0),
            source: self.destination,
            destination: self.source,
        };
        header.checksum = Be16::new(u16::from_be(checksum(sum(&header))));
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
        self.payload_length.get()
    }

    #[inline(always)]
    fn is_answer(&self) -> bool {
        self.version_and_flow[1] == u16::from_ne_bytes(SIGNATURE)
    }

    #[inline(always)]
    fn answer(&self, protocol: u8, length: u16) -> Self {
        Self {
            version_and_flow: [u16::from_ne_bytes([0x60, 0]), u16::from_ne_bytes(SIGNATURE)],
            payload_length: Be16::new(length),
            next_header: protocol,
            hop_limit: HOP_LIMIT,
            source: self.destination,
            destination: self.source,
        }
    }

    #[inline(always)]
    fn pseudo_sum(&self) -> u32 {
        let rest = [Be16::new(self.next_header.into()), self.payload_length];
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
