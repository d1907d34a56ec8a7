//! The rules that give a node its pods and its traffic back. They need no ledger entry.

pub(super) mod handover_steps;
pub(crate) mod handovers;
pub(crate) mod rebalance;
pub(crate) mod restore;
mod settlement;
mod surplus;
