//! Resources of one agent or steward: its memory, open files, BPF map entries and pins.

use std::fs;
use std::io;
use std::path::Path;

use anyhow::Result;
use detector_common::state::LAYOUT;
use rustix::process::Pid;

use crate::bpf::count_entries;
use crate::mounts::BPFFS;
use crate::proc::Process;

/// Folder of the pins in a host's BPF file system.
const PINS: &str = "node-failure-detector";
/// The maps whose entries come and go.
const MAPS: [&str; 3] = ["KEYS", "STATES", "WAYS"];

/// Resources of a process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Usage {
    /// Memory that belongs to the process alone, in KiB. Pages of its program are left out, as they are read again
    /// when they are needed.
    pub(super) memory_kib: u64,
    /// Open file descriptors.
    pub(super) open_files: u64,
    /// Entries of all hash maps that are pinned on its host.
    pub(super) map_entries: u64,
    /// Pins on its host.
    pub(super) pins: u64,
}

impl Usage {
    /// Reads the usage of a process.
    pub(super) fn read(process: Pid) -> Result<Self> {
        let process = Process::new(process);
        // This path starts with a slash, which `join` would take for the root of this host.
        let root = process.root().join(BPFFS.trim_start_matches('/')).join(PINS);
        let mut map_entries = 0;
        for map in MAPS {
            let pin = root.join(format!("layout-{LAYOUT}/{map}"));
            if pin.exists() {
                map_entries += u64::try_from(count_entries(&pin)?)?;
            }
        }
        Ok(Self {
            memory_kib: process.status("RssAnon")?,
            open_files: u64::try_from(process.open_files()?)?,
            map_entries,
            pins: count_files(&root)?,
        })
    }
}

/// Number of files in a folder and in all folders within it. A missing folder has none.
fn count_files(folder: &Path) -> Result<u64> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        entries => entries?,
    };
    let mut count = 0;
    for entry in entries {
        let entry = entry?;
        count += if entry.file_type()?.is_dir() {
            count_files(&entry.path())?
        } else {
            1
        };
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use anyhow::Result;
    use rustix::process::getpid;

    use super::Usage;

    #[test]
    fn open_file_counts() -> Result<()> {
        let before = Usage::read(getpid())?;
        // Other tests of this process open a few files meanwhile.
        let files: Vec<_> = (0..200).map(|_| tempfile::tempfile()).collect::<Result<_, _>>()?;
        let after = Usage::read(getpid())?;
        assert!(after.open_files > before.open_files + 100, "{before:?} {after:?}");
        assert!(after.memory_kib > 0);
        drop(files);
        Ok(())
    }
}
