//! The JSON document. A later run continues it.

use std::fs;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use detector_lab::report::{Report, document, list};
use detector_lab::table;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::cell::{Cell, CellKey, HEADER};
use crate::ours::{self, Tuning};
use crate::{peer, settings_of};

/// The part of the document that a later run reads.
#[derive(Deserialize)]
struct Stored {
    machine: String,
    cells: Vec<Cell>,
}

/// All results, and the file that holds them.
#[derive(Debug)]
pub(crate) struct Document {
    path: Option<PathBuf>,
    machine: String,
    commit: String,
    /// Our detector in the setting `tuned`.
    pub(crate) tuning: Tuning,
    cells: Vec<Cell>,
}

impl Document {
    /// Reads the file of an earlier run, if there is one.
    ///
    /// # Errors
    /// Fails if the file holds anything else, or the figures of another machine.
    pub(crate) fn open(path: Option<&Path>, tuning: Tuning) -> Result<Self> {
        let Report { machine, commit, .. } = Report::new("peers", Value::Null);
        let cells = path.map(|path| read(path, &machine)).transpose()?;
        Ok(Self {
            path: path.map(Path::to_owned),
            machine,
            commit,
            tuning,
            cells: cells.unwrap_or_default(),
        })
    }

    /// Number of cuts that a cell has.
    pub(crate) fn cuts(&self, key: CellKey) -> usize {
        let cell = self.cells.iter().find(|cell| cell.is_of(key));
        cell.filter(|cell| cell.settings == settings_of(key, &self.tuning))
            .map_or(0, |cell| cell.samples.len())
    }

    /// Changes a cell, and writes the file. A cell with other settings than today's begins again.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub(crate) fn update(&mut self, key: CellKey, change: impl FnOnce(&mut Cell, &str)) -> Result<()> {
        let settings = settings_of(key, &self.tuning);
        self.cells
            .retain(|cell| !cell.is_of(key) || cell.settings == settings);
        let index = self.cells.iter().position(|cell| cell.is_of(key));
        let index = index.unwrap_or_else(|| {
            self.cells.push(Cell::new(key, settings));
            self.cells.len() - 1
        });
        if let Some(cell) = self.cells.get_mut(index) {
            change(cell, &self.commit);
        }
        self.write()
    }

    /// Replaces the file in one step, as the run may be stopped at any time.
    fn write(&self) -> Result<()> {
        let Some(path) = &self.path else { return Ok(()) };
        let text = document(&[
            ("bench", "\"peers\"".to_owned()),
            ("machine", serde_json::to_string(&self.machine)?),
            ("config", serde_json::to_string(&legend())?),
            ("cells", list(&self.cells)?),
        ]);
        let partial = path.with_extension("partial");
        fs::write(&partial, text)
            .and_then(|()| fs::rename(&partial, path))
            .with_context(|| format!("writing {}", path.display()))
    }

    /// Prints all cells as a table.
    ///
    /// # Errors
    /// Fails if the terminal is closed.
    pub(crate) fn print(&self) -> Result<()> {
        let mut text = table::format(&HEADER, self.cells.iter().map(Cell::row));
        text.push_str(
            "Times are medians over all cuts, in ms from the cut; p99 belongs to the column before it.\n",
        );
        text.push_str("A node knows of a death at this moment:\n");
        for (name, knows) in knows() {
            text.push_str(&format!("  {name}: {knows}\n"));
        }
        write!(std::io::stdout(), "{text}").context("writing to the terminal")
    }
}

/// Reads the cells of an earlier run.
fn read(path: &Path, machine: &str) -> Result<Vec<Cell>> {
    let text = match fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error).with_context(|| format!("reading {}", path.display())),
    };
    let stored: Stored = serde_json::from_str(&text)
        .with_context(|| format!("{} is no result of this bench: name another file", path.display()))?;
    ensure!(
        stored.machine == machine,
        "{} was measured on another machine ({}): name another file",
        path.display(),
        stored.machine
    );
    Ok(stored.cells)
}

