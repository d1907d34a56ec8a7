//! Calls and watches of the API server. [`detector_controller`] decides, and this module executes.
//!
//! ```text
//!  API servers ──watch──▶ view ──▶ steward ──▶ remediation ──▶ writer ──▶ API servers
//!       ▲                              └──▶ publisher (roster) ──▶ API servers
//!       └── client: open connections, and a new one after each failed try
//! ```
//!
//! [`detector_k8s`] builds the requests and decodes the answers.
//!
//! These modules do no IO: [`api_clock`] (the time of an API server), [`publisher`] (when our ConfigMaps are written),
//! and [`conditions`] (the conditions that an agent writes). Nor do `drill` (requests of operators), `status_map` (when the
//! state of the mesh is written), [`config_map`] and [`error`]. The rest is IO.

pub mod agent;
pub mod api_clock;
pub mod client;
pub mod conditions;
pub mod config_map;
pub mod error;
pub mod machine;
pub mod publisher;
pub mod roster_watch;
pub mod steward;
pub mod watch;
pub mod watch_lines;
pub mod writer;

mod drill;
mod incident_objects;
mod rehearsal;
mod replicas;
mod retired;
mod roster_maps;
mod roster_pace;
mod status_map;
mod steward_list;

#[cfg(test)]
mod fake_api;
