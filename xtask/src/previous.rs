//! Builds the detector of the last release, for the test of an upgrade.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::arch::Arch;
use crate::build::Profile;
use crate::command::{capture, cargo, succeeds, tool};
use crate::steps::Steps;
use crate::workspace::Workspace;

/// Time on two cores, with all dependencies.
const EXPECTED: Duration = Duration::from_secs(7 * 60);

/// The commit of the last release. Change it with each release.
const RELEASED: &str = "89207b56ffe69da168c02dd874976d3a95b75ba8";

/// Builds the last release. None: this is a shallow clone that does not have it.
pub(crate) fn build(workspace: &Workspace, steps: &Steps) -> Result<Option<PathBuf>> {
    let git = |arguments: &[&str]| {
        let mut git = tool("git");
        git.args(arguments).current_dir(&workspace.root);
        git
    };
    if !succeeds(&mut git(&["cat-file", "-e", RELEASED])) {
        let is_shallow = capture(&mut git(&["rev-parse", "--is-shallow-repository"]))?;
        ensure!(
            is_shallow.trim() == "true",
            "the repository has no commit {RELEASED}; name the last release in {}",
            file!()
        );
        return Ok(None);
    }
    // The sources get the time of their commit, so cargo compiles them only once.
    let folder = workspace.target.join(format!("release-{RELEASED:.7}"));
    let sources = folder.join("sources");
    fs::create_dir_all(&sources).with_context(|| format!("cannot make {}", sources.display()))?;
    let archive = folder.join("sources.tar");
    let mut export = git(&["archive", "--output"]);
    export.arg(&archive).arg(RELEASED);
    let mut unpack = tool("tar");
    unpack
        .arg("--extract")
        .arg("--file")
        .arg(&archive)
        .arg("--directory")
        .arg(&sources);
    let target = folder.join("target");
    let mut build = cargo();
    build
        .args(["run", "--locked", "--package=xtask", "--", "build"])
        .current_dir(&sources)
        .env("CARGO_TARGET_DIR", &target);
    steps.run(&format!("previous version ({RELEASED:.7})"), EXPECTED, |log| {
        log.run(&mut export)?;
        log.run(&mut unpack)?;
        log.run(&mut build)
    })?;
    let previous = Workspace {
        root: sources,
        target,
        cache: workspace.cache.clone(),
    };
    Ok(Some(previous.programs(Arch::HOST, Profile::Dev).join("detector")))
}
