//! The result of a rehearsal, as a steward publishes it beside the state of the mesh.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use detector_core::names;

/// Key of the report in the ConfigMap [`names::STATUS`]. Clients that know no rehearsals do not read this key.
pub const KEY: &str = "rehearsal.json";

/// A write that takes longer is slow. Taint and handover follow each other, so two such writes double the time until
/// the replacements are ready.
pub const SLOW: Duration = Duration::from_millis(500);

/// A round ends after this number of problems.
pub(super) const MAX_PROBLEMS: usize = 16;

/// The result of one round.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// When the round ended, in ms since the epoch.
    pub finished_ms: u64,
    /// The nodes whose writes were rehearsed.
    pub nodes: BTreeSet<String>,
    /// Number of the writes of each kind, with or without a problem.
    pub writes: BTreeMap<Write, usize>,
    /// The first problem of each kind of write in each namespace.
    pub problems: Vec<Problem>,
}

impl Report {
    /// Reads the text of the ConfigMap. Clients put the names of its problems into paths, so they are checked.
    ///
    /// # Errors
    /// The text is no report of this version.
    pub fn decode(text: &str) -> Result<Self, String> {
        let explain = |problem: String| format!("ConfigMap {}: {KEY}: {problem}", names::STATUS);
        let report: Self = serde_json::from_str(text).map_err(|error| explain(error.to_string()))?;
        if report.problems.len() > MAX_PROBLEMS {
            return Err(explain(format!(
                "{} problems; allowed: up to {MAX_PROBLEMS}",
                report.problems.len()
            )));
        }
        let is_valid = |c: char| c.is_ascii_alphanumeric() || "-.".contains(c);
        let wrong = (report.problems.iter())
            .flat_map(|problem| [&problem.namespace, &problem.name])
            .find(|name| name.starts_with('.') || !name.chars().all(is_valid));
        match wrong {
            Some(name) => Err(explain(format!("{name:?} is not the name of an object"))),
            None => Ok(report),
        }
    }
}

/// A kind of write that stewards rehearse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Write {
    /// The taint of a dead Node.
    Taint,
    /// The patch that sets endpoints to not ready.
    Slice,
    /// The handover of a pod to its Deployment.
    Handover,
    /// Our conditions on a pod.
    Mark,
}

/// A write that failed or was slow, twice in a row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// The kind of write.
    pub write: Write,
    /// The node whose remediation has this write.
    pub node: String,
    /// Namespace of the object. Empty for a Node.
    pub namespace: String,
    /// Name of the object.
    pub name: String,
    /// Duration of the second try.
    pub took_ms: u64,
    /// What went wrong.
    #[serde(flatten)]
    pub fault: Fault,
}

/// What went wrong with a write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "fault", rename_all = "snake_case")]
pub enum Fault {
    /// It was accepted after more than [`SLOW`].
    Slow,
    /// The API server answered with an error.
    Refused {
        /// HTTP status code.
        code: u16,
        /// The API server's message. [`detector_k8s::reply::Refuser::of`] finds in it who refused.
        message: String,
    },
    /// There was no answer.
    Unanswered {
        /// Why not.
        reason: String,
    },
}
