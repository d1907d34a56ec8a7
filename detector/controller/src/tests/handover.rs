//! Tests of pods that are handed over to their Deployment: at once, until their node is back or given up.

use std::time::Duration;

use super::judge::BOOT;
use super::world::{RemediationHarness, SET, kind, ms, steps};
use crate::double::key;
use crate::model::incident::Step;
use detector_core::identity::{BootId, IncidentId};
use detector_core::message::GoodbyeReason;
use detector_core::mode::Mode;
use detector_core::verdict::Verdict;
use detector_k8s::call::{Call, WriteKind};
use detector_k8s::change::{CostChange, PodChange};
use detector_k8s::objects::Handover;
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

/// A cluster whose pods belong to a Deployment. The node `n0` has just died.
pub(super) fn dead_node(stewards: usize) -> RemediationHarness {
    let mut harness = RemediationHarness::new(9, stewards, Mode::Enforce);
    harness.set_deployment();
    harness.run(ms(100));
    harness.kill_node("n0");
    harness
}

/// The node is heard again, and its kubelet sets the pods back to ready.
fn bring_back(harness: &mut RemediationHarness) {
    harness.verdict("n0", Verdict::Alive, None);
    harness.good("n0", 50);
    harness.run(ms(1_000));
    set_ready(harness);
}

/// The same in another boot than that of the handover.
fn reboot(harness: &mut RemediationHarness) {
    for uid in ["uid-n0-web-a", "uid-n0-web-b"] {
        harness.api.update_pod(uid, |pod| {
            let handover = pod.handover.as_mut().unwrap();
            assert_eq!(handover.boot, BOOT);
            (handover.boot, pod.ready_in) = (BootId(1), None);
        });
    }
    harness.show_changes();
    bring_back(harness);
}

fn set_ready(harness: &mut RemediationHarness) {
    for uid in ["uid-n0-web-a", "uid-n0-web-b"] {
        let version = harness.api.next_version();
        let pod = harness.api.pods.get_mut(uid).unwrap();
        (pod.ready, pod.marked, pod.resource_version) = (true, false, version);
        (pod.ready_in, pod.containers_marked) = (None, false);
        harness.show_pod(uid);
    }
}

/// Kinds of the owners of the two pods of `n0`.
fn owners(harness: &RemediationHarness) -> [&str; 2] {
    ["uid-n0-web-a", "uid-n0-web-b"].map(|uid| harness.api.pods[uid].owner.as_ref().unwrap().kind.as_str())
}

/// The change of the deletion cost of each pod that was given back.
fn costs(harness: &RemediationHarness) -> Vec<CostChange> {
    let changes = harness.writes.iter().filter_map(|(.., call)| match call {
        Call::ChangePod {
            change: PodChange::GiveBack { cost, .. },
            ..
        } => Some(*cost),
        _ => None,
    });
    changes.collect()
}

#[test]
fn pods_are_handed_over_at_once_and_not_deleted() {
    let mut harness = dead_node(1);
    harness.run(ms(40_000));
    let mut writes = harness.writes.iter();
    let (at, ..) = writes.find(|(.., call)| kind(call) == Some("hand over")).unwrap();
    assert!(*at <= ms(160 + 20), "{at:?}");
    assert_eq!((harness.count("hand over"), harness.count("delete")), (2, 0));
    assert_eq!(owners(&harness), ["Deployment"; 2]);
    assert_eq!(
        harness.entries()[0].progress,
        detector_k8s::objects::ledger::Progress::Done
    );
}

#[test]
fn node_that_was_only_paused_keeps_its_pods() {
    let mut harness = dead_node(3);
    harness.run(ms(3_000));
    bring_back(&mut harness);
    harness.run(ms(30_000));
    assert_eq!(harness.terminating("n0"), [""; 0]);
    assert_eq!(owners(&harness), ["ReplicaSet"; 2]);
    assert_eq!(costs(&harness), [CostChange::None; 2]);
    let events = harness.writes.iter().filter_map(|(.., call)| match call {
        Call::Event { object, reason, .. } => Some((object.kind.as_str(), *reason)),
        _ => None,
    });
    assert_eq!(
        events
            .filter(|event| *event == ("Deployment", "PodsGivenBack"))
            .count(),
        1
    );
}

#[test]
fn pod_returns_after_a_reboot_without_a_deletion_cost() {
    let mut harness = dead_node(1);
    harness.replica_set().replicas = 18;
    harness.run(ms(3_000));
    reboot(&mut harness);
    harness.run(ms(20_000));
    assert_eq!(costs(&harness), [CostChange::None; 2]);
}

