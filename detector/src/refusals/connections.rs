//! IO: ends the connections to dead pods for which the rules of nftables are not enough.
//!
//! A reset only answers a packet. An idle client sends none, and one that retransmits pauses for longer each time. "Network
//! unreachable" would keep its pauses short, but the kernel sends each client only one a second, for all its connections.
//!
//! **Sockets of the host** are closed. An API server keeps up to 25 idle connections to a webhook and does not repeat a
//! failed call, so each of them would cost one admission.
//!
//! **All other clients** that conntrack knows get a [challenge](super::challenge), which makes them send a packet at once.
//!
//! **Connections of Services** are forgotten by the kernel if nobody has answered them yet, or if their reset would not
//! arrive. The kernel then chooses a living pod for their next packet, which accepts a new connection and resets an old one.
//! Our reset does not reach a client behind a bridge whose packets nftables sees (`br_netfilter`), because the kernel does
//! not put the address of the Service back into it. The kernel also forgets one whose client has called the pod itself from
//! the same port, because it would take the challenge for that second connection as a reply on the first.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use std::{fs, io};

use detector_core::message::refusal_list::RefusalScope;
use detector_core::refusals::RefusedAddresses;
use detector_core::time::Instant;

use super::challenge::{CHALLENGE_AGAIN, Challenger};
use super::rejections::Rejections;
use crate::clock;
use crate::netlink::Netlink;
use crate::netlink::conntrack::{Connection, Selection};
use crate::netlink::sockets::{Detail, Socket};

/// Wait after a failure.
const RETRY: Duration = Duration::from_secs(10);

/// The connections to dead pods that must end.
#[derive(Debug, Default)]
pub(super) struct DeadConnections {
    /// When to end those to each address. In the scope `New`, the server has not answered yet.
    pending: BTreeMap<IpAddr, (Instant, RefusalScope)>,
    /// When to challenge a client again, as the first challenge may get lost. The oldest is first, with the local and the
    /// peer address of its socket.
    challenges: VecDeque<(Instant, SocketAddr, SocketAddr)>,
    challenger: Challenger,
    /// The socket to conntrack. It stays open, because closing it waits until nftables has freed its old elements.
    conntrack: Option<Netlink>,
    /// The last logged reason why sockets cannot be closed.
    logged: Option<io::ErrorKind>,
}

impl DeadConnections {
    /// Adds the connections to addresses that are newly refused, or have a new scope.
    pub(super) fn add(&mut self, refused: RefusedAddresses, at: Instant) {
        let pending = refused.into_iter().map(|(address, scope)| (address, (at, scope)));
        self.pending.extend(pending);
    }

    /// When to call [`Self::handle_timeout`].
    #[must_use]
    pub(super) fn poll_timeout(&self) -> Instant {
        let times = self.pending.values().map(|(at, _)| *at);
        let challenge = self.challenges.front().map(|(at, ..)| *at);
        times.chain(challenge).min().unwrap_or(Instant::NEVER)
    }

    /// Ends the connections that are due.
    pub(super) fn handle_timeout(&mut self, rejections: &mut Rejections, now: Instant) {
        while let Some((_, client, peer)) = self.challenges.pop_front_if(|(at, ..)| *at <= now) {
            // The first try has reported any error.
            let _ = self.challenger.send(client, peer);
        }
        let due = self.pending.extract_if(.., |_, (at, _)| *at <= now);
        let due: RefusedAddresses = due.map(|(address, (_, scope))| (address, scope)).collect();
        if due.is_empty() {
            return;
        }
        if let Err(error) = self.end(rejections, &due) {
            tracing::warn!(
                %error,
                "cannot end all connections to dead pods, so some end only with their next packet; trying again (it needs \
                 CAP_NET_RAW and the kernel module nf_conntrack_netlink)"
            );
            self.add(due, now + RETRY);
        }
    }

    /// Ends all that it can. Returns the first error.
    fn end(&mut self, rejections: &mut Rejections, due: &RefusedAddresses) -> io::Result<()> {
        // Pods at the other addresses have sent a packet, so they live.
        let refused = rejections.remaining(due.keys().copied())?.unwrap_or_default();
        let (ended, new): (BTreeSet<_>, BTreeSet<_>) = refused
            .into_iter()
            .filter(|address| rejections.rejects(*address))
            .partition(|address| due.get(address) == Some(&RefusalScope::All));
        // These go first, as the list of tracked connections takes longer.
        if !ended.is_empty() {
            self.close_sockets(|socket| ended.contains(&socket.peer.ip()));
        }
        let mut conntrack = self.conntrack.take().map_or_else(Netlink::open_netfilter, Ok)?;
        // After an error the socket is dropped, as an interrupted list would keep it busy.
        self.end_open(&mut conntrack, &ended)
            .and(forget_unanswered(&mut conntrack, &new))?;
        self.conntrack = Some(conntrack);
        Ok(())
    }

