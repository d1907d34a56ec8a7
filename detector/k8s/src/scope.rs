//! Which nodes and namespaces belong to the remediation, by their labels. Nodes that an option protects only get a
//! condition and Events. Other options limit the remediation to some nodes or
//! namespaces, and the rest is only observed.

use std::collections::BTreeMap;

use crate::objects::{Node, SickCondition, Taint};
use detector_core::names;

/// Labels of nodes that run a part of the control plane. MicroK8s has its own one.
const CONTROL_PLANE: [&str; 3] = [
    "node-role.kubernetes.io/control-plane",
    "node-role.kubernetes.io/etcd",
    "node.kubernetes.io/microk8s-controlplane",
];

/// Prefixes of taints that show a state of the node, and go away with it. A dead node has such taints, too.
const STATES: [&str; 2] = ["node.kubernetes.io/", "node.cloudprovider.kubernetes.io/"];

/// The word for all nodes of the control plane in a list of labels.
const ANY_CONTROL_PLANE: &str = "control-plane";

/// Longest name or value of a label in bytes, by the rules of Kubernetes.
const MAX_WORD: usize = 63;

/// Whether a node with these labels belongs to the control plane.
#[must_use]
pub fn is_control_plane(labels: &BTreeMap<String, String>) -> bool {
    CONTROL_PLANE.iter().any(|label| labels.contains_key(*label))
}

/// Whether a taint keeps ordinary pods off the node for good. In small clusters, the nodes of the control plane have
/// no such taint, and count as workers.
///
/// An admission policy checks the same (`deploy/base/admission.yaml`).
#[must_use]
pub fn is_reserved(taints: &[Taint]) -> bool {
    taints.iter().any(|taint| {
        taint.effect != "PreferNoSchedule"
            && !taint.is_ours()
            && !STATES.iter().any(|state| taint.key.starts_with(state))
    })
}

impl Node {
    /// Whether a taint reserves it for the control plane. If it fails, it loses its traffic and its replaceable pods. But it is
    /// never fenced or evacuated, as the quorum of etcd may depend on it, and none of its pods or Leases is released.
    #[must_use]
    pub fn is_reserved(&self) -> bool {
        self.control_plane && is_reserved(&self.taints)
    }
}

/// What the options include in the remediation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scope {
    /// Nodes that only get a condition and Events.
    pub protected_nodes: Labels,
    /// Whether the same holds for nodes that are [tainted for removal](is_tainted_for_removal).
    pub protects_removed: bool,
    /// Nodes whose remediation is written. Without a label, these are all nodes. The others are only observed.
    pub enforced_nodes: Labels,
    /// The same for the namespaces of pods.
    pub enforced_namespaces: Labels,
    /// The conditions for which a node is evacuated.
    pub sick_conditions: Vec<SickCondition>,
    /// Whether the annotation [`detector_core::names::RELEASE`] counts.
    pub releases_pods: bool,
}

impl Scope {
    /// Whether writes about a node with these labels are only recorded.
    #[must_use]
    pub fn observes_node(&self, labels: &BTreeMap<String, String>) -> bool {
        !self.enforced_nodes.0.is_empty() && !self.enforced_nodes.match_any(labels)
    }

    /// Whether the pods of a namespace with these labels are left alone.
    #[must_use]
    pub fn observes_namespace(&self, labels: &BTreeMap<String, String>) -> bool {
        !self.enforced_namespaces.0.is_empty() && !self.enforced_namespaces.match_any(labels)
    }
}

/// A list of labels. An object that has one of them belongs to it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Labels(Vec<Label>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Label {
    ControlPlane,
    Pair { key: String, value: Option<String> },
}

impl Labels {
    /// Reads the words between commas. A word is `KEY`, `KEY=VALUE`, or `control-plane` for all nodes of the control
    /// plane.
    ///
    /// # Errors
    /// The first word that no label can have.
    pub fn parse(text: &str) -> Result<Self, String> {
        let words = text.split(',').map(str::trim).filter(|word| !word.is_empty());
        let labels = words.map(|word| {
            if word == ANY_CONTROL_PLANE {
                return Ok(Label::ControlPlane);
            }
            let (key, value) = word
                .split_once('=')
                .map_or((word, None), |(key, value)| (key, Some(value)));
            if !is_key(key) || !value.is_none_or(|value| value.is_empty() || is_name(value)) {
                return Err(format!(
                    "{word:?} is not a label; allowed: KEY or KEY=VALUE, such as pool=database, or {ANY_CONTROL_PLANE}"
                ));
            }
            Ok(Label::Pair {
                key: key.to_owned(),
                value: value.map(str::to_owned),
            })
        });
        labels.collect::<Result<_, _>>().map(Self)
    }

    /// Whether an object with these labels has one of this list.
    #[must_use]
    pub fn match_any(&self, labels: &BTreeMap<String, String>) -> bool {
        self.0.iter().any(|wanted| match wanted {
            Label::ControlPlane => is_control_plane(labels),
            Label::Pair { key, value } => labels
                .get(key)
                .is_some_and(|has| value.as_ref().is_none_or(|value| value == has)),
        })
    }
}

/// Whether a text can be a label's key, or the type of a condition: a name, and perhaps a domain before it.
#[must_use]
pub fn is_key(key: &str) -> bool {
    let (domain, name) = key
        .split_once('/')
        .map_or((None, key), |(domain, name)| (Some(domain), name));
    is_name(name) && domain.is_none_or(|domain| domain.split('.').all(is_name))
}

fn is_name(name: &str) -> bool {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let ends = [name.bytes().next(), name.bytes().next_back()];
    name.len() <= MAX_WORD
        && name.bytes().all(is_valid)
        && ends
            .iter()
            .all(|end| end.is_some_and(|end| end.is_ascii_alphanumeric()))
}

