//! The decisions of the detector, without IO.
//!
//! ```text
//!  echoes ──▶ observer ──▶ control ──▶ wire ──▶ control ──▶ judge ──▶ remediation ──▶ calls to Kubernetes
//!             (agent: one on each node, sealed)           (steward: three, pure steps)
//! ```
//!
//! Every module is a state machine or plain data. Bytes, events and `now` go in, commands come out. The crate
//! `detector` runs them with real clocks, sockets and API servers. The simulation and the fuzzers run the
//! same code.

// Words that every module uses.
pub mod identity;
pub mod names;
pub mod profile;
pub mod time;

// The members, and the observers of each member.
pub mod rings;
pub mod roster;

// Messages, and the keys that seal them.
pub mod control;
pub mod keys;
pub mod message;
pub mod seal;

// The agent: it observes its subjects, and reports what it did not hear.
pub mod agent;
pub mod canary;
pub mod fence;
pub mod gossip;
pub mod observer;
pub mod refusals;

// The steward: from reports to a verdict.
pub mod clock_offset;
pub mod incident;
pub mod judge;
pub mod steward;
pub mod verdict;

// The proof that a host's kernel has stopped its traffic.
pub mod gate;

// From a verdict to calls of the API.
pub mod leases;
pub mod rehearsal;
pub mod remediation;

// How many requests agents and stewards may send to the API servers.
pub mod limit;

// What users see from outside.
pub mod long_window;
pub mod mesh_status;
pub mod node_incident;
