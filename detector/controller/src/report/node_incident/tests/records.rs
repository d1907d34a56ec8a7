//! How the records of one steward become an object.

use super::*;
use crate::report::node_incident::draft::object_name;
use crate::report::node_incident::reporter::MAX_OPEN;
use crate::report::node_incident::{MAX_PODS, MAX_STEPS, PodOutcome};
use detector_core::mode::Mode;
use detector_core::verdict::Hold;

fn spared(pod: &str) -> Step {
    Step::Spared {
        pod: pod.to_owned(),
        reason: "it belongs to a StatefulSet".to_owned(),
    }
}

#[test]
fn pod_whose_delete_has_waited_counts_from_its_delete() {
    let mut world = World::new();
    world.steward.death(false, &[]);
    world.steward.record(161, spared("shop/a"));
    assert_eq!(world.written(WRITE_MS).unwrap().pods["shop/a"].decided_ms, 161);
    world
        .steward
        .record(10_200, decided(WriteKind::Delete, "shop/a", false));
    let pod = &world.written(10_200).unwrap().pods["shop/a"];
    assert_eq!(
        (pod.outcome, pod.decided_ms, &pod.why),
        (PodOutcome::Deleted, 10_200, &None)
    );
}

#[test]
fn death_is_reported_with_its_pods_and_counts_from_the_first_lost_probe() {
    let mut world = World::new();
    world.steward.death(true, &["shop/a", "shop/b"]);
    world.steward.record(160, written(WriteKind::HandOver, "shop/a"));
    world.steward.record(161, spared("shop/db"));
    world.steward.record(162, decided(WriteKind::Event, "a", true));
    assert_eq!(world.written(WRITE_MS - 1), None);
    assert_eq!(world.steward.reporter.poll_timeout(), at(WRITE_MS));
    let report = world.written(WRITE_MS).unwrap();
    assert_eq!(report.verdict, Some(Verdict::Dead));
    assert_eq!(report.mode, Some(Mode::Enforce));
    assert_eq!(report.detected_ms, Some(DEAD_MS));
    assert_eq!((report.started_ms, report.pods_moved), (START_MS, 1));
    let pods = report.pods.iter();
    let pods: Vec<_> = pods
        .map(|(name, pod)| (name.as_str(), pod.outcome, pod.written_ms))
        .collect();
    assert_eq!(
        pods,
        [
            ("shop/a", PodOutcome::Moved, Some(160)),
            ("shop/b", PodOutcome::Moved, None),
            ("shop/db", PodOutcome::Stayed, None),
        ]
    );
    assert_eq!(
        times(&report),
        [77, DEAD_MS, 140],
        "steps of single pods and Events are not in the timeline"
    );
    assert_eq!(world.written(10_000), None, "nothing has changed");
}

#[test]
fn suspicion_without_verdict_is_not_reported() {
    let mut world = World::new();
    world.steward.record(0, Step::Suspected);
    world.steward.record(100, verdict(Verdict::Partial));
    assert_eq!(world.written(30_000), None);
    world.steward.record(30_000, Step::Held { hold: Hold::Storm });
    assert_eq!(
        times(&world.written(30_500).unwrap()),
        [0, 100, 30_000],
        "a hold is worth a report"
    );
}

#[test]
fn earlier_suspicion_is_no_part_of_a_death_and_one_with_another_id_is() {
    let mut world = World::new();
    world.steward.record(0, Step::Suspected);
    world.steward.record(30_070, Step::Suspected);
    world.steward.incident = 2;
    world
        .steward
        .record(30_130, verdict_after(Verdict::Dead, Some(130)));
    let report = world.written(31_000).unwrap();
    assert_eq!(
        (report.started_ms, times(&report)),
        (START_MS + 30_000, vec![70, 130])
    );
}

#[test]
fn only_the_first_steward_or_the_acting_one_reports() {
    let mut world = World::new();
    world.steward.is_first = false;
    world.steward.death(false, &["shop/a"]);
    assert_eq!(world.written(10_000), None);
    assert_eq!(world.steward.reads, []);
    world
        .steward
        .record(10_000, decided(WriteKind::Taint, "node-1", true));
    assert!(
        world.written(10_000).is_some(),
        "it has taken the remediation over"
    );
}

