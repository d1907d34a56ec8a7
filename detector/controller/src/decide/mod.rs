//! What becomes of each pod. These functions only look at facts, so stewards, `plan` and rehearsals share them.

pub mod action;
pub(crate) mod candidates;
pub mod policy;
