//! The programs of Kubernetes that a lab runs: the compiled ones, or those of a release.

use std::path::PathBuf;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use crate::components::ETCD;
use crate::go_program;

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
    /// The programs of this release, or else the compiled ones.
    pub(crate) fn find(release: Option<&str>) -> Result<Self> {
        let Some(version) = release else {
            return go_program::find(go_program::CONTROL_PLANE).map(Self::Compiled);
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

    /// The path of helm.
    pub(crate) fn helm(&self) -> Result<PathBuf> {
        match self {
            Self::Compiled(_) => go_program::find(go_program::HELM),
            Self::Released { bin, .. } => Ok(bin.join(go_program::HELM)),
        }
    }
}
