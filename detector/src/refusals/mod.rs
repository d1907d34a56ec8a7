//! IO: refuses connections to dead pods on this host. [`table`] explains the answers that clients get. Clients of a Service
//! first get another pod ([`redraw`]).
//!
//! Where a network plugin bypasses nftables, eBPF programs give the same answers ([`mod@bypass`]), and the agent ends the open
//! connections inside of the pods ([`pod_sockets`]). A real-time thread applies the lists, and leaves all slow work to the [`worker`].

mod brake;
mod bypass;
mod challenge;
mod choice;
mod connections;
mod family;
mod grace;
mod leftovers;
mod listed;
mod lookups;
mod namespaces;
mod network;
mod ping;
mod pod_sockets;
mod priority;
mod redraw;
mod support;
mod table;
mod tries;
mod worker;

use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use detector_core::caps::CapCounts;
use detector_core::identity::MemberId;
use detector_core::message::RefusalList;
use detector_core::message::refusal_list::{REFUSED_FOR, RefusalScope};
use detector_core::pod_ranges::PodRanges;
use detector_core::refusals::Refusals;
use detector_core::time::Instant;
use rustix::event::{PollFd, PollFlags, poll};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use self::bypass::Bypass;
use self::network::PodNetwork;
use self::priority::Priority;
use self::tries::OpenTries;
use self::worker::Worker;
use crate::mailbox::{Inbox, Outbox, mailbox};
use crate::netlink::monitor::SAMPLE;
use crate::netlink::nftables::QueueModule;
use crate::netlink::plugin::NetworkPlugin;
use crate::{clock, thread};

pub use detector_options::choices::RefusalChoice;
pub use redraw::RedrawStatus;
pub use support::check_support;
pub use table::{RefusalTable, cleanup};

/// Number of messages that wait for the thread.
const MAILBOX: usize = 1_024;

/// Wait after a failed change of the table, or a failed reading of the pod network.
const RETRY: Duration = Duration::from_secs(1);

/// The chains are emptied this long after their last address has gone. A packet that waits for its redraw still needs them.
const EMPTY_AFTER: Duration = Duration::from_secs(2);

/// The obstacle to redraws under IPVS.
const IPVS: &str = "kube-proxy uses IPVS";

/// With more addresses, a change of the table takes too long for a real-time thread.
const MAX_URGENT: usize = 512;

/// The options of the [`RefusalThread`].
#[derive(Clone, Debug)]
pub struct RefusalOptions {
    /// Whether it refuses anything.
    pub choice: RefusalChoice,
    /// Whether it redraws.
    pub may_redraw: bool,
    /// Whether it may have real-time priority while clients wait for it.
    pub realtime: bool,
    /// It refuses only the addresses that these ranges cover.
    pub ranges: PodRanges,
}

/// Which clients of dead pods this host refuses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Coverage {
    /// Its own processes, its pods, and all others whose packets it forwards.
    Fully,
    /// Its own processes by nftables. Its pods can bypass that, so eBPF programs at all its tunnels and uplinks answer them.
    Ebpf,
    /// Its own processes, but not all connections of pods that bypass nftables.
    Partly,
    /// None.
    Off,
}

/// State of the refusals, for `detector status`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusalStatus {
    /// Whether this host can refuse connections, and wants to.
    pub works: bool,
    /// Why not. Empty if it can.
    pub reason: String,
    /// Which clients it refuses.
    pub coverage: Coverage,
    /// The network plugin that can forward the packets of pods past nftables.
    pub bypassed_by: Option<NetworkPlugin>,
    /// The interfaces at which eBPF programs answer for dead pods.
    pub ebpf_interfaces: Vec<String>,
    /// Why the coverage is only partial.
    pub gap: Option<String>,
    /// Number of addresses that get no new connections now.
    pub refused: usize,
    /// Number of those at which existing connections end, too.
    pub ended: usize,
    /// Number of single ports, of pods and API servers, whose connections end.
    #[serde(default)]
    pub ended_ports: usize,
}

impl RefusalStatus {
    fn unavailable(reason: String) -> Self {
        Self {
            works: false,
            reason,
            coverage: Coverage::Off,
            bypassed_by: None,
            ebpf_interfaces: Vec::new(),
            gap: None,
            refused: 0,
            ended: 0,
            ended_ports: 0,
        }
    }
}

/// The network plugin that can forward the packets of pods past nftables. None: nftables sees all of them.
#[must_use]
pub fn bypass() -> Option<NetworkPlugin> {
    PodNetwork::read(&[]).ok()?.bypassed_by
}

