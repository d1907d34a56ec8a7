//! The stored samples, and how a cell of a table is computed from them.

use std::iter::once;

use anyhow::{Context as _, Result, ensure};
use xtask_options::{FIGURES, SAMPLES};

use super::{root, table};
use crate::{Report, Series, Unit, origin};

/// What a cell shows of its samples.
#[derive(Debug, Clone, Copy)]
pub(super) enum Statistic {
    P50,
    Max,
    /// The median, and the maximum in brackets.
    P50AndMax,
    /// The median of times, in seconds.
    Seconds,
    /// The same, and the maximum in brackets if it differs.
    SecondsAndMax,
    Mean,
    Sum,
    /// The sum, divided by this number of faults.
    SumFor(usize),
    /// The number of samples.
    N,
    /// In how many of the samples the event happened.
    Happened,
    /// All samples, with times in seconds.
    Each,
}

/// The reports of one `cargo xtask figures`, or that of one long bench.
#[derive(Debug)]
pub(super) struct Samples(Report);

impl Samples {
    pub(super) fn stored() -> Result<Self> {
        let reports = FIGURES
            .iter()
            .map(|(file, _)| Report::read(&root().join(SAMPLES).join(file)));
        Self::join(reports.collect::<Result<_>>()?).context("run `cargo xtask figures`")
    }

    /// A bench that is too long for `cargo xtask figures` has a commit and a machine of its own.
    pub(super) fn of_long_bench(file: &str) -> Result<Self> {
        let report = Report::read(&root().join(SAMPLES).join(file));
        report
            .and_then(|report| Self::join(vec![report]))
            .with_context(|| format!("tests/bench/README.md says how to measure {file}"))
    }

    /// Names the commit and the machine, and counts our false verdicts. Those of other detectors are in their tables.
    pub(super) fn origin(&self, place: &str) -> String {
        // The build of the kernel tells a reader nothing.
        let (machine, kernel) = self.0.machine.rsplit_once(' ').unwrap_or_default();
        let kernel = kernel.split('-').next().unwrap_or_default();
        format!(
            "the optimised build of commit `{:.7}`, on {place} with {machine} {kernel}. Our detector gave {} false verdicts.",
            self.0.commit, self.0.false_verdicts
        )
    }

    /// Fails unless all benches have passed, with one commit on one machine.
    fn join(reports: Vec<Report>) -> Result<Self> {
        let first = reports.first().context("there are no samples")?;
        let mut all = Report::default();
        (all.commit, all.machine) = (first.commit.clone(), first.machine.clone());
        ensure!(origin::is_exact(&all.commit), "the commit is {}", all.commit);
        for report in reports {
            let bench = &report.bench;
            ensure!(report.error.is_none(), "the bench {bench} has failed");
            ensure!(
                report.machine == all.machine,
                "the bench {bench} is from another machine"
            );
            let mut commits = report
                .parts
                .iter()
                .map(|part| &part.commit)
                .chain([&report.commit]);
            ensure!(
                commits.all(|commit| *commit == all.commit),
                "the bench {bench} is from another commit"
            );
            all.false_verdicts += report.false_verdicts;
            all.series.extend(report.series);
        }
        Ok(Self(all))
    }

    pub(super) fn report(&self) -> &Report {
        &self.0
    }

    /// With a `*` in the name, this has the samples of all series that match.
    pub(super) fn series(&self, name: &str) -> Result<Series> {
        let matches = |series: &&Series| match name.split_once('*') {
            Some((start, end)) => series.name.starts_with(start) && series.name.ends_with(end),
            None => series.name == name,
        };
        let mut matching = self.0.series.iter().filter(matches);
        let mut series = matching
            .next()
            .with_context(|| format!("there is no series {name}"))?
            .clone();
        series.samples.extend(matching.flat_map(|other| &other.samples));
        Ok(series)
    }

    /// A table whose rows have a label and a key. Each column has a title, and the name of a series in which `{}` stands for that key.
    pub(super) fn grid(
        &self,
        subject: &str,
        rows: &[(&str, &str)],
        columns: &[(&str, &str, Statistic)],
    ) -> Result<String> {
        let header: Vec<_> = once(subject)
            .chain(columns.iter().map(|(title, ..)| *title))
            .collect();
        let rows = rows.iter().map(|&(label, key)| {
            let cells = columns
                .iter()
                .map(|&(_, series, statistic)| self.cell(&series.replace("{}", key), statistic));
            once(Ok(label.to_owned())).chain(cells).collect()
        });
        Ok(table(&header, rows.collect::<Result<Vec<_>>>()?))
    }

