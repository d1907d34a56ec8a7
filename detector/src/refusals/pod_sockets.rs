//! IO: ends the connections of this host's pods to dead pods, where conntrack does not know them.
//!
//! **A socket whose peer is a dead pod** is reset or [closed](super::leftovers), unless a socket has heard that pod since. That
//! includes Services that the plugin translates at `connect`.
//!
//! **If the plugin translates each packet**, the socket's peer is the Service, and only the plugin knows the pod. So each client
//! that has heard nothing since the death gets a [challenge](super::challenge). It answers with one ACK, which a living pod
//! ignores, and which the eBPF program answers with a reset for a dead one.
//!
//! To list the sockets of one namespace, the kernel walks through those of all namespaces. A *sweep* over all pods can therefore
//! take seconds, and no filter of the request shortens it. It runs in short rounds, and each round leaves out the pods that
//! were heard meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::time::Duration;
use std::{fs, io, mem};

use detector_core::message::refusal_list::RefusalScope;
use detector_core::pod_ranges::PodRanges;
use detector_core::refusals::Refused;
use detector_core::time::Instant;

use super::challenge::{CHALLENGE_AGAIN, Challenge, Challenger};
use super::leftovers::Leftovers;
use super::namespaces::PodNamespaces;
use super::rejections::Rejections;
use crate::clock;
use crate::netlink::Netlink;
use crate::netlink::sockets::{Detail, Socket};

/// A sweep waits this long for the other parts of a list.
const GATHER: Duration = Duration::from_millis(20);

/// A round enters no further pod after this time.
const ROUND: Duration = Duration::from_millis(20);

/// Maximum number of challenges in one sweep, for one pod and for all. Each makes a client send one packet.
pub(super) const POD_CHALLENGES: usize = 1_000;
pub(super) const HOST_CHALLENGES: usize = 20_000;

/// Stewards end a single port only after a second of silence. A client that has heard its server since then needs no challenge.
const PORT_SILENCE: Duration = Duration::from_millis(800);

/// Wait after a failure.
const RETRY: Duration = Duration::from_secs(10);

/// The sweeps of this host.
#[derive(Debug, Default)]
pub(super) struct PodSockets {
    ranges: PodRanges,
    /// Since when each address is known to be silent.
    silent_since: BTreeMap<IpAddr, Instant>,
    /// The addresses for the next sweep, and its start.
    waiting: BTreeSet<IpAddr>,
    due: Instant,
    /// Start of the last sweep that has challenged a client.
    last_challenges: Option<Instant>,
    running: Option<(PodNamespaces, Sweep)>,
    leftovers: Leftovers,
}

/// What a sweep does in each pod, and what it has done.
#[derive(Debug, Default)]
struct Sweep {
    began: Instant,
    /// Clients of other addresses get no challenge.
    ranges: PodRanges,
    dead: BTreeSet<IpAddr>,
    /// It says at which of their ports connections end.
    refused: Refused,
    /// The sockets to these ports that this round has found, for each pod.
    found: Vec<(Netlink, Vec<Socket>)>,
    /// All these pods were dead at this time.
    dead_at: Instant,
    /// Whether an eBPF program would answer a challenged client.
    can_reset: bool,
    pods: usize,
    to_dead: usize,
    challenged: usize,
    /// Number of clients over the limits.
    left_out: usize,
    /// The first error. The other pods are still visited.
    error: Option<io::Error>,
}

impl PodSockets {
    pub(super) fn new(ranges: PodRanges) -> Self {
        Self {
            ranges,
            ..Self::default()
        }
    }

    /// Notes which addresses are refused now. `new` are those that were not before, or had another scope.
    pub(super) fn note(&mut self, refused: &Refused, new: &Refused, now: Instant) {
        let since = |address| (address, self.silent_since.get(&address).copied().unwrap_or(now));
        self.silent_since = refused
            .with_scope(RefusalScope::Redraw)
            .into_iter()
            .map(since)
            .collect();
        for port in new.ports.keys() {
            let since = self.silent_since.entry(port.ip()).or_insert(now);
            *since = now.before(PORT_SILENCE).min(*since);
        }
        let ended = refused.with_scope(RefusalScope::All);
        self.waiting.retain(|address| ended.contains(address));
        if let Some((_, sweep)) = &mut self.running {
            sweep.dead.retain(|address| ended.contains(address));
        }
        for address in new.with_scope(RefusalScope::All) {
            self.schedule([address], now + GATHER);
        }
    }

    /// Adds addresses to the next sweep, which starts at this time or earlier.
    fn schedule(&mut self, addresses: impl IntoIterator<Item = IpAddr>, at: Instant) {
        self.due = if self.waiting.is_empty() {
            at
        } else {
            self.due.min(at)
        };
        self.waiting.extend(addresses);
    }

    /// When to call [`Self::handle_timeout`].
    #[must_use]
    pub(super) fn poll_timeout(&self) -> Instant {
        self.next_round_at().min(self.leftovers.poll_timeout())
    }

    fn next_round_at(&self) -> Instant {
        match &self.running {
            Some((_, sweep)) => sweep.began,
            None if self.waiting.is_empty() => Instant::NEVER,
            None => self.due,
        }
    }

