//! `samples` has shortened files of version 0.2.0. That of `chaos` is made up.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use super::{elements, word};
use crate::{Report, origin, run};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

fn samples() -> PathBuf {
    Path::new(ROOT).join("src/legacy/samples")
}

fn load(path: impl AsRef<Path>) -> Value {
    serde_json::from_slice(&fs::read(path).unwrap()).unwrap()
}

/// An old file, as if it were from this machine.
fn old(name: &str) -> Value {
    let text = fs::read_to_string(samples().join(format!("{name}.json"))).unwrap();
    serde_json::from_str(&text.replace("MACHINE", &origin::machine())).unwrap()
}

fn written(report: &Report) -> Value {
    let file = NamedTempFile::new().unwrap();
    report.write(file.path()).unwrap();
    Report::read(file.path()).unwrap();
    load(file)
}

/// Runs a bench on a file with this content. Returns whether it has passed, and the new content.
fn run_on(content: &Value, bench: &str, measure: impl FnOnce(&mut Report) -> Result<()>) -> (bool, Value) {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, content.to_string()).unwrap();
    (
        run(bench, json!({}), Some(file.path()), measure).is_ok(),
        load(file),
    )
}

/// Whether `new` has each field of `old` with the same value. It may have more fields.
fn has(new: &Value, old: &Value) -> bool {
    match old {
        Value::Object(fields) => fields
            .iter()
            .all(|(key, old)| new.get(key).is_some_and(|new| has(new, old))),
        _ => new == old,
    }
}

/// Whether `new` [`has`] `old` at any depth.
fn holds(new: &Value, old: &Value) -> bool {
    let inner = new.as_object().into_iter().flat_map(|fields| fields.values());
    has(new, old) || inner.chain(elements(new)).any(|new| holds(new, old))
}

/// The part that each run in an old file of `papers` must become.
fn runs_of_papers(old: &Value) -> Vec<Value> {
    let part = |case: String, seed: &Value, result: &Value| json!({"name": format!("{case}, seed {seed}"), "records": [[case, result]]});
    let mut parts = Vec::new();
    for cell in elements(&old["lifeguard"])
        .iter()
        .flat_map(|row| elements(&row["cells"]))
    {
        let point = ["blocked", "slow_members", "blocked_ms", "gap_ms"].map(|axis| word(&cell[axis]));
        let result = json!({"healthy": cell["healthy"], "slow": cell["slow"]});
        parts.push(part(
            format!("lifeguard/{}", point.join("/")),
            &cell["seed"],
            &result,
        ));
    }
    for row in elements(&old["rapid"]) {
        parts.push(part(word(&row["name"]), &row["seed"], &row["ours"]));
    }
    for row in elements(&old["farm"]) {
        for ours in elements(&row["ours"]) {
            let case = format!("farm/{}/{}", word(&row["name"]), ours["length_ms"]);
            parts.push(part(case, &ours["seed"], ours));
        }
    }
    parts
}

/// Each row and each other field of an old file, in the shape that it must have in a new one.
fn contents(name: &str, mut old: Value) -> Vec<Value> {
    let mut contents = Vec::new();
    match name {
        "papers" => return runs_of_papers(&old),
        "softirq" => return elements(&old).to_vec(),
        "echo" => {
            let renamed =
                |old: &Value| json!({"name": old["name"], "p50": old["median"], "samples": old["rounds"]});
            old["series"] = elements(&old["series"]).iter().map(renamed).collect();
        }
        "failover-production" => {
            let runs = old["config"]
                .as_object_mut()
                .unwrap()
                .remove("production")
                .unwrap();
            let part = |(name, run): (&String, &Value)| json!({"name": name, "commit": run["commit"]});
            contents.extend(runs.as_object().unwrap().iter().map(part));
        }
        // These are only the sums of its runs.
        "stateful" => [
            "second_writes",
            "lost_rows",
            "control_second_writes",
            "open_gate_ns",
        ]
        .iter()
        .for_each(|total| old[total] = Value::Null),
        _ => {}
    }
    for (key, value) in old.as_object().unwrap() {
        match value {
            Value::Null => {}
            Value::Array(rows) => contents.extend(rows.iter().cloned()),
            _ => contents.push(json!({key: value})),
        }
    }
    contents
}

