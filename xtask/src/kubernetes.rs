//! Released programs of Kubernetes from conda-forge. They install in seconds, while `tests/control-plane` compiles
//! for minutes. Labs find a release by a link in `target`.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::cache::Entry;
use crate::command::{succeeds, tool};
use crate::control_plane;
use crate::go_program::publish;
use crate::steps::Steps;
use crate::workspace::Workspace;

/// The release of a demo on a machine that has not compiled the control plane.
pub(crate) const DEMO: &str = "1.34.3";

/// Programs that install conda packages, the fastest first.
const INSTALLERS: [&str; 3] = ["micromamba", "mamba", "conda"];
/// Time for a download of about 200 MB.
const EXPECTED: Duration = Duration::from_secs(30);

/// Whether this release is in the cache, or can be installed.
pub(crate) fn is_available(workspace: &Workspace, version: &str) -> bool {
    entry(workspace, version).find().is_some() || installer().is_some()
}

/// Installs a release and builds etcd, unless the cache has them.
pub(crate) fn install(workspace: &Workspace, steps: &Steps, version: &str) -> Result<()> {
    download(workspace, steps, version)?;
    control_plane::etcd().build(workspace, steps)
}

/// Installs only the packages of a release.
pub(crate) fn download(workspace: &Workspace, steps: &Steps, version: &str) -> Result<()> {
    let entry = entry(workspace, version);
    let folder = entry.find_or_build(|folder| {
        let installer = installer()
            .with_context(|| format!("Kubernetes {version} needs micromamba, mamba or conda on the PATH"))?;
        steps.run(
            &format!("Kubernetes {version} from conda-forge"),
            EXPECTED,
            |log| log.run(&mut create(installer, &folder.join("env"), version)),
        )
    })?;
    let link = workspace.root.join(format!("target/kubernetes-{version}"));
    publish(&folder.join("env"), &link)
}

fn installer() -> Option<&'static str> {
    INSTALLERS
        .into_iter()
        .find(|name| succeeds(tool(name).arg("--version")))
}

fn entry(workspace: &Workspace, version: &str) -> Entry {
    Entry::new(&workspace.cache, "kubernetes", &[version.as_bytes()])
}

/// The command that creates an environment with a release. It ignores the channels of the user's configuration.
fn create(installer: &str, prefix: &Path, version: &str) -> Command {
    let mut command = tool(installer);
    command
        .args([
            "create",
            "--yes",
            "--override-channels",
            "--channel",
            "conda-forge",
            "--prefix",
        ])
        .arg(prefix)
        .args(["server", "node", "client"].map(|part| format!("kubernetes-{part}={version}")))
        .arg("kubernetes-helm");
    command
}
