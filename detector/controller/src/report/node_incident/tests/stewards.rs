//! One death is one object, whichever stewards come and go.

use super::*;
use crate::report::node_incident::PodOutcome;
use detector_core::verdict::Hold;

/// The objects after the first steward has handed over one pod.
fn first_objects() -> Vec<StoredIncident> {
    let mut world = World::new();
    world.steward.death(true, &["shop/a"]);
    world.steward.record(160, written(WriteKind::HandOver, "shop/a"));
    world.written(WRITE_MS).unwrap();
    world.objects
}

fn only(objects: &[StoredIncident]) -> &NodeIncident {
    assert_eq!(objects.len(), 1, "{objects:#?}");
    &objects[0].report
}

#[test]
fn stewards_that_start_while_the_node_is_dead_continue_its_object() {
    let mut objects = first_objects();
    for (incident, started_ms) in [(2, 30_000), (3, 77_438)] {
        let mut late = Steward::new(true);
        late.incident = incident;
        late.see_death(0, started_ms);
        let reason = "other controller".to_owned();
        late.record(
            started_ms,
            Step::Spared {
                pod: "shop/a".to_owned(),
                reason,
            },
        );
        late.run(&mut objects, started_ms + 500);
        if incident == 3 {
            late.see_return(2, 78_000);
            late.run(&mut objects, 80_000);
        }
    }
    let report = only(&objects);
    assert_eq!((report.started_ms, report.detected_ms), (START_MS, Some(DEAD_MS)));
    assert_eq!((report.heard_again_ms, report.mistaken), (Some(78_000), false));
    assert_eq!(
        (report.pods_moved, report.pods["shop/a"].outcome),
        (1, PodOutcome::Moved)
    );
    assert_eq!(times(report), [77, DEAD_MS, 140, 78_000, 78_000]);
}

#[test]
fn late_steward_without_an_object_dates_the_death_by_its_evidence() {
    let mut world = World::new();
    world.steward.see_death(0, 77_438);
    world.steward.see_return(2, 78_000);
    let report = world.written(80_000).unwrap();
    assert_eq!(
        (report.started_ms, report.heard_again_ms),
        (START_MS, Some(78_000))
    );
}

#[test]
fn late_steward_whose_verdict_is_on_hold_continues_the_object() {
    let mut objects = first_objects();
    let mut late = Steward::new(true);
    late.incident = 2;
    late.record(60_000, Step::Suspected);
    late.record(60_050, Step::Held { hold: Hold::Minority });
    late.record(60_050, verdict_after(Verdict::Partial, Some(60_050)));
    late.run(&mut objects, 61_000);
    late.record(62_000, verdict_after(Verdict::Partial, Some(62_020)));
    late.run(&mut objects, 63_000);
    let mut aligned = only(&objects).clone();
    aligned.count_from_first_loss();
    assert_eq!(aligned.started_ms, START_MS);
    assert_eq!(
        (only(&objects).verdict, only(&objects).heard_again_ms),
        (Some(Verdict::Dead), None)
    );
}

#[test]
fn takeover_keeps_the_writes_of_both_stewards_also_if_their_clocks_differ() {
    for skew_ms in [0, -2_000, 2_000] {
        let mut objects = Vec::new();
        let (mut first, mut second) = (Steward::new(true), Steward::new(false));
        (second.incident, second.skew_ms) = (2, skew_ms);
        first.death(true, &["shop/a", "shop/b"]);
        first.record(160, written(WriteKind::HandOver, "shop/a"));
        second.see_death(0, DEAD_MS + 2);
        first.run(&mut objects, WRITE_MS);
        second.record(3_000, decided(WriteKind::HandOver, "shop/b", true));
        second.record(3_010, written(WriteKind::HandOver, "shop/b"));
        second.run(&mut objects, 3_010);
        first.record(4_000, written(WriteKind::Taint, "node-1"));
        first.run(&mut objects, 4_000);
        let report = only(&objects);
        assert_eq!((report.started_ms, report.pods_moved), (START_MS, 2), "{skew_ms}");
        assert_eq!(times(report), [77, DEAD_MS, 140, 4_000], "{skew_ms}");
    }
}

