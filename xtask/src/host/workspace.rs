//! The folders of this machine: the checkout, cargo's target folder, and the cache outside the checkout.

use std::env;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::Value;
use xtask_ebpf::cache;
use xtask_ebpf::linker::tools_folder;
use xtask_options::Arch;

use crate::command::{self, cargo};
use crate::host::steps::Steps;

/// The cargo profile of a build.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Profile {
    /// For tests, labs and demos.
    Dev,
    /// For deployments and benches.
    Release,
}

impl Profile {
    /// Name of its directory below that of a target.
    pub(crate) const fn directory(self) -> &'static str {
        match self {
            Self::Dev => "debug",
            Self::Release => "release",
        }
    }
}

/// The folders of this checkout and this user.
pub(crate) struct Workspace {
    /// Top level of the checkout.
    pub(crate) root: PathBuf,
    /// Cargo's target folder. `CARGO_TARGET_DIR` may move it out of the checkout.
    pub(crate) target: PathBuf,
    /// Builds and downloads that all checkouts share: `$DETECTOR_CACHE`, else
    /// `~/.cache/node-failure-detector`.
    pub(crate) cache: PathBuf,
}

impl Workspace {
    /// Reads the folders from `cargo metadata` and from the environment.
    pub(crate) fn find() -> Result<Self> {
        // `cargo run` sets this variable. A user who starts the binary does so inside the checkout.
        let package = env::var_os("CARGO_MANIFEST_DIR").map_or_else(|| PathBuf::from("."), PathBuf::from);
        let mut metadata = cargo();
        metadata
            .args(["metadata", "--no-deps", "--format-version=1"])
            .current_dir(package);
        let metadata: Value =
            serde_json::from_str(&command::capture(&mut metadata)?).context("output of cargo metadata")?;
        let folder = |field: &str| {
            let path = metadata.get(field).and_then(Value::as_str).map(PathBuf::from);
            path.with_context(|| format!("cargo metadata gave no {field}"))
        };
        Ok(Self {
            root: folder("workspace_root")?,
            target: folder("target_directory")?,
            cache: cache::folder()?,
        })
    }

    /// A subcommand of cargo that links statically, in the top directory. All builds and checks of xtask have these settings, so
    /// they share their dependencies.
    pub(crate) fn cargo(&self, subcommand: &str) -> Command {
        self.run_with(cargo(), subcommand)
    }

    /// The same with another cargo.
    pub(crate) fn run_with(&self, mut cargo: Command, subcommand: &str) -> Command {
        cargo
            .args([subcommand, "--config"])
            .arg(self.root.join(".cargo/static.toml"))
            .current_dir(&self.root);
        cargo
    }

    /// A task of this tool, as a user would start it.
    pub(crate) fn xtask(&self, task: &str) -> Command {
        let mut cargo = cargo();
        cargo.args(["xtask", task]).current_dir(&self.root);
        cargo
    }

    /// git in the top directory.
    pub(crate) fn git(&self) -> Command {
        let mut git = command::tool("git");
        git.current_dir(&self.root);
        git
    }

    /// The folder of the built kernel programs. `.cargo/static.toml` names the same folder.
    pub(crate) fn kernel_programs(&self) -> PathBuf {
        self.root.join("target/kernel-programs")
    }

    /// The folder of programs for this architecture: optimised ones, or those for tests, labs and demos.
    pub(crate) fn programs(&self, arch: Arch, profile: Profile) -> PathBuf {
        self.target.join(arch.triple()).join(profile.directory())
    }

    /// Steps that write their logs to `target/logs`.
    pub(crate) fn steps(&self) -> Result<Steps> {
        Steps::new(&self.target.join("logs"))
    }

    /// The folder of a tool in the cache. `key` contains all values that decide its content.
    pub(crate) fn tool(&self, key: &str) -> PathBuf {
        tools_folder(&self.cache).join(key)
    }
}
