//! Asks the kernel about interfaces, filters and routes, and listens to their changes (IO, rtnetlink(7)). Also changes
//! its packet filter ([`nftables`]), its tracked connections ([`conntrack`]) and its TCP sockets ([`sockets`]), and
//! takes packets from the filter ([`queue`]).
//!
//! This is no general netlink library. Each request fits into one datagram, and so does its answer, except
//! for lists.

mod address;
pub(crate) mod conntrack;
pub(crate) mod conntrack_walk;
pub(crate) mod link;
pub mod monitor;
pub(crate) mod namespace;
pub(crate) mod nftables;
pub mod plugin;
mod qdisc;
pub(crate) mod queue;
pub(crate) mod route;
pub(crate) mod sockets;
mod uapi;

use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::netdevice::name_to_index;
use rustix::net::netlink::SocketAddrNetlink;
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{
    AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType, bind, recv, send, socket_with,
};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
const NLM_F_REQUEST: u16 = 1;
const NLM_F_ACK: u16 = 4;
/// The kernel's list has changed between two of its parts, so items may be missing.
const NLM_F_DUMP_INTR: u16 = 0x10;
const NLM_F_DUMP: u16 = 0x300;
const NLM_F_CREATE: u16 = 0x400;
const HEADER: usize = 16;
/// Flag of an attribute that contains attributes.
const NESTED: u16 = 0x8000;
/// Length of the buffer for answers. An interface with all its statistics needs about 2 KiB. Lists come in
/// parts that fit.
const ANSWER: usize = 16 * 1024;

/// Number of times that a list is requested if it keeps changing.
const LIST_TRIES: usize = 8;

/// Events of interfaces: `RTMGRP_LINK`.
pub(crate) const LINKS: u32 = 1;
/// Events of routes of both families, and of the rules that choose between tables: `RTMGRP_IPV4_ROUTE`,
/// `RTMGRP_IPV4_RULE`, `RTMGRP_IPV6_ROUTE`, and the bit of `RTNLGRP_IPV6_RULE`.
pub(crate) const ROUTES: u32 = 0x40 | 0x80 | 0x400 | (1 << 18);
/// Events of queueing disciplines and filters: `RTMGRP_TC`.
pub(crate) const FILTERS: u32 = 8;

/// Number of events to read at a time. If some are left, the socket wakes the reader again.
pub(crate) const BACKLOG: usize = 1_024;

/// A socket for requests to the kernel.
#[derive(Debug)]
pub(crate) struct Netlink {
    socket: OwnedFd,
    sequence: u32,
    answer: Vec<u8>,
}

impl Netlink {
    /// Opens a socket in the network namespace of the calling thread.
    pub(crate) fn open() -> io::Result<Self> {
        // Protocol 0 is NETLINK_ROUTE.
        Self::open_protocol(None)
    }

