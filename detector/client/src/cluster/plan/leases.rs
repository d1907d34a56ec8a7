//! The nodes on which the holders of Leases run. This file does no IO.

use std::collections::BTreeMap;

use detector_k8s::objects::lease::Lease;
use detector_k8s::objects::{Node, Pod, WorkloadKind};
use detector_k8s::view::LeaseView;

/// client-go's usual duration, for a Lease that has none.
const USUAL_SECONDS: u64 = 15;

/// Its holder is the name of a host, a hyphen, and random letters.
const CILIUM_OPERATOR: &str = "cilium-operator-resource-lock";

/// The Lease of an election.
pub(super) struct HeldLease {
    pub(super) lease: Lease,
    /// For how long candidates wait for a renewal.
    pub(super) seconds: u64,
    /// The node of its holder. There are several if pods of different namespaces have its name.
    pub(super) nodes: Vec<String>,
}

/// What has a name: a node, or a pod on it.
type Bearer<'a> = (&'a str, Option<&'a Pod>);

pub(super) fn locate(
    views: &[LeaseView],
    nodes: &BTreeMap<String, Node>,
    tenants: &BTreeMap<String, Vec<Pod>>,
) -> Vec<HeldLease> {
    let mut names: BTreeMap<String, Vec<Bearer>> = BTreeMap::new();
    let mut add = |name: &str, bearer| names.entry(name.to_ascii_lowercase()).or_default().push(bearer);
    for node in nodes.values() {
        node.host_names()
            .for_each(|name| add(name, (node.name.as_str(), None)));
    }
    for (node, tenants) in tenants {
        add(node, (node.as_str(), None));
        for tenant in tenants {
            add(&tenant.id.name, (node.as_str(), Some(tenant)));
        }
    }
    let held = views.iter().filter_map(|view| {
        let lease = Some(view.lease()).filter(|lease| lease.id.is_election())?;
        let mut bearers = bearers(&lease, &names)?.clone();
        let is_near = |(_, pod): &Bearer| pod.is_some_and(|pod| pod.id.namespace == lease.id.namespace);
        if bearers.iter().any(is_near) {
            bearers.retain(is_near);
        }
        Some(HeldLease {
            nodes: bearers.iter().map(|(node, _)| (*node).to_owned()).collect(),
            seconds: Some(view.duration_s())
                .filter(|seconds| *seconds > 0)
                .unwrap_or(USUAL_SECONDS),
            lease,
        })
    });
    held.collect()
}

/// Those with the longest name that the holder begins with.
///
/// A suffix after a hyphen could be the rest of a name that is not known. It counts only if it is random, or if the name ends
/// in random letters itself, as those of a ReplicaSet's pods do.
fn bearers<'a, 'b>(
    lease: &Lease,
    names: &'b BTreeMap<String, Vec<Bearer<'a>>>,
) -> Option<&'b Vec<Bearer<'a>>> {
    let holder = lease
        .holder
        .split(['_', '/', ':', '@'])
        .next()?
        .to_ascii_lowercase();
    if let Some(bearers) = names.get(&holder) {
        return Some(bearers);
    }
    let mut splits = holder
        .rmatch_indices('-')
        .filter_map(|(at, _)| holder.split_at_checked(at));
    let (bearers, suffix) = splits.find_map(|(name, suffix)| Some((names.get(name)?, suffix)))?;
    let is_uuid = suffix.split('-').map(str::len).eq([0, 8, 4, 4, 4, 12]);
    let mut owners = bearers.iter().filter_map(|(_, pod)| pod.as_ref()?.owner.as_ref());
    let is_generated =
        owners.any(|owner| matches!(owner.kind(), WorkloadKind::ReplicaSet | WorkloadKind::DaemonSet));
    (is_uuid || is_generated || lease.id.name == CILIUM_OPERATOR).then_some(bearers)
}
