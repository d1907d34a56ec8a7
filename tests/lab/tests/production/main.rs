//! Deaths in clusters that have what production clusters have: webhooks, a control plane on the nodes, workloads that
//! cannot move, databases. Each test has a lab of its own. The tests check what comes of the pods, and that `explain` says the
//! same. `bench failover --production` measures the times.

mod all_in_one;
mod chaos;
mod databases;
mod detaches;
mod gate;
mod leaders;
mod locks;
mod preemption;
mod redis;
mod reports;
mod webhooks;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use detector_lab::failover::production::{self, Outcome, Programs, Scenario, Trial};
use detector_lab::failover::timeline;
use detector_lab::lab::{Lab, Launcher};

/// Limit for each wait. A busy machine may be slow, and this is no failure.
const LIMIT: Duration = Duration::from_secs(60);

const LAB: &str = env!("CARGO_BIN_EXE_lab");

fn detector() -> PathBuf {
    std::env::var_os("DETECTOR_BIN").map_or_else(|| Path::new(LAB).with_file_name("detector"), PathBuf::from)
}

/// Only `cargo xtask test --all` builds it; other runs get [`detector`].
fn optimised_detector() -> PathBuf {
    std::env::var_os("DETECTOR_OPTIMISED").map_or_else(detector, PathBuf::from)
}

fn up(scenario: Scenario) -> Result<Lab> {
    let programs = Programs {
        launcher: Launcher::program(LAB),
        webhook: env!("CARGO_BIN_EXE_webhook").as_ref(),
        detector: &detector(),
    };
    production::up(scenario.control_plane, &programs, "lan")
}

/// Whether Kubernetes has lost this node.
fn is_lost(lab: &Lab, node: &str) -> Result<bool> {
    let ready = r#"jsonpath={.status.conditions[?(@.type=="Ready")].status}"#;
    Ok(lab.kubectl(&["get", "node", node, "-o", ready])?.trim() == "Unknown")
}

/// Starts a lab, cuts the victim's power, and checks that its pods of nginx get Ready replacements.
fn recover(scenario: Scenario) -> Result<(Lab, Outcome)> {
    let lab = up(scenario)?;
    let outcome = recover_in(&lab, scenario)?;
    Ok((lab, outcome))
}

fn recover_in(lab: &Lab, scenario: Scenario) -> Result<Outcome> {
    let outcome = Trial::prepare(lab, scenario)?.cut(LIMIT)?;
    eprintln!("{:?}", outcome.timeline);
    for record in &outcome.records {
        let (at, steward) = (timeline::ms(outcome.cut.started, record), &record.steward);
        eprintln!(
            "{at:>6.0} ms, steward on {steward}, about {}: {:?}",
            record.node, record.step
        );
    }
    ensure!(
        outcome.timeline.false_verdicts == 0,
        "a healthy node was declared dead"
    );
    ensure!(
        outcome.timeline.ready.is_some(),
        "no Ready replacements within {LIMIT:?}"
    );
    Ok(outcome)
}