    fn open_protocol(protocol: Option<Protocol>) -> io::Result<Self> {
        let flags = SocketFlags::CLOEXEC;
        let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, protocol)?;
        // The kernel answers before the call that sends returns. The timeout is for a kernel that does not.
        set_socket_timeout(&socket, Timeout::Recv, Some(Duration::from_millis(100)))?;
        Ok(Self {
            socket,
            sequence: 0,
            answer: vec![0; ANSWER],
        })
    }

    /// Index of the interface with this name.
    pub(crate) fn index(&self, name: &str) -> io::Result<u32> {
        Ok(name_to_index(&self.socket, name)?)
    }

    /// Requests a list whose messages have the type `item`. `read` converts each message. The list is complete: if it
    /// changes while the kernel sends it, it is requested again.
    fn request_list<T>(
        &mut self,
        (request, item): (u16, u16),
        body: &[u8],
        mut read: impl FnMut(&[u8]) -> Option<T>,
    ) -> io::Result<Vec<T>> {
        for _ in 0..LIST_TRIES {
            self.send(request, NLM_F_DUMP, body)?;
            let mut items = Vec::new();
            let collect = |message: &[u8]| {
                items.extend(read(message));
                Ok(())
            };
            if self.receive_list(item, collect)? {
                return Ok(items);
            }
        }
        Err(io::Error::new(
            io::ErrorKind::Interrupted,
            format!("the kernel's list changed during each of {LIST_TRIES} requests"),
        ))
    }

    /// Reads the answer to the last request to its end. Returns false if the list has changed meanwhile.
    fn receive_list(
        &mut self,
        item: u16,
        mut visit: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<bool> {
        let mut is_complete = true;
        loop {
            let (length, _) = recv(&self.socket, self.answer.as_mut_slice(), RecvFlags::empty())?;
            let datagram = self.answer.get(..length).ok_or_else(invalid_answer)?;
            for message in messages(datagram).filter(|message| message.sequence == self.sequence) {
                is_complete &= message.flags & NLM_F_DUMP_INTR == 0;
                match message.kind {
                    // A list that fails after its start has the error in its last message.
                    NLMSG_DONE => {
                        let error = error_of(message.body).filter(|error| error.raw_os_error() != Some(0));
                        return error.map_or(Ok(is_complete), Err);
                    }
                    NLMSG_ERROR => return Err(error_of(message.body).unwrap_or_else(invalid_answer)),
                    kind if kind == item => visit(message.body)?,
                    _ => {}
                }
            }
        }
    }

    /// Sends one request and returns the body of its answer. A late answer to an earlier request is ignored.
    fn request(&mut self, kind: u16, body: &[u8]) -> io::Result<&[u8]> {
        self.send(kind, 0, body)?;
        let wanted = self.sequence.to_ne_bytes();
        let length = loop {
            let (length, _) = recv(&self.socket, self.answer.as_mut_slice(), RecvFlags::empty())?;
            if self.answer.get(8..12) == Some(&wanted) {
                break length;
            }
        };
        let answer = self.answer.get(..length).ok_or_else(invalid_answer)?;
        let body = answer.get(HEADER..).ok_or_else(invalid_answer)?;
        if answer.get(4..6) == Some(&NLMSG_ERROR.to_ne_bytes()) {
            return Err(error_of(body).unwrap_or_else(invalid_answer));
        }
        Ok(body)
    }

    /// Sends a request that has no answer, and waits until the kernel has done it.
    fn change(&mut self, kind: u16, flags: u16, body: &[u8]) -> io::Result<()> {
        self.send(kind, flags | NLM_F_ACK, body)?;
        self.await_acknowledgement(self.sequence, self.sequence)
    }

    /// The same for a request that removes something. It is no error if that has ended meanwhile.
    fn remove(&mut self, kind: u16, body: &[u8]) -> io::Result<()> {
        match self.change(kind, 0, body) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    /// Waits until the kernel acknowledges the message with the number `last`. Returns the first error since `first`: the
    /// kernel answers in the order of the messages.
    fn await_acknowledgement(&mut self, first: u32, last: u32) -> io::Result<()> {
        loop {
            let (length, _) = recv(&self.socket, self.answer.as_mut_slice(), RecvFlags::empty())?;
            let answer = self.answer.get(..length).ok_or_else(invalid_answer)?;
            for Message {
                kind, sequence, body, ..
            } in messages(answer)
            {
                let is_ours = sequence.wrapping_sub(first) <= last.wrapping_sub(first);
                if kind != NLMSG_ERROR || !is_ours {
                    continue;
                }
                let error = error_of(body).ok_or_else(invalid_answer)?;
                if error.raw_os_error() != Some(0) {
                    return Err(error);
                }
                if sequence == last {
                    return Ok(());
                }
            }
        }
    }

    /// Sends one request with the next sequence number.
    fn send(&mut self, kind: u16, flags: u16, body: &[u8]) -> io::Result<()> {
        let mut request = Vec::with_capacity(HEADER + body.len());
        self.write_message(&mut request, kind, flags, body)?;
        send(&self.socket, &request, SendFlags::empty())?;
        Ok(())
    }

    /// Appends a message with the next sequence number.
    fn write_message(&mut self, out: &mut Vec<u8>, kind: u16, flags: u16, body: &[u8]) -> io::Result<()> {
        self.sequence = self.sequence.wrapping_add(1);
        let length = u32::try_from(HEADER + body.len()).map_err(io::Error::other)?;
        out.extend_from_slice(&length.to_ne_bytes());
        out.extend_from_slice(&kind.to_ne_bytes());
        out.extend_from_slice(&(NLM_F_REQUEST | flags).to_ne_bytes());
        out.extend_from_slice(&self.sequence.to_ne_bytes());
        out.extend_from_slice(&[0; 4]);
        out.extend_from_slice(body);
        Ok(())
    }
}

/// Opens a socket on which the kernel reports changes in these groups. Reads from it never block.
pub(crate) fn subscribe(groups: u32) -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, None)?;
    bind(&socket, &SocketAddrNetlink::new(0, groups))?;
    Ok(socket)
}

