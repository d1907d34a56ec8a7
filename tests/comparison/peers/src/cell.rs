//! One row of the result: a detector with one setting, size and load.

use std::fmt::{self, Display, Formatter};

use clap::ValueEnum;
use detector_lab::report::percentile;
use detector_lab::table::figure;
use serde::{Deserialize, Serialize};
use xtask_options::{PeerName, PeersRow, Setting};

use crate::sample::Sample;
use crate::usage::Usage;

/// The conditions of a cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CellKey {
    pub(crate) peer: PeerName,
    pub(crate) setting: Setting,
    pub(crate) row: PeersRow,
}

/// The name of a value in the command line, which is also its name in the document.
pub(crate) fn word(value: &impl ValueEnum) -> String {
    value
        .to_possible_value()
        .map_or_else(String::new, |value| value.get_name().to_owned())
}

impl Display for CellKey {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{} {}, {}",
            word(&self.peer),
            word(&self.setting),
            self.row
        )
    }
}

/// All figures of a cell. Other figures follow from the samples, and are computed again with each of them.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Cell {
    /// Name of the detector.
    pub(crate) peer: String,
    /// `default` or `tuned`.
    pub(crate) setting: String,
    /// Number of nodes.
    pub(crate) n: u8,
    /// `idle` or `busy`.
    pub(crate) load: String,
    /// The time in which half of the nodes that should know of a death know of it: its median over all cuts.
    detect_p50_ms: Option<f64>,
    /// The 99th percentile of the same time.
    detect_p99_ms: Option<f64>,
    /// Living nodes that were declared dead. A node counts once for each cut.
    #[serde(rename = "false")]
    false_deaths: usize,
    /// Sent by the whole mesh, divided by the number of nodes.
    tx_kib_s: Option<f64>,
    /// Processor time of the whole mesh, divided by the number of nodes, in percent of one processor.
    cpu_percent: Option<f64>,
    /// Median of the time until the first node knows.
    first_p50_ms: Option<f64>,
    /// Median of the time until all know that should.
    last_p50_ms: Option<f64>,
    /// The longest of these times.
    last_max_ms: Option<f64>,
    /// Cuts of which not all knew within the time limit.
    missed: usize,
    /// Load of all processors of the machine, while nothing was cut.
    machine_percent: Option<f64>,
    /// Settings that differ from the detector's defaults.
    pub(crate) settings: String,
    /// The commits that were measured.
    commits: Vec<String>,
    /// Consumption of the whole mesh.
    usage: Usage,
    /// One sample for each cut.
    pub(crate) samples: Vec<Sample>,
}

impl Cell {
    /// Creates a cell without samples.
    pub(crate) fn new(key: CellKey, settings: String) -> Self {
        Self {
            peer: word(&key.peer),
            setting: word(&key.setting),
            n: key.row.nodes,
            load: key.row.load().to_owned(),
            detect_p50_ms: None,
            detect_p99_ms: None,
            false_deaths: 0,
            tx_kib_s: None,
            cpu_percent: None,
            first_p50_ms: None,
            last_p50_ms: None,
            last_max_ms: None,
            missed: 0,
            machine_percent: None,
            settings,
            commits: Vec::new(),
            usage: Usage::default(),
            samples: Vec::new(),
        }
    }

    /// Whether this is the cell of a key.
    pub(crate) fn is_of(&self, key: CellKey) -> bool {
        let empty = Self::new(key, String::new());
        (&self.peer, &self.setting, self.n, &self.load) == (&empty.peer, &empty.setting, empty.n, &empty.load)
    }

    /// Adds a cut.
    pub(crate) fn add(&mut self, sample: Sample, usage: Usage, commit: &str) {
        self.samples.push(sample);
        self.usage.add(usage);
        if !self.commits.iter().any(|known| known == commit) {
            self.commits.push(commit.to_owned());
        }
        let times = |of: fn(&Sample) -> Option<f64>| self.samples.iter().map(of).collect::<Vec<_>>();
        let (first, median, last) = (
            times(|sample| sample.first_ms),
            times(|sample| sample.median_ms),
            times(|sample| sample.last_ms),
        );
        self.missed = last.iter().filter(|time| time.is_none()).count();
        self.detect_p50_ms = time_percentile(&median, 50);
        self.detect_p99_ms = time_percentile(&median, 99);
        self.first_p50_ms = time_percentile(&first, 50);
        self.last_p50_ms = time_percentile(&last, 50);
        self.last_max_ms = time_percentile(&last, 100);
        let Usage {
            seconds,
            tx_bytes,
            cpu_seconds,
            machine_busy_seconds,
            machine_seconds,
        } = self.usage;
        let of_node = seconds * f64::from(self.n);
        self.tx_kib_s = ratio(tx_bytes as f64 / 1024.0, of_node);
        self.cpu_percent = ratio(cpu_seconds * 100.0, of_node);
        self.machine_percent = ratio(machine_busy_seconds * 100.0, machine_seconds);
    }

