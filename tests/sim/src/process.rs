//! A process on a simulated host: a state machine with a socket and one thread. The thread can be late.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::ops::Range;

use detector_common::packet::Packet;
use detector_core::time::Instant;

use crate::host::{SOCKET_BYTES, SOCKET_OVERHEAD};
use crate::kernel::Kernel;
use crate::wake_delays::ProcessorAccess;

/// A command of a process.
pub enum Output<E> {
    /// Sends a probe from its socket.
    Probe {
        /// Address of the subject.
        to: SocketAddr,
        /// The authenticated packet.
        packet: Packet,
    },
    /// Sends a datagram from its socket.
    Datagram {
        /// Address of the receiver.
        to: SocketAddr,
        /// The sealed message.
        bytes: Vec<u8>,
    },
    /// Reports an event to the code that runs the world, such as a verdict or a sign of life through the API.
    Event(E),
}

/// A state machine that runs on a simulated host. All times are those of the host's clock.
pub trait Process {
    /// Type of the events for the code that runs the world.
    type Event;

    /// Handles a datagram from this address.
    fn handle_datagram(&mut self, from: SocketAddr, bytes: &[u8], now: Instant);

    /// Handles what is due at `now`.
    fn handle_timeout(&mut self, now: Instant, kernel: &Kernel);

    /// Returns the next command.
    fn poll_output(&mut self, kernel: &mut Kernel) -> Option<Output<Self::Event>>;

    /// Returns the time at which the process wants to wake.
    fn poll_timeout(&self) -> Instant;
}

/// A running process, with the queue of its socket, its next wake and its stalls.
pub struct Running<P> {
    /// The state machine.
    pub machine: P,
    /// Simulated time of the next wake. Wakes at other times are ignored.
    pub wake: u64,
    /// Time on the host's clock for which this wake is set.
    pub wanted: Instant,
    /// Time in which the process gets no CPU.
    pub stopped: Range<u64>,
    /// When it gets a processor, if its host has wake delays.
    pub processor: ProcessorAccess,
    socket: VecDeque<(SocketAddr, Vec<u8>)>,
    queued: usize,
    /// Number of datagrams that were lost because the queue was full.
    pub overflowed: u64,
    /// Number of times that its timer woke the thread.
    pub wakeups: u64,
    second: u64,
    sent: u32,
    /// Largest number of packets that the process sent within one second.
    pub most_sent_in_a_second: u32,
}

impl<P> Running<P> {
    /// Creates a process that has just started.
    #[must_use]
    pub fn new(machine: P) -> Self {
        Self {
            machine,
            wake: u64::MAX,
            wanted: Instant::NEVER,
            stopped: 0..0,
            processor: ProcessorAccess::default(),
            socket: VecDeque::new(),
            queued: 0,
            overflowed: 0,
            wakeups: 0,
            second: 0,
            sent: 0,
            most_sent_in_a_second: 0,
        }
    }

    /// Puts a datagram into the queue of the socket, or drops it if the queue is full.
    pub fn enqueue(&mut self, from: SocketAddr, bytes: Vec<u8>) {
        let size = bytes.len() + SOCKET_OVERHEAD;
        if self.queued + size > SOCKET_BYTES {
            self.overflowed += 1;
            return;
        }
        self.queued += size;
        self.socket.push_back((from, bytes));
    }

    /// Whether datagrams wait in the queue.
    #[must_use]
    pub fn has_datagrams(&self) -> bool {
        !self.socket.is_empty()
    }

    /// Takes the oldest datagram from the queue.
    pub fn dequeue(&mut self) -> Option<(SocketAddr, Vec<u8>)> {
        let (from, bytes) = self.socket.pop_front()?;
        self.queued -= bytes.len() + SOCKET_OVERHEAD;
        Some((from, bytes))
    }

    /// Counts one sent packet at the simulated time `now`.
    pub fn count(&mut self, now: u64) {
        let second = now / 1_000_000_000;
        if second != self.second {
            (self.second, self.sent) = (second, 0);
        }
        self.sent += 1;
        self.most_sent_in_a_second = self.most_sent_in_a_second.max(self.sent);
    }
}
