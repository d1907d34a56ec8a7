//! IO: TCP pings. A ping only starts a connection, to find out whether a silent host or a pod answers.
//!
//! An accepted or refused connection is an answer. An ICMP message or a timeout is not. No handshake is completed, so the
//! server's program sees nothing.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use socket2::{Domain, Protocol, Socket, Type};

use detector_core::identity::MemberId;
use detector_core::time::Instant;

/// Most pings at a time. More subjects fall silent at once only in a storm, and a storm holds all verdicts.
const MAX_OPEN: usize = 16;

/// Time limit of an answer.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(300);

/// One ping.
#[derive(Clone, Copy, Debug)]
pub struct TcpPing {
    /// The host that it checks.
    pub subject: MemberId,
    /// Its destination.
    pub to: SocketAddr,
    /// The time of its SYN.
    pub sent: Instant,
    /// Whether it was answered.
    pub is_answered: bool,
    /// Whether the answer was no refusal.
    pub is_accepted: bool,
}

impl TcpPing {
    /// Whether it was answered, and the answer still says something about the present.
    #[must_use]
    pub fn is_answered_in_time(&self, now: Instant) -> bool {
        self.is_answered && now.since(self.sent) < ANSWER_TIMEOUT
    }
}

/// TCP pings that are still open. One without a socket has found no route.
#[derive(Debug, Default)]
pub struct TcpPinger(Vec<(TcpPing, Option<Socket>)>);

impl TcpPinger {
    /// Starts a ping. If this host lacks the resources, the ping never ends, because it would say nothing about the other side.
    pub fn begin(&mut self, subject: MemberId, to: SocketAddr, now: Instant) {
        if self.0.len() >= MAX_OPEN {
            return;
        }
        let socket = match connect(to).map_err(|error| Errno::from_io_error(&error)) {
            Ok(socket) => Some(socket),
            // The last two come from routes of the types `blackhole` and `prohibit`.
            Err(Some(Errno::NETUNREACH | Errno::HOSTUNREACH | Errno::INVAL | Errno::ACCESS)) => None,
            Err(_) => return,
        };
        let ping = TcpPing {
            subject,
            to,
            sent: now,
            is_answered: false,
            is_accepted: false,
        };
        self.0.push((ping, socket));
    }

    /// Closes and returns the pings that have ended since the last call.
    pub fn take_ended(&mut self, now: Instant) -> Vec<TcpPing> {
        let ended = self.0.extract_if(.., |(ping, socket)| {
            let result = socket.as_ref().map_or(Some(Err(None)), result_of);
            ping.is_accepted = result == Some(Ok(()));
            ping.is_answered = ping.is_accepted || result == Some(Err(Some(Errno::CONNREFUSED)));
            result.is_some() || now.since(ping.sent) >= ANSWER_TIMEOUT
        });
        ended.map(|(ping, _)| ping).collect()
    }
}

/// How this connection has ended. None: it is still waiting.
fn result_of(socket: &Socket) -> Option<Result<(), Option<Errno>>> {
    let mut sockets = [PollFd::new(socket, PollFlags::OUT)];
    // After an interrupted call, the next one checks it again.
    let is_over = poll(&mut sockets, Some(&Timespec::default())) == Ok(1);
    is_over.then(|| match socket.take_error() {
        Ok(None) => Ok(()),
        Ok(Some(error)) | Err(error) => Err(Errno::from_io_error(&error)),
    })
}

fn connect(to: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(to), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_nonblocking(true)?;
    // The kernel holds the last ACK of the handshake back for 200 ms, and a reset closes the connection before that. So neither side
    // keeps any state.
    socket.set_tcp_quickack(false)?;
    socket.set_linger(Some(Duration::ZERO))?;
    match socket.connect(&to.into()) {
        Err(error) if Errno::from_io_error(&error) != Some(Errno::INPROGRESS) => Err(error),
        _ => Ok(socket),
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::net::{Ipv4Addr, SocketAddr, TcpListener};

    use super::{ANSWER_TIMEOUT, MAX_OPEN, TcpPinger};
    use crate::clock;
    use detector_core::identity::MemberId;

    /// Returns the numbers of pings to this address that have ended, that were answered, and that were accepted.
    fn ping(to: SocketAddr) -> (usize, usize, usize) {
        let mut pinger = TcpPinger::default();
        let began = clock::now();
        for subject in 1..40 {
            pinger.begin(MemberId(subject), to, began);
        }
        let mut ended = Vec::new();
        while !pinger.0.is_empty() {
            ended.extend(pinger.take_ended(clock::now()));
        }
        assert!(ended.iter().all(|ping| (ping.to, ping.sent) == (to, began)));
        let accepted = ended.iter().filter(|ping| ping.is_accepted).count();
        (
            ended.len(),
            ended.iter().filter(|ping| ping.is_answered).count(),
            accepted,
        )
    }

    #[test]
    fn accepted_and_refused_connections_are_answers() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = listener.local_addr().unwrap();
        assert_eq!(
            ping(address),
            (MAX_OPEN, MAX_OPEN, MAX_OPEN),
            "the limit of pings at a time"
        );
        drop(listener);
        assert_eq!(ping(address), (MAX_OPEN, MAX_OPEN, 0));
    }

    #[test]
    fn server_sees_no_connection_and_a_pause_loses_no_answer() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        listener.set_nonblocking(true).unwrap();
        let (mut pinger, began) = (TcpPinger::default(), clock::now());
        pinger.begin(MemberId(1), listener.local_addr().unwrap(), began);
        let later = began + ANSWER_TIMEOUT;
        let ping = pinger.take_ended(later).pop().unwrap();
        assert!(ping.is_answered_in_time(began) && !ping.is_answered_in_time(later));
        assert_eq!(listener.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
    }

    #[test]
    fn silence_is_no_answer() {
        // A full queue drops new connections.
        let listener = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
        listener
            .bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into())
            .unwrap();
        listener.listen(0).unwrap();
        let address = listener.local_addr().unwrap().as_socket().unwrap();
        let _first = std::net::TcpStream::connect(address).unwrap();
        assert_eq!(ping(address), (MAX_OPEN, 0, 0));
    }
}
