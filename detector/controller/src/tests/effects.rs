//! Tests of when our taints are soft, and that a short pause opens no way to evict a pod. At a verdict, the node has been silent
//! for 120 ms.

use super::judge::BOOT;
use super::pauses::{cluster, moves};
use super::surplus::Change;
use super::world::{RemediationHarness, START, WALL, ms, uid};
use crate::model::api::ApiEvent;
use detector_core::identity::IncidentId;
use detector_core::message::GoodbyeReason;
use detector_core::mode::Mode;
use detector_core::verdict::{Cause, Verdict};
use detector_k8s::call::Call;
use detector_k8s::objects::TaintEffect::{self, Hard, Soft};
use detector_k8s::objects::fence::{Fence, Proof};
use detector_k8s::objects::{OwnTaint, Taint};
use detector_k8s::reply::Outcome;

fn effect(harness: &RemediationHarness) -> Option<TaintEffect> {
    harness.effect("n0", OwnTaint::Dead)
}

/// The effect of the taint `dead` in a write of taints.
fn effect_of(call: &Call) -> Option<TaintEffect> {
    match call {
        Call::Taints { taints, .. } => OwnTaint::Dead.effect_in(taints),
        _ => None,
    }
}

fn written(harness: &RemediationHarness) -> Vec<TaintEffect> {
    harness
        .writes
        .iter()
        .filter_map(|(.., call)| effect_of(call))
        .collect()
}

/// Adds a pod without a node that was created so many ms ago.
fn add_pending(harness: &mut RemediationHarness, age: u64) {
    let now_ms = WALL.ms + u64::try_from((harness.now - START).as_millis()).unwrap();
    harness.add_pod("", "new", "ReplicaSet").created_ms = (now_ms - age) / 1_000 * 1_000;
}

#[test]
fn short_pause_and_its_recovery_have_only_a_soft_taint() {
    for move_after in [1_000, 16_000] {
        let mut harness = cluster(move_after);
        harness.pause(move_after - 160, 3_000);
        assert_eq!(effect(&harness), Some(Soft));
        harness.good("n0", 50);
        harness.run(ms(100));
        assert_eq!((effect(&harness), written(&harness)), (None, vec![Soft]));
    }
}

#[test]
fn slow_answer_does_not_make_the_taint_of_a_short_pause_hard() {
    let mut harness = cluster(1_000);
    harness.stewards[0].latency.note(ms(400), harness.now);
    harness.pause(840, 3_000);
    assert_eq!(written(&harness), [Soft]);
}

#[test]
fn taint_turns_hard_before_the_first_move_and_does_not_delay_it() {
    for move_after in [1_000, 8_000] {
        let mut harness = cluster(move_after);
        harness.kill_node("n0");
        harness.run(ms(move_after - 120 - 140));
        assert_eq!((written(&harness), moves(&harness).0), (vec![Soft, Hard], 0));
        harness.run(ms(145));
        assert_eq!(moves(&harness).0, 1);
    }
}

#[test]
fn taint_is_hard_at_once_if_nothing_waits() {
    for (move_after, verdict, goodbye) in [
        (0, Verdict::Dead, None),
        (40_000, Verdict::Leaving, Some(GoodbyeReason::Reboot)),
        (40_000, Verdict::Dead, Some(GoodbyeReason::PowerOff)),
    ] {
        let mut harness = cluster(move_after);
        harness.verdict("n0", verdict, goodbye);
        harness.run(ms(100));
        assert_eq!(
            (written(&harness), moves(&harness).0),
            (vec![Hard], 1),
            "{verdict:?}"
        );
    }
}

#[test]
fn nothing_moves_while_the_hard_taint_fails() {
    let mut harness = cluster(1_000);
    harness.fault = |call, _| (effect_of(call) == Some(Hard)).then(|| Outcome::GaveUp("timeout".into()));
    harness.kill_node("n0");
    harness.run(ms(20_000));
    assert_eq!((effect(&harness), moves(&harness)), (Some(Soft), (0, 0)));
    harness.fault = |_, _| None;
    harness.run(ms(12_000));
    assert_eq!((effect(&harness), moves(&harness)), (Some(Hard), (1, 2)));
}

#[test]
fn next_steward_makes_the_taint_hard() {
    let mut harness = cluster(1_000);
    harness.kill_node("n0");
    harness.run(ms(500));
    harness.stewards[0].alive = false;
    harness.run(ms(5_000));
    assert_eq!((written(&harness), moves(&harness)), (vec![Soft, Hard], (1, 2)));
}