#[test]
fn pod_returns_late_after_a_reboot() {
    let is_back = |change: fn(&mut RemediationHarness)| {
        let mut harness = dead_node(1);
        harness.run(ms(3_000));
        change(&mut harness);
        harness.run(ms(6_000));
        reboot(&mut harness);
        harness.run(ms(20_000));
        owners(&harness) == ["ReplicaSet"; 2]
    };
    assert!(is_back(|_| ()));
    assert!(!is_back(|harness| harness.deployment().is_complete = false));
    assert!(!is_back(
        |harness| harness.deployment().min_ready = Duration::from_secs(60)
    ));
}

#[test]
fn pods_of_a_node_that_is_not_healthy_stay_handed_over() {
    let mut harness = dead_node(1);
    harness.run(ms(3_000));
    // Only the kubelet makes the pods ready.
    harness.api.refuses_restores = true;
    bring_back(&mut harness);
    harness.verdict("n0", Verdict::Partial, None);
    harness.run(ms(60_000));
    assert_eq!(owners(&harness), ["Deployment"; 2]);
}

#[test]
fn pods_are_deleted_when_kubernetes_has_noticed_the_death() {
    let mut harness = dead_node(3);
    harness.run(ms(45_000));
    harness.lose_node("n0");
    harness.run(ms(10_000));
    assert_eq!(harness.terminating("n0").len(), 2);
    assert_eq!(harness.count("delete"), 2, "by one steward");
    assert_eq!(
        owners(&harness),
        ["ReplicaSet"; 2],
        "the ReplicaSet counts them again"
    );
}

#[test]
fn node_that_was_lost_before_its_death_may_only_be_paused() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.set_deployment();
    harness.run(ms(100));
    harness.lose_node("n0");
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(38_000));
    assert_eq!(harness.count("delete"), 0);
    harness.run(ms(10_000));
    assert_eq!(harness.count("delete"), 2);
}

#[test]
fn lost_node_that_is_heard_keeps_its_pods() {
    let mut harness = dead_node(1);
    harness.run(ms(45_000));
    harness.silent.clear();
    harness.lose_node("n0");
    harness.run(ms(60_000));
    assert_eq!(harness.count("delete"), 0, "no confirmation finds the node dead");
}

#[test]
fn announced_reboot_has_two_minutes() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.set_deployment();
    harness.run(ms(100));
    harness.verdict("n0", Verdict::Leaving, Some(GoodbyeReason::Reboot));
    harness.run(ms(1_000));
    harness.verdict("n0", Verdict::Dead, None);
    harness.run(ms(1_000));
    assert_eq!(harness.count("hand over"), 2, "at once, as it can be undone");
    harness.lose_node("n0");
    harness.run(ms(110_000));
    assert_eq!(harness.count("delete"), 0);
    harness.run(ms(20_000));
    assert_eq!(harness.count("delete"), 2);
}

#[test]
fn pod_without_a_replica_set_to_return_to_is_deleted_while_its_node_is_dead() {
    for change in [
        |harness: &mut RemediationHarness| harness.replica_set().replicas = 0,
        |harness: &mut RemediationHarness| harness.replica_set().uid = "another".into(),
    ] {
        let mut harness = dead_node(1);
        harness.run(ms(5_000));
        change(&mut harness);
        harness.run(ms(4_000));
        assert_eq!(harness.count("delete"), 0, "the node may only be paused");
        harness.run(ms(15_000));
        assert_eq!(harness.terminating("n0").len(), 2);
    }
}

#[test]
fn terminating_pod_returns_to_its_replica_set_at_once() {
    let mut harness = dead_node(3);
    harness.run(ms(2_000));
    let pod = harness.api.pods.get_mut("uid-n0-web-a").unwrap();
    pod.terminating = true;
    harness.show_pod("uid-n0-web-a");
    harness.run(ms(50));
    assert_eq!(owners(&harness), ["ReplicaSet", "Deployment"]);
}

#[test]
fn pod_is_deleted_after_ten_seconds_when_its_handover_is_refused() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.set_deployment();
    harness.fault = |call, _| match call {
        Call::ChangePod { .. } => Some(Outcome::Refused("policy".into())),
        _ => None,
    };
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(9_900));
    assert_eq!(harness.terminating("n0"), [""; 0]);
    harness.run(ms(200));
    assert_eq!(harness.terminating("n0").len(), 2);
}

