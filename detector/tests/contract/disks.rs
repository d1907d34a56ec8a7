//! Which faults of disks change a condition, and so can evict pods. `detector diagnose` shows what an agent decides.
#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "a test may panic")]

use std::process::Command;

use serde_json::{Value, json};

const ROOT: &str = "25 1 8:2 / / rw,relatime shared:1 - ext4 /dev/sda2 rw";
const VOLUME: &str = "/var/lib/kubelet/pods/6e5f/volumes/kubernetes.io~csi/pvc-1/mount";

/// Returns each problem as `SEVERITY REASON OBJECT`, and the remarks.
fn diagnose(log: &str, mounts: &str, rules: &str) -> (Vec<String>, String) {
    let folder = tempfile::tempdir().unwrap();
    let log = String::from_iter(
        log.lines()
            .map(|line| format!("Mar  1 10:00:00 node-1 kernel: {line}\n")),
    );
    let mut program = Command::new(env!("CARGO_BIN_EXE_detector"));
    program.arg("diagnose").env_clear().current_dir(&folder);
    for (name, text) in [("log", &*log), ("mounts", mounts), ("kernel-log-rules", rules)] {
        if !text.is_empty() {
            std::fs::write(folder.path().join(name), text).unwrap();
            program.arg(format!("--{name}={name}"));
        }
    }
    let output = program.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let problems = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>();
    let short = |problem: Value| {
        ["severity", "reason", "object"]
            .map(|name| problem[name].as_str().unwrap())
            .join(" ")
    };
    (
        problems.map(Result::unwrap).map(short).collect(),
        String::from_utf8(output.stderr).unwrap(),
    )
}

/// The failed file systems among the problems.
fn failures(log: &str, mounts: &str) -> Vec<String> {
    let mut problems = diagnose(log, mounts, "").0;
    problems.retain(|problem| problem.contains("ReadOnly"));
    problems
}

/// Shuts down one disk at each point, which is also bound into a pod.
fn assert_each_disk_gives(expected: &str, points: &str, other_mounts: &str) {
    let (mut log, mut mounts, mut all) = (String::new(), format!("{ROOT}\n"), Vec::new());
    for (n, point) in points.split_whitespace().enumerate() {
        log += &format!("XFS (nvme{n}n1): Filesystem has been shut down due to log error (0x2).\n");
        for point in [VOLUME, point] {
            mounts += &format!("26 25 259:{n} / {point} rw shared:2 - xfs /dev/nvme{n}n1 rw,prjquota\n");
        }
        all.push(format!("{expected} nvme{n}n1"));
    }
    assert_eq!(diagnose(&log, &(mounts + other_mounts), "").0, all);
}

#[test]
fn data_disk_gives_only_an_event() {
    let points = "/var/lib/directpv/mnt/drive-4 /mnt/disks/ssd0 /var/lib/longhorn /var/lib/rancher/k3s/storage /boot /home \
                  /var/lib/kubelet-data /var/lib/kubelet/plugins/a/b /var/lib/docker/volumes/a /srv /var/lib/k0s";
    let others =
        "overlay /srv/view overlay rw,lowerdir=/a,upperdir=/srv/upper 0 0\n/dev/sdb /var/lib/k0s xfs rw 0 0";
    assert_each_disk_gives("event VolumeReadOnly", points, others);
}

#[test]
fn disk_of_system_kubelet_or_runtime_gives_a_condition() {
    let points = "/usr /var /var/log /var/lib/kubelet /var/lib/kubelet/pods /var/lib/containerd /var/lib/containers \
                  /var/lib/rancher /var/lib/rancher/k3s /var/lib/rancher/rke2/agent /var/snap /a /b /c /d";
    let others = "tmpfs /a/kubelet/pods/6e5f/volumes/kubernetes.io~projected/token tmpfs rw 0 0\n\
                  overlay /run/containerd/io.containerd.runtime.v2.task/k8s.io/0a/rootfs overlay rw,upperdir=/b/snapshots/7/fs 0 0\n\
                  overlay /c/overlay/0a/merged overlay rw,upperdir=/c/overlay/0a/diff 0 0\n\
                  overlay /etc overlay rw,upperdir=/d/etc 0 0";
    assert_each_disk_gives("condition FilesystemReadOnly", points, others);
}

#[test]
fn slash_in_the_name_of_a_device_is_understood() {
    for path in ["pxd/pxd1001", "other/disk1"] {
        let name = path.replace('/', "!");
        let log = format!("EXT4-fs ({name}): Remounting filesystem read-only");
        let mounts = format!(
            "25 1 253:1 / / rw - ext4 /dev/mapper/root rw\n26 25 252:1 / {VOLUME} rw - ext4 /dev/{path} ro"
        );
        assert_eq!(
            diagnose(&log, &mounts, "").0,
            [format!("event VolumeReadOnly {name}")]
        );
    }
}

