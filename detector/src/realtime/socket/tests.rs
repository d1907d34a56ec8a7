//! Tests of the mesh socket on the loopback interface.
#![expect(clippy::indexing_slicing, reason = "a test may panic")]

use std::fs::File;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use detector_core::time::Instant;
use rustix::net::sockopt::set_socket_recv_buffer_size_force;
use socket2::{Domain, Socket, Type};

use super::{
    MeshSocket, RECEIVE_BUFFER, RETRY, SKIPPED_AT_ONCE, SendResult, request_receive_buffer,
    test_receive_buffer,
};
use crate::clock;
use crate::mailbox::mailbox;

/// Nothing that a test waits for takes so long.
const LONG: Duration = Duration::from_secs(20);

fn bound() -> (MeshSocket, u16) {
    let socket = MeshSocket::bind(0).unwrap();
    let port = socket.port().unwrap();
    (socket, port)
}

/// Waits with an empty inbox. Returns how long this took.
fn waited(socket: &MeshSocket, until: Instant) -> Duration {
    let (_outbox, inbox) = mailbox::<()>(1).unwrap();
    let began = clock::now();
    socket.wait(&inbox, until);
    clock::now().since(began)
}

#[test]
fn both_families_arrive_with_their_addresses() {
    let (socket, port) = bound();
    let (peer, peer_port) = bound();
    for ip in [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)] {
        assert_eq!(peer.send(SocketAddr::new(ip, port), b"ping"), SendResult::Left);
        waited(&socket, clock::now() + LONG);
        let mut buffer = [0; 16];
        let (length, from) = socket.receive(&mut buffer).unwrap().unwrap();
        assert_eq!(
            (&buffer[..length], from),
            (&b"ping"[..], SocketAddr::new(ip, peer_port))
        );
    }
    assert!(socket.receive(&mut [0; 16]).unwrap().is_none());
}

#[test]
fn only_a_missing_socket_ends_receiving() {
    let (socket, _) = bound();
    // This socket fails with ENOTCONN, which no network reports.
    let stream = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.replace(&stream).unwrap();
    for turn in 1..=3 {
        assert!(socket.receive(&mut [0; 16]).unwrap().is_none());
        assert_eq!(socket.skipped(), turn * u64::from(SKIPPED_AT_ONCE));
        assert_eq!(socket.fault().is_some(), turn >= 2);
    }
    socket.replace(&File::open("/dev/null").unwrap()).unwrap();
    let ended = socket.receive(&mut [0; 16]).unwrap_err();
    assert_eq!(ended.raw_os_error(), Some(libc::ENOTSOCK));
}

#[test]
fn fault_is_reported_once_until_the_socket_works_again() {
    let (socket, _) = bound();
    let stream = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    let working = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    working.set_nonblocking(true).unwrap();
    for _ in 0..2 {
        socket.replace(&stream).unwrap();
        assert!(socket.take_fault().is_none());
        for _ in 0..3 {
            assert!(socket.receive(&mut [0; 16]).unwrap().is_none());
        }
        let fault = socket.take_fault().unwrap();
        assert_eq!(fault.raw_os_error(), Some(libc::ENOTCONN));
        assert!(socket.take_fault().is_none() && socket.fault().is_some());
        socket.replace(&working).unwrap();
        assert!(socket.receive(&mut [0; 16]).unwrap().is_none());
        assert!(socket.fault().is_none());
    }
}

#[test]
fn closed_port_of_a_peer_does_not_break_the_socket() {
    let (socket, port) = bound();
    let (peer, _) = bound();
    let closed = { bound().1 };
    for _ in 0..3 {
        assert_eq!(
            peer.send(SocketAddr::from((Ipv4Addr::LOCALHOST, closed)), b"x"),
            SendResult::Left
        );
    }
    peer.clear_errors();
    assert_eq!(
        peer.send(SocketAddr::from((Ipv4Addr::LOCALHOST, port)), b"y"),
        SendResult::Left
    );
    waited(&socket, clock::now() + LONG);
    assert!(socket.receive(&mut [0; 16]).unwrap().is_some());
    assert!(peer.receive(&mut [0; 16]).unwrap().is_none());
}

