//! `detector cluster check`: whether a cluster is suitable, and what is wrong with an installation.
//!
//! ```text
//!  API server ─▶ read (IO) ─▶ Facts ─▶ rules (the other files) ─▶ Findings ─▶ text, JSON, exit code
//! ```

mod enforce;
mod evacuation;
mod facts;
mod finding;
mod force;
mod gate;
mod installed;
mod leaders;
mod metallb;
mod nodes;
mod pod_ranges;
mod read;
mod rehearsal;
mod webhooks;
mod zones;

use std::process::ExitCode;

use clap::{ArgMatches, Command};

use crate::read::api::ClusterApi;
use crate::terminal::{output, print};
use detector_options::is_json;
use facts::Facts;
use finding::{Finding, render, worst};

pub(super) fn command() -> Command {
    Command::new("check")
        .about("Check a cluster before and after the installation. The exit code is 1 if something is missing, and 2 if the detector cannot work.")
        .arg(output())
}

pub(super) async fn run(api: &ClusterApi, options: &ArgMatches) -> anyhow::Result<ExitCode> {
    let findings = diagnose(&read::read(api).await?);
    print(&if is_json(options) {
        format!(
            "{}\n",
            detector_support::text::json(&serde_json::to_string_pretty(&findings)?)
        )
    } else {
        render(&findings)
    })?;
    Ok(ExitCode::from(worst(&findings) as u8))
}

fn diagnose(facts: &Facts) -> Vec<Finding> {
    let mut findings = nodes::findings(facts);
    findings.extend(pod_ranges::finding(facts));
    findings.extend(zones::finding(facts));
    findings.extend(leaders::finding(facts));
    findings.extend(metallb::finding(facts));
    findings.extend(installed::findings(facts));
    findings.extend(evacuation::findings(facts));
    findings.extend(force::findings(facts));
    findings.extend(gate::findings(facts));
    findings.extend(enforce::finding(facts, &findings));
    findings
}

#[cfg(test)]
mod tests;
