//! What a pod demands of a Node and of the pods around it. Stewards and `plan` look for room with that.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::objects::selector::Selector;
use crate::objects::{Labels, Pod};

/// Amounts by the name of their resource, such as `cpu` or `nvidia.com/gpu`. CPU is in cores, and memory in bytes.
pub type Amounts = BTreeMap<String, f64>;

/// What a Node offers to pods. It is empty if a saved Node does not say that.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Allocatable(pub Amounts);

// No amount is NaN.
impl Eq for Allocatable {}
impl Eq for Demands {}

/// The demands of one pod.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Demands {
    /// What the scheduler reserves for it.
    pub requests: Amounts,
    /// Its limits, which only a ResourceQuota counts.
    pub limits: Amounts,
    /// The ports of the host that it takes.
    pub host_ports: Vec<Port>,
    /// It must be near a pod that all these terms select.
    pub affinity: Vec<PodTerm>,
    /// It must not be near a pod that one of these terms selects.
    pub anti_affinity: Vec<PodTerm>,
    /// Whether its `preemptionPolicy` is `Never`.
    pub never_preempts: bool,
}

/// A port of a container, in the API's format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Port {
    /// The number on the host. 0: it has none.
    pub host_port: i32,
    container_port: i32,
    protocol: Option<String>,
    #[serde(rename = "hostIP")]
    host_ip: String,
}

impl Port {
    /// The number in the pod, if this is a TCP port.
    pub(crate) fn of_tcp(&self) -> Option<u16> {
        let is_tcp = self.protocol.as_deref().is_none_or(|protocol| protocol == "TCP");
        self.container_port.try_into().ok().filter(|_| is_tcp)
    }

    /// This port, if it is one of the host. In the host's network, each one is.
    pub(crate) fn on_host(&self, has_host_network: bool) -> Option<Self> {
        let host_port = match self.host_port {
            0 if has_host_network => self.container_port,
            port => port,
        };
        (host_port > 0).then(|| Self {
            host_port,
            ..self.clone()
        })
    }

    /// Whether the scheduler keeps the two off one host.
    #[must_use]
    pub fn collides_with(&self, other: &Self) -> bool {
        let is_any = |port: &Self| matches!(port.host_ip.as_str(), "" | "0.0.0.0");
        self.host_port == other.host_port
            && self.protocol.as_deref().unwrap_or("TCP") == other.protocol.as_deref().unwrap_or("TCP")
            && (self.host_ip == other.host_ip || is_any(self) || is_any(other))
    }
}

/// A term of the affinity or anti-affinity between pods, in the API's format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PodTerm {
    /// Two pods are near each other if their Nodes have the same value in this label.
    pub topology_key: String,
    label_selector: Option<Selector>,
    match_label_keys: Vec<String>,
    mismatch_label_keys: Vec<String>,
    namespaces: Vec<String>,
    namespace_selector: Option<Selector>,
}

impl PodTerm {
    /// Whether the labels of namespaces decide which pods it selects.
    #[must_use]
    pub fn needs_namespaces(&self) -> bool {
        (self.namespace_selector.as_ref()).is_some_and(|selector| *selector != Selector::default())
    }

    /// Whether it selects only pods in the namespace of its holder.
    #[must_use]
    pub const fn is_local(&self) -> bool {
        self.namespaces.is_empty() && self.namespace_selector.is_none()
    }

    /// Whether this term of `holder` selects `other`, whose namespace has these labels.
    #[must_use]
    pub fn selects(&self, holder: &Pod, other: &Pod, of_namespace: &Labels) -> bool {
        let is_in_scope = self.namespaces.contains(&other.id.namespace)
            || match &self.namespace_selector {
                Some(selector) => selector.selects(of_namespace),
                None => self.namespaces.is_empty() && holder.id.namespace == other.id.namespace,
            };
        // A key that the holder lacks is ignored.
        let is_same = |key: &String| Some(other.labels.get(key) == Some(holder.labels.get(key)?));
        is_in_scope
            && (self.label_selector.as_ref()).is_some_and(|selector| selector.selects(&other.labels))
            && self
                .match_label_keys
                .iter()
                .all(|key| is_same(key) != Some(false))
            && self
                .mismatch_label_keys
                .iter()
                .all(|key| is_same(key) != Some(true))
    }
}
