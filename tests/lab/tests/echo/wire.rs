//! Tests of the frames on the wire: addresses and checksums of an echo.
#![expect(clippy::indexing_slicing, reason = "a test may panic")]

use std::net::Ipv6Addr;

use anyhow::{Context as _, Result, ensure};
use detector_common::packet::{SIZE, kind};
use detector_lab::echo::{PORT, probe};
use detector_lab::frames::Frames;
use etherparse::PacketBuilder;
use etherparse::checksum::Sum16BitWords;
use zerocopy::IntoBytes as _;

use crate::net::{OBSERVER, SUBJECT, in_a_net, subject, v4, v6};

/// Source port of the probes. It has no socket, so the echoes are only visible on the wire.
const FROM_PORT: u16 = 4_000;
const PROTOCOL_UDP: u16 = 17;

pub(crate) fn word(bytes: &[u8], at: usize) -> u16 {
    u16::from_be_bytes([bytes[at], bytes[at + 1]])
}

/// Ones' complement sum (RFC 1071). Each part has an even number of bytes.
pub(crate) fn sum(parts: &[&[u8]]) -> u16 {
    let total = parts
        .iter()
        .fold(Sum16BitWords::new(), |sum, part| sum.add_slice(part));
    !total.ones_complement().to_be()
}

/// The sum over the pseudo header of a UDP datagram.
fn pseudo(addresses: &[u8], length: usize) -> u16 {
    sum(&[addresses, &PROTOCOL_UDP.to_be_bytes(), &length.to_be_bytes()])
}

/// Offsets in the headers of one address family.
#[derive(Clone, Copy)]
pub(crate) struct Family {
    pub(crate) ether_type: u16,
    hop_limit: usize,
    pub(crate) protocol: usize,
    addresses: (usize, usize),
    pub(crate) udp: usize,
}

pub(crate) const IPV4: Family = Family {
    ether_type: 0x0800,
    hop_limit: 22,
    protocol: 23,
    addresses: (26, 34),
    udp: 34,
};
pub(crate) const IPV6: Family = Family {
    ether_type: 0x86dd,
    hop_limit: 21,
    protocol: 20,
    addresses: (22, 54),
    udp: 54,
};

/// A frame with a probe. Its UDP checksum is complete, or there is none.
fn frame(family: Family, to: [u8; 6], from: [u8; 6], hop_limit: u8, with_checksum: bool) -> Vec<u8> {
    let payload = probe(OBSERVER, SUBJECT, (1 << 32) | 1);
    frame_of(payload.as_bytes(), family, (to, from), hop_limit, with_checksum)
}

/// Computes the checksum of the IPv4 header again.
pub(crate) fn renew_checksum(frame: &mut [u8]) {
    frame[24..26].copy_from_slice(&[0, 0]);
    let checksum = !sum(&[&frame[14..34]]);
    frame[24..26].copy_from_slice(&checksum.to_be_bytes());
}

/// A frame with a datagram for the port of the echo, between these hardware addresses.
pub(crate) fn frame_of(
    payload: &[u8],
    family: Family,
    (to, from): ([u8; 6], [u8; 6]),
    hop_limit: u8,
    with_checksum: bool,
) -> Vec<u8> {
    let link = PacketBuilder::ethernet2(from, to);
    let ip = if family.ether_type == IPV4.ether_type {
        link.ipv4([10, 77, 0, 3], [10, 77, 0, 2], hop_limit)
    } else {
        let address = |last| Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, last).octets();
        link.ipv6(address(3), address(2), hop_limit)
    };
    let mut bytes = Vec::new();
    ip.udp(FROM_PORT, PORT)
        .write(&mut bytes, payload)
        .expect("a short payload");
    if !with_checksum {
        bytes[family.udp + 6..family.udp + 8].fill(0);
    }
    bytes
}

pub(crate) fn is_echo(bytes: &[u8], family: Family) -> bool {
    bytes.len() == family.udp + 8 + SIZE
        && word(bytes, 12) == family.ether_type
        && word(bytes, family.udp) == PORT
        && bytes[family.udp + 9] == kind::ECHO
}

