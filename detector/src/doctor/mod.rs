//! `detector doctor` checks what an agent needs on this host.
//!
//! Each finding says what is missing, what the agent does instead, and how to correct it.
//!
//! ```text
//!  host ─▶ read (IO) ─▶ Facts ─▶ kernel, node (rules) ─▶ Findings ─▶ text, JSON, exit code
//! ```
//! The doctor changes nothing on the host. Tests that need changes run in their own namespaces.

mod facts;
mod finding;
mod kernel;
mod node;
mod read;

pub use detector_support::diagnosis::Level;
pub use facts::{Capabilities, Cgroups, Config, Facts, Port, RunningAgent, StateDirFacts};
pub use finding::{Finding, render, worst};
pub use read::read;

/// Judges all features. A feature comes after those that it needs.
#[must_use]
pub fn diagnose(config: &Config, facts: &Facts) -> Vec<Finding> {
    let mut findings = kernel::findings(config, facts);
    findings.extend(node::findings(config, facts));
    findings
}

#[cfg(test)]
mod tests;
