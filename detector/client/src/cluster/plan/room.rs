//! Places replacements on the Nodes that are left. This file does no IO.
//!
//! The largest comes first, and takes the first Node behind its own that [has room](Room).

use std::collections::{BTreeMap, BTreeSet};

use super::inventory::Inventory;
use detector_controller::decide::room::Room;
use detector_controller::plan::{Cause, Replacement};
use detector_k8s::objects::Pod;
use detector_support::text::list;

/// The result of the check.
#[derive(Default)]
pub(super) struct Findings {
    /// Why a replacement finds no Node, by namespace and name of the old pod.
    pub(super) obstacles: BTreeMap<String, String>,
    /// Says that missing objects could change the result.
    pub(super) hint: Option<&'static str>,
}

/// The cluster before any loss.
pub(super) fn of(inventory: &Inventory) -> Room<'_> {
    let mut room = Room::new(&inventory.namespaces);
    for node in inventory.nodes.values() {
        room.add(node, inventory.tenants.get(&node.name).into_iter().flatten());
    }
    room
}

/// Checks the replacements of pods on the `lost` nodes. It leaves the room as it was, for the plan of the next node.
pub(super) fn check<'a>(
    inventory: &'a Inventory,
    room: &mut Room<'a>,
    lost: &BTreeSet<String>,
    replacements: &[Replacement],
) -> Findings {
    let old = inventory.tenants_of(lost);
    let mut pending: Vec<(&Replacement, &Pod)> = (replacements.iter())
        .filter_map(|replacement| Some((replacement, *old.get(&replacement.of)?)))
        .collect();
    let size = |tenant: &Pod, name| tenant.demands.requests.get(name).copied().unwrap_or_default();
    pending.sort_by(|(first, a), (second, b)| {
        (first.cause.cmp(&second.cause))
            .then(size(b, "memory").total_cmp(&size(a, "memory")))
            .then(size(b, "cpu").total_cmp(&size(a, "cpu")))
    });
    let has_demands = pending.iter().any(|(_, Pod { demands, .. })| {
        demands.requests.keys().any(|name| name != "pods")
            || demands.host_ports.len() + demands.affinity.len() + demands.anti_affinity.len() > 0
    });
    // A released or forced pod has left its node when its replacement comes.
    let ended = pending.iter().filter(|(new, _)| new.cause != Cause::Move);
    let ended = Vec::from_iter(ended.filter_map(|&(_, pod)| Some((inventory.nodes.get(&pod.node)?, pod))));
    ended.iter().for_each(|(node, pod)| room.remove(node, pod));
    let first = lost.first().cloned().unwrap_or_default();
    let offers = inventory
        .nodes
        .range(first.clone()..)
        .chain(inventory.nodes.range(..first));
    let offers = offers
        .map(|(_, node)| node)
        .filter(|node| !lost.contains(&node.name));
    let (mut obstacles, mut added) = (BTreeMap::new(), Vec::new());
    // Without another Node there is nothing to check. A replacement with an affinity may fit once its partner is placed.
    while offers.clone().next().is_some() {
        let before = pending.len();
        pending.retain(|(replacement, tenant)| {
            let (name, volumes) = (replacement.of.to_string(), Vec::from_iter(&replacement.selectors));
            let placed = room.place(tenant, &volumes, offers.clone());
            added.extend(placed.iter().map(|node| (*node, *tenant)));
            obstacles.remove(&name);
            let may_fit_later = placed.is_err() && !tenant.demands.affinity.is_empty();
            obstacles.extend(
                placed
                    .err()
                    .map(|counts| (name, format!("no other Node fits ({})", list(&counts)))),
            );
            may_fit_later
        });
        if pending.len() == before {
            break;
        }
    }
    added.into_iter().for_each(|(node, pod)| room.remove(node, pod));
    ended.into_iter().for_each(|(node, pod)| room.add(node, [pod]));
    let is_unsure = inventory.is_partial() && (has_demands || !obstacles.is_empty());
    let hint = is_unsure.then_some(
        "Resources, host ports and the affinity between pods are not fully checked, because other Nodes or their pods seem to be \
         missing. This needs the output of `kubectl get nodes,pods -A -o json`, or the right to run it.",
    );
    Findings { obstacles, hint }
}
