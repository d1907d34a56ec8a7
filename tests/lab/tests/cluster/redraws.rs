//! No new connection through a Service fails, however long the real kube-proxy keeps the dead pods.

use std::time::Duration;

use anyhow::{Result, ensure};
use clap::ValueEnum as _;
use detector_lab::failover::await_alive;
use detector_lab::failover::connections::{Results, Scene, options};
use detector_lab::failover::gate::host;
use detector_lab::options::{DetectorOptions, Options};
use detector_lab::pods::agent_status;
use xtask_options::scenes::{ConnectionScene, Fault};

use crate::{LIMIT, detector, optimised_detector, up};

/// Shorter than the default of `move-after`.
const PAUSE: Fault = Fault::Gap(Duration::from_millis(500));
/// So long that the pods are replaced.
const GAP: Fault = Fault::Gap(Duration::from_secs(2));

/// Plays a scene of the bench with these changes, and fails if a new connection does.
fn run(name: &str, change: impl FnOnce(&mut Scene, &mut Options)) -> Result<Results> {
    let row = ConnectionScene::from_str(name, false).map_err(anyhow::Error::msg)?;
    let mut scene = Scene::from(&row);
    let mut options = options(&row).with_detector(DetectorOptions::new(&detector(), "lan", "enforce"));
    change(&mut scene, &mut options);
    let lab = up(&options)?;
    scene.deploy(&lab)?;
    await_alive(&lab, LIMIT)?;
    let results = scene.play(&lab, Duration::ZERO)?;
    let status = agent_status(&lab, &host(&lab, "node-1")?)?;
    let redraws = status.get("redraws").cloned().unwrap_or_default();
    eprintln!("{results}\n{redraws}");
    for (name, tally) in &results.clients {
        ensure!(tally.sent > 0 && tally.failed.is_empty(), "{name}: {tally:?}");
    }
    ensure!(
        redraws.get("redrawn").is_some_and(|count| count != 0),
        "no request has drawn a dead pod"
    );
    lab.down().map(|()| results)
}

#[test]
#[ignore = "required: .ci/run"]
fn no_connection_fails_while_the_api_server_is_stopped() -> Result<()> {
    run("without_api", |_, _| {}).map(drop)
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn no_connection_fails_beside_a_changing_service() -> Result<()> {
    for name in ["busy", "iptables", "flannel"] {
        eprintln!("{name}");
        run(name, |_, _| {})?;
    }
    Ok(())
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn no_connection_fails_while_stewards_wait_for_two_of_five() -> Result<()> {
    run("two_of_five", |_, _| {}).map(drop)
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn no_connection_fails_in_a_gap() -> Result<()> {
    run("quiet", |scene, _| scene.fault = PAUSE)?;
    run("quiet", |scene, _| scene.fault = GAP).map(drop)
}

/// The ReplicaSet deletes its surplus pods, which exit up to a second before this kube-proxy removes them.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn no_connection_fails_until_a_gap_has_settled_beside_a_changing_service() -> Result<()> {
    let results = run("busy", |scene, _| scene.fault = GAP)?;
    ensure!(
        results.timeline.created.is_some(),
        "no pod was replaced, so there was no surplus"
    );
    Ok(())
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn no_connection_fails_with_thirty_services() -> Result<()> {
    let detector = DetectorOptions::new(&optimised_detector(), "lan", "enforce");
    let results = run("full", |_, options| options.detector = Some(detector))?;
    ensure!(results.endpoint_returns == 0, "dead endpoints were ready again");
    Ok(())
}
