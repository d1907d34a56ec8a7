//! Nodes like those of users: guests with Debian 12, systemd, cgroup v2, AppArmor, containerd and kubeadm.
//! `tests/vagrant/provision.sh` sets up each of them.
//!
//! In [`vagrant`], the whole cluster is emulated. That is too slow for many faults in a row, so in [`systemd`] and [`sick`], one
//! guest joins a lab.

pub(crate) mod connections;
mod disk;
mod ipvs;
mod node;
pub mod sick;
pub mod systemd;
mod trials;
pub mod vagrant;

use std::path::PathBuf;
use std::time::Duration;

const PROVISION: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../vagrant/provision.sh");

/// Time limit of each step. An emulated node needs a minute until it is Ready.
const LIMIT: Duration = Duration::from_secs(420);

/// The programs of this checkout that the guests run.
#[derive(Debug)]
pub struct Programs {
    /// First process of the guests that have no systemd.
    pub init: PathBuf,
    /// The detector.
    pub detector: PathBuf,
    /// The program `lab`.
    pub lab: PathBuf,
}
