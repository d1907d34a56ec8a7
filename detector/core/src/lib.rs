//! The mesh: all decisions from a probe to a verdict, without IO. It knows hosts, and nothing of pods.
//!
//! ```text
//!  echoes ──▶ observer ──▶ control ──▶ wire ──▶ control ──▶ judge ──▶ verdicts
//!             (agent: one on each node, sealed)           (steward: three)
//! ```
//!
//! Every module is a state machine or plain data. Bytes, events and `now` go in, commands come out. The crate
//! `detector` runs them with real clocks and sockets. The simulation and the fuzzers run the same code.

// Words that every module uses.
pub mod backoff;
pub mod identity;
pub mod mode;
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
pub mod gossip;
pub mod observer;
pub mod peer_states;
pub mod pod_ranges;
pub mod port_tries;
pub mod refusals;

// The steward: from reports to a verdict.
pub mod clock_offset;
pub mod judge;
pub mod steward;
pub mod verdict;

// The proof that a host's kernel has stopped its traffic.
pub mod gate;

// How many requests agents and stewards may send to the API servers.
pub mod limit;

// What users see from outside.
pub mod caps;
pub mod long_window;
pub mod mesh_status;
pub mod move_after;
