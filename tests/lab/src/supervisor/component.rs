//! A process that the supervisor itself starts.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use rustix::process::{Pid, Signal, kill_process};

use crate::process::{self, Running};
use crate::service::{Service, last_lines};

/// A process of the control plane, or a hollow node.
pub(super) struct Component {
    pub(super) service: Service,
    running: Running,
    since: Instant,
}

impl Component {
    /// Starts the process.
    pub(super) fn start(service: Service) -> Result<Self> {
        let running = Running::start(service.command()?)?;
        Ok(Self {
            service,
            running,
            since: Instant::now(),
        })
    }

    /// Time since its start.
    pub(super) fn age(&self) -> Duration {
        self.since.elapsed()
    }

    pub(super) fn signal(&mut self, signal: Signal) -> Result<()> {
        Ok(kill_process(Pid::from_child(self.running.child()), signal)?)
    }

    /// Ends the process, and waits for that.
    pub(super) fn kill(&mut self) -> Result<()> {
        self.running.child().kill()?;
        Ok(self.running.child().wait().map(drop)?)
    }

    /// Fails if the process has ended. The error holds the last lines of its log.
    pub(super) fn check(&mut self) -> Result<()> {
        if let Some(status) = self.running.child().try_wait()? {
            let lines = last_lines(&self.service.log, 12);
            bail!("{} ended: {}\n{lines}", self.service.name, process::ended(status));
        }
        Ok(())
    }
}
