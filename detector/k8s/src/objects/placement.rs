//! The scheduler's filters that need only a pod and a Node. Free resources, host ports and the affinity between pods are not
//! among them, because they depend on the [other pods](super::demands).

use serde::Deserialize;

use crate::objects::selector::{self, NodeSelector, Selector};
use crate::objects::{Labels, Node, Pod, Toleration};

/// Label with the host name of a Node. In clouds, it often differs from the Node's name.
pub const HOSTNAME: &str = "kubernetes.io/hostname";

/// The fields of a pod or template that restrict its Nodes, in the API's format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Placement {
    /// The Node that a template names. Its pods skip the scheduler, and so ignore our taint. A pod has it only if its
    /// controller is known to choose the Node itself.
    pub node_name: String,
    /// Labels that the Node must have.
    pub node_selector: Labels,
    /// The required node affinity.
    pub affinity: Affinity,
    /// How the pods are spread.
    pub topology_spread_constraints: Vec<Spread>,
}

/// The part of `affinity` that a Node must match.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Affinity {
    node_affinity: NodeAffinity,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct NodeAffinity {
    #[serde(rename = "requiredDuringSchedulingIgnoredDuringExecution")]
    required: NodeSelector,
}

/// A topology spread constraint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Spread {
    topology_key: String,
    when_unsatisfiable: String,
    label_selector: Option<Selector>,
    node_taints_policy: Option<String>,
    min_domains: Option<i32>,
}

impl Affinity {
    /// The Node that it names, as in the pods of a DaemonSet.
    pub(crate) fn named_node(&self) -> Option<&str> {
        self.node_affinity.required.first_name()
    }
}

impl Placement {
    /// The selectors that a Node must match.
    #[must_use]
    pub fn selectors(&self) -> [NodeSelector; 2] {
        [
            NodeSelector::of_labels(&self.node_selector),
            self.affinity.node_affinity.required.clone(),
        ]
    }

    fn hard_spreads(&self) -> impl Iterator<Item = &Spread> {
        let spreads = self.topology_spread_constraints.iter();
        spreads.filter(|spread| spread.when_unsatisfiable != "ScheduleAnyway")
    }
}

/// The keys of the hard spreads in which this pod counts, other than the host name.
pub fn domain_keys(pod: &Pod) -> impl Iterator<Item = &str> {
    let counts_pod = |spread: &&Spread| {
        let selector = spread.label_selector.as_ref();
        spread.topology_key != HOSTNAME && selector.is_some_and(|selector| selector.selects(&pod.labels))
    };
    let spreads = pod.placement.hard_spreads().filter(counts_pod);
    spreads.map(|spread| spread.topology_key.as_str())
}

/// Whether a handover can skew a hard spread. The scheduler counts the old pod until it is terminating, so it may put the
/// replacement into another domain.
#[must_use]
pub fn has_hard_spread(pod: &Pod) -> bool {
    domain_keys(pod).next().is_some()
}

/// Whether a hard spread by host name can keep a replacement from each Node that fits. By default, the scheduler compares
/// with tainted Nodes too, such as the dead one or a control plane, which stay empty. `minDomains` has the same effect.
#[must_use]
pub fn spreads_over_unusable_hosts(pod: &Pod) -> bool {
    pod.placement.hard_spreads().any(|spread| {
        spread.topology_key == HOSTNAME
            && spread.label_selector.is_some()
            && (spread.node_taints_policy.as_deref() != Some("Honor") || spread.min_domains > Some(1))
    })
}

fn tolerates(toleration: &Toleration, key: &str, value: &str, effect: &str) -> bool {
    let is_any_or =
        |field: Option<&str>, wanted: &str| field.is_none_or(|text| text.is_empty() || text == wanted);
    is_any_or(toleration.key.as_deref(), key)
        && is_any_or(toleration.effect.as_deref(), effect)
        && match toleration.operator.as_deref().unwrap_or_default() {
            "Exists" => true,
            "" | "Equal" => toleration.value.as_deref().unwrap_or_default() == value,
            operator => selector::compares(Some(value), operator, toleration.value.as_deref()),
        }
}

/// The toleration that decides when Kubernetes evicts this pod from a lost Node: the first one that matches.
fn of_unreachable(pod: &Pod) -> Option<&Toleration> {
    let mut tolerations = pod.tolerations.iter();
    tolerations.find(|toleration| tolerates(toleration, "node.kubernetes.io/unreachable", "", "NoExecute"))
}

/// Whether Kubernetes never evicts this pod from a lost Node.
#[must_use]
pub fn tolerates_unreachable(pod: &Pod) -> bool {
    of_unreachable(pod).is_some_and(|toleration| toleration.toleration_seconds.is_none())
}

/// Whether the pod stays on a lost Node for longer than the 300 s that Kubernetes gives to each pod.
#[must_use]
pub fn tolerates_long(pod: &Pod) -> bool {
    of_unreachable(pod).is_some_and(|toleration| toleration.toleration_seconds.is_none_or(|time| time > 300))
}

/// Whether Kubernetes deletes this pod at once, because of a taint of its Node.
#[must_use]
pub fn is_evicted(pod: &Pod, node: &Node) -> bool {
    let mut evicting = node.taints.iter().filter(|taint| taint.effect == "NoExecute");
    evicting.any(|taint| {
        let value = taint.value.as_deref().unwrap_or_default();
        !(pod.tolerations.iter()).any(|toleration| tolerates(toleration, &taint.key, value, &taint.effect))
    })
}

/// Whether the taints of a Node and its cordon let this pod in, and the Node has the label of each hard spread.
#[must_use]
pub fn admits(node: &Node, pod: &Pod) -> bool {
    let is_tolerated = |key: &str, value: &str, effect: &str| {
        let mut tolerations = pod.tolerations.iter();
        effect == "PreferNoSchedule"
            || tolerations.any(|toleration| tolerates(toleration, key, value, effect))
    };
    let mut taints = node.taints.iter();
    taints.all(|taint| {
        is_tolerated(
            &taint.key,
            taint.value.as_deref().unwrap_or_default(),
            &taint.effect,
        )
    }) && (!node.is_cordoned || is_tolerated("node.kubernetes.io/unschedulable", "", "NoSchedule"))
        && (pod.placement.hard_spreads()).all(|spread| node.labels.get(&spread.topology_key).is_some())
}
