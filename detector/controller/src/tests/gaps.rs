//! Tests that a short gap costs a node nothing, and that a longer one ends as soon as the node is heard.

use std::net::IpAddr;

use super::judge::{BOOT, changed};
use super::rejections::told;
use super::world::{Post, RemediationHarness, id, ms, uid};
use crate::double::{ApiFault, Effect, Resource};
use detector_core::identity::BootId;
use detector_core::mode::Mode;
use detector_core::verdict::{Causes, Verdict};
use detector_k8s::objects::Pod;

const DATABASE: &str = "n0-db";
const ADDRESS: [u8; 4] = [10, 1, 0, 3];

/// The node `n0` runs the only pod of the Service `db`, beside two pods of a Deployment that has more.
fn cluster() -> RemediationHarness {
    let mut harness = RemediationHarness::new(9, 2, Mode::Enforce);
    harness.set_deployment();
    harness.add_pod("n0", "db", "StatefulSet").addresses = vec![ADDRESS.into()];
    harness.add_slice("db", "db", &[DATABASE]);
    harness.run(ms(100));
    harness
}

fn pod<'a>(harness: &'a RemediationHarness, name: &str) -> &'a Pod {
    &harness.api.pods[&uid(name)]
}

fn change(harness: &mut RemediationHarness, name: &str, change: impl FnOnce(&mut Pod)) {
    harness.api.update_pod(&uid(name), change).unwrap();
    harness.show_changes();
}

/// Whether each steward refuses the address of the database.
fn refused(harness: &RemediationHarness) -> [bool; 2] {
    [0, 1].map(|steward| told(harness, steward) == Some(vec![(IpAddr::from(ADDRESS), false)]))
}

#[test]
fn last_endpoint_is_left_alone_until_the_confirmation() {
    let mut harness = cluster();
    harness.kill_node("n0");
    harness.run(ms(1_000));
    assert_eq!(harness.endpoint("web-n0"), (false, false));
    assert_eq!(harness.endpoint("db"), (true, true));
    assert!(pod(&harness, DATABASE).ready);
    assert_eq!(refused(&harness), [false; 2]);
    harness.run(ms(50));
    assert_eq!(harness.endpoint("db"), (false, false));
    assert!(!pod(&harness, DATABASE).ready);
    assert_eq!(refused(&harness), [true; 2]);
}

#[test]
fn last_endpoint_is_left_alone_if_the_confirmation_hears_the_node() {
    let mut harness = cluster();
    harness.kill_node("n0");
    harness.silent.clear();
    harness.run(ms(5_000));
    assert_eq!(refused(&harness), [false; 2]);
    assert_eq!(harness.endpoint("db"), (true, true));
    assert!(pod(&harness, DATABASE).ready);
}

#[test]
fn last_endpoint_is_handed_over_and_goes_when_its_replacement_is_ready() {
    let mut harness = cluster();
    harness.add_slice("single", "single", &["n0-web-a"]);
    harness.kill_node("n0");
    harness.run(ms(500));
    let single = pod(&harness, "n0-web-a");
    assert!(single.handover.is_some() && single.ready);
    assert!(!pod(&harness, "n0-web-b").ready);
    harness.add_slice("single", "single-2", &["n1-web-a"]);
    harness.run(ms(10));
    assert_eq!(harness.endpoint("single"), (false, false));
    assert!(!pod(&harness, "n0-web-a").ready);
}

#[test]
fn endpoint_on_another_silent_node_is_no_substitute() {
    let mut harness = RemediationHarness::new(30, 2, Mode::Enforce);
    harness.add_slice("pair", "pair-0", &["n0-web-a"]);
    harness.add_slice("pair", "pair-1", &["n1-web-a"]);
    harness.run(ms(100));
    harness.verdict("n0", Verdict::Dead, None);
    harness.verdict("n1", Verdict::Dead, None);
    harness.run(ms(900));
    assert_eq!(harness.endpoint("web-n1"), (false, false));
    assert_eq!(
        ["pair-0", "pair-1"].map(|slice| harness.endpoint(slice)),
        [(true, true); 2]
    );
}

