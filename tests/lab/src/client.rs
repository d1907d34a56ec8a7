//! The measuring client. It sends a hundred requests a second and shows what a user of the cluster sees.
//!
//! Each request is a new TCP connection to the NodePort of the next target. It has a limit of 250 ms and is
//! not repeated. The client runs on a thread in its own namespace, like a machine beside the cluster.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::os::fd::{AsFd, OwnedFd};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, UdpSocket};
use tokio::task::LocalSet;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use crate::cgroup::Sockets;
use crate::moment::Moment;
use crate::netns::Namespace;
use crate::wait::runtime;

/// Interval of the requests.
pub const PERIOD: Duration = Duration::from_millis(10);
/// Time limit of a request.
pub const LIMIT: Duration = Duration::from_millis(250);
/// Time limit of a request in the README's figures and in the demo.
pub const PATIENCE: Duration = Duration::from_secs(3);
/// Maximum number of bytes that are read of an answer, which is one line.
const MAX_ANSWER: usize = 4096;

/// The source ports of [`Query::GetFromFewPorts`]. A request has ended before the next one takes its port.
const FEW_PORTS: Range<u16> = 20_000..20_032;

/// A query for the address of `nginx.default.svc.cluster.local`.
const LOOKUP: &[u8] =
    b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x05nginx\x07default\x03svc\x07cluster\x05local\0\0\x01\0\x01";

/// What a client sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Query {
    /// An HTTP request.
    Get,
    /// The same. It also fails after [`LIMIT`], but waits for its answer for up to this time.
    PatientGet(Duration),
    /// An HTTP request from one of a few source ports, as from behind a NAT gateway. Conntrack still knows the last one from there.
    GetFromFewPorts,
    /// A DNS query over UDP, from a new port.
    Lookup,
}

/// Result of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The whole answer came, with status 200.
    Answered,
    /// That answer came after more than 250 ms, to a client that waits so long.
    Late,
    /// No whole answer came within the time limit.
    TimedOut,
    /// The connection was refused or reset, the target was unreachable, or the status was another one.
    Failed,
    /// The answer began, but did not end. Only the Go clients tell this from other failures.
    Interrupted,
}

/// One request.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Request {
    /// Start time.
    pub started: Moment,
    /// Duration in ms.
    pub took_ms: f64,
    /// Address of the target.
    pub target: SocketAddr,
    /// Its source port. For a while, a node translates a request from the port of an earlier request in the
    /// same way as the earlier one.
    pub port: u16,
    /// Its result.
    pub outcome: Outcome,
}

/// The failed requests around an event. The times are the starts of requests, in ms from the event.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
pub struct ErrorWindow {
    /// Requests that began after the event.
    pub sent: usize,
    /// Failed requests, including those that were in progress at the event.
    pub failed: usize,
    /// Start of the first failed request. It is negative if the request was in progress at the event.
    pub first_ms: Option<f64>,
    /// Start of the last failed request.
    pub last_ms: Option<f64>,
}

impl ErrorWindow {
    /// Computes the window from the requests of a client.
    #[must_use]
    pub fn since(event: Moment, requests: &[Request]) -> Self {
        let mut window = Self::default();
        for request in requests {
            let at = request.started.ms_since(event);
            window.sent += usize::from(at >= 0.0);
            // The event has no effect on requests that ended before it.
            if request.outcome != Outcome::Answered && at + request.took_ms >= 0.0 {
                window.failed += 1;
                window.first_ms = Some(window.first_ms.map_or(at, |first| first.min(at)));
                window.last_ms = Some(window.last_ms.map_or(at, |last| last.max(at)));
            }
        }
        window
    }
}

/// A client that sends requests.
#[derive(Debug)]
pub struct Client {
    targets: Arc<Mutex<Vec<SocketAddr>>>,
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Result<Vec<Request>>>,
}

impl Client {
    /// Starts to send requests from inside a namespace.
    pub fn start(namespace: Namespace, targets: &[SocketAddr]) -> Result<Self> {
        Self::asking(namespace, targets, Query::Get)
    }

    /// The same with this kind of request.
    pub fn asking(namespace: Namespace, targets: &[SocketAddr], query: Query) -> Result<Self> {
        Self::with_sockets(namespace, targets, query, None)
    }

