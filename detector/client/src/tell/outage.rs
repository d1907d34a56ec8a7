//! One story for all nodes that are silent together. `status`, `explain` and the report tell it in the same words.

use std::collections::BTreeMap;

use super::story::{count, name_obstacle_of};
use crate::read::api::NamedIncident;
use detector_controller::decide::action::StayReason;
use detector_controller::node_incident::{NodeIncident, PodOutcome, ReplacementState};
use detector_core::mesh_status::MeshStatus;
use detector_core::mode::Mode;
use detector_core::verdict::Hold;
use detector_support::text::{list, printable};

/// Maximum number of reasons that are named.
const MAX_REASONS: usize = 4;

/// The names of the silent nodes, if there are several.
pub(crate) fn silent_nodes(mesh: &MeshStatus) -> Vec<&str> {
    let silent = mesh.nodes.iter().filter(|(_, node)| node.silent);
    let silent: Vec<&str> = silent.map(|(name, _)| name.as_str()).collect();
    if silent.len() > 1 { silent } else { Vec::new() }
}

/// Says what is lost, and what has become of its pods. None: at most one node is silent.
pub(crate) fn tell(mesh: &MeshStatus, incidents: &[NamedIncident]) -> Option<String> {
    let nodes = silent_nodes(mesh);
    let what = match mesh.lost_zones.as_slice() {
        _ if nodes.is_empty() => return None,
        [] => format!(
            "{} of {} nodes are silent ({})",
            nodes.len(),
            mesh.members,
            list(&nodes)
        ),
        [zone] => format!(
            "zone {} is lost: {} of {} nodes are silent",
            printable(zone),
            nodes.len(),
            mesh.members
        ),
        zones => format!(
            "zones {} are lost: {} of {} nodes are silent",
            list(zones),
            nodes.len(),
            mesh.members
        ),
    };
    let is_open = |node: &str, report: &NodeIncident| {
        report.node == node && report.sick.is_none() && report.heard_again_ms.is_none()
    };
    let newest = |node| {
        incidents
            .iter()
            .rev()
            .map(|incident| &incident.report)
            .find(|report| is_open(node, report))
    };
    let reports: Vec<&NodeIncident> = nodes.iter().copied().filter_map(newest).collect();
    let mut sentences = vec![what];
    if mesh.mode == Mode::Observe || mesh.paused {
        sentences.push(String::from("The stewards only observe, so no pod moves"));
    } else if !reports.is_empty() {
        sentences.push(pods(&reports));
    }
    let unreported = nodes.len() - reports.len();
    match mesh.hold {
        Some(Hold::Storm) => sentences.push(String::from(
            "The stewards hold, because a firewall looks the same. Unless hold-storms is on, they act once a roll call or the \
             kubelets' Leases show that the API server hears none of these nodes either",
        )),
        _ if unreported > 0 => sentences.push(format!("The pods of {} without an incident are not counted", count(unreported, "node"))),
        _ => {}
    }
    Some(sentences.join(". ") + ".")
}

/// Says how many pods run again, and why the others wait.
fn pods(reports: &[&NodeIncident]) -> String {
    let (mut ready, mut waiting) = (0_usize, BTreeMap::<String, usize>::new());
    let mut wait = |why: &str, pods: usize| {
        let sum = waiting.entry(printable(why)).or_default();
        *sum = sum.saturating_add(pods);
    };
    for report in reports {
        let mut unfollowed = report.followed_pods().count();
        for workload in report.workloads.values() {
            unfollowed = unfollowed.saturating_sub(workload.pods);
            ready = ready.saturating_add(workload.ready);
            let why = name_obstacle_of(workload).unwrap_or(match workload.state {
                ReplacementState::Pending => "the scheduler",
                ReplacementState::NotCreated => "the creation of their replacements",
                _ => "the start of their replacements",
            });
            if !workload.state.is_final() {
                wait(
                    &format!("for {why}"),
                    workload.pods.saturating_sub(workload.ready),
                );
            }
        }
        wait("for replacements that no steward follows yet", unfollowed);
        for pod in report
            .pods
            .values()
            .filter(|pod| pod.outcome == PodOutcome::Stayed)
        {
            let why = pod.why.as_deref().unwrap_or_default();
            if !StayReason::from_text(why).is_some_and(StayReason::needs_no_replacement) {
                wait(&format!("on their node ({why})"), 1);
            }
        }
    }
    let mut waiting = Vec::from_iter(waiting.into_iter().filter(|(_, pods)| *pods > 0));
    waiting.sort_by_key(|(_, pods)| std::cmp::Reverse(*pods));
    let sum = waiting
        .iter()
        .fold(0, |sum: usize, (_, pods)| sum.saturating_add(*pods));
    let mut text = format!("{ready} of {} run again", count(ready.saturating_add(sum), "pod"));
    if sum > 0 {
        let reasons = waiting
            .iter()
            .take(MAX_REASONS)
            .map(|(why, pods)| format!("{pods} {why}"));
        let more = (waiting.len() > MAX_REASONS)
            .then(|| String::from("others for reasons that `explain NODE` names"));
        text.push_str(&format!(
            ", and {sum} wait: {}",
            Vec::from_iter(reasons.chain(more)).join("; ")
        ));
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::read::incident_list::tests::incident;
    use crate::tests::fixture::mesh;

    fn outage(members: usize, silent: usize) -> MeshStatus {
        let mut mesh = mesh(members);
        mesh.mode = Mode::Enforce;
        mesh.nodes
            .values_mut()
            .take(silent)
            .for_each(|node| node.silent = true);
        mesh
    }

    #[test]
    fn lost_zone_is_one_story_with_the_results_of_all_its_nodes() {
        let mut mesh = outage(9, 3);
        mesh.lost_zones = vec!["b".to_owned()];
        let moved = json!({"outcome": "moved", "decidedMs": 1});
        let stayed = |reason: StayReason| json!({"outcome": "stayed", "decidedMs": 1, "why": reason.text()});
        let pinned = "0/9 nodes are available: 6 node(s) didn't match pod topology spread constraints";
        let incidents = [
            json!({"node": "n0", "heardAgainMs": 5, "workloads": {"a/old": {"pods": 7, "ready": 7, "state": "ready"}}}),
            json!({"node": "n1", "pods": {"a/1": moved, "a/2": moved, "a/db": stayed(StayReason::StatefulSet), "a/ds": stayed(StayReason::DaemonSet)},
                "workloads": {"a/web": {"pods": 2, "ready": 2, "state": "ready"}}}),
            json!({"node": "n2", "pods": {"a/3": moved, "a/4": moved, "a/5": moved},
                "workloads": {"a/api": {"pods": 3, "ready": 1, "state": "pending", "reason": "unschedulable", "message": pinned}}}),
        ];
        assert_eq!(
            tell(&mesh, &incidents.map(incident)).unwrap(),
            "zone b is lost: 3 of 9 nodes are silent. 3 of 6 pods run again, and 3 wait: 2 for a node that their hard topology \
             spread allows; 1 on their node (StatefulSet: it may still run under its name). The pods of 1 node without an incident \
             are not counted."
        );
    }

    #[test]
    fn held_outage_says_what_the_stewards_wait_for() {
        assert_eq!(tell(&outage(5, 1), &[]), None);
        for silent in [2, 3] {
            let mut mesh = outage(5, silent);
            mesh.hold = Some(Hold::Storm);
            let text = tell(&mesh, &[]).unwrap();
            assert!(
                text.starts_with(&format!("{silent} of 5 nodes are silent (n0, n1"))
                    && text.contains("roll call"),
                "{text}"
            );
        }
    }
}
