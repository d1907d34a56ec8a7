//! Tests of an API server that is slow, hangs or fails for some objects, as it does behind an admission webhook.

use super::world::{RemediationHarness, kind, ms, steps};
use crate::double::{ApiFault, Effect, Resource, Verb};
use crate::know::ledger::budget;
use crate::model::incident::Step;
use crate::model::schedule::{confirmation_timeout, next_step_due};
use detector_core::mode::Mode;
use detector_core::profile::Profile;
use detector_core::verdict::Verdict;
use detector_k8s::call::{Call, WriteKind};
use detector_k8s::objects::ledger::Progress;
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

/// Three stewards, pods of a Deployment, and this fault. The node `n0` has just died.
fn death(fault: ApiFault) -> RemediationHarness {
    death_with([fault])
}

fn death_with(faults: impl IntoIterator<Item = ApiFault>) -> RemediationHarness {
    let mut harness = RemediationHarness::new(9, 3, Mode::Enforce);
    harness.set_deployment();
    harness.add_workload("blog", "n0", 2);
    for fault in faults {
        harness.api.faults.add(fault);
    }
    harness.run(ms(100));
    harness.kill_node("n0");
    harness
}

/// Names of the pods of this node that are handed over.
pub(super) fn handed_over<'a>(harness: &'a RemediationHarness, node: &str) -> Vec<&'a str> {
    let pods = harness.api.pods.values();
    pods.filter(|pod| pod.node == node && pod.handover.is_some())
        .map(|pod| pod.id.name.as_str())
        .collect()
}

fn are_marked(harness: &RemediationHarness) -> bool {
    harness
        .api
        .pods
        .values()
        .all(|pod| pod.node != "n0" || pod.marked)
}

/// Whether only the first steward has written to `n0`, its pods and its endpoints.
fn has_one_writer(harness: &RemediationHarness) -> bool {
    let mut writes = harness
        .tries
        .iter()
        .filter(|(.., call)| kind(call).is_some() && call.object_name().contains("n0"));
    writes.all(|(_, steward, _)| *steward == 0)
}

/// The stalls that the first steward has recorded, and whether each record is a start.
fn stalls(harness: &RemediationHarness) -> Vec<(WriteKind, bool)> {
    let stalls = steps(&harness.stewards[0])
        .into_iter()
        .filter_map(|step| match step {
            Step::Stalled { write, reason } => Some((write, reason.is_some())),
            _ => None,
        });
    stalls.collect()
}

#[test]
fn slow_webhook_delays_the_handovers_by_little_more_than_its_time() {
    for (resource, limit) in [
        (Resource::Pods, 800),
        (Resource::Nodes, 800),
        (Resource::ConfigMaps, 1_200),
    ] {
        let mut harness = death(ApiFault::new(resource, Effect::Slow(ms(600))));
        harness.run(ms(limit));
        assert_eq!(handed_over(&harness, "n0").len(), 4, "{resource:?}");
        harness.run(ms(20_000));
        assert!(
            are_marked(&harness) && harness.count("delete") == 0,
            "{resource:?}"
        );
        assert_eq!(harness.entries()[0].progress, Progress::Done, "{resource:?}");
        assert_eq!(stalls(&harness), []);
    }
}

#[test]
fn delete_without_an_answer_is_not_recorded_as_never_tried() {
    let mut harness = RemediationHarness::new(9, 3, Mode::Enforce);
    let fault = ApiFault::new(Resource::Pods, Effect::Hang).on(Verb::Delete);
    harness.api.faults.add(fault);
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(12_000));
    let reason = steps(&harness.stewards[0])
        .into_iter()
        .find_map(|step| match step {
            Step::Failed {
                write: WriteKind::Delete,
                reason,
                ..
            } => Some(reason),
            _ => None,
        });
    assert_eq!(reason.as_deref(), Some("no answer in time"));
}

#[test]
fn slow_list_is_not_taken_over() {
    let mut harness = death(ApiFault::new(Resource::Pods, Effect::Slow(ms(1_500))).on(Verb::Read));
    harness.run(ms(3_200));
    assert_eq!(handed_over(&harness, "n0").len(), 4);
    assert!(has_one_writer(&harness));
}

