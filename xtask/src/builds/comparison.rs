//! `tests/comparison`: the workspace of `cargo xtask bench peers`, `bench tradeoff` and `bench papers`.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use xtask_options::Arch;

use crate::builds::build;
use crate::command::{self, run as run_command, with_time_limit};
use crate::host::stages::Deadline;
use crate::host::steps::Steps;
use crate::host::workspace::{Profile, Workspace};
use crate::tools::go_program::{GoProgram, publish};

const FOLDER: &str = "tests/comparison";
/// The program with foca.
const FOCA: &str = "foca-peer";

/// A cargo for this workspace. It shares the product's target folder, and so the compiled dependencies.
pub(crate) fn cargo(workspace: &Workspace, subcommand: &str) -> Command {
    let mut cargo = workspace.cargo(subcommand);
    cargo
        .current_dir(workspace.root.join(FOLDER))
        .env("CARGO_TARGET_DIR", &workspace.target);
    cargo
}

/// Builds one of its programs, and gives its path.
pub(crate) fn build(workspace: &Workspace, steps: &Steps, name: &str, profile: Profile) -> Result<PathBuf> {
    let mut cargo = cargo(workspace, "build");
    if name == FOCA {
        cargo.args(["--package", FOCA]);
    }
    build::build_with(cargo, workspace, steps, &[name], profile, Arch::HOST)
}

/// Checks its format, and runs clippy.
pub(crate) fn lint(workspace: &Workspace, deadline: Deadline) -> Result<()> {
    let mut checks = [
        command::cargo(),
        cargo(workspace, "clippy"),
        cargo(workspace, "clippy"),
    ];
    let [format, all, foca] = &mut checks;
    format
        .args(["fmt", "--check"])
        .current_dir(workspace.root.join(FOLDER));
    all.args(["--locked", "--all-targets", "--", "-Dwarnings"]);
    foca.args(["--locked", "--package", FOCA, "--", "-Dwarnings"]);
    checks
        .iter()
        .try_for_each(|check| run_command(&mut with_time_limit(check, deadline.at_most(Duration::MAX))))
}

/// Builds the members of foca and memberlist clusters. The bench finds them by links in `target`.
pub(crate) fn build_members(workspace: &Workspace, steps: &Steps) -> Result<()> {
    memberlist().build(workspace, steps)?;
    let foca = build(workspace, steps, FOCA, Profile::Release)?;
    publish(&foca, &workspace.root.join("target").join(FOCA))
}

/// The program with hashicorp/memberlist.
fn memberlist() -> GoProgram {
    GoProgram {
        name: "memberlist-peer",
        step: "member of a memberlist cluster, built once",
        expected: Duration::from_secs(20),
        source: "tests/comparison/memberlist",
        files: &["main.go", "go.mod", "go.sum"],
        package: ".",
        linker_flags: "-s -w".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    /// The tables of a manifest from its lints on, as lines without comments.
    fn tables(manifest: &str) -> Vec<Vec<&str>> {
        let lines: Vec<_> = manifest
            .lines()
            .skip_while(|line| *line != "[workspace.lints.rust]")
            .filter_map(|line| line.split('#').next().map(str::trim))
            .filter(|line| !line.is_empty())
            .collect();
        let tables = lines.chunk_by(|_, next| !next.starts_with('['));
        tables.map(<[_]>::to_vec).collect()
    }

    #[test]
    fn lints_and_profiles_are_those_of_the_product() {
        let product = tables(include_str!("../../../Cargo.toml"));
        let own = tables(include_str!("../../../tests/comparison/Cargo.toml"));
        assert!(!own.is_empty());
        for table in own {
            assert!(product.contains(&table), "{table:#?}");
        }
    }
}
