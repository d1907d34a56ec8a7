//! The manual agrees with the program and with the measured samples.
//!
//! A page marks a generated part with the lines `<!-- generated: NAME -->` and `<!-- end -->`.

mod events;
mod figures;
mod keys;
mod reference;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use detector::doctor;
use detector::host::rules::Problem;
use detector_core::names::{GATE, PREFIX};

const END: &str = "<!-- end -->";

/// Name of a generated part, and the function that writes it.
type Part = (&'static str, fn() -> Result<String>);

const PAGES: &[(&str, &[Part])] = &[
    ("README.md", &[("headline", figures::headline)]),
    (
        "deploy/reference/metrics.md",
        &[("metrics", || Ok(reference::metrics()))],
    ),
    (
        "deploy/reference/objects.md",
        &[
            ("set keys", || Ok(keys::set_by_users())),
            ("written keys", || Ok(keys::written())),
            ("events", || Ok(events::of_stewards())),
        ],
    ),
    (
        "deploy/reference/options.md",
        &[("options", || Ok(reference::options()))],
    ),
    (
        "deploy/reference/reasons.md",
        &[
            ("holds", reference::holds),
            ("causes", reference::causes),
            ("pods", reference::pods),
            ("gates", reference::gates),
        ],
    ),
    (
        "deploy/troubleshooting.md",
        &[("doctor", || Ok(doctor_with_a_small_buffer()))],
    ),
    ("tests/lab/measured/README.md", figures::PARTS),
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn read(path: &str) -> Result<String> {
    fs::read_to_string(root().join(path)).with_context(|| format!("cannot read {path}"))
}

/// A Markdown table. `header` has the titles of the columns.
fn table(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let head = format!("| {} |\n{}|\n", header.join(" | "), "|---".repeat(header.len()));
    let rows = rows.into_iter().map(|row| format!("| {} |\n", row.join(" | ")));
    head + &rows.collect::<String>()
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

/// The page with `content` between the marks of this part.
fn with_part(page: &str, name: &str, content: &str) -> Result<String> {
    let start = format!("<!-- generated: {name} -->\n");
    let (before, rest) = page.split_once(&start).context("its first line is missing")?;
    let (old, after) = rest.split_once(END).context("its last line is missing")?;
    ensure!(!old.contains("<!-- generated"), "its last line is missing");
    Ok(format!("{before}{start}{content}{END}{after}"))
}

/// Rewrites each stale page, and fails all the same, so that the change gets into a commit.
#[test]
fn generated_parts_are_current() -> Result<()> {
    let mut stale = Vec::new();
    for &(path, parts) in PAGES {
        let old = read(path)?;
        let mut page = old.clone();
        for (name, generate) in parts {
            page = generate()
                .and_then(|content| with_part(&page, name, &content))
                .with_context(|| format!("part {name} of {path}"))?;
        }
        if page != old {
            fs::write(root().join(path), page)?;
            stale.push(path);
        }
    }
    ensure!(
        stale.is_empty(),
        "{stale:?} were out of date; this test has rewritten them, so commit them"
    );
    Ok(())
}

#[test]
fn part_without_its_end_does_not_swallow_the_next_one() {
    let page = "<!-- generated: a -->\nprose\n<!-- generated: b -->\nold\n<!-- end -->\nrest";
    assert!(with_part(page, "a", "new\n").is_err());
    assert_eq!(
        with_part(page, "b", "new\n").ok(),
        Some(page.replace("old", "new"))
    );
}

#[test]
fn reference_names_each_problem_of_a_host() -> Result<()> {
    let page = read("deploy/reference/health.md")?;
    let missing: Vec<_> = Problem::reasons()
        .filter(|reason| !page.contains(&format!("`{reason}`")))
        .collect();
    ensure!(missing.is_empty(), "the page lacks {missing:?}");
    Ok(())
}

#[test]
fn reference_names_each_label_annotation_taint_and_condition() -> Result<()> {
    let (page, source) = (
        read("deploy/reference/objects.md")?,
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
    let (rules, page) = (read("deploy/alerts.yaml")?, read("deploy/alerts.md")?);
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
