//! The file of `bench papers` grows with each run.

use anyhow::Result;
use detector_bench::Report;
use papers::lifeguard::CellOutcome;
use papers::{Plan, measure};

fn plan(only: &str) -> Plan {
    Plan {
        seed: 1,
        repetitions: 1,
        only: only.to_owned(),
        grid_limit: None,
    }
}

/// A report with two points of Lifeguard's grid, under the seeds that [`plan`] gives them.
fn earlier() -> Result<Report> {
    let (mut report, mut outcome) = (Report::default(), CellOutcome::default());
    outcome.slow.mistaken = 7;
    for (case, seed) in [
        ("lifeguard/host/1/32768/16384", 6_713_895_279_647_751_u64),
        ("lifeguard/host/1/32768/1", 2_761_215_294_731_610),
    ] {
        report.part(&format!("{case}, seed {seed}"), |report| {
            report.record((case, outcome))
        })?;
    }
    Ok(report)
}

#[test]
fn later_run_keeps_the_points_of_the_grid_and_repeats_none() -> Result<()> {
    for only in ["lifeguard/host/1/32768/16384", "farm/lease-real-time/1000"] {
        let mut report = earlier()?;
        measure(&plan(only), &mut report)?;
        let sums = ["slow/mistaken", "runs", "grid"]
            .map(|name| report.get(&format!("lifeguard/host/{name}"))?.max());
        assert_eq!(sums, [Some(14.0), Some(2.0), Some(240.0)]);
        let lease = report.get("farm/lease-real-time/1000/expired");
        assert_eq!(lease.is_some(), only.starts_with("farm"));
    }
    Ok(())
}
