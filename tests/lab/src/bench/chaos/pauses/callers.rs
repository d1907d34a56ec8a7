//! The ways in which clients call. Most wait long enough to outlast a short gap, so that gap alone fails no call.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, ErrorKind, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use futures::{AsyncBufReadExt as _, TryStreamExt as _};
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::LogParams;
use rustix::io::Errno;
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{AddressFamily, SocketFlags, SocketType};

use crate::add_on::metallb;
use crate::api::Cluster;
use crate::failover::Watcher;
use crate::failover::watcher::ObjectState;
use crate::topology::CLUSTER_DNS;

/// Time limit of a call.
pub(super) const PATIENCE: Duration = Duration::from_secs(10);
/// A datagram or an impatient SYN without an answer is sent again after this time.
const RESEND: Duration = Duration::from_millis(250);
/// Time limit of a connection that may lose one SYN.
const ONE_RETRY: Duration = Duration::from_millis(1_500);

/// Makes one call, in the network namespace of its thread. It returns what must stay the same, such as the pod that answers.
pub(super) type Caller = Box<dyn FnMut() -> Result<String> + Send>;

/// Uses one connection for all calls, and opens another one only after a failure.
fn holding<C: Send + 'static>(
    open: impl Fn() -> Result<C> + Send + 'static,
    ask: impl Fn(&mut C) -> Result<String> + Send + 'static,
) -> Caller {
    let mut held = None;
    Box::new(move || {
        let mut connection = held.take().map_or_else(&open, Ok)?;
        let answer = ask(&mut connection)?;
        held = Some(connection);
        Ok(answer)
    })
}

/// Holds an HTTP connection, and returns the pod that answers.
pub(super) fn stream(target: SocketAddr) -> Caller {
    holding(
        move || Ok(connect(Ipv4Addr::UNSPECIFIED, target, PATIENCE)?),
        |stream| get(stream),
    )
}

/// Opens a connection from this address for each call, and returns the pod that answers.
pub(super) fn visitor(source: Ipv4Addr, target: SocketAddr) -> Caller {
    Box::new(move || get(&connect(source, target, PATIENCE)?))
}

/// The same, but it dials again instead of waiting a second for the kernel to repeat its SYN.
pub(super) fn impatient_visitor(source: Ipv4Addr, target: SocketAddr) -> Caller {
    Box::new(move || {
        let began = Instant::now();
        loop {
            match connect(source, target, RESEND) {
                Err(Errno::INPROGRESS) if began.elapsed() < PATIENCE => {}
                stream => return get(&stream?),
            }
        }
    })
}

/// Opens a connection for each call, which any pod may answer.
pub(super) fn any_pod(target: SocketAddr) -> Caller {
    Box::new(move || get(&connect(Ipv4Addr::UNSPECIFIED, target, PATIENCE)?).map(|_| String::new()))
}

/// Opens a connection for each call, and returns its answer. Unlike the others, it does not outlast a gap.
///
/// The source ports take turns. For two minutes, conntrack would send a call from the port of an unanswered one to the same pod.
pub(super) fn newcomer(target: SocketAddr) -> Caller {
    static CALLS: AtomicU16 = AtomicU16::new(0);
    Box::new(move || {
        let port = CALLS.fetch_add(1, Ordering::Relaxed) | 0x8000;
        match connect_from((Ipv4Addr::UNSPECIFIED, port).into(), target, ONE_RETRY) {
            Err(Errno::INPROGRESS) => bail!("no connection within {ONE_RETRY:?}"),
            stream => get(&stream?),
        }
    })
}

/// Holds a UDP flow, and returns the pod that answers.
pub(super) fn flow(target: SocketAddr) -> Caller {
    holding(
        move || udp_socket(target),
        |socket| Ok(String::from_utf8(exchange(socket, b"?")?)?.trim().to_owned()),
    )
}

