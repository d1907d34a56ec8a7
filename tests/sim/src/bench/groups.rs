//! `bench scale --groups`: one of three zones loses its power, beside a single death in a cluster of the same size.

use std::io::Write as _;

use anyhow::Result;
use detector_core::verdict::Verdict;
use serde::Serialize;
use xtask_options::ScaleOptions;

use super::write_json;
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
#[derive(Clone, Copy, Debug, Default, Serialize)]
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

/// The figures of one size.
#[derive(Serialize)]
struct Point {
    n: u32,
    single: Loss,
    zone: Loss,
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

/// Measures each size, and prints two rows for it.
///
/// # Errors
/// The file cannot be written.
pub fn run(options: &ScaleOptions) -> Result<()> {
    let mut out = std::io::stdout();
    writeln!(
        out,
        "   nodes    lost   with a verdict   last verdict   out of Services   all Ready   wrong verdicts"
    )?;
    let mut points = Vec::new();
    for &n in &options.nodes {
        let (single, zone) = measure(options.seed, n);
        for loss in [single, zone] {
            let [verdict, services, replaced] = [loss.verdict_ms, loss.out_of_services_ms, loss.replaced_ms]
                .map(|time| time.map_or_else(|| "-".to_owned(), |ms| format!("{ms} ms")));
            let Loss {
                hosts,
                judged,
                wrong_verdicts,
                ..
            } = loss;
            writeln!(
                out,
                "{n:>8} {hosts:>7} {judged:>16} {verdict:>14} {services:>17} {replaced:>11} {wrong_verdicts:>16}"
            )?;
        }
        points.push(Point { n, single, zone });
    }
    options.json.as_ref().map_or(Ok(()), |path| {
        write_json(path, &serde_json::json!({"points": points}))
    })
}
