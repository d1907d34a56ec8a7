//! Whether the loss of one zone would stop or delay the stewards.

use std::collections::BTreeMap;

use super::facts::Facts;
use super::finding::Finding;
use super::nodes::platform_without_agent;
use detector_k8s::view::ZONE;
use detector_support::diagnosis::Level;
use detector_support::text::printable;

const DOCS: &str = "deploy/docs/which-pods-move.md#several-nodes-at-once";

/// None: there are fewer than two zones. A warning leaves the exit code alone, as a cluster in two zones cannot avoid it.
pub(super) fn finding(facts: &Facts) -> Option<Finding> {
    let nodes = facts
        .nodes
        .iter()
        .filter(|node| platform_without_agent(node).is_none());
    let stewards = facts.mesh.as_ref().map_or(&[][..], |mesh| &mesh.stewards);
    let mut zones: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
    for node in nodes.clone().map(|node| &node.metadata) {
        if let Some(zone) = node.labels.get(ZONE).filter(|zone| !zone.is_empty()) {
            let (members, with_steward) = zones.entry(zone).or_default();
            *members += 1;
            *with_steward += usize::from(stewards.contains(&node.name));
        }
    }
    if zones.len() < 2 {
        return None;
    }
    let all = nodes.count();
    let (mut found, mut fixes) = (Vec::new(), Vec::new());
    for (zone, &(members, with_steward)) in &zones {
        let zone = printable(zone);
        if members * 2 > all {
            found.push(format!(
                "zone {zone} has {members} of {all} nodes, so most of its pods wait for 45 s if it fails"
            ));
            fixes.push("add nodes in other zones");
        }
        if with_steward > 1 {
            found.push(format!(
                "zone {zone} has {with_steward} of {} stewards",
                stewards.len()
            ));
            fixes.push("give the stewards room in three zones, and restart them");
        }
    }
    fixes.dedup();
    Some(if found.is_empty() {
        Finding::fine(
            "zones",
            format!(
                "none of the {} zones has two stewards, or more than half of the nodes",
                zones.len()
            ),
            DOCS,
        )
    } else {
        Finding::new(
            "zones",
            Level::Fine,
            format!("warning: {}", found.join("; ")),
            fixes.join("; "),
            DOCS,
        )
    })
}
