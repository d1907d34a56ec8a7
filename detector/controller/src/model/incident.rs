//! Incident records, one JSON line each. Stewards write them in every mode, also in `observe`. Tests,
//! benchmarks and the demo read them.

use std::num::NonZeroUsize;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::model::sickness::{Sickness, Stop};
use detector_core::identity::{BootId, IncidentId};
use detector_core::message::Ability;
use detector_core::move_after::MoveAfter;
use detector_core::verdict::{Causes, Evidence, Hold, Verdict};
use detector_k8s::call::WriteKind;
use detector_k8s::objects::fence::Proof;

/// The version of the schema. A reader rejects every other version.
pub const SCHEMA: u32 = 2;

/// One step of one incident, as one steward saw it. Each record is one line.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct IncidentRecord {
    /// [`SCHEMA`].
    pub v: u32,
    /// The incident that the suspicion belongs to.
    pub incident: IncidentId,
    /// Name of the Node.
    pub node: String,
    /// The boot that the record is about.
    pub boot: BootId,
    /// Name of the Node on which the steward runs that wrote this record.
    pub steward: String,
    /// Monotonic time of the steward's host, in µs. Use it to calculate differences.
    pub at_us: u64,
    /// Wall clock, in milliseconds since the epoch. Use it to find the record in other logs. Never compare it
    /// between hosts.
    pub wall_ms: u64,
    /// The step.
    #[serde(flatten)]
    pub step: Step,
}

/// The longest line, in bytes. A longer line is neither written nor read.
pub const MAX_LINE: usize = 64 * 1024;

/// The reason why a line is not a valid record.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum IncidentError {
    /// The line has more than [`MAX_LINE`] bytes.
    #[error("the line has {0} bytes; allowed: at most {MAX_LINE}")]
    TooLong(usize),
    /// The record has another version of the schema.
    #[error("the record has schema {0}; allowed: schema {SCHEMA}")]
    Schema(u32),
    /// The line is not JSON of this shape, for example because only half of it was written.
    #[error("invalid JSON: {0}")]
    Json(String),
}

#[derive(Deserialize)]
struct Version {
    v: u32,
}

impl IncidentRecord {
    /// Encodes the record as a line, without the line end.
    ///
    /// # Errors
    /// The line is longer than [`MAX_LINE`].
    pub fn encode(&self) -> Result<Vec<u8>, IncidentError> {
        let line = serde_json::to_vec(self).map_err(|error| IncidentError::Json(error.to_string()))?;
        if line.len() > MAX_LINE {
            return Err(IncidentError::TooLong(line.len()));
        }
        Ok(line)
    }

    /// Decodes a line of a file. The content is not trusted.
    ///
    /// # Errors
    /// See [`IncidentError`]. The version is checked first.
    pub fn decode(line: &[u8]) -> Result<Self, IncidentError> {
        if line.len() > MAX_LINE {
            return Err(IncidentError::TooLong(line.len()));
        }
        let json = |error: serde_json::Error| IncidentError::Json(error.to_string());
        let Version { v } = serde_json::from_slice(line).map_err(json)?;
        if v != SCHEMA {
            return Err(IncidentError::Schema(v));
        }
        serde_json::from_slice(line).map_err(json)
    }
}

/// One step of an incident. A write has two records: when it was decided, and when the API server answered.
/// Mode `observe` only has the first.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "snake_case")]
pub enum Step {
    /// Half of the evidence for `Dead` is there.
    Suspected,
    /// The verdict has changed.
    Verdict {
        /// The new verdict.
        verdict: Verdict,
        /// With `Degraded`: the problems of the host.
        #[serde(default, skip_serializing_if = "Causes::is_empty")]
        causes: Causes,
        /// The evidence for the verdict.
        evidence: Evidence,
        /// With `Partial`: name of the Node whose agent heard the host last, while others lost all their probes.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        heard_by: Option<String>,
        /// What each observer said last. Only if the host was not heard by all of them.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        reports: Vec<ObserverVote>,
        /// With `Dead` and `Deaf`: how long the node's pods wait.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        move_after: Option<MoveAfter>,
    },
    /// The verdict or its remediation is on hold.
    Held {
        /// The reason.
        hold: Hold,
    },
    /// A write was decided.
    Decided {
        /// The kind of write.
        write: WriteKind,
        /// The object to write.
        object: String,
        /// Whether the write is sent (`enforce`), or only recorded (`observe`).
        enforced: bool,
    },
    /// The API server has accepted the write.
    Written {
        /// The kind of write.
        write: WriteKind,
        /// The written object.
        object: String,
        /// Number of tries.
        tries: u32,
    },
    /// The write has failed. The remediation may decide it again later.
    Failed {
        /// The kind of write.
        write: WriteKind,
        /// The object.
        object: String,
        /// The reason, from the API server or from the writer.
        reason: String,
    },
    /// The result of a confirmation.
    Looked {
        /// Whether the host is still dead.
        dead: bool,
        /// The evidence from the answers.
        evidence: Evidence,
    },
    /// A pod is marked but not deleted.
    Spared {
        /// The pod, as `namespace/name`.
        pod: String,
        /// The reason.
        reason: String,
    },
    /// All agents are told at how many addresses of the host's pods they refuse connections.
    Connections {
        /// Number of addresses that get no new connections. 0: all refusals end.
        refused: usize,
        /// Number of those at which existing connections end, too.
        ended: usize,
        /// Number of single ports, of its pods and its API server, at which existing connections end.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ports: Option<NonZeroUsize>,
        /// Whether the agents are told (`enforce`), or it is only recorded (`observe`).
        enforced: bool,
    },
    /// A remediation or a recovery has made no progress for a while, or it goes on again.
    Stalled {
        /// The kind of write that does not succeed.
        write: WriteKind,
        /// The object and the last error. None: the stall is over.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
    },
    /// What a steward has found out about the pods that only a forced delete can move.
    Proof {
        /// The proof that holds. None: there is none.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        proof: Option<Proof>,
        /// The first of the pods that wait for a proof, as `namespace/name`.
        waiting: Vec<String>,
        /// The first of the reasons why nothing is forced.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        missing: Vec<String>,
    },
    /// A living node shows a cause that the option `evacuate` lists.
    Sick {
        /// The cause.
        cause: Sickness,
        /// What shows it.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        evidence: String,
        /// Why no pod is moved now. None: the evacuation begins, or goes on.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        stop: Option<Stop>,
    },
    /// The same boot was heard again before its pods were given up. [`Self::Revoked`] follows.
    Paused,
    /// The host was heard again. Writes that were not sent yet are dropped.
    Revoked,
    /// The host has recovered, and our taint is removed.
    Returned,
    /// The incident has ended, and nothing is left to do.
    Closed,
}

/// The last report of one observer before a verdict.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObserverVote {
    /// Name of the Node of the observer.
    pub observer: String,
    /// Whether its silence counts, or why not. None: it has not reported any silence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ability: Option<Ability>,
    /// Number of lost probes in its last report.
    pub losses: usize,
    /// Time since it last heard the host, in ms. None: it never did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heard_ms: Option<u64>,
}

/// The reason in the record of a write that the remediation has cancelled. This is no error: the write is decided again if
/// it is still needed.
pub const CANCELLED: &str = "cancelled";
