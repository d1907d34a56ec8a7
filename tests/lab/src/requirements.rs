//! Programs and rights that a machine needs before it can run a lab.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

/// Programs that a lab runs, in addition to the control plane.
const PROGRAMS: &[&str] = &[
    "containerd",
    "ctr",
    "ip",
    "iptables",
    "mount",
    "nft",
    "nsenter",
    "runc",
    "setpriv",
];

/// Folders with the CNI plugins: Debian's, and the one that all others use.
const CNI_FOLDERS: &[&str] = &["/usr/lib/cni", "/opt/cni/bin"];

/// Search path of all programs in a lab. The caller's path may lack `sbin`.
pub const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Checks that this machine can run a lab. The error names all missing programs and the command that installs
/// them.
pub fn check() -> Result<()> {
    if !rustix::process::geteuid().is_root() {
        bail!("a lab creates namespaces and mounts: run it as root");
    }
    let mut missing: Vec<_> = PROGRAMS
        .iter()
        .copied()
        .filter(|name| find(name).is_none())
        .collect();
    if cni_folder().is_err() {
        missing.push("CNI plugins");
    }
    if busybox().is_err() {
        missing.push("busybox");
    }
    if !missing.is_empty() {
        bail!(
            "missing: {}\nfix: `cargo xtask setup` installs them",
            missing.join(", ")
        );
    }
    Ok(())
}

/// Returns the folder with the plugins `bridge` and `host-local`.
pub fn cni_folder() -> Result<&'static str> {
    let holds_bridge = |folder: &&&str| Path::new(folder).join("bridge").is_file();
    CNI_FOLDERS
        .iter()
        .find(holds_bridge)
        .copied()
        .context("no CNI plugins in /usr/lib/cni or /opt/cni/bin: `cargo xtask setup` installs them")
}

/// Returns the path of the static busybox. It is copied into an image, so it may need no library.
pub fn busybox() -> Result<PathBuf> {
    find("busybox").context("busybox is not installed: `cargo xtask setup` installs it")
}

/// Returns the path of a program.
#[must_use]
pub fn find(name: &str) -> Option<PathBuf> {
    PATH.split(':')
        .map(|folder| Path::new(folder).join(name))
        .find(|path| path.is_file())
}
