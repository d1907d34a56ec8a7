//! `lab bench failover --production`: the series `production/*`. Each one is a scenario of
//! [`crate::failover::production`], and is compared with the empty cluster.
#![expect(clippy::print_stdout, reason = "a table for a terminal")]

mod figures;

use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context, Result};
use xtask_options::FailoverOptions;

use self::figures::{Figures, READY_LIMIT};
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
    let mut figures = Figures::open(wanted.json.as_deref(), &wanted.profile)?;
    let mut series = SERIES.to_vec();
    series.retain(|(name, _)| names.is_empty() || names.iter().any(|wanted| wanted == name));
    let mut code = ExitCode::SUCCESS;
    for series in series.chunk_by(|(_, a), (_, b)| a.control_plane == b.control_plane) {
        if let Err(error) = measure_in_one_lab(series, &programs, wanted, &mut figures) {
            eprintln!("error: {error:#}");
            code = ExitCode::FAILURE;
        }
    }
    println!("{}", figures.tables());
    Ok(code)
}

fn measure_in_one_lab(
    series: &[Series],
    programs: &Programs<'_>,
    wanted: &FailoverOptions,
    figures: &mut Figures,
) -> Result<()> {
    let (_, first) = series.first().context("a lab without series")?;
    let lab = production::up(first.control_plane, programs, &wanted.profile)?;
    // Series take turns, so that they have the same share of other work on this machine. Those with the leaders in
    // another place come later, because a move of the leaders takes seconds.
    for series in series.chunk_by(|(_, a), (_, b)| a.victim_leads == b.victim_leads) {
        for cut in 1..=wanted.kills {
            for one in series {
                measure(&lab, one, cut, figures).with_context(|| format!("{}, cut {cut}", one.0))?;
            }
        }
    }
    lab.down()
}

fn measure(lab: &Lab, &(name, scenario): &Series, cut: usize, figures: &mut Figures) -> Result<()> {
    let began = Instant::now();
    let trial = Trial::prepare(lab, scenario)?;
    // Up to 200 ms, which covers the periods of the probes.
    std::thread::sleep(phase(cut) / 25);
    let outcome = trial.cut(READY_LIMIT)?;
    figures.add(name, &outcome)?;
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
