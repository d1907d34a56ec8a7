//! Prometheus metrics of agents and stewards.
//!
//! [`table`] defines each metric. [`agent`] and [`steward`] fill in the values, without IO. [`server`] offers the text.

pub mod agent;
pub mod server;
pub mod silences;
pub mod steward;
pub mod table;

use std::sync::atomic::AtomicU64;

use prometheus_client::encoding::prometheus_text;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{self, Registry};

use table::Metric;

/// Names and values of the labels of one series.
type Labels = Vec<(&'static str, String)>;

impl Metric {
    fn register(&self, registry: &mut Registry, metric: impl registry::Metric) {
        // The registry adds this suffix to the name of each counter.
        let name = self.name.strip_suffix("_total").unwrap_or(self.name);
        registry.register(name, self.help, metric);
    }

    /// The labels of the series with these values. They are in the order of the table.
    fn labels<const N: usize>(&self, values: [&str; N]) -> Labels {
        let values = values.map(str::to_owned);
        self.labels.iter().copied().zip(values).collect()
    }
}

/// A gauge with these series.
fn gauges(series: impl IntoIterator<Item = (Labels, f64)>) -> Family<Labels, Gauge<f64, AtomicU64>> {
    let family = Family::default();
    for (labels, value) in series {
        let gauge: Gauge<f64, AtomicU64> = family.get_or_create_owned(&labels);
        gauge.set(value);
    }
    family
}

/// Registers the version of this process.
fn register_version(registry: &mut Registry, role: &str) {
    let labels = table::BUILD.labels([role, env!("CARGO_PKG_VERSION")]);
    table::BUILD.register(registry, gauges([(labels, 1.0)]));
}

/// The current values as text, in the format that Prometheus reads.
#[must_use]
pub fn encode(registry: &Registry) -> String {
    let mut text = String::new();
    match prometheus_text::encode(&mut text, registry) {
        Ok(()) => text,
        // Only a broken writer fails, and a `String` is none.
        Err(error) => format!("# {error}\n"),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::table::TABLE;
    use crate::cli::raw::Role;

    /// Checks that a role offers exactly the metrics in its part of the table, with their types.
    pub(super) fn assert_documented(text: &str, role: Role) {
        let offered: BTreeSet<String> = text
            .lines()
            .filter_map(|line| line.strip_prefix("# TYPE "))
            .map(str::to_owned)
            .collect();
        let expected = TABLE
            .iter()
            .filter(|metric| [role, Role::Both].contains(&metric.role));
        let expected = expected.map(|metric| format!("{} {}", metric.name, metric.kind.word()));
        assert_eq!(offered, expected.collect());
    }

    /// Compares the output of a role with its sample. `cargo xtask lint` runs the queries of the dashboard on the samples.
    pub(super) fn assert_sample(text: &str, role: &str) {
        let version = format!("version=\"{}\"", env!("CARGO_PKG_VERSION"));
        let text = text.replace(&version, "version=\"1.2.3\"");
        // The encoder has no fixed order.
        let lines: BTreeSet<&str> = text.lines().filter(|line| !line.starts_with("# HELP")).collect();
        let sample: String = lines.iter().map(|line| format!("{line}\n")).collect();
        let name = format!("src/metrics/samples/{role}.txt");
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(name);
        detector_bench::pages::compare(&path, &sample).unwrap();
    }
}
