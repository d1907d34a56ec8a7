//! The sweeper. It outlives a lab and removes what the kernel leaves: cgroups and files.

use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::process::Stdio;
use std::time::{Duration, Instant};
use std::{fs, io};

use anyhow::{Context, Result};

use crate::cgroup;
use crate::lab::Launcher;
use crate::layout::Layout;

/// Time limit for killed processes to end. They may still write to the folder.
const WRITE_LIMIT: Duration = Duration::from_secs(20);
/// Interval of checks while waiting.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Starts the sweeper. It begins to work when the returned descriptor is closed. This also happens when this
/// process ends, for whatever reason.
pub fn start(launcher: &Launcher, arguments: &[&str]) -> Result<OwnedFd> {
    let (read, write) = io::pipe()?;
    let mut command = launcher.command();
    command.args(arguments).stdin(read).stdout(Stdio::null());
    // Ctrl-C in a terminal must not end the sweeper.
    command.process_group(0);
    command.spawn().context("starting the sweeper")?;
    Ok(write.into())
}

/// Removes what is left after the end of all processes. It never touches a running lab.
pub(crate) fn sweep(layout: &Layout) -> Result<()> {
    cgroup::remove(&layout.cgroup_prefix())?;
    let deadline = Instant::now() + WRITE_LIMIT;
    loop {
        match fs::remove_dir_all(layout.root()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            // A process that is ending may just have created a file.
            Err(_) if Instant::now() < deadline => std::thread::sleep(CHECK_INTERVAL),
            result => return result.with_context(|| format!("removing {}", layout.root().display())),
        }
    }
}

/// Waits until the sweeper has finished. If it has not within `limit`, this does its work.
pub fn await_swept(layout: &Layout, limit: Duration) -> Result<()> {
    let deadline = Instant::now() + limit;
    while layout.root().exists() {
        if Instant::now() > deadline {
            return sweep(layout).context("cleaning up what the sweeper did not");
        }
        std::thread::sleep(CHECK_INTERVAL);
    }
    Ok(())
}
