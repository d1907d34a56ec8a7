//! How this steward writes. The [`queue`] decides when a call is repeated, and the [`writer`] when each try starts.

pub(crate) mod agent_lists;
pub(crate) mod queue;
pub mod writer;
