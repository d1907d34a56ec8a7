//! The fields of a Node that stewards, agents and client commands need.

use std::net::IpAddr;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::resources::ResourceList;
use super::{ConditionView, Meta, Object};
use crate::objects::demands::Allocatable;
use crate::objects::fence::{Fence, FenceRequest};
use crate::objects::{Node, SickCondition, Taint};
use crate::scope::{self, Scope, is_control_plane};
use detector_core::gate::Record;
use detector_core::identity::BootId;
use detector_core::move_after::Floor;
use detector_core::names;
use detector_core::roster::{MAX_ADDRESSES, Member, PublicKey};

/// Label with the zone of a Node.
pub const ZONE: &str = "topology.kubernetes.io/zone";

/// During a graceful node shutdown, the kubelet puts this among the errors in the message of `Ready`.
const SHUTDOWN: &str = "node is shutting down";

/// `v1/Node`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct NodeView {
    /// Metadata.
    pub metadata: Meta,
    /// Specification.
    pub spec: NodeSpec,
    /// Status.
    pub status: NodeStatus,
}
object!(NodeView);

/// The specification of a Node.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct NodeSpec {
    /// All taints.
    pub taints: Vec<Taint>,
    /// Whether the Node is cordoned.
    pub unschedulable: bool,
    /// The name of its machine at the provider, such as `aws:///eu-west-1a/i-0a1b`.
    #[serde(rename = "providerID")]
    pub provider_id: String,
}

/// The status of a Node.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeStatus {
    addresses: Vec<Address>,
    allocatable: ResourceList,
    volumes_attached: Vec<IgnoredAny>,
    /// All conditions.
    pub conditions: Vec<ConditionView>,
    /// What the kubelet says about its host.
    pub node_info: NodeInfo,
}

/// What a kubelet says about its host.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeInfo {
    /// See [`NodeView::boot`].
    #[serde(rename = "bootID")]
    pub boot_id: String,
    /// The output of `uname -r`.
    pub kernel_version: String,
    /// The name and version of its distribution.
    pub os_image: String,
    /// `linux`, …
    pub operating_system: String,
    /// `amd64`, `arm64`, …
    pub architecture: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Address {
    r#type: String,
    address: String,
}

impl NodeView {
    /// The condition of this type.
    #[must_use]
    pub fn condition(&self, r#type: &str) -> Option<&ConditionView> {
        let mut conditions = self.status.conditions.iter();
        conditions.find(|condition| condition.r#type == r#type)
    }

    /// Whether its kubelet runs.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.condition("Ready")
            .is_some_and(|ready| ready.status == "True")
    }

