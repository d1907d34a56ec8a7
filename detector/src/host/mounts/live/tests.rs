use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::{linked_directories, read};
use crate::host::mounts::{MountState, Mounts, Owner};
use crate::host::rules::Problem;
use crate::host::storage::Storage;

/// The `proc` and `sys` of a host.
struct Host(TempDir);

impl Host {
    /// Each device has its number or its node, and its path below `/sys/devices`.
    fn new(table: impl AsRef<[u8]>, devices: &[(&str, &str)]) -> Self {
        let host = Self(tempfile::tempdir().unwrap());
        fs::write(host.at("proc/1/mountinfo"), table).unwrap();
        for &(mut number, path) in devices {
            if number.starts_with('/') {
                // Only root may make a node, so this one stands in for it.
                host.link(&format!("proc/1/root{number}"), "/dev/null");
                number = "1:3";
            }
            fs::write(host.at(&format!("sys/devices/{path}/dev")), number).unwrap();
            let device = host.at(&format!("sys/devices/{path}"));
            host.link(&format!("sys/dev/block/{number}"), &device);
            host.link(
                &format!("sys/class/block/{}", device.file_name().unwrap().display()),
                &device,
            );
        }
        host
    }

    fn at(&self, path: &str) -> PathBuf {
        let path = self.0.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        path
    }

    fn link(&self, path: &str, target: impl AsRef<Path>) {
        symlink(target, self.at(path)).unwrap();
    }

    fn mounts(&self) -> Mounts {
        read(self.0.path(), &linked_directories(&self.at("proc/1/root"))).unwrap()
    }

    /// Returns the problems after these messages of the kernel's log.
    fn problems(&self, log: &str) -> Vec<(Problem, String, String)> {
        let mut storage = Storage::default();
        for message in log.lines() {
            storage.handle_message(message);
        }
        let problems = storage.handle_mounts(&self.mounts());
        assert_eq!(storage.handle_mounts(&self.mounts()), problems, "they last");
        let problems = problems.into_iter();
        problems
            .map(|found| (found.problem, found.about, found.note))
            .collect()
    }
}

fn failed_root(device: &str) -> [(Problem, String, String); 1] {
    let note = format!("the file system at / ({device}) became read-only after errors");
    [(Problem::FilesystemReadOnly, device.to_owned(), note)]
}

#[test]
fn mounts_have_the_device_names_of_the_kernel() {
    let table = b"29 1 253:0 / / rw,relatime shared:1 - ext4 /dev/root ro,errors=remount-ro\n\
                  99 29 0:44 /a /srv rw - btrfs /dev/sdb rw,ssd\n\
                  23 29 0:21 / /Z\xfcrich rw - sysfs sysfs rw\n\
                  nonsense";
    let mounts = Host::new(table, &[("253:0", "dm-0")]).mounts();
    let found = Vec::from_iter(
        mounts
            .all()
            .map(|mount| (&*mount.device, &*mount.point, mount.state)),
    );
    assert_eq!(
        found,
        [
            ("dm-0", "/", MountState::TurnedReadOnly),
            ("sdb", "/srv", MountState::Writable)
        ]
    );
}

#[test]
fn read_only_btrfs_is_found_on_an_encrypted_disk() {
    let table = "29 1 0:26 /root / rw,relatime shared:1 - btrfs /dev/mapper/luks-0a1b2c3d ro,seclabel,subvol=/root\n\
                 61 29 0:26 /var /var rw,relatime shared:30 - btrfs /dev/mapper/luks-0a1b2c3d ro,seclabel,subvol=/var";
    let names = [("/dev/mapper/luks-0a1b2c3d", "dm-0")];
    for state in ["", ": state EA", " state EA"] {
        let log = format!("BTRFS info (device dm-0{state}): forced readonly");
        let note = "the file system at / (dm-0) became read-only after errors".to_owned();
        let expected = (Problem::FilesystemReadOnly, "dm-0".to_owned(), note);
        assert_eq!(Host::new(table, &names).problems(&log), [expected], "{log}");
    }
}

