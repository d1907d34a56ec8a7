//! The three promises, judged by what Kubernetes and Prometheus show. This file does no IO.

use std::collections::BTreeSet;
use std::time::Duration;

use detector_core::names::{DELETION_COST, HANDED_OVER, NAMESPACE, OUT_OF_SERVICE, REACHABLE};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use serde::Serialize;
use xtask_options::Mishap;

use super::schedule::{HOSTS, Round};
use crate::bench::chaos::calm::Objects;
use crate::bench::chaos::witness::is_marked;
use crate::failover::stateful::Fence;

/// An operation may take this much longer with the detector.
pub(super) const DELAY: Duration = Duration::from_secs(45);
/// The label of a Node on which no agent can start.
pub(super) const NO_AGENT: &str = "lab.local/no-agent";

/// How a part of an operation ended in one lab.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Outcome {
    /// It completed in this time.
    Seconds(f64),
    /// The step that did not complete, and why.
    Stuck(String),
}

impl std::fmt::Display for Outcome {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Seconds(seconds) => write!(formatter, "{seconds:.0} s"),
            Self::Stuck(step) => write!(formatter, "stuck at {step}"),
        }
    }
}

/// The first promise: what completes in the control completes with the detector, and not much later.
pub(super) fn delay(control: &Outcome, ours: &Outcome) -> Option<String> {
    let is_late = match (control, ours) {
        (Outcome::Stuck(_), _) => false,
        (Outcome::Seconds(_), Outcome::Stuck(_)) => true,
        (Outcome::Seconds(control), Outcome::Seconds(ours)) => ours - control > DELAY.as_secs_f64(),
    };
    is_late.then(|| format!("late: not complete {DELAY:?} after the control"))
}

/// The second promise: planned work alone fires no critical alert, and ends no pod of a StatefulSet or Job on a node that
/// it neither drains nor switches off.
pub(super) fn harm(round: &Round, alerts: &BTreeSet<String>, before: &[Pod], after: &[Pod]) -> Vec<String> {
    if round.mishap != Mishap::None {
        return Vec::new();
    }
    let ended = before.iter().filter_map(|pod| {
        let (node, run) = (pod.spec.as_ref()?.node_name.as_ref()?, run_of(pod)?);
        let is_guarded = pod.namespace()? == round.namespace()
            && matches!(
                pod.owner_references().first()?.kind.as_str(),
                "StatefulSet" | "Job"
            )
            && !round.empties(node);
        let runs_on = after.iter().any(|pod| run_of(pod) == Some(run));
        (is_guarded && !runs_on).then(|| format!("ended: the pod {} on {node}", pod.name_any()))
    });
    alerts
        .iter()
        .map(|alert| format!("fired: {alert}"))
        .chain(ended)
        .collect()
}

/// The UID and the restarts of a pod that runs and is not being deleted.
fn run_of(pod: &Pod) -> Option<(&str, i32)> {
    let status = pod.status.as_ref()?;
    let restarts = status
        .container_statuses
        .iter()
        .flatten()
        .map(|container| container.restart_count);
    let runs = status.phase.as_deref() == Some("Running") && pod.metadata.deletion_timestamp.is_none();
    runs.then_some((pod.metadata.uid.as_deref()?, restarts.sum()))
}

/// The third promise: nothing of ours is left. Cordons, the taints of others and pods that cannot start are not ours.
pub(super) fn leftovers(objects: &Objects) -> Vec<String> {
    let mut left = Vec::new();
    for node in &objects.nodes {
        let (name, fence) = (node.name_any(), Fence::of(node.clone()));
        let taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
        let ours = taints.filter(|taint| taint.key.contains(NAMESPACE) || taint.key == OUT_OF_SERVICE);
        left.extend(ours.map(|taint| format!("{name} has the taint {}", taint.key)));
        if fence.record.is_some() || fence.is_wanted {
            left.push(format!("{name} has {fence:?}"));
        }
        let mut conditions = node
            .status
            .iter()
            .flat_map(|status| status.conditions.iter().flatten());
        // Without an agent, nothing answers probes, so the condition is right.
        if !node.labels().contains_key(NO_AGENT)
            && conditions.any(|one| one.type_ == REACHABLE && one.status != "True")
        {
            left.push(format!("{name} is not Reachable"));
        }
    }
    let entries = HOSTS.iter().filter(|host| objects.ledger.contains(&host.name()));
    left.extend(entries.map(|host| format!("{} is in the ledger", host.name())));
    for pod in &objects.pods {
        if is_marked(pod) || pod.annotations().contains_key(HANDED_OVER) {
            left.push(format!("the pod {} is marked or handed over", pod.name_any()));
        }
        if pod.annotations().contains_key(DELETION_COST) {
            left.push(format!("the pod {} has a deletion cost", pod.name_any()));
        }
    }
    left
}

