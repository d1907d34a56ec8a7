//! IO: the mesh socket. It is a UDP socket for IPv4 and IPv6. Sending and receiving never block. It separates
//! errors of the network from its own. A real-time thread sleeps only in [`MeshSocket::wait`].

use std::cell::Cell;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::time::Duration;

use detector_core::time::Instant;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::sockopt::{set_socket_recv_buffer_size_force, set_socket_send_buffer_size_force};
use rustix::net::{RecvAncillaryBuffer, RecvFlags, recvmsg};
use socket2::{Domain, Protocol, SockAddr, Socket, Type};

use crate::clock;

/// Probes and echoes leave before bulk traffic of this host (SO_PRIORITY). A priority above 6 needs CAP_NET_ADMIN.
const PRIORITY: u32 = 6;

/// Class selector 6 of the differentiated services (RFC 2474). Routers mark their own keepalives with it.
/// Switches that use it forward probes before bulk traffic. Echoes keep the mark, so this holds for them too.
const SERVICE: u32 = 6 << 5;

/// Size of the receive buffer in bytes. It holds the datagrams of a stall: 200 ms of 20 peers at 1,000 a second.
pub const RECEIVE_BUFFER: usize = 1 << 20;

/// Size of the send buffer in bytes. While the kernel asks in vain for the MAC address of a dead neighbour, the datagrams for it
/// wait and count against this buffer: up to 208 KiB for each neighbour (`unres_qlen_bytes`). If they fill it, nothing reaches the
/// living hosts either. The kernel doubles this size, so it covers the 64 hosts to which an observer sends probes and hints.
const SEND_BUFFER: usize = 8 << 20;

/// Most errors that one call of [`MeshSocket::receive`] skips. A flood of errors must not delay timers.
const SKIPPED_AT_ONCE: u32 = 32;

/// After so many errors in a row, the socket itself fails. This takes two calls that find only errors. An
/// error from ICMP is cleared when it is read.
const FAILING_AFTER: u32 = 2 * SKIPPED_AT_ONCE;

/// Most errors that one call of [`MeshSocket::clear_errors`] removes from the queue. `poll` returns again for
/// the rest.
const CLEARED_AT_ONCE: u32 = 256;

/// Pause before a socket that fails repeatedly is tried again.
const RETRY: Duration = Duration::from_millis(20);

/// Result of sending a datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendResult {
    /// The datagram left this host, so a missing echo counts. The same holds for EHOSTUNREACH: the network
    /// reports that the target is not there. It also holds for ENETUNREACH: no route leads there any more.
    /// Some routers remove the route to a dead host.
    Left,
    /// The datagram did not leave this host (ENOBUFS, ENETDOWN, EPERM …). A missing echo is the fault of this host.
    Kept,
}

/// What ended a [`MeshSocket::wait`]. Each part that has nothing new saves its system calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wakeup {
    /// The socket may have a datagram or an error.
    pub has_datagram: bool,
    /// The inbox may have a message.
    pub has_message: bool,
}

impl Wakeup {
    /// Nothing is known, so everything must be checked.
    pub const UNKNOWN: Self = Self {
        has_datagram: true,
        has_message: true,
    };
}

/// The mesh socket.
pub struct MeshSocket {
    socket: UdpSocket,
    v6: bool,
    skipped: Cell<u64>,
    /// Number of errors in a row, and the code of the last one. The row ends with a datagram or with an empty
    /// queue.
    errors_in_a_row: Cell<(u32, i32)>,
    /// Whether the present fault was reported.
    is_reported: Cell<bool>,
}