#[test]
fn handover_without_an_answer_is_checked_and_never_turns_into_a_delete() {
    for was_done in [false, true] {
        let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
        harness.set_deployment();
        harness.fault = |call, _| match call {
            Call::ChangePod { .. } => Some(Outcome::GaveUp("no answer".into())),
            _ => None,
        };
        harness.run(ms(100));
        harness.kill_node("n0");
        harness.run(ms(200));
        if was_done {
            let owner = harness.replica_set().owner.clone();
            for uid in ["uid-n0-web-a", "uid-n0-web-b"] {
                let pod = harness.api.pods.get_mut(uid).unwrap();
                let set = std::mem::replace(&mut pod.owner, owner.clone());
                pod.handover = set.map(|owner| Handover {
                    owner,
                    boot: BOOT,
                    incident: IncidentId(1),
                    flaps: false,
                });
            }
        }
        harness.run(ms(10_000));
        assert_eq!(harness.terminating("n0"), [""; 0]);
        harness.fault = |_, _| None;
        harness.run(ms(20_000));
        assert_eq!(owners(&harness), ["Deployment"; 2]);
        assert_eq!(harness.count("hand over"), if was_done { 0 } else { 2 });
    }
}

#[test]
fn next_steward_marks_a_pod_that_was_only_handed_over() {
    let mut harness = RemediationHarness::new(9, 2, Mode::Enforce);
    harness.set_deployment();
    // Only pods without an endpoint are handed over first.
    harness.add_slice("", "web-n0", &[]);
    harness.run(ms(100));
    harness.kill_node("n0");
    while harness.count("hand over") == 0 {
        harness.run(ms(1));
    }
    let is_marked = |harness: &RemediationHarness| {
        ["uid-n0-web-a", "uid-n0-web-b"].map(|uid| harness.api.pods[uid].marked)
    };
    assert_eq!(is_marked(&harness), [false; 2], "no replacement waits for a mark");
    harness.stewards[0].alive = false;
    harness.run(ms(5_000));
    assert_eq!(is_marked(&harness), [true; 2]);
    assert_eq!(harness.count("hand over"), 2, "no pod is handed over twice");
    let reported = steps(&harness.stewards[1]).into_iter();
    let reported = reported.filter(|step| {
        matches!(
            step,
            Step::Written {
                write: WriteKind::HandOver,
                ..
            }
        )
    });
    assert_eq!(reported.count(), 2, "the incident must name these pods");
}

#[test]
fn another_steward_gives_pods_back() {
    let mut harness = dead_node(2);
    harness.run(ms(3_000));
    harness.stewards[0].alive = false;
    bring_back(&mut harness);
    harness.run(ms(30_000));
    assert_eq!(owners(&harness), ["ReplicaSet"; 2]);
}

#[test]
fn pods_are_evicted_back_after_a_long_outage_if_wanted() {
    // The ReplicaSet has 18 ready pods.
    for (rebalances, min_available, evicted) in [(false, 17, 0), (true, 17, 2), (true, 18, 0)] {
        let mut harness = RemediationHarness::new(9, 0, Mode::Enforce);
        harness.rebalances = rebalances;
        harness
            .api
            .disruption_budgets
            .insert(key("shop", SET), min_available);
        harness.add_steward();
        harness.set_deployment();
        harness.label_pods();
        harness.run(ms(100));
        harness.kill_node("n0");
        harness.run(ms(45_000));
        harness.lose_node("n0");
        harness.run(ms(10_000));
        assert_eq!(harness.terminating("n0").len(), 2);
        // Their replacements run on n1.
        harness.api.pods.retain(|_, pod| pod.node != "n0");
        for name in ["new-a", "new-b"] {
            harness.add_pod("n1", name, "ReplicaSet");
        }
        harness.label_pods();
        harness.verdict("n0", Verdict::Alive, None);
        harness.good("n0", 50);
        harness.run(ms(120_000));
        let back = harness.api.pods.values().filter(|pod| pod.node == "n0").count();
        assert_eq!(back, evicted);
        let whole_namespace = Call::Read(Read::pods_in("shop"));
        assert!(harness.tries.iter().all(|(.., call)| *call != whole_namespace));
        if min_available == 18 {
            assert!(harness.count("evict") > 1, "a refused eviction is tried again");
        } else {
            assert_eq!(harness.count("evict"), evicted);
        }
    }
}

#[test]
fn owners_with_one_name_in_two_namespaces_are_told_apart() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.add_workload("blog", "n0", 1);
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(10_000));
    assert_eq!(harness.terminating("n0"), ["n0-web-a", "n0-web-b"]);
    let owner = harness.api.pods["uid-n0-blog-0"].owner.as_ref().unwrap();
    assert_eq!(owner.uid, "uid-blog/web");
}
