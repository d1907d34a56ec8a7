//! Tests of the budget: which nodes wait for it, and which do not use it.

use super::limits::held;
use super::world::{RemediationHarness, ms};
use crate::model::api::ApiEvent;
use detector_core::message::GoodbyeReason;
use detector_core::mode::Mode;
use detector_core::verdict::{Hold, Verdict};
use detector_k8s::objects::OwnTaint;

#[test]
fn deletes_of_a_second_death_wait_until_the_budget_is_free() {
    let mut harness = RemediationHarness::new(9, 3, Mode::Enforce);
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.kill_node("n1");
    harness.run(ms(4_000));
    assert_eq!(
        (harness.terminating("n0").len(), harness.terminating("n1").len()),
        (2, 0)
    );
    assert!(harness.api.nodes["n1"].is_tainted() && harness.api.pods["uid-n1-web-a"].marked);
    assert!(held(&harness).contains(&Hold::Budget));
    harness.run(ms(12_000));
    assert_eq!(
        harness.terminating("n1").len(),
        2,
        "its deletes start when the budget is free"
    );
}

#[test]
fn remediation_of_a_tenth_needs_few_ledger_writes() {
    let mut harness = RemediationHarness::new(60, 3, Mode::Enforce);
    harness.run(ms(100));
    for n in 0..8 {
        harness.verdict(&format!("n{n}"), Verdict::Dead, None);
    }
    harness.run(ms(1_500));
    let with_deletes = |harness: &RemediationHarness| {
        (0..8)
            .filter(|n| !harness.terminating(&format!("n{n}")).is_empty())
            .count()
    };
    assert_eq!(harness.tainted(OwnTaint::Dead).len(), 8);
    assert_eq!(with_deletes(&harness), 6, "a tenth of sixty");
    assert!(harness.count("ledger") < 20, "{}", harness.count("ledger"));
    harness.run(ms(20_000));
    assert_eq!(with_deletes(&harness), 8);
}

#[test]
fn node_that_opts_out_later_frees_its_budget() {
    let mut harness = RemediationHarness::new(9, 3, Mode::Enforce);
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(300));
    let version = harness.api.next_version();
    let node = harness.api.nodes.get_mut("n0").unwrap();
    (node.spared, node.resource_version) = (Some("opted out"), version);
    let node = node.clone();
    harness.show(&ApiEvent::Node(node));
    harness.run(ms(10_000));
    assert_eq!((harness.count("mark"), harness.count("delete")), (2, 0));
    harness.kill_node("n1");
    harness.run(ms(10_000));
    assert_eq!(harness.terminating("n1").len(), 2);
}

#[test]
fn ledger_entry_without_a_verdict_frees_its_budget() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(300));
    harness.stewards[0].alive = false;
    harness.add_steward();
    harness.run(ms(70_000));
    harness.kill_node("n1");
    harness.run(ms(10_000));
    assert_eq!(harness.terminating("n1").len(), 2);
    // With a verdict, the remediation continues.
    harness.verdict("n0", Verdict::Dead, None);
    harness.run(ms(15_000));
    assert!(harness.api.nodes["n0"].is_tainted());
    harness.verdict("n0", Verdict::Alive, None);
    harness.good("n0", 50);
    harness.run(ms(15_000));
    assert!(!harness.api.nodes["n0"].is_tainted());
}

/// Its observers have restarted since they last heard it. So none of them can confirm its silence.
#[test]
fn death_without_a_confirmation_frees_its_budget() {
    let mut harness = RemediationHarness::new(9, 3, Mode::Enforce);
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.silent.clear();
    harness.run(ms(45_000));
    // All three pods are marked, and two of them had an early mark.
    assert_eq!((harness.count("mark"), harness.count("delete")), (5, 0));
    assert!(harness.count("ledger") < 30, "{}", harness.count("ledger"));
    assert!(harness.api.nodes["n0"].is_tainted());
    let alarms = harness.stewards.iter().flat_map(|steward| &steward.alarms);
    assert!(alarms.clone().any(|alarm| alarm.contains("left to Kubernetes")));
    harness.kill_node("n1");
    harness.run(ms(10_000));
    assert_eq!(harness.terminating("n1").len(), 2);
}

/// Both nodes have said goodbye, which needs no budget. The budget has room for one death.
#[test]
fn waiting_for_the_budget_causes_few_ledger_writes() {
    let mut harness = RemediationHarness::new(9, 3, Mode::Enforce);
    harness.run(ms(100));
    let reason = Some(GoodbyeReason::PowerOff);
    for (verdict, time) in [(Verdict::Leaving, 1_000), (Verdict::Dead, 3_000)] {
        for name in ["n0", "n1"] {
            harness.verdict(name, verdict, reason);
        }
        let before = harness.count("ledger");
        harness.run(ms(time));
        let written = harness.count("ledger") - before;
        assert!(written < 12, "{verdict:?}: {written}");
    }
    assert_eq!(harness.count("delete"), 2, "one after the other");
    harness.run(ms(15_000));
    assert_eq!(harness.count("delete"), 4);
}

#[test]
fn pods_are_listed_again_after_a_wait_for_the_budget() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.kill_node("n1");
    harness.run(ms(3_000));
    assert_eq!(harness.terminating("n1").len(), 0);
    harness.add_pod("n1", "meanwhile", "ReplicaSet");
    harness.run(ms(3_500));
    assert_eq!(
        harness.terminating("n1").len(),
        3,
        "deleted together with the first pods, not later"
    );
}