    fn spared(&self, protects_removed: bool) -> Option<&'static str> {
        let is_removed = scope::is_tainted_for_removal(&self.spec.taints);
        scope::spared_node(
            // Karpenter deletes a Node first, and its finalizer keeps it until the drain is over.
            self.metadata.deletion_timestamp.is_some() && !is_removed,
            self.metadata
                .annotations
                .get(names::REMEDIATION)
                .map(String::as_str),
            self.metadata.labels.contains_key(scope::EXCLUDE_DISRUPTION),
        )
        .or((is_removed && protects_removed).then_some(scope::REMOVED_BY_OTHERS))
    }

    /// The Node for the remediation, whose options are in `scope`.
    #[must_use]
    pub fn node(&self, scope: &Scope) -> Node {
        let ready = self.condition("Ready");
        Node {
            name: self.metadata.name.clone(),
            hostname: self.hostname(),
            uid: self.metadata.uid.clone(),
            resource_version: self.metadata.resource_version.clone(),
            labels: self.metadata.labels.clone().into(),
            taints: self.spec.taints.clone(),
            alive: self.metadata.annotations.get(names::ALIVE).cloned(),
            spared: self.spared(scope.protects_removed).or_else(|| {
                let is_protected = scope.protected_nodes.match_any(&self.metadata.labels);
                is_protected.then_some("protected by the option --protect-nodes")
            }),
            is_observed: scope.observes_node(&self.metadata.labels),
            control_plane: is_control_plane(&self.metadata.labels),
            reachable: self
                .condition(names::REACHABLE)
                .map(|condition| condition.reason.clone()),
            is_lost: ready.is_some_and(|ready| ready.status == "Unknown"),
            is_not_ready: ready.is_some_and(|ready| ready.status == "False"),
            not_ready_ms: ready
                .filter(|ready| ready.status != "True")
                .and_then(ConditionView::since_ms),
            is_withdrawn: self.metadata.labels.contains_key(names::WITHDRAWN),
            is_cordoned: self.spec.unschedulable,
            allocatable: Allocatable(self.status.allocatable.amounts()),
            reports_shutdown: ready
                .is_some_and(|ready| ready.status == "False" && ready.message.contains(SHUTDOWN)),
            has_volumes: !self.status.volumes_attached.is_empty(),
            has_key: self.key().is_some(),
            boot: self.boot(),
            fence: self
                .metadata
                .annotations
                .get(names::FENCED)
                .and_then(|text| Fence::parse(text)),
            fence_wanted: self
                .condition(names::FENCE_WANTED)
                .filter(|wanted| wanted.status == "True")
                .map(|wanted| FenceRequest::parse(&wanted.message)),
            gate: (self.metadata.annotations.get(names::GATE)).and_then(|text| Record::parse(text)),
            drill_ms: self.silence_requested_ms(),
            floor: self.floor(),
            sick_condition: self.sick_condition(scope).cloned().map(Box::new),
        }
    }

    /// The kind of machine that its agent has found.
    #[must_use]
    pub fn machine(&self) -> Option<Floor> {
        Floor::parse(self.metadata.annotations.get(names::MACHINE)?)
    }

    /// The highest floor that the agent, the cloud provider or AKS shows.
    fn floor(&self) -> Option<Floor> {
        let provider = match self.spec.provider_id.split_once("://") {
            Some(("vsphere", _)) => Some(Floor::Vmware),
            Some(("azure", _)) => Some(Floor::HyperV),
            _ => None,
        };
        // The same condition announces reboots and the end of spot machines.
        let event = self.condition("VMEventScheduled");
        let freeze = event.filter(|event| event.status == "True" && event.message.contains("Freeze"));
        self.machine().max(provider).max(freeze.map(|_| Floor::Freeze))
    }

    fn sick_condition<'a>(&self, scope: &'a Scope) -> Option<&'a SickCondition> {
        let is_met = |sick: &&SickCondition| {
            let condition = self.condition(&sick.name);
            condition.is_some_and(|condition| condition.status == sick.status)
        };
        let met = scope.sick_conditions.iter().filter(is_met);
        met.min_by_key(|sick| sick.wait)
    }

    fn hostname(&self) -> Option<String> {
        let mut addresses = self.status.addresses.iter();
        Some(
            addresses
                .find(|address| address.r#type == "Hostname")?
                .address
                .clone(),
        )
    }

    /// The key of the agent. An invalid key counts as no key.
    fn key(&self) -> Option<PublicKey> {
        self.metadata.annotations.get(names::PUBLIC_KEY)?.parse().ok()
    }

    /// The member for the roster.
    #[must_use]
    pub fn member(&self) -> Member {
        let is_off = |taint: &Taint| scope::OFF_TAINTS.contains(&taint.key.as_str());
        let is_removed = self.spared(true).is_some() || self.spec.taints.iter().any(is_off);
        Member {
            name: self.metadata.name.clone(),
            uid: self.metadata.uid.clone(),
            addresses: self.addresses(),
            zone: self.metadata.labels.get(ZONE).cloned().unwrap_or_default(),
            key: self.key(),
            control_plane: is_control_plane(&self.metadata.labels),
            // A Node with our opt-out is observed like any other. Only a Node that others remove is leaving.
            leaving: is_removed && !self.metadata.opted_out(),
        }
    }

    /// When an operator asked the host to be silent. A request with a third word fakes a sickness instead.
    fn silence_requested_ms(&self) -> Option<u64> {
        let mut words = self.drill()?.split(' ');
        words.next()?.parse().ok().filter(|_| words.count() < 2)
    }

    /// The request of an operator for a drill.
    #[must_use]
    pub fn drill(&self) -> Option<&str> {
        self.metadata.annotations.get(names::DRILL).map(String::as_str)
    }

    /// The boot of the host whose kubelet wrote the status last. None if the kubelet did not say it.
    #[must_use]
    pub fn boot(&self) -> Option<BootId> {
        BootId::shown(&self.status.node_info.boot_id)
    }

    /// Addresses of the host, in the order of the Node. These are its InternalIPs, or its ExternalIPs if there are none. The
    /// API server reaches the kubelet in the same way.
    #[must_use]
    pub fn addresses(&self) -> Vec<IpAddr> {
        let of_type = |r#type| -> Vec<IpAddr> { self.addresses_of(r#type).take(MAX_ADDRESSES).collect() };
        let internal = of_type("InternalIP");
        if internal.is_empty() {
            of_type("ExternalIP")
        } else {
            internal
        }
    }

    /// Its InternalIPs and its ExternalIPs.
    pub fn all_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.addresses_of("InternalIP")
            .chain(self.addresses_of("ExternalIP"))
    }

    /// The valid IP addresses of this type.
    fn addresses_of(&self, r#type: &str) -> impl Iterator<Item = IpAddr> {
        let addresses = self.status.addresses.iter();
        let addresses = addresses.filter(move |address| address.r#type == r#type);
        addresses.filter_map(|address| address.address.parse().ok())
    }
}

