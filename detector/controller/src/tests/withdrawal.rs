//! The label `withdrawn` comes when a node is given up, and never outlives our taint.

use super::world::{RemediationHarness, ms};
use crate::double::{ApiFault, Effect, Resource, Verb};
use crate::model::api::ApiEvent;
use detector_core::message::GoodbyeReason;
use detector_core::mode::Mode;
use detector_core::verdict::Verdict;
use detector_k8s::call::Call;
use detector_k8s::change::NodeChange;
use detector_k8s::objects::{OwnTaint, Routing, Tie};
use detector_k8s::reply::Outcome;

/// Nine nodes, whose pods are given up after 1 s. The stewards run on the last three.
fn cluster(mode: Mode) -> RemediationHarness {
    let mut harness = RemediationHarness::new(9, 0, mode);
    (harness.move_after, harness.waives_taints) = (ms(1_000), true);
    harness.set_deployment();
    for _ in 0..3 {
        harness.add_steward();
    }
    harness.run(ms(100));
    harness
}

impl RemediationHarness {
    /// Runs for this many ms, and returns the nodes that have the label then.
    pub(super) fn withdrawn_after(&mut self, time: u64) -> Vec<&str> {
        self.run(ms(time));
        let nodes = self.api.nodes.values().filter(|node| node.is_withdrawn);
        nodes.map(|node| node.name.as_str()).collect()
    }

    /// These pods serve a LoadBalancer with `externalTrafficPolicy: Local`.
    pub(super) fn add_local_address(&mut self, pods: &[&str]) {
        self.add_slice("mail", "mail", pods);
        let name = self.api.slices["shop/mail"].service_name();
        let routing = Routing {
            is_node_local: true,
            tie: Some(Tie::LocalAddress),
            ..Routing::default()
        };
        self.show(&ApiEvent::Service { name, routing });
        self.show_changes();
    }
}

fn is_label(call: &Call) -> bool {
    matches!(
        call,
        Call::ChangeNode {
            change: NodeChange::Label { .. },
            ..
        }
    )
}

fn count_labels(harness: &RemediationHarness) -> usize {
    harness.writes.iter().filter(|(.., call)| is_label(call)).count()
}

#[test]
fn label_waits_for_move_after_and_goes_in_the_write_that_removes_the_taint() {
    let mut harness = cluster(Mode::Enforce);
    harness.kill_node("n0");
    assert_eq!(harness.withdrawn_after(850), [""; 0]);
    assert_eq!(harness.withdrawn_after(50), ["n0"]);
    harness.verdict("n0", Verdict::Alive, None);
    assert_eq!(harness.withdrawn_after(3_000), ["n0"]);
    harness.good("n0", 50);
    assert_eq!(harness.withdrawn_after(100), [""; 0]);
    assert_eq!(
        (harness.tainted(OwnTaint::Dead).len(), count_labels(&harness)),
        (0, 1)
    );
}

#[test]
fn short_pause_gets_no_label() {
    let mut harness = cluster(Mode::Enforce);
    harness.kill_node("n0");
    harness.run(ms(800));
    harness.verdict("n0", Verdict::Alive, None);
    harness.run(ms(10_000));
    assert_eq!(count_labels(&harness), 0);
}

#[test]
fn shutdown_is_withdrawn_at_once_but_not_that_of_the_cluster() {
    let mut harness = cluster(Mode::Enforce);
    let leaving = ["n0", "n1", "n2", "n3"];
    for node in leaving {
        harness.verdict(node, Verdict::Leaving, Some(GoodbyeReason::PowerOff));
        assert!(harness.withdrawn_after(50).contains(&node));
    }
    harness.verdict("n4", Verdict::Leaving, Some(GoodbyeReason::PowerOff));
    assert_eq!(harness.withdrawn_after(100), [""; 0]);
    assert_eq!(harness.withdrawn_after(20_000), [""; 0]);
}

#[test]
fn next_steward_sets_it_if_the_first_has_died() {
    let mut harness = cluster(Mode::Enforce);
    harness.kill_node("n0");
    harness.run(ms(500));
    harness.stewards[0].alive = false;
    assert_eq!(harness.withdrawn_after(1_500), ["n0"]);
}

#[test]
fn label_that_has_lost_its_taint_is_removed() {
    let mut harness = cluster(Mode::Enforce);
    harness.change_node("n1", |node| node.is_withdrawn = true);
    assert_eq!(harness.withdrawn_after(50), [""; 0]);
}

#[test]
fn recovering_node_announces_again_when_another_is_lost() {
    let mut harness = cluster(Mode::Enforce);
    harness.kill_node("n0");
    harness.run(ms(2_000));
    harness.verdict("n0", Verdict::Alive, None);
    harness.run(ms(100));
    harness.kill_node("n1");
    assert_eq!(harness.withdrawn_after(1_100), ["n1"]);
    assert_eq!(harness.tainted(OwnTaint::Dead), ["n0", "n1"]);
}

#[test]
fn recovering_node_announces_its_local_address_again() {
    let mut harness = cluster(Mode::Enforce);
    harness.add_local_address(&["n0-agent"]);
    harness.kill_node("n0");
    assert_eq!(harness.withdrawn_after(3_000), ["n0"]);
    harness.verdict("n0", Verdict::Alive, None);
    harness.run(ms(100));
    harness.add_local_address(&["n0-agent"]);
    assert_eq!(harness.withdrawn_after(1_100), [""; 0]);
    assert_eq!(harness.tainted(OwnTaint::Dead), ["n0"]);
}

#[test]
fn two_living_nodes_behind_a_firewall_do_not_both_stay_withdrawn() {
    let mut harness = cluster(Mode::Enforce);
    for node in ["n0", "n1"] {
        harness.kill_node(node);
        assert!(harness.withdrawn_after(2_000).contains(&node));
        harness.verdict(node, Verdict::Partial, None);
    }
    assert_eq!(harness.withdrawn_after(1_100), [""; 0]);
    assert_eq!(harness.tainted(OwnTaint::Dead), ["n0", "n1"]);
}

#[test]
fn dry_run_records_it_once() {
    let mut harness = cluster(Mode::Observe);
    harness.kill_node("n0");
    assert_eq!(harness.withdrawn_after(60_000), [""; 0]);
    let recorded = harness.stewards[0].dry_runs.iter();
    assert_eq!(recorded.filter(|(_, call)| is_label(call)).count(), 1);
}

#[test]
fn policy_of_an_older_version_costs_only_the_label() {
    let mut harness = cluster(Mode::Enforce);
    harness.fault = |call, _| is_label(call).then(|| Outcome::Refused("policy".into()));
    harness.kill_node("n0");
    assert_eq!(harness.withdrawn_after(30_000), [""; 0]);
    assert_eq!(harness.count("hand over"), 2);
    let tries = harness.tries.iter().filter(|(.., call)| is_label(call));
    assert_eq!(tries.count(), harness.stewards.len());
}

#[test]
fn label_lands_right_after_the_election_of_etcd() {
    for election in (1_000..3_000).step_by(130) {
        let mut harness = cluster(Mode::Enforce);
        harness.reserve_n0();
        for resource in [Resource::Nodes, Resource::ConfigMaps] {
            harness
                .api
                .faults
                .add(ApiFault::new(resource, Effect::Hang).on(Verb::Update));
        }
        harness.kill_node("n0");
        harness.run(ms(election));
        harness.api.faults.clear();
        assert_eq!(harness.withdrawn_after(230), ["n0"], "{election} ms");
        assert_eq!(harness.tainted(OwnTaint::Dead), ["n0"]);
    }
}
