//! Simulation of thousands of agents and three stewards in one process, in simulated time.
//!
//! ```text
//!  rng ─▶ clock, queue ─▶ network ─▶ host (kernel) ─▶ process ─▶ world ─▶ oracle
//!                                                                  │
//!  seeds ─▶ scenario ─▶ cluster (agents, faults, api) ◀────────────┘
//! ```
//!
//! The simulation runs the real state machines, with real packets, real sealed messages and the real order of
//! checks. Only the clocks, the network, the kernel maps and the API server are replaced by objects in
//! memory. The same seed gives the same run, bit for bit.
#![expect(
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    reason = "the simulation makes all indices and counts itself; a wrong one must stop the run"
)]

// Time, random numbers, and the network between hosts.
pub mod clock;
pub mod network;
pub mod queue;
pub mod rng;

// Hosts and the processes on them.
pub mod host;
pub mod kernel;
pub mod process;
pub mod wake_delays;
pub mod world;

// The oracle knows what really happened.
pub mod oracle;

// The API server and its controllers.
pub mod api;

// Agents, stewards and API server together.
pub mod cluster;
pub mod members;

// Many agents and an API server of finite capacity, without a mesh.
pub mod flood;

// The benches of the program `simulate`.
pub mod bench;

// Helpers for tests and benches.
pub mod scenario;
pub mod seeds;
pub mod stats;
