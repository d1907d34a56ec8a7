//! The mode of a steward. Agents with a gate learn it, and the state of the mesh shows it.

use serde::{Deserialize, Serialize};

/// Whether a steward writes its decisions to Kubernetes, or only records them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// The steward only records its decisions.
    #[default]
    Observe,
    /// The steward writes its decisions to Kubernetes.
    Enforce,
}
