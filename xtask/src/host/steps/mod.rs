//! Steps of a long command. The terminal shows a line for each step. The output of apt, cargo and go goes to
//! log files.

mod commands;
mod log;
mod terminal;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};

use self::commands::{Commands, Stopped};
use self::terminal::{Terminal, rounded};

pub(crate) use self::log::Log;

/// Runs steps, also at the same time, and shows them.
pub(crate) struct Steps {
    /// Folder of the log files.
    logs: PathBuf,
    terminal: Terminal,
    commands: Arc<Commands>,
}

impl Steps {
    /// Writes the logs to the folder `logs`.
    pub(crate) fn new(logs: &Path) -> Result<Self> {
        fs::create_dir_all(logs).with_context(|| format!("cannot make {}", logs.display()))?;
        Ok(Self {
            logs: logs.to_owned(),
            terminal: Terminal::default(),
            commands: Arc::default(),
        })
    }

    /// Runs a step. `expected` is its usual time on two cores. A failure prints the end of the log and its
    /// path.
    pub(crate) fn run<T>(
        &self,
        name: &str,
        expected: Duration,
        work: impl FnOnce(&Log) -> Result<T>,
    ) -> Result<T> {
        let log = Log::create(&self.logs, name, Arc::clone(&self.commands))?;
        let started = Instant::now();
        let bar = self.terminal.begin(name, expected);
        let result = work(&log);
        let seconds = started.elapsed().as_secs_f64();
        let line = match &result {
            Ok(_) => format!("{seconds:>7.1} s  {name} (expected: {})", rounded(expected)),
            Err(error) if error.is::<Stopped>() => format!("{seconds:>7.1} s  {name}: stopped"),
            Err(_) => format!("{seconds:>7.1} s  {name}: FAILED\n{}", log.last_lines()),
        };
        drop(bar);
        self.terminal.print(&line);
        result.with_context(|| name.to_owned())
    }

    /// Runs two series of steps at the same time. If one fails, the commands of the other are stopped. The
    /// result is the error that came first.
    pub(crate) fn run_both<A, B: Send>(
        &self,
        one: impl FnOnce() -> Result<A>,
        other: impl FnOnce() -> Result<B> + Send,
    ) -> Result<(A, B)> {
        std::thread::scope(|scope| {
            let other = scope.spawn(|| self.stop_after_error(other()));
            let one = self.stop_after_error(one());
            let other = other.join().map_err(|_| anyhow!("a step panicked"))?;
            match (one, other) {
                (Ok(one), Ok(other)) => Ok((one, other)),
                (Err(error), Err(stopped)) if stopped.is::<Stopped>() => Err(error),
                (_, Err(error)) | (Err(error), _) => Err(error),
            }
        })
    }

    fn stop_after_error<T>(&self, result: Result<T>) -> Result<T> {
        if result.is_err() {
            self.commands.stop();
        }
        result
    }

    /// Prints text above the progress bars.
    pub(crate) fn print(&self, text: &str) {
        self.terminal.print(text);
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use anyhow::bail;

    use super::Steps;
    use crate::command::tool;

    #[test]
    fn log_contains_both_output_streams() {
        let folder = tempfile::tempdir().unwrap();
        let steps = Steps::new(folder.path()).unwrap();
        let mut command = tool("sh");
        command.args(["-c", "echo out; echo err >&2; exit 3"]);
        let mut end = String::new();
        let result = steps.run("a failing step", Duration::ZERO, |log| {
            let result = log.run(&mut command);
            end = log.last_lines();
            result
        });
        let error = format!("{:#}", result.unwrap_err());
        assert!(
            error.starts_with("a failing step: sh -c") && error.contains("exit status: 3"),
            "{error}"
        );
        assert!(end.contains("  | out\n  | err\n"), "{end}");
        assert!(end.ends_with("a-failing-step.log"), "{end}");
    }

    #[test]
    fn failed_step_stops_the_other_step() {
        let folder = tempfile::tempdir().unwrap();
        let started = Instant::now();
        for is_first in [true, false] {
            let steps = Steps::new(folder.path()).unwrap();
            let long = || steps.run("long", Duration::ZERO, |log| log.run(tool("sleep").arg("60")));
            let failing = || steps.run("failing", Duration::ZERO, |log| log.run(&mut tool("false")));
            let result = if is_first {
                steps.run_both(failing, long)
            } else {
                steps.run_both(long, failing)
            };
            let error = format!("{:#}", result.unwrap_err());
            assert!(error.starts_with("failing: false failed"), "{error}");
        }
        assert!(started.elapsed() < Duration::from_secs(30));
    }

    #[test]
    fn step_returns_the_error_of_its_work() {
        let folder = tempfile::tempdir().unwrap();
        let steps = Steps::new(folder.path()).unwrap();
        let result: anyhow::Result<()> = steps.run("work", Duration::ZERO, |_| bail!("no"));
        assert_eq!(format!("{:#}", result.unwrap_err()), "work: no");
    }
}
