//! A test double of the API server, for the unit tests and for the simulation in tests/sim. Other crates get it with
//! the feature `double`.
//!
//! ```text
//!  Request ─▶ Faults (slow, hang, fail) ─▶ TryEnd (time limit) ─▶ ApiServer ─▶ Outcome, watch events
//! ```
//!
//! The double works on calls, not on HTTP, and it has neither a clock nor controllers. Its user schedules what a
//! [`TryEnd`] says, and does the work of the controllers.

mod faults;
mod server;
mod try_end;

#[cfg(test)]
mod tests;

pub use faults::{Access, ApiFault, Effect, Faults, Resource, Verb};
pub use server::{ApiServer, Namespace, key};
pub use try_end::TryEnd;
