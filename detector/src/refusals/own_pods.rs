//! IO: tells the pods of a host that has returned which of their connections the other end has given up.
//!
//! No reset has reached them, so an idle socket would stay for hours, with its transaction or its session. Each socket gets one
//! [challenge](super::challenge). A peer that still has the connection ignores the answer, and any other sends a reset.
#![expect(clippy::disallowed_methods, reason = "an IO file: its thread waits")]

use std::io;
use std::net::IpAddr;
use std::thread::JoinHandle;
use std::time::Duration;

use super::challenge::{Challenge, Challenger};
use super::namespaces::PodNamespaces;
use super::network::PodNetwork;
use super::pod_sockets::{HOST_CHALLENGES, POD_CHALLENGES};
use crate::netlink::Netlink;
use crate::netlink::sockets::{Detail, Socket};
use crate::thread;

/// By then, all stewards have reported the return, and each busy connection has been heard.
const WAIT: Duration = Duration::from_secs(1);

/// The thread that does this.
#[derive(Debug, Default)]
pub(super) struct OwnPods(Option<JoinHandle<()>>);

impl OwnPods {
    /// Starts it, unless it runs. `nodes` are the addresses of some Nodes.
    pub(super) fn provoke(&mut self, nodes: Vec<IpAddr>) {
        if self.0.as_ref().is_none_or(JoinHandle::is_finished) {
            let started = thread::start("own-pods", false, move |_| {
                std::thread::sleep(WAIT);
                provoke_all(&nodes).unwrap_or_else(|error| warn(&error));
            });
            self.0 = started.inspect_err(warn).ok();
        }
    }
}

fn warn(error: &io::Error) {
    tracing::warn!(
        %error,
        "cannot test all connections of this host's pods after its return, so reset ones end only with their next packet (it \
         needs hostPID, CAP_NET_RAW, CAP_SYS_PTRACE and CAP_SYS_ADMIN)"
    );
}

/// Visits all pods. Returns the first error.
fn provoke_all(nodes: &[IpAddr]) -> io::Result<()> {
    let mut namespaces = PodNamespaces::find(PodNetwork::read(nodes)?.pods)?.busiest_first();
    let ((challenged, error), pods) = namespaces.visit((0, None), |(challenged, error)| {
        match provoke_this_pod() {
            Ok(count) => *challenged += count,
            Err(new) => _ = Option::get_or_insert(error, new),
        }
        *challenged < HOST_CHALLENGES
    })?;
    tracing::info!(
        pods,
        challenged,
        "tested the connections of this host's pods after its return"
    );
    error.map_or(Ok(()), Err)
}

/// Challenges the silent sockets in the network namespace of the calling thread, and returns their number.
fn provoke_this_pod() -> io::Result<usize> {
    let mut room = 0..POD_CHALLENGES;
    let is_wanted = |socket: &Socket| {
        socket.silent_for >= Some(WAIT) && !socket.peer.ip().is_loopback() && room.next().is_some()
    };
    let sockets = Netlink::open_sock_diag()?.sockets(Detail::Silence, is_wanted)?;
    let mut challenger = Challenger::default();
    for socket in &sockets {
        challenger.send(Challenge::to_socket(socket.local, socket.peer))?;
    }
    Ok(sockets.len())
}
