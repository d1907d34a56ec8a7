//! Lists the crates in the detector, in the client and in the kernel programs, as CycloneDX files (SBOM).

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::Value;
use xtask_options::Arch;

use crate::command::{capture, cargo, succeeds, tool};
use crate::host::steps::Steps;
use crate::host::workspace::Workspace;
use crate::tools::crates::install_crate;

const VERSION: &str = "0.5.10";
const EXPECTED_BUILD: Duration = Duration::from_secs(90);
const EXPECTED: Duration = Duration::from_secs(3);

/// Name of the files that cargo-cyclonedx writes beside each `Cargo.toml`, without the extension. Git ignores them.
const WRITTEN: &str = "sbom";

/// The packages that a release contains, their targets, and the names of their files. On arm64, the detector needs no other
/// crates.
const PACKAGES: [(&str, &str, &str); 3] = [
    ("detector", Arch::Amd64.triple(), "detector.cdx.json"),
    ("detector-client", "all", "kubectl-detector.cdx.json"),
    ("detector-ebpf", Arch::Amd64.triple(), "kernel-programs.cdx.json"),
];

/// Writes a file for each package in [`PACKAGES`] to this folder. `time` is that of the commit, in seconds since the
/// epoch.
pub(crate) fn write(workspace: &Workspace, steps: &Steps, time: &str, folder: &Path) -> Result<()> {
    let program = find_or_build(workspace, steps)?;
    for (wanted, target, name) in PACKAGES {
        let mut list = tool(&program);
        list.args([
            "cyclonedx",
            "--format=json",
            "--spec-version=1.5",
            "--no-build-deps",
            "-qq",
        ])
        .arg(format!("--override-filename={WRITTEN}"))
        .arg(format!("--target={target}"))
        // Without a random number and the current time, the same commit gives the same bytes.
        .env("SOURCE_DATE_EPOCH", time)
        .current_dir(&workspace.root);
        steps.run("SBOM", EXPECTED, |log| log.run(&mut list))?;

        let root = workspace.root.display().to_string();
        for (package, manifest) in packages(workspace)? {
            let written = manifest.with_file_name(format!("{WRITTEN}.json"));
            if package == wanted {
                let text = fs::read_to_string(&written)
                    .with_context(|| format!("cannot read {}", written.display()))?;
                // The folder of this checkout is part of the names of our own packages.
                fs::write(folder.join(name), text.replace(&root, ""))?;
            }
            fs::remove_file(&written).with_context(|| format!("cannot remove {}", written.display()))?;
        }
    }
    Ok(())
}

/// Names and manifests of the packages in the workspace.
fn packages(workspace: &Workspace) -> Result<Vec<(String, PathBuf)>> {
    let mut metadata = cargo();
    metadata
        .args(["metadata", "--no-deps", "--format-version=1"])
        .current_dir(&workspace.root);
    let metadata: Value = serde_json::from_str(&capture(&mut metadata)?)?;
    let packages = metadata
        .get("packages")
        .and_then(Value::as_array)
        .context("cargo metadata gave no packages")?;
    let text = |package: &Value, field: &str| {
        let text = package.get(field).and_then(Value::as_str).map(str::to_owned);
        text.with_context(|| format!("a package has no {field}"))
    };
    packages
        .iter()
        .map(|package| Ok((text(package, "name")?, text(package, "manifest_path")?.into())))
        .collect()
}

/// Finds cargo-cyclonedx in the cache. Otherwise builds it into the cache.
fn find_or_build(workspace: &Workspace, steps: &Steps) -> Result<PathBuf> {
    let root = workspace.tool(&format!("cargo-cyclonedx-{VERSION}"));
    let program = root.join("bin/cargo-cyclonedx");
    if !succeeds(tool(&program).args(["cyclonedx", "--version"])) {
        steps.run("cargo-cyclonedx", EXPECTED_BUILD, |log| {
            install_crate(&root, "cargo-cyclonedx", VERSION, &[], |_| {}, log)
        })?;
    }
    Ok(program)
}