#[test]
fn policy_that_refuses_soft_taints_delays_nothing() {
    let mut harness = cluster(1_000);
    harness.fault = |call, _| (effect_of(call) == Some(Soft)).then(|| Outcome::Refused("policy".into()));
    harness.kill_node("n0");
    harness.run(ms(40));
    assert_eq!(effect(&harness), Some(Hard));
    harness.run(ms(845));
    assert_eq!(moves(&harness).0, 1);
    harness.verdict("n0", Verdict::Alive, None);
    harness.run(ms(3_000));
    harness.good("n0", 50);
    harness.run(ms(100));
    assert_eq!(effect(&harness), None);
}

#[test]
fn taints_of_all_silent_nodes_are_hard_while_the_pods_of_one_move() {
    let mut harness = cluster(1_000);
    harness.kill_node("n0");
    harness.run(ms(500));
    harness.kill_node("n1");
    harness.run(ms(100));
    assert_eq!(harness.effect("n1", OwnTaint::Dead), Some(Soft));
    harness.run(ms(210));
    assert_eq!(
        (harness.effect("n1", OwnTaint::Dead), moves(&harness).0),
        (Some(Hard), 0)
    );
}

#[test]
fn suspicion_in_a_recovery_makes_the_taint_hard_only_while_other_pods_move() {
    for (other_silence, expected) in [(300, Soft), (800, Hard)] {
        let mut harness = cluster(1_000);
        harness.pause(400, 100);
        harness.kill_node("n1");
        harness.run(ms(other_silence));
        assert_eq!(effect(&harness), Some(Soft));
        harness.suspect_node("n0");
        harness.run(ms(20));
        assert_eq!(effect(&harness), Some(expected));
    }
}

#[test]
fn shutdown_waits_for_the_hard_taint_of_a_silent_node() {
    let mut harness = cluster(40_000);
    harness.kill_node("n1");
    harness.run(ms(5_000));
    harness.verdict("n0", Verdict::Leaving, Some(GoodbyeReason::PowerOff));
    while moves(&harness).0 == 0 {
        assert!(harness.now < START + ms(5_300), "no handover");
        harness.run(ms(1));
    }
    let hard_at = harness
        .writes
        .iter()
        .filter(|(.., call)| effect_of(call) == Some(Hard));
    let hard_at = hard_at.map(|(at, ..)| *at).max().unwrap();
    assert_eq!(harness.effect("n1", OwnTaint::Dead), Some(Hard));
    assert!(hard_at + harness.latency / 2 < harness.now - START - ms(1));
}

#[test]
fn node_that_has_long_been_dead_makes_no_other_taint_hard() {
    let mut harness = cluster(1_000);
    harness.kill_node("n1");
    harness.run(ms(30_000));
    harness.pause(400, 10);
    assert_eq!(effect(&harness), Some(Soft));
}

#[test]
fn taint_stays_hard_until_no_replacement_waits_for_a_node() {
    let mut harness = cluster(1_000);
    harness.pause(3_000, 0);
    add_pending(&mut harness, 2_000);
    harness.run(ms(3_000));
    assert_eq!(effect(&harness), Some(Hard));
    harness.pause(300, 3_000);
    assert_eq!(
        written(&harness),
        [Soft, Hard, Hard],
        "a further gap softens nothing"
    );
    harness.api.pods.get_mut(&uid("-new")).unwrap().node = "n1".into();
    harness.run(ms(3_000));
    assert_eq!(effect(&harness), Some(Soft));
}

#[test]
fn conflict_does_not_delay_the_soft_taint() {
    let mut harness = cluster(1_000);
    harness.pause(3_000, 0);
    harness.fault = |call, _| (effect_of(call) == Some(Soft)).then_some(Outcome::Conflict);
    harness.run(ms(330));
    assert_eq!(effect(&harness), Some(Hard));
    harness.fault = |_, _| None;
    harness.run(ms(300));
    assert_eq!(effect(&harness), Some(Soft));
}

#[test]
fn older_pending_pod_and_the_pause_switch_keep_no_taint_hard() {
    let changes: [Change; 3] = [
        |harness| add_pending(harness, 10_000),
        |harness| harness.show(&ApiEvent::Paused(Some("emergency".into()))),
        |harness| {
            harness.stewards.clear();
            harness.mode = Mode::Observe;
            harness.add_steward();
        },
    ];
    for change in changes {
        let mut harness = cluster(1_000);
        harness.kill_node("n0");
        harness.run(ms(3_000));
        change(&mut harness);
        harness.run(ms(1_000));
        assert_eq!(effect(&harness), Some(Hard));
        harness.verdict("n0", Verdict::Alive, None);
        harness.run(ms(1_000));
        assert_eq!(effect(&harness), Some(Soft));
    }
}

