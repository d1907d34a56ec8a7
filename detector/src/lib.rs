//! Everything that agents and stewards do outside the pure state machines: kernel, sockets, disk, API servers.
//!
//! [`detector_core`] and [`detector_controller`] decide. This crate reads clocks, loads kernel programs, and executes commands.
//! The library is internal to this repository: users rely on the binary, its configuration, its outputs and its
//! Kubernetes objects. The binary also offers the commands of [`detector_client`], which no agent or steward uses.
//!
//! | module | reaches |
//! |---|---|
//! | [`cli`] | nothing: it turns options into a configuration |
//! | [`clock`] | clocks, boot id, random numbers |
//! | [`datapath`] | kernel programs that answer probes, their maps and pins |
//! | [`disk`] | the state directory: key, copy of the roster, incidents; the file of a static roster |
//! | [`doctor`] | the whole host, for `detector doctor` |
//! | [`gate`] | the host behind a gate: its devices, its cgroup, its reboot |
//! | [`host`] | services, processes and mounts of the host, and the log of its kernel |
//! | [`kube`] | the API servers |
//! | [`mailbox`] | the queues between threads |
//! | [`memory`] | the memory of the process: locked pages, pages that only the start needed |
//! | [`metrics`] | the clients of its HTTP server: Prometheus metrics |
//! | [`netlink`] | interfaces, routes and packet filter of the host, by netlink |
//! | [`realtime`] | the mesh socket and the real-time threads |
//! | [`refusals`] | the packet filter: connections to dead pods |
//! | [`signals`] | programs at functions of the kernel |
//! | [`softirq`] | softirqs of the kernel: an experiment, canaries, the scheduling of threads |
//! | [`status`] | the Unix socket of `detector status` |
//! | [`thread`] | the scheduling of real-time threads |

pub mod cli;
pub mod clock;
pub mod datapath;
pub mod disk;
pub mod doctor;
pub mod gate;
pub mod host;
pub mod kube;
pub mod mailbox;
pub mod memory;
pub mod metrics;
pub mod netlink;
pub mod realtime;
pub mod refusals;
pub mod signals;
pub mod softirq;
pub mod status;
pub mod thread;
