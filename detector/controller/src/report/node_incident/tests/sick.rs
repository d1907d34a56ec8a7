//! The object of a node that is sick but alive.

use super::*;
use crate::report::node_incident::PodOutcome;
use crate::{Sickness, Stop};

const HOUR_MS: u64 = 3_600_000;

fn sick(stop: Option<Stop>) -> Step {
    Step::Sick {
        cause: Sickness::Link,
        evidence: "a third is lost".to_owned(),
        stop,
    }
}

#[test]
fn evacuation_is_reported_with_its_cause_its_pods_and_its_last_stop() {
    let mut world = World::new();
    world.steward.record(0, sick(Some(Stop::Turn)));
    let report = world.written(500).unwrap().sick.unwrap();
    assert_eq!((&*report.cause, &*report.evidence), ("link", "a third is lost"));
    assert_eq!(report.stopped.as_deref(), Some(Stop::Turn.describe()));

    // The taint of another steward has another id.
    world.steward.incident = 2;
    world.steward.record(2_000, sick(None));
    for (write, pod) in [
        (WriteKind::HandOver, "shop/web"),
        (WriteKind::Evict, "shop/web"),
        (WriteKind::Evict, "shop/db"),
    ] {
        world.steward.record(2_100, decided(write, pod, true));
        world.steward.record(2_110, written(write, pod));
    }
    world.written(3_000).unwrap();
    assert_eq!(world.written(HOUR_MS), None);
    world.steward.record(HOUR_MS, Step::Closed);
    let report = world.written(HOUR_MS).unwrap();
    let outcomes = Vec::from_iter(report.pods.values().map(|pod| pod.outcome));
    assert_eq!(outcomes, [PodOutcome::Deleted, PodOutcome::Moved]);
    assert_eq!((report.pods_moved, report.ended_ms), (2, Some(HOUR_MS)));
    assert_eq!((report.sick.unwrap().stopped, world.objects.len()), (None, 1));

    world.steward.incident = 3;
    world.steward.record(2 * HOUR_MS, sick(None));
    world.written(2 * HOUR_MS + 500).unwrap();
    assert_eq!(world.objects.len(), 2, "the next sickness is another incident");
}

#[test]
fn death_of_a_sick_node_is_an_incident_of_its_own() {
    let mut world = World::new();
    world.steward.record(0, sick(None));
    // Only the second steward has seen the death, so it must not take the stored sickness for it either.
    let mut second = Steward::new(true);
    second.incident = 2;
    world.steward.incident = 2;
    world.written(500).unwrap();
    for steward in [&mut second, &mut world.steward] {
        steward.see_death(1_000, 1_137);
        steward.record(1_150, decided(WriteKind::HandOver, "shop/a", true));
        steward.run(&mut world.objects, 2_000);
    }
    let reports = world.objects.iter().map(|object| &object.report);
    let mut found =
        Vec::from_iter(reports.map(|report| (report.sick.is_some(), report.verdict, report.pods.len())));
    found.sort_unstable();
    assert_eq!(found, [(false, Some(Verdict::Dead), 1), (true, None, 0)]);
}