    /// Runs one round, if one is due.
    pub(super) fn handle_timeout(&mut self, rejections: &mut Rejections, now: Instant) {
        self.leftovers.close_due();
        if now < self.next_round_at() {
            return;
        }
        let dead = match &self.running {
            Some((_, sweep)) => sweep.dead.clone(),
            None => mem::take(&mut self.waiting),
        };
        if let Err(error) = self.round(rejections, &dead, now) {
            tracing::warn!(
                %error,
                "cannot end all connections of this host's pods to dead pods, so some end only with their next packet; trying \
                 again (it needs hostPID, CAP_SYS_PTRACE and CAP_SYS_ADMIN)"
            );
            self.running = None;
            self.schedule(dead, now + RETRY);
        }
    }

    fn round(
        &mut self,
        rejections: &mut Rejections,
        dead: &BTreeSet<IpAddr>,
        now: Instant,
    ) -> io::Result<()> {
        let running = self.running.take();
        let Some(pods) = rejections.bypassing_pods() else {
            return Ok(());
        };
        let (mut namespaces, mut sweep) = match running {
            Some(running) => running,
            None => {
                let times = dead.iter().filter_map(|address| self.silent_since.get(address));
                let sweep = Sweep {
                    began: now,
                    ranges: self.ranges.clone(),
                    dead_at: times.max().copied().unwrap_or(now),
                    ..Sweep::default()
                };
                (PodNamespaces::find(pods.clone())?.busiest_first(), sweep)
            }
        };
        sweep.dead = rejections.remaining(dead.iter().copied())?.unwrap_or_default();
        sweep.refused.clone_from(rejections.refused());
        sweep.can_reset = rejections.has_programs();
        if !sweep.dead.is_empty() {
            let end = clock::now() + ROUND;
            let visits;
            (sweep, visits) = namespaces.visit(sweep, move |sweep| {
                let ended = sweep.end_in_this_pod();
                sweep.error = sweep.error.take().or(ended.err());
                clock::now() < end
            })?;
            sweep.pods += visits;
            for (netlink, sockets) in sweep.found.drain(..) {
                self.leftovers.add(netlink, sockets);
            }
            if !namespaces.is_empty() {
                self.running = Some((namespaces, sweep));
                return Ok(());
            }
        }
        let ended = clock::now();
        tracing::info!(
            pods = sweep.pods,
            to_dead = sweep.to_dead,
            challenged = sweep.challenged,
            left_out = sweep.left_out,
            ms = ended.since(sweep.began).as_millis(),
            "ended the connections of this host's pods to dead pods"
        );
        if sweep.challenged > 0
            && let Some(earlier) = self.last_challenges.replace(sweep.began)
            && sweep.began.since(earlier) < CHALLENGE_AGAIN
        {
            // Clients that have answered the earlier sweep have ignored this one.
            self.schedule(sweep.dead, ended + CHALLENGE_AGAIN);
        }
        // A pod's own firewall can refuse a challenge, and would do so in each further sweep.
        if let Some(error) = sweep.error {
            tracing::warn!(
                %error,
                "cannot end the connections to dead pods in some pods, so they end only with their next packet (it needs \
                 CAP_NET_RAW and the kernel module tcp_diag)"
            );
        }
        Ok(())
    }
}

impl Sweep {
    /// Ends the connections in the network namespace of the calling thread.
    fn end_in_this_pod(&mut self) -> io::Result<()> {
        let silence = clock::now().since(self.dead_at);
        let client_ports = client_ports();
        let is_dead =
            |socket: &Socket| self.dead.contains(&socket.peer.ip()) && self.refused.ends(socket.peer);
        let may_be_dead = |socket: &Socket| {
            self.can_reset
                && socket.silent_for.is_some_and(|silent| silent >= silence)
                && self.ranges.covers(socket.peer.ip())
                // A listed peer is no Service. Its socket must be able to answer when its own time comes.
                && self.refused.scope_at(socket.peer).is_none()
                && client_ports.contains(&socket.local.port())
        };
        let mut netlink = Netlink::open_sock_diag()?;
        let mut silent = 0;
        let sockets = netlink.sockets(Detail::Silence, |socket| {
            let is_silent = !is_dead(socket) && may_be_dead(socket);
            silent += usize::from(is_silent);
            is_dead(socket) || (is_silent && silent <= POD_CHALLENGES)
        })?;
        self.left_out += silent.saturating_sub(POD_CHALLENGES);
        let (mut dead, others): (Vec<_>, Vec<_>) = sockets.into_iter().partition(is_dead);
        // Without the programs, only the sockets show that a pod has sent a packet.
        for socket in &dead {
            if socket.silent_for.is_some_and(|silent| silent < silence) {
                self.dead.remove(&socket.peer.ip());
            }
        }
        dead.retain(|socket| self.dead.contains(&socket.peer.ip()));

        let clients = dead.iter().filter(|_| self.can_reset).chain(&others);
        let clients = Vec::from_iter(clients.map(|socket| Challenge::to_socket(socket.local, socket.peer)));
        self.to_dead += dead.len();
        self.found.push((netlink, dead));
        let room = POD_CHALLENGES.min(HOST_CHALLENGES.saturating_sub(self.challenged));
        self.left_out += clients.len().saturating_sub(room);
        let mut challenger = Challenger::default();
        for challenge in clients.into_iter().take(room) {
            self.challenged += 1;
            challenger.send(challenge)?;
        }
        Ok(())
    }
}

/// The ports that the kernel gives to clients in the network namespace of the calling thread. A server's socket needs no
/// challenge, because it sees the real address of its peer.
fn client_ports() -> RangeInclusive<u16> {
    let setting = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    let mut ports = setting.split_whitespace().filter_map(|port| port.parse().ok());
    ports.next().unwrap_or(0)..=ports.next().unwrap_or(u16::MAX)
}