/// A Node with its `managedFields`. They are its largest part, so [`NodeView`] drops them.
#[derive(Clone, Debug, Deserialize)]
#[serde(try_from = "Value")]
pub struct ManagedNodeView {
    /// All other fields.
    pub view: NodeView,
    managed_fields: Vec<Value>,
}

impl TryFrom<Value> for ManagedNodeView {
    type Error = serde_json::Error;

    fn try_from(node: Value) -> Result<Self, Self::Error> {
        let entries = node.pointer("/metadata/managedFields").and_then(Value::as_array);
        Ok(Self {
            managed_fields: entries.cloned().unwrap_or_default(),
            view: serde_json::from_value(node)?,
        })
    }
}

impl ManagedNodeView {
    /// The field managers that write the condition of this type.
    pub fn managers_of(&self, condition: &str) -> impl Iterator<Item = &str> {
        let key = format!("k:{}", json!({"type": condition}));
        self.managed_fields.iter().filter_map(move |entry| {
            entry.pointer("/fieldsV1/f:status/f:conditions")?.get(&key)?;
            Some(entry.get("manager").and_then(Value::as_str).unwrap_or_default())
        })
    }
}

#[cfg(test)]
#[expect(clippy::indexing_slicing, reason = "a test fails by panicking")]
mod tests {
    use super::{Floor, NodeView, Scope};
    use crate::scope::Labels;
    use crate::view::read;
    use serde_json::{Value, json};
    use std::net::IpAddr;

