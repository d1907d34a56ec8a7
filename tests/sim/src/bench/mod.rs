//! The benches of the program `simulate`, with one file for each experiment.

pub mod groups;
pub mod scale;

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use serde::Serialize;

/// Writes the figures of a bench to this file, as JSON. The file is replaced in one step, as a run may be stopped at any
/// time.
fn write_json(path: &Path, figures: &impl Serialize) -> Result<()> {
    let text = serde_json::to_string_pretty(figures)?;
    let partial = path.with_extension("partial");
    fs::write(&partial, text + "\n")
        .and_then(|()| fs::rename(&partial, path))
        .with_context(|| format!("cannot write {}", path.display()))
}
