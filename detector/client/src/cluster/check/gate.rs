//! Rules about the Nodes that have opted in to the gate.

use std::ptr;

use super::facts::Facts;
use super::finding::Finding;
use crate::tell::gates;
use detector_core::gate::Label;
use detector_core::names;
use detector_k8s::objects::gate_webhooks::{AGENTS_EXEMPTION, blocking_webhooks};
use detector_k8s::view::ZONE;
use detector_k8s::view::{Meta, NodeView};
use detector_support::diagnosis::Level;
use detector_support::text::list;

const CHECK: &str = "gate";
const DOCS: &str = "deploy/docs/reference/gate.md#why-a-gate-is-off";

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
    let unreported: Vec<String> = labelled(&facts.nodes)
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
            "wait 40 s after you set the label",
            DOCS,
        ));
    }
    findings.extend(without_zone(facts));
    findings.extend(behind_webhooks(facts));
    findings
}

/// The Nodes that have opted in.
pub(super) fn labelled(nodes: &[NodeView]) -> impl Iterator<Item = &Meta> {
    let nodes = nodes.iter().map(|node| &node.metadata);
    nodes.filter(|node| Label::parse(node.labels.get(names::GATE).map(String::as_str)) != Label::Off)
}

fn without_zone(facts: &Facts) -> Option<Finding> {
    let nodes: Vec<String> = labelled(&facts.nodes)
        .filter(|node| node.labels.get(ZONE).is_none_or(String::is_empty))
        .map(|node| node.name.clone())
        .collect();
    (!nodes.is_empty()).then(|| {
        let found = format!(
            "the gate has no zone on {}: its guards may all fail together, which shuts it, or one may fail with the node, which prevents the proof",
            list(&nodes)
        );
        let cure = format!("label each Node with its rack, room or hypervisor as {ZONE}");
        Finding::new(CHECK, Level::Degraded, found, cure, "deploy/docs/reference/gate.md#guards")
    })
}

/// One finding for each webhook because of which stewards let gates only count.
fn behind_webhooks(facts: &Facts) -> Vec<Finding> {
    let all = || facts.gate_webhooks.iter().map(|configured| &configured.webhook);
    let blocking: Vec<_> = labelled(&facts.nodes)
        .map(|node| (&node.name, blocking_webhooks(all(), &node.labels)))
        .collect();
    let findings = facts.gate_webhooks.iter().filter_map(|configured| {
        let nodes: Vec<String> = blocking
            .iter()
            .filter(|(_, webhooks)| webhooks.iter().any(|webhook| ptr::eq(*webhook, &raw const configured.webhook)))
            .map(|(name, _)| (*name).clone())
            .collect();
        (!nodes.is_empty()).then(|| {
            let found = format!(
                "the gate only observes on {}, because the webhook {configured} could block the write that opens it",
                list(&nodes)
            );
            let cure = format!(
                "exempt the agents in this webhook with matchConditions: [{{name: not-node-failure-detector-agent, expression: \"{AGENTS_EXEMPTION}\"}}]"
            );
            Finding::new(CHECK, Level::Degraded, found, cure, "deploy/docs/reference/gate.md#webhooks")
        })
    });
    findings.collect()
}
