//! `samples` has shortened files of version 0.2.0. That of `chaos` is made up.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use crate::{Report, Unit, origin, run};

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

/// Checks that `new` has all of `old`: the same values, or else the same types in the first element of each list.
fn assert_has(new: &Value, old: &Value, is_exact: bool, path: &str) {
    match old {
        Value::Object(fields) => {
            for (key, old) in fields.iter().filter(|(key, _)| *key != "legend") {
                assert!(new.get(key).is_some(), "{path}/{key} is missing");
                assert_has(&new[key], old, is_exact, &format!("{path}/{key}"));
            }
        }
        Value::Array(list) => {
            for (index, old) in list
                .iter()
                .enumerate()
                .take_while(|(index, _)| is_exact || *index == 0)
            {
                assert_has(&new[index], old, is_exact, &format!("{path}/{index}"));
            }
        }
        _ if is_exact => assert_eq!(new, old, "{path}"),
        _ => {
            let kind = |value: &Value| [value.is_string(), value.is_u64(), value.is_f64()];
            assert!(
                old.is_null() || kind(new) == kind(old),
                "{path}: {new} is not like {old}"
            );
        }
    }
}

#[test]
fn old_file_is_read_whole() {
    for file in fs::read_dir(samples()).unwrap() {
        let path = file.unwrap().path();
        let new = written(&Report::read(&path).unwrap());
        assert_has(&new, &load(&path), true, &path.display().to_string());
    }
}

#[test]
fn stored_samples_give_the_old_fields() {
    for name in ["echo", "overhead", "peers", "soak", "soak-gates", "stateful"] {
        let report = Report::read(&Path::new(ROOT).join(format!("../lab/measured/{name}.json"))).unwrap();
        let mut old = old(name);
        // Version 0.3.0 has not stored these, and has other series first.
        for (object, key) in [
            ("/cells/0", "usage"),
            ("/hosts/0", "part"),
            ("/hosts/0", "process"),
        ] {
            old.pointer_mut(object)
                .and_then(|object| object.as_object_mut()?.remove(key));
        }
        if name == "stateful" {
            old["series"] = json!([]);
        }
        assert_has(&written(&report), &old, false, name);
    }
}

#[test]
fn new_series_give_the_old_fields() {
    let loss = "hosts judged wrong_verdicts verdict out_of_services replaced misplaced_pods".split(' ');
    let losses = Vec::from_iter(loss.map(|figure| format!("9/single/{figure} 9/zone/{figure}"))).join(" ");
    let api_server = "api_server/cpu/without_stewards api_server/cpu/with_stewards steward/memory steward/peak_memory \
        verdict verdict_to_first_write verdict_to_taint";
    let scale = "9/verdict_p50 9/verdict_p99 9/tx_kib_s 9/api_requests_idle 9/api_requests_death 9/mistaken_verdicts \
        9/false_verdicts spread/traffic spread/requests";
    for (bench, names, path, expected) in [
        (
            "api-server",
            api_server,
            "/api_server_cpu_with_stewards",
            json!([0.5]),
        ),
        ("scale", scale, "/spread/tx_kib_s", json!(0.5)),
        ("scale-groups", &losses, "/points/0/zone/verdict_ms", json!(50)),
        (
            "failover",
            "gap/300/failed_requests",
            "/series/0/samples_ms",
            json!([50.0]),
        ),
        ("chaos", "faults", "/rounds/0/calm_ms", json!(7)),
    ] {
        let old = old(bench);
        let (_, new) = run_on(&old, bench, |report| {
            report.config = old["config"].clone();
            names.split(' ').for_each(|name| report.count(name, 50));
            report.record(json!({"calm_ms": 7}))
        });
        assert_has(&new, &old, false, bench);
        assert_eq!(new.pointer(path), Some(&expected), "{bench}");
    }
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
            "/lifeguard/0/cells",
            1,
        ),
    ] {
        let old = old(file);
        let mut new = old.clone();
        for _ in 0..2 {
            let has_passed;
            (has_passed, new) = run_on(&new, bench, |report| {
                report.part(part, |report| {
                    report.count("new", 1);
                    Ok(())
                })
            });
            let [before, after] = [&old, &new].map(|file| file.pointer(list).unwrap().as_array().unwrap());
            let lost = before.iter().filter(|row| !after.contains(row)).count();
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
fn totals_include_a_failed_part() {
    let (_, new) = run_on(&old("stateful"), "stateful", |report| {
        report.part("gate", |report| {
            report.count("gate/mounts", 2);
            report.count("gate/second_writes", 5);
            report.detail("gate/damage", "an inode");
            bail!("a second writer")
        })
    });
    assert_eq!([&new["second_writes"], &new["control_second_writes"]], [5, 98]);
    assert_eq!(new["runs"][5]["audit"]["damage"], "an inode");
}

#[test]
fn rates_of_a_cell_follow_from_its_usage() {
    let (old, name) = (&old("peers")["cells"][0], "foca tuned, idle/9");
    let mut report = Report::new("peers", json!({}));
    let measure = |report: &mut Report| {
        report.push(format!("{name}/detect"), Unit::Ms, 1.0);
        report.detail(format!("{name}/usage"), old["usage"].clone());
        Ok(())
    };
    report.part(name, measure).unwrap();
    let new = &written(&report)["cells"][0];
    for key in ["usage", "tx_kib_s", "cpu_percent", "machine_percent"] {
        assert_eq!(new[key], old[key], "{key}");
    }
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
