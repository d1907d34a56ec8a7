//! Builds `deploy/Dockerfile` with buildah, and lets a node die in a cluster that runs this image.
//!
//! Tests pull no image. So the base is a minimal Debian 12 with this machine's Rust, in place of the official image of Rust.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use detector_lab::detector::NAMESPACE;
use detector_lab::failover::{Goal, Round, await_alive};
use detector_lab::helm::CHART;
use detector_lab::lab::{Lab, Launcher};
use detector_lab::options::{DetectorOptions, Options};
use detector_lab::pods::agent_status;
use detector_lab::progress::Progress;
use detector_lab::skip::skipped;
use detector_lab::wait::until;
use detector_lab::workload::deploy_nginx;
use detector_lab::{process, requirements};

const INSTALL: &str = "`cargo xtask test --all` installs it on Debian 12";
const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
const BASE: &str = "localhost/base:1";
const IMAGE: &str = "localhost/built:1";

/// The sources of Rust's library, below the directory of a toolchain.
const SOURCES: &str = "lib/rustlib/src";

const BUILD_LIMIT: Duration = Duration::from_mins(35);
const LIMIT: Duration = Duration::from_secs(180);

/// Fills the directory `$1` with Debian, the toolchain in `$2`, and the sources in `$3`. It gets this machine's settings for
/// downloads.
const MAKE_ROOT: &str = r#"
mmdebstrap --quiet --variant=apt --include=gcc,libc6-dev,ca-certificates \
  --setup-hook='copy-in /etc/apt/apt.conf.d /etc/apt' bookworm "$1"
cp /etc/ssl/certs/ca-certificates.crt "$1/etc/ssl/certs"
cp -R "$2/bin" "$2/lib" "$1/usr/local"
cp -RT "$3" "$1/usr/local/lib/rustlib/src"
"#;

/// Fills the directory `$1` with the busybox `$2`, and with a cargo whose product is the list of its arguments.
const MAKE_DOUBLE: &str = r#"
for name in mkdir mv rm sh; do install -D "$2" "$1/bin/$name"; done
printf '#!/bin/sh\nmkdir target; echo "$@" >/product; echo /product\n' >"$1/bin/cargo"
chmod +x "$1/bin/cargo"
"#;

fn run(command: &mut Command) -> Result<String> {
    process::die_with_parent(command);
    process::output(command, BUILD_LIMIT)
}

/// A buildah that keeps all its files in this directory. Its PID namespace ends the compilers if it is killed.
fn buildah(folder: &Path) -> Command {
    let mut buildah = Command::new("unshare");
    buildah.args(["--pid", "--kill-child", "--mount-proc", "buildah"]);
    buildah.arg("--storage-driver=vfs").env("TMPDIR", folder);
    buildah.arg("--root").arg(folder.join("storage"));
    buildah.arg("--runroot").arg(folder.join("run"));
    buildah
}

/// The component rust-src: that of the toolchain, or the same from conda-forge. None: there is no way to get it.
fn rust_sources(toolchain: &Path, folder: &Path) -> Result<Option<PathBuf>> {
    if toolchain.join(SOURCES).is_dir() {
        return Ok(Some(toolchain.join(SOURCES)));
    }
    let Some(micromamba) = requirements::find("micromamba") else {
        return Ok(None);
    };
    let version = run(Command::new("rustc").arg("--version"))?;
    let package = format!("rust-src={}", version.split(' ').nth(1).unwrap_or_default());
    let prefix = folder.join("sources");
    run(Command::new(micromamba)
        .args([
            "create",
            "--yes",
            "--override-channels",
            "--channel=conda-forge",
            &package,
            "--prefix",
        ])
        .arg(&prefix))?;
    Ok(Some(prefix.join(SOURCES)))
}

/// Makes [`BASE`] from the directory that this script fills.
fn make_base(folder: &Path, script: &str, arguments: &[&Path]) -> Result<()> {
    let root = folder.join("root");
    run(Command::new("sh")
        .args(["-ec", script, "sh"])
        .arg(&root)
        .args(arguments))?;
    run(buildah(folder).args(["from", "--name=base", "scratch"]))?;
    run(buildah(folder).args(["copy", "base"]).arg(&root).arg("/"))?;
    run(buildah(folder).args(["config", &format!("--env=PATH={}", requirements::PATH), "base"]))?;
    run(buildah(folder).args(["commit", "--rm", "base", BASE]))?;
    Ok(fs::remove_dir_all(root)?)
}

