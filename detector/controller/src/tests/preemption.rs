//! Tests of replacements that could preempt other pods.

use std::collections::BTreeSet;

use serde_json::json;

use super::resets::Change;
use super::slow_api::handed_over;
use super::world::{RemediationHarness, ms, steps, uid};
use crate::decide::action::DeleteWait;
use crate::model::api::ApiEvent;
use crate::model::incident::Step;
use detector_core::mode::Mode;
use detector_k8s::call::Call;
use detector_k8s::objects::demands::Allocatable;
use detector_k8s::objects::{Labels, Pod};
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

/// Each Node has three CPUs, which its three pods fill. Those of the Deployment have priority 10, and the third has 0.
fn full_cluster(nodes: usize, change: Change) -> RemediationHarness {
    let mut harness = RemediationHarness::new(nodes, 0, Mode::Enforce);
    harness.set_deployment();
    let set = harness.replica_set();
    (set.replicas, set.ready) = (18, 18);
    for node in harness.api.nodes.values_mut() {
        node.allocatable = cpus(3.0);
    }
    for pod in harness.api.pods.values_mut() {
        (pod.demands.requests, pod.moves_early) = (cpus(1.0).0, None);
    }
    each_web_pod(&mut harness, |pod| pod.priority = 10);
    harness.add_steward();
    change(&mut harness);
    harness.run(ms(100));
    harness
}

fn cpus(amount: f64) -> Allocatable {
    Allocatable([("cpu".to_owned(), amount)].into())
}

fn each_web_pod(harness: &mut RemediationHarness, change: fn(&mut Pod)) {
    let pods = harness.api.pods.values_mut();
    pods.filter(|pod| pod.id.name.contains("web")).for_each(change);
}

/// The number of lists of the pods on living nodes.
fn lists(harness: &RemediationHarness) -> usize {
    let is_list = |call: &Call| matches!(call, Call::Read(Read::PodsOn { node }) if node != "n0");
    harness.tries.iter().filter(|(.., call)| is_list(call)).count()
}

/// Kills `n0`, and returns the number of its pods that are handed over after this many ms.
fn moved_after(harness: &mut RemediationHarness, time: u64) -> usize {
    harness.kill_node("n0");
    harness.run(ms(time));
    handed_over(harness, "n0").len()
}

#[test]
fn replacement_without_room_waits_until_kubernetes_has_lost_the_node() {
    let mut harness = full_cluster(9, |_| {});
    assert_eq!(moved_after(&mut harness, 44_000), 0);
    assert!(harness.api.pods["uid-n0-web-a"].marked);
    assert!(harness.entries()[0].waits, "it needs no budget meanwhile");
    let is_reported =
        |step: &&Step| matches!(step, Step::Spared { reason, .. } if reason == DeleteWait::FOR_ROOM);
    assert_eq!(steps(&harness.stewards[0]).iter().filter(is_reported).count(), 2);
    harness.lose_node("n0");
    harness.run(ms(500));
    assert_eq!(harness.count("hand over"), 2);
    assert_eq!(harness.stewards[0].alarms, [""; 0]);
}

#[test]
fn delete_waits_too() {
    let mut harness = full_cluster(9, |harness| harness.replica_set().owner = None);
    moved_after(&mut harness, 44_000);
    assert_eq!(harness.terminating("n0"), [""; 0]);
    harness.lose_node("n0");
    harness.run(ms(3_000));
    assert_eq!(harness.terminating("n0").len(), 2);
}

#[test]
fn pod_that_cannot_preempt_or_may_costs_no_read_and_no_time() {
    let changes: [Change; 5] = [
        |harness| each_web_pod(harness, |pod| pod.priority = 0),
        |harness| each_web_pod(harness, |pod| pod.demands.never_preempts = true),
        |harness| harness.deployment().moves_early = true,
        |harness| harness.replica_set().replicas = 2,
        |harness| harness.replica_set().ready = 0,
    ];
    for (case, change) in changes.into_iter().enumerate() {
        let mut harness = full_cluster(9, change);
        assert_eq!((moved_after(&mut harness, 20), lists(&harness)), (2, 0), "{case}");
    }
}

