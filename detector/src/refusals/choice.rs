//! Chooses what becomes of each connection: it stays, gets a [challenge](super::challenge), is forgotten by conntrack, or is
//! [closed](super::leftovers). This file does no IO.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::time::Duration;

use detector_core::message::refusal_list::RefusalScope;
use detector_core::refusals::Refused;
use detector_core::time::Instant;

use super::challenge::Challenge;
use super::listed::Listed;
use crate::netlink::conntrack::Connection;
use crate::netlink::sockets::Socket;

/// This long after a host's return, all stewards have reported it, and each busy connection has been heard.
pub(super) const AFTER_RETURN: Duration = Duration::from_secs(1);

/// The steps for connections that conntrack knows, in their order.
#[derive(Debug, Default)]
pub(super) struct TrackedSteps<'a> {
    /// The challenges for the servers that must learn of their client's death.
    pub(super) servers: Vec<Challenge>,
    /// The local and peer addresses of clients of Services. Those that are sockets of the host are challenged, and then closed.
    pub(super) close: BTreeSet<(SocketAddr, SocketAddr)>,
    pub(super) forget: Vec<&'a Connection>,
    /// These are forgotten only if their client is behind a bridge with `br_netfilter`.
    pub(super) forget_if_bridged: Vec<&'a Connection>,
    pub(super) clients: Vec<Challenge>,
}

/// Whether [`for_tracked`] has a step for this connection.
pub(super) fn has_step(connection: &Connection, due: &Refused) -> bool {
    has_dead_server(connection, due) || for_server(connection, due).is_some()
}

/// Chooses the steps for these connections.
///
/// **Each client** of a dead server gets a challenge. In the scope `BothWays`, so does each server of a dead pod.
///
/// **Connections of Services** are forgotten if nobody has answered them yet, or if their reset would not arrive. The kernel
/// then chooses a living pod for their next packet, which accepts a new connection and resets an old one. Without the rules of
/// the redraws, our reset does not reach a client behind a bridge, because the kernel does not put the address of the Service
/// back into it. One whose client has called the pod itself from the same port is forgotten too, because the kernel would take
/// the challenge for that second connection as a reply on the first.
pub(super) fn for_tracked<'a>(connections: &'a [Connection], due: &Refused) -> TrackedSteps<'a> {
    let mut steps = TrackedSteps::default();
    steps.servers.extend(
        connections
            .iter()
            .filter_map(|connection| for_server(connection, due)),
    );
    let ending = connections
        .iter()
        .filter(|connection| has_dead_server(connection, due));
    let local = |connection: &Connection| connection.client_socket.map(|(local, _)| local);
    let direct = ending.clone().filter(|connection| !connection.is_translated);
    let direct: BTreeSet<_> = direct.filter_map(local).collect();
    for connection in ending {
        // A socket that still connects stays, because its next SYN gets another pod.
        let client = connection.client_socket.filter(|_| connection.is_answered);
        steps
            .clients
            .extend(client.map(|(local, peer)| Challenge::to_socket(local, peer)));
        if connection.is_translated {
            steps.close.extend(client);
            if !connection.is_answered || local(connection).is_some_and(|local| direct.contains(&local)) {
                steps.forget.push(connection);
            } else {
                steps.forget_if_bridged.push(connection);
            }
        }
    }
    steps
}

/// Whether its server is dead, and there is anything to forget or to challenge.
fn has_dead_server(connection: &Connection, due: &Refused) -> bool {
    match due.scope_at(connection.server) {
        Some(RefusalScope::All | RefusalScope::BothWays) => {
            connection.is_translated || connection.client_socket.is_some()
        }
        Some(_) => connection.is_translated && !connection.is_answered,
        None => false,
    }
}

fn for_server(connection: &Connection, due: &Refused) -> Option<Challenge> {
    let (client, called) = connection.client_socket?;
    let ends = due.addresses.get(&client.ip()) == Some(&RefusalScope::BothWays);
    (ends && connection.is_answered).then_some(Challenge::to_server(client, called))
}

