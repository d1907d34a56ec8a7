//! Follows the file systems that the kernel's log or the mounts report as failed. This file does no IO.

use std::collections::BTreeMap;

use super::Process;
use super::log_rules::{FileSystemState, meaning};
use super::mounts::{MountState, Mounts, Place};
use super::rules::{HostProblem, Problem};

/// Number of processes in the description of a hung task. Any of them may be the one that hangs.
const MAX_NAMED: usize = 5;

/// File systems with problems.
#[derive(Debug, Default)]
pub struct Storage {
    /// Devices that became read-only, and whether their mounts have shown this. Not every kernel sets `ro`
    /// there. No kernel sets it for all file systems that are shut down.
    failed: BTreeMap<String, bool>,
    /// Whether these devices have changed since the last check.
    has_changed: bool,
}

impl Storage {
    /// Handles a message of the kernel's log. Returns an event that happened once. The next check of the
    /// mounts finds a problem that lasts.
    pub fn handle_message(&mut self, message: &str) -> Option<HostProblem> {
        let meaning = meaning(message);
        match meaning.file_system {
            Some((device, FileSystemState::Failed | FileSystemState::Aborted)) => {
                self.has_changed |= self.failed.insert(device.to_owned(), false).is_none();
            }
            Some((device, FileSystemState::Mounted)) => {
                self.has_changed |= self.failed.remove(device).is_some();
            }
            None => {}
        }
        meaning.event
    }

    /// Whether the log has reported a change, so that the mounts need a check now.
    #[must_use]
    pub const fn needs_mounts(&self) -> bool {
        self.has_changed
    }

    /// Returns the current problems of these mounts.
    pub fn handle_mounts(&mut self, mounts: &Mounts) -> Vec<HostProblem> {
        self.has_changed = false;
        self.failed
            .retain(|device, was_shown| match mounts.place(device) {
                // Older versions of ZFS do not log that a pool works again, so only its state counts.
                Place::Known(mount) if mount.kind == "zfs" => false,
                // `rw` is a recovery only if the mount had shown the failure.
                Place::Known(mount) | Place::Likely(mount) => {
                    let is_shown = mount.state != MountState::Writable;
                    !std::mem::replace(was_shown, is_shown) || is_shown
                }
                Place::Ambiguous(_) => true,
                Place::Nowhere => false,
            });
        let logged = self.failed.keys().filter_map(|device| mounts.failure(device));
        logged.chain(mounts.shown_failures(self.failed.keys())).collect()
    }
}

/// Describes a hung task that the kernel's log does not name any more. `waiting` are the processes that wait in the
/// kernel now.
#[must_use]
pub fn describe_hung_task(waiting: &[Process]) -> HostProblem {
    let names: Vec<String> = waiting.iter().take(MAX_NAMED).map(Process::to_string).collect();
    let names = if names.is_empty() {
        "none now".to_owned()
    } else {
        names.join(", ")
    };
    HostProblem {
        problem: Problem::TaskHung,
        about: "host".to_owned(),
        note: format!("a task hung in the kernel for too long; processes that wait there: {names}"),
    }
}

#[cfg(test)]
mod tests {
    use super::{Mounts, Storage, describe_hung_task};
    use crate::host::Process;
    use crate::host::rules::Problem;

