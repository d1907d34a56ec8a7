//! The stages of a test run. Prints them as a table, with the closing line `N passed, N failed, N skipped`.

use std::time::{Duration, Instant};
use std::{env, fmt};

use anyhow::{Result, bail, ensure};

/// Number of tests with each outcome.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Count {
    pub(crate) passed: u64,
    pub(crate) failed: u64,
    /// Tests that the harness has ignored, and tests that lack something on this machine.
    pub(crate) skipped: u64,
}

impl Count {
    /// Reads `test result: ok. 3 passed; 0 failed; 1 ignored; …`. Gives none for other lines.
    pub(crate) fn parse(line: &str) -> Option<Self> {
        let (_, numbers) = line.strip_prefix("test result: ")?.split_once(". ")?;
        let number = |word: &str| {
            numbers
                .split("; ")
                .find_map(|part| part.strip_suffix(word)?.strip_suffix(' ')?.parse().ok())
        };
        Some(Self {
            passed: number("passed")?,
            failed: number("failed")?,
            skipped: number("ignored")?,
        })
    }

    pub(crate) fn add(&mut self, other: Self) {
        self.passed += other.passed;
        self.failed += other.failed;
        self.skipped += other.skipped;
    }

    /// Counts so many of the passed tests as skipped.
    pub(crate) fn skip(&mut self, tests: u64) {
        self.passed = self.passed.saturating_sub(tests);
        self.skipped += tests;
    }
}

impl fmt::Display for Count {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            passed,
            failed,
            skipped,
        } = self;
        write!(formatter, "{passed} passed, {failed} failed, {skipped} skipped")
    }
}

/// End of the time for a whole run.
#[derive(Clone, Copy)]
pub(crate) struct Deadline(Instant);

impl Deadline {
    pub(crate) fn in_minutes(minutes: u64) -> Self {
        Self(Instant::now() + Duration::from_mins(minutes))
    }

    /// The remaining time, at most `limit`.
    pub(crate) fn at_most(self, limit: Duration) -> Duration {
        self.0.saturating_duration_since(Instant::now()).min(limit)
    }
}

/// One row of the table.
pub(crate) struct Stage {
    name: &'static str,
    duration: Duration,
    tests: Count,
    /// Failures that are not tests: commands, builds, and test programs that died.
    errors: u64,
    /// Last column of the table, for example the state of the cache.
    note: String,
}

impl Stage {
    pub(crate) fn new(name: &'static str) -> Self {
        Self {
            name,
            duration: Duration::ZERO,
            tests: Count::default(),
            errors: 0,
            note: String::new(),
        }
    }

    pub(crate) fn add_tests(&mut self, tests: Count) {
        self.tests.add(tests);
    }

    pub(crate) fn set_duration(&mut self, duration: Duration) {
        self.duration = duration;
    }

    pub(crate) fn set_note(&mut self, note: &str) {
        note.clone_into(&mut self.note);
    }

    /// Prints an error at once. The table shows only the number of errors.
    pub(crate) fn add_error(&mut self, error: &str) {
        eprintln!("error: {}: {error}", self.name);
        self.errors += 1;
    }

    fn failed(&self) -> u64 {
        self.tests.failed + self.errors
    }

    fn outcome(&self) -> String {
        let Count { passed, skipped, .. } = self.tests;
        let mut outcome = match (passed, self.failed()) {
            (0, 0) if skipped == 0 => "ok".to_owned(),
            (passed, 0) => format!("{passed} passed"),
            (0, _) => "FAILED".to_owned(),
            (passed, failed) => format!("{passed} passed, {failed} FAILED"),
        };
        if skipped > 0 {
            outcome.push_str(&format!(", {skipped} skipped"));
        }
        outcome
    }
}

/// All stages of a run.
#[derive(Default)]
pub(crate) struct Table(Vec<Stage>);

impl Table {
    pub(crate) fn add(&mut self, stage: Stage) {
        self.0.push(stage);
    }

