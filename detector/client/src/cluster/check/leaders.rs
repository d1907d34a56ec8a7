//! Advice for a stacked control plane: its leaders can die with a node whose pods need replacements.

use super::facts::Facts;
use super::finding::Finding;
use detector_k8s::scope::{Scope, is_control_plane, is_reserved};
use detector_k8s::view::NodeView;
use detector_support::diagnosis::Level;

const CHECK: &str = "leaders";
const DOCS: &str = "deploy/docs/reference/leaders.md#leaders";

const SCHEDULER: &str = "kube-system/kube-scheduler";
const CONTROLLER_MANAGER: &str = "kube-system/kube-controller-manager";

/// The duration of these Leases by default, and the time after which stewards release one.
const USUAL_SECONDS: u64 = 15;
const RELEASE_SECONDS: u64 = 3;

/// Schemes of `spec.providerID` whose providers manage physical machines.
const PHYSICAL: [&str; 5] = ["baremetalhost", "equinixmetal", "hrobot", "metal3", "tinkerbell"];

/// Schemes whose providers manage mostly VMs.
const VIRTUAL: [&str; 7] = [
    "aws",
    "azure",
    "gce",
    "kubevirt",
    "openstack",
    "proxmox",
    "vsphere",
];

/// Node Feature Discovery sets this label in a VM. Its absence proves nothing.
const HYPERVISOR: &str = "feature.node.kubernetes.io/cpu-cpuid.HYPERVISOR";

/// What a node runs on, in the order of the risk that it is paused and continues later.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Machine {
    Physical,
    Unknown,
    Virtual,
}

impl Machine {
    fn of(node: &NodeView) -> Self {
        let (scheme, _) = node.spec.provider_id.split_once("://").unwrap_or_default();
        if VIRTUAL.contains(&scheme) || node.metadata.labels.contains_key(HYPERVISOR) {
            Self::Virtual
        } else if PHYSICAL.contains(&scheme) {
            Self::Physical
        } else {
            Self::Unknown
        }
    }
}

/// None: no leader of the control plane runs on a Node with ordinary pods, or no other Node could take over.
pub(super) fn finding(facts: &Facts) -> Option<Finding> {
    let is_of_plane = |node: &&NodeView| is_control_plane(&node.metadata.labels);
    let leader = |name: &str| {
        let (lease, seconds) = facts
            .leases
            .iter()
            .find(|(lease, _)| lease.id.to_string() == name)?;
        let is_holder = |view: &&NodeView| lease.is_held_by(view.node(&Scope::default()).host_names());
        let node = facts.nodes.iter().find(is_holder)?;
        let is_dedicated = is_of_plane(&node) && is_reserved(&node.spec.taints);
        (!is_dedicated && !lease.is_coordinated).then_some((node, *seconds))
    };
    let leaders: Vec<(&str, (&NodeView, u64))> = [SCHEDULER, CONTROLLER_MANAGER]
        .into_iter()
        .filter_map(|name| Some((name, leader(name)?)))
        .collect();
    let plane: Vec<&NodeView> = facts.nodes.iter().filter(is_of_plane).collect();
    if leaders.is_empty() || plane.len() == 1 {
        return None;
    }
    let hosts = plane
        .into_iter()
        .chain(leaders.iter().map(|(_, (node, _))| *node));
    let machine = hosts.map(Machine::of).max()?;
    let is_released = |name: &str| facts.released_leases.iter().any(|lease| lease == name);
    let found: Vec<String> = leaders
        .iter()
        .map(|(name, (node, _))| {
            let fate = if is_released(name) {
                "is released"
            } else {
                "must expire"
            };
            format!("{name} (on {}) {fate}", node.metadata.name)
        })
        .collect();
    let wait = |&(name, (_, seconds)): &(&str, (_, u64))| match seconds {
        _ if is_released(name) => RELEASE_SECONDS,
        0 => USUAL_SECONDS,
        seconds => seconds,
    };
    let wait = leaders.iter().map(wait).max()?;
    let mut advice: Vec<String> = leaders
        .iter()
        .filter_map(|(name, _)| advise(name, is_released(name), machine))
        .collect();
    if wait >= USUAL_SECONDS {
        advice.push(
            "Shorter elections need no release: the manual has the flags for kubeadm, k3s and Talos"
                .to_owned(),
        );
    }
    // A Lease does not show how often candidates ask for it.
    let longest = wait.saturating_add((wait / 3 * 2).max(5));
    Some(Finding::new(
        CHECK,
        Level::Fine,
        format!(
            "the control plane is stacked. If a leader's node dies, replacements wait about {wait} to {longest} s for its Lease: {}",
            found.join(", ")
        ),
        advice.join(". "),
        DOCS,
    ))
}

/// Two schedulers can overbook a node for some seconds. Two controller managers can run a Job twice, or attach a volume
/// to two nodes.
fn advise(lease: &str, is_released: bool, machine: Machine) -> Option<String> {
    const RISK: &str = "a VM that was only paused would be a second controller manager";
    let is_safe = lease == SCHEDULER || machine == Machine::Physical;
    match (is_released, is_safe, machine) {
        (true, true, _) => None,
        (false, true, _) => Some(format!(
            "Add {lease} to the chart value steward.options.release-leases"
        )),
        (true, false, Machine::Virtual) => Some(format!(
            "Remove {lease} from release-leases: these nodes are VMs, and {RISK}"
        )),
        (false, false, Machine::Virtual) => {
            Some(format!("Do not list {lease}: these nodes are VMs, and {RISK}"))
        }
        (_, false, Machine::Physical | Machine::Unknown) => Some(format!(
            "List {lease} only if the control plane runs on physical machines, which its Nodes do not show: {RISK}"
        )),
    }
}
