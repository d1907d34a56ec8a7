//! The patches that take the endpoints of a node out of their Services.
//!
//! The EndpointSlice controller undoes a patch after 1 s, and at each change of a pod, as long as the pods are ready. So
//! a mistaken patch heals by itself, and a right one is repeated until the pods are marked.
//!
//! No endpoint is patched before its pod and its namespace are known not to have opted out, however long these reads take.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::api::RequiredVerdict;
use crate::context::{Context, Incident};
use crate::pods::NodePods;
use crate::pods::facts::PodFacts;
use crate::purpose::NodeCall;
use crate::schedule;
use crate::stores::slices::SliceKey;
use detector_core::profile::WRITE_TIMEOUT;
use detector_core::time::Instant;
use detector_k8s::call::Call;
use detector_k8s::objects::Endpoint;
use detector_k8s::reply::Outcome;

/// Patches go on for this time after the last mark, until the controller has seen the marks.
const AFTER_MARKS: Duration = Duration::from_secs(2);

/// Pause before the second patch of an EndpointSlice. It doubles with each further one, up to [`WRITE_TIMEOUT`].
const FIRST_PAUSE: Duration = Duration::from_millis(20);

/// Shortest pause before the pods are listed again, because their opt-outs are still unknown.
const LIST_PAUSE: Duration = Duration::from_secs(1);

/// The patches of one EndpointSlice.
#[derive(Clone, Debug, Default)]
struct SlicePatches {
    /// No patch starts before this time. [`Instant::NEVER`]: one is in flight.
    next_at: Instant,
    answers: u32,
    /// Number of failed patches in a row.
    failures: u32,
    /// Whether the API server has refused a patch with `serving`.
    is_serving_refused: bool,
}

/// The patches for one node in remediation.
#[derive(Clone, Debug)]
pub(crate) struct EndpointPatches {
    until: Instant,
    slices: BTreeMap<SliceKey, SlicePatches>,
    /// UIDs of the pods that were found to allow remediation. They stay here while the facts are read anew.
    open_pods: BTreeSet<String>,
    /// While the opt-outs are unknown: when the next list is due, and the number of such lists so far.
    next_list: Option<(Instant, u32)>,
}

impl EndpointPatches {
    /// Starts the patches.
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            until: now + AFTER_MARKS,
            slices: BTreeMap::new(),
            open_pods: BTreeSet::new(),
            next_list: Some((now + LIST_PAUSE, 0)),
        }
    }

    /// Takes in which pods allow remediation. The patches wait for that. With `must_list`, nobody else repeats a failed read.
    pub(crate) fn note_facts(
        &mut self,
        facts: &mut PodFacts,
        must_list: bool,
        incident: &Incident,
        context: &mut Context,
    ) {
        self.open_pods.extend(facts.open_pods());
        let Some((due, lists)) = self.next_list else {
            return;
        };
        self.prolong(context.now);
        if facts.knows_opt_outs() {
            self.next_list = None;
        } else if must_list && context.now >= due && !facts.is_listing() {
            facts.list(incident, context);
            let pause = schedule::retry_pause(lists).max(LIST_PAUSE);
            self.next_list = Some((context.now + pause, lists.saturating_add(1)));
        }
    }

    /// Lets the patches go on, as marks are still missing.
    pub(crate) fn prolong(&mut self, now: Instant) {
        self.until = now + AFTER_MARKS;
    }

    /// Patches each EndpointSlice in which the node still serves. It leaves out the EndpointSlices in `spared`, and the
    /// pods that may have opted out. Without `may_repeat`, it only sends first patches.
    pub(crate) fn step(
        &mut self,
        spared: &BTreeSet<SliceKey>,
        pods: &NodePods,
        may_repeat: bool,
        incident: &Incident,
        context: &mut Context,
    ) {
        if context.now > self.until {
            return;
        }
        let mut calls = Vec::new();
        for slice in context.slices.on(&incident.node) {
            let key = (slice.namespace.clone(), slice.name.clone());
            let patches = self.slices.entry(key.clone()).or_default();
            if context.now < patches.next_at || spared.contains(&key) || (patches.answers > 0 && !may_repeat)
            {
                continue;
            }
            let with_serving = !patches.is_serving_refused;
            let serves = |endpoint: &Endpoint| {
                let is_open = endpoint.pod.as_ref().map_or_else(
                    || pods.facts.survey.is_open(&slice.namespace),
                    |uid| self.open_pods.contains(uid) && !pods.opted_out().contains(uid),
                );
                is_open && (endpoint.ready || (with_serving && endpoint.serving))
            };
            let positions = context.slices.positions(slice, &incident.node, serves);
            if !positions.is_empty() {
                patches.next_at = Instant::NEVER;
                let call = Call::Slice {
                    namespace: slice.namespace.clone(),
                    name: slice.name.clone(),
                    node: incident.node.clone(),
                    positions,
                    with_serving,
                };
                calls.push((key, call));
            }
        }
        for (key, call) in calls {
            context.slices.start_patching(&key);
            let guard = incident.guard(RequiredVerdict::NeedsRemediation, Instant::NEVER);
            context.send(incident, Some(guard), call, NodeCall::PatchSlice(key));
        }
    }

    /// Handles the end of a patch.
    pub(crate) fn handle_answer(&mut self, slice: &SliceKey, outcome: &Outcome, now: Instant) {
        let Some(patches) = self.slices.get_mut(slice) else {
            return;
        };
        let pause = match outcome {
            Outcome::Refused(_) if !patches.is_serving_refused => {
                patches.is_serving_refused = true;
                Duration::ZERO
            }
            Outcome::Done(_) | Outcome::Conflict => {
                patches.failures = 0;
                (FIRST_PAUSE * (1 << patches.answers.min(8))).min(WRITE_TIMEOUT)
            }
            Outcome::Refused(_) | Outcome::Missing | Outcome::GaveUp(_) | Outcome::Stale => {
                patches.failures = patches.failures.saturating_add(1);
                schedule::retry_pause(patches.failures).max(WRITE_TIMEOUT)
            }
        };
        (patches.next_at, patches.answers) = (now + pause, patches.answers.saturating_add(1));
    }

    /// When the next pause ends.
    pub(crate) fn deadline(&self, context: &Context) -> Instant {
        let patches = self.slices.values().map(|patches| patches.next_at);
        context.first_timer(patches.chain(self.next_list.map(|(due, _)| due)))
    }
}
