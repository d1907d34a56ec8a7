//! The plans for all nodes, with one row for each. This file does no IO.

use std::collections::BTreeSet;

use super::PlanReport;
use super::loss::Kind;
use detector_controller::plan::PlannedAction;
use detector_support::text::{list, table};

/// The text for standard output, and that for standard error.
pub(super) fn texts(plans: &[(String, PlanReport)], is_json: bool) -> serde_json::Result<(String, String)> {
    let errors = hints(plans);
    if is_json {
        let lines = plans.iter().flat_map(|(node, plan)| plan.json_lines(Some(node)));
        return Ok((lines.collect::<Result<Vec<_>, _>>()?.join("\n"), errors));
    }
    let header = ["NODE", "PODS", "MOVE", "ON A PROOF", "STAY", "REMARK"].map(str::to_owned);
    let rows = plans.iter().map(|(node, plan)| row(node, plan));
    let text = table(&Vec::from_iter(std::iter::once(header).chain(rows)));
    let note = "STAY leaves out the pods that belong to their node or have ended. `plan NODE` has the reasons and the ways out.";
    let limits = plans.first().map(|(_, plan)| plan.damage.limits(plan.is_certain));
    Ok((format!("{text}\n{note}\n{}", limits.unwrap_or_default()), errors))
}

/// The hints of all plans, each once.
pub(super) fn hints(plans: &[(String, PlanReport)]) -> String {
    let hints = plans
        .iter()
        .filter_map(|(_, plan)| plan.hint.as_deref())
        .flat_map(str::lines);
    Vec::from_iter(BTreeSet::from_iter(hints)).join("\n")
}

fn row(node: &str, plan: &PlanReport) -> [String; 6] {
    let moved = plan.count(PlannedAction::Move) + plan.count(PlannedAction::Delete);
    let forced = plan.forced().collect::<BTreeSet<_>>();
    let left = plan.pods.iter().filter(|pod| {
        matches!(pod.action, PlannedAction::Stay | PlannedAction::Ignore)
            && !pod
                .stay_reason
                .is_some_and(|reason| reason.needs_no_replacement())
    });
    let (forced, staying): (Vec<_>, Vec<_>) = left.partition(|pod| forced.contains(pod.pod.as_str()));
    let remark = plan
        .remark
        .as_deref()
        .and_then(|remark| remark.strip_prefix(node)?.split(". ").next());
    let mut remarks = Vec::from_iter(remark.map(|remark| remark.trim().to_owned()));
    let mut counts = [moved, forced.len(), staying.len()];
    if let Some(standstill) = plan.standstill {
        counts = [0, 0, counts.iter().sum()];
        remarks.push(format!("nothing would move, because {}", standstill.reason()));
    } else if let pods @ 1.. = plan.count_pending() {
        remarks.push(format!("replacements that cannot start: {pods}"));
    }
    let losses = plan.damage.losses.iter().filter(|loss| loss.kind != Kind::Lease);
    let objects = Vec::from_iter(losses.map(|loss| &loss.object));
    remarks.extend((!objects.is_empty()).then(|| format!("outages: {}", list(&objects))));
    if plan.earlier_losses.is_some() {
        remarks.push("steps wait, because other nodes are already lost".to_owned());
    } else if plan.restraint.is_some() {
        remarks.push("only handovers, because a single node is left".to_owned());
    }
    if let pods @ 1.. = plan.pods.iter().filter(|pod| pod.unchecked_spread).count() {
        remarks.push(format!("replacements that a spread may keep Pending: {pods}"));
    }
    let [moved, forced, staying] = counts.map(|count| count.to_string());
    [
        node.to_owned(),
        plan.pods.len().to_string(),
        moved,
        forced,
        staying,
        remarks.join("; "),
    ]
}
