//! cargo-deny, for `cargo xtask lint`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;

use crate::command::{succeeds, tool};
use crate::host::steps::Steps;
use crate::host::workspace::Workspace;
use crate::tools::crates::install_crate;

/// This version knows all fields of `.cargo/deny.toml`.
const VERSION: &str = "0.20.2";
const EXPECTED: Duration = Duration::from_secs(210);

/// Finds cargo-deny in the cache or on PATH. Otherwise builds it into the cache. It checks bans, licences and
/// sources of dependencies.
pub(crate) fn find_or_build(workspace: &Workspace, steps: &Steps) -> Result<PathBuf> {
    let root = workspace.tool(&format!("cargo-deny-{VERSION}"));
    let cached = root.join("bin/cargo-deny");
    let found = [&*cached, Path::new("cargo-deny")]
        .into_iter()
        .find(|path| succeeds(tool(path).arg("--version")));
    if let Some(found) = found {
        return Ok(found.to_owned());
    }
    steps.run("cargo-deny", EXPECTED, |log| {
        install_crate(&root, "cargo-deny", VERSION, &[], |_| {}, log)
    })?;
    Ok(cached)
}
