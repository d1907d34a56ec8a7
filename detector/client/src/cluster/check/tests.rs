mod enforce;
mod force;
mod gate;
mod leaders;
mod manual;
mod metallb;
mod neighbours;
mod platforms;
mod rehearsal;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_json::{Value, json};

use super::facts::Facts;
use super::finding::{Finding, render, worst};
use super::{diagnose, installed};
use crate::read::installation::{Installation, Workload};
use crate::tests::fixture::{WRITTEN_MS, mesh, stewards};
use crate::tests::manual::assert_shown;
use detector_controller::rehearsal::report::{Fault, Write};
use detector_core::agent::alive::Blocked;
use detector_core::mesh_status::LinkStatus;
use detector_core::names;
use detector_core::verdict::Verdict;
use detector_k8s::view::{NodeView, ZONE};
use detector_support::diagnosis::Level;

fn node(number: u8) -> Value {
    json!({
        "metadata": {"name": format!("n{number}"), "annotations": {names::PUBLIC_KEY: "ab"}},
        "status": {
            "addresses": [{"type": "Hostname", "address": "n"}, {"type": "InternalIP", "address": format!("10.0.0.{number}")}],
            "conditions": [{"type": "Ready", "status": "True"}],
            "nodeInfo": {"kernelVersion": "6.1.0-41-amd64", "operatingSystem": "linux", "architecture": "amd64"},
        },
    })
}

fn read(node: Value) -> NodeView {
    serde_json::from_value(node).unwrap()
}

/// A cluster in which nothing is wrong.
fn healthy() -> Facts {
    let workload = json!({"status": {"desiredNumberScheduled": 3, "numberReady": 3}});
    let workload: Workload = serde_json::from_value(workload).unwrap();
    Facts {
        version: "v1.34.2+k3s1".to_owned(),
        forbidden: Vec::new(),
        nodes: (0..3).map(|number| read(node(number))).collect(),
        installation: Installation {
            agents: Some(workload.clone()),
            stewards: Some(workload),
            paused: None,
            lacks_switch: false,
            has_incidents: true,
        },
        policies: Some(installed::POLICIES.map(str::to_owned).into()),
        mesh: Some(mesh(3)),
        now_ms: WRITTEN_MS,
        clocks: Some(BTreeMap::from([
            ("n0".to_owned(), -9_000),
            ("n1".to_owned(), 900),
        ])),
        ..Facts::default()
    }
}

fn find(facts: &Facts, check: &str) -> Option<Finding> {
    diagnose(facts).into_iter().find(|finding| finding.check == check)
}

/// The findings that are problems, after this change of a healthy cluster.
fn problems(change: impl FnOnce(&mut Facts)) -> Vec<Finding> {
    let mut facts = healthy();
    change(&mut facts);
    let findings = diagnose(&facts).into_iter();
    findings.filter(|finding| finding.level > Level::Fine).collect()
}

/// Checks that a change leads to this one problem.
fn assert_problem(check: &str, level: Level, found: &str, change: impl FnOnce(&mut Facts)) {
    let problems = problems(change);
    let [problem] = &problems[..] else {
        panic!("{check}: {problems:#?}");
    };
    assert_eq!((problem.check, problem.level), (check, level));
    assert!(problem.found.contains(found), "{problem:#?}");
    assert!(!problem.cure.is_empty(), "{problem:#?}");
}

/// A fourth Node that differs in one field.
fn add_node(facts: &mut Facts, pointer: &str, value: Value) {
    let mut other = node(3);
    *other.pointer_mut(pointer).unwrap() = value;
    facts.nodes.push(read(other));
}

#[test]
fn healthy_cluster_has_no_problem() {
    assert_eq!(problems(|_| ()), []);
}

#[test]
fn partial_refusals_are_noted_but_are_no_problem() {
    let mut facts = healthy();
    assert!(!render(&diagnose(&facts)).contains("partly"));
    facts.mesh.as_mut().unwrap().refusing_partly = 3;
    let findings = diagnose(&facts);
    assert!(render(&findings).contains("3 of 3 nodes reject connections to dead pods only partly"));
    assert_eq!(worst(&findings), Level::Fine);
}

