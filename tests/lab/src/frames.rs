//! Whole frames on an interface. They show checksums and addresses as they are on the wire.

use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::netns::Namespace;

/// `ETH_P_ALL`.
const ALL: u16 = 3;

/// Size of the receive buffer in bytes. It holds the frames of one second on a busy lab's bridge.
const ROOM: usize = 32 << 20;

/// A packet socket on one interface or on all.
#[derive(Debug)]
pub struct Frames {
    socket: OwnedFd,
}

impl Frames {
    /// Opens a socket for all protocols. It sees frames before TC ingress does.
    pub fn open(namespace: &Namespace, interface: &str) -> Result<Self> {
        Self::of_protocol(namespace, interface, ALL)
    }

    /// Opens a socket for one protocol, as given in the Ethernet header. It sees frames as TC ingress left
    /// them.
    pub fn open_behind(namespace: &Namespace, interface: &str, ether_type: u16) -> Result<Self> {
        Self::of_protocol(namespace, interface, ether_type)
    }

    /// Opens a socket for frames that come in by any interface. On a bridge, it sees each frame once.
    ///
    /// # Errors
    /// Fails without CAP_NET_RAW.
    pub fn open_incoming(namespace: &Namespace) -> Result<Self> {
        let socket = namespace.enter(|| {
            let socket = open(None, ALL)?;
            ignore_outgoing(&socket)?;
            rustix::net::sockopt::set_socket_recv_buffer_size_force(&socket, ROOM)?;
            io::Result::Ok(socket)
        })?;
        let socket = socket.context("a packet socket on all interfaces")?;
        Ok(Self { socket })
    }

    fn of_protocol(namespace: &Namespace, interface: &str, protocol: u16) -> Result<Self> {
        let socket = namespace
            .enter(|| open(Some(interface), protocol))?
            .with_context(|| format!("a packet socket on {interface}"))?;
        Ok(Self { socket })
    }

    /// Sends a frame unchanged.
    pub fn send(&self, frame: &[u8]) -> Result<()> {
        let sent = rustix::net::send(&self.socket, frame, rustix::net::SendFlags::empty())?;
        anyhow::ensure!(sent == frame.len(), "{sent} of {} bytes were sent", frame.len());
        Ok(())
    }

    /// Writes the next frame to `bytes` and returns its length. Returns `None` if no frame comes for 100 ms.
    pub fn next(&self, bytes: &mut [u8]) -> Result<Option<usize>> {
        match rustix::net::recv(&self.socket, bytes, rustix::net::RecvFlags::empty()) {
            Ok((length, _)) => Ok(Some(length)),
            Err(rustix::io::Errno::AGAIN) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the number of frames that found no room in the buffer since the last call.
    pub fn missed(&self) -> Result<u32> {
        let mut counts = libc::tpacket_stats {
            tp_packets: 0,
            tp_drops: 0,
        };
        let mut length = libc::socklen_t::try_from(size_of_val(&counts))?;
        // SAFETY: the descriptor is open, and the kernel writes at most `length` bytes to the counts, which
        // live until the call ends.
        let got = unsafe {
            libc::getsockopt(
                self.socket.as_raw_fd(),
                libc::SOL_PACKET,
                libc::PACKET_STATISTICS,
                (&raw mut counts).cast(),
                &raw mut length,
            )
        };
        anyhow::ensure!(got == 0, "PACKET_STATISTICS: {}", io::Error::last_os_error());
        Ok(counts.tp_drops)
    }

    /// Returns the next frame that satisfies `wanted` and comes within a second.
    pub fn receive(&self, wanted: impl Fn(&[u8]) -> bool) -> Result<Vec<u8>> {
        let deadline = Instant::now() + Duration::from_secs(1);
        let mut bytes = vec![0; 2_048];
        while Instant::now() < deadline {
            let Some(length) = self.next(&mut bytes)? else {
                continue;
            };
            let frame = bytes.get(..length).unwrap_or_default();
            if wanted(frame) {
                return Ok(frame.to_vec());
            }
        }
        anyhow::bail!("no such frame within a second")
    }
}

#[expect(
    clippy::cast_possible_truncation,
    reason = "these constants of C fit into the fields of its structures"
)]
fn open(interface: Option<&str>, protocol: u16) -> io::Result<OwnedFd> {
    let protocol = protocol.to_be();
    // SAFETY: the call takes no pointers. The descriptor is checked before it is owned.
    let socket = unsafe {
        libc::socket(
            libc::AF_PACKET,
            libc::SOCK_RAW | libc::SOCK_CLOEXEC,
            i32::from(protocol),
        )
    };
    if socket < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor was just created, and nothing else owns it.
    let socket = unsafe { OwnedFd::from_raw_fd(socket) };
    // The index 0 means all interfaces.
    let index = match interface {
        Some(name) => rustix::net::netdevice::name_to_index(&socket, name)?,
        None => 0,
    };
    // SAFETY: a `sockaddr_ll` of zero bytes is valid.
    let mut address: libc::sockaddr_ll = unsafe { std::mem::zeroed() };
    address.sll_family = libc::AF_PACKET as u16;
    address.sll_protocol = protocol;
    address.sll_ifindex = index.cast_signed();
    let length = size_of::<libc::sockaddr_ll>() as u32;
    // SAFETY: the address lives through the call, and the length is its size.
    let bound = unsafe { libc::bind(socket.as_raw_fd(), (&raw const address).cast(), length) };
    if bound != 0 {
        return Err(io::Error::last_os_error());
    }
    rustix::net::sockopt::set_socket_timeout(
        &socket,
        rustix::net::sockopt::Timeout::Recv,
        Some(Duration::from_millis(100)),
    )?;
    Ok(socket)
}

/// Ignores outgoing frames. So a frame that a bridge forwards is not seen a second time.
fn ignore_outgoing(socket: &OwnedFd) -> io::Result<()> {
    let yes: libc::c_int = 1;
    let length = libc::socklen_t::try_from(size_of_val(&yes)).map_err(io::Error::other)?;
    // SAFETY: the descriptor is open, and the kernel reads one integer, which lives until the call ends.
    let set = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_PACKET,
            libc::PACKET_IGNORE_OUTGOING,
            (&raw const yes).cast(),
            length,
        )
    };
    if set == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}
