//! Planned work, and the end of all that stewards put on a healthy node. The simulation has the scenes that need a real judge.

use std::time::Duration;

use super::judge::{BOOT, changed};
use super::surplus::single_pod;
use super::world::{RemediationHarness, WALL, id, ms, steps, uid};
use crate::model::api::ApiEvent;
use crate::model::incident::Step;
use detector_common::gate::GuardId;
use detector_core::gate::{Record, Terms};
use detector_core::identity::BootId;
use detector_core::message::GoodbyeReason;
use detector_core::mode::Mode;
use detector_core::roster::PublicKey;
use detector_core::verdict::{Cause, Causes, Verdict};
use detector_k8s::call::Call;
use detector_k8s::objects::{OwnTaint, Pod};
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

type Change = fn(&mut RemediationHarness);

/// Nine nodes with agents and the pods of a Deployment. Kubernetes finds `n0` healthy.
fn cluster(change: Change) -> RemediationHarness {
    let mut harness = RemediationHarness::new(9, 0, Mode::Enforce);
    harness.set_deployment();
    harness.api.nodes.get_mut("n0").unwrap().boot = Some(BOOT);
    harness.api.heartbeats.insert("n0".into(), 0);
    for member in &mut harness.members {
        member.key = Some(PublicKey([7; 32]));
    }
    change(&mut harness);
    for _ in 0..3 {
        harness.add_steward();
    }
    harness.run(ms(100));
    harness
}

/// The same when `n0` is heard again after a gap of 3 s.
fn after_gap(change: Change) -> RemediationHarness {
    let mut harness = cluster(change);
    harness.kill_node("n0");
    harness.run(ms(3_000));
    assert_eq!(harness.pods_with(is_handed_over), 2);
    harness.verdict("n0", Verdict::Alive, None);
    harness
}

const fn is_handed_over(pod: &Pod) -> bool {
    pod.handover.is_some()
}

impl RemediationHarness {
    fn pods_with(&self, has: fn(&Pod) -> bool) -> usize {
        self.api.pods.values().filter(|pod| has(pod)).count()
    }

    /// Publishes the first node as one that has left the mesh.
    pub(super) fn retire_n0(&mut self) {
        (self.members[0].key, self.members[0].leaving) = (None, true);
        let roster = self.roster();
        for steward in &mut self.stewards {
            steward.remediator.set_roster(&roster, self.now);
        }
        // The harness takes the commands of a steward only after an event.
        self.lose_node("n0");
    }

    /// Lets so many seconds pass, while the kubelet of `n0` renews its Lease.
    fn live(&mut self, seconds: u64) {
        for _ in 0..seconds / 10 {
            self.run(ms(10_000));
            *self.api.heartbeats.get_mut("n0").unwrap() += 10_000;
        }
    }
}

#[test]
fn node_without_a_runtime_is_recorded_with_and_without_kubernetes() {
    for has_node in [true, false] {
        let mut harness = cluster(|_| {});
        if !has_node {
            harness.show(&ApiEvent::NodeGone { uid: uid("n0") });
        }
        harness.run(ms(100));
        harness.degrade("n0", &[Cause::Runtime]);
        harness.run(ms(1_000));
        harness.verdict("n0", Verdict::Alive, None);
        harness.run(ms(1_000));
        for steps in harness.stewards.iter().map(steps) {
            assert!(
                matches!(
                    steps[..],
                    [
                        Step::Verdict {
                            verdict: Verdict::Degraded,
                            ..
                        },
                        Step::Closed
                    ]
                ),
                "{has_node}: {steps:?}"
            );
        }
    }
}

#[test]
fn pods_return_although_their_rollout_never_ends() {
    let rollouts: [(Change, u64); 4] = [
        (|harness| harness.deployment().is_complete = false, 28_000),
        (
            |harness| {
                harness.deployment().is_complete = false;
                harness.api.pods.values_mut().for_each(|pod| pod.ready = false);
            },
            28_000,
        ),
        (
            |harness| (harness.deployment().is_complete, harness.deployment().is_halted) = (false, true),
            4_000,
        ),
        (
            |harness| {
                (harness.deployment().is_complete, harness.deployment().min_ready) =
                    (false, Duration::from_hours(1));
            },
            28_000,
        ),
    ];
    for (nth, (rollout, within_ms)) in rollouts.into_iter().enumerate() {
        let mut harness = after_gap(rollout);
        harness.good("n0", 50);
        harness.run(ms(within_ms));
        assert_eq!(harness.pods_with(is_handed_over), 0, "{nth}");
    }
}

