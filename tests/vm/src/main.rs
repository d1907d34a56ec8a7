//! The program `guests`: benches and checks in guests with other kernels. xtask builds it, and passes on the
//! user's arguments.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use detector_vm::command::{self, TestOptions};
use xtask_options::BenchOptions;

/// Folder in the checkout. It does not depend on the current folder.
const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/guests");

/// Boots guests with other kernels under QEMU.
#[derive(Parser)]
#[command(name = "guests")]
struct Cli {
    /// Folder for results and consoles
    #[arg(long, value_name = "DIR", default_value = FOLDER, global = true)]
    folder: PathBuf,
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Runs the benches that need guests: cost, signals, softirq, and a scene of failover
    Bench(BenchOptions),
    /// Runs the checks of this checkout on other kernels
    Test(TestOptions),
}

fn main() -> ExitCode {
    let Cli { folder, task } = Cli::parse();
    let outcome = match task {
        Task::Bench(options) => command::bench(&options, &folder),
        Task::Test(options) => command::test(&options, &folder),
    };
    outcome.unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::FAILURE
    })
}
