//! What all benches share. A bench calls [`run`], and adds each figure to a [`Series`] of its [`Report`].
//! A long bench measures in [parts](Report::part), so that a later run can resume it.

mod origin;
mod report;
mod series;
pub mod table;

use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, Result};
use serde_json::Value;

pub use self::report::{Part, Report, document, list};
pub use self::series::{Series, Unit, median, percentile};

/// Runs a bench, prints its table, and writes its report to `json`. A bench that fails still reports the
/// samples that it has.
///
/// # Errors
/// Fails if `measure` fails, if it leaves a series empty, or if `json` cannot be resumed or written.
pub fn run(
    bench: &str,
    config: Value,
    json: Option<&Path>,
    measure: impl FnOnce(&mut Report) -> Result<()>,
) -> Result<ExitCode> {
    let mut report = Report::new(bench, config);
    if let Some(path) = json {
        let advice = || format!("cannot resume {}; name another file", path.display());
        report.resume(path).with_context(advice)?;
    }
    let measured = measure(&mut report).and_then(|()| series::check(&report.series));
    let saved = report.save();
    let printed = write!(io::stdout(), "{}", report.table()).context("printing the table");
    measured.and(saved).and(printed).map(|()| ExitCode::SUCCESS)
}
