//! One row of the result: a detector with one setting, size and load.

use std::fmt::{self, Display, Formatter};

use clap::ValueEnum;
use detector_bench::{NEVER, Report, Unit};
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

impl CellKey {
    /// Adds a cut, and the consumption before it, to the series of this cell.
    pub(crate) fn add(self, report: &mut Report, sample: Sample, usage: Usage) {
        let name = |figure| format!("{self}/{figure}");
        for (figure, ms) in [
            ("first", sample.first_ms),
            ("detect", sample.median_ms),
            ("last", sample.last_ms),
        ] {
            // If another detector misses each death, that is a result.
            report
                .add(name(figure), vec![ms.unwrap_or(NEVER)])
                .may_be_empty_if(self.peer != PeerName::NodeFailureDetector);
        }
        let node_seconds = usage.seconds * f64::from(self.row.nodes);
        let sent = ratio(usage.tx_bytes as f64 / 1024.0, node_seconds);
        let cpu = ratio(usage.cpu_seconds * 100.0, node_seconds);
        let machine = ratio(usage.machine_busy_seconds * 100.0, usage.machine_seconds);
        report.extend(name("tx_kib_s"), Unit::KiBPerSecond, sent);
        report.extend(name("cpu_percent"), Unit::Percent, cpu);
        report.extend(name("machine_percent"), Unit::Percent, machine);
    }
}

/// Divides, and rounds to three digits after the point.
pub(crate) fn ratio(value: f64, by: f64) -> Option<f64> {
    (by > 0.0).then(|| (value / by * 1e3).round() / 1e3)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn costs_are_those_of_one_node_and_missed_deaths_count_as_the_slowest() {
        let key = CellKey {
            peer: PeerName::Foca,
            setting: Setting::Tuned,
            row: PeersRow {
                is_busy: false,
                nodes: 9,
            },
        };
        let usage = Usage {
            seconds: 10.0,
            tx_bytes: 9 * 10 * 2048,
            cpu_seconds: 1.8,
            machine_busy_seconds: 5.0,
            machine_seconds: 20.0,
        };
        let mut report = Report::default();
        for known_ms in [vec![1.0, 5.0, 8.0], vec![1.0], vec![1.0, 7.0, 9.0]] {
            key.add(&mut report, Sample::new(known_ms, 3), usage);
        }
        let medians = report.series.iter().filter_map(|series| series.p50());
        assert_eq!(Vec::from_iter(medians), [1.0, 7.0, 9.0, 2.0, 2.0, 25.0]);
        let detect = report.get("foca tuned, idle/9/detect");
        assert_eq!(detect.map(|series| series.p99()), Some(None));
    }
}