#[test]
fn deaf_node_loses_its_last_endpoints_at_once_and_a_leaving_one_keeps_them() {
    for (verdict, serves) in [(Verdict::Leaving, true), (Verdict::Deaf, false)] {
        let mut harness = cluster();
        harness.verdict("n0", verdict, None);
        harness.run(ms(20));
        assert_eq!(harness.endpoint("db"), (serves, serves), "{verdict:?}");
    }
}

#[test]
fn pod_that_stays_is_only_patched_until_the_confirmation() {
    let mut harness = cluster();
    harness.add_slice("db", "db-2", &["n1-web-a"]);
    harness.kill_node("n0");
    for _ in 0..4 {
        harness.run(ms(240));
        assert_eq!(harness.endpoint("db"), (false, false));
        assert!(pod(&harness, DATABASE).ready);
        // Kubernetes undoes the patch.
        harness.add_slice("db", "db", &[DATABASE]);
    }
    harness.run(ms(100));
    assert!(!pod(&harness, DATABASE).ready);
}

#[test]
fn pod_of_an_operator_is_marked_after_ten_seconds() {
    let mut harness = cluster();
    change(&mut harness, DATABASE, |pod| {
        pod.owner.as_mut().unwrap().api_version = "postgresql.cnpg.io/v1".into();
    });
    harness.kill_node("n0");
    harness.run(ms(9_000));
    harness.add_slice("db", "db", &[DATABASE]);
    harness.run(ms(990));
    assert_eq!(harness.endpoint("db"), (false, false));
    assert!(pod(&harness, DATABASE).ready);
    harness.run(ms(20));
    assert!(!pod(&harness, DATABASE).ready);
}

#[test]
fn next_steward_marks_after_its_own_confirmation() {
    let mut harness = cluster();
    harness.kill_node("n0");
    harness.run(ms(500));
    harness.stewards[0].alive = false;
    harness.run(ms(2_000));
    assert!(!pod(&harness, DATABASE).ready);
}

#[test]
fn next_steward_goes_on_while_a_mark_is_deferred() {
    for (verdict, within) in [(Verdict::Dead, 1_100), (Verdict::Deaf, 4_100)] {
        let mut harness = cluster();
        change(&mut harness, DATABASE, |pod| {
            pod.owner.as_mut().unwrap().api_version = "postgresql.cnpg.io/v1".into();
        });
        harness.verdict("n0", verdict, None);
        harness.run(ms(7_000));
        harness.stewards[0].alive = false;
        harness.add_slice("db", "db", &[DATABASE]);
        harness.run(ms(within));
        assert_eq!(harness.endpoint("db"), (false, false), "{verdict:?}");
        harness.run(ms(3_000));
        assert!(!pod(&harness, DATABASE).ready, "{verdict:?}");
    }
}

#[test]
fn last_endpoint_waits_longer_after_a_late_taint() {
    let mut harness = cluster();
    harness
        .api
        .faults
        .add(ApiFault::new(Resource::Nodes, Effect::Hang));
    harness.kill_node("n0");
    harness.run(ms(1_800));
    harness.api.faults.clear();
    harness.run(ms(1_500));
    assert!(harness.api.nodes["n0"].is_tainted());
    assert_eq!(
        (harness.endpoint("db"), refused(&harness)),
        ((true, true), [false; 2])
    );
    harness.run(ms(3_000));
    assert_eq!(harness.endpoint("db"), (false, false));
}

#[test]
fn steward_whose_verdict_lags_restores_nothing() {
    let mut harness = cluster();
    harness.verdict("n0", Verdict::Alive, None);
    harness.run(ms(10));
    let dead = changed("n0", BOOT, Verdict::Dead, Causes::NONE, None, harness.now);
    harness.silent.insert(id("n0"));
    harness.post(0, ms(0), Post::Judgement(dead.clone()));
    harness.post(1, ms(400), Post::Judgement(dead));
    harness.run(ms(5_000));
    assert_eq!(harness.count("restore"), 0);
}

/// The database has its mark, after a gap of 3 s.
fn after_a_gap() -> RemediationHarness {
    let mut harness = cluster();
    harness.kill_node("n0");
    harness.run(ms(3_000));
    assert!(!pod(&harness, DATABASE).ready);
    harness
}

