//! IO: ends the connections to dead pods for which the reset of the packet filter is not enough.
//!
//! **Sockets of the host** are closed, because a reset only answers a packet. A client that waits for an answer sends
//! none, and an idle connection fails only with its next request. An API server keeps up to 25 idle connections to a
//! webhook and does not repeat a failed call, so each of them would cost one admission.
//!
//! **Connections of Services** are forgotten by the kernel. It then chooses a living pod for their next packet. This pod
//! does not know the connection, and resets it. The packet filter resets them, too. But if it also sees the packets of
//! bridges (`br_netfilter`), its reset does not reach a client behind a bridge: the kernel does not put the address of
//! the Service back into it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;
use std::{fs, io};

use detector_core::message::refusal_list::RefusalScope;
use detector_core::refusals::RefusedAddresses;
use detector_core::time::Instant;

use super::RefusalTable;
use crate::netlink::Netlink;
use crate::netlink::conntrack::Connection;
use crate::netlink::sockets::Socket;

/// First, all clients have this time to get the reset of the packet filter. It is the only one if no pod of the Service
/// lives.
const WAIT: Duration = Duration::from_secs(2);

/// Wait after a failure.
const RETRY: Duration = Duration::from_secs(10);

/// `AF_INET` and `AF_INET6`.
const FAMILIES: [u8; 2] = [2, 10];

/// The connections to dead pods that must end.
#[derive(Debug, Default)]
pub(super) struct DeadConnections {
    /// When to forget those to each address. In the scope `New`, the server has not answered yet.
    pending: BTreeMap<IpAddr, (Instant, RefusalScope)>,
    /// The last logged reason why sockets cannot be closed.
    logged: Option<io::ErrorKind>,
}

impl DeadConnections {
    /// Adds the connections to addresses that are newly refused. In the scope `All`, the host's sockets close at once.
    pub(super) fn add(&mut self, refused: RefusedAddresses, now: Instant) {
        let ended = refused.iter().filter(|(_, scope)| **scope == RefusalScope::All);
        if let Err(error) = close_sockets(&ended.map(|(address, _)| *address).collect())
            && self.logged.replace(error.kind()) != Some(error.kind())
        {
            tracing::warn!(
                %error,
                "cannot close this host's sockets to dead pods, so each ends only with its next packet (it needs \
                 CAP_NET_ADMIN, CONFIG_INET_DIAG_DESTROY, and the kernel modules tcp_diag and nf_conntrack_netlink)"
            );
        }
        let sees_bridges = sees_bridges();
        for (address, scope) in refused {
            match scope {
                RefusalScope::New => self.pending.insert(address, (now, scope)),
                RefusalScope::All if sees_bridges => self.pending.insert(address, (now + WAIT, scope)),
                RefusalScope::All => None,
            };
        }
    }

    /// When to call [`Self::handle_timeout`].
    #[must_use]
    pub(super) fn poll_timeout(&self) -> Instant {
        let times = self.pending.values().map(|(at, _)| *at);
        times.min().unwrap_or(Instant::NEVER)
    }

    /// Forgets the connections that are due.
    pub(super) fn handle_timeout(&mut self, table: &mut RefusalTable, now: Instant) {
        let due = self.pending.extract_if(.., |_, (at, _)| *at <= now);
        let due: RefusedAddresses = due.map(|(address, (_, scope))| (address, scope)).collect();
        if due.is_empty() {
            return;
        }
        if let Err(error) = forget(table, &due) {
            tracing::warn!(
                %error,
                "cannot forget all connections to dead pods, so some clients of Services may wait for longer; trying again \
                 (it needs the kernel module nf_conntrack_netlink)"
            );
            let again = due.into_iter();
            self.pending
                .extend(again.map(|(address, scope)| (address, (now + RETRY, scope))));
        }
    }
}

/// Closes the TCP sockets of this network namespace that are connected to these addresses, directly or through a Service.
fn close_sockets(ended: &BTreeSet<IpAddr>) -> io::Result<()> {
    if ended.is_empty() {
        return Ok(());
    }
    // These go first, as the list of tracked connections takes longer.
    let direct = close_wanted(|socket| ended.contains(&socket.peer.ip()));
    // By default, an API server calls a webhook at the address of its Service. Only conntrack knows the pod behind it.
    let is_wanted = |connection: &Connection| connection.is_translated && ended.contains(&connection.server);
    let mut netlink = Netlink::open_netfilter()?;
    let mut clients = BTreeSet::new();
    for family in FAMILIES {
        let connections = netlink.connections(family, is_wanted)?;
        clients.extend(
            connections
                .iter()
                .filter_map(|connection| connection.client_socket),
        );
    }
    direct.and(close_wanted(|socket| {
        clients.contains(&(socket.local, socket.peer))
    }))
}

fn close_wanted(is_wanted: impl Fn(&Socket) -> bool) -> io::Result<()> {
    let mut netlink = Netlink::open_sock_diag()?;
    let mut result = Ok(());
    for family in FAMILIES {
        for socket in netlink.sockets(family, &is_wanted)? {
            result = result.and(netlink.close_socket(&socket));
        }
    }
    result
}

/// Forgets all that it can. Returns the first error.
fn forget(table: &mut RefusalTable, due: &RefusedAddresses) -> io::Result<()> {
    // Pods at the other addresses have sent a packet, so they live.
    let refused = table.remaining()?.unwrap_or_default();
    let is_wanted = |connection: &Connection| {
        let scope = due.get(&connection.server);
        connection.is_translated
            && refused.contains(&connection.server)
            && scope.is_some_and(|scope| *scope == RefusalScope::All || !connection.is_answered)
    };
    let mut result = Ok(());
    for family in FAMILIES {
        result = result.and(forget_family(family, is_wanted));
    }
    result
}

fn forget_family(family: u8, is_wanted: impl Fn(&Connection) -> bool) -> io::Result<()> {
    // A new socket, as an interrupted list would keep the old one busy.
    let mut netlink = Netlink::open_netfilter()?;
    let connections = netlink.connections(family, is_wanted)?;
    let mut result = Ok(());
    for connection in &connections {
        result = result.and(netlink.forget_connection(family, connection));
    }
    result
}

/// Whether the packet filter also sees the packets of bridges.
fn sees_bridges() -> bool {
    ["iptables", "ip6tables"].into_iter().any(|family| {
        let setting = fs::read_to_string(format!("/proc/sys/net/bridge/bridge-nf-call-{family}"));
        setting.is_ok_and(|value| value.trim() != "0")
    })
}
