use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read as _};

use serde_json::json;

use super::{Diagnosis, Mounts, SavedProblem, UserRules};

const MESSAGE: &str = "EXT4-fs error (device dm-4): ext4_journal_check_start:56: Detected aborted journal";

const VOLUME: &str = "/var/lib/kubelet/pods/6e5f/volumes/kubernetes.io~csi/a/mount";

fn diagnose(log: impl BufRead, mounts: Option<&str>) -> (Vec<SavedProblem>, Result<String, String>) {
    let mounts = mounts.map(|table| Mounts::parse(table).unwrap());
    let mut diagnosis = Diagnosis::new(UserRules::default(), BTreeMap::new(), mounts);
    let mut problems = Vec::new();
    let report = |problem| {
        problems.push(problem);
        Ok(())
    };
    diagnosis.read(log, report).unwrap();
    (problems, diagnosis.summary())
}

fn found(log: &str) -> Vec<(&'static str, String, usize)> {
    let problems = diagnose(log.as_bytes(), None).0.into_iter();
    problems
        .map(|found| (found.reason, found.object, found.line))
        .collect()
}

/// Headers that show that the kernel wrote the message.
const OF_KERNEL: [&str; 39] = [
    "[ 1.0] ",
    "node-1 login: [   12.345678] ",
    "[  OK  ] Started a unit.[   12.345678] ",
    "Dec 21 10:00:00 node-1 kernel[0]: ",
    "2026-12-21T10:00:00Z node-1 kernel - - ",
    "2026-12-21 10:00:00,node-1,kernel,",
    "[   12.345678] ",
    "[   12.345678] [  T123] ",
    "[Mon Dec 21 10:00:00 2026] ",
    "[lun. déc. 21 10:00:00 2026] ",
    "[Dec21 10:00] ",
    "[  +0.000012] ",
    "[   12.345678 <    0.000012>] ",
    "[\u{a0}\u{a0} 12.345678]\u{a0}",
    "<3>[   12.345678] ",
    "kern  :err   : [   12.345678] ",
    "2026-12-21T10:00:00,123456+01:00 ",
    "3,2104,1101569000,-;",
    "Dec 21 10:00:00 node-1 kernel: ",
    "Dec  1 10:00:00 node-1 kernel: [   12.345678] ",
    "12月 21 10:00:00 node-1 kernel: ",
    "Dec 21 10:00:00 node-1 kern.err kernel: [   12.345678] ",
    "Dec 21 10:00:00 192.0.2.7 [   12.345678] ",
    "Mon 2026-12-21 10:00:00 CET node-1 kernel: ",
    "2026-12-21T10:00:00+0100 node-1 kernel: ",
    "<3>Dec 21 10:00:00 node-1 kernel: ",
    "<3>1 2026-12-21T10:00:00.123456+01:00 node-1 kernel - - - [   12.345678] ",
    "131 <3>1 2026-12-21T10:00:00Z node-1 kernel - - [meta sequenceId=\"7\"] ",
    "[   12.345678] node-1 kernel: ",
    "1766311200.123456 node-1 kernel: ",
    "kern:     err: [2026-12-21T10:00:00.727637155Z]: ",
    "192.0.2.7: kern: warning: [2026-12-21T10:00:00.727637155Z]: ",
    "2001:db8::7: kern:   alert: [2026-12-21T10:00:00.727637155Z]: ",
    "/var/log/kern.log:812:Dec 21 10:00:00 node-1 kernel: ",
    "node-1: [   12.345678] ",
    "> [   12.345678] ",
    "2026-12-21T10:00:00.123Z stdout F kernel: ",
    " kernel:",
    "\u{1b}[32m[   12.345678] \u{1b}[0m\u{1b}[33m",
];