#[test]
fn pod_volume_is_found_in_any_directory_of_a_kubelet() {
    let volume = "pods/6e5f2c1a-7b1d-4c64-9a53-0d8a1f1f2b3c/volumes/kubernetes.io~csi/pvc-1/mount";
    let staged = "plugins/kubernetes.io/csi/driver.example/0f1e/globalmount";
    let log = "EXT4-fs (sdc): Remounting filesystem read-only";
    let names = [("8:1", "sda1"), ("8:32", "sdc")];
    for directory in ["/var/lib/kubelet", "/var/mykubelet"] {
        let table = format!(
            "29 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw,discard\n\
             412 29 8:32 / {directory}/{staged} rw,relatime shared:201 - ext4 /dev/sdc ro\n\
             413 29 8:32 / {directory}/{volume} rw,relatime shared:201 - ext4 /dev/sdc ro"
        );
        let problems = Host::new(&table, &names).problems(log);
        let problems: Vec<_> = problems
            .iter()
            .map(|(problem, about, _)| (*problem, &**about))
            .collect();
        assert_eq!(problems, [(Problem::VolumeReadOnly, "sdc")], "{directory}");
    }
}

#[test]
fn shut_down_host_disk_is_reported_although_pods_use_it() {
    let log = "XFS (sda4): Corruption of in-memory data (0x8) detected at xfs_defer_finish_noroll+0x323/0x450 \
               (fs/xfs/libxfs/xfs_defer.c:721).  Shutting down filesystem.";
    let pod = "/lib/kubelet/pods/6e5f2c1a-7b1d-4c64-9a53-0d8a1f1f2b3c";
    let table = format!(
        "60 1 8:4 / /var rw,nosuid,noexec,relatime shared:20 - xfs /dev/sda4 rw,attr2,inode64,prjquota\n\
         90 60 8:4 {pod}/volumes/a /var{pod}/volume-subpaths/a/b/0 rw,relatime shared:20 - xfs /dev/sda4 rw,attr2"
    );
    let note = "the file system at /var (sda4) became read-only after errors".to_owned();
    let expected = (Problem::FilesystemReadOnly, "sda4".to_owned(), note);
    assert_eq!(Host::new(table, &[("8:4", "sda4")]).problems(log), [expected]);
}

#[test]
fn need_follows_lvm_raid_multipath_and_partitions() {
    let table = "29 1 253:0 / / rw - xfs /dev/mapper/vg-root rw\n\
                 30 29 253:2 / /data rw - xfs /dev/mapper/vg-data rw";
    let host = Host::new(
        table,
        &[
            ("253:0", "dm-0"),
            ("253:1", "dm-1"),
            ("253:2", "dm-2"),
            ("9:0", "md0"),
            ("259:9", "md0/md0p1"),
            ("259:2", "nvme1/nvme1n1/nvme1n1p2"),
            ("8:0", "ata1/0:0:0:0/sda"),
            ("8:16", "ata2/1:0:0:0/sdb"),
        ],
    );
    fs::write(host.at("sys/class/block/md0p1/partition"), "1").unwrap();
    for (upper, lower) in [
        ("dm-0", "md0p1"),
        ("md0", "nvme1n1p2"),
        ("md0", "dm-1"),
        ("dm-1", "sda"),
        ("dm-2", "md0p1"),
        ("dm-2", "sdb"),
    ] {
        host.link(
            &format!("sys/class/block/{upper}/slaves/{lower}"),
            host.at(&format!("sys/class/block/{lower}")),
        );
    }
    let mounts = host.mounts();
    for name in "dm-0 md0p1 md0 nvme1n1p2 nvme1n1 nvme1c3n1 nvme1 dm-1 253:1 sda 8:0 0:0:0:0 ata1".split(' ')
    {
        assert_eq!(mounts.owner(name), Owner::Node, "{name}");
    }
    for name in "dm-2 253:2 dm-10 md0p2 md1 nvme1n1p1 nvme1n2 nvme11 sdaa sdb 1:0:0:0 ata2".split(' ') {
        assert_eq!(mounts.owner(name), Owner::Other, "{name}");
    }
}

