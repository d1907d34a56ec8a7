//! A real agent on a host with a real XFS, the log of ipamd, and a record of pstore. The agent is the first process of
//! its PID namespace, so it takes its own mounts for those of the host.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use detector::host::mounts::Mount;
use detector::host::xfs;
use detector_lab::mesh::MeshOptions;
use detector_lab::netns::Namespace;
use detector_lab::wait::until;
use rustix::fs::{FallocateFlags, fallocate};
use serde_json::Value;

const LIMIT: Duration = Duration::from_secs(60);

const BLOCK: u64 = 4096;

/// Number of single free blocks. It takes several calls to list them.
const HOLES: u64 = 4096;

/// Sets up the host in the current directory. The agent starts when the test has written the file `go`.
const HOST: &str = r#"
    mount -o loop image disk
    mount -t bpf bpf /sys/fs/bpf
    mount -t tmpfs log /var/log
    mount -t tmpfs lib /var/lib
    mkdir -p /var/log/aws-routed-eni /var/lib/systemd/pstore
    echo 'Unable to reach API Server' > /var/log/aws-routed-eni/ipamd.log
    printf 'Panic#1 Part1\n<0>[ 7.000000] Kernel panic - not syncing: a test\n' > /var/lib/systemd/pstore/dmesg-ramoops-0
    "$0" keygen --node-name n1 --state-dir "$PWD/state" | sed s/ADDRESS/10.0.0.1/ > roster
    "$0" keygen --node-name n2 --state-dir "$PWD/other" | sed s/ADDRESS/10.0.0.2/ >> roster
    until [ -e go ]; do sleep 0.05; done
    exec "$0" agent --node-name n1 --roster roster --state-dir "$PWD/state" --status-socket "$PWD/status" \
        --echo user --kubelet-healthz off --kube-proxy-healthz off \
        --problem-rules XFSSmallAverageClusterSize.severity=condition,IPAMDNotReady.lasts=0,IPAMDNotReady.calms=0 \
        --kernel-log-rules 'ContainerRuntimeReady/DiskGone=^XFS \(loop\d+\): Unmounting'
"#;

/// The end of this process ends its namespaces, and so frees the loop device.
struct Host(Child);

