//! Tests of the channels between two peers. The wire between them may lose, delay, repeat and change
//! datagrams.

#![expect(clippy::indexing_slicing, reason = "a test may panic")]

mod attacks;
mod delivery;
mod pair;
mod random_faults;
mod restart;
