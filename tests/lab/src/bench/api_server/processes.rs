//! Processor time of the API server, and memory of the stewards.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rustix::process::Pid;

use crate::components::API_SERVER;
use crate::control::State;
use crate::machine::Power;
use crate::proc::Process;
use crate::processes::{find_child, find_role};

/// Processor time of a process from a moment on.
pub(super) struct CpuMeter {
    process: Process,
    started: Instant,
    cpu: Duration,
}

impl CpuMeter {
    /// Starts to measure the API server.
    pub(super) fn of_api_server(state: &State) -> Result<Self> {
        let process = Process::new(find_child(state.supervisor, API_SERVER)?.context("no API server runs")?);
        Ok(Self {
            started: Instant::now(),
            cpu: process.stat()?.cpu,
            process,
        })
    }

    /// Share of one processor that it has used since then.
    pub(super) fn share(&self) -> Result<f64> {
        let used = self.process.stat()?.cpu - self.cpu;
        Ok(used.div_duration_f64(self.started.elapsed()))
    }
}

/// Memory of a steward, in MiB.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Memory {
    /// Memory that belongs to the process alone. Kubernetes compares it with the request of the pod.
    pub(super) now_mib: f64,
    /// The highest memory so far, with the pages of the program.
    pub(super) peak_mib: f64,
}

impl Memory {
    fn read(process: Pid) -> Result<Self> {
        let mib = |name: &str| -> Result<f64> {
            let kib = Process::new(process).status(name)?;
            Ok((kib as f64 / 102.4).round() / 10.0)
        };
        Ok(Self {
            now_mib: mib("RssAnon")?,
            peak_mib: mib("VmHWM")?,
        })
    }
}

/// All stewards that run.
pub(super) fn stewards(state: &State) -> Result<Vec<Pid>> {
    let mut found = Vec::new();
    for host in state.hosts.iter().filter(|host| host.power == Power::On) {
        found.extend(find_role(host.init, "detector", "steward")?);
    }
    Ok(found)
}

/// Memory of all stewards that run.
pub(super) fn steward_memory(state: &State) -> Result<Vec<Memory>> {
    stewards(state)?.into_iter().map(Memory::read).collect()
}

#[cfg(test)]
mod tests {
    use anyhow::Result;
    use rustix::process::getpid;

    use super::{Duration, Memory, Process};

    #[test]
    fn time_and_memory_of_a_process_are_read() -> Result<()> {
        let own = Process::new(getpid());
        let before = own.stat()?.cpu;
        let mut value = 0_u64;
        while own.stat()?.cpu < before + Duration::from_millis(20) {
            value = std::hint::black_box(value.wrapping_add(1));
        }
        let memory = Memory::read(getpid())?;
        assert!(
            memory.peak_mib >= memory.now_mib && memory.now_mib > 0.0,
            "{memory:?}"
        );
        Ok(())
    }
}
