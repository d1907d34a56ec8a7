//! `bench scale --firewall`: the load on the API server while a firewall parts two halves of a cluster, which both reach it.

use std::process::ExitCode;

use anyhow::{Result, ensure};
use detector_core::verdict::Verdict;
use serde_json::json;
use xtask_options::ScaleOptions;

use crate::cluster::{Fault, SECOND, Setup};
use crate::network::FIREWALLED;
use crate::scenario::{SETTLED, settled};

/// Returns the requests of agents and stewards in each second, and the number of `Dead` verdicts. The halves ignore the zones,
/// which is the worst case: some hosts then have all their observers on the other side.
#[must_use]
pub fn measure(seed: u64, nodes: u32, seconds: u64) -> (Vec<u64>, usize) {
    let setup = Setup {
        replicas: Some(nodes as usize),
        has_small_rosters: true,
        ..Setup::new(seed, nodes)
    };
    let mut cluster = settled(setup, 0.0);
    cluster.at(
        SETTLED,
        Fault::Partition((0..nodes).step_by(2).collect(), FIREWALLED),
    );
    let requests = (1..=seconds).map(|second| {
        let before = cluster.api().requests();
        cluster.run(SETTLED + second * SECOND);
        let requests = cluster.api().requests() - before;
        // With thousands of nodes, each second takes many minutes.
        eprintln!("{nodes} nodes, second {second}: {requests} requests");
        requests
    });
    (
        requests.collect(),
        cluster.results().with_verdict(Verdict::Dead).count(),
    )
}

/// Measures each size.
pub fn run(options: &ScaleOptions) -> Result<ExitCode> {
    let config = json!({"seed": options.seed, "seconds": options.firewall});
    detector_bench::run("scale-firewall", config, options.json.as_deref(), |report| {
        for &nodes in &options.nodes {
            let (seconds, verdicts) = measure(options.seed, nodes, options.firewall.unwrap_or_default());
            for requests in seconds {
                report.count(format!("{nodes}/requests_in_a_second"), requests as usize);
            }
            report.false_verdicts += verdicts;
            ensure!(verdicts == 0, "{verdicts} verdicts about living hosts");
        }
        Ok(())
    })
}