#[test]
fn message_is_found_behind_each_kind_of_header() {
    let others = [
        "",
        "    MESSAGE=",
        "21/12/2026 10:00:00 ",
        "12/21/2026 10:00:00 AM ",
        "2026-12-21 10:00:00.123\t",
        "[2026-12-21 10:00:00] ",
        "Dec 21, 2026 10:00:00 UTC ",
        "2026-12-21T10:00:00Z node-1 ",
        "1766311200123,",
        "12.345678 ",
        "2026-12-21 10:00 ",
        "[node-1] [12] ",
        "\0\0\0\0",
    ];
    for header in OF_KERNEL.iter().chain(&others) {
        let log = format!("first\n{header}{MESSAGE}\r\nlast\n");
        let expected = SavedProblem {
            reason: "FilesystemError",
            object: "dm-4".to_owned(),
            severity: "event",
            line: 2,
            message: MESSAGE.to_owned(),
        };
        assert_eq!(diagnose(log.as_bytes(), None).0, [expected], "{header:?}");
    }
}

#[test]
fn healthy_log_differs_from_one_that_is_not_understood() {
    let summary = |log: &str| diagnose(log.as_bytes(), None).1;
    let healthy = OF_KERNEL.map(|header| format!("{header}all is well"));
    for line in healthy.iter().map(String::as_str).chain(["Linux version 6.12.0"]) {
        let expected = "lines read: 2, of the kernel: 1, problems: 0";
        assert_eq!(
            summary(&format!("$ dmesg\n{line}\n")).as_deref(),
            Ok(expected),
            "{line}"
        );
    }
    assert!(summary("").unwrap_err().contains("empty"));
    for other in [
        "NAME STATUS",
        "update the kernel, then reboot",
        "Dec 21 10:00:00 node-1 systemd[1]: Started a unit.",
        "Dec 21 10:00:00 node-1 kubelet: started",
        "[2026-12-21 10:00:00] the shop has started",
        r#"{"level":"info","msg":"ready"}"#,
    ] {
        let error = summary(other).unwrap_err();
        assert!(
            error.contains("lines read: 1, of the kernel: 0"),
            "{other}: {error}"
        );
    }
}

#[test]
fn message_is_found_in_json() {
    for entry in [
        json!({"_TRANSPORT": "kernel", "MESSAGE": MESSAGE}),
        json!({"_TRANSPORT": "kernel", "MESSAGE": MESSAGE.as_bytes()}),
        json!({"facility": "kern", "msg": format!("{MESSAGE}\n")}),
        json!([{"line": format!("Dec 21 10:00:00 node-1 kernel: {MESSAGE}")}]),
    ] {
        assert_eq!(found(&entry.to_string()).len(), 1, "{entry}");
    }
    let dmesg = format!("{{\n \"dmesg\": [\n  {{\n   \"pri\": 3,\n   \"msg\": {MESSAGE:?}\n  }}\n ]\n}}");
    assert_eq!(found(&dmesg), [("FilesystemError", "dm-4".to_owned(), 5)]);
}

#[test]
fn processes_cannot_report_problems() {
    let entry = json!({"_TRANSPORT": "stdout", "SYSLOG_IDENTIFIER": "kernel", "MESSAGE": MESSAGE});
    for line in [
        format!("Dec 21 10:00:00 node-1 sshd[7]: kernel: {MESSAGE}"),
        format!("Dec 21 10:00:00 node-1 sshd[7]: {MESSAGE}"),
        format!("Dec 21 10:00:00 node-1 sshd: [ 12.345678] {MESSAGE}"),
        format!("Dec 21 10:00:00 node-1 sshd[7]: a\n                {MESSAGE}"),
        format!("Dec 21 10:00:00 node-1 not-kernel: {MESSAGE}"),
        format!("12,2104,1101569000,-;{MESSAGE}"),
        format!("<14>{MESSAGE}"),
        format!("<14>1 2026-12-21T10:00:00Z node-1 kernel - - - {MESSAGE}"),
        format!("192.0.2.7: user: warning: [2026-12-21T10:00:00.1Z]: {MESSAGE}"),
        format!("MESSAGE={MESSAGE}\n_TRANSPORT=syslog\n\n"),
        format!("{entry}"),
        format!("{entry:#}"),
    ] {
        assert_eq!(found(&line), [], "{line}");
    }
}

