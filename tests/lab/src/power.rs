//! The power of a host, and how it is cut.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};

use crate::link::LinkSwitch;
use crate::moment::Moment;
use crate::process::{self, Running};
use crate::processes;

/// Time limit for the kernel to end the last process of a host after the kill.
const GONE_LIMIT: Duration = Duration::from_secs(20);

/// State of a host's power.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Power {
    /// The host runs.
    On,
    /// The power was cut, or the host has asked for a reboot: no process runs, and the host has no link.
    Off,
    /// All processes are stopped, but the kernel runs.
    Paused,
}

/// Times of a power cut.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Cut {
    /// Just before the first action. All measurements count from here.
    pub started: Moment,
    /// The link is down.
    pub link_down: Moment,
    /// All processes have got the signal that kills or stops them.
    pub ended: Moment,
}

/// Cuts the power of a host: the link behind `port` goes down, and all its processes are killed at once. They
/// die with `first`, the first process of their PID namespace.
pub fn cut_power(switch: &LinkSwitch, port: &str, first: Pid) -> Result<Cut> {
    cut(switch, port, || Ok(kill_process(first, Signal::KILL)?))
}

/// Takes the link down, then ends the processes by `end`.
fn cut(switch: &LinkSwitch, port: &str, end: impl FnOnce() -> Result<()>) -> Result<Cut> {
    let started = Moment::now();
    switch.set(port, false).context("taking the link down")?;
    let link_down = Moment::now();
    end()?;
    Ok(Cut {
        started,
        link_down,
        ended: Moment::now(),
    })
}

/// Cuts the power of a host with many processes. They only stop, and [`kill`] ends them later. The kernel needs up to a
/// second of processor time for their end. All hosts of a lab share the processors, and a dead machine takes no time
/// from others.
pub(crate) fn stop_power(switch: &LinkSwitch, port: &str, first: u32) -> Result<Cut> {
    let known = processes::tree(first)?;
    let cut = cut(switch, port, || {
        for process in known {
            // The process may have ended meanwhile.
            let _ = kill_process(process, Signal::STOP);
        }
        Ok(())
    })?;
    // Some may have started after the list was made.
    processes::signal_tree(first, Signal::STOP)?;
    Ok(cut)
}

/// Kills all processes of a host, and waits until they are gone.
pub(crate) fn kill(host: &str, init: &mut Running) -> Result<()> {
    init.child().kill()?;
    await_end(host, init)
}

/// Waits until all processes of a host are gone after a power cut.
pub fn await_end(host: &str, init: &mut Running) -> Result<()> {
    // The kernel reports its end only when all other processes of its PID namespace are gone.
    if process::wait_for(init.child(), GONE_LIMIT)?.is_none() {
        bail!(
            "processes of {host} are still there {} s after they were killed",
            GONE_LIMIT.as_secs()
        );
    }
    Ok(())
}
