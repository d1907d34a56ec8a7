//! Hosts, network and processes in simulated time. This module knows no agents and no stewards, only
//! [`Process`]es.
//!
//! ```text
//!  process ──probe──▶ network ──▶ kernel of the subject (real check order) ──echo──▶ network ──▶ kernel of the observer
//!     └──datagram──▶ network ──▶ socket ──▶ process
//! ```
//!
//! Times are nanoseconds since the start of the run. Only a [`Process`] sees the clock of its host. The seed
//! alone determines a run.

mod faults;
mod recording;
mod traffic;

use std::collections::VecDeque;
use std::time::Duration;

use detector_common::packet::health;
use detector_core::time::Instant;

use crate::host::{Arrival, Host};
use crate::network::{Network, Port, ProcessId};
use crate::oracle::Oracle;
use crate::process::{Output, Process, Running};
use crate::queue::{Queue, Slab};
use crate::rng::Rng;
use crate::wake_delays::WakeDelays;
use traffic::{Datagram, PacketInFlight};

pub use faults::Lateness;
pub use recording::RecordedDatagram;

/// Limit for the delay of a wake on an idle host, in nanoseconds. Timer slack and scheduling cause this
/// delay.
const WAKE_SLACK: u64 = 60_000;

#[derive(Clone, Copy)]
enum ScheduledEvent {
    Arrive(Arrival),
    Wake(ProcessId),
    Resume(u32),
}

/// An event that a process reports to the code that runs the world.
pub struct ProcessEvent<E> {
    /// Simulated time of the event.
    pub at: u64,
    /// The process that reported it.
    pub from: ProcessId,
    /// The event.
    pub event: E,
}

/// All hosts with their processes, and the network between them.
pub struct World<P: Process> {
    now: u64,
    rng: Rng,
    queue: Queue<ScheduledEvent>,
    packets: Slab<PacketInFlight>,
    datagrams: Slab<Datagram>,
    recording: Option<Vec<RecordedDatagram>>,
    events: VecDeque<ProcessEvent<P::Event>>,
    hosts: Vec<Host>,
    processes: Vec<Option<Running<P>>>,
    lateness: Vec<Lateness>,
    /// The wake delays of each host. None: its threads run at once.
    wake_delays: Vec<Option<WakeDelays>>,
    /// An agent that wakes later than this was certainly not able. The timer of its observer part was due
    /// within one slot of any other timer.
    late_limit: Duration,
    /// The network between the hosts.
    pub network: Network,
    /// The oracle: it knows what really happened.
    pub oracle: Oracle,
}

impl<P: Process> World<P> {
    /// Creates a world with these hosts, without processes. An agent that pauses for `stall_limit` is not
    /// able.
    #[must_use]
    pub fn new(seed: u64, hosts: Vec<Host>, network: Network, stall_limit: Duration) -> Self {
        let count = hosts.len();
        Self {
            now: 0,
            late_limit: stall_limit * 2,
            rng: Rng::new(seed, 0x0077_6f72),
            queue: Queue::default(),
            packets: Slab::default(),
            datagrams: Slab::default(),
            recording: None,
            events: VecDeque::new(),
            hosts,
            processes: (0..count * 2).map(|_| None).collect(),
            lateness: vec![Lateness::default(); count],
            wake_delays: vec![None; count],
            network,
            oracle: Oracle::new(count),
        }
    }

    /// The simulated time now.
    #[must_use]
    pub fn now(&self) -> u64 {
        self.now
    }

    /// Number of events that were scheduled so far.
    #[must_use]
    pub fn scheduled(&self) -> u64 {
        self.queue.scheduled()
    }

