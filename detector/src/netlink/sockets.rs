//! Lists and closes the TCP sockets of a network namespace (IO, sock_diag(7)).

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use rustix::net::netlink::SOCK_DIAG;

use super::{Netlink, address_of, attribute, u32_of};

/// `TCPDIAG_GETSOCK`. Each list walks through the TCP sockets of all namespaces, and only this older request gives both
/// families in one walk.
const LIST: u16 = 18;
/// `SOCK_DESTROY`.
const DESTROY: u16 = 21;

/// `TCP_ESTABLISHED`.
const ESTABLISHED: u8 = 1;

/// Length of `inet_diag_msg`.
const SOCKET_HEADER: usize = 72;
/// The attribute with a `tcp_info`, and the offsets of `tcpi_last_data_recv` and `tcpi_last_ack_recv` in it.
const INET_DIAG_INFO: u16 = 2;
const LAST_RECEIVED: [usize; 2] = [52, 56];

/// `AF_INET`, `AF_INET6` and `IPPROTO_TCP`.
pub(super) const IPV4: u8 = 2;
pub(super) const IPV6: u8 = 10;
pub(crate) const TCP: u8 = 6;

/// The states that are listed: `TCP_ESTABLISHED` and `TCP_SYN_SENT`. The others listen, or are already closing.
const OPEN: u32 = (1 << 1) | (1 << 2);

/// `inet_diag_sockid`: both ports, both addresses, the interface and the cookie. The kernel never reuses a cookie, so a
/// later socket with the same addresses is safe.
type SocketId = [u8; 48];

/// What a list tells about each socket.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Detail {
    /// Its addresses.
    Addresses,
    /// Also [`Socket::silent_for`].
    Silence,
}

/// A TCP socket that has a peer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Socket {
    /// Its own address, and that of its peer. IPv4-mapped addresses are given as IPv4.
    pub(crate) local: SocketAddr,
    pub(crate) peer: SocketAddr,
    /// Time since its peer last sent data or an acknowledgement. None while it still connects.
    pub(crate) silent_for: Option<Duration>,
    family: u8,
    id: SocketId,
}

#[cfg(test)]
impl Socket {
    pub(crate) const fn new(local: SocketAddr, peer: SocketAddr, silent_for: Option<Duration>) -> Self {
        Self {
            local,
            peer,
            silent_for,
            family: IPV4,
            id: [0; _],
        }
    }
}

impl Netlink {
    /// Opens sock_diag in the network namespace of the calling thread.
    pub(crate) fn open_sock_diag() -> io::Result<Self> {
        Self::open_protocol(Some(SOCK_DIAG))
    }

    /// Lists the wanted sockets that are connected or connecting.
    pub(crate) fn sockets(
        &mut self,
        detail: Detail,
        mut is_wanted: impl FnMut(&Socket) -> bool,
    ) -> io::Result<Vec<Socket>> {
        let extensions = match detail {
            Detail::Addresses => 0,
            Detail::Silence => 1 << (INET_DIAG_INFO - 1),
        };
        // An `inet_diag_req`.
        let any: SocketId = [0; _];
        let request = [
            [0, 0, 0, extensions].as_slice(),
            &any,
            &OPEN.to_ne_bytes(),
            &[0; 4],
        ]
        .concat();
        self.request_list((LIST, LIST), &request, |message| {
            socket(message).filter(&mut is_wanted)
        })
    }

    /// Closes a socket. Its owner wakes up and gets `ECONNABORTED`.
    pub(crate) fn close_socket(&mut self, socket: &Socket) -> io::Result<()> {
        self.remove(DESTROY, &request(socket.family, &socket.id))
    }
}

/// Builds an `inet_diag_req_v2`.
fn request(family: u8, id: &SocketId) -> Vec<u8> {
    [[family, TCP, 0, 0].as_slice(), &OPEN.to_ne_bytes(), id].concat()
}

/// Reads an `inet_diag_msg`.
fn socket(message: &[u8]) -> Option<Socket> {
    let (&[family, ..], rest) = message.split_first_chunk::<4>()?;
    let id: SocketId = *rest.first_chunk()?;
    let length = match family {
        IPV4 => 4,
        IPV6 => 16,
        _ => return None,
    };
    let end = |port: usize, address: usize| {
        let address = address_of(id.get(address..address + length)?)?.to_canonical();
        Some(SocketAddr::new(
            address,
            u16::from_be_bytes(*id.get(port..)?.first_chunk()?),
        ))
    };
    Some(Socket {
        local: end(0, 4)?,
        peer: end(2, 20)?,
        silent_for: silence(message),
        family,
        id,
    })
}

fn silence(message: &[u8]) -> Option<Duration> {
    message.get(1).filter(|state| **state == ESTABLISHED)?;
    let info = attribute(message.get(SOCKET_HEADER..)?, INET_DIAG_INFO)?;
    let [data, acknowledgement] = LAST_RECEIVED.map(|at| info.get(at..at + 4).and_then(u32_of));
    Some(Duration::from_millis(data?.min(acknowledgement?).into()))
}
