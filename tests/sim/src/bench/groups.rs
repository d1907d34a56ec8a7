//! `bench scale --groups`: one of three zones loses its power, beside a single death in a cluster of the same size.

use std::process::ExitCode;

use anyhow::Result;
use detector_bench::Unit;
use detector_core::verdict::Verdict;
use serde_json::json;
use xtask_options::ScaleOptions;

use crate::cluster::{Cluster, Fault, MS, SECOND, Setup};
use crate::members;
use crate::rng::Rng;
use crate::scenario::{SETTLED, settled};

/// Larger clusters run without an API server, so they show only the verdicts.
const MAX_WITH_API: u32 = 300;

/// Pods on each node.
const PODS: usize = 2;

/// Time for which a loss is watched. Kubernetes undoes a patch after 1 s, so this shows whether it lasts.
const WATCHED: u64 = 3 * SECOND;

/// What followed when some hosts lost their power at one instant. Times are in ms from then, and None means never.
#[derive(Clone, Copy, Debug, Default)]
pub struct Loss {
    /// Number of these hosts.
    pub hosts: usize,
    /// Number of those with a verdict.
    pub judged: usize,
    /// Number of `Dead` verdicts about other hosts.
    pub wrong_verdicts: usize,
    /// The last of their first verdicts.
    pub verdict_ms: Option<u64>,
    /// From then on, none of them had a ready endpoint.
    pub out_of_services_ms: Option<u64>,
    /// Then all pods were Ready on living hosts.
    pub replaced_ms: Option<u64>,
    /// Number of new pods that were sent to one of them.
    pub misplaced_pods: usize,
}

/// A settled cluster with [`PODS`] pods on each node, whose stewards run in three zones.
#[must_use]
pub fn cluster(seed: u64, nodes: u32) -> Cluster {
    let setup = Setup {
        replicas: (nodes <= MAX_WITH_API).then_some(nodes as usize * PODS),
        has_small_rosters: nodes > MAX_WITH_API,
        ..Setup::new(seed, nodes)
    };
    settled(setup, 0.0)
}

/// The hosts of the zone with the first steward.
#[must_use]
pub fn zone(nodes: u32) -> Vec<u32> {
    (0..nodes).step_by(3).collect()
}

/// Cuts the power of these hosts at `at`, and watches the cluster for this time.
pub fn lose(cluster: &mut Cluster, hosts: &[u32], at: u64, time: u64) -> Loss {
    for host in hosts {
        cluster.at(at, Fault::Crash(*host));
    }
    cluster.run(at);
    let mut loss = Loss {
        hosts: hosts.len(),
        ..Loss::default()
    };
    if cluster.has_api() {
        let names: Vec<String> = hosts.iter().copied().map(members::name).collect();
        let on_them = |cluster: &Cluster| {
            cluster
                .api()
                .pods()
                .filter(|pod| names.contains(&pod.node))
                .count()
        };
        let (pods, before) = (
            cluster.api().serving("web") + cluster.api().endpoints("web").1,
            on_them(cluster),
        );
        cluster.run_checked(at + time, |cluster| {
            let (api, ms) = (cluster.api(), (cluster.world().now() - at) / MS);
            loss.out_of_services_ms =
                (api.endpoints("web").1 == 0).then(|| loss.out_of_services_ms.unwrap_or(ms));
            loss.replaced_ms = loss
                .replaced_ms
                .or_else(|| (api.serving("web") >= pods).then_some(ms));
        });
        loss.misplaced_pods = on_them(cluster).saturating_sub(before);
    } else {
        cluster.run(at + time.min(SECOND / 2));
    }
    let results = cluster.results();
    let times: Vec<u64> = hosts
        .iter()
        .filter_map(|host| results.dead_after(*host, at))
        .collect();
    let wrong = results
        .with_verdict(Verdict::Dead)
        .filter(|dead| !hosts.contains(&dead.subject));
    (loss.judged, loss.wrong_verdicts, loss.verdict_ms) =
        (times.len(), wrong.count(), times.into_iter().max());
    loss
}

/// Measures one death and one zone. The seed chooses the phase of the cut.
#[must_use]
pub fn measure(seed: u64, nodes: u32) -> (Loss, Loss) {
    let at = SETTLED + Rng::new(seed, 0x7a6f).below(160 * MS);
    let lost = |hosts: &[u32]| lose(&mut cluster(seed, nodes), hosts, at, WATCHED);
    (lost(&[0]), lost(&zone(nodes)))
}

/// Measures each size.
pub fn run(options: &ScaleOptions) -> Result<ExitCode> {
    let config = json!({"seed": options.seed});
    detector_bench::run("scale-groups", config, options.json.as_deref(), |report| {
        for &nodes in &options.nodes {
            let (single, zone) = measure(options.seed, nodes);
            for (case, loss) in [("single", single), ("zone", zone)] {
                let name = |figure| format!("{nodes}/{case}/{figure}");
                let ms = |time: Option<u64>| time.map(|ms| ms as f64);
                report.count(name("hosts"), loss.hosts);
                report.count(name("judged"), loss.judged);
                report.count(name("wrong_verdicts"), loss.wrong_verdicts);
                report.false_verdicts += loss.wrong_verdicts;
                report.extend(name("verdict"), Unit::Ms, ms(loss.verdict_ms));
                if nodes <= MAX_WITH_API {
                    report.extend(name("out_of_services"), Unit::Ms, ms(loss.out_of_services_ms));
                    report.extend(name("replaced"), Unit::Ms, ms(loss.replaced_ms));
                    report.count(name("misplaced_pods"), loss.misplaced_pods);
                }
            }
        }
        Ok(())
    })
}
