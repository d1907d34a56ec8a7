//! Finds or installs the Go release that builds the control plane and helm.
//!
//! Go 1.21 and later download another release themselves, as the module `golang.org/toolchain`. Debian 12 has
//! Go 1.19. It can only download the module. This file then turns the module into an installation, as newer
//! releases do.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde_json::Value;
use xtask_ebpf::cache::Entry;

use crate::command::tool;
use crate::host::steps::{Log, Steps};

/// Go of Debian 12. It can download the needed release. It is not on PATH, unlike that of Debian 13.
pub(crate) const APT: &str = "golang-1.19-go";
const APT_PROGRAM: &str = "/usr/lib/go-1.19/bin/go";

/// The release that builds the control plane. With newer ones, `/openapi/v2` of the API server is broken.
const RELEASE: Release = Release { major: 1, minor: 26 };
/// The exact version that is downloaded.
pub(crate) const EXACT: &str = "go1.26.8";
/// The first release that switches to the version in `GOTOOLCHAIN`.
const FIRST_WITH_TOOLCHAIN: Release = Release { major: 1, minor: 21 };
/// The first release that knows `GOMODCACHE` and compares modules with the public checksum database.
const FIRST_WITH_CHECKSUMS: Release = Release { major: 1, minor: 15 };
/// Time for a download of 66 MB.
const EXPECTED: Duration = Duration::from_secs(15);

/// A Go program that can build with [`RELEASE`].
#[derive(Debug)]
pub(crate) struct Go {
    program: PathBuf,
    /// Value for `GOTOOLCHAIN`, if the program itself is another release.
    toolchain: Option<&'static str>,
}

impl Go {
    /// Finds Go on PATH, or in the cache.
    pub(crate) fn find(cache: &Path) -> Option<Self> {
        let on_path = version_of(Path::new("go")).and_then(Self::on_path);
        on_path.or_else(|| Some(Self::cached(Module::for_this_machine()?.entry(cache).find()?)))
    }

    /// Finds Go as [`Self::find`] does. If there is none, an older Go downloads it into the cache.
    pub(crate) fn find_or_fetch(cache: &Path, steps: &Steps) -> Result<Self> {
        if let Some(go) = Self::find(cache) {
            return Ok(go);
        }
        let (Some(module), Some(downloader)) = (Module::for_this_machine(), find_downloader()) else {
            bail!(
                "the control plane and helm need Go {FIRST_WITH_TOOLCHAIN} or later on PATH: https://go.dev/doc/install"
            );
        };
        let entry = module.entry(cache);
        let entry = entry.find_or_build(|folder| {
            steps.run(&format!("{EXACT} from the Go module proxy"), EXPECTED, |log| {
                module.install(&downloader, folder, log)
            })
        })?;
        Ok(Self::cached(entry))
    }

    /// Whether Go is there, or an older Go that can download it.
    pub(crate) fn is_available(cache: &Path) -> bool {
        Self::find(cache).is_some() || (Module::for_this_machine().is_some() && find_downloader().is_some())
    }

    fn on_path(release: Release) -> Option<Self> {
        (release >= FIRST_WITH_TOOLCHAIN).then(|| Self {
            program: "go".into(),
            toolchain: (release != RELEASE).then_some(EXACT),
        })
    }

    fn cached(entry: &Path) -> Self {
        Self {
            program: entry.join("go/bin/go"),
            toolchain: None,
        }
    }

    /// Starts Go as the right release, at the lowest priority.
    pub(crate) fn command(&self) -> Command {
        let mut command = tool("nice");
        command.args(["-n", "19"]).arg(&self.program);
        if let Some(toolchain) = self.toolchain {
            command.env("GOTOOLCHAIN", toolchain);
        }
        if self.program.is_absolute() {
            // The variable would name another installation.
            command.env_remove("GOROOT");
        }
        command
    }
}

/// A release of Go, for example 1.26.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Release {
    major: u32,
    minor: u32,
}

impl Release {
    /// Reads the output of `go env GOVERSION`: `go1.26.8`, `go1.27rc1`, `devel go1.28-a1b2c3d`.
    fn parse(text: &str) -> Option<Self> {
        let (major, rest) = text.split_once("go")?.1.split_once('.')?;
        let minor: String = rest.chars().take_while(char::is_ascii_digit).collect();
        Some(Self {
            major: major.parse().ok()?,
            minor: minor.parse().ok()?,
        })
    }
}

impl std::fmt::Display for Release {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}.{}", self.major, self.minor)
    }
}

/// The release of a Go program, if the program exists.
fn version_of(program: &Path) -> Option<Release> {
    let mut command = tool(program);
    // This folder has no `go.mod`. A `go.mod` could make Go download another release first.
    command.args(["env", "GOVERSION"]).current_dir("/");
    let output = command.stderr(Stdio::null()).output().ok()?;
    Release::parse(&String::from_utf8_lossy(&output.stdout))
}

/// Finds a Go that can download a module.
fn find_downloader() -> Option<PathBuf> {
    ["go", APT_PROGRAM]
        .map(PathBuf::from)
        .into_iter()
        .find(|program| version_of(program).is_some_and(|release| release >= FIRST_WITH_CHECKSUMS))
}

/// A Go release for one platform, as a Go module.
struct Module {
    platform: &'static str,
    /// Checksum of all names and contents, as in `go.sum`.
    sum: &'static str,
}

impl Module {
    fn for_this_machine() -> Option<Self> {
        let (platform, sum) = match std::env::consts::ARCH {
            "x86_64" => ("linux-amd64", "h1:ZOmGe1OnfREDMIdb1Qi4G9JSuDPBLGExZMQ4nis1RXM="),
            "aarch64" => ("linux-arm64", "h1:sYL/O6MqS68ML0kjsQ36WoYIpJqkw60TxizWUYUKQMc="),
            _ => return None,
        };
        Some(Self { platform, sum })
    }