#[test]
fn same_boot_after_a_death_is_a_mistake_and_a_new_boot_is_not() {
    for (boot, is_mistaken) in [(1, true), (2, false)] {
        let mut world = World::new();
        world.steward.death(true, &[]);
        world.steward.see_return(boot, 900);
        let report = world.written(10_000).unwrap();
        assert_eq!((report.mistaken, report.heard_again_ms), (is_mistaken, Some(900)));
        assert_eq!(report.verdict, Some(Verdict::Dead));
    }
}

#[test]
fn packet_of_a_new_boot_can_arrive_before_its_id() {
    for (known_ms, is_mistaken) in [(40_009, false), (100_000, true)] {
        let mut world = World::new();
        world.steward.death(true, &[]);
        world.steward.record(40_000, verdict(Verdict::Partial));
        assert!(world.written(40_000).unwrap().mistaken);
        world.steward.boot = 2;
        world.steward.record(known_ms, verdict(Verdict::Unknown));
        assert_eq!(
            world.written(100_000).unwrap().mistaken,
            is_mistaken,
            "{known_ms}"
        );
    }
}

#[test]
fn verdict_that_is_withdrawn_during_one_silence_is_no_return() {
    let mut world = World::new();
    world.steward.death(true, &[]);
    world.steward.record(562, Step::Revoked);
    world
        .steward
        .record(562, verdict_after(Verdict::Partial, Some(562)));
    let report = world.written(1_000).unwrap();
    assert_eq!((report.heard_again_ms, report.mistaken), (None, false));
    world.steward.incident = 2;
    world.steward.see_death(0, 3_000);
    world.steward.see_return(2, 78_000);
    let report = world.written(78_000).unwrap();
    assert_eq!(
        (report.heard_again_ms, report.mistaken, world.objects.len()),
        (Some(78_000), false, 1)
    );
}

#[test]
fn silent_host_that_says_it_lives_is_heard() {
    let mut world = World::new();
    world.steward.death(true, &[]);
    world.steward.record(2_000, Step::Revoked);
    world
        .steward
        .record(2_001, verdict_after(Verdict::Partial, Some(2_001)));
    let report = world.written(3_000).unwrap();
    assert_eq!((report.heard_again_ms, report.mistaken), (Some(2_000), true));
}

#[test]
fn end_stays_after_the_last_write() {
    let mut world = World::new();
    world.steward.death(true, &[]);
    world.steward.record(6_000, Step::Closed);
    world
        .steward
        .record(6_001, decided(WriteKind::Ledger, "ledger", true));
    assert_eq!(world.written(10_000).unwrap().ended_ms, Some(6_000));
    world.steward.record(60_000, verdict(Verdict::Dead));
    assert_eq!(world.written(60_000).unwrap().ended_ms, None, "it died again");
}

#[test]
fn silence_in_a_drill_is_named() {
    let mut world = World::new();
    world.steward.reporter.handle_drill("node-1", None, at(10_000));
    world.steward.death(false, &[]);
    (world.steward.node, world.steward.incident) = ("node-2".to_owned(), 2);
    world.steward.see_death(0, DEAD_MS);
    world.written(WRITE_MS);
    let drills: Vec<bool> = world.objects.iter().map(|object| object.report.drill).collect();
    assert_eq!(drills, [true, false], "another node died at the same time");
}

#[test]
fn refused_write_is_repeated_later_and_after_the_others() {
    let mut steward = Steward::new(true);
    for node in ["node-1", "node-2"] {
        steward.node = node.to_owned();
        steward.record(0, verdict(Verdict::Leaving));
    }
    let mut reporter = steward.reporter;
    let name = |command| match command {
        Some(ReportCommand::Write(draft)) => Some(draft.new_name),
        _ => None,
    };
    assert_eq!(name(reporter.poll(at(600))).unwrap(), "node-1.0000000000000001");
    assert_eq!(reporter.poll(at(700)), None, "one write at a time");
    reporter.handle_failed_write(at(700));
    assert_eq!(
        (reporter.poll(at(5_699)), reporter.poll_timeout()),
        (None, at(5_700))
    );
    assert_eq!(name(reporter.poll(at(5_700))).unwrap(), "node-2.0000000000000001");
    reporter.handle_written(None, at(5_700));
    assert_eq!(name(reporter.poll(at(5_700))).unwrap(), "node-1.0000000000000001");
}

