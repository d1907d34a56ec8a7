//! The nudges for the replacement of a forced pod.

use super::{DISKS, SHARES, cluster, objects};
use crate::model::api::ApiEvent;
use crate::model::incident::Step;
use crate::tests::world::{RemediationHarness, kind, ms, steps, uid};
use detector_core::mode::Mode;
use detector_k8s::call::Call;
use detector_k8s::objects::Pod;
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

/// Adds a pod with the claim of the database, which waits on `n1`.
fn replace(harness: &mut RemediationHarness) -> &mut Pod {
    let pod = harness.add_pod("n1", "db", "StatefulSet");
    (pod.claims, pod.ready) = (vec!["db".into()], false);
    pod
}

/// The database has just been forced, and its replacement waits.
fn after_move() -> RemediationHarness {
    let mut harness = cluster(DISKS);
    harness.kill_for(ms(3_700));
    assert!(!harness.has_pod("db"));
    replace(&mut harness);
    harness
}

fn lists(harness: &RemediationHarness) -> usize {
    let calls = harness.tries.iter().map(|(.., call)| call);
    calls
        .filter(|call| matches!(call, Call::Read(Read::PendingPods { .. })))
        .count()
}

#[test]
fn waiting_replacement_is_nudged_five_times_by_one_steward() {
    let mut harness = after_move();
    harness.run(ms(120_000));
    let forced = harness.times_of("fail")[0];
    let times = harness.times_of("nudge").into_iter();
    let tenths = times.map(|at| at.saturating_sub(forced).as_millis() / 100);
    assert_eq!(Vec::from_iter(tenths), [10, 25, 45, 75, 115]);
    assert_eq!(lists(&harness), 5);
}

#[test]
fn replacement_is_nudged_only_between_its_binding_and_its_start() {
    let mut harness = after_move();
    let mut run_with = |change: fn(&mut Pod), time| {
        harness.api.update_pod(&uid("n1-db"), change);
        harness.run(ms(time));
        harness.count("nudge")
    };
    assert_eq!(run_with(|pod| pod.node.clear(), 3_000), 0);
    assert_eq!(run_with(|pod| pod.node = "n1".into(), 2_000), 1);
    assert_eq!(run_with(|pod| pod.ready = true, 60_000), 1);
}

#[test]
fn other_pods_are_not_nudged() {
    let changes: [fn(&mut RemediationHarness); 7] = [
        |harness| replace(harness).claims = vec!["other".into()],
        |harness| replace(harness).id.namespace = "other".into(),
        |harness| replace(harness).opted_out = true,
        |harness| replace(harness).terminating = true,
        |harness| replace(harness).node = "n0".into(),
        |harness| harness.change_node("n1", |node| node.is_observed = true),
        |harness| harness.show(&ApiEvent::Paused(Some("true".into()))),
    ];
    for (case, change) in changes.into_iter().enumerate() {
        let mut harness = after_move();
        change(&mut harness);
        harness.run(ms(20_000));
        assert_eq!(harness.count("nudge"), 0, "case {case}");
    }
}

#[test]
fn nothing_is_listed_without_a_real_forced_delete() {
    let mut refusing = cluster(DISKS);
    refusing.fault = |call, _| {
        matches!(call, Call::FailPod { .. } | Call::Force { .. }).then(|| Outcome::Refused("policy".into()))
    };
    for mut harness in [refusing, cluster(SHARES), objects(DISKS, Mode::Observe).start()] {
        replace(&mut harness);
        harness.kill_for(ms(20_000));
        assert_eq!((lists(&harness), harness.count("nudge")), (0, 0));
    }
}

/// The admission policy of 0.5.0 refuses the annotation.
#[test]
fn refused_nudge_is_not_repeated_and_stalls_nothing() {
    let mut harness = after_move();
    harness.fault = |call, _| (kind(call) == Some("nudge")).then(|| Outcome::Refused("policy".into()));
    harness.run(ms(120_000));
    let tries = harness
        .tries
        .iter()
        .filter(|(.., call)| kind(call) == Some("nudge"));
    assert_eq!(tries.count(), 1);
    let steps = steps(&harness.stewards[0]);
    assert!(!steps.iter().any(|step| matches!(step, Step::Stalled { .. })));
}
