//! The manual agrees with the program.

mod events;
mod keys;
mod reference;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use detector::doctor;
use detector::host::rules::Problem;
use detector_bench::pages::{Part, compare_parts, table};
use detector_core::names::{GATE, PREFIX};

const PAGES: &[(&str, &[Part])] = &[
    (
        "deploy/docs/reference/metrics.md",
        &[("metrics", || Ok(reference::metrics()))],
    ),
    (
        "deploy/docs/reference/objects.md",
        &[
            ("set keys", || Ok(keys::set_by_users())),
            ("written keys", || Ok(keys::written())),
            ("events", || Ok(events::of_stewards())),
        ],
    ),
    (
        "deploy/docs/reference/options.md",
        &[("options", || Ok(reference::options()))],
    ),
    (
        "deploy/docs/reference/reasons.md",
        &[
            ("holds", reference::holds),
            ("causes", reference::causes),
            ("pods", reference::pods),
            ("gates", reference::gates),
        ],
    ),
    (
        "deploy/docs/reference/troubleshooting.md",
        &[("doctor", || Ok(doctor_with_a_small_buffer()))],
    ),
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn read(path: &str) -> Result<String> {
    fs::read_to_string(root().join(path)).with_context(|| format!("cannot read {path}"))
}

/// The output of `detector doctor` on a host with one problem. Of the lines that are fine, it has only the first.
fn doctor_with_a_small_buffer() -> String {
    let (config, mut facts) = crate::documents::healthy_host();
    facts.receive_buffer = Ok(212_992);
    let output = doctor::render(&doctor::diagnose(&config, &facts));
    let lines = output.lines().enumerate();
    let mut lines = Vec::from_iter(lines.map(|(index, line)| {
        if index > 0 && line.contains("  ok  ") {
            "…"
        } else {
            line
        }
    }));
    lines.dedup();
    format!("```text\n{}\n```\n", lines.join("\n"))
}

#[test]
fn generated_parts_are_current() -> Result<()> {
    compare_parts(PAGES)
}

#[test]
fn reference_names_each_problem_of_a_host() -> Result<()> {
    let page = read("deploy/docs/reference/health.md")?;
    let missing: Vec<_> = Problem::reasons()
        .filter(|reason| !page.contains(&format!("`{reason}`")))
        .collect();
    ensure!(missing.is_empty(), "the page lacks {missing:?}");
    Ok(())
}

#[test]
fn reference_names_each_label_annotation_taint_and_condition() -> Result<()> {
    let (page, source) = (
        read("deploy/docs/reference/objects.md")?,
        read("detector/core/src/names.rs")?,
    );
    let literals = source.split('"').skip(1).step_by(2);
    let keys: Vec<_> = literals
        .filter(|text| text.contains('/') && *text != PREFIX)
        .collect();
    ensure!(keys.contains(&GATE), "{keys:?} are not the keys");
    let is_missing = |key: &&str| !page.contains(&format!("`{}`", key.trim_start_matches(PREFIX)));
    let missing: Vec<_> = keys.into_iter().filter(is_missing).collect();
    ensure!(missing.is_empty(), "the page lacks {missing:?}");
    Ok(())
}

/// `cargo xtask lint` checks that these sections exist.
#[test]
fn each_alert_names_its_section() -> Result<()> {
    let rules = read("deploy/alerts.yaml")?;
    let mut alerts = rules.split("- alert: ").skip(1);
    let without = alerts.find(|alert| !alert.contains("runbook: deploy/"));
    ensure!(without.is_none(), "no runbook in {without:?}");
    Ok(())
}

#[test]
fn each_alert_has_steps_for_the_person_on_call() -> Result<()> {
    let (rules, page) = (read("deploy/alerts.yaml")?, read("deploy/docs/runbook.md")?);
    let alerts: Vec<_> = rules
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- alert: "))
        .collect();
    ensure!(!alerts.is_empty(), "the rules have no alert");
    for alert in alerts {
        let heading = format!("{alert}\n");
        let section = page.split("\n### ").find(|text| text.starts_with(&heading));
        let has_steps = section.is_some_and(|text| text.contains("\n1. "));
        ensure!(has_steps, "the page has no numbered steps for {alert}");
    }
    Ok(())
}
