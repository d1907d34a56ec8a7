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

use super::brake::{self, Activity, Brake};
use crate::{clock, thread};

const LOWEST: libc::c_int = 1;

/// The thread rests after this much work.
const SLICE: Duration = Duration::from_millis(1);

/// A piece of work is charged at most this much beyond its CPU time. If it takes longer, it has slept, and must not rest for that.
const MAX_HIDDEN: Duration = Duration::from_millis(5);

/// The thread's CPU time at the start of a piece of work, and when that was.
#[derive(Clone, Copy, Debug)]
#[must_use]
pub(super) struct Work(Duration, Instant);

/// The priority of the thread that has created it.
#[derive(Debug)]
pub(super) struct Priority {
    is_allowed: bool,
    /// The thread's CPU time at its last rest, and when that ended.
    rested: (Duration, Instant),
    /// Its CPU time when it was lowered. Work with ordinary priority needs no rest.
    lowered_at: Option<Duration>,
    /// Time of its work since the last rest that its CPU clock lacks. With `CONFIG_IRQ_TIME_ACCOUNTING`, that clock leaves out
    /// the softirq in which a redrawn packet passes kube-proxy's rules.
    hidden: Duration,
    brake: Option<Brake>,
}

impl Priority {
    /// Raises this thread, if the option and the kernel allow it.
    pub(super) fn raised(realtime: bool) -> Self {
        let is_allowed = realtime && thread::become_fifo(LOWEST).is_ok();
        let brake = is_allowed.then(|| Brake::start(LOWEST).inspect_err(brake::warn));
        Self {
            is_allowed,
            rested: (cpu_time(), clock::now()),
            lowered_at: None,
            hidden: Duration::ZERO,
            brake: brake.and_then(Result::ok),
        }
    }

    pub(super) fn raise(&mut self) {
        if let Some(lowered_at) = self.lowered_at.take() {
            self.set(libc::SCHED_FIFO, LOWEST);
            self.note(Activity::Ready);
            self.rested.0 += cpu_time().saturating_sub(lowered_at);
        }
    }

    /// Call it before work that may take long.
    pub(super) fn lower(&mut self) {
        self.lowered_at.get_or_insert_with(cpu_time);
        self.note(Activity::Ordinary);
        self.set(libc::SCHED_OTHER, 0);
    }

    /// Begins a piece of work whose length the kernel decides. The thread must be raised.
    pub(super) fn begin(&self) -> Work {
        self.note(Activity::Working(clock::now()));
        Work(cpu_time(), clock::now())
    }

    pub(super) fn end(&mut self, Work(used_before, began): Work) {
        if self.lowered_at.is_none() {
            let (took, used) = (clock::now().since(began), cpu_time().saturating_sub(used_before));
            self.hidden += took.saturating_sub(used).min(MAX_HIDDEN);
            self.note(Activity::Ready);
        }
    }

    fn note(&self, activity: Activity) {
        if let Some(brake) = &self.brake {
            brake.note(activity);
        }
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
        if self.is_allowed && used + self.hidden >= SLICE {
            let charged = used + std::mem::take(&mut self.hidden);
            std::thread::sleep((charged * 2).saturating_sub(clock::now().since(since)));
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

    /// A sleep stands for a softirq, because the CPU clock shows neither.
    #[test]
    fn work_that_the_cpu_clock_lacks_gets_half_of_a_cpu() -> anyhow::Result<()> {
        let (began, mut priority) = (clock::now(), Priority::raised(true));
        if !is_fifo() {
            return detector_test_support::skip::skipped("SCHED_FIFO", "the kernel refuses it");
        }
        for _ in 0..50 {
            let work = priority.begin();
            std::thread::sleep(SLICE);
            priority.end(work);
            priority.rest();
        }
        assert!(clock::now().since(began) >= SLICE * 95);
        Ok(())
    }

    #[test]
    fn work_that_cannot_rest_takes_turns_until_it_is_lowered() -> anyhow::Result<()> {
        let (began, mut priority) = (clock::now(), Priority::raised(true));
        if !is_fifo() {
            return detector_test_support::skip::skipped("SCHED_FIFO", "the kernel refuses it");
        }
        let work = priority.begin();
        for wanted in [false, true, false] {
            while is_fifo() != wanted {
                assert!(
                    clock::now().since(began) < Duration::from_secs(10),
                    "FIFO: {}",
                    !wanted
                );
                std::thread::sleep(SLICE);
            }
        }
        priority.lower();
        priority.end(work);
        std::thread::sleep(SLICE * 30);
        assert!(!is_fifo());
        Ok(())
    }

    #[test]
    fn endless_work_gets_half_of_a_cpu() -> anyhow::Result<()> {
        let (began, mut priority) = (clock::now(), Priority::raised(true));
        if !is_fifo() {
            return detector_test_support::skip::skipped("SCHED_FIFO", "the kernel refuses it");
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
