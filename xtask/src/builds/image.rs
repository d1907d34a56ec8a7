//! `cargo xtask image`: builds the container image of agents and stewards.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use clap::Args;
use xtask_options::Arch;

use crate::builds::build;
use crate::command::{capture, tool};
use crate::host::steps::Steps;
use crate::host::workspace::{Profile, Workspace};

const EXPECTED: Duration = Duration::from_secs(1);

#[derive(Args)]
pub(crate) struct Options {
    /// File for the image, an OCI archive; default: target/node-failure-detector-ARCH.tar
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Architectures of the hosts, such as amd64,arm64; default: that of this machine
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [Arch::HOST], hide_default_value = true)]
    arch: Vec<Arch>,
}

/// Builds the optimised detector and its image, and prints the path of the image.
#[expect(clippy::print_stdout, reason = "scripts read the path")]
pub(crate) fn run(workspace: &Workspace, options: &Options) -> Result<()> {
    let steps = workspace.steps()?;
    let build = |&arch| build::build_detector(workspace, &steps, Profile::Release, arch);
    let detectors = options.arch.iter().map(build).collect::<Result<Vec<_>>>()?;
    let names: Vec<_> = options.arch.iter().map(|arch| arch.name()).collect();
    let output = match &options.output {
        Some(output) => output.clone(),
        None => workspace
            .target
            .join(format!("node-failure-detector-{}.tar", names.join("-"))),
    };
    write(workspace, &steps, &detectors, &output)?;
    println!("{}", output.display());
    Ok(())
}

/// Writes one image with a detector for each architecture.
pub(crate) fn write(
    workspace: &Workspace,
    steps: &Steps,
    detectors: &[PathBuf],
    output: &Path,
) -> Result<()> {
    let writer = build::build_programs(workspace, steps, &["image"], Profile::Dev)?;
    let mut write = tool(writer);
    for detector in detectors {
        write.arg("--detector").arg(detector);
    }
    write.arg("--output").arg(output);
    // Sources without a repository have no commit.
    if let Ok((commit, time)) = last_commit(&workspace.root) {
        write.args(["--commit", &commit, "--time", &time]);
    }
    steps.run("image", EXPECTED, |log| log.run(&mut write))
}

/// Id and time of the last commit. The id says if the sources were changed since.
fn last_commit(root: &Path) -> Result<(String, String)> {
    let git = |arguments: &[&str]| -> Result<String> {
        let output = capture(tool("git").args(arguments).current_dir(root))?;
        Ok(output.trim().to_owned())
    };
    Ok((
        git(&["describe", "--always", "--dirty", "--abbrev=40", "--exclude=*"])?,
        git(&["show", "--no-patch", "--format=%cI", "HEAD"])?,
    ))
}
