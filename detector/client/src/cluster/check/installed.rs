//! Rules about a running installation.

use std::collections::{BTreeMap, BTreeSet};

use super::facts::Facts;
use super::finding::Finding;
use super::nodes::platform_without_agent;
use crate::cluster::status::{create_switch, partial_refusals};
use crate::read::installation::{Workload, age, is_stale, option_text, option_value};
use crate::tell::impact::GIVE_BACK;
use detector_core::agent::alive::Blocked;
use detector_core::mesh_status::MeshStatus;
use detector_core::names;
use detector_core::verdict::Verdict;
use detector_options::table;
use detector_support::diagnosis::Level;
use detector_support::text::list;

/// The admission policies of `deploy/base/admission.yaml`.
pub(super) const POLICIES: [&str; 8] = [
    "node-failure-detector-agent",
    "node-failure-detector-node-status",
    "node-failure-detector-steward-nodes",
    "node-failure-detector-steward-own",
    "node-failure-detector-steward-pod-owner",
    "node-failure-detector-steward-pod-status",
    "node-failure-detector-steward-pods",
    "node-failure-detector-steward-slices",
];

/// The policy that the chart adds for the options `release-leases` and `force-lease-namespaces`.
const LEASE_POLICY: &str = "node-failure-detector-steward-leases";

/// A link that loses more than this, in thousandths, is nearly closed.
const CLOSED: u16 = 500;

/// A clock that is ahead by more than this, in ms, is wrong. The API server names whole seconds.
const AHEAD_MS: i64 = 3_000;

/// A clock that is behind by more than this, in ms, is wrong. A Lease may be 10 s old, and a busy kubelet is late.
const BEHIND_MS: i64 = -20_000;

pub(super) fn findings(facts: &Facts) -> Vec<Finding> {
    let mut findings: Vec<Finding> = facts
        .clocks
        .iter()
        .map(|clocks| check_clocks(facts, clocks))
        .collect();
    findings.extend(handed_over(facts));
    if facts.installation.agents.is_none() && facts.installation.stewards.is_none() {
        let install = "deploy/docs/install.md#install-the-chart";
        findings.push(Finding::fine("installation", "nothing is installed yet", install));
        return findings;
    }
    findings.push(workloads(facts));
    findings.extend(
        facts
            .policies
            .iter()
            .map(|policies| check_policies(facts, policies)),
    );
    findings.extend(facts.lacks_evictions.then(no_evictions));
    findings.extend(facts.installation.lacks_switch.then(|| {
        let (found, docs) = (
            "its ConfigMap is missing",
            "deploy/docs/operate.md#the-pause-switch",
        );
        Finding::new("pause switch", Level::Degraded, found, create_switch(), docs)
    }));
    findings.push(keys(facts));
    match &facts.mesh {
        Some(mesh) if is_stale(mesh, facts.now_ms) => findings.push(Finding::new(
            "state of the mesh",
            Level::Degraded,
            format!(
                "it is {} s old, so ports and profiles are not checked",
                age(mesh, facts.now_ms).as_secs()
            ),
            "look at the logs of the stewards",
            "deploy/docs/reference/troubleshooting.md#an-agent-or-steward-does-not-start",
        )),
        Some(mesh) => findings.extend(
            [ports(facts, mesh), profiles(mesh)]
                .into_iter()
                .chain(refusals(mesh))
                .chain(realtime(facts, mesh)),
        ),
        None => findings.push(Finding::new(
            "state of the mesh",
            Level::Degraded,
            "no steward has written it, so ports and profiles are not checked",
            "wait for 10 s after the start of the stewards, or look at their logs",
            "deploy/docs/reference/troubleshooting.md#an-agent-or-steward-does-not-start",
        )),
    }
    findings.extend(super::rehearsal::findings(facts));
    findings
}

/// Nothing is said while no pod is overdue. Pods can outlast the installation.
fn handed_over(facts: &Facts) -> Option<Finding> {
    const CHECK: &str = "handed-over pods";
    const DOCS: &str = "deploy/docs/reference/troubleshooting.md#a-pod-stays-handed-over";
    let overdue = facts.impact.overdue();
    let problem = overdue.map(|found| Finding::new(CHECK, Level::Degraded, found, GIVE_BACK, DOCS));
    problem.or_else(|| Some(Finding::fine(CHECK, facts.impact.unchecked.first()?, DOCS)))
}

