//! Something happens between any two steps of a forced move.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{BOOT, DISKS, SHARES, cluster, objects};
use crate::tests::world::{RemediationHarness, START, ms, uid};
use detector_core::mode::Mode;
use detector_k8s::call::Call;
use detector_k8s::objects::fence::BootTaint;
use detector_k8s::reply::Outcome;

/// A death that is about to have its proof: Storage, or an operator's word. A finalizer adds the last step.
fn dying(driver: &str) -> RemediationHarness {
    let mut harness = cluster(driver);
    harness.add_writer("kept", "StatefulSet", driver);
    harness.api.finalizers.insert(uid("n0-kept"));
    harness
}

fn prove(harness: &mut RemediationHarness, driver: &str) {
    if driver == SHARES {
        harness.change_n0(|node| node.taints.push(BootTaint::Operator(BOOT).taint()));
    }
}

/// A death, its proof, and the next boot.
fn whole_life(driver: &str, kill_after: Option<usize>) -> RemediationHarness {
    let mut harness = dying(driver);
    harness.kill_after = kill_after;
    harness.kill_for(ms(8_000));
    prove(&mut harness, driver);
    harness.run(ms(8_000));
    let is_moved = !harness.has_pod("db") && harness.api.pods[&uid("n0-kept")].finished;
    assert!(is_moved && harness.n0().is_lost, "{driver}, {kill_after:?}");
    harness.boot();
    harness.hear_next_boot();
    harness.recover();
    harness
}

#[test]
#[ignore = "required: .ci/run"]
fn others_go_on_if_a_steward_is_killed_after_any_write() {
    for driver in [DISKS, SHARES] {
        for kill_after in 1..=whole_life(driver, None).writes.len() {
            let harness = whole_life(driver, Some(kill_after));
            let node = harness.n0();
            assert_eq!(harness.count("commit"), 1, "{driver}, {kill_after}");
            assert_eq!(
                (
                    node.fence,
                    node.fence_wanted,
                    node.is_tainted(),
                    harness.is_out_of_service()
                ),
                (None, None, false, false),
                "{driver}, {kill_after}"
            );
        }
    }
}

#[test]
fn two_stewards_at_once_commit_once() {
    let mut harness = objects(DISKS, Mode::Enforce).start();
    let mut roster = harness.roster();
    roster.stewards.swap(0, 1);
    harness.stewards[1].remediator.set_roster(&roster, harness.now);
    harness.kill_for(ms(30_000));
    assert_eq!(harness.count("commit"), 2, "both think that they are the first");
    let events = harness.writes.iter().filter(|(.., call)| {
        matches!(
            call,
            Call::Event {
                reason: "NodeFenced",
                ..
            }
        )
    });
    assert_eq!(events.count(), 1);
    assert!(!harness.has_pod("db"));
    assert!(harness.stewards.iter().all(|steward| steward.alarms.is_empty()));
}

/// Runs a death for each millisecond around its commit, and lets `happen` come then. Returns how often a pod was forced.
fn at_each_step(
    driver: &str,
    happen: fn(&mut RemediationHarness),
    check: fn(&RemediationHarness, Duration),
) -> usize {
    let forced = (3_370..3_430).filter(|&after| {
        let mut harness = dying(driver);
        harness.kill_for(ms(2_000));
        prove(&mut harness, driver);
        harness.run(ms(after - 2_000));
        let at = harness.now - START;
        happen(&mut harness);
        check(&harness, at);
        !harness.has_pod("db")
    });
    forced.count()
}

/// When each pod got the first write that ends it. Only the delete of a pod that has failed may come later.
fn beginnings(harness: &RemediationHarness) -> impl Iterator<Item = Duration> {
    let mut failed = BTreeSet::new();
    harness.writes.iter().filter_map(move |(at, _, call)| match call {
        Call::FailPod { pod, .. } => {
            failed.insert(pod);
            Some(*at)
        }
        Call::Force { pod, .. } if !failed.contains(pod) => Some(*at),
        _ => None,
    })
}

/// Whether the database's pod is either gone or untouched.
fn is_settled(harness: &RemediationHarness) -> bool {
    harness
        .api
        .pods
        .get(&uid("n0-db"))
        .is_none_or(|pod| !pod.finished)
}

#[test]
#[ignore = "required: .ci/run"]
fn host_that_returns_at_any_step_is_fenced_or_has_lost_nothing() {
    let hear = |harness: &mut RemediationHarness| {
        harness.hear();
        harness.recover();
    };
    let check = |harness: &RemediationHarness, at| {
        let node = harness.n0();
        assert!(
            beginnings(harness).all(|began| began <= at) && is_settled(harness),
            "{at:?}"
        );
        assert!(node.is_fenced() || harness.has_pod("db"), "{at:?}");
        let kept = [
            node.is_tainted(),
            harness.is_out_of_service(),
            node.fence_wanted.is_some(),
        ];
        assert_eq!(kept, [node.is_fenced(); 3], "{at:?}");
    };
    for driver in [DISKS, SHARES] {
        assert!((1..60).contains(&at_each_step(driver, hear, check)));
    }
}

#[test]
#[ignore = "required: .ci/run"]
fn host_that_reboots_at_any_step_loses_no_pod_of_its_new_boot() {
    let reboot = |harness: &mut RemediationHarness| {
        harness.boot();
        // A kubelet needs at least this time to start a pod.
        harness.run(ms(5));
        harness.api.update_pod(&uid("n0-db"), |pod| pod.ready = true);
        harness.run(ms(20_000));
        harness.hear_next_boot();
        harness.recover();
    };
    let check = |harness: &RemediationHarness, at| {
        let node = harness.n0();
        assert!(
            beginnings(harness).all(|began| began < at + ms(5)) && is_settled(harness),
            "{at:?}"
        );
        let left = [
            node.is_tainted(),
            harness.is_out_of_service(),
            node.fence.is_some(),
            node.is_lost,
        ];
        assert_eq!(left, [false; 4], "{at:?}");
    };
    for driver in [DISKS, SHARES] {
        assert!((1..60).contains(&at_each_step(driver, reboot, check)));
    }
}

#[test]
fn recorded_word_that_the_host_has_disproved_forces_nothing_at_its_next_death() {
    let mut harness = cluster(SHARES);
    harness.fault = |call, _| {
        matches!(call, Call::FailPod { .. } | Call::Force { .. }).then(|| Outcome::GaveUp("503".into()))
    };
    harness.kill_for(ms(5_000));
    prove(&mut harness, SHARES);
    harness.run(ms(1_000));
    harness.hear();
    harness.run(ms(1_000));
    harness.fault = |_, _| None;
    harness.kill_for(ms(60_000));
    assert!(harness.n0().is_fenced() && harness.has_pod("db"));
}

/// The work on the other pods has read the namespace at the verdict, and the cache still has that answer.
#[test]
fn round_sees_an_opt_out_that_came_just_before_it() {
    let mut harness = cluster(DISKS);
    harness.kill_for(ms(2_500));
    assert_eq!(harness.forcing(), [""; 0]);
    harness.api.namespaces.get_mut("shop").unwrap().opted_out = true;
    harness.run(ms(10_000));
    assert_eq!(harness.forcing(), [""; 0]);
    assert!(harness.has_pod("db"));
}