impl MeshSocket {
    /// Binds the port on all addresses of IPv6 and IPv4. If the host has no IPv6, it binds only those of IPv4.
    ///
    /// # Errors
    /// The port is in use, or it is below 1024 and CAP_NET_BIND_SERVICE is missing.
    pub fn bind(port: u16) -> io::Result<Self> {
        match Self::open(Domain::IPV6, SocketAddr::from((Ipv6Addr::UNSPECIFIED, port))) {
            Err(error) if is_family_missing(&error) => {
                Self::open(Domain::IPV4, SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)))
            }
            opened => opened,
        }
    }

    /// Returns the port of the socket. Tests let the kernel choose it.
    #[cfg(test)]
    pub(super) fn port(&self) -> io::Result<u16> {
        Ok(self.socket.local_addr()?.port())
    }

    fn open(domain: Domain, address: SocketAddr) -> io::Result<Self> {
        let socket = Socket::new(domain, Type::DGRAM, Some(Protocol::UDP))?;
        let v6 = domain == Domain::IPV6;
        if v6 {
            socket.set_only_v6(false)?;
        }
        socket.set_nonblocking(true)?;
        // These calls may fail. A smaller buffer or a lower priority only makes loss under load more likely.
        if let Ok(bytes) = request_receive_buffer(&socket, RECEIVE_BUFFER)
            && bytes < RECEIVE_BUFFER
        {
            tracing::info!(
                bytes,
                requested = RECEIVE_BUFFER,
                "the receive buffer is limited by net.core.rmem_max; under load, the kernel drops datagrams sooner"
            );
        }
        if set_socket_send_buffer_size_force(&socket, SEND_BUFFER).is_err()
            && socket.set_send_buffer_size(SEND_BUFFER).is_ok()
            && let Ok(bytes) = socket.send_buffer_size().map(|doubled| doubled / 2)
            && bytes < SEND_BUFFER
        {
            tracing::info!(
                bytes,
                requested = SEND_BUFFER,
                "the send buffer is limited by net.core.wmem_max; many dead hosts in this subnet can fill it"
            );
        }
        let _kept = socket.set_tos_v4(SERVICE);
        if v6 {
            let _kept = socket.set_tclass_v6(SERVICE);
        }
        // This comes after the service class, which also sets the priority.
        let _kept = socket.set_priority(PRIORITY);
        enable_recv_err(&socket, v6)?;
        socket.bind(&SockAddr::from(address))?;
        Ok(Self {
            socket: socket.into(),
            v6,
            skipped: Cell::new(0),
            errors_in_a_row: Cell::new((0, 0)),
            is_reported: Cell::new(false),
        })
    }

    /// Returns the next datagram. None means that no datagram waits, or that there were too many errors. Each
    /// error is skipped and counted. With IP_RECVERR, the sender of an ICMP message chooses the error code,
    /// so an error must not end the thread.
    ///
    /// # Errors
    /// The descriptor is not a socket any more (EBADF, ENOTSOCK).
    pub fn receive(&self, buffer: &mut [u8]) -> io::Result<Option<(usize, SocketAddr)>> {
        for _ in 0..SKIPPED_AT_ONCE {
            match self.socket.recv_from(buffer) {
                Ok((length, from)) => {
                    self.clear_fault();
                    return Ok(Some((length, canonical(from))));
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.clear_fault();
                    return Ok(None);
                }
                Err(error) if is_socket_gone(&error) => return Err(error),
                Err(error) => {
                    self.skipped.set(self.skipped.get() + 1);
                    let (before, _) = self.errors_in_a_row.get();
                    self.errors_in_a_row
                        .set((before.saturating_add(1), error.raw_os_error().unwrap_or_default()));
                }
            }
        }
        Ok(None)
    }

    fn clear_fault(&self) {
        self.errors_in_a_row.set((0, 0));
        self.is_reported.set(false);
    }

    /// Returns the error with which [`Self::receive`] fails repeatedly. `poll` would return for this socket
    /// at once, so the thread must not wait for it.
    pub fn fault(&self) -> Option<io::Error> {
        let (errors, last) = self.errors_in_a_row.get();
        (errors >= FAILING_AFTER).then(|| io::Error::from_raw_os_error(last))
    }

    /// Returns the same error, but only once for each fault.
    pub fn take_fault(&self) -> Option<io::Error> {
        let fault = self.fault()?;
        (!self.is_reported.replace(true)).then_some(fault)
    }

    /// Number of errors that [`Self::receive`] has skipped so far.
    pub fn skipped(&self) -> u64 {
        self.skipped.get()
    }

    /// Sends a datagram, and returns whether it left this host.
    pub fn send(&self, to: SocketAddr, bytes: &[u8]) -> SendResult {
        let to = if self.v6 { mapped(to) } else { to };
        // The network may have reported an error for an earlier datagram, perhaps to another host. The next
        // call returns this error and clears it. Only a repeated error belongs to this datagram.
        let mut unreachable = false;
        for _ in 0..3 {
            match self.socket.send_to(bytes, to) {
                Ok(_) => return SendResult::Left,
                Err(error) if is_network_error(&error) || error.kind() == ErrorKind::Interrupted => {
                    let nobody = [ErrorKind::HostUnreachable, ErrorKind::NetworkUnreachable];
                    unreachable = nobody.contains(&error.kind());
                }
                Err(_) => return SendResult::Kept,
            }
        }
        if unreachable {
            SendResult::Left
        } else {
            SendResult::Kept
        }
    }

    /// Puts another file under the socket's descriptor. From then on, each call fails in the way of that file.
    #[cfg(test)]
    pub(super) fn replace(&self, file: &impl AsRawFd) -> io::Result<()> {
        // SAFETY: both descriptors are open. One call closes that of the socket and makes it a copy of the other.
        match unsafe { libc::dup2(file.as_raw_fd(), self.socket.as_raw_fd()) } {
            -1 => Err(io::Error::last_os_error()),
            _ => Ok(()),
        }
    }

    /// Empties the error queue, up to a limit. Otherwise, `poll` would report it forever.
    pub fn clear_errors(&self) {
        let mut byte = [0_u8; 1];
        for _ in 0..CLEARED_AT_ONCE {
            let mut parts = [io::IoSliceMut::new(&mut byte)];
            let flags = RecvFlags::ERRQUEUE | RecvFlags::DONTWAIT;
            let mut control = RecvAncillaryBuffer::default();
            if recvmsg(&self.socket, &mut parts, &mut control, flags).is_err() {
                return;
            }
        }
    }

    /// Sleeps until the socket has a datagram, the inbox has a message, or the time is `until`. It does not wait
    /// for a socket that fails repeatedly, but returns after [`RETRY`] at the latest. `poll` would return for
    /// such a socket at once. A real-time thread that never sleeps takes its CPU from all others.
    ///
    /// The kernel checks both once more when the time is over. So the result is as new as the end of the wait.
    pub fn wait(&self, inbox: &impl AsFd, until: Instant) -> Wakeup {
        let fails = self.fault().is_some();
        let now = clock::now();
        let until = if fails { until.min(now + RETRY) } else { until };
        let left = until.since(now);
        let timeout = Timespec::try_from(left).ok();
        let inbox = PollFd::new(inbox, PollFlags::IN);
        if fails {
            let _woken = poll(&mut [inbox], timeout.as_ref());
            return Wakeup::UNKNOWN;
        }
        let mut fds = [PollFd::new(self, PollFlags::IN), inbox];
        if poll(&mut fds, timeout.as_ref()).is_err() {
            // A signal interrupted the call.
            return Wakeup::UNKNOWN;
        }
        let [socket_events, inbox_events] = fds.map(|fd| fd.revents());
        if socket_events.contains(PollFlags::ERR) {
            self.clear_errors();
        }
        Wakeup {
            has_datagram: !socket_events.is_empty(),
            has_message: !inbox_events.is_empty(),
        }
    }
}

