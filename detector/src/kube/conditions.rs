//! The health conditions that an agent writes to its own Node. This module does no IO.

use serde_json::{Value, json};

use crate::host::problems::HostCondition;
use detector_core::names;
use detector_k8s::http::time;
use detector_k8s::view::ManagedNodeView;
pub use detector_options::choices::ConditionNames;

/// A strategic merge patch of the Node's status with all conditions that have changed. `None` if none has
/// changed. A condition that another manager writes is left out, and its name is added to `others`.
///
/// The time of the last transition changes only with the status. A new reason does not change it.
#[must_use]
pub fn patch(
    node: &ManagedNodeView,
    wanted: &[HostCondition],
    types: ConditionNames,
    at_ms: u64,
    others: &mut Vec<String>,
) -> Option<Value> {
    let now = time(at_ms);
    let mut changed = Vec::new();
    for condition in wanted {
        let prefix = match types {
            ConditionNames::Own => names::PREFIX,
            ConditionNames::Shared => "",
        };
        let name = format!("{prefix}{}", condition.part.condition());
        let current = node.view.condition(&name);
        if types == ConditionNames::Shared && current.is_some() && is_of_others(node, &name) {
            others.push(name);
            continue;
        }
        let status = if condition.ready { "True" } else { "False" };
        let same_status = current.filter(|current| current.status == status);
        if same_status.is_some_and(|old| old.reason == condition.reason && old.message == condition.message) {
            continue;
        }
        let since = same_status.and_then(|old| old.last_transition_time.as_ref());
        changed.push(json!({
            "type": name, "status": status, "reason": condition.reason, "message": condition.message,
            "lastTransitionTime": since.unwrap_or(&now), "lastHeartbeatTime": now,
        }));
    }
    let uid = &node.view.metadata.uid;
    (!changed.is_empty()).then(|| json!({"metadata": {"uid": uid}, "status": {"conditions": changed}}))
}

/// Name of a merged manager. If an object has more than ten managers, the API server merges the oldest ones
/// (capmanagers.go in apimachinery). Our own manager may be among them, as it writes rarely.
const MERGED_MANAGER: &str = "ancient-changes";

/// Whether another field manager writes this condition.
fn is_of_others(node: &ManagedNodeView, name: &str) -> bool {
    let mut managers = node.managers_of(name);
    managers.any(|manager| ![names::AGENT, MERGED_MANAGER].contains(&manager))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::indexing_slicing, reason = "a test may panic")]
    use serde_json::{Value, json};

    use super::{ConditionNames, ManagedNodeView, patch};
    use crate::host::problems::Problems;
    use crate::host::rules::{HostProblem, Problem};
    use detector_core::time::Instant;

    const AT: u64 = 1_767_225_600_000;

    /// A Node with one condition, written by this manager.
    fn node(condition: &Value, manager: &str) -> ManagedNodeView {
        let key = format!("k:{}", json!({"type": condition["type"]}));
        let node = json!({
            "metadata": {"uid": "u", "managedFields": [
                {"manager": "kubelet", "fieldsV1": {"f:status": {"f:conditions": {"k:{\"type\":\"Ready\"}": {}}}}},
                {"manager": manager, "fieldsV1": {"f:status": {"f:conditions": {key: {}}}}},
            ]},
            "status": {"conditions": [{"type": "Ready", "status": "True"}, condition]},
        });
        node.try_into().unwrap()
    }

    fn out_of_pids(note: &str) -> Problems {
        let mut problems = Problems::default();
        let found = HostProblem {
            problem: Problem::ForkFailedOutOfPids,
            about: "host".to_owned(),
            note: note.to_owned(),
        };
        problems.handle_happened(&found, Instant(1));
        problems
    }

    #[test]
    fn only_changes_are_written_and_time_follows_status() {
        let mut others = Vec::new();
        let empty = json!({"metadata": {"uid": "u"}}).try_into().unwrap();
        let all = patch(
            &empty,
            &Problems::default().conditions(),
            ConditionNames::Own,
            AT,
            &mut others,
        )
        .unwrap();
        let names = all["status"]["conditions"].as_array().unwrap().iter();
        let names: Vec<&str> = names.map(|one| one["type"].as_str().unwrap()).collect();
        let expected = [
            "KernelReady",
            "NetworkingReady",
            "StorageReady",
            "ContainerRuntimeReady",
        ];
        assert_eq!(
            names,
            expected.map(|name| format!("node-failure-detector.io/{name}"))
        );
        assert_eq!(all["metadata"]["uid"], "u");

        let full = out_of_pids("500 of 500").conditions();
        let full = &full[..1];
        let written = patch(&empty, full, ConditionNames::Own, AT, &mut others).unwrap();
        let written = written["status"]["conditions"][0].clone();
        assert_eq!(written["lastTransitionTime"], "2026-01-01T00:00:00Z");
        let node = node(&written, "node-failure-detector.io/agent");
        assert_eq!(
            patch(&node, full, ConditionNames::Own, AT + 60_000, &mut others),
            None
        );
        for (conditions, since) in [
            (out_of_pids("501 of 501").conditions(), "2026-01-01T00:00:00Z"),
            (Problems::default().conditions(), "2026-01-01T00:01:00Z"),
        ] {
            let again = patch(
                &node,
                &conditions[..1],
                ConditionNames::Own,
                AT + 60_000,
                &mut others,
            )
            .unwrap();
            let again = &again["status"]["conditions"][0];
            assert_eq!(again["lastTransitionTime"], since, "{again}");
        }
        assert!(others.is_empty());
    }

    #[test]
    fn condition_of_another_manager_is_not_written() {
        let theirs = json!({"type": "KernelReady", "status": "True"});
        let mut others = Vec::new();
        let wanted = out_of_pids("full").conditions();
        let monitored = node(&theirs, "eks-node-monitoring-agent");
        let patched = patch(&monitored, &wanted, ConditionNames::Shared, AT, &mut others).unwrap();
        assert_eq!(others, ["KernelReady"]);
        assert_eq!(patched["status"]["conditions"].as_array().unwrap().len(), 3);
        // The merged manager may be our own.
        others.clear();
        let forgotten = node(&theirs, "ancient-changes");
        assert!(
            patch(&forgotten, &wanted, ConditionNames::Shared, AT, &mut others).is_some()
                && others.is_empty()
        );
        // With our prefix, our conditions have other names than theirs.
        others.clear();
        let patched = patch(&monitored, &wanted, ConditionNames::Own, AT, &mut others).unwrap();
        assert_eq!(
            (
                patched["status"]["conditions"].as_array().unwrap().len(),
                others.len()
            ),
            (4, 0)
        );
    }
}
