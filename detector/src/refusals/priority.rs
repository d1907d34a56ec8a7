//! IO: the lowest real-time priority, for the work on which clients wait. On a busy node, an ordinary thread gets only the share
//! of the agent's CPU request, and can wait for seconds.
//!
//! Such a thread keeps `ksoftirqd` from our echoes while it runs, so it must not run for long.
#![expect(
    clippy::disallowed_methods,
    reason = "this file does IO: it reads clocks and sleeps"
)]

use std::time::Duration;

use detector_core::time::Instant;
use rustix::time::{ClockId, clock_gettime};

use crate::{clock, thread};

const LOWEST: libc::c_int = 1;

/// The thread rests after this much work.
const SLICE: Duration = Duration::from_millis(1);

/// The priority of the thread that has created it.
#[derive(Debug)]
pub(super) struct Priority {
    is_allowed: bool,
    /// The thread's CPU time at its last rest, and when that ended.
    rested: (Duration, Instant),
    /// Its CPU time when it was lowered. Work with ordinary priority needs no rest.
    lowered_at: Option<Duration>,
}

impl Priority {
    /// Raises this thread, if the option and the kernel allow it.
    pub(super) fn raised(realtime: bool) -> Self {
        Self {
            is_allowed: realtime && thread::become_fifo(LOWEST).is_ok(),
            rested: (cpu_time(), clock::now()),
            lowered_at: None,
        }
    }

    pub(super) fn raise(&mut self) {
        if let Some(lowered_at) = self.lowered_at.take() {
            self.set(libc::SCHED_FIFO, LOWEST);
            self.rested.0 += cpu_time().saturating_sub(lowered_at);
        }
    }

    /// Call it before work that may take long.
    pub(super) fn lower(&mut self) {
        self.lowered_at.get_or_insert_with(cpu_time);
        self.set(libc::SCHED_OTHER, 0);
    }

    fn set(&self, policy: libc::c_int, priority: libc::c_int) {
        if self.is_allowed
            && let Err(error) = thread::set_scheduler(policy, priority)
        {
            tracing::warn!(%error, priority, "cannot change the priority of a thread");
        }
    }

    /// The CPU time with real-time priority since the last rest.
    fn used(&self) -> Duration {
        self.lowered_at
            .unwrap_or_else(cpu_time)
            .saturating_sub(self.rested.0)
    }

    /// Leaves half of the CPU to others. Call it after each small piece of work.
    pub(super) fn rest(&mut self) {
        let ((used_before, since), used) = (self.rested, self.used());
        if self.is_allowed && used >= SLICE {
            std::thread::sleep((used * 2).saturating_sub(clock::now().since(since)));
            self.rested = (used_before + used, clock::now());
        }
    }
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime)
        .try_into()
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_fifo() -> bool {
        // SAFETY: pid 0 is the calling thread, and the call accesses no memory of this process.
        let policy = unsafe { libc::sched_getscheduler(0) };
        policy & !libc::SCHED_RESET_ON_FORK == libc::SCHED_FIFO
    }

    #[test]
    fn option_keeps_the_thread_ordinary() {
        let mut priority = Priority::raised(false);
        priority.lower();
        priority.raise();
        assert!(!is_fifo());
    }

    #[test]
    fn work_with_ordinary_priority_delays_no_list() {
        let mut priority = Priority::raised(false);
        priority.lower();
        let until = cpu_time() + SLICE * 100;
        while cpu_time() < until {}
        priority.raise();
        assert!(priority.used() < SLICE * 100);
    }

    #[test]
    fn endless_work_gets_half_of_a_cpu() -> anyhow::Result<()> {
        let (began, mut priority) = (clock::now(), Priority::raised(true));
        if !is_fifo() {
            return crate::skip::skipped("SCHED_FIFO", "the kernel refuses it");
        }
        let until = cpu_time() + SLICE * 50;
        while cpu_time() < until {
            priority.rest();
        }
        assert!(clock::now().since(began) >= SLICE * 95);
        priority.lower();
        assert!(!is_fifo());
        priority.raise();
        assert!(is_fifo());
        Ok(())
    }
}
