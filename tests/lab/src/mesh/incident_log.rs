//! Compares the stewards' records with the power cuts that really happened.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::Result;
use detector_controller::incident::{IncidentRecord, Step};
use detector_core::identity::BootId;
use detector_core::verdict::{Evidence, Verdict};

use crate::incident_file::IncidentFile;
use crate::power::Cut;

/// A power cut of a host.
#[derive(Debug, Clone, PartialEq)]
pub struct Death {
    /// Its name.
    pub node: String,
    /// The boot that ended.
    pub boot: BootId,
    /// Times of its steps.
    pub steps: Cut,
}

impl Death {
    /// Returns the time of an entry in ms from the cut. All hosts of a mesh share one clock.
    #[must_use]
    pub fn ms(&self, entry: &IncidentRecord) -> f64 {
        self.ms_at(entry.at_us)
    }

    /// Converts a time on the stewards' clocks, in µs, to ms from the cut.
    #[must_use]
    pub fn ms_at(&self, at_us: u64) -> f64 {
        (at_us as f64) / 1e3 - (self.steps.started.monotonic_ns as f64) / 1e6
    }

    fn is_of(&self, entry: &IncidentRecord) -> bool {
        self.node == entry.node && self.boot == entry.boot
    }
}

/// Returns the evidence of a verdict `Dead`, or `None` for every other entry.
#[must_use]
pub fn dead_evidence(entry: &IncidentRecord) -> Option<&Evidence> {
    match &entry.step {
        Step::Verdict {
            verdict: Verdict::Dead,
            evidence,
            ..
        } => Some(evidence),
        _ => None,
    }
}

/// Entries of all stewards, and the power cuts that they may describe.
#[derive(Debug)]
pub(super) struct IncidentLog {
    files: Vec<IncidentFile>,
    entries: Vec<IncidentRecord>,
    deaths: Vec<Death>,
}

impl IncidentLog {
    /// Creates a record that reads these incident files.
    pub(super) fn new(files: impl IntoIterator<Item = PathBuf>) -> Self {
        Self {
            files: files.into_iter().map(IncidentFile::new).collect(),
            entries: Vec::new(),
            deaths: Vec::new(),
        }
    }

    /// Adds a power cut.
    pub(super) fn add(&mut self, death: Death) {
        self.deaths.push(death);
    }

    /// Reads new entries. Returns all entries so far, sorted by file and then by time.
    pub(super) fn read(&mut self) -> Result<&[IncidentRecord]> {
        for file in &mut self.files {
            self.entries.extend(file.poll()?);
        }
        Ok(&self.entries)
    }

    /// Returns the first verdict `Dead` of each steward about this death, by steward.
    pub(super) fn verdicts(&mut self, death: &Death) -> Result<BTreeMap<String, IncidentRecord>> {
        let mut verdicts = BTreeMap::new();
        let about = |entry: &&IncidentRecord| death.is_of(entry) && dead_evidence(entry).is_some();
        for entry in self.read()?.iter().filter(about) {
            verdicts
                .entry(entry.steward.clone())
                .or_insert_with(|| entry.clone());
        }
        Ok(verdicts)
    }

    /// Returns the verdicts `Dead` about hosts that were not cut before.
    pub(super) fn false_verdicts(&mut self) -> Result<Vec<IncidentRecord>> {
        self.read()?;
        let is_true = |entry: &&IncidentRecord| {
            let mut deaths = self.deaths.iter();
            deaths.any(|death| death.is_of(entry) && death.ms(entry) >= 0.0)
        };
        let dead = self.entries.iter().filter(|entry| dead_evidence(entry).is_some());
        Ok(dead.filter(|entry| !is_true(entry)).cloned().collect())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use anyhow::Result;
    use detector_controller::incident::{IncidentRecord, SCHEMA, Step};
    use detector_core::identity::{BootId, IncidentId};
    use detector_core::verdict::{Causes, Evidence, Verdict};

    use super::{Death, IncidentLog};
    use crate::moment::Moment;
    use crate::power::Cut;

    fn death(node: &str, boot: u64, ms: u64) -> Death {
        let at = Moment {
            monotonic_ns: ms * 1_000_000,
            boottime_ns: 0,
            unix_ns: 0,
        };
        Death {
            node: node.to_owned(),
            boot: BootId(boot),
            steps: Cut {
                started: at,
                link_down: at,
                ended: at,
            },
        }
    }

    fn verdict_entry(verdict: Verdict, node: &str, boot: u64, ms: u64) -> IncidentRecord {
        IncidentRecord {
            v: SCHEMA,
            incident: IncidentId(1),
            node: node.to_owned(),
            boot: BootId(boot),
            steward: "steward-1".to_owned(),
            at_us: ms * 1_000,
            wall_ms: 0,
            step: Step::Verdict {
                verdict,
                causes: Causes::NONE,
                evidence: Evidence::default(),
                heard_by: None,
                reports: Vec::new(),
                move_after: None,
            },
        }
    }

    #[test]
    fn verdict_is_true_only_for_cut_boot_and_after_cut() -> Result<()> {
        let mut file = tempfile::NamedTempFile::new()?;
        let (early, late) = (
            verdict_entry(Verdict::Dead, "node-1", 7, 999),
            verdict_entry(Verdict::Dead, "node-1", 7, 1_140),
        );
        let (other_boot, other_node) = (
            verdict_entry(Verdict::Dead, "node-1", 8, 1_140),
            verdict_entry(Verdict::Dead, "node-2", 7, 1_140),
        );
        let partial = verdict_entry(Verdict::Partial, "node-2", 7, 1_140);
        for entry in [&early, &late, &other_boot, &other_node, &partial] {
            writeln!(file, "{}", serde_json::to_string(entry)?)?;
        }
        let mut log = IncidentLog::new([file.path().to_owned()]);
        let death = death("node-1", 7, 1_000);
        log.add(death.clone());
        assert_eq!(log.false_verdicts()?, [early.clone(), other_boot, other_node]);
        assert!((death.ms(&late) - 140.0).abs() < 1e-6);
        assert_eq!(log.verdicts(&death)?.get("steward-1"), Some(&early));
        Ok(())
    }
}
