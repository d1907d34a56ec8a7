//! Tests with a real control plane. Those in `scenarios` share a cluster, and each of the others starts its own.
#![expect(
    clippy::disallowed_methods,
    reason = "these tests do IO: they read clocks and wait"
)]

mod add_ons;
mod admission;
mod balancers;
mod chart;
mod commands;
mod connections;
mod evacuation;
mod failover;
mod fence;
mod firewall;
mod gaps;
mod groups;
mod kubeconfigs;
mod lab;
mod laptop;
mod large;
mod learning;
mod maintenance;
mod neighbours;
mod networks;
mod no_api_server;
mod oldest;
mod outages;
mod pause;
mod plan;
mod platforms;
mod redraws;
mod rehearsal;
mod repairs;
mod scenarios;
mod score;
mod shared;
mod specs;
mod spread;
mod taints;
mod two_nodes;
mod uninstall;
mod upgrade;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use detector_lab::lab::{Lab, Launcher};
use detector_lab::options::{DetectorOptions, EnvVar, Options};
use detector_lab::progress::Progress;
use detector_lab::wait::until;

/// Limit for each wait. A busy machine may be slow, and this is no failure.
const LIMIT: Duration = Duration::from_secs(60);

/// What stewards need beside `deploy/base` for the option `rebalance`.
const REBALANCE_RIGHTS: &str = include_str!("../../../../deploy/rebalance/rights.yaml");

fn rebalance() -> EnvVar {
    EnvVar::new("DETECTOR_REBALANCE", "on")
}

/// The detector with its kernel programs, as xtask built it.
fn detector() -> PathBuf {
    let beside = || Path::new(env!("CARGO_BIN_EXE_lab")).with_file_name("detector");
    std::env::var_os("DETECTOR_BIN").map_or_else(beside, PathBuf::from)
}

/// The detector for labs that use up the CPUs, in which unoptimised stewards fall many seconds behind. Only
/// `cargo xtask test --all` builds it; other runs get [`detector`].
fn optimised_detector() -> PathBuf {
    std::env::var_os("DETECTOR_OPTIMISED").map_or_else(detector, PathBuf::from)
}

fn agents_and_stewards(mode: &str) -> DetectorOptions {
    let mut options = DetectorOptions::new(&detector(), "lan", mode);
    options.steward_env.push(rebalance());
    options
}

/// Repeats a check until it passes, and returns its last error if it never does. It is for facts that follow their
/// cause with a delay.
fn eventually(mut check: impl FnMut() -> Result<()>) -> Result<()> {
    let mut last = Ok(());
    let waited = until("the check passes", LIMIT, || {
        last = check();
        Ok(last.is_ok())
    });
    last.and(waited)
}

fn up(options: &Options) -> Result<Lab> {
    let launcher = Launcher::program(env!("CARGO_BIN_EXE_lab"));
    let lab = Lab::up(options, &launcher, &mut Progress::terminal())?;
    let detector = options.detector.as_ref();
    if detector.is_some_and(|detector| detector.steward_env.contains(&rebalance())) {
        lab.apply(REBALANCE_RIGHTS)?;
    }
    Ok(lab)
}