#[test]
fn dead_root_is_found_in_each_wording_although_it_shows_rw() {
    for log in [
        "EXT4-fs (sda2): shut down requested (2)",
        "Aborting journal on device sda2-8.",
        "JBD2: I/O error when updating journal superblock for sda2-8.",
        "JBD2: Error -5 detected when updating journal superblock for sda2-8.",
        "EXT4-fs error (device sda2): ext4_journal_check_start:83: comm cp: Detected aborted journal",
        "EXT4-fs error (device sda2) in ext4_orphan_add:188: Journal has aborted",
        "XFS (sda2): xfs_do_force_shutdown(0x2) called from line 1200 of file fs/xfs/xfs_log.c.",
        "XFS (sda2): Block device removal (0x20) detected at fs_bdev_mark_dead+0x40/0x60. Shutting down filesystem.",
        "XFS (sda2): Please unmount the filesystem and rectify the problem(s)",
        "BTRFS error (device sda2: state A): Transaction aborted (error -28)",
        "BTRFS: error (device sda2) in btrfs_commit_transaction:2400: errno=-5 IO failure",
        "BTRFS critical (device sda2 state E): emergency shutdown",
        "F2FS-fs (sda2): Remounting filesystem read-only",
    ] {
        assert_eq!(
            failures(log, ROOT),
            ["condition FilesystemReadOnly sda2"],
            "{log}"
        );
    }
    let alive = "EXT4-fs error (device sda2): ext4_lookup:1: inode #2: comm a: path /Detected aborted journal\n\
                 JBD2: Detected IO errors while flushing file data on sda2-8\n\
                 BTRFS error (device sda2 state M): unrecognized mount option\n\
                 EXT4-fs (sda2): re-mounted 0a1b ro. Quota mode: none.";
    assert_eq!(failures(alive, ROOT), [""; 0]);
}

#[test]
fn failure_in_log_and_mounts_is_one_problem() {
    let log = "mmc0: card 0001 removed\nEXT4-fs (mmcblk0p2): shut down requested (2)\nAborting journal on device mmcblk0p2-8.";
    for source in ["mmcblk0p2", "root"] {
        let mounts = format!("25 1 179:2 / / rw,relatime shared:1 - ext4 /dev/{source} rw,shutdown");
        assert_eq!(failures(log, &mounts), ["condition FilesystemReadOnly mmcblk0p2"]);
    }
}

#[test]
fn mount_shows_a_failure_unless_it_is_read_only_by_design() {
    let condition = "condition FilesystemReadOnly sda2";
    for (mount, expected) in [
        (
            "/ rw - ext4 /dev/sda2 rw,errors=remount-ro,emergency_ro",
            condition,
        ),
        ("/ ro - ext4 /dev/sda2 ro,shutdown", condition),
        ("/ rw - ext4 /dev/sda2 ro", condition),
        ("/var/lib/kubelet ro - xfs /dev/sda2 ro", condition),
        (
            "/data rw - ext4 /dev/sda2 rw,shutdown",
            "event VolumeReadOnly sda2",
        ),
        ("/data rw - ext4 /dev/sda2 ro", ""),
        ("/ ro - ext4 /dev/sda2 ro,errors=remount-ro", ""),
        (
            "/ ro - ext4 /dev/sda2 ro\n26 25 8:2 /etc /etc rw - ext4 /dev/sda2 ro",
            "",
        ),
        ("/ ro - btrfs /dev/sda2 rw,subvol=/shutdown", ""),
        ("/ rw - squashfs /dev/sda2 ro", ""),
    ] {
        assert_eq!(
            failures("all is well", &format!("25 1 8:2 / {mount}")).concat(),
            expected,
            "{mount}"
        );
    }
}

#[test]
fn volume_is_not_taken_for_a_root_that_is_read_only_by_design() {
    let log = "XFS (dm-3): Log I/O Error Detected. Shutting down filesystem";
    let mounts = format!("/dev/mapper/usr /usr ext4 ro 0 0\n/dev/mapper/data {VOLUME} xfs rw 0 0");
    assert_eq!(diagnose(log, &mounts, "").0, ["event FilesystemError dm-3"]);
    assert_eq!(failures(log, "/dev/root / erofs ro 0 0"), [""; 0]);
}

fn imported(condition: &str, pattern: &str) -> String {
    json!({"rules": [{"type": "permanent", "condition": condition, "reason": "Mine", "pattern": pattern}]})
        .to_string()
}

