//! The plain data that all other parts share: input and output, records, options and times.

pub mod api;
pub mod incident;
pub mod schedule;
pub(crate) mod settings;
pub(crate) mod sickness;
pub(crate) mod task;
