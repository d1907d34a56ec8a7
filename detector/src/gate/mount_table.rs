//! IO: follows the host's mounts that matter to the gate.
//!
//! The gate is checked every second, and the kernel needs 35 ms to print 5,000 mounts. An open table tells by `poll`
//! whether a mount has come or gone (proc_pid_mounts(5)), so it is read only then.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::path::Path;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::bypass;

/// The table is read again after so many uses, because `poll` does not report each change of a file system's options.
const MAX_USES: u32 = 60;

/// An extract of a `mountinfo`.
pub(super) struct MountTable {
    file: File,
    uses: u32,
    pub(super) lines: String,
}

impl MountTable {
    /// Returns `last` if it is still true, and otherwise reads the table.
    pub(super) fn current(last: Option<Self>, path: &Path) -> io::Result<Self> {
        let last = last.filter(|last| last.uses < MAX_USES && !last.has_changed());
        let mut table = last.map_or_else(|| Self::read(path), Ok)?;
        table.uses += 1;
        Ok(table)
    }

    fn read(path: &Path) -> io::Result<Self> {
        let (file, mut lines) = (File::open(path)?, String::new());
        for line in BufReader::new(&file).split(b'\n') {
            // A mount point may have any bytes. One that is not UTF-8 must not hide all others.
            let line = String::from_utf8_lossy(&line?).into_owned();
            if bypass::matters(&line) {
                lines.extend([&line, "\n"]);
            }
        }
        Ok(Self { file, uses: 0, lines })
    }

    fn has_changed(&self) -> bool {
        let mut table = [PollFd::new(&self.file, PollFlags::PRI)];
        poll(&mut table, Some(&Timespec::default())) != Ok(0)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Write as _;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn table_without_a_reported_change_is_read_once_a_minute() -> io::Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        let pins = "3 1 0:7 / /sys/fs/bpf rw - bpf bpf rw\n";
        fs::write(
            &file,
            [b"2 1 0:6 / /\xff rw - tmpfs a rw\n", pins.as_bytes()].concat(),
        )?;
        let mut table = MountTable::current(None, file.path())?;
        fs::write(&file, "")?;
        for _ in 0..MAX_USES {
            assert_eq!(table.lines, pins);
            table = MountTable::current(Some(table), file.path())?;
        }
        assert_eq!(table.lines, "");
        Ok(())
    }

    #[test]
    fn next_check_sees_a_mount_and_an_unmount() -> anyhow::Result<()> {
        let folder = tempfile::tempdir()?;
        let point = folder.path().display().to_string();
        let script = r#"echo; read _; mount -t bpf bpf "$0"; echo; read _; umount "$0"; echo; read _"#;
        let (input, mut go) = io::pipe()?;
        let (done, output) = io::pipe()?;
        let mut host = Command::new("unshare")
            .args(["--mount", "sh", "-ec", script, &point])
            .stdin(input)
            .stdout(output)
            .stderr(Stdio::null())
            .spawn()?;
        let path = format!("/proc/{}/mountinfo", host.id());
        let (mut table, mut seen) = (None, Vec::new());
        for _ in BufReader::new(done).lines() {
            let current = MountTable::current(table, path.as_ref())?;
            seen.push(current.lines.contains(&point));
            table = Some(current);
            writeln!(go)?;
        }
        if !host.wait()?.success() {
            return detector_test_support::skip::skipped("mount namespaces", "they need root");
        }
        assert_eq!(seen, [false, true, false]);
        Ok(())
    }
}
