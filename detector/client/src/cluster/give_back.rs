//! `detector cluster give-back`: returns the handed-over pods by hand, for example while no steward runs.

use std::process::ExitCode;

use clap::Command;

use super::api::ClusterApi;
use super::print;
use crate::kube::give_back;

pub(super) fn command() -> Command {
    Command::new("give-back").about(give_back::ABOUT)
}

pub(super) async fn run(api: &ClusterApi) -> anyhow::Result<ExitCode> {
    print(&format!("{}\n", give_back::text(&give_back::run(api).await?)))?;
    Ok(ExitCode::SUCCESS)
}
