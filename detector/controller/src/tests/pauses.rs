//! Tests of the option `move-after`. At a verdict, the node has been silent for 120 ms.

use std::net::IpAddr;

use serde_json::json;

use super::judge::changed;
use super::rejections::told;
use super::resets::ADMIN_PORT;
use super::slow_api::handed_over;
use super::webhooks::{WEBHOOK_PORT, add_backend, add_webhook};
use super::world::{RemediationHarness, kind, ms, steps, uid};
use crate::model::api::ApiEvent;
use crate::model::incident::Step;
use detector_core::identity::BootId;
use detector_core::message::GoodbyeReason;
use detector_core::message::refusal_list::{ListKind, RefusalScope, RefusedAddress};
use detector_core::mode::Mode;
use detector_core::move_after::{Floor, MoveAfter, Pause, Pauses, Reason};
use detector_core::verdict::{Causes, Verdict};
use detector_k8s::objects::webhook::{Phase, STEWARDS_EXEMPTION};
use detector_k8s::objects::{Routing, Tie};
use detector_k8s::reply::Outcome;

const WINDOW: u64 = 120;

/// The pods of `n0` that have an address, in its order: one with an alternative, a last endpoint, one without a Service, and one
/// that can serve a webhook.
const PODS: [&str; 4] = ["n0-web-a", "n0-db", "n0-worker", "n0-tools-0"];

fn address(pod: &str) -> IpAddr {
    let (last, _) = (1..).zip(PODS).find(|(_, name)| *name == pod).unwrap();
    IpAddr::from([10_u8, 1, 0, last])
}

/// The pod of `tools` can be handed over, and those of `web` are deleted. `n0-replica` belongs to an operator.
pub(super) fn cluster(move_after: u64) -> RemediationHarness {
    cluster_with(Some(move_after))
}

/// The same, perhaps without the option.
fn cluster_with(move_after: Option<u64>) -> RemediationHarness {
    let mut harness = RemediationHarness::new(9, 0, Mode::Enforce);
    (harness.move_after, harness.learns_pauses) = (ms(move_after.unwrap_or_default()), move_after.is_none());
    harness.add_workload("tools", "n0", 1);
    harness.add_pod("n0", "db", "StatefulSet");
    harness.add_pod("n0", "worker", "StatefulSet");
    let replica = harness.add_pod("n0", "replica", "Cluster");
    replica.owner.as_mut().unwrap().api_version = "postgresql.cnpg.io/v1".into();
    for pod in PODS {
        let state = harness.api.pods.get_mut(&uid(pod)).unwrap();
        (state.addresses, state.ports) = (vec![address(pod)], vec![ADMIN_PORT]);
    }
    harness.add_slice("db", "db", &["n0-db"]);
    harness.add_slice("replicas", "replicas", &["n0-replica", "n1-web-a"]);
    for _ in 0..3 {
        harness.add_steward();
    }
    harness.run(ms(100));
    harness
}

impl RemediationHarness {
    /// `n0` is silent for so many ms, and then heard for so many.
    pub(super) fn pause(&mut self, silent: u64, heard: u64) {
        self.run(ms(WINDOW / 2));
        self.kill_node("n0");
        self.run(ms(silent - WINDOW));
        self.verdict("n0", Verdict::Alive, None);
        self.run(ms(heard));
    }

    /// The stewards see that this node, and no other, has survived a pause of so many ms.
    fn teach(&mut self, node: &str, length_ms: u64) {
        let (mut pauses, began_ms) = (Pauses::default(), 1);
        pauses.add(node, Pause { began_ms, length_ms });
        self.show(&ApiEvent::Pauses(pauses));
        self.run(ms(10));
    }
}

pub(super) fn moves(harness: &RemediationHarness) -> (usize, usize) {
    (harness.count("hand over"), harness.count("delete"))
}

fn pauses(harness: &RemediationHarness) -> usize {
    let steps = steps(&harness.stewards[0]);
    let pairs = steps.windows(2);
    pairs
        .filter(|pair| *pair == [Step::Paused, Step::Revoked])
        .count()
}