#[test]
fn hanging_namespace_delays_no_other_pod_and_no_mark() {
    let mut harness = death(ApiFault::new(Resource::Pods, Effect::Hang).in_namespace("blog"));
    harness.add_slice("blog", "blog", &["n0-blog-0", "n0-blog-1", "n1-web-a"]);
    harness.run(ms(20));
    assert_eq!(handed_over(&harness, "n0"), ["n0-web-a", "n0-web-b"]);
    harness.run(ms(200));
    let unmarked = harness
        .api
        .pods
        .values()
        .filter(|pod| pod.node == "n0" && !pod.marked);
    let unmarked: Vec<_> = unmarked.map(|pod| pod.id.name.as_str()).collect();
    assert_eq!(unmarked, ["n0-agent"], "it gets no replacement");
    harness.run(ms(850));
    assert!(are_marked(&harness));
    harness.run(ms(9_150));
    assert_eq!(stalls(&harness), [(WriteKind::HandOver, true)]);
    harness.run(ms(110_000));
    assert!(has_one_writer(&harness));
    assert_eq!(harness.count("delete"), 0);
}

#[test]
fn unreadable_namespace_delays_no_other_and_is_read_again() {
    let fault = ApiFault::new(Resource::Namespaces, Effect::Fail).in_namespace("blog");
    let mut harness = death(fault.on(Verb::Read));
    harness.run(ms(20));
    assert_eq!(handed_over(&harness, "n0"), ["n0-web-a", "n0-web-b"]);
    harness.run(ms(20_000));
    harness.api.faults.clear();
    harness.run(ms(11_000));
    assert_eq!(handed_over(&harness, "n0").len(), 4);
}

/// Released stewards compare only the fields that they know, and take over when a step is due.
#[test]
fn entry_changes_in_a_known_field_before_each_step_is_due() {
    for resource in [Resource::Nodes, Resource::Pods, Resource::PodStatus] {
        let mut harness = death(ApiFault::new(resource, Effect::Hang));
        harness.run(ms(10));
        let (mut entry, mut since) = (harness.entries()[0].clone(), harness.now);
        let deletes = harness.now + Profile::LAN.delete_after;
        for _ in 0..6_000 {
            harness.run(ms(10));
            if harness.entries()[0] != entry {
                (entry, since) = (harness.entries()[0].clone(), harness.now);
            }
            let due = next_step_due(
                entry.progress,
                since,
                deletes,
                confirmation_timeout(&Profile::LAN),
            );
            assert!(
                harness.now < due && entry.unknown.is_empty(),
                "{resource:?}: {entry:?}"
            );
        }
        assert!(
            harness.count("ledger") < 140,
            "{resource:?}: {}",
            harness.count("ledger")
        );
    }
}

#[test]
fn failed_handover_is_repeated_with_growing_pauses_and_frees_the_budget() {
    let mut harness = death(ApiFault::new(Resource::Pods, Effect::Fail).in_namespace("blog"));
    harness.run(ms(3_000));
    harness.kill_node("n1");
    harness.run(ms(8_000));
    assert_eq!(handed_over(&harness, "n1").len(), 2, "the budget has one place");
    harness.run(ms(49_000));
    let tries = harness.tries.len();
    harness.run(ms(60_000));
    let later = harness.tries[tries..]
        .iter()
        .filter(|(.., call)| kind(call) == Some("hand over"));
    // Two pods, six tries each, every ten seconds.
    assert!((48..=72).contains(&later.count()));
    assert_eq!(harness.count("delete"), 0);
    assert_eq!(stalls(&harness), [(WriteKind::HandOver, true)]);
    let events = harness.writes.iter();
    let events = events.filter(|(.., call)| {
        matches!(
            call,
            Call::Event {
                reason: "RemediationStalled",
                ..
            }
        )
    });
    assert_eq!(events.count(), 1);
    assert_eq!(
        harness.stewards[0].alarms.len(),
        3,
        "one for each pod, and one for the stall"
    );

    harness.api.faults.clear();
    harness.run(ms(17_000));
    assert_eq!(handed_over(&harness, "n0").len(), 4);
    assert_eq!(
        stalls(&harness),
        [(WriteKind::HandOver, true), (WriteKind::HandOver, false)]
    );
    assert!(
        harness
            .entries()
            .iter()
            .all(|entry| entry.progress == Progress::Done)
    );
    assert!(has_one_writer(&harness));
}

