//! What this steward knows from its watches and its judge. A store decides nothing.

pub(super) mod nodes;
pub(super) mod outage;
pub(super) mod pace;
pub(super) mod sick;
pub(super) mod slices;
pub(super) mod stragglers;
pub mod verdicts;
pub(crate) mod watches;
pub(super) mod webhooks;
