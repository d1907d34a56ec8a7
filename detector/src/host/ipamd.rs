//! IO: follows the log of ipamd, which gives pods their addresses in the Amazon VPC CNI.
//!
//! At its start, ipamd waits for the API server. Until it has an answer, its process runs and no new pod gets an address.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::rules::{HostProblem, Problem};
use detector_core::time::{Instant, Wall};

const LOG: &str = "var/log/aws-routed-eni/ipamd.log";

/// The EKS node monitoring agent looks for the same two.
const FAILURES: [&str; 2] = [
    "Unable to reach API Server",
    "Failed to check API server connectivity",
];

const SUCCESSES: [&str; 3] = [
    "Successful communication with the Cluster",
    "API server connectivity established",
    "Serving RPC Handler",
];

/// A failure that was not repeated for this time is over. The kubelet restarts a failed ipamd within 5 minutes.
const FORGOTTEN: Duration = Duration::from_mins(6);

/// One check reads at most so many bytes, from the end of the log.
const MAX_READ: u64 = 64 << 10;

/// The state of ipamd, as its log shows it.
#[derive(Debug)]
pub struct IpamdLog {
    path: PathBuf,
    /// The inode of the log, and the end of its last whole line.
    position: (u64, u64),
    /// Time of the last failure, if no success has followed it.
    failed_at: Option<Instant>,
}

impl IpamdLog {
    /// Takes the host's root directory.
    #[must_use]
    pub fn new(root: &Path) -> Self {
        Self {
            path: root.join(LOG),
            position: (0, 0),
            failed_at: None,
        }
    }

    /// Reads the new lines, and returns the problem if there is one.
    pub fn check(&mut self, now: Wall) -> Option<HostProblem> {
        match self.read(now) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::debug!(%error, "cannot read the log of ipamd");
            }
            _ => {}
        }
        self.failed_at.take_if(|at| now.at.since(*at) >= FORGOTTEN);
        self.failed_at.map(|_| HostProblem {
            problem: Problem::IpamdNotReady,
            about: "ipamd".to_owned(),
            note: "ipamd of the Amazon VPC CNI does not reach the API server, so new pods may get no address"
                .to_owned(),
        })
    }

    fn read(&mut self, now: Wall) -> io::Result<()> {
        let mut file = File::open(&self.path)?;
        let metadata = file.metadata()?;
        let age = (now.ms / 1_000).saturating_sub(metadata.mtime().try_into().unwrap_or(0));
        if age >= FORGOTTEN.as_secs() {
            return Ok(());
        }
        let (inode, end) = self.position;
        let is_rotated = inode != metadata.ino() || end > metadata.len();
        let start = if is_rotated { 0 } else { end }.max(metadata.len().saturating_sub(MAX_READ));
        io::Seek::seek(&mut file, io::SeekFrom::Start(start))?;
        let mut bytes = Vec::new();
        file.take(MAX_READ).read_to_end(&mut bytes)?;
        bytes.truncate(
            bytes
                .iter()
                .rposition(|byte| *byte == b'\n')
                .map_or(0, |last| last + 1),
        );
        self.position = (metadata.ino(), start + bytes.len() as u64);
        for line in String::from_utf8_lossy(&bytes).lines() {
            if FAILURES.iter().any(|words| line.contains(words)) {
                self.failed_at = Some(now.at);
            } else if SUCCESSES.iter().any(|words| line.contains(words)) {
                self.failed_at = None;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::io::Write as _;

    use super::{FORGOTTEN, IpamdLog, LOG, Wall};

    const FAILURE: &str = "{\"level\":\"error\",\"msg\":\"Unable to reach API Server, i/o timeout\"}\n";
    const SUCCESS: &str = "{\"level\":\"info\",\"msg\":\"Successful communication with the Cluster!\"}\n";

    #[test]
    fn failure_lasts_until_a_success_or_until_it_is_old() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join(LOG);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        let append = |text: &str| {
            let file = File::options().append(true).create(true).open(&path);
            file.unwrap().write_all(text.as_bytes()).unwrap();
        };
        let now = crate::clock::wall();
        let mut log = IpamdLog::new(root.path());
        assert_eq!(log.check(now), None, "the host has no ipamd");
        let (start, end) = FAILURE.split_at(30);
        append(start);
        assert_eq!(log.check(now), None);
        append(end);
        assert_eq!(log.check(now).unwrap().problem.reason(), "IPAMDNotReady");
        append("another line\n");
        assert!(log.check(now).is_some());
        append(SUCCESS);
        assert_eq!(log.check(now), None);

        fs::rename(&path, root.path().join("rotated")).unwrap();
        append(&[FAILURE, &"another line\n".repeat(100)].concat());
        assert!(log.check(now).is_some());
        let later = Wall {
            at: now.at + FORGOTTEN,
            ms: now.ms + 3_600_000,
        };
        assert_eq!(log.check(later), None);
        assert_eq!(IpamdLog::new(root.path()).check(later), None, "the log is old");
    }
}
