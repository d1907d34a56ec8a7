//! Workloads whose pods may kill their hosts, for example by a bug in a driver.
//!
//! Kubernetes alone loses one host to such a pod in six minutes. A move in a second would take host after host. So stewards
//! keep a [history](crate::know::ledger::history) of their moves and of the deaths that followed. The young pods of a workload that it makes suspect
//! lose their endpoints, and are left to Kubernetes.
//!
//! Everything is decided as of the time of the verdict in the ledger, so all stewards reach the same result, however late.

use std::time::Duration;

use crate::context::Context;
use crate::decide::policy;
use crate::know::ledger::history::Suspect;
use crate::know::ledger::history::{Replacement, Visit, YOUNG_MS};
use crate::rules::shared::failure::FailedNode;
use crate::rules::shared::planned;
use detector_core::names;
use detector_k8s::objects::Pod;

/// A move that is repeated for a while changes its visit only this often.
const MOVE_RESOLUTION_MS: u64 = 60_000;

/// The workload of a pod. None: the rule does not apply to it. A Deployment is one workload through all its rollouts.
fn workload_of(pod: &Pod) -> Option<String> {
    // Stewards are unprivileged, and the cluster needs them most when its hosts die.
    let is_exempt = pod.is_never_suspect || pod.id.namespace == names::NAMESPACE;
    let is_movable = !pod.finished && !policy::belongs_to_node(pod);
    let owner = pod.own_controller().filter(|_| is_movable && !is_exempt)?;
    let (kind, name) = pod
        .deployment_name()
        .map_or((&*owner.kind, &*owner.name), |name| ("Deployment", name));
    Some(format!(
        "{} {}/{}",
        plain(kind),
        plain(&pod.id.namespace),
        plain(name)
    ))
}

/// A name for labels of metrics and for a text of bounded length. The API server accepts any text in an owner reference.
fn plain(name: &str) -> String {
    const MAX_NAME: usize = 253;
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "-.".contains(character);
    let characters = name.chars().take(MAX_NAME);
    characters
        .map(|character| if is_plain(character) { character } else { '_' })
        .collect()
}

/// The visit of a pod's workload to this dead node, as far as it is known.
fn visit_of(pod: &Pod, node: &FailedNode, context: &Context) -> Option<Visit> {
    let entry = context.ledger.get(node.subject())?;
    let new = Visit {
        workload: workload_of(pod)?,
        host: entry.node.clone(),
        boot: node.incident().boot,
        incident: entry.incident,
        died_ms: entry.verdict_ms,
        moved_ms: None,
        replacement: None,
    };
    Some(context.ledger.history.get().find(&new).cloned().unwrap_or(new))
}

fn is_young(pod: &Pod, visit: &Visit) -> bool {
    visit.died_ms.saturating_sub(pod.bound_ms) < YOUNG_MS
}

/// Stores a visit. No pod has caused a planned end, so that leaves no history.
fn put(visit: Visit, node: &FailedNode, context: &mut Context) {
    let member = node.subject();
    let is_planned = planned::of(member, context).ends_host() || node.is_rebooting();
    if !is_planned {
        context.store_visit(member, visit);
    }
}

/// Notes which workloads the death of this node counts against. It must get all pods of the node before [`held`] is asked
/// about any of them.
pub(crate) fn note_death<'a>(pods: impl Iterator<Item = &'a Pod>, node: &FailedNode, context: &mut Context) {
    if node.is_drill(context) {
        return;
    }
    for pod in pods {
        let Some(mut visit) = visit_of(pod, node, context).filter(|visit| is_young(pod, visit)) else {
            continue;
        };
        let history = context.ledger.history.get();
        if let Some(origin) = history.origin(&visit, pod.created_ms) {
            if visit
                .replacement
                .is_none_or(|known| known.bound_ms < pod.bound_ms)
            {
                let mut others = silent_with(node, context.config.profile.window, context);
                visit.replacement = Some(Replacement {
                    created_ms: pod.created_ms,
                    bound_ms: pod.bound_ms,
                    // A steward that has just started finds all dead hosts at once.
                    with_others: others.any(|host| host != origin.host),
                });
            }
        } else if history.suspect(&visit.workload, visit.died_ms).is_none() {
            continue;
        }
        put(visit, node, context);
    }
}

/// The other hosts that fell silent within a window of this one. A replacement cannot have killed one host so soon after
/// the other.
fn silent_with<'a>(
    node: &FailedNode,
    window: Duration,
    context: &'a Context,
) -> impl Iterator<Item = &'a str> {
    let (subject, at) = (node.subject(), node.failed_at());
    let others =
        context.mesh.suspected.iter().filter(move |&&(other, since)| {
            other != subject && since.since(at).max(at.since(since)) < window
        });
    others.filter_map(|(other, _)| Some(context.mesh.members.get(other)?.name.as_str()))
}

/// The suspicion because of which this pod of a dead node is not moved.
pub(crate) fn held(pod: &Pod, node: &FailedNode, context: &Context) -> Option<Suspect> {
    let visit = visit_of(pod, node, context).filter(|visit| is_young(pod, visit))?;
    context
        .ledger
        .history
        .get()
        .suspect(&visit.workload, visit.died_ms)
}

/// Whether this pod of a living node is young, and belongs to a workload that is suspect now.
pub(crate) fn is_suspect(pod: &Pod, context: &Context) -> bool {
    let (now_ms, history) = (context.wall_ms(context.now), context.ledger.history.get());
    now_ms.saturating_sub(pod.bound_ms) < YOUNG_MS
        && workload_of(pod).is_some_and(|workload| history.suspect(&workload, now_ms).is_some())
}

/// Notes that this pod gets a replacement. That happens before the write, whose answer may be lost.
pub(crate) fn note_move(pod: &Pod, node: &FailedNode, context: &mut Context) {
    let now_ms = context.wall_ms(context.now);
    let is_noted = |moved_ms| now_ms.saturating_sub(moved_ms) < MOVE_RESOLUTION_MS;
    if let Some(mut visit) =
        visit_of(pod, node, context).filter(|visit| !visit.moved_ms.is_some_and(is_noted))
    {
        visit.moved_ms = Some(now_ms);
        put(visit, node, context);
    }
}

/// Takes back all that the silence of this node counts against, if the same boot is heard again.
pub(crate) fn note_return(node: &FailedNode, context: &mut Context) {
    let (host, boot) = (&node.incident().node, node.incident().boot);
    // Without a verdict of its own, this steward may only be behind the one that wrote the history.
    if !node.was_in_remediation() || context.verdicts.heard_boot(node.subject()) != Some(boot) {
        return;
    }
    let visits = context.ledger.history.get().visits().iter();
    let blamed =
        visits.filter(|visit| visit.replacement.is_some() && (&visit.host, visit.boot) == (host, boot));
    for mut visit in blamed.cloned().collect::<Vec<_>>() {
        visit.replacement = None;
        context.ledger.history.put(visit, context.now);
    }
}
