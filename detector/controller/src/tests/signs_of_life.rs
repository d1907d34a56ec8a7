//! Tests that no pod is deleted after a sign of life, or after an unexpected change.

use super::judge::{BOOT, changed};
use super::world::{RemediationHarness, id, ms, steps};
use crate::double::{ApiFault, Effect, Resource};
use crate::model::api::ApiEvent;
use crate::model::incident::Step;
use detector_core::identity::BootId;
use detector_core::judge::JudgeEvent;
use detector_core::mode::Mode;
use detector_core::profile::ALIVE_REPEAT;
use detector_core::verdict::{Causes, Evidence, Verdict};
use detector_k8s::call::Call;
use detector_k8s::objects::Node;
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

#[test]
fn alive_annotation_stops_the_remediation() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(200));
    assert_eq!(harness.count("mark"), 2);
    let mut node = harness.api.nodes["n0"].clone();
    node.alive = Some("000000000000b007 1".into());
    node.resource_version = harness.api.next_version();
    harness.api.nodes.insert("n0".into(), node.clone());
    harness.show(&ApiEvent::Node(node));
    harness.run(ms(10_000));
    assert_eq!(harness.terminating("n0"), [""; 0]);
    assert!(steps(&harness.stewards[0]).contains(&Step::Revoked));
}

#[test]
fn log_names_the_observer_that_prevents_a_suspicion() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.run(ms(100));
    let mut event = changed("n0", BOOT, Verdict::Partial, Causes::NONE, None, harness.now);
    if let JudgeEvent::Changed { heard_by, .. } = &mut event {
        *heard_by = Some(id("n5"));
    }
    harness.judge(&event);
    harness.run(ms(10));
    let records = &harness.stewards[0].records;
    let observers = records.iter().filter_map(|record| match &record.step {
        Step::Verdict { heard_by, .. } if record.node == "n0" => heard_by.clone(),
        _ => None,
    });
    assert_eq!(observers.collect::<Vec<_>>(), ["n5"]);
}

#[test]
fn record_of_a_verdict_names_the_new_boot_after_a_restart() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(200));
    let new_boot = BootId(BOOT.0 + 1);
    harness.judge(&changed(
        "n0",
        new_boot,
        Verdict::Alive,
        Causes::NONE,
        None,
        harness.now,
    ));
    harness.run(ms(10));
    let records = harness.stewards[0].records.iter();
    let verdicts = records.filter_map(|record| match record.step {
        Step::Verdict { verdict, .. } => Some((record.boot, verdict)),
        _ => None,
    });
    let expected = [(BOOT, Verdict::Dead), (new_boot, Verdict::Alive)];
    assert_eq!(verdicts.collect::<Vec<_>>(), expected);
}

#[test]
fn node_is_checked_after_a_conflict_of_the_taint() {
    let run = |alive: Option<&str>| {
        let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
        harness.run(ms(100));
        harness.kill_node("n0");
        // The Node changes, but the watch does not show it.
        let version = harness.api.next_version();
        let node = harness.api.nodes.get_mut("n0").unwrap();
        node.resource_version = version;
        node.alive = alive.map(str::to_owned);
        harness.run(ms(10_000));
        harness
    };
    let dead = run(None);
    assert!(dead.api.nodes["n0"].is_tainted());
    assert_eq!(dead.terminating("n0").len(), 2);
    let alive = run(Some("000000000000b007 1"));
    assert!(
        !alive.api.nodes["n0"].is_tainted(),
        "its annotation says that it lives"
    );
    assert_eq!((alive.count("mark"), alive.count("delete")), (0, 0));
    let earlier = run(Some("00000000000000aa 1"));
    assert!(
        earlier.api.nodes["n0"].is_tainted(),
        "the annotation of another boot does not count"
    );
}

#[test]
fn old_alive_annotation_is_no_sign_of_life() {
    let mut harness = RemediationHarness::new(9, 0, Mode::Enforce);
    harness.api.nodes.get_mut("n0").unwrap().alive = Some("000000000000b007 1".into());
    harness.add_steward();
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(10_000));
    assert_eq!(harness.terminating("n0").len(), 2);
}

#[test]
fn no_pod_is_deleted_when_the_confirmation_hears_the_node() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(500));
    // The verdict has not changed yet, but a confirmation would hear the node.
    harness.silent.clear();
    harness.run(ms(10_000));
    assert_eq!((harness.count("mark"), harness.count("delete")), (2, 0));
}

/// The confirmation heard the node, and the node has been deaf since. If it dies later, this is another
/// death.
#[test]
fn failed_confirmation_does_not_stop_a_later_remediation() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.silent.clear();
    harness.run(ms(2_000));
    harness.verdict("n0", Verdict::Deaf, None);
    harness.run(ms(40_000));
    assert_eq!(harness.count("delete"), 0);
    harness.verdict("n0", Verdict::Dead, None);
    harness.run(ms(10_000));
    assert_eq!(harness.terminating("n0").len(), 2);
}