/// A drain may spare these pods for days, and a ReplicaSet asks no disruption budget.
#[test]
fn pod_stays_on_a_node_that_is_being_drained() {
    let plans: [Change; 3] = [
        |_| {},
        |harness| harness.taint_for_removal("n0"),
        |harness| harness.change_node("n0", |node| node.is_cordoned = true),
    ];
    for plan in plans {
        let mut harness = single_pod(true);
        plan(&mut harness);
        harness.come_back("n0", 2_000);
        assert_eq!(
            (harness.chosen(), harness.handed_over()),
            (vec!["n1-new"], vec![])
        );
    }
}

/// All verdicts of a steward are `Unknown` just after its start.
#[test]
fn only_pods_of_an_earlier_boot_return_to_a_node_without_a_verdict() {
    for (boot, waiting) in [(BOOT, 2), (BootId(2), 0)] {
        // The pods wait for a ReplicaSet that cannot be read.
        let mut harness = cluster(|_| {});
        harness.kill_node("n0");
        harness.run(ms(3_000));
        harness.fault = |call, _| {
            matches!(call, Call::Read(Read::ReplicaSet { .. })).then(|| Outcome::GaveUp("down".into()))
        };
        harness.verdict("n0", Verdict::Alive, None);
        harness.good("n0", 50);
        harness.run(ms(3_000));
        assert!(harness.tainted(OwnTaint::Dead).is_empty() && harness.entries().is_empty());
        harness.change_node("n0", |node| node.boot = Some(boot));
        let unknown = changed("n0", boot, Verdict::Unknown, Causes::NONE, None, harness.now);
        harness.judge(&unknown);
        harness.fault = |_, _| None;
        harness.run(ms(15_000));
        assert_eq!(harness.pods_with(is_handed_over), waiting, "{boot}");
        harness.verdict("n0", Verdict::Alive, None);
        harness.run(ms(2_000));
        assert_eq!(harness.pods_with(is_handed_over), 0);
    }
}

#[test]
fn taint_and_handovers_end_on_a_ready_node_that_no_quorum_hears() {
    for verdict in [Verdict::Partial, Verdict::Away] {
        let mut harness = after_gap(|_| {});
        harness.run(ms(2_000));
        harness.verdict("n0", verdict, None);
        harness.live(290);
        assert_eq!(harness.tainted(OwnTaint::Dead), ["n0"]);
        harness.live(50);
        assert!(harness.tainted(OwnTaint::Dead).is_empty() && harness.entries().is_empty());
        assert_eq!(harness.pods_with(is_handed_over), 0, "{verdict:?}");
    }
}

#[test]
fn only_an_armed_gate_keeps_the_taint_of_a_ready_node() {
    for (boot, guards, mode, stays) in [
        (BOOT, 2, Mode::Enforce, true),
        (BOOT, 2, Mode::Observe, false),
        (BOOT, 0, Mode::Enforce, false),
        (BootId(1), 2, Mode::Enforce, false),
    ] {
        let mut harness = after_gap(|_| {});
        let guards = (0..guards).map(|member| GuardId { member, run: 1 }).collect();
        let terms = Terms {
            guards,
            mode,
            ..Terms::default()
        };
        harness.change_node("n0", |node| {
            node.gate = Some(Record {
                boot,
                epoch: 1,
                terms,
            });
        });
        harness.verdict("n0", Verdict::Partial, None);
        harness.live(340);
        assert_eq!(
            harness.tainted(OwnTaint::Dead) == ["n0"],
            stays,
            "{:?}",
            harness.api.nodes["n0"].gate
        );
    }
}

#[test]
fn single_replica_returns_before_the_recovery_if_it_would_run_twice() {
    for (boot, replicas, ready, handed_over) in [
        (BootId(2), 1, 1, 0),
        (BOOT, 1, 1, 2),
        (BootId(2), 1, 0, 2),
        (BootId(2), 2, 2, 2),
    ] {
        let mut harness = cluster(|_| {});
        harness.kill_node("n0");
        harness.run(ms(3_000));
        (harness.replica_set().replicas, harness.replica_set().ready) = (replicas, ready);
        harness.run(ms(17_000));
        harness.judge(&changed(
            "n0",
            boot,
            Verdict::Alive,
            Causes::NONE,
            None,
            harness.now,
        ));
        harness.change_node("n0", |node| node.boot = Some(boot));
        harness.run(ms(1_100));
        assert_eq!(
            harness.pods_with(is_handed_over),
            handed_over,
            "{boot}: {ready} of {replicas}"
        );
    }
}

