//! No new connection through a Service fails, however long the real kube-proxy keeps the dead pods.

use std::time::Duration;

use anyhow::{Result, ensure};
use detector_lab::failover::await_alive;
use detector_lab::failover::connections::{Results, Scene};
use detector_lab::failover::gate::host;
use detector_lab::network::Network;
use detector_lab::options::{DetectorOptions, Options, ProxyMode};
use detector_lab::pods::agent_status;

use crate::{LIMIT, detector, optimised_detector, up};

/// Shorter than the default of `move-after`.
const PAUSE: Scene = Scene::gap(Duration::from_millis(500));
/// So long that the pods are replaced.
const GAP: Scene = Scene::gap(Duration::from_secs(2));

/// Plays the scene in a lab with these options, and fails if a new connection does.
fn run(scene: Scene, change: impl FnOnce(&mut Options)) -> Result<Results> {
    let mut options =
        Options::unique("redraws").with_detector(DetectorOptions::new(&detector(), "lan", "enforce"));
    change(&mut options);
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
    run(Scene::WITHOUT_API, |_| {}).map(drop)
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn no_connection_fails_beside_a_changing_service() -> Result<()> {
    for (mode, network) in [
        (ProxyMode::Nftables, Network::Routes),
        (ProxyMode::Iptables, Network::Routes),
        (ProxyMode::Nftables, Network::Flannel),
    ] {
        eprintln!("{mode:?}, {network:?}");
        run(Scene::BUSY, |options| {
            (options.proxy.mode, options.network) = (mode, network);
        })?;
    }
    Ok(())
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn no_connection_fails_while_stewards_wait_for_two_of_five() -> Result<()> {
    run(Scene::TWO_NODES, |options| options.real = 5).map(drop)
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn no_connection_fails_in_a_gap() -> Result<()> {
    run(PAUSE, |_| {})?;
    run(GAP, |_| {}).map(drop)
}

/// The ReplicaSet deletes its surplus pods, which exit up to a second before this kube-proxy removes them.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn no_connection_fails_until_a_gap_has_settled_beside_a_changing_service() -> Result<()> {
    let results = run(Scene { is_busy: true, ..GAP }, |_| {})?;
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
    let results = run(Scene::FULL, |options| options.detector = Some(detector))?;
    ensure!(results.endpoint_returns == 0, "dead endpoints were ready again");
    Ok(())
}
