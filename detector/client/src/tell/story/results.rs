//! What came of an incident: the replacements of each workload, and the Leases of the node.

use detector_controller::node_incident::{
    LeaseReport, NodeIncident, Obstacle, ReplacementState, WorkloadReport,
};
use detector_core::mode::Mode;

use super::{Advice, count, duration};

/// Says in one sentence whether the workloads have recovered. A write that was accepted is no result.
pub(crate) fn summary(report: &NodeIncident) -> String {
    let moving = report.followed_pods().count();
    let pods = count(report.pods_moved, "pod");
    let workloads = report.workloads.values();
    let ready = workloads.fold(0, |sum: usize, workload| sum.saturating_add(workload.ready));
    match (report.mode, report.recovered_ms) {
        (None, _) => "The stewards changed nothing.".to_owned(),
        (Some(Mode::Observe), _) => format!(
            "The stewards, which decide about dead nodes, only observed: they changed nothing. In mode enforce, they would have \
             replaced {pods}."
        ),
        (Some(Mode::Enforce), Some(ms)) if ready == 1 => {
            format!(
                "1 pod was replaced, and its replacement was Ready after {}.",
                duration(ms)
            )
        }
        (Some(Mode::Enforce), Some(ms)) => format!(
            "{ready} pods were replaced, and their replacements were Ready after {}.",
            duration(ms)
        ),
        (Some(Mode::Enforce), None) if !report.workloads.is_empty() => {
            format!("{ready} of {moving} moved pods have a Ready replacement.")
        }
        (Some(Mode::Enforce), None) if report.pods_moved > 0 => {
            format!(
                "The stewards asked Kubernetes to replace {pods}. The incident does not say what came of it."
            )
        }
        (Some(Mode::Enforce), None) => "The stewards moved no pod.".to_owned(),
    }
}

/// One paragraph for each workload, the worst first.
pub(crate) fn workloads(report: &NodeIncident) -> Vec<String> {
    let mut workloads: Vec<_> = report.workloads.iter().collect();
    workloads.sort_by_key(|(_, workload)| std::cmp::Reverse(workload.state));
    let paragraphs = workloads.into_iter().map(|(name, workload)| {
        let mut text = format!("{}: {}", title(name, workload), state(workload));
        if let Some(obstacle) = workload.reason {
            let Advice { why, cure } = explain_obstacle(obstacle, workload.message.as_deref());
            text.push_str(&format!(" {why} {cure}"));
        } else if workload.forced {
            text.push_str(explain_forced(workload.state));
        }
        if let Some(obstacle) = workload.delayed_by {
            text.push_str(&format!(
                " Earlier, the delay came from {}.",
                name_obstacle(obstacle)
            ));
        }
        if !workload.state.is_final() && report.heard_again_ms.is_some() {
            text.push_str(" The node came back before this changed.");
        }
        text
    });
    paragraphs.collect()
}

/// People know a ReplicaSet by its Deployment.
pub(crate) fn title(name: &str, workload: &WorkloadReport) -> String {
    match (name.split_once('/'), &workload.deployment) {
        (Some((namespace, _)), Some(deployment)) => format!("{namespace}/{deployment}"),
        _ => name.to_owned(),
    }
}

fn state(workload: &WorkloadReport) -> String {
    let ready = format!("{} of {} replacements Ready", workload.ready, workload.pods);
    let since = duration(workload.since_ms);
    match workload.state {
        ReplacementState::Ready => format!("{ready} after {since}."),
        ReplacementState::NotNeeded => format!("{ready}. After {since}, its ReplicaSet wanted no more pods."),
        ReplacementState::Starting => format!("{ready}. Starting since {since}."),
        ReplacementState::Pending => format!("{ready}. Pending since {since}."),
        ReplacementState::NotCreated => format!("{ready}. A replacement was not created."),
        ReplacementState::Unknown => {
            format!("{ready}. This version of the program does not know their state.")
        }
    }
}

/// What the replacement of a forced pod usually waits for, if nobody names a reason.
const fn explain_forced(state: ReplacementState) -> &'static str {
    match state {
        ReplacementState::NotCreated => {
            " A finalizer may keep the old pod, and a StatefulSet waits until its pods with lower numbers are Ready."
        }
        ReplacementState::Starting => {
            " It may wait for its volume, or recover its data. `kubectl describe pod` shows a detach that hangs."
        }
        ReplacementState::Ready
        | ReplacementState::NotNeeded
        | ReplacementState::Pending
        | ReplacementState::Unknown => "",
    }
}

/// Whether the scheduler names a hard topology spread.
fn is_pinned(message: Option<&str>) -> bool {
    message.is_some_and(|message| message.contains("topology spread constraints"))
}

