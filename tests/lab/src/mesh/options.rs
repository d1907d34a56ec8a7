//! Options of a mesh.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};

use super::identity::{Family, MAX_NODES};
use super::relay::Delay;
use crate::lab::Launcher;

/// Size and parts of a mesh.
#[derive(Debug, Clone)]
pub struct MeshOptions {
    /// Name of the mesh, unique on this machine: 1 to 24 of a-z, 0-9 and hyphens.
    pub name: String,
    /// Number of agents, 2 to 200. There are always three stewards.
    pub nodes: u8,
    /// The detector. The mesh copies it, so that a later build changes nothing.
    pub detector: PathBuf,
    /// The program `lab`, which becomes the first process of each host.
    pub launcher: Launcher,
    /// IP version of the addresses.
    pub family: Family,
    /// `--echo` of every agent.
    pub echo: String,
    /// `--kubelet-healthz` of every agent.
    pub kubelet_healthz: String,
    /// `--profile` of every agent and steward.
    pub profile: String,
    /// Whether agents and stewards have real-time threads.
    pub realtime: bool,
    /// Delay between every two hosts, in each direction.
    pub delay: Option<Delay>,
    /// Agents' hosts that another program boots, in guests. The mesh creates their keys and names them in the
    /// roster.
    pub external: Vec<String>,
    /// Folder with the hosts' disks. `None` means that the disks are removed with the mesh.
    pub disks: Option<PathBuf>,
    /// Whether all agents share a cpu cgroup, in which they can be starved. If the kernel has RT_GROUP_SCHED,
    /// it refuses SCHED_FIFO there.
    pub has_cpu_group: bool,
    /// A CPU request in millicores. Each agent then has a cgroup of its own with that weight, and so has each steward, with at
    /// least the chart's request. Busy loops share the weight of all CPUs.
    pub request: Option<u32>,
    /// Features that some agents and stewards lack, by host.
    pub missing_features: BTreeMap<String, MissingFeature>,
}

/// A feature that an agent or a steward lacks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MissingFeature {
    /// Words before its command line. They name a program that takes the feature away and then runs the
    /// command line.
    pub before: Vec<String>,
    /// Flags after its command line.
    pub flags: Vec<String>,
}

impl MissingFeature {
    /// Takes away capabilities, by their names in setpriv.
    #[must_use]
    pub fn of_capabilities(names: &[&str]) -> Self {
        let list: Vec<String> = names.iter().map(|name| format!("-{name}")).collect();
        Self {
            before: vec!["setpriv".to_owned(), format!("--bounding-set={}", list.join(","))],
            flags: Vec::new(),
        }
    }

    /// Runs a shell command first, which takes something away in the mount namespace of the host.
    #[must_use]
    pub fn after(command: &str) -> Self {
        let script = format!("{command} && exec \"$0\" \"$@\"");
        Self {
            before: vec!["sh".to_owned(), "-c".to_owned(), script],
            flags: Vec::new(),
        }
    }

    /// Adds flags that ask for something that the host does not have.
    #[must_use]
    pub fn by_flags(flags: &[&str]) -> Self {
        Self {
            before: Vec::new(),
            flags: flags.iter().map(|flag| (*flag).to_owned()).collect(),
        }
    }
}

impl MeshOptions {
    /// A mesh with nine agents, IPv4 and the detector's defaults.
    #[must_use]
    pub fn new(name: &str, detector: PathBuf, launcher: Launcher) -> Self {
        Self {
            name: format!("{name}-{}", std::process::id()),
            nodes: 9,
            detector,
            launcher,
            family: Family::V4,
            echo: "auto".to_owned(),
            kubelet_healthz: "off".to_owned(),
            profile: "lan".to_owned(),
            realtime: true,
            delay: None,
            external: Vec::new(),
            disks: None,
            has_cpu_group: false,
            request: None,
            missing_features: BTreeMap::new(),
        }
    }

    /// A mesh for a test. `lab` is the path of the program `lab`. `cargo xtask test` builds the detector
    /// beside it.
    pub fn for_test(nodes: u8, lab: &str) -> Result<Self> {
        let detector = std::env::var_os("DETECTOR_BIN")
            .map(PathBuf::from)
            .unwrap_or_else(|| Path::new(lab).with_file_name("detector"));
        ensure!(
            detector.is_file(),
            "{}: `cargo xtask test` builds it",
            detector.display()
        );
        let options = Self {
            nodes,
            ..Self::new("test", detector, Launcher::program(lab))
        };
        if std::env::var_os("DETECTOR_GUEST").is_none() {
            return Ok(options);
        }
        // An emulated guest is slow, so its meshes use a profile with longer slots. It has one processor. Real-time threads
        // of a whole mesh would leave no time for the threads that answer questions.
        Ok(Self {
            profile: "wan".to_owned(),
            realtime: false,
            ..options
        })
    }

    /// Checks that these options are allowed.
    pub(super) fn check(&self) -> Result<()> {
        if !(2..=MAX_NODES).contains(&self.nodes) {
            bail!("nodes {}: 2 to {MAX_NODES} are allowed", self.nodes);
        }
        if !self.detector.is_file() {
            bail!(
                "{} does not exist: `cargo xtask build` builds it",
                self.detector.display()
            );
        }
        Ok(())
    }
}
