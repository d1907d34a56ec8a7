//! The command line, and the commands that combine the other layers.

mod benches;
mod docs;
mod figures;
mod fuzz;
mod labs;
mod lint;
mod pages;
mod release;
mod test;

use anyhow::Result;
use clap::{Parser, Subcommand};
use xtask_options::{Bench, BenchOptions, DemoOptions, LabOptions, LabVerb};

use crate::builds::{build, image};
use crate::host::machine::{self, Level};
use crate::host::workspace::Workspace;
use crate::tools::setup;

/// Builds, checks and tests node-failure-detector.
#[derive(Parser)]
#[command(name = "cargo xtask")]
pub(crate) struct Cli {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Cuts the power of a host in a real cluster, and shows a timeline of the reaction
    Demo(DemoOptions),
    /// Runs the quick tests, or all tests with --all
    Test(test::Options),
    /// Installs the tools that the other commands need, and names those that it cannot install
    Setup,
    /// Builds the kernel programs, then the detector, which contains them
    Build(build::Options),
    /// Builds the container image of agents and stewards
    Image(image::Options),
    /// Builds all files of a release: programs, image, SBOM, checksums, and the manifest for krew
    Release(release::Options),
    /// Checks format, pages, alert rules, clippy, documentation, dependencies, and the client for macOS and Windows
    Lint,
    /// Runs a Kubernetes cluster in namespaces of this machine until you take it down
    Lab(LabOptions),
    /// Measures the detector on this machine
    Bench(BenchOptions),
    /// Measures all that the README and the page of figures show, in over an hour; a second run resumes
    Figures,
    /// Writes the generated files: the manual's tables, the chart's options, and the manifests
    Docs,
    /// Searches for input that breaks a rule of tests/fuzz
    Fuzz(fuzz::Options),
}

impl Task {
    /// The requirements of the task.
    fn level(&self) -> Level {
        match self {
            Self::Demo(options) if options.needs_cluster() => Level::Databases,
            Self::Demo(_) => Level::Root,
            Self::Figures => Level::Databases,
            Self::Test(options) => options.level(),
            Self::Lab(options) if matches!(options.verb, LabVerb::Up(_)) => Level::Apt,
            Self::Bench(BenchOptions { bench, .. }) => match bench {
                Bench::Chaos(chaos) if !chaos.planned.maintenance => Level::Databases,
                Bench::Stateful(_) => Level::Databases,
                _ if bench.needs_cluster() || bench.needs_guests() => Level::Apt,
                _ if bench.is_simulation() => Level::Linux,
                _ => Level::Root,
            },
            Self::Setup
            | Self::Build(_)
            | Self::Image(_)
            | Self::Release(_)
            | Self::Lint
            | Self::Docs
            | Self::Lab(_)
            | Self::Fuzz(_) => Level::Linux,
        }
    }
}

/// Runs a task. Gives false if a test failed.
pub(crate) fn run(Cli { task }: &Cli) -> Result<bool> {
    machine::check(task.level())?;
    let workspace = Workspace::find()?;
    match task {
        Task::Test(options) => return test::run(&workspace, options),
        Task::Fuzz(options) => return fuzz::run(&workspace, options),
        Task::Figures => return figures::measure(&workspace),
        Task::Demo(options) => labs::demo(&workspace, options),
        Task::Lab(options) => labs::lab(&workspace, options),
        Task::Bench(options) => labs::bench(&workspace, options),
        Task::Docs => docs::write(&workspace),
        Task::Setup => setup::run(&workspace),
        Task::Build(options) => build::run(&workspace, options),
        Task::Image(options) => image::run(&workspace, options),
        Task::Release(options) => release::run(&workspace, options),
        Task::Lint => lint::run(&workspace),
    }?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::{Cli, Level};

    #[test]
    fn commands_need_only_what_they_use() -> Result<(), clap::Error> {
        for (line, level) in [
            ("image", Level::Linux),
            ("test --no-labs", Level::Linux),
            ("test --comparison", Level::Linux),
            ("test quorum", Level::Databases),
            ("bench scale", Level::Linux),
            ("demo --without-kubernetes", Level::Root),
            ("bench detection", Level::Root),
            ("lab up", Level::Apt),
            ("test --vm", Level::Apt),
            ("bench chaos --maintenance", Level::Apt),
            ("bench chaos", Level::Databases),
            ("demo", Level::Databases),
            ("test", Level::Databases),
        ] {
            let cli = Cli::try_parse_from(["xtask"].into_iter().chain(line.split(' ')))?;
            assert_eq!(cli.task.level(), level, "{line}");
        }
        Ok(())
    }
}