#[test]
fn taint_stays_hard_where_no_pod_could_run() {
    let returns: [Change; 3] = [
        |harness| harness.degrade("n0", &[Cause::Runtime]),
        |harness| harness.verdict("n0", Verdict::Partial, None),
        |harness| {
            harness.lose_node("n0");
            harness.verdict("n0", Verdict::Alive, None);
        },
    ];
    for come_back in returns {
        let mut harness = cluster(1_000);
        harness.kill_node("n0");
        harness.run(ms(3_000));
        come_back(&mut harness);
        harness.run(ms(8_000));
        assert_eq!(effect(&harness), Some(Hard));
    }
}

#[test]
fn node_that_is_fenced_behind_a_soft_taint_gets_a_hard_one() {
    let mut harness = cluster(1_000);
    harness.pause(400, 100);
    let fence = Fence {
        boot: BOOT,
        proof: Proof::Off,
    };
    harness.change_node("n0", |node| node.fence = Some(fence));
    harness.run(ms(10_000));
    assert_eq!(written(&harness), [Soft, Hard]);
}

#[test]
fn death_during_the_soft_recovery_makes_the_taint_hard_again() {
    let mut harness = cluster(1_000);
    harness.pause(900, 4_000);
    assert_eq!(
        (written(&harness), moves(&harness).0),
        (vec![Soft, Hard, Soft], 0)
    );
    harness.kill_node("n0");
    harness.run(ms(700));
    assert_eq!(effect(&harness), Some(Soft));
    harness.run(ms(185));
    assert_eq!((effect(&harness), moves(&harness).0), (Some(Hard), 1));
}

#[test]
fn mode_observe_writes_no_taint_and_records_both() {
    let mut harness = RemediationHarness::new(9, 0, Mode::Observe);
    harness.move_after = ms(1_000);
    harness.add_steward();
    harness.run(ms(100));
    harness.pause(3_000, 1_000);
    let recorded = harness.stewards[0].dry_runs.iter();
    let recorded = Vec::from_iter(recorded.filter_map(|(_, call)| effect_of(call)));
    assert_eq!(
        (recorded, written(&harness)),
        (vec![Soft, Hard, Soft], Vec::new())
    );
}

/// This is how 0.5.0 finds out whether a taint is that of the present death.
#[test]
fn value_of_a_soft_taint_is_no_incident_to_an_older_steward() {
    let mut taints = OwnTaint::Dead.add_to(&[], IncidentId(7));
    taints.iter_mut().for_each(Taint::soften);
    let value = taints[0].value.as_deref().unwrap();
    assert!(
        value
            .trim_end_matches(".evacuation")
            .parse::<IncidentId>()
            .is_err()
    );
    assert_eq!(taints[0].incident(), Some(IncidentId(7)));
}

#[test]
fn taint_of_a_kubelet_turns_hard_after_a_slow_restart_even_in_a_crash_loop() {
    for is_up_between in [false, true] {
        let mut harness = cluster(1_000);
        harness.degrade("n0", &[Cause::Kubelet]);
        harness.run(ms(30_000));
        if is_up_between {
            harness.verdict("n0", Verdict::Alive, None);
        }
        harness.run(ms(5_000));
        harness.degrade("n0", &[Cause::Kubelet]);
        harness.run(ms(9_900));
        assert_eq!(harness.effect("n0", OwnTaint::Degraded), Some(Soft));
        harness.run(ms(200));
        assert_eq!(harness.effect("n0", OwnTaint::Degraded), Some(Hard));
    }
}

#[test]
fn node_that_is_being_drained_gets_no_mark_before_move_after() {
    let drains: [Change; 2] = [
        |harness| harness.change_node("n0", |node| node.is_cordoned = true),
        |harness| harness.taint_for_removal("n0"),
    ];
    for drain in drains {
        let mut harness = cluster(8_000);
        drain(&mut harness);
        harness.kill_node("n0");
        for time in [30, 7_840] {
            harness.run(ms(time));
            assert_eq!(
                (harness.endpoint("web-n0"), harness.count("mark")),
                ((false, false), 0)
            );
            // Kubernetes undoes the patch.
            harness.add_slice("", "web-n0", &["n0-web-a", "n0-web-b"]);
        }
        harness.run(ms(100));
        assert_eq!(moves(&harness), (1, 2));
    }
}