#[test]
fn old_file_is_read_whole_and_written_in_the_shared_fields() {
    let shared = "bench commit machine config series parts records false_verdicts";
    for file in fs::read_dir(samples()).unwrap() {
        let path = file.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap();
        let new = written(&Report::read(&path).unwrap());
        for content in contents(name, load(&path)) {
            assert!(holds(&new, &content), "{name} has lost {content}");
        }
        for key in new.as_object().unwrap().keys() {
            assert!(shared.split(' ').any(|known| known == key), "{name} has {key}");
        }
    }
}

/// Versions 0.3.0 to 0.5.0 kept the rows of an older file in `details`.
#[test]
fn details_of_a_part_outlast_the_next_run() {
    let details = json!({"row": [old("peers")["cells"][0]]});
    let file = json!({
        "bench": "peers", "commit": "abc", "machine": origin::machine(), "config": {}, "series": [], "false_verdicts": 0,
        "parts": [{"name": "old", "commit": "abc", "series": [], "records": [1], "details": details, "false_verdicts": 0}],
    });
    let (_, new) = run_on(&file, "peers", |report| {
        report.part("new", |report| report.record(2))
    });
    assert_eq!(new["parts"][0]["records"], json!([1, details]));
    assert_eq!(new["parts"][1]["records"], json!([2]));
}

#[test]
fn new_part_replaces_only_its_own_rows_of_an_old_file() {
    for (file, bench, part, list, replaced) in [
        ("stateful", "stateful", "gate", "/series", 3),
        ("stateful", "stateful", "gate", "/runs", 1),
        ("detection", "detection", "idle/tc", "/series", 1),
        ("failover", "failover", "leaders", "/series", 0),
        ("failover-production", "failover", "empty", "/series", 1),
        ("overhead", "overhead", "9 nodes", "/agents", 2),
        (
            "peers",
            "peers",
            "node-failure-detector default, idle/9",
            "/cells",
            1,
        ),
        ("tradeoff", "tradeoff", "setting 2", "/points", 2),
        ("softirq", "softirq", "6.12-flood-auto", "", 1),
        (
            "papers",
            "papers",
            "lifeguard/processes/16/512/1, seed 26324407454669",
            "",
            1,
        ),
    ] {
        let old = old(file);
        let rows = match bench {
            "papers" => runs_of_papers(&old),
            _ => old.pointer(list).unwrap().as_array().unwrap().clone(),
        };
        let mut new = old.clone();
        for _ in 0..2 {
            let has_passed;
            (has_passed, new) = run_on(&new, bench, |report| {
                report.part(part, |report| {
                    report.count("new", 1);
                    Ok(())
                })
            });
            let lost = rows.iter().filter(|row| !holds(&new, row)).count();
            assert_eq!((has_passed, lost), (true, replaced), "{file}");
        }
    }
}

#[test]
fn series_that_a_run_computes_again_loses_its_old_samples() {
    let name = "production/leaders/ready_over_empty";
    run_on(&old("failover-production"), "failover", |report| {
        assert!(report.get(name).is_some());
        assert_eq!(report.add(name, vec![1.0]).samples, [1.0]);
        assert_eq!(report.add(name, vec![2.0]).samples, [1.0, 2.0]);
        Ok(())
    });
}

#[test]
fn unreadable_or_foreign_file_is_left_alone() {
    let (mut elsewhere, mut broken) = (old("stateful"), old("stateful"));
    (elsewhere["machine"], broken["runs"]) = (json!("a laptop"), json!([7]));
    for (bench, content) in [
        ("stateful", elsewhere),
        ("stateful", broken),
        ("stateful", old("soak")),
        ("soak", old("stateful")),
        ("soak", json!({"bench": "soak"})),
        ("peers", json!({"bench": "peers", "cells": [{}]})),
        ("softirq", json!([1])),
        ("scale", json!({"points": []})),
        ("scale", json!(7)),
    ] {
        assert_eq!(
            run_on(&content, bench, |report| report.record(1)),
            (false, content)
        );
    }
}