#[test]
fn ordinary_pod_can_preempt_while_a_class_is_negative() {
    for (value, moved) in [(Some(-10), 0), (None, 2)] {
        let mut harness = full_cluster(9, |harness| {
            harness.api.pods.values_mut().for_each(|pod| pod.priority -= 10);
            harness.show(&ApiEvent::PriorityClass("batch".into(), Some(-10)));
        });
        harness.show(&ApiEvent::PriorityClass("batch".into(), value));
        assert_eq!(moved_after(&mut harness, 1_000), moved);
    }
}

#[test]
fn replacement_that_finds_nobody_to_preempt_does_not_wait() {
    let mut harness = full_cluster(9, |harness| {
        harness.api.pods.values_mut().for_each(|pod| pod.priority = 10);
    });
    assert_eq!(moved_after(&mut harness, 100), 2);
}

const ONE_PLACE: Change = |harness| harness.change_node("n5", |node| node.allocatable = cpus(4.0));

#[test]
fn room_counts_once_also_for_two_dead_nodes() {
    let mut harness = full_cluster(9, ONE_PLACE);
    assert_eq!(moved_after(&mut harness, 100), 1);
    harness.kill_node("n1");
    harness.run(ms(9_000));
    assert_eq!(harness.count("hand over"), 1);
}

#[test]
fn replacements_that_do_not_wait_take_their_room_first() {
    let mut harness = full_cluster(9, ONE_PLACE);
    harness.api.pods.get_mut(&uid("n0-web-b")).unwrap().priority = 0;
    moved_after(&mut harness, 9_000);
    assert_eq!(handed_over(&harness, "n0"), ["n0-web-b"]);
}

#[test]
fn node_that_an_anti_affinity_bars_has_no_room() {
    let mut harness = full_cluster(9, ONE_PLACE);
    harness.change_node("n5", |node| {
        node.labels = Labels::from([("rack".into(), "a".into())]).into();
    });
    each_web_pod(&mut harness, |pod| {
        let term = json!({"topologyKey": "rack", "labelSelector": {}});
        pod.demands.anti_affinity = vec![serde_json::from_value(term).unwrap()];
    });
    assert_eq!(moved_after(&mut harness, 9_000), 0);
}

#[test]
fn node_whose_pods_cannot_be_listed_has_no_room() {
    let mut harness = full_cluster(9, ONE_PLACE);
    harness.fault =
        |call, _| (*call == Call::Read(Read::pods_on("n5"))).then(|| Outcome::GaveUp("timeout".into()));
    assert_eq!(moved_after(&mut harness, 9_000), 0);
}

#[test]
fn replacement_stops_waiting_if_the_other_pods_are_not_ready() {
    let mut harness = full_cluster(9, |harness| harness.replica_set().ready = 2);
    assert_eq!(moved_after(&mut harness, 500), 0);
    harness.replica_set().ready = 0;
    harness.run(ms(7_000));
    assert_eq!(handed_over(&harness, "n0").len(), 2);
}

#[test]
fn lists_do_not_grow_with_the_cluster() {
    let mut harness = full_cluster(200, |_| {});
    assert_eq!(moved_after(&mut harness, 44_000), 0);
    assert!((32..=64).contains(&lists(&harness)), "{}", lists(&harness));
    let mut harness = full_cluster(200, |harness| {
        for name in BTreeSet::from_iter(harness.api.nodes.keys().cloned()) {
            harness.change_node(&name, |node| node.allocatable = cpus(4.0));
        }
    });
    assert_eq!((moved_after(&mut harness, 44_000), lists(&harness)), (2, 4));
}
