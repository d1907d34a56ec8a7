//! IO: makes one end of a TCP connection send a packet, so that nftables or eBPF can answer it with a reset.
//!
//! A client accepts a reset only with the exact sequence number, which the agent does not know. But it answers any SYN on an
//! open connection with a *challenge ACK* (RFC 5961, 4.2), and that carries the number. So does a server. Each gets the segment that
//! it has got in its handshake, because conntrack passes that on without checking its numbers.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use detector_common::reject::SIGNATURE;
use detector_common::reject::tcp_flag::{ACK, SYN};
use rustix::net::sockopt::set_socket_send_buffer_size_force;
use socket2::{Domain, Protocol, Socket, Type};

use crate::netlink::route::octets;
use crate::netlink::sockets::TCP;

/// Time after which a client answers another challenge. A Linux socket answers only one in 500 ms (`tcp_invalid_ratelimit`).
pub(super) const CHALLENGE_AGAIN: Duration = Duration::from_millis(600);

const HOP_LIMIT: u8 = 64;
/// Lengths of the headers, without options.
const IPV4_HEADER: u8 = 20;
const TCP_HEADER: u8 = 20;

/// Size of the send buffer in bytes. Segments stay in it while the kernel looks for a client that has gone.
const SEND_BUFFER: usize = 4 << 20;

/// A segment that provokes a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Challenge {
    from: SocketAddr,
    to: SocketAddr,
    flags: u8,
}

impl Challenge {
    /// For a client, or for any socket of this network namespace. It never opens a connection.
    pub(super) const fn to_socket(local: SocketAddr, peer: SocketAddr) -> Self {
        Self {
            from: peer,
            to: local,
            flags: SYN | ACK,
        }
    }

    /// For the server behind the address that this client has called.
    pub(super) const fn to_server(client: SocketAddr, called: SocketAddr) -> Self {
        Self {
            from: client,
            to: called,
            flags: SYN,
        }
    }
}

/// Sends challenges. It opens a raw socket for each family that it needs.
#[derive(Debug, Default)]
pub(super) struct Challenger {
    v4: Option<Socket>,
    v6: Option<Socket>,
}

impl Challenger {
    pub(super) fn send(&mut self, challenge: Challenge) -> io::Result<()> {
        let to = challenge.to;
        let socket = match if to.is_ipv4() { &mut self.v4 } else { &mut self.v6 } {
            Some(socket) => socket,
            none => none.insert(open_raw(Domain::for_address(to))?),
        };
        match socket.send_to(&packet(challenge), &SocketAddr::new(to.ip(), 0).into()) {
            Err(error) if has_no_route(&error) => Ok(()),
            sent => sent.map(drop),
        }
    }
}

/// Opens a socket that sends whole IP packets.
pub(super) fn open_raw(domain: Domain) -> io::Result<Socket> {
    // With this protocol, the sender writes the IP header, and the socket receives nothing.
    let raw = Protocol::from(libc::IPPROTO_RAW);
    let socket = Socket::new(domain, Type::from(libc::SOCK_RAW), Some(raw))?;
    socket.set_nonblocking(true)?;
    set_socket_send_buffer_size_force(&socket, SEND_BUFFER)?;
    Ok(socket)
}

/// Whether no route leads to the address. Calico has a blackhole route for unused addresses of pods (EINVAL).
pub(super) fn has_no_route(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::ENETUNREACH | libc::EHOSTUNREACH | libc::EINVAL)
    )
}

/// An IP packet with a segment whose sequence numbers and window are 0.
fn packet(Challenge { from, to, flags }: Challenge) -> Vec<u8> {
    let addresses = [octets(from.ip()), octets(to.ip())].concat();
    // No other host may take it for a packet of the dead pod.
    let [high, low] = SIGNATURE;
    let ip: &[u8] = match to.ip() {
        // The kernel fills in the checksum.
        IpAddr::V4(_) => &[
            0x45,
            0,
            0,
            IPV4_HEADER + TCP_HEADER,
            high,
            low,
            0,
            0,
            HOP_LIMIT,
            TCP,
            0,
            0,
        ],
        IpAddr::V6(_) => &[0x60, 0, high, low, 0, TCP_HEADER, TCP, HOP_LIMIT],
    };
    let ports = [from.port().to_be_bytes(), to.port().to_be_bytes()].concat();
    let tcp = [ports.as_slice(), &[0; 8], &[(TCP_HEADER / 4) << 4, flags, 0, 0]].concat();
    // The pseudo-headers of both families have the same sum, beside their addresses.
    let checksum = checksum(&[addresses.as_slice(), &[0, TCP, 0, TCP_HEADER], &tcp].concat());
    [ip, &addresses, &tcp, &checksum, &[0, 0]].concat()
}

/// The Internet checksum of a few words (RFC 1071).
pub(super) fn checksum(bytes: &[u8]) -> [u8; 2] {
    let (words, _) = bytes.as_chunks();
    let sum = words.iter().fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(*word));
        sum + u16::from(carry)
    });
    (!sum).to_be_bytes()
}
