//! Reference tables, in the words that the program itself prints.

use anyhow::{Context as _, Result};
use detector::cli::config::TABLE;
use detector::cli::raw::Role;
use detector::metrics::table::TABLE as METRICS;
use detector_client::cluster::advice::{Advice, explain_hold, explain_spared};
use detector_controller::decide::action::StayReason;
use detector_core::gate::Obstacle;
use detector_core::verdict::{Cause, Hold};
use serde::Serialize;

use super::table;

/// The name that a value has in JSON, as code.
fn name(value: impl Serialize) -> Result<String> {
    let json = serde_json::to_value(value)?;
    Ok(format!("`{}`", json.as_str().context("no plain name")?))
}

/// One section for each role, with the table that `of` gives.
fn by_role(of: impl Fn(Role) -> String) -> String {
    let roles = [
        (Role::Both, "Agents and stewards"),
        (Role::Agent, "Agents"),
        (Role::Steward, "Stewards"),
    ];
    roles
        .map(|(role, title)| format!("## {title}\n\n{}", of(role)))
        .join("\n")
}

pub(super) fn metrics() -> String {
    by_role(|role| {
        let rows = METRICS.iter().filter(|metric| metric.role == role).map(|metric| {
            let labels: Vec<_> = metric.labels.iter().map(|label| format!("`{label}`")).collect();
            vec![
                format!("`{}`", metric.name),
                metric.kind.word().to_owned(),
                labels.join(", "),
                format!("{}.", metric.help),
            ]
        });
        table(&["Metric", "Type", "Labels", "Meaning"], rows)
    })
}

pub(super) fn options() -> String {
    by_role(|role| {
        let rows = TABLE.iter().filter(|option| option.role == role).map(|option| {
            let default = match option.default {
                "" => String::new(),
                list => format!("`{}`", list.replace(',', "`, `")),
            };
            // Markdown would take `<role>` for a tag.
            vec![
                format!("`{}`", option.name),
                default,
                option.help.replace('<', "&lt;"),
            ]
        });
        table(&["Option", "Default", "Meaning"], rows)
    })
}

pub(super) fn holds() -> Result<String> {
    let rows = Hold::ALL.into_iter().map(|hold| {
        let stops = match hold {
            Hold::Storm
            | Hold::Minority
            | Hold::LateTick
            | Hold::TooFewObservers
            | Hold::Answered
            | Hold::SharedIdentity => "verdict",
            Hold::Budget | Hold::ControlPlane | Hold::OptedOut | Hold::OwnNode | Hold::Ledger => {
                "remediation"
            }
        };
        let Advice { why, cure } = explain_hold(hold);
        Ok(vec![name(hold)?, stops.to_owned(), why, cure])
    });
    Ok(table(
        &["Hold", "Stops", "Reason", "Fix"],
        rows.collect::<Result<Vec<_>>>()?,
    ))
}

pub(super) fn causes() -> Result<String> {
    let rows = Cause::ALL.into_iter().map(|cause| {
        let fix = match cause {
            Cause::Agent => "It crashed, or hangs for 3 s. Check its pod, log and memory limit.",
            Cause::Kubelet => "Three health checks failed, or it was too busy to answer for a minute. Read its log, or correct `kubelet-healthz`.",
            Cause::Runtime => "Start it, or correct `container-runtimes`.",
            Cause::Kernel | Cause::Network | Cause::Storage => "See its [condition](health.md).",
            Cause::Key => "See [lost key file](troubleshooting.md#lost-key-file).",
            Cause::ControlPath => "[Open the port](troubleshooting.md#a-firewall-closes-the-mesh-port).",
            Cause::SharedIdentity => "See the [hold](#holds) of this name.",
        };
        Ok(vec![name(cause)?, cause.to_string(), fix.to_owned()])
    });
    Ok(table(
        &["Cause", "Meaning", "Fix"],
        rows.collect::<Result<Vec<_>>>()?,
    ))
}

/// Reasons that `explain` tells in the same words share a row.
pub(super) fn pods() -> Result<String> {
    let mut rows = Vec::new();
    for reason in StayReason::ALL {
        let Advice { why, cure } = explain_spared(reason.text());
        let action = if reason.is_marked() { "`stay`" } else { "`ignore`" };
        let row = vec![action.to_owned(), why, cure];
        if !rows.contains(&row) {
            rows.push(row);
        }
    }
    let mut above = None;
    for fix in rows.iter_mut().filter_map(|row| row.last_mut()) {
        if above.replace(fix.clone()).as_ref() == Some(fix) {
            *fix = "The same".to_owned();
        }
    }
    Ok(table(&["Action", "Reason", "Fix"], rows))
}

pub(super) fn gates() -> Result<String> {
    let rows = Obstacle::KNOWN.into_iter().map(|obstacle| {
        let (why, fix) = obstacle.describe();
        Ok(vec![name(obstacle)?, why.to_owned(), fix.to_owned()])
    });
    Ok(table(
        &["Obstacle", "The gate is off because", "Fix"],
        rows.collect::<Result<Vec<_>>>()?,
    ))
}
