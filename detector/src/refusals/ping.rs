//! IO: pings a refused address. ICMP passes the refusals, and they take the reply as a sign of life, so nobody has to read it.

use std::io;
use std::net::{IpAddr, SocketAddr};

use socket2::{Domain, Protocol, Socket, Type};

/// Echo requests with identifier and sequence number 0. The kernel fills in the checksum only for IPv6.
const ECHO_V4: [u8; 8] = [8, 0, 0xf7, 0xff, 0, 0, 0, 0];
const ECHO_V6: [u8; 8] = [128, 0, 0, 0, 0, 0, 0, 0];

/// Sends one echo request. Its socket is not kept, as it would get a copy of each ICMP message to this host.
pub(super) fn send(to: IpAddr) -> io::Result<()> {
    let (domain, protocol, request) = match to {
        IpAddr::V4(_) => (Domain::IPV4, Protocol::ICMPV4, ECHO_V4),
        IpAddr::V6(_) => (Domain::IPV6, Protocol::ICMPV6, ECHO_V6),
    };
    let socket = Socket::new(domain, Type::from(libc::SOCK_RAW), Some(protocol))?;
    socket.set_nonblocking(true)?;
    socket.send_to(&request, &SocketAddr::new(to, 0).into()).map(drop)
}
