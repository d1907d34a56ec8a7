//! Health of this host's own parts, and the reason why its agent must end.
//!
//! ```text
//!  interfaces, services, pids, pod_checks, storage ──HostProblem──▶ problems ─▶ conditions and Events, and bits for the mesh
//!  log_rules, user_rules, disk_checks, hung_disk ───┘
//!  kubelet (its healthz) ─────────────────────────────────────────▶ a bit for the mesh
//! ```
//!
//! [`rules`] lists all problems. These modules do IO: [`hung_disk`], [`kernel_log`], [`kubelet`], [`mounts::live`], [`processes`], [`systemd`], and
//! [`disk_checks`] with [`ipamd`], [`pstore`] and [`xfs`].

use std::fmt;

pub mod cpu_weight;
pub mod disk_checks;
pub mod hung_disk;
pub mod interfaces;
pub mod ipamd;
pub mod kernel_log;
pub mod kubelet;
pub mod log_rules;
pub mod mounts;
pub mod pids;
pub mod platform;
pub mod pod_checks;
pub mod problems;
pub mod processes;
pub mod pstore;
pub mod rules;
pub mod saved_log;
pub mod services;
pub mod shutdown;
pub mod storage;
pub mod systemd;
pub mod user_rules;
pub mod xfs;

/// A process, as the kernel names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    /// Its ID in the first PID namespace.
    pub number: u32,
    /// The first 15 bytes of its name.
    pub name: String,
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.name, self.number)
    }
}
