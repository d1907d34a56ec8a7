//! Installs packages on Debian 12 and 13. xtask knows no package names of other distributions.
//!
//! Packages must not start their services on this machine. Debian's scripts ask `/usr/sbin/policy-rc.d` before they do.

use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::command::{succeeds, tool};
use crate::host::steps::{Log, Steps};

/// Time for all packages of a demo.
const EXPECTED: Duration = Duration::from_secs(40);

/// Only one apt-get at a time: it does not wait for the lock of its lists.
static APT: Mutex<()> = Mutex::new(());

/// The program that allows or forbids the start of a service.
const POLICY: &str = "/usr/sbin/policy-rc.d";
/// Start of our program. An existing file with this text was left by a killed xtask.
const FORBID_ALL: &str = "#!/bin/sh\n# cargo xtask installs packages, and their services must not start.\n";

/// The packages that have another name in Debian 13.
const RENAMED: [(&str, &str); 4] = [
    ("golang-1.19-go", "golang-go"),
    ("libaio1", "libaio1t64"),
    ("libicu72", "libicu76"),
    ("postgresql-client-15", "postgresql-client-17"),
];

/// A release of Debian whose packages xtask knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Release {
    Bookworm,
    Trixie,
}

impl Release {
    fn of_this_machine() -> Option<Self> {
        Self::parse(&fs::read_to_string("/etc/os-release").ok()?)
    }

    fn parse(os_release: &str) -> Option<Self> {
        let field = |name: &str| {
            os_release
                .lines()
                .find_map(|line| Some(line.strip_prefix(name)?.strip_prefix('=')?.trim_matches('"')))
        };
        match (field("ID")?, field("VERSION_ID")?) {
            ("debian", "12") => Some(Self::Bookworm),
            ("debian", "13") => Some(Self::Trixie),
            _ => None,
        }
    }

    /// Its name for this package of Debian 12.
    fn name_of(self, package: &str) -> &str {
        let renamed = RENAMED
            .iter()
            .find(|(old, _)| self == Self::Trixie && *old == package);
        renamed.map_or(package, |(_, new)| new)
    }
}

/// Whether this machine runs Debian 12 or 13.
pub(crate) fn is_supported() -> bool {
    Release::of_this_machine().is_some()
}

/// Whether this process runs as root, which apt needs to install.
pub(crate) fn is_root() -> bool {
    // This directory belongs to the user of the process.
    fs::metadata("/proc/self").is_ok_and(|own| own.uid() == 0)
}

/// Whether this machine has apt, as Debian and its derivatives do.
pub(crate) fn has_apt() -> bool {
    succeeds(apt_get().arg("--version"))
}

/// Whether apt can download this package, by the lists that it has.
pub(crate) fn offers(package: &str) -> bool {
    succeeds(apt_get().args(["download", "--print-uris", package]))
}

/// The packages that are not installed.
fn missing<'a>(packages: &[&'a str]) -> Result<Vec<&'a str>> {
    if packages.is_empty() {
        return Ok(Vec::new());
    }
    // For unknown names dpkg-query fails, but it still lists the others.
    let output = tool("dpkg-query")
        .args(["--show", "--showformat=${Package} ${db:Status-Status}\\n"])
        .args(packages)
        .output()
        .context("cannot start dpkg-query")?;
    let installed = String::from_utf8_lossy(&output.stdout);
    Ok(not_installed(packages, &installed))
}

fn not_installed<'a>(packages: &[&'a str], listing: &str) -> Vec<&'a str> {
    let is_installed = |package: &str| {
        listing
            .lines()
            .any(|line| line.split_once(' ') == Some((package, "installed")))
    };
    packages
        .iter()
        .copied()
        .filter(|package| !is_installed(package))
        .collect()
}

/// Installs the missing packages, which have their names in Debian 12. On other distributions it does nothing: the programs that
/// miss a tool name it.
pub(crate) fn install(steps: &Steps, packages: &[&str]) -> Result<()> {
    let _guard = APT.lock().unwrap_or_else(PoisonError::into_inner);
    let Some(release) = Release::of_this_machine() else {
        return Ok(());
    };
    let packages: Vec<_> = packages.iter().map(|package| release.name_of(package)).collect();
    let missing = missing(&packages)?;
    if missing.is_empty() {
        return Ok(());
    }
    let list = missing.join(" ");
    if !is_root() {
        bail!("as root: apt-get install --no-install-recommends {list}");
    }
    let name = format!(
        "Debian packages: {}",
        list.get(..40).map_or(list.clone(), |start| format!("{start} …"))
    );
    steps.run(&name, EXPECTED, |log| {
        log.run(apt_get().args(["update", "-qq"]))?;
        let _no_services = ServicePolicy::forbid(Path::new(POLICY))?;
        log.run(
            apt_get()
                .args(["install", "-qq", "--yes", "--no-install-recommends"])
                // On a machine without an index of manual pages, the first new page would start the indexer
                // for minutes.
                .args(["-o", "DPkg::Options::=--path-exclude=/usr/share/man/*"])
                .args(&missing),
        )
    })
}

