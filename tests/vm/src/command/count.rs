//! The number of checks by outcome, as Rust's test harness prints it.

use std::time::Duration;

use anyhow::Result;

use crate::results::Outcome;

/// Numbers of checks by outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct CheckCount {
    pub(super) passed: u64,
    pub(super) failed: u64,
    pub(super) ignored: u64,
}

impl CheckCount {
    /// Counts and prints the result of one check.
    pub(super) fn add_check(&mut self, name: &str, outcome: Result<()>) {
        if outcome.is_ok() {
            println!("ok: {name}");
            self.add(&Outcome::Passed);
        }
        self.add_error(name, outcome);
    }

    /// Adds a check.
    pub(super) fn add(&mut self, outcome: &Outcome) {
        match outcome {
            Outcome::Passed => self.passed += 1,
            Outcome::Failed(_) => self.failed += 1,
            Outcome::Skipped(_) => self.ignored += 1,
        }
    }

    /// Counts a part of the run that could not start as a failed check, and prints the reason. The run
    /// continues.
    pub(super) fn add_error(&mut self, what: &str, outcome: Result<()>) {
        if let Err(error) = outcome {
            println!("FAILED: {what}: {error:#}");
            self.failed += 1;
        }
    }

    /// The last line of a run. xtask reads it.
    pub(super) fn result_line(self, took: Duration) -> String {
        let Self {
            passed,
            failed,
            ignored,
        } = self;
        let word = if failed == 0 { "ok" } else { "FAILED" };
        format!(
            "test result: {word}. {passed} passed; {failed} failed; {ignored} ignored; 0 measured; 0 filtered out; finished in {:.2}s",
            took.as_secs_f64()
        )
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::CheckCount;
    use crate::results::Outcome;

    #[test]
    fn result_line_has_the_format_of_rusts_test_harness() {
        let mut count = CheckCount {
            passed: 11,
            failed: 0,
            ignored: 3,
        };
        count.add(&Outcome::Passed);
        assert_eq!(
            count.result_line(Duration::from_secs(1)),
            "test result: ok. 12 passed; 0 failed; 3 ignored; 0 measured; 0 filtered out; finished in 1.00s"
        );
        count.add(&Outcome::Failed("no".to_owned()));
        let line = count.result_line(Duration::from_secs(1));
        assert!(
            line.starts_with("test result: FAILED. 12 passed; 1 failed;"),
            "{line}"
        );
    }
}
