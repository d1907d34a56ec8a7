//! The log file of a step. It contains the commands and their output.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

use anyhow::{Context, Result};

use super::commands::Commands;
use crate::command::command_line;

/// Lines of the log that the terminal shows after a failure.
const SHOWN_LINES: usize = 25;

/// Runs the commands of one step, and writes their output to a file.
pub(crate) struct Log {
    path: PathBuf,
    commands: Arc<Commands>,
}

impl Log {
    /// Creates an empty log file for a step. Its name comes from the name of the step.
    pub(super) fn create(folder: &Path, step: &str, commands: Arc<Commands>) -> Result<Self> {
        let words = step.split(|c: char| !c.is_ascii_alphanumeric() && c != '.');
        let words: Vec<&str> = words.filter(|word| !word.is_empty()).take(6).collect();
        let path = folder.join(format!("{}.log", words.join("-")));
        File::create(&path).with_context(|| format!("cannot write {}", path.display()))?;
        Ok(Self { path, commands })
    }

    /// Runs a command to its end. The log gets its output.
    pub(crate) fn run(&self, command: &mut Command) -> Result<()> {
        let file = self.append(&format!("$ {}\n", command_line(command)))?;
        self.commands
            .run(command.stdout(file.try_clone()?).stderr(file))
            .map(drop)
    }

    /// Runs a command to its end, and gives its standard output. The log gets its standard error.
    pub(crate) fn capture(&self, command: &mut Command) -> Result<String> {
        let file = self.append(&format!("$ {}\n", command_line(command)))?;
        let output = self.commands.run(command.stdout(Stdio::piped()).stderr(file))?;
        String::from_utf8(output.stdout).with_context(|| format!("output of {}", command_line(command)))
    }

    fn append(&self, text: &str) -> Result<File> {
        let mut file = File::options()
            .append(true)
            .open(&self.path)
            .with_context(|| format!("cannot write {}", self.path.display()))?;
        file.write_all(text.as_bytes())?;
        Ok(file)
    }

    /// The last lines of the log, and its path.
    pub(super) fn last_lines(&self) -> String {
        let text = fs::read(&self.path).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<&str> = text.lines().collect();
        let last = lines
            .get(lines.len().saturating_sub(SHOWN_LINES)..)
            .unwrap_or_default();
        let mut shown: String = last.iter().map(|line| format!("  | {line}\n")).collect();
        shown.push_str(&format!("  The whole log: {}", self.path.display()));
        shown
    }
}
