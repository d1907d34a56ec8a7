//! Tests of writes that find another version of their object, also after a restore of the API server from a backup.

use super::world::{RemediationHarness, ms, steps};
use crate::model::incident::Step;
use detector_core::mode::Mode;
use detector_core::verdict::Hold;
use detector_k8s::call::{Call, WriteKind};
use detector_k8s::reply::Outcome;

/// Gives the ledger and all Nodes this version. The watches do not show it.
fn set_versions(harness: &mut RemediationHarness, version: &str) {
    harness.api.ledger.resource_version = version.into();
    for node in harness.api.nodes.values_mut() {
        node.resource_version = version.into();
    }
}

#[test]
fn node_is_remediated_after_a_restore_of_the_api_server() {
    let mut harness = RemediationHarness::new(9, 0, Mode::Enforce);
    set_versions(&mut harness, "1000");
    harness.add_steward();
    harness.run(ms(100));
    set_versions(&mut harness, "10");
    // The watches wait for versions that do not exist yet.
    harness.watches = false;
    harness.kill_node("n0");
    harness.run(ms(10_000));
    assert_eq!(harness.terminating("n0").len(), 2);
    assert!(harness.reads_of_ledger < 5, "{}", harness.reads_of_ledger);
}

#[test]
fn repeated_conflicts_are_followed_by_pauses() {
    type Fault = fn(&Call, usize) -> Option<Outcome>;
    let faults: [(WriteKind, Fault); 2] = [
        (WriteKind::Ledger, |call, _| {
            matches!(call, Call::Ledger { .. }).then_some(Outcome::Conflict)
        }),
        (WriteKind::Taint, |call, _| {
            matches!(call, Call::Taints { .. }).then_some(Outcome::Conflict)
        }),
    ];
    for (kind, fault) in faults {
        let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
        harness.fault = fault;
        harness.kill_node("n0");
        harness.run(ms(10_000));
        let steps = steps(&harness.stewards[0]);
        let tries = steps
            .iter()
            .filter(|step| matches!(step, Step::Decided { write, .. } if *write == kind));
        let tries = tries.count();
        assert!((5..20).contains(&tries), "{kind:?}: {tries} tries");
    }
}

#[test]
fn ledger_that_another_steward_has_written_first_is_no_fault() {
    type Fault = fn(&Call, usize) -> Option<Outcome>;
    let faults: [(Fault, bool); 2] = [
        (
            |call, _| matches!(call, Call::Ledger { .. }).then_some(Outcome::Conflict),
            false,
        ),
        (
            |call, _| matches!(call, Call::Ledger { .. }).then(|| Outcome::GaveUp("503".into())),
            true,
        ),
    ];
    for (fault, is_reported) in faults {
        let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
        harness.fault = fault;
        harness.kill_together(&["n0", "n1"]);
        harness.run(ms(3_000));
        let held = Step::Held { hold: Hold::Ledger };
        assert_eq!(steps(&harness.stewards[0]).contains(&held), is_reported);
    }
}
