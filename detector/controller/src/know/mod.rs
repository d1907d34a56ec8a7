//! What this steward knows from its roster, its judge, its watches and its reads. A store decides nothing, and sends nothing.

pub mod cache;
pub(crate) mod group_wait;
pub mod ledger;
pub(crate) mod mesh;
pub(crate) mod nodes;
pub(crate) mod outage;
pub(crate) mod overlay;
pub(crate) mod pace;
pub(crate) mod priorities;
pub(crate) mod sick;
pub(crate) mod slices;
pub mod verdicts;
pub(crate) mod watches;
pub(crate) mod webhooks;
