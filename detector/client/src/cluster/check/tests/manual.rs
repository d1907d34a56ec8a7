//! The clusters whose findings the guides show.

use super::*;
use crate::tests::fixture::stewards;
use detector_core::gate::{GateState, GateStatus, Obstacle};
use detector_core::mode::Mode;

fn shows(name: &str, facts: &Facts) {
    assert_shown(name, &render(&diagnose(facts)));
}

fn add_lease_policy(facts: &mut Facts) {
    let policies = facts.policies.get_or_insert_default();
    policies.insert("node-failure-detector-steward-leases".to_owned());
}

#[test]
fn healthy_cluster() {
    shows("check", &healthy());
}

#[test]
fn stacked_leaders_with_a_released_scheduler() {
    let mut facts = leaders::stacked("k3s://n");
    facts
        .released_leases
        .push("kube-system/kube-scheduler".to_owned());
    add_lease_policy(&mut facts);
    shows("check with stacked leaders", &facts);
}

#[test]
fn metallb_without_the_selector() {
    shows("check with MetalLB", &metallb::advertised(&json!({})));
}

#[test]
fn plugin_that_bypasses_nftables() {
    let mut facts = healthy();
    facts.mesh.as_mut().unwrap().refusing_partly = 3;
    shows("check with a plugin that bypasses nftables", &facts);
}

#[test]
fn closed_port() {
    let mut facts = healthy();
    let paths = &mut facts.mesh.as_mut().unwrap().lost_paths;
    paths.extend(["n0", "n1"].map(|from| (from.to_owned(), "n2".to_owned())));
    shows("check with a closed port", &facts);
}

#[test]
fn slow_webhook() {
    let rules = json!([{"operations": ["UPDATE"], "apiGroups": [""], "resources": ["pods"]}]);
    let webhooks = json!([{"name": "pods.example.com", "rules": rules}]);
    let facts = rehearsal::with_problem(Write::Handover, Fault::Slow, &webhooks);
    shows("check with a slow webhook", &facts);
}

/// `n0` and `n1` have the label of the gate, and only `n0` runs a database.
fn with_gates(state: GateState) -> Facts {
    let mut facts = healthy();
    let mesh = facts.mesh.as_mut().unwrap();
    mesh.mode = Mode::Enforce;
    let gates = [(state, None), (GateState::Off, Some(Obstacle::NoWaitingPod))];
    for (node, (state, obstacle)) in facts.nodes.iter_mut().zip(gates) {
        let labels = [(names::GATE, "on"), ("topology.kubernetes.io/zone", "rack-1")];
        let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned()));
        node.metadata.labels.extend(labels);
        mesh.nodes.get_mut(&node.metadata.name).unwrap().gate = Some(GateStatus {
            state,
            obstacle,
            ..GateStatus::default()
        });
    }
    facts
}

#[test]
fn gates_before_force() {
    shows("check with observing gates", &with_gates(GateState::Observing));
}

#[test]
fn gates_with_force() {
    let mut facts = with_gates(GateState::Armed);
    let options = [("force", "on"), ("force-lease-namespaces", "longhorn-system")];
    facts.installation.stewards = Some(stewards(&options));
    add_lease_policy(&mut facts);
    shows("check with armed gates", &facts);
}
