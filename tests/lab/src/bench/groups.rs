//! `lab bench failover --groups`: the series `group/*`. Several nodes lose their power together, in turn with a single one in
//! the same lab. The series hold times from the first cut, in ms.
#![expect(clippy::print_stdout, reason = "a table for a terminal")]

use std::path::Path;
use std::process::ExitCode;

use anyhow::Result;
use serde_json::json;
use xtask_options::FailoverOptions;

use super::failover::{add, line, phase};
use crate::failover::group::{Group, cut_group};
use crate::failover::timeline::Timeline;
use crate::lab::{Lab, Launcher};
use crate::options::{DetectorOptions, Options};
use crate::progress::Progress;
use crate::report::Report;

/// The size of each lab, and the series in it.
const LABS: [(u8, &[(&str, Group)]); 2] = [
    (
        6,
        &[
            ("one_of_six", Group { nodes: 1, zones: 3 }),
            ("two_of_six", Group { nodes: 2, zones: 3 }),
            ("three_of_six", Group { nodes: 3, zones: 2 }),
        ],
    ),
    (5, &[("two_of_five", Group { nodes: 2, zones: 3 })]),
];

/// Measures this number of cuts in each series. After a failure, it reports the results until then.
pub(super) fn run(wanted: &FailoverOptions, cuts: usize, detector: &Path) -> Result<ExitCode> {
    let mut report = Report::new(
        "failover",
        json!({"stewards": 3, "pods": 6, "groups": cuts, "profile": wanted.profile,
               "request_limit_ms": 250, "requests_per_second": 100,
               "cut": "from the first action on the first host to the last action on the last one"}),
    );
    let measured = LABS.iter().try_for_each(|(nodes, series)| {
        let options = Options {
            real: *nodes,
            detector: Some(DetectorOptions::new(detector, &wanted.profile, "enforce")),
            ..Options::new(&format!("groups-{}", std::process::id()))
        };
        let lab = Lab::up(&options, &Launcher::this(), &mut Progress::terminal())?;
        measure(&lab, series, cuts, &mut report)?;
        lab.down()
    });
    println!("{}", report.table());
    if let Some(path) = &wanted.json {
        report.write(path)?;
    }
    measured.map(|()| ExitCode::SUCCESS)
}

fn measure(lab: &Lab, series: &[(&str, Group)], cuts: usize, report: &mut Report) -> Result<()> {
    let mut rounds: Vec<(Vec<Timeline>, Vec<f64>)> = vec![Default::default(); series.len()];
    let measured = (0..cuts).try_for_each(|number| {
        for ((name, group), (timelines, took)) in series.iter().zip(&mut rounds) {
            let found = cut_group(lab, *group, number, phase(number))?;
            eprintln!("{:>3} {name}: {}", number + 1, line(&found));
            report.false_verdicts += found.timeline.false_verdicts;
            took.push(found.cut.ended.ms_since(found.cut.started));
            timelines.push(found.timeline);
        }
        Ok(())
    });
    for ((name, _), (timelines, took)) in series.iter().zip(rounds) {
        add(report, &format!("group/{name}"), &timelines);
        report.add(format!("group/{name}/cut"), took);
    }
    measured
}
