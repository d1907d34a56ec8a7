//! IO: the state directory of an agent or steward (mode 0700). It holds the host's key, the copy of the
//! roster, the incidents, and the history of silences of a steward without Kubernetes.
//!
//! A file may be incomplete, or another user may have written it. So owner, mode, type and length are checked
//! before the content is used. A write never leaves half a file: a new file is written, synced, and then
//! renamed.

mod incidents;
mod roster_file;

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use thiserror::Error;

use detector_core::keys::record::{KeyRecord, KeyRecordError, MAX_TEXT};
use detector_core::roster::{PublicKey, Roster, shard};
use detector_core::steward::silences;
use detector_support::bounded;

pub use incidents::IncidentLog;
pub use roster_file::RosterFile;

const KEY: &str = "key";
const ROSTER: &str = "roster.json";
const INCIDENTS: &str = "incidents.jsonl";

/// An error of the state directory, or of a file in it.
#[derive(Debug, Error)]
pub enum DiskError {
    /// The kernel returned an error.
    #[error("{path}: {error}")]
    Io {
        /// Path of the file or directory.
        path: PathBuf,
        /// Error of the kernel.
        error: io::Error,
    },
    /// Other users can read or write the file, or it belongs to another user. So its content may be known or
    /// false.
    #[error(
        "{path}: {problem}; allowed: a file of user {user} with mode 0600 (use chown and chmod; if others may have read the key, run `detector cleanup --remove-state`: the agent then makes a new key)"
    )]
    Exposed {
        /// Path of the file or directory.
        path: PathBuf,
        /// The problem, as part of the message.
        problem: String,
        /// Number of the user who must own it.
        user: u32,
    },
    /// Other users have access to the state directory, or it belongs to another user.
    #[error(
        "{path}: {problem}; allowed: a directory of user {user} with mode 0700, or an empty directory of this user"
    )]
    Directory {
        /// Path of the file or directory.
        path: PathBuf,
        /// The problem, as part of the message.
        problem: String,
        /// Number of the user who must own it.
        user: u32,
    },
    /// The file is too long.
    #[error("{path}: the file is too long; allowed: {most} bytes")]
    TooLarge {
        /// Path of the file or directory.
        path: PathBuf,
        /// Maximum length in bytes.
        most: usize,
    },
    /// The key file is invalid.
    #[error(
        "{path}: {corrupt} (restore it from a backup; or remove it: the agent then takes the key from its copy in the kernel, or makes and publishes a new one)"
    )]
    Key {
        /// Path of the file or directory.
        path: PathBuf,
        /// The problem with the content.
        corrupt: KeyRecordError,
    },
    /// The copy of the roster is invalid.
    #[error("{path}: {unreadable}")]
    Roster {
        /// Path of the file or directory.
        path: PathBuf,
        /// The problem with the content.
        unreadable: shard::RosterTextError,
    },
    /// The file has the key of another member.
    #[error("{path}: the file has the key of {owner:?}; allowed: the key of {wanted:?}, or no file")]
    OtherOwner {
        /// Path of the file or directory.
        path: PathBuf,
        /// Member whose key it is.
        owner: String,
        /// Member whose key was requested.
        wanted: String,
    },
}

impl DiskError {
    /// Whether the content of the key file is damaged. A key of another version is not, and must be kept for that version.
    #[must_use]
    pub fn is_damaged_key(&self) -> bool {
        match self {
            Self::Key { corrupt, .. } => !matches!(corrupt, KeyRecordError::Version(_)),
            Self::Io { error, .. } => error.kind() == io::ErrorKind::InvalidData,
            other => matches!(other, Self::TooLarge { .. }),
        }
    }
}

/// The state directory.
#[derive(Clone, Debug)]
pub struct StateDir(PathBuf);