/// Reads the events that wait in a socket of [`subscribe`]. Returns whether there were any, or the kernel has dropped some.
pub(crate) fn discard_events(socket: &OwnedFd) -> bool {
    let mut message = [0_u8; 4_096];
    let reads = (0..BACKLOG).map(|_| recv(socket, message.as_mut_slice(), RecvFlags::DONTWAIT));
    reads
        .take_while(|read| !matches!(read, Err(Errno::AGAIN)))
        .count()
        > 0
}

/// A subscription to events of rtnetlink.
pub(crate) struct NetlinkEvents(AsyncFd<OwnedFd>);

impl NetlinkEvents {
    /// Starts to listen to these groups, within the current runtime.
    ///
    /// # Errors
    /// No netlink socket can be opened.
    pub(crate) fn of(groups: u32) -> io::Result<Self> {
        let socket = subscribe(groups)?;
        // SAFETY: the descriptor is an `OwnedFd`, which refers to the same socket as long as it lives. The
        // registration owns it. So it is closed only after it was removed from the poll set.
        let registered = unsafe { AsyncFd::register_with_interest(socket, Interest::READABLE) };
        Ok(Self(registered.map_err(io::Error::from)?))
    }

    /// Waits until something has changed. The caller must read what it was, as the kernel may have dropped
    /// events (ENOBUFS). The future can be dropped at any time.
    ///
    /// # Errors
    /// The runtime is shutting down.
    pub(crate) async fn next(&mut self) -> io::Result<()> {
        let mut ready = self.0.readable().await?;
        discard_events(ready.get_inner());
        ready.clear_ready();
        Ok(())
    }
}

/// Indices of the interfaces that a datagram of events is about. Events of interfaces and of filters have the
/// index at the same offset.
pub(crate) fn interfaces_in(datagram: &[u8]) -> impl Iterator<Item = u32> {
    messages(datagram).filter_map(|message| message.body.get(4..8).and_then(u32_of))
}

/// One message of the kernel.
struct Message<'a> {
    kind: u16,
    flags: u16,
    sequence: u32,
    body: &'a [u8],
}

/// The messages in a datagram. An incomplete message ends the list.
fn messages(mut datagram: &[u8]) -> impl Iterator<Item = Message<'_>> {
    std::iter::from_fn(move || {
        let length = usize::try_from(datagram.get(..4).and_then(u32_of)?).ok()?;
        let message = Message {
            kind: u16::from_ne_bytes(datagram.get(4..6)?.try_into().ok()?),
            flags: u16::from_ne_bytes(datagram.get(6..8)?.try_into().ok()?),
            sequence: datagram.get(8..12).and_then(u32_of)?,
            body: datagram.get(HEADER..length)?,
        };
        datagram = datagram.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some(message)
    })
}

fn error_of(body: &[u8]) -> Option<io::Error> {
    let code = body.get(..4).and_then(u32_of)?;
    Some(io::Error::from_raw_os_error(code.cast_signed().wrapping_neg()))
}

fn invalid_answer() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "the kernel's answer is no valid netlink message",
    )
}