    #[test]
    fn node_fields_are_parsed() {
        let key = "ab".repeat(32);
        let node: NodeView = read(&json!({
            "metadata": {
                "name": "n", "uid": "u", "resourceVersion": "7",
                "labels": {"topology.kubernetes.io/zone": "a"},
                "annotations": {"node-failure-detector.io/public-key": key, "node-failure-detector.io/alive": "x 1"},
                "managedFields": [{"manager": "kubelet"}],
            },
            "spec": {"podCIDR": "10.0.0.0/24", "taints": [
                {"key": "k", "effect": "NoExecute", "timeAdded": "2026-01-01T00:00:00Z"}]},
            "status": {
                "addresses": [{"type": "Hostname", "address": "n"}, {"type": "InternalIP", "address": "10.1.0.1"},
                    {"type": "InternalIP", "address": "fd00::1"}, {"type": "InternalIP", "address": "nonsense"}],
                "conditions": [{"type": "Ready", "status": "True", "reason": "KubeletReady"},
                    {"type": "node-failure-detector.io/Reachable", "status": "False", "reason": "Leaving"}],
            },
        }));
        let object = node.node(&Scope::default());
        assert_eq!(
            object.taints[0].time_added.as_deref(),
            Some("2026-01-01T00:00:00Z")
        );
        assert_eq!(object.reachable.as_deref(), Some("Leaving"));
        assert_eq!(object.alive.as_deref(), Some("x 1"));
        assert_eq!((object.spared, object.control_plane), (None, false));
        assert!(!object.is_lost && object.has_key);
        let lost: NodeView =
            read(&json!({"status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}}));
        assert!(lost.node(&Scope::default()).is_lost);
        let member = node.member();
        assert_eq!(
            member.addresses,
            [IpAddr::from([10, 1, 0, 1]), "fd00::1".parse().unwrap()]
        );
        assert_eq!(member.zone, "a");
        assert_eq!(member.key.map(|key| key.to_string()), Some(key));
        assert!(!member.leaving);
    }

    #[test]
    fn node_is_not_ready_since_its_condition_changed() {
        let not_ready_ms = |status: &str| {
            let node: NodeView = read(&json!({"status": {"conditions": [
                {"type": "Reachable", "status": "False", "lastTransitionTime": "1970-01-01T00:00:01Z"},
                {"type": "Ready", "status": status, "lastTransitionTime": "1970-01-01T00:00:45Z"},
            ]}}));
            node.node(&Scope::default()).not_ready_ms
        };
        assert_eq!(
            ["Unknown", "False", "True"].map(not_ready_ms),
            [Some(45_000), Some(45_000), None]
        );
    }

    #[test]
    fn external_addresses_count_only_without_internal_ones() {
        let addresses = |addresses: Value| {
            let node: NodeView = read(&json!({"status": {"addresses": addresses}}));
            node.addresses()
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
        };
        let name = json!({"type": "Hostname", "address": "talos-worker-1"});
        let external = json!({"type": "ExternalIP", "address": "192.0.2.11"});
        let internal = json!({"type": "InternalIP", "address": "10.0.0.11"});
        assert_eq!(addresses(json!([name, external])), ["192.0.2.11"]);
        assert_eq!(addresses(json!([name, external, internal])), ["10.0.0.11"]);
        assert!(addresses(json!([name])).is_empty());
    }

    #[test]
    fn node_is_leaving_when_others_remove_it_but_not_by_opt_out() {
        let with = |value: Value| read::<NodeView>(&value);
        let out = with(json!({"metadata": {"annotations": {"node-failure-detector.io/remediation": "off"}}}));
        assert!(out.node(&Scope::default()).spared.is_some() && !out.member().leaving);
        let going =
            with(json!({"spec": {"taints": [{"key": "karpenter.sh/disrupted", "effect": "NoSchedule"}]}}));
        assert!(going.member().leaving);
        let deleted = with(json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}));
        assert!(deleted.member().leaving);
    }

    #[test]
    fn floor_is_the_highest_that_agent_provider_and_aks_show() {
        for (machine, provider, (status, event), expected) in [
            ("", "aws:///a/i-1", ("False", "VM has no scheduled event"), None),
            ("later", "", ("True", "Preempt Scheduled"), None),
            ("vmware", "", ("False", ""), Some(Floor::Vmware)),
            ("", "vsphere://4237", ("False", ""), Some(Floor::Vmware)),
            ("tun", "vsphere://4237", ("False", ""), Some(Floor::Tun)),
            (
                "tun",
                "azure:///a",
                ("False", "Freeze Completed"),
                Some(Floor::HyperV),
            ),
            ("hyper-v", "", ("True", "Freeze Scheduled"), Some(Floor::Freeze)),
        ] {
            let node: NodeView = read(&json!({
                "metadata": {"annotations": {"node-failure-detector.io/machine": machine}},
                "spec": {"providerID": provider},
                "status": {"conditions": [{"type": "VMEventScheduled", "status": status, "message": event}]},
            }));
            assert_eq!(
                node.node(&Scope::default()).floor,
                expected,
                "{machine} {provider}"
            );
        }
    }

    #[test]
    fn removal_taint_spares_a_node_only_with_the_option() {
        let protects = Scope {
            protects_removed: true,
            ..Scope::default()
        };
        // Karpenter deletes the Node before it drains it.
        for metadata in [json!({}), json!({"deletionTimestamp": "2026-01-01T00:00:00Z"})] {
            let taints = json!([{"key": "karpenter.sh/disrupted", "effect": "NoSchedule"}]);
            let node: NodeView = read(&json!({"metadata": metadata, "spec": {"taints": taints}}));
            assert_eq!(node.node(&Scope::default()).spared, None);
            assert!(node.node(&protects).spared.is_some());
        }
    }

    #[test]
    fn kubelet_reports_a_shutdown_among_its_other_errors() {
        let reports = |message: &str| {
            let ready = json!({"type": "Ready", "status": "False", "message": message});
            read::<NodeView>(&json!({"status": {"conditions": [ready]}}))
                .node(&Scope::default())
                .reports_shutdown
        };
        assert!(
            reports("node is shutting down") && reports("[container runtime is down, node is shutting down]")
        );
        assert!(!reports("container runtime is down"));
    }

    #[test]
    fn sick_condition_needs_its_status_and_the_shortest_wait_counts() {
        let sick = |name: &str, status, wait| crate::objects::SickCondition {
            name: name.to_owned(),
            status,
            wait: std::time::Duration::from_secs(wait),
        };
        let scope = Scope {
            sick_conditions: vec![sick("A", "True", 9), sick("B", "False", 5), sick("C", "True", 0)],
            ..Scope::default()
        };
        let found = |statuses: [&str; 2]| {
            let [a, b] = statuses;
            let conditions = json!([{"type": "A", "status": a}, {"type": "B", "status": b}]);
            let node = read::<NodeView>(&json!({"status": {"conditions": conditions}})).node(&scope);
            node.sick_condition.map(|condition| condition.name)
        };
        assert_eq!(found(["False", "Unknown"]), None);
        assert_eq!(found(["True", "True"]).as_deref(), Some("A"));
        assert_eq!(found(["True", "False"]).as_deref(), Some("B"));
    }

    #[test]
    fn control_plane_is_known_by_its_labels() {
        for label in [
            "node-role.kubernetes.io/control-plane",
            "node.kubernetes.io/microk8s-controlplane",
        ] {
            let node: NodeView = read(&json!({"metadata": {"labels": {label: "", "pool": "database"}}}));
            let object = node.node(&Scope::default());
            assert!(object.control_plane && node.member().control_plane, "{label}");
            assert_eq!(object.spared, None);
            for option in ["control-plane", "pool=database"] {
                let scope = Scope {
                    protected_nodes: Labels::parse(option).unwrap(),
                    ..Scope::default()
                };
                assert!(
                    node.node(&scope).spared.is_some() && !node.member().leaving,
                    "{option}"
                );
            }
        }
    }
}
