//! What failed nodes cost the workloads now, and which handed-over pods are overdue. `status` prints it, and `check` fails
//! on an overdue pod.
//!
//! ```text
//!  API server ─▶ read (IO) ─▶ nodes ─▶ handovers ─▶ workloads ─▶ text
//! ```

mod handovers;
mod nodes;
mod read;
mod seen;
mod text;
mod workloads;

use serde::Serialize;

pub use nodes::State;
pub(crate) use read::read;
pub(crate) use workloads::GIVE_BACK;

/// The answer. Its fields are part of the JSON of `status`.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Impact {
    /// The nodes that have failed, and then the others that have handed-over pods.
    affected_nodes: Vec<nodes::AffectedNode>,
    /// The workloads of these nodes that are short of pods, or have too many.
    workloads: Vec<workloads::AffectedWorkload>,
    /// The handed-over pods that are not terminating.
    handed_over: Vec<handovers::HandedOver>,
    /// What was not read, and why.
    pub(crate) unchecked: Vec<String>,
}

/// Why a workload is short of pods, or why a pod is still handed over. Users read these words in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    /// The stewards leave the pod on its node.
    Stays,
    /// The pause switch is on.
    Paused,
    /// The stewards are in mode `observe`, or an option limits them to other nodes.
    Observed,
    /// The verdict or the remediation is on hold.
    Held,
    /// The stewards have not moved the pod yet.
    NotMoved,
    /// The replacement does not exist.
    NotCreated,
    /// The replacement has no node.
    Pending,
    /// The replacement has a node, and is not Ready.
    Starting,
    /// The handed-over pod should have returned by now.
    Overdue,
    /// Its node is not known to be back.
    NodeDown,
    /// Its node has been back for only a few seconds.
    Returning,
    /// Its node flaps, so it stays until its replacement is Ready.
    Flapping,
    /// Its node recovers from a reboot or a sickness.
    Recovery,
    /// Its node is being evacuated.
    Evacuation,
}
