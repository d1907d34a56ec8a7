//! A saved table of mounts. The kernel's log names a device as `dm-3`, and the table as `/dev/mapper/data`. The device
//! number connects the two, where the table has it. This file does no IO.

use crate::host::storage::Mount;
use detector_support::saved_file::plain;

/// The file systems of disks in a table. A device whose name in the kernel is not known keeps its path.
#[derive(Debug)]
pub struct SavedMounts(Vec<SavedMount>);

#[derive(Debug)]
struct SavedMount {
    mount: Mount,
    /// The major number of its device, if the table has one.
    major: Option<u32>,
}

/// The major number of NVMe devices, and of the partitions for which their own driver has no number.
const EXTENDED_MAJOR: u32 = 259;

impl SavedMount {
    /// Whether this may be the device that the kernel's log calls `device`, although the table has another name.
    fn may_be(&self, device: &str) -> bool {
        let path = &self.mount.device;
        if path.starts_with("/dev/mapper/") {
            return device.starts_with("dm-");
        }
        let has_own_major = ["sd", "vd", "xvd", "dm-", "rbd", "nbd", "drbd"];
        let is_other_driver = match self.major {
            Some(EXTENDED_MAJOR) => has_own_major.iter().any(|driver| device.starts_with(driver)),
            Some(1..) => device.starts_with("nvme"),
            Some(0) | None => false,
        };
        // A host boots from a partition, and the volume of a pod is a whole disk. A read-only mount speaks for itself.
        let is_volume = path == "/dev/root" && !self.mount.read_only && is_whole_disk(device);
        path.starts_with("/dev/") && !is_other_driver && !is_volume
    }
}

/// Whether this is a name such as `sdc`, `nvme1n1` or `rbd0`, and not `sdc1`, `nvme1n1p1` or `dm-0`.
fn is_whole_disk(device: &str) -> bool {
    let stem = device.trim_end_matches(|c: char| c.is_ascii_digit());
    let is_numbered = ["nvme", "rbd", "nbd", "drbd"]
        .iter()
        .any(|driver| device.starts_with(driver));
    stem == device || is_numbered && !stem.ends_with('p')
}

/// Where a device is mounted.
pub(super) enum Place {
    /// The table names the device.
    Known(Mount),
    /// The table does not name it, but only one device fits.
    Likely(Mount),
    /// Several devices fit.
    Ambiguous,
    /// It was not mounted when the table was saved.
    Nowhere,
}

impl SavedMounts {
    /// Parses a copy of `/proc/1/mountinfo` or `/proc/mounts`, or the output of `mount`.
    ///
    /// # Errors
    /// No line has one of these forms.
    pub fn parse(table: &str) -> Result<Self, String> {
        let mounts: Vec<_> = table.split(['\n', '\r']).filter_map(mount).collect();
        if mounts.is_empty() {
            return Err(
                "no line is a mount; allowed: a copy of /proc/1/mountinfo or of /proc/mounts".to_owned(),
            );
        }
        Ok(Self(mounts))
    }

    pub(super) fn place(&self, device: &str) -> Place {
        // The host's own mounts come first.
        let first = |mounts: Vec<&Mount>| {
            mounts
                .into_iter()
                .min_by_key(|mount| mount.is_pod_volume())
                .cloned()
        };
        let all = self.0.iter().map(|saved| &saved.mount);
        if let Some(mount) = first(all.filter(|mount| mount.device == device).collect()) {
            return Place::Known(mount);
        }
        let fitting = self.0.iter().filter(|saved| saved.may_be(device));
        let mut fitting: Vec<_> = fitting.map(|saved| &saved.mount).collect();
        if fitting.iter().any(|mount| mount.read_only) {
            fitting.retain(|mount| mount.read_only);
        }
        if fitting
            .windows(2)
            .any(|pair| matches!(pair, [a, b] if a.device != b.device))
        {
            return Place::Ambiguous;
        }
        first(fitting).map_or(Place::Nowhere, Place::Likely)
    }
}

fn mount(line: &str) -> Option<SavedMount> {
    let line = plain(line);
    let words: Vec<&str> = line.split_whitespace().collect();
    let (number, source, point, kind, options) = match words[..] {
        [source, "on", point, "type", kind, options, ..] => {
            (None, source, point, kind, options.trim_matches(['(', ')']))
        }
        [source, point, kind, options, _, _] => (None, source, point, kind, options),
        [_, _, number, _, point, .., "-", kind, source, options] => {
            let (major, minor) = number.split_once(':')?;
            (
                major.parse().ok().zip(minor.parse().ok()),
                source,
                point,
                kind,
                options,
            )
        }
        _ => return None,
    };
    let read_only = match options.split(',').next()? {
        "ro" => true,
        "rw" => false,
        _ => return None,
    };
    let mount = Mount {
        device: kernel_name(source, number).unwrap_or_else(|| source.to_owned()),
        point: point.to_owned(),
        kind: kind.to_owned(),
        read_only,
    };
    let major = number.map(|(major, _)| major);
    Some(SavedMount { mount, major })
}

/// The kernel's name of a device (Documentation/admin-guide/devices.txt).
fn kernel_name(source: &str, number: Option<(u32, u32)>) -> Option<String> {
    let path = source.strip_prefix("/dev/")?;
    if path != "root" && !path.contains('/') {
        return Some(path.to_owned());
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
