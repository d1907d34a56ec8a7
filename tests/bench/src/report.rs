//! The results of a bench, and their JSON file.

use std::fmt::Display;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::series::{Series, Unit};
use crate::{legacy, origin, table};

/// The results of a bench or a demo.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct Report {
    /// Name of the bench: `detection`, `failover`, `demo`.
    pub bench: String,
    /// The commit that was measured. The end `-dirty` means that there were uncommitted changes.
    pub commit: String,
    /// CPUs, memory and kernel.
    pub machine: String,
    /// Parameters of the measurement.
    pub config: Value,
    /// The series, in the order in which they were measured.
    pub series: Vec<Series>,
    /// Number of verdicts `Dead` about hosts that were not cut.
    pub false_verdicts: usize,
    /// The finished parts, also those of earlier runs.
    #[serde(default)]
    pub(crate) parts: Vec<Part>,
    /// Why the last run failed.
    pub error: Option<String>,
    /// Those that belong to no finished part. See [`Self::record`].
    #[serde(default)]
    pub(crate) records: Vec<Value>,
    #[serde(skip)]
    path: Option<PathBuf>,
    /// What the file had, if that was not measured in parts. It becomes a part if this run has parts.
    #[serde(skip)]
    earlier: Option<(Part, Vec<Series>)>,
    /// Whether it was read from a format that only its bench had.
    #[serde(skip)]
    pub(crate) has_own_format: bool,
}

/// A finished part of a bench. See [`Report::part`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Part {
    pub(crate) name: String,
    /// The commit of the run that measured it.
    pub(crate) commit: String,
    /// The parameters of that run, if they differ from the report's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) config: Option<Value>,
    pub(crate) series: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) records: Vec<Value>,
    pub(crate) false_verdicts: usize,
}

impl Report {
    /// Creates an empty report of this checkout on this machine.
    #[must_use]
    pub fn new(bench: &str, config: Value) -> Self {
        Self {
            bench: bench.to_owned(),
            commit: origin::commit(),
            machine: origin::machine(),
            config,
            ..Self::default()
        }
    }

    /// Reads a stored report of any version.
    pub fn read(path: &Path) -> Result<Self> {
        let bytes = fs::read(path).with_context(|| format!("reading {}", path.display()))?;
        let file = serde_json::from_slice(&bytes).map_err(anyhow::Error::from);
        file.and_then(legacy::read::report)
            .with_context(|| format!("{} is no report of a bench", path.display()))
    }