enum ToThread {
    /// A part of a list that a steward has sent.
    List {
        steward: MemberId,
        /// The steward's clock when it made the list.
        sent_at: Instant,
        list: RefusalList,
    },
    /// The addresses of the Nodes have changed.
    CheckNodes,
    ProvokeOwnPods,
    /// The worker has read the pod network.
    NetworkRead,
    /// It has found these addresses of this host's pods.
    OwnPods(Vec<IpAddr>),
}

/// Takes the lists from the thread of the mesh. On a busy node, the way through tokio could take seconds.
#[derive(Clone)]
pub struct ListSender(Outbox<ToThread>);

impl ListSender {
    /// Passes on a part of a list that a steward has sent.
    pub fn send(&self, steward: MemberId, sent_at: Instant, list: RefusalList) {
        self.0.post(ToThread::List {
            steward,
            sent_at,
            list,
        });
    }

    /// Passes on that other hosts no longer reject this one's pods.
    pub fn provoke_own_pods(&self) {
        self.0.post(ToThread::ProvokeOwnPods);
    }
}

/// The thread that refuses connections. It ends with this handle.
pub struct RefusalThread {
    node_addresses: watch::Sender<Vec<IpAddr>>,
    status: watch::Receiver<RefusalStatus>,
    redraws: watch::Receiver<RedrawStatus>,
    caps: watch::Receiver<CapCounts>,
    ranges: watch::Receiver<PodRanges>,
    /// It is dropped last, which wakes the thread when the status has no reader any more.
    pub lists: ListSender,
}

impl RefusalThread {
    /// Starts the thread.
    ///
    /// # Errors
    /// No thread can be started.
    pub fn start(options: RefusalOptions) -> io::Result<Self> {
        let (messages, inbox) = mailbox(MAILBOX)?;
        let (sender, status) = watch::channel(RefusalStatus::unavailable("not tested yet".to_owned()));
        let (redraw_sender, redraws) = watch::channel(RedrawStatus::default());
        let (caps_sender, caps) = watch::channel(CapCounts::default());
        let (ranges_sender, ranges) = watch::channel(options.ranges.clone());
        let (node_addresses, nodes) = watch::channel(Vec::new());
        let (bypass, reports) = (Arc::<Mutex<Bypass>>::default(), messages.clone());
        lock(&bypass).listed.ranges = options.ranges.clone();
        thread::start("refusals", false, move |_| {
            match open(options.choice, &bypass, reports) {
                Ok((table, worker)) => {
                    let queue = if options.may_redraw {
                        support::check_redraws().and_then(|module| {
                            redraw::start(redraw_sender.clone(), options.realtime).map(|()| module)
                        })
                    } else {
                        Err("switched off by --redraw".to_owned())
                    };
                    if let Err(reason) = &queue {
                        tracing::info!(reason, "this host does not redraw");
                        redraw_sender.send_modify(|status| status.obstacle = Some(reason.clone()));
                    }
                    let refusal_loop = RefusalLoop {
                        table,
                        queue: queue.ok(),
                        bypass,
                        refusals: Refusals::new(options.ranges),
                        node_addresses: nodes,
                        may_refuse: true,
                        empty_at: Instant::NEVER,
                        worker,
                        tries: OpenTries::default(),
                        status: sender,
                        redraws: redraw_sender,
                        caps: caps_sender,
                        ranges: ranges_sender,
                        priority: Priority::raised(options.realtime),
                    };
                    refusal_loop.run(&inbox);
                }
                Err(reason) => {
                    tracing::info!(reason, "this host refuses no connections to dead pods");
                    sender.send_replace(RefusalStatus::unavailable(reason));
                }
            }
        })?;
        Ok(Self {
            lists: ListSender(messages),
            node_addresses,
            status,
            redraws,
            caps,
            ranges,
        })
    }

    /// Passes on the addresses of all Nodes.
    pub fn set_node_addresses(&self, addresses: Vec<IpAddr>) {
        self.node_addresses.send_replace(addresses);
        self.lists.0.post(ToThread::CheckNodes);
    }

    /// The current state.
    #[must_use]
    pub fn status(&self) -> RefusalStatus {
        self.status.borrow().clone()
    }

    /// The ranges of the pods, if the thread has learned some since the last call.
    pub fn take_pod_ranges(&mut self) -> Option<PodRanges> {
        let ranges = self.ranges.borrow_and_update();
        ranges.has_changed().then(|| ranges.clone())
    }

