//! `detector cluster`: answers about a cluster from a laptop, over the API server alone. The program
//! `kubectl-detector` has the same commands, as a plugin of kubectl.
//!
//! Each subcommand has a file with its options, its IO and its text. [`api`] is their common way to the API server.

pub mod api;
mod check;
mod drill;
mod explain;
mod fence;
#[cfg(test)]
mod fixture;
mod forget;
mod gates;
mod give_back;
mod host_reports;
mod impact;
mod incident_list;
mod incident_parts;
mod installation;
#[cfg(test)]
mod manual;
mod outage;
mod paragraph;
mod plan;
mod report;
mod score;
mod status;
mod story;
mod taints;
mod uninstall;

use std::io::{self, IsTerminal as _, Write as _};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use clap::{Arg, ArgAction, ArgMatches, Command};

use crate::access;
use api::ClusterApi;
use detector_support::text;
pub use impact::{Reason, State as NodeState};
pub use story::advice;
pub use uninstall::hosts::daemon_set as cleanup_daemon_set;

/// Name of a program that is the plugin of kubectl.
pub const PLUGIN: &str = "kubectl-detector";

/// Defines the subcommand and its own subcommands.
#[must_use]
pub fn command() -> Command {
    Command::new("cluster")
        .about("Ask about a cluster, over its API server. As a plugin of kubectl: kubectl detector")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .args(access::options())
        .subcommand(check::command())
        .subcommand(drill::command())
        .subcommand(explain::command())
        .subcommand(fence::command())
        .subcommand(forget::command())
        .subcommand(give_back::command())
        .subcommand(plan::command())
        .subcommand(report::command())
        .subcommand(score::command())
        .subcommand(status::command())
        .subcommand(uninstall::command())
}

/// Inserts the word `cluster` if kubectl has started the program `detector` as its plugin.
pub fn arguments(mut words: Vec<std::ffi::OsString>) -> Vec<std::ffi::OsString> {
    let program = words.first().map(PathBuf::from).unwrap_or_default();
    if program
        .file_stem()
        .is_some_and(|name| name == PLUGIN || name == "kubectl_detector")
    {
        words.insert(1, "cluster".into());
    }
    words
}

/// Runs a subcommand.
///
/// # Errors
/// The API server does not answer, or refuses the request.
pub async fn run(matches: &ArgMatches) -> anyhow::Result<ExitCode> {
    let ended = run_subcommand(matches).await;
    let changes_cluster = matches!(
        matches.subcommand_name(),
        Some("drill" | "fence" | "forget" | "give-back" | "uninstall")
    );
    if !changes_cluster && ended.as_ref().is_err_and(is_closed_pipe) {
        return Ok(ExitCode::SUCCESS);
    }
    ended
}

/// Whether the reader of the output needs no more of it, as `head` does after some lines.
fn is_closed_pipe(error: &anyhow::Error) -> bool {
    let error: Option<&io::Error> = error.downcast_ref();
    error.is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}

async fn run_subcommand(matches: &ArgMatches) -> anyhow::Result<ExitCode> {
    // Saved lists need no access to a cluster.
    if let Some(("plan", options)) = matches.subcommand()
        && let Some(plan) = plan::from_files(options)?
    {
        return plan::show(&plan);
    }
    let api = ClusterApi::connect(matches).await;
    match matches.subcommand() {
        Some(("check", options)) => check::run(&api?, options).await,
        Some(("drill", options)) => drill::run(&api?, options).await,
        Some(("fence", options)) => fence::run(&api?, options).await,
        Some(("forget", options)) => forget::run(&api?, options).await,
        Some(("give-back", _)) => give_back::run(&api?).await,
        // These can read a file instead, so a missing configuration is their error.
        Some(("explain", options)) => explain::run(api, options).await,
        Some(("report", options)) => report::run(api, options).await,
        Some(("score", options)) => score::run(api, options).await,
        Some(("plan", options)) => plan::run(&api?, options).await,
        Some(("status", options)) => status::run(&api?, options).await,
        Some(("uninstall", options)) => uninstall::run(&api?, options).await,
        _ => anyhow::bail!("unknown subcommand"),
    }
}

/// The option `--output`. [`detector_options::is_json`] reads it.
fn output() -> Arg {
    detector_options::output("text")
        .short('o')
        .help("Format of the answer: text or json")
}

/// The option `--yes`. [`confirm`] reads it.
fn yes() -> Arg {
    Arg::new("yes")
        .long("yes")
        .short('y')
        .action(ArgAction::SetTrue)
        .help("Answer yes to all questions. Without a terminal, this is necessary.")
}

/// Asks the user, unless `--yes` is given.
///
/// # Errors
/// There is no terminal for the question.
fn confirm(options: &ArgMatches, question: &str) -> anyhow::Result<bool> {
    if options.get_flag("yes") {
        return Ok(true);
    }
    anyhow::ensure!(
        io::stdin().is_terminal(),
        "{question} Standard input is no terminal: give --yes if you agree"
    );
    let mut errors = io::stderr().lock();
    write!(errors, "{} (y/N) ", text::clean(question)).context("standard error")?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).context("standard input")?;
    Ok(["y", "yes"].contains(&answer.trim().to_ascii_lowercase().as_str()))
}

/// Writes text to standard output, without characters that change the terminal.
fn print(text: &str) -> anyhow::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text::clean(text).as_bytes())
        .and_then(|()| out.flush())
        .context("standard output")
}

/// Writes each line of a text to standard error, as a warning.
fn warn(text: &str) {
    text.lines()
        .for_each(|line| print_error(&format!("warning: {line}")));
}

/// Writes a line to standard error. It ignores a failure, as nothing else can be done.
fn print_error(line: &str) {
    let _ignored = writeln!(io::stderr().lock(), "{}", text::clean(line));
}

#[expect(
    clippy::disallowed_methods,
    reason = "a user waits for a change in the cluster"
)]
async fn pause(length: Duration) {
    tokio::time::sleep(length).await;
}
