//! The table of the stewards' Events. A test compares its reasons with those in the controller's source.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::Result;

use super::{root, table};

/// Reason, type, objects and meaning.
#[rustfmt::skip]
const EVENTS: &[[&str; 4]] = &[
    ["NodeNotHeardYet", "Normal", "Node", "The verdict is `Unknown`."],
    ["NodeHeard", "Normal", "Node", "The verdict is `Alive`."],
    ["NodeDegraded", "Warning", "Node", "The verdict is `Degraded`. The note names the [causes](reasons.md#causes-of-degraded)."],
    ["AgentAway", "Normal", "Node", "The verdict is `Away`."],
    ["NodePartlyHeard", "Warning", "Node", "The verdict is `Partial`."],
    ["NodeDeaf", "Warning", "Node", "The verdict is `Deaf`."],
    ["NodeLeaving", "Normal", "Node", "The verdict is `Leaving`."],
    ["NodeDead", "Warning", "Node", "The verdict is `Dead`."],
    ["RemediationHeld", "Warning", "Node", "A [hold](reasons.md#holds) stops the remediation, or an evacuation [waits](../unhealthy-nodes.md#when-stewards-stop)."],
    ["RemediationStalled", "Warning", "Node", "A write [keeps failing](../../../detector/controller/remediation.md#failed-writes)."],
    ["PodsHandedOver", "Warning", "Node, Deployment", "It counts the pods that were handed over."],
    ["PodsDeleted", "Warning", "Node", "It counts the pods that were handed over, deleted and spared, unless all that moved were handed over."],
    ["PodsGivenBack", "Normal", "Deployment", "It counts the pods that are back in their ReplicaSet."],
    ["HandedOver", "Warning", "Pod", "This pod was [handed over](../../../detector/controller/remediation.md#after-a-handover)."],
    ["GivenBack", "Normal", "Pod", "This pod is back in its ReplicaSet."],
    ["PodsLeft", "Warning", "Node", "No confirmation came within 30 s, so the pods are left to Kubernetes."],
    ["WorkloadSuspect", "Warning", "Pod", "This pod is not moved, because it may [kill its hosts](../which-pods-move.md#pods-that-kill-their-hosts)."],
    ["PodStuckTerminating", "Warning", "Node", "Pods behind a Service [should be gone](health.md)."],
    ["PodReleased", "Warning", "Node", "A pod was [released](../stateful.md#jobs-and-training-runs) without a proof."],
    ["LeaseReleased", "Warning", "Node", "The Lease of a dead [leader](leaders.md#leaders), or one in the `force-lease-namespaces`, was released."],
    ["NodeReturned", "Normal", "Node", "The node has recovered, and no longer has the taint `dead`."],
    ["NodeReturnedUnheard", "Warning", "Node", "The taint `dead` was removed because Kubernetes finds the node healthy. Its agent or its port is still missing two minutes after the Node became Ready, so its next death may go unnoticed."],
    ["EndpointsMissing", "Warning", "Node", "15 s after `NodeReturned`, endpoints are still not ready. Restart these pods."],
    ["TaintWaived", "Normal", "Node", "Our taint was removed from a node that is down, because it could block a [cold start](maintenance.md#cold-starts)."],
    ["NodeTainted", "Warning", "Node", "The taint `degraded` was set."],
    ["NodeUntainted", "Normal", "Node", "The taint `degraded` was removed."],
    ["NodeEvacuating", "Warning", "Node", "The node is [sick](../unhealthy-nodes.md). It got the taint `degraded`, and its pods are moved."],
    ["NodeEvacuated", "Normal", "Node", "It counts the pods that have left a sick node, and names those that stay."],
    ["EvacuationStopped", "Warning", "Node", "No pod of this sick node is moved, because the fault [may spread](../unhealthy-nodes.md#when-stewards-stop)."],
    ["EvacuationStalled", "Warning", "Node", "Pods of a sick node have waited for two minutes for a replacement or a PodDisruptionBudget."],
    ["FenceWanted", "Warning", "Node", "Pods wait for a proof."],
    ["NodeFenced", "Warning", "Node", "The node was fenced."],
    ["NodeUnfenced", "Normal", "Node", "Its fence was lifted."],
    ["FencedHostIsBack", "Warning", "Node", "A fenced node is heard again without a reboot."],
    ["FenceKept", "Warning", "Node", "The node has rebooted, but a detach is still under way."],
];

pub(super) fn of_stewards() -> String {
    let rows = EVENTS.iter().map(|&[reason, kind, on, meaning]| {
        vec![
            format!("`{reason}`"),
            kind.to_owned(),
            on.to_owned(),
            meaning.to_owned(),
        ]
    });
    table(&["Reason", "Type", "On", "Meaning"], rows)
}

/// Whether a text has several words in camel case, as each reason has.
fn is_reason(text: &str) -> bool {
    text.starts_with(char::is_uppercase)
        && text.chars().all(|c| c.is_ascii_alphabetic())
        && text.contains(char::is_lowercase)
        && text.matches(char::is_uppercase).count() > 1
}

/// The reasons in all files that create Events, without their tests.
fn reasons_in(path: &Path) -> Result<BTreeSet<String>> {
    let mut reasons = BTreeSet::new();
    if path.file_stem().is_some_and(|name| name == "tests") {
        return Ok(reasons);
    }
    if path.is_dir() {
        for entry in fs::read_dir(path)? {
            reasons.extend(reasons_in(&entry?.path())?);
        }
    } else if path.extension().is_some_and(|end| end == "rs") {
        let source = fs::read_to_string(path)?;
        let code = source
            .split("mod tests {")
            .next()
            .filter(|code| code.contains("Event::"));
        let texts = code.unwrap_or_default().split('"');
        reasons.extend(texts.filter(|text| is_reason(text)).map(str::to_owned));
    }
    Ok(reasons)
}

#[test]
fn table_has_exactly_the_reasons_of_the_controller() -> Result<()> {
    let listed: BTreeSet<String> = EVENTS.iter().map(|&[reason, ..]| reason.to_owned()).collect();
    assert_eq!(listed, reasons_in(&root().join("detector/controller/src"))?);
    Ok(())
}
