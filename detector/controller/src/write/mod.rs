//! How a write reaches the API server. The [`queue`] decides when it is repeated, and the [`writer`] when each try starts.

pub(crate) mod queue;
pub mod writer;
