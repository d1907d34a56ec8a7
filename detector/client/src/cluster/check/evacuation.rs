//! Rules about sick nodes: options that would call healthy nodes sick, and DaemonSets that our taint keeps away.

use super::facts::Facts;
use super::finding::Finding;
use crate::read::installation::Workload;
use detector_core::names;
use detector_core::verdict::Verdict;
use detector_k8s::objects::{SickCondition, Toleration};
use detector_options::raw::variable;
use detector_options::{evacuate, table};
use detector_support::diagnosis::Level;
use detector_support::text::list;

const CAUSES: &str = "deploy/docs/unhealthy-nodes.md#causes";

/// The agents' options that decide when a node is `Degraded`.
const HEALTH_OPTIONS: [&str; 3] = [
    table::KERNEL_LOG_RULES.name,
    table::PROBLEM_RULES.name,
    table::KUBELET_HEALTHZ.name,
];

pub(super) fn findings(facts: &Facts) -> Vec<Finding> {
    let scope = facts.installation.settings().unwrap_or_default().scope;
    let conditions = scope
        .sick_conditions
        .iter()
        .filter_map(|sick| condition(facts, sick));
    conditions
        .chain(health_options(facts))
        .chain(daemon_sets(facts))
        .collect()
}

fn condition(facts: &Facts, sick: &SickCondition) -> Option<Finding> {
    let SickCondition { name, status, .. } = sick;
    let ready = || facts.nodes.iter().filter(|node| node.is_ready());
    let is_everywhere = ready().all(|node| node.condition(name).is_some_and(|found| found.status == *status));
    let found = if evacuate::is_healthy(sick) {
        evacuate::warning(sick)
    } else if is_everywhere && ready().next().is_some() {
        format!("evacuate: each Ready Node has {name}={status}, so all count as sick")
    } else {
        return None;
    };
    Some(Finding::new(
        "options",
        Level::Degraded,
        found,
        evacuate::FIX,
        CAUSES,
    ))
}

/// Only the hosts can tell what these options do, so this looks at the result.
fn health_options(facts: &Facts) -> Option<Finding> {
    let (mesh, agents) = (facts.mesh.as_ref()?, facts.installation.agents.as_ref()?);
    let degraded = mesh
        .nodes
        .values()
        .filter(|node| node.verdict == Verdict::Degraded)
        .count();
    let with_value = |name: &&str| Some(format!("{name}: {:?}", agents.variable(&variable(name))?));
    let options: Vec<String> = HEALTH_OPTIONS.iter().filter_map(with_value).collect();
    (degraded >= mesh.members.max(1) && !options.is_empty()).then(|| {
        Finding::new(
            "options",
            Level::Degraded,
            format!(
                "each node is Degraded, and the agents have {}",
                options.join(", ")
            ),
            "`kubectl detector status` names the problem. If the nodes are healthy, correct the option",
            CAUSES,
        )
    })
}

/// Unlike a cordon, our taint keeps out the new pod of a DaemonSet, which may be what repairs the node.
fn daemon_sets(facts: &Facts) -> Option<Finding> {
    let is_kept_away =
        |set: &&Workload| set.wanted() > 0 && !set.tolerations().iter().any(tolerates_our_taint);
    let name = |set: &Workload| format!("{}/{}", set.metadata.namespace, set.metadata.name);
    let kept_away: Vec<String> = facts.daemon_sets.iter().filter(is_kept_away).map(name).collect();
    (!kept_away.is_empty()).then(|| Finding {
        lines: vec![format!("- {{key: {}, operator: Exists}}", names::DEGRADED_TAINT)],
        ..Finding::new(
            "DaemonSets",
            Level::Fine,
            format!(
                "warning: these get no new pod on an evacuated node: {}",
                list(&kept_away)
            ),
            "cordon a node before you repair it, or give them this toleration:",
            "deploy/docs/reference/platforms.md#daemonsets",
        )
    })
}

/// Each incident has its own value, so only the operator `Exists` matches.
fn tolerates_our_taint(toleration: &Toleration) -> bool {
    let is_any_or = |field: Option<&str>, ours| ["", ours].contains(&field.unwrap_or_default());
    toleration.operator.as_deref() == Some("Exists")
        && is_any_or(toleration.key.as_deref(), names::DEGRADED_TAINT)
        && is_any_or(toleration.effect.as_deref(), names::NO_SCHEDULE)
}
