//! Rules about the cluster itself. All but those about windows also hold before the installation.

use std::collections::{BTreeMap, BTreeSet};

use super::facts::Facts;
use super::finding::Finding;
use crate::cluster::status::long_windows;
use crate::read::installation::Workload;
use crate::read::platform;
use detector_core::long_window::WindowReason;
use detector_core::names;
use detector_k8s::objects::fence::BootTaint;
use detector_k8s::view::NodeView;
use detector_support::diagnosis::{Level, OLDEST_KERNEL, version, window_level};
use detector_support::text::list;

const REQUIREMENTS: &str = "deploy/docs/install.md#requirements";
const PLATFORMS: &str = "deploy/docs/reference/platforms.md#others";
const STALLS: &str = "deploy/docs/reference/troubleshooting.md#stalls";

/// The first kernel that never leaves softirqs to ksoftirqd. Some vendors have backported the change.
const PROMPT_KERNEL: (u32, u32) = (6, 5);

/// The oldest supported version. Admission policies are stable since then.
const OLDEST_KUBERNETES: (u32, u32) = (1, 30);

/// The number of stewards, unless the cluster has fewer Nodes.
const STEWARDS: usize = 3;

/// The taints of control planes that the chart lets stewards tolerate.
pub(super) const CONTROL_PLANE_TAINTS: [&str; 6] = [
    "node-role.kubernetes.io/control-plane",
    "node-role.kubernetes.io/controlplane",
    "node-role.kubernetes.io/master",
    "node-role.kubernetes.io/etcd",
    "node-role.kubernetes.io/arbiter",
    "CriticalAddonsOnly",
];

pub(super) fn findings(facts: &Facts) -> Vec<Finding> {
    let usable: Vec<&NodeView> = facts
        .nodes
        .iter()
        .filter(|node| platform_without_agent(node).is_none())
        .collect();
    let mut findings = vec![
        kubernetes(facts),
        rights(facts),
        platforms(facts),
        systems(&usable),
        kernels(&usable),
        members(&usable),
        stewards(facts, &usable),
        addresses(&usable),
    ];
    findings.extend(windows(facts, &usable));
    findings
}

fn names_of<'a>(nodes: impl IntoIterator<Item = &'a &'a NodeView>) -> Vec<&'a str> {
    nodes
        .into_iter()
        .map(|node| node.metadata.name.as_str())
        .collect()
}

/// The platform of a Node that refuses privileged pods.
pub(super) fn platform_without_agent(node: &NodeView) -> Option<&'static str> {
    platform::without_agent(&node.metadata.name, |key| {
        node.metadata.labels.get(key).map(String::as_str)
    })
}

fn kubernetes(facts: &Facts) -> Finding {
    let found = facts.version.clone();
    if version(found.trim_start_matches('v')).is_some_and(|version| version >= OLDEST_KUBERNETES) {
        return Finding::fine("Kubernetes", found, REQUIREMENTS);
    }
    Finding::new(
        "Kubernetes",
        Level::CannotRun,
        format!("{found:?} is older than 1.30"),
        "use Kubernetes 1.30 or later: the admission policies need it",
        REQUIREMENTS,
    )
}

fn rights(facts: &Facts) -> Finding {
    const DOCS: &str = "deploy/docs/reference/installation.md#the-installation";
    let mut missing: Vec<String> = facts
        .forbidden
        .iter()
        .map(|resource| format!("create {resource}"))
        .collect();
    // These checks are left out.
    if facts.policies.is_none() {
        missing.push("list validatingadmissionpolicies".to_owned());
    }
    if facts.clocks.is_none() {
        missing.push("list leases".to_owned());
    }
    if missing.is_empty() {
        return Finding::fine(
            "your rights",
            "you may create all objects of the installation",
            DOCS,
        );
    }
    Finding::new(
        "your rights",
        Level::Degraded,
        format!("you may not {}", missing.join(", ")),
        "install as a user with the ClusterRole cluster-admin, for example with --context",
        DOCS,
    )
}