fn are_ready(harness: &RemediationHarness) -> [bool; 4] {
    ["n0-web-a", "n0-db", "n0-worker", "n0-replica"].map(|pod| harness.api.pods[&uid(pod)].ready)
}

#[test]
fn each_step_waits_for_its_stage() {
    let mut harness = cluster(40_000);
    harness.kill_node("n0");
    harness.run(ms(30));
    assert!(harness.api.nodes["n0"].is_tainted());
    assert_eq!(harness.endpoint("web-n0"), (false, false));
    assert_eq!(are_ready(&harness), [false, true, true, true]);
    harness.run(ms(849));
    assert_eq!(told(&harness, 0), None);
    for time in [1, 38_999] {
        harness.run(ms(time));
        for steward in 0..3 {
            assert_eq!(told(&harness, steward), Some(vec![(address("n0-web-a"), false)]));
        }
    }
    assert_eq!(harness.endpoint("db"), (true, true));
    assert_eq!(are_ready(&harness), [false, true, true, true]);
    assert_eq!(moves(&harness), (0, 0));
    assert!(!harness.api.pods.values().any(|pod| pod.containers_marked));
    assert!(!harness.entries()[0].waits, "its turn is still to come");
    harness.run(ms(100));
    assert_eq!(moves(&harness), (1, 2));
    assert_eq!(are_ready(&harness), [false; 4]);
    assert_eq!(harness.endpoint("db"), (false, false));
    // Further ports wait for the pace of the resets.
    harness.run(ms(250));
    let ended = PODS.map(address).into_iter().zip([true, false, false, true]);
    assert_eq!(told(&harness, 0), Some(ended.collect()));
}

#[test]
fn pods_wait_for_the_time_of_their_own_node_unless_the_option_is_set() {
    for (option, floor, (node, pause_ms), expected) in [
        (None, None, ("n1", 8_000), (1_000, Reason::Default)),
        (None, None, ("n0", 8_000), (16_000, Reason::Pause)),
        (None, Some(Floor::Vmware), ("n0", 3_000), (8_000, Reason::Vmware)),
        (
            Some(2_000),
            Some(Floor::HyperV),
            ("n0", 8_000),
            (2_000, Reason::Option),
        ),
    ] {
        let mut harness = cluster_with(option);
        harness.change_node("n0", |node| node.floor = floor);
        harness.teach(node, pause_ms);
        harness.kill_node("n0");
        let time = MoveAfter {
            ms: expected.0,
            reason: expected.1,
        };
        harness.run(ms(time.ms - WINDOW - 1));
        assert_eq!(moves(&harness), (0, 0), "{time}");
        harness.run(ms(20));
        assert_eq!(harness.count("hand over"), 1, "{time}");
        let is_recorded =
            |step: &Step| matches!(step, Step::Verdict { move_after, .. } if *move_after == Some(time));
        assert!(steps(&harness.stewards[0]).iter().any(is_recorded), "{time}");
    }
}

#[test]
fn series_of_the_pauses_that_a_node_has_learned_moves_nothing() {
    let mut harness = cluster_with(None);
    harness.teach("n0", 19_000);
    for count in 1..=4 {
        harness.pause(19_000, 3_000);
        assert_eq!((moves(&harness), pauses(&harness)), ((0, 0), count));
    }
}

#[test]
fn pods_of_a_dead_node_move_as_soon_as_its_pauses_are_forgotten() {
    let mut harness = cluster_with(None);
    harness.teach("n0", 20_000);
    harness.kill_node("n0");
    harness.run(ms(5_000));
    assert_eq!(moves(&harness), (0, 0));
    harness.teach("n1", 20_000);
    harness.run(ms(50));
    assert_eq!(harness.count("hand over"), 1);
}

#[test]
fn delete_keeps_its_own_later_time() {
    let mut harness = cluster(500);
    harness.kill_node("n0");
    for (time, moved) in [(379, (0, 0)), (5, (1, 0)), (600, (1, 0)), (100, (1, 2))] {
        harness.run(ms(time));
        assert_eq!(moves(&harness), moved);
    }
}

