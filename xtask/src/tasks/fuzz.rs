//! `cargo xtask fuzz`: searches with libFuzzer for bytes that break a rule of `tests/fuzz`. It works with the
//! stable compiler.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use clap::Args;
use xtask_options::Arch;

use crate::command::{cargo, run as run_command, tool};
use crate::host::workspace::Workspace;

/// Flags as cargo-fuzz sets them, but without a sanitizer. Sanitizers need a nightly compiler.
const COVERAGE: &str = "-Cpasses=sancov-module \
    -Cllvm-args=-sanitizer-coverage-level=4 \
    -Cllvm-args=-sanitizer-coverage-inline-8bit-counters \
    -Cllvm-args=-sanitizer-coverage-pc-table \
    -Cllvm-args=-sanitizer-coverage-trace-compares \
    --cfg=fuzzing";
/// Limits for the found inputs of one target, as they are part of the repository.
const MAX_FILES: usize = 40;
const MAX_BYTES: u64 = 40 * 1024;
/// File extension of the inputs that `--keep` added.
const FOUND: &str = "found";
/// An input that takes more seconds is a finding.
const MAX_SECONDS: u32 = 5;

#[derive(Args)]
pub(crate) struct Options {
    /// Name of a target in tests/fuzz/src/lib.rs; default: all targets, one after the other
    target: Option<String>,
    /// Minutes for each target
    #[arg(long, default_value_t = 1)]
    minutes: u32,
    /// Adds a small selection of the found inputs to tests/fuzz/corpus
    #[arg(long)]
    keep: bool,
}

/// Gives true if the fuzzer found nothing.
pub(crate) fn run(workspace: &Workspace, options: &Options) -> Result<bool> {
    let fuzzer = build(workspace)?;
    let corpora = workspace.root.join("tests/fuzz/corpus");
    let mut targets = Vec::new();
    for entry in fs::read_dir(&corpora).context("cannot read the corpora")? {
        targets.push(entry?.file_name().to_string_lossy().into_owned());
    }
    targets.sort_unstable();
    if let Some(name) = &options.target {
        if !targets.contains(name) {
            bail!(
                "there is no target {name}; the targets are {}",
                targets.join(", ")
            );
        }
        targets = vec![name.clone()];
    }
    let mut passed = true;
    for name in &targets {
        println!("== {name}");
        let target = Target {
            name,
            corpus: corpora.join(name),
            folder: workspace.target.join("fuzz").join(name),
        };
        passed &= target.fuzz(&fuzzer, options.minutes)?;
        if options.keep {
            target.keep(&fuzzer)?;
        }
    }
    Ok(passed)
}

/// Builds the fuzzer in a folder of its own. Its flags would make cargo compile everything else again.
fn build(workspace: &Workspace) -> Result<PathBuf> {
    let folder = workspace.target.join("fuzz/build");
    let mut build = cargo();
    build
        .args([
            "build",
            "--package=detector-fuzz",
            "--bin=fuzz",
            "--features=libfuzzer",
            "--profile=fuzz",
        ])
        // With an explicit target, cargo builds build scripts and macros without the flags in [`COVERAGE`].
        .arg(format!("--target={}", Arch::HOST.triple()))
        .arg("--target-dir")
        .arg(&folder)
        .env("RUSTFLAGS", COVERAGE)
        .current_dir(&workspace.root);
    run_command(&mut build).context("cannot build the fuzzer: it contains C++ and needs g++")?;
    Ok(folder.join(Arch::HOST.triple()).join("fuzz/fuzz"))
}

/// One target of the fuzzer.
struct Target<'a> {
    name: &'a str,
    /// Inputs in the repository.
    corpus: PathBuf,
    /// Inputs that this machine found, and findings.
    folder: PathBuf,
}

impl Target<'_> {
    fn fuzz(&self, fuzzer: &Path, minutes: u32) -> Result<bool> {
        let (seeds, found) = (self.create_folder("seeds")?, self.create_folder("corpus")?);
        let findings = self.create_folder("findings")?;
        let mut command = tool(fuzzer);
        command
            .env("FUZZ_TARGET", self.name)
            .env("FUZZ_SEEDS", &seeds)
            .arg(format!("-max_total_time={}", 60 * u64::from(minutes)))
            .args(["-max_len=4096", "-print_final_stats=1", "-rss_limit_mb=1024"])
            .arg(format!("-timeout={MAX_SECONDS}"))
            .arg(format!("-artifact_prefix={}/", findings.display()))
            .args([&found, &seeds, &self.corpus]);
        let status = command.status().context("cannot start the fuzzer")?;
        if !status.success() {
            println!(
                "{}: the fuzzer found an error ({status}): {}",
                self.name,
                findings.display()
            );
        }
        Ok(status.success())
    }

    /// Replaces the found inputs in the repository. libFuzzer selects a smallest set with the same coverage.
    /// A part of it within the limits is kept.
    fn keep(&self, fuzzer: &Path) -> Result<()> {
        let merged = self.create_folder("merged")?;
        fs::remove_dir_all(&merged)?;
        fs::create_dir(&merged)?;
        let mut command = tool(fuzzer);
        command
            .env("FUZZ_TARGET", self.name)
            .arg("-set_cover_merge=1")
            .args([&merged, &self.folder.join("corpus"), &self.corpus]);
        run_command(&mut command)?;
        let mut inputs = Vec::new();
        for entry in fs::read_dir(&merged)? {
            let path = entry?.path();
            inputs.push((fs::metadata(&path)?.len(), path));
        }
        inputs.sort();
        // Inputs with a name of their own show an earlier defect, so they stay.
        for entry in fs::read_dir(&self.corpus)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == FOUND) {
                fs::remove_file(path)?;
            }
        }
        // Takes inputs of all sizes, as short ones alone cover little code.
        let step = inputs.len().div_ceil(MAX_FILES).max(1);
        let mut left = MAX_BYTES;
        for (length, path) in inputs.into_iter().step_by(step) {
            let Some(remaining) = left.checked_sub(length) else {
                break;
            };
            left = remaining;
            let name = path.file_name().context("an input has no name")?;
            fs::copy(&path, self.corpus.join(name).with_extension(FOUND))?;
        }
        Ok(())
    }

    fn create_folder(&self, name: &str) -> Result<PathBuf> {
        let folder = self.folder.join(name);
        fs::create_dir_all(&folder).with_context(|| folder.display().to_string())?;
        Ok(folder)
    }
}