/// What becomes of a socket inside of a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Keep,
    /// It has heard its listed peer since the death. Without eBPF programs, nothing else shows that this pod lives.
    Spare,
    /// It must send one ACK. A peer that still has the connection ignores that, and otherwise a reset comes back.
    Challenge,
    /// It is challenged if a reset would come back, and then closed.
    Close,
}

/// The reason for a sweep through the pods.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Goal {
    /// Pods of other hosts have died. If a plugin translates a Service at `connect`, the socket's peer is the dead pod. If it
    /// translates each packet, only the plugin knows that pod, so each client that has heard nothing since gets a challenge.
    #[default]
    Death,
    /// This host has returned. No reset has reached its pods, so a socket whose peer has given up would stay for hours.
    Return,
}

/// The facts that decide for the sockets inside of pods.
#[derive(Debug, Default)]
pub(super) struct PodChoice {
    pub(super) goal: Goal,
    pub(super) dead: BTreeSet<IpAddr>,
    /// All these pods were dead at this time.
    dead_at: Option<Instant>,
    listed: Listed,
    /// Whether an eBPF program would answer a challenged client.
    can_reset: bool,
}

impl PodChoice {
    /// Keeps only the dead pods that still have connections to end, and have sent no packet.
    pub(super) fn update(&mut self, listed: &Listed, unheard: &BTreeSet<IpAddr>, can_reset: bool) {
        self.dead = &(&self.dead & unheard) & &listed.refused.with_scope(RefusalScope::All);
        let times = self.dead.iter().filter_map(|pod| listed.silent_since.get(pod));
        self.dead_at = self.dead_at.or_else(|| times.max().copied());
        (self.listed, self.can_reset) = (listed.clone(), can_reset);
    }

    /// Chooses the step for one socket. A server needs no challenge after a death, because it sees the real address of its peer.
    pub(super) fn step(&self, socket: &Socket, client_ports: &RangeInclusive<u16>, now: Instant) -> Step {
        let (peer, silent_for) = (socket.peer, socket.silent_for);
        let is_heard = silent_for.map(|silent| silent < now.since(self.dead_at.unwrap_or(now)));
        let is_dead = self.dead.contains(&peer.ip()) && self.listed.refused.ends(peer);
        let may_be_dead = self.listed.may_be_service(peer) && client_ports.contains(&socket.local.port());
        match self.goal {
            Goal::Death if is_dead && is_heard == Some(true) => Step::Spare,
            Goal::Death if is_dead => Step::Close,
            Goal::Death if may_be_dead && is_heard == Some(false) && self.can_reset => Step::Challenge,
            Goal::Return if silent_for >= Some(AFTER_RETURN) && !peer.ip().is_loopback() => Step::Challenge,
            Goal::Death | Goal::Return => Step::Keep,
        }
    }

    /// Returns the challenges for the sockets of one pod, the most urgent first, and the sockets to close.
    pub(super) fn choose(
        &mut self,
        mut sockets: Vec<Socket>,
        client_ports: &RangeInclusive<u16>,
        now: Instant,
    ) -> (Vec<Challenge>, Vec<Socket>) {
        for socket in &sockets {
            if self.step(socket, client_ports, now) == Step::Spare {
                self.dead.remove(&socket.peer.ip());
            }
        }
        let step = |socket: &Socket| self.step(socket, client_ports, now);
        let close = Vec::from_iter(sockets.extract_if(.., |socket| step(socket) == Step::Close));
        sockets.retain(|socket| step(socket) == Step::Challenge);
        let challenged = close.iter().filter(|_| self.can_reset).chain(&sockets);
        let challenges = challenged.map(|socket| Challenge::to_socket(socket.local, socket.peer));
        (challenges.collect(), close)
    }
}

#[cfg(test)]
mod tests;