impl AsFd for MeshSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// Requests a receive buffer of this size, and returns the size that the socket got. Without CAP_NET_ADMIN, the kernel
/// gives at most `net.core.rmem_max`, and no error.
fn request_receive_buffer(socket: &Socket, bytes: usize) -> io::Result<usize> {
    if set_socket_recv_buffer_size_force(socket, bytes).is_err() {
        socket.set_recv_buffer_size(bytes)?;
    }
    // The kernel doubles the size, as it also counts its own data.
    Ok(socket.recv_buffer_size()? / 2)
}

/// Returns the size of the receive buffer that a mesh socket of this process gets, in bytes.
///
/// # Errors
/// The kernel gives this process no UDP socket.
pub fn test_receive_buffer() -> io::Result<usize> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP))?;
    request_receive_buffer(&socket, RECEIVE_BUFFER)
}

/// Turns on IP_RECVERR. Without it, a datagram that a full queue below the socket drops (ENOBUFS) counts as
/// sent, and so as lost. A dual-stack socket also gets the option of IPv4, if the kernel allows it.
fn enable_recv_err(socket: &Socket, v6: bool) -> io::Result<()> {
    let v4_set = enable_option(socket, libc::IPPROTO_IP, libc::IP_RECVERR);
    if v6 {
        enable_option(socket, libc::IPPROTO_IPV6, libc::IPV6_RECVERR)
    } else {
        v4_set
    }
}

fn enable_option(socket: &Socket, level: libc::c_int, option: libc::c_int) -> io::Result<()> {
    let on: libc::c_int = 1;
    let size = libc::socklen_t::try_from(size_of::<libc::c_int>()).map_err(io::Error::other)?;
    // SAFETY: the descriptor is open, and the kernel reads `size` bytes of `on`, which lives until the call ends.
    let result = unsafe { libc::setsockopt(socket.as_raw_fd(), level, option, (&raw const on).cast(), size) };
    if result == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}

fn is_family_missing(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EAFNOSUPPORT | libc::EADDRNOTAVAIL)
    )
}

/// Whether each further call will fail too.
fn is_socket_gone(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EBADF | libc::ENOTSOCK))
}

/// Whether an ICMP answer to an earlier datagram caused this error. The list has all errors that Linux
/// derives from ICMP (`icmp_err_convert`, `icmpv6_err_convert`).
fn is_network_error(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(
            libc::ECONNREFUSED
                | libc::EHOSTUNREACH
                | libc::EHOSTDOWN
                | libc::ENETUNREACH
                | libc::ENONET
                | libc::ENOPROTOOPT
                | libc::EOPNOTSUPP
                | libc::EACCES
                | libc::EPROTO
                | libc::EMSGSIZE
        )
    )
}

fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

fn mapped(address: SocketAddr) -> SocketAddr {
    match address.ip() {
        IpAddr::V4(v4) => SocketAddr::new(IpAddr::V6(v4.to_ipv6_mapped()), address.port()),
        IpAddr::V6(_) => address,
    }
}

#[cfg(test)]
mod tests;