    /// How often a list or an address has found no room.
    #[must_use]
    pub fn caps(&self) -> CapCounts {
        self.caps.borrow().clone()
    }

    /// The current state of the redraws.
    #[must_use]
    pub fn redraws(&self) -> RedrawStatus {
        let (refusals, mut redraws) = (self.status(), self.redraws.borrow().clone());
        if !refusals.works {
            redraws.obstacle = Some(refusals.reason);
        } else if let Some(plugin) = refusals.bypassed_by {
            redraws
                .obstacle
                .get_or_insert(format!("{plugin} can bypass nftables"));
        }
        redraws
    }
}

/// Opens the table, if this host can use it. An earlier agent may have left one that is not wanted any more.
fn open(
    choice: RefusalChoice,
    bypass: &Arc<Mutex<Bypass>>,
    reports: Outbox<ToThread>,
) -> Result<(RefusalTable, Worker), String> {
    if choice == RefusalChoice::Off {
        let removed = cleanup().map_err(|error| error.to_string());
        removed.map_err(|error| format!("switched off, but an earlier table cannot be removed: {error}"))?;
        return Err("switched off by --refuse-connections".to_owned());
    }
    check_support()?;
    RefusalTable::open()
        .and_then(|table| Ok((table, Worker::start(Arc::clone(bypass), reports)?)))
        .map_err(|error| error.to_string())
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

struct RefusalLoop {
    table: RefusalTable,
    /// How packets reach the thread that redraws. None: there is no such thread.
    queue: Option<QueueModule>,
    bypass: Arc<Mutex<Bypass>>,
    refusals: Refusals,
    node_addresses: watch::Receiver<Vec<IpAddr>>,
    /// Whether the table may hold addresses, also those of an earlier agent.
    may_refuse: bool,
    /// When to empty the chains.
    empty_at: Instant,
    worker: Worker,
    tries: OpenTries,
    status: watch::Sender<RefusalStatus>,
    redraws: watch::Sender<RedrawStatus>,
    caps: watch::Sender<CapCounts>,
    ranges: watch::Sender<PodRanges>,
    priority: Priority,
}

impl RefusalLoop {
    fn run(mut self, inbox: &Inbox<ToThread>) {
        // The addresses that an earlier agent has refused have expired by then.
        let (mut due, mut dropped) = (clock::now() + REFUSED_FOR, 0);
        while !self.status.is_closed() {
            let next = due
                .min(self.refusals.next_ping_at())
                .min(self.refusals.tries.poll_timeout())
                .min(self.empty_at);
            let wait = next.since(clock::now()).min(lock(&self.bypass).poll_interval());
            let _interrupted = poll(
                &mut [PollFd::new(inbox, PollFlags::IN)],
                wait.try_into().ok().as_ref(),
            );
            inbox.clear_wakeup();
            let mut has_changed = clock::now() >= due;
            while let Some(message) = inbox.take() {
                has_changed |= self.handle(message);
                self.priority.rest();
            }
            if std::mem::replace(&mut dropped, inbox.dropped()) != dropped {
                tracing::warn!(dropped, "a refusal list is dropped, as too many wait");
            }
            has_changed |= self.note_heard();
            has_changed |= self.tries.advance(&mut self.refusals);
            if has_changed || clock::now() >= self.empty_at {
                let work = self.priority.begin();
                due = match self.apply().and_then(|()| self.empty_idle_chains()) {
                    Ok(()) => self.refusals.poll_timeout(),
                    Err(error) => {
                        tracing::error!(%error, "cannot change which connections are refused; trying again");
                        self.empty_at = self.empty_at.max(clock::now() + RETRY);
                        clock::now() + RETRY
                    }
                };
                self.priority.end(work);
                self.priority.raise();
            }
            self.priority.rest();
            self.caps.send_replace(self.refusals.caps().clone());
            if let Some(address) = self.refusals.poll_ping(clock::now())
                && let Err(error) = ping::send(address)
            {
                // The route to a dead host is often gone.
                tracing::debug!(%address, %error, "cannot ping a refused address");
            }
        }
    }

    fn empty_idle_chains(&mut self) -> io::Result<()> {
        if clock::now() >= self.empty_at {
            self.table.empty_chains()?;
            self.empty_at = Instant::NEVER;
        }
        Ok(())
    }

    /// Notes the addresses from which the eBPF programs have seen a packet. Returns whether nftables must learn of any.
    fn note_heard(&mut self) -> bool {
        let heard = lock(&self.bypass).heard();
        if heard.is_empty() {
            return false;
        }
        let remaining = &self.refusals.applied().all_addresses() - &heard;
        self.refusals.handle_remaining(&remaining, clock::now());
        true
    }

    /// Publishes what follows from the pod network. The rules of the redraws also apply under IPVS, because its interface can be
    /// left from an earlier mode.
    fn note_network(&self) {
        let has_ipvs = lock(&self.bypass).network.has_ipvs;
        self.update_status();
        self.redraws.send_modify(|status| {
            status.obstacle.take_if(|obstacle| obstacle == IPVS);
            if has_ipvs {
                status.obstacle.get_or_insert_with(|| IPVS.to_owned());
            }
        });
    }

    /// Handles a message. Returns whether the table may have to change.
    fn handle(&mut self, message: ToThread) -> bool {
        match message {
            ToThread::List {
                steward,
                sent_at,
                list,
            } => self.refusals.handle_list(steward, sent_at, list, clock::now()),
            ToThread::CheckNodes => {
                let addresses = self.node_addresses.borrow_and_update();
                self.refusals.set_node_addresses(addresses.iter().copied());
                let nodes = addresses.iter().take(SAMPLE).copied().collect();
                self.worker.request(|requests| requests.nodes = Some(nodes));
                true
            }
            ToThread::ProvokeOwnPods => {
                self.worker.request(|requests| requests.has_returned = true);
                false
            }
            ToThread::NetworkRead => {
                self.note_network();
                false
            }
            ToThread::OwnPods(addresses) => {
                let mut ranges = self.ranges.borrow().clone();
                addresses.into_iter().for_each(|address| ranges.learn(address));
                self.refusals.set_pod_ranges(ranges.clone());
                lock(&self.bypass).listed.ranges.clone_from(&ranges);
                self.ranges.send_replace(ranges);
                true
            }
        }
    }

    /// Makes the table of the kernel agree with the lists.
    fn apply(&mut self) -> io::Result<()> {
        let now = clock::now();
        // A plugin's own programs may keep state beside a packet, which its copy would lack.
        let can_redraw = self.queue.is_some() && !lock(&self.bypass).is_bypassed();
        self.refusals.set_can_redraw(can_redraw);
        if self.refusals.is_fresh(now) {
            return Ok(());
        }
        if self.refusals.wanted(now).len().max(self.refusals.applied().len()) > MAX_URGENT {
            self.priority.lower();
        }
        if self.may_refuse
            && let Some(remaining) = self.table.remaining(self.refusals.applied().all_addresses())?
        {
            self.refusals
                .handle_remaining(&(&remaining - &lock(&self.bypass).heard()), now);
        }
        let wanted = self.refusals.wanted(now);
        if self.may_refuse || !wanted.is_empty() {
            // The programs go first, because a transaction of nftables takes milliseconds.
            lock(&self.bypass).replace(&wanted, &self.refusals.tries, now);
            self.table.set_queue(self.queue.filter(|_| can_redraw));
            self.table.replace(&wanted)?;
            self.empty_at = if wanted.is_empty() {
                clock::now() + EMPTY_AFTER
            } else {
                Instant::NEVER
            };
        }
        self.may_refuse = !wanted.is_empty();
        let mut new = self.refusals.note_applied(wanted.clone(), now);
        self.update_status();
        let redraws = can_redraw && !lock(&self.bypass).network.has_ipvs;
        let addresses = if redraws { wanted.all_addresses().len() } else { 0 };
        if self
            .redraws
            .send_if_modified(|status| std::mem::replace(&mut status.addresses, addresses) != addresses)
        {
            tracing::info!(
                addresses,
                "addresses of dead pods and surplus ones for which this host redraws"
            );
        }
        // Redraws alone end no connection.
        new.keep_from(RefusalScope::New);
        self.worker.request(|requests| {
            requests.new.extend(new.clone());
            // A redraw forgets an unanswered connection with its next packet, which saves a walk through conntrack.
            if redraws {
                new.keep_from(RefusalScope::All);
            }
            requests.to_walk.extend(new);
        });
        Ok(())
    }

    fn update_status(&self) {
        let status = lock(&self.bypass).status(self.refusals.applied());
        if self.status.send_replace(status.clone()) != status {
            tracing::info!(
                refused = status.refused,
                ended = status.ended,
                ended_ports = status.ended_ports,
                coverage = ?status.coverage,
                bypassed_by = status.bypassed_by.map(tracing::field::display),
                ebpf_interfaces = ?status.ebpf_interfaces,
                gap = status.gap,
                "addresses of dead pods at which connections are refused, and end"
            );
        }
    }
}
