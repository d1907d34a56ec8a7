//! A hard spread over zones after a death, with the real scheduler.

use anyhow::{Context, Result, ensure};
use detector_lab::failover::await_alive;
use detector_lab::lab::Lab;
use detector_lab::options::Options;
use detector_lab::wait::until;
use detector_lab::workload::{self, while_cordoned};
use serde_json::{Value, json};

use crate::plan::planned;
use crate::{LIMIT, agents_and_stewards, up};

/// Both are in the first zone. The other two zones have one node each.
const VICTIM: &str = "node-1";
const NEIGHBOUR: &str = "node-4";

/// The pods would rather not run on the neighbour. So only the constraint brings one there, and never luck.
fn spread() -> Value {
    let elsewhere = json!({"key": "kubernetes.io/hostname", "operator": "NotIn", "values": ["node-4"]});
    json!({
        "topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "topology.kubernetes.io/zone",
            "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {"matchLabels": {"app": "spread"}}}],
        "affinity": {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution":
            [{"weight": 100, "preference": {"matchExpressions": [elsewhere]}}]}},
    })
}

/// The node of each pod of the Deployment that is Ready and not terminating, sorted.
fn serving_nodes(lab: &Lab) -> Result<Vec<String>> {
    let pods = lab.with_cluster(|cluster| cluster.pods("default"))?.into_iter();
    let serving = pods.filter(|pod| pod.name.starts_with("spread-") && pod.ready && !pod.leaving);
    let mut nodes: Vec<String> = serving.filter_map(|pod| pod.node).collect();
    nodes.sort();
    Ok(nodes)
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn each_zone_keeps_one_pod() -> Result<()> {
    let lab = up(&Options::unique("spread")
        .with_nodes(4)
        .with_detector(agents_and_stewards("enforce")))?;
    while_cordoned(&lab, &[NEIGHBOUR], || {
        workload::create(&lab, "Deployment", "spread", 3, spread())?;
        until("each zone has a pod", LIMIT, || {
            Ok(serving_nodes(&lab)? == [VICTIM, "node-2", "node-3"])
        })
    })?;
    await_alive(&lab, LIMIT)?;
    let planned = planned(&lab, VICTIM)?;
    lab.cut(VICTIM)?;
    let mut nodes = Vec::new();
    until("three pods serve on the living nodes", LIMIT, || {
        nodes = serving_nodes(&lab)?;
        Ok(nodes.len() == 3 && !nodes.iter().any(|node| node == VICTIM))
    })
    .with_context(|| format!("{nodes:?}"))?;
    ensure!(
        nodes == ["node-2", "node-3", NEIGHBOUR],
        "the pods run on {nodes:?}"
    );
    let mut rows = planned.iter();
    ensure!(
        rows.any(|(pod, action)| pod.starts_with("default/spread-") && action == "delete"),
        "{planned:?}"
    );
    lab.down()
}
