//! Tests of the reasons that stop or limit a remediation.

use super::judge::INCIDENT;
use super::world::{RemediationHarness, id, kind, ms, steps};
use crate::model::api::ApiEvent;
use crate::model::incident::Step;
use detector_core::judge::JudgeRequest;
use detector_core::mode::Mode;
use detector_core::verdict::{Hold, Verdict};
use detector_k8s::call::Call;
use detector_k8s::objects::OwnTaint;
use detector_k8s::objects::ledger::LedgerObject;
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

pub(super) fn held(harness: &RemediationHarness) -> Vec<Hold> {
    let steps = steps(&harness.stewards[0]);
    let holds = steps.iter().filter_map(|step| match step {
        Step::Held { hold } => Some(*hold),
        _ => None,
    });
    holds.collect()
}

#[test]
fn opted_out_and_own_nodes_are_not_changed() {
    type Change = fn(&mut RemediationHarness);
    let cases: [(&str, Change, Hold); 2] = [
        (
            "n0",
            |harness| harness.api.nodes.get_mut("n0").unwrap().spared = Some("opted out"),
            Hold::OptedOut,
        ),
        ("n8", |_| (), Hold::OwnNode),
    ];
    for (name, change, hold) in cases {
        let mut harness = RemediationHarness::new(9, 0, Mode::Enforce);
        change(&mut harness);
        harness.add_steward();
        harness.run(ms(100));
        harness.kill_node(name);
        harness.run(ms(15_000));
        assert_eq!(harness.kinds(), [""; 0], "{hold:?}");
        assert_eq!(held(&harness), [hold]);
        let has_event = harness
            .writes
            .iter()
            .any(|(.., call)| matches!(call, Call::Event { .. }));
        assert!(has_event, "there is an Event for {hold:?}");
    }
}

/// In small clusters, the control plane runs ordinary pods, too.
#[test]
fn control_plane_node_with_ordinary_pods_is_remediated() {
    let mut harness = RemediationHarness::new(9, 0, Mode::Enforce);
    let node = harness.api.nodes.get_mut("n0").unwrap();
    node.control_plane = true;
    node.taints[0].effect = "PreferNoSchedule".into();
    harness.members[0].control_plane = true;
    harness.add_steward();
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(15_000));
    assert_eq!(held(&harness), []);
    assert_eq!(harness.terminating("n0").len(), 2);
}

#[test]
fn unreadable_ledger_stops_all_writes_and_raises_an_alarm() {
    let mut harness = RemediationHarness::new(9, 3, Mode::Enforce);
    harness.api.ledger = LedgerObject {
        history: None,
        resource_version: "2".into(),
        text: Some("{\"v\":99,\"entries\":[]}".into()),
    };
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(10_000));
    assert_eq!(harness.kinds(), [""; 0]);
    assert!(held(&harness).contains(&Hold::Ledger));
    assert_eq!(
        harness.stewards[0].alarms.len(),
        1,
        "{:?}",
        harness.stewards[0].alarms
    );
    harness.api.ledger = LedgerObject {
        history: None,
        resource_version: "3".into(),
        text: None,
    };
    let repaired = ApiEvent::Ledger(harness.api.ledger.clone());
    harness.show(&repaired);
    harness.run(ms(10_000));
    assert_eq!(
        harness.terminating("n0").len(),
        2,
        "the remediation continues after the repair"
    );
}

#[test]
fn missing_ledger_stops_all_writes_and_raises_an_alarm() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.fault = |call, _| match call {
        Call::Read(Read::Ledger) | Call::Ledger { .. } => Some(Outcome::Missing),
        _ => None,
    };
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(10_000));
    assert_eq!(harness.kinds(), [""; 0]);
    assert!(!harness.stewards[0].alarms.is_empty());
}

