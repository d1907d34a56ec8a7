//! `lab bench …`: measures on this machine what the project promises.

mod add_ons;
mod all_in_one;
mod api_server;
mod chaos;
pub mod connections;
pub mod cost;
pub mod cuts;
mod detection;
mod echo;
pub mod failover;
mod gaps;
pub mod goodbyes;
mod groups;
mod hang;
mod large_host;
mod networks;
mod overhead;
mod production;
mod returns;
mod row;
mod sick;
pub mod signals;
mod soak;
mod stateful;

use std::process::ExitCode;

use anyhow::{Result, bail, ensure};
use detector_bench::Report;
use serde_json::Value;
use xtask_options::{Bench, BenchOptions, Echo, FailoverOptions};

use crate::lab::Launcher;
use crate::mesh::AgentView;
use crate::options::required_detector;

/// Runs a bench that needs no guests.
pub fn run(options: &BenchOptions) -> Result<ExitCode> {
    let detector = || required_detector(options.detector.as_deref());
    match &options.bench {
        Bench::ApiServer(options) => api_server::run(options, detector()?),
        Bench::Chaos(options) => chaos::run(options, detector()?),
        Bench::Detection(options) => detection::run(options, detector()?),
        Bench::Echo(options) => echo::run(options, detector()?),
        Bench::Failover(options) if options.connections.is_some() => {
            connections::run(options, detector()?, |part, report| {
                part.measure(&Launcher::this(), report)
            })
        }
        Bench::Failover(options) => match &options.production {
            Some(series) => production::run(options, series, detector()?),
            None => failover::run(options, detector()?),
        },
        Bench::LargeHost(options) => large_host::run(options, detector()?),
        Bench::Overhead(options) => overhead::run(options, detector()?),
        Bench::Soak(options) => soak::run(options, detector()?),
        Bench::Stateful(options) => stateful::run(options, detector()?),
        Bench::Cost(_) | Bench::Signals(_) | Bench::Softirq(_) => {
            bail!("this bench boots guests: the program `guests` runs it")
        }
        Bench::Scale(_) => bail!("this bench is a simulation: the program `simulate` runs it"),
        Bench::Papers(_) | Bench::Peers(_) | Bench::Tradeoff(_) => {
            bail!("a program of tests/comparison runs this bench")
        }
    }
}

/// Runs one kind of `bench failover`. It fails after a false verdict, and still stores its samples.
fn run_failover(
    config: Value,
    wanted: &FailoverOptions,
    measure: impl FnOnce(&mut Report) -> Result<()>,
) -> Result<ExitCode> {
    detector_bench::run("failover", config, wanted.json.as_deref(), |report| {
        measure(report)?;
        ensure!(report.false_verdicts == 0, "a living node was declared dead");
        Ok(())
    })
}

/// Fails if the agent uses another echo route than `wanted`, as its figures would be wrong.
fn check_echo(wanted: Echo, agent: &AgentView) -> Result<()> {
    let (mode, reason) = (agent.echo_mode.as_str(), &agent.echo_reason);
    let fits = match wanted {
        Echo::Tc => ["tcx", "clsact"].contains(&mode),
        Echo::Xdp => ["xdp", "xdp-generic"].contains(&mode),
        Echo::User => mode == "user",
    };
    ensure!(fits, "the echo is {mode} instead of {}: {reason}", wanted.word());
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};

    use super::*;

    #[test]
    fn failover_fails_after_a_false_verdict() -> Result<()> {
        let matches = FailoverOptions::augment_args(Command::new("failover")).try_get_matches_from([""])?;
        let wanted = FailoverOptions::from_arg_matches(&matches)?;
        let with = |false_verdicts| {
            run_failover(Value::Null, &wanted, |report| {
                report.count("pods", 2);
                report.false_verdicts = false_verdicts;
                Ok(())
            })
        };
        with(0)?;
        assert!(with(1).is_err_and(|error| error.to_string().contains("declared dead")));
        Ok(())
    }
}
