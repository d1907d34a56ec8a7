//! Installs tools from crates.io.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use xtask_ebpf::cache::lock;

use crate::command::cargo;
use crate::host::steps::Log;

/// Runs `cargo install` for one version of a crate, into a folder of its own. The binary appears there when
/// it is complete. Another process that installs the same crate waits, because both would use one build folder.
pub(crate) fn install_crate(
    root: &Path,
    name: &str,
    version: &str,
    arguments: &[&str],
    environment: impl FnOnce(&mut Command),
    log: &Log,
) -> Result<()> {
    // On the same disk as the cache: /tmp may be small.
    let scratch = root.join("build");
    let _lock = lock(&scratch)?;
    fs::create_dir_all(&scratch).with_context(|| format!("cannot make {}", scratch.display()))?;
    let mut install = cargo();
    install
        .args(["install", name, "--version", version, "--locked", "--force"])
        .args(arguments)
        .arg("--root")
        .arg(root)
        .env("CARGO_TARGET_DIR", &scratch)
        // With its own release profile, cargo-deny took 358 s to build. With these settings it took 212 s,
        // and its checks take as long.
        .env("CARGO_PROFILE_RELEASE_LTO", "off")
        .env("CARGO_PROFILE_RELEASE_CODEGEN_UNITS", "16")
        .env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "1")
        .env("CARGO_PROFILE_RELEASE_DEBUG", "0")
        // Outside the checkout, so that the checkout's cargo configuration does not apply.
        .current_dir(root);
    environment(&mut install);
    log.run(&mut install)?;
    fs::remove_dir_all(&scratch).with_context(|| format!("cannot remove {}", scratch.display()))
}