    #[test]
    fn only_the_start_of_a_message_is_trusted() {
        let mut storage = Storage::default();
        for (message, expected) in [
            (
                "Out of memory: Killed process 42 (java) total-vm:9kB, anon-rss:8kB",
                Some((Problem::OutOfMemory, "host")),
            ),
            (
                "Out of memory: Kill process 27438 (R) score 31 or sacrifice child",
                Some((Problem::OutOfMemory, "host")),
            ),
            // With vm.oom_kill_allocating_task=1.
            (
                "Out of memory (oom_kill_allocating_task): Kill process 18992 (httpd.worker) score 0 or sacrifice child",
                Some((Problem::OutOfMemory, "host")),
            ),
            (
                "Out of memory (oom_kill_allocating_task): Killed process 15784 (python3) total-vm:11964kB",
                Some((Problem::OutOfMemory, "host")),
            ),
            (
                "Memory cgroup out of memory: Killed process 42 (Out of memory: K)",
                Some((Problem::GroupOutOfMemory, "host")),
            ),
            (
                "Memory cgroup out of memory: Kill process 4015 (python) score 1923 or sacrifice child",
                Some((Problem::GroupOutOfMemory, "host")),
            ),
            (
                "Killed process 4015 (python) total-vm:32812kB, anon-rss:23588kB",
                None,
            ),
            (
                "nf_conntrack: nf_conntrack: table full, dropping packet",
                Some((Problem::ConntrackTableFull, "host")),
            ),
            (
                "nf_conntrack: nf_conntrack: table full in netns 4026532315, dropping packet",
                None,
            ),
            (
                "INFO: task jbd2/sda1-8:99 blocked for more than 120 seconds.",
                Some((Problem::TaskHung, "jbd2/sda1-8")),
            ),
            (
                "INFO: task cp:7 blocked in I/O wait for more than 120 seconds.",
                Some((Problem::TaskHung, "cp")),
            ),
            (
                "INFO: task kworker/u4:2:141 blocked for more than 120 seconds.",
                Some((Problem::TaskHung, "kworker/u4:2")),
            ),
            (
                "INFO: task a blocked task:9 blocked for more than 120 seconds.",
                Some((Problem::TaskHung, "a blocked task")),
            ),
            ("INFO: task cp:7 is well", None),
            (
                "Buffer I/O error on dev dm-0, logical block 0, async page read",
                Some((Problem::DiskError, "dm-0")),
            ),
            (
                "EXT4-fs error (device sda1): ext4_lookup:1234: inode #2: comm ls: deleted inode",
                Some((Problem::FilesystemError, "sda1")),
            ),
            (
                "XFS (dm-3): Metadata corruption detected at xfs_agf_read_verify+0xd5/0x110 [xfs], xfs_agf block 0x1",
                Some((Problem::FilesystemError, "dm-3")),
            ),
            ("XFS (dm-3): Ending clean mount", None),
            (
                "BTRFS: error (device dm-0 state A) in __btrfs_unlink_inode:4144: errno=-2 No such entry",
                Some((Problem::FilesystemError, "dm-0")),
            ),
            (
                "BTRFS critical (device sdb: state EA): corrupt leaf",
                Some((Problem::FilesystemError, "sdb")),
            ),
            (
                "blk_update_request: I/O error, dev vdb, sector 8 op 0x0:(READ) flags 0x0",
                Some((Problem::DiskError, "vdb")),
            ),
            (
                "I/O error, dev nvme0n1, sector 8",
                Some((Problem::DiskError, "nvme0n1")),
            ),
            (
                "critical medium error, dev sda, sector 8",
                Some((Problem::DiskError, "sda")),
            ),
            (
                "blk_update_request: operation not supported error, dev vdb, sector 826298624 op 0x9:(WRITE_ZEROES) \
                 flags 0x800 phys_seg 0 prio class 0",
                None,
            ),
            (
                "I/O error, dev vda, sector 9680 op 0x9:(WRITE_ZEROES) flags 0x800 phys_seg 0 prio class 2",
                None,
            ),
            (
                "critical target error, dev sda, sector 2048 op 0x3:(DISCARD) flags 0x800 phys_seg 1 prio class 2",
                None,
            ),
            (
                "I/O error, dev vda, sector 9680 op 0x1:(WRITE) flags 0x800 phys_seg 0 prio class 2",
                Some((Problem::DiskError, "vda")),
            ),
            ("blk_update_request: I/O error, dev fd0, sector 0", None),
            ("I/O error, dev sr0, sector 0", None),
            ("I/O error, dev [42]: segfault at 0 ip 0 sp 0 error 4", None),
            ("docker0: port 1(veth1) entered disabled state", None),
            ("", None),
        ] {
            let found = storage.handle_message(message);
            let found = found.as_ref().map(|found| (found.problem, found.about.as_str()));
            assert_eq!(found, expected, "{message}");
        }
        assert!(
            storage.failed.keys().eq(["dm-0", "sdb"]),
            "only btrfs has aborted"
        );
    }

    #[test]
    fn read_only_file_system_is_reported_until_it_recovers() {
        let mut storage = Storage::default();
        for message in [
            "EXT4-fs (sda1): Remounting filesystem read-only",
            "XFS (dm-3): Filesystem has been shut down due to log error (0x2).",
            "BTRFS info (device sdb: state EA): forced readonly",
            "EXT4-fs (sdz): Remounting filesystem read-only",
        ] {
            assert_eq!(storage.handle_message(message), None);
        }
        let pods = "/var/lib/kubelet/pods/1/volumes/a";
        let table = format!(
            "/dev/sda1 / ext4 ro 0 0\n/dev/sda9 /boot ext4 ro 0 0\n\
             /dev/dm-3 {pods} xfs rw 0 0\n/dev/sdb /var/lib/containerd btrfs ro 0 0"
        );
        let mounts = Mounts::parse(&table).unwrap();
        let told = |storage: &mut Storage, mounts: &Mounts| -> Vec<(Problem, String)> {
            let problems = storage.handle_mounts(mounts).into_iter();
            problems.map(|found| (found.problem, found.about)).collect()
        };
        let expected = [
            (Problem::VolumeReadOnly, "dm-3".to_owned()),
            (Problem::FilesystemReadOnly, "sda1".to_owned()),
            (Problem::FilesystemReadOnly, "sdb".to_owned()),
        ];
        assert!(storage.needs_mounts());
        assert_eq!(told(&mut storage, &mounts), expected);
        assert!(
            !storage.needs_mounts() && !storage.failed.is_empty(),
            "nothing is new"
        );
        // All are writable again. The file system that was shut down never showed `ro`.
        let mounts = Mounts::parse(&table.replace(" ro ", " rw ")).unwrap();
        assert_eq!(
            told(&mut storage, &mounts),
            [(Problem::VolumeReadOnly, "dm-3".to_owned())]
        );
        // The log also reports a recovery between two checks.
        storage.handle_message("XFS (dm-3): Mounting V5 Filesystem");
        assert_eq!(told(&mut storage, &mounts), []);
        storage.handle_message("EXT4-fs (sda1): Remounting filesystem read-only");
        assert_eq!(told(&mut storage, &Mounts::default()), []);
        assert!(storage.failed.is_empty());
    }

    #[test]
    fn description_names_a_limited_number_of_processes() {
        let waiting = |count: u32| {
            let name = "nfsd".to_owned();
            let all = (0..count).map(|number| Process {
                number,
                name: name.clone(),
            });
            describe_hung_task(&all.collect::<Vec<_>>()).note
        };
        assert!(waiting(0).ends_with(": none now"));
        assert!(waiting(2).ends_with(": nfsd (0), nfsd (1)"));
        assert_eq!(waiting(5), waiting(500));
    }
}