#[test]
fn repeated_writes_are_counted_and_objects_are_written_ever_more_rarely() {
    let mut world = World::new();
    world.steward.death(true, &["shop/a"]);
    let mut write_times = Vec::new();
    for round in 1..=200 {
        let ms = round * 100 + 100;
        for (kind, object) in [(WriteKind::Taint, "node-1"), (WriteKind::HandOver, "shop/a")] {
            world
                .steward
                .record(ms, failed(kind, object, &format!("error {round}")));
            world.steward.record(ms, decided(kind, object, true));
        }
        write_times.extend(world.written(ms).map(|_| ms));
    }
    assert_eq!(write_times, [700, 1_700, 3_700, 7_700, 12_700, 17_700]);
    world
        .steward
        .record(20_200, failed(WriteKind::HandOver, "shop/a", "cancelled"));
    let report = world.written(30_000).unwrap();
    let [_, _, requests, failures] = report.timeline.as_slice() else {
        panic!("{:?}", report.timeline);
    };
    assert_eq!(
        (requests.at_ms, requests.repeats, requests.last_ms),
        (140, 200, Some(20_100))
    );
    assert_eq!(
        (failures.repeats, &failures.step),
        (199, &failed(WriteKind::Taint, "node-1", "error 200"))
    );
    let pod = &report.pods["shop/a"];
    assert_eq!((pod.repeats, pod.why.as_deref()), (200, Some("error 200")));
}

#[test]
fn stall_has_its_start_its_last_error_and_its_end() {
    let mut world = World::new();
    world.steward.death(true, &[]);
    for (ms, reason) in [(10_000, Some("first")), (20_000, Some("second")), (30_000, None)] {
        let (write, reason) = (WriteKind::HandOver, reason.map(str::to_owned));
        world.steward.record(ms, Step::Stalled { write, reason });
        world.written(ms).unwrap();
    }
    let stall = &world.objects[0].report.stalls["hand_over"];
    assert_eq!(
        (stall.since_ms, stall.reason.as_str(), stall.until_ms),
        (10_000, "second", Some(30_000))
    );
}

/// The same as [`check_pods`], with the time of each pod's eviction.
fn check(world: &mut World, ms: u64, pods: &[(&str, Option<u64>)], not_ready_ms: Option<u64>) -> bool {
    let pod = |(name, evicted_ms): &(&str, Option<u64>)| {
        let name = name.strip_prefix("shop/").unwrap();
        Pod {
            terminating: evicted_ms.is_some(),
            is_evicted: evicted_ms.is_some(),
            deleted_ms: evicted_ms.map(|ms| START_MS + ms),
            ..pod_of(("ReplicaSet", "web"), name, "node-1", 0, PodPhase::Ready(0))
        }
    };
    check_pods(world, ms, &Vec::from_iter(pods.iter().map(pod)), not_ready_ms)
}

/// Answers the reads until one asks what Kubernetes has done. Returns whether there was one.
fn check_pods(world: &mut World, ms: u64, pods: &[Pod], not_ready_ms: Option<u64>) -> bool {
    loop {
        world.written(ms);
        let Some((id, reads)) = world.steward.reads.last() else {
            return false;
        };
        if *reads == [Read::node("node-1"), Read::pods_on("node-1")] {
            break;
        }
        world.steward.answer(*id, ms, []);
        world.steward.reads.pop();
    }
    let node = Node {
        not_ready_ms: not_ready_ms.map(|ms| START_MS + ms),
        ..Node::default()
    };
    world.steward.answer_host(ms, &node, pods, &[]);
    true
}

#[test]
fn observing_steward_notes_what_kubernetes_does_itself() {
    let mut world = World::new();
    world.steward.death(false, &["shop/a", "shop/b"]);
    assert_eq!(world.written(WRITE_MS).unwrap().pods_moved, 2);
    assert!(!check(&mut world, 20_000, &[], None));
    assert!(check(
        &mut world,
        50_000,
        &[("shop/a", Some(50_000)), ("shop/b", None)],
        Some(45_000)
    ));
    let report = world.written(50_000).unwrap();
    assert_eq!(report.kubernetes.unwrap().not_ready_ms, Some(45_000));
    let evicted: Vec<_> = report.pods.values().map(|pod| pod.kubernetes_ms).collect();
    assert_eq!(evicted, [Some(50_000), None]);
    // The second pod does not exist any more.
    assert!(check(&mut world, 70_000, &[], Some(45_000)));
    assert_eq!(
        world.written(70_000).unwrap().pods["shop/b"].kubernetes_ms,
        Some(70_000)
    );
    assert!(!check(&mut world, 300_000, &[], None), "all is known");
    assert_eq!(world.steward.watch.1, [], "nothing was replaced");
}

