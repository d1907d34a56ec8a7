//! Counts the pods of each workload as its clients see them. Its own status counts the pods of a dead node until somebody marks
//! them, and never a handed-over pod.

use std::collections::BTreeMap;

use serde::Serialize;

use super::nodes::State;
use super::seen::Seen;
use super::{Impact, Reason};
use crate::tell::story::Advice;
use crate::tell::story::advice::{explain_hold, explain_spared};
use crate::tell::story::results::{explain_obstacle, title};
use crate::tell::taints::Situation;
use detector_controller::node_incident::{Obstacle, PodOutcome, ReplacementState};
use detector_core::mode::Mode;
use detector_core::names;
use detector_k8s::objects::{Pod, WorkloadKind};

/// The fix for an overdue pod.
pub(crate) const GIVE_BACK: &str = "Run `kubectl detector give-back`. It also returns the pods of dead nodes, so wait until their replacements are Ready. If stewards run, their log says what stopped them.";

/// A workload that is short of pods, or has too many. A Deployment has an entry for each such ReplicaSet.
#[derive(Debug, Serialize)]
pub(super) struct AffectedWorkload {
    /// None: its pod was forced, and the incident has only the name.
    pub(super) kind: Option<String>,
    /// Its `namespace/name`.
    pub(super) name: String,
    /// Number of pods that its ReplicaSet wants. None: it has none.
    pub(super) wanted: Option<usize>,
    pub(super) missing: usize,
    pub(super) surplus: usize,
    pub(super) reason: Reason,
    pub(super) why: String,
    pub(super) fix: String,
}

/// The old pods of one owner. A handed-over pod has its reason.
type OldPods<'a> = Vec<(&'a Pod, Option<Reason>)>;

pub(super) fn count(seen: &Seen, impact: &Impact, situation: &Situation<'_>) -> Vec<AffectedWorkload> {
    let reasons = impact.handed_over.iter().map(|pod| Some(pod.reason));
    let old = (seen.handed_over.iter().zip(reasons)).chain(seen.lost.iter().map(|pod| (pod, None)));
    let mut by_owner: BTreeMap<_, OldPods<'_>> = BTreeMap::new();
    // Nobody waits for a pod that belongs to its node, or for a steward that has no place.
    for (pod, reason) in old.filter(|(pod, _)| !pod.is_static && pod.id.namespace != names::NAMESPACE) {
        let (kind, name) =
            (pod.own_controller()).map_or(("Pod", &pod.id.name), |owner| (&owner.kind, &owner.name));
        if !pod
            .own_controller()
            .is_some_and(|owner| owner.kind().is_per_node())
        {
            by_owner
                .entry((&pod.id.namespace, name, kind))
                .or_default()
                .push((pod, reason));
        }
    }
    let count =
        |((_, name, kind), pods): (&(_, &String, &str), _)| count_one(kind, name, pods, seen, situation);
    let mut workloads = Vec::from_iter(by_owner.iter().filter_map(count));
    // A forced pod is gone, so only the incident knows its workload.
    let failed = impact
        .affected_nodes
        .iter()
        .filter(|node| node.state == State::Failed);
    for (name, forced) in failed
        .filter_map(|node| seen.incidents.get(&node.node))
        .flat_map(|one| &one.workloads)
    {
        let name = title(name, forced);
        let reason = match forced.state {
            _ if !forced.forced || workloads.iter().any(|known| known.name == name) => continue,
            ReplacementState::Ready | ReplacementState::NotNeeded | ReplacementState::Unknown => continue,
            ReplacementState::Starting => Reason::Starting,
            ReplacementState::Pending => Reason::Pending,
            ReplacementState::NotCreated => Reason::NotCreated,
        };
        let obstacle = (forced.reason).map(|obstacle| explain_obstacle(obstacle, forced.message.as_deref()));
        let Advice { why, cure: fix } = obstacle.unwrap_or_else(|| advice(reason));
        let missing = forced.pods.saturating_sub(forced.ready);
        workloads.push(AffectedWorkload {
            kind: None,
            name,
            wanted: None,
            missing,
            surplus: 0,
            reason,
            why,
            fix,
        });
    }
    workloads.sort_by(|a, b| (a.reason, &a.fix).cmp(&(b.reason, &b.fix)));
    workloads
}

