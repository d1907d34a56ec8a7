//! Tests of the kernel program on real interfaces. A subject and its observer are in namespaces of their
//! own, on a bridge. The observer sends probes to the subject.
//!
//! Guests run all tests that are not slow. So a test is slow if kernels cannot differ in it, as with routes, queues and neighbours.
#![expect(
    clippy::disallowed_methods,
    reason = "these tests do IO: they wait, and read clocks"
)]

mod agent;
mod answers;
mod busy_host;
mod bypass;
mod carrier;
mod checks;
mod congestion;
mod fallback;
mod faults;
mod gate;
mod hooks;
mod interface_problems;
mod interfaces;
mod ipsec;
mod many_pods;
mod merged;
mod mtu;
mod neighbours;
mod net;
mod netlink;
mod pins;
mod redraws;
mod refusals;
mod resets;
mod routed;
mod signals;
mod softirqs;
mod tunnels;
mod untouched;
mod vlan;
mod wire;
mod xdp;