#[test]
fn shorter_pauses_leave_nothing_behind_and_double_no_recovery() {
    for move_after in [1_000, 8_000, 60_000] {
        let mut harness = cluster(move_after);
        for count in 1..=3 {
            harness.pause(move_after - 1, 30);
            assert_eq!((are_ready(&harness), pauses(&harness)), ([true; 4], count));
            assert!(harness.api.nodes["n0"].is_tainted());
            harness.good("n0", 50);
            // Kubernetes follows the pods.
            harness.add_slice("", "web-n0", &["n0-web-a", "n0-web-b"]);
            harness.add_slice("replicas", "replicas", &["n0-replica", "n1-web-a"]);
            harness.run(ms(move_after.max(3_000)));
            assert!(!harness.api.nodes["n0"].is_tainted());
        }
        assert_eq!(moves(&harness), (0, 0));
        assert!(harness.stewards.iter().all(|steward| steward.alarms.is_empty()));
    }
}

#[test]
fn silences_add_up_until_the_node_is_calm() {
    for (move_after, heard, adds_up) in [
        (1_000, 200, true),
        (1_000, 2_990, true),
        (1_000, 3_000, false),
        (30_000, 29_990, true),
        (30_000, 30_000, false),
    ] {
        let mut harness = cluster(move_after);
        harness.pause(move_after - 300, 0);
        harness.good("n0", 50);
        harness.run(ms(heard));
        harness.pause(400, 10);
        // The delete needs one unbroken silence.
        assert_eq!(moves(&harness), (adds_up.into(), 0), "{move_after} {heard}");
        assert_eq!(pauses(&harness), if adds_up { 1 } else { 2 });
    }
}

#[test]
fn new_boot_is_no_pause() {
    let mut harness = cluster(40_000);
    harness.kill_node("n0");
    harness.run(ms(20_000));
    harness.judge(&changed(
        "n0",
        BootId(2),
        Verdict::Alive,
        Causes::NONE,
        None,
        harness.now,
    ));
    harness.run(ms(100));
    assert!(steps(&harness.stewards[0]).contains(&Step::Revoked));
    assert_eq!(pauses(&harness), 0);
}

#[test]
fn announced_shutdown_does_not_wait() {
    for verdict in [Verdict::Leaving, Verdict::Dead] {
        let mut harness = cluster(40_000);
        harness.verdict("n0", verdict, Some(GoodbyeReason::PowerOff));
        harness.run(ms(100));
        assert_eq!(moves(&harness), (1, 0), "{verdict:?}");
    }
}

#[test]
fn next_steward_counts_from_its_own_verdict() {
    let mut harness = cluster(20_000);
    harness.kill_node("n0");
    harness.run(ms(10_000));
    harness.stewards[0].alive = false;
    harness.run(ms(9_870));
    assert_eq!(moves(&harness), (0, 0));
    harness.run(ms(100));
    assert_eq!(moves(&harness), (1, 2));
}

#[test]
fn steward_that_has_slept_through_the_return_gives_nothing_up() {
    let mut harness = cluster(1_000);
    harness.kill_node("n0");
    harness.run(ms(300));
    harness.now = harness.now + ms(5_000);
    harness.run(ms(100));
    harness.verdict("n0", Verdict::Alive, None);
    harness.run(ms(5_000));
    assert_eq!(moves(&harness), (0, 0));
}

/// `n0-tools-0` serves this webhook, whose other pods are on these nodes. `n0` has just been declared dead.
fn death_of_webhook(change: serde_json::Value, others: &[&str]) -> RemediationHarness {
    let mut harness = cluster(1_000);
    let mut webhook = json!({"clientConfig": {"service": {"namespace": "tools", "name": "injector"}}});
    webhook
        .as_object_mut()
        .unwrap()
        .extend(serde_json::from_value::<serde_json::Map<_, _>>(change).unwrap());
    harness.show(&ApiEvent::Webhooks {
        phase: Phase::Validating,
        name: "injector".into(),
        webhooks: vec![serde_json::from_value(webhook).unwrap()],
    });
    for node in ["n0"].iter().chain(others) {
        add_backend(&mut harness, node);
    }
    harness.kill_node("n0");
    harness
}

