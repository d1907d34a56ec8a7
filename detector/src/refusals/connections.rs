//! IO: ends the connections to dead pods for which the rules of nftables are not enough.
//!
//! A reset only answers a packet. An idle client sends none, and one that retransmits pauses for longer each time.
//!
//! So each connection that conntrack knows gets the [chosen steps](choice::for_tracked), such as a [challenge](super::challenge),
//! which makes its client send a packet at once.
//!
//! **Sockets of the host** get theirs first, and are [closed](super::leftovers) if that fails. An API server keeps up to 25 idle
//! connections to a webhook and does not repeat a failed call, so each of them would cost one admission. By default, it calls the
//! address of the Service, and only conntrack knows the pod behind that.

use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::Duration;
use std::{fs, io, mem};

use detector_core::message::refusal_list::RefusalScope;
use detector_core::refusals::Refused;
use detector_core::time::Instant;

use super::challenge::{CHALLENGE_AGAIN, Challenge, Challenger};
use super::choice;
use super::leftovers::Leftovers;
use super::lookups::keep_refused;
use crate::clock;
use crate::netlink::Netlink;
use crate::netlink::conntrack::{Connection, Selection};
use crate::netlink::conntrack_walk::ConntrackWalk;
use crate::netlink::sockets::{Detail, Socket};

/// Wait after a walk or a sweep has failed.
pub(super) const RETRY: Duration = Duration::from_secs(10);

/// Number of connections that are ended together. They need about 10 MiB.
const BATCH: usize = 32_768;

/// The walks through conntrack. Their sockets stay open, because closing one waits until nftables has freed its old elements.
pub(super) struct HostConnections {
    netfilter: Netlink,
    walk: Option<ConntrackWalk>,
    /// The addresses of a walk that has failed, and when it is repeated.
    failed: Refused,
    retry_at: Instant,
    /// When to repeat a challenge, as the first one may get lost. The oldest is first.
    challenges: VecDeque<(Instant, Challenge)>,
    challenger: Challenger,
    leftovers: Leftovers,
}

impl HostConnections {
    pub(super) fn open() -> io::Result<Self> {
        Ok(Self {
            netfilter: Netlink::open_netfilter()?,
            walk: None,
            failed: Refused::default(),
            retry_at: Instant::NEVER,
            challenges: VecDeque::new(),
            challenger: Challenger::default(),
            leftovers: Leftovers::default(),
        })
    }

    /// When to call [`Self::advance`].
    pub(super) fn poll_timeout(&self) -> Instant {
        let again = self.challenges.front().map_or(Instant::NEVER, |(at, _)| *at);
        self.retry_at.min(again).min(self.leftovers.poll_timeout())
    }

    /// Does what is due, and walks for the `new` addresses. A walk calls `meanwhile` for each connection that it sees.
    pub(super) fn advance(&mut self, new: Refused, meanwhile: impl FnMut()) {
        self.follow_up();
        if new.is_empty() && clock::now() < self.retry_at {
            return;
        }
        let mut due = mem::take(&mut self.failed);
        due.extend(new);
        self.retry_at = Instant::NEVER;
        if let Err(error) = self.end(&mut due, meanwhile) {
            tracing::warn!(
                %error,
                "cannot end all connections to dead pods, so some end only with their next packet; trying again (it needs \
                 CAP_NET_RAW and the kernel module nf_conntrack_netlink)"
            );
            (self.failed, self.retry_at) = (due, clock::now() + RETRY);
        }
    }

    /// Does what is due for the connections that have had their first challenge.
    fn follow_up(&mut self) {
        self.leftovers.close_due();
        while let Some((_, challenge)) = self.challenges.pop_front_if(|(at, _)| *at <= clock::now()) {
            // The first try has reported any error.
            let _ = self.challenger.send(challenge);
        }
    }

    /// Ends all that it can. Returns the first error.
    fn end(&mut self, due: &mut Refused, mut meanwhile: impl FnMut()) -> io::Result<()> {
        keep_refused(&mut self.netfilter, due)?;
        if due.is_empty() {
            return Ok(());
        }
        let selection = if due.with_scope(RefusalScope::All).is_empty() {
            Selection::Unanswered
        } else {
            // These go first, as the list of tracked connections takes longer.
            self.end_sockets(|socket| due.ends(socket.peer));
            Selection::All
        };
        let mut walk = self.walk.take().map_or_else(ConntrackWalk::open, Ok)?;
        let (mut batch, mut first_error) = (Vec::new(), None);
        walk.run(selection, |connection| {
            self.follow_up();
            meanwhile();
            if choice::has_step(&connection, due) {
                batch.push(connection);
            }
            if batch.len() == BATCH
                && let Err(error) = self.end_batch(&mem::take(&mut batch), due)
            {
                first_error.get_or_insert(error);
            }
            Ok(())
        })?;
        self.walk = Some(walk);
        first_error.map_or(self.end_batch(&batch, due), Err)
    }

    fn end_batch(&mut self, connections: &[Connection], due: &mut Refused) -> io::Result<()> {
        keep_refused(&mut self.netfilter, due)?;
        let steps = choice::for_tracked(connections, due);
        let mut result = self.challenge(steps.servers);
        if !steps.close.is_empty() {
            self.end_sockets(|socket| steps.close.contains(&(socket.local, socket.peer)));
        }
        for connection in steps
            .forget
            .into_iter()
            .chain(behind_bridges(steps.forget_if_bridged)?)
        {
            result = result.and(self.netfilter.forget_connection(connection));
        }
        result.and(self.challenge(steps.clients))
    }

    /// Sends all of these now, and once more later. Returns the first error.
    fn challenge(&mut self, challenges: Vec<Challenge>) -> io::Result<()> {
        let mut result = Ok(());
        for challenge in challenges {
            result = result.and(self.challenger.send(challenge));
            self.challenges
                .push_back((clock::now() + CHALLENGE_AGAIN, challenge));
        }
        result
    }

    /// Ends these TCP sockets of this network namespace.
    fn end_sockets(&mut self, is_wanted: impl Fn(&Socket) -> bool) {
        let listed = Netlink::open_sock_diag()
            .and_then(|mut netlink| Ok((netlink.sockets(Detail::Addresses, is_wanted)?, netlink)));
        match listed {
            Ok((sockets, netlink)) => {
                for socket in &sockets {
                    // Without its challenge, the socket is closed.
                    let _ = self
                        .challenger
                        .send(Challenge::to_socket(socket.local, socket.peer));
                }
                self.leftovers.add(netlink, sockets);
            }
            Err(error) => self.leftovers.warn(&error),
        }
    }
}

/// Those of these connections whose client is behind a bridge whose packets nftables sees.
fn behind_bridges(mut connections: Vec<&Connection>) -> io::Result<Vec<&Connection>> {
    if connections.is_empty() || !sees_bridges() {
        return Ok(Vec::new());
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
    connections.retain(|connection| clients.contains(&connection.client));
    Ok(connections)
}

/// Whether nftables also sees the packets of bridges.
fn sees_bridges() -> bool {
    ["iptables", "ip6tables"].into_iter().any(|family| {
        let setting = fs::read_to_string(format!("/proc/sys/net/bridge/bridge-nf-call-{family}"));
        setting.is_ok_and(|value| value.trim() != "0")
    })
}