#[cfg(test)]
mod tests {
    use anyhow::Result;
    use detector_core::names::{DEAD_TAINT, DEGRADED_TAINT, FENCE_WANTED, FENCED, KEEP_COST, REASON};
    use serde_json::{Value, from_value, json};
    use xtask_options::Operation;

    use super::super::schedule::tests::round;
    use super::*;

    #[test]
    fn operation_is_late_after_45_seconds_unless_its_control_is_stuck() {
        let (control, stuck) = (Outcome::Seconds(10.0), Outcome::Stuck(String::new()));
        assert!(delay(&control, &Outcome::Seconds(55.0)).is_none());
        assert!(delay(&control, &Outcome::Seconds(55.1)).is_some());
        assert!(delay(&Outcome::Seconds(100.0), &control).is_none());
        assert!(delay(&control, &stuck).is_some());
        assert!(delay(&stuck, &stuck).is_none());
    }

    #[test]
    fn only_planned_work_alone_must_fire_no_alert() {
        let alerts = BTreeSet::from(["Outage".to_owned()]);
        let of = |mishap| harm(&round(Operation::Drain, mishap), &alerts, &[], &[]);
        assert_eq!(of(Mishap::None), ["fired: Outage"]);
        assert!(of(Mishap::Death).is_empty());
    }

    #[test]
    fn pod_of_a_stateful_set_or_job_must_run_on_unless_its_node_is_emptied() -> Result<()> {
        let pod = |kind, uid, phase, restarts, deleted: Option<&str>| {
            from_value::<Pod>(json!({
                "metadata": {"namespace": "round-1", "uid": uid, "ownerReferences": [{"kind": kind}], "deletionTimestamp": deleted},
                "spec": {"nodeName": "node-1"},
                "status": {"phase": phase, "containerStatuses": [{"restartCount": restarts}]},
            }))
        };
        for (kind, ended) in [("StatefulSet", 1), ("Job", 1), ("ReplicaSet", 0)] {
            let before = [pod(kind, "a", "Running", 0, None)?];
            let of = |operation, after: &[Pod]| {
                harm(&round(operation, Mishap::None), &BTreeSet::new(), &before, after).len()
            };
            assert_eq!(of(Operation::KubeletUpgrade, &before), 0);
            for after in [
                [pod(kind, "b", "Running", 0, None)?],
                [pod(kind, "a", "Failed", 0, None)?],
                [pod(kind, "a", "Running", 1, None)?],
                [pod(kind, "a", "Running", 0, Some("1970-01-01T00:01:00Z"))?],
            ] {
                assert_eq!(of(Operation::KubeletUpgrade, &after), ended, "{after:?}");
                assert_eq!(
                    of(Operation::Drain, &after) + of(Operation::SlowReboot, &after),
                    0
                );
            }
        }
        Ok(())
    }

    #[test]
    fn only_what_is_ours_is_a_leftover() -> Result<()> {
        // The object is both a Node and a pod.
        let of = |object: &Value, ledger: &str| {
            let (nodes, pods) = (
                vec![from_value(object.clone())?],
                vec![from_value(object.clone())?],
            );
            let ledger = ledger.to_owned();
            anyhow::Ok(leftovers(&Objects { nodes, pods, ledger }).len())
        };
        let taint = |key| json!({"spec": {"taints": [{"key": key}]}});
        let annotation = |key: &str| json!({"metadata": {"annotations": {key: KEEP_COST}}});
        let condition = |kind, status, reason, label: &str| json!({"metadata": {"labels": {label: ""}}, "status": {"conditions": [{"type": kind, "status": status, "reason": reason}]}});
        for (object, left) in [
            (taint(DEAD_TAINT), 1),
            (taint(DEGRADED_TAINT), 1),
            (taint(OUT_OF_SERVICE), 1),
            (taint("node.kubernetes.io/unschedulable"), 0),
            (annotation(FENCED), 1),
            (annotation(HANDED_OVER), 1),
            (annotation(DELETION_COST), 1),
            (condition(FENCE_WANTED, "True", "", ""), 1),
            (condition(REACHABLE, "False", "", ""), 1),
            (condition(REACHABLE, "False", "", NO_AGENT), 0),
            (condition("Ready", "False", REASON, ""), 1),
            (condition("Ready", "False", "ContainersNotReady", ""), 0),
        ] {
            assert_eq!(of(&object, "")?, left, "{object}");
        }
        assert_eq!(of(&json!({}), "node-2")?, 1, "the entry of a deleted Node");
        Ok(())
    }
}
