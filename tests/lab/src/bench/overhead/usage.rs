//! Counters of one process, as `/proc` shows them.

use std::collections::BTreeMap;
use std::time::Instant;

use anyhow::Result;
use rustix::process::Pid;

use crate::proc::{Process, Traffic};

/// Time on a processor in ns, and number of wake-ups, of one thread.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Thread {
    run_ns: u64,
    wakeups: u64,
}

/// One reading.
#[derive(Debug, Clone)]
pub(super) struct Usage {
    at: Instant,
    threads: BTreeMap<i32, Thread>,
    pub(super) sent: Traffic,
    pub(super) received: Traffic,
    /// Memory that the process uses now, with the pages of its program.
    pub(super) resident_kib: u64,
    /// The part of it that no file backs.
    pub(super) anonymous_kib: u64,
}

/// Costs of a process between two readings.
#[derive(Debug, Clone, Copy)]
pub(super) struct Spent {
    pub(super) seconds: f64,
    run_ns: u64,
    pub(super) wakeups: u64,
    pub(super) sent: Traffic,
    pub(super) received: Traffic,
}

impl Usage {
    /// Reads the counters of a process, and of the interface `eth0` in its network.
    pub(super) fn read(process: Pid) -> Result<Self> {
        let process = Process::new(process);
        // A thread may have ended meanwhile.
        let read = |thread: &Process| Some((thread.id().as_raw_pid(), Thread::read(thread).ok()?));
        let threads = process.threads()?.iter().filter_map(read).collect();
        let (received, sent) = process.traffic()?;
        Ok(Self {
            at: Instant::now(),
            threads,
            sent,
            received,
            resident_kib: process.status("VmRSS")?,
            anonymous_kib: process.status("RssAnon")?,
        })
    }

    /// Returns the costs since an earlier reading. The last moments of threads that ended meanwhile are missing.
    pub(super) fn since(&self, earlier: &Self) -> Spent {
        let (mut run_ns, mut wakeups) = (0, 0);
        for (id, thread) in &self.threads {
            let before = earlier.threads.get(id).copied().unwrap_or_default();
            run_ns += thread.run_ns.saturating_sub(before.run_ns);
            wakeups += thread.wakeups.saturating_sub(before.wakeups);
        }
        Spent {
            seconds: self.at.duration_since(earlier.at).as_secs_f64(),
            run_ns,
            wakeups,
            sent: self.sent.since(earlier.sent),
            received: self.received.since(earlier.received),
        }
    }
}

impl Spent {
    /// Share of one processor.
    pub(super) fn cpu_percent(&self) -> f64 {
        self.run_ns as f64 / self.seconds / 1e7
    }
}

impl Thread {
    fn read(thread: &Process) -> Result<Self> {
        Ok(Self {
            run_ns: thread.run_ns()?,
            // Each sleep ends with a wake-up.
            wakeups: thread.status("voluntary_ctxt_switches")?,
        })
    }
}

#[cfg(test)]
mod tests {
    use rustix::process::{Pid, getpid};

    use crate::bench::overhead::syscalls::SyscallCounter;
    use crate::skip::skipped;

    #[test]
    fn each_system_call_of_a_chosen_process_counts() {
        if !rustix::process::geteuid().is_root() {
            let reason = "the kernel lets only root count";
            return skipped("root", reason).unwrap();
        }
        let own = getpid();
        let mut counter = SyscallCounter::start([own, Pid::from_raw(1).unwrap()]).unwrap();
        let before = counter.of(own).unwrap();
        for _ in 0..1_000 {
            std::hint::black_box(rustix::process::getppid());
        }
        let count = counter.of(own).unwrap() - before;
        // Other tests of this process run at the same time.
        assert!(count >= 1_000, "{count}");
        assert!(counter.of(Pid::from_raw(2).unwrap()).is_err());
    }
}