    /// Number of packets and datagrams on their way.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.packets.len() + self.datagrams.len()
    }

    /// A host.
    #[must_use]
    pub fn host(&self, host: u32) -> &Host {
        &self.hosts[host as usize]
    }

    /// Number of hosts.
    #[must_use]
    pub fn hosts(&self) -> u32 {
        self.hosts.len() as u32
    }

    /// Time that the clock of this host shows now.
    #[must_use]
    pub fn clock(&self, host: u32) -> Instant {
        self.hosts[host as usize].clock.at(self.now)
    }

    /// A running process.
    #[must_use]
    pub fn process(&self, process: ProcessId) -> Option<&Running<P>> {
        self.processes[process_index(process)].as_ref()
    }

    /// The ids of all running processes.
    pub fn process_ids(&self) -> impl Iterator<Item = ProcessId> + '_ {
        (0..self.hosts())
            .flat_map(|host| {
                [Port::Agent, Port::Steward]
                    .into_iter()
                    .map(move |port| ProcessId { host, port })
            })
            .filter(|process| self.processes[process_index(*process)].is_some())
    }

    /// Writes the identity of a new agent into its kernel's maps, and whether the kernel can stall. In
    /// production, the agent's daemon does this.
    pub fn set_local_node(&mut self, host: u32, incarnation: u32, can_stall: bool) {
        let state = &mut self.hosts[host as usize];
        state.kernel.can_stall = can_stall;
        let local_node = &state.kernel.local_node;
        local_node
            .health
            .set(if can_stall { health::MAY_STALL.into() } else { 0 });
        local_node.id.set(state.id.0);
        local_node.boot.set(state.boot.0);
        local_node.incarnation.set(u64::from(incarnation));
    }

    /// Creates the maps of the gate, unless an earlier agent has left them.
    pub fn load_gate(&mut self, host: u32) {
        self.hosts[host as usize].kernel.gate.get_or_insert_default();
    }

    /// Starts a process. It replaces a running process with the same id.
    pub fn start(&mut self, process: ProcessId, machine: P) {
        self.processes[process_index(process)] = Some(Running::new(machine));
        self.execute_commands(process);
    }

    /// Ends a process at once. The process cannot react.
    pub fn kill(&mut self, process: ProcessId) {
        self.processes[process_index(process)] = None;
        if process.port == Port::Agent {
            self.note_disturbance(process.host);
        }
    }

    /// Calls a process, with the time of its host's clock.
    pub fn with_process<R>(
        &mut self,
        process: ProcessId,
        call: impl FnOnce(&mut P, Instant) -> R,
    ) -> Option<R> {
        let host = &self.hosts[process.host as usize];
        let running = self.processes[process_index(process)].as_mut()?;
        let answer = call(&mut running.machine, host.clock.at(self.now));
        self.execute_commands(process);
        Some(answer)
    }

    /// Runs until a process reports an event, or until this time.
    pub fn run(&mut self, until: u64) -> Option<ProcessEvent<P::Event>> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Some(event);
            }
            let Some((at, event)) = self.queue.pop(until) else {
                self.now = self.now.max(until);
                return None;
            };
            self.now = at;
            self.handle_event(event);
        }
    }

    fn handle_event(&mut self, event: ScheduledEvent) {
        match event {
            ScheduledEvent::Arrive(arrival) => self.arrive(arrival),
            ScheduledEvent::Wake(process) => self.wake(process),
            ScheduledEvent::Resume(host) => self.resume(host),
        }
    }

    fn wake(&mut self, process: ProcessId) {
        let host = &self.hosts[process.host as usize];
        let local = host.clock.at(self.now);
        let Some(running) = &mut self.processes[process_index(process)] else {
            return;
        };
        if running.wake != self.now || host.paused.contains(&self.now) {
            return;
        }
        running.wakeups += 1;
        // After a stall, chance decides whether a thread reads its socket or its timer first.
        let timer_first = running.has_datagrams() && self.rng.chance(0.5);
        if timer_first {
            running.machine.handle_timeout(local, &host.kernel);
        }
        while let Some((from, bytes)) = running.dequeue() {
            running.machine.handle_datagram(from, &bytes, local);
        }
        if !timer_first {
            running.machine.handle_timeout(local, &host.kernel);
        }
        running.wake = u64::MAX;
        let late = running.wanted != Instant::NEVER && local.since(running.wanted) >= self.late_limit;
        if late && process.port == Port::Agent {
            self.note_disturbance(process.host);
        }
        self.execute_commands(process);
    }

    /// Executes the commands of a process, and sets its timer.
    fn execute_commands(&mut self, process: ProcessId) {
        loop {
            let host = &mut self.hosts[process.host as usize];
            let Some(running) = &mut self.processes[process_index(process)] else {
                return;
            };
            let Some(output) = running.machine.poll_output(&mut host.kernel) else {
                break;
            };
            match output {
                Output::Probe { to, packet } => {
                    running.count(self.now);
                    self.send_probe(process, to, packet);
                }
                Output::Datagram { to, bytes } => {
                    running.count(self.now);
                    self.send_datagram(process, to, bytes);
                }
                Output::Event(event) => self.events.push_back(ProcessEvent {
                    at: self.now,
                    from: process,
                    event,
                }),
            }
        }
        self.set_timer(process);
    }

    fn set_timer(&mut self, process: ProcessId) {
        let host = &self.hosts[process.host as usize];
        let Some(running) = &mut self.processes[process_index(process)] else {
            return;
        };
        let wanted = running.machine.poll_timeout();
        if wanted == Instant::NEVER || host.paused.contains(&self.now) {
            return;
        }
        // A wake that is already set for this time stays. So its delay is drawn only once.
        if running.wanted == wanted && running.wake > self.now && running.wake != u64::MAX {
            return;
        }
        running.wanted = wanted;
        let due = host.clock.when(wanted).max(self.now);
        let mut wake = due + self.rng.below(WAKE_SLACK);
        let lateness = self.lateness[process.host as usize];
        if running.stopped.contains(&wake) {
            wake = running.stopped.end;
        } else if self.rng.chance(lateness.share) {
            wake += self.rng.below(lateness.most.max(1));
            running.stopped = due..wake;
        } else if let Some(delays) = &self.wake_delays[process.host as usize] {
            wake = running.processor.run_at(due, delays, &mut self.rng);
            running.stopped = due..wake;
        }
        running.wake = wake;
        self.queue.push(wake, ScheduledEvent::Wake(process));
    }
}

/// Index of a process in `World::processes`.
fn process_index(process: ProcessId) -> usize {
    process.host as usize * 2 + usize::from(process.port == Port::Steward)
}
