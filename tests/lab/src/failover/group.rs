//! A round in which the nodes of one zone lose their power together.

use std::time::Duration;

use anyhow::{Context, Result};
use detector_k8s::view::ZONE;

use super::round::{Goal, Round, RoundResults, await_alive, await_recovery, renew_stewards};
use crate::detector::NAMESPACE;
use crate::lab::Lab;
use crate::workload::{NGINX, spread_nginx};

/// Time limit of the waits that are not measured.
const LIMIT: Duration = Duration::from_secs(180);
/// Time limit from the cut to Ready replacements.
const REPLACED_LIMIT: Duration = Duration::from_secs(35);

/// The nodes that fail together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Group {
    /// Their number. They are in one zone.
    pub nodes: usize,
    /// Number of zones in the lab.
    pub zones: usize,
}

/// Cuts a group after this pause, and heals it. Each `number` starts the choice at another zone. At least one steward survives.
pub fn cut_group(lab: &Lab, group: Group, number: usize, pause: Duration) -> Result<RoundResults> {
    let names: Vec<String> = lab.state()?.hosts.into_iter().map(|host| host.name).collect();
    let in_zone = |zone| names.iter().skip(zone).step_by(group.zones).map(String::as_str);
    for zone in 0..group.zones {
        let label = format!("{ZONE}=zone-{}", zone + 1);
        lab.kubectl(&Vec::from_iter(
            ["label", "--overwrite", "nodes"]
                .into_iter()
                .chain(in_zone(zone))
                .chain([label.as_str()]),
        ))?;
    }
    renew_stewards(lab)?;
    lab.apply(NGINX)?;
    spread_nginx(lab, LIMIT)?;
    await_alive(lab, LIMIT)?;
    let pods = lab.with_cluster(|cluster| cluster.pods(NAMESPACE))?;
    let stewards = pods
        .iter()
        .filter(|pod| pod.name.starts_with("steward") && !pod.leaving);
    let stewards: Vec<&str> = stewards.filter_map(|pod| pod.node.as_deref()).collect();
    let mut choices = (number..number + group.zones)
        .map(|zone| Vec::from_iter(in_zone(zone % group.zones).take(group.nodes)));
    let victims = choices
        .find(|victims| victims.len() == group.nodes && stewards.iter().any(|node| !victims.contains(node)));
    let victims =
        victims.with_context(|| format!("no zone can lose {} nodes and leave a steward", group.nodes))?;
    let round = Round::begin_with(lab, &victims)?;
    std::thread::sleep(pause);
    let found = round.cut(Goal::Replaced, REPLACED_LIMIT)?;
    let boots: Vec<String> = victims
        .iter()
        .map(|node| lab.switch_on(node))
        .collect::<Result<_>>()?;
    for (node, boot) in victims.iter().zip(boots) {
        lab.await_ready(node, &boot)?;
        await_recovery(lab, node, LIMIT)?;
    }
    Ok(found)
}
