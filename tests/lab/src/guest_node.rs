//! Everything that a guest needs to be a node of a lab. The caller boots the guests, see
//! [`crate::options::Options::guests`].

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::lab::Lab;
use crate::libraries::libraries;
use crate::requirements::{PATH, cni_folder};
use crate::supervisor::Setup;
use crate::topology::{Host, on_lan};

/// Programs that a node runs, in addition to those in [`files`].
pub const TOOLS: [&str; 9] = [
    "busybox",
    "containerd",
    "containerd-shim-runc-v2",
    "ctr",
    "ip",
    "mount",
    "nft",
    "runc",
    "umount",
];

/// Go programs collect garbage at four times the live memory, and not at twice. An emulated processor is slow, and a
/// guest has memory left.
const GOGC: u32 = 300;

/// Files and folders of this machine that a node needs at the same paths.
///
/// # Errors
/// Fails if the lab has ended.
pub fn files(lab: &Lab) -> Result<Vec<PathBuf>> {
    let layout = lab.layout();
    let setup: Setup = serde_json::from_slice(&fs::read(layout.options())?)?;
    let mut files: Vec<_> = setup.images.into_iter().map(|(_, archive)| archive).collect();
    let programs = BTreeSet::from(["kubelet", "kube-proxy"].map(|name| setup.programs.command(name).0));
    for program in programs {
        files.extend(libraries(&program)?.into_iter().map(PathBuf::from));
        files.push(program);
    }
    files.extend([layout.pki(), cni_folder()?.into()]);
    files.extend(["config", "kubeconfig", "resolv.conf"].map(|name| layout.root().join(name)));
    Ok(files)
}

/// A shell script that sets up the network of a guest, and then becomes the same init as that of other nodes.
/// `program` is the program `lab`. The network card is `eth0`.
///
/// # Errors
/// Fails if the lab has ended.
pub fn start_script(lab: &Lab, host: Host, program: &Path) -> Result<String> {
    let setup: Setup = serde_json::from_slice(&fs::read(lab.layout().options())?)?;
    let mut script = format!(
        "set -e\n\
         export PATH={PATH} GOGC={GOGC}\n\
         ip link set lo up\n\
         ip addr add {} dev eth0\n\
         ip link set eth0 up\n",
        on_lan(host.address())
    );
    for (destination, gateway) in host.routes(setup.options.stack, setup.options.nodes()) {
        writeln!(script, "ip route add {destination} via {gateway}")?;
    }
    // Without systemd, nothing has enabled the controllers for the groups of pods.
    write!(
        script,
        "echo 1 >/proc/sys/net/ipv4/ip_forward\n\
         cd /sys/fs/cgroup\n\
         for name in $(cat cgroup.controllers); do echo +$name >cgroup.subtree_control; done\n\
         cd /\n\
         exec {} lab init {}\n",
        program.display(),
        lab.layout().config(&host.name()).join("host.json").display()
    )?;
    Ok(script)
}
