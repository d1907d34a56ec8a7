//! Reads a file of any version. What a later run could keep of an old file becomes parts, under today's names.

use anyhow::{Context, Result, ensure};
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::{elements, merged, papers, word};
use crate::origin::UNKNOWN;
use crate::report::{Part, Report};

/// Our windows in the settings 1 to 5 of `tradeoff`.
const SETTINGS: [&str; 5] = ["20ms", "40ms", "60ms", "120ms", "240ms"];

/// The kernels that `softirq` knows by their version.
const KERNELS: [&str; 4] = ["5.10", "6.1", "6.12", "6.18"];

/// Packets a second in the case `flood` of `softirq`.
const FLOOD: u32 = 100_000;

/// Benches whose old files are kept as one record, each with a list that only such a file has.
const LISTS: [(&str, &str); 7] = [
    ("api-server", "deaths"),
    ("chaos", "rounds"),
    ("scale", "points"),
    ("scale-groups", "points"),
    ("soak", "hosts"),
    ("soak-gates", "gates"),
    ("stateful", "runs"),
];

/// The fields that an old file can share with a new one.
const SHARED: [&str; 7] = [
    "bench",
    "commit",
    "machine",
    "config",
    "series",
    "false_verdicts",
    "error",
];

pub(crate) fn report(mut file: Value) -> Result<Report> {
    if file.is_array() {
        file = json!({"bench": "softirq", "machine": file[0]["machine"].as_str().unwrap_or_default(), "results": file});
    }
    let all_series = file.get_mut("series").and_then(Value::as_array_mut);
    all_series.into_iter().flatten().for_each(normalise_series);
    if file["series"].is_null() || file["false_verdicts"].is_null() {
        return own_format(&file);
    }
    let parts = file.get_mut("parts").and_then(Value::as_array_mut);
    parts.into_iter().flatten().for_each(details_to_record);
    details_to_record(&mut file);
    let mut report = Report::deserialize(&file)?;
    if report.parts.is_empty() && report.error.is_none() {
        split_series(&mut report, &file)?;
    }
    // Versions up to 0.5.0 derived these keys. They are no parameters, and would make each part look differently configured.
    if let Some(config) = report.config.as_object_mut() {
        config.retain(|key, _| !["production", "comparisons"].contains(&key.as_str()));
    }
    Ok(report)
}

/// Leaves a series with one list of samples.
fn normalise_series(series: &mut Value) {
    let Some(series) = series.as_object_mut() else {
        return;
    };
    if series.contains_key("samples") {
        series.remove("samples_ms");
    } else if let Some(rounds) = series.remove("rounds") {
        let name = series.get("name").map(word).unwrap_or_default();
        let unit = name.rsplit_once('_').map_or("count", |(_, unit)| unit);
        series.extend([("unit".into(), unit.into()), ("samples".into(), rounds)]);
    }
}

/// Moves the field `details` of a file or a part into its records. It has the values that only the fields of 0.2.0 showed.
fn details_to_record(holder: &mut Value) {
    if let Some(details) = holder.as_object_mut().and_then(|fields| fields.remove("details")) {
        holder["records"] = elements(&holder["records"])
            .iter()
            .cloned()
            .chain([details])
            .collect();
    }
}

/// Reads a file that lacks fields of the shared format.
fn own_format(file: &Value) -> Result<Report> {
    let bench = match file["bench"].as_str() {
        Some(bench) => bench,
        None if file["lifeguard"].is_array() => "papers",
        None if file["spread"].is_object() => "scale",
        None if file["points"][0]["zone"].is_object() => "scale-groups",
        None => anyhow::bail!("it has no field `bench`"),
    };
    let missing = json!({"bench": bench, "commit": UNKNOWN, "machine": "", "config": {}, "series": [], "false_verdicts": 0});
    let mut report = Report::deserialize(merged(&missing, file))?;
    report.has_own_format = true;
    match bench {
        "overhead" => {
            for row in rows(file, "agents", &["n", "state"])? {
                let name = format!("{} nodes", row["n"]);
                part(&mut report, &name, &file["commit"])
                    .records
                    .push(row.clone());
            }
        }
        "peers" => {
            let keys = ["peer", "setting", "load", "n"];
            for row in rows(file, "cells", &keys)? {
                let [peer, setting, load, n] = keys.map(|key| word(&row[key]));
                let name = format!("{peer} {setting}, {load}/{n}");
                part(&mut report, &name, &row["commits"][0])
                    .records
                    .push(row.clone());
            }
        }
        "softirq" => {
            for row in rows(file, "results", &["kernel", "loaded", "cure", "rows"])? {
                part(&mut report, &softirq_case(row), &row["commit"])
                    .records
                    .push(row.clone());
            }
        }
        "tradeoff" => tradeoff(&mut report, file)?,
        "papers" => papers::read(&mut report, file)?,
        "echo" if !report.series.is_empty() => {}
        _ => {
            let is_known = LISTS
                .iter()
                .any(|(name, list)| *name == bench && file[list].is_array());
            ensure!(is_known, "it lacks the fields of the bench {bench}");
            let mut own = file.as_object().cloned().unwrap_or_default();
            own.retain(|key, _| !SHARED.contains(&key.as_str()));
            report.records.push(own.into());
        }
    }
    Ok(report)
}

