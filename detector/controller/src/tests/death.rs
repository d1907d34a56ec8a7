//! Tests of one death and one recovery, step by step.

use std::time::Duration;

use super::judge::{INCIDENT, changed};
use super::world::{RemediationHarness, id, kind, ms, steps};
use crate::model::api::ApiEvent;
use crate::model::incident::Step;
use detector_core::identity::BootId;
use detector_core::judge::JudgeEvent;
use detector_core::message::GoodbyeReason;
use detector_core::mode::Mode;
use detector_core::verdict::{Causes, Verdict};
use detector_k8s::call::{Call, WriteKind};
use detector_k8s::objects::Taint;
use detector_k8s::read::Answer;
use detector_k8s::reply::Outcome;

/// Time from the verdict to the first write of this kind.
fn first(harness: &RemediationHarness, wanted: &str, verdict: Duration) -> Duration {
    let found = harness
        .writes
        .iter()
        .find(|(.., call)| kind(call) == Some(wanted));
    found.unwrap_or_else(|| panic!("no {wanted}")).0 - verdict
}

#[test]
fn death_and_recovery_write_in_a_fixed_order() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.run(ms(100));
    harness.kill_node("n0");
    let verdict = ms(160);
    harness.run(ms(15_000));

    // The entry is renewed once, as the pod of the DaemonSet has no mark yet.
    let ledger_first = ["ledger", "slice", "taint", "mark", "mark", "ledger", "ledger"];
    let after_confirmation = ["delete", "delete", "mark", "ledger", "ledger"];
    let mut kinds = harness.kinds();
    // Taint and slice are written at the same time.
    kinds[1..3].sort_unstable();
    assert_eq!(kinds, [&ledger_first[..], &after_confirmation].concat());
    assert_eq!(harness.terminating("n0"), ["n0-web-a", "n0-web-b"]);

    // The writes need three round trips of 5 ms: ledger, taint, marks. No list request comes in between.
    assert!(first(&harness, "taint", verdict) <= ms(8));
    assert!(first(&harness, "slice", verdict) <= ms(8));
    assert!(first(&harness, "mark", verdict) <= ms(13));
    let deleted = first(&harness, "delete", verdict);
    assert!(ms(1_000) <= deleted && deleted <= ms(1_040), "{deleted:?}");

    // Recovery: the taint becomes soft. After enough healthy rounds, it is removed first, and then the ledger entry.
    harness.verdict("n0", Verdict::Alive, None);
    harness.good("n0", 49);
    harness.run(ms(5_000));
    assert!(harness.api.nodes["n0"].is_tainted());
    harness.good("n0", 50);
    harness.run(ms(20_000));
    assert!(!harness.api.nodes["n0"].is_tainted());
    assert_eq!(harness.entries(), []);
    assert_eq!(
        harness.kinds()[kinds.len()..],
        ["ledger", "restore", "taint", "untaint", "ledger"]
    );
    let steps = steps(&harness.stewards[0]);
    assert!(steps.contains(&Step::Returned));
    assert_eq!(
        steps.last(),
        Some(&Step::Closed),
        "{:#?}",
        &steps[steps.len() - 12..]
    );
}

#[test]
fn taint_write_names_uid_version_and_incident() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(100));
    let other = harness.api.nodes["n1"].taints[0].clone();
    let taint = harness
        .writes
        .iter()
        .find(|(.., call)| kind(call) == Some("taint"));
    assert_eq!(
        taint.unwrap().2,
        Call::Taints {
            node: "n0".into(),
            uid: "uid-n0".into(),
            resource_version: "10".into(),
            taints: vec![
                other,
                Taint {
                    key: detector_core::names::DEAD_TAINT.into(),
                    value: Some("000000000000001c".into()),
                    effect: "NoSchedule".into(),
                    time_added: None,
                }
            ],
        }
    );
}

#[test]
fn pods_are_listed_after_the_taint_without_a_suspicion() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.run(ms(100));
    harness.verdict("n0", Verdict::Dead, None);
    harness.run(ms(9_000));
    assert!(first(&harness, "taint", ms(100)) <= ms(8));
    assert_eq!(harness.terminating("n0").len(), 2);
}