fn rules(operation: &str, group: &str, resource: &str) -> serde_json::Value {
    json!([{"operations": [operation], "apiGroups": [group], "resources": [resource]}])
}

#[test]
fn port_of_a_webhook_ends_at_the_verdict_only_if_stewards_would_wait_for_it() {
    let port = RefusedAddress::port((address("n0-tools-0"), WEBHOOK_PORT).into(), RefusalScope::All);
    let (all, exempt) = (
        rules("*", "*", "*/*"),
        json!([{"expression": STEWARDS_EXEMPTION}]),
    );
    for (webhook, others, due) in [
        (json!({"rules": rules("UPDATE", "", "nodes")}), &["n1"][..], 30),
        (
            json!({"rules": rules("UPDATE", "", "pods/status"), "failurePolicy": "Ignore"}),
            &["n1"],
            30,
        ),
        (json!({"rules": rules("CREATE", "", "pods")}), &["n1"], 881),
        (
            json!({"rules": rules("*", "networking.k8s.io", "ingresses")}),
            &["n1"],
            881,
        ),
        (json!({"rules": all, "matchConditions": exempt}), &["n1"], 881),
        (json!({"rules": all}), &[], 1_100),
    ] {
        let mut harness = death_of_webhook(webhook.clone(), others);
        harness.run(ms(30));
        assert_eq!(told(&harness, 0), None, "{webhook}");
        if due > 30 {
            harness.run(ms(849));
            assert_eq!(harness.last_list(ListKind::Reset), [], "{webhook}");
            harness.run(ms(due - 879));
        }
        assert_eq!(harness.last_list(ListKind::Reset), [port], "{webhook}");
        assert!(
            !told(&harness, 0)
                .unwrap_or_default()
                .iter()
                .any(|(_, is_ended)| *is_ended)
        );
    }
}

/// Only the end of the rejections also takes back the resets of other stewards.
#[test]
fn return_frees_the_port_of_a_webhook_even_if_a_steward_has_died() {
    let mut harness = death_of_webhook(json!({"rules": rules("UPDATE", "", "nodes")}), &["n1"]);
    harness.run(ms(300));
    harness.verdict("n0", Verdict::Alive, None);
    harness.run(ms(1));
    assert_eq!(harness.last_list(ListKind::Reset), []);
    assert_eq!(told(&harness, 0), Some(Vec::new()));
}

/// `n0-web-a` also serves the Service `tied`.
fn cluster_with_tie(move_after: u64, tie: Tie) -> RemediationHarness {
    let mut harness = cluster(move_after);
    harness.set_deployment();
    harness.address_endpoints();
    harness.add_slice("tied", "tied", &["n0-web-a", "n1-web-a"]);
    let name = harness.api.slices["shop/tied"].service_name();
    let routing = Routing {
        tie: Some(tie),
        ..Routing::default()
    };
    harness.show(&ApiEvent::Service { name, routing });
    harness.run(ms(10));
    harness
}

#[test]
fn tied_endpoint_and_its_pod_wait_for_move_after() {
    for (tie, is_redrawn) in [
        (Tie::Hostname, true),
        (Tie::LocalAddress, true),
        (Tie::Affinity, false),
        (Tie::Flows, false),
    ] {
        for move_after in [500, 1_000, 8_000] {
            let mut harness = cluster_with_tie(move_after, tie);
            let state = |harness: &RemediationHarness| {
                let is_listed = |kind| {
                    harness
                        .last_list(kind)
                        .iter()
                        .any(|entry| entry.address == address("n0-web-a"))
                };
                let pod = &harness.api.pods[&uid("n0-web-a")];
                (
                    harness.endpoint("tied").0,
                    pod.marked,
                    is_listed(ListKind::Redraw),
                    is_listed(ListKind::Reject),
                )
            };
            harness.kill_node("n0");
            harness.run(ms(move_after - WINDOW - 1));
            assert_eq!(
                state(&harness),
                (true, false, is_redrawn, false),
                "{tie:?} {move_after}"
            );
            assert_eq!(
                harness.endpoint("web-n0"),
                (false, false),
                "its plain Service does not wait"
            );
            assert!(harness.api.pods[&uid("n0-web-b")].marked);
            harness.run(ms(20));
            assert_eq!(state(&harness), (false, true, true, true), "{tie:?} {move_after}");
            assert_eq!(handed_over(&harness, "n0").len(), 3);
        }
    }
}

