//! Which pods go when handed-over pods and their replacements are more than their ReplicaSet wants.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use detector_k8s::objects::{Pod, PodRef};

/// The pods that stay if there is a choice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Keep {
    /// The node was only paused, so its pods have all but a few seconds of their state.
    Oldest,
    /// The node flaps. Replacements that went at each return might never get ready.
    Replacements,
    /// The pods have started again, as after a reboot. Those stay that spread the load.
    Spread,
}

/// What becomes of the pods of one ReplicaSet.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Choice<'a> {
    /// The surplus, in the order in which it goes.
    pub(crate) going: Vec<&'a Pod>,
    pub(crate) staying: Vec<&'a Pod>,
    /// Whether the handed-over pods must not return yet. A ReplicaSet deletes a pod that still starts before any other.
    pub(crate) awaits_replacement: bool,
}

/// Whether a pod is ready, and on none of these nodes.
pub(crate) fn serves(pod: &Pod, doubtful: &BTreeSet<&str>) -> bool {
    pod.ready && !pod.terminating && !doubtful.contains(pod.node.as_str())
}

/// The handed-over pods that a ReplicaSet cannot spare while only so many of its own pods are `serving`. Each of the others
/// has a ready replacement. All stewards name the same pods, and prefer those that work.
pub(crate) fn still_needed<'a>(old: &[&'a Pod], serving: usize, replicas: u32) -> BTreeSet<&'a PodRef> {
    let mut old = old.to_vec();
    old.sort_by_key(|pod| (!pod.ready, !pod.works(), &pod.id));
    old.truncate((replicas as usize).saturating_sub(serving));
    old.into_iter().map(|pod| &pod.id).collect()
}

/// Chooses among the `old` pods of a node that is back, and the `others` of their ReplicaSet. The nodes `silent` may be dead.
pub(crate) fn choose<'a>(
    old: &[&'a Pod],
    others: &[&'a Pod],
    replicas: u32,
    keep: Keep,
    silent: &BTreeSet<&str>,
) -> Choice<'a> {
    let is_old = |pod: &Pod| old.iter().any(|old| old.id == pod.id);
    let serving = others
        .iter()
        .filter(|pod| serves(pod, silent) || is_on_node_of(old, pod));
    let needed = still_needed(old, serving.count(), replicas);
    let is_replaced = |pod: &Pod| keep == Keep::Replacements && is_old(pod) && !needed.contains(&pod.id);
    let is_starting =
        |pod: &&Pod| !pod.works() && !pod.node.is_empty() && !silent.contains(pod.node.as_str());
    let mut staying = [old, others].concat();
    if keep == Keep::Replacements && !needed.is_empty() && others.iter().any(is_starting) {
        return Choice {
            going: staying.extract_if(.., |pod| is_replaced(pod)).collect(),
            staying,
            awaits_replacement: true,
        };
    }
    let mut on_node: BTreeMap<&str, usize> = BTreeMap::new();
    for pod in staying.iter().filter(|_| keep == Keep::Spread) {
        *on_node.entry(&pod.node).or_default() += 1;
    }
    let mut going = Vec::new();
    while staying.len() > replicas as usize {
        let ranks = staying.iter().enumerate().map(|(position, pod)| {
            // The ReplicaSet looks at the first three before it looks at our deletion cost.
            let fixed = (!pod.node.is_empty(), pod.works(), users_cost(pod), pod.opted_out);
            // The return of another node may have chosen it.
            let is_chosen = pod.handover.is_none() && pod.is_chosen();
            let chosen = (!is_chosen, is_chosen && pod.ready);
            let spread = (
                Reverse(on_node.get(pod.node.as_str())),
                keep == Keep::Spread && !is_old(pod),
            );
            let age = (Reverse(pod.created_ms), is_old(pod), Reverse(&pod.id));
            ((fixed, !is_replaced(pod), chosen, spread, age), position)
        });
        let Some((_, position)) = ranks.min() else { break };
        let pod = staying.swap_remove(position);
        on_node.entry(&pod.node).and_modify(|pods| *pods -= 1);
        going.push(pod);
    }
    Choice {
        going,
        staying,
        awaits_replacement: false,
    }
}

/// Whether this is a neighbour of the old pods that is about to lose its mark.
fn is_on_node_of(old: &[&Pod], pod: &Pod) -> bool {
    pod.works() && old.first().is_some_and(|old| old.node == pod.node)
}

/// The deletion cost that the pod has without ours. Kubernetes takes an invalid one for 0.
fn users_cost(pod: &Pod) -> i32 {
    let cost = pod.deletion_cost.as_deref().filter(|_| !pod.has_our_cost());
    cost.and_then(|cost| cost.parse().ok()).unwrap_or(0)
}
