//! Runs test programs, and shows their output. Counts the tests, and records the time of each.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::checks::skips::Skips;
use crate::command::{command_line, with_time_limit};
use crate::host::background::Background;
use crate::host::stages::Count;

/// Rows in the table of the slowest tests.
const ROWS: usize = 20;

/// Seconds and name of each test.
#[derive(Default)]
pub(crate) struct Times(Vec<(f64, String)>);

impl Times {
    /// The slowest tests, as a table.
    pub(crate) fn render(&self) -> String {
        let mut times: Vec<_> = self.0.iter().collect();
        times.sort_by(|one, other| other.0.total_cmp(&one.0));
        let mut text = format!("{ROWS} slowest tests\n");
        for (seconds, name) in times.into_iter().take(ROWS) {
            text.push_str(&format!("{seconds:>8.1} s  {name}\n"));
        }
        text
    }
}

/// Makes Rust's test harness print the time of each test. The option is unstable, so `RUSTC_BOOTSTRAP` allows
/// it.
pub(crate) fn report_times(command: &mut Command) {
    command
        .env("RUSTC_BOOTSTRAP", "1")
        .args(["-Zunstable-options", "--report-time"]);
}

/// Runs one test program, shows its output, and counts its tests. `program` is its name in the table of the
/// slowest tests. `scratch` is a folder for the notes of skipped tests, whose names it returns too.
pub(crate) fn run(
    program: &str,
    command: &Command,
    scratch: &Path,
    limit: Duration,
    times: &mut Times,
) -> Result<(Count, Vec<String>)> {
    let mut limited = with_time_limit(command, limit);
    let skips = Skips::of(&mut limited, scratch)?;
    let mut child = limited
        .stdout(Stdio::piped())
        .spawn()
        .with_context(|| format!("cannot start {}", command_line(command)))?;
    let output = child.stdout.take().context("standard output is a pipe")?;
    let (count, skipped) = show(program, BufReader::new(output), skips, times)?;
    check_end(
        program,
        child.wait().context("cannot wait for a test program")?,
        count,
    )?;
    Ok((count, skipped))
}

/// A test program that runs in the [`Background`].
pub(crate) struct Started {
    program: String,
    process: Background,
    skips: Skips,
}

impl Started {
    /// Takes the same arguments as [`run`].
    pub(crate) fn new(program: String, command: &Command, scratch: &Path, limit: Duration) -> Result<Self> {
        // Other programs leave their notes meanwhile.
        let scratch = scratch.join("background");
        std::fs::create_dir_all(&scratch).with_context(|| format!("cannot make {}", scratch.display()))?;
        let mut limited = with_time_limit(command, limit);
        let skips = Skips::of(&mut limited, &scratch)?;
        let process = Background::start(&limited, scratch.join("tests.log"))?;
        Ok(Self {
            program,
            process,
            skips,
        })
    }

    /// Waits for its end, shows its output, and counts its tests.
    pub(crate) fn finish(self, times: &mut Times) -> Result<Count> {
        let (status, output) = self.process.finish()?;
        let (count, _) = show(&self.program, output.as_slice(), self.skips, times)?;
        check_end(&self.program, status, count).map(|()| count)
    }
}

fn show(
    program: &str,
    output: impl BufRead,
    mut skips: Skips,
    times: &mut Times,
) -> Result<(Count, Vec<String>)> {
    let (mut count, mut skipped) = (Count::default(), Vec::new());
    for line in output.split(b'\n') {
        let line = line.context("output of a test program")?;
        let line = String::from_utf8_lossy(&line);
        if let Some(mut result) = Count::parse(&line) {
            let notes = skips.take_new()?;
            for (test, reason) in &notes {
                println!("skipped: {test} {reason}");
            }
            result.skip(u64::try_from(notes.len())?);
            println!("test result: {result}");
            count.add(result);
            skipped.extend(notes.into_keys());
        } else {
            println!("{}", skips.correct(&line)?);
        }
        if let Some((seconds, test)) = parse_time(&line) {
            times.0.push((seconds, format!("{program} {test}")));
        }
    }
    Ok((count, skipped))
}

fn check_end(program: &str, status: ExitStatus, count: Count) -> Result<()> {
    if !status.success() && count.failed == 0 {
        // The program printed no result: it crashed, was killed, or reached its time limit.
        bail!("{program} ended early ({status})");
    }
    Ok(())
}

/// Reads seconds and name from `test path::name ... ok <1.234s>`.
fn parse_time(line: &str) -> Option<(f64, &str)> {
    let (test, outcome) = line.strip_prefix("test ")?.split_once(" ... ")?;
    let (_, time) = outcome.rsplit_once('<')?;
    Some((time.strip_suffix("s>")?.parse().ok()?, test))
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::time::Duration;

    use super::{Started, Times, parse_time, run};
    use crate::host::stages::Count;

    fn shell(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command
    }

    fn run_shell(script: &str, seconds: u64) -> anyhow::Result<Count> {
        let scratch = tempfile::tempdir()?;
        run(
            "sh",
            &shell(script),
            scratch.path(),
            Duration::from_secs(seconds),
            &mut Times::default(),
        )
        .map(|(count, _)| count)
    }

    #[test]
    fn runner_counts_tests_of_a_failing_program() {
        let script = "echo 'test result: FAILED. 2 passed; 1 failed; 0 ignored; 0 measured'; exit 101";
        let count = run_shell(script, 60).unwrap();
        assert_eq!((count.passed, count.failed, count.skipped), (2, 1, 0));
    }

    #[test]
    fn test_that_skips_itself_does_not_count_as_passed() {
        let note = r"printf 'a::b\ttcx\told kernel\n' >>$DETECTOR_SKIPPED";
        let result = "echo 'test result: ok. 3 passed; 0 failed; 1 ignored; 0 measured'";
        // One test leaves two notes, and cargo runs a second program without any.
        let count = run_shell(&format!("{note}; {note}; {result}; {result}"), 60).unwrap();
        assert_eq!((count.passed, count.failed, count.skipped), (5, 0, 3));
    }

    #[test]
    fn runner_reports_a_program_that_dies_or_hangs() {
        for script in ["kill -9 $$", "sleep 600"] {
            let error = run_shell(script, 1).unwrap_err();
            assert!(error.to_string().contains("ended early"), "{error}");
        }
    }

    #[test]
    fn program_in_the_background_fails_like_any_other() {
        let scratch = tempfile::tempdir().unwrap();
        let run = |script| {
            Started::new(
                "sh".to_owned(),
                &shell(script),
                scratch.path(),
                Duration::from_mins(5),
            )?
            .finish(&mut Times::default())
        };
        let count =
            run("echo 'test result: FAILED. 2 passed; 1 failed; 0 ignored; 0 measured'; exit 101").unwrap();
        assert_eq!((count.passed, count.failed), (2, 1));
        assert!(run("kill -9 $$").unwrap_err().to_string().contains("ended early"));
    }

    #[test]
    fn table_begins_with_the_slowest_test() {
        assert_eq!(parse_time("test a::b ... ok <12.345s>"), Some((12.345, "a::b")));
        assert_eq!(parse_time("test a::b ... ignored, slow"), None);
        let mut times = Times::default();
        for number in 0..30 {
            times.0.push((f64::from(number), format!("test{number}")));
        }
        let table = times.render();
        assert_eq!(table.lines().count(), 21);
        assert_eq!(table.lines().nth(1), Some("    29.0 s  test29"));
    }
}
