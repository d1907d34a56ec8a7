//! `lab bench failover --groups`: the series `group/*`. Several nodes lose their power together, in turn with a single one in
//! the same lab. The series hold times from the first cut, in ms.

use std::path::Path;
use std::process::ExitCode;

use anyhow::Result;
use detector_bench::{Report, Unit};
use serde_json::json;
use xtask_options::FailoverOptions;

use super::failover::{add, line, phase};
use crate::failover::group::{Group, cut_group};
use crate::lab::{Lab, Launcher};
use crate::options::{DetectorOptions, Options};
use crate::progress::Progress;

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

/// Measures this number of cuts in each series.
pub(super) fn run(wanted: &FailoverOptions, cuts: usize, detector: &Path) -> Result<ExitCode> {
    let config = json!({"stewards": 3, "pods": 6, "groups": cuts, "profile": wanted.profile,
        "request_limit_ms": 250, "requests_per_second": 100,
        "cut": "from the first action on the first host to the last action on the last one"});
    super::run_failover(config, wanted, |report| {
        LABS.iter().try_for_each(|(nodes, series)| {
            let options = Options::unique("groups")
                .with_nodes(*nodes)
                .with_detector(DetectorOptions::new(detector, &wanted.profile, "enforce"));
            let lab = Lab::up(&options, &Launcher::this(), &mut Progress::terminal())?;
            measure(&lab, series, cuts, report)?;
            lab.down()
        })
    })
}

fn measure(lab: &Lab, series: &[(&str, Group)], cuts: usize, report: &mut Report) -> Result<()> {
    for number in 0..cuts {
        for (name, group) in series {
            let found = cut_group(lab, *group, number, phase(number))?;
            eprintln!("{:>3} {name}: {}", number + 1, line(&found));
            report.false_verdicts += found.timeline.false_verdicts;
            add(report, &format!("group/{name}"), &[found.timeline]);
            let took = found.cut.ended.ms_since(found.cut.started);
            report.push(format!("group/{name}/cut"), Unit::Ms, took);
        }
    }
    Ok(())
}
