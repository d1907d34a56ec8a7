//! IO: appends incidents as JSON lines to a file. At its maximum length, this file replaces the older one.

use std::fs::{File, OpenOptions, rename};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

use detector_controller::incident::{IncidentError, IncidentRecord, MAX_LINE};
use detector_support::text;

/// Maximum length of a file in bytes. It holds about 30,000 entries, or a thousand incidents.
const MAX_FILE: u64 = 8 * 1024 * 1024;

/// The file to which incidents are appended. An entry that cannot be written is dropped, so that
/// the steward can continue.
#[derive(Debug)]
pub struct IncidentLog {
    path: PathBuf,
    file: Option<File>,
    length: u64,
    max_length: u64,
}

impl IncidentLog {
    pub(super) fn new(path: PathBuf) -> Self {
        Self {
            path,
            file: None,
            length: 0,
            max_length: MAX_FILE,
        }
    }

    /// Path of the file.
    #[must_use]
    pub fn path(&self) -> &std::path::Path {
        &self.path
    }

    /// Appends one line.
    ///
    /// # Errors
    /// The entry was dropped. The file still ends with a whole line.
    pub fn append(&mut self, entry: &IncidentRecord) -> io::Result<()> {
        let result = self.try_append(entry);
        if result.is_err() {
            // The next entry opens the file again. It may have been removed, or its disk may work again.
            self.file = None;
        }
        result
    }

    fn try_append(&mut self, entry: &IncidentRecord) -> io::Result<()> {
        let line = entry.encode().map_err(io::Error::other)?;
        // People show this file on terminals, and its texts come from the cluster's users.
        let mut line = text::json(&String::from_utf8_lossy(&line)).into_bytes();
        if line.len() > MAX_LINE {
            return Err(io::Error::other(IncidentError::TooLong(line.len())));
        }
        line.push(b'\n');
        if self.file.is_some() && self.length + line.len() as u64 > self.max_length {
            self.file = None;
            rename(&self.path, self.path.with_extension("jsonl.1"))?;
        }
        let mut file = match self.file.take() {
            Some(file) => file,
            None => self.open()?,
        };
        if let Err(error) = file.write_all(&line) {
            // Half a line would also damage the next line.
            file.set_len(self.length)?;
            return Err(error);
        }
        self.length += line.len() as u64;
        self.file = Some(file);
        Ok(())
    }

    fn open(&mut self) -> io::Result<File> {
        let file = OpenOptions::new()
            .append(true)
            .create(true)
            .mode(0o600)
            .custom_flags(libc::O_NOFOLLOW)
            .open(&self.path)?;
        self.length = file.metadata()?.len();
        Ok(file)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::IncidentLog;
    use detector_controller::incident::{IncidentRecord, MAX_LINE, SCHEMA, Step};
    use detector_core::identity::{BootId, IncidentId};

    fn entry(number: u64, node: &str) -> IncidentRecord {
        IncidentRecord {
            v: SCHEMA,
            incident: IncidentId(1),
            node: node.to_owned(),
            boot: BootId(1),
            steward: "n1".to_owned(),
            at_us: number,
            wall_ms: 0,
            step: Step::Suspected,
        }
    }

    fn numbers(path: &std::path::Path) -> Vec<u64> {
        let text = fs::read_to_string(path).unwrap();
        text.lines()
            .map(|line| IncidentRecord::decode(line.as_bytes()).unwrap().at_us)
            .collect()
    }

    #[test]
    fn file_is_continued_after_restart_and_has_a_maximum_length() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("incidents.jsonl");
        let mut log = IncidentLog::new(path.clone());
        log.append(&entry(0, "n")).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let one = fs::metadata(&path).unwrap().len();
        let mut log = IncidentLog::new(path.clone());
        log.max_length = one * 4;
        for number in 1..10 {
            log.append(&entry(number, "n")).unwrap();
        }
        assert_eq!(numbers(&path.with_extension("jsonl.1")), [4, 5, 6, 7]);
        assert_eq!(numbers(&path), [8, 9]);
    }

    #[test]
    fn text_that_would_change_a_terminal_is_escaped() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("incidents.jsonl");
        let (mut log, record) = (IncidentLog::new(path.clone()), entry(1, "a\u{9b}2J\u{202e}"));
        log.append(&record).unwrap();
        // Only its escapes make this one too long for a reader.
        log.append(&entry(2, &"\u{9b}".repeat(MAX_LINE / 4))).unwrap_err();
        let text = fs::read_to_string(path).unwrap();
        assert!(text.is_ascii(), "{text:?}");
        assert_eq!(
            IncidentRecord::decode(text.trim_end().as_bytes()).unwrap(),
            record
        );
    }

    #[test]
    fn failed_entry_is_an_error_and_the_next_one_is_written() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("gone").join("incidents.jsonl");
        let mut log = IncidentLog::new(path.clone());
        log.append(&entry(1, "n")).unwrap_err();
        log.append(&entry(2, &"n".repeat(MAX_LINE))).unwrap_err();
        fs::create_dir(directory.path().join("gone")).unwrap();
        log.append(&entry(3, "n")).unwrap();
        assert_eq!(numbers(&path), [3]);
    }
}
