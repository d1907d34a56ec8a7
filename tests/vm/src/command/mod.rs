//! The commands of the program `guests`, with one file for each.
#![expect(
    clippy::print_stdout,
    reason = "the commands print tables for the user, and a last line for xtask"
)]

mod cost;
mod count;
mod programs;
mod signals;
mod softirq;
mod test;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::str::FromStr as _;

use anyhow::{Context, Result, bail};
use detector_lab::bench::connections;
use detector_lab::cache::Cache;
use detector_lab::progress::Progress;
use xtask_options::{Bench, BenchOptions};

use self::programs::BuiltPrograms;
pub use self::test::TestOptions;
use crate::cluster;
use crate::kernel::{Kernel, Line};

/// Runs a bench that needs guests. Consoles are kept below `folder`.
pub fn bench(options: &BenchOptions, folder: &Path) -> Result<ExitCode> {
    let programs = BuiltPrograms::beside_this(options.detector.as_deref())?;
    let folder = create_folder(folder)?;
    match &options.bench {
        Bench::Cost(options) => cost::bench(options, &programs, &folder),
        Bench::Failover(options) => connections::run(options, programs.detector(), |part, report| match part
            .scene
            .guest
        {
            Some(_) => cluster::connections::measure(
                part,
                &test::lab_programs(&programs)?,
                &folder.join(&part.name),
                report,
            ),
            None => part.measure(&programs.launcher()?, report),
        }),
        Bench::Signals(options) => signals::bench(options, &programs, &folder),
        Bench::Softirq(options) => softirq::bench(options, &programs, &folder),
        _ => bail!("this bench boots no guests: the program `lab` runs it"),
    }
}

/// Runs the checks. The last line has the format of Rust's test harness. Results and consoles are kept below
/// `folder`.
///
/// # Errors
/// If no check could be started. A later error counts as a failed check.
pub fn test(options: &TestOptions, folder: &Path) -> Result<ExitCode> {
    test::run(options, &create_folder(folder)?)
}

/// Creates the folder, and returns its absolute path. QEMU and the guests need this path.
fn create_folder(folder: &Path) -> Result<PathBuf> {
    fs::create_dir_all(folder).with_context(|| format!("cannot create folder {}", folder.display()))?;
    folder
        .canonicalize()
        .with_context(|| folder.display().to_string())
}

/// Returns the newest kernel of the line with this name, from the cache or from Debian.
fn kernel(name: &str, progress: &mut Progress) -> Result<Kernel> {
    let line = Line::from_str(name).map_err(anyhow::Error::msg)?;
    Kernel::find(line, &Cache::open()?, progress)
}