#[test]
fn bytes_and_line_ends_of_other_systems_are_read() {
    let latin = [b"Z\xfcrich\n[\xa012.345678]\xa0".as_slice(), MESSAGE.as_bytes()].concat();
    for bytes in [latin, format!("first\r{MESSAGE}\r").into_bytes()] {
        let lines: Vec<_> = diagnose(BufReader::with_capacity(3, &bytes[..]), None)
            .0
            .iter()
            .map(|found| found.line)
            .collect();
        assert_eq!(lines, [2], "{bytes:x?}");
    }
}

#[test]
fn long_line_is_cut_and_hides_nothing() {
    let next = format!("\n{MESSAGE}");
    let log = b"BUG: "
        .chain(io::repeat(b'a').take(1 << 20))
        .chain(next.as_bytes());
    let (problems, summary) = diagnose(BufReader::new(log), None);
    let lengths: Vec<_> = problems.iter().map(|found| found.message.len()).collect();
    assert_eq!(lengths, [super::MAX_LINE + 1, MESSAGE.len()]);
    assert!(summary.unwrap().ends_with("cut after 65536 bytes: 1"));
}

#[test]
fn fault_with_several_messages_is_one_problem() {
    let oops = "BUG: kernel NULL pointer dereference, address: 0000000000000008\nOops: 0000 [#1] SMP\n";
    let lines = |log: &str| found(log).into_iter().map(|found| found.2).collect::<Vec<_>>();
    assert_eq!(lines(&oops.repeat(2)), [1, 3]);
    let later = format!("{oops}{}divide error: 0000 [#2] SMP", "\n".repeat(100));
    assert_eq!(lines(&later), [1, 103]);
    let gpu = "[ 1.000000] NVRM: The NVIDIA GPU 0000:3b:00.0\n            NVRM: fallen off the bus";
    let message = diagnose(gpu.as_bytes(), None).0.pop().unwrap().message;
    assert!(message.ends_with("3b:00.0 NVRM: fallen off the bus"), "{message}");
}

#[test]
fn mounts_tell_the_host_from_a_pod() {
    let log =
        "[ 1.000] EXT4-fs (sdc): Remounting filesystem read-only\n[ 2.000] XFS (sda4): metadata I/O error";
    let reported = |mounts: Option<&str>| {
        let problems = diagnose(log.as_bytes(), mounts).0.into_iter();
        problems
            .map(|found| (found.reason, found.severity))
            .collect::<Vec<_>>()
    };
    let error = ("FilesystemError", "event");
    assert_eq!(reported(None), [("FilesystemReadOnly", "condition"), error]);
    for volume in [
        format!("412 29 8:32 / {VOLUME} rw - ext4 /dev/sdc ro"),
        format!("412 29 8:32 / {VOLUME} rw shared:7 - ext4 /dev/longhorn/pvc-1 ro\r\n"),
        format!("$ cat /proc/mounts\n/dev/sdc\u{a0}{VOLUME} ext4 ro,relatime 0 0"),
        format!("/dev/sdc on {VOLUME} type ext4 (ro,relatime)"),
    ] {
        assert_eq!(
            reported(Some(&volume)),
            [("VolumeReadOnly", "event"), error],
            "{volume}"
        );
    }
    let others = Some("29 1 8:1 / / rw - ext4 /dev/sda1 rw");
    assert_eq!(reported(others), [error], "it is not mounted any more");
    assert!(
        diagnose(log.as_bytes(), others)
            .1
            .unwrap()
            .contains("not among the mounts")
    );
    for no_table in [
        "",
        "Filesystem Size Used Avail Use% Mounted\n/dev/sda1 9G 1G 8G 11% /",
    ] {
        assert!(Mounts::parse(no_table).unwrap_err().contains("mountinfo"));
    }
}

