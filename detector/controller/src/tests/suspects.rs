//! Workloads whose replacements' hosts die.

use std::time::Duration;

use super::judge::changed;
use super::world::{RemediationHarness, WALL, ms, steps, uid};
use crate::model::api::ApiEvent;
use crate::model::incident::Step;
use crate::model::sickness::Sickness;
use detector_core::identity::BootId;
use detector_core::mode::Mode;
use detector_core::verdict::{Cause, Causes, Verdict};
use detector_k8s::call::Call;
use detector_k8s::objects::Pod;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// Thirty nodes. The stewards have just moved the pod `n0-gpu-0` from the dead `n0`.
fn after_first_death() -> RemediationHarness {
    let mut harness = RemediationHarness::new(30, 3, Mode::Enforce);
    harness.set_deployment();
    harness.add_workload("gpu", "n0", 1);
    harness.run(ms(100));
    harness.bury("n0");
    assert!(harness.is_moved("n0"));
    harness
}

impl RemediationHarness {
    /// Binds a new pod of the Deployment `gpu/web` to this node.
    fn start_pod(&mut self, node: &str) -> &mut Pod {
        self.add_workload("gpu", node, 1);
        let now_ms = WALL.ms_of(self.now);
        let pod = self.api.pods.get_mut(&uid(&format!("{node}-gpu-0"))).unwrap();
        (pod.created_ms, pod.bound_ms) = (now_ms, now_ms);
        pod
    }

    /// Kills a node, and lets the stewards confirm that.
    fn bury(&mut self, node: &str) {
        self.kill_node(node);
        self.run(2 * SECOND);
    }

    /// The next pod runs on this node for some time, and then the node dies. Returns whether the pod is moved.
    fn visit(&mut self, node: &str, time: Duration) -> bool {
        self.start_pod(node);
        self.run(time);
        self.bury(node);
        self.is_moved(node)
    }

    fn is_moved(&self, node: &str) -> bool {
        self.api.pods[&uid(&format!("{node}-gpu-0"))].handover.is_some()
    }

    /// The suspects, on which all living stewards must agree.
    fn suspects(&self) -> Vec<String> {
        let living = self.stewards.iter().filter(|steward| steward.alive);
        let mut all: Vec<_> = living
            .map(|steward| steward.remediator.suspects(self.now))
            .collect();
        all.dedup();
        assert_eq!(all.len(), 1, "{all:?}");
        all[0].iter().map(ToString::to_string).collect()
    }
}

#[test]
fn young_pod_of_a_suspect_stays_on_a_sick_node() {
    let mut harness = after_first_death();
    assert!(!harness.visit("n1", SECOND));
    for steward in &mut harness.stewards {
        steward.alive = false;
    }
    harness.evacuate = [Sickness::Storage].into();
    harness.add_steward();
    harness.start_pod("n2");
    harness.run(SECOND);
    harness.degrade("n2", &[Cause::Storage]);
    harness.run(20 * SECOND);
    let is_handed_over = |pod: &str| harness.api.pods[&uid(pod)].handover.is_some();
    assert!(is_handed_over("n2-web-a") && !is_handed_over("n2-gpu-0"));
}

#[test]
fn death_within_a_minute_of_the_binding_ends_the_moves_of_that_workload_only() {
    let mut harness = after_first_death();
    let pod = harness.start_pod("n1");
    pod.ready = false;
    harness.run(55 * SECOND);
    harness.bury("n1");
    harness.run(5 * MINUTE);
    let pod = &harness.api.pods[&uid("n1-gpu-0")];
    assert!(
        pod.marked && pod.handover.is_none() && !pod.terminating,
        "{pod:?}"
    );
    assert!(harness.api.pods[&uid("n1-web-a")].handover.is_some());

    let suspect = "Deployment gpu/web was on n0, n1";
    assert_eq!(harness.suspects(), [suspect]);
    assert!(steps(&harness.stewards[0]).contains(&Step::Spared {
        pod: "gpu/n1-gpu-0".into(),
        reason: format!("its workload may kill its hosts: {suspect}"),
    }));
    let notes = harness.writes.iter().filter_map(|(.., call)| match call {
        Call::Event { reason, note, .. } if *reason == "WorkloadSuspect" => Some(note),
        _ => None,
    });
    assert!(matches!(&notes.collect::<Vec<_>>()[..], [note] if note.ends_with(suspect)));
}

#[test]
fn deployment_is_one_workload_through_its_rollouts() {
    let mut harness = RemediationHarness::new(30, 3, Mode::Enforce);
    harness.run(ms(100));
    for (node, hash) in [("n0", "aaa"), ("n1", "bbb")] {
        let pod = harness.start_pod(node);
        pod.labels.insert("pod-template-hash".into(), hash.into());
        pod.owner.as_mut().unwrap().name = format!("we\"b-{hash}");
        harness.bury(node);
    }
    assert_eq!(harness.suspects(), ["Deployment gpu/we_b was on n0, n1"]);
}

#[test]
fn time_counts_from_the_binding() {
    let mut harness = after_first_death();
    harness.start_pod("n1").bound_ms += 600_000;
    harness.run(10 * MINUTE + SECOND);
    harness.bury("n1");
    assert!(!harness.is_moved("n1"));
}

