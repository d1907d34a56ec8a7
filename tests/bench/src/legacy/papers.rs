//! The rows of `bench papers`. Today, each run is a part `CASE, seed SEED` with the record `[CASE, RESULT]`.

use anyhow::Result;
use serde_json::{Value, json};

use super::read::{part, rows};
use super::word;
use crate::Report;

/// The fields of a cell that make up the name of its case.
const AXES: [&str; 4] = ["blocked", "slow_members", "blocked_ms", "gap_ms"];

pub(super) fn read(report: &mut Report, file: &Value) -> Result<()> {
    let mut add = |case: String, seed: &Value, result: &Value| {
        part(report, &format!("{case}, seed {seed}"), &Value::Null)
            .records
            .push(json!([case, result]));
    };
    for row in rows(file, "lifeguard", &[])? {
        for cell in rows(row, "cells", &AXES)? {
            let case = format!("lifeguard/{}", AXES.map(|axis| word(&cell[axis])).join("/"));
            add(
                case,
                &cell["seed"],
                &json!({"healthy": cell["healthy"], "slow": cell["slow"]}),
            );
        }
    }
    for row in rows(file, "rapid", &["name", "ours"])? {
        add(word(&row["name"]), &row["seed"], &row["ours"]);
    }
    for row in rows(file, "farm", &["name"])? {
        for ours in rows(row, "ours", &["length_ms"])? {
            add(
                format!("farm/{}/{}", word(&row["name"]), ours["length_ms"]),
                &ours["seed"],
                ours,
            );
        }
    }
    Ok(())
}
