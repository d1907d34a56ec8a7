//! Where the peers cannot decide, a roll call through the API server tells a death from a partition. Each test plays one round
//! of a scene of the bench, and has the same goals.

use std::time::Duration;

use anyhow::{Result, ensure};
use clap::ValueEnum as _;
use detector_lab::failover::connections::outage::Stage;
use detector_lab::lab::Launcher;
use detector_lab::options::DetectorOptions;
use xtask_options::scenes::ConnectionScene;

use crate::optimised_detector;

fn play(name: &str) -> Result<()> {
    let row = ConnectionScene::from_str(name, false).map_err(anyhow::Error::msg)?;
    let detector = DetectorOptions::new(&optimised_detector(), "lan", "enforce");
    let mut stage = Stage::up(
        &row,
        detector,
        false,
        &Launcher::program(env!("CARGO_BIN_EXE_lab")),
    )?;
    let findings = stage.play(Duration::ZERO)?;
    eprintln!("{name}: {findings}");
    ensure!(findings.misses().is_empty(), "missed: {:?}", findings.misses());
    stage.down()
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn one_of_two_is_replaced_in_seconds() -> Result<()> {
    play("one_of_two")
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn second_of_three_is_replaced_in_seconds() -> Result<()> {
    play("second_of_three")
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn two_of_four_are_replaced_in_seconds() -> Result<()> {
    play("two_of_four")
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn each_workload_gets_a_pod_when_three_of_five_die() -> Result<()> {
    play("three_of_five")
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn split_of_two_nodes_changes_nothing() -> Result<()> {
    play("split_two")
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn split_of_four_nodes_changes_nothing() -> Result<()> {
    play("split_four")
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn split_of_two_nodes_with_frozen_connections_changes_no_pod() -> Result<()> {
    play("frozen_two")
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn split_of_four_nodes_with_frozen_connections_changes_no_pod() -> Result<()> {
    play("frozen_four")
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn control_plane_that_is_cut_off_does_no_harm() -> Result<()> {
    play("cut_off_alone")
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn control_plane_that_is_cut_off_with_a_worker_does_no_harm() -> Result<()> {
    play("cut_off_with_worker")
}