/// The steward tries again every second.
#[test]
fn refused_ledger_call_raises_one_alarm_for_each_reason() {
    let count_alarms = |faults: [fn(&Call, usize) -> Option<Outcome>; 2], written: &[&str]| {
        let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
        harness.fault = faults[0];
        harness.run(ms(100));
        harness.kill_node("n0");
        faults.map(|fault| {
            harness.fault = fault;
            harness.run(ms(10_000));
            assert_eq!(harness.kinds(), written);
            let alarms = harness.stewards[0].alarms.iter();
            alarms
                .filter(|alarm| !alarm.contains("makes no progress"))
                .count()
        })
    };
    let reads = count_alarms(
        [
            |call, _| matches!(call, Call::Read(Read::Ledger)).then(|| Outcome::Refused("no".into())),
            |call, _| matches!(call, Call::Read(Read::Ledger)).then(|| Outcome::Refused("never".into())),
        ],
        &[],
    );
    assert_eq!(reads, [1, 2]);
    let writes = count_alarms(
        [|call, _| matches!(call, Call::Ledger { .. }).then(|| Outcome::Refused("no".into())); 2],
        // It is sent together with the first entry.
        &["taint"],
    );
    assert_eq!(writes, [1, 1]);
}

#[test]
fn pause_switch_stops_writes_at_any_step() {
    for after in [0, 3, 8, 20, 500, 1_010, 1_030, 3_000] {
        let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
        harness.run(ms(100));
        harness.kill_node("n0");
        harness.run(ms(after));
        harness.show(&ApiEvent::Paused(Some("true".into())));
        harness.run(ms(1));
        // Calls that were sent before still arrive, within 5 ms.
        harness.run(ms(6));
        let before = harness.writes.len();
        harness.run(ms(30_000));
        assert_eq!(harness.writes.len(), before, "paused after {after} ms");
        harness.show(&ApiEvent::Paused(Some("false".into())));
        harness.run(ms(15_000));
        assert_eq!(
            harness.terminating("n0").len(),
            2,
            "continues after a pause at {after} ms"
        );
        assert!(harness.api.nodes["n0"].is_tainted());
    }
}

#[test]
fn nothing_is_written_before_the_pause_switch_was_read() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.switch_fails = true;
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(3_000));
    assert_eq!(harness.kinds(), Vec::<&str>::new());
    harness.switch_fails = false;
    harness.show(&ApiEvent::Paused(None));
    harness.run(ms(15_000));
    assert_eq!(harness.terminating("n0").len(), 2);
}

#[test]
fn opted_out_pod_keeps_its_endpoint_and_gets_no_mark() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.api.pods.get_mut("uid-n0-web-a").unwrap().opted_out = true;
    let quiet = harness.api.pods.get_mut("uid-n0-agent").unwrap();
    quiet.id.namespace = "quiet".into();
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(10_000));
    assert_eq!(harness.terminating("n0"), ["n0-web-b"]);
    assert!(!harness.api.pods["uid-n0-web-a"].marked);
    assert!(!harness.api.pods["uid-n0-agent"].marked);
    let ready: Vec<bool> = harness.api.slices["shop/web-n0"]
        .endpoints
        .iter()
        .flatten()
        .map(|endpoint| endpoint.ready)
        .collect();
    assert_eq!(ready, [true, false]);
}

#[test]
fn pod_with_an_unshared_claim_is_not_deleted() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.api.pods.get_mut("uid-n0-web-a").unwrap().claims = vec!["shared".into()];
    harness.api.pods.get_mut("uid-n0-web-b").unwrap().claims = vec!["shared".into(), "mine".into()];
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(10_000));
    assert_eq!(harness.terminating("n0"), ["n0-web-a"]);
}

#[test]
fn judge_learns_which_nodes_are_in_remediation() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(1_000));
    let requests: Vec<_> = harness.stewards[0]
        .asks
        .iter()
        .filter_map(|request| match request {
            JudgeRequest::InRemediation(members) => Some(members.clone()),
            _ => None,
        })
        .collect();
    assert_eq!(requests.first(), Some(&vec![]));
    assert_eq!(requests.last(), Some(&vec![id("n0")]));
}

#[test]
fn node_is_lost_when_kubernetes_does_not_hear_it_either() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(20_000));
    let lost = |harness: &RemediationHarness| -> Vec<_> {
        let asks = harness.stewards[0].asks.iter();
        let lost = asks.filter_map(|request| match request {
            JudgeRequest::Lost(members) => Some(members.clone()),
            _ => None,
        });
        lost.collect()
    };
    assert_eq!(lost(&harness).len(), 0);
    harness.lose_node("n0");
    harness.run(ms(100));
    assert_eq!(lost(&harness), [vec![id("n0")]]);
    harness.verdict("n0", Verdict::Alive, None);
    harness.run(ms(5_000));
    assert_eq!(lost(&harness), [vec![id("n0")], vec![]]);
}