    fn end_open(&mut self, conntrack: &mut Netlink, servers: &BTreeSet<IpAddr>) -> io::Result<()> {
        let connections = conntrack.connections(servers, Selection::All)?;
        if connections.is_empty() {
            return Ok(());
        }
        // By default, an API server calls a webhook at the address of its Service. Only conntrack knows the pod behind it.
        let translated = connections.iter().filter(|connection| connection.is_translated);
        let clients: BTreeSet<_> = translated
            .filter_map(|connection| connection.client_socket)
            .collect();
        self.close_sockets(|socket| clients.contains(&(socket.local, socket.peer)));

        let bridged = bridged_clients(&connections)?;
        let local = |connection: &Connection| connection.client_socket.map(|(local, _)| local);
        let direct = connections.iter().filter(|connection| !connection.is_translated);
        let direct: BTreeSet<_> = direct.filter_map(local).collect();
        let mut result = Ok(());
        for connection in connections.iter().filter(|connection| connection.is_translated) {
            let shares_port = local(connection).is_some_and(|local| direct.contains(&local));
            if !connection.is_answered || bridged.contains(&connection.client) || shares_port {
                result = result.and(conntrack.forget_connection(connection));
            }
        }
        let answered = connections.iter().filter(|connection| connection.is_answered);
        for (client, peer) in answered.filter_map(|connection| connection.client_socket) {
            result = result.and(self.challenger.send(client, peer));
            self.challenges
                .push_back((clock::now() + CHALLENGE_AGAIN, client, peer));
        }
        result
    }

    /// Closes these TCP sockets of this network namespace. A kernel that cannot do this never can, so it is not repeated.
    fn close_sockets(&mut self, is_wanted: impl Fn(&Socket) -> bool) {
        let closed = Netlink::open_sock_diag().and_then(|mut netlink| {
            let sockets = netlink.sockets(Detail::Addresses, is_wanted)?;
            let closed = sockets.iter().map(|socket| netlink.close_socket(socket));
            closed.fold(Ok(()), Result::and)
        });
        if let Err(error) = closed
            && self.logged.replace(error.kind()) != Some(error.kind())
        {
            tracing::warn!(
                %error,
                "cannot close this host's sockets to dead pods, so they are reset like those of pods (it needs \
                 CAP_NET_ADMIN, CONFIG_INET_DIAG_DESTROY, and the kernel module tcp_diag)"
            );
        }
    }
}

/// Forgets the connections of Services to these pods that have never got an answer.
fn forget_unanswered(conntrack: &mut Netlink, servers: &BTreeSet<IpAddr>) -> io::Result<()> {
    let connections = conntrack.connections(servers, Selection::Unanswered)?;
    let translated = connections.iter().filter(|connection| connection.is_translated);
    let forgotten = translated.map(|connection| conntrack.forget_connection(connection));
    forgotten.fold(Ok(()), Result::and)
}

/// The clients of these connections that are behind a bridge whose packets nftables sees.
fn bridged_clients(connections: &[Connection]) -> io::Result<BTreeSet<IpAddr>> {
    if !sees_bridges() {
        return Ok(BTreeSet::new());
    }
    let mut netlink = Netlink::open()?;
    let links = netlink.links()?.into_iter();
    let bridges: BTreeSet<u32> = links
        .filter(|link| link.is_bridge)
        .map(|link| link.index)
        .collect();
    let mut clients: BTreeSet<IpAddr> = connections.iter().map(|connection| connection.client).collect();
    clients.retain(|client| {
        // A client that has gone has no route.
        let interface = netlink.interface_to(*client).ok().flatten();
        interface.is_some_and(|interface| bridges.contains(&interface))
    });
    Ok(clients)
}

/// Whether nftables also sees the packets of bridges.
fn sees_bridges() -> bool {
    ["iptables", "ip6tables"].into_iter().any(|family| {
        let setting = fs::read_to_string(format!("/proc/sys/net/bridge/bridge-nf-call-{family}"));
        setting.is_ok_and(|value| value.trim() != "0")
    })
}
