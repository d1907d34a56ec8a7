//! Kernels and tools from Debian's packages, also of other releases and architectures. apt uses a state folder of our
//! own, so the apt state of this machine does not change.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use detector_lab::{debian, process};
use xtask_options::Arch;

const INDEX_LIMIT: Duration = Duration::from_secs(300);
const LOCAL_LIMIT: Duration = Duration::from_secs(60);

/// One suite of Debian. Its index is in a folder of our own.
#[derive(Debug)]
pub(crate) struct Suite {
    folder: PathBuf,
    arch: Arch,
}

impl Suite {
    /// Fetches the index of `suite` (for example `bookworm-backports`). It uses the mirror that is configured
    /// on this machine.
    pub(crate) fn open(suite: &str, arch: Arch, folder: &Path) -> Result<Self> {
        let mirror = mirror(suite)?;
        for part in ["state/lists/partial", "cache/archives/partial"] {
            fs::create_dir_all(folder.join(part))?;
        }
        fs::write(
            folder.join("sources.list"),
            format!("deb {mirror} {suite} main\n"),
        )?;
        let suite = Self {
            folder: folder.to_owned(),
            arch,
        };
        process::output(suite.apt("apt-get").args(["update", "-qq"]), INDEX_LIMIT)?;
        Ok(suite)
    }

    /// Names of the packages that match a regular expression.
    pub(crate) fn names(&self, pattern: &str) -> Result<Vec<String>> {
        let found = process::output(
            self.apt("apt-cache").args(["search", "--names-only", pattern]),
            LOCAL_LIMIT,
        )?;
        let name = |line: &str| line.split_whitespace().next().map(str::to_owned);
        Ok(found.lines().filter_map(name).collect())
    }

    /// Downloads a package and unpacks it. Nothing is installed.
    pub(crate) fn unpack(&self, package: &str, into: &Path) -> Result<()> {
        debian::unpack(self.apt("apt-get"), package, into)
    }

    /// The same for several packages, with all that they depend on.
    pub(crate) fn unpack_with_dependencies(&self, packages: &[&str], into: &Path) -> Result<()> {
        let mut download = self.apt("apt-get");
        download.args(["install", "-qq", "--download-only", "--no-install-recommends"]);
        process::output(download.args(packages), INDEX_LIMIT)?;
        for entry in fs::read_dir(self.folder.join("cache/archives"))? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "deb") {
                process::output(
                    Command::new("dpkg-deb").arg("-x").arg(path).arg(into),
                    LOCAL_LIMIT,
                )?;
            }
        }
        Ok(())
    }

    fn apt(&self, program: &str) -> Command {
        let option = |name: &str, path: &str| format!("{name}={}", self.folder.join(path).display());
        let mut command = Command::new(program);
        for option in [
            option("Dir::State", "state"),
            option("Dir::Cache", "cache"),
            option("Dir::Etc::sourcelist", "sources.list"),
            format!("APT::Architecture={}", self.arch.name()),
            format!("APT::Architectures={}", self.arch.name()),
            "Dir::State::status=/dev/null".to_owned(),
            "Dir::Etc::sourceparts=/dev/null".to_owned(),
            "Acquire::Languages=none".to_owned(),
            "Acquire::IndexTargets::deb::DEP-11::DefaultEnabled=false".to_owned(),
            // The index of an old release is no longer renewed.
            "Acquire::Check-Valid-Until=false".to_owned(),
            "APT::Sandbox::User=root".to_owned(),
        ] {
            command.args(["-o", &option]);
        }
        command
    }
}

/// The mirror for a suite. apt reads it from the configuration of this machine.
fn mirror(suite: &str) -> Result<String> {
    let mut targets = Command::new("apt-get");
    targets.args([
        "indextargets",
        "--format",
        "$(RELEASE) $(REPO_URI)",
        "Created-By: Packages",
    ]);
    let listed = process::output(&mut targets, LOCAL_LIMIT)
        .context("guests need Debian's kernels, and apt-get downloads them")?;
    match choose(&listed, suite) {
        Some(mirror) => Ok(mirror.to_owned()),
        None => bail!("apt knows no mirror for Debian's {suite}: set one up, or run `apt-get update`"),
    }
}

/// The first mirror for a suite, from lines of the form `RELEASE URI`. Security updates have an archive of
/// their own.
fn choose<'a>(listed: &'a str, suite: &str) -> Option<&'a str> {
    let is_security = |name: &str| name.ends_with("-security");
    listed.lines().find_map(|line| {
        let (release, mirror) = line.split_once(' ')?;
        let is_debian = is_security(release) || mirror.trim_end_matches('/').ends_with("/debian");
        (is_debian && is_security(release) == is_security(suite)).then_some(mirror)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mirror_is_chosen_by_its_release() {
        let listed = "bookworm http://a/other\nbookworm-security http://a/debian-security/\nbookworm http://a/debian/\n";
        assert_eq!(choose(listed, "bookworm-backports"), Some("http://a/debian/"));
        assert_eq!(
            choose(listed, "bullseye-security"),
            Some("http://a/debian-security/")
        );
        assert_eq!(choose("", "bookworm-backports"), None);
    }
}
