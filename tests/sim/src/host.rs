//! A simulated host: its power, clock and kernel, and the faults of its CPUs and its hypervisor.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;

use detector_core::identity::{BootId, MemberId};

use crate::clock::HostClock;
use crate::kernel::Kernel;
use crate::network::{Port, ProcessId};

/// The agents' mesh port in the simulation.
pub const MESH_PORT: u16 = 870;

/// The stewards' mesh port in the simulation.
pub const STEWARD_PORT: u16 = 871;

/// Largest number of packets in the receive queue of a host: Linux's `net.core.netdev_max_backlog`.
pub const BACKLOG: usize = 1_000;

/// Largest size of a socket's queue, in bytes with the kernel's overhead: Linux's `net.core.rmem_default`.
pub const SOCKET_BYTES: usize = 212_992;

/// Overhead that the kernel counts for each datagram, in bytes.
pub const SOCKET_OVERHEAD: usize = 768;

/// Number of disturbances that a host remembers.
const MAX_DISTURBANCES: usize = 32;

/// The network address of a process.
#[must_use]
pub fn address(process: ProcessId) -> SocketAddr {
    let [_, b, c, d] = (process.host + 1).to_be_bytes();
    let port = match process.port {
        Port::Agent => MESH_PORT,
        Port::Steward => STEWARD_PORT,
    };
    SocketAddr::from((Ipv4Addr::new(10, b, c, d), port))
}

/// The process at a network address. None if the address belongs to no host or port of the simulation.
#[must_use]
pub fn process_at(address: SocketAddr) -> Option<ProcessId> {
    let SocketAddr::V4(v4) = address else {
        return None;
    };
    let [10, b, c, d] = v4.ip().octets() else {
        return None;
    };
    let port = match v4.port() {
        MESH_PORT => Port::Agent,
        STEWARD_PORT => Port::Steward,
        _ => return None,
    };
    let host = u32::from_be_bytes([0, b, c, d]).checked_sub(1)?;
    Some(ProcessId { host, port })
}

/// A packet in the receive queue of a host, by its number in the world.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival {
    /// A probe or an echo.
    Packet(u32),
    /// A sealed datagram.
    Datagram(u32),
}

/// A simulated host.
pub struct Host {
    /// The member id of its agent.
    pub id: MemberId,
    /// Name of its Node.
    pub name: String,
    /// Id of the current boot. Each start changes it.
    pub boot: BootId,
    /// Its monotonic clock.
    pub clock: HostClock,
    /// Its kernel, with the maps of the echo program.
    pub kernel: Kernel,
    /// Whether it has power.
    pub on: bool,
    /// Time in which the hypervisor stops the host.
    pub paused: Range<u64>,
    /// Time in which the receive path stalls: received packets wait, but processes run.
    pub receive_stall: Range<u64>,
    /// Times of the latest disturbances by power, hypervisor or CPU. For the oracle, the host's agent was not
    /// able at these times.
    pub disturbances: VecDeque<u64>,
    /// When its uplink was last cut.
    pub cut_at: u64,
    /// Received packets that wait.
    pub waiting: VecDeque<Arrival>,
    /// Number of packets that were lost because the queue was full.
    pub overflowed: u64,
}

impl Host {
    /// Creates a running host that has received nothing yet.
    #[must_use]
    pub fn new(id: MemberId, name: String, boot: BootId, clock: HostClock) -> Self {
        let kernel = Kernel::default();
        kernel.local_node.boot.set(boot.0);
        Self {
            id,
            name,
            boot,
            clock,
            kernel,
            on: true,
            paused: 0..0,
            receive_stall: 0..0,
            disturbances: VecDeque::new(),
            cut_at: 0,
            waiting: VecDeque::new(),
            overflowed: 0,
        }
    }

    /// The host gets power, and starts with empty maps.
    pub fn start(&mut self, boot: BootId) {
        self.boot = boot;
        self.kernel = Kernel::default();
        self.kernel.local_node.boot.set(boot.0);
        self.on = true;
    }

    /// The host loses its power, and everything in its memory.
    pub fn stop(&mut self) {
        self.on = false;
        self.waiting.clear();
        self.kernel = Kernel::default();
    }

    /// Notes a disturbance at this time.
    pub fn note_disturbance(&mut self, now: u64) {
        if self.disturbances.len() >= MAX_DISTURBANCES {
            self.disturbances.pop_front();
        }
        self.disturbances.push_back(now);
    }

    /// Whether the host handles received packets at once.
    #[must_use]
    pub fn receives(&self, now: u64) -> bool {
        self.on && !self.paused.contains(&now) && !self.receive_stall.contains(&now)
    }

    /// Puts a received packet into the queue. Returns false if the queue is full and the packet is lost.
    pub fn enqueue(&mut self, arrival: Arrival) -> bool {
        if self.waiting.len() >= BACKLOG {
            self.overflowed += 1;
            return false;
        }
        self.waiting.push_back(arrival);
        true
    }
}
