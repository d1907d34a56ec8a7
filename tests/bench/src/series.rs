//! Samples of one figure, and their statistics.

use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The sample of an event that did not happen in time. It ranks above all others, and is `null` in JSON.
pub const NEVER: f64 = f64::INFINITY;

/// The unit of a series.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Unit {
    /// Seconds.
    Seconds,
    /// Milliseconds. They count from the cut, unless the bench names another start.
    #[default]
    Ms,
    /// Microseconds.
    Us,
    /// Nanoseconds.
    Ns,
    /// A number of things or events.
    Count,
    /// Events a second.
    PerSecond,
    /// Events an hour.
    PerHour,
    /// Kibibytes.
    #[serde(rename = "kib")]
    KiB,
    /// Mebibytes.
    #[serde(rename = "mib")]
    MiB,
    /// Kibibytes a second.
    #[serde(rename = "kib_per_second")]
    KiBPerSecond,
    /// A share. For CPU time, 100 is one CPU.
    Percent,
}

impl Unit {
    pub(crate) fn symbol(self) -> &'static str {
        match self {
            Self::Seconds => "s",
            Self::Ms => "ms",
            Self::Us => "µs",
            Self::Ns => "ns",
            Self::Count => "count",
            Self::PerSecond => "1/s",
            Self::PerHour => "1/h",
            Self::KiB => "KiB",
            Self::MiB => "MiB",
            Self::KiBPerSecond => "KiB/s",
            Self::Percent => "%",
        }
    }
}

/// The samples of one figure.
#[derive(Debug, Clone, Deserialize)]
pub struct Series {
    /// For example `idle/tc/verdict`.
    pub name: String,
    /// The unit of all samples.
    #[serde(default)]
    pub unit: Unit,
    /// In the order of their measurement.
    #[serde(alias = "samples_ms", deserialize_with = "read_samples")]
    pub samples: Vec<f64>,
    /// False for a stored series, which its own run has checked.
    #[serde(skip)]
    needs_samples: bool,
}

impl Series {
    pub(crate) fn new(name: String, unit: Unit) -> Self {
        Self {
            name,
            unit,
            samples: Vec::new(),
            needs_samples: true,
        }
    }

    pub(crate) fn lacks_samples(&self) -> bool {
        self.needs_samples && !self.samples.iter().any(|sample| sample.is_finite())
    }

    /// Allows this series to have no samples, which then means that its event never happened.
    pub fn may_be_empty(&mut self) {
        self.may_be_empty_if(true);
    }

    /// Allows this series to have no samples if `condition` holds.
    pub fn may_be_empty_if(&mut self, condition: bool) {
        self.needs_samples = !condition;
    }

    /// The median.
    #[must_use]
    pub fn p50(&self) -> Option<f64> {
        percentile(&self.samples, 50)
    }

    /// The 99th percentile.
    #[must_use]
    pub fn p99(&self) -> Option<f64> {
        percentile(&self.samples, 99)
    }

    /// The arithmetic mean.
    #[must_use]
    pub fn mean(&self) -> Option<f64> {
        Some(self.samples.iter().sum::<f64>() / self.samples.len() as f64).filter(|mean| mean.is_finite())
    }

    /// The largest sample.
    #[must_use]
    pub fn max(&self) -> Option<f64> {
        percentile(&self.samples, 100)
    }
}

/// Adds the statistics, for scripts. A series in ms has its unit in the names of the fields.
impl Serialize for Series {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("name", &self.name)?;
        let [p50, p99, max, samples] = if self.unit == Unit::Ms {
            ["p50_ms", "p99_ms", "max_ms", "samples_ms"]
        } else {
            map.serialize_entry("unit", &self.unit)?;
            ["p50", "p99", "max", "samples"]
        };
        map.serialize_entry("n", &self.samples.len())?;
        map.serialize_entry(p50, &self.p50())?;
        map.serialize_entry(p99, &self.p99())?;
        map.serialize_entry(max, &self.max())?;
        map.serialize_entry(samples, &self.samples)?;
        map.end()
    }
}

fn read_samples<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<f64>, D::Error> {
    let samples = Vec::<Option<f64>>::deserialize(deserializer)?;
    Ok(samples
        .into_iter()
        .map(|sample| sample.unwrap_or(NEVER))
        .collect())
}

/// Returns a percentile by nearest rank. `None` means that there are no samples, or that it is [`NEVER`].
#[must_use]
pub fn percentile(samples: &[f64], percent: usize) -> Option<f64> {
    let mut sorted = samples.to_vec();
    sorted.sort_unstable_by(f64::total_cmp);
    let rank = (sorted.len() * percent).div_ceil(100);
    sorted
        .get(rank.checked_sub(1)?)
        .copied()
        .filter(|sample| sample.is_finite())
}

/// Returns the median, or `None` without samples.
#[must_use]
#[expect(
    clippy::needless_pass_by_value,
    reason = "callers collect the samples for this call"
)]
pub fn median(samples: Vec<f64>) -> Option<f64> {
    percentile(&samples, 50)
}
