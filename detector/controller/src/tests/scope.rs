//! Tests of the options that limit the remediation to some nodes, while all others are observed, and of the opt-out.

use super::judge::INCIDENT;
use super::world::{RemediationHarness, kind, ms, uid};
use crate::model::api::ApiEvent;
use crate::model::incident::Step;
use detector_core::mode::Mode;
use detector_core::verdict::{Cause, Hold, Verdict};
use detector_k8s::call::Call;
use detector_k8s::objects::OwnTaint;
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

/// Nine nodes. Only the remediation of `n0` is written.
fn cluster() -> RemediationHarness {
    let mut harness = RemediationHarness::new(9, 3, Mode::Enforce);
    for (name, node) in &mut harness.api.nodes {
        node.is_observed = name != "n0";
    }
    for node in harness.api.nodes.values().cloned().collect::<Vec<_>>() {
        harness.show(&ApiEvent::Node(node));
    }
    harness.run(ms(100));
    harness
}

fn set_observed(harness: &mut RemediationHarness, name: &str, is_observed: bool) {
    let version = harness.api.next_version();
    let node = harness.api.nodes.get_mut(name).unwrap();
    (node.is_observed, node.resource_version) = (is_observed, version);
    let node = node.clone();
    harness.show(&ApiEvent::Node(node));
}

#[test]
fn observed_node_is_recorded_while_another_one_is_enforced() {
    let mut harness = cluster();
    harness.kill_node("n1");
    harness.run(ms(300));
    harness.kill_node("n0");
    harness.run(ms(10_000));
    assert_eq!(
        (harness.terminating("n0").len(), harness.terminating("n1").len()),
        (2, 0)
    );
    assert!(harness.api.nodes["n0"].is_tainted() && !harness.api.nodes["n1"].is_tainted());
    let touches_n1 = |call: &Call| format!("{call:?}").contains("n1");
    assert!(
        !harness.writes.iter().any(|(_, _, call)| touches_n1(call)),
        "not even the ledger has it"
    );
    let steward = &harness.stewards[0];
    let is_delete = |call: &Call| matches!(call, Call::Delete { pod, .. } if pod.name.starts_with("n1"));
    assert_eq!(
        steward
            .dry_runs
            .iter()
            .filter(|(_, call)| is_delete(call))
            .count(),
        2
    );
    let mut records = steward.records.iter().filter(|record| record.node == "n1");
    assert!(!records.any(|record| matches!(record.step, Step::Decided { enforced: true, .. })));
    let is_budget = |step: &Step| matches!(step, Step::Held { hold: Hold::Budget });
    let mut records = harness.stewards.iter().flat_map(|steward| &steward.records);
    assert!(
        !records.any(|record| record.node == "n0" && is_budget(&record.step)),
        "an observed death takes no place"
    );
}

#[test]
fn dead_node_is_remediated_when_it_is_included_later() {
    let mut harness = cluster();
    harness.kill_node("n1");
    harness.run(ms(10_000));
    assert_eq!(harness.terminating("n1").len(), 0);
    set_observed(&mut harness, "n1", false);
    harness.run(ms(10_000));
    assert!(harness.api.nodes["n1"].is_tainted());
    assert_eq!(harness.terminating("n1").len(), 2);
}

#[test]
fn started_remediation_is_undone_when_the_node_is_left_out() {
    let mut harness = cluster();
    harness.kill_node("n0");
    harness.run(ms(3_000));
    assert!(harness.api.nodes["n0"].is_tainted());
    set_observed(&mut harness, "n0", true);
    harness.run(ms(100));
    harness.verdict("n0", Verdict::Alive, None);
    harness.good("n0", 50);
    harness.run(ms(20_000));
    assert!(!harness.api.nodes["n0"].is_tainted());
    assert_eq!(harness.entries().len(), 0);
}

/// The watches show that the Node was deleted, and the roster loses its member.
fn delete_node(harness: &mut RemediationHarness, name: &str) {
    harness.api.nodes.remove(name);
    harness.members.retain(|member| member.name != name);
    harness.show(&ApiEvent::NodeGone { uid: uid(name) });
    let roster = harness.roster();
    for steward in &mut harness.stewards {
        steward.remediator.set_roster(&roster, harness.now);
    }
}

#[test]
fn deleted_node_that_was_observed_causes_no_write() {
    let mut harness = cluster();
    harness.kill_node("n1");
    harness.run(ms(10_000));
    delete_node(&mut harness, "n1");
    harness.run(ms(10_000));
    assert_eq!(harness.count("ledger"), 0);
}

fn count_withheld_patches(harness: &RemediationHarness) -> usize {
    let withheld = harness.stewards[0].dry_runs.iter();
    withheld.filter(|(_, call)| kind(call) == Some("slice")).count()
}

#[test]
fn deleted_node_repeats_no_withheld_patch_of_another() {
    let mut harness = cluster();
    harness.kill_node("n1");
    harness.run(ms(300));
    assert_eq!(count_withheld_patches(&harness), 1);
    delete_node(&mut harness, "n2");
    harness.run(ms(10_000));
    assert_eq!(count_withheld_patches(&harness), 1);
}

#[test]
fn withheld_patch_counts_until_the_slice_changes() {
    let mut harness = cluster();
    harness.kill_node("n1");
    harness.run(ms(300));
    assert_eq!(count_withheld_patches(&harness), 1);
    harness.show(&ApiEvent::Slice(harness.api.slices["shop/web-n1"].clone()));
    harness.run(ms(10_000));
    assert_eq!(count_withheld_patches(&harness), 2);
}

