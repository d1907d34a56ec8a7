//! `guests bench signals`: measures how soon the processes of a host know of a kernel signal, and how soon
//! the stewards do.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Result, ensure};
use detector_lab::bench::goodbyes;
use detector_lab::progress::Progress;
use serde_json::json;
use xtask_options::SignalsOptions;

use super::BuiltPrograms;
use crate::results::Outcome;
use crate::{mesh, signals};

/// Measures in one guest, in a mesh on this machine, and in a mesh of guests. Prints the table.
pub(super) fn bench(options: &SignalsOptions, programs: &BuiltPrograms, folder: &Path) -> Result<ExitCode> {
    let mut progress = Progress::terminal();
    let (init, host) = (programs.init()?, programs.find("signals_host")?);
    let kernel = super::kernel(&options.kernel, &mut progress)?;
    let folder = folder.join("signals");

    let config = json!({
        "kernel": kernel.release, "faults": options.faults, "rounds": options.rounds,
        "series": "guest/…: from the fault until a process of that host knows; stewards/…: until the last of three has judged",
    });
    detector_bench::run("signals", config, options.json.as_deref(), |report| {
        if options.faults > 0 {
            let times: BTreeMap<String, Vec<f64>> =
                progress.stage(&format!("faults in a guest with {kernel}"), |_| {
                    let arguments = ["faults", &options.faults.to_string()];
                    signals::measure(
                        arguments,
                        &kernel,
                        Vec::new(),
                        &init,
                        &host,
                        &folder.join("guest"),
                    )
                })?;
            for (name, samples) in times {
                report.add(format!("guest/{name}"), samples);
            }
        }
        if options.goodbyes > 0 {
            let (detector, launcher) = (programs.detector(), programs.launcher()?);
            let times = goodbyes::measure(detector, launcher, options.goodbyes, &mut progress)?;
            report.add("machine/goodbye to the last steward", times);
        }
        if options.rounds > 0 {
            let mesh_report = mesh::run(
                mesh::Series::Reported(options.rounds),
                &kernel,
                &init,
                programs.detector(),
                &folder.join("mesh"),
                &mut progress,
            )?;
            for (fault, samples) in until_last_steward(&mesh_report) {
                report.add(format!("stewards/{fault}"), samples);
            }
            check(&mesh_report.rows)?;
        }
        Ok(())
    })
}

/// Fails if a round has failed, which can also end the rounds after it.
fn check(rows: &[mesh::Row]) -> Result<()> {
    let failed = rows.iter().filter_map(|row| match &row.outcome {
        Outcome::Failed(why) => Some(format!(
            "\n  the round {:?} on {} failed: {why}",
            row.fault, row.guest
        )),
        Outcome::Passed | Outcome::Skipped(_) => None,
    });
    let problems: String = failed.collect();
    ensure!(problems.is_empty(), "the table is not valid:{problems}");
    Ok(())
}

/// For each kind of fault, the times until the last steward had any verdict, in ms. If the host's own message
/// is lost, this is the verdict `Dead`.
fn until_last_steward(mesh_report: &mesh::Report) -> BTreeMap<&str, Vec<f64>> {
    let mut last: BTreeMap<&str, Vec<f64>> = BTreeMap::new();
    for row in &mesh_report.rows {
        let mut first: BTreeMap<&str, f64> = BTreeMap::new();
        for (steward, after) in [&row.degraded_after, &row.leaving_after, &row.dead_after]
            .into_iter()
            .flatten()
        {
            let first = first.entry(steward).or_insert(*after);
            *first = first.min(*after);
        }
        let slowest = first.into_values().reduce(f64::max);
        let slowest = slowest.map(|seconds| seconds * 1e3);
        last.entry(&row.fault).or_default().extend(slowest);
    }
    last
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_round_fails_the_bench() {
        let error = |outcome| {
            let row = mesh::Row {
                fault: "kexec".to_owned(),
                guest: "guest-4".to_owned(),
                window: None,
                dead_after: BTreeMap::new(),
                leaving_after: BTreeMap::new(),
                degraded_after: BTreeMap::new(),
                deaf_after: BTreeMap::new(),
                well_after: None,
                outcome,
            };
            check(&[row]).map_or_else(|error| error.to_string(), |()| String::new())
        };
        assert_eq!(error(Outcome::Passed), "");
        assert!(error(Outcome::Failed("no record".to_owned())).contains("guest-4 failed: no record"));
    }
}
