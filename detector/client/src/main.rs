//! The program `kubectl-detector`: the commands of `detector cluster`, without agents and stewards.

mod completion;

use std::io::{self, Write as _};
use std::panic::resume_unwind;
use std::path::PathBuf;
use std::process::ExitCode;
use std::thread;

use anyhow::Context;
use clap::Command;
use detector_client::cluster;
use detector_options::usage;
use detector_support::runtime::small_runtime;
use detector_support::text;

fn command() -> Command {
    cluster::command()
        .name(cluster::PLUGIN)
        .about("Ask node-failure-detector about a cluster, over its API server")
        .version(env!("CARGO_PKG_VERSION"))
        .subcommand(completion::command())
}

/// The stack that Linux gives the main thread, in bytes. Windows gives it 1 MiB, which `check` can overflow.
const STACK: usize = 8 << 20;

#[expect(
    clippy::disallowed_methods,
    reason = "this thread takes the place of the main one"
)]
fn main() -> ExitCode {
    let thread = thread::Builder::new()
        .stack_size(STACK)
        .spawn(run)
        .context("cannot start a thread");
    let result = thread.and_then(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)));
    result.unwrap_or_else(|error| {
        let _nowhere_to_report = writeln!(io::stderr(), "{}", text::failure(error.as_ref()));
        ExitCode::FAILURE
    })
}

fn run() -> anyhow::Result<ExitCode> {
    let mut words = std::env::args_os();
    let program = words.next().map(PathBuf::from).unwrap_or_default();
    if program
        .file_stem()
        .is_some_and(|name| name == completion::PROGRAM)
    {
        let words: Vec<_> = words.map(|word| word.to_string_lossy().into_owned()).collect();
        return print(&completion::for_kubectl(command(), &words));
    }
    let matches = match usage::parse(command(), &Vec::from_iter(std::env::args_os())) {
        Ok(matches) => matches,
        Err(code) => return Ok(code),
    };
    if let Some(("completion", options)) = matches.subcommand() {
        return print(&completion::script(command(), options));
    }
    small_runtime()?.block_on(cluster::run(&matches))
}

fn print(text: &str) -> anyhow::Result<ExitCode> {
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error).context("standard output"),
        _ => Ok(ExitCode::SUCCESS),
    }
}