/// None: the workload has the pods that it wants.
fn count_one(
    kind: &str,
    name: &str,
    old: &OldPods<'_>,
    seen: &Seen,
    situation: &Situation<'_>,
) -> Option<AffectedWorkload> {
    let (first, _) = *old.first()?;
    // Only a StatefulSet and an operator wait until a terminating pod is gone.
    let is_stateful = first
        .own_controller()
        .is_some_and(|owner| owner.is(WorkloadKind::StatefulSet));
    let is_awaited = |pod: &Pod| !pod.terminating || is_stateful || pod.has_operator();
    let lost = old
        .iter()
        .filter(|(pod, reason)| reason.is_none() && is_awaited(pod));
    let lost = Vec::from_iter(lost.map(|(pod, _)| *pod));
    let running = Vec::from_iter(
        old.iter()
            .filter(|(_, reason)| reason.is_some_and(|one| one != Reason::NodeDown)),
    );
    let set = seen.set_of(first);
    let (missing, surplus) = set.map_or((lost.len(), running.len()), |set| {
        let ready = (set.ready as usize).saturating_sub(lost.iter().filter(|pod| pod.ready).count());
        let serving = ready + running.iter().filter(|(pod, _)| pod.ready).count();
        let all = ready + running.len() + seen.unready_beside(first).count();
        let wanted = set.replicas as usize;
        (wanted.saturating_sub(serving), all.saturating_sub(wanted))
    });
    let worst = running.iter().filter_map(|(_, reason)| *reason).min();
    let (reason, obstacle) = match lost.first() {
        _ if missing == 0 => (worst.filter(|_| surplus > 0)?, None),
        Some(pod) => why_not_moved(pod, seen, situation),
        None => why_not_replaced(first, seen),
    };
    let Advice { why, cure: fix } = obstacle.unwrap_or_else(|| advice(reason));
    let (kind, name) = first
        .deployment_name()
        .map_or((kind, name), |name| ("Deployment", name));
    Some(AffectedWorkload {
        kind: Some(kind.to_owned()),
        name: format!("{}/{name}", first.id.namespace),
        wanted: set.map(|set| set.replicas as usize),
        missing,
        surplus,
        reason,
        why,
        fix,
    })
}

/// The reason, and advice if there is some that is more exact than the reason's own.
fn why_not_moved(pod: &Pod, seen: &Seen, situation: &Situation<'_>) -> (Reason, Option<Advice>) {
    let incident = seen
        .incidents
        .get(&pod.node)
        .filter(|one| one.heard_again_ms.is_none());
    let report = incident.and_then(|incident| incident.pods.get(&pod.id.to_string()));
    let stays = report.filter(|report| report.outcome == PodOutcome::Stayed);
    let mesh = situation.mesh;
    if let Some(why) = stays.and_then(|report| report.why.as_ref()) {
        let why_it_stays = format!("Its pod stays on {} ({why}).", pod.node);
        (
            Reason::Stays,
            Some(Advice::new(why_it_stays, explain_spared(why).cure)),
        )
    } else if situation.installation.paused.is_some() {
        (Reason::Paused, None)
    } else if [mesh.map(|mesh| mesh.mode), incident.and_then(|one| one.mode)].contains(&Some(Mode::Observe)) {
        (Reason::Observed, None)
    } else if let Some(hold) = mesh.and_then(|mesh| mesh.hold.or(mesh.nodes.get(&pod.node)?.hold)) {
        (Reason::Held, Some(explain_hold(hold)))
    } else {
        (Reason::NotMoved, None)
    }
}

/// The same for a pod that its ReplicaSet no longer counts.
fn why_not_replaced(pod: &Pod, seen: &Seen) -> (Reason, Option<Advice>) {
    if let Some(message) = seen.set_of(pod).and_then(|set| set.create_failure.as_deref()) {
        let obstacle = if message.contains(" quota") {
            Obstacle::Quota
        } else {
            Obstacle::Refused
        };
        return (
            Reason::NotCreated,
            Some(explain_obstacle(obstacle, Some(message))),
        );
    }
    let Some(new) = seen.unready_beside(pod).max_by_key(|new| new.obstacle.is_some()) else {
        return (Reason::NotCreated, None);
    };
    let (reason, obstacle) = if new.node.is_empty() {
        (Reason::Pending, Obstacle::Unschedulable)
    } else {
        (Reason::Starting, Obstacle::Container)
    };
    (
        reason,
        new.obstacle
            .as_deref()
            .map(|message| explain_obstacle(obstacle, Some(message))),
    )
}

/// What can be said about a reason without the words of Kubernetes or of an incident.
fn advice(reason: Reason) -> Advice {
    const WAIT: &str = "Nothing to do.";
    const EXPLAIN: &str = "If this lasts, `kubectl detector explain NODE` says why.";
    let (why, fix) = match reason {
        Reason::Paused => (
            "The pause switch is on, so its pod stays.",
            "Turn it off, or delete the pod.",
        ),
        Reason::Observed => (
            "The stewards only observe, so its pod stays.",
            "Delete the pod, or wait for Kubernetes.",
        ),
        Reason::Stays | Reason::Held | Reason::NotMoved => ("Its pod is not moved yet.", EXPLAIN),
        Reason::NotCreated => ("No replacement was found.", EXPLAIN),
        Reason::Pending => ("Its replacement waits for the scheduler.", EXPLAIN),
        Reason::Starting => ("Its replacement is starting.", WAIT),
        Reason::Overdue => ("Its old pod is overdue.", GIVE_BACK),
        Reason::NodeDown | Reason::Returning => ("Its old pod is about to return.", WAIT),
        Reason::Flapping => (
            "The node flaps, so the old pod goes when the new one is Ready.",
            WAIT,
        ),
        Reason::Recovery => ("Its old pod returns when the node has recovered.", WAIT),
        Reason::Evacuation => (
            "The old pod leaves the sick node when the new one is Ready.",
            WAIT,
        ),
    };
    Advice::new(why, fix)
}
