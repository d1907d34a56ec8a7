//! Tests that skip themselves. Rust's test harness takes them for passed, so they leave a note in a file, by
//! `tests/lab/src/skip.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

/// The file with the notes of one test program. Each line is `TEST<tab>FEATURE<tab>REASON`.
pub(crate) struct Skips {
    file: PathBuf,
    /// The tests that [`Self::take_new`] has given.
    taken: BTreeSet<String>,
}

impl Skips {
    /// Creates an empty file in this folder, and names it to the command.
    pub(crate) fn of(command: &mut Command, folder: &Path) -> Result<Self> {
        let file = folder.join(format!("skipped-{}", std::process::id()));
        fs::write(&file, "").with_context(|| format!("cannot write {}", file.display()))?;
        command.env("DETECTOR_SKIPPED", &file);
        Ok(Self {
            file,
            taken: BTreeSet::new(),
        })
    }

    /// The tests that have left their first note since the last call, with their reasons.
    pub(crate) fn take_new(&mut self) -> Result<BTreeMap<String, String>> {
        let mut notes = self.read()?;
        notes.retain(|test, _| self.taken.insert(test.clone()));
        Ok(notes)
    }

    fn read(&self) -> Result<BTreeMap<String, String>> {
        let text =
            fs::read_to_string(&self.file).with_context(|| format!("cannot read {}", self.file.display()))?;
        let notes = text.lines().filter_map(|line| line.split_once('\t'));
        Ok(notes
            .map(|(test, reason)| (test.to_owned(), format!("needs {}", reason.replace('\t', ": "))))
            .collect())
    }

    /// Corrects a line `test NAME ... ok` of the harness, if that test has left a note. Gives other lines unchanged.
    pub(crate) fn correct(&self, line: &str) -> Result<String> {
        let passed = line
            .strip_prefix("test ")
            .and_then(|rest| rest.split_once(" ... ok"));
        let Some((name, _)) = passed else {
            return Ok(line.to_owned());
        };
        let note = self.read()?.remove(name);
        Ok(note.map_or_else(
            || line.to_owned(),
            |reason| format!("test {name} ... skipped, {reason}"),
        ))
    }
}

impl Drop for Skips {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.file);
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Command;

    use super::Skips;

    #[test]
    fn only_a_test_with_a_note_is_printed_as_skipped() {
        let folder = tempfile::tempdir().unwrap();
        let skips = Skips::of(&mut Command::new("true"), folder.path()).unwrap();
        fs::write(&skips.file, "echo::gate::opens\ttcx\tLinux 6.1\n").unwrap();
        assert_eq!(
            skips.correct("test echo::gate::opens ... ok <0.1s>").unwrap(),
            "test echo::gate::opens ... skipped, needs tcx: Linux 6.1"
        );
        for line in [
            "test echo::gate::opens ... FAILED",
            "test floodgate::opens ... ok",
            "ok",
        ] {
            assert_eq!(skips.correct(line).unwrap(), line);
        }
    }
}