#[test]
fn dry_run_removes_the_endpoints_again_in_a_second_death() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Observe);
    harness.run(ms(100));
    // The third death comes before the recovery from the second.
    for (deaths, healthy_rounds) in [(1, 50), (2, 0), (3, 0)] {
        harness.kill_node("n0");
        harness.run(ms(15_000));
        let withheld = harness.stewards[0].dry_runs.iter();
        let patches = withheld.filter(|(_, call)| kind(call) == Some("slice"));
        assert_eq!(patches.count(), deaths);
        harness.verdict("n0", Verdict::Alive, None);
        harness.good("n0", healthy_rounds);
        harness.run(ms(20_000));
    }
}

#[test]
fn dry_run_decides_the_same_and_writes_nothing() {
    let run = |mode| {
        let mut harness = RemediationHarness::new(9, 1, mode);
        // The API server answers at once, as in a dry run. A dry run cannot know new versions, so `plain`
        // removes them.
        harness.latency = ms(0);
        harness.run(ms(100));
        harness.kill_node("n0");
        harness.run(ms(15_000));
        harness.verdict("n0", Verdict::Alive, None);
        harness.good("n0", 50);
        harness.run(ms(20_000));
        harness
    };
    let plain = |call: &Call| {
        let mut call = call.clone();
        match &mut call {
            Call::Ledger { resource_version, .. }
            | Call::Taints { resource_version, .. }
            | Call::ChangeNode { resource_version, .. }
            | Call::Delete { resource_version, .. } => resource_version.clear(),
            _ => {}
        }
        call
    };
    let (observed, enforced) = (run(Mode::Observe), run(Mode::Enforce));
    let key = |call: &Call| format!("{:?}", plain(call));
    let mut withheld: Vec<String> = observed.stewards[0]
        .dry_runs
        .iter()
        .map(|(_, call)| key(call))
        .collect();
    // A dry run leaves no mark to undo.
    let written = enforced
        .writes
        .iter()
        .filter(|(.., call)| kind(call) != Some("restore"));
    let mut written: Vec<String> = written.map(|(.., call)| key(call)).collect();
    assert_eq!(observed.writes.len(), 0);
    // Within one instant, the ledger writes may have another place in the order.
    withheld.sort_unstable();
    written.sort_unstable();
    let taints = |calls: &[String]| calls.iter().filter(|call| call.contains("Taints")).count();
    assert_eq!(taints(&withheld), 2);
    let essential = |calls: &[String]| -> Vec<String> {
        calls
            .iter()
            .filter(|call| !call.starts_with("Ledger"))
            .map(|call| remove_wall_clock_times(call))
            .collect()
    };
    assert_eq!(essential(&withheld), essential(&written));
    let decided = steps(&observed.stewards[0]);
    assert!(decided.iter().any(|step| matches!(
        step,
        Step::Decided {
            write: WriteKind::Delete,
            enforced: false,
            ..
        }
    )));
    assert!(
        !decided
            .iter()
            .any(|step| matches!(step, Step::Decided { enforced: true, .. }))
    );
}

/// Removes the wall-clock times. They differ when answers take no time.
fn remove_wall_clock_times(call: &str) -> String {
    call.split("at_ms").next().unwrap_or_default().to_owned()
}

#[test]
fn later_lists_find_pods_that_were_assigned_late() {
    for (after, found) in [(ms(900), true), (ms(4_000), true), (ms(8_000), false)] {
        let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
        harness.run(ms(100));
        harness.kill_node("n0");
        harness.run(ms(1_100));
        harness.run(after);
        harness.add_pod("n0", "late", "ReplicaSet");
        harness.run(ms(15_000));
        assert_eq!(harness.terminating("n0").contains(&"n0-late"), found, "{after:?}");
    }
}

#[test]
fn slice_is_patched_with_growing_pauses_until_two_seconds_after_the_marks() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.run(ms(100));
    harness.kill_node("n0");
    let mut patches = vec![];
    for _ in 0..16 {
        harness.run(ms(250));
        patches.push(harness.count("slice"));
        let slice = harness.api.slices.get_mut("shop/web-n0").unwrap();
        slice
            .endpoints
            .iter_mut()
            .flatten()
            .for_each(|endpoint| endpoint.ready = true);
        let slice = slice.clone();
        harness.show(&ApiEvent::Slice(slice));
    }
    assert_eq!(patches, [1, 2, 3, 4, 5, 6, 6, 7, 7, 8, 8, 9, 9, 9, 9, 9]);
}

