//! Files from Debian's packages.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::process;

const DOWNLOAD_LIMIT: Duration = Duration::from_secs(300);
const UNPACK_LIMIT: Duration = Duration::from_secs(60);

/// Whether this machine runs Debian 13. Its databases have other versions and paths than those of Debian 12.
pub(crate) fn is_13() -> bool {
    fs::read_to_string("/etc/os-release")
        .is_ok_and(|text| text.lines().any(|line| line == "VERSION_CODENAME=trixie"))
}

/// Downloads a package and unpacks it into a folder. Nothing is installed. `apt_get` is the command
/// `apt-get`, which may have options.
pub fn unpack(mut apt_get: Command, package: &str, folder: &Path) -> Result<()> {
    let downloads = tempfile::tempdir_in(folder)?;
    apt_get
        .args(["download", "-qq", package])
        .current_dir(downloads.path());
    process::output(&mut apt_get, DOWNLOAD_LIMIT)
        .with_context(|| format!("downloading Debian's package {package} (try `apt-get update`)"))?;
    let archive = fs::read_dir(downloads.path())?
        .next()
        .with_context(|| format!("apt-get download {package} created no file"))??;
    let mut unpack = Command::new("dpkg-deb");
    unpack.arg("-x").arg(archive.path()).arg(folder);
    process::output(&mut unpack, UNPACK_LIMIT)?;
    Ok(())
}
