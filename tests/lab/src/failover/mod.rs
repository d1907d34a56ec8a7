//! Cuts a node's power and records the consequences. The sources are the stewards (incident records), the API
//! server (watches), and a client of the pods. The demo shows such a run, the bench counts them, and the test
//! checks one.

pub mod add_ons;
pub mod all_in_one;
pub mod callers;
pub mod connections;
pub mod gap;
pub mod gate;
pub mod group;
pub mod networks;
pub mod production;
pub mod redis;
pub mod round;
pub mod sickness;
pub mod standstill;
pub mod stateful;
pub mod timeline;
pub mod watcher;

pub use round::{Goal, Round, await_alive};
pub use timeline::Timeline;
pub use watcher::Watcher;
