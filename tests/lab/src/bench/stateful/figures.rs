//! The report of `bench stateful`. It is written after each part, and a later run replaces single parts.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use serde_json::json;
use xtask_options::StatefulPart;

use super::STOCK_LIMIT;
use crate::database::Audit;
use crate::report::{Report, list};
use crate::table;

/// The results of one part.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Run {
    part: String,
    commit: String,
    pub(super) failures: usize,
    pub(super) false_verdicts: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) audit: Option<Audit>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) control_second_writes: Option<usize>,
    /// Connections that an old pod accepted after the commit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) late_answers: Option<usize>,
    /// Hosts that rebooted although no commit was due.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) reboots: Option<usize>,
    /// Time of an open gate for a packet, above that of an empty program.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) open_gate_ns: Option<usize>,
    /// The times of each step, in ms. The document has them as series.
    #[serde(skip)]
    samples: BTreeMap<&'static str, Vec<f64>>,
}

/// All figures, and the file that holds them.
#[derive(Debug, Deserialize)]
pub(super) struct Figures {
    #[serde(skip)]
    path: Option<PathBuf>,
    #[serde(flatten)]
    report: Report,
    runs: Vec<Run>,
}

fn empty_report() -> Report {
    let config = json!({
        "nodes": 3, "stewards": 3, "profile": "lan", "stock_limit_s": STOCK_LIMIT.as_secs(),
        "legend": "off/forced, off/ready and off/answers count from the start of kubectl detector fence; \
            stock/answers has no sample if the database did not commit within the limit; \
            gate_cable has the lengths of its gaps; gate_switch/answers counts from the return of the links",
    });
    Report::new("stateful", config)
}

impl Run {
    pub(super) fn new(part: StatefulPart) -> Self {
        Self {
            part: part.name(),
            commit: empty_report().commit,
            failures: 0,
            false_verdicts: 0,
            audit: None,
            control_second_writes: None,
            late_answers: None,
            reboots: None,
            open_gate_ns: None,
            samples: BTreeMap::new(),
        }
    }

    /// Adds a time to the series of a step. Without one, the series exists all the same.
    pub(super) fn note(&mut self, step: &'static str, ms: Option<f64>) {
        self.samples.entry(step).or_default().extend(ms);
    }

    /// Fails if data was damaged or a gate has failed, or if the control has shown no second writer.
    pub(super) fn check(&self) -> Result<()> {
        ensure!(
            self.control_second_writes != Some(0),
            "the judge has missed the second writer"
        );
        ensure!(
            self.late_answers.unwrap_or(0) == 0,
            "an old pod has answered after the commit"
        );
        ensure!(self.reboots.unwrap_or(0) == 0, "a host has rebooted");
        self.audit.as_ref().map_or(Ok(()), Audit::check)
    }
}

impl Figures {
    /// Reads the file of an earlier run, if there is one. Fails if it holds anything else.
    pub(super) fn open(path: Option<&Path>) -> Result<Self> {
        let mut figures = Self {
            path: None,
            report: empty_report(),
            runs: Vec::new(),
        };
        if let Some(path) = path.filter(|path| path.exists()) {
            let problem = || {
                format!(
                    "--json {}: name a new file, or a report of this bench",
                    path.display()
                )
            };
            let earlier: Self = serde_json::from_slice(&fs::read(path)?).with_context(problem)?;
            ensure!(
                earlier.report.machine == figures.report.machine,
                "--json {}: its figures are from another machine; name a new file",
                path.display()
            );
            (figures.report.series, figures.runs) = (earlier.report.series, earlier.runs);
        }
        figures.path = path.map(Path::to_owned);
        Ok(figures)
    }

    /// Adds or replaces a part, and writes the file.
    pub(super) fn add(&mut self, mut run: Run) -> Result<()> {
        let prefix = format!("{}/", run.part);
        self.report
            .series
            .retain(|series| !series.name.starts_with(&prefix));
        for (step, samples) in std::mem::take(&mut run.samples) {
            self.report.add(format!("{prefix}{step}"), samples);
        }
        self.runs.retain(|earlier| earlier.part != run.part);
        self.runs.push(run);
        self.report.false_verdicts = self.runs.iter().map(|run| run.false_verdicts).sum();
        let Some(path) = &self.path else { return Ok(()) };
        fs::write(path, self.document()?).with_context(|| format!("writing {}", path.display()))
    }

    /// The totals. One is `None` if no part has measured it.
    fn totals(&self) -> [(&'static str, Option<usize>); 6] {
        let sum = |of: fn(&Run) -> Option<usize>| self.runs.iter().filter_map(of).reduce(|a, b| a + b);
        [
            (
                "second_writes",
                sum(|run| Some(run.audit.as_ref()?.second_writes)),
            ),
            ("lost_rows", sum(|run| Some(run.audit.as_ref()?.lost_rows))),
            ("control_second_writes", sum(|run| run.control_second_writes)),
            ("late_answers", sum(|run| run.late_answers)),
            ("reboots", sum(|run| run.reboots)),
            ("open_gate_ns", sum(|run| run.open_gate_ns)),
        ]
    }

    fn document(&self) -> Result<String> {
        let mut fields = vec![
            ("series", list(&self.report.series)?),
            ("runs", list(&self.runs)?),
            ("false_verdicts", self.report.false_verdicts.to_string()),
        ];
        fields.extend(
            self.totals()
                .map(|(name, total)| (name, json!(total).to_string())),
        );
        self.report.document_with(&fields)
    }

    pub(super) fn tables(&self) -> String {
        let rows = self.totals().map(|(name, total)| {
            vec![
                name.to_owned(),
                total.map_or_else(|| "-".to_owned(), |total| total.to_string()),
            ]
        });
        format!(
            "{}\n{}",
            table::format(&["data", "total"], rows),
            self.report.table()
        )
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn later_run_replaces_only_its_own_part() -> Result<()> {
        let folder = tempfile::tempdir()?;
        let path = folder.path().join("stateful.json");
        for (part, lost_rows) in [
            (StatefulPart::Storage, 1),
            (StatefulPart::Off, 2),
            (StatefulPart::Storage, 4),
        ] {
            let mut run = Run::new(part);
            run.note("answers", Some(lost_rows as f64));
            run.audit = Some(Audit {
                mounts: 2,
                second_writes: 0,
                rows: 9,
                lost_rows,
                damage: None,
            });
            assert!(run.check().is_err());
            Figures::open(Some(&path))?.add(run)?;
        }
        let document: Value = serde_json::from_slice(&fs::read(&path)?)?;
        let fields = [
            "/lost_rows",
            "/second_writes",
            "/control_second_writes",
            "/series/1/samples_ms",
        ];
        assert_eq!(
            json!(fields.map(|field| document.pointer(field))),
            json!([6, 0, null, [4.0]])
        );
        Ok(())
    }
}
