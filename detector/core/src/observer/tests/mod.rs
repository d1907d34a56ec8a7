//! Tests of the observer's rules. Each test shows one way in which a healthy host could be declared dead, and
//! that a rule prevents it.
#![expect(
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    reason = "a test with a wrong assumption may panic"
)]

mod ability;
mod addresses;
mod boots;
mod evidence;
mod harness;
mod limits;
mod losses;
mod stalls;
mod urgent;