    /// Adds the build of xtask, if `.ci/run` built it and measured the time.
    pub(crate) fn add_build_of_xtask(&mut self) {
        let variable = |name| env::var(name).ok();
        if let Some(seconds) = variable("DETECTOR_CI_XTASK_SECONDS").and_then(|text| text.parse().ok()) {
            let mut stage = Stage::new("xtask");
            stage.set_duration(Duration::from_secs(seconds));
            stage.set_note(&variable("DETECTOR_CI_TARGET").unwrap_or_default());
            self.add(stage);
        }
    }

    /// Runs a stage, which gives its note. Gives true if it succeeded.
    pub(crate) fn run_stage(&mut self, name: &'static str, work: impl FnOnce() -> Result<String>) -> bool {
        println!("== {name}");
        let mut stage = Stage::new(name);
        let started = Instant::now();
        match work() {
            Ok(note) => stage.note = note,
            Err(error) => stage.add_error(&format!("{error:#}")),
        }
        stage.set_duration(started.elapsed());
        let has_passed = stage.failed() == 0;
        self.add(stage);
        has_passed
    }

    /// Fails the run if this filter has run no test, as after a typing error.
    pub(crate) fn require_match(&mut self, filter: &str) {
        if self.0.iter().any(|stage| stage.tests.passed + stage.failed() > 0) {
            return;
        }
        let has_skipped = self.0.iter().any(|stage| stage.tests.skipped > 0);
        self.run_stage("filter", || {
            ensure!(has_skipped, "no test has `{filter}` in its name");
            bail!("each test with `{filter}` in its name was skipped; slow ones need --all, and the others say above what they need")
        });
    }

    /// Prints the table and the closing line. Gives true if nothing failed.
    pub(crate) fn print(&self) -> bool {
        print!("\n{}", self.render());
        self.0.iter().all(|stage| stage.failed() == 0)
    }

    fn render(&self) -> String {
        let mut text = format!(
            "{:<18} {:>8}  {:<24} {}\n",
            "stage", "seconds", "outcome", "cache"
        );
        let mut all = Count::default();
        for stage in &self.0 {
            all.add(stage.tests);
            all.failed += stage.errors;
            let row = format!(
                "{:<18} {:>8.1}  {:<24} {}",
                stage.name,
                stage.duration.as_secs_f64(),
                stage.outcome(),
                stage.note
            );
            text.push_str(row.trim_end());
            text.push('\n');
        }
        text.push_str(&format!("{all}\n"));
        text
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use anyhow::bail;

    use super::{Count, Stage, Table};

    #[test]
    fn count_is_read_from_the_result_line_only() {
        let line =
            "test result: ok. 12 passed; 0 failed; 3 ignored; 0 measured; 0 filtered out; finished in 0.00s";
        assert_eq!(
            Count::parse(line),
            Some(Count {
                passed: 12,
                failed: 0,
                skipped: 3
            })
        );
        assert_eq!(Count::parse("test result: nothing to speak of"), None);
        assert_eq!(Count::parse("test stages::tests::reads ... ok"), None);
    }

    #[test]
    fn filter_must_run_a_test() {
        for (passed, skipped, is_success) in [(0, 0, false), (0, 1, false), (1, 0, true), (1, 1, true)] {
            let (mut table, mut units) = (Table::default(), Stage::new("unit tests"));
            units.add_tests(Count {
                passed,
                skipped,
                ..Count::default()
            });
            table.add(units);
            table.require_match("typo");
            assert_eq!(table.print(), is_success);
        }
    }

    #[test]
    fn closing_line_counts_tests_and_failed_stages() {
        let mut table = Table::default();
        assert!(table.run_stage("format", || Ok(String::new())));
        assert!(!table.run_stage("clippy", || bail!("two\nlines")));
        let mut units = Stage::new("unit tests");
        units.set_duration(Duration::from_millis(1540));
        units.add_tests(Count {
            passed: 7,
            failed: 1,
            skipped: 2,
        });
        table.add(units);

        assert!(!table.print());
        let text = table.render();
        assert_eq!(text.lines().last().unwrap(), "7 passed, 2 failed, 2 skipped");
        assert!(
            text.contains("unit tests              1.5  7 passed, 1 FAILED, 2 skipped\n"),
            "{text}"
        );
        assert!(text.contains("clippy                  0.0  FAILED\n"), "{text}");
    }
}
