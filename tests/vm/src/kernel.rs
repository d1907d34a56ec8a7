//! The kernels that guests boot, and their download.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::{Context, Result, bail, ensure};
use detector_lab::cache::{Cache, Key};
use detector_lab::progress::Progress;
use serde::{Deserialize, Serialize};
use xtask_options::Arch;

use crate::debian::Suite;

/// Pattern for the packages with kernels for VMs, up to the architecture. They are small, and boot quickly.
const CLOUD: &str = "^linux-(image|binary|modules)-[0-9].*-cloud";
/// Pattern for the packages with kernels that have all drivers.
const GENERIC: &str = "^linux-(image|binary|modules)-[0-9].*[0-9]";
/// Version of the files in a cache entry. With a new version, kernels are downloaded again.
const ENTRY_FORMAT: &str = "1";

/// A line of kernels. Guests boot the newest kernel of a line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Line {
    /// The oldest supported line.
    V5_10,
    /// The line of Debian 12. Its kernels can stall, as softirqs wait while CPUs are busy.
    V6_1,
    /// The first long-term line with tcx.
    V6_12,
    /// The next long-term line.
    V6_18,
    /// The newest kernel in Debian's backports.
    Newest,
}

impl Line {
    /// All lines.
    pub const ALL: [Self; 5] = [Self::V5_10, Self::V6_1, Self::V6_12, Self::V6_18, Self::Newest];
    /// The lines of `.ci/run`: the oldest, the one that the stall tests need, and the newest.
    pub const CI: [Self; 3] = [Self::V5_10, Self::V6_1, Self::Newest];

    /// Name on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::V5_10 => "5.10",
            Self::V6_1 => "6.1",
            Self::V6_12 => "6.12",
            Self::V6_18 => "6.18",
            Self::Newest => "newest",
        }
    }

    /// Debian's suite with the kernels of this line, and the numbers with which their versions begin.
    fn source(self) -> (&'static str, &'static [u32]) {
        match self {
            Self::V5_10 => ("bullseye-security", &[5, 10]),
            Self::V6_1 => ("bookworm-security", &[6, 1]),
            Self::V6_12 => ("bookworm-backports", &[6, 12]),
            Self::V6_18 => ("trixie-backports", &[6, 18]),
            Self::Newest => ("trixie-backports", &[]),
        }
    }
}

impl FromStr for Line {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::ALL
            .into_iter()
            .find(|line| line.name() == text)
            .ok_or_else(|| {
                format!(
                    "unknown kernel line {text}; allowed are {}",
                    Self::ALL.map(Self::name).join(", ")
                )
            })
    }
}

/// The numbers of a kernel release (`6.12.95+deb12-cloud-amd64`), in order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version(Vec<u32>);

impl Version {
    /// Reads all numbers of a release. All other characters only separate them.
    #[must_use]
    pub fn parse(release: &str) -> Self {
        let words = release.split(|c: char| !c.is_ascii_digit());
        Self(words.filter_map(|word| word.parse().ok()).collect())
    }

    /// Whether the version belongs to this line.
    #[must_use]
    pub fn is(&self, major: u32, minor: u32) -> bool {
        self.0.starts_with(&[major, minor])
    }

    /// Whether this is the given version or a later one.
    #[must_use]
    pub fn since(&self, major: u32, minor: u32) -> bool {
        self.0.as_slice() >= [major, minor].as_slice()
    }
}

/// A kernel that can be booted.
#[derive(Debug, Clone)]
pub struct Kernel {
    /// `uname -r`.
    pub release: String,
    /// The architecture of its guests.
    pub arch: Arch,
    folder: PathBuf,
}

impl fmt::Display for Kernel {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.release)
    }
}

impl Kernel {
    /// Returns the newest kernel of a line. It is downloaded once, and then comes from the cache.
    pub fn find(line: Line, cache: &Cache, progress: &mut Progress) -> Result<Self> {
        Self::find_for(Arch::Amd64, line, cache, progress)
    }

    /// The same for this architecture.
    pub(crate) fn find_for(arch: Arch, line: Line, cache: &Cache, progress: &mut Progress) -> Result<Self> {
        Self::among(CLOUD, arch, line, cache, progress)
    }

    /// The same with the drivers for real hardware.
    pub fn find_generic(line: Line, cache: &Cache, progress: &mut Progress) -> Result<Self> {
        Self::among(GENERIC, Arch::Amd64, line, cache, progress)
    }

    fn among(flavour: &str, arch: Arch, line: Line, cache: &Cache, progress: &mut Progress) -> Result<Self> {
        let pattern = format!("{flavour}-{}$", arch.name());
        let key = Key::default()
            .text(ENTRY_FORMAT)
            .text(&pattern)
            .text(&format!("{:?}", line.source()));
        let folder = cache.entry(&format!("kernel-{}", line.name()), &key, |folder| {
            progress.stage(&format!("kernel {} fetched", line.name()), |_| {
                fetch(&pattern, arch, line, folder)
            })
        })?;
        Self::in_folder(folder, arch)
    }

    /// The kernel whose files are in this folder.
    pub(crate) fn in_folder(folder: PathBuf, arch: Arch) -> Result<Self> {
        let release = fs::read_to_string(folder.join("release"))?;
        Ok(Self {
            release,
            arch,
            folder,
        })
    }

