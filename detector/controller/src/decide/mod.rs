//! What becomes of each pod. These functions only look at facts, so stewards, `plan` and rehearsals share them.

pub mod action;
pub(crate) mod candidates;
pub(crate) mod coverage;
pub(crate) mod moves;
pub(crate) mod owner;
pub mod policy;
pub(crate) mod release;
pub(crate) mod release_request;
pub mod room;
pub(crate) mod surplus;
pub(crate) mod survey;
pub(crate) mod volumes;