/// During a rollout, the stewards have different options for a while.
#[test]
fn steward_leaves_a_node_to_stewards_with_other_options() {
    let mut harness = cluster();
    harness.observed_by = [(0, "n1".to_owned())].into();
    set_observed(&mut harness, "n1", false);
    harness.run(ms(100));
    for deaths in 1..=2 {
        harness.kill_node("n1");
        harness.run(ms(10_000));
        assert!(harness.api.nodes["n1"].is_tainted());
        assert_eq!(harness.terminating("n1").len(), 2);
        harness.verdict("n1", Verdict::Alive, None);
        for _ in 0..20 {
            harness.good("n1", 100);
            harness.run(ms(1_000));
        }
        assert!(!harness.api.nodes["n1"].is_tainted());
        assert_eq!(harness.entries(), [], "after death {deaths}");
    }
    let by_other = harness.writes.iter().filter(|(_, n, _)| *n == 0);
    let kinds: Vec<_> = by_other.filter_map(|(.., call)| kind(call)).collect();
    assert!(
        !kinds
            .iter()
            .any(|kind| ["taint", "slice", "mark", "delete"].contains(kind)),
        "{kinds:?}"
    );
    assert!(harness.count("ledger") < 30, "{}", harness.count("ledger"));
}

#[test]
fn observed_node_with_an_old_taint_loses_no_pod() {
    let mut harness = cluster();
    let old = OwnTaint::Degraded.add_to(&harness.api.nodes["n1"].taints, INCIDENT);
    harness.api.nodes.get_mut("n1").unwrap().taints = old;
    set_observed(&mut harness, "n1", true);
    harness.run(ms(100));
    harness.kill_node("n1");
    harness.run(ms(10_000));
    assert_eq!(harness.kinds(), [] as [&str; 0]);
}

#[test]
fn node_that_is_left_out_loses_no_pod_and_uses_no_budget() {
    let mut harness = cluster();
    set_observed(&mut harness, "n2", false);
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(200));
    assert!(harness.api.nodes["n0"].is_tainted());
    set_observed(&mut harness, "n0", true);
    harness.run(ms(5_000));
    assert_eq!(harness.terminating("n0").len(), 0);
    harness.kill_node("n2");
    harness.run(ms(5_000));
    assert_eq!(
        (harness.terminating("n0").len(), harness.terminating("n2").len()),
        (0, 2)
    );
    harness.verdict("n0", Verdict::Alive, None);
    harness.good("n0", 50);
    harness.run(ms(5_000));
    assert!(!harness.api.nodes["n0"].is_tainted());
}

#[test]
fn observed_node_without_kubelet_takes_no_place_from_others() {
    let mut harness = cluster();
    harness.degrade("n1", &[Cause::Kubelet]);
    harness.run(ms(20_000));
    harness.degrade("n0", &[Cause::Kubelet]);
    harness.run(ms(20_000));
    assert_eq!(harness.tainted(OwnTaint::Degraded), ["n0"]);
}

#[test]
fn withheld_taints_hide_no_common_fault_of_the_kubelets() {
    let mut harness = cluster();
    for node in ["n1", "n2", "n3", "n4"] {
        harness.kill_node(node);
        harness.run(ms(10_000));
        harness.degrade(node, &[Cause::Kubelet]);
    }
    harness.degrade("n0", &[Cause::Kubelet]);
    harness.run(ms(20_000));
    assert_eq!(harness.tainted(OwnTaint::Degraded), [""; 0]);
}

/// Each kind of read that says whether the pods of `n0` have opted out, with each way to fail.
const FAILED_READS: [fn(&Call, usize) -> Option<Outcome>; 3] = [
    |call, _| matches!(call, Call::Read(Read::PodsOn { .. })).then(|| Outcome::GaveUp("timeout".into())),
    |call, _| matches!(call, Call::Read(Read::Namespace { .. })).then(|| Outcome::GaveUp("timeout".into())),
    |call, _| matches!(call, Call::Read(Read::Namespace { .. })).then(|| Outcome::Refused("403".into())),
];

#[test]
fn no_endpoint_is_patched_while_the_opt_out_is_unknown() {
    for (case, fault) in FAILED_READS.into_iter().enumerate() {
        let mut harness = cluster();
        harness.api.namespaces.get_mut("shop").unwrap().opted_out = true;
        harness.fault = fault;
        harness.kill_node("n0");
        harness.run(ms(20_000));
        harness.fault = |_, _| None;
        harness.run(ms(20_000));
        assert_eq!(
            (harness.count("taint"), harness.count("slice")),
            (1, 0),
            "case {case}"
        );
    }
}

#[test]
fn endpoints_are_patched_once_the_opt_out_is_known() {
    for verdict in [Verdict::Dead, Verdict::Leaving, Verdict::Deaf] {
        for fault in FAILED_READS.into_iter().take(2) {
            let mut harness = cluster();
            harness.fault = fault;
            harness.verdict("n0", verdict, None);
            harness.run(ms(5_000));
            assert_eq!(harness.count("slice"), 0, "{verdict:?}");
            harness.fault = |_, _| None;
            harness.run(ms(11_000));
            assert_ne!(harness.count("slice"), 0, "{verdict:?}");
        }
    }
}
