use super::{check, describe, describe_evacuation, has_result, is_back, is_of_drill, too_short};
use crate::read::incident_list::tests::with_defaults;
use crate::read::installation::Installation;
use crate::tests::fixture::{WRITTEN_MS, mesh};
use crate::tests::manual::assert_shown;
use detector_controller::node_incident::{NodeIncident, SickReport};
use detector_core::mesh_status::MeshStatus;
use detector_core::mode::Mode;
use detector_core::verdict::{Cause, Causes, Hold, Verdict};

fn refusal(change: impl FnOnce(&mut MeshStatus)) -> Option<String> {
    let installation = Installation {
        has_incidents: true,
        ..Installation::default()
    };
    let mut mesh = mesh(3);
    change(&mut mesh);
    check("n1", true, &installation, Some(mesh), WRITTEN_MS + 9_000).err()
}

#[test]
fn faked_sickness_fails_if_the_stewards_have_not_begun_or_have_stopped() {
    let error = |report| describe_evacuation("n", "link", report).unwrap_err().to_string();
    assert!(error(None).ends_with("must list the cause link"));
    let stopped = NodeIncident {
        sick: Some(SickReport {
            stopped: Some("it spreads".to_owned()),
            ..SickReport::default()
        }),
        ..NodeIncident::default()
    };
    assert!(error(Some(&stopped)).ends_with("of n: it spreads"));
}

#[test]
fn drill_needs_a_healthy_node_and_stewards() {
    assert_eq!(refusal(|_| ()), None);
    let degraded = refusal(|mesh| {
        let node = mesh.nodes.get_mut("n1").unwrap();
        (node.verdict, node.causes) = (Verdict::Degraded, Causes::NONE.with(Cause::Kubelet));
    });
    assert_eq!(
        degraded.as_deref(),
        Some("it is Degraded, not Alive: the kubelet is down")
    );
    let held = refusal(|mesh| mesh.hold = Some(Hold::Storm)).unwrap();
    assert!(held.contains("on hold"), "{held}");
    let stale = refusal(|mesh| mesh.written_ms -= 60_000).unwrap();
    assert!(stale.contains("no steward works"), "{stale}");
    assert_eq!(refusal(|mesh| mesh.members = 2), None);
    let few = refusal(|mesh| mesh.members = 1).unwrap();
    assert!(few.contains("no other member"), "{few}");
}

#[test]
fn healthy_node_may_be_left_out_of_a_large_state() {
    let without = |omitted| {
        refusal(|mesh| {
            mesh.nodes.remove("n1");
            mesh.omitted_nodes = omitted;
        })
    };
    assert_eq!(without(1), None);
    assert!(without(0).unwrap().contains("no verdict yet"));
}

#[test]
fn node_without_agent_is_refused() {
    let refused = check("n1", false, &Installation::default(), Some(mesh(3)), WRITTEN_MS);
    assert_eq!(
        refused.err().as_deref(),
        Some("it has no agent, so nobody observes it")
    );
}

#[test]
fn report_of_this_drill_is_found_and_described() {
    let mut report = NodeIncident {
        node: "n1".to_owned(),
        started_ms: WRITTEN_MS,
        detected_ms: Some(142),
        mode: Some(Mode::Observe),
        pods_moved: 4,
        drill: true,
        ..NodeIncident::default()
    };
    assert_eq!(
        describe("n1", &report),
        "n1 was declared dead 142 ms after its first lost probe, and 4 pods would have been moved\n"
    );
    report.pods_moved = 1;
    assert!(describe("n1", &report).ends_with(", and 1 pod would have been moved\n"));
    report.mode = Some(Mode::Enforce);
    assert!(describe("n1", &report).ends_with(", and 1 pod was moved so far\n"));
    assert!(is_of_drill(&report, "n1", WRITTEN_MS + 1_000));
    assert!(!is_of_drill(&report, "n2", WRITTEN_MS));
    assert!(
        !is_of_drill(&report, "n1", WRITTEN_MS + 60_000),
        "an earlier drill"
    );
    report.drill = false;
    assert!(!is_of_drill(&report, "n1", WRITTEN_MS), "a real death");
}

#[test]
fn only_a_newer_state_shows_the_return() {
    let mut mesh = mesh(3);
    assert!(!is_back(&mesh, "n1", WRITTEN_MS));
    assert!(is_back(&mesh, "n1", WRITTEN_MS - 1));
    mesh.nodes.get_mut("n1").unwrap().verdict = Verdict::Partial;
    assert!(!is_back(&mesh, "n1", WRITTEN_MS - 1));
}

#[test]
fn manual_shows_a_drill_in_mode_observe() {
    let mut incidents = with_defaults().incidents.into_iter();
    let found = incidents.find(|incident| incident.report.node == "node-2");
    assert_shown("drill", &describe("node-2", &found.unwrap().report));
}

#[test]
fn drill_below_move_after_is_announced_and_ends_as_a_pause() {
    let note = |move_after_ms| {
        too_short(
            "n1",
            5,
            &MeshStatus {
                move_after_ms,
                ..mesh(3)
            },
        )
    };
    assert_eq!((note(None), note(Some(1_000))), (None, None));
    assert!(note(Some(5_000)).unwrap().contains("may be too short"));
    assert!(note(Some(8_000)).unwrap().contains("is too short to move pods"));
    let mut report = NodeIncident {
        verdict: Some(Verdict::Dead),
        ..NodeIncident::default()
    };
    assert!(!has_result(&report), "its pods may still move");
    (report.heard_again_ms, report.short_pause) = (Some(5_000), Some(true));
    assert!(has_result(&report) && describe("n1", &report).ends_with("a pause that moved nothing\n"));
}

#[test]
fn each_move_after_has_commands_that_move_pods() {
    for wait_ms in (5_000..=60_000).step_by(500) {
        let mesh = MeshStatus {
            move_after_ms: Some(wait_ms),
            ..mesh(3)
        };
        let note = too_short("n1", 5, &mesh).unwrap();
        let values = note.split("move-after=").skip(1);
        let values = Vec::from_iter(
            values.map(|rest| rest.split_whitespace().next().unwrap().parse::<f64>().unwrap()),
        );
        let wait_s = wait_ms as f64 / 1e3;
        assert!(values.last().is_none_or(|restored| *restored == wait_s), "{note}");
        assert_eq!(values.is_empty(), wait_ms <= 28_000, "{note}");

        let drill = note
            .lines()
            .find_map(|line| line.strip_prefix("  kubectl detector "));
        let options = super::command()
            .try_get_matches_from(drill.unwrap().split(' '))
            .unwrap();
        let seconds = *options.get_one::<u64>("seconds").unwrap();
        assert!(
            seconds as f64 >= values.first().unwrap_or(&wait_s) + 2.0,
            "{note}"
        );
    }
}