/// Why the remediation leaves a Node alone. None: it may change the Node.
///
/// `annotation` is the value of [`names::REMEDIATION`].
/// `excluded`: the Node has the label [`EXCLUDE_DISRUPTION`].
#[must_use]
pub fn spared_node(deleting: bool, annotation: Option<&str>, excluded: bool) -> Option<&'static str> {
    if deleting {
        return Some("is being deleted");
    }
    if annotation == Some(names::OFF) {
        return Some("opted out by its annotation");
    }
    excluded.then_some("opted out by the label node.kubernetes.io/exclude-disruption")
}

/// Why a Node is left alone that another controller removes.
pub const REMOVED_BY_OTHERS: &str = "an autoscaler or the cloud removes it, or it is out of service";

/// Label of a Node that is left alone. This is our own choice. In Kubernetes, the label only means that the node
/// controller leaves the Node out when it counts the unready nodes of a zone.
pub const EXCLUDE_DISRUPTION: &str = "node.kubernetes.io/exclude-disruption";

/// Taints by which an autoscaler or a spot handler announces the end of a machine.
const REMOVAL_TAINTS: [&str; 6] = [
    "ToBeDeletedByClusterAutoscaler",
    "karpenter.sh/disrupted",
    "karpenter.sh/disruption",
    "aws-node-termination-handler/spot-itn",
    "aws-node-termination-handler/asg-lifecycle-termination",
    "cloud.google.com/impending-node-termination",
];

/// Whether an autoscaler or a spot handler has announced the end of the machine.
#[must_use]
pub fn is_tainted_for_removal(taints: &[Taint]) -> bool {
    taints
        .iter()
        .any(|taint| REMOVAL_TAINTS.contains(&taint.key.as_str()))
}

/// Taints by which the cloud or an operator says that a host is off.
pub const OFF_TAINTS: [&str; 2] = ["node.cloudprovider.kubernetes.io/shutdown", names::OUT_OF_SERVICE];

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        let pairs = pairs.iter();
        pairs
            .map(|(key, value)| ((*key).into(), (*value).into()))
            .collect()
    }

    #[test]
    fn nodes_are_left_alone_when_opted_out_or_being_deleted() {
        assert_eq!(spared_node(false, None, false), None);
        assert_eq!(spared_node(false, Some("on"), false), None);
        assert!(spared_node(true, None, false).is_some());
        assert!(spared_node(false, Some("off"), false).is_some());
        assert!(spared_node(false, None, true).is_some());
    }

    #[test]
    fn removal_is_known_by_the_key_of_a_taint() {
        let taint = |key: &str| Taint {
            key: key.into(),
            value: None,
            effect: "NoSchedule".into(),
            time_added: None,
        };
        for key in REMOVAL_TAINTS {
            assert!(is_tainted_for_removal(&["a", key].map(taint)));
        }
        assert!(!is_tainted_for_removal(&[taint(
            "node.kubernetes.io/unreachable"
        )]));
    }

    #[test]
    fn only_lasting_taints_keep_ordinary_pods_off() {
        for (key, effect, reserved) in [
            ("node-role.kubernetes.io/control-plane", "NoSchedule", true),
            ("CriticalAddonsOnly", "NoExecute", true),
            ("node-role.kubernetes.io/control-plane", "PreferNoSchedule", false),
            ("node.kubernetes.io/unreachable", "NoExecute", false),
            ("node.kubernetes.io/unschedulable", "NoSchedule", false),
            (names::DEAD_TAINT, "NoSchedule", false),
        ] {
            let taint = Taint {
                key: key.into(),
                value: None,
                effect: effect.into(),
                time_added: None,
            };
            assert_eq!(is_reserved(&[taint]), reserved, "{key}:{effect}");
        }
    }

    #[test]
    fn labels_protect_nodes() {
        let protected = Labels::parse("pool=database, example.org/pet,control-plane").unwrap();
        for (node, wanted) in [
            (labels(&[("pool", "database")]), true),
            (labels(&[("pool", "web")]), false),
            (labels(&[("example.org/pet", "")]), true),
            (
                labels(&[(
                    "node.kubernetes.io/microk8s-controlplane",
                    "microk8s-controlplane",
                )]),
                true,
            ),
            (labels(&[("node-role.kubernetes.io/worker", "")]), false),
        ] {
            assert_eq!(protected.match_any(&node), wanted, "{node:?}");
        }
        assert!(!Labels::parse("").unwrap().match_any(&labels(&[("pool", "")])));
    }

    #[test]
    fn remediation_is_limited_only_by_options() {
        let canary = labels(&[("pool", "canary")]);
        let all = Scope::default();
        assert!(!all.observes_node(&canary) && !all.observes_namespace(&canary));
        let some = Scope {
            enforced_nodes: Labels::parse("pool=canary").unwrap(),
            enforced_namespaces: Labels::parse("kubernetes.io/metadata.name=shop").unwrap(),
            ..Scope::default()
        };
        assert!(!some.observes_node(&canary) && some.observes_node(&labels(&[("pool", "web")])));
        assert!(some.observes_namespace(&canary));
        assert!(!some.observes_namespace(&labels(&[("kubernetes.io/metadata.name", "shop")])));
    }

    #[test]
    fn impossible_labels_are_refused() {
        let long = "a".repeat(MAX_WORD + 1);
        for word in ["=", "=a", "-a", "a b", "a/b/c", "/a", "a=b=c", "a=b c", &long] {
            let error = Labels::parse(word).unwrap_err();
            assert!(error.contains("allowed: KEY or KEY=VALUE"), "{error}");
        }
    }
}
