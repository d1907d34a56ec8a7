//! `guests bench softirq`, and its short form, which `guests test` runs.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use detector_bench::Report;
use detector_lab::cache::Cache;
use detector_lab::progress::Progress;
use serde_json::json;
use xtask_options::SoftirqOptions;

use super::BuiltPrograms;
use super::count::CheckCount;
use crate::kernel::{Kernel, Line};
use crate::softirq::{DEFAULT_MODE, Load, Loaded, MeshPrograms, StallResults, StallTest};

/// With a fix, the longest gap may be so many times that of a kernel that delays no softirqs.
const GAP_FACTOR: f64 = 1.5;

impl BuiltPrograms {
    fn for_meshes(&self) -> Result<MeshPrograms> {
        Ok(MeshPrograms {
            init: self.init()?,
            detector: self.detector().to_owned(),
            launcher: self.launcher()?,
        })
    }
}

/// Measures each case as a part. Fails if a check does, or if a fix leaves longer gaps than the control has.
pub(super) fn bench(options: &SoftirqOptions, programs: &BuiltPrograms, folder: &Path) -> Result<ExitCode> {
    let config = json!({"seconds": options.seconds, "profile": options.profile});
    detector_bench::run("softirq", config, options.json.as_deref(), |report| {
        measure(options, programs, folder, report)
    })
}

fn measure(
    options: &SoftirqOptions,
    programs: &BuiltPrograms,
    folder: &Path,
    report: &mut Report,
) -> Result<()> {
    let programs = programs.for_meshes()?;
    let time = Duration::from_secs(options.seconds);
    let mut progress = Progress::terminal();
    let mut count = CheckCount::default();
    for line in &options.kernels {
        for case in &options.cases {
            let find = if case == "sender" {
                Kernel::find_generic
            } else {
                Kernel::find
            };
            let kernel = find(
                line.parse().map_err(anyhow::Error::msg)?,
                &Cache::open()?,
                &mut progress,
            )?;
            for (place, mode) in options.modes.iter().enumerate() {
                let name = format!("{line}-{case}-{mode}");
                let test = StallTest {
                    kernel: &kernel,
                    mode,
                    profile: &options.profile,
                    programs: &programs,
                    folder: &folder.join("softirq").join(&name),
                };
                let (loaded, loads): (Loaded, &[Load]) = match (case.as_str(), mode.as_str()) {
                    ("guards", DEFAULT_MODE) => {
                        let outcome = test.check_guards(&mut progress);
                        report.count(format!("{name}/passed"), outcome.is_ok().into());
                        count.add_check(&name, outcome);
                        continue;
                    }
                    ("guards", _) | ("flood" | "twelve", "leave") => continue,
                    // No mode changes such a kernel.
                    _ if !test.defers() && place > 0 => continue,
                    ("subject", "leave") => (Loaded::Subject, &Load::ORDINARY),
                    ("subject", _) => (Loaded::Subject, &Load::ALL),
                    ("observers", _) => (Loaded::Observers, &Load::ORDINARY),
                    ("twelve", _) => (Loaded::OneOfTwelve, &[Load::HEAVY]),
                    ("sender", _) => (Loaded::Sender, &[Load::of(5_000)]),
                    ("flood", _) => (Loaded::Subject, &[Load::FLOOD]),
                    (unknown, _) => bail!("unknown case {unknown}"),
                };
                let outcome = report.part(&name, |report| {
                    check(&test.measure(loaded, loads, time, &mut progress)?, &name, report)
                });
                count.add_check(&name, outcome);
            }
        }
    }
    let all: Vec<StallResults> = report.records("")?;
    for results in all
        .iter()
        .filter(|results| results.defers && !results.can_stall())
    {
        if let Some(control) = all
            .iter()
            .find(|control| !control.defers && control.has_loads_of(results))
        {
            let name = format!(
                "gaps of {}, {}, {}",
                results.kernel,
                results.loaded.word(),
                results.mode
            );
            count.add_check(&name, compare_gaps(results, control));
        }
    }
    ensure!(count.failed == 0, "{} checks failed", count.failed);
    Ok(())
}

fn compare_gaps(results: &StallResults, control: &StallResults) -> Result<()> {
    let (own, usual) = (results.longest_gap(), control.longest_gap());
    ensure!(
        f64::from(own) <= GAP_FACTOR * f64::from(usual),
        "the longest has {own} ms, and that of the control {usual} ms"
    );
    Ok(())
}

/// Reports the results, and fails if something is wrong with them.
fn check(results: &StallResults, name: &str, report: &mut Report) -> Result<()> {
    results.add_to(report, name);
    report.record(results)?;
    let errors = results.find_errors();
    ensure!(errors.is_empty(), errors.join("; "));
    Ok(())
}

/// Checks kernels, of which some can stall. A stalled host must not be declared dead. With no option given, a host must not
/// stall, even without its agent.
pub(super) fn test(
    lines: &[Line],
    programs: &BuiltPrograms,
    folder: &Path,
    count: &mut CheckCount,
) -> Result<()> {
    let programs = programs.for_meshes()?;
    let mut progress = Progress::terminal();
    let stalling = [Load::of(2_000), Load::of(5_000)];
    let fixed = [
        Load::of(2_000),
        Load::of(5_000),
        Load {
            killed: true,
            ..Load::of(5_000)
        },
    ];
    for line in lines {
        let modes: &[(&str, &[Load])] = match line {
            Line::V5_10 | Line::V6_1 => &[("leave", &stalling), (DEFAULT_MODE, &fixed)],
            Line::V6_12 => &[(DEFAULT_MODE, &fixed)],
            Line::V6_18 | Line::Newest => continue,
        };
        let kernel = super::kernel(line.name(), &mut progress)?;
        let name = format!("softirq-{}-guards", line.name());
        let guards = StallTest {
            kernel: &kernel,
            mode: DEFAULT_MODE,
            profile: "wan",
            programs: &programs,
            folder: &folder.join(&name),
        };
        count.add_check(&name, guards.check_guards(&mut progress));
        let mut report = Report::new("softirq", json!({}));
        for (mode, loads) in modes {
            let name = format!("softirq-{}-{mode}", line.name());
            let test = StallTest {
                mode,
                folder: &folder.join(&name),
                ..guards
            };
            let results = test.measure(Loaded::Subject, loads, Duration::from_secs(8), &mut progress);
            count.add_check(
                &name,
                results.and_then(|results| check(&results, &name, &mut report)),
            );
        }
        print!("{}", report.table());
    }
    Ok(())
}
