//! Tests of several stewards: their order, the takeover, and stewards that die after any single write.

use super::world::{RemediationHarness, id, ms};
use crate::double::{ApiFault, Effect, Resource};
use crate::model::api::ApiEvent;
use detector_core::mode::Mode;
use detector_core::verdict::Verdict;
use detector_k8s::objects::OwnTaint;

#[test]
fn only_one_steward_writes() {
    let mut harness = RemediationHarness::new(9, 3, Mode::Enforce);
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(15_000));
    assert!(harness.writes.iter().all(|(_, steward, _)| *steward == 0));
    assert_eq!(harness.count("taint"), 1);
    assert_eq!(harness.terminating("n0").len(), 2);
    harness.verdict("n0", Verdict::Alive, None);
    harness.good("n0", 50);
    harness.run(ms(15_000));
    let others: Vec<_> = harness
        .writes
        .iter()
        .filter(|(_, steward, _)| *steward != 0)
        .collect();
    assert!(others.is_empty(), "{others:#?}");
    assert_eq!(harness.count("untaint"), 1);
}

#[test]
fn next_steward_handles_a_new_death_after_a_revoked_one() {
    let mut harness = RemediationHarness::new(9, 2, Mode::Enforce);
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(300));
    harness.verdict("n0", Verdict::Alive, None);
    harness.run(ms(300));
    harness.stewards[0].alive = false;
    harness.kill_node("n0");
    harness.run(ms(15_000));
    assert_eq!(harness.terminating("n0").len(), 2);
}

#[test]
fn steward_on_a_suspected_node_acts_last() {
    let mut harness = RemediationHarness::new(9, 3, Mode::Enforce);
    harness.run(ms(100));
    // The first steward runs on n8.
    harness.kill_node("n8");
    harness.run(ms(15_000));
    assert!(harness.writes.iter().all(|(_, steward, _)| *steward == 1));
    assert_eq!(harness.terminating("n8").len(), 2);
}

#[test]
fn second_steward_takes_over_after_40_ms() {
    let mut harness = RemediationHarness::new(9, 3, Mode::Enforce);
    harness.run(ms(100));
    harness.stewards[0].alive = false;
    harness.kill_node("n0");
    harness.run(ms(39));
    assert_eq!(harness.count("ledger"), 0);
    harness.run(ms(11));
    assert_eq!(harness.count("ledger"), 1);
    harness.run(ms(15_000));
    assert!(harness.writes.iter().all(|(_, steward, _)| *steward == 1));
    assert_eq!(harness.terminating("n0").len(), 2);
}

#[test]
fn slow_renewal_amid_the_patches_of_a_full_node_causes_no_takeover() {
    let mut harness = RemediationHarness::new(9, 3, Mode::Enforce);
    for name in (0..20).map(|number| format!("service-{number}")) {
        harness.add_slice(&name, &name, &["n0-web-a", "n1-web-a"]);
    }
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(6));
    assert_eq!(harness.count("ledger"), 1);
    harness
        .api
        .faults
        .add(ApiFault::new(Resource::ConfigMaps, Effect::Slow(ms(450))));
    harness.run(ms(900));
    let mut writes = harness.tries.iter().filter(|(.., call)| call.is_write());
    assert_eq!(writes.find(|(_, steward, _)| *steward != 0), None);
}

/// Runs one death and one recovery. The steward that makes the n-th write dies directly after it. Returns
/// whether there was an n-th write.
fn killed_after(n: usize, left: usize, restarted: bool) -> bool {
    let mut harness = RemediationHarness::new(9, 1 + left, Mode::Enforce);
    harness.kill_after = Some(n);
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(2_000));
    if restarted {
        let fresh = harness.add_steward();
        harness.run(ms(10));
        harness.verdict("n0", Verdict::Dead, None);
        harness.run(ms(10));
        assert!(harness.stewards[fresh].alive);
    }
    harness.run(ms(30_000));
    let is_any_alive = harness.stewards.iter().any(|steward| steward.alive);
    let killed = harness.kill_after.is_none();
    if is_any_alive {
        assert_eq!(
            harness.terminating("n0").len(),
            2,
            "killed after {n}: the others finish"
        );
        assert!(harness.api.nodes["n0"].is_tainted());
    }
    harness.verdict("n0", Verdict::Alive, None);
    harness.run(ms(10));
    harness.good("n0", 50);
    harness.run(ms(30_000));
    let killed = killed || harness.kill_after.is_none();
    harness.kill_after = None;
    let is_any_alive = harness.stewards.iter().any(|steward| steward.alive);
    if is_any_alive {
        assert!(
            !harness.api.nodes["n0"].is_tainted(),
            "killed after {n}: nothing stays tainted"
        );
        assert_eq!(
            harness.entries(),
            [],
            "killed after {n}: nothing stays in the ledger"
        );
        // The budget is free for the next death.
        harness.kill_node("n1");
        harness.run(ms(30_000));
        assert_eq!(harness.terminating("n1").len(), 2, "killed after {n}");
    } else {
        // No steward is left. One that starts much later finishes the work. The fake API server checks the
        // invariants.
        let fresh = harness.add_steward();
        harness.run(ms(10));
        harness.verdict("n0", Verdict::Alive, None);
        harness.run(ms(10));
        harness.good("n0", 50);
        harness.run(ms(30_000));
        assert!(harness.stewards[fresh].alive);
        assert!(
            !harness.api.nodes["n0"].is_tainted(),
            "killed after {n}: the new steward finds the taint"
        );
        assert_eq!(harness.entries(), [], "killed after {n}");
    }
    killed
}