    /// Finds a series.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Series> {
        self.series.iter().find(|series| series.name == name)
    }

    /// Appends times to a series, and creates it if it is new.
    pub fn add(&mut self, name: impl Into<String>, samples_ms: Vec<f64>) -> &mut Series {
        self.extend(name, Unit::Ms, samples_ms)
    }

    /// Appends one sample to a series, and creates it if it is new.
    pub fn push(&mut self, name: impl Into<String>, unit: Unit, sample: f64) {
        self.extend(name, unit, [sample]);
    }

    /// Appends a count to a series, and creates it if it is new.
    pub fn count(&mut self, name: impl Into<String>, count: usize) {
        self.push(name, Unit::Count, count as f64);
    }

    /// Appends samples to a series, and creates it if it is new.
    pub fn extend(
        &mut self,
        name: impl Into<String>,
        unit: Unit,
        samples: impl IntoIterator<Item = f64>,
    ) -> &mut Series {
        let name = name.into();
        self.forget(&name);
        let series = match self.series.iter().position(|series| series.name == name) {
            #[expect(clippy::indexing_slicing, reason = "the index was just found")]
            Some(index) => &mut self.series[index],
            None => self.series.push_mut(Series::new(name, unit)),
        };
        assert_eq!(series.unit, unit, "the series {} has two units", series.name);
        // The clocks do not agree to a microsecond, so more digits mean nothing.
        let rounded = samples.into_iter().map(|sample| (sample * 1e3).round() / 1e3);
        series.samples.extend(rounded);
        series
    }

    /// Stores the evidence behind the samples, such as the faults of a round. No table shows it.
    pub fn record(&mut self, record: impl Serialize) -> Result<()> {
        self.records.push(serde_json::to_value(record)?);
        Ok(())
    }

    /// Removes a series of a finished part, because it is measured again outside of that part.
    fn forget(&mut self, name: &str) {
        for part in &mut self.parts {
            if part.series.extract_if(.., |series| series == name).count() > 0 {
                self.series.retain(|series| series.name != name);
            }
        }
    }

    /// Returns the records of the parts whose names start with `prefix`, and those of no finished part.
    pub fn records<T: DeserializeOwned>(&self, prefix: &str) -> Result<Vec<T>> {
        let parts = self.parts.iter().filter(|part| part.name.starts_with(prefix));
        let records = parts.flat_map(|part| &part.records).chain(&self.records);
        records
            .map(|record| T::deserialize(record).context("a record of another version: name another file"))
            .collect()
    }

    /// Measures a part of a bench and saves it at once, unless the file already has it from the same commit
    /// and configuration. `measure` gets an empty report, and its series must be in no other part.
    ///
    /// # Errors
    /// Fails as [`run`](crate::run) does. The next run then measures the part again.
    pub fn part(&mut self, name: &str, measure: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        if self.skips(name) {
            return Ok(());
        }
        let mut new = Self::default();
        let measured = measure(&mut new).and_then(|()| new.check());
        self.absorb(name, new, measured.is_ok());
        measured.with_context(|| format!("part {name}"))?;
        self.save()
    }

    /// The same as [`Self::part`] for parts that take turns or run side by side. `measure` gets the unfinished ones.
    pub fn parts_together<K: Display>(
        &mut self,
        keys: impl IntoIterator<Item = K>,
        measure: impl FnOnce(&mut [(K, Self)]) -> Result<()>,
    ) -> Result<()> {
        let keys = keys.into_iter().filter(|key| !self.skips(&key.to_string()));
        let mut parts: Vec<_> = keys.map(|key| (key, Self::default())).collect();
        if parts.is_empty() {
            return Ok(());
        }
        let measured = measure(&mut parts).and_then(|()| parts.iter().try_for_each(|(_, new)| new.check()));
        for (key, new) in parts {
            self.absorb(&key.to_string(), new, measured.is_ok());
        }
        measured.and(self.save())
    }

    /// Whether [`Self::part`] would skip this part, so that it needs no lab.
    #[must_use]
    pub fn has_finished(&self, name: &str) -> bool {
        let is_same = |part: &Part| part.name == name && part.commit == self.commit && part.config.is_none();
        origin::is_exact(&self.commit) && self.parts.iter().any(is_same)
    }

    fn skips(&self, name: &str) -> bool {
        let has_finished = self.has_finished(name);
        if has_finished {
            eprintln!("{name}: skipped, because the file has it from this commit");
        }
        has_finished
    }

    /// Replaces the results of a part. One that failed before its first sample leaves the earlier ones alone.
    fn absorb(&mut self, name: &str, mut new: Self, has_finished: bool) {
        if new.is_empty() {
            return;
        }
        if let Some((part, series)) = self.earlier.take() {
            self.false_verdicts += part.false_verdicts;
            self.parts.push(part);
            self.series.extend(series);
        }
        new.series.iter().for_each(|series| self.forget(&series.name));
        for old in self.parts.extract_if(.., |part| part.name == name) {
            self.series.retain(|series| !old.series.contains(&series.name));
            self.false_verdicts -= old.false_verdicts;
        }
        if has_finished {
            self.parts.push(Part {
                name: name.to_owned(),
                commit: self.commit.clone(),
                config: None,
                series: new.series.iter().map(|series| series.name.clone()).collect(),
                records: new.records,
                false_verdicts: new.false_verdicts,
            });
        } else {
            self.records.append(&mut new.records);
        }
        self.series.append(&mut new.series);
        self.false_verdicts += new.false_verdicts;
    }

    fn is_empty(&self) -> bool {
        self.series.is_empty() && self.records.is_empty()
    }

    /// Fails if nothing was measured, or if a series lacks the samples that it needs.
    pub(crate) fn check(&self) -> Result<()> {
        ensure!(!self.is_empty(), "nothing was measured");
        for series in &self.series {
            ensure!(
                !series.lacks_samples(),
                "the series {} has no samples",
                series.name
            );
        }
        Ok(())
    }

    /// Makes `path` the file of this report, and takes over the finished parts in it.
    pub(crate) fn resume(&mut self, path: &Path) -> Result<()> {
        self.path = Some(path.to_owned());
        if !fs::metadata(path).is_ok_and(|file| file.len() > 0) {
            return Ok(());
        }
        let Self {
            bench,
            machine,
            config,
            mut series,
            mut parts,
            commit,
            error,
            false_verdicts,
            has_own_format,
            ..
        } = Self::read(path)?;
        ensure!(
            !has_own_format || bench == self.bench,
            "it is no report of the bench {}",
            self.bench
        );
        // The simulations did not name their machine before version 0.3.0.
        let is_comparable = bench == self.bench && (machine == self.machine || machine.is_empty());
        ensure!(
            parts.is_empty() || is_comparable,
            "it is from the bench {bench} on {machine}"
        );
        if !is_comparable {
            eprintln!(
                "{}: this run replaces the results of {bench} on {machine}",
                path.display()
            );
        } else if parts.is_empty() && error.is_none() && bench == "failover" {
            // Only this bench has variants with and without parts.
            let part = Part {
                name: bench,
                commit,
                config: Some(config),
                series: series.iter().map(|series| series.name.clone()).collect(),
                false_verdicts,
                ..Part::default()
            };
            self.earlier = Some((part, series));
            return Ok(());
        }
        for part in &mut parts {
            let own = part.config.take().unwrap_or_else(|| config.clone());
            part.config = (own != self.config).then_some(own);
        }
        series.retain(|series| parts.iter().any(|part| part.series.contains(&series.name)));
        self.false_verdicts = parts.iter().map(|part| part.false_verdicts).sum();
        (self.series, self.parts) = (series, parts);
        Ok(())
    }

    /// Takes over the finished parts of a run that had a file of its own. They replace parts of the same name, and keep their
    /// commit and parameters.
    pub fn join(&mut self, path: &Path) -> Result<()> {
        let mut other = Self::new(&self.bench, self.config.clone());
        other
            .resume(path)
            .with_context(|| format!("cannot join {}", path.display()))?;
        ensure!(!other.parts.is_empty(), "{} has no finished part", path.display());
        for part in other.parts {
            let series = other
                .series
                .extract_if(.., |series| part.series.contains(&series.name));
            let new = Self {
                series: series.collect(),
                false_verdicts: part.false_verdicts,
                ..Self::default()
            };
            self.absorb(&part.name, new, false);
            self.commit.clone_from(&part.commit);
            self.parts.push(part);
        }
        Ok(())
    }

    /// Writes the file of this run, if it has one. A run without any result leaves an earlier file alone.
    pub fn save(&self) -> Result<()> {
        match &self.path {
            Some(path) if !(self.is_empty() && self.parts.is_empty()) => self.write(path),
            _ => Ok(()),
        }
    }

    /// Writes the report. A regular file is replaced in one step, because a run may be stopped at any time.
    pub fn write(&self, path: &Path) -> Result<()> {
        let text = self.document()?;
        let written = if path.is_file() && !path.is_symlink() {
            let partial = path.with_added_extension("partial");
            fs::write(&partial, text).and_then(|()| fs::rename(&partial, path))
        } else {
            fs::write(path, text)
        };
        written.with_context(|| format!("writing {}", path.display()))
    }

    /// Formats the file. Each field and each element of a [`list`] has a line of its own, so that a diff shows what has changed.
    fn document(&self) -> Result<String> {
        let mut fields = vec![
            ("bench", serde_json::to_string(&self.bench)?),
            ("commit", serde_json::to_string(&self.commit)?),
            ("machine", serde_json::to_string(&self.machine)?),
            ("config", self.config.to_string()),
            ("series", list(&self.series)?),
        ];
        if !self.parts.is_empty() {
            fields.push(("parts", list(&self.parts)?));
        }
        if !self.records.is_empty() {
            fields.push(("records", list(&self.records)?));
        }
        if let Some(error) = &self.error {
            fields.push(("error", serde_json::to_string(error)?));
        }
        fields.push(("false_verdicts", self.false_verdicts.to_string()));
        let lines = fields
            .iter()
            .map(|(name, value)| format!("  \"{name}\": {value}"));
        Ok(format!("{{\n{}\n}}\n", lines.collect::<Vec<_>>().join(",\n")))
    }

    /// Formats the table, with a line for each series.
    #[must_use]
    pub fn table(&self) -> String {
        let rows = self.series.iter().map(|series| {
            let mut row = vec![series.name.clone(), series.samples.len().to_string()];
            row.extend([series.p50(), series.p99(), series.max()].map(|value| table::figure(value, 2)));
            row.push(series.unit.symbol().to_owned());
            row
        });
        format!(
            "{}false verdicts: {}\n{}, commit {}\n",
            table::format(&[&self.bench, "n", "p50", "p99", "max", "unit"], rows),
            self.false_verdicts,
            self.machine,
            self.commit
        )
    }
}

/// Formats a list for [`Report::document`].
fn list<T: Serialize>(elements: &[T]) -> Result<String> {
    let lines: Vec<_> = elements
        .iter()
        .map(|one| Ok(format!("\n    {}", serde_json::to_string(one)?)))
        .collect::<Result<_>>()?;
    Ok(format!("[{}\n  ]", lines.join(",")))
}