fn platforms(facts: &Facts) -> Finding {
    const DOCS: &str = "deploy/docs/install.md#nodes-without-an-agent";
    let mut found: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for node in &facts.nodes {
        if let Some(platform) = platform_without_agent(node) {
            found.entry(platform).or_default().push(&node.metadata.name);
        }
    }
    if found.is_empty() {
        return Finding::fine("platforms", "each Node can run an agent", PLATFORMS);
    }
    let found: Vec<String> = found
        .iter()
        .map(|(platform, nodes)| format!("{platform} ({})", list(nodes)))
        .collect();
    Finding::new(
        "platforms",
        Level::Degraded,
        format!("these Nodes cannot run an agent: {}", found.join("; ")),
        "none: they get no verdict, and Kubernetes reacts to their failure with its own timeouts",
        DOCS,
    )
}

fn systems(nodes: &[&NodeView]) -> Finding {
    let is_supported = |node: &&&NodeView| {
        let info = &node.status.node_info;
        info.operating_system == "linux" && platform::ARCHITECTURES.contains(&info.architecture.as_str())
    };
    let others: Vec<String> = nodes
        .iter()
        .filter(|node| !is_supported(node))
        .map(|node| {
            let info = &node.status.node_info;
            format!(
                "{} ({} {})",
                node.metadata.name, info.operating_system, info.architecture
            )
        })
        .collect();
    if others.is_empty() {
        let platform = |node: &&NodeView| format!("linux/{}", node.status.node_info.architecture);
        let platforms = Vec::from_iter(BTreeSet::from_iter(nodes.iter().map(platform)));
        let found = format!("the image needs --platform {}", platforms.join(","));
        return Finding::fine("systems", found, REQUIREMENTS);
    }
    Finding::new(
        "systems",
        Level::Degraded,
        format!("no program for {}", list(&others)),
        "exclude these Nodes by the node affinity of the DaemonSet",
        "deploy/docs/install.md#nodes-without-an-agent",
    )
}

fn kernels(nodes: &[&NodeView]) -> Finding {
    let is_old = |node: &&&NodeView| {
        version(&node.status.node_info.kernel_version).is_none_or(|version| version < OLDEST_KERNEL)
    };
    let old: Vec<String> = nodes
        .iter()
        .filter(is_old)
        .map(|node| {
            format!(
                "{} ({})",
                node.metadata.name, node.status.node_info.kernel_version
            )
        })
        .collect();
    if old.is_empty() {
        return Finding::fine("kernels", "Linux 5.10 or later", REQUIREMENTS);
    }
    Finding::new(
        "kernels",
        Level::Degraded,
        format!("older than Linux 5.10: {}", list(&old)),
        "use Linux 5.10 or later. Until then, the agent's socket answers probes",
        REQUIREMENTS,
    )
}

/// Nodes that are declared dead later than the profile says. Until a steward reports them, only the kernel's version tells.
fn windows(facts: &Facts, nodes: &[&NodeView]) -> Vec<Finding> {
    if let Some(mesh) = &facts.mesh {
        let finding = |(reason, found): (WindowReason, String)| {
            Finding::new("windows", window_level(reason), found, reason.fix(), STALLS)
        };
        return long_windows(mesh).into_iter().map(finding).collect();
    }
    let may_defer = |node: &&&NodeView| {
        version(&node.status.node_info.kernel_version).is_some_and(|version| version < PROMPT_KERNEL)
    };
    let old = names_of(nodes.iter().filter(may_defer));
    if old.is_empty() {
        return Vec::new();
    }
    vec![Finding::new(
        "windows",
        Level::Fine,
        format!(
            "Linux before 6.5 may delay received packets while CPUs are busy: {}",
            list(&old)
        ),
        "agents then give ksoftirqd real-time priority. `softirq: leave` forbids it, but makes the window at least 3 s",
        STALLS,
    )]
}

fn members(nodes: &[&NodeView]) -> Finding {
    let found = format!("{} Nodes can run an agent", nodes.len());
    let (level, fix) = match nodes.len() {
        0 | 1 => (
            Level::Degraded,
            "add a Node: a single one has no observer, and its pods have no other place",
        ),
        2 => (
            Level::Fine,
            "with two, pods are only handed over, and only if the API server survives: see `kubectl detector plan --all-nodes`",
        ),
        _ => return Finding::fine("members", found, REQUIREMENTS),
    };
    Finding::new("members", level, found, fix, REQUIREMENTS)
}