#[test]
fn taint_stays_on_a_ready_node_whose_lease_stands_still() {
    let mut harness = after_gap(|_| {});
    harness.verdict("n0", Verdict::Partial, None);
    harness.run(Duration::from_mins(20));
    assert_eq!(harness.tainted(OwnTaint::Dead), ["n0"]);
}

#[test]
fn taint_degraded_ends_if_kubernetes_finds_the_node_healthy() {
    for (causes, is_ready) in [
        (&[Cause::Kubelet][..], true),
        (&[], true),
        (&[Cause::Kubelet], false),
    ] {
        let mut harness = cluster(|_| {});
        harness.change_node("n0", |node| node.is_not_ready = !is_ready);
        harness.degrade("n0", &[Cause::Kubelet]);
        harness.live(20);
        harness.degrade("n0", causes);
        harness.live(270);
        assert_eq!(harness.tainted(OwnTaint::Degraded), ["n0"]);
        harness.live(30);
        assert_eq!(harness.tainted(OwnTaint::Degraded).is_empty(), is_ready);
        harness.live(600);
        // It turns hard only while the cause is known.
        assert_eq!(harness.count("degraded"), if causes.is_empty() { 1 } else { 2 });
    }
}

#[test]
fn cordoned_node_needs_no_taint_degraded() {
    let mut harness = cluster(|_| {});
    harness.degrade("n0", &[Cause::Kubelet]);
    for is_cordoned in [true, false, true] {
        harness.change_node("n0", |node| node.is_cordoned = is_cordoned);
        harness.live(20);
        assert_eq!(harness.tainted(OwnTaint::Degraded).is_empty(), is_cordoned);
    }
}

#[test]
fn shutdown_hands_pods_over_and_its_end_undoes_that() {
    let mut harness = cluster(|_| {});
    harness.verdict("n0", Verdict::Leaving, Some(GoodbyeReason::Reboot));
    harness.run(ms(200));
    assert_eq!(harness.pods_with(|pod| is_handed_over(pod) && !pod.ready), 2);
    harness.live(60);
    harness.verdict("n0", Verdict::Alive, None);
    harness.good("n0", 50);
    harness.live(30);
    assert_eq!(
        harness.pods_with(|pod| is_handed_over(pod) || pod.marked || pod.terminating),
        0
    );
    assert!(harness.tainted(OwnTaint::Dead).is_empty());
}

#[test]
fn last_endpoints_serve_until_their_node_is_down() {
    let mut harness = cluster(|harness| harness.api.slices.retain(|_, slice| slice.name == "web-n0"));
    harness.verdict("n0", Verdict::Leaving, Some(GoodbyeReason::PowerOff));
    harness.live(30);
    assert_eq!(harness.pods_with(|pod| is_handed_over(pod) && pod.ready), 2);
    assert_eq!(harness.count("slice"), 0);
    harness.verdict("n0", Verdict::Dead, Some(GoodbyeReason::PowerOff));
    harness.run(ms(500));
    assert_eq!(harness.pods_with(|pod| is_handed_over(pod) && !pod.ready), 2);
    assert_eq!(harness.count("slice"), 1);
}

#[test]
fn node_retires_once_it_has_left_and_nothing_waits_on_it() {
    let scenes: [(Change, bool); 5] = [
        (|_| {}, true),
        (
            |harness| harness.change_node("n0", |node| node.is_lost = false),
            false,
        ),
        (
            |harness| harness.change_node("n0", |node| node.has_volumes = true),
            false,
        ),
        (|harness| _ = harness.add_pod("n0", "db", "StatefulSet"), false),
        (|harness| harness.verdict("n0", Verdict::Alive, None), false),
    ];
    for (nth, (scene, retires)) in scenes.into_iter().enumerate() {
        let mut harness = cluster(|harness| harness.taint_for_removal("n0"));
        for node in ["n0", "n1"] {
            harness.kill_node(node);
            harness.lose_node(node);
        }
        scene(&mut harness);
        harness.run(Duration::from_mins(2));
        assert_eq!(
            harness.stewards[0].retired,
            Vec::from_iter(retires.then(|| id("n0"))),
            "{nth}"
        );
    }
}