#[test]
fn repeated_handover_needs_a_place_in_the_budget() {
    let mut harness = death(ApiFault::new(Resource::Pods, Effect::Fail).in_namespace("blog"));
    harness.run(ms(60_000));
    harness.api.faults.clear();
    harness
        .api
        .faults
        .add(ApiFault::new(Resource::Pods, Effect::Hang).in_namespace("shop"));
    harness.kill_node("n1");
    harness.run(ms(5_900));
    let entries = harness.entries();
    let working: Vec<_> = entries
        .iter()
        .filter(|entry| budget::needs_death_budget(entry))
        .collect();
    assert_eq!((working.len(), working[0].node.as_str()), (1, "n1"));
    assert_eq!(handed_over(&harness, "n0").len(), 2);
    harness.api.faults.clear();
    harness.run(ms(40_000));
    assert_eq!(handed_over(&harness, "n0").len(), 4);
}

#[test]
fn hanging_handovers_do_not_block_another_death() {
    let mut harness = death(ApiFault::new(Resource::Pods, Effect::Hang).in_namespace("blog"));
    harness.run(ms(3_000));
    harness.kill_node("n1");
    harness.run(ms(3_500));
    assert_eq!(handed_over(&harness, "n1").len(), 2);
}

#[test]
fn deaf_node_whose_taint_fails_is_not_taken_over() {
    let mut harness = RemediationHarness::new(9, 3, Mode::Enforce);
    harness
        .api
        .faults
        .add(ApiFault::new(Resource::Nodes, Effect::Fail));
    harness.run(ms(100));
    harness.verdict("n0", Verdict::Deaf, None);
    harness.run(ms(120_000));
    assert!(has_one_writer(&harness) && harness.count("ledger") < 90);
    assert_eq!(stalls(&harness), [(WriteKind::Taint, true)]);
}

#[test]
fn pod_whose_mark_is_refused_still_gets_a_result() {
    for (effect, pods) in [
        (Effect::Fail, 4),
        (Effect::Answer(Outcome::Refused("policy".into())), 0),
    ] {
        let refusal = Effect::Answer(Outcome::Refused("policy".into()));
        let mut harness = death_with([
            ApiFault::new(Resource::PodStatus, refusal),
            ApiFault::new(Resource::Pods, effect),
        ]);
        harness.run(ms(3_000));
        harness.api.faults.clear();
        harness.run(ms(30_000));
        assert_eq!(
            (handed_over(&harness, "n0").len(), harness.count("delete")),
            (pods, 0)
        );
        assert_eq!(harness.entries()[0].progress, Progress::Done);
    }
}

#[test]
fn recovery_pauses_after_a_refused_list() {
    let mut harness = death_with([]);
    harness.run(ms(10_000));
    let refusal = Effect::Answer(Outcome::Refused("role".into()));
    harness
        .api
        .faults
        .add(ApiFault::new(Resource::Pods, refusal).on(Verb::Read));
    harness.verdict("n0", Verdict::Alive, None);
    harness.good("n0", 50);
    harness.run(ms(30_000));
    let lists = harness
        .tries
        .iter()
        .filter(|(.., call)| matches!(call, Call::Read(Read::PodsOn { .. })));
    assert!((10..40).contains(&lists.count()));
}

#[test]
fn next_steward_goes_on_when_the_waiting_one_dies() {
    let mut harness = death(ApiFault::new(Resource::Pods, Effect::Fail));
    harness.run(ms(30_000));
    harness.stewards[0].alive = false;
    harness.api.faults.clear();
    harness.run(ms(8_000));
    assert_eq!(handed_over(&harness, "n0").len(), 4);
}

#[test]
fn failed_taint_is_repeated_and_frees_the_budget() {
    let mut harness = death(ApiFault::new(Resource::Nodes, Effect::Fail).named("n0"));
    harness.run(ms(7_000));
    harness.kill_node("n1");
    harness.run(ms(23_000));
    assert_eq!(
        (
            handed_over(&harness, "n0").len(),
            handed_over(&harness, "n1").len()
        ),
        (0, 2)
    );
    assert_eq!(stalls(&harness), [(WriteKind::Taint, true)]);
    harness.api.faults.clear();
    harness.run(ms(11_000));
    assert_eq!(handed_over(&harness, "n0").len(), 4);
}

#[test]
fn endpoints_are_patched_again_while_a_mark_is_missing() {
    let mut harness = death(ApiFault::new(Resource::PodStatus, Effect::Hang));
    harness.run(ms(10_000));
    let mut slice = harness.api.slices["shop/web-n0"].clone();
    slice
        .endpoints
        .iter_mut()
        .flatten()
        .for_each(|endpoint| endpoint.ready = true);
    harness.api.put_slice(slice);
    harness.show_changes();
    harness.run(ms(510));
    assert_eq!(harness.count("slice"), 2);
}

