//! The host's key. The agent reads it from disk or from the kernel, or creates it. Then it checks the file
//! regularly.

use std::path::{Path, PathBuf};
use std::time::Duration;

use detector::clock;
use detector::datapath::{pin_host_key, pinned_host_key, pinned_keys};
use detector::disk::StateDir;
use detector_core::keys::HostKey;
use detector_core::keys::record::{KeyDecision, KeyRecord, PinnedKey};
use detector_core::roster::PublicKey;

/// Interval between two checks of the key file. The health of the host shows a fault until the next check.
/// That is long enough for stewards, which publish no state that lasts less than a second.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Keys that the agent finds at its start, on disk and in the kernel.
pub(super) struct StoredKeys {
    file: Option<KeyRecord>,
    pinned: PinnedKey,
}

impl StoredKeys {
    pub(super) fn read(state: &StateDir, bpffs: &Path) -> anyhow::Result<Self> {
        let pinned = match pinned_host_key(bpffs) {
            Ok(Some(record)) => PinnedKey::Key(record),
            Ok(None) if pinned_keys(bpffs).is_empty() => PinnedKey::Nothing,
            Ok(None) => PinnedKey::PairsAlone,
            Err(error) => {
                tracing::warn!(error = error.reason(), "cannot use the pinned host key");
                PinnedKey::PairsAlone
            }
        };
        let file = match state.read_key() {
            Err(error) if error.is_damaged_key() => {
                tracing::error!("the host's key file is damaged, and counts as gone");
                None
            }
            read => read?,
        };
        Ok(Self { file, pinned })
    }

    /// UID of the Node that the stored key was made for. An agent that cannot reach the API uses it.
    pub(super) fn node_uid(&self) -> Option<&str> {
        let pinned = match &self.pinned {
            PinnedKey::Key(record) => Some(record),
            PinnedKey::Nothing | PinnedKey::PairsAlone => None,
        };
        Some(&self.file.as_ref().or(pinned)?.node_uid)
    }

    /// Decides which key this host uses. [`KeyDecision`] never allows a new key without an alarm, except the
    /// first one. A new key is on disk before it is announced.
    pub(super) fn resolve(
        self,
        state: StateDir,
        bpffs: &Path,
        node_uid: &str,
        announced: Option<PublicKey>,
    ) -> anyhow::Result<HostKeyStore> {
        let decision = KeyDecision::of(self.file, self.pinned, announced, node_uid);
        let record = |key| KeyRecord {
            node_uid: node_uid.to_owned(),
            key,
        };
        let mut key_store = HostKeyStore {
            state,
            bpffs: bpffs.to_owned(),
            record: None,
            alarm: None,
            alarm_left: Duration::ZERO,
            is_lost: false,
        };
        if let Some(alarm) = decision.alarm() {
            key_store.raise_alarm(alarm);
        }
        match decision {
            KeyDecision::Keep { key, .. } => key_store.record = Some(record(key)),
            KeyDecision::Restore(key) => {
                key_store.record = Some(record(key));
                key_store.rewrite_file();
            }
            KeyDecision::EchoOnly => key_store.is_lost = true,
            KeyDecision::Make(_) => {
                let record = record(HostKey(clock::random_key()?));
                key_store.state.write_key(&record)?;
                tracing::info!(public_key = %record.key.public(), "created a key for this host");
                key_store.record = Some(record);
            }
        }
        key_store.pin();
        Ok(key_store)
    }
}

/// The metric shows an alarm for this time after its cause. A new image of a machine loses the key, which must not alert for ever.
const ALARM_SHOWN: Duration = Duration::from_hours(1);

/// The host's key and its file, while the agent runs.
pub(super) struct HostKeyStore {
    state: StateDir,
    bpffs: PathBuf,
    /// None if only the pinned pair keys are left.
    record: Option<KeyRecord>,
    alarm: Option<String>,
    /// For how much longer the checks must find the key in its file before the alarm is over.
    alarm_left: Duration,
    is_lost: bool,
}

impl HostKeyStore {
    pub(super) fn key(&self) -> Option<&HostKey> {
        self.record.as_ref().map(|record| &record.key)
    }

    /// Last alarm for an operator since this agent started.
    pub(super) fn alarm(&self) -> Option<&str> {
        self.alarm.as_deref()
    }

    /// Whether the cause of the alarm lasts, or has ended recently.
    pub(super) const fn is_alarmed(&self) -> bool {
        !self.alarm_left.is_zero()
    }

    /// Whether the last check did not find this key in its file.
    pub(super) const fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// Checks whether the key is still in its file. It writes a missing or damaged file again.
    pub(super) fn check(&mut self) {
        let Some(record) = &self.record else { return };
        match self.state.read_key() {
            Ok(Some(found)) if found == *record => {
                self.is_lost = false;
                self.alarm_left = self.alarm_left.saturating_sub(CHECK_INTERVAL);
                return;
            }
            Ok(None) => {
                self.raise_alarm("the host's key file was gone; the agent writes it again".to_owned());
                self.rewrite_file();
            }
            Err(error) if error.is_damaged_key() => {
                self.raise_alarm("the host's key file was damaged; the agent writes it again".to_owned());
                self.rewrite_file();
            }
            Ok(Some(other)) => {
                let public = other.key.public();
                self.raise_alarm(format!(
                    "the host's key file now holds the key {public} of Node UID {:?}; the agent uses it from its next start",
                    other.node_uid
                ));
            }
            Err(error) => self.raise_alarm(format!("the host's key file: {error}")),
        }
        self.is_lost = true;
    }

