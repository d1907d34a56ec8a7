//! The rule about pods with global addresses, which agents and stewards ignore outside the option `pod-ranges` if that is set.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::facts::Facts;
use super::finding::Finding;
use crate::read::installation::option_value;
use detector_core::pod_ranges::PodRanges;
use detector_k8s::view::NodeView;
use detector_options::choices::RefusalChoice;
use detector_options::table;
use detector_support::diagnosis::Level;

const CHECK: &str = "pod addresses";
const DOCS: &str = "deploy/docs/reference/platforms.md#ipv6";

/// None: all pods have private addresses.
pub(super) fn finding(facts: &Facts) -> Option<Finding> {
    let of_nodes: BTreeSet<IpAddr> = facts.nodes.iter().flat_map(NodeView::addresses).collect();
    let mut global = &facts.pod_addresses - &of_nodes;
    global.retain(|address| !PodRanges::default().covers(*address));
    global.first()?;

    let installation = &facts.installation;
    // With an invalid value, the pods do not start, which another rule reports.
    let [agents, stewards] = [&installation.agents, &installation.stewards]
        .map(|role| option_value(role.as_ref(), table::POD_RANGES).unwrap_or_default());
    if agents.learns() && stewards.learns() {
        return Some(Finding::fine(
            CHECK,
            "global; agents and stewards learn their ranges, except on nodes without pods of their own",
            DOCS,
        ));
    }
    let misses = |ranges: &PodRanges, address: &IpAddr| !ranges.learns() && !ranges.covers(*address);
    let is_missed = |address: &&IpAddr| misses(&agents, address) || misses(&stewards, address);
    let Some(missed) = global.iter().find(is_missed) else {
        return Some(Finding::fine(CHECK, "global, and inside pod-ranges", DOCS));
    };
    let needs_none = installation.option(table::REFUSE_CONNECTIONS) == Some(RefusalChoice::Off)
        && !installation.evacuates();
    let level = if installation.stewards.is_none() || needs_none {
        Level::Fine
    } else {
        Level::Degraded
    };
    let found = format!(
        "{missed} is outside the pod-ranges of agents or stewards, so connections to such a pod are not rejected when its node dies"
    );
    let set = if stewards.learns() { agents } else { stewards };
    let cure = match set.extended(&global) {
        Some(ranges) => format!(
            "--set 'options.pod-ranges={{{ranges}}}', if that matches the pod range of your cluster. Otherwise set that range"
        ),
        None => "set options.pod-ranges to the pod range of your cluster".to_owned(),
    };
    Some(Finding::new(CHECK, level, found, cure, DOCS))
}
