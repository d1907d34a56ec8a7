//! Released programs of Kubernetes from conda-forge. They install in seconds, while `tests/control-plane` compiles
//! for minutes. Labs find a release by a link in `target`.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use xtask_ebpf::cache::Entry;
use xtask_options::DEFAULT_KUBERNETES;

use crate::command::{succeeds, tool};
use crate::host::steps::Steps;
use crate::host::workspace::Workspace;
use crate::tools::go_program::publish;
use crate::tools::{control_plane, helm};

/// Programs that install conda packages, the fastest first.
const INSTALLERS: [&str; 3] = ["micromamba", "mamba", "conda"];
/// Time for a download of about 200 MB.
const EXPECTED: Duration = Duration::from_secs(30);

/// Whether this release is in the cache, or can be installed.
pub(crate) fn is_available(workspace: &Workspace, version: &str) -> bool {
    entry(workspace, version).find().is_some() || installer().is_some()
}

/// Whether this checkout has a link to the compiled control plane. Its labs then prefer that to a release.
pub(crate) fn has_compiled(workspace: &Workspace) -> bool {
    control_plane::program().link(workspace).exists()
}

/// Provides the Kubernetes of labs that name no release. It is compiled only if it cannot be downloaded, or if this
/// checkout has compiled it before. Returns which one the labs will run.
pub(crate) fn install_default(workspace: &Workspace, steps: &Steps) -> Result<String> {
    if has_compiled(workspace) || !is_available(workspace, DEFAULT_KUBERNETES) {
        return compile(workspace, steps);
    }
    if let Err(error) = download(workspace, steps, DEFAULT_KUBERNETES) {
        steps.print(&format!(
            "{error:#}\nThe labs will run a compiled control plane instead."
        ));
        return compile(workspace, steps);
    }
    control_plane::etcd().build(workspace, steps)?;
    Ok(format!("Kubernetes {DEFAULT_KUBERNETES}"))
}

/// Builds the control plane and helm, unless the cache has them. Returns what the labs will run.
pub(crate) fn compile(workspace: &Workspace, steps: &Steps) -> Result<String> {
    control_plane::program().build(workspace, steps)?;
    helm::program().build(workspace, steps)?;
    Ok("compiled Kubernetes".to_owned())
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
    let link = |name: &str| publish(&folder.join("env"), &workspace.root.join("target").join(name));
    if version == DEFAULT_KUBERNETES {
        link("kubernetes")?;
    }
    link(&format!("kubernetes-{version}"))
}

/// The first of these programs that this machine has.
pub(crate) fn installer() -> Option<&'static str> {
    INSTALLERS
        .into_iter()
        .find(|name| succeeds(tool(name).arg("--version")))
}

fn entry(workspace: &Workspace, version: &str) -> Entry {
    Entry::new(&workspace.cache, "kubernetes", &[version.as_bytes()])
}

/// The command that creates an environment with a release.
fn create(installer: &str, prefix: &Path, version: &str) -> Command {
    let mut command = create_environment(installer, prefix);
    command
        .args(["server", "node", "client"].map(|part| format!("kubernetes-{part}={version}")))
        // The tests of the chart use options that helm 3 lacks.
        .arg("kubernetes-helm>=4");
    command
}

/// The command that creates an environment, without its packages. It ignores the channels of the user's configuration.
pub(crate) fn create_environment(installer: &str, prefix: &Path) -> Command {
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
        .arg(prefix);
    command
}
