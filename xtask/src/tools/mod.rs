//! Others' programs and the eBPF programs: how each is installed or built, and which purpose needs which.

pub(crate) mod add_ons;
pub(crate) mod control_plane;
pub(crate) mod crates;
pub(crate) mod csi_driver;
pub(crate) mod deny;
pub(crate) mod ebpf;
pub(crate) mod go;
pub(crate) mod go_clients;
pub(crate) mod go_program;
pub(crate) mod helm;
pub(crate) mod kubernetes;
pub(crate) mod linker;
pub(crate) mod networks;
pub(crate) mod setup;
