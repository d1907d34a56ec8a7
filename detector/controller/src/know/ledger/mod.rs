//! The ledger: which steward works on which node, the budget, and the history of moves.

pub mod budget;
pub mod history;
pub(crate) mod history_store;
pub(crate) mod store;
