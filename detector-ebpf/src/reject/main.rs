//! eBPF programs that answer in place of dead pods, on hosts whose network plugin bypasses nftables.
//!
//! ```text
//!  pod ─▶ plugin (translates a Service) ─▶ egress of a tunnel or uplink: `reject` ─▶ other packets go on
//!                                                                          │ to a dead pod: turned into the answer
//!  pod ◀─ plugin (translates it back) ◀─── ingress of the same one: `heard` ◀┘
//!                                                                     └ a real packet of the pod ends its rejection
//! ```
//!
//! The answer arrives like a packet of the pod, so the programs need not know how the plugin translates addresses.
//!
//! The program `reenter` is for the other hosts: it serves their redraws.
#![cfg_attr(target_arch = "bpf", no_std, no_main)]
#![cfg_attr(
    any(target_arch = "bpf", clippy),
    expect(
        clippy::cast_possible_truncation,
        reason = "sizes and results of helpers fit; kernel code cannot report an error that never occurs"
    )
)]

#[cfg(any(target_arch = "bpf", clippy, doc))]
mod answer;
#[cfg(any(target_arch = "bpf", clippy, doc))]
mod ip;
#[cfg(any(target_arch = "bpf", clippy, doc))]
#[path = "../ip_headers.rs"]
mod ip_headers;
#[cfg(any(target_arch = "bpf", clippy, doc))]
mod programs;
#[cfg(any(target_arch = "bpf", clippy, doc))]
mod reenter;
#[cfg(any(target_arch = "bpf", clippy, doc))]
mod tunnel;

#[cfg(target_arch = "bpf")]
#[path = "../object.rs"]
mod object;

#[cfg(not(target_arch = "bpf"))]
fn main() {}