    /// The same with TCP sockets from a cgroup, if one is given.
    pub(crate) fn with_sockets(
        namespace: Namespace,
        targets: &[SocketAddr],
        query: Query,
        sockets: Option<Sockets>,
    ) -> Result<Self> {
        if targets.is_empty() {
            bail!("a client needs at least one target");
        }
        let targets = Arc::new(Mutex::new(targets.to_vec()));
        let stop = Arc::new(AtomicBool::new(false));
        let thread = {
            let (targets, stop) = (Arc::clone(&targets), Arc::clone(&stop));
            std::thread::spawn(move || namespace.enter(|| send(query, &targets, sockets, &stop))?)
        };
        Ok(Self {
            targets,
            stop,
            thread,
        })
    }

    /// Replaces the targets. A load balancer before a cluster also stops sending to a dead node.
    pub fn set_targets(&self, targets: &[SocketAddr]) {
        *self.targets.lock().unwrap_or_else(PoisonError::into_inner) = targets.to_vec();
    }

    /// Stops the client and waits for the last answers. Returns all requests, in the order in which they
    /// began.
    pub fn stop(self) -> Result<Vec<Request>> {
        self.stop.store(true, Ordering::Relaxed);
        let mut requests = self
            .thread
            .join()
            .map_err(|_| anyhow!("the client's thread panicked"))??;
        requests.sort_by_key(|request| request.started.monotonic_ns);
        Ok(requests)
    }
}

/// Sends one request from inside a namespace.
pub fn request(namespace: &Namespace, target: SocketAddr) -> Result<Request> {
    namespace.enter(|| Ok(runtime()?.block_on(send_request(None, target, LIMIT))))?
}

fn send(
    query: Query,
    targets: &Mutex<Vec<SocketAddr>>,
    mut sockets: Option<Sockets>,
    stop: &Arc<AtomicBool>,
) -> Result<Vec<Request>> {
    let requests = Rc::new(RefCell::new(Vec::new()));
    let local = LocalSet::new();
    let runtime = runtime()?;
    local.block_on(&runtime, async {
        let mut ticks = interval(PERIOD);
        // The client sends no burst after a stall of this machine. A burst would be a higher load than
        // documented.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let (mut turn, mut ports) = (0_usize, FEW_PORTS.cycle());
        // A round that fails drops its client, whose requests must not disturb the next one.
        while !stop.load(Ordering::Relaxed) && Arc::strong_count(stop) > 1 {
            ticks.tick().await;
            let target = {
                let targets = targets.lock().unwrap_or_else(PoisonError::into_inner);
                targets
                    .get(turn.checked_rem(targets.len()).unwrap_or_default())
                    .copied()
            };
            turn = turn.wrapping_add(1);
            let Some(target) = target else { continue };
            let requests = Rc::clone(&requests);
            let socket = match query {
                Query::GetFromFewPorts => ports.next().map(socket_at).transpose()?,
                _ => sockets.as_mut().map(Sockets::take).transpose()?,
            };
            tokio::task::spawn_local(async move {
                let done = match query {
                    Query::Get | Query::GetFromFewPorts => send_request(socket, target, LIMIT).await,
                    Query::PatientGet(limit) => send_request(socket, target, limit).await,
                    Query::Lookup => look_up(target).await,
                };
                requests.borrow_mut().push(done);
            });
        }
        anyhow::Ok(())
    })?;
    // This waits for the requests in flight.
    runtime.block_on(local);
    Ok(requests.take())
}

async fn look_up(target: SocketAddr) -> Request {
    let (started, clock, mut port) = (Moment::now(), Instant::now(), 0);
    let ask = async {
        let (socket, mut answer) = (UdpSocket::bind("0.0.0.0:0").await?, [0; 512]);
        port = socket.local_addr()?.port();
        socket.connect(target).await?;
        socket.send(LOOKUP).await?;
        socket.recv(&mut answer).await.map(|_| answer)
    };
    let outcome = match timeout(LIMIT, ask).await {
        Err(_) => Outcome::TimedOut,
        // No error, and one record.
        Ok(Ok([_, _, _, flags, _, _, 0, 1, ..])) if flags.trailing_zeros() >= 4 => Outcome::Answered,
        Ok(_) => Outcome::Failed,
    };
    Request {
        started,
        took_ms: clock.elapsed().as_secs_f64() * 1e3,
        target,
        port,
        outcome,
    }
}

async fn send_request(socket: Option<TcpSocket>, target: SocketAddr, limit: Duration) -> Request {
    let (started, clock) = (Moment::now(), Instant::now());
    let (outcome, port) = match socket
        .map_or_else(|| socket_for(target), Ok)
        .and_then(Connection::new)
    {
        Err(_) => (Outcome::Failed, 0),
        Ok(connection) => {
            let outcome = match timeout(limit, get(connection.socket, target)).await {
                Err(_) => Outcome::TimedOut,
                Ok(Ok(answer)) if is_ok(&answer) && limit > LIMIT && clock.elapsed() > LIMIT => Outcome::Late,
                Ok(Ok(answer)) if is_ok(&answer) => Outcome::Answered,
                Ok(_) => Outcome::Failed,
            };
            (outcome, port_of(&connection.same))
        }
    };
    Request {
        started,
        took_ms: clock.elapsed().as_secs_f64() * 1e3,
        target,
        port,
        outcome,
    }
}

