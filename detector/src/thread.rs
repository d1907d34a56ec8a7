//! IO: starts threads that run before ordinary work.

use std::io;
use std::path::Path;
use std::thread::{Builder, JoinHandle};

use rustix::process::Pid;
use rustix::thread::{CapabilitySet, capabilities};

/// Priority of these threads. It is below that of the kernel's own real-time threads (50: threaded
/// interrupts), and above all ordinary work.
const FIFO_PRIORITY: i32 = 10;

/// Niceness that is tried if SCHED_FIFO is refused.
const NICE: i32 = -20;

/// Scheduling that the kernel allowed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scheduling {
    /// SCHED_FIFO.
    Fifo,
    /// Nice −20, and why SCHED_FIFO was refused.
    Nice(String),
    /// Ordinary scheduling, and why.
    Normal(String),
}

impl std::fmt::Display for Scheduling {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Fifo => write!(f, "SCHED_FIFO {FIFO_PRIORITY}"),
            Self::Nice(why) => write!(f, "nice {NICE}, as SCHED_FIFO was refused: {why}"),
            Self::Normal(why) => write!(f, "normal: {why}"),
        }
    }
}

/// Runs `run` on a new thread. `run` gets the scheduling of the thread.
///
/// # Errors
/// The thread cannot be started.
#[expect(clippy::disallowed_methods, reason = "this file does IO: it starts threads")]
pub fn start<T: Send + 'static>(
    name: &str,
    realtime: bool,
    run: impl FnOnce(Scheduling) -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    Builder::new().name(name.to_owned()).spawn(move || {
        let scheduling = if realtime {
            raise_priority()
        } else {
            Scheduling::Normal("by configuration".to_owned())
        };
        run(scheduling)
    })
}

fn raise_priority() -> Scheduling {
    let Err(why) = become_fifo(FIFO_PRIORITY) else {
        return Scheduling::Fifo;
    };
    match rustix::process::setpriority_process(Some(rustix::thread::gettid()), NICE) {
        Ok(()) => Scheduling::Nice(why.to_string()),
        Err(nice) => Scheduling::Normal(format!("SCHED_FIFO: {why}; nice {NICE}: {nice}")),
    }
}

/// Gives the calling thread SCHED_FIFO. If its cgroup forbids this, it moves the thread to a group that allows it.
///
/// # Errors
/// CAP_SYS_NICE is missing, or no group of the host can be used.
pub(crate) fn become_fifo(priority: libc::c_int) -> io::Result<()> {
    set_scheduler(libc::SCHED_FIFO, priority).or_else(|refused| match enter_root_cpu_group() {
        Ok(()) => set_scheduler(libc::SCHED_FIFO, priority),
        Err(_) => Err(refused),
    })
}

/// Gives the calling thread this policy and priority.
pub(crate) fn set_scheduler(policy: libc::c_int, priority: libc::c_int) -> io::Result<()> {
    set_scheduler_of(None, policy, priority)
}

/// Gives a thread this policy and priority. None is the calling thread.
pub(crate) fn set_scheduler_of(
    thread: Option<Pid>,
    policy: libc::c_int,
    sched_priority: libc::c_int,
) -> io::Result<()> {
    let parameter = libc::sched_param { sched_priority };
    // SAFETY: the kernel only reads the parameter, which lives until the call ends.
    // With SCHED_RESET_ON_FORK, threads that a library may start here are ordinary ones.
    let done = unsafe {
        libc::sched_setscheduler(
            Pid::as_raw(thread),
            policy | libc::SCHED_RESET_ON_FORK,
            &raw const parameter,
        )
    };
    if done == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}

/// Moves the calling thread to the host's root group of the cpu controller. A kernel with RT_GROUP_SCHED gives the
/// groups of pods no time for real-time threads, and the root group most of it.
///
/// # Errors
/// The kernel has no such limit, or the host has cgroups v2, where a thread cannot leave its process. Or this
/// container cannot change the host's cgroups.
fn enter_root_cpu_group() -> io::Result<()> {
    let root = Path::new("/proc/1/root/sys/fs/cgroup/cpu");
    // Without this capability, the thread could not use the group.
    if !capabilities(None)?.effective.contains(CapabilitySet::SYS_NICE) {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    // Only kernels with this limit have this file.
    std::fs::metadata(root.join("cpu.rt_runtime_us"))?;
    // 0 is the thread that writes.
    std::fs::write(root.join("tasks"), "0")
}

#[cfg(test)]
mod tests {
    use super::{Scheduling, start};

    #[test]
    fn reported_scheduling_is_the_real_one() {
        let normal = start("normal", false, |scheduling| scheduling)
            .unwrap()
            .join()
            .unwrap();
        assert_eq!(normal, Scheduling::Normal("by configuration".to_owned()));
        let policy = |scheduling| {
            // SAFETY: pid 0 is the calling thread, and the call accesses no memory of this process.
            let policy = unsafe { libc::sched_getscheduler(0) } & !libc::SCHED_RESET_ON_FORK;
            (scheduling, policy)
        };
        let (scheduling, policy) = start("raised", true, policy).unwrap().join().unwrap();
        assert_eq!(
            scheduling == Scheduling::Fifo,
            policy == libc::SCHED_FIFO,
            "{scheduling}"
        );
    }
}
