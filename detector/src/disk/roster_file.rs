//! IO: the TOML file of a static roster, for labs without Kubernetes. It is read again every second.

use std::path::PathBuf;
use std::time::Duration;

use tokio::time::Interval;

use crate::clock;
use detector_core::roster::{Roster, file};
use detector_support::bounded;
use detector_support::encoding::decode;

/// Interval at which the file is read again.
const RELOAD: Duration = Duration::from_secs(1);

/// The file of a static roster.
#[derive(Debug)]
pub struct RosterFile {
    path: PathBuf,
    /// Timer of the reads, from the first call of `next` on. It outlives this call, as callers drop its future
    /// whenever another event comes first.
    reads: Option<Interval>,
    last_bytes: Option<Vec<u8>>,
}

impl RosterFile {
    /// Does not read the file yet.
    #[must_use]
    pub fn new(path: PathBuf) -> Self {
        Self {
            path,
            reads: None,
            last_bytes: None,
        }
    }

    /// Returns the current roster at the first call. Each later call waits for a change.
    ///
    /// # Errors
    /// The file cannot be read, or its text is invalid. The next call tries again.
    pub async fn next(&mut self) -> Result<Roster, String> {
        loop {
            let reads = self.reads.get_or_insert_with(|| clock::shared_interval(RELOAD));
            reads.tick().await;
            let found = self.poll();
            let found = found.map_err(|problem| format!("roster {}: {problem}", self.path.display()))?;
            if let Some(roster) = found {
                return Ok(roster);
            }
        }
    }

    /// Reads the file, and returns its roster if the text has changed. An invalid text gives an error only
    /// once.
    pub(crate) fn poll(&mut self) -> Result<Option<Roster>, String> {
        let bytes =
            bounded::read_file(&self.path, file::MAX_FILE as u64).map_err(|error| error.to_string())?;
        if self.last_bytes.as_ref() == Some(&bytes) {
            return Ok(None);
        }
        let roster =
            decode(&bytes).and_then(|text| file::parse(&text).map_err(|invalid| invalid.to_string()));
        self.last_bytes = Some(bytes);
        roster.map(Some)
    }
}

#[cfg(test)]
mod tests {
    #![expect(
        clippy::disallowed_methods,
        reason = "a test may panic, and gives up after a while"
    )]
    use std::fs;

    use super::{RELOAD, RosterFile};
    use detector_core::roster::{PublicKey, file};

    fn static_roster(names: &[&str]) -> String {
        names
            .iter()
            .zip(1..)
            .map(|(name, number)| {
                file::entry(name, &PublicKey([number; 32])).replace("ADDRESS", &format!("10.0.0.{number}"))
            })
            .collect()
    }

    #[tokio::test]
    async fn static_roster_is_read_at_once() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("roster.toml");
        let error = RosterFile::new(path.clone()).next().await.unwrap_err();
        assert!(error.contains("roster.toml: No such file"), "{error}");
        fs::write(&path, static_roster(&["n1", "n2"])).unwrap();
        assert_eq!(RosterFile::new(path).next().await.unwrap().members.len(), 2);
    }

    #[tokio::test]
    async fn static_roster_is_read_again_when_each_wait_is_dropped() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("roster.toml");
        fs::write(&path, static_roster(&["n1", "n2"])).unwrap();
        let mut source = RosterFile::new(path.clone());
        assert_eq!(source.next().await.unwrap().members.len(), 2);
        fs::write(&path, static_roster(&["n1", "n2", "n3"])).unwrap();
        // Each wait is dropped long before the next read of the file.
        for _ in 0..200 {
            let overtaken = tokio::time::timeout(RELOAD / 20, source.next()).await;
            if let Ok(roster) = overtaken {
                assert_eq!(roster.unwrap().members.len(), 3);
                return;
            }
        }
        panic!("the file was not read again");
    }

    #[test]
    fn changed_static_roster_is_read_and_invalid_one_fails_once() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("roster.toml");
        let mut source = RosterFile::new(path.clone());
        fs::write(&path, static_roster(&["n1", "n2"])).unwrap();
        assert_eq!(source.poll().unwrap().unwrap().members.len(), 2);
        assert_eq!(source.poll(), Ok(None));
        fs::write(&path, "members = 3").unwrap();
        assert!(source.poll().unwrap_err().contains("members"));
        assert_eq!(source.poll(), Ok(None));
        let text = static_roster(&["n1"]);
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        fs::write(&path, utf16).unwrap();
        assert!(source.poll().unwrap_err().contains("UTF-16"));
        assert_eq!(source.poll(), Ok(None));
        let marked = format!("\u{feff}{text}");
        fs::write(
            &path,
            Vec::from_iter(marked.encode_utf16().flat_map(u16::to_le_bytes)),
        )
        .unwrap();
        assert_eq!(source.poll().unwrap().unwrap().members.len(), 1);
        fs::write(&path, static_roster(&["n1", "n2", "n3"])).unwrap();
        assert_eq!(source.poll().unwrap().unwrap().members.len(), 3);
    }
}