    fn rewrite_file(&mut self) {
        self.is_lost = true;
        let Some(record) = &self.record else { return };
        if let Err(error) = self.state.write_key(record) {
            self.raise_alarm(format!(
                "the host's key file cannot be written, so the key is only in the kernel and a reboot would lose it: {error}"
            ));
        }
    }

    fn pin(&self) {
        let Some(record) = &self.record else { return };
        if let Err(error) = pin_host_key(&self.bpffs, record) {
            tracing::warn!(
                error = error.reason(),
                "cannot pin the host's key in the kernel; if its file is lost, the key is lost too"
            );
        }
    }

    fn raise_alarm(&mut self, alarm: String) {
        tracing::error!("{alarm}");
        self.alarm = Some(alarm);
        self.alarm_left = ALARM_SHOWN;
    }
}

#[cfg(test)]
mod tests {
    use super::{HostKey, HostKeyStore, KeyRecord, StoredKeys};
    use detector::disk::StateDir;
    use std::path::Path;

    /// There is no BPF file system here, so nothing is pinned.
    const NOWHERE: &str = "/nowhere";

    fn key_store(state: &StateDir) -> HostKeyStore {
        let found = StoredKeys::read(state, Path::new(NOWHERE)).unwrap();
        found
            .resolve(state.clone(), Path::new(NOWHERE), "uid-1", None)
            .unwrap()
    }

    #[test]
    fn first_key_is_written_to_disk_without_alarm() {
        let directory = tempfile::tempdir().unwrap();
        let state = StateDir::open(directory.path()).unwrap();
        let first = key_store(&state);
        let record = state.read_key().unwrap().unwrap();
        assert_eq!(
            (Some(&record.key), record.node_uid.as_str()),
            (first.key(), "uid-1")
        );
        assert_eq!((first.alarm(), first.is_lost()), (None, false));
        let second = key_store(&state);
        assert_eq!((second.key(), second.alarm()), (first.key(), None));
    }

    #[test]
    fn missing_key_file_is_rewritten_and_reported() {
        let directory = tempfile::tempdir().unwrap();
        let state = StateDir::open(directory.path()).unwrap();
        let mut key_store = key_store(&state);
        let path = directory.path().join("key");
        let text = std::fs::read(&path).unwrap();
        key_store.check();
        assert_eq!((key_store.alarm(), key_store.is_lost()), (None, false));

        std::fs::remove_file(&path).unwrap();
        key_store.check();
        assert!(key_store.is_lost() && key_store.alarm().unwrap().contains("was gone"));
        assert_eq!(std::fs::read(&path).unwrap(), text);
        key_store.check();
        assert!(!key_store.is_lost() && key_store.alarm().is_some());
        for _ in 1..super::ALARM_SHOWN.as_secs() / super::CHECK_INTERVAL.as_secs() {
            assert!(key_store.is_alarmed());
            key_store.check();
        }
        assert!(!key_store.is_alarmed());
    }

    #[test]
    fn key_counts_as_lost_until_its_file_can_be_written() {
        let directory = tempfile::tempdir().unwrap();
        let state = StateDir::open(directory.path()).unwrap();
        let mut key_store = key_store(&state);
        let (path, new_file) = (directory.path().join("key"), directory.path().join("key.new"));
        std::fs::remove_file(&path).unwrap();
        // The new file would be created here.
        std::fs::create_dir(&new_file).unwrap();
        for _ in 0..2 {
            key_store.check();
            assert!(key_store.is_lost() && key_store.alarm().unwrap().contains("cannot be written"));
        }
        std::fs::remove_dir(&new_file).unwrap();
        key_store.check();
        key_store.check();
        assert!(!key_store.is_lost() && path.exists());
    }

    #[test]
    fn another_key_in_the_file_raises_an_alarm_and_stays() {
        let directory = tempfile::tempdir().unwrap();
        let state = StateDir::open(directory.path()).unwrap();
        let mut key_store = key_store(&state);
        let other = KeyRecord {
            node_uid: "uid-1".to_owned(),
            key: HostKey([9; 32]),
        };
        state.write_key(&other).unwrap();
        key_store.check();
        let public = other.key.public().to_string();
        assert!(key_store.is_lost() && key_store.alarm().unwrap().contains(&public));
        assert_eq!(state.read_key().unwrap(), Some(other));
        std::fs::write(directory.path().join("key"), "{").unwrap();
        key_store.check();
        assert!(key_store.is_lost() && key_store.alarm().unwrap().contains("was damaged"));
        assert_eq!(state.read_key().unwrap(), key_store.record);
    }
}
