//! IO: ends connections inside of this host's pods, for either [`Goal`].
//!
//! To list the sockets of one namespace, the kernel walks through those of all namespaces. A *sweep* over all pods can therefore
//! take seconds, and no filter of the request shortens it. It runs in short turns, and each turn leaves out the dead pods that
//! were heard meanwhile.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Mutex;
use std::time::Duration;
use std::{fs, io, mem};

use detector_core::message::refusal_list::RefusalScope;
use detector_core::refusals::Refused;
use detector_core::time::Instant;

use super::bypass::Bypass;
use super::challenge::{CHALLENGE_AGAIN, Challenger};
use super::choice::{AFTER_RETURN, Goal, PodChoice, Step};
use super::connections::RETRY;
use super::leftovers::Leftovers;
use super::namespaces::PodNamespaces;
use super::{lock, lookups};
use crate::clock;
use crate::netlink::Netlink;
use crate::netlink::sockets::Detail;

/// A sweep and a walk through conntrack each give way after this time.
pub(super) const TURN: Duration = Duration::from_millis(20);

/// A sweep waits this long for the other parts of a list.
const GATHER: Duration = Duration::from_millis(20);

/// Maximum number of challenges in one sweep, for one pod and for all. Each makes a socket send one packet.
const POD_CHALLENGES: usize = 1_000;
const HOST_CHALLENGES: usize = 20_000;

/// The sweeps for one goal.
#[derive(Debug, Default)]
pub(super) struct Sweeps {
    goal: Goal,
    /// The dead pods for the next sweep, and its start.
    waiting: BTreeSet<IpAddr>,
    next_at: Option<Instant>,
    running: Option<Sweep>,
    /// Start of the last sweep that has sent a challenge.
    last_challenges: Option<Instant>,
    leftovers: Leftovers,
}

/// What a sweep does in each pod, and what it has done.
#[derive(Debug, Default)]
struct Sweep {
    began: Instant,
    choice: PodChoice,
    /// The pods that are left. None: it has had no turn yet.
    namespaces: Option<PodNamespaces>,
    pods: usize,
    to_dead: usize,
    challenged: usize,
    /// Number of sockets over the limits.
    left_out: usize,
    /// The first error. The other pods are still visited.
    error: Option<io::Error>,
}

impl Sweeps {
    pub(super) fn new(goal: Goal) -> Self {
        Self {
            goal,
            ..Self::default()
        }
    }

    /// Notes addresses that are newly refused, or have a new scope.
    pub(super) fn note_death(&mut self, new: &Refused, now: Instant) {
        self.schedule(new.with_scope(RefusalScope::All), now + GATHER);
    }

    pub(super) fn note_return(&mut self, now: Instant) {
        self.next_at.get_or_insert(now + AFTER_RETURN);
    }

    /// Adds dead pods to the next sweep, which starts at this time or earlier.
    fn schedule(&mut self, dead: BTreeSet<IpAddr>, at: Instant) {
        if !dead.is_empty() {
            self.next_at = Some(self.next_at.map_or(at, |next| next.min(at)));
            self.waiting.extend(dead);
        }
    }

    /// When to call [`Self::advance`].
    pub(super) fn poll_timeout(&self) -> Instant {
        let turn = self.running.as_ref().map(|sweep| sweep.began).or(self.next_at);
        turn.unwrap_or(Instant::NEVER).min(self.leftovers.poll_timeout())
    }

    /// Takes one turn, if one is due.
    pub(super) fn advance(&mut self, netfilter: &mut Netlink, bypass: &Mutex<Bypass>) {
        self.leftovers.close_due();
        let now = clock::now();
        if self.running.is_none() && self.next_at.take_if(|at| now >= *at).is_some() {
            let sweep = self.running.insert(Sweep::default());
            (sweep.began, sweep.choice.goal, sweep.choice.dead) =
                (now, self.goal, mem::take(&mut self.waiting));
        }
        // Unless a plugin bypasses it, conntrack knows all connections to dead pods.
        let is_needed = |_: &Sweep| self.goal == Goal::Return || lock(bypass).is_bypassed();
        let Some(mut sweep) = self.running.take().filter(is_needed) else {
            return;
        };
        match sweep.take_turn(netfilter, bypass, &mut self.leftovers) {
            Ok(false) => self.running = Some(sweep),
            Ok(true) => self.finish(sweep),
            Err(error) => {
                tracing::warn!(
                    goal = ?self.goal,
                    %error,
                    "cannot enter this host's pods, so some connections end only with their next packet; trying again while \
                     their peer is dead (it needs hostPID, CAP_SYS_PTRACE and CAP_SYS_ADMIN)"
                );
                self.schedule(sweep.choice.dead, now + RETRY);
            }
        }
    }