#[test]
#[ignore = "required: .ci/run"]
fn later_deaths_must_happen_twice_in_a_row() {
    let mut harness = after_first_death();
    assert!(harness.visit("n1", 65 * SECOND));
    assert!(harness.visit("n2", 16 * MINUTE), "the row has ended");
    assert!(harness.visit("n3", 14 * MINUTE));
    assert!(!harness.visit("n4", 14 * MINUTE));
}

#[test]
fn pod_that_the_stewards_did_not_cause_makes_no_suspect() {
    let mut harness = after_first_death();
    harness.run(5 * MINUTE);
    assert!(harness.visit("n1", SECOND));
}

#[test]
#[ignore = "required: .ci/run"]
fn suspicion_holds_young_pods_for_an_hour() {
    let mut harness = after_first_death();
    assert!(!harness.visit("n1", SECOND));
    harness.run(6 * MINUTE);
    assert!(!harness.visit("n2", 14 * MINUTE));
    assert!(harness.visit("n3", 16 * MINUTE), "an old pod moves as usual");
    harness.run(22 * MINUTE);
    assert!(!harness.visit("n4", MINUTE));
    assert_eq!(
        harness.suspects(),
        ["Deployment gpu/web was on n0, n1, n2, n3, n4"]
    );
    assert!(harness.visit("n5", MINUTE));
    assert_eq!(harness.suspects(), [""; 0]);
}

#[test]
fn annotation_overrides_the_suspicion() {
    let mut harness = after_first_death();
    assert!(!harness.visit("n1", SECOND));
    harness.start_pod("n2").is_never_suspect = true;
    harness.bury("n2");
    assert!(harness.is_moved("n2"));
}

#[test]
fn drill_does_not_count() {
    let mut harness = after_first_death();
    let now_ms = WALL.ms_of(harness.now);
    harness.api.update_node("n1", |node| node.drill_ms = Some(now_ms));
    harness.show_changes();
    assert!(harness.visit("n1", SECOND));
}

#[test]
fn hosts_that_fall_silent_together_count_only_if_that_repeats() {
    let mut harness = after_first_death();
    for (nodes, is_moved) in [(["n1", "n2"], true), (["n3", "n4"], false)] {
        for node in nodes {
            harness.start_pod(node);
        }
        harness.run(10 * SECOND);
        for node in nodes {
            harness.verdict(node, Verdict::Dead, None);
        }
        harness.run(2 * SECOND);
        assert_eq!(nodes.map(|node| harness.is_moved(node)), [is_moved; 2]);
    }
}

#[test]
fn host_that_is_heard_again_counts_only_after_a_reboot() {
    for has_rebooted in [false, true] {
        let mut harness = after_first_death();
        assert!(!harness.visit("n1", SECOND));
        harness.verdict("n1", Verdict::Partial, None);
        harness.run(SECOND);
        assert_eq!(harness.suspects().len(), 1);
        if has_rebooted {
            let now = harness.now;
            harness.judge(&changed("n1", BootId(2), Verdict::Alive, Causes::NONE, None, now));
        } else {
            harness.verdict("n1", Verdict::Alive, None);
        }
        harness.run(2 * SECOND);
        assert_eq!(harness.suspects().len(), usize::from(has_rebooted));
        let writes = harness.count("ledger");
        harness.run(MINUTE);
        assert_eq!(harness.count("ledger"), writes, "the history is saved");
    }
}

#[test]
fn new_stewards_know_the_moves_and_the_suspects() {
    let mut harness = after_first_death();
    for node in ["n1", "n2"] {
        for steward in &mut harness.stewards {
            steward.alive = false;
        }
        harness.add_steward();
        harness.start_pod(node);
        harness.run(SECOND);
        harness.bury(node);
        harness.run(20 * SECOND);
        let pod = &harness.api.pods[&uid(&format!("{node}-gpu-0"))];
        assert!(pod.marked && pod.handover.is_none(), "{pod:?}");
    }
}

#[test]
fn paused_stewards_write_no_history() {
    let mut harness = after_first_death();
    harness.show(&ApiEvent::Paused(Some("true".into())));
    harness.run(SECOND);
    let ledger = harness.api.ledger.clone();
    harness.visit("n1", SECOND);
    assert_eq!((&harness.api.ledger, harness.suspects()), (&ledger, vec![]));
}

#[test]
fn invalid_history_causes_one_alarm_and_stops_no_move() {
    let mut harness = RemediationHarness::new(30, 0, Mode::Enforce);
    harness.api.ledger.history = Some("{".into());
    harness.add_steward();
    assert!(harness.visit("n0", SECOND));
    assert!(!harness.visit("n1", SECOND));
    assert!(matches!(&harness.stewards[0].alarms[..], [alarm] if alarm.contains("\"workloads\"")));
}

#[test]
fn planned_end_of_a_node_blames_no_workload() {
    type Plan = fn(&mut RemediationHarness);
    let plans: [(Plan, bool); 3] = [
        (|harness| harness.taint_for_removal("n1"), false),
        (|harness| harness.verdict("n1", Verdict::Leaving, None), false),
        (
            |harness| harness.change_node("n1", |node| node.is_cordoned = true),
            true,
        ),
    ];
    for (nth, (plan, is_blamed)) in plans.into_iter().enumerate() {
        let mut harness = after_first_death();
        harness.start_pod("n1");
        plan(&mut harness);
        harness.run(SECOND);
        harness.bury("n1");
        assert_eq!(
            (harness.is_moved("n1"), harness.suspects().len()),
            (!is_blamed, is_blamed.into()),
            "{nth}"
        );
    }
}
