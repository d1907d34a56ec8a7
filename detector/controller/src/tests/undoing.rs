//! Tests that neither the pause switch nor mode `observe` keeps stewards from undoing what they have really written.

use super::surplus::{Change, single_pod};
use super::world::{RemediationHarness, ms, uid};
use crate::model::api::ApiEvent;
use detector_core::mode::Mode;
use detector_core::verdict::{Cause, Verdict};
use detector_k8s::call::Call;
use detector_k8s::objects::OwnTaint;

/// The ways to stop new steps.
const STOPS: [Change; 2] = [
    |harness| harness.show(&ApiEvent::Paused(Some("emergency".into()))),
    |harness| {
        harness.stewards.clear();
        harness.mode = Mode::Observe;
        harness.add_steward();
    },
];

fn assert_nothing_is_left(harness: &RemediationHarness) {
    let node = &harness.api.nodes["n0"];
    assert!(!node.is_tainted() && !node.is_withdrawn, "{node:?}");
    assert_eq!(node.reachable.as_deref(), Some("Heard"));
    assert_eq!(harness.entries(), []);
    assert!(
        harness
            .api
            .pods
            .values()
            .all(|pod| pod.handover.is_none() && !pod.marked)
    );
}

#[test]
fn node_that_is_back_gets_everything_back() {
    for stop in STOPS {
        let mut harness = single_pod(true);
        assert!(harness.api.nodes["n0"].is_withdrawn);
        stop(&mut harness);
        harness.pass(1_000);
        harness.come_back("n0", 2_500);
        assert_eq!([harness.chosen(), harness.avoided()], [["n1-new"]; 2]);
        assert!(harness.pod("n0-old").ready && harness.handed_over().is_empty());
        harness.good("n0", 50);
        harness.pass(5_000);
        assert_nothing_is_left(&harness);
        for wanted in ["PodsGivenBack", "NodeReturned"] {
            let mut writes = harness.writes.iter();
            assert!(
                writes.any(|(.., call)| matches!(call, Call::Event { reason, .. } if *reason == wanted)),
                "{wanted}"
            );
        }
    }
}

#[test]
fn node_that_stays_dead_gets_no_further_write() {
    for stop in STOPS {
        let mut harness = single_pod(true);
        stop(&mut harness);
        harness.pass(100);
        harness.verdict("n0", Verdict::Dead, None);
        harness.replica_set().replicas = 0;
        let before = harness.writes.len();
        harness.lose_node("n0");
        harness.run(ms(200_000));
        assert_eq!(harness.writes[before..], []);
    }
}

#[test]
fn second_gap_is_only_recorded_and_hides_nothing_of_the_first() {
    for stop in STOPS {
        let mut harness = single_pod(true);
        stop(&mut harness);
        harness.pass(1_000);
        harness.come_back("n0", 3_000);
        harness.api.remove_pod(&uid("n1-new"));
        let before = harness.writes.len();
        harness.gap("n0", &[], true);
        assert_eq!(harness.writes[before..], []);
        harness.come_back("n0", 1_000);
        harness.good("n0", 3_200);
        harness.pass(10_000);
        assert_nothing_is_left(&harness);

        let before = harness.writes.len();
        harness.gap("n0", &[], true);
        harness.come_back("n0", 1_000);
        harness.good("n0", 3_200);
        harness.pass(20_000);
        assert_eq!(harness.writes[before..], [], "nothing of this gap was real");
    }
}

#[test]
fn taint_of_a_degraded_node_ends_with_its_cause() {
    for stop in STOPS {
        let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
        harness.run(ms(100));
        harness.degrade("n0", &[Cause::Kubelet]);
        harness.run(ms(30_000));
        stop(&mut harness);
        harness.degrade("n0", &[Cause::Kubelet]);
        harness.run(ms(30_000));
        assert_eq!(harness.tainted(OwnTaint::Degraded), ["n0"]);
        harness.verdict("n0", Verdict::Alive, None);
        harness.run(ms(12_000));
        assert_eq!(harness.tainted(OwnTaint::Degraded), [""; 0]);
    }
}