#[test]
fn tied_endpoint_of_a_leaving_node_does_not_wait() {
    let mut harness = cluster_with_tie(40_000, Tie::Flows);
    harness.verdict("n0", Verdict::Leaving, Some(GoodbyeReason::Reboot));
    harness.run(ms(30));
    assert_eq!(harness.endpoint("tied"), (false, false));
}

/// The judge takes such a silence for a reboot.
#[test]
fn silence_after_the_restart_of_an_agent_waits_too() {
    let mut harness = cluster(1_000);
    harness.verdict("n0", Verdict::Dead, Some(GoodbyeReason::Reboot));
    harness.run(ms(879));
    assert_eq!((moves(&harness), harness.endpoint("db")), ((0, 0), (true, true)));
    harness.run(ms(20));
    assert_eq!(
        (moves(&harness), harness.endpoint("db")),
        ((1, 0), (false, false))
    );
}

#[test]
fn wait_for_a_webhook_counts_from_move_after() {
    let mut harness = cluster(40_000);
    harness.set_deployment();
    add_webhook(&mut harness, Phase::Mutating, "CREATE", "Fail");
    add_backend(&mut harness, "n0");
    harness.kill_node("n0");
    harness.run(ms(69_800));
    assert_eq!(handed_over(&harness, "n0"), ["n0-tools-0"]);
    harness.run(ms(200));
    assert_eq!(handed_over(&harness, "n0").len(), 3);
}

#[test]
fn cancelled_shutdown_adds_no_silence() {
    let mut harness = cluster(1_000);
    harness.verdict("n0", Verdict::Leaving, Some(GoodbyeReason::PowerOff));
    harness.run(ms(5_000));
    harness.verdict("n0", Verdict::Alive, None);
    harness.pause(300, 10);
    assert_eq!(pauses(&harness), 1);
}

#[test]
fn pause_deletes_no_pod_that_an_earlier_silence_has_handed_over() {
    let mut harness = cluster(60_000);
    // The pods stay handed over.
    harness.fault = |call, _| (kind(call) == Some("give back")).then_some(Outcome::Conflict);
    harness.pause(61_000, 61_000);
    harness.kill_node("n0");
    harness.run(ms(45_000));
    harness.lose_node("n0");
    for (time, is_deleted) in [(14_000, false), (12_000, true)] {
        harness.run(ms(time));
        assert_eq!(harness.terminating("n0").contains(&"n0-tools-0"), is_deleted);
    }
}

/// Another steward has just patched them, in a gap that this one has missed.
#[test]
fn endpoints_that_lag_behind_their_pods_raise_no_alarm() {
    for (lag, has_alarm) in [(2_000, false), (6_000, true)] {
        let mut harness = cluster(1_000);
        harness.pause(300, 1_000);
        harness.good("n0", 10_000);
        harness.run(ms(11_500));
        assert!(!harness.endpoint("web-n0").0 && are_ready(&harness)[0]);
        harness.run(ms(lag));
        harness.add_slice("", "web-n0", &["n0-web-a", "n0-web-b"]);
        harness.add_slice("replicas", "replicas", &["n0-replica", "n1-web-a"]);
        harness.run(ms(20_000));
        assert_eq!(!harness.stewards[0].alarms.is_empty(), has_alarm, "{lag}");
    }
}
