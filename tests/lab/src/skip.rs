//! Reports tests that are skipped because the machine lacks a feature. xtask counts and prints them as skipped.
//! The unit tests of the detector and of its support crate include this file too.

use std::fs::OpenOptions;
use std::io::Write as _;

use anyhow::{Context, Result};

/// Variable with the path of a file that gets a line `CHECK<tab>FEATURE<tab>REASON`. If it is not set, the
/// line goes to standard error.
const FILE: &str = "DETECTOR_SKIPPED";

/// Records that a test was skipped because a feature is missing. `check` is the name of the test,
/// `module::function`. The thread's name does not tell it: if tests run one at a time, all run in the first
/// thread.
///
/// # Errors
/// Fails if the file in the variable cannot be written.
pub fn skipped(check: &str, feature: &str, reason: &str) -> Result<()> {
    let reason = reason.replace(['\n', '\t'], " ");
    let line = format!("{check}\t{feature}\t{reason}\n");
    match std::env::var_os(FILE) {
        Some(path) => OpenOptions::new()
            .create(true)
            .append(true)
            .open(&path)?
            .write_all(line.as_bytes())
            .with_context(|| format!("noting a skipped test in {}", path.display())),
        None => Ok(write!(std::io::stderr(), "skipped: {line}")?),
    }
}
