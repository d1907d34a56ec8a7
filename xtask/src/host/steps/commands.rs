//! The running commands of all steps. When one step fails, the commands of the others are stopped.

use std::process::{Command, Output, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result, bail};

use crate::command::{command_line, tool};

/// All commands that run now.
#[derive(Default)]
pub(super) struct Commands(Mutex<State>);

#[derive(Default)]
struct State {
    process_ids: Vec<u32>,
    is_stopped: bool,
}

/// The error of a command that was stopped because another step failed.
#[derive(Debug)]
pub(super) struct Stopped;

impl std::error::Error for Stopped {}

impl std::fmt::Display for Stopped {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("stopped, as another step failed")
    }
}

impl Commands {
    /// Ends all commands, and refuses new ones. Their child processes end a little later.
    pub(super) fn stop(&self) {
        let mut state = self.lock();
        state.is_stopped = true;
        for id in &state.process_ids {
            let _ = tool("sh").args(["-c", &format!("kill {id}")]).status();
        }
    }

    /// Runs a command to its end, or until [`Self::stop`].
    pub(super) fn run(&self, command: &mut Command) -> Result<Output> {
        let mut state = self.lock();
        if state.is_stopped {
            return Err(Stopped.into());
        }
        let child = command
            .stdin(Stdio::null())
            .spawn()
            .with_context(|| format!("cannot start {}", command_line(command)))?;
        let child_id = child.id();
        state.process_ids.push(child_id);
        drop(state);
        let output = child.wait_with_output();
        let mut state = self.lock();
        state.process_ids.retain(|&id| id != child_id);
        let output = output.with_context(|| format!("cannot wait for {}", command_line(command)))?;
        if !output.status.success() {
            if state.is_stopped {
                return Err(Stopped.into());
            }
            bail!("{} failed ({})", command_line(command), output.status);
        }
        Ok(output)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