#[test]
fn scale_down_is_no_eviction_even_if_kubernetes_marks_the_pod_later() {
    let mut world = World::new();
    world.steward.death(false, &["shop/a", "shop/b"]);
    world.written(WRITE_MS).unwrap();
    let deleted = |name: &str, ms: u64, is_evicted: bool| Pod {
        terminating: true,
        deleted_ms: Some(START_MS + ms),
        is_evicted,
        ..pod_of(("ReplicaSet", "web"), name, "node-1", 0, PodPhase::Ready(0))
    };
    let running = pod_of(("ReplicaSet", "web"), "b", "node-1", 0, PodPhase::Ready(0));
    assert!(check_pods(
        &mut world,
        70_000,
        &[deleted("a", 60_000, false), running],
        Some(45_000)
    ));
    let marked = [deleted("a", 60_000, true), deleted("b", 345_000, true)];
    assert!(check_pods(&mut world, 350_000, &marked, Some(45_000)));
    let report = world.written(355_000).unwrap();
    let evicted: Vec<_> = report.pods.values().map(|pod| pod.kubernetes_ms).collect();
    assert_eq!(evicted, [None, Some(345_000)]);
    assert!(check_pods(&mut world, 370_000, &[], Some(45_000)));
    assert_eq!(world.written(375_000), None, "its removal is no eviction either");
}

#[test]
fn last_check_follows_the_return_of_the_host() {
    let mut world = World::new();
    world.steward.death(false, &["shop/a"]);
    world.steward.see_return(2, 10_000);
    assert!(check(&mut world, 10_000, &[("shop/a", Some(9_000))], None));
    assert_eq!(
        world.written(20_000).unwrap().pods["shop/a"].kubernetes_ms,
        Some(9_000)
    );
    assert!(!check(&mut world, 600_000, &[], None), "the host is back");
}

#[test]
fn size_is_bounded_and_the_return_still_fits() {
    let mut world = World::new();
    let names: Vec<String> = (0..MAX_PODS + 7).map(|pod| format!("shop/{pod}")).collect();
    let pods: Vec<&str> = names.iter().chain(&names).map(String::as_str).collect();
    world.steward.death(false, &pods);
    for slice in 0..MAX_STEPS {
        world.steward.record(
            200,
            failed(WriteKind::Slice, &format!("shop/{slice}"), &"ü".repeat(10_000)),
        );
    }
    let report = world.written(10_000).unwrap();
    assert_eq!((report.pods.len(), report.omitted_pods), (MAX_PODS, 7));
    assert_eq!((report.timeline.len(), report.omitted_steps), (MAX_STEPS, 3));
    assert!(serde_json::to_vec(&report).unwrap().len() < 128 * 1024);
    world.steward.see_return(2, 20_000);
    let report = world.written(20_000).unwrap();
    assert_eq!((report.timeline.len(), report.omitted_steps), (MAX_STEPS, 5));
    assert_eq!(report.timeline[MAX_STEPS - 2].step, Step::Revoked);
}

#[test]
fn number_of_incidents_is_bounded_and_they_are_forgotten() {
    let mut world = World::new();
    for node in 0..1_000 {
        world.steward.node = format!("node-{node}");
        world.steward.see_death(0, DEAD_MS);
    }
    world.written(WRITE_MS);
    assert_eq!((world.objects.len(), world.steward.reads.len()), (MAX_OPEN, 4));
    world.written(3_600_000);
    assert_eq!(world.steward.reporter.poll_timeout(), Instant::NEVER);
}

#[test]
fn name_of_the_object_is_valid() {
    let node = format!("{}.-{}", "n".repeat(234), "x".repeat(17));
    assert_eq!(
        object_name(&node, IncidentId(7)),
        format!("{}.0000000000000007", "n".repeat(234))
    );
}

#[test]
fn timeline_shows_the_label_but_no_softened_taint() {
    let mut world = World::new();
    world.steward.death(true, &[]);
    let kinds = [WriteKind::Withdraw, WriteKind::Reinstate, WriteKind::Soften];
    for kind in kinds {
        world.steward.record(160, written(kind, "n1"));
    }
    let timeline = world.written(WRITE_MS).unwrap().timeline;
    let is_shown = |kind| timeline.iter().any(|shown| shown.step == written(kind, "n1"));
    assert_eq!(kinds.map(is_shown), [true, true, false]);
}
