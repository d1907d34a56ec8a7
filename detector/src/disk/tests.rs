use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use super::{DiskError, StateDir};
use detector_core::keys::HostKey;
use detector_core::keys::record::KeyRecord;
use detector_core::roster::{Member, PublicKey, Roster};

fn record(byte: u8) -> KeyRecord {
    KeyRecord {
        node_uid: "uid-1".to_owned(),
        key: HostKey([byte; 32]),
    }
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

fn chmod(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

#[test]
fn key_file_is_readable_only_by_its_owner() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("state");
    fs::create_dir(&path).unwrap();
    chmod(&path, 0o755);
    let state = StateDir::open(&path).unwrap();
    assert_eq!(mode(&path), 0o700);
    assert_eq!(state.read_key().unwrap(), None);
    // A process that was killed during a write has left this file.
    fs::write(path.join("key.new"), "half").unwrap();
    state.write_key(&record(1)).unwrap();
    state.write_key(&record(2)).unwrap();
    assert_eq!(mode(&path.join("key")), 0o600);
    assert_eq!(state.read_key().unwrap(), Some(record(2)));
    assert_eq!(fs::read_dir(&path).unwrap().count(), 1);
}

#[test]
fn directory_with_files_and_open_mode_is_not_changed() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("theirs"), "").unwrap();
    chmod(directory.path(), 0o755);
    let error = StateDir::open(directory.path()).unwrap_err().to_string();
    assert!(
        error.contains("mode 0755 gives access to other users; allowed: a directory of user"),
        "{error}"
    );
    assert_eq!(mode(directory.path()), 0o755);
    chmod(directory.path(), 0o700);
    StateDir::open(directory.path()).unwrap();
}

#[test]
fn key_file_with_open_mode_or_invalid_content_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let state = StateDir::open(directory.path()).unwrap();
    let key = directory.path().join("key");
    state.write_key(&record(1)).unwrap();
    for exposed in [0o644, 0o640, 0o602] {
        chmod(&key, exposed);
        let error = state.read_key().unwrap_err();
        assert!(matches!(error, DiskError::Exposed { .. }), "{error}");
        assert!(
            error.to_string().contains(&format!(
                "mode {exposed:04o} gives access to other users; allowed:"
            )),
            "{error}"
        );
    }
    chmod(&key, 0o600);
    fs::write(&key, "{\"version\":1,\"node_uid\":\"uid-1\",\"secret\":\"00").unwrap();
    let error = state.read_key().unwrap_err();
    assert!(matches!(error, DiskError::Key { .. }), "{error}");
    fs::write(&key, vec![b' '; 5_000]).unwrap();
    assert!(matches!(state.read_key(), Err(DiskError::TooLarge { .. })));
    fs::write(&key, [0xff, 0xfe]).unwrap();
    assert!(matches!(state.read_key(), Err(DiskError::Io { .. })));
    fs::remove_file(&key).unwrap();
    fs::create_dir(&key).unwrap();
    assert!(matches!(state.read_key(), Err(DiskError::Exposed { .. })));
    fs::remove_dir(&key).unwrap();
    symlink("elsewhere", &key).unwrap();
    assert!(matches!(state.read_key(), Err(DiskError::Io { .. })));
}

#[test]
fn keygen_never_replaces_a_key() {
    let directory = tempfile::tempdir().unwrap();
    let state = StateDir::open(directory.path()).unwrap();
    let made = state.keygen("n1", [7; 32]).unwrap();
    assert_eq!(made, HostKey([7; 32]).public());
    assert_eq!(state.keygen("n1", [8; 32]).unwrap(), made);
    let error = state.keygen("n2", [8; 32]).unwrap_err().to_string();
    assert!(
        error.contains("the file has the key of \"n1\"; allowed: the key of \"n2\", or no file"),
        "{error}"
    );
    assert_eq!(state.read_key().unwrap().unwrap().key, HostKey([7; 32]));
}

#[test]
fn copy_of_roster_is_read_after_restart() {
    let directory = tempfile::tempdir().unwrap();
    let state = StateDir::open(directory.path()).unwrap();
    assert_eq!(state.read_roster().unwrap(), None);
    let member = Member {
        name: "n1".to_owned(),
        uid: "uid-1".to_owned(),
        addresses: vec![[10, 0, 0, 1].into()],
        zone: String::new(),
        key: Some(PublicKey([1; 32])),
        control_plane: false,
        leaving: false,
    };
    let roster = Roster::new([member], Vec::new());
    state.write_roster(&roster, 7).unwrap();
    assert_eq!(
        StateDir::open(directory.path()).unwrap().read_roster().unwrap(),
        Some((roster, 7))
    );
    let copy = directory.path().join("roster.json");
    fs::write(&copy, "{}").unwrap();
    assert!(matches!(state.read_roster(), Err(DiskError::Roster { .. })));
}

#[test]
fn removal_takes_only_files_of_the_agent() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("state");
    assert!(!StateDir::remove(&path).unwrap());
    let state = StateDir::open(&path).unwrap();
    state.write_key(&record(1)).unwrap();
    fs::write(path.join("theirs"), "").unwrap();
    assert!(StateDir::remove(&path).unwrap_err().to_string().contains("state"));
    assert!(path.join("theirs").exists() && !path.join("key").exists());
    fs::remove_file(path.join("theirs")).unwrap();
    assert!(StateDir::remove(&path).unwrap() && !path.exists());
}
