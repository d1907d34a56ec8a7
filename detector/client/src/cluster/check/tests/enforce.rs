//! The line `ready to remediate`.

use super::*;
use crate::cluster::score::windows::WEEK_MS;
use detector_core::mode::Mode;
use detector_core::steward::silences::{LongestSilence, WindowAdvice, WindowScore};

/// A cluster that is ready. Its stewards have no `move-after`.
fn ready() -> Facts {
    let mut facts = rehearsal::with_problem(Write::Taint, Fault::Slow, &json!([]));
    let report = &mut facts.rehearsal.as_mut().unwrap().as_mut().unwrap().report;
    report.problems.clear();
    report.writes.insert(Write::Taint, 3);
    facts.mesh.as_mut().unwrap().move_after_ms = None;
    let score = WindowScore {
        window_ms: 120,
        watched_ms: WEEK_MS,
        mistaken_verdicts: 0,
        nodes: BTreeMap::new(),
    };
    facts.window_advice = Some(WindowAdvice {
        since_ms: 0,
        watched_ms: WEEK_MS,
        window_ms: 120,
        resolution_ms: 40,
        longest: None,
        outages: 0,
        safe_window_ms: Some(120),
        windows: vec![score],
    });
    facts
}

/// The line for such a cluster after this change.
fn line(change: impl FnOnce(&mut Facts)) -> Option<Finding> {
    let mut facts = ready();
    change(&mut facts);
    diagnose(&facts)
        .into_iter()
        .find(|finding| finding.check == "ready to remediate")
}

#[test]
fn manual_shows_a_cluster_that_is_ready() {
    assert_shown("check when ready", &render(&diagnose(&ready())));
}

#[test]
fn cluster_is_ready_only_if_nothing_is_missing() {
    assert!(!line(|_| ()).unwrap().pending);
    assert_eq!(
        line(|facts| facts.mesh.as_mut().unwrap().mode = Mode::Enforce),
        None
    );
    fn advice(facts: &mut Facts) -> &mut WindowAdvice {
        facts.window_advice.as_mut().unwrap()
    }
    type Change = fn(&mut Facts);
    let table: [(Change, &str); 9] = [
        (|facts| facts.now_ms += 60_000, "not passed: state of the mesh"),
        (
            |facts| facts.installation.paused = Some("upgrade".to_owned()),
            "the pause switch is on",
        ),
        (|facts| facts.rehearsal = None, "not passed: rehearsal"),
        (
            |facts| facts.policies = Some(BTreeSet::new()),
            "not passed: admission policies",
        ),
        (
            |facts| facts.mesh.as_mut().unwrap().nodes.get_mut("n1").unwrap().verdict = Verdict::Degraded,
            "not Alive: n1",
        ),
        (|facts| facts.window_advice = None, "there is no history"),
        (|facts| advice(facts).safe_window_ms = None, "no window is safe"),
        (
            |facts| advice(facts).safe_window_ms = Some(500),
            "the window must be 500ms",
        ),
        (
            |facts| advice(facts).windows.first_mut().unwrap().watched_ms /= 2,
            "silences were watched for 3 days",
        ),
    ];
    for (change, expected) in table {
        let finding = line(change).unwrap();
        assert!(
            finding.pending && finding.level == Level::Fine && finding.found.starts_with(expected),
            "{finding:?}"
        );
    }
}

#[test]
fn history_is_judged_by_the_longer_of_move_after_and_the_window() {
    for (move_after_ms, length_ms, expected) in [
        (1_000, 500, "all checks pass"),
        (1_000, 501, "move-after must be 2,"),
        (0, 60, "all checks pass"),
        (0, 61, "move-after must be 1,"),
        (20_000, 9_999, "all checks pass"),
    ] {
        let finding = line(|facts| {
            facts.mesh.as_mut().unwrap().move_after_ms = Some(move_after_ms);
            let advice = facts.window_advice.as_mut().unwrap();
            advice.safe_window_ms = None;
            advice.longest = Some(LongestSilence {
                node: None,
                length_ms,
                began_ms: 0,
            });
        });
        assert!(finding.unwrap().found.starts_with(expected), "{length_ms}");
    }
}

#[test]
fn outage_of_a_host_that_came_back_must_be_covered_too() {
    for (move_after_ms, expected) in [(20_000, "move-after must be 40,"), (40_000, "all checks pass")] {
        let finding = line(|facts| {
            facts.mesh.as_mut().unwrap().move_after_ms = Some(move_after_ms);
            facts.longest_outage_ms = 30_000;
        });
        assert!(finding.unwrap().found.starts_with(expected), "{move_after_ms}");
    }
}
