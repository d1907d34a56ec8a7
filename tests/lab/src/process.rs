//! Child processes with time limits. They never outlive the lab.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, nice, pidfd_open, set_parent_process_death_signal};

use crate::signals;

/// Makes the kernel kill the command's process when the *thread* that starts it ends, for whatever reason.
/// Also gives the process the usual signal mask, as a lab's own processes block the signals that they read
/// from a descriptor.
pub fn die_with_parent(command: &mut Command) {
    let prepare = || -> io::Result<()> {
        set_parent_process_death_signal(Some(Signal::KILL))?;
        signals::unblock_all()
    };
    // SAFETY: the closure makes two system calls and allocates nothing, which is all that is allowed after a
    // fork.
    unsafe { command.pre_exec(prepare) };
}

/// Lets the command give way to processes with the usual priority.
pub fn lower_priority(command: &mut Command) {
    let prepare = || Ok(nice(10).map(drop)?);
    // SAFETY: the closure makes one system call and allocates nothing, which is all that is allowed after a fork.
    unsafe { command.pre_exec(prepare) };
}

/// Runs a command to its end and returns its standard output.
///
/// # Errors
/// Fails if the command cannot be started, if it fails, or if it takes longer than `limit`. It is
/// then killed. The error holds its output.
pub fn output(command: &mut Command, limit: Duration) -> Result<String> {
    let shown = shown(command);
    let (mut stdout, mut stderr) = (tempfile::tempfile()?, tempfile::tempfile()?);
    command
        .stdin(Stdio::null())
        .stdout(stdout.try_clone()?)
        .stderr(stderr.try_clone()?);
    let mut child = command.spawn().with_context(|| format!("starting {shown}"))?;
    let status = wait_for(&mut child, limit)?;
    let (out, err) = (text(&mut stdout)?, text(&mut stderr)?);
    match status {
        Some(status) if status.success() => Ok(out),
        Some(status) => bail!("{shown}: {}\n{}{}", ended(status), out, err),
        None => {
            child.kill()?;
            child.wait()?;
            bail!("{shown}: killed after {} s\n{out}{err}", limit.as_secs_f32())
        }
    }
}

/// Waits for a child's end for at most `limit`. Returns `None` if the child still runs.
pub fn wait_for(child: &mut Child, limit: Duration) -> Result<Option<ExitStatus>> {
    // A child that was waited for has no process id any more.
    if let Some(status) = child.try_wait()? {
        return Ok(Some(status));
    }
    let pid = Pid::from_child(child);
    let fd = pidfd_open(pid, PidfdFlags::empty()).context("pidfd_open")?;
    let limit = Timespec::try_from(limit)?;
    loop {
        match poll(&mut [PollFd::new(&fd, PollFlags::IN)], Some(&limit)) {
            Ok(0) => return Ok(None),
            Ok(_) => return Ok(Some(child.wait()?)),
            // A signal interrupted the wait. The wait starts again, so that it is never shorter than the
            // limit.
            Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Describes how a process ended.
#[must_use]
pub fn ended(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit code {code}"),
        (None, Some(signal)) => format!("killed by signal {signal}"),
        (None, None) => status.to_string(),
    }
}

/// A process that is killed and reaped when this value is dropped.
#[derive(Debug)]
pub struct Running {
    child: Child,
}

impl Running {
    /// Starts a process.
    pub fn start(mut command: Command) -> Result<Self> {
        let child = command
            .spawn()
            .with_context(|| format!("starting {}", shown(&command)))?;
        Ok(Self { child })
    }

    /// Its process id.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Its process id, in the type that is needed to signal it.
    #[must_use]
    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// The child itself, for its pipes and `try_wait`.
    pub fn child(&mut self) -> &mut Child {
        &mut self.child
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // Both fail only when the process has already ended and been reaped.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Kills all these processes, and waits for none. Later, each of them ends at once when it is dropped.
///
/// Hosts of a mesh must end so. If they end one after the other, the living ones look for the dead ones, and hundreds of
/// them overload the machine.
pub fn kill_together<'a>(processes: impl IntoIterator<Item = &'a mut Running>) {
    for process in processes {
        // It may have ended already.
        let _ = process.child.kill();
    }
}

/// Returns the command line, for messages.
fn shown(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    words
        .map(|word| word.to_string_lossy())
        .collect::<Vec<_>>()
        .join(" ")
}

/// Returns all text in a file that a child has written to.
fn text(file: &mut File) -> io::Result<String> {
    file.rewind()?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
