//! Tests of the redraws for the pods that an evacuation has taken out of their Services.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::surplus::{Change, cluster_with};
use super::world::{RemediationHarness, uid};
use crate::Sickness;
use crate::model::api::ApiEvent;
use detector_core::verdict::{Cause, Verdict};

const NONE: [&str; 0] = [];

/// `n0` is sick, and its pods are handed over.
fn sick(pods: &[&str]) -> RemediationHarness {
    let mut harness = cluster_with(pods, |harness| {
        (harness.evacuate, harness.reschedules) = (Sickness::BUILT_IN.into(), false);
    });
    for node in Vec::from_iter(harness.api.nodes.keys().cloned()) {
        harness.verdict(&node, Verdict::Alive, None);
    }
    harness.pass(10_000);
    harness.degrade("n0", &[Cause::Network]);
    harness.pass(1_000);
    harness
}

/// Replaces the pod `n0-old`, and returns its addresses when it has ended.
fn evict(harness: &mut RemediationHarness) -> BTreeSet<IpAddr> {
    let addresses = harness.pod("n0-old").addresses.iter().copied().collect();
    harness.create("n2-new", true);
    harness.pass(3_000);
    assert_eq!(harness.terminating("n0"), ["n0-old"]);
    harness.api.remove_pod(&uid("n0-old"));
    harness.pass(1_000);
    assert_eq!(harness.avoided_addresses(), addresses);
    addresses
}

#[test]
fn agents_redraw_for_a_pod_only_while_it_is_out_of_its_service() {
    let mut harness = sick(&["n0-a", "n0-b"]);
    assert_eq!((harness.handed_over().len(), harness.avoided()), (2, vec![]));
    harness.create("n2-new", true);
    while harness.count("mark") == 0 {
        assert_eq!(harness.avoided(), NONE);
        harness.pass(20);
    }
    harness.pass(300);
    assert_eq!(harness.avoided(), ["n0-b"], "the other pod still serves");
    // The node recovers, and its kubelet overwrites the mark.
    harness.verdict("n0", Verdict::Alive, None);
    harness.change_pod("n0-b", |pod| pod.ready = true);
    harness.pass(300);
    assert_eq!(harness.avoided(), NONE);
}

#[test]
fn redraws_outlast_the_evacuation_until_conntrack_has_forgotten_the_pod() {
    let mut harness = sick(&["n0-old", "n1-other"]);
    let addresses = evict(&mut harness);
    harness.verdict("n0", Verdict::Alive, None);
    harness.pass(130_000);
    assert_eq!(harness.count("untaint"), 1);
    assert_eq!(harness.avoided_addresses(), addresses);
    harness.pass(20_000);
    assert_eq!(harness.avoided_addresses(), [].into());
}

#[test]
fn redraws_end_with_a_new_owner_of_the_address_the_pause_switch_or_an_opt_out() {
    let changes: [Change; 3] = [
        |harness| {
            let addresses = Vec::from_iter(harness.avoided_addresses());
            harness.change_pod("n2-new", |pod| pod.addresses = addresses);
        },
        |harness| harness.show(&ApiEvent::Paused(Some("true".into()))),
        |harness| {
            harness.show(&ApiEvent::Namespace {
                name: "shop".into(),
                is_open: false,
            });
        },
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut harness = sick(&["n0-old", "n1-other"]);
        evict(&mut harness);
        change(&mut harness);
        harness.pass(300);
        assert_eq!(harness.avoided_addresses(), [].into(), "{number}");
    }
}

#[test]
fn pod_that_has_opted_out_gets_no_redraws() {
    let mut harness = cluster_with(&["n0-own", "n1-other"], |harness| {
        harness.evacuate = Sickness::BUILT_IN.into();
    });
    harness.change_pod("n0-own", |pod| (pod.opted_out, pod.ready) = (true, false));
    harness.pass(10_000);
    harness.degrade("n0", &[Cause::Network]);
    harness.pass(3_000);
    assert_eq!((harness.count("degraded"), harness.avoided()), (1, vec![]));
}

#[test]
fn return_of_the_other_pods_does_not_end_the_redraws() {
    let mut harness = sick(&["n0-kept", "n0-old"]);
    let addresses = evict(&mut harness);
    harness.create("n3-starting", false);
    harness.verdict("n0", Verdict::Alive, None);
    let mut has_surplus = false;
    for _ in 0..400 {
        harness.pass(100);
        for steward in 0..3 {
            assert!(harness.avoided_by(steward).is_superset(&addresses));
        }
        has_surplus |= !harness.avoided().is_empty();
    }
    assert!(has_surplus && harness.handed_over().is_empty());
}