#[test]
fn node_may_have_the_same_address_twice() {
    let addresses = json!([
        {"type": "InternalIP", "address": "10.0.0.3"}, {"type": "ExternalIP", "address": "10.0.0.3"},
    ]);
    assert_eq!(
        problems(|facts| add_node(facts, "/status/addresses", addresses)),
        []
    );
}

/// Nodes behind one NAT gateway do, and nobody probes that address.
#[test]
fn nodes_may_share_an_external_address() {
    let found = problems(|facts| {
        facts.nodes = Vec::from([0, 1, 2].map(|number| {
            let mut node = node(number);
            let addresses = node
                .pointer_mut("/status/addresses")
                .and_then(Value::as_array_mut);
            addresses
                .unwrap()
                .push(json!({"type": "ExternalIP", "address": "192.0.2.1"}));
            read(node)
        }));
    });
    assert_eq!(found, []);
}

#[test]
fn cluster_before_the_installation_is_only_checked_for_its_nodes() {
    let found = problems(|facts| {
        facts.installation = Installation::default();
        (facts.policies, facts.mesh) = (Some(BTreeSet::new()), None);
        for node in &mut facts.nodes {
            node.metadata.annotations.clear();
        }
    });
    assert_eq!(found, []);
}

#[test]
fn each_problem_of_the_cluster_is_found() {
    use Level::{CannotRun, Degraded};
    assert_problem("Kubernetes", CannotRun, "v1.29.4", |facts| {
        facts.version = "v1.29.4".to_owned();
    });
    assert_problem("your rights", Degraded, "clusterroles", |facts| {
        facts.forbidden.push("clusterroles");
    });
    assert_problem("your rights", Degraded, "list leases", |facts| {
        facts.clocks = None;
    });
    assert_problem("platforms", Degraded, "EKS Fargate (n3)", |facts| {
        add_node(
            facts,
            "/metadata",
            json!({"name": "n3", "labels": {"eks.amazonaws.com/compute-type": "fargate"}}),
        );
    });
    assert_problem("systems", Degraded, "n3 (linux riscv64)", |facts| {
        add_node(facts, "/status/nodeInfo/architecture", json!("riscv64"));
    });
    assert_problem("kernels", Degraded, "n3 (5.4.0-150)", |facts| {
        add_node(facts, "/status/nodeInfo/kernelVersion", json!("5.4.0-150"));
    });
    assert_problem("addresses", Degraded, "n3", |facts| {
        add_node(facts, "/status/addresses", json!([]));
    });
    assert_problem("addresses", Degraded, "10.0.0.1 belongs to n1, n3", |facts| {
        add_node(facts, "/status/addresses/1/address", json!("10.0.0.1"));
    });
    assert_problem("places for stewards", Degraded, "2 Nodes", |facts| {
        facts.installation = Installation::default();
        facts.nodes.first_mut().unwrap().spec.unschedulable = true;
    });
    assert_problem("members", Degraded, "1 Nodes", |facts| facts.nodes.truncate(1));
}

#[test]
fn two_nodes_are_enough() {
    let mut facts = healthy();
    facts.nodes.truncate(2);
    facts.installation = Installation::default();
    assert_eq!(worst(&diagnose(&facts)), Level::Fine);
    facts.nodes.first_mut().unwrap().spec.unschedulable = true;
    assert_eq!(
        find(&facts, "places for stewards").unwrap().level,
        Level::Degraded
    );
}

#[test]
fn stewards_that_run_have_their_places() {
    let taints = json!([{"key": "pool", "effect": "NoSchedule"}]);
    let found = problems(|facts| {
        for node in &mut facts.nodes {
            node.spec.taints = serde_json::from_value(taints.clone()).unwrap();
        }
    });
    assert_eq!(found, []);
}

#[test]
fn each_problem_of_the_installation_is_found() {
    use Level::Degraded;
    assert_problem("installation", Degraded, "no stewards", |facts| {
        facts.installation.stewards = None;
    });
    assert_problem("admission policies", Degraded, "steward-own", |facts| {
        let policies = facts.policies.as_mut().unwrap();
        policies.remove("node-failure-detector-steward-own");
    });
    assert_problem("rebalance", Degraded, "may not evict", |facts| {
        facts.lacks_evictions = true;
    });
    assert_problem("keys", Degraded, "n1", |facts| {
        facts.nodes.get_mut(1).unwrap().metadata.annotations.clear();
    });
    assert_problem("state of the mesh", Degraded, "no steward", |facts| {
        facts.mesh = None;
    });
    assert_problem("profiles", Degraded, "n1", |facts| {
        let mesh = facts.mesh.as_mut().unwrap();
        mesh.nodes.get_mut("n1").unwrap().other_profile = true;
    });
    assert_problem("clocks", Degraded, "n1 (60 s behind)", |facts| {
        facts.clocks.as_mut().unwrap().insert("n1".to_owned(), -60_000);
    });
}

