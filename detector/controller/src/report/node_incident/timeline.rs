//! The timeline of an incident: a bounded list of steps, in which a repeated step has a count.

use serde::{Deserialize, Serialize};

use super::{MAX_STEPS, MAX_TEXT, NodeIncident, cut, is_zero};
use crate::model::incident::Step;
use detector_core::verdict::Verdict;

/// The first lost probe follows the last sign of life within this time, in ms. After a longer gap, the steward does not
/// know the first lost probes.
const MAX_PROBE_GAP_MS: u64 = 2_000;

/// One step in the timeline.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TimelineStep {
    /// When the step happened first.
    pub at_ms: u64,
    /// How often it happened again before the next verdict.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub repeats: usize,
    /// When it happened last, if it was repeated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_ms: Option<u64>,
    /// The step, as in the incident log. A repeated failure has the last reason.
    #[serde(flatten)]
    pub step: Step,
}

impl TimelineStep {
    /// Whether the step is the verdict `Dead`.
    #[must_use]
    pub const fn is_death(&self) -> bool {
        matches!(
            self.step,
            Step::Verdict {
                verdict: Verdict::Dead,
                ..
            }
        )
    }

    /// Whether the step is a request to the API server or its answer. All stewards can see the other steps.
    const fn is_write(&self) -> bool {
        matches!(
            self.step,
            Step::Decided { enforced: true, .. } | Step::Written { .. } | Step::Failed { .. }
        )
    }

    /// Whether both steps say the same, apart from their evidence, tries and error messages.
    fn says_the_same(&self, other: &Self) -> bool {
        match (&self.step, &other.step) {
            (Step::Verdict { verdict: a, .. }, Step::Verdict { verdict: b, .. }) => a == b,
            (Step::Looked { dead: a, .. }, Step::Looked { dead: b, .. }) => a == b,
            (
                Step::Written { write, object, .. },
                Step::Written {
                    write: kind,
                    object: name,
                    ..
                },
            )
            | (
                Step::Failed { write, object, .. },
                Step::Failed {
                    write: kind,
                    object: name,
                    ..
                },
            ) => (write, object) == (kind, name),
            (a, b) => a == b,
        }
    }
}

/// How long the host had been silent at a verdict, in ms.
pub(super) fn silence_ms(step: &Step) -> Option<u64> {
    let Step::Verdict {
        verdict, evidence, ..
    } = step
    else {
        return None;
    };
    let first_loss = evidence.first_loss_us.map(|age| age / 1_000);
    let last_sign = evidence.last_echo_us.map(|age| age / 1_000);
    match verdict {
        Verdict::Dead | Verdict::Partial => last_sign
            .filter(|age| *age > first_loss.unwrap_or_default() + MAX_PROBE_GAP_MS)
            .or(first_loss),
        Verdict::Deaf | Verdict::Leaving => first_loss,
        Verdict::Unknown | Verdict::Alive | Verdict::Degraded | Verdict::Away => None,
    }
}

impl NodeIncident {
    /// Adds a step, or counts it if it has happened since the last verdict.
    pub(super) fn add_step(&mut self, step: &Step, at_ms: u64) {
        let mut new = TimelineStep {
            at_ms,
            repeats: 0,
            last_ms: None,
            step: step.clone(),
        };
        if let Step::Failed { reason, .. } = &mut new.step {
            *reason = cut(reason, MAX_TEXT);
        }
        // The refusals can return to an earlier number.
        let can_repeat = !matches!(step, Step::Connections { .. });
        let earlier = self.timeline.iter_mut().rev();
        let mut earlier = earlier.take_while(|old| !matches!(old.step, Step::Verdict { .. }));
        if let Some(old) = earlier.find(|old| can_repeat && old.says_the_same(&new)) {
            old.repeats = old.repeats.saturating_add(1);
            (old.last_ms, old.step) = (Some(at_ms), new.step);
        } else {
            self.timeline.push(new);
            self.omitted_steps = self.omitted_steps.saturating_add(self.trim_timeline());
        }
    }

    /// Adds the steps of another report that this one lacks. Both count from the same moment.
    pub(super) fn merge_timeline(&mut self, other: &Self) {
        let mut is_matched = vec![false; self.timeline.len()];
        for new in &other.timeline {
            // Each steward sees a verdict at its own time, so the n-th one of each report is the same event.
            let mut known = self.timeline.iter_mut().zip(&mut is_matched);
            let same = known.find(|(old, is_matched)| {
                !**is_matched && old.says_the_same(new) && (!new.is_write() || old.at_ms == new.at_ms)
            });
            match same {
                Some((old, is_matched)) => {
                    *is_matched = true;
                    if old.at_ms == new.at_ms && new.repeats > old.repeats {
                        old.clone_from(new);
                    }
                }
                None => self.timeline.push(new.clone()),
            }
        }
        self.timeline.sort_by_key(|step| step.at_ms);
        let dropped = self.trim_timeline();
        self.omitted_steps = self.omitted_steps.max(other.omitted_steps).max(dropped);
    }

    /// Drops the steps that are too many, and returns their number. The last writes go first, so that the return of a
    /// node with many EndpointSlices still fits.
    fn trim_timeline(&mut self) -> usize {
        let surplus = self.timeline.len().saturating_sub(MAX_STEPS);
        for _ in 0..surplus {
            let is_detail =
                |step: &TimelineStep| step.is_write() || matches!(step.step, Step::Decided { .. });
            match self.timeline.iter().rposition(is_detail) {
                Some(index) => _ = self.timeline.remove(index),
                None => _ = self.timeline.pop(),
            }
        }
        surplus
    }

    /// When the last verdict came that needs a remediation.
    pub(super) fn last_failure_ms(&self) -> Option<u64> {
        let is_failure = |step: &&TimelineStep| matches!(step.step, Step::Verdict { verdict, .. } if verdict.needs_remediation());
        self.timeline.iter().rfind(is_failure).map(|step| step.at_ms)
    }
}
