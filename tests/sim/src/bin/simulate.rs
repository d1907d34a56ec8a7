//! The program `simulate`: runs the benches that need no machine but a processor. xtask passes the user's arguments on.

use std::io::Write as _;
use std::process::ExitCode;

use clap::Parser;
use detector_sim::bench::{firewall, groups, scale};
use xtask_options::{Bench, BenchOptions};

#[derive(Parser)]
#[command(name = "simulate")]
enum Cli {
    /// Measures in the simulation
    Bench(BenchOptions),
}

fn main() -> ExitCode {
    let Cli::Bench(options) = Cli::parse();
    let outcome = match &options.bench {
        Bench::Scale(options) if options.firewall.is_some() => firewall::run(options),
        Bench::Scale(options) if options.groups => groups::run(options),
        Bench::Scale(options) => scale::run(options),
        _ => Err(anyhow::anyhow!("this program runs only `bench scale`")),
    };
    match outcome {
        Ok(code) => code,
        Err(error) => {
            let _ignored = writeln!(std::io::stderr(), "error: {error:#}");
            ExitCode::FAILURE
        }
    }
}