    /// Adds living nodes that were declared dead.
    pub(crate) fn add_false_deaths(&mut self, count: usize) {
        self.false_deaths += count;
    }

    /// Its row in the table, below [`HEADER`].
    pub(crate) fn row(&self) -> Vec<String> {
        vec![
            self.peer.clone(),
            self.setting.clone(),
            self.n.to_string(),
            self.load.clone(),
            self.samples.len().to_string(),
            figure(self.first_p50_ms, 0),
            figure(self.detect_p50_ms, 0),
            figure(self.detect_p99_ms, 0),
            figure(self.last_p50_ms, 0),
            self.missed.to_string(),
            self.false_deaths.to_string(),
            figure(self.tx_kib_s, 1),
            figure(self.cpu_percent, 2),
            figure(self.machine_percent, 0),
        ]
    }
}

/// Titles of the table's columns.
pub(crate) const HEADER: [&str; 14] = [
    "detector",
    "setting",
    "n",
    "load",
    "cuts",
    "first",
    "median",
    "p99",
    "last",
    "missed",
    "false",
    "tx KiB/s",
    "cpu %",
    "machine %",
];

/// Returns a percentile. A missing time is longer than all others.
fn time_percentile(times: &[Option<f64>], percent: usize) -> Option<f64> {
    let mut sorted: Vec<f64> = times.iter().map(|time| time.unwrap_or(f64::INFINITY)).collect();
    sorted.sort_unstable_by(f64::total_cmp);
    percentile(&sorted, percent).filter(|time| time.is_finite())
}

/// Divides, and rounds to three digits after the point.
pub(crate) fn ratio(value: f64, by: f64) -> Option<f64> {
    (by > 0.0).then(|| (value / by * 1e3).round() / 1e3)
}

#[cfg(test)]
mod tests {
    use xtask_options::{PeerName, PeersRow, Setting};

    use super::{Cell, CellKey, Sample, Usage};

    fn key(setting: Setting) -> CellKey {
        CellKey {
            peer: PeerName::KeepalivedBfd,
            setting,
            row: PeersRow {
                is_busy: false,
                nodes: 9,
            },
        }
    }

    fn known_after(ms: Option<f64>) -> Sample {
        Sample {
            first_ms: Some(1.0),
            median_ms: ms,
            last_ms: ms,
        }
    }

    #[test]
    fn cell_has_the_promised_fields() -> anyhow::Result<()> {
        let mut cell = Cell::new(key(Setting::Tuned), String::new());
        let usage = Usage {
            seconds: 10.0,
            tx_bytes: 9 * 10 * 2048,
            cpu_seconds: 1.8,
            machine_busy_seconds: 5.0,
            machine_seconds: 20.0,
        };
        cell.add(known_after(Some(130.0)), usage, "abc");
        cell.add_false_deaths(2);
        let value = serde_json::to_value(&cell)?;
        let expected = serde_json::json!({
            "peer": "keepalived-bfd", "setting": "tuned", "n": 9, "load": "idle",
            "detect_p50_ms": 130.0, "detect_p99_ms": 130.0, "false": 2, "tx_kib_s": 2.0, "cpu_percent": 2.0,
        });
        for (name, expected) in expected.as_object().into_iter().flatten() {
            assert_eq!(value.get(name), Some(expected), "{name}");
        }
        assert_eq!(serde_json::from_value::<Cell>(value)?, cell);
        assert_eq!(
            cell.row(),
            [
                "keepalived-bfd",
                "tuned",
                "9",
                "idle",
                "1",
                "1",
                "130",
                "130",
                "130",
                "0",
                "2",
                "2.0",
                "2.00",
                "25"
            ]
        );
        Ok(())
    }

    #[test]
    fn missed_deaths_count_as_the_slowest() {
        let mut cell = Cell::new(key(Setting::Default), String::new());
        for ms in [Some(5.0), None, Some(7.0)] {
            cell.add(known_after(ms), Usage::default(), "abc");
        }
        assert_eq!(cell.detect_p50_ms, Some(7.0));
        assert_eq!(cell.detect_p99_ms, None);
        assert_eq!((cell.missed, cell.first_p50_ms), (1, Some(1.0)));
        assert_eq!((cell.tx_kib_s, cell.commits.len()), (None, 1));
    }

    #[test]
    fn cell_belongs_to_one_key() {
        let cell = Cell::new(key(Setting::Default), String::new());
        assert!(cell.is_of(key(Setting::Default)));
        assert!(!cell.is_of(key(Setting::Tuned)));
    }
}
