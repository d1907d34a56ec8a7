//! The rules that only look for pods about which somebody must be told.

pub(crate) mod overdue_deletes;
pub(crate) mod unreplaced_pods;
