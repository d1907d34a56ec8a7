//! Results of the bench: a document with every round, and tables with the medians of the rounds.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use serde::Serialize;
use serde_json::Value;
use xtask_options::Echo;

use super::idle::PROGRAMS;
use super::packet::PacketKind;
use crate::mesh::Echoes;
use crate::report::{Report, list, median, percentile};

/// Other load of the machine while probes are sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BackgroundLoad {
    /// Nothing.
    Idle,
    /// 32 busy loops.
    Loops,
}

impl BackgroundLoad {
    const fn word(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Loops => "loops",
        }
    }
}

/// Name of the series with the number of probes that had no echo at the end of their round.
const UNANSWERED: &str = "unanswered";

/// Series by name, for example `tc/probe_ns` and `idle/tc/p99_us`: a value for each round.
#[derive(Debug, Default)]
pub(super) struct Figures(BTreeMap<String, Vec<f64>>);

/// A series in the document.
#[derive(Serialize)]
struct Series<'a> {
    name: &'a str,
    median: Option<f64>,
    rounds: &'a [f64],
}

impl Figures {
    /// Adds what a packet cost in a round.
    pub(super) fn add_cost(&mut self, echo: Echo, kind: PacketKind, ns: f64) {
        self.add(format!("{}/{}_ns", echo.word(), kind.word()), ns);
    }

    /// Adds what a program cost a packet in a round, while no host was dead.
    pub(super) fn add_idle_cost(&mut self, program: &str, ns: f64) {
        self.add(format!("none_dead/{program}_ns"), ns);
    }

    /// Adds the echoes of a round.
    pub(super) fn add_echoes(&mut self, load: BackgroundLoad, echo: Echo, echoes: &Echoes) -> Result<()> {
        let name = format!("{}/{}", load.word(), echo.word());
        let unanswered = echoes.sent.checked_sub(echoes.round_trips.len());
        let unanswered = unanswered.with_context(|| format!("{name}: more echoes than probes"))?;
        ensure!(unanswered < echoes.sent, "{name}: nothing was answered");
        let mut sorted: Vec<_> = echoes.round_trips.iter().map(|ms| ms * 1e3).collect();
        sorted.sort_unstable_by(f64::total_cmp);
        for (what, percent) in [("p50_us", 50), ("p99_us", 99), ("max_us", 100)] {
            self.add(
                format!("{name}/{what}"),
                percentile(&sorted, percent).unwrap_or(f64::NAN),
            );
        }
        self.add(format!("{name}/{UNANSWERED}"), unanswered as f64);
        Ok(())
    }

    fn add(&mut self, name: String, value: f64) {
        // The clocks are not more exact than this.
        let value = (value * 1e3).round() / 1e3;
        self.0.entry(name).or_default().push(value);
    }

    /// Median of all rounds.
    fn median(&self, name: &str) -> Option<f64> {
        median(self.0.get(name)?.clone())
    }

    /// Writes the document.
    pub(super) fn write(&self, config: Value, path: &Path) -> Result<()> {
        let head = Report::new("echo", config);
        let series = self.0.iter().map(|(name, rounds)| Series {
            name,
            median: self.median(name),
            rounds,
        });
        let text = head.document_with(&[("series", list(&series.collect::<Vec<_>>())?)])?;
        std::fs::write(path, text).with_context(|| format!("writing {}", path.display()))
    }
}

/// Formats the tables as Markdown.
impl fmt::Display for Figures {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = |name: &str| self.median(name).map_or_else(|| "-".to_owned(), short);
        let kinds = PacketKind::ALL.map(PacketKind::word);
        writeln!(formatter, "| ns a packet | {} |", kinds.join(" | "))?;
        writeln!(formatter, "|---|{}", "---|".repeat(kinds.len()))?;
        for echo in [Echo::Tc, Echo::Xdp].map(Echo::word) {
            let costs = kinds.map(|kind| shown(&format!("{echo}/{kind}_ns")));
            writeln!(formatter, "| {echo} | {} |", costs.join(" | "))?;
        }
        let idle = PROGRAMS.map(|program| shown(&format!("none_dead/{program}_ns")));
        writeln!(formatter, "\n| ns a packet | {} |", PROGRAMS.join(" | "))?;
        writeln!(formatter, "|---|{}", "---|".repeat(PROGRAMS.len()))?;
        writeln!(formatter, "| no host is dead | {} |", idle.join(" | "))?;
        writeln!(
            formatter,
            "\n| µs a round trip, p50 / p99 / max | idle | 32 busy loops |\n|---|---|---|"
        )?;
        for echo in [Echo::Tc, Echo::Xdp, Echo::User].map(Echo::word) {
            let times = [BackgroundLoad::Idle, BackgroundLoad::Loops].map(|load| {
                let name = format!("{}/{echo}", load.word());
                ["p50_us", "p99_us", "max_us"]
                    .map(|what| shown(&format!("{name}/{what}")))
                    .join(" / ")
            });
            writeln!(formatter, "| {echo} | {} |", times.join(" | "))?;
        }
        for (name, rounds) in self.0.iter().filter(|(name, _)| name.ends_with(UNANSWERED)) {
            let probes: f64 = rounds.iter().sum();
            if probes > 0.0 {
                writeln!(formatter, "{name}: {probes}")?;
            }
        }
        Ok(())
    }
}

/// Formats a value with two digits, as a noisy machine gives no more exact ones.
fn short(value: f64) -> String {
    if value < 10.0 {
        format!("{value:.1}")
    } else {
        format!("{value:.0}")
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    fn echoes(sent: usize, round_trips: &[f64]) -> Echoes {
        Echoes {
            sent,
            round_trips: round_trips.to_vec(),
            gaps: Vec::new(),
        }
    }

    #[test]
    fn tables_show_the_median_round() {
        let mut figures = Figures::default();
        for (cost, round_trip) in [(100.0, 0.004), (9_000.0, 7.0), (120.4, 0.0052)] {
            figures.add_cost(Echo::Tc, PacketKind::Probe, cost);
            figures
                .add_echoes(BackgroundLoad::Loops, Echo::Tc, &echoes(2, &[round_trip]))
                .unwrap();
        }
        let text = figures.to_string();
        assert!(text.contains("| tc | - | - | - | - | - | 120 |"), "{text}");
        assert!(text.contains("| tc | - / - / - | 5.2 / 5.2 / 5.2 |"), "{text}");
        assert!(text.ends_with("loops/tc/unanswered: 3\n"), "{text}");
    }

    #[test]
    fn figures_refuse_silence_and_more_echoes_than_probes() {
        let mut figures = Figures::default();
        for wrong in [echoes(3, &[]), echoes(1, &[0.1, 0.1])] {
            assert!(
                figures
                    .add_echoes(BackgroundLoad::Idle, Echo::Xdp, &wrong)
                    .is_err()
            );
        }
    }
}