/// Our own taints do not count, as they go when the host is back.
fn stewards(facts: &Facts, nodes: &[&NodeView]) -> Finding {
    let is_open = |node: &&&NodeView| {
        let mut taints = node.spec.taints.iter();
        let is_closed = taints.any(|taint| {
            let own = [names::DEAD_TAINT, names::DEGRADED_TAINT].contains(&taint.key.as_str());
            !own && !CONTROL_PLANE_TAINTS.contains(&taint.key.as_str())
                && BootTaint::of(taint).is_none()
                && taint.effect != "PreferNoSchedule"
        });
        !node.spec.unschedulable && !is_closed
    };
    let open = nodes.iter().filter(is_open).count();
    let found = format!("{open} Nodes accept a steward");
    let wanted = facts.nodes.len().clamp(1, STEWARDS);
    if open >= wanted {
        return Finding::fine("places for stewards", found, REQUIREMENTS);
    }
    let running = facts.installation.stewards.as_ref().map_or(0, Workload::ready);
    if running >= wanted {
        return Finding::fine(
            "places for stewards",
            format!("{running} stewards run"),
            REQUIREMENTS,
        );
    }
    Finding::new(
        "places for stewards",
        if open == 0 {
            Level::CannotRun
        } else {
            Level::Degraded
        },
        found,
        "each steward needs its own Node: remove taints, or add tolerations to the Deployment",
        REQUIREMENTS,
    )
}

fn addresses(nodes: &[&NodeView]) -> Finding {
    let without: Vec<&&NodeView> = nodes.iter().filter(|node| node.addresses().is_empty()).collect();
    if !without.is_empty() {
        return Finding::new(
            "addresses",
            Level::Degraded,
            format!("neither InternalIP nor ExternalIP: {}", list(&names_of(without))),
            "give these Nodes an address, for example with the kubelet's option --node-ip",
            "deploy/docs/reference/troubleshooting.md#a-node-is-not-observed",
        );
    }
    let mut owners: BTreeMap<_, BTreeSet<&str>> = BTreeMap::new();
    for node in nodes {
        for address in node.addresses() {
            owners.entry(address).or_default().insert(&node.metadata.name);
        }
    }
    if let Some((address, owners)) = owners.iter().find(|(_, owners)| owners.len() > 1) {
        let owners: Vec<&str> = owners.iter().copied().collect();
        return Finding::new(
            "addresses",
            Level::Degraded,
            format!("{address} belongs to {}", list(&owners)),
            "give each host an address of its own. Until then, none of them is declared dead",
            "deploy/docs/reference/troubleshooting.md#degraded",
        );
    }
    Finding::fine("addresses", "each Node has its own", REQUIREMENTS)
}

#[cfg(test)]
mod tests {

    use detector_core::long_window::{LongWindow, WindowReason};
    use serde_json::json;

    use super::{Facts, Level, findings};
    use crate::tests::fixture::mesh;

    fn windows(facts: &Facts) -> Vec<(Level, String)> {
        let found = findings(facts)
            .into_iter()
            .filter(|finding| finding.check == "windows");
        found.map(|finding| (finding.level, finding.found)).collect()
    }

    #[test]
    fn windows_follow_from_the_kernels_until_a_steward_reports_them() {
        let node = |(name, kernel): (&str, &str)| {
            let node = json!({"metadata": {"name": name}, "status": {"nodeInfo": {"kernelVersion": kernel}}});
            serde_json::from_value(node).unwrap()
        };
        let mut facts = Facts {
            nodes: [("n0", "6.5.0"), ("n1", "5.15.0-91-generic")].map(node).into(),
            ..Facts::default()
        };
        assert!(matches!(&windows(&facts)[..], [(Level::Fine, found)] if found.ends_with("busy: n1")));
        facts.mesh = Some(mesh(3));
        assert_eq!(windows(&facts), []);
        for (name, reason) in [("n1", WindowReason::MayStall), ("n2", WindowReason::Stalled)] {
            let node = facts.mesh.as_mut().unwrap().nodes.get_mut(name).unwrap();
            node.long_window = Some(LongWindow { ms: 3_000, reason });
        }
        let found = windows(&facts);
        assert!(
            matches!(&found[..], [(Level::Degraded, lasting), (Level::Fine, passing)]
                if lasting.contains("n1 (3000 ms)") && passing.contains("n2 (3000 ms)")),
            "{found:#?}"
        );
    }
}
