//! The eBPF programs of `lab up --network bypass`, a double of Cilium and of Calico's eBPF mode. The product does not
//! contain them. `tests/lab/src/network/bypass.rs` attaches them and fills their maps.
//!
//! ```text
//! socket ─▶ at_connect ─▶ pod's veth ─▶ from_pod ──redirect──▶ to_tunnel ─▶ VXLAN
//!                                          │  └▶ to no pod: the host's stack, with nftables
//!                                          ▼ a pod of this host
//!                         pod's veth ◀─ to_pod ◀──redirect── from_tunnel ◀─ VXLAN
//! ```
//!
//! The programs know only IPv4, and translate UDP in each packet. kube-proxy serves the NodePorts.
#![cfg_attr(target_arch = "bpf", no_std, no_main)]
#![expect(
    clippy::cast_possible_truncation,
    reason = "sizes, ports and results of helpers fit"
)]
#![expect(
    clippy::needless_pass_by_value,
    reason = "aya gives a program its context by value"
)]

// As in `detector-ebpf`, clippy checks these modules on the host, but they are never linked there.
#[cfg(any(target_arch = "bpf", clippy, doc))]
mod forward;
#[cfg(any(target_arch = "bpf", clippy, doc))]
mod services;

#[cfg(target_arch = "bpf")]
#[path = "../../../detector-ebpf/src/object.rs"]
mod object;

#[cfg(not(target_arch = "bpf"))]
fn main() {}
