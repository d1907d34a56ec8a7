//! The report of the series `production/*`. It is written after each cut, and a later run adds its series to it.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Map, Value, json};
use xtask_options::FailoverOptions;

use crate::failover::production::Outcome;
use crate::report::{Report, median};

/// The series with which the others are compared.
pub(super) const EMPTY: &str = "empty";
/// Time limit from the cut to Ready replacements. Kubernetes alone notices a death after 40 s.
pub(super) const READY_LIMIT: Duration = Duration::from_secs(40);

/// The field of the configuration that holds the commit of each series.
const RUNS: &str = "production";
/// Describes the steps that are no times from the cut.
const LEGEND: &str = "missed: one sample, the limit, for each cut without Ready replacements; \
    ready_over_empty: ready and missed, less the median of both in production/empty";

type Step = fn(&Outcome) -> Option<f64>;

/// The steps of each series, in ms.
const STEPS: [(&str, Step); 11] = [
    ("verdict", |cut| cut.timeline.verdict),
    ("tainted", |cut| cut.timeline.tainted),
    ("created", |cut| cut.timeline.created),
    ("scheduled", |cut| cut.timeline.scheduled),
    ("ready", |cut| cut.timeline.ready),
    ("tainted_after_verdict", |cut| {
        Some(cut.timeline.tainted? - cut.timeline.verdict?)
    }),
    ("created_after_verdict", |cut| {
        Some(cut.timeline.created? - cut.timeline.verdict?)
    }),
    ("webhook_ready", |cut| cut.webhook_ready),
    ("ready_after_webhook", |cut| {
        Some(cut.timeline.ready? - cut.webhook_ready?)
    }),
    ("missed", |cut| {
        cut.timeline
            .ready
            .is_none()
            .then_some(READY_LIMIT.as_secs_f64() * 1e3)
    }),
    ("cut", |outcome| {
        Some(outcome.cut.ended.ms_since(outcome.cut.started))
    }),
];

/// All figures, and the file that holds them.
#[derive(Debug)]
pub(super) struct Figures {
    path: Option<PathBuf>,
    report: Report,
    /// The commit of this run.
    run: Value,
    /// The series that this run has begun. They replace those of an earlier run.
    begun: BTreeSet<&'static str>,
}

impl Figures {
    /// Reads the file of an earlier run, if there is one.
    ///
    /// # Errors
    /// Fails if the file holds anything else, or the figures of another machine or profile.
    pub(super) fn open(path: Option<&Path>, profile: &str) -> Result<Self> {
        let config = json!({"nodes": 3, "stewards": 3, "pods": 6, "profile": profile});
        let new = Report::new("failover", config);
        let earlier = path.map(|path| read(path, &new).with_context(|| format!("--json {}", path.display())));
        Ok(Self {
            path: path.map(Path::to_owned),
            run: json!({"commit": new.commit}),
            report: earlier.transpose()?.flatten().unwrap_or(new),
            begun: BTreeSet::new(),
        })
    }

    /// Adds a cut to a series, and writes the file.
    pub(super) fn add(&mut self, name: &'static str, outcome: &Outcome) -> Result<()> {
        if self.begun.insert(name) {
            self.begin(name)?;
        }
        for (step, of) in STEPS {
            let mut samples = self.samples(name, step);
            samples.extend(of(outcome));
            self.set(name, step, samples);
        }
        self.report.false_verdicts += outcome.timeline.false_verdicts;
        self.compare();
        self.path.as_ref().map_or(Ok(()), |path| self.report.write(path))
    }

    fn begin(&mut self, name: &str) -> Result<()> {
        let prefix = full_name(name, "");
        self.report
            .series
            .retain(|series| !series.name.starts_with(&prefix));
        let config = self
            .report
            .config
            .as_object_mut()
            .context("config is no object")?;
        let runs = config.entry(RUNS).or_insert_with(|| json!({"legend": LEGEND}));
        let runs: &mut Map<_, _> = runs.as_object_mut().context("config.production is no object")?;
        runs.insert(name.to_owned(), self.run.clone());
        Ok(())
    }

    /// Computes the differences to the empty cluster. A missed cut counts with the limit, so that it makes a median
    /// worse and not better.
    fn compare(&mut self) {
        let all_cuts =
            |figures: &Self, name| [figures.samples(name, "ready"), figures.samples(name, "missed")].concat();
        let Some(empty) = median(all_cuts(self, EMPTY)) else {
            return;
        };
        for name in FailoverOptions::PRODUCTION {
            let differences: Vec<_> = all_cuts(self, name).iter().map(|ms| ms - empty).collect();
            if name != EMPTY && !differences.is_empty() {
                self.set(name, "ready_over_empty", differences);
            }
        }
    }

