use super::{Facts, Level, assert_problem, problems};
use detector_core::gate::GateStatus;
use detector_core::names;

/// Gives `n0` a gate, and this zone.
fn opt_in(facts: &mut Facts, zone: Option<&str>) {
    let labels = &mut facts.nodes.first_mut().unwrap().metadata.labels;
    labels.insert(names::GATE.to_owned(), "on".to_owned());
    labels.extend(zone.map(|zone| ("topology.kubernetes.io/zone".to_owned(), zone.to_owned())));
    let mesh = facts.mesh.as_mut().unwrap();
    mesh.nodes.get_mut("n0").unwrap().gate = Some(GateStatus::default());
}

#[test]
fn gate_needs_a_zone() {
    assert_eq!(problems(|facts| opt_in(facts, Some("rack-1"))), []);
    for zone in [None, Some("")] {
        assert_problem("gate", Level::Degraded, "no zone on n0:", |facts| {
            opt_in(facts, zone);
        });
    }
}
