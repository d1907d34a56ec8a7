//! Collects the steps of a timeline that belong to one write: its repetitions and their answers.

use detector_controller::incident::Step;
use detector_controller::node_incident::{MAX_STEPS, NodeIncident};
use detector_k8s::call::WriteKind;

/// All tries to write one object between two verdicts, by any steward.
#[derive(Debug)]
pub(super) struct Write<'a> {
    pub(super) kind: WriteKind,
    pub(super) object: &'a str,
    /// Index of its first step in the timeline.
    pub(super) index: usize,
    /// How often it was sent.
    pub(super) tries: usize,
    /// When it first succeeded.
    pub(super) done_ms: Option<u64>,
    /// How often it failed.
    pub(super) failures: usize,
    /// When it failed last, and why.
    pub(super) failure: Option<(u64, &'a str)>,
}

/// Returns the writes that were sent, the earliest first.
pub(super) fn writes(report: &NodeIncident) -> Vec<Write<'_>> {
    let mut writes: Vec<Write<'_>> = Vec::new();
    let mut last_verdict = 0;
    for (index, step) in report.timeline.iter().take(MAX_STEPS).enumerate() {
        let (kind, object) = match &step.step {
            Step::Decided {
                write,
                object,
                enforced: true,
            }
            | Step::Written { write, object, .. }
            | Step::Failed { write, object, .. } => (*write, object.as_str()),
            Step::Verdict { .. } => {
                last_verdict = index;
                continue;
            }
            _ => continue,
        };
        let is_request = matches!(step.step, Step::Decided { .. });
        // An answer can arrive after the next verdict. The ledger changes with most steps, and is one line.
        let is_open =
            |write: &Write<'_>| write.index >= last_verdict || !is_request || kind == WriteKind::Ledger;
        let known = writes
            .iter()
            .rposition(|write| (write.kind, write.object) == (kind, object) && is_open(write));
        let position = known.unwrap_or_else(|| {
            writes.push(Write {
                kind,
                object,
                index,
                tries: 0,
                done_ms: None,
                failures: 0,
                failure: None,
            });
            writes.len() - 1
        });
        let Some(write) = writes.get_mut(position) else {
            continue;
        };
        let times = step.repeats.saturating_add(1);
        if let Step::Failed { reason, .. } = &step.step {
            write.failures = write.failures.saturating_add(times);
            write.failure = write
                .failure
                .max(Some((step.last_ms.unwrap_or(step.at_ms), reason)));
        } else if is_request {
            write.tries = write.tries.saturating_add(times);
        } else {
            write.done_ms.get_or_insert(step.at_ms);
        }
    }
    writes
}