#[test]
fn imported_rule_asks_whose_disk_it_is() {
    let mounts = format!(
        "{ROOT}\n26 25 252:0 / {VOLUME} rw - xfs /dev/rbd0 rw\n27 25 259:1 / /var rw - xfs /dev/nvme1n1p1 rw\n\
         28 25 179:1 / /usr rw - xfs /dev/mmcblk0p1 rw\n29 27 9:0 / /var/log rw - xfs /dev/md/log rw\n\
         30 27 253:3 / /var/lib/kubelet rw - xfs /dev/mapper/mpatha rw"
    );
    let (mut log, mut expected) = (String::new(), Vec::new());
    for (line, needed, other) in [
        (
            "XFS (@): Log I/O Error Detected. Shutting down filesystem",
            "sda2",
            "rbd0",
        ),
        (
            "EXT4-fs warning (device @): ext4_end_bio:316: I/O error",
            "sda2",
            "sda3",
        ),
        (
            "BTRFS info (device @: state EA): forced readonly",
            "dm-3",
            "dm-30",
        ),
        ("blk_update_request: I/O error, dev @, sector 8", "sda", "sdaa"),
        ("critical medium error, dev @, sector 8", "nvme1n1", "nvme1n11"),
        ("Buffer I/O error on dev @, logical block 0", "mmcblk0", "mmcblk1"),
        ("lost page write due to I/O error on @", "sda2", "sdb"),
        ("Aborting journal on device @-8.", "dm-3", "dm-4"),
        (
            "INFO: task jbd2/@-8:99 blocked for more than 120 seconds.",
            "sda2",
            "sdb",
        ),
        (
            "INFO: task xfsaild/@:99 blocked for more than 120 seconds.",
            "dm-3",
            "rbd0",
        ),
        ("sd 2:0:0:1: [@] tag#5 Sense Key : Medium Error", "sda", "sdb"),
        ("nvme @: controller is down; will reset", "nvme1", "nvme10"),
        ("@: card 0001 removed", "mmc0", "mmc1"),
        (
            "md/raid1:@: Disk failure on sdc1, disabling device.",
            "md0",
            "md1",
        ),
        (
            "device-mapper: multipath: @: Failing path 8:16.",
            "253:3",
            "253:4",
        ),
    ] {
        log.extend([needed, other].map(|disk| line.replace('@', disk) + "\n"));
        expected.extend(["condition Mine host".to_owned(), format!("event Mine {other}")]);
    }
    log +=
        "INFO: task sdb:7 blocked for more than 120 seconds.\nigb 0000:01:00.0: fatal error on device reset";
    expected.extend(vec!["condition Mine host".to_owned(); 2]);
    let found = |mounts: &str, rules: &str| {
        let (mut problems, remarks) = diagnose(&log, mounts, rules);
        problems.retain(|problem| problem.contains("Mine"));
        (problems, remarks)
    };
    let (problems, remarks) = found(&mounts, &imported("XfsStopped", ".+"));
    assert_eq!(problems, expected);
    assert!(remarks.contains(r#"whether the node needs "sdaa""#), "{remarks}");

    let always = vec!["condition Mine host"; expected.len()];
    assert_eq!(found(&mounts, &imported("KernelReady", ".+")).0, always);
    assert_eq!(found(&mounts, "StorageReady/Mine=.+").0, always);
    assert_eq!(found("", &imported("XfsStopped", ".+")).0, always);
}

#[test]
fn imported_rule_finds_the_disk_only_in_the_lines_that_it_matches() {
    let found = |pattern| diagnose("XFS (sdb): first\nlast", ROOT, &imported("Other", pattern)).0;
    assert_eq!(found(r"first\nlast"), ["event Mine sdb"]);
    assert_eq!(found("last"), ["condition Mine host"]);
}

#[test]
fn harmless_line_raises_nothing_and_hides_nothing() {
    let log = "blk_update_request: I/O error, dev loop7, sector 0 op 0x1:(WRITE) flags 0x800 phys_seg 0 prio class 0\n\
               NVRM: Xid (PCI:0000:01:00): 145, RLW_SRC_TRACK Nonfatal XC0 i0 Link 03 (0x00000001 0x00000004)\n\
               NVRM: Xid (PCI:0000:01:00): 79, pid=1002, name=trainer, GPU has fallen off the bus.\n\
               blk_update_request: I/O error, dev loop7, sector 64 op 0x1:(WRITE) flags 0x800 phys_seg 1 prio class 0";
    assert_eq!(
        diagnose(log, "", "").0,
        ["event GPUError 0000:01:00", "event DiskError loop7"]
    );
}

#[test]
fn file_beyond_its_limit_is_refused_with_little_memory() {
    let folder = tempfile::tempdir().unwrap();
    for (script, code, limit) in [
        (
            "yes 'a b c rw 0 0' | head -c 60M | run --log=/dev/null --mounts=-",
            1,
            "200000",
        ),
        (
            "head -c 60M /dev/zero | run --log=/dev/null --mounts=-",
            1,
            "1048576 bytes",
        ),
        ("run --mounts=/dev/zero", 1, "67108864 bytes"),
        ("run --log=/dev/zero", 1, "16777216 bytes"),
        ("(echo text; cat /dev/urandom) | run", 1, "1048576 bytes"),
        ("truncate -s 5G log; run --log=log", 1, "4294967296 bytes"),
        ("run --kernel-log-rules=/dev/zero", 2, "65536 bytes"),
    ] {
        let whole = format!(r#"ulimit -v 1000000; run() {{ timeout 120 "$0" diagnose "$@"; }}; {script}"#);
        let mut shell = Command::new("sh");
        shell.args(["-c", &whole, env!("CARGO_BIN_EXE_detector")]);
        let output = shell.current_dir(&folder).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{script}: {error}");
        assert!(error.contains(limit), "{script}: {error}");
    }
}
