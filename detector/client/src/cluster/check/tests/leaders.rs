use serde_json::json;

use super::{Facts, Finding, Level, assert_problem, diagnose, healthy, render};
use detector_k8s::objects::lease::{Lease, LeaseName};

const SCHEDULER: &str = "kube-system/kube-scheduler";
const MANAGER: &str = "kube-system/kube-controller-manager";
const ROLE: &str = "node-role.kubernetes.io/control-plane";

/// Three control-plane nodes of this provider that run ordinary pods.
pub(super) fn stacked(provider_id: &str) -> Facts {
    let mut facts = healthy();
    for node in &mut facts.nodes {
        node.metadata.labels.insert(ROLE.to_owned(), String::new());
        node.spec.provider_id = provider_id.to_owned();
    }
    facts.leases = Vec::from(
        [
            ("kube-scheduler", "n1_5c0e"),
            ("kube-controller-manager", "n2_77aa"),
        ]
        .map(|(name, holder)| Lease {
            id: LeaseName {
                namespace: "kube-system".to_owned(),
                name: name.to_owned(),
            },
            holder: holder.to_owned(),
            ..Lease::default()
        })
        .map(|lease| (lease, 15)),
    );
    facts
}

fn leaders(facts: &Facts) -> Option<Finding> {
    diagnose(facts)
        .into_iter()
        .find(|finding| finding.check == "leaders")
}

#[test]
fn controller_manager_is_advised_only_on_physical_machines() {
    let mut emulated = stacked("metal3://a");
    let label = "feature.node.kubernetes.io/cpu-cpuid.HYPERVISOR".to_owned();
    emulated
        .nodes
        .first_mut()
        .unwrap()
        .metadata
        .labels
        .insert(label, "true".to_owned());
    for (facts, advice) in [
        (stacked("metal3://a"), format!("Add {MANAGER}")),
        (
            stacked("k3s://n"),
            format!("List {MANAGER} only if the control plane runs on physical machines"),
        ),
        (stacked("vsphere://a"), format!("Do not list {MANAGER}")),
        (emulated, format!("Do not list {MANAGER}")),
    ] {
        let finding = leaders(&facts).unwrap();
        assert_eq!(finding.level, Level::Fine);
        assert!(
            finding.found.contains("kube-scheduler (on n1) must expire"),
            "{finding:#?}"
        );
        let text = render(&[finding]);
        assert!(
            text.contains(&format!("advice: Add {SCHEDULER}")) && text.contains(&advice),
            "{text}"
        );
    }
}

#[test]
fn cost_follows_the_longest_lease_that_must_expire() {
    let mut facts = stacked("");
    let told = |facts: &Facts| render(&[leaders(facts).unwrap()]);
    let text = told(&facts);
    assert!(
        text.contains("about 15 to 25 s") && text.contains("Shorter elections"),
        "{text}"
    );
    facts.leases.iter_mut().for_each(|(_, seconds)| *seconds = 6);
    facts.released_leases = vec![SCHEDULER.to_owned()];
    let text = told(&facts);
    assert!(
        text.contains("about 6 to 11 s") && !text.contains("Shorter elections"),
        "{text}"
    );
    facts.released_leases.push(MANAGER.to_owned());
    assert!(told(&facts).contains("about 3 to 8 s"));
}

#[test]
fn released_leases_need_advice_only_on_vms() {
    let advice = |provider_id| {
        let mut facts = stacked(provider_id);
        facts.released_leases = vec![SCHEDULER.to_owned(), MANAGER.to_owned()];
        leaders(&facts).unwrap().cure
    };
    assert_eq!(advice("metal3://a"), "");
    assert!(advice("aws:///a/i-1").starts_with(&format!("Remove {MANAGER}")));
}

#[test]
fn other_control_planes_get_no_advice() {
    let changes: [fn(&mut Facts); 4] = [
        // Managed: the leaders run on no Node.
        |facts| {
            facts
                .leases
                .iter_mut()
                .for_each(|(lease, _)| lease.holder = "ip-10-0-0-1_5c0e".to_owned());
        },
        |facts| {
            facts
                .leases
                .iter_mut()
                .for_each(|(lease, _)| lease.is_coordinated = true);
        },
        |facts| {
            facts
                .nodes
                .iter_mut()
                .take(2)
                .for_each(|node| node.metadata.labels.clear());
        },
        |facts| {
            for node in &mut facts.nodes {
                node.spec.taints =
                    serde_json::from_value(json!([{"key": ROLE, "effect": "NoSchedule"}])).unwrap();
            }
        },
    ];
    for change in changes {
        let mut facts = stacked("");
        change(&mut facts);
        assert_eq!(leaders(&facts), None);
    }
}

#[test]
fn option_without_the_chart_is_a_problem() {
    assert_problem("admission policies", Level::Degraded, "steward-leases", |facts| {
        facts.released_leases.push(SCHEDULER.to_owned());
    });
}
