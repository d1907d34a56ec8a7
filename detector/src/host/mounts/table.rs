//! A table of mounts as text. The kernel's log names a device as `dm-3`, and the table as `/dev/mapper/data`. The device
//! number connects the two, where the table has it. This file does no IO.

use super::{Mount, MountState};
use detector_support::saved_file::plain;

/// Limit of a table, in bytes.
pub const MAX_TABLE: u64 = 64 << 20;

/// Twice the kernel's default of `fs.mount-max`.
const MAX_MOUNTS: usize = 200_000;

/// Limit of a line, in bytes. An overlay with 500 layers has about 50,000.
const MAX_LINE: usize = 1 << 20;

/// The major number of NVMe devices, and of the partitions for which their own driver has no number.
const EXTENDED_MAJOR: u32 = 259;

/// The major number of SD cards and eMMC.
const MMC_MAJOR: u32 = 179;

impl Mount {
    /// Whether the kernel's log has this name for the device. It mostly writes a slash as `!`, and the device mapper writes
    /// numbers.
    pub(super) fn is_called(&self, name: &str) -> bool {
        let is_path = |path: &str| path.split('/').eq(name.split(['!', '/']));
        self.device == name
            || name.contains(['!', '/']) && self.source.strip_prefix("/dev/").is_some_and(is_path)
            || self.number.is_some() && self.number == device_number(name)
    }

    /// Whether its options fit a failure.
    pub(super) fn looks_failed(&self) -> bool {
        match self.state {
            MountState::Writable => false,
            // A system can be read-only by design. Only mountinfo, which has numbers, would show more for a failed root.
            MountState::ReadOnly if self.point == "/" => self.number.is_none(),
            MountState::ReadOnly => !["/usr", "/sysroot"].contains(&self.point.as_str()),
            MountState::TurnedReadOnly | MountState::Failed => true,
        }
    }

    /// Whether this may be the device that the kernel's log calls `device`, although the table has another name.
    pub(super) fn may_be(&self, device: &str) -> bool {
        let path = &self.device;
        if ["squashfs", "erofs", "iso9660"].contains(&self.kind.as_str()) {
            return false;
        }
        if path.starts_with("/dev/mapper/") {
            return device.starts_with("dm-");
        }
        let has_own_major = ["sd", "vd", "xvd", "dm-", "rbd", "nbd", "drbd"];
        let is_other_driver = match self.number.map(|(major, _)| major) {
            Some(EXTENDED_MAJOR) => has_own_major.iter().any(|driver| device.starts_with(driver)),
            Some(MMC_MAJOR) => !device.starts_with("mmc"),
            Some(1..) => device.starts_with("nvme"),
            Some(0) | None => false,
        };
        // A host boots from a partition, and the volume of a pod is a whole disk. A failed mount speaks for itself.
        let is_volume = path == "/dev/root" && !self.looks_failed() && is_whole_disk(device);
        path.starts_with("/dev/") && !is_other_driver && !is_volume && !is_address(device)
    }
}

/// Whether this is a name such as `sdc`, `nvme1n1` or `rbd0`, and not `sdc1`, `nvme1n1p1` or `dm-0`.
fn is_whole_disk(device: &str) -> bool {
    let stem = device.trim_end_matches(|c: char| c.is_ascii_digit());
    let is_numbered = ["nvme", "rbd", "nbd", "drbd", "loop", "pxd"]
        .iter()
        .any(|driver| device.starts_with(driver));
    stem == device || is_numbered && (stem == "loop" || !stem.ends_with('p'))
}

/// Whether this is the address of a disk, such as `2:0:0:1` or `ata3`. Only sysfs tells its device.
fn is_address(name: &str) -> bool {
    name.contains(':') || name.starts_with("ata")
}

/// Whether the names show that `device` is `outer`, one of its partitions, or a disk of that controller.
pub(super) fn holds(outer: &str, device: &str) -> bool {
    let is_digit = |c: char| c.is_ascii_digit();
    let outer = match outer.split_once('c') {
        Some(("mm", host)) if host.starts_with(is_digit) && outer != device => format!("mmcblk{host}"),
        // `nvme0c1n2` is one path to `nvme0n2`.
        Some((system, path)) if system.starts_with("nvme") => {
            [system, path.trim_start_matches(is_digit)].concat()
        }
        _ => outer.replace('/', "!"),
    };
    match device.strip_prefix(&outer) {
        None => false,
        Some("") => true,
        Some(rest) if outer.ends_with(is_digit) => rest.starts_with(['p', 'n']),
        Some(rest) => rest.starts_with(is_digit),
    }
}

/// Whether `device` may rest on `outer`, although the names do not show it.
pub(super) fn may_hold(outer: &str, device: &str) -> bool {
    is_address(outer)
        || ["dm-", "md", "bcache", "/"]
            .iter()
            .any(|stacked| device.starts_with(stacked))
}

