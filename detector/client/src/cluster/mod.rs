//! `detector cluster`: answers about a cluster from a laptop, over the API server alone. The program
//! `kubectl-detector` has the same commands, as a plugin of kubectl.
//!
//! Each subcommand has a module with its options, its IO and its text. [`plan`] and [`give_back`] also run in a steward's pod.

mod check;
mod drill;
mod explain;
mod fence;
mod forget;
pub mod give_back;
pub mod plan;
mod report;
mod score;
mod status;
mod uninstall;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{ArgMatches, Command};

use crate::access;
use crate::read::api::ClusterApi;
pub use crate::tell::impact::{Reason, State as NodeState};
pub use crate::tell::story::advice;
use crate::terminal::is_closed_pipe;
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
        .subcommand(plan::plugin::command())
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

async fn run_subcommand(matches: &ArgMatches) -> anyhow::Result<ExitCode> {
    // Saved lists need no access to a cluster.
    if let Some(("plan", options)) = matches.subcommand()
        && let Some(plan) = plan::plugin::from_files(options)?
    {
        return plan::plugin::show(&plan);
    }
    let api = ClusterApi::connect(matches).await;
    match matches.subcommand() {
        Some(("check", options)) => check::run(&api?, options).await,
        Some(("drill", options)) => drill::run(&api?, options).await,
        Some(("fence", options)) => fence::run(&api?, options).await,
        Some(("forget", options)) => forget::run(&api?, options).await,
        Some(("give-back", _)) => give_back::show(&api?).await,
        // These can read a file instead, so a missing configuration is their error.
        Some(("explain", options)) => explain::run(api, options).await,
        Some(("report", options)) => report::run(api, options).await,
        Some(("score", options)) => score::run(api, options).await,
        Some(("plan", options)) => plan::plugin::run(&api?, options).await,
        Some(("status", options)) => status::run(&api?, options).await,
        Some(("uninstall", options)) => uninstall::run(&api?, options).await,
        _ => anyhow::bail!("unknown subcommand"),
    }
}
