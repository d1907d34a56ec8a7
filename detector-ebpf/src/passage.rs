//! Decides which packets pass a shut gate, beside those of the agent. They keep the host reachable, so that the gate can open
//! again. No storage protocol uses their ports, and the agent checks that no connection gets one as its source port.

use detector_common::echo_route::{ipv4_header_words, ipv6_header_words};
use detector_common::gate::CONTROL_PORTS;
use zerocopy::FromBytes;

use crate::headers::{ETHER_IPV4, ETHER_IPV6, PROTOCOL_UDP};
use crate::ip_headers::Be16;

const ETHER_ARP: u16 = 0x0806;
/// LACP and 802.1X. Without them, the switch closes the port.
const ETHER_SLOW_PROTOCOLS: u16 = 0x8809;
const ETHER_EAPOL: u16 = 0x888e;

const PROTOCOL_HOP_BY_HOP: u8 = 0;
const PROTOCOL_TCP: u8 = 6;
const PROTOCOL_ICMPV6: u8 = 58;

const SSH: u16 = 22;
const DNS: u16 = 53;
const DHCP_SERVER: u16 = 67;
const DHCPV6_SERVER: u16 = 547;
const BFD: u16 = 3784;
const BFD_ECHO: u16 = 3785;
const BFD_MULTIHOP: u16 = 4784;

/// A packet that is about to leave an interface.
pub(crate) trait Outgoing {
    /// The network protocol, as in an Ethernet header, in host byte order.
    fn ether_type(&self) -> u16;

    /// The value at `offset` from the start of the network header. `None`: the packet ends before.
    fn read<T: FromBytes>(&self, offset: usize) -> Option<T>;

    /// Whether the host's own network stack has sent it from this address. Neither sign is enough alone: masquerading gives a
    /// pod's packet the host's address, and a pod on macvlan sends without being forwarded.
    fn is_from_host(&self, source: [u64; 2]) -> bool;
}

#[derive(FromBytes)]
#[repr(C)]
struct Ipv4 {
    version_and_length: u8,
    _before_fragment: [u8; 5],
    fragment: Be16,
    _hop_limit: u8,
    protocol: u8,
    _checksum: Be16,
    source: [u16; 2],
}

#[derive(FromBytes)]
#[repr(C)]
struct Ipv6 {
    _before_next_header: [u8; 6],
    next_header: u8,
    _hop_limit: u8,
    source: [u16; 8],
}

const IPV4_FRAGMENT_OFFSET: u16 = 0x1fff;
const IPV6_SIZE: usize = 40;
const UDP_SIZE: usize = 8;
const DNS_RESPONSE_AND_OPCODE: u16 = 0xf800;

/// Whether this packet passes a shut gate. `port` is the agents' port.
#[inline(always)]
pub(crate) fn may_pass(packet: &impl Outgoing, port: u16) -> bool {
    let passes = match packet.ether_type() {
        ETHER_ARP | ETHER_SLOW_PROTOCOLS | ETHER_EAPOL => Some(true),
        ETHER_IPV4 => ipv4_passes(packet, port),
        ETHER_IPV6 => ipv6_passes(packet, port),
        _ => None,
    };
    passes == Some(true)
}

#[inline(always)]
fn ipv4_passes(packet: &impl Outgoing, port: u16) -> Option<bool> {
    let ip: Ipv4 = packet.read(0)?;
    // A later fragment has data in place of ports.
    if ip.fragment.get() & IPV4_FRAGMENT_OFFSET != 0 {
        return None;
    }
    let transport = (ip.protocol, usize::from(ip.version_and_length & 0xf) * 4);
    let is_own = packet.is_from_host(ipv4_header_words(ip.source));
    ports_pass(packet, transport, is_own, port)
}

