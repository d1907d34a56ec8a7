//! `cargo xtask`: builds, checks and tests the project, and starts its labs. It has few dependencies, so
//! cargo builds it in seconds. Labs and guests are programs of their own.
//!
//! Each layer uses only those before it: [`host`], [`tools`], [`builds`], [`checks`] and [`tasks`].
#![expect(
    clippy::disallowed_methods,
    clippy::print_stdout,
    reason = "a build tool does IO, and reports to the terminal"
)]

mod builds;
mod checks;
mod host;
mod tasks;
mod tools;

use std::process::ExitCode;

use clap::Parser as _;
use xtask_ebpf::command;

fn main() -> ExitCode {
    match tasks::run(&tasks::Cli::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}