    fn samples(&self, name: &str, step: &str) -> Vec<f64> {
        let name = full_name(name, step);
        let series = self.report.series.iter().find(|series| series.name == name);
        series.map(|series| series.samples.clone()).unwrap_or_default()
    }

    fn set(&mut self, name: &str, step: &str, samples: Vec<f64>) {
        self.report.add(full_name(name, step), Vec::new()).samples = samples;
    }

    /// The table of all steps, and one of the medians with a line for each series.
    pub(super) fn tables(&self) -> String {
        let columns = [
            ("verdict to taint", "tainted_after_verdict"),
            ("to created", "created_after_verdict"),
            ("cut to Ready", "ready"),
            ("over empty", "ready_over_empty"),
            ("after webhook", "ready_after_webhook"),
        ];
        let mut header = vec!["p50, ms", "cuts", "missed"];
        header.extend(columns.map(|(title, _)| title));
        let rows = FailoverOptions::PRODUCTION.into_iter().filter_map(|name| {
            let [cuts, missed] = ["cut", "missed"].map(|step| self.samples(name, step).len());
            let mut row = vec![name.to_owned(), cuts.to_string(), missed.to_string()];
            row.extend(columns.map(|(_, step)| ms(median(self.samples(name, step)))));
            (cuts > 0).then_some(row)
        });
        format!(
            "{}\n{}",
            self.report.table(),
            crate::table::format(&header, rows).trim_end()
        )
    }
}

/// Formats a cut as one line.
pub(super) fn line(outcome: &Outcome) -> String {
    let steps = STEPS
        .iter()
        .filter_map(|(step, of)| Some(format!("{step} {:.0}", of(outcome)?)));
    steps.collect::<Vec<_>>().join(", ") + " ms"
}

fn ms(value: Option<f64>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| format!("{value:.0}"))
}

fn full_name(name: &str, step: &str) -> String {
    format!("production/{name}/{step}")
}

/// Reads an earlier report that the figures of `new` can be compared with.
fn read(path: &Path, new: &Report) -> Result<Option<Report>> {
    let earlier: Report = match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        bytes => serde_json::from_slice(&bytes?).context("it is no report: name another file")?,
    };
    let origin = |report: &Report| {
        let profile = report.config.get("profile").unwrap_or(&Value::Null);
        format!(
            "bench {} with profile {profile} on {}",
            report.bench, report.machine
        )
    };
    let (theirs, ours) = (origin(&earlier), origin(new));
    ensure!(
        theirs == ours,
        "it is from {theirs}, and this is {ours}: name another file"
    );
    Ok(Some(earlier))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failover::Timeline;
    use crate::machine::Cut;
    use crate::moment::Moment;

    fn outcome(ready: Option<f64>) -> Outcome {
        let now = Moment::now();
        Outcome {
            cut: Cut {
                started: now,
                link_down: now,
                ended: now,
            },
            timeline: Timeline {
                ready,
                ..Timeline::default()
            },
            webhook_ready: None,
            records: Vec::new(),
        }
    }

    #[test]
    fn missed_cuts_count_against_a_series() -> Result<()> {
        let mut figures = Figures::open(None, "lan")?;
        for ready in [Some(1_500.0), None, None] {
            figures.add("leaders", &outcome(ready))?;
        }
        figures.add(EMPTY, &outcome(Some(1_000.0)))?;
        assert_eq!(figures.samples("leaders", "ready"), [1_500.0]);
        assert_eq!(
            figures.samples("leaders", "ready_over_empty"),
            [500.0, 39_000.0, 39_000.0]
        );
        let tables = figures.tables();
        let last: Vec<_> = tables
            .lines()
            .last()
            .unwrap_or_default()
            .split_whitespace()
            .collect();
        assert_eq!(last, ["leaders", "3", "2", "-", "-", "1500", "39000", "-"]);
        Ok(())
    }

    #[test]
    fn later_run_replaces_its_series_and_keeps_the_others() -> Result<()> {
        let folder = tempfile::tempdir()?;
        let path = folder.path().join("failover.json");
        let mut first = Figures::open(Some(&path), "lan")?;
        for (name, ready) in [
            (EMPTY, 1_000.0),
            ("leaders", 9_000.0),
            ("leaders_released", 5_000.0),
        ] {
            first.add(name, &outcome(Some(ready)))?;
        }
        Figures::open(Some(&path), "lan")?.add("leaders", &outcome(Some(20_000.0)))?;
        let stored = Figures::open(Some(&path), "lan")?;
        assert_eq!(stored.samples("leaders", "ready_over_empty"), [19_000.0]);
        assert_eq!(stored.samples("leaders_released", "ready_over_empty"), [4_000.0]);
        let refusal = Figures::open(Some(&path), "fast")
            .err()
            .map(|error| format!("{error:#}"));
        assert!(refusal.is_some_and(|text| text.contains("name another file")));
        Ok(())
    }
}
