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
    let mut logs = audit_logs(lab)?;
    for (log, before) in logs.iter_mut().zip(before) {
        *log = log
            .strip_prefix(before)
            .context("an audit log was replaced")?
            .to_owned();
    }
    let written = |resource: &str, verb: &str, pod: &str| -> Result<bool> {
        let rights = logs.iter().flat_map(|log| log.lines()).map(|line| {
            let event = serde_json::from_str(line).context("a line of the audit log")?;
            anyhow::Ok(audit::use_of(&event))
        });
        let mut rights = rights.collect::<Result<Vec<_>>>()?.into_iter().flatten();
        let (namespace, name) = pod.split_once('/').context("a pod without a namespace")?;
        Ok(rights.any(|(right, is_allowed)| {
            is_allowed
                && right.account == "steward"
                && right.resource == resource
                && right.verb == verb
                && right.namespace.as_deref() == Some(namespace)
                && right.names.contains(name)
        }))
    };
    for (pod, action) in planned {
        let marked = written("/pods/status", "patch", pod)?;
        let moved = written("/pods", "patch", pod)?;
        let deleted = written("/pods", "delete", pod)?;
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