#[test]
fn goodbye_stops_endpoints_and_reboot_delays_deletes() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.run(ms(100));
    harness.verdict("n0", Verdict::Leaving, Some(GoodbyeReason::Reboot));
    harness.run(ms(5_000));
    assert_eq!((harness.count("taint"), harness.count("slice")), (1, 1));
    assert_eq!((harness.count("mark"), harness.count("delete")), (3, 0));
    harness.verdict("n0", Verdict::Dead, None);
    harness.run(ms(100_000));
    assert_eq!(
        (harness.count("mark"), harness.count("delete")),
        (3, 0),
        "marked, but not deleted yet"
    );
    // Meanwhile, it does not use the budget that another node needs.
    harness.kill_node("n1");
    harness.run(ms(10_000));
    assert_eq!(harness.terminating("n1").len(), 2);
    harness.run(ms(20_000));
    assert_eq!(
        harness.terminating("n0").len(),
        2,
        "the time for the reboot is over"
    );
}

/// The kubelet has reported the shutdown, and the agent says `Restart` until systemd has answered.
#[test]
fn later_goodbye_corrects_an_earlier_one() {
    use GoodbyeReason::{PowerOff, Reboot};
    let restart = GoodbyeReason::Restart { ttl: ms(60_000) };
    for (first, second, deletes) in [(restart, Reboot, 0), (Reboot, PowerOff, 2), (Reboot, restart, 0)] {
        let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
        harness.run(ms(100));
        harness.verdict("n0", Verdict::Leaving, Some(first));
        harness.run(ms(2_000));
        harness.verdict("n0", Verdict::Dead, Some(second));
        harness.run(ms(60_000));
        assert_eq!(harness.count("delete"), deletes, "{first:?}, then {second:?}");
    }
}

#[test]
fn deaf_node_loses_its_endpoints_and_no_pod() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.run(ms(100));
    harness.verdict("n0", Verdict::Deaf, None);
    harness.verdict("n1", Verdict::Deaf, None);
    harness.run(ms(60_000));
    assert!(
        harness.api.nodes["n0"].is_tainted() && !harness.api.nodes["n1"].is_tainted(),
        "the budget allows one of nine"
    );
    assert_eq!((harness.count("slice"), harness.count("mark")), (1, 3));
    assert_eq!(harness.terminating("n0"), [""; 0]);
    // A dead node does not wait for a deaf one.
    harness.kill_node("n2");
    harness.run(ms(10_000));
    assert_eq!(harness.terminating("n2").len(), 2);
    harness.verdict("n0", Verdict::Alive, None);
    harness.good("n0", 50);
    harness.run(ms(20_000));
    assert!(
        !harness.api.nodes["n0"].is_tainted() && harness.api.nodes["n1"].is_tainted(),
        "the budget is free for n1"
    );
    // A deaf node that dies gets the same remediation as any other.
    harness.kill_node("n1");
    harness.run(ms(20_000));
    assert_eq!(harness.terminating("n1").len(), 2);
    assert_eq!(harness.terminating("n0"), [""; 0]);
}

#[test]
fn node_that_is_deaf_again_does_not_delay_another_death() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.run(ms(100));
    for verdict in [Verdict::Deaf, Verdict::Dead, Verdict::Deaf] {
        harness.verdict("n0", verdict, None);
        harness.run(ms(200));
    }
    harness.run(ms(10_000));
    harness.kill_node("n1");
    harness.run(ms(10_000));
    assert_eq!(harness.terminating("n1").len(), 2);
    assert_eq!(harness.terminating("n0"), [""; 0]);
}

#[test]
fn no_pod_is_changed_when_the_taint_is_refused() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.fault = |call, _| match call {
        Call::Taints { .. } => Some(Outcome::Refused("policy".into())),
        _ => None,
    };
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(20_000));
    assert_eq!((harness.count("mark"), harness.count("delete")), (0, 0));
    assert!(!harness.stewards[0].alarms.is_empty());
}

#[test]
fn failed_calls_are_tried_again() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.run(ms(100));
    harness.fault = |call, _| match call {
        Call::Ledger { .. } | Call::Taints { .. } => Some(Outcome::GaveUp("time".into())),
        _ => None,
    };
    harness.kill_node("n0");
    harness.run(ms(10_000));
    assert_eq!(harness.count("taint"), 0);
    harness.fault = |_, _| None;
    harness.run(ms(10_000));
    assert_eq!(harness.terminating("n0").len(), 2);
}

