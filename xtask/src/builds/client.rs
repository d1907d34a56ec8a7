//! `kubectl-detector` for macOS and Windows. Linux can check both, and can link the program for Windows. The program for
//! macOS needs Apple's SDK.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use xtask_ebpf::compiler::Compiler;

use crate::builds::build;
use crate::command::{run, tool, with_time_limit};
use crate::host::debian;
use crate::host::stages::Deadline;
use crate::host::steps::Steps;
use crate::host::workspace::{Profile, Workspace};

/// Name of the program.
pub(crate) const PROGRAM: &str = "kubectl-detector";

const WINDOWS: &str = "x86_64-pc-windows-gnu";
const MACOS: &str = "aarch64-apple-darwin";

/// Time of a first build on two cores.
const EXPECTED: Duration = Duration::from_secs(5 * 60);

/// Another compiler may write here, so it is not the directory of all other builds.
fn target_directory(workspace: &Workspace) -> PathBuf {
    workspace.target.join("other-systems")
}

fn select(cargo: &mut Command, workspace: &Workspace, triple: &str) {
    cargo
        .args([
            "--locked",
            "--package=detector-client",
            "--bin",
            PROGRAM,
            "--target",
            triple,
        ])
        .arg("--target-dir")
        .arg(target_directory(workspace))
        .current_dir(&workspace.root);
}

/// Checks that the program compiles for both systems. Returns what it has skipped.
pub(crate) fn check(workspace: &Workspace, steps: &Steps, deadline: Deadline) -> Result<String> {
    let ring = native_library_of_ring(&fs::read_to_string(workspace.root.join("Cargo.lock"))?)?;
    let mut skipped = Vec::new();
    for triple in [MACOS, WINDOWS] {
        // Even for a check, rustc makes the import libraries of Windows with `dlltool`.
        let packages: &[&str] = match triple {
            WINDOWS => &["binutils-mingw-w64-x86-64"],
            _ => &[],
        };
        let cargo = debian::install(steps, packages).and_then(|()| build::cargo_for(steps, triple));
        let mut cargo = match cargo {
            Ok((cargo, _)) => cargo,
            Err(error) => {
                skipped.push(format!("skipped {triple}: {error:#}"));
                continue;
            }
        };
        // A check links nothing, so build scripts need no C compiler for the target. That of ring is replaced as a whole,
        // so that a later build cannot find its empty result.
        cargo.envs(["CC", "AR"].map(|tool| (format!("{tool}_{triple}"), "true")));
        cargo.args([
            "check",
            "--config",
            &format!("target.{triple}.{ring}.rustc-cfg=[]"),
        ]);
        select(&mut cargo, workspace, triple);
        run(&mut with_time_limit(&cargo, deadline.at_most(Duration::MAX)))?;
    }
    Ok(skipped.join("; "))
}

/// The key `links` of the package ring in this lock file.
fn native_library_of_ring(lock: &str) -> Result<String> {
    let rest = lock.split_once("name = \"ring\"\nversion = \"");
    let (version, _) = rest
        .and_then(|(_, rest)| rest.split_once('"'))
        .context("Cargo.lock has no ring")?;
    Ok(format!("ring_core_{}_", version.replace('.', "_")))
}

/// Builds the program for Windows on x86-64, and returns its path.
pub(crate) fn build_for_windows(workspace: &Workspace, steps: &Steps, profile: Profile) -> Result<PathBuf> {
    debian::install(steps, &["gcc-mingw-w64-x86-64-win32"])?;
    let directory = target_directory(workspace).join(WINDOWS);
    let (mut cargo, from_sources) = build::cargo_for(steps, WINDOWS)?;
    select(cargo.arg("rustc"), workspace, WINDOWS);
    if profile == Profile::Release {
        build::optimise(&mut cargo, workspace);
    }
    // Without a time, the same commit gives the same bytes.
    cargo.args(["--", "-Clink-arg=-Wl,--no-insert-timestamp"]);
    fs::create_dir_all(&directory)?;
    steps.run("client for Windows", EXPECTED, |log| {
        // cargo builds the standard library without the two objects that start and end each program.
        if let Some(Compiler { rustc, sysroot, .. }) = &from_sources {
            for object in ["rsbegin", "rsend"] {
                let mut compile = tool(rustc);
                compile
                    .env("RUSTC_BOOTSTRAP", "1")
                    .args(["--emit=obj", "--target", WINDOWS, "--out-dir"])
                    .arg(&directory)
                    .arg(sysroot.join(format!("lib/rustlib/src/rust/library/rtstartup/{object}.rs")));
                log.run(&mut compile)?;
            }
            cargo.arg("-L").arg(&directory);
        }
        log.run(&mut cargo)
    })?;
    Ok(directory
        .join(profile.directory())
        .join(PROGRAM)
        .with_extension("exe"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn library_of_ring_is_named_by_its_version() {
        let lock = "name = \"string\"\nversion = \"1.0.0\"\nname = \"ring\"\nversion = \"0.17.14\"\n";
        let name = super::native_library_of_ring(lock).ok();
        assert_eq!(name.as_deref(), Some("ring_core_0_17_14_"));
    }
}
