//! `guests bench cost`: measures what the programs that read kernel signals cost other work.
//!
//! This machine's kernel may refuse some of them, and the cost here is measured in time. A guest has all of
//! them, and the cost there is measured in instructions.

use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::Result;
use detector_bench::{Report, median};
use detector_lab::bench::cost::{Cost, LOADS, Load};
use detector_lab::process;
use detector_lab::progress::Progress;
use serde_json::json;
use xtask_options::CostOptions;

use super::BuiltPrograms;
use crate::guest::Device;
use crate::signals;

/// Time limit for a pair of runs of all loads, on this machine.
const LIMIT: Duration = Duration::from_secs(30);

/// Measures on this machine and in a guest, and prints the tables.
pub(super) fn bench(options: &CostOptions, programs: &BuiltPrograms, folder: &Path) -> Result<ExitCode> {
    let mut progress = Progress::terminal();
    let (init, host) = (programs.init()?, programs.find("signals_host")?);
    let kernel = super::kernel(&options.kernel, &mut progress)?;
    let pairs = u32::try_from(options.pairs)?.max(1);

    let here: Cost = progress.stage("this machine", |_| {
        let mut command = Command::new(&host);
        command.args(["cost", &pairs.to_string()]);
        Ok(serde_json::from_str(&process::output(
            &mut command,
            LIMIT * pairs,
        )?)?)
    })?;
    let guest: Cost = progress.stage(&format!("a guest with {kernel}, by its instructions"), |_| {
        let arguments = ["cost", &pairs.div_ceil(5).to_string()];
        signals::measure(
            arguments,
            &kernel,
            vec![Device::InstructionClock],
            &init,
            &host,
            &folder.join("cost"),
        )
    })?;
    let config = json!({
        "kernel": kernel.release,
        "series": "a run, in ms; the guest's clock takes a million instructions for one",
        "refused on this machine": here.missing, "refused in the guest": guest.missing,
    });
    detector_bench::run("cost", config, options.json.as_deref(), |report| {
        add(report, "machine", "ns", &here);
        add(report, "guest", "instructions", &guest);
        Ok(())
    })
}

fn add(report: &mut Report, host: &str, unit: &str, cost: &Cost) {
    for (Load { name, times, .. }, pairs) in LOADS.iter().zip(&cost.loads) {
        let (without, with): (Vec<f64>, Vec<f64>) = pairs.iter().copied().unzip();
        let ratios = pairs.iter().map(|(without, with)| with / without).collect();
        let more = (median(ratios).unwrap_or(1.0) - 1.0) * 100.0;
        let each = median(without.clone()).unwrap_or_default() * more / 100.0 / f64::from(*times) * 1e6;
        println!(
            "{host}, each {name}: {more:+.1} % with the programs, {each:+.0} {unit} (median of {} pairs)",
            pairs.len()
        );
        report.add(format!("{host}/{name}/without"), without);
        report.add(format!("{host}/{name}/with"), with);
    }
}
