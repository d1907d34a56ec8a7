//! Tests with real faults of memory, disks and processes, which the kernel's log reports. They run only in
//! guests, as they would harm this machine.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use detector::host::hung_disk::HungDisks;
use detector::host::kernel_log::KernelLog;
use detector::host::mounts::{Mounts, live};
use detector::host::processes::{log_reports_hung_tasks, waiting_in_the_kernel};
use detector::host::rules::{HostProblem, Problem};
use detector::host::storage::{Storage, describe_hung_task};
use detector::signals::{KernelSignal, KernelSignals};
use detector_lab::skip::skipped;
use detector_lab::wait::{runtime, until};

/// Variable that is only set in a guest of the tests.
pub(crate) const GUEST: &str = "DETECTOR_GUEST";

/// Limit for each wait. The kernel acts at once, or after 1 or 2 s.
const PATIENCE: Duration = Duration::from_secs(60);

/// Runs `body` with the kernel's log from now on. The check is skipped if this machine is not a guest.
fn in_a_guest(body: impl FnOnce(&mut Log) -> Result<()>) -> Result<()> {
    if std::env::var_os(GUEST).is_none() {
        return skipped("a guest", "it would harm this machine");
    }
    let runtime = runtime()?;
    let log = {
        let _inside = runtime.enter();
        KernelLog::open(|_| {})?
    };
    body(&mut Log {
        runtime,
        log,
        storage: Storage::default(),
    })
}

struct Log {
    runtime: tokio::runtime::Runtime,
    log: KernelLog,
    storage: Storage,
}

impl Log {
    /// Reads the kernel's log up to now. Returns whether it had no problem. The next problem then belongs to
    /// the next step of the test.
    fn is_quiet(&mut self) -> Result<bool> {
        const MARK: &str = "sysrq: HELP";
        fs::write("/proc/sysrq-trigger", "h")?;
        let Self {
            runtime,
            log,
            storage,
        } = self;
        let until_mark = async {
            loop {
                let message = log.next().await?;
                if storage.handle_message(&message).is_some() {
                    return Ok(false);
                }
                if message.starts_with(MARK) {
                    return Ok(true);
                }
            }
        };
        runtime.block_on(async { tokio::time::timeout(PATIENCE, until_mark).await })?
    }

    /// Waits for the next problem in the kernel's log. Other messages are ignored.
    fn next(&mut self) -> Result<HostProblem> {
        let Self {
            runtime,
            log,
            storage,
        } = self;
        let found = async {
            loop {
                if let Some(finding) = storage.handle_message(&log.next().await?) {
                    return Ok(finding);
                }
            }
        };
        runtime.block_on(async { tokio::time::timeout(PATIENCE, found).await })?
    }
}

fn run(words: &str) -> Result<()> {
    let done = Command::new("/bin/sh").args(["-c", words]).status()?;
    ensure!(done.success(), "{words}: {done}");
    Ok(())
}

/// Runs `body` with a small file system on a device of its own. The file system gets read-only at its first
/// error.
fn mounted(body: impl FnOnce(&Path, &str) -> Result<()>) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let (image, point) = (folder.path().join("image"), folder.path().join("mounted"));
    File::create(&image)?.set_len(4 << 20)?;
    fs::create_dir(&point)?;
    let (image, place) = (image.display(), point.display());
    run(&format!("busybox mke2fs -F {image} >/dev/null"))?;
    run(&format!(
        "busybox mount -t ext4 -o loop,errors=remount-ro {image} {place}"
    ))?;
    let mounts = live::mounts(&BTreeSet::new())?;
    let device = mounts.all().find(|mount| Path::new(&mount.point) == point);
    let device = &device.context("not mounted")?.device;
    let done = body(&point, device);
    run(&format!("busybox umount {place}"))?;
    done
}

#[test]
fn failed_file_system_is_reported_until_it_is_gone() -> Result<()> {
    in_a_guest(|log| {
        mounted(|point, device| {
            fs::write(point.join("file"), "well")?;
            ensure!(log.is_quiet()?, "a healthy file system has a problem");
            fs::write(format!("/sys/fs/ext4/{device}/trigger_fs_error"), "a test")?;
            let reported = log.next()?;
            ensure!(
                (reported.problem, reported.about.as_str()) == (Problem::FilesystemError, device),
                "{reported:?}"
            );
            // The kernel logs this message after the error.
            while !log.storage.needs_mounts() {
                let Log {
                    runtime,
                    log,
                    storage,
                } = log;
                let message =
                    runtime.block_on(async { tokio::time::timeout(PATIENCE, log.next()).await })??;
                storage.handle_message(&message);
            }
            let needed = BTreeSet::from([point.display().to_string()]);
            let found = log.storage.handle_mounts(&live::mounts(&needed)?);
            ensure!(
                found
                    .iter()
                    .map(|one| one.problem)
                    .eq([Problem::FilesystemReadOnly]),
                "{found:?}"
            );
            Ok(())
        })?;
        ensure!(
            log.storage
                .handle_mounts(&live::mounts(&BTreeSet::new())?)
                .is_empty(),
            "a problem of a removed file system"
        );
        Ok(())
    })
}