/// The elements of a list, which must all have these keys.
pub(super) fn rows<'a>(file: &'a Value, field: &str, keys: &[&str]) -> Result<&'a [Value]> {
    let rows = file[field]
        .as_array()
        .with_context(|| format!("it has no list `{field}`"))?;
    for key in keys {
        ensure!(
            rows.iter().all(|row| !row[key].is_null()),
            "a row of `{field}` has no `{key}`"
        );
    }
    Ok(rows)
}

/// Finds or adds a part.
pub(super) fn part<'a>(report: &'a mut Report, name: &str, commit: &Value) -> &'a mut Part {
    match report.parts.iter().position(|part| part.name == name) {
        Some(index) => &mut report.parts[index],
        None => report.parts.push_mut(Part {
            name: name.to_owned(),
            commit: commit.as_str().unwrap_or(UNKNOWN).to_owned(),
            ..Part::default()
        }),
    }
}

/// Puts each series into a part, if its bench has parts today.
fn split_series(report: &mut Report, file: &Value) -> Result<()> {
    let (bench, production) = (report.bench.clone(), &file["config"]["production"]);
    if bench == "stateful" {
        for run in rows(file, "runs", &["part"])? {
            let part = part(report, &word(&run["part"]), &run["commit"]);
            part.false_verdicts = usize::deserialize(&run["false_verdicts"])?;
            part.records.push(run.clone());
        }
    }
    for series in elements(&file["series"])
        .iter()
        .map(|series| word(&series["name"]))
    {
        let prefix = series.rsplit_once('/').map_or("", |(prefix, _)| prefix);
        let name = match bench.as_str() {
            "stateful" | "detection" => prefix,
            "failover" if production.is_object() => prefix.strip_prefix("production/").unwrap_or("failover"),
            _ => return Ok(()),
        };
        let commit = production[name].get("commit").unwrap_or(&file["commit"]);
        part(report, name, commit).series.push(series);
    }
    // Only `stateful` tells in which part they happened.
    if let Some(first) = report.parts.first_mut().filter(|_| bench != "stateful") {
        first.false_verdicts = report.false_verdicts;
    }
    Ok(())
}

fn tradeoff(report: &mut Report, file: &Value) -> Result<()> {
    let mut setting = None;
    // Our points come first in each setting.
    for point in rows(file, "points", &["peer", "setting"])? {
        setting = SETTINGS
            .iter()
            .position(|ours| point["setting"] == *ours)
            .or(setting);
        let name = format!(
            "setting {}",
            setting.context("a point has an unknown setting")? + 1
        );
        part(report, &name, &point["commit"]).records.push(point.clone());
    }
    report.records = elements(&file["comparisons"]).to_vec();
    report.config = merged(&report.config, &json!({"trace": file["trace"]}));
    Ok(())
}

fn softirq_case(row: &Value) -> String {
    let [release, loaded, mode] = ["kernel", "loaded", "cure"].map(|key| word(&row[key]));
    let kernel = KERNELS
        .into_iter()
        .find(|kernel| release.starts_with(&format!("{kernel}.")));
    let case = match loaded.as_str() {
        "one_of_twelve" => "twelve",
        _ if row["rows"][0]["rate"] == FLOOD => "flood",
        loaded => loaded,
    };
    format!("{}-{case}-{mode}", kernel.unwrap_or("newest"))
}
