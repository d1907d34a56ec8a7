//! `lab bench failover --production`: the series `production/*`. Each one is a scenario of
//! [`crate::failover::production`], and is compared with the empty cluster.

mod figures;

use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use detector_bench::Report;
use serde_json::json;
use xtask_options::FailoverOptions;

use self::figures::READY_LIMIT;
use super::failover::phase;
use crate::failover::production::{
    self, ControlPlane, Programs, REPLICATED_WEBHOOK, SINGLE_WEBHOOK, SLOW_WEBHOOK, Scenario, Trial,
};
use crate::lab::{Lab, Launcher};
use crate::webhook::{Rule, Webhook};

type Series = (&'static str, Scenario);

const NEAR: Scenario = Scenario::new(ControlPlane::Near);
const STACKED: Scenario = Scenario::new(ControlPlane::Stacked);

/// All series. Neighbours with the same control plane share a lab.
const SERIES: [Series; 9] = [
    (figures::EMPTY, NEAR),
    ("webhook_pods", NEAR.with(SLOW_WEBHOOK)),
    (
        "webhook_nodes",
        NEAR.with(Webhook {
            rule: Rule::ValidateNodes,
            ..SLOW_WEBHOOK
        }),
    ),
    ("distant_api", Scenario::new(ControlPlane::Distant)),
    ("stacked", STACKED),
    ("webhook_one_of_three", STACKED.with(REPLICATED_WEBHOOK)),
    ("webhook_only_pod", STACKED.with(SINGLE_WEBHOOK)),
    ("leaders", STACKED.with_leaders()),
    (
        "leaders_released",
        Scenario::new(ControlPlane::StackedWithRelease).with_leaders(),
    ),
];

/// Measures the series with these names, or all if there is no name. If a lab fails, the others still run.
pub(super) fn run(wanted: &FailoverOptions, names: &[String], detector: &Path) -> Result<ExitCode> {
    let programs = Programs {
        launcher: Launcher::this(),
        webhook: &std::env::current_exe()?.with_file_name("webhook"),
        detector,
    };
    let config = json!({"nodes": 3, "stewards": 3, "pods": 6, "kills": wanted.kills,
        "profile": wanted.profile, "legend": figures::LEGEND});
    detector_bench::ensure_comparable(wanted.json.as_deref(), &config, &["profile"])?;
    let mut series = SERIES.to_vec();
    series.retain(|(name, _)| names.is_empty() || names.iter().any(|wanted| wanted == name));
    super::run_failover(config, wanted, |report| {
        series.retain(|(name, _)| !report.has_finished(name));
        let mut failures = 0;
        for series in series.chunk_by(|(_, a), (_, b)| a.control_plane == b.control_plane) {
            if let Err(error) = measure_in_one_lab(series, &programs, wanted, report) {
                eprintln!("error: {error:#}");
                failures += 1;
            }
        }
        figures::compare(report);
        ensure!(failures == 0, "{failures} labs failed");
        Ok(())
    })
}

fn measure_in_one_lab(
    series: &[Series],
    programs: &Programs<'_>,
    wanted: &FailoverOptions,
    report: &mut Report,
) -> Result<()> {
    let (_, first) = series.first().context("a lab without series")?;
    let lab = production::up(first.control_plane, programs, &wanted.profile)?;
    // Series take turns, so that they have the same share of other work on this machine. Those with the leaders in
    // another place come later, because a move of the leaders takes seconds.
    for series in series.chunk_by(|(_, a), (_, b)| a.victim_leads == b.victim_leads) {
        report.parts_together(series.iter().map(|(name, _)| name), |parts| {
            for cut in 1..=wanted.kills {
                for (one, (name, report)) in series.iter().zip(&mut *parts) {
                    measure(&lab, one, cut, report).with_context(|| format!("{name}, cut {cut}"))?;
                }
            }
            Ok(())
        })?;
    }
    lab.down()
}

fn measure(lab: &Lab, &(name, scenario): &Series, cut: usize, report: &mut Report) -> Result<()> {
    let began = Instant::now();
    let trial = Trial::prepare(lab, scenario)?;
    // Up to 200 ms, which covers the periods of the probes.
    std::thread::sleep(phase(cut) / 25);
    let outcome = trial.cut(READY_LIMIT)?;
    figures::add(report, name, &outcome);
    let reset = trial.reset();
    let took = began.elapsed().as_secs_f64();
    eprintln!(
        "{cut:>3} {name}: {}; the round took {took:.0} s",
        figures::line(&outcome)
    );
    reset
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn option_offers_exactly_these_series() {
        assert_eq!(SERIES.map(|(name, _)| name), FailoverOptions::PRODUCTION);
    }
}
