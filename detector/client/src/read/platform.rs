//! The Nodes that can never have an agent. This file does no IO.

use detector_k8s::objects::Node;
use detector_support::diagnosis::UNPRIVILEGED_PLATFORMS;

/// The architectures for which the agent is built.
pub(crate) const ARCHITECTURES: [&str; 2] = ["amd64", "arm64"];

/// Labels of Nodes that cannot run an agent, with the value and the platform. The manifests exclude these Nodes.
const WITHOUT_AGENT: [(&str, &str, &str); 4] = [
    ("kubernetes.io/os", "windows", "Windows"),
    ("eks.amazonaws.com/compute-type", "fargate", "EKS Fargate"),
    ("type", "virtual-kubelet", "virtual-kubelet"),
    ("liqo.io/type", "virtual-node", "Liqo"),
];

/// The platform of a Node that refuses privileged pods, by its name and its labels.
pub(crate) fn without_agent<'a>(name: &str, label: impl Fn(&str) -> Option<&'a str>) -> Option<&'static str> {
    let by_label = WITHOUT_AGENT
        .iter()
        .find(|(key, value, _)| label(key) == Some(*value));
    let by_name = UNPRIVILEGED_PLATFORMS
        .iter()
        .find(|(start, _)| name.starts_with(start));
    by_label
        .map(|(_, _, platform)| *platform)
        .or(by_name.map(|(_, platform)| *platform))
}

/// The platform or architecture that rules out an agent. The key of an agent outweighs name and labels.
pub(crate) fn unsupported(node: &Node) -> Option<&str> {
    let architecture = node.labels.get("kubernetes.io/arch");
    without_agent(&node.name, |key| node.labels.get(key))
        .or(architecture.filter(|name| !ARCHITECTURES.contains(name)))
        .filter(|_| !node.has_key)
}
