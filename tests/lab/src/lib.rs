//! Builds labs: clusters in network namespaces, with certificates, images and a real control plane.
//!
//! ```text
//! command ─▶ lab ──starts──▶ supervisor ──┬─ components: etcd, API server, controllers   (in the hub's network)
//!   │         │  (JSON over a unix socket)├─ machine: init ─▶ containerd, kubelet, kube-proxy ─▶ pods
//!   │         └─ cache: go_program, images             └─ one a host, in namespaces of its own
//!   └─ client: a hundred requests a second through the NodePorts
//! ```
//! All processes of a lab are children of the supervisor and die with it. Open descriptors hold the namespaces,
//! which end with the processes that hold them. The sweeper outlives the supervisor and removes cgroups and
//! files.
#![expect(clippy::disallowed_methods, reason = "labs use clocks, threads and processes")]

// Building blocks.
mod bridge_port;
pub mod certificates;
pub mod cgroup;
mod cpu_group;
pub mod debian;
mod incident_file;
pub mod kubeconfig;
pub mod libraries;
pub mod link;
pub mod moment;
pub mod mounts;
pub mod netns;
pub mod power;
pub mod proc;
pub mod process;
pub mod processes;
pub mod progress;
pub mod requirements;
pub mod service;
mod signals;
pub mod sweeper;
pub mod uplink;
pub mod wait;

// Labs for the echo.
pub mod bpf;
pub mod echo;
pub mod frames;

// Programs and images that are built once.
pub mod cache;
mod go_program;
pub mod helm;
pub mod images;

// Parts of a lab.
mod components;
pub mod detector;
pub mod init;
pub mod kubeadm;
pub mod layout;
pub mod machine;
pub mod network;
pub mod options;
pub mod pods;
pub mod topology;

// A lab without Kubernetes: agents and stewards on a static roster.
pub mod mesh;

// Measurements.
pub mod ballast;
pub mod bench;
pub mod demo;
pub mod stalls;

// Control of a lab.
pub mod add_on;
pub mod api;
pub mod audit;
pub mod client;
pub mod command;
pub mod control;
pub mod database;
pub mod failover;
pub mod firewall;
pub mod lab;
mod prometheus;
pub mod storage;
mod supervisor;
pub mod webhook;
pub mod workload;

pub use detector_test_support::skip;