#[test]
fn node_that_wants_no_agent_needs_no_key() {
    // The DaemonSet wants three agents.
    assert_eq!(
        problems(|facts| add_node(facts, "/metadata/annotations", json!({}))),
        []
    );
}

#[test]
fn lost_paths_are_closed_ports_unless_the_host_is_dead() {
    let close = |facts: &mut Facts, verdict: Verdict| {
        let mesh = facts.mesh.as_mut().unwrap();
        let node = mesh.nodes.get_mut("n1").unwrap();
        (node.verdict, node.heard_by) = (verdict, 1);
        node.links.get_mut("n2").unwrap().rtt_us = None;
    };
    let check = "UDP ports 273 and 274";
    assert_problem(check, Level::Degraded, "from n0 to n2, n2 to n1", |facts| {
        close(facts, Verdict::Partial);
        let path = ("n0".to_owned(), "n2".to_owned());
        facts.mesh.as_mut().unwrap().lost_paths.push(path);
    });
    assert_problem(check, Level::Degraded, "1 of 2 observers to n2", |facts| {
        let mesh = facts.mesh.as_mut().unwrap();
        mesh.nodes.get_mut("n2").unwrap().heard_by = 1;
    });
    // The death is the only problem.
    assert_problem("installation", Level::Degraded, "dead nodes: n1", |facts| {
        close(facts, Verdict::Dead);
        facts.clocks.as_mut().unwrap().insert("n1".to_owned(), -33_000);
    });
}

#[test]
fn host_that_only_the_api_server_hears_is_named_with_the_direction() {
    for (blocked, path) in [
        (Blocked::Inbound, "from its observers to n1 (inbound)"),
        (Blocked::Outbound, "from n1 to its observers (outbound)"),
        (Blocked::Unknown, "from n1, or to it"),
    ] {
        assert_problem("UDP ports 273 and 274", Level::Degraded, path, |facts| {
            let node = facts.mesh.as_mut().unwrap().nodes.get_mut("n1").unwrap();
            (node.verdict, node.blocked) = (Verdict::Partial, Some(blocked));
        });
    }
}

/// Earlier stewards publish such links for up to 20 s after an agent has started.
#[test]
fn assumed_loss_rate_is_no_closed_port() {
    let set_link = |rtt_us, loss| {
        move |facts: &mut Facts| {
            let node = facts.mesh.as_mut().unwrap().nodes.get_mut("n1").unwrap();
            node.links.insert("n2".to_owned(), LinkStatus { rtt_us, loss });
        }
    };
    assert_eq!(problems(set_link(None, 500)), []);
    assert_eq!(problems(set_link(Some(200), 500)), []);
    assert_problem(
        "UDP ports 273 and 274",
        Level::Degraded,
        "n2 to n1",
        set_link(Some(200), 620),
    );
}

#[test]
fn known_policies_are_those_of_the_manifests() {
    let manifest = include_str!("../../../../../deploy/base/admission.yaml");
    let names = manifest
        .lines()
        .filter_map(|line| line.strip_prefix("metadata: {name: "));
    let names: BTreeSet<&str> = names.map(|name| name.trim_end_matches('}')).collect();
    assert_eq!(names, installed::POLICIES.into());
}

