//! The patches that take the endpoints of a node out of their Services.
//!
//! The EndpointSlice controller undoes a patch after 1 s, and at each change of a pod, as long as the pods are ready. So
//! a mistaken patch heals by itself, and a right one is repeated until the pods are marked.
//!
//! No endpoint is patched before its pod and its namespace are known not to have opted out, however long these reads take.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::context::Context;
use crate::know::slices::SliceKey;
use crate::model::api::RequiredVerdict;
use crate::model::schedule;
use crate::model::task::Incident;
use crate::rules::remediation::pods::NodePods;
use crate::rules::remediation::pods::facts::PodFacts;
use crate::write::queue::Write;
use detector_core::time::Instant;
use detector_k8s::call::{Call, WriteKind};
use detector_k8s::objects::Endpoint;

/// Patches go on for this time after the last mark, until the controller has seen the marks.
const AFTER_MARKS: Duration = Duration::from_secs(2);

/// Shortest pause before the pods are listed again, because their opt-outs are still unknown.
const LIST_PAUSE: Duration = Duration::from_secs(1);

/// The endpoints of one node that one EndpointSlice must lose.
#[derive(Debug)]
pub(crate) struct Patch {
    slice: SliceKey,
    positions: Vec<usize>,
}

/// The patches that all nodes want in one turn.
#[derive(Debug, Default)]
pub(crate) struct Patches(Vec<(Patch, Incident)>);

impl Patches {
    pub(crate) fn add(&mut self, patches: Vec<Patch>, incident: &Incident) {
        self.0
            .extend(patches.into_iter().map(|patch| (patch, incident.clone())));
    }

    /// Sends one patch for each EndpointSlice and batch.
    pub(crate) fn send(self, context: &mut Context) {
        let mut merged: BTreeMap<_, (BTreeMap<usize, String>, Vec<Incident>)> = BTreeMap::new();
        for (patch, incident) in self.0 {
            let key = (patch.slice, context.batch_of(incident.subject));
            let (endpoints, incidents) = merged.entry(key).or_default();
            endpoints.extend(
                patch
                    .positions
                    .into_iter()
                    .map(|position| (position, incident.node.clone())),
            );
            if incidents.last() != Some(&incident) {
                incidents.push(incident);
            }
        }
        for ((slice, _), (endpoints, mut others)) in merged {
            let Some(incident) = others.pop() else {
                continue;
            };
            context.slices.start_patching(&slice);
            let (namespace, name) = slice;
            let call = Call::Slice {
                namespace,
                name,
                endpoints,
            };
            let precondition = incident.requires(RequiredVerdict::NeedsRemediation, Instant::NEVER);
            context.ensure(
                &incident,
                Write::new(WriteKind::Slice, call)
                    .only_if(precondition)
                    .also_for(others),
            );
        }
    }
}

/// The patches for one node in remediation.
#[derive(Clone, Debug)]
pub(crate) struct EndpointPatches {
    until: Instant,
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
        let is_reserved = context.nodes.is_reserved(incident.subject);
        self.open_pods.extend(facts.open_pods(is_reserved));
        let Some((due, lists)) = self.next_list else {
            return;
        };
        self.prolong(context.now);
        if facts.knows_opt_outs() {
            self.next_list = None;
        } else if context.reached(due) && must_list && !facts.is_listing() {
            facts.list(incident, context);
            let pause = schedule::retry_pause(lists).max(LIST_PAUSE);
            self.next_list = Some((context.after(pause).at, lists.saturating_add(1)));
        }
    }

    /// Lets the patches go on, as marks are still missing.
    pub(crate) fn prolong(&mut self, now: Instant) {
        self.until = now + AFTER_MARKS;
    }

    /// A patch for each EndpointSlice in which the node still serves. It leaves out the EndpointSlices in `spared`, and the
    /// pods that may have opted out. Without `may_repeat`, it only has first patches.
    pub(crate) fn due(
        &self,
        spared: &BTreeSet<SliceKey>,
        pods: &NodePods,
        may_repeat: bool,
        incident: &Incident,
        context: &Context,
    ) -> Vec<Patch> {
        let mut patches = Vec::new();
        if context.now > self.until {
            return patches;
        }
        for slice in context.slices.on(&incident.node) {
            let key = (slice.namespace.clone(), slice.name.clone());
            let name = format!("{}/{}", slice.namespace, slice.name);
            let last = context
                .queue
                .last(context.task(incident), WriteKind::Slice, &name);
            if !context.is_due(incident, WriteKind::Slice, &name)
                || spared.contains(&key)
                || (last.is_some() && !may_repeat)
            {
                continue;
            }
            let serves = |endpoint: &Endpoint| {
                let is_open = endpoint.pod.as_ref().map_or_else(
                    || pods.facts.survey.is_open(&slice.namespace),
                    |uid| self.open_pods.contains(uid) && !pods.opted_out().contains(uid),
                );
                is_open && (endpoint.ready || endpoint.serving)
            };
            let mut positions = context.slices.positions(slice, &incident.node, serves);
            positions.retain(|&position| !context.is_patched(incident, &key, position));
            if !positions.is_empty() {
                patches.push(Patch {
                    slice: key,
                    positions,
                });
            }
        }
        patches
    }
}