/// What the replacements of a workload wait for, if that is known.
pub(crate) fn name_obstacle_of(workload: &WorkloadReport) -> Option<&'static str> {
    Some(match workload.reason? {
        Obstacle::Unschedulable if is_pinned(workload.message.as_deref()) => {
            "a node that their hard topology spread allows"
        }
        Obstacle::Unschedulable => "a node that fits",
        Obstacle::NotReleased => "their handover or delete",
        Obstacle::NoLeader => "a new leader of the control plane",
        Obstacle::Quota => "room in a ResourceQuota",
        Obstacle::Webhook => "an admission webhook",
        Obstacle::Container => "a container that does not start",
        Obstacle::Refused | Obstacle::Unknown => return None,
    })
}

/// The cause, and what an operator can do.
pub(crate) fn explain_obstacle(obstacle: Obstacle, message: Option<&str>) -> Advice {
    let (cause, fix) = match obstacle {
        Obstacle::NotReleased => (
            "The old pod could not be handed over or deleted",
            "`kubectl detector check` shows what blocks the stewards' writes.",
        ),
        Obstacle::NoLeader => (
            "The node held the Lease of the controller manager or the scheduler, and nothing happens without a leader",
            "See deploy/docs/reference/leaders.md#leaders.",
        ),
        Obstacle::Quota => (
            "A ResourceQuota forbids another pod",
            "The old pod still counts, so leave room in the quota for the pods of one node.",
        ),
        Obstacle::Webhook => (
            "An admission webhook blocks the new pod",
            "See deploy/docs/reference/webhooks.md.",
        ),
        Obstacle::Refused => (
            "The API server refuses the new pod",
            "`kubectl describe replicaset` shows each try.",
        ),
        Obstacle::Unschedulable if is_pinned(message) => (
            "A hard topology spread pins the pod to nodes that are lost. The scheduler says",
            "Set `nodeTaintsPolicy: Honor` in the constraint, or `whenUnsatisfiable: ScheduleAnyway`.",
        ),
        Obstacle::Unschedulable => (
            "The scheduler says",
            "The old pod counts for anti-affinity until Kubernetes has removed it. Otherwise, add capacity.",
        ),
        Obstacle::Container => ("The kubelet says", "`kubectl describe pod` shows more."),
        Obstacle::Unknown => (
            "This version of the program does not know the reason",
            "Use a newer one.",
        ),
    };
    let message = message.map(|message| format!(": {}", message.trim_end_matches('.')));
    Advice::new(format!("{cause}{}.", message.unwrap_or_default()), fix)
}

const fn name_obstacle(obstacle: Obstacle) -> &'static str {
    match obstacle {
        Obstacle::NotReleased => "a handover or delete that failed",
        Obstacle::NoLeader => "the election of a new leader",
        Obstacle::Quota => "a ResourceQuota",
        Obstacle::Webhook => "an admission webhook",
        Obstacle::Refused => "the API server, which refused the new pod",
        Obstacle::Unschedulable => "the scheduler, which found no node",
        Obstacle::Container => "a container that did not start",
        Obstacle::Unknown => "a cause that this version of the program does not know",
    }
}

/// One line for each Lease that the node held.
pub(super) fn leases(report: &NodeIncident) -> Vec<String> {
    let fate = |lease: &LeaseReport| match (lease.released_ms, &lease.why, lease.decided_ms) {
        (Some(ms), _, _) => format!("a steward released it after {}.", duration(ms)),
        (None, Some(why), _) => format!("a steward could not release it: {why}."),
        (None, None, Some(ms)) if report.mode == Some(Mode::Observe) => {
            format!("a steward would have released it after {}.", duration(ms))
        }
        (None, None, Some(_)) => "a steward asked to release it, and no answer is recorded.".to_owned(),
        (None, None, None) => {
            "not released, so another candidate can take it only after it has expired.".to_owned()
        }
    };
    let leases = report.leases.iter();
    leases
        .map(|(name, lease)| format!("{name}: {}", fate(lease)))
        .collect()
}

/// The lines of the timeline for the recovery, for released Leases and for stalls.
pub(super) fn moments(report: &NodeIncident) -> Vec<(u64, String)> {
    let mut lines = Vec::new();
    for (name, lease) in &report.leases {
        lines.extend(
            lease
                .released_ms
                .map(|ms| (ms, format!("Released the Lease {name}."))),
        );
    }
    for stall in report.stalls.values() {
        lines.push((
            stall.since_ms,
            format!("The steward made no progress: {}.", stall.reason),
        ));
        lines.extend(
            stall
                .until_ms
                .map(|ms| (ms, "The steward was no longer blocked.".to_owned())),
        );
    }
    let recovered = report.recovered_ms;
    lines.extend(recovered.map(|ms| (ms, "The last replacement became Ready.".to_owned())));
    lines
}