/// Collects the findings of a healthy cluster and of a bad one, so that all pages are checked.
#[test]
fn each_finding_names_a_heading_that_exists() {
    let mut bad = healthy();
    add_node(&mut bad, "/status/addresses", json!([]));
    add_node(&mut bad, "/status/nodeInfo/architecture", json!("riscv64"));
    add_node(&mut bad, "/metadata", json!({"name": "fargate-1"}));
    (bad.mesh, bad.lacks_evictions) = (None, true);
    force::add_fenced_node(&mut bad, "first");
    bad.daemon_sets.extend(bad.installation.agents.clone());
    bad.nodes.first_mut().unwrap().spec.provider_id = "azure://".to_owned();
    let mut forcing = healthy();
    force::switch_on(&mut forcing);
    let mut twins = healthy();
    twins.mesh.as_mut().unwrap().without_realtime = 1;
    twins.installation.stewards = Some(stewards(&[("evacuate", "Ready=True")]));
    add_node(&mut twins, "/status/addresses/1/address", json!("10.0.0.1"));
    let empty = Facts::default();
    let slow = rehearsal::with_problem(Write::Taint, Fault::Slow, &json!([]));
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    for finding in [healthy(), bad, forcing, twins, empty, slow, leaders::stacked("")]
        .iter()
        .flat_map(diagnose)
    {
        let (page, anchor) = finding.docs.split_once('#').unwrap();
        let text = std::fs::read_to_string(root.join(page)).unwrap();
        let headings = text.lines().filter(|line| line.starts_with('#'));
        let mut anchors = headings.map(|line| {
            let words = line
                .trim_start_matches('#')
                .trim()
                .to_lowercase()
                .replace(' ', "-");
            words.replace(|c: char| !c.is_alphanumeric() && c != '-', "")
        });
        assert!(anchors.any(|found| found == anchor), "{}", finding.docs);
    }
}

#[test]
fn problem_has_lines_with_fix_and_page() {
    let finding = Finding::new(
        "clocks",
        Level::Degraded,
        "wrong: n1\n(60 s)",
        "run chrony",
        "deploy/docs/reference/commands.md#clocks",
    );
    assert_eq!(
        render(&[finding]),
        "clocks  DEGRADED    wrong: n1 (60 s)\n\
         \x20                   fix: run chrony\n\
         \x20                   see deploy/docs/reference/commands.md#clocks\n"
    );
}

#[test]
fn dead_node_explains_the_pods_that_are_not_ready() {
    let found = |verdict| {
        let mut found = problems(|facts| {
            let status = json!({"desiredNumberScheduled": 3, "numberReady": 2});
            facts.installation.agents = Some(serde_json::from_value(json!({"status": status})).unwrap());
            facts.mesh.as_mut().unwrap().nodes.get_mut("n2").unwrap().verdict = verdict;
        });
        assert_eq!(found.len(), 1, "{found:#?}");
        found.pop().unwrap()
    };
    let dead = found(Verdict::Dead);
    assert!(
        dead.found.starts_with("dead nodes: n2; 2 of 3 agents"),
        "{dead:#?}"
    );
    assert!(!dead.cure.contains("describe"), "{dead:#?}");
    assert!(found(Verdict::Degraded).cure.contains("kubectl describe"));
}

#[test]
fn old_state_of_the_mesh_passes_no_check() {
    let mut facts = healthy();
    facts.now_ms = WRITTEN_MS + 236_000;
    let text = render(&diagnose(&facts));
    assert!(!text.contains("open between all observed pairs"), "{text}");
    assert_problem("state of the mesh", Level::Degraded, "236 s old", |facts| {
        facts.now_ms = WRITTEN_MS + 236_000;
    });
    assert_eq!(problems(|facts| facts.now_ms = WRITTEN_MS + 25_000), []);
}

#[test]
fn zone_with_two_stewards_or_most_nodes_gets_a_warning() {
    let found = |zones: &[&str]| {
        let in_zone = |(number, zone)| {
            let mut node = read(node(number));
            node.metadata.labels.insert(ZONE.to_owned(), String::from(zone));
            node
        };
        let nodes = (0..).zip(zones.iter().copied()).map(in_zone).collect();
        let findings = diagnose(&Facts { nodes, ..healthy() });
        assert_eq!(worst(&findings), Level::Fine);
        let finding = findings.into_iter().find(|finding| finding.check == "zones")?;
        Some(finding.found)
    };
    assert_eq!(found(&["a", "a", "a"]), None);
    assert!(
        found(&["a", "b", "a", "b"])
            .unwrap()
            .starts_with("none of the 2 zones")
    );
    assert_eq!(
        found(&["a", "a", "b", "c"]).unwrap(),
        "warning: zone a has 2 of 2 stewards"
    );
    assert_eq!(
        found(&["a", "b", "b"]).unwrap(),
        "warning: zone b has 2 of 3 nodes, so most of its pods wait for 45 s if it fails"
    );
}