fn workloads(facts: &Facts) -> Finding {
    const DOCS: &str = "deploy/docs/reference/troubleshooting.md#an-agent-or-steward-does-not-start";
    let installation = &facts.installation;
    let parts = [
        ("agents", &installation.agents),
        ("stewards", &installation.stewards),
    ];
    let count = |(name, workload): &(&str, &Option<Workload>)| match workload {
        Some(workload) => ready(name, workload),
        None => (format!("no {name}"), false),
    };
    let counts = parts.iter().map(count);
    let (texts, are_ready): (Vec<String>, Vec<bool>) = counts.unzip();
    let found = texts.join(", ");
    let mesh = facts.mesh.iter().filter(|mesh| !is_stale(mesh, facts.now_ms));
    let left = Vec::from_iter(mesh.clone().flat_map(|mesh| &mesh.left_nodes));
    let dead = mesh
        .flat_map(|mesh| &mesh.nodes)
        .filter(|(_, node)| node.verdict == Verdict::Dead);
    let dead: Vec<&String> = dead.map(|(name, _)| name).collect();
    // The agent of a dead node stays ready until Kubernetes notices the death, if the stewards do not mark it.
    if dead.is_empty() && are_ready.iter().all(|is_ready| *is_ready) {
        return Finding::fine("installation", found, DOCS);
    }
    let gone = [("dead nodes", dead), ("nodes that have left", left)];
    if let Some((which, nodes)) = gone.iter().find(|(_, nodes)| !nodes.is_empty()) {
        return Finding::new(
            "installation",
            Level::Degraded,
            format!("{which}: {}; {found}", list(nodes)),
            "repair these nodes, or delete their Nodes. `kubectl detector status` names pods that are not ready elsewhere",
            DOCS,
        );
    }
    Finding::new(
        "installation",
        Level::Degraded,
        found,
        "`kubectl detector status` names the Nodes. `kubectl describe` says why their pods do not start",
        DOCS,
    )
}

fn ready(name: &str, workload: &Workload) -> (String, bool) {
    let (ready, wanted) = (workload.ready(), workload.wanted());
    (
        format!("{ready} of {wanted} {name} are ready"),
        ready >= wanted && wanted > 0,
    )
}

fn check_policies(facts: &Facts, policies: &BTreeSet<String>) -> Finding {
    const DOCS: &str = "deploy/docs/reference/installation.md#the-installation";
    let force = facts
        .installation
        .settings()
        .ok()
        .and_then(|settings| settings.force);
    let releases =
        !facts.released_leases.is_empty() || force.is_some_and(|force| !force.lease_namespaces.is_empty());
    let for_leases = releases.then_some(LEASE_POLICY);
    let needed: Vec<&str> = POLICIES.into_iter().chain(for_leases).collect();
    let missing = needed.iter().filter(|name| !policies.contains(**name));
    let missing: Vec<&str> = missing.copied().collect();
    if missing.is_empty() {
        return Finding::fine(
            "admission policies",
            format!("all {} are bound", needed.len()),
            DOCS,
        );
    }
    Finding::new(
        "admission policies",
        Level::Degraded,
        format!(
            "missing, or without a binding that denies: {}",
            missing.join(", ")
        ),
        if missing == [LEASE_POLICY] {
            "set release-leases or force-lease-namespaces as a value of the chart, which also grants the permission. Until then, no Lease is released"
        } else {
            "install the chart or the manifests again. Without them, a stolen token can do more harm"
        },
        DOCS,
    )
}

fn no_evictions() -> Finding {
    Finding::new(
        "rebalance",
        Level::Degraded,
        "rebalance or evacuate is set, but stewards may not evict pods, so none returns to its node or leaves a sick one",
        "set the option as a value of the chart, or run `kubectl apply -k deploy/rebalance`",
        "deploy/docs/install.md#without-helm",
    )
}

/// The agent writes its key when it starts. The values of the chart can keep agents off some Nodes.
fn keys(facts: &Facts) -> Finding {
    const DOCS: &str = "deploy/docs/reference/troubleshooting.md#a-node-is-not-observed";
    let agents = facts.installation.agents.as_ref().map_or(0, Workload::wanted);
    let (with, without): (Vec<_>, Vec<_>) = facts
        .nodes
        .iter()
        .partition(|node| node.metadata.annotations.contains_key(names::PUBLIC_KEY));
    let without = without
        .iter()
        .filter(|node| platform_without_agent(node).is_none());
    let without: Vec<&str> = without.map(|node| node.metadata.name.as_str()).collect();
    if without.is_empty() || with.len() >= agents {
        return Finding::fine("keys", "each agent has published its key", DOCS);
    }
    Finding::new(
        "keys",
        Level::Degraded,
        format!("no key, so no verdict: {}", list(&without)),
        "look at the log of the agent on these Nodes",
        DOCS,
    )
}

