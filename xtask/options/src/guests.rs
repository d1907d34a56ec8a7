//! Options that select the checks in guests with other kernels.

use clap::Args;

use crate::{Arch, CLUSTER_KERNEL, GATE_KERNEL, KERNELS, SCENES};

/// Boots guests with other kernels and runs checks in them.
#[derive(Debug, Clone, Args)]
pub struct GuestOptions {
    /// Boots only this kernel (may be repeated); default: 5.10, 6.1 and newest, or all with --whole
    #[arg(long = "kernel", value_name = "V", value_parser = KERNELS)]
    pub kernels: Vec<String>,
    /// Runs only this scene (may be repeated)
    #[arg(long = "scene", value_name = "NAME", value_parser = SCENES)]
    pub scenes: Vec<String>,
    /// Runs all checks of the echo; default: only those whose result may depend on the kernel
    #[arg(long)]
    pub whole: bool,
    /// Architecture of the guests; arm64 needs --scene echo
    #[arg(long, value_enum, default_value_t = Arch::Amd64, requires_if("arm64", "scenes"))]
    pub arch: Arch,
}

impl GuestOptions {
    /// Whether the cluster of `tests/vagrant` runs. It runs only if its name is given, and has only one kernel.
    #[must_use]
    pub fn has_cluster(&self) -> bool {
        self.names("cluster", CLUSTER_KERNEL)
    }

    /// The same for the guest that reboots in several ways.
    #[must_use]
    pub fn has_systemd(&self) -> bool {
        self.names("systemd", CLUSTER_KERNEL)
    }

    /// The same for the guest that turns sick.
    #[must_use]
    pub fn has_sick_node(&self) -> bool {
        self.names("sick", CLUSTER_KERNEL)
    }

    /// The same for the guest with a gate, which joins a lab.
    #[must_use]
    pub fn has_gate(&self) -> bool {
        self.names("gate", GATE_KERNEL)
    }

    fn names(&self, scene: &str, kernel: &str) -> bool {
        self.scenes.iter().any(|named| named == scene)
            && (self.kernels.is_empty() || self.kernels.iter().any(|named| named == kernel))
    }
}
