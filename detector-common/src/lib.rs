//! Definitions that the kernel programs and userspace share.
//!
//! ```text
//!  bytes ─▶ packet ─▶ check ─▶ tag (siphash) ─▶ echo ─▶ state
//!            (wire)    (order of checks over `Tables`)   (words the agent reads)
//! ```
//!
//! All code here is `no_std`, uses only integers and calls no kernel helper. So [`check::respond`] can run in
//! three places: in the kernel program, in the simulation, and behind the agent's socket if no program could
//! be attached.
#![no_std]
#![cfg_attr(target_arch = "bpf", feature(asm_experimental_arch))]
#![forbid(unsafe_op_in_unsafe_fn)]
#![expect(
    clippy::cast_possible_truncation,
    reason = "fields are cut out of words, and kernel code cannot handle errors that never happen"
)]

pub mod bucket;
pub mod check;
pub mod count;
pub mod echo_route;
pub mod gate;
pub mod packet;
pub mod reject;
pub mod signal;
pub mod siphash;
pub mod state;
pub mod tcp;
pub mod word;
