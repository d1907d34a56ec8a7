//! `cargo xtask release`: builds all files of a release into one folder. A forge only has to sign and publish them.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use xtask_options::Arch;

use crate::builds::build;
use crate::builds::client;
use crate::builds::image;
use crate::builds::krew::{self, Archive, System};
use crate::builds::sbom;
use crate::command::{capture, tool};
use crate::host::steps::{Log, Steps};
use crate::host::workspace::{Profile, Workspace};

/// The version of all packages.
const VERSION: &str = env!("CARGO_PKG_VERSION");
const EXPECTED: Duration = Duration::from_secs(5);
const LICENCES: [&str; 3] = ["LICENSE-APACHE", "LICENSE-GPL2", "LICENSE-MIT"];

#[derive(Args)]
pub(crate) struct Options {
    /// Folder for the files, which must be empty; default: target/release-files
    #[arg(long, value_name = "FOLDER")]
    output: Option<PathBuf>,
    /// Architectures of the hosts; default: all
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [Arch::Amd64, Arch::Arm64], hide_default_value = true)]
    arch: Vec<Arch>,
    /// Tag of the release: `v` and the version in Cargo.toml
    #[arg(long, value_parser = parse_tag)]
    tag: Option<String>,
    /// Address of the repository on its forge. With it, the release also gets a manifest for krew
    #[arg(long, value_name = "URL")]
    repository: Option<String>,
    /// Target directory of a Mac, after `cargo build --release -p detector-client --target ARCH-apple-darwin` for each
    /// architecture. Without it, the release has no plugin for macOS
    #[arg(long, value_name = "DIRECTORY")]
    macos: Option<PathBuf>,
}

/// Refuses a tag that does not name the version of the packages.
fn parse_tag(tag: &str) -> Result<String, String> {
    let expected = format!("v{VERSION}");
    if tag == expected {
        return Ok(expected);
    }
    Err(format!(
        "Cargo.toml has version {VERSION}, so the tag must be {expected}; change the tag, or `version` in Cargo.toml"
    ))
}

/// Builds the files, and prints their folder.
#[expect(clippy::print_stdout, reason = "scripts read the path")]
pub(crate) fn run(workspace: &Workspace, options: &Options) -> Result<()> {
    let folder = match &options.output {
        Some(output) => output.clone(),
        None => workspace.target.join("release-files"),
    };
    create_empty(&folder)?;
    let steps = workspace.steps()?;
    let mut detectors = Vec::new();
    let mut archives = Vec::new();
    let mut pack = |program: &Path, system, arch| -> Result<()> {
        archives.push(steps.run("archive for kubectl", EXPECTED, |log| {
            archive(workspace, program, system, arch, &folder, log)
        })?);
        Ok(())
    };
    for &arch in &options.arch {
        if let Some(target) = &options.macos {
            let programs = target.join(format!("{}-apple-darwin/release", arch.rust()));
            pack(&programs.join(client::PROGRAM), System::MacOs, arch)?;
        }
        let programs = ["detector", client::PROGRAM];
        let detector = build::build_product(workspace, &steps, &programs, Profile::Release, arch)?;
        let name = format!("detector-linux-{}", arch.name());
        fs::copy(&detector, folder.join(&name)).with_context(|| format!("cannot write {name}"))?;
        pack(&detector.with_file_name(client::PROGRAM), System::Linux, arch)?;
        detectors.push(detector);
        if arch == Arch::Amd64 {
            let program = client::build_for_windows(workspace, &steps, Profile::Release)?;
            pack(&program, System::Windows, arch)?;
        }
    }
    if options.macos.is_none() {
        steps.print("This release has no plugin for macOS, because --macos was not given.");
    }
    image::write(workspace, &steps, &detectors, &folder.join("image.tar"))?;
    let mut time = tool("git");
    time.args(["show", "--no-patch", "--format=%ct", "HEAD"])
        .current_dir(&workspace.root);
    sbom::write(workspace, &steps, capture(&mut time)?.trim(), &folder)?;
    if let Some(repository) = &options.repository {
        let manifest = krew::manifest(repository, VERSION, &archives);
        fs::write(folder.join(krew::FILE), manifest)
            .with_context(|| format!("cannot write {}", krew::FILE))?;
    }
    write_checksums(&steps, &folder)?;
    println!("{}", folder.display());
    Ok(())
}

/// Creates the folder. A file of an earlier release must not get into this one.
fn create_empty(folder: &Path) -> Result<()> {
    fs::create_dir_all(folder).with_context(|| format!("cannot make {}", folder.display()))?;
    let mut files = fs::read_dir(folder).with_context(|| format!("cannot read {}", folder.display()))?;
    if files.next().is_some() {
        bail!(
            "{} is not empty: remove it, or choose another --output",
            folder.display()
        );
    }
    Ok(())
}