#[inline(always)]
fn ipv6_passes(packet: &impl Outgoing, port: u16) -> Option<bool> {
    let ip: Ipv6 = packet.read(0)?;
    match ip.next_header {
        // Neighbour discovery.
        PROTOCOL_ICMPV6 => Some(matches!(packet.read::<u8>(IPV6_SIZE)?, 133..=137)),
        // Multicast reports, without which a switch delivers no neighbour solicitations. Their options have eight bytes.
        PROTOCOL_HOP_BY_HOP => Some(matches!(
            packet.read::<[u8; 10]>(IPV6_SIZE)?,
            [PROTOCOL_ICMPV6, 0, .., 131 | 143, _]
        )),
        protocol => {
            let is_own = packet.is_from_host(ipv6_header_words(ip.source));
            ports_pass(packet, (protocol, IPV6_SIZE), is_own, port)
        }
    }
}

/// The header of `protocol` begins at `offset`.
#[inline(always)]
fn ports_pass(
    packet: &impl Outgoing,
    (protocol, offset): (u8, usize),
    is_own: bool,
    port: u16,
) -> Option<bool> {
    let [source, destination]: [Be16; 2] = packet.read(offset)?;
    let (source, destination) = (source.get(), destination.get());
    let is_control = |port| CONTROL_PORTS.contains(&port);
    Some(match (protocol, destination) {
        // A connection to port 22 could be sshfs.
        (PROTOCOL_TCP, _) => is_own && (source == SSH || is_control(source) || is_control(destination)),
        (PROTOCOL_UDP, DHCP_SERVER | DHCPV6_SERVER) => true,
        (PROTOCOL_UDP, BFD | BFD_ECHO | BFD_MULTIHOP) => is_own,
        // An echo is a probe that was received, so it is not the host's own.
        (PROTOCOL_UDP, _) if destination == port => source == port || is_own,
        // The agent may need the host's resolver to find the API server.
        (PROTOCOL_UDP, DNS) => is_own && is_dns_query(packet.read(offset + UDP_SIZE)?),
        _ => false,
    })
}