impl StateDir {
    /// Opens the directory. It is created if necessary.
    ///
    /// The mode must be 0700. Only the mode of an empty directory is corrected, as a kubelet creates hostPath
    /// directories with mode 0755.
    ///
    /// # Errors
    /// It cannot be created, or it belongs to another user. Or it has files and another mode: it could be
    /// `/var/lib`, given by mistake.
    pub fn open(path: &Path) -> Result<Self, DiskError> {
        let io_error = error_at(path);
        fs::create_dir_all(path).map_err(io_error)?;
        if check(path)? {
            fs::set_permissions(path, Permissions::from_mode(0o700)).map_err(io_error)?;
        }
        Ok(Self(path.to_owned()))
    }

    /// Opens the directory without changing anything. `None` if it does not exist.
    ///
    /// # Errors
    /// The same as for [`Self::open`].
    pub fn read_existing(path: &Path) -> Result<Option<Self>, DiskError> {
        match fs::metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            _ => check(path).map(|_| Some(Self(path.to_owned()))),
        }
    }

    /// Removes the directory with all files of an agent. Returns false if it does not exist.
    ///
    /// # Errors
    /// The directory has other files, too. They stay.
    pub fn remove(path: &Path) -> Result<bool, DiskError> {
        for name in [KEY, ROSTER] {
            for file in [path.join(format!("{name}.new")), path.join(name)] {
                remove_if_present(&file).map_err(error_at(&file))?;
            }
        }
        match fs::remove_dir(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            removed => removed.map(|()| true).map_err(error_at(path)),
        }
    }

    /// Reads the host's key. `None` if there is no file.
    ///
    /// # Errors
    /// Other users have access to the file, or it is invalid or cannot be read. The caller must not make a
    /// new key then, unless the file is [damaged](DiskError::is_damaged_key).
    pub fn read_key(&self) -> Result<Option<KeyRecord>, DiskError> {
        let path = self.0.join(KEY);
        let Some(text) = read(&path, MAX_TEXT)? else {
            return Ok(None);
        };
        let record = KeyRecord::decode(&text).map_err(|corrupt| DiskError::Key { path, corrupt })?;
        Ok(Some(record))
    }

    /// Writes the host's key. The caller does this before it publishes the key.
    ///
    /// # Errors
    /// The file could not be written. The caller must not use the key then.
    pub fn write_key(&self, record: &KeyRecord) -> Result<(), DiskError> {
        write(&self.0, KEY, record.encode().as_bytes())
    }

    /// Reads the copy of the last known roster, and its newest resource version. `None` if there is no copy yet.
    ///
    /// # Errors
    /// Other users have access to the copy, or it is invalid. The caller logs this and continues without the
    /// copy.
    pub fn read_roster(&self) -> Result<Option<(Roster, u64)>, DiskError> {
        let path = self.0.join(ROSTER);
        let Some(text) = read(&path, shard::MAX_COPY)? else {
            return Ok(None);
        };
        let stored = shard::decode_stored(&text);
        stored
            .map(Some)
            .map_err(|unreadable| DiskError::Roster { path, unreadable })
    }

    /// Writes a copy of the roster. With it, an agent can also start while the API server is away. `revision` is the newest
    /// resource version in this roster.
    ///
    /// # Errors
    /// The copy could not be written. The old copy is still there.
    pub fn write_roster(&self, roster: &Roster, revision: u64) -> Result<(), DiskError> {
        write(&self.0, ROSTER, shard::encode_stored(roster, revision).as_bytes())
    }

    /// Reads the text of the history of silences. `None` if there is none yet.
    ///
    /// # Errors
    /// Other users have access to the file, or it is too long or cannot be read.
    pub fn read_silences(&self) -> Result<Option<String>, DiskError> {
        read(&self.0.join(silences::KEY), silences::MAX_TEXT)
    }

    /// Writes the text of the history of silences.
    ///
    /// # Errors
    /// The file could not be written. The old one is still there.
    pub fn write_silences(&self, text: &str) -> Result<(), DiskError> {
        write(&self.0, silences::KEY, text.as_bytes())
    }

    /// The file to which incidents are appended.
    #[must_use]
    pub fn incidents(&self) -> IncidentLog {
        IncidentLog::new(self.0.join(INCIDENTS))
    }

    /// The public key of the member `name` on this host, for `detector keygen`. If there is no key yet, these
    /// random bytes become the private key.
    ///
    /// # Errors
    /// The file has the key of another member, or it cannot be read or written.
    pub fn keygen(&self, name: &str, random: [u8; 32]) -> Result<PublicKey, DiskError> {
        if let Some(record) = self.read_key()? {
            if record.node_uid == name {
                return Ok(record.key.public());
            }
            return Err(DiskError::OtherOwner {
                path: self.0.join(KEY),
                owner: record.node_uid,
                wanted: name.to_owned(),
            });
        }
        let record = KeyRecord {
            node_uid: name.to_owned(),
            key: detector_core::keys::HostKey(random),
        };
        self.write_key(&record)?;
        Ok(record.key.public())
    }
}

