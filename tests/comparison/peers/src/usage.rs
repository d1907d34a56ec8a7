//! Traffic and processor time of the nodes, as `/proc` shows them.

use std::time::{Duration, Instant};

use anyhow::Result;
use detector_lab::proc::{Idle, Process};

/// Consumption of a mesh while all its nodes lived.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Usage {
    /// Duration of the measurement.
    pub(crate) seconds: f64,
    /// Sent bytes of all nodes, without Ethernet headers.
    pub(crate) tx_bytes: u64,
    /// Processor time of all nodes.
    pub(crate) cpu_seconds: f64,
    /// Time in which a processor of the machine was busy, as a sum over all processors.
    pub(crate) machine_busy_seconds: f64,
    /// Time of all processors of the machine.
    pub(crate) machine_seconds: f64,
}

/// Counters of a mesh at one moment.
#[derive(Debug)]
pub(crate) struct Reading {
    at: Instant,
    tx_bytes: u64,
    cpu: Duration,
    idle: Idle,
}

impl Reading {
    /// Reads the counters of the hosts with these first processes.
    pub(crate) fn new(hosts: &[Process]) -> Result<Self> {
        let mut tx_bytes = 0;
        for host in hosts {
            let (_, sent) = host.traffic()?;
            tx_bytes += sent.bytes;
        }
        Ok(Self {
            cpu: hosts.iter().map(cpu_of_descendants).sum(),
            at: Instant::now(),
            tx_bytes,
            idle: Idle::read()?,
        })
    }

    /// Returns the consumption since an earlier reading of the same hosts.
    pub(crate) fn since(&self, earlier: &Self) -> Usage {
        let seconds = self.at.duration_since(earlier.at).as_secs_f64();
        let machine_seconds = seconds * self.idle.cpus as f64;
        let idle_seconds = self.idle.time.saturating_sub(earlier.idle.time).as_secs_f64();
        Usage {
            seconds,
            tx_bytes: self.tx_bytes.saturating_sub(earlier.tx_bytes),
            cpu_seconds: self.cpu.saturating_sub(earlier.cpu).as_secs_f64(),
            machine_busy_seconds: (machine_seconds - idle_seconds).max(0.0),
            machine_seconds,
        }
    }
}

/// Returns the CPU time of all descendants that still run. A host's first process itself belongs to the lab.
fn cpu_of_descendants(process: &Process) -> Duration {
    let cpu =
        |child: &Process| child.stat().map_or(Duration::ZERO, |stat| stat.cpu) + cpu_of_descendants(child);
    process.children().unwrap_or_default().iter().map(cpu).sum()
}
