//! A mount namespace for a test. Its mounts and pins disappear with the test's thread and its children.

use std::panic::resume_unwind;

use anyhow::{Context, Result};
use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_change};
use rustix::thread::{UnshareFlags, unshare_unsafe};

/// Path of the BPF file system of [`in_own_mounts`].
pub const BPFFS: &str = "/sys/fs/bpf";

/// Runs `body` on a thread with its own mounts and an empty BPF file system at [`BPFFS`]. Threads and
/// processes that it starts see the same mounts.
pub fn in_own_mounts<T: Send>(body: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    let inside = || {
        unshare_mounts().context("making a mount namespace (needs root)")?;
        body()
    };
    std::thread::scope(|scope| {
        crate::netns::same_thread_name()
            .spawn_scoped(scope, inside)?
            .join()
            .unwrap_or_else(|panic| resume_unwind(panic))
    })
}

fn unshare_mounts() -> std::io::Result<()> {
    // SAFETY: only this thread's view of mounts, root and working directory changes; no memory or descriptor
    // table is unshared.
    unsafe { unshare_unsafe(UnshareFlags::NEWNS | UnshareFlags::FS) }?;
    mount_change("/", MountPropagationFlags::REC | MountPropagationFlags::PRIVATE)?;
    mount("bpf", BPFFS, "bpf", MountFlags::empty(), None)?;
    Ok(())
}
