//! Measures for how long a CPU runs nothing else: a thread on each sleeps for 1 ms at a time, and notes how late it wakes.
//!
//! On a VM, that includes the pauses of the hypervisor. They come at random, while a stall that we cause comes in each round.

use std::sync::mpsc::{self, Receiver, TryRecvError};
use std::time::{Duration, Instant};
use std::{fs, io};

use anyhow::{Context, Result, ensure};
use rustix::process::setpriority_process;
use rustix::thread::{CpuSet, gettid, sched_getaffinity, sched_setaffinity};

/// No request of an agent may keep a CPU from other work for longer.
pub const MAX_STALL: Duration = Duration::from_millis(20);

const SLEEP: Duration = Duration::from_millis(1);

/// The threads that wait for the CPUs.
#[derive(Clone, Copy, Debug)]
pub enum Waiter {
    /// Real-time priority 99. Only the kernel can delay them.
    Realtime,
    /// The same, but only their time in the run queue counts. That leaves out most pauses of a hypervisor, which delay the
    /// timer itself, but also times with interrupts off, and up to one tick.
    Queued,
    /// Nice −20. Real-time threads delay them too, as they do `ksoftirqd`.
    Ordinary,
}

/// Runs `body`. Returns the longest stall of any CPU meanwhile, and its result.
pub fn longest_stall<T>(waiter: Waiter, body: impl FnOnce() -> Result<T>) -> Result<(Duration, T)> {
    let allowed = sched_getaffinity(None)?;
    std::thread::scope(|scope| {
        let start = |cpu| {
            let (running, stop) = mpsc::channel();
            let (starting, started) = mpsc::channel::<()>();
            let thread = scope.spawn(move || {
                settle(cpu, waiter)?;
                drop(starting);
                watch(waiter, &stop)
            });
            let _has_settled = started.recv();
            (running, thread)
        };
        let cpus = (0..CpuSet::MAX_CPU).filter(|cpu| allowed.is_set(*cpu));
        let (running, threads): (Vec<_>, Vec<_>) = cpus.map(start).unzip();
        let result = body();
        drop(running);
        let mut longest = Duration::ZERO;
        for thread in threads {
            longest = longest.max(thread.join().ok().context("a waiter panicked")??);
        }
        Ok((longest, result?))
    })
}

/// Gives the calling thread this real-time priority.
pub(crate) fn become_fifo(sched_priority: i32) -> Result<()> {
    let parameter = libc::sched_param { sched_priority };
    // SAFETY: pid 0 is the calling thread, and the kernel only reads the parameter, which outlives the call.
    let done = unsafe { libc::sched_setscheduler(0, libc::SCHED_FIFO, &raw const parameter) };
    ensure!(done == 0, "SCHED_FIFO: {}", io::Error::last_os_error());
    Ok(())
}

fn settle(cpu: usize, waiter: Waiter) -> Result<()> {
    let mut only = CpuSet::new();
    only.set(cpu);
    sched_setaffinity(None, &only)?;
    match waiter {
        Waiter::Realtime | Waiter::Queued => become_fifo(99)?,
        Waiter::Ordinary => setpriority_process(Some(gettid()), -20)?,
    }
    Ok(())
}

fn watch(waiter: Waiter, stop: &Receiver<()>) -> Result<Duration> {
    let (began, mut slept) = (Instant::now(), Duration::ZERO);
    let waited = |slept| match waiter {
        Waiter::Queued => time_in_run_queue(),
        Waiter::Realtime | Waiter::Ordinary => Ok(began.elapsed().saturating_sub(slept)),
    };
    let (mut longest, mut total) = (Duration::ZERO, waited(slept)?);
    loop {
        std::thread::sleep(SLEEP);
        slept += SLEEP;
        let before = std::mem::replace(&mut total, waited(slept)?);
        longest = longest.max(total.saturating_sub(before));
        if stop.try_recv() == Err(TryRecvError::Disconnected) {
            return Ok(longest);
        }
    }
}

fn time_in_run_queue() -> Result<Duration> {
    let counters = fs::read_to_string("/proc/thread-self/schedstat")?;
    Ok(Duration::from_nanos(
        counters.split(' ').nth(1).context("a short schedstat")?.parse()?,
    ))
}