/// Checks everything that is the same for all echoes, with or without a UDP checksum.
fn check_headers(sent: &[u8], echo: &[u8], family: Family) -> Result<()> {
    let (from, to) = family.addresses;
    let middle = (from + to) / 2;
    ensure!(
        echo.len() == sent.len(),
        "{} bytes came back for {}",
        echo.len(),
        sent.len()
    );
    ensure!(
        echo[..6] == sent[6..12] && echo[6..12] == sent[..6],
        "hardware addresses"
    );
    ensure!(echo[from..middle] == sent[middle..to], "the echo's source");
    ensure!(echo[middle..to] == sent[from..middle], "the echo's destination");
    ensure!(
        echo[family.hop_limit] == 64,
        "hop limit {}",
        echo[family.hop_limit]
    );
    ensure!(
        word(echo, family.udp + 2) == word(sent, family.udp),
        "the echo's port"
    );
    if family.ether_type == IPV4.ether_type {
        ensure!(sum(&[&echo[14..34]]) == 0xffff, "the IPv4 header's checksum");
    }
    Ok(())
}

#[test]
fn echo_has_correct_addresses_and_checksums() -> Result<()> {
    for choice in ["tc", "clsact"] {
        in_a_net(|net| {
            let host = subject(choice);
            let _datapath = net.subject.enter(|| host.open())??;
            let wire = Frames::open(&net.observer, "eth0")?;
            let (to, from) = (
                net.subject.hardware_address("eth0")?,
                net.observer.hardware_address("eth0")?,
            );
            for (name, family, hop_limit, with_checksum) in [
                ("IPv4", IPV4, 64, true),
                ("IPv4, another hop limit", IPV4, 7, true),
                ("IPv4 without UDP checksum", IPV4, 255, false),
                ("IPv6", IPV6, 64, true),
                ("IPv6, another hop limit", IPV6, 255, true),
            ] {
                let sent = frame(family, to, from, hop_limit, with_checksum);
                wire.send(&sent)?;
                let echo = wire.receive(|bytes| is_echo(bytes, family)).context(name)?;
                check_headers(&sent, &echo, family).context(name)?;
                let checksum = word(&echo, family.udp + 6);
                if with_checksum {
                    let (from, to) = family.addresses;
                    let head = pseudo(&echo[from..to], 8 + SIZE).to_be_bytes();
                    let total = sum(&[&head, &echo[family.udp..]]);
                    ensure!(
                        checksum != 0 && total == 0xffff,
                        "{name}: the UDP checksum is {checksum:#x}"
                    );
                } else {
                    ensure!(checksum == 0, "{name}: a checksum where there was none");
                }
            }
            Ok(())
        })
        .with_context(|| format!("echo by {choice}"))?;
    }
    Ok(())
}

#[test]
fn echo_leaves_the_checksum_to_the_interface_like_its_probe() -> Result<()> {
    in_a_net(|net| {
        let host = subject("tc");
        let _datapath = net.subject.enter(|| host.open())??;
        for (family, from, to) in [(IPV4, v4(3), v4(2)), (IPV6, v6(3), v6(2))] {
            let mut prober = net.prober(from, to)?;
            prober.warm_up()?;
            let wire = Frames::open(&net.observer, "eth0")?;
            // The probe comes from a local socket over veth, which does not compute checksums. The field only
            // holds the sum of the pseudo header. The interface that sends the frame to a real network
            // completes it.
            let packet = prober.next_probe();
            prober.send(packet.as_bytes())?;
            let echo = wire.receive(|bytes| is_echo(bytes, family))?;
            let (from, to) = family.addresses;
            let head = pseudo(&echo[from..to], 8 + SIZE);
            ensure!(
                word(&echo, family.udp + 6) == head,
                "{:#x}, not {head:#x}",
                word(&echo, family.udp + 6)
            );
        }
        Ok(())
    })
}

/// A switch that does not know an address yet sends its frames to all hosts.
#[test]
fn frame_for_another_host_gets_no_echo() -> Result<()> {
    in_a_net(|net| {
        let host = subject("tc");
        let _datapath = net.subject.enter(|| host.open())??;
        let wire = Frames::open(&net.observer, "eth0")?;
        let own = net.subject.hardware_address("eth0")?;
        let from = net.observer.hardware_address("eth0")?;
        let answers = |to| -> Result<bool> {
            wire.send(&frame(IPV4, to, from, 64, true))?;
            Ok(wire.receive(|bytes| is_echo(bytes, IPV4)).is_ok())
        };
        ensure!(answers(own)?, "its own");
        ensure!(!answers([2, 0, 0, 0, 0, 9])?, "another host's");
        ensure!(answers(own)?, "its own, after that");
        Ok(())
    })
}