/// The value of the first attribute of this type.
fn attribute(mut attributes: &[u8], wanted: u16) -> Option<&[u8]> {
    loop {
        let (head, _) = attributes.split_first_chunk::<4>()?;
        let [l0, l1, k0, k1] = *head;
        let length = usize::from(u16::from_ne_bytes([l0, l1]));
        let value = attributes.get(4..length)?;
        // The two highest bits are flags.
        if u16::from_ne_bytes([k0, k1]) & 0x3fff == wanted {
            return Some(value);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}

/// Appends an attribute: length, type, value, and the padding to four bytes.
fn push_attribute(body: &mut Vec<u8>, kind: u16, value: &[u8]) {
    let length = u16::try_from(4 + value.len()).unwrap_or(u16::MAX);
    body.extend_from_slice(&length.to_ne_bytes());
    body.extend_from_slice(&kind.to_ne_bytes());
    body.extend_from_slice(value);
    body.resize(body.len().next_multiple_of(4), 0);
}

/// Appends an attribute that contains attributes.
fn nest(body: &mut Vec<u8>, kind: u16, write: impl FnOnce(&mut Vec<u8>)) {
    let mut inner = Vec::new();
    write(&mut inner);
    push_attribute(body, kind | NESTED, &inner);
}

/// Writes these bytes into the fixed header of a request.
fn write_at(body: &mut [u8], offset: usize, bytes: &[u8]) {
    for (slot, byte) in body.iter_mut().skip(offset).zip(bytes) {
        *slot = *byte;
    }
}

/// A number in the byte order of the host.
fn u32_of(bytes: &[u8]) -> Option<u32> {
    bytes.try_into().ok().map(u32::from_ne_bytes)
}

/// An IPv4 or IPv6 address.
pub(crate) fn address_of(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// The text up to its terminating zero.
fn text_of(bytes: &[u8]) -> Option<&str> {
    std::str::from_utf8(bytes.split(|byte| *byte == 0).next()?).ok()
}

#[cfg(test)]
mod tests {

    use std::os::unix::net::UnixDatagram;

    use super::*;

    const ITEM: u16 = 16;

    /// Requests a list from a kernel that gives these answers, one for each request: its items, their flags, and the
    /// error in its last message.
    fn list_from(answers: &[(&[u32], u16, i32)]) -> io::Result<Vec<u32>> {
        let open = |socket: UnixDatagram| Netlink {
            socket: socket.into(),
            sequence: 0,
            answer: vec![0; ANSWER],
        };
        let (ours, theirs) = UnixDatagram::pair().unwrap();
        ours.set_nonblocking(true).unwrap();
        let mut kernel = open(theirs);
        for (request, (items, flags, error)) in (0..).zip(answers) {
            let items = items.iter().map(|item| (ITEM, *flags, item.to_ne_bytes()));
            let mut datagram = Vec::new();
            for (kind, flags, body) in items.chain([(NLMSG_DONE, 0, (-error).to_ne_bytes())]) {
                kernel.sequence = request;
                kernel.write_message(&mut datagram, kind, flags, &body).unwrap();
            }
            send(&kernel.socket, &datagram, SendFlags::DONTWAIT).unwrap();
        }
        open(ours).request_list((ITEM, ITEM), &[], u32_of)
    }

    #[test]
    fn incomplete_list_is_never_returned() {
        let changed: (&[u32], _, _) = (&[1], NLM_F_DUMP_INTR, 0);
        assert_eq!(list_from(&[changed, (&[1, 2], 0, 0)]).unwrap(), [1, 2]);
        let restless = list_from(&[changed; LIST_TRIES]).unwrap_err();
        assert_eq!(restless.kind(), io::ErrorKind::Interrupted);
        let failed = list_from(&[(&[1], 0, libc::ENOMEM)]).unwrap_err();
        assert_eq!(failed.raw_os_error(), Some(libc::ENOMEM));
    }

    #[test]
    fn only_complete_attributes_are_found() {
        let mut bytes = Vec::new();
        push_attribute(&mut bytes, 1, &[1, 2, 3, 4]);
        push_attribute(&mut bytes, 4, &[9, 0, 0, 0]);
        assert_eq!(attribute(&bytes, 4), Some([9, 0, 0, 0].as_slice()));
        assert_eq!(attribute(&bytes, 7), None);
        for cut in 0..bytes.len() {
            assert_eq!(attribute(bytes.get(..cut).unwrap(), 4), None, "cut at {cut}");
        }
        // This length of 0 must not cause an endless loop.
        assert_eq!(attribute(&[0, 0, 9, 0, 0, 0, 9, 0], 4), None);
    }
}