    fn finish(&mut self, sweep: Sweep) {
        let ended = clock::now();
        tracing::info!(
            goal = ?self.goal,
            pods = sweep.pods,
            to_dead = sweep.to_dead,
            challenged = sweep.challenged,
            left_out = sweep.left_out,
            ms = ended.since(sweep.began).as_millis(),
            "ended the connections of this host's pods whose peer is gone"
        );
        if sweep.challenged > 0
            && let Some(earlier) = self.last_challenges.replace(sweep.began)
            && sweep.began.since(earlier) < CHALLENGE_AGAIN
        {
            // Clients that have answered the earlier sweep have ignored this one.
            self.schedule(sweep.choice.dead, ended + CHALLENGE_AGAIN);
        }
        // A pod's own firewall can refuse a challenge, and would do so in each further sweep.
        if let Some(error) = sweep.error {
            tracing::warn!(
                %error,
                "cannot reach the sockets of some pods, so their connections end only with their next packet (it needs \
                 CAP_NET_RAW and the kernel module tcp_diag)"
            );
        }
    }
}

impl Sweep {
    /// Visits pods for one turn. Returns whether the sweep is over.
    fn take_turn(
        &mut self,
        netfilter: &mut Netlink,
        bypass: &Mutex<Bypass>,
        leftovers: &mut Leftovers,
    ) -> io::Result<bool> {
        let choice = &mut self.choice;
        if choice.goal == Goal::Death {
            let unheard = lookups::unheard(netfilter, &choice.dead)?;
            let bypass = lock(bypass);
            choice.update(
                &bypass.listed,
                &(&unheard - &bypass.heard()),
                bypass.has_programs(),
            );
            if choice.dead.is_empty() {
                return Ok(true);
            }
        }
        let pods = lock(bypass).network.pods.clone();
        let found = self.namespaces.take();
        let mut namespaces =
            found.map_or_else(|| PodNamespaces::find(pods).map(PodNamespaces::busiest_first), Ok)?;
        let end = clock::now() + TURN;
        self.pods += namespaces.visit(|| {
            let visited = self.visit_this_pod(leftovers);
            self.error = self.error.take().or(visited.err());
            clock::now() < end
        })?;
        let is_spent = self.choice.goal == Goal::Return && self.challenged >= HOST_CHALLENGES;
        Ok(is_spent || self.namespaces.insert(namespaces).is_empty())
    }

    /// Takes the steps for the sockets in the network namespace of the calling thread.
    fn visit_this_pod(&mut self, leftovers: &mut Leftovers) -> io::Result<()> {
        let (now, ports) = (clock::now(), client_ports());
        let (mut netlink, mut silent) = (Netlink::open_sock_diag()?, 0);
        let sockets = netlink.sockets(Detail::Silence, |socket| {
            let step = self.choice.step(socket, &ports, now);
            silent += usize::from(step == Step::Challenge);
            step != Step::Keep && (step != Step::Challenge || silent <= POD_CHALLENGES)
        })?;
        let (challenges, to_close) = self.choice.choose(sockets, &ports, now);
        self.to_dead += to_close.len();
        let room = POD_CHALLENGES.min(HOST_CHALLENGES.saturating_sub(self.challenged));
        self.left_out += silent.saturating_sub(POD_CHALLENGES) + challenges.len().saturating_sub(room);
        let mut challenger = Challenger::default();
        let mut challenges = challenges
            .into_iter()
            .take(room)
            .inspect(|_| self.challenged += 1);
        let sent = challenges.try_for_each(|challenge| challenger.send(challenge));
        leftovers.add(netlink, to_close);
        sent
    }
}

/// The ports that the kernel gives to clients in the network namespace of the calling thread.
fn client_ports() -> RangeInclusive<u16> {
    let setting = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    let mut ports = setting.split_whitespace().filter_map(|port| port.parse().ok());
    ports.next().unwrap_or(0)..=ports.next().unwrap_or(u16::MAX)
}