/// A socket that will be connected, and a second descriptor of it. After a failed connection, only this
/// descriptor can still tell the port.
struct Connection {
    socket: TcpSocket,
    same: OwnedFd,
}

impl Connection {
    fn new(socket: TcpSocket) -> std::io::Result<Self> {
        let same = socket.as_fd().try_clone_to_owned()?;
        Ok(Self { socket, same })
    }
}

/// Returns the port of a socket, or 0 if it has none yet.
fn port_of(socket: &OwnedFd) -> u16 {
    let address = rustix::net::getsockname(socket).ok();
    let address = address.and_then(|address| SocketAddr::try_from(address).ok());
    address.map_or(0, |address| address.port())
}

/// Sends requests to a target until `count` different pods have answered. Only then does the target's proxy
/// know all of them.
pub fn await_pods(namespace: &Namespace, target: SocketAddr, count: usize, limit: Duration) -> Result<()> {
    let asked = async {
        let mut seen = BTreeSet::new();
        let deadline = Instant::now() + limit;
        while seen.len() < count && Instant::now() < deadline {
            match timeout(LIMIT, get(socket_for(target)?, target)).await {
                Ok(Ok(answer)) if is_ok(&answer) => drop(seen.insert(body(&answer))),
                _ => tokio::time::sleep(PERIOD).await,
            }
        }
        anyhow::Ok(seen)
    };
    let seen = namespace.enter(|| runtime()?.block_on(asked))??;
    if seen.len() < count {
        bail!(
            "{target} answers for {} of {count} pods after {} s: {seen:?}",
            seen.len(),
            limit.as_secs()
        );
    }
    Ok(())
}

/// A new socket in the family of this target.
pub(crate) fn socket_for(target: SocketAddr) -> std::io::Result<TcpSocket> {
    match target {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    }
}

/// A new IPv4 socket with this source port. It ends with a reset, which frees the port even if the server does not answer.
fn socket_at(port: u16) -> std::io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    rustix::net::sockopt::set_socket_linger(&socket, Some(Duration::ZERO))?;
    socket.bind((Ipv4Addr::UNSPECIFIED, port).into())?;
    Ok(socket)
}

async fn get(socket: TcpSocket, target: SocketAddr) -> std::io::Result<Vec<u8>> {
    let mut stream = socket.connect(target).await?;
    stream
        .write_all(b"GET / HTTP/1.1\r\nHost: lab\r\nConnection: close\r\n\r\n")
        .await?;
    let mut answer = Vec::new();
    while answer.len() < MAX_ANSWER && stream.read_buf(&mut answer).await? > 0 {}
    Ok(answer)
}

fn is_ok(answer: &[u8]) -> bool {
    answer.starts_with(b"HTTP/1.1 200 ")
}

/// Returns the text after the headers, which is the name of the pod.
fn body(answer: &[u8]) -> String {
    let text = String::from_utf8_lossy(answer);
    text.rsplit_once("\r\n\r\n")
        .map(|(_, body)| body.trim().to_owned())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64, took_ms: f64, outcome: Outcome) -> Request {
        let started = Moment {
            monotonic_ns: ms * 1_000_000,
            boottime_ns: 0,
            unix_ns: 0,
        };
        Request {
            started,
            took_ms,
            target: SocketAddr::from(([10, 0, 0, 1], 80)),
            port: 1,
            outcome,
        }
    }

    #[test]
    fn window_holds_only_failures_that_event_can_cause() {
        let requests = [
            at(100, 250.0, Outcome::TimedOut), // ended before the event
            at(900, 250.0, Outcome::TimedOut), // in progress
            at(1010, 1.0, Outcome::Answered),
            at(1020, 0.5, Outcome::Failed),
            at(1130, 1.0, Outcome::Answered),
        ];
        let event = Moment {
            monotonic_ns: 1_000_000_000,
            boottime_ns: 0,
            unix_ns: 0,
        };
        let window = ErrorWindow::since(event, &requests);
        let expected = ErrorWindow {
            sent: 3,
            failed: 2,
            first_ms: Some(-100.0),
            last_ms: Some(20.0),
        };
        assert_eq!(window, expected);
    }
}