#[test]
fn mapped_disk_is_found_by_its_number() {
    let reason = |device: &str, mounts: &str| {
        let log = format!("XFS ({device}): Filesystem has been shut down due to log error (0x2).");
        diagnose(log.as_bytes(), Some(mounts))
            .0
            .pop()
            .map(|found| found.reason)
    };
    let numbers = format!(
        "29 1 252:0 / / rw - xfs /dev/mapper/vg-root rw\n41 29 252:3 / {VOLUME} rw - xfs /dev/mapper/mpatha rw"
    );
    assert_eq!(reason("dm-0", &numbers), Some("FilesystemReadOnly"));
    assert_eq!(reason("dm-3", &numbers), Some("VolumeReadOnly"));
    assert_eq!(reason("dm-4", &numbers), None);
    let names =
        |state| format!("/dev/mapper/vg-root / xfs rw 0 0\n/dev/mapper/mpatha {VOLUME} xfs {state} 0 0");
    assert_eq!(reason("dm-3", &names("ro")), Some("VolumeReadOnly"));
    assert_eq!(reason("dm-3", &names("rw")), Some("FilesystemError"));
    let root = "29 1 259:1 / / rw - xfs /dev/root rw";
    assert_eq!(reason("nvme0n1p1", root), Some("FilesystemReadOnly"));
}

#[test]
fn mapped_disk_is_found_without_its_number() {
    let log = "BTRFS info (device dm-0 state EA): forced readonly";
    let mounts = "29 1 0:26 /root / rw - btrfs /dev/mapper/luks-0a1b ro,subvol=/root";
    let expected = SavedProblem {
        reason: "FilesystemReadOnly",
        object: "dm-0".to_owned(),
        severity: "condition",
        line: 1,
        message: "the file system at / (dm-0) became read-only after errors".to_owned(),
    };
    assert_eq!(diagnose(log.as_bytes(), Some(mounts)).0, [expected]);
}

#[test]
fn detached_volume_is_not_taken_for_the_root() {
    let diagnose = |device: &str, mounts| {
        let log = format!("[ 1.000] EXT4-fs ({device}): Remounting filesystem read-only");
        diagnose(log.as_bytes(), mounts)
    };
    let nvme = "25 1 259:1 / / rw,relatime shared:1 - ext4 /dev/root rw,discard";
    let virtio = "25 1 254:1 / / rw - ext4 /dev/root rw";
    let without_number = "/dev/root / ext4 rw,relatime 0 0";
    for (device, mounts, is_root) in [
        ("sdc", nvme, false),
        ("sdc1", nvme, false),
        ("nvme1n1", nvme, false),
        ("nvme0n1p1", nvme, true),
        ("nvme1n1p1", virtio, false),
        ("vdb", virtio, false),
        ("vda1", virtio, true),
        ("rbd0", without_number, false),
        ("sda2", without_number, true),
        ("vda", "/dev/root / ext4 ro 0 0", true),
    ] {
        let (problems, summary) = diagnose(device, Some(mounts));
        assert_eq!(problems.len(), usize::from(is_root), "{device}, {mounts}");
        assert!(summary.unwrap().contains(device));
    }
    let (mut problems, summary) = diagnose("sdc", None);
    assert!(!problems.pop().unwrap().message.contains(" at /"));
    assert!(summary.unwrap().contains("--mounts"));
}

#[test]
fn line_without_an_end_is_refused() {
    for byte in [0, b'a'] {
        let mut log = b"first\n".chain(io::repeat(byte).take(1 << 28));
        let error = Diagnosis::default().read(BufReader::new(&mut log), |_| Ok(()));
        assert!(error.unwrap_err().to_string().starts_with("line 2 has no end"));
        assert!(log.get_ref().1.limit() > 1 << 27, "the rest is not read");
    }
}