#[test]
fn root_is_found_after_its_device_has_disappeared() {
    let table = "25 1 179:2 / / rw - ext4 /dev/root rw";
    let log = "EXT4-fs (mmcblk0p2): shut down requested (2)";
    assert_eq!(Host::new(table, &[]).problems(log), failed_root("mmcblk0p2"));
    assert_eq!(
        Host::new(table, &[]).problems(&log.replace("mmcblk0p2", "sdb1")),
        []
    );
    assert_eq!(Host::new(table, &[("179:2", "mmcblk1p2")]).problems(log), []);
}

#[test]
fn detached_volume_is_not_taken_for_a_btrfs_without_a_node() {
    let host = Host::new("29 1 0:26 / / rw - btrfs /dev/mapper/root rw", &[]);
    assert_eq!(host.problems("EXT4-fs (dm-7): shut down requested (2)"), []);
}

#[test]
fn remount_does_not_revive_ext4() {
    let host = Host::new("25 1 8:2 / / rw - ext4 /dev/sda2 rw", &[]);
    let after = |words| {
        host.problems(&format!(
            "Aborting journal on device sda2-8.\nEXT4-fs (sda2): {words}"
        ))
    };
    assert_eq!(
        after("re-mounted 0a1b r/w. Quota mode: none."),
        failed_root("sda2")
    );
    assert_eq!(after("mounted filesystem 0a1b r/w with ordered data mode."), []);
}

#[test]
fn pool_has_failed_while_it_is_suspended() {
    let host = Host::new("25 1 0:24 / / rw - zfs rpool/ROOT/a rw,xattr", &[]);
    let log = "WARNING: Pool 'rpool' has encountered an uncorrectable I/O failure and has been suspended.";
    let state = host.at("proc/spl/kstat/zfs/rpool/state");
    fs::write(&state, "SUSPENDED\n").unwrap();
    assert_eq!(host.problems(log), failed_root("rpool"));
    fs::write(&state, "ONLINE\n").unwrap();
    assert_eq!(host.problems(log), []);
}

#[test]
fn symbolic_link_leads_to_a_needed_disk() {
    let host = Host::new("30 29 8:16 / /data rw - xfs /dev/sdb rw", &[]);
    fs::create_dir(host.at("proc/1/root/data/images")).unwrap();
    assert_eq!(host.mounts().owner("sdb"), Owner::Other);
    host.link("proc/1/root/var/lib/containerd", "/data/images");
    assert_eq!(host.mounts().owner("sdb"), Owner::Node);
}

#[test]
fn endless_table_is_refused() {
    let host = Host(tempfile::tempdir().unwrap());
    host.link("proc/1/mountinfo", "/dev/zero");
    let error = read(host.0.path(), &BTreeSet::new()).unwrap_err();
    assert_eq!(
        error.to_string(),
        "more than 67108864 bytes; allowed: up to 67108864"
    );
}

/// The kernel escapes only space, tab, line feed and backslash in the `subPath` that a pod has chosen.
#[test]
fn path_cannot_forge_a_mount() {
    let path = "/a\r/dev/sda2 / ext4 rw,shutdown 0 0\r".replace(' ', "\u{a0}");
    let table = format!("25 1 8:2 / / rw - ext4 /dev/sda2 rw\n26 25 8:2 {path} /b rw - ext4 /dev/sda2 rw\n");
    assert_eq!(Host::new(&table, &[]).problems(""), []);
    assert_eq!(
        Storage::default().handle_mounts(&Mounts::parse(&table).unwrap()),
        []
    );
}