#[test]
fn hanging_handover_is_cancelled_when_the_node_is_heard() {
    let mut harness = death(ApiFault::new(Resource::Pods, Effect::Slow(ms(3_000))));
    harness.run(ms(5_000));
    harness.verdict("n0", Verdict::Alive, None);
    harness.run(ms(20_000));
    assert_eq!(handed_over(&harness, "n0"), [""; 0]);
}

#[test]
fn return_is_recorded_although_the_removal_of_the_taint_had_no_answer() {
    for late in [600, 3_000, 8_000, 40_000] {
        let mut harness = death_with([]);
        harness.run(ms(1_000));
        let fault = ApiFault::new(Resource::Nodes, Effect::Late(ms(late)));
        harness.api.faults.add(fault);
        harness.verdict("n0", Verdict::Alive, None);
        harness.run(ms(100));
        harness.good("n0", 50);
        let returns = |harness: &RemediationHarness| {
            let steps = steps(&harness.stewards[0]);
            steps.iter().filter(|step| **step == Step::Returned).count()
        };
        harness.run(ms(late - 100));
        assert_eq!(returns(&harness), 0, "{late} ms");
        harness.run(ms(90_000));
        assert!(!harness.api.nodes["n0"].is_tainted(), "{late} ms");
        assert_eq!(returns(&harness), 1, "{late} ms");
    }
}

#[test]
fn late_removal_of_the_taint_does_not_reach_a_new_death() {
    let mut harness = death_with([]);
    harness.run(ms(1_000));
    harness
        .api
        .faults
        .add(ApiFault::new(Resource::Nodes, Effect::Late(ms(3_000))));
    harness.verdict("n0", Verdict::Alive, None);
    harness.run(ms(100));
    harness.good("n0", 50);
    harness.run(ms(20));
    harness.api.faults.clear();
    harness.kill_node("n0");
    for _ in 0..1_000 {
        harness.run(ms(10));
        assert!(harness.api.nodes["n0"].is_tainted());
    }
    assert_ne!(
        harness.count("untaint"),
        0,
        "it has arrived, and found another version"
    );
}

#[test]
fn taint_that_disappears_is_written_again_before_the_next_handover() {
    let mut harness = death(ApiFault::new(Resource::Pods, Effect::Fail));
    harness.run(ms(20_000));
    harness
        .api
        .update_node("n0", |node| node.taints.retain(|taint| !taint.is_ours()));
    harness.show_changes();
    harness.api.faults.clear();
    harness.run(ms(100));
    assert_eq!(
        (harness.count("taint"), handed_over(&harness, "n0").len()),
        (2, 4)
    );
}

#[test]
fn slow_delete_waits_until_kubernetes_has_seen_the_death() {
    let mut harness = RemediationHarness::new(9, 3, Mode::Enforce);
    harness
        .api
        .faults
        .add(ApiFault::new(Resource::Pods, Effect::Slow(ms(600))));
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(45_000));
    assert_eq!(harness.terminating("n0"), [""; 0]);
    assert_eq!(stalls(&harness), [(WriteKind::Delete, true)]);
    harness.lose_node("n0");
    harness.run(ms(12_000));
    assert_eq!(harness.terminating("n0").len(), 2);
}

#[test]
fn failing_recovery_is_reported() {
    let mut harness = death_with([]);
    harness.run(ms(1_000));
    harness
        .api
        .faults
        .add(ApiFault::new(Resource::Nodes, Effect::Fail));
    harness.verdict("n0", Verdict::Alive, None);
    harness.good("n0", 50);
    harness.run(ms(20_000));
    assert_eq!(stalls(&harness), [(WriteKind::Untaint, true)]);
    harness.api.faults.clear();
    harness.run(ms(20_000));
    harness.kill_node("n0");
    harness.run(ms(1_000));
    harness
        .api
        .faults
        .add(ApiFault::new(Resource::Pods, Effect::Fail));
    harness.verdict("n0", Verdict::Alive, None);
    harness.run(ms(40_000));
    assert_eq!(
        stalls(&harness)[1..],
        [(WriteKind::Untaint, false), (WriteKind::GiveBack, true)]
    );
}