/// Asks the cluster's DNS for a name, and returns its address.
pub(super) fn lookup(name: &str) -> Result<Caller> {
    // The header for one question, and after the name, its type A and class IN.
    let mut query = b"\0\x01\x01\0\0\x01\0\0\0\0\0\0".to_vec();
    for label in name.split('.') {
        query.push(label.len().try_into()?);
        query.extend(label.bytes());
    }
    query.extend(b"\0\0\x01\0\x01");
    Ok(Box::new(move || {
        match *exchange(&udp_socket((CLUSTER_DNS, 53).into())?, &query)? {
            // One record, which ends with the address.
            [_, _, _, _, _, _, 0, 1, 0, 0, 0, 0, .., a, b, c, d] => Ok(Ipv4Addr::new(a, b, c, d).to_string()),
            [_, _, _, flags, ..] => bail!("the name is denied, with RCODE {}", flags & 0xf),
            _ => bail!("the answer is too short"),
        }
    }))
}

/// Returns the MAC address to which this machine sends the packets for an address on its network.
pub(super) fn announcer(address: Ipv4Addr) -> Caller {
    Box::new(move || metallb::announcer(address)?.context("no node announces the address"))
}

/// Follows the log of a pod in `default`, and returns its next line.
pub(super) fn log(cluster: Cluster, pod: String) -> Caller {
    let mut held = None;
    Box::new(move || {
        let open = || {
            let parameters = LogParams {
                follow: true,
                tail_lines: Some(0),
                ..LogParams::default()
            };
            let pods = Api::<Pod>::namespaced(cluster.client(), "default");
            anyhow::Ok(Box::pin(cluster.run(pods.log_stream(&pod, &parameters))?.lines()))
        };
        let mut lines = held.take().map_or_else(open, Ok)?;
        let line = cluster.run(lines.try_next())?.context("the log has ended")?;
        held = Some(lines);
        Ok(line)
    })
}

/// Returns the last pod that was created or began to end.
pub(super) fn last_turnover(watcher: Watcher) -> Caller {
    Box::new(move || {
        let (mut seen, mut last) = (BTreeSet::new(), None);
        for change in watcher.changes() {
            if let ObjectState::Pod(pod) = change.object
                && seen.insert((pod.uid, pod.leaving))
            {
                last = Some(format!(
                    "{} {}",
                    pod.name,
                    if pod.leaving { "ended" } else { "created" }
                ));
            }
        }
        last.context("the watch has seen no pod")
    })
}

/// Fails with `INPROGRESS` after the limit.
fn connect(source: Ipv4Addr, target: SocketAddr, limit: Duration) -> Result<TcpStream, Errno> {
    connect_from((source, 0).into(), target, limit)
}

fn connect_from(source: SocketAddr, target: SocketAddr, limit: Duration) -> Result<TcpStream, Errno> {
    let socket = rustix::net::socket_with(
        AddressFamily::INET,
        SocketType::STREAM,
        SocketFlags::CLOEXEC,
        None,
    )?;
    // The limit for sending also holds for `connect`.
    set_socket_timeout(&socket, Timeout::Send, Some(limit))?;
    set_socket_timeout(&socket, Timeout::Recv, Some(PATIENCE))?;
    rustix::net::bind(&socket, &source)?;
    rustix::net::connect(&socket, &target)?;
    Ok(socket.into())
}

/// Sends a request, and returns the body of the answer, which is one line.
fn get(mut stream: &TcpStream) -> Result<String> {
    stream.write_all(b"GET / HTTP/1.1\r\nHost: lab\r\n\r\n")?;
    let mut lines = BufReader::new(stream).lines();
    let mut next = || anyhow::Ok(lines.next().context("the connection has ended")??);
    let status = next()?;
    ensure!(status.starts_with("HTTP/1.1 200 "), "{status}");
    while !next()?.is_empty() {}
    next()
}

fn udp_socket(target: SocketAddr) -> Result<UdpSocket> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.set_read_timeout(Some(RESEND))?;
    socket.connect(target)?;
    Ok(socket)
}

/// Sends a datagram until it is answered.
fn exchange(socket: &UdpSocket, question: &[u8]) -> Result<Vec<u8>> {
    let (began, mut answer) = (Instant::now(), vec![0; 512]);
    loop {
        socket.send(question)?;
        match socket.recv(&mut answer) {
            Err(error) if error.kind() == ErrorKind::WouldBlock && began.elapsed() < PATIENCE => {}
            length => {
                answer.truncate(length?);
                return Ok(answer);
            }
        }
    }
}