#[test]
fn restored_pod_stays_with_the_replica_set_that_has_adopted_it() {
    let mut harness = after_gap(|_| {});
    let pod = uid("n0-web-a");
    harness.api.update_pod(&pod, |pod| {
        let handover = pod.handover.as_mut().unwrap();
        pod.owner = Some(handover.owner.clone());
        handover.owner.uid = "from-the-backup".into();
    });
    harness.show_changes();
    harness.good("n0", 50);
    harness.run(ms(5_000));
    let pod = &harness.api.pods[&pod];
    assert_eq!(
        (&pod.handover, &*pod.owner.as_ref().unwrap().uid),
        (&None, "ReplicaSet")
    );
}

#[test]
fn job_that_is_bound_to_its_dead_host_is_not_stranded() {
    let mut harness = cluster(|harness| {
        harness.add_job(true).placement.node_name = "n0".into();
        harness.add_pod("n0", "db", "StatefulSet");
    });
    harness.kill_node("n0");
    harness.run(ms(35_000));
    assert_eq!(harness.stewards[0].remediator.stranded_pods(), 1);
}

#[test]
fn pod_that_stays_down_is_stranded_after_the_grace_whatever_the_verdict() {
    let scenes: [Change; 4] = [
        |harness| harness.verdict("n0", Verdict::Leaving, Some(GoodbyeReason::Reboot)),
        |harness| harness.verdict("n0", Verdict::Deaf, None),
        |harness| harness.lose_node("n0"),
        |harness| {
            harness.degrade("n0", &[Cause::Runtime]);
            harness.change_node("n0", |node| node.is_not_ready = true);
        },
    ];
    for (nth, scene) in scenes.into_iter().enumerate() {
        let mut harness = cluster(|harness| {
            harness.api.pods.retain(|_, pod| pod.node != "n0");
            harness.add_pod("n0", "db", "StatefulSet");
        });
        let stranded_after = |harness: &mut RemediationHarness, seconds| {
            harness.run(Duration::from_secs(seconds));
            harness.stewards[0].remediator.stranded_pods()
        };
        scene(&mut harness);
        assert_eq!(stranded_after(&mut harness, 895), 0, "{nth}");
        assert_eq!(stranded_after(&mut harness, 10), 1, "{nth}");
        harness.verdict("n0", Verdict::Alive, None);
        harness.change_node("n0", |node| (node.is_lost, node.is_not_ready) = (false, false));
        assert_eq!(stranded_after(&mut harness, 1), 0, "{nth}");
    }
}

#[test]
fn new_steward_does_not_start_the_grace_again() {
    let mut harness = cluster(|harness| {
        harness.change_node("n0", |node| {
            (node.is_lost, node.not_ready_ms) = (true, Some(WALL.ms - 840_000));
        });
    });
    for (seconds, stranded) in [(55, 0), (10, 2)] {
        harness.run(Duration::from_secs(seconds));
        assert_eq!(harness.stewards[0].remediator.stranded_pods(), stranded);
    }
}

#[test]
fn agent_of_a_new_boot_has_two_minutes_before_the_alarm() {
    for (agent_after, alarms) in [(110, 0), (150, 1)] {
        let mut harness = cluster(|_| {});
        let judge = |harness: &mut RemediationHarness, verdict| {
            harness.judge(&changed(
                "n0",
                BootId(2),
                verdict,
                Causes::NONE,
                None,
                harness.now,
            ));
        };
        harness.kill_node("n0");
        harness.run(ms(20_000));
        harness.change_node("n0", |node| node.boot = Some(BootId(2)));
        judge(&mut harness, Verdict::Unknown);
        harness.live(20);
        assert!(harness.tainted(OwnTaint::Dead).is_empty());
        harness.live(agent_after - 20);
        judge(&mut harness, Verdict::Alive);
        harness.live(300);
        let all = harness.stewards.iter().flat_map(|steward| &steward.alarms);
        assert_eq!(
            all.filter(|alarm| alarm.contains("check its agent")).count(),
            alarms
        );
    }
}

#[test]
fn node_that_has_left_delays_no_delete_on_another() {
    for (has_left, deleted) in [(false, 0), (true, 2)] {
        let mut harness = RemediationHarness::new(5, 1, Mode::Enforce);
        harness.run(ms(100));
        harness.kill_node("n0");
        harness.lose_node("n0");
        harness.run(ms(60_000));
        if has_left {
            harness.retire_n0();
        }
        harness.kill_node("n1");
        harness.run(ms(5_000));
        assert_eq!(harness.terminating("n1").len(), deleted);
    }
}
