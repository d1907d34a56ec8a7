//! Clusters that need other values than the defaults: architectures, pod addresses and ports.

use super::*;

fn with_variable(name: &str, value: &str) -> Option<Workload> {
    let containers = json!([{"env": [{"name": name, "value": value}]}]);
    let workload = json!({
        "spec": {"template": {"spec": {"containers": containers}}},
        "status": {"desiredNumberScheduled": 3, "numberReady": 3},
    });
    Some(serde_json::from_value(workload).unwrap())
}

fn with_pods(addresses: &[&str]) -> Facts {
    Facts {
        pod_addresses: addresses.iter().map(|address| address.parse().unwrap()).collect(),
        ..healthy()
    }
}

#[test]
fn image_needs_each_architecture_of_the_nodes() {
    let mut facts = healthy();
    let needed = |facts: &Facts| find(facts, "systems").unwrap().found;
    assert!(needed(&facts).ends_with("--platform linux/amd64"));
    add_node(&mut facts, "/status/nodeInfo/architecture", json!("arm64"));
    assert!(needed(&facts).ends_with("--platform linux/amd64,linux/arm64"));
}

#[test]
fn private_pods_and_those_in_the_network_of_a_node_need_no_range() {
    let mut facts = with_pods(&["10.88.1.2", "fd00::2", "2001:db8::3"]);
    let addresses = json!([{"type": "InternalIP", "address": "2001:db8::3"}]);
    add_node(&mut facts, "/status/addresses", addresses);
    assert_eq!(find(&facts, "pod addresses"), None);
}

#[test]
fn option_must_cover_global_pod_addresses_in_each_role_that_has_it() {
    let mut facts = with_pods(&["2001:db8:42:1::2", "2001:db8:42:2::2"]);
    let level = |facts: &Facts| find(facts, "pod addresses").unwrap().level;
    let ranged = || with_variable("DETECTOR_POD_RANGES", "2001:db8:42::/56");
    let wrong = || with_variable("DETECTOR_POD_RANGES", "2001:db8:7::/56");
    let plain = || healthy().installation.agents;
    let off = with_variable("DETECTOR_REFUSE_CONNECTIONS", "off");
    for (agents, stewards, expected) in [
        (plain(), plain(), Level::Fine),
        (ranged(), plain(), Level::Fine),
        (ranged(), ranged(), Level::Fine),
        (wrong(), off, Level::Fine),
        (None, None, Level::Fine),
        (wrong(), plain(), Level::Degraded),
        (ranged(), wrong(), Level::Degraded),
        (wrong(), wrong(), Level::Degraded),
    ] {
        (facts.installation.agents, facts.installation.stewards) = (agents, stewards);
        assert_eq!(level(&facts), expected, "{:?}", facts.installation);
    }
    assert_shown("check with global pod addresses", &render(&diagnose(&facts)));
}

#[test]
fn fix_of_closed_ports_names_those_of_the_installation() {
    let mut facts = healthy();
    facts.installation.stewards = with_variable("DETECTOR_PORT", "9273");
    let mesh = facts.mesh.as_mut().unwrap();
    mesh.nodes.get_mut("n1").unwrap().blocked = Some(Blocked::Inbound);
    let cure = find(&facts, "UDP ports 273 and 274").unwrap().cure;
    assert!(
        cure.contains("UDP 9273 between") && cure.contains("UDP 274 to"),
        "{cure}"
    );
}