    /// Path of the kernel image.
    #[must_use]
    pub fn image(&self) -> PathBuf {
        self.folder.join("vmlinuz")
    }

    /// Folder with the kernel's modules.
    #[must_use]
    pub fn modules(&self) -> PathBuf {
        self.folder.join("modules")
    }

    /// Its version.
    #[must_use]
    pub fn version(&self) -> Version {
        Version::parse(&self.release)
    }
}

/// Downloads the newest kernel of a line. An index can name packages that its mirror no longer has. Then the
/// previous release is used.
fn fetch(pattern: &str, arch: Arch, line: Line, folder: &Path) -> Result<()> {
    let (suite, _) = line.source();
    let apt = tempfile::tempdir_in(folder)?;
    let suite = Suite::open(suite, arch, apt.path())?;
    let names = suite.names(pattern)?;
    let mut errors = Vec::new();
    for (release, packages) in candidates(line, &names) {
        let unpacked = tempfile::tempdir_in(folder)?;
        let all = packages
            .iter()
            .try_for_each(|package| suite.unpack(package, unpacked.path()));
        match all.and_then(|()| keep(&release, unpacked.path(), folder)) {
            Ok(()) => return Ok(()),
            Err(error) => errors.push(format!("{release}: {error:#}")),
        }
    }
    bail!(
        "cannot get kernel {} from Debian's packages: {}",
        line.name(),
        errors.join("; ")
    )
}

/// Releases of a line with their packages, the newest first. From 6.19 on, the image and the modules are
/// separate packages.
fn candidates(line: Line, names: &[String]) -> Vec<(String, Vec<String>)> {
    let (_, numbers) = line.source();
    let has = |kind: &str, release: &str| names.contains(&format!("linux-{kind}-{release}"));
    let mut found: Vec<(Version, String, Vec<String>)> = Vec::new();
    for name in names {
        let release = ["linux-image-", "linux-binary-"]
            .iter()
            .find_map(|kind| name.strip_prefix(kind));
        let Some(release) = release.filter(|release| Version::parse(release).0.starts_with(numbers)) else {
            continue;
        };
        let split = has("binary", release) && has("modules", release);
        let packages = match (split, name.starts_with("linux-image-")) {
            (true, true) | (false, false) => continue,
            (true, false) => vec![name.clone(), format!("linux-modules-{release}")],
            (false, true) => vec![name.clone()],
        };
        found.push((Version::parse(release), release.to_owned(), packages));
    }
    found.sort_by(|one, other| other.0.cmp(&one.0));
    found
        .into_iter()
        .map(|(_, release, packages)| (release, packages))
        .collect()
}

/// Moves the image and the modules of an unpacked release into `folder`, and writes its name there.
fn keep(release: &str, unpacked: &Path, folder: &Path) -> Result<()> {
    let found = |paths: &[String]| {
        paths
            .iter()
            .map(|path| unpacked.join(path))
            .find(|path| path.exists())
    };
    let (old, new) = (
        format!("lib/modules/{release}"),
        format!("usr/lib/modules/{release}"),
    );
    let image = found(&[format!("boot/vmlinuz-{release}"), format!("{new}/vmlinuz")]);
    let modules = found(&[format!("{new}/kernel"), format!("{old}/kernel")]);
    fs::rename(
        image.context("no vmlinuz in its packages")?,
        folder.join("vmlinuz"),
    )?;
    fs::rename(
        modules.context("no modules in its packages")?,
        folder.join("modules"),
    )?;
    ensure!(!release.is_empty(), "the kernel has no release name");
    Ok(fs::write(folder.join("release"), release)?)
}

#[cfg(test)]
#[expect(clippy::indexing_slicing, reason = "a test fails by panicking")]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_by_their_numbers() {
        let version = Version::parse("6.12.95+deb12-cloud-amd64");
        assert!(version > Version::parse("6.12.9+deb12-cloud-amd64"));
        assert!(version.since(6, 6) && version.is(6, 12) && !version.is(6, 1));
        assert!(!Version::parse("5.10.0-46-cloud-amd64").since(6, 6));
        assert!(Version::parse("7.3.4+deb13-cloud-amd64").since(6, 6));
    }

    #[test]
    fn newest_release_comes_first_with_its_packages() {
        let names = [
            "linux-image-7.3.4+deb13-cloud-amd64",
            "linux-binary-7.3.4+deb13-cloud-amd64",
            "linux-modules-7.3.4+deb13-cloud-amd64",
            "linux-image-6.18.5+deb13-cloud-amd64",
            "linux-image-6.18.15+deb13-cloud-amd64",
            "linux-binary-7.4.0+deb13-cloud-amd64",
        ]
        .map(str::to_owned);
        let newest = candidates(Line::Newest, &names);
        assert_eq!(
            newest[0].1,
            [
                "linux-binary-7.3.4+deb13-cloud-amd64",
                "linux-modules-7.3.4+deb13-cloud-amd64"
            ]
        );
        let releases: Vec<_> = candidates(Line::V6_18, &names)
            .into_iter()
            .map(|(release, _)| release)
            .collect();
        assert_eq!(
            releases,
            ["6.18.15+deb13-cloud-amd64", "6.18.5+deb13-cloud-amd64"]
        );
        assert!(candidates(Line::V6_1, &names).is_empty());
    }
}