    /// Formats a statistic of such a series.
    pub(super) fn cell(&self, name: &str, statistic: Statistic) -> Result<String> {
        let series = self.series(name)?;
        let text = |figure: Option<f64>| match figure {
            None => "never".to_owned(),
            Some(count) if series.unit == Unit::Count => whole_number(count),
            Some(figure) => number(figure),
        };
        let seconds = |ms: Option<f64>| ms.map_or_else(|| text(None), |ms| number(ms / 1e3) + " s");
        Ok(match statistic {
            Statistic::P50 => text(series.p50()),
            Statistic::Max => text(series.max()),
            Statistic::P50AndMax => format!("{} ({})", text(series.p50()), text(series.max())),
            Statistic::SecondsAndMax if series.p50() != series.max() => {
                format!(
                    "{} ({})",
                    seconds(series.p50()),
                    text(series.max().map(|ms| ms / 1e3))
                )
            }
            Statistic::Seconds | Statistic::SecondsAndMax => seconds(series.p50()),
            Statistic::Mean => text(series.mean()),
            Statistic::Sum => text(Some(series.samples.iter().sum())),
            Statistic::SumFor(faults) => match series.samples.iter().sum::<f64>() / faults as f64 {
                mean if mean.fract() == 0.0 => whole_number(mean),
                mean => number(mean),
            },
            Statistic::N => whole_number(series.samples.len() as f64),
            Statistic::Each => {
                let samples = series.samples.iter();
                let each = samples.map(|&sample| match series.unit {
                    Unit::Count => whole_number(sample),
                    _ => seconds(Some(sample).filter(|ms| ms.is_finite())),
                });
                Vec::from_iter(each).join("; ")
            }
            Statistic::Happened => {
                let happened = series.samples.iter().filter(|time| time.is_finite());
                format!("{} of {}", happened.count(), series.samples.len())
            }
        })
    }
}

/// Two digits below 10, and a whole number with separators above.
fn number(value: f64) -> String {
    match value {
        ..0.01 => format!("{value:.3}"),
        ..0.995 => format!("{value:.2}"),
        ..10.0 => format!("{value:.1}"),
        _ => whole_number(value),
    }
}

fn whole_number(value: f64) -> String {
    let mut digits = format!("{:.0}", value.abs());
    for at in (1..digits.len()).rev().skip(2).step_by(3) {
        digits.insert(at, ',');
    }
    if value <= -1.0 {
        format!("−{digits}")
    } else {
        digits
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NEVER;

    fn report(series: &str, count: usize) -> Report {
        let mut report = Report::default();
        "abc".clone_into(&mut report.commit);
        report.count(series, count);
        report
    }

    #[test]
    fn star_covers_all_clients_and_a_missing_series_is_no_zero() -> Result<()> {
        let counts = [
            ("a/pod/failed", 1),
            ("a/host/failed", 2),
            ("a/pod/failed_open", 4),
            ("b/pod/failed", 8),
        ];
        let samples = Samples::join(counts.map(|(name, count)| report(name, count)).into())?;
        assert_eq!(samples.cell("a/*/failed", Statistic::Sum)?, "3");
        assert_eq!(samples.cell("a/*/failed", Statistic::SumFor(5))?, "0.60");
        assert!(samples.cell("c/*/failed", Statistic::Sum).is_err());
        Ok(())
    }

    #[test]
    fn event_that_is_missing_in_some_rounds_shows_in_its_cell() -> Result<()> {
        let mut report = report("pods", 1);
        report.add("mostly", vec![1_200.0, NEVER, 1_300.0]);
        report.add("once", vec![NEVER, 1_200.0, NEVER]);
        let samples = Samples::join(vec![report])?;
        assert_eq!(samples.cell("mostly", Statistic::SecondsAndMax)?, "1.3 s (never)");
        assert_eq!(samples.cell("once", Statistic::SecondsAndMax)?, "never");
        assert_eq!(samples.cell("once", Statistic::Happened)?, "1 of 3");
        assert_eq!(samples.cell("mostly", Statistic::Each)?, "1.2 s; never; 1.3 s");
        Ok(())
    }

    #[test]
    fn page_takes_only_passed_benches_of_one_commit_and_machine() {
        let flaws: [fn(&mut Report); 3] = [
            |report| report.commit.push('d'),
            |report| report.machine.push('d'),
            |report| report.error = Some(String::new()),
        ];
        for flaw in flaws {
            let mut second = report("b", 1);
            flaw(&mut second);
            assert!(Samples::join(vec![report("a", 1), second]).is_err());
        }
        let mut dirty = report("a", 1);
        dirty.commit.push_str("-dirty");
        assert!(Samples::join(vec![dirty]).is_err());
    }

    #[test]
    fn number_keeps_two_digits_and_separates_thousands() {
        let numbers = [0.003, 0.44, 7.53, 141.8, 1747.7, 342_008.4, 1_234_567.0].map(number);
        assert_eq!(
            numbers,
            ["0.003", "0.44", "7.5", "142", "1,748", "342,008", "1,234,567"]
        );
    }
}