#[test]
fn late_delete_needs_another_confirmation() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(500));
    // Calls now arrive when the confirmation has expired, as if the steward had been paused.
    harness.latency = ms(600);
    harness.run(ms(3_000));
    assert_eq!(harness.count("delete"), 0);
    harness.latency = ms(5);
    harness.run(ms(3_000));
    assert_eq!(harness.terminating("n0").len(), 2);
}

#[test]
fn pod_that_changed_after_its_mark_is_not_deleted() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(500));
    // The kubelet is back and has written the status of this pod.
    let pod = harness.api.pods.get_mut("uid-n0-web-a").unwrap();
    (pod.ready, pod.resource_version) = (true, "7000".into());
    harness.run(ms(10_000));
    assert_eq!(harness.terminating("n0"), ["n0-web-b"]);
}

#[test]
fn pod_is_not_deleted_when_its_mark_has_failed() {
    for outcome in [
        Outcome::Refused("policy".into()),
        Outcome::GaveUp("time".into()),
        Outcome::Conflict,
    ] {
        let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
        let fault = ApiFault::new(Resource::PodStatus, Effect::Answer(outcome));
        harness.api.faults.add(fault.named("n0-web-a"));
        harness.run(ms(100));
        harness.kill_node("n0");
        harness.run(ms(15_000));
        assert_eq!(harness.terminating("n0"), ["n0-web-b"]);
    }
}

#[test]
fn answer_to_another_confirmation_allows_no_delete() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.run(ms(100));
    harness.kill_node("n0");
    // The judge answers with nonces that no steward has sent.
    harness.answers_looks = false;
    for nonce in [0, 1, 7, u64::MAX] {
        harness.run(ms(1_010));
        harness.judge(&JudgeEvent::ConfirmationResult {
            subject: id("n0"),
            boot: BOOT,
            nonce,
            dead: true,
            evidence: Evidence::default(),
            at: harness.now,
        });
    }
    harness.run(ms(1_000));
    assert_eq!((harness.count("mark"), harness.count("delete")), (2, 0));
    harness.answers_looks = true;
    harness.run(ms(1_000));
    assert_eq!(harness.terminating("n0").len(), 2);
}

/// Only the mesh port of this node is closed. The API server was away when the node first wrote that it
/// lives. So the deletes must wait for its next write.
#[test]
fn deletes_wait_for_the_alive_annotation_after_an_api_outage() {
    let run = |outage, delay| {
        let mut harness = RemediationHarness::new(9, 3, Mode::Enforce);
        harness.run(ms(100));
        harness.fault = |_, _| Some(Outcome::GaveUp("away".into()));
        harness.kill_node("n0");
        harness.run(outage);
        harness.fault = |_, _| None;
        harness.run(ms(1_000));
        assert!(harness.api.nodes["n0"].is_tainted());
        harness.run(delay);
        let mut node = harness.api.nodes["n0"].clone();
        node.alive = Some("000000000000b007 1".into());
        node.resource_version = harness.api.next_version();
        harness.api.nodes.insert("n0".into(), node.clone());
        harness.show(&ApiEvent::Node(node));
        harness.run(ms(20_000));
        harness.count("delete")
    };
    // The stewards try again once a second. The taint may come at any time within this second.
    let repeat = ALIVE_REPEAT - ms(1_000);
    assert_eq!(run(ms(2_000), repeat), 0);
    assert_eq!(
        run(ms(2_000), repeat + ms(3_000)),
        2,
        "the deletes do not wait for ever"
    );
}

/// The API server of the watch died with the node. So the watch shows nothing new, but a read does.
#[test]
fn node_is_read_again_before_the_deletes() {
    let run = |latency, change: fn(&mut Node)| {
        let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
        harness.run(ms(100));
        harness.kill_node("n0");
        harness.run(ms(500));
        assert_eq!(harness.count("mark"), 2);
        harness.watches = false;
        harness.latency = ms(latency);
        let version = harness.api.next_version();
        let node = harness.api.nodes.get_mut("n0").unwrap();
        node.resource_version = version;
        change(node);
        harness.run(ms(10_000));
        harness.count("delete")
    };
    // The confirmation takes 20 ms. The read ends before it or after it.
    for latency in [5, 100] {
        assert_eq!(run(latency, |_| {}), 2);
        let alive: fn(&mut Node) = |node| node.alive = Some("000000000000b007 1".into());
        assert_eq!(run(latency, alive), 0);
        assert_eq!(run(latency, |node| node.spared = Some("opted out")), 0);
        assert_eq!(run(latency, |node| node.uid = "uid-other".into()), 0);
    }
}

#[test]
fn deletes_wait_until_the_node_was_read() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(500));
    harness.fault = |call, _| match call {
        Call::Read(Read::Node { .. }) => Some(Outcome::GaveUp("time".into())),
        _ => None,
    };
    harness.run(ms(3_000));
    assert_eq!(harness.count("delete"), 0);
    harness.fault = |_, _| None;
    // The read takes longer than a confirmation is valid. A delete arrives after half of this time, so it is
    // still allowed.
    harness.latency = ms(300);
    harness.run(ms(3_000));
    assert_eq!(harness.terminating("n0").len(), 2);
}
