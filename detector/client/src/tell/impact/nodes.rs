//! Whether a node has failed or is back, and since when. The state of the mesh can be 10 s old, so a newer incident overrules it.

use std::collections::BTreeSet;

use serde::Serialize;

use super::seen::Seen;
use crate::tell::taints::Situation;
use detector_controller::node_incident::NodeIncident;
use detector_core::names;
use detector_core::verdict::Verdict;
use detector_k8s::objects::{Node, OwnTaint};
use detector_k8s::scope::Scope;

/// A node that has failed, or has handed-over pods.
#[derive(Debug, Serialize)]
pub(super) struct AffectedNode {
    pub(super) node: String,
    pub(super) state: State,
    /// None: no steward reports it.
    pub(super) verdict: Option<Verdict>,
    /// When this state began, in ms since the epoch. None: that is not known.
    pub(super) since_ms: Option<u64>,
    /// The latest time that is known to be no later than its return.
    #[serde(skip)]
    pub(super) changed_ms: u64,
    /// Its Node, unless it has failed.
    #[serde(skip)]
    pub(super) object: Node,
}

/// How a node with a failure or with handed-over pods is now. Users read these words in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// Its pods serve nobody.
    Failed,
    /// It lives, but is sick.
    Evacuated,
    /// It is heard, and its Node is Ready.
    Back,
    /// Its Node is not Ready, is fenced or was not read, or it may just have failed again.
    Unclear,
}

/// The names of the nodes that have failed. During a hold, a dead node gets no verdict.
pub(super) fn failed(seen: &Seen, situation: &Situation<'_>) -> BTreeSet<String> {
    let Some(mesh) = situation.fresh_mesh() else {
        return BTreeSet::new();
    };
    let failed = mesh.nodes.iter().filter(|(name, node)| {
        let is_held = mesh.hold.is_some() && node.silent && node.blocked.is_none();
        let is_back = seen.incidents.get(*name).and_then(heard_ms) > Some(mesh.written_ms);
        (node.verdict.needs_remediation() || is_held) && !is_back
    });
    failed.map(|(name, _)| name.clone()).collect()
}

fn heard_ms(incident: &NodeIncident) -> Option<u64> {
    Some(incident.started_ms.saturating_add(incident.heard_again_ms?))
}

pub(super) fn describe(name: &str, seen: &Seen, situation: &Situation<'_>) -> AffectedNode {
    let (mesh, incident) = (situation.fresh_mesh(), seen.incidents.get(name));
    let member = mesh.and_then(|mesh| mesh.nodes.get(name));
    let view = seen.nodes.iter().find(|view| view.metadata.name == name);
    let object = view.map(|view| view.node(&Scope::default())).unwrap_or_default();
    let condition = |kind, status| {
        view?
            .condition(kind)
            .filter(|one| one.status == status)?
            .since_ms()
    };
    let open = incident.filter(|incident| incident.heard_again_ms.is_none());
    let last_step_ms =
        open.map(|open| (open.started_ms).saturating_add(open.timeline.last().map_or(0, |step| step.at_ms)));
    let heard_ms = incident.and_then(heard_ms);
    let failing_ms = last_step_ms.max(condition(names::REACHABLE, "False"));
    let is_heard = match mesh {
        Some(mesh) => failing_ms < Some(mesh.written_ms) || failing_ms < heard_ms,
        // A handover comes with a mark, which only a living kubelet takes back while no steward works.
        None => seen.handed_over.iter().any(|pod| pod.node == name && pod.ready),
    };
    // A cordoned node is evacuated without a taint.
    let is_sick = open.is_some_and(|incident| incident.sick.is_some());
    let started_ms = open.map(|incident| incident.started_ms);
    let (state, since_ms) = if seen.failed.contains(name) {
        let last_message_ms = || Some(mesh?.written_ms.saturating_sub(member?.message_ms?));
        (State::Failed, started_ms.or_else(last_message_ms))
    } else if object.own_taint(OwnTaint::Evacuation).is_some() || is_sick {
        (State::Evacuated, started_ms)
    } else if is_heard && view.is_some_and(|view| view.is_ready()) && !object.is_fenced() {
        (State::Back, heard_ms)
    } else {
        (State::Unclear, None)
    };
    AffectedNode {
        node: name.to_owned(),
        state,
        verdict: member.map(|member| member.verdict),
        since_ms,
        changed_ms: (heard_ms.max(failing_ms).max(condition("Ready", "True"))).unwrap_or_default(),
        object,
    }
}
