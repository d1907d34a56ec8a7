//! Guests: other kernels under QEMU. They run the programs of this checkout, and send a result for each
//! check.
//!
//! ```text
//! debian ─▶ kernel (vmlinuz, modules: from the cache) ─┐
//! programs and their libraries ─▶ rootfs ─▶ archive ───┼─▶ guest (QEMU) ─▶ results ─▶ table
//! plan (what init does: modules, steps) ───────────────┘       └─ guest_init, in the guest
//! ```
//! A guest has only the networks and disks that it is given. It has a deadline, and its console is kept.
#![expect(
    clippy::disallowed_methods,
    reason = "this test harness does IO: it uses clocks, processes and files"
)]

// The kernels that guests boot.
mod debian;
pub mod kernel;
mod modules;

// The files and the plan of a guest.
mod archive;
pub mod plan;
pub mod rootfs;

// Running guests, and their results.
pub mod cluster;
mod gate;
pub mod guest;
pub mod machine;
pub mod matrix;
pub mod mesh;
pub mod results;
mod scene;
pub mod signal_programs;
pub mod signals;
pub mod softirq;
pub mod table;

// The commands of the program `guests`.
pub mod command;
