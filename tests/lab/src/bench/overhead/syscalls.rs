//! Counts the system calls of chosen processes by the kernel's counters for perf(1).
//!
//! `strace` would stop the processes at each call. A counter costs less than 1 µs at each call and at each switch of
//! threads. It finds its process in any PID namespace.

use std::collections::HashMap;
use std::ffi::CStr;
use std::fs::File;
use std::io::{self, Read as _};

use anyhow::{Context, Result, ensure};
use perf_event::events::Tracepoint;
use perf_event::{Builder, Counter};
use rustix::fs::{Mode, OFlags, openat};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};
use rustix::process::Pid;

use crate::proc::Process;

/// The kernel passes this tracepoint at the start of each system call. The file holds its number.
const TRACEPOINT: &CStr = c"events/raw_syscalls/sys_enter/id";

/// The counters. They end with this value.
pub(super) struct SyscallCounter {
    threads: HashMap<Pid, Vec<Counter>>,
}

impl SyscallCounter {
    /// Starts to count the system calls of these processes, and of each thread that they start later.
    pub(super) fn start(processes: impl IntoIterator<Item = Pid>) -> Result<Self> {
        let event = tracepoint().context("finding the tracepoint of system calls")?;
        let mut threads = HashMap::new();
        for process in processes {
            let counters = count_threads(process, event)
                .with_context(|| format!("counting the system calls of process {process}"))?;
            threads.insert(process, counters);
        }
        Ok(Self { threads })
    }

    /// Number of system calls of a process since the start.
    pub(super) fn of(&mut self, process: Pid) -> Result<u64> {
        let counters = self.threads.get_mut(&process);
        let counters = counters.with_context(|| format!("process {process} is not counted"))?;
        let counts = counters.iter_mut().map(Counter::read);
        Ok(counts.sum::<io::Result<u64>>()?)
    }
}

/// Starts a counter for each thread of a process.
fn count_threads(process: Pid, event: Tracepoint) -> Result<Vec<Counter>> {
    let mut counters = Vec::new();
    for thread in Process::new(process).threads()? {
        let mut builder = Builder::new(event);
        builder
            .observe_pid(thread.id().as_raw_pid())
            .include_kernel()
            .inherit(true)
            .enabled(true);
        match builder.build() {
            Ok(counter) => counters.push(counter),
            // The thread has ended meanwhile.
            Err(error) if error.raw_os_error() == Some(libc::ESRCH) => {}
            Err(error) => return Err(error.into()),
        }
    }
    ensure!(!counters.is_empty(), "it has ended");
    Ok(counters)
}

/// Reads the tracepoint's number from a tracefs of our own, as few hosts have one mounted.
fn tracepoint() -> Result<Tracepoint> {
    let context = fsopen("tracefs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&context)?;
    let mount = fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
    let mut text = String::new();
    File::from(openat(
        &mount,
        TRACEPOINT,
        OFlags::RDONLY | OFlags::CLOEXEC,
        Mode::empty(),
    )?)
    .read_to_string(&mut text)?;
    Ok(Tracepoint::with_id(text.trim().parse()?))
}
