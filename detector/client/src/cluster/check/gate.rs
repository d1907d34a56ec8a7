//! Rules about the Nodes that have opted in to the gate.

use super::facts::Facts;
use super::finding::Finding;
use crate::cluster::gates;
use crate::cluster::text::list;
use crate::diagnosis::Level;
use detector_core::gate::Label;
use detector_core::names;

const CHECK: &str = "gate";
const DOCS: &str = "deploy/gate.md#why-a-gate-is-off";

pub(super) fn findings(facts: &Facts) -> Vec<Finding> {
    let gates = facts.mesh.as_ref().map(gates::of).unwrap_or_default();
    let mut findings =
        Vec::from_iter(gates::summary(&gates).map(|summary| Finding::fine(CHECK, summary, DOCS)));
    for (obstacle, found) in gates::obstacles(&gates) {
        findings.push(if obstacle.is_usual() {
            Finding::fine(CHECK, found, DOCS)
        } else {
            Finding::new(CHECK, Level::Degraded, found, obstacle.describe().1, DOCS)
        });
    }
    let is_unreported = |name: &String| {
        let node = facts.mesh.as_ref().and_then(|mesh| mesh.nodes.get(name));
        node.is_some_and(|node| node.gate.is_none())
    };
    let nodes = facts.nodes.iter().map(|node| &node.metadata);
    let unreported: Vec<String> = nodes
        .filter(|node| Label::parse(node.labels.get(names::GATE).map(String::as_str)) != Label::Off)
        .map(|node| node.name.clone())
        .filter(is_unreported)
        .collect();
    if !unreported.is_empty() {
        findings.push(Finding::new(
            CHECK,
            Level::Degraded,
            format!(
                "the stewards report no gate for {}, in spite of the label",
                list(&unreported)
            ),
            "wait 40 s after you set the label; stewards of an older version know no gate",
            DOCS,
        ));
    }
    findings
}