    /// The cache entry of this release. Its folder `go` is a GOROOT.
    fn entry(&self, cache: &Path) -> Entry {
        Entry::new(cache, "go", &[EXACT.as_bytes(), self.sum.as_bytes()])
    }

    /// Downloads the release into `folder`/go. The user's `GOPROXY` and `GOSUMDB` apply.
    fn install(&self, downloader: &Path, folder: &Path, log: &Log) -> Result<()> {
        let modules = folder.join("modules");
        let name = format!("golang.org/toolchain@v0.0.1-{EXACT}.{}", self.platform);
        let mut command = tool(downloader);
        command
            .args(["mod", "download", "-json", &name])
            .current_dir(folder)
            .env("GOMODCACHE", &modules)
            // Without this flag, only root could remove the files. It also replaces the user's flags.
            .env("GOFLAGS", "-modcacherw");
        let output = log.capture(&mut command)?;
        let root = folder.join("go");
        fs::rename(self.check_download(&output)?, &root).context("cannot move the toolchain")?;
        fs::remove_dir_all(&modules).context("cannot remove the module cache")?;
        complete_installation(&root)
    }

    /// Checks the checksum in the output of `go mod download`, and gives the folder of the module.
    fn check_download(&self, output: &str) -> Result<PathBuf> {
        let answer: Value = serde_json::from_str(output).context("output of go mod download")?;
        let text = |field: &str| {
            answer
                .get(field)
                .and_then(Value::as_str)
                .with_context(|| format!("go mod download gave no {field}"))
        };
        let (dir, sum) = (PathBuf::from(text("Dir")?), text("Sum")?);
        if sum != self.sum {
            bail!(
                "{EXACT} for {} has the sum {sum}, not {}",
                self.platform,
                self.sum
            );
        }
        Ok(dir)
    }
}

/// Does the same as Go 1.21 after a download. A module has no execute bits, and no `go.mod` in its
/// subfolders.
fn complete_installation(root: &Path) -> Result<()> {
    for_each_file(&root.join("pkg/tool"), &mut make_executable)?;
    for_each_file(&root.join("bin"), &mut make_executable)?;
    for_each_file(&root.join("src"), &mut |file| {
        if file.file_name().is_some_and(|name| name == "_go.mod") {
            fs::copy(file, file.with_file_name("go.mod"))
                .with_context(|| format!("cannot copy {}", file.display()))?;
        }
        Ok(())
    })
}

fn make_executable(file: &Path) -> Result<()> {
    fs::set_permissions(file, Permissions::from_mode(0o755))
        .with_context(|| format!("cannot make {} executable", file.display()))
}

fn for_each_file(folder: &Path, act: &mut impl FnMut(&Path) -> Result<()>) -> Result<()> {
    for entry in fs::read_dir(folder).with_context(|| format!("cannot read {}", folder.display()))? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            for_each_file(&entry.path(), act)?;
        } else {
            act(&entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn release_is_read_from_go_version() {
        let release = |minor| Some(Release { major: 1, minor });
        assert_eq!(Release::parse("go1.26.8\n"), release(26));
        assert_eq!(Release::parse("go1.27rc1"), release(27));
        assert_eq!(Release::parse("devel go1.28-a1b2c3d Tue Nov 24"), release(28));
        assert_eq!(Release::parse("gccgo"), None);
        assert_eq!(Release::parse(""), None);
    }

    #[test]
    fn newer_go_switches_release_and_older_go_is_refused() {
        let toolchain = |minor| Go::on_path(Release { major: 1, minor }).map(|go| go.toolchain);
        assert_eq!(toolchain(19), None);
        assert_eq!(toolchain(20), None);
        assert_eq!(toolchain(21), Some(Some(EXACT)));
        assert_eq!(toolchain(26), Some(None));
        assert_eq!(toolchain(27), Some(Some(EXACT)));
        assert_eq!(Release::parse(EXACT), Some(RELEASE));
    }

    #[test]
    fn download_with_another_checksum_is_refused() {
        let module = Module {
            platform: "linux-amd64",
            sum: "h1:good",
        };
        let output =
            |sum: &str| format!("{{\"Dir\": \"/modules/toolchain\", \"Sum\": \"{sum}\", \"Info\": \"\"}}");
        assert_eq!(
            module.check_download(&output("h1:good")).unwrap(),
            Path::new("/modules/toolchain")
        );
        let error = module.check_download(&output("h1:bad")).unwrap_err().to_string();
        assert!(error.contains("h1:bad") && error.contains("h1:good"), "{error}");
        assert!(module.check_download("{\"Error\": \"no\"}").is_err());
    }

    #[test]
    fn downloaded_module_becomes_an_installation() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
        for file in [
            "bin/go",
            "pkg/tool/linux_amd64/compile",
            "src/_go.mod",
            "src/cmd/_go.mod",
            "src/a.go",
        ] {
            let path = root.join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, file).unwrap();
            fs::set_permissions(&path, Permissions::from_mode(0o444)).unwrap();
        }
        complete_installation(root).unwrap();
        let mode = |file: &str| fs::metadata(root.join(file)).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode("bin/go"), 0o755);
        assert_eq!(mode("pkg/tool/linux_amd64/compile"), 0o755);
        assert_eq!(mode("src/a.go"), 0o444);
        assert_eq!(
            fs::read_to_string(root.join("src/go.mod")).unwrap(),
            "src/_go.mod"
        );
        assert_eq!(
            fs::read_to_string(root.join("src/cmd/go.mod")).unwrap(),
            "src/cmd/_go.mod"
        );
    }
}
