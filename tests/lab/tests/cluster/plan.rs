//! Compares the plan for a node with the writes after its death.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use detector_lab::lab::Lab;
use detector_lab::{audit, process};
use serde_json::Value;

use crate::{LIMIT, detector};

/// Rows of `detector plan` for a node, each with a pod and an action.
pub(crate) fn planned(lab: &Lab, node: &str) -> Result<BTreeMap<String, String>> {
    let mut command = Command::new(detector());
    command
        .args(["plan", node, "--output=json", "--kubeconfig"])
        .arg(lab.layout().kubeconfig("admin"));
    lab.hub()?.enter_command(&mut command);
    let lines = process::output(&mut command, LIMIT)?;
    let rows = lines.lines().map(|line| {
        let row: Value = serde_json::from_str(line)?;
        let text = |field: &str| {
            row.get(field)
                .and_then(Value::as_str)
                .unwrap_or_default()
                .to_owned()
        };
        Ok((text("pod"), text("action")))
    });
    rows.collect()
}

/// Compares the plan with what the stewards have done, according to the API server. `before` are the audit logs at
/// the time of the plan.
pub(crate) fn check_plan(lab: &Lab, planned: &BTreeMap<String, String>, before: &[String]) -> Result<()> {
    // Each allowed request of a steward, and whether it was a dry run.
    let mut requests = Vec::new();
    for (log, before) in audit_logs(lab)?.iter().zip(before) {
        for line in log
            .strip_prefix(before)
            .context("an audit log was replaced")?
            .lines()
        {
            let event = serde_json::from_str(line).context("a line of the audit log")?;
            let right =
                audit::use_of(&event).filter(|(right, is_allowed)| *is_allowed && right.account == "steward");
            requests.extend(right.map(|(right, _)| (right, audit::is_dry_run(&event))));
        }
    }
    for (pod, action) in planned {
        let (namespace, name) = pod.split_once('/').context("a pod without a namespace")?;
        // A pod that the stewards ignore does not even get a dry run.
        let written = |resource: &str, verb: &str| {
            requests.iter().any(|(right, is_dry_run)| {
                (!is_dry_run || action == "ignore")
                    && right.resource == resource
                    && right.verb == verb
                    && right.namespace.as_deref() == Some(namespace)
                    && right.names.contains(name)
            })
        };
        let marked = written("/pods/status", "patch");
        let moved = written("/pods", "patch");
        let deleted = written("/pods", "delete");
        let wanted = match action.as_str() {
            "move" => (true, true, false),
            "delete" => (true, false, true),
            "stay" => (true, false, false),
            _ => (false, false, false),
        };
        ensure!(
            (marked, moved, deleted) == wanted,
            "{pod} should {action}: marked {marked}, moved {moved}, deleted {deleted}"
        );
    }
    let actions: BTreeSet<&str> = planned.values().map(String::as_str).collect();
    ensure!(
        actions.is_superset(&BTreeSet::from(["delete", "move", "stay"])),
        "too few kinds of pods to test the plan: {planned:?}"
    );
    Ok(())
}

/// The audit logs of both API servers, without a last line that is incomplete.
pub(crate) fn audit_logs(lab: &Lab) -> Result<Vec<String>> {
    let read = |server| {
        let mut log = fs::read_to_string(lab.layout().audit_log(server))?;
        log.truncate(log.rfind('\n').map_or(0, |end| end + 1));
        Ok(log)
    };
    [1, 2].into_iter().map(read).collect()
}
