//! The headers before our packet, and how they are reversed for the echo.
//!
//! The IP and the UDP header are one record, so a foreign packet costs one load.
//! The programs do not handle IP options and extension headers. Such packets go on to the agent's
//! socket, which answers them.

use detector_common::echo_route::{ipv4_header_words, ipv6_header_words};
use zerocopy::{FromBytes, Immutable, IntoBytes};

use crate::ip_headers::{Be16, HOP_LIMIT, Ipv4, Ipv6};

/// `ETH_P_IP`.
pub(crate) const ETHER_IPV4: u16 = 0x0800;
/// `ETH_P_IPV6`.
pub(crate) const ETHER_IPV6: u16 = 0x86dd;

/// `IPPROTO_UDP`.
pub(crate) const PROTOCOL_UDP: u8 = 17;

/// An Ethernet header.
#[derive(Clone, Copy, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(crate) struct Ethernet {
    destination: [u16; 3],
    source: [u16; 3],
    ether_type: Be16,
}

#[derive(Clone, Copy, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
struct Udp {
    source: Be16,
    destination: Be16,
    length: Be16,
    checksum: Be16,
}

/// Length of a UDP header in bytes.
pub(crate) const UDP_SIZE: usize = size_of::<Udp>();
/// Distance from the UDP checksum to the payload, in bytes.
#[cfg(any(target_arch = "bpf", clippy, doc))]
pub(crate) const CHECKSUM_BEFORE_PAYLOAD: usize = size_of::<Be16>();

/// The IP header of one version, and the UDP header.
pub(crate) trait Headers: FromBytes + IntoBytes + Immutable {
    /// Whether this is UDP without options, extension headers and fragments.
    fn is_plain_udp(&self) -> bool;
    /// UDP destination port.
    fn port(&self) -> u16;
    /// Length of the UDP payload in bytes. `None`: the lengths in both headers do not agree.
    fn payload(&self) -> Option<usize>;
    /// Source address, as words of a [`detector_common::echo_route::ProbeSource`].
    fn source(&self) -> [u64; 2];
    /// Swaps source and destination, so that the frame goes back to the sender.
    fn reverse(&mut self);
}

#[derive(Clone, Copy, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(crate) struct Ipv4Headers {
    ip: Ipv4,
    udp: Udp,
}

#[derive(Clone, Copy, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(crate) struct Ipv6Headers {
    ip: Ipv6,
    udp: Udp,
}

const _: () = assert!(size_of::<Ipv4Headers>() == 20 + 8 && size_of::<Ipv6Headers>() == 40 + 8);
const _: () = assert!(size_of::<Ethernet>() == 14);

impl Udp {
    #[inline(always)]
    fn payload(&self, ip_payload: usize) -> Option<usize> {
        let length = usize::from(self.length.get());
        if length == ip_payload && length >= UDP_SIZE {
            Some(length - UDP_SIZE)
        } else {
            None
        }
    }

    #[inline(always)]
    fn reverse(&mut self) {
        (self.source, self.destination) = (self.destination, self.source);
    }
}

impl Ethernet {
    /// Swaps source and destination.
    #[inline(always)]
    pub(crate) fn reverse(&mut self) {
        (self.source, self.destination) = (self.destination, self.source);
    }
}

impl Headers for Ipv4Headers {
    #[inline(always)]
    fn is_plain_udp(&self) -> bool {
        self.ip.is_plain(PROTOCOL_UDP)
    }

    #[inline(always)]
    fn port(&self) -> u16 {
        self.udp.destination.get()
    }

    #[inline(always)]
    fn payload(&self) -> Option<usize> {
        let ip_payload = usize::from(self.ip.total_length.get()).wrapping_sub(size_of::<Ipv4>());
        self.udp.payload(ip_payload)
    }

    #[inline(always)]
    fn source(&self) -> [u64; 2] {
        ipv4_header_words(self.ip.source)
    }

    #[inline(always)]
    fn reverse(&mut self) {
        (self.ip.source, self.ip.destination) = (self.ip.destination, self.ip.source);
        // Updates the checksum for the one word that changes, by RFC 1624, equation 3. A wrong checksum stays wrong.
        let old = u16::from_be_bytes([self.ip.hop_limit, self.ip.protocol]);
        let new = u16::from_be_bytes([HOP_LIMIT, self.ip.protocol]);
        let sum = u32::from(!self.ip.checksum.get()) + u32::from(!old) + u32::from(new);
        let sum = (sum & 0xffff) + (sum >> 16);
        let sum = (sum & 0xffff) + (sum >> 16);
        self.ip.checksum = Be16::new(!(sum as u16));
        self.ip.hop_limit = HOP_LIMIT;
        self.udp.reverse();
    }
}

impl Headers for Ipv6Headers {
    #[inline(always)]
    fn is_plain_udp(&self) -> bool {
        self.ip.next_header == PROTOCOL_UDP
    }

    #[inline(always)]
    fn port(&self) -> u16 {
        self.udp.destination.get()
    }

    #[inline(always)]
    fn payload(&self) -> Option<usize> {
        self.udp.payload(usize::from(self.ip.payload_length.get()))
    }

    #[inline(always)]
    fn source(&self) -> [u64; 2] {
        ipv6_header_words(self.ip.source)
    }

    #[inline(always)]
    fn reverse(&mut self) {
        (self.ip.source, self.ip.destination) = (self.ip.destination, self.ip.source);
        self.ip.hop_limit = HOP_LIMIT;
        self.udp.reverse();
    }
}