#[test]
fn objects_that_two_stewards_create_at_once_become_one() {
    let mut objects = first_objects();
    let mut world = World::new();
    world.steward.incident = 2;
    world.steward.see_death(1, DEAD_MS);
    world
        .steward
        .record(200, decided(WriteKind::Slice, "shop/web", true));
    world.written(WRITE_MS).unwrap();
    objects.append(&mut world.objects);
    world.steward.record(6_000, Step::Closed);
    world.steward.run(&mut objects, 6_000);
    assert_eq!(objects[0].name, "node-1.0000000000000001");
    assert_eq!(times(only(&objects)), [77, DEAD_MS, 140, 200, 6_000]);
}

#[test]
fn write_whose_answer_was_lost_can_be_repeated() {
    let mut steward = Steward::new(true);
    steward.death(true, &["shop/a"]);
    steward.record(170, decided(WriteKind::Taint, "node-1", true));
    steward.see_return(1, 400);
    let draft =
        std::iter::from_fn(|| steward.reporter.poll(at(WRITE_MS))).find_map(|command| match command {
            ReportCommand::Write(draft) => Some(draft),
            _ => None,
        });
    let draft = draft.unwrap();
    let first = draft.plan(&[]).unwrap();
    let stored = [StoredIncident {
        name: first.name.to_owned(),
        version: String::new(),
        report: first.report.clone(),
    }];
    assert_eq!(draft.plan(&stored).unwrap().report, first.report);
}

#[test]
fn steward_that_only_sees_the_return_ends_the_object_and_creates_none() {
    for mut objects in [first_objects(), Vec::new()] {
        let stored = objects.len();
        let mut late = Steward::new(false);
        (late.incident, late.boot) = (2, 2);
        late.record(78_000, verdict(Verdict::Alive));
        late.boot = 1;
        late.record(79_000, decided(WriteKind::Untaint, "node-1", true));
        late.record(79_010, Step::Returned);
        late.run(&mut objects, 80_000);
        assert_eq!(objects.len(), stored);
        for StoredIncident { report, .. } in &objects {
            assert_eq!(
                (report.heard_again_ms, report.ended_ms, report.mistaken),
                (Some(78_000), Some(79_010), false)
            );
        }
    }
}

#[test]
fn return_after_hours_reaches_the_object() {
    for (boot, is_mistaken) in [(1, true), (2, false)] {
        let mut world = World::new();
        world.steward.death(true, &[]);
        world.written(WRITE_MS).unwrap();
        world.written(3_600_000);
        world.steward.see_return(boot, 7_200_000);
        world.written(7_201_000).unwrap();
        let report = only(&world.objects);
        assert_eq!(
            (report.heard_again_ms, report.mistaken),
            (Some(7_200_000), is_mistaken)
        );
    }
}

#[test]
fn steward_that_becomes_the_first_writes_what_it_has_seen() {
    let mut objects = first_objects();
    let mut second = Steward::new(false);
    second.see_death(0, DEAD_MS);
    second.see_return(2, 78_000);
    assert!(!second.run(&mut objects, 79_000));
    second.reporter.handle_first();
    second.run(&mut objects, 80_000);
    assert_eq!(only(&objects).heard_again_ms, Some(78_000));
}

#[test]
fn next_death_is_another_object() {
    // The same steward, at once and in the same boot.
    let mut world = World::new();
    world.steward.death(true, &[]);
    world.steward.see_return(1, 400);
    world.steward.incident = 2;
    world.steward.see_death(2_000, 2_130);
    world.written(3_000);
    let heard: Vec<_> = world
        .objects
        .iter()
        .map(|object| object.report.heard_again_ms)
        .collect();
    assert_eq!(heard, [Some(400), None]);
    // No steward has recorded the return in between.
    for (boot, silent_ms) in [(2, 1_000), (1, 600_000)] {
        let mut objects = first_objects();
        let mut other = Steward::new(true);
        (other.incident, other.boot) = (2, boot);
        other.see_death(silent_ms, silent_ms + 130);
        other.run(&mut objects, silent_ms + 1_000);
        assert_eq!(objects.len(), 2, "boot {boot}");
    }
}
