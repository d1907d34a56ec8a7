//! Rules about the option `force`, and about Nodes that are fenced.

use super::facts::{Facts, ForceFacts};
use super::finding::Finding;
use detector_controller::Force;
use detector_k8s::objects::Node;
use detector_k8s::objects::fence::BootTaint;
use detector_k8s::objects::lease::LeaseName;
use detector_k8s::scope::Scope;
use detector_support::diagnosis::Level;
use detector_support::text::list;

const DOCS: &str = "deploy/docs/reference/commands.md#fence";

/// The policies that have other rules with the option. Each then has a variable whose name begins with `force`.
pub(super) const POLICIES: [&str; 4] = [
    "node-failure-detector-node-status",
    "node-failure-detector-steward-nodes",
    "node-failure-detector-steward-pod-status",
    "node-failure-detector-steward-pods",
];

/// Start of the name of the Lease that the CSI sidecar external-attacher uses. The name of its driver follows.
const ATTACHER_LEASE: &str = "external-attacher-leader-";

/// Duration of that Lease by default, in seconds.
const USUAL_LEASE_S: u64 = 15;

pub(super) fn findings(facts: &Facts) -> Vec<Finding> {
    match facts.installation.settings().map(|settings| settings.force) {
        Ok(Some(options)) => {
            let mut findings = vec![rights(&facts.force)];
            findings.extend(drivers(&facts.force, &options));
            findings.extend(attachers(&facts.force, &options));
            findings.extend(fenced_nodes(facts));
            findings
        }
        Ok(None) => leftovers(facts).into_iter().collect(),
        Err(problem) => {
            let cure = "correct the value, or use the version of the stewards for this command";
            vec![Finding::new(
                "options",
                Level::Degraded,
                problem,
                cure,
                "deploy/docs/install.md#options",
            )]
        }
    }
}

fn rights(facts: &ForceFacts) -> Finding {
    let rights = facts
        .missing_rights
        .iter()
        .map(|right| format!("stewards may not {right}"));
    let policies = facts
        .strict_policies
        .iter()
        .map(|name| format!("the policy {name} forbids it"));
    let problems: Vec<String> = rights.chain(policies).collect();
    if problems.is_empty() {
        return Finding::fine("force", "the option is on", DOCS);
    }
    Finding::new(
        "force",
        Level::Degraded,
        format!("the option is on, but {}", problems.join("; ")),
        "set the chart's value steward.options.force, or add the kustomize component deploy/force. \
         Only the chart grants the rights for force-lease-namespaces",
        DOCS,
    )
}

fn drivers(facts: &ForceFacts, options: &Force) -> Option<Finding> {
    const CHECK: &str = "force-drivers";
    if options.drivers.is_empty() {
        return Some(Finding::fine(
            CHECK,
            "none is listed, so pods need an armed gate or a fence",
            DOCS,
        ));
    }
    if let Some(name) = options.drivers.iter().find(|name| Force::is_unsafe_driver(name)) {
        return Some(Finding::new(
            CHECK,
            Level::Degraded,
            format!(
                "{name} attaches a volume while the old host may still have it, which can give it two writers"
            ),
            "remove it from force-drivers, and use the gate or the proof Off: see deploy/docs/stateful.md",
            DOCS,
        ));
    }
    let installed = facts.drivers.as_ref()?;
    let problems = options
        .drivers
        .iter()
        .filter_map(|name| match installed.get(name) {
            Some(true) => None,
            Some(false) => Some(format!(
                "{name} needs no attach, so no detach takes a host's access away"
            )),
            None => Some(format!("{name} is not installed")),
        });
    let problems: Vec<String> = problems.collect();
    Some(if problems.is_empty() {
        Finding::fine(CHECK, "each is installed, and attaches its volumes", DOCS)
    } else {
        Finding::new(
            CHECK,
            Level::Degraded,
            problems.join("; "),
            "list only drivers for which `kubectl get csidrivers` shows ATTACHREQUIRED. Pods of others wait for the proof Off",
            DOCS,
        )
    })
}

/// No volume of a driver moves while the Lease of its attacher belongs to a dead host.
fn attachers(facts: &ForceFacts, options: &Force) -> Option<Finding> {
    let is_attacher = |lease: &LeaseName| lease.name.starts_with(ATTACHER_LEASE);
    let long = facts
        .leases
        .iter()
        .filter(|(lease, seconds)| is_attacher(lease) && *seconds > USUAL_LEASE_S);
    let found: Vec<String> = long
        .clone()
        .map(|(lease, seconds)| format!("{lease} ({seconds} s)"))
        .collect();
    let namespaces = long.map(|(lease, _)| &lease.namespace);
    let mut unlisted: Vec<&String> = namespaces
        .filter(|name| !options.lease_namespaces.contains(name))
        .collect();
    unlisted.dedup();
    let release = if unlisted.is_empty() {
        "Stewards release it only after the proof Off or Gate".to_owned()
    } else {
        format!(
            "With {} in force-lease-namespaces, stewards release it after the proof Off or Gate",
            list(&unlisted)
        )
    };
    (!found.is_empty()).then(|| {
        Finding::new(
            "CSI leaders",
            Level::Fine,
            format!(
                "if the node of an attacher dies, volumes wait for its Lease: {}",
                list(&found)
            ),
            format!("shorten the attacher's --leader-election-lease-duration. {release}"),
            DOCS,
        )
    })
}

fn names_of(facts: &Facts, is_wanted: impl Fn(&Node) -> bool) -> Option<String> {
    let nodes = facts.nodes.iter().map(|view| view.node(&Scope::default()));
    let names: Vec<String> = nodes.filter(is_wanted).map(|node| node.name).collect();
    (!names.is_empty()).then(|| list(&names))
}

fn fenced_nodes(facts: &Facts) -> impl Iterator<Item = Finding> {
    let fenced = names_of(facts, Node::is_fenced).map(|names| {
        (
            format!("fenced, and not rebooted yet: {names}"),
            "reset these hosts, or power them on: a clean reboot could write old pages to their volumes. Until then, they get no pods",
        )
    });
    let waiting = names_of(facts, |node| node.fence_wanted.is_some() && node.fence.is_none()).map(|names| {
        (
            format!("pods wait for a proof on {names}"),
            "make sure that the machine is off, then run `kubectl detector fence NODE`",
        )
    });
    let problems = fenced.into_iter().chain(waiting);
    problems.map(|(found, cure)| Finding::new("fences", Level::Degraded, found, cure, DOCS))
}

/// Without the option, stewards may not lift a fence.
fn leftovers(facts: &Facts) -> Option<Finding> {
    let names = names_of(facts, |node| {
        let has_taint = node.taints.iter().any(|taint| BootTaint::of(taint).is_some());
        has_taint || node.fence.is_some() || node.fence_wanted.is_some()
    })?;
    Some(Finding::new(
        "fences",
        Level::Degraded,
        format!("the option force is off, so nobody removes the fence, or the request for one, from {names}"),
        "reset the hosts that are fenced, without a clean reboot. Then switch the option on again, or remove the records yourself",
        "deploy/docs/operate.md#switch-force-off",
    ))
}