/// Whether a DNS header is that of a standard query with one question. Updates of a zone and tunnels on this port are not.
#[inline(always)]
fn is_dns_query([_id, flags, questions, answers, authorities]: [Be16; 5]) -> bool {
    flags.get() & DNS_RESPONSE_AND_OPCODE == 0
        && questions.get() == 1
        && answers.get() == 0
        && authorities.get() == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    const PORT: u16 = 273;

    struct Sent(u16, Vec<u8>, bool);

    impl Outgoing for Sent {
        fn ether_type(&self) -> u16 {
            self.0
        }

        fn read<T: FromBytes>(&self, offset: usize) -> Option<T> {
            Some(T::read_from_prefix(self.1.get(offset..)?).ok()?.0)
        }

        fn is_from_host(&self, _: [u64; 2]) -> bool {
            self.2
        }
    }

    fn ipv4(fragment: u16, protocol: u8, options: &[u8], payload: &[u8]) -> Vec<u8> {
        let first = [0x45 + options.len() as u8 / 4, 0, 0, 0, 0, 0];
        [
            &first[..],
            &fragment.to_be_bytes(),
            &[64, protocol],
            &[0; 10],
            options,
            payload,
        ]
        .concat()
    }

    fn ipv6(protocol: u8, payload: &[u8]) -> Vec<u8> {
        [&[0x60, 0, 0, 0, 0, 0, protocol, 64][..], &[0; 32], payload].concat()
    }

    fn ports(source: u16, destination: u16) -> Vec<u8> {
        [source.to_be_bytes(), destination.to_be_bytes()].concat()
    }

    #[test]
    fn ports_pass_for_the_host_and_not_for_pods() {
        for (protocol, source, destination, of_host, of_pod) in [
            (PROTOCOL_TCP, 22, 40_000, true, false),
            (PROTOCOL_TCP, 40_000, 22, false, false),
            (PROTOCOL_TCP, 40_000, 6443, true, false),
            (PROTOCOL_TCP, 6443, 40_000, true, false),
            (PROTOCOL_TCP, 2379, 40_000, true, false),
            (PROTOCOL_TCP, 40_000, 2380, true, false),
            (PROTOCOL_TCP, 40_000, 179, true, false),
            (PROTOCOL_TCP, 700, 2049, false, false),
            (PROTOCOL_TCP, PORT, PORT, false, false),
            (PROTOCOL_UDP, PORT, PORT, true, true),
            (PROTOCOL_UDP, 274, PORT, true, false),
            (PROTOCOL_UDP, PORT, 4789, false, false),
            (PROTOCOL_UDP, 68, 67, true, true),
            (PROTOCOL_UDP, 50_000, 3784, true, false),
            (PROTOCOL_UDP, 6443, 6443, false, false),
            (132, 6443, 6443, false, false),
        ] {
            let ports = ports(source, destination);
            for (ether_type, bytes) in [
                (ETHER_IPV4, ipv4(0x4000, protocol, &[], &ports)),
                (ETHER_IPV4, ipv4(0, protocol, &[1; 8], &ports)),
                (ETHER_IPV6, ipv6(protocol, &ports)),
            ] {
                let passes = |is_own| may_pass(&Sent(ether_type, bytes.clone(), is_own), PORT);
                assert_eq!([true, false].map(passes), [of_host, of_pod], "{bytes:?}");
            }
        }
    }

    #[test]
    fn data_that_looks_like_ports_does_not_pass() {
        let passes = |ether_type, bytes| may_pass(&Sent(ether_type, bytes, true), PORT);
        let api = ports(6443, 6443);
        assert!(!passes(ETHER_IPV4, ipv4(1, PROTOCOL_TCP, &[], &api)));
        assert!(!passes(
            ETHER_IPV4,
            ipv4(0, PROTOCOL_TCP, &api, &ports(700, 2049))
        ));
        assert!(!passes(ETHER_IPV4, ipv4(0, PROTOCOL_TCP, &[], &[])));
        assert!(!passes(ETHER_IPV6, ipv6(44, &api)));
        assert!(!passes(0x8906, api), "Fibre Channel over Ethernet");
    }

    #[test]
    fn of_dns_only_the_queries_of_the_host_pass() {
        for (protocol, header, of_host) in [
            (PROTOCOL_UDP, [7, 0x0120, 1, 0, 0], true),
            (PROTOCOL_UDP, [7, 0x2800, 1, 0, 0], false),
            (PROTOCOL_UDP, [7, 0x8180, 1, 0, 0], false),
            (PROTOCOL_UDP, [0x0400, 0, 0x3a91, 0, 0], false),
            (PROTOCOL_UDP, [7, 0x0100, 1, 1, 0], false),
            (PROTOCOL_UDP, [7, 0x0100, 1, 0, 1], false),
            (PROTOCOL_TCP, [7, 0x0120, 1, 0, 0], false),
        ] {
            let payload = [
                ports(40_000, DNS),
                vec![0; 4],
                header.map(u16::to_be_bytes).concat(),
            ]
            .concat();
            for (ether_type, bytes) in [
                (ETHER_IPV4, ipv4(0, protocol, &[1; 8], &payload)),
                (ETHER_IPV6, ipv6(protocol, &payload)),
            ] {
                let passes = |is_own| may_pass(&Sent(ether_type, bytes.clone(), is_own), PORT);
                assert_eq!([true, false].map(passes), [of_host, false], "{bytes:?}");
            }
        }
    }

    #[test]
    fn host_keeps_its_neighbours() {
        let passes = |ether_type, bytes| may_pass(&Sent(ether_type, bytes, false), PORT);
        assert!(
            [ETHER_ARP, ETHER_SLOW_PROTOCOLS]
                .iter()
                .all(|kind| passes(*kind, Vec::new()))
        );
        let icmp = |kind| passes(ETHER_IPV6, ipv6(PROTOCOL_ICMPV6, &[kind]));
        assert_eq!([128, 135, 136].map(icmp), [false, true, true]);
        let after_options = |next| passes(ETHER_IPV6, ipv6(0, &[next, 0, 5, 2, 0, 0, 1, 0, 143, 0]));
        assert_eq!([PROTOCOL_ICMPV6, PROTOCOL_TCP].map(after_options), [true, false]);
    }
}
