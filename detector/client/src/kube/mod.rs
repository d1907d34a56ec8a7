//! The commands that send their requests to any [`detector_support::operator::OperatorApi`]. [`plan`] also reads
//! [`saved_objects`].

#[cfg(test)]
pub(crate) mod answers;
pub mod give_back;
mod listed;
pub mod plan;
pub(crate) mod platform;
pub mod saved_objects;