/// Forbids the start of services until it is dropped. It leaves a policy of the machine's owner as it is.
struct ServicePolicy<'a> {
    file: Option<&'a Path>,
}

impl<'a> ServicePolicy<'a> {
    fn forbid(path: &'a Path) -> Result<Self> {
        let is_of_owner = match fs::read_to_string(path) {
            Ok(text) => !text.starts_with(FORBID_ALL),
            Err(error) => error.kind() != ErrorKind::NotFound,
        };
        if is_of_owner {
            return Ok(Self { file: None });
        }
        // If this process is killed, the file stays, and then allows all services.
        let text = format!("{FORBID_ALL}[ ! -d /proc/{} ] || exit 101\n", std::process::id());
        let mut options = OpenOptions::new();
        let file = options.write(true).create(true).truncate(true).mode(0o755);
        file.open(path)
            .and_then(|mut file| file.write_all(text.as_bytes()))
            .with_context(|| format!("cannot write {}", path.display()))?;
        Ok(Self { file: Some(path) })
    }
}

impl Drop for ServicePolicy<'_> {
    fn drop(&mut self) {
        if let Some(path) = self.file
            && let Err(error) = fs::remove_file(path)
        {
            eprintln!(
                "remove {}, as it prevents the start of all services: {error}",
                path.display()
            );
        }
    }
}

/// Takes one file out of a package, and puts it at the same path below `folder`. The package is not installed: none of
/// its services starts.
pub(crate) fn unpack(package: &str, file: &str, folder: &Path, log: &Log) -> Result<()> {
    let _guard = APT.lock().unwrap_or_else(PoisonError::into_inner);
    let mut download = apt_get();
    download.args(["download", "-qq", package]).current_dir(folder);
    // The lists of a new machine are empty, and those of an old one name packages that are gone.
    if log.run(&mut download).is_err() {
        log.run(apt_get().args(["update", "-qq"]))?;
        log.run(&mut download)?;
    }
    let script = r#"dpkg-deb --fsys-tarfile "$1"_*.deb | tar --extract "./$2" && rm "$1"_*.deb"#;
    log.run(
        tool("bash")
            .args(["-o", "pipefail", "-c", script, "unpack", package, file])
            .current_dir(folder),
    )
}

fn apt_get() -> std::process::Command {
    let mut apt = tool("apt-get");
    // If another apt-get runs, this one waits up to five minutes.
    apt.args(["-o", "DPkg::Lock::Timeout=300"])
        .env("DEBIAN_FRONTEND", "noninteractive");
    apt
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;
    use std::process::Command;

    use super::{FORBID_ALL, Release, ServicePolicy, not_installed};

    #[test]
    fn services_are_forbidden_only_during_the_installation() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("policy-rc.d");
        let answer = || Command::new(&path).status().unwrap().code();
        // The second round finds the file of a killed xtask. No process has the number 0.
        for _ in 0..2 {
            let policy = ServicePolicy::forbid(&path).unwrap();
            assert_eq!(answer(), Some(101));
            drop(policy);
            assert!(!path.exists());
            fs::write(&path, format!("{FORBID_ALL}[ ! -d /proc/0 ] || exit 101\n")).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
            assert_eq!(answer(), Some(0));
        }
    }

    #[test]
    fn policy_of_the_owner_stays() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("policy-rc.d");
        fs::write(&path, "#!/bin/sh\nexit 0\n").unwrap();
        drop(ServicePolicy::forbid(&path).unwrap());
        assert_eq!(fs::read_to_string(&path).unwrap(), "#!/bin/sh\nexit 0\n");
    }

    #[test]
    fn os_release_tells_debian_12_and_13_from_others() {
        for (text, release) in [
            (
                "PRETTY_NAME=\"Debian GNU/Linux 12\"\nVERSION_ID=\"12\"\nID=debian\n",
                Some(Release::Bookworm),
            ),
            ("VERSION_ID=\"13\"\nID=debian\n", Some(Release::Trixie)),
            ("VERSION_ID=\"11\"\nID=debian\n", None),
            ("ID=ubuntu\nID_LIKE=debian\nVERSION_ID=\"12\"\n", None),
        ] {
            assert_eq!(Release::parse(text), release, "{text}");
        }
    }

    #[test]
    fn only_debian_13_renames_packages() {
        let names = |release: Release| ["libaio1", "runc"].map(|package| release.name_of(package));
        assert_eq!(names(Release::Bookworm), ["libaio1", "runc"]);
        assert_eq!(names(Release::Trixie), ["libaio1t64", "runc"]);
    }

    #[test]
    fn removed_package_counts_as_missing() {
        let listing = "rustc-web installed\nnginx config-files\n";
        assert_eq!(
            not_installed(&["rustc-web", "nginx", "rust-web-src"], listing),
            ["nginx", "rust-web-src"]
        );
    }
}
