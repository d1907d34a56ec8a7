//! The programs of Kubernetes that a lab runs: the compiled ones, or those of a release.

use std::path::PathBuf;

use anyhow::{Context, Result};
use rustix::process::{Signal, kill_process};
use serde::{Deserialize, Serialize};

use crate::components::ETCD;
use crate::{go_program, processes};

/// Paths of the programs in the cache.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Programs {
    /// `tests/control-plane`: one program with a subcommand for each component.
    Compiled(PathBuf),
    /// A release from conda-forge.
    Released {
        /// The directory with its components, kubectl and helm.
        bin: PathBuf,
        /// The compiled etcd.
        etcd: PathBuf,
    },
}

/// Whether this release of Kubernetes is installed, so that a lab can run it.
#[must_use]
pub fn has_kubernetes(version: &str) -> bool {
    Programs::find(Some(version)).is_ok()
}

impl Programs {
    /// The programs of this release. Without one, they are the compiled ones if this checkout has them, and else
    /// those of the release that xtask has downloaded in their place.
    pub(crate) fn find(release: Option<&str>) -> Result<Self> {
        let Some(version) = release else {
            let compiled = go_program::find(go_program::CONTROL_PLANE).map(Self::Compiled);
            return compiled.or_else(|_| {
                Ok(Self::Released {
                    bin: go_program::find(go_program::DEFAULT_RELEASE)?.join("bin"),
                    etcd: go_program::find(ETCD)?,
                })
            });
        };
        let find = |name: &str| {
            go_program::find(name).ok().with_context(|| {
                format!(
                    "Kubernetes {version} is not installed: `cargo xtask lab up --kubernetes {version}` \
                     installs it with micromamba, mamba or conda"
                )
            })
        };
        Ok(Self::Released {
            bin: find(&format!("kubernetes-{version}"))?.join("bin"),
            etcd: find(ETCD)?,
        })
    }

    /// The file that runs a component or kubectl, and the subcommand that it needs.
    pub(crate) fn command<'a>(&self, name: &'a str) -> (PathBuf, Option<&'a str>) {
        match self {
            Self::Compiled(program) => (program.clone(), Some(name)),
            Self::Released { etcd, .. } if name == ETCD => (etcd.clone(), None),
            Self::Released { bin, .. } => (bin.join(name), None),
        }
    }

    /// Signals the processes that run a component below the process `root`, and returns their number.
    pub fn signal(&self, root: u32, name: &str, signal: Signal) -> Result<usize> {
        let (program, subcommand) = self.command(name);
        let mut words = vec![program.display().to_string()];
        words.extend(subcommand.map(str::to_owned));
        let mut found = processes::tree(root)?;
        found.retain(|pid| processes::command_line(*pid).starts_with(&words));
        for pid in &found {
            kill_process(*pid, signal)?;
        }
        Ok(found.len())
    }

    /// The path of helm.
    pub(crate) fn helm(&self) -> Result<PathBuf> {
        match self {
            Self::Compiled(_) => go_program::find(go_program::HELM),
            Self::Released { bin, .. } => Ok(bin.join(go_program::HELM)),
        }
    }
}
