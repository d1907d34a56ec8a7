//! `cargo xtask lint`: checks format, pages, alert rules, clippy, documentation, dependencies, and the client for
//! other systems.

use std::process::Command;
use std::time::Duration;

use anyhow::Result;

use crate::builds::client;
use crate::checks::queries;
use crate::command::{cargo, run as run_command, tool, with_time_limit};
use crate::host::stages::Deadline;
use crate::host::steps::Steps;
use crate::host::workspace::Workspace;
use crate::tasks::pages;
use crate::tools::deny;
use crate::tools::setup::{self, Need};

/// Name and function of a check. The function returns what it has skipped.
pub(crate) type Check = (&'static str, fn(&Workspace, &Steps, Deadline) -> Result<String>);

/// All checks, the quick ones first. Those for Linux take the whole workspace. So features are always the same, and
/// cargo checks dependencies only once.
pub(crate) const CHECKS: [Check; 7] = [
    ("format", format),
    ("pages", |workspace, _, _| {
        pages::check(&workspace.root).map(|()| String::new())
    }),
    ("queries", |workspace, steps, deadline| {
        queries::check(workspace, steps, deadline).map(|()| String::new())
    }),
    ("clippy", clippy),
    ("docs", docs),
    ("deny", deny),
    ("other systems", client::check),
];

/// Time limit, in case a check hangs.
const MINUTES: u64 = 60;

/// Runs the checks until one fails. The output of cargo goes to the terminal.
pub(crate) fn run(workspace: &Workspace) -> Result<()> {
    let steps = workspace.steps()?;
    setup::install(workspace, &steps, &[Need::Lint])?;
    for (name, check) in CHECKS {
        println!("== {name}");
        let skipped = check(workspace, &steps, Deadline::in_minutes(MINUTES))?;
        if !skipped.is_empty() {
            println!("{skipped}");
        }
    }
    Ok(())
}

fn run_in_workspace(workspace: &Workspace, command: &mut Command, deadline: Deadline) -> Result<String> {
    command.current_dir(&workspace.root);
    run_command(&mut with_time_limit(command, deadline.at_most(Duration::MAX)))?;
    Ok(String::new())
}

fn format(workspace: &Workspace, _: &Steps, deadline: Deadline) -> Result<String> {
    run_in_workspace(workspace, cargo().args(["fmt", "--all", "--check"]), deadline)
}

fn clippy(workspace: &Workspace, _: &Steps, deadline: Deadline) -> Result<String> {
    let mut clippy = workspace.cargo("clippy");
    clippy.args(["--locked", "--workspace", "--all-targets", "--", "-Dwarnings"]);
    run_in_workspace(workspace, &mut clippy, deadline)
}

/// Builds the documentation, private items included: its readers are the developers.
fn docs(workspace: &Workspace, _: &Steps, deadline: Deadline) -> Result<String> {
    let mut docs = workspace.cargo("doc");
    docs.args(["--locked", "--workspace", "--no-deps", "--document-private-items"])
        .env("RUSTDOCFLAGS", "-Dwarnings");
    run_in_workspace(workspace, &mut docs, deadline)
}

/// Checks dependencies. It leaves out the advisory database, which needs the network each time.
fn deny(workspace: &Workspace, steps: &Steps, deadline: Deadline) -> Result<String> {
    let deny = deny::find_or_build(workspace, steps)?;
    let mut check = tool(deny);
    check.args(["--locked", "check", "bans", "licenses", "sources"]);
    run_in_workspace(workspace, &mut check, deadline)
}

#[cfg(test)]
mod tests {
    #[test]
    fn workflows_use_the_rust_version_of_the_workspace() {
        let version = env!("CARGO_PKG_RUST_VERSION");
        for workflow in [
            include_str!("../../../.github/workflows/ci.yaml"),
            include_str!("../../../.github/workflows/release.yaml"),
        ] {
            let images = workflow.lines().filter_map(|line| line.split_once(" rust:"));
            let mut tags = Vec::from_iter(images.map(|(_, tag)| tag));
            tags.dedup();
            assert_eq!(tags, [format!("{version}-bookworm")]);
        }
    }

    #[test]
    fn dockerfile_uses_the_rust_version_of_the_workspace() {
        let base = format!(
            "ARG BASE=docker.io/library/rust:{}.0-bookworm\n",
            env!("CARGO_PKG_RUST_VERSION")
        );
        assert!(
            include_str!("../../../deploy/Dockerfile").contains(&base),
            "{base}"
        );
    }

    #[test]
    fn core_keeps_each_ban_of_the_workspace() {
        let core = include_str!("../../../detector/core/.clippy.toml");
        let workspace = include_str!("../../../.clippy.toml");
        // The core depends on no other crate with banned functions.
        let bans: Vec<_> = workspace
            .lines()
            .filter(|line| line.contains("\"std::"))
            .collect();
        assert!(!bans.is_empty());
        for ban in bans {
            assert!(core.contains(ban), "detector/core/.clippy.toml lacks {ban}");
        }
    }
}