#[test]
fn process_hung_in_the_kernel_is_reported() -> Result<()> {
    in_a_guest(|log| {
        mounted(|point, _| {
            fs::write("/proc/sys/kernel/hung_task_timeout_secs", "1")?;
            let place = point.display();
            run(&format!("busybox fsfreeze --freeze {place}"))?;
            let writer = Command::new("/bin/sh")
                .args(["-c", &format!("echo > {place}/file")])
                .spawn()?;
            let reported = log.next();
            // From now on, the kernel's log does not report hung tasks.
            fs::write("/proc/sys/kernel/hung_task_warnings", "0")?;
            let still = still_hangs();
            fs::write("/proc/sys/kernel/hung_task_warnings", "10")?;
            fs::write("/proc/sys/kernel/hung_task_timeout_secs", "0")?;
            run(&format!("busybox fsfreeze --unfreeze {place}"))?;
            ended(writer)?;
            let reported = reported?;
            ensure!(
                reported.problem == Problem::TaskHung && reported.about == "sh",
                "{reported:?}"
            );
            let still = still?.note;
            ensure!(still.contains("sh ("), "{still}");
            Ok(())
        })
    })
}

/// A loop device stops answering when the file system of its image is frozen.
#[test]
fn disk_that_stops_answering_is_found_until_it_answers() -> Result<()> {
    in_a_guest(|_| {
        mounted(|point, _| {
            let place = point.display();
            File::create(point.join("disk"))?.set_len(1 << 20)?;
            run(&format!("busybox losetup /dev/loop5 {place}/disk"))?;
            let mut disks = HungDisks::default();
            disks.handle_mounts(
                &Mounts::parse("/dev/loop5 /var/lib ext4 rw 0 0").map_err(anyhow::Error::msg)?,
            );
            let write = "busybox dd if=/dev/zero of=/dev/loop5 bs=4k count=1 conv=fsync 2>/dev/null";
            run(write)?;
            ensure!(
                disks.check().is_empty() && disks.check().is_empty(),
                "an idle disk hangs"
            );
            run(&format!("busybox fsfreeze --freeze {place}"))?;
            let writer = Command::new("/bin/sh").args(["-c", write]).spawn()?;
            let found = until("the disk hangs", PATIENCE, || Ok(!disks.check().is_empty()));
            run(&format!("busybox fsfreeze --unfreeze {place}"))?;
            ended(writer)?;
            let after = disks.check();
            run("busybox losetup -d /dev/loop5")?;
            ensure!(after.is_empty(), "{after:?}");
            found
        })
    })
}

/// The problem that the kernel signal reports, without the kernel's log.
fn still_hangs() -> Result<HostProblem> {
    let mut signals = KernelSignals::open(&[]);
    ensure!(!log_reports_hung_tasks(), "the log still reports hung tasks");
    let missing = format!("a hung task is reported; missing: {:?}", signals.missing());
    until(&missing, PATIENCE, || {
        Ok(signals.take() == Some(KernelSignal::Hung))
    })?;
    Ok(describe_hung_task(&waiting_in_the_kernel()))
}

#[test]
fn failed_disk_is_reported() -> Result<()> {
    in_a_guest(|log| {
        let create = |table: &str| run(&format!("dmsetup create disk --noudevsync --table '{table}'"));
        let read = "busybox dd if=/dev/dm-0 of=/dev/null bs=4k count=1 2>/dev/null";
        create("0 8192 error")?;
        ensure!(run(read).is_err(), "it can be read");
        let reported = log.next()?;
        run("dmsetup remove --noudevsync disk")?;
        // The log may hold more messages about this disk.
        log.is_quiet()?;
        create("0 8192 zero")?;
        run(read)?;
        ensure!(log.is_quiet()?, "a healthy disk has a problem");
        run("dmsetup remove --noudevsync disk")?;
        ensure!(
            (reported.problem, reported.about.as_str()) == (Problem::DiskError, "dm-0"),
            "{reported:?}"
        );
        Ok(())
    })
}

fn ended(mut child: Child) -> Result<()> {
    child.wait()?;
    Ok(())
}

#[test]
fn host_without_memory_is_reported() -> Result<()> {
    in_a_guest(|log| {
        // The kernel kills this process first.
        let words = "echo 1000 > /proc/self/oom_score_adj; echo; exec cat";
        let mut victim = Command::new("/bin/sh")
            .args(["-c", words])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut ready = [0];
        std::io::Read::read_exact(victim.stdout.as_mut().context("no output")?, &mut ready)?;
        // This makes the kernel act as if no memory was left.
        fs::write("/proc/sysrq-trigger", "f")?;
        let reported = log.next()?;
        ended(victim)?;
        ensure!(reported.problem == Problem::OutOfMemory, "{reported:?}");

        // A pod that exceeds its own limit has a reason of its own.
        log.is_quiet()?;
        let group = Path::new("/sys/fs/cgroup/hog");
        fs::write("/sys/fs/cgroup/cgroup.subtree_control", "+memory")?;
        fs::create_dir(group)?;
        fs::write(group.join("memory.max"), "8M")?;
        let hog = run(
            "echo $$ >/sys/fs/cgroup/hog/cgroup.procs && exec busybox dd if=/dev/zero of=/dev/null bs=64M count=1",
        );
        ensure!(hog.is_err(), "a group that exceeded its limit was not killed");
        let events = fs::read_to_string(group.join("memory.events"))?;
        ensure!(!events.contains("oom_kill 0"), "{events}");
        let reported = log.next()?;
        ensure!(reported.problem == Problem::GroupOutOfMemory, "{reported:?}");
        fs::remove_dir(group)?;
        Ok(())
    })
}
