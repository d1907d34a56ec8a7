//! Tests with real agents and stewards. Each process runs on a host of its own, with a static roster. No test
//! here needs a Kubernetes control plane.
#![expect(
    clippy::disallowed_methods,
    reason = "these tests do IO: they read clocks and wait"
)]

mod dead_neighbours;
mod environment;
mod floods;
mod full_uplink;
mod gossip;
mod key;
mod leftovers;
mod missing_features;
mod netns;
mod replays;
mod shared;
mod slow_systemd;

use std::time::Duration;

use anyhow::Result;
use detector_lab::mesh::{Mesh, MeshOptions, dead_evidence};

/// Limit for a verdict. A verdict takes a fraction of a second, but the machine may be busy with other tests.
const VERDICT_LIMIT: Duration = Duration::from_secs(20);
/// Limit for everything that takes a few seconds by design. An emulated guest on a slow machine can need a
/// minute.
const WAIT_LIMIT: Duration = Duration::from_secs(240);
/// Time in which every wrong verdict would have come. It is longer than a dozen windows.
const FALSE_VERDICT_TIME: Duration = Duration::from_secs(2);

fn options(nodes: u8) -> Result<MeshOptions> {
    MeshOptions::for_test(nodes, env!("CARGO_BIN_EXE_lab"))
}

/// All `Dead` verdicts, as pairs of steward and node.
fn deaths(mesh: &mut Mesh) -> Result<Vec<(String, String)>> {
    let entries = mesh
        .entries()?
        .iter()
        .filter(|entry| dead_evidence(entry).is_some());
    let mut deaths: Vec<_> = entries
        .map(|entry| (entry.steward.clone(), entry.node.clone()))
        .collect();
    deaths.sort();
    Ok(deaths)
}

/// Cuts the power of a node. Checks that every steward declares this node dead, and no other node.
fn cut_and_check_verdicts(mesh: &mut Mesh, node: &str) -> Result<()> {
    mesh.cut_for_all(node, VERDICT_LIMIT)?;
    assert_eq!(mesh.false_verdicts()?, []);
    Ok(())
}
