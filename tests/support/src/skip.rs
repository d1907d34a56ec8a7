//! Reports tests that are skipped because the machine lacks a feature. xtask counts and prints them as skipped.

use std::fs::OpenOptions;
use std::io::Write as _;

use anyhow::{Context, Result};

/// Variable with the path of a file that gets a line `CHECK<tab>FEATURE<tab>REASON`. If it is not set, the
/// line goes to standard error.
const FILE: &str = "DETECTOR_SKIPPED";

/// Records that the running test was skipped because a feature is missing. The harness gives its name to its thread.
///
/// # Errors
/// Fails on another thread, or if the file in the variable cannot be written.
pub fn skipped(feature: &str, reason: &str) -> Result<()> {
    let thread = std::thread::current();
    let check = thread.name().filter(|name| *name != "main");
    let check = check.context("only the thread of a test can skip it")?;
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