/// Lost links between living hosts are closed ports. The name of the check has the default ports, as scripts rely on it.
fn ports(facts: &Facts, mesh: &MeshStatus) -> Finding {
    const DOCS: &str = "deploy/docs/install.md#ports";
    let living = mesh
        .nodes
        .iter()
        .filter(|(_, node)| !matches!(node.verdict, Verdict::Dead | Verdict::Leaving | Verdict::Away));
    let mut closed: Vec<String> = living
        .flat_map(|(subject, node)| {
            if let Some(blocked) = node.blocked {
                return vec![match blocked {
                    Blocked::Inbound => format!("its observers to {subject} (inbound)"),
                    Blocked::Outbound => format!("{subject} to its observers (outbound)"),
                    Blocked::Nothing | Blocked::Unknown => {
                        format!("{subject}, or to it (only the API server hears it)")
                    }
                }];
            }
            let bad = node.links.iter().filter(|(_, link)| {
                !node.is_assumed(**link) && (link.rtt_us.is_none() || link.loss >= CLOSED)
            });
            let mut paths: Vec<String> = bad
                .map(|(observer, _)| format!("{observer} to {subject}"))
                .collect();
            // During a silence, the loss rate of a link does not change.
            let deaf = node.observers.saturating_sub(node.heard_by);
            if paths.is_empty() && deaf > 0 {
                paths.push(format!("{deaf} of {} observers to {subject}", node.observers));
            }
            paths
        })
        .collect();
    closed.extend(mesh.lost_paths.iter().map(|(from, to)| format!("{from} to {to}")));
    closed.sort_unstable();
    closed.dedup();
    if closed.is_empty() {
        return Finding::fine("UDP ports 273 and 274", "open between all observed pairs", DOCS);
    }
    let [agents, stewards] = [table::PORT, table::STEWARD_PORT]
        .map(|option| option_text(facts.installation.stewards.as_ref(), option));
    Finding::new(
        "UDP ports 273 and 274",
        Level::Degraded,
        format!("packets are lost from {}", list(&closed)),
        format!(
            "allow UDP {agents} between all Nodes, and UDP {stewards} to the stewards, in security groups and firewalls"
        ),
        DOCS,
    )
}

fn profiles(mesh: &MeshStatus) -> Finding {
    const DOCS: &str = "deploy/docs/install.md#options";
    let others = mesh.nodes.iter().filter(|(_, node)| node.other_profile);
    let others: Vec<&str> = others.map(|(name, _)| name.as_str()).collect();
    if others.is_empty() {
        return Finding::fine("profiles", "agents and stewards have the same", DOCS);
    }
    Finding::new(
        "profiles",
        Level::Degraded,
        format!("another profile than the stewards: {}", list(&others)),
        "give the options `profile` and `port` the same values in the DaemonSet and in the Deployment",
        DOCS,
    )
}

fn refusals(mesh: &MeshStatus) -> Option<Finding> {
    Some(Finding::new(
        "connections",
        Level::Fine,
        partial_refusals(mesh)?,
        "give clients timeouts of their own. `detector doctor` on a node names the plugin",
        "deploy/docs/traffic.md#new-connections",
    ))
}

fn realtime(facts: &Facts, mesh: &MeshStatus) -> Option<Finding> {
    let agents = facts.installation.agents.as_ref();
    let (level, cure) = if option_value(agents, table::REALTIME) == Some(false) {
        (Level::Fine, "remove the agents' option `realtime: normal`")
    } else {
        (
            Level::Degraded,
            "`detector doctor` on such a node says why. Until then, raise agent.resources.requests.cpu",
        )
    };
    let found = format!(
        "{} of {} agents have neither real-time priority nor a higher CPU weight, such as on {}. With busy CPUs, verdicts come late or not at all",
        mesh.without_realtime,
        mesh.members,
        list(&mesh.first_without_realtime)
    );
    (mesh.without_realtime > 0).then(|| {
        Finding::new(
            "real time",
            level,
            found,
            cure,
            "deploy/docs/reference/platforms.md#real-time-priority",
        )
    })
}

fn check_clocks(facts: &Facts, clocks: &BTreeMap<String, i64>) -> Finding {
    const DOCS: &str = "deploy/docs/reference/commands.md#clocks";
    // A kubelet that is down renews no Lease, and its Node stays Ready for 45 s.
    let is_silent = |name: &str| {
        let node = facts.mesh.as_ref().and_then(|mesh| mesh.nodes.get(name));
        node.is_some_and(|node| node.silent || matches!(node.verdict, Verdict::Dead | Verdict::Leaving))
    };
    let is_ready = |name: &str| {
        let mut nodes = facts.nodes.iter();
        !is_silent(name) && nodes.any(|node| node.metadata.name == name && node.is_ready())
    };
    let wrong: Vec<String> = clocks
        .iter()
        .filter(|(name, ahead)| !(BEHIND_MS..=AHEAD_MS).contains(*ahead) && is_ready(name))
        .map(|(name, ahead)| {
            let word = if *ahead > 0 { "ahead" } else { "behind" };
            format!("{name} ({} s {word})", ahead.abs() / 1_000)
        })
        .collect();
    if wrong.is_empty() {
        return Finding::fine("clocks", "as that of the API server", DOCS);
    }
    Finding::new(
        "clocks",
        Level::Degraded,
        format!("wrong: {}", list(&wrong)),
        "run an NTP client such as chrony on these hosts, and look at its sources",
        DOCS,
    )
}