/// Adds this path to an error of the kernel.
fn error_at(path: &Path) -> impl Fn(io::Error) -> DiskError + Copy {
    move |error| DiskError::Io {
        path: path.to_owned(),
        error,
    }
}

fn remove_if_present(file: &Path) -> io::Result<()> {
    match fs::remove_file(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Checks owner and mode of a state directory. Returns true if it is empty and its mode must be corrected.
fn check(path: &Path) -> Result<bool, DiskError> {
    let io_error = error_at(path);
    let metadata = fs::metadata(path).map_err(io_error)?;
    let user = rustix::process::geteuid().as_raw();
    let open = metadata.mode() & 0o077 != 0;
    let problem = if metadata.uid() != user {
        format!("belongs to user {}", metadata.uid())
    } else if open && fs::read_dir(path).map_err(io_error)?.next().is_some() {
        format!(
            "mode {:04o} gives access to other users",
            metadata.mode() & 0o7777
        )
    } else {
        return Ok(open);
    };
    Err(DiskError::Directory {
        path: path.to_owned(),
        problem,
        user,
    })
}

/// Reads a file of at most `most` bytes to which only this user has access. `None` if it does not exist.
fn read(path: &Path, most: usize) -> Result<Option<String>, DiskError> {
    let io_error = error_at(path);
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    let opened = OpenOptions::new().read(true).custom_flags(flags).open(path);
    let file = match opened {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(io_error)?,
    };
    let metadata = file.metadata().map_err(io_error)?;
    let user = rustix::process::geteuid().as_raw();
    let problem = if !metadata.is_file() {
        Some("not a regular file".to_owned())
    } else if metadata.uid() != user {
        Some(format!("belongs to user {}", metadata.uid()))
    } else if metadata.mode() & 0o077 != 0 {
        Some(format!(
            "mode {:04o} gives access to other users",
            metadata.mode() & 0o7777
        ))
    } else {
        None
    };
    if let Some(problem) = problem {
        return Err(DiskError::Exposed {
            path: path.to_owned(),
            problem,
            user,
        });
    }
    let bytes = bounded::read(file, most as u64).map_err(|error| match error.kind() {
        io::ErrorKind::FileTooLarge => DiskError::TooLarge {
            path: path.to_owned(),
            most,
        },
        _ => io_error(error),
    })?;
    io::read_to_string(bytes.as_slice()).map(Some).map_err(io_error)
}

/// Writes a file with mode 0600. Even after a power cut, there is either the old file or the new one.
fn write(directory: &Path, name: &str, bytes: &[u8]) -> Result<(), DiskError> {
    let path = directory.join(name);
    let new = directory.join(format!("{name}.new"));
    let io_error = error_at(&path);
    // A killed process may have left this file.
    remove_if_present(&new).map_err(io_error)?;
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&new)
        .map_err(io_error)?;
    file.write_all(bytes).map_err(io_error)?;
    file.sync_all().map_err(io_error)?;
    fs::rename(&new, &path).map_err(io_error)?;
    let directory = File::open(directory).map_err(io_error)?;
    directory.sync_all().map_err(io_error)
}

#[cfg(test)]
mod tests;
