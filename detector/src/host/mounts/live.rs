//! IO: reads the mounts of this host from `/proc`, and their devices from `/sys`.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{Mode, OFlags, ResolveFlags, major, minor, openat2};

use super::{MAX_TABLE, Mount, MountState, Mounts, table, usual_directories};
use crate::host::processes::HOST_ROOT;
use detector_support::bounded;

/// Number of devices on top of each other. Encrypted thin LVM on RAID on partitions of multipath has about ten.
const MAX_LAYERS: u32 = 16;

/// Reads the host's mounts. It touches no disk. `linked` is the result of [`linked_directories`].
///
/// # Errors
/// The table cannot be read, or it is too large.
pub fn mounts(linked: &BTreeSet<String>) -> io::Result<Mounts> {
    read(Path::new("/"), linked)
}

/// The same, with `proc` and `sys` in this directory.
fn read(top: &Path, linked: &BTreeSet<String>) -> io::Result<Mounts> {
    let bytes = bounded::read_file(top.join("proc/1/mountinfo"), MAX_TABLE)?;
    // A mount point may have any bytes.
    let mut all =
        table::parse(&String::from_utf8_lossy(&bytes), table::Origin::Kernel).map_err(io::Error::other)?;
    for mount in all.iter_mut().filter(|mount| !mount.device.is_empty()) {
        if mount.kind == "zfs" {
            let state = fs::read(top.join(format!("proc/spl/kstat/zfs/{}/state", mount.device)));
            if state.is_ok_and(|state| state.starts_with(b"SUSPENDED")) {
                mount.state = MountState::Failed;
            }
        } else if let Some(name) = kernel_name(top, mount) {
            mount.device = name;
        }
    }
    let mut mounts = Mounts::new(all, linked);
    for mount in &mounts.needed {
        let device = top.join(format!("sys/class/block/{}", mount.device));
        add_below(&device, MAX_LAYERS, &mut mounts.below);
    }
    Ok(mounts)
}

/// None: the device has disappeared, so only the table can tell its name.
fn kernel_name(top: &Path, mount: &Mount) -> Option<String> {
    let by_number = |(major, minor): (u32, u32)| {
        let device = fs::read_link(top.join(format!("sys/dev/block/{major}:{minor}"))).ok()?;
        Some(device.file_name()?.to_string_lossy().into_owned())
    };
    match mount.number? {
        // btrfs uses numbers that belong to no device. The path may be a link, such as those of encrypted disks.
        (0, _) => {
            let node = fs::metadata(top.join(format!(".{HOST_ROOT}{}", mount.source))).ok();
            node.and_then(|node| by_number((major(node.rdev()), minor(node.rdev()))))
                .or_else(|| mount.source.strip_prefix("/dev/").map(str::to_owned))
        }
        number => by_number(number),
    }
}

/// Adds the names of a device of sysfs, and of all that it rests on. Its path names its disk and its controller, as in
/// `ata1/host0/target0:0:0/0:0:0:0/block/sda/sda2`. The device mapper and md list their members in `slaves`.
fn add_below(device: &Path, layers: u32, names: &mut BTreeSet<String>) {
    let (Ok(mut device), 1..) = (fs::canonicalize(device), layers) else {
        return;
    };
    names.extend(device.iter().map(|name| name.to_string_lossy().into_owned()));
    names.extend(fs::read_to_string(device.join("dev")).map(|number| number.trim().to_owned()));
    if device.join("partition").exists() {
        device.pop();
    }
    for member in fs::read_dir(device.join("slaves"))
        .into_iter()
        .flatten()
        .flatten()
    {
        add_below(&member.path(), layers - 1, names);
    }
}

/// Follows the symbolic links among the usual directories of a node. `root` is the host's root directory. This waits if a
/// disk hangs.
#[must_use]
pub fn linked_directories(root: &Path) -> BTreeSet<String> {
    let Ok(root) = File::open(root) else {
        return BTreeSet::new();
    };
    let resolve = |directory: &str| {
        let flags = OFlags::PATH | OFlags::CLOEXEC;
        let opened = openat2(&root, directory, flags, Mode::empty(), ResolveFlags::IN_ROOT).ok()?;
        fs::read_link(format!("/proc/self/fd/{}", opened.as_raw_fd())).ok()
    };
    let top = resolve("/");
    let target = |directory| {
        let target = format!(
            "/{}",
            resolve(directory)?.strip_prefix(top.as_ref()?).ok()?.display()
        );
        (target != directory).then_some(target)
    };
    BTreeSet::from_iter(usual_directories())
        .into_iter()
        .filter_map(target)
        .collect()
}

#[cfg(test)]
mod tests;
