//! IO: the ordinary thread for all slow work. It ends the [connections that conntrack knows](super::connections) and those
//! [inside of pods](super::pod_sockets), and reads the pod network. Each can take seconds on a large host, so they take turns.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{io, mem};

use detector_core::refusals::Refused;
use detector_core::time::Instant;

use super::bypass::Bypass;
use super::choice::Goal;
use super::connections::HostConnections;
use super::network::{PodNetwork, addresses_of};
use super::pod_sockets::{Sweeps, TURN};
use super::{ToThread, lock};
use crate::mailbox::Outbox;
use crate::netlink::namespace::NamespaceId;
use crate::netlink::{LINKS, Netlink, discard_events, subscribe};
use crate::{clock, thread};

/// Interval at which the agent looks for a network plugin, which may start after it.
const PLUGIN_INTERVAL: Duration = Duration::from_secs(10);

/// How often the agent looks for the addresses of its pods until it has found one. Each look reads all of `/proc`.
const LOOKS: u8 = 6;

/// What the worker has not taken yet. Requests merge, so none is dropped while it is busy.
#[derive(Debug, Default)]
pub(super) struct Requests {
    /// What is newly refused or has a new scope, and the part of it that needs a walk through conntrack.
    pub(super) new: Refused,
    pub(super) to_walk: Refused,
    /// The addresses of a few Nodes, whose routes show the uplinks.
    pub(super) nodes: Option<Vec<IpAddr>>,
    /// Whether other hosts no longer reject this one's pods.
    pub(super) has_returned: bool,
}

/// The thread. It ends with this handle.
pub(super) struct Worker {
    requests: Arc<Mutex<Requests>>,
    wake: SyncSender<()>,
}

impl Worker {
    /// Reads the pod network once, and starts the thread. `reports` gets a message after each reading.
    pub(super) fn start(bypass: Arc<Mutex<Bypass>>, reports: Outbox<ToThread>) -> io::Result<Self> {
        let ((wake, woken), requests) = (mpsc::sync_channel(1), Arc::default());
        let host = HostConnections::open()?;
        let mut work = Work {
            requests: Arc::clone(&requests),
            netfilter: Netlink::open_netfilter()?,
            sweeps: [Goal::Death, Goal::Return].map(Sweeps::new),
            bypass,
            nodes: Vec::new(),
            network_due: clock::now(),
            looks_left: LOOKS,
            link_events: subscribe(LINKS).ok(),
            reports,
        };
        work.follow_network();
        thread::start("connections", false, move |_| work.run(host, &woken))?;
        Ok(Self { requests, wake })
    }

    pub(super) fn request(&self, add: impl FnOnce(&mut Requests)) {
        add(&mut lock(&self.requests));
        let _is_woken_already = self.wake.try_send(());
    }
}

/// All that goes on during a walk through conntrack.
struct Work {
    requests: Arc<Mutex<Requests>>,
    netfilter: Netlink,
    sweeps: [Sweeps; 2],
    bypass: Arc<Mutex<Bypass>>,
    nodes: Vec<IpAddr>,
    /// When to read the pod network again.
    network_due: Instant,
    looks_left: u8,
    /// Events of interfaces. Without them, new interfaces are found later.
    link_events: Option<OwnedFd>,
    reports: Outbox<ToThread>,
}

impl Work {
    fn run(mut self, mut host: HostConnections, woken: &Receiver<()>) {
        loop {
            let next = host.poll_timeout().min(self.network_due);
            let next = self.sweeps.iter().map(Sweeps::poll_timeout).fold(next, Ord::min);
            let wait = next.since(clock::now()).min(lock(&self.bypass).poll_interval());
            if woken.recv_timeout(wait) == Err(RecvTimeoutError::Disconnected) {
                return;
            }
            // The host goes first, because an API server may wait for a webhook.
            let new = mem::take(&mut lock(&self.requests).to_walk);
            let mut turn_ends = clock::now() + TURN;
            host.advance(new, || {
                if clock::now() >= turn_ends {
                    self.take_turn();
                    turn_ends = clock::now() + TURN;
                }
            });
            self.take_turn();
        }
    }

    fn take_turn(&mut self) {
        let (mut requests, now) = (lock(&self.requests), clock::now());
        let (new, nodes) = (mem::take(&mut requests.new), requests.nodes.take());
        let has_returned = mem::take(&mut requests.has_returned);
        drop(requests);
        let [for_death, for_return] = &mut self.sweeps;
        for_death.note_death(&new, now);
        if has_returned {
            for_return.note_return(now);
        }
        // A plugin, a tunnel or a pod may have come since the last look.
        if has_returned || !new.is_empty() || nodes.as_ref().is_some_and(|nodes| *nodes != self.nodes) {
            self.network_due = now;
        }
        if let Some(nodes) = nodes {
            self.nodes = nodes;
        }
        self.follow_network();
        for sweeps in &mut self.sweeps {
            sweeps.advance(&mut self.netfilter, &self.bypass);
        }
    }

    /// Reads the pod network if that is due, or if the programs may have to follow an interface.
    fn follow_network(&mut self) {
        let now = clock::now();
        let has_events = self.link_events.as_ref().is_some_and(discard_events);
        let is_due = now >= self.network_due;
        if !(is_due || has_events && lock(&self.bypass).is_bypassed()) {
            return;
        }
        // Constant events must not put off the regular look.
        if is_due {
            self.network_due = now + PLUGIN_INTERVAL;
        }
        match PodNetwork::read(&self.nodes) {
            Ok(network) => {
                let pods = network.pods.clone();
                lock(&self.bypass).follow(network, now);
                if is_due {
                    self.learn_ranges(pods);
                }
            }
            Err(error) => {
                tracing::warn!(%error, "cannot read the interfaces to find the network plugin; trying again");
                self.network_due = now + super::RETRY;
            }
        }
        self.reports.post(ToThread::NetworkRead);
    }

    /// Looks for the addresses of this host's first pods. One that starts just now has no route yet.
    fn learn_ranges(&mut self, pods: BTreeSet<NamespaceId>) {
        if pods.is_empty() || self.looks_left == 0 || !lock(&self.bypass).listed.ranges.learns() {
            return;
        }
        self.looks_left -= 1;
        match addresses_of(pods) {
            Ok(addresses) if addresses.is_empty() => {}
            Ok(addresses) => {
                self.looks_left = 0;
                self.reports.post(ToThread::OwnPods(addresses));
            }
            Err(error) => {
                tracing::warn!(%error, "cannot read the addresses of this host's pods; set pod-ranges if they are global");
            }
        }
    }
}
