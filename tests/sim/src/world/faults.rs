//! Faults of a host, except those of its network.

use std::ops::Range;

use detector_core::identity::BootId;
use detector_core::time::nanos;

use super::{ScheduledEvent, World, process_index};
use crate::host::Arrival;
use crate::network::{Port, ProcessId};
use crate::process::Process;
use crate::wake_delays::WakeDelays;

/// After a stop, a host reads the waiting packets at this interval, in nanoseconds.
const DRAIN_STEP: u64 = 2_000;

/// Processes that sometimes get the CPU late.
#[derive(Clone, Copy, Debug, Default)]
pub struct Lateness {
    /// Share of wakes that are late.
    pub share: f64,
    /// Longest delay of a late wake, in nanoseconds. The delays are uniform.
    pub most: u64,
}

impl<P: Process> World<P> {
    /// The host loses its power at once.
    pub fn crash(&mut self, host: u32) {
        self.note_disturbance(host);
        self.hosts[host as usize].stop();
        self.oracle.crashed(host, self.now);
        for port in [Port::Agent, Port::Steward] {
            self.processes[process_index(ProcessId { host, port })] = None;
        }
    }

    /// The host gets power again. It starts a new boot with an empty kernel, and without processes.
    pub fn boot(&mut self, host: u32, boot: BootId) {
        self.hosts[host as usize].start(boot);
        self.oracle.booted(host);
        self.note_disturbance(host);
    }

    /// Removes the kernel program and its maps.
    pub fn unload(&mut self, host: u32) {
        let state = &mut self.hosts[host as usize];
        state.start(state.boot);
        self.note_disturbance(host);
    }

    /// The hypervisor stops a host and its clock.
    pub fn pause(&mut self, host: u32, length: u64) {
        self.note_disturbance(host);
        let now = self.now;
        let state = &mut self.hosts[host as usize];
        state.clock.stop(now);
        state.paused = now..state.paused.end.max(now + length);
        self.queue.push(state.paused.end, ScheduledEvent::Resume(host));
    }

    /// The receive path of a host stalls, as its softirqs get no CPU. Received packets wait, but processes
    /// run.
    pub fn stall_receive_path(&mut self, host: u32, length: u64) {
        self.note_disturbance(host);
        let state = &mut self.hosts[host as usize];
        let local = state.clock.at(self.now);
        state.kernel.receive_path.stalled_since.get_or_insert(local);
        state.receive_stall = self.now..state.receive_stall.end.max(self.now + length);
        self.queue
            .push(state.receive_stall.end, ScheduledEvent::Resume(host));
    }

    /// A process gets no CPU. The kernel program still answers.
    pub fn stop_process(&mut self, process: ProcessId, length: u64) {
        if process.port == Port::Agent {
            self.note_disturbance(process.host);
        }
        let until = self.now + length;
        if let Some(running) = &mut self.processes[process_index(process)] {
            running.stopped = self.now..until;
            running.wake = until;
            self.queue.push(until, ScheduledEvent::Wake(process));
        }
    }

    /// From now on, wakes on this host are late in this way.
    pub fn set_lateness(&mut self, host: u32, lateness: Lateness) {
        self.lateness[host as usize] = lateness;
        self.note_disturbance(host);
    }

    /// From now on, the threads of this host wait for a processor at each wake. None ends this.
    pub fn set_wake_delays(&mut self, host: u32, delays: Option<WakeDelays>) {
        self.wake_delays[host as usize] = delays;
        self.note_disturbance(host);
    }

    /// Cuts the uplink of this host, or repairs it.
    pub fn set_uplink_cut(&mut self, host: u32, is_cut: bool) {
        self.network.set_uplink_cut(host, is_cut);
        if is_cut {
            self.hosts[host as usize].cut_at = self.now();
        }
    }

    /// Whether the agent of this host could see and report everything that happened to it in this time.
    #[must_use]
    pub fn was_undisturbed(&self, host: u32, time: Range<u64>) -> bool {
        let state = &self.hosts[host as usize];
        let process = ProcessId::agent(host);
        let overlaps = |begin: u64, until: u64| begin < time.end && until > time.start;
        state.on
            && !overlaps(state.paused.start, state.paused.end)
            && !overlaps(state.receive_stall.start, state.receive_stall.end)
            && !state.disturbances.iter().any(|at| time.contains(at))
            && self.processes[process_index(process)]
                .as_ref()
                .is_some_and(|running| {
                    let Range { start, end } = running.stopped;
                    !overlaps(start, end) || end - start < nanos(self.late_limit)
                })
    }

    pub(super) fn note_disturbance(&mut self, host: u32) {
        let now = self.now;
        self.hosts[host as usize].note_disturbance(now);
    }

    /// Continues a host after a stop by the hypervisor, or after a stall of its receive path.
    pub(super) fn resume(&mut self, host: u32) {
        self.note_disturbance(host);
        let now = self.now;
        let state = &mut self.hosts[host as usize];
        if !state.on {
            return;
        }
        if !state.paused.contains(&now) {
            state.clock.resume(now);
        }
        if !state.receives(now) {
            return;
        }
        let local = state.clock.at(now);
        state.kernel.receive_path.end_stall(local);
        let waiting: Vec<Arrival> = state.waiting.drain(..).collect();
        for (nth, arrival) in waiting.into_iter().enumerate() {
            self.queue
                .push(now + nth as u64 * DRAIN_STEP, ScheduledEvent::Arrive(arrival));
        }
        for port in [Port::Agent, Port::Steward] {
            self.set_timer(ProcessId { host, port });
        }
    }
}
