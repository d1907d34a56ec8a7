//! Kernel programs that answer probes, store the arrival times of echoes, and drop packets at a shut gate.
//!
//! ```text
//!  interface ─▶ xdp::echo_xdp (optional) ─▶ tc::echo ─▶ responder (over `Frame`) ─▶ detector_common::check ─▶ maps
//!                                              │            └ headers: read and reversed
//!                                              ├▶ probe: sent back as the echo
//!                                              ├▶ echo: arrival time stored, packet dropped
//!                                              └▶ other packet: unchanged, to the next program
//!
//!  packet that leaves ─▶ egress::gate ─▶ lease over? ─▶ passage (over `Outgoing`) ─▶ dropped, or to the next program
//! ```
//!
//! Responder, headers and passage are plain functions over bytes, and their tests run on the host. Only `tc`,
//! `xdp`, `egress` and `maps` call the kernel. These modules are compiled for BPF. On the host, clippy checks them, but
//! they are never linked, as aya-ebpf brings its own `memcpy`.
#![cfg_attr(target_arch = "bpf", no_std, no_main)]
#![expect(
    clippy::cast_possible_truncation,
    reason = "sizes and results of helpers fit; kernel code cannot report an error that never occurs"
)]

// On the host, only the tests call the responder.
#[cfg(any(target_arch = "bpf", clippy, doc, test))]
mod frame;
#[cfg(any(target_arch = "bpf", clippy, doc, test))]
mod headers;
#[cfg(any(target_arch = "bpf", clippy, doc, test))]
mod ip_headers;
#[cfg(any(target_arch = "bpf", clippy, doc, test))]
mod passage;
#[cfg(any(target_arch = "bpf", clippy, doc, test))]
mod responder;

#[cfg(any(target_arch = "bpf", clippy, doc))]
mod egress;
#[cfg(any(target_arch = "bpf", clippy, doc))]
mod maps;
#[cfg(any(target_arch = "bpf", clippy, doc))]
mod tc;
#[cfg(any(target_arch = "bpf", clippy, doc))]
mod xdp;

#[cfg(target_arch = "bpf")]
mod object;

#[cfg(not(target_arch = "bpf"))]
fn main() {}