fn build(folder: &Path, options: &[&str]) -> Result<String> {
    run(buildah(folder)
        .args([
            "build",
            "--pull-never",
            "--isolation=chroot",
            "--file=deploy/Dockerfile",
        ])
        .args(options)
        .args([&format!("--build-arg=BASE={BASE}"), "."])
        .current_dir(REPOSITORY))
}

/// Builds [`IMAGE`], and returns its archive.
fn build_archive(folder: &Path) -> Result<PathBuf> {
    build(folder, &["--tag", IMAGE])?;
    let archive = folder.join("image.tar");
    run(buildah(folder).args([
        "push",
        IMAGE,
        &format!("docker-archive:{}:{IMAGE}", archive.display()),
    ]))?;
    Ok(archive)
}

/// Starts a lab with the detector of this checkout, and upgrades it to the image.
fn start(archive: &Path) -> Result<Lab> {
    let program = Path::new(env!("CARGO_BIN_EXE_lab"));
    let detector = DetectorOptions {
        chart: Some(vec!["mode=enforce".to_owned()]),
        ..DetectorOptions::new(&program.with_file_name("detector"), "lan", "enforce")
    };
    let options = Options::unique("dockerfile").with_detector(detector);
    let lab = Lab::up(
        &options,
        &Launcher::program(env!("CARGO_BIN_EXE_lab")),
        &mut Progress::terminal(),
    )?;
    lab.import(archive)?;
    let upgrade = [
        "upgrade",
        "node-failure-detector",
        CHART,
        "--reuse-values",
        "--wait",
    ];
    run(lab
        .helm_command()?
        .args(upgrade)
        .arg(format!("--set=image={IMAGE}")))?;
    until("all agents and stewards run the image", LIMIT, || {
        let path = "jsonpath={.items[*].status.containerStatuses[?(@.ready==true)].image}";
        let images = lab.kubectl(&["-n", NAMESPACE, "get", "pods", "-o", path])?;
        Ok(images.split_whitespace().eq([IMAGE; 6]))
    })?;
    Ok(lab)
}

/// The base exists only for this machine, so the build fails if it asks for emulation.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn each_platform_is_compiled_on_the_native_base() -> Result<()> {
    if requirements::find("buildah").is_none() {
        return skipped("buildah", INSTALL);
    }
    let folder = tempfile::tempdir()?;
    make_base(folder.path(), MAKE_DOUBLE, &[&requirements::busybox()?])?;
    for arch in ["amd64", "arm64"] {
        let files = folder.path().join(arch);
        let output = format!("--output={}", files.display());
        build(folder.path(), &[&format!("--platform=linux/{arch}"), &output])?;
        let arguments = fs::read_to_string(files.join("usr/local/bin/detector"))?;
        ensure!(arguments.ends_with(&format!(" --arch {arch}\n")), "{arguments}");
    }
    Ok(())
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn node_dies_under_the_image_of_the_dockerfile() -> Result<()> {
    if let Some(missing) = ["buildah", "mmdebstrap"]
        .into_iter()
        .find(|name| requirements::find(name).is_none())
    {
        return skipped(missing, INSTALL);
    }
    // The build needs some gigabytes, and /tmp may be small.
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let toolchain = PathBuf::from(run(Command::new("rustc").args(["--print", "sysroot"]))?.trim());
    let Some(sources) = rust_sources(&toolchain, folder.path())? else {
        return skipped("rust-src", "`rustup component add rust-src` installs it");
    };
    let mut progress = Progress::terminal();
    progress.stage("base image", |_| {
        make_base(folder.path(), MAKE_ROOT, &[&toolchain, &sources])
    })?;
    let archive = progress.stage("deploy/Dockerfile", |_| build_archive(folder.path()))?;

    let lab = start(&archive)?;
    deploy_nginx(&lab, LIMIT)?;
    await_alive(&lab, LIMIT)?;
    for host in lab.state()?.hosts {
        let status = agent_status(&lab, &host)?;
        let echo = status.get("echo_mode").and_then(|mode| mode.as_str());
        ensure!(
            matches!(echo, Some("tcx" | "clsact")),
            "no eBPF program answers: {status:#}"
        );
    }
    let found = Round::begin(&lab, "node-2")?.cut(Goal::Closed, LIMIT)?;
    let timeline = &found.timeline;
    eprintln!("{timeline:#?}");
    ensure!(
        timeline.pods > 0 && timeline.ready.is_some() && timeline.false_verdicts == 0,
        "{:#?}",
        found.entries
    );
    lab.down()
}
