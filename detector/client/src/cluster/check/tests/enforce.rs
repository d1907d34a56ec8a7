//! The line `ready to remediate`.

use super::*;
use detector_core::mode::Mode;

/// A cluster that is ready.
fn ready() -> Facts {
    let mut facts = rehearsal::with_problem(Write::Taint, Fault::Slow, &json!([]));
    let report = &mut facts.rehearsal.as_mut().unwrap().as_mut().unwrap().report;
    report.problems.clear();
    report.writes.insert(Write::Taint, 3);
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
    type Change = fn(&mut Facts);
    let table: [(Change, &str); 5] = [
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
    ];
    for (change, expected) in table {
        let finding = line(change).unwrap();
        assert!(
            finding.pending && finding.level == Level::Fine && finding.found.starts_with(expected),
            "{finding:?}"
        );
    }
}
