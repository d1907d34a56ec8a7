//! `lab bench chaos --pauses --long`: when a node returns from a gap that has moved its pods, each workload must be in order within 3 s.
//!
//! ```text
//!                              ┌▶ recorder ─▶ history ─┐
//! schedule ─▶ series of gaps ─▶ workloads              ├▶ judge
//!                              └▶ calls of clients ────┘
//! ```
//! Each series has new workloads and new stewards, so no series depends on the one before it.

mod autoscaler;
mod history;
mod judge;
mod recorder;
mod schedule;
mod series;
mod workloads;

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, Result};
use detector_bench::{NEVER, Report, Unit};
use serde_json::json;
use xtask_options::ChaosOptions;

use self::judge::{Findings, Kind};
use super::neighbours;
use crate::bench::chaos::save_logs;
use crate::lab::{Lab, Launcher};
use crate::options::{DetectorOptions, EnvVar, Options};
use crate::progress::Progress;

/// The option `move-after` in seconds. It is set, so that no other default can leave the bench without handovers.
const MOVE_AFTER: &str = "1";

/// Plays all series, and fails in the end if a rule was broken.
pub(super) fn run(wanted: &ChaosOptions, detector: &Path) -> Result<ExitCode> {
    let config = json!({
        "seed": wanted.seed, "gaps": wanted.short.gaps, "previous": wanted.planned.previous,
        "move_after_s": MOVE_AFTER, "hpa_period_s": autoscaler::PERIOD.as_secs(),
    });
    detector_bench::run("chaos-long-gaps", config, wanted.json.as_deref(), |report| {
        let mut options = Options::unique("long-gaps").with_nodes(schedule::NODES);
        options.controller_flags.push(autoscaler::controller_flag());
        let lab = Lab::up(&options, &Launcher::this(), &mut Progress::terminal())?;
        install_detector(&lab, detector)?;
        let outcome = lab.favouring_remediation(|| measure(&lab, wanted, report));
        if outcome.is_err() {
            save_logs(&lab, wanted)?;
        }
        outcome.with_context(|| format!("seed {}", wanted.seed))?;
        println!("each return has settled its pods");
        lab.down()
    })
}

/// A taint keeps the stewards off one victim. A steward that moved there during a gap would stay in the roster for a minute after its end.
fn install_detector(lab: &Lab, detector: &Path) -> Result<()> {
    let node = schedule::VICTIM_WITHOUT_STEWARD.name();
    lab.kubectl(&["taint", "node", &node, "lab.local/no-stewards:NoSchedule"])?;
    let mut options = DetectorOptions::new(detector, "lan", "enforce");
    options
        .steward_env
        .push(EnvVar::new("DETECTOR_MOVE_AFTER", MOVE_AFTER));
    lab.install(&options)?;
    lab.reconfigure(&options)
}

fn measure(lab: &Lab, wanted: &ChaosOptions, report: &mut Report) -> Result<()> {
    neighbours::prepare_responders(lab)?;
    autoscaler::install(lab)?;
    let mut all = Vec::new();
    for (number, planned) in (1..).zip(schedule::series(wanted.seed, wanted.short.gaps.into())) {
        if number > 1 {
            // New stewards know of no node that flaps, and have the shortest recovery time.
            lab.restart_stewards()?;
        }
        let played = series::play(lab, number, &planned).with_context(|| format!("series {number}"))?;
        for findings in judge::judge(&played) {
            println!("gap {}, series {number}: {findings}", all.len() + 1);
            for violation in &findings.violations {
                println!("  VIOLATION {violation}");
            }
            for line in &findings.timeline {
                println!("    {line}");
            }
            add_figures(report, &findings)?;
            all.push(findings);
        }
    }
    judge::conclude(&all)
}

fn add_figures(report: &mut Report, findings: &Findings) -> Result<()> {
    report.add("gap", vec![findings.length_ms as f64]);
    report.count("handovers", findings.handovers);
    if findings.handed_over > 0 {
        let settled = findings.settled_ms.map_or(NEVER, |ms| ms as f64);
        report.push(format!("settled/{}", findings.situation), Unit::Ms, settled);
    }
    for kind in Kind::ALL {
        report.count(kind.to_string(), findings.figure(kind));
    }
    report.record(findings)
}
