//! IO: lets kube-proxy draw another pod for a new connection that it has sent to a dead one.
//!
//! ```text
//!  client ─▶ its interface ─▶ kube-proxy ─▶ our rules ─▶ refusals ─▶ network policy ─▶ pod
//!                  ▲                            │ a first packet to a dead pod
//!                  └────────── agent ◀───────── queue
//! ```
//!
//! A first packet that is dropped leaves nothing in conntrack, so kube-proxy's own rules choose anew for its copy. The agent
//! knows no Service. The kernel could make that copy itself (`dup`), but without the bridge port and the Ethernet sender.
//!
//! Each failure leads to the refusals: packets pass a queue that is full or has no reader, and the agent returns those that it
//! cannot redraw.

mod budget;
mod packet;
mod reentry;
mod rules;

use std::io;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use self::budget::Budget;
use self::packet::Packet;
use self::reentry::Reentry;
pub(super) use self::rules::write_rules;
use super::priority::Priority;
use super::support::check_redraws;
use crate::netlink::nftables::QueueModule;
use crate::netlink::queue::{PacketQueue, Queued, Verdict};
use crate::{clock, thread};

/// Number of our queue: "nf".
const QUEUE: u16 = 0x6e66;

/// The tap device is removed after this time without a packet.
const IDLE: Duration = Duration::from_secs(60);

/// State of the redraws, for `detector status` and the metrics. The counts begin with the agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RedrawStatus {
    /// Why this host does not redraw. None: it does.
    pub obstacle: Option<String>,
    /// Number of addresses for which it redraws now.
    pub addresses: usize,
    /// Number of redraws. A packet can need several.
    pub redrawn: u64,
    /// Number of packets that went on to their dead pod, because their Service gives their client no other.
    pub exhausted: u64,
    /// Number of packets that could not be sent again.
    pub failed: u64,
    /// Number of times that packets began to pass the queue, because it was full or the budget of a second was spent.
    pub overloads: u64,
}

/// Starts the thread that reads the queue. It ends within a second after the last receiver of the status.
pub(super) fn start(status: watch::Sender<RedrawStatus>, realtime: bool) -> Result<QueueModule, String> {
    let module = check_redraws()?;
    let reader = Reader {
        queue: PacketQueue::bind(QUEUE).map_err(|error| {
            format!("NFQUEUE {QUEUE} has another reader, or the kernel lacks nfnetlink_queue: {error}")
        })?,
        reentry: Reentry::open().map_err(|error| error.to_string())?,
        status: status.clone(),
        has_warned: false,
    };
    let thread = thread::start("redraws", false, move |_| {
        if let Err(error) = reader.run(Priority::raised(realtime)) {
            tracing::error!(%error, "cannot read the queue; this host redraws no more until the agent restarts");
            status.send_modify(|status| status.obstacle = Some(format!("cannot read the queue: {error}")));
        }
    });
    thread.map(|_| module).map_err(|error| error.to_string())
}

struct Reader {
    queue: PacketQueue,
    reentry: Reentry,
    status: watch::Sender<RedrawStatus>,
    /// Whether a failure was logged since the thread was last idle.
    has_warned: bool,
}

impl Reader {
    fn run(mut self, mut priority: Priority) -> io::Result<()> {
        let mut busy_at = clock::now();
        while !self.status.is_closed() {
            let mut budget = Budget::new(clock::now());
            while let wait = budget.ends_at.since(clock::now())
                && !wait.is_zero()
            {
                match self.queue.receive(wait) {
                    Ok(Some(queued)) => {
                        busy_at = budget.ends_at;
                        self.handle(queued, &mut budget)?;
                    }
                    Ok(None) => {}
                    Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => {
                        self.status.send_modify(|status| status.overloads += 1);
                    }
                    Err(error) => return Err(error),
                }
                // Pods decide how much work this thread gets.
                priority.rest();
            }
            if budget.is_spent() {
                self.queue.set_open(true)?;
            }
            let is_idle = budget.ends_at.since(busy_at) >= IDLE;
            self.has_warned &= !is_idle;
            self.reentry.refresh(is_idle);
        }
        Ok(())
    }

    fn handle(&mut self, Queued { id, origin, bytes }: Queued, budget: &mut Budget) -> io::Result<()> {
        if budget.take() {
            self.queue.set_open(false)?;
            self.status.send_modify(|status| status.overloads += 1);
        }
        let sent = match Packet::for_next_draw(bytes) {
            Some(packet) if budget.allows(&packet) => self.reentry.send(&packet, origin),
            Some(_) => {
                self.status.send_modify(|status| status.exhausted += 1);
                return self.queue.decide(id, Verdict::Accept);
            }
            None => Err(io::Error::other("it is too long, or has IP options")),
        };
        let Err(error) = sent else {
            self.status.send_modify(|status| status.redrawn += 1);
            return self.queue.decide(id, Verdict::Drop);
        };
        if !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(%error, ?origin, "cannot redraw a packet, so it goes on to its dead pod; further ones are only counted");
        }
        self.status.send_modify(|status| status.failed += 1);
        self.queue.decide(id, Verdict::Accept)
    }
}