impl Drop for Host {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Fills the file system, and then frees every other block of one file.
fn fragment(disk: &Path) -> Result<()> {
    let (holes, rest) = (
        File::create(disk.join("holes"))?,
        File::create(disk.join("rest"))?,
    );
    fallocate(&holes, FallocateFlags::empty(), 0, 2 * HOLES * BLOCK)?;
    let mut length = 0;
    while fallocate(&rest, FallocateFlags::empty(), length, 1 << 20).is_ok() {
        length += 1 << 20;
    }
    for hole in 0..HOLES {
        let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        fallocate(&holes, punch, 2 * hole * BLOCK, BLOCK)?;
    }
    Ok(holes.sync_all()?)
}

/// The conditions of the agent with this status socket, as JSON. Empty: it does not answer.
fn conditions(detector: &Path, socket: &Path) -> String {
    let output = Command::new(detector)
        .args(["status", "--json", "--socket"])
        .arg(socket)
        .output();
    let status = output
        .ok()
        .and_then(|output| serde_json::from_slice::<Value>(&output.stdout).ok());
    let conditions = status.as_ref().and_then(|status| status.get("conditions"));
    conditions.map(Value::to_string).unwrap_or_default()
}

#[test]
fn agent_reports_what_the_disks_of_its_host_show() -> Result<()> {
    let detector = MeshOptions::for_test(2, env!("CARGO_BIN_EXE_lab"))?.detector;
    let folder = tempfile::tempdir()?;
    let at = |name: &str| folder.path().join(name);
    File::create(at("image"))?.set_len(320 << 20)?;
    fs::create_dir(at("disk"))?;
    let made = Command::new("mkfs.xfs").arg("-q").arg(at("image")).status();
    ensure!(
        made.context("mkfs.xfs: `cargo xtask setup` installs xfsprogs")?
            .success()
    );
    let network = Namespace::create("disks")?;
    let mut command = network.command("unshare");
    command.args(["--pid", "--mount-proc", "--kill-child", "sh", "-ec", HOST]);
    let host = Host(command.arg(&detector).current_dir(&folder).spawn()?);
    until("the host is set up", LIMIT, || Ok(at("roster").exists()))?;

    let root = Path::new("/proc").join(host.0.id().to_string()).join("root");
    let disk = root.join(at("disk").strip_prefix("/")?);
    let mounts = [Mount {
        point: at("disk").display().to_string(),
        kind: "xfs".to_owned(),
        ..Mount::default()
    }];
    assert_eq!(xfs::check(&root, &mounts), []);
    fragment(&disk)?;
    let free = xfs::free_space(&disk)?;
    ensure!(free.extents.abs_diff(HOLES) < HOLES / 20, "{free:?}");
    assert_eq!(xfs::check(&root, &mounts).len(), 1);

    fs::write(at("go"), "")?;
    let wait_for = |words: &str| {
        until(words, LIMIT, || {
            Ok(conditions(&detector, &at("status")).contains(words))
        })
    };
    for words in ["XFSSmallAverageClusterSize", "IPAMDNotReady", "panic: a test"] {
        wait_for(words)?;
    }

    let mut ipamd = File::options()
        .append(true)
        .open(root.join("var/log/aws-routed-eni/ipamd.log"))?;
    writeln!(ipamd, "Successful communication with the Cluster!")?;
    fs::remove_file(disk.join("holes"))?;
    until("long extents are free", LIMIT, || {
        Ok(xfs::check(&root, &mounts).is_empty())
    })?;
    let mut unmount = Command::new("nsenter");
    let namespaces = format!("/proc/{}/ns", host.0.id());
    unmount.arg(format!("--mount={namespaces}/mnt"));
    unmount.args([&format!("--pid={namespaces}/pid_for_children"), "umount"]);
    ensure!(unmount.arg(at("disk")).status()?.success());
    wait_for("DiskGone")?;
    wait_for(r#""condition":"NetworkingReady","message":"the agent finds nothing wrong""#)
}

/// A host with a disk for data, and one to which the directory of containerd is linked.
const TWO_DISKS: &str = r#"
    mount -t bpf bpf /sys/fs/bpf
    mount -t tmpfs lib /var/lib
    add() { truncate -s 320M $1; mkfs.$2 -q $1; mkdir /var/lib/$1; mount -o loop $1 /var/lib/$1; }
    add data xfs
    add images ext4
    ln -s /var/lib/images /var/lib/containerd
    "$0" keygen --node-name n1 --state-dir "$PWD/state" | sed s/ADDRESS/10.0.0.1/ > roster
    "$0" keygen --node-name n2 --state-dir "$PWD/other" | sed s/ADDRESS/10.0.0.2/ >> roster
    exec "$0" agent --node-name n1 --roster roster --state-dir "$PWD/state" --status-socket "$PWD/status" \
        --echo user --kubelet-healthz off --kube-proxy-healthz off >log 2>&1 --kernel-log-rules \
        '{"rules": [{"type": "permanent", "condition": "Other", "reason": "Stopped", "pattern": "[Ss]hut(ting)? down.*"}]}'
"#;

#[test]
fn only_a_disk_that_the_node_needs_changes_its_conditions() -> Result<()> {
    let detector = MeshOptions::for_test(2, env!("CARGO_BIN_EXE_lab"))?.detector;
    let folder = tempfile::tempdir()?;
    let network = Namespace::create("needed")?;
    let mut command = network.command("unshare");
    command.args(["--pid", "--mount-proc", "--kill-child", "sh", "-ec", TWO_DISKS]);
    let host = Host(command.arg(&detector).current_dir(&folder).spawn()?);
    let conditions = || conditions(&detector, &folder.path().join("status"));
    let shut_down = |disk: &str| {
        let point = format!("/proc/{}/root/var/lib/{disk}", host.0.id());
        ensure!(
            Command::new("xfs_io")
                .args(["-x", "-c", "shutdown", &point])
                .status()?
                .success()
        );
        Ok(())
    };
    until("the agent checks its host", LIMIT, || {
        Ok(conditions().contains("StorageReady"))
    })?;

    shut_down("data")?;
    until("both Events are logged", LIMIT, || {
        let log = fs::read_to_string(folder.path().join("log"))?;
        Ok(log.contains("VolumeReadOnly") && log.contains(r#""Stopped""#))
    })?;
    assert_eq!(
        conditions().matches("NothingFound").count(),
        4,
        "{}",
        conditions()
    );

    shut_down("images")?;
    for words in ["FilesystemReadOnly", "at /var/lib/images", "Stopped"] {
        until(words, LIMIT, || Ok(conditions().contains(words)))?;
    }
    ensure!(!conditions().contains("XFS"), "{}", conditions());
    Ok(())
}
