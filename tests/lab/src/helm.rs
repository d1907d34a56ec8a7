//! Installs agents and stewards in a lab by the chart `deploy/chart`.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::lab::Programs;
use crate::layout::Layout;
use crate::{detector, process};

/// The chart of this checkout.
pub const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/chart");

/// Name of the release in a lab.
pub(crate) const RELEASE: &str = "node-failure-detector";

/// Time limit of an installation. It does not wait for the pods.
const LIMIT: Duration = Duration::from_secs(60);

/// A helm command that ignores the caller's configuration.
pub fn command() -> Result<Command> {
    Ok(isolated(&Programs::find(None)?.helm()?))
}

fn isolated(helm: &Path) -> Command {
    let mut command = Command::new(helm);
    process::die_with_parent(&mut command);
    for (name, _) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"HELM_") {
            command.env_remove(name);
        }
    }
    command
}

/// A helm command with the rights of the lab's administrator.
pub(crate) fn administrator(programs: &Programs, layout: &Layout) -> Result<Command> {
    let mut command = isolated(&programs.helm()?);
    detector::use_lab(&mut command, layout);
    Ok(command)
}

/// Installs the chart. `values` are arguments of `--set`.
pub(crate) fn install(programs: &Programs, layout: &Layout, values: &[String]) -> Result<()> {
    let mut command = administrator(programs, layout)?;
    command.args(["install", RELEASE, CHART]);
    for value in values {
        command.args(["--set", value]);
    }
    process::output(&mut command, LIMIT).context("installing deploy/chart")?;
    Ok(())
}
