//! Parts of `lint` and `test`: the check of queries, and the runner of test programs.

pub(crate) mod queries;
pub(crate) mod runner;
pub(crate) mod skips;
pub(crate) mod tiers;