#[test]
fn many_suspicions_do_not_list_pods_of_the_whole_cluster() {
    let mut harness = RemediationHarness::new(60, 1, Mode::Enforce);
    harness.run(ms(100));
    for n in 0..50 {
        harness.judge(&detector_core::judge::JudgeEvent::Suspected {
            subject: id(&format!("n{n}")),
            boot: super::judge::BOOT,
            incident: INCIDENT,
            at: harness.now,
        });
    }
    // All requests are sent before the first answer arrives.
    harness.latency = ms(10_000);
    harness.run(ms(5));
    let busy = harness.stewards[0].remediator.remediations.count_open_lists();
    assert_eq!(busy, 20, "a third of sixty");
}

#[test]
fn updates_of_5000_nodes_cause_no_calls() {
    let mut harness = RemediationHarness::new(1, 0, Mode::Enforce);
    harness.add_steward();
    let steward = &mut harness.stewards[0].remediator;
    let node = |n: usize, version: usize| {
        ApiEvent::Node(detector_k8s::objects::Node {
            name: format!("n{n}"),
            uid: format!("uid-n{n}"),
            resource_version: version.to_string(),
            ..Default::default()
        })
    };
    for version in [1, 2] {
        for n in 0..5_000 {
            steward.handle_api(node(n, version), super::world::START);
        }
    }
    let mut commands = 0;
    while steward.poll_command().is_some() {
        commands += 1;
    }
    assert!(
        commands <= 2,
        "one message to the judge, one read of the ledger: {commands}"
    );
}

#[test]
fn dry_run_needs_no_ledger() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Observe);
    harness.fault = |call, _| match call {
        Call::Read(Read::Ledger) => Some(Outcome::Missing),
        _ => None,
    };
    harness.run(ms(5_000));
    harness.kill_node("n0");
    harness.run(ms(10_000));
    let steward = &harness.stewards[0];
    assert_eq!(steward.alarms, [""; 0]);
    let deletes = steward
        .dry_runs
        .iter()
        .filter(|(_, call)| kind(call) == Some("delete"));
    assert_eq!(deletes.count(), 2);
}

/// The mode was changed from `enforce` to `observe`.
#[test]
fn dry_run_removes_a_leftover_taint_in_one_incident() {
    let mut harness = RemediationHarness::new(9, 0, Mode::Observe);
    let node = harness.api.nodes.get_mut("n0").unwrap();
    node.taints = OwnTaint::Dead.add_to(&node.taints, INCIDENT);
    harness.add_steward();
    harness.run(ms(100));
    harness.verdict("n0", Verdict::Alive, None);
    harness.good("n0", 50);
    harness.run(ms(60_000));
    assert!(!harness.api.nodes["n0"].is_tainted());
    let ends = steps(&harness.stewards[0]).into_iter();
    assert_eq!(ends.filter(|step| *step == Step::Closed).count(), 1);
    assert_eq!(harness.stewards[0].alarms, [""; 0]);
}

/// During the pause, the write of a condition was only recorded. Its Node does not change afterwards.
#[test]
fn taints_end_during_a_pause_and_conditions_are_corrected_after_it() {
    let mut harness = RemediationHarness::new(9, 0, Mode::Enforce);
    for (name, own) in [("n0", OwnTaint::Dead), ("n1", OwnTaint::Degraded)] {
        let node = harness.api.nodes.get_mut(name).unwrap();
        node.taints = own.add_to(&node.taints, INCIDENT);
    }
    harness.add_steward();
    harness.show(&ApiEvent::Paused(Some("upgrade".into())));
    harness.run(ms(100));
    for name in ["n0", "n1"] {
        harness.verdict(name, Verdict::Alive, None);
        harness.good(name, 50);
    }
    harness.verdict("n2", Verdict::Partial, None);
    harness.run(ms(60_000));
    for own in [OwnTaint::Dead, OwnTaint::Degraded] {
        assert_eq!(harness.tainted(own), [""; 0]);
    }
    assert_eq!(harness.api.nodes["n2"].reachable, None);
    harness.show(&ApiEvent::Paused(None));
    harness.run(ms(20_000));
    assert_eq!(harness.api.nodes["n2"].reachable.as_deref(), Some("PartlyHeard"));
}
