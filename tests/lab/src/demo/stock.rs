//! Times of stock Kubernetes after the same cut. The demo quotes the committed bench: a measurement takes six
//! minutes.

use anyhow::{Context, Result};
use detector_bench::Report;

/// Results of `cargo xtask bench failover`, with the machine on which they were measured.
const MEASURED: &str = include_str!("../../measured/failover.json");

/// Results that the demo quotes.
#[derive(Debug)]
pub(super) struct Stock(Report);

impl Stock {
    /// Reads the committed results.
    pub(super) fn committed() -> Result<Self> {
        let report = serde_json::from_str(MEASURED).context("tests/lab/measured/failover.json")?;
        Ok(Self(report))
    }

    /// Results with this one time for each of these steps, in ms.
    #[cfg(test)]
    pub(super) fn with(times: &[(&str, f64)]) -> Self {
        let mut report = Report::new("failover", serde_json::Value::Null);
        for (step, ms) in times {
            report.add(format!("stock/{step}"), vec![*ms]);
        }
        Self(report)
    }

    /// The median of a series, in ms from the cut. None: stock Kubernetes has no such step.
    pub(super) fn median(&self, step: &str) -> Option<f64> {
        self.0.get(&format!("stock/{step}"))?.p50()
    }

    /// The origin of the figures.
    pub(super) fn source(&self) -> String {
        let commit = self.0.commit.get(..7).unwrap_or(&self.0.commit);
        format!("tests/lab/measured/failover.json, commit {commit}")
    }
}

#[cfg(test)]
mod tests {
    use anyhow::Result;

    use super::Stock;

    #[test]
    fn committed_bench_has_steps_of_stock() -> Result<()> {
        let stock = Stock::committed()?;
        for step in ["verdict", "endpoints", "created", "ready", "client_window"] {
            assert!(stock.median(step).is_some_and(|ms| ms > 30_000.0), "{step}");
        }
        assert_eq!(stock.median("second_look"), None);
        Ok(())
    }
}
