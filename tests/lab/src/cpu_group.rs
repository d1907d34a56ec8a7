//! A cgroup of the cpu controller of version 1. Benches use it to starve agents, and tests to favour a remediation.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::cgroup::CPU;
use crate::layout::Layout;

/// Default share of a group.
pub(crate) const DEFAULT_SHARES: u32 = 1024;
/// Smallest share that the kernel accepts.
pub(crate) const MIN_SHARES: u32 = 2;
/// 64 times the share of an ordinary group.
pub(crate) const LARGE_SHARES: u32 = 65_536;
/// The CPU request of a steward in the chart, in millicores.
pub(crate) const STEWARD_REQUEST: u32 = 50;

/// A group of a lab or a mesh. The sweeper removes it when its processes are gone.
#[derive(Debug, Clone)]
pub(crate) struct CpuGroup {
    path: PathBuf,
}

impl CpuGroup {
    /// Whether this machine has the controller in version 1.
    pub(crate) fn is_available() -> bool {
        Path::new(CPU).join("cpu.shares").exists()
    }

    /// The group with this name, without creating it. The group of a host's pods has the name of the host.
    pub(crate) fn named(layout: &Layout, name: &str) -> Self {
        let path = Path::new(CPU).join(layout.cgroup(name));
        Self { path }
    }

    /// Whether the group was created, and not removed since.
    pub(crate) fn exists(&self) -> bool {
        self.path.exists()
    }

    /// Creates a group with this share of the processors.
    pub(crate) fn create(layout: &Layout, name: &str, shares: u32) -> Result<Self> {
        let group = Self::named(layout, name);
        let path = &group.path;
        fs::create_dir(path).with_context(|| format!("{} (cgroup version 1 is needed)", path.display()))?;
        group.set_shares(shares)?;
        Ok(group)
    }

    /// Creates a group with the share that a kubelet gives this CPU request, unless an earlier boot has.
    pub(crate) fn of_request(layout: &Layout, name: &str, millicores: u32) -> Result<Self> {
        let group = Self::named(layout, name);
        if group.exists() {
            return Ok(group);
        }
        Self::create(layout, name, millicores * DEFAULT_SHARES / 1_000)
    }

    /// Changes the share of the group.
    pub(crate) fn set_shares(&self, shares: u32) -> Result<()> {
        let path = self.path.join("cpu.shares");
        fs::write(&path, shares.to_string()).with_context(|| format!("{} = {shares}", path.display()))
    }

    /// Opens the list of the group's processes. A process can join the group by it.
    pub(crate) fn processes(&self) -> Result<File> {
        let path = self.path.join("cgroup.procs");
        fs::OpenOptions::new()
            .write(true)
            .open(&path)
            .with_context(|| format!("opening {}", path.display()))
    }
}