#[test]
fn wait_ends_at_the_deadline_and_not_before() {
    let socket = MeshSocket::bind(0).unwrap();
    let patience = Duration::from_millis(20);
    let until = clock::now() + patience;
    waited(&socket, until);
    assert!(clock::now() >= until);
    assert!(waited(&socket, Instant(0)) < LONG);
}

#[test]
fn datagram_ends_the_wait() {
    let socket = MeshSocket::bind(0).unwrap();
    let peer = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    peer.send_to(b"x", (Ipv4Addr::LOCALHOST, socket.port().unwrap()))
        .unwrap();
    assert!(waited(&socket, clock::now() + LONG) < LONG);
}

#[test]
fn message_ends_the_wait() {
    let socket = MeshSocket::bind(0).unwrap();
    let (outbox, inbox) = mailbox(1).unwrap();
    outbox.post(());
    let began = clock::now();
    socket.wait(&inbox, began + LONG);
    assert!(clock::now().since(began) < LONG);
}

/// An ICMP error is reported once. Otherwise, `poll` would always return at once, and the thread would spin.
#[test]
fn network_error_ends_only_one_wait() {
    let socket = MeshSocket::bind(0).unwrap();
    let closed = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let nobody = SocketAddr::from((Ipv4Addr::LOCALHOST, closed.local_addr().unwrap().port()));
    drop(closed);
    socket.send(nobody, b"x");
    assert!(waited(&socket, clock::now() + LONG) < LONG);
    let patience = Duration::from_millis(20);
    let until = clock::now() + patience;
    waited(&socket, until);
    assert!(clock::now() >= until, "it spins");
}

/// `poll` always returns at once for the file that replaces the socket.
#[test]
fn failing_socket_causes_pauses_that_a_message_ends() {
    let socket = MeshSocket::bind(0).unwrap();
    let stream = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.replace(&stream).unwrap();
    for _ in 0..2 {
        assert!(socket.receive(&mut [0; 16]).unwrap().is_none());
    }
    let began = clock::now();
    assert!(waited(&socket, began + LONG) >= RETRY);
    assert!(clock::now() < began + LONG);
    let until = clock::now() + RETRY / 4;
    waited(&socket, until);
    assert!(clock::now() >= until, "it spins");
    let (outbox, inbox) = mailbox(1).unwrap();
    outbox.post(());
    // The machine may be busy at times.
    let is_woken = || {
        let began = clock::now();
        socket.wait(&inbox, began + LONG);
        clock::now().since(began) < RETRY
    };
    assert!((0..100).any(|_| is_woken()));
}

#[test]
fn limit_of_the_host_counts_only_without_the_capability() {
    let limit = std::fs::read_to_string("/proc/sys/net/core/rmem_max").unwrap();
    let limit: usize = limit.trim().parse().unwrap();
    let socket = || Socket::new(Domain::IPV4, Type::DGRAM, None).unwrap();
    let is_capable = set_socket_recv_buffer_size_force(socket(), RECEIVE_BUFFER).is_ok();
    // The kernel's own limit is 1 GiB.
    let wanted = limit.saturating_mul(2).min(1 << 29);
    let expected = if is_capable { wanted } else { wanted.min(limit) };
    assert_eq!(request_receive_buffer(&socket(), wanted).unwrap(), expected);
}

#[test]
fn tested_receive_buffer_is_that_of_the_mesh_socket() {
    let (socket, _) = bound();
    let size = socket2::SockRef::from(&socket).recv_buffer_size().unwrap();
    assert_eq!(test_receive_buffer().unwrap(), size / 2);
}