#[test]
fn pods_are_ready_as_soon_as_their_node_is_heard() {
    for (dead_stewards, within) in [(0, 15), (1, 600)] {
        let mut harness = after_a_gap();
        for steward in &mut harness.stewards[..dead_stewards] {
            steward.alive = false;
        }
        harness.verdict("n0", Verdict::Alive, None);
        harness.run(ms(within));
        for pod in harness.api.pods.values() {
            assert!(pod.ready && !pod.marked && !pod.containers_marked, "{pod:?}");
        }
        harness.run(ms(20_000));
        assert_eq!(harness.count("restore"), 4);
    }
}

#[test]
fn restore_is_repeated_until_it_arrives() {
    let mut harness = after_a_gap();
    harness
        .api
        .faults
        .add(ApiFault::new(Resource::PodStatus, Effect::Fail));
    harness.verdict("n0", Verdict::Alive, None);
    harness.good("n0", 50);
    harness.run(ms(5_000));
    harness.api.faults.clear();
    assert!(!pod(&harness, DATABASE).ready);
    harness.run(ms(10_000));
    assert!(pod(&harness, DATABASE).ready);
}

#[test]
fn mark_that_arrives_after_the_gap_is_undone_too() {
    let mut harness = cluster();
    harness
        .api
        .faults
        .add(ApiFault::new(Resource::PodStatus, Effect::Late(ms(600))));
    harness.kill_node("n0");
    harness.run(ms(100));
    harness.api.faults.clear();
    harness.verdict("n0", Verdict::Alive, None);
    harness.run(ms(600));
    assert!(!pod(&harness, "n0-web-a").ready);
    harness.run(ms(450));
    assert!(pod(&harness, "n0-web-a").ready);
}

#[test]
fn pod_is_not_restored_if_anything_speaks_against_it() {
    let is_restored = |before: fn(&mut RemediationHarness), verdict: Verdict, boot: BootId| {
        let mut harness = after_a_gap();
        before(&mut harness);
        harness.run(ms(10));
        harness.judge(&changed("n0", boot, verdict, Causes::NONE, None, harness.now));
        harness.run(ms(5_000));
        pod(&harness, DATABASE).ready
    };
    assert!(is_restored(|_| (), Verdict::Alive, BOOT));
    assert!(!is_restored(|_| (), Verdict::Alive, BootId(2)), "it has rebooted");
    assert!(
        !is_restored(|_| (), Verdict::Partial, BOOT),
        "a storm holds the verdict"
    );
    let reasons: [fn(&mut RemediationHarness); 6] = [
        |harness| harness.lose_node("n0"),
        |harness| {
            harness.api.update_node("n0", |node| node.is_not_ready = true);
            harness.show_changes();
        },
        |harness| change(harness, DATABASE, |pod| pod.has_unready_part = true),
        |harness| change(harness, DATABASE, |pod| pod.terminating = true),
        // The kubelet has written its own `Ready=False`.
        |harness| change(harness, DATABASE, |pod| pod.ready_in = None),
        |harness| change(harness, DATABASE, |pod| pod.ready_in = Some(BootId(2))),
    ];
    for (n, reason) in reasons.into_iter().enumerate() {
        assert!(!is_restored(reason, Verdict::Alive, BOOT), "reason {n}");
    }
}

#[test]
fn pod_that_was_not_ready_before_its_mark_is_not_restored() {
    let mut harness = cluster();
    change(&mut harness, DATABASE, |pod| pod.ready = false);
    harness.kill_node("n0");
    harness.run(ms(3_000));
    harness.verdict("n0", Verdict::Alive, None);
    harness.run(ms(5_000));
    assert!(pod(&harness, DATABASE).marked && !pod(&harness, DATABASE).ready);
}

#[test]
fn mark_that_a_late_restore_has_undone_is_written_again() {
    let mut harness = after_a_gap();
    harness
        .api
        .faults
        .add(ApiFault::new(Resource::PodStatus, Effect::Late(ms(400))));
    harness.verdict("n0", Verdict::Alive, None);
    harness.run(ms(20));
    harness.api.faults.clear();
    harness.kill_node("n0");
    harness.run(ms(100));
    change(&mut harness, DATABASE, |pod| {
        (pod.ready, pod.marked) = (true, false);
    });
    harness.run(ms(3_000));
    assert!(!pod(&harness, DATABASE).ready);
}