/// Where a table comes from.
#[derive(Clone, Copy)]
pub(super) enum Origin {
    /// Only the kernel's own separators count, as a pod can put any others into a path.
    Kernel,
    /// It may have passed a terminal, an editor or a web page.
    Saved,
}

/// Returns the mounts in the order of the table.
pub(super) fn parse(table: &str, origin: Origin) -> Result<Vec<Mount>, String> {
    let allowed = "allowed: a copy of /proc/1/mountinfo or of /proc/mounts";
    let mut mounts = Vec::new();
    let end = if table.contains('\n') { '\n' } else { '\r' };
    for line in table.split(end).filter(|line| !line.is_empty()) {
        if line.len() > MAX_LINE {
            return Err(format!("a line has more than {MAX_LINE} bytes; {allowed}"));
        }
        mounts.extend(match origin {
            Origin::Kernel => mount(&Vec::from_iter(line.split(' '))),
            Origin::Saved => mount(&Vec::from_iter(plain(line).split_whitespace())),
        });
        if mounts.len() > MAX_MOUNTS {
            return Err(format!("too many mounts; allowed: up to {MAX_MOUNTS}"));
        }
    }
    if mounts.is_empty() {
        return Err(format!("no line is a mount; {allowed}"));
    }
    Ok(mounts)
}

fn mount(words: &[&str]) -> Option<Mount> {
    // Only proc_pid_mountinfo(5) tells the mount's own options from those of its file system.
    let (number, source, point, kind, own, options) = match *words {
        [source, "on", point, "type", kind, options, ..] => {
            (None, source, point, kind, "", options.trim_matches(['(', ')']))
        }
        [source, point, kind, options, _, _] => (None, source, point, kind, "", options),
        [_, _, number, _, point, own, .., "-", kind, source, options] => {
            (Some(device_number(number)?), source, point, kind, own, options)
        }
        _ => return None,
    };
    let mut options = options.split(',');
    let has_failed = options
        .clone()
        .any(|option| ["emergency_ro", "shutdown"].contains(&option));
    let turns_read_only = ["ext2", "ext3", "ext4", "btrfs", "f2fs"].contains(&kind);
    let state = match options.next()? {
        "ro" | "rw" if has_failed => MountState::Failed,
        "ro" if turns_read_only && own.starts_with("rw") => MountState::TurnedReadOnly,
        "ro" => MountState::ReadOnly,
        "rw" => MountState::Writable,
        _ => return None,
    };
    let device = if kind == "zfs" {
        source.split(['/', '@']).next()?.to_owned()
    } else if source.starts_with("/dev/") {
        kernel_name(source, number).unwrap_or_else(|| source.to_owned())
    } else {
        String::new()
    };
    Some(Mount {
        device,
        source: source.to_owned(),
        number,
        point: point.to_owned(),
        kind: kind.to_owned(),
        state,
        upper: options
            .find_map(|option| option.strip_prefix("upperdir="))
            .map(str::to_owned),
    })
}

fn device_number(text: &str) -> Option<(u32, u32)> {
    let (major, minor) = text.split_once(':')?;
    major.parse().ok().zip(minor.parse().ok())
}

/// The kernel's name of a device (Documentation/admin-guide/devices.txt).
fn kernel_name(source: &str, number: Option<(u32, u32)>) -> Option<String> {
    let path = source.strip_prefix("/dev/")?;
    if path != "root" && !path.contains('/') {
        return Some(path.to_owned());
    }
    // These drivers have a slash in their names. Other paths with one are links.
    if ["pxd/", "cciss/", "etherd/"]
        .iter()
        .any(|driver| path.starts_with(driver))
    {
        return Some(path.replace('/', "!"));
    }
    // A disk has 16 minor numbers: its own, and those of its partitions.
    let disk = |prefix: &str, index: u32, minor: u32| {
        let letter = |index: u32| char::from_u32(u32::from('a') + index);
        let first = (index / 26).checked_sub(1).and_then(letter);
        let letters: String = first.into_iter().chain(letter(index % 26)).collect();
        match minor % 16 {
            0 => format!("{prefix}{letters}"),
            partition => format!("{prefix}{letters}{partition}"),
        }
    };
    match number? {
        // btrfs uses numbers that belong to no device.
        (0, _) => None,
        (8, minor @ ..256) => Some(disk("sd", minor / 16, minor)),
        (major @ 65..=71, minor @ ..256) => Some(disk("sd", (major - 64) * 16 + minor / 16, minor)),
        (202, minor @ ..256) => Some(disk("xvd", minor / 16, minor)),
        (9, minor) => Some(format!("md{minor}")),
        // The major number of the device mapper differs between hosts. LVM also has the paths /dev/GROUP/VOLUME.
        (major, minor) => {
            let is_logical_volume = (240..=254).contains(&major) && path.matches('/').count() == 1;
            (path.starts_with("mapper/") || is_logical_volume).then(|| format!("dm-{minor}"))
        }
    }
}
