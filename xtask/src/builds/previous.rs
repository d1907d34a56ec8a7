//! Builds the detector of the last release into the cache, for the test of an upgrade and for the benches that compare with it.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use xtask_ebpf::cache::Entry;
use xtask_options::Arch;

use crate::command::{capture, cargo, succeeds, tool};
use crate::host::steps::{Log, Steps};
use crate::host::workspace::{Profile, Workspace};

/// Time on two cores, if this checkout has compiled the same dependencies.
const EXPECTED: Duration = Duration::from_secs(4 * 60);

/// The commit of the last release. Change it with each release.
const RELEASED: &str = "56691ecd91493ad8520a39cb67c7af52727db9b0";

const PROGRAM: &str = "detector";

/// Builds the last release, unless the cache has it. None: this is a shallow clone that does not have its commit.
pub(crate) fn build(workspace: &Workspace, steps: &Steps, profile: Profile) -> Result<Option<PathBuf>> {
    let entry = Entry::new(
        &workspace.cache,
        "release",
        &[RELEASED, profile.directory()].map(str::as_bytes),
    );
    if entry.find().is_none() && !succeeds(workspace.git().args(["cat-file", "-e", RELEASED])) {
        let is_shallow = capture(workspace.git().args(["rev-parse", "--is-shallow-repository"]))?;
        ensure!(
            is_shallow.trim() == "true",
            "the repository has no commit {RELEASED}; name the last release in {}",
            file!()
        );
        return Ok(None);
    }
    let folder = entry.find_or_build(|folder| {
        steps.run(&format!("previous version ({RELEASED:.7})"), EXPECTED, |log| {
            compile(workspace, profile, folder, log)
        })
    })?;
    Ok(Some(folder.join(PROGRAM)))
}

/// The directory `deploy` of the last release, which has its chart and its alerts.
pub(crate) fn deploy(workspace: &Workspace) -> Result<PathBuf> {
    let entry = Entry::new(&workspace.cache, "release-deploy", &[RELEASED.as_bytes()]);
    let folder = entry.find_or_build(|folder| {
        let archive = folder.join("deploy.tar");
        capture(
            workspace
                .git()
                .args(["archive", "--output"])
                .arg(&archive)
                .args([RELEASED, "deploy"]),
        )?;
        capture(
            tool("tar")
                .args(["--extract", "--file"])
                .arg(&archive)
                .current_dir(folder),
        )
        .map(drop)
    })?;
    Ok(folder.join("deploy"))
}

/// Builds the release with its own xtask, and leaves only the detector in the folder.
fn compile(workspace: &Workspace, profile: Profile, folder: &Path, log: &Log) -> Result<()> {
    let scratch = folder.join("build");
    let previous = Workspace {
        root: scratch.join("sources"),
        target: scratch.join("target"),
        cache: workspace.cache.clone(),
    };
    make_folder(&previous.root)?;
    let programs = |workspace: &Workspace| workspace.programs(Arch::HOST, profile);
    let macros = |workspace: &Workspace| workspace.target.join(Profile::Dev.directory());
    copy_dependencies(&macros(workspace), &macros(&previous), log)?;
    copy_dependencies(&programs(workspace), &programs(&previous), log)?;

    let archive = scratch.join("sources.tar");
    log.run(
        workspace
            .git()
            .args(["archive", "--output"])
            .arg(&archive)
            .arg(RELEASED),
    )?;
    // The sources get the present time. They are then newer than all copies, so cargo never takes a package of this
    // checkout for the released one.
    let mut unpack = tool("tar");
    unpack.args(["--extract", "--touch", "--file"]).arg(&archive);
    log.run(unpack.current_dir(&previous.root))?;

    let mut build = cargo();
    build
        .args(["run", "--locked", "--package=xtask", "--", "build"])
        .args((profile == Profile::Release).then_some("--release"))
        .current_dir(&previous.root)
        .env("CARGO_TARGET_DIR", &previous.target)
        .env("CARGO_INCREMENTAL", "0");
    log.run(&mut build)?;
    let built = programs(&previous).join(PROGRAM);
    fs::copy(&built, folder.join(PROGRAM)).with_context(|| format!("cannot copy {}", built.display()))?;
    fs::remove_dir_all(&scratch).with_context(|| format!("cannot remove {}", scratch.display()))
}

/// Copies the compiled dependencies of one profile. cargo uses those whose version, features and flags are the same.
/// In one shared target folder, the release would overwrite the programs of this checkout.
fn copy_dependencies(from: &Path, to: &Path, log: &Log) -> Result<()> {
    for part in [".fingerprint", "build", "deps"] {
        let Ok(entries) = fs::read_dir(from.join(part)) else {
            continue;
        };
        let mut names: Vec<_> = entries.flatten().map(|entry| entry.file_name()).collect();
        names.retain(|name| is_of_dependency(part, &name.to_string_lossy()));
        make_folder(&to.join(part))?;
        // The length of a command line is limited.
        for names in names.chunks(1_000) {
            let mut copy = tool("cp");
            copy.args(["--archive", "--target-directory"]).arg(to.join(part));
            log.run(copy.args(names).current_dir(from.join(part)))?;
        }
    }
    Ok(())
}

/// Whether a file in this part of a target folder is worth a copy. Our own libraries and test programs are gigabytes.
fn is_of_dependency(part: &str, name: &str) -> bool {
    let is_ours = name.contains("detector") || name.contains("xtask");
    !is_ours && (part != "deps" || name.starts_with("lib") || name.ends_with(".d"))
}

fn make_folder(folder: &Path) -> Result<()> {
    fs::create_dir_all(folder).with_context(|| format!("cannot make {}", folder.display()))
}

#[cfg(test)]
mod tests {
    use super::is_of_dependency;

    #[test]
    fn only_dependencies_are_copied() {
        for (part, name, is_copied) in [
            ("deps", "libtokio-0a.rlib", true),
            ("deps", "libserde_derive-0a.so", true),
            ("build", "ring-0a", true),
            (".fingerprint", "tokio-0a", true),
            ("deps", "libdetector_core-0a.rlib", false),
            ("deps", "cluster-0a", false),
            ("build", "detector-0a", false),
            (".fingerprint", "xtask-ebpf-0a", false),
        ] {
            assert_eq!(is_of_dependency(part, name), is_copied, "{part}/{name}");
        }
    }
}
