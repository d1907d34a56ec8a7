//! Starts the program that becomes a lab's supervisor, and ties the supervisor to the process that started
//! it.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::control::Notice;
use crate::layout::Layout;
use crate::progress::Progress;
use crate::service::last_lines;
use crate::{process, requirements};

/// The program `lab`, which becomes the supervisor of a lab, or the first process of a host.
#[derive(Debug, Clone)]
pub struct Launcher {
    program: PathBuf,
}

impl Launcher {
    /// The running program, which must be `lab`. This link leads to the running program even if a build
    /// replaces its file.
    #[must_use]
    pub fn this() -> Self {
        Self::program("/proc/self/exe")
    }

    /// The program `lab` at this path. Tests get the path from `env!("CARGO_BIN_EXE_lab")`.
    #[must_use]
    pub fn program(path: &str) -> Self {
        Self { program: path.into() }
    }

    /// The path of the program.
    pub(crate) fn path(&self) -> &Path {
        &self.program
    }

    /// Returns a command that starts `lab lab`. The caller adds the verb.
    pub(crate) fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        command.arg("lab");
        command
    }
}

/// The supervisor and a pipe to it. The supervisor ends when the pipe is closed.
#[derive(Debug)]
pub(super) struct SupervisorHandle {
    child: Child,
    lifeline: ChildStdin,
}

impl SupervisorHandle {
    /// Starts the supervisor in a process group of its own. So Ctrl-C in a terminal reaches only the owner,
    /// and the supervisor notices that the owner ends.
    pub(super) fn start(layout: &Layout, launcher: &Launcher) -> Result<Self> {
        fs::create_dir_all(layout.root().join("logs"))?;
        let log = fs::File::create(layout.log("supervisor"))?;
        let mut command = launcher.command();
        command.args(["supervise", layout.name()]).process_group(0);
        command
            .env_remove("KUBECONFIG")
            .env("PATH", requirements::PATH)
            .current_dir("/");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log);
        let mut child = command
            .spawn()
            .with_context(|| format!("starting {}", launcher.program.display()))?;
        let lifeline = child.stdin.take().context("no pipe to the supervisor")?;
        Ok(Self { child, lifeline })
    }

    /// Reports the supervisor's progress until the lab is ready.
    pub(super) fn follow(&mut self, layout: &Layout, progress: &mut Progress) -> Result<()> {
        let stdout = self.child.stdout.take().context("no pipe from the supervisor")?;
        for line in BufReader::new(stdout).lines() {
            match serde_json::from_str(&line?)? {
                Notice::Progress(event) => progress.report(event),
                Notice::Ready => return Ok(()),
                Notice::Failed(error) => bail!("the lab did not come up: {error}"),
            }
        }
        bail!(
            "the lab's supervisor ended\n{}",
            last_lines(&layout.log("supervisor"), 12)
        )
    }

    /// Lets the supervisor run on when this process ends.
    pub(super) fn detach(mut self) -> Result<()> {
        self.lifeline.write_all(b"s").context("the lab has ended")
    }

    /// Ends the supervisor: closes the pipe, and kills the supervisor after `limit`.
    pub(super) fn end(mut self, limit: Duration) -> Result<()> {
        drop(self.lifeline);
        if process::wait_for(&mut self.child, limit)?.is_none() {
            self.child.kill()?;
            self.child.wait()?;
        }
        Ok(())
    }
}
