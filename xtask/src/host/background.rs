//! Work beside tests that mostly wait. It gets only the CPU time that nobody else wants.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus};

use anyhow::{Context, Result};

use crate::command::wrapped;

/// The kernel may share the CPUs between sessions first, and only then look at the priorities of processes.
const AT_IDLE_PRIORITY: &str =
    r#"echo 19 >/proc/self/autogroup; exec setpriv --pdeathsig=TERM chrt --idle 0 "$0" "$@""#;

/// A process whose output goes to a file until it has ended.
pub(crate) struct Background {
    process: Child,
    log: PathBuf,
}

impl Background {
    pub(crate) fn start(command: &Command, log: PathBuf) -> Result<Self> {
        let file = File::create(&log).with_context(|| format!("cannot create {}", log.display()))?;
        let mut idle = wrapped("setsid", &["sh", "-c", AT_IDLE_PRIORITY], command);
        idle.stdout(file.try_clone()?).stderr(file);
        let process = idle.spawn().context("cannot start setsid")?;
        Ok(Self { process, log })
    }

    /// Waits for its end, and returns its output.
    pub(crate) fn finish(mut self) -> Result<(ExitStatus, Vec<u8>)> {
        Ok((self.process.wait()?, fs::read(&self.log)?))
    }
}
