//! The forced move of an incident: its proof, or what is missing, and its writes.

use serde::{Deserialize, Serialize};

use super::{MAX_TEXT, cut};
use crate::model::incident::Step;
use detector_k8s::objects::fence::Proof;

/// Maximum number of entries in [`ForceReport::waiting`] and in [`ForceReport::missing`].
const MAX_LINES: usize = 32;

/// Maximum length of an entry, in characters. The longest `namespace/name` fits.
const MAX_LINE: usize = 400;

/// What the stewards did about the pods that only a forced delete can move.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ForceReport {
    /// The proof that holds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proof: Option<Proof>,
    /// When a steward found this proof, or what is missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checked_ms: Option<u64>,
    /// The first of the pods that waited then, as `namespace/name`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub waiting: Vec<String>,
    /// The first of the reasons why nothing is forced.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
    /// The request for a fence: the condition [`detector_core::names::FENCE_WANTED`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request: Option<WriteReport>,
    /// The commit: the annotation [`detector_core::names::FENCED`], and the taint.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fence: Option<WriteReport>,
    /// The change of the Node's condition `Ready`, for which some storage drivers wait.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub not_ready: Option<WriteReport>,
}

impl ForceReport {
    /// What a [`Step::Proof`] says.
    pub(super) fn of_proof(proof: Option<Proof>, waiting: &[String], missing: &[String], at_ms: u64) -> Self {
        let first = |lines: &[String]| {
            lines
                .iter()
                .take(MAX_LINES)
                .map(|line| cut(line, MAX_LINE))
                .collect()
        };
        Self {
            proof,
            checked_ms: Some(at_ms),
            waiting: first(waiting),
            missing: first(missing),
            ..Self::default()
        }
    }

    /// When the API server had accepted the commit.
    #[must_use]
    pub fn fenced_ms(&self) -> Option<u64> {
        self.fence.as_ref()?.written_ms
    }

    /// The last finding counts. Stewards record none after the commit.
    pub(super) fn merge(&mut self, own: Self) {
        WriteReport::merge(&mut self.request, own.request);
        WriteReport::merge(&mut self.fence, own.fence);
        WriteReport::merge(&mut self.not_ready, own.not_ready);
        if (own.checked_ms, own.proof) > (self.checked_ms, self.proof) {
            (self.proof, self.checked_ms) = (own.proof, own.checked_ms);
            (self.waiting, self.missing) = (own.waiting, own.missing);
        }
    }

    pub(super) fn times(&mut self) -> impl Iterator<Item = &mut u64> {
        let writes = [&mut self.request, &mut self.fence, &mut self.not_ready];
        writes
            .into_iter()
            .flatten()
            .flat_map(WriteReport::times)
            .chain(&mut self.checked_ms)
    }
}

/// One write of a forced move. Released clients reject a timeline that has it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct WriteReport {
    /// When a steward first decided it, also in mode `observe`.
    pub decided_ms: u64,
    /// When the API server had accepted it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub written_ms: Option<u64>,
    /// Why it has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
}

impl WriteReport {
    /// What the decision to write says, or the answer.
    pub(super) fn of_step(step: &Step, at_ms: u64) -> Self {
        Self {
            decided_ms: at_ms,
            written_ms: matches!(step, Step::Written { .. }).then_some(at_ms),
            why: match step {
                Step::Failed { reason, .. } => Some(cut(reason, MAX_TEXT)),
                _ => None,
            },
        }
    }

    /// The first decision and the first success count. Until a success, the last error does.
    pub(super) fn merge(stored: &mut Option<Self>, own: Option<Self>) {
        let Some(own) = own else {
            return;
        };
        let stored = stored.get_or_insert_with(|| own.clone());
        stored.decided_ms = stored.decided_ms.min(own.decided_ms);
        stored.written_ms = stored.written_ms.or(own.written_ms);
        stored.why = own
            .why
            .or(stored.why.take())
            .filter(|_| stored.written_ms.is_none());
    }

    pub(super) fn times(&mut self) -> impl Iterator<Item = &mut u64> {
        self.written_ms.iter_mut().chain([&mut self.decided_ms])
    }
}