#[test]
#[ignore = "required: .ci/run"]
fn next_steward_finishes_when_one_dies_after_any_write() {
    for (left, restarted) in [(0, false), (0, true), (1, false), (2, false), (2, true)] {
        let mut n = 1;
        while killed_after(n, left, restarted) {
            n += 1;
        }
        assert!(n > 15, "only {n} writes with {left} left");
    }
}

#[test]
fn paused_steward_deletes_no_pods_of_a_recovered_node() {
    let mut harness = RemediationHarness::new(9, 2, Mode::Enforce);
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(300));
    assert!(harness.api.nodes["n0"].is_tainted());
    // A hypervisor stops the first steward. The second one finishes the work, and the node recovers.
    harness.stewards[0].alive = false;
    harness.run(ms(10_000));
    assert_eq!(harness.terminating("n0").len(), 2);
    let deletes = harness.count("delete");
    harness.verdict("n0", Verdict::Alive, None);
    harness.good("n0", 50);
    harness.run(ms(20_000));
    assert!(!harness.api.nodes["n0"].is_tainted());
    // The first steward continues with its old verdict. All its timers are due at once.
    harness.stewards[0].alive = true;
    harness.run(ms(20_000));
    assert_eq!(
        harness.count("delete"),
        deletes,
        "the confirmation hears the node"
    );
    harness.verdict("n0", Verdict::Alive, None);
    harness.good("n0", 50);
    harness.run(ms(30_000));
    assert!(!harness.api.nodes["n0"].is_tainted());
    assert_eq!(harness.entries(), []);
}

#[test]
fn ledger_entry_of_a_deleted_node_is_removed() {
    for stewards_keep_running in [true, false] {
        let mut harness = RemediationHarness::new(9, 2, Mode::Enforce);
        harness.run(ms(100));
        harness.kill_node("n0");
        harness.run(ms(15_000));
        if !stewards_keep_running {
            harness
                .stewards
                .iter_mut()
                .for_each(|steward| steward.alive = false);
            harness.add_steward();
            harness.run(ms(1_000));
        }
        assert_eq!(harness.entries().len(), 1);
        harness.api.nodes.remove("n0");
        harness.members.retain(|member| member.name != "n0");
        let uid = super::world::uid("n0");
        harness.show(&ApiEvent::NodeGone { uid });
        let roster = harness.roster();
        let now = harness.now;
        for steward in &mut harness.stewards {
            steward.remediator.set_roster(&roster, now);
        }
        harness.run(ms(15_000));
        assert_eq!(harness.entries(), []);
        let last = harness.stewards.last().unwrap();
        assert!(!last.remediator.remediations.contains(id("n0")));
    }
}

#[test]
fn ledger_is_read_after_a_conflict_when_the_watch_is_silent() {
    let mut harness = RemediationHarness::new(9, 2, Mode::Enforce);
    harness.run(ms(100));
    harness.watches = false;
    // Both stewards act at once. Each learns of the other's writes only by a conflict.
    harness.kill_node("n0");
    harness.run(ms(60_000));
    assert_eq!(harness.terminating("n0").len(), 2);
    let reads = harness.reads_of_ledger;
    assert!((3..60).contains(&reads), "{reads}");
}

#[test]
fn taint_without_a_ledger_entry_is_removed() {
    let mut harness = RemediationHarness::new(9, 0, Mode::Enforce);
    let node = harness.api.nodes.get_mut("n0").unwrap();
    node.taints = OwnTaint::Dead.add_to(&node.taints, super::judge::INCIDENT);
    harness.add_steward();
    harness.run(ms(100));
    assert!(harness.api.nodes["n0"].is_tainted());
    harness.verdict("n0", Verdict::Alive, None);
    harness.good("n0", 50);
    harness.run(ms(1_000));
    assert!(!harness.api.nodes["n0"].is_tainted());
}

/// The steward has been cut off with its host, so its count of healthy rounds began long before.
#[test]
fn steward_does_not_cut_the_recovery_of_its_own_host_short() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.run(ms(100));
    let own = harness.roster().stewards[0].node.clone();
    harness.change_node(&own, |node| {
        node.taints = OwnTaint::Dead.add_to(&node.taints, super::judge::INCIDENT);
    });
    harness.run(ms(100));
    harness.verdict(&own, Verdict::Alive, None);
    harness.good(&own, 5_000);
    harness.run(ms(7_000));
    assert!(harness.api.nodes[&own].is_tainted());
    harness.run(ms(2_000));
    assert!(!harness.api.nodes[&own].is_tainted());
}

#[test]
fn late_watch_events_do_not_replace_newer_objects() {
    let run = |late: bool| {
        let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
        harness.run(ms(100));
        let (node, ledger) = (harness.api.nodes["n0"].clone(), harness.api.ledger.clone());
        harness.kill_node("n0");
        harness.run(ms(100));
        if late {
            harness.show(&ApiEvent::Node(node));
            harness.show(&ApiEvent::Ledger(ledger));
        }
        harness.run(ms(15_000));
        harness.kinds()
    };
    assert_eq!(run(true), run(false));
}