/// Writes the archive with the plugin of kubectl, and its licences.
fn archive(
    workspace: &Workspace,
    program: &Path,
    system: System,
    arch: Arch,
    folder: &Path,
    log: &Log,
) -> Result<Archive> {
    let name = format!("{}-{}-{}.tar.gz", client::PROGRAM, system.name(), arch.name());
    // A program from another job of a workflow is no longer executable.
    let copy = folder.join(system.program());
    fs::copy(program, &copy).with_context(|| format!("cannot copy {}", program.display()))?;
    fs::set_permissions(&copy, Permissions::from_mode(0o755))?;
    let mut tar = tool("tar");
    // Without times, owners and the mode of new files, the same commit gives the same bytes.
    tar.args([
        "--create",
        "--mtime=@0",
        "--owner=0",
        "--group=0",
        "--numeric-owner",
        "--mode=u=rwX,go=rX",
        "--use-compress-program=gzip -n",
    ])
    .arg("--file")
    .arg(folder.join(&name))
    .arg("--directory")
    .arg(folder)
    .arg(system.program())
    .arg("--directory")
    .arg(&workspace.root)
    .args(LICENCES);
    log.run(&mut tar)?;
    fs::remove_file(copy)?;
    let sums = log.capture(tool("sha256sum").arg(&name).current_dir(folder))?;
    let sha256 = sums.split_whitespace().next().unwrap_or_default().to_owned();
    ensure!(sha256.len() == 64, "sha256sum gave no checksum of {name}: {sums}");
    Ok(Archive {
        name,
        system,
        arch,
        sha256,
    })
}

/// Writes `SHA256SUMS` for all files. `sha256sum --check` reads it.
fn write_checksums(steps: &Steps, folder: &Path) -> Result<()> {
    let mut names = fs::read_dir(folder)?
        .map(|file| Ok(file?.file_name()))
        .collect::<Result<Vec<_>>>()?;
    names.sort_unstable();
    let mut sum = tool("sha256sum");
    sum.args(names).current_dir(folder);
    let sums = steps.run("checksums", EXPECTED, |log| log.capture(&mut sum))?;
    fs::write(folder.join("SHA256SUMS"), sums).context("cannot write SHA256SUMS")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{
        Arch, EXPECTED, System, VERSION, Workspace, archive, capture, create_empty, parse_tag, tool,
    };

    #[test]
    fn archive_has_an_executable_plugin_with_the_name_for_its_system() {
        let target = tempfile::tempdir().unwrap();
        let workspace = Workspace {
            root: concat!(env!("CARGO_MANIFEST_DIR"), "/..").into(),
            target: target.path().into(),
            cache: target.path().into(),
        };
        let (program, folder) = (target.path().join("program"), target.path().join("release"));
        fs::write(&program, "").unwrap();
        create_empty(&folder).unwrap();
        let steps = workspace.steps().unwrap();
        for (system, name, file) in [
            (
                System::MacOs,
                "kubectl-detector-darwin-amd64.tar.gz",
                " kubectl-detector",
            ),
            (
                System::Windows,
                "kubectl-detector-windows-amd64.tar.gz",
                " kubectl-detector.exe",
            ),
        ] {
            let pack = |log: &_| archive(&workspace, &program, system, Arch::Amd64, &folder, log);
            assert_eq!(steps.run("archive", EXPECTED, pack).unwrap().name, name);
            let list = capture(tool("tar").arg("-tvf").arg(folder.join(name))).unwrap();
            let first = list.lines().next().unwrap();
            assert!(first.starts_with("-rwxr-xr-x") && first.ends_with(file), "{list}");
        }
        assert_eq!(fs::read_dir(folder).unwrap().count(), 2);
    }

    #[test]
    fn tag_must_name_the_version() {
        assert!(parse_tag(&format!("v{VERSION}")).is_ok());
        for tag in [VERSION, "v99.0.0", ""] {
            let error = parse_tag(tag).unwrap_err();
            assert!(error.contains(VERSION) && error.contains("Cargo.toml"), "{error}");
        }
    }

    #[test]
    fn folder_with_files_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let output = folder.path().join("a/b");
        create_empty(&output).unwrap();
        create_empty(&output).unwrap();
        fs::write(output.join("old"), "").unwrap();
        let error = create_empty(&output).unwrap_err().to_string();
        assert!(error.contains("not empty"), "{error}");
    }
}