/// Describes for each detector when a node knows of a death.
fn knows() -> Vec<(String, &'static str)> {
    let names = <xtask_options::PeerName as clap::ValueEnum>::value_variants();
    let describe = |name: &xtask_options::PeerName| {
        let knows = peer::of_name(*name).map_or(ours::KNOWS, |peer| peer.knows());
        (crate::cell::word(name), knows)
    };
    names.iter().map(describe).collect()
}

/// Explains the fields of the cells.
fn legend() -> Value {
    let knows: serde_json::Map<_, _> = knows()
        .into_iter()
        .map(|(name, knows)| (name, knows.into()))
        .collect();
    json!({
        "detect": "from the power cut until half of the nodes know that should; first and last: one of them, and all",
        "knows": knows,
        "false": "living nodes that were declared dead, once for each cut",
        "tx_kib_s": "sent by the whole mesh while all nodes live, with IP headers, divided by n; our three stewards are included",
        "cpu_percent": "of one processor, for the whole mesh, divided by n",
        "busy": crate::rounds::LOAD,
    })
}

#[cfg(test)]
mod tests {
    use anyhow::Result;
    use xtask_options::{PeerName, PeersRow, Setting};

    use super::{CellKey, Document, Tuning};
    use crate::sample::Sample;
    use crate::usage::Usage;

    const KEY: CellKey = CellKey {
        peer: PeerName::Serf,
        setting: Setting::Default,
        row: PeersRow {
            is_busy: true,
            nodes: 9,
        },
    };

    fn tuning() -> Tuning {
        Tuning {
            profile: "20ms".to_owned(),
            is_realtime: false,
        }
    }

    fn add_cut(document: &mut Document) -> Result<()> {
        let sample = Sample::new(vec![140.0], 1);
        document.update(KEY, |cell, commit| cell.add(sample, Usage::default(), commit))
    }

    #[test]
    fn later_run_continues_the_file() -> Result<()> {
        let folder = tempfile::tempdir()?;
        let path = folder.path().join("peers.json");
        for cuts in 0..3 {
            let mut document = Document::open(Some(&path), tuning())?;
            assert_eq!(document.cuts(KEY), cuts);
            add_cut(&mut document)?;
        }
        let other = CellKey {
            setting: Setting::Tuned,
            ..KEY
        };
        assert_eq!(Document::open(Some(&path), tuning())?.cuts(other), 0);
        Ok(())
    }

    #[test]
    fn cell_with_old_settings_begins_again() -> Result<()> {
        let mut document = Document::open(None, tuning())?;
        add_cut(&mut document)?;
        document.update(KEY, |cell, _| cell.settings = "other".to_owned())?;
        assert_eq!(document.cuts(KEY), 0);
        add_cut(&mut document)?;
        assert_eq!(document.cuts(KEY), 1);
        Ok(())
    }

    #[test]
    fn our_cell_begins_again_with_another_window_or_priority() -> Result<()> {
        let key = CellKey {
            peer: PeerName::NodeFailureDetector,
            setting: Setting::Tuned,
            ..KEY
        };
        let mut document = Document::open(None, tuning())?;
        let sample = Sample::new(vec![35.0], 1);
        document.update(key, |cell, commit| cell.add(sample, Usage::default(), commit))?;
        assert_eq!(document.cuts(key), 1);
        document.tuning.profile = "40ms".to_owned();
        assert_eq!(document.cuts(key), 0);
        document.tuning = Tuning {
            is_realtime: true,
            ..tuning()
        };
        assert_eq!(document.cuts(key), 0);
        Ok(())
    }

    #[test]
    fn file_of_another_machine_or_bench_is_refused() -> Result<()> {
        let folder = tempfile::tempdir()?;
        let path = folder.path().join("peers.json");
        for (text, reason) in [
            (r#"{"machine": "a laptop", "cells": []}"#, "a laptop"),
            (r#"{"series": []}"#, "no result of this bench"),
        ] {
            std::fs::write(&path, text)?;
            let error = Document::open(Some(&path), tuning())
                .map_or_else(|error| format!("{error:#}"), |_| String::new());
            assert!(
                error.contains(reason) && error.contains("another file"),
                "{error}"
            );
        }
        Ok(())
    }
}