#[test]
fn flapping_node_needs_more_healthy_rounds_to_recover() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(300));
    harness.verdict("n0", Verdict::Alive, None);
    harness.run(ms(300));
    assert_eq!(
        harness.entries()[0].progress,
        detector_k8s::objects::ledger::Progress::Revoked
    );
    harness.kill_node("n0");
    harness.run(ms(15_000));
    assert_eq!(harness.terminating("n0").len(), 2);
    harness.verdict("n0", Verdict::Alive, None);
    harness.good("n0", 99);
    harness.run(ms(1_000));
    assert!(harness.api.nodes["n0"].is_tainted());
    harness.good("n0", 100);
    harness.run(ms(1_000));
    assert!(!harness.api.nodes["n0"].is_tainted());
}

#[test]
fn taint_is_removed_after_a_suspicion_during_recovery() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(3_000));
    let rebooted = BootId(0xb008);
    harness.judge(&changed(
        "n0",
        rebooted,
        Verdict::Alive,
        Causes::NONE,
        None,
        harness.now,
    ));
    harness.run(ms(100));
    // This suspicion ends without a new verdict.
    harness.judge(&JudgeEvent::Suspected {
        subject: id("n0"),
        boot: rebooted,
        incident: INCIDENT,
        at: harness.now,
    });
    harness.run(ms(100));
    harness.judge(&JudgeEvent::HealthyRounds {
        subject: id("n0"),
        boot: rebooted,
        rounds: 50,
        at: harness.now,
    });
    harness.run(ms(10_000));
    assert!(!harness.api.nodes["n0"].is_tainted());
    assert_eq!(harness.entries(), []);
}

#[test]
fn marks_are_sorted_by_owner_and_no_pod_is_marked_twice() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.add_pod("n0", "backup", "Job");
    harness.add_pod("n0", "web-ab", "DaemonSet");
    let marked = harness.add_pod("n0", "marked", "ReplicaSet");
    (marked.marked, marked.ready) = (true, false);
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(10_000));
    let marks = harness.writes.iter().filter_map(|(.., call)| match call {
        Call::Mark { pod, .. } => Some(pod.name.as_str()),
        _ => None,
    });
    assert_eq!(
        marks.collect::<Vec<_>>(),
        ["n0-web-a", "n0-web-b", "n0-agent", "n0-web-ab", "n0-backup"]
    );
    assert_eq!(harness.terminating("n0"), ["n0-marked", "n0-web-a", "n0-web-b"]);
}

#[test]
fn spared_pod_is_marked_and_recorded() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(10_000));
    let spared: Vec<_> = steps(&harness.stewards[0])
        .into_iter()
        .filter_map(|step| match step {
            Step::Spared { pod, .. } => Some(pod),
            _ => None,
        })
        .collect();
    assert_eq!(spared, ["shop/n0-agent"]);
    assert!(harness.api.pods["uid-n0-agent"].marked);
}

#[test]
fn condition_and_events_are_written_when_the_verdict_changes() {
    let mut harness = RemediationHarness::new(9, 3, Mode::Enforce);
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(20_000));
    harness.verdict("n0", Verdict::Alive, None);
    harness.run(ms(20_000));
    let conditions: Vec<Verdict> = harness
        .writes
        .iter()
        .filter_map(|(.., call)| match call {
            Call::Condition { verdict, .. } => Some(*verdict),
            _ => None,
        })
        .collect();
    assert_eq!(conditions, [Verdict::Dead, Verdict::Alive]);
    let events: Vec<&str> = harness
        .writes
        .iter()
        .filter_map(|(.., call)| match call {
            Call::Event { reason, .. } => Some(*reason),
            _ => None,
        })
        .collect();
    assert_eq!(events, ["NodeDead", "PodsDeleted", "NodeHeard"]);
}

#[test]
fn answers_without_a_request_are_ignored() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.run(ms(100));
    for id in [0, 7, u64::MAX] {
        harness.show(&ApiEvent::Answered {
            id: crate::model::api::RequestId(id),
            tries: 1,
            outcome: Outcome::Done(Answer::Nothing),
        });
    }
    harness.run(ms(100));
    assert_eq!(harness.writes.len(), 0);
    assert!(
        !harness.stewards[0]
            .asks
            .iter()
            .any(|request| format!("{request:?}").contains(&id("n0").to_string()))
    );
}
