//! The three dry runs, on a node whose death has every effect: writes, lists for the agents, and a gate.

use std::collections::BTreeSet;

use super::gate::gated;
use super::{SHARES, objects, out_of_service};
use crate::model::api::ApiEvent;
use crate::tests::rejections::told;
use crate::tests::resets::ADMIN_PORT;
use crate::tests::world::{RemediationHarness, kind, ms, uid};
use detector_core::judge::JudgeRequest;
use detector_core::message::refusal_list::ListKind;
use detector_core::mode::Mode;

/// Begins or ends a dry run.
type Switch = fn(&mut RemediationHarness, bool);

const PAUSE: Switch = |harness, is_on| harness.show(&ApiEvent::Paused(is_on.then(|| "true".into())));
const SCOPE: Switch = |harness, is_on| harness.change_n0(|node| node.is_observed = is_on);
const NOTHING: Switch = |_, _| {};

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Effect {
    Write,
    List(ListKind),
    ArmedGate,
    Votes,
}

const ALL: [Effect; 6] = [
    Effect::Write,
    Effect::List(ListKind::Reject),
    Effect::List(ListKind::Redraw),
    Effect::List(ListKind::Reset),
    Effect::ArmedGate,
    Effect::Votes,
];

fn effects(harness: &RemediationHarness) -> Vec<Effect> {
    let asks = harness.stewards.iter().flat_map(|steward| &steward.asks);
    let asked = asks.filter_map(|ask| match ask {
        JudgeRequest::SendRefusalList { kind, .. } => Some(Effect::List(*kind)),
        JudgeRequest::SendGateNotices(notices) => {
            (notices[0].1.mode == Mode::Enforce).then_some(Effect::ArmedGate)
        }
        JudgeRequest::ProveGate { .. } => Some(Effect::Votes),
        _ => None,
    });
    let written = harness.writes.first().map(|_| Effect::Write);
    Vec::from_iter(BTreeSet::from_iter(asked.chain(written)))
}

/// `n0` has been dead for 15 s, and the switch was on before.
fn after_death(harness: RemediationHarness, switch: Switch) -> RemediationHarness {
    let mut harness = harness.start();
    harness.address_endpoints();
    switch(&mut harness, true);
    harness.run(ms(5));
    harness
        .stewards
        .iter_mut()
        .for_each(|steward| steward.asks.clear());
    harness.kill_for(ms(15_000));
    harness
}

#[test]
fn each_dry_run_records_the_same_writes_and_has_no_effect() {
    let real = after_death(gated(SHARES, Mode::Enforce), NOTHING);
    assert_eq!(effects(&real), ALL);
    // A node outside the scope has no write of the ledger to itself.
    let kinds =
        |all: Vec<&'static str>| BTreeSet::from_iter(all.into_iter().filter(|kind| *kind != "ledger"));
    for (mode, switch) in [
        (Mode::Observe, NOTHING),
        (Mode::Enforce, PAUSE),
        (Mode::Enforce, SCOPE),
    ] {
        let dry = after_death(gated(SHARES, mode), switch);
        assert_eq!(effects(&dry), []);
        let recorded = dry.stewards[0].dry_runs.iter().filter_map(|(_, call)| kind(call));
        assert_eq!(kinds(recorded.collect()), kinds(real.kinds()));
    }
}

#[test]
fn all_is_done_from_the_beginning_when_a_dry_run_ends() {
    let real = after_death(gated(SHARES, Mode::Enforce), NOTHING);
    for switch in [PAUSE, SCOPE] {
        let mut harness = after_death(gated(SHARES, Mode::Enforce), switch);
        switch(&mut harness, false);
        harness.run(ms(15_000));
        assert_eq!(
            (effects(&harness), harness.forcing()),
            (ALL.into(), real.forcing())
        );
    }
}

#[test]
fn withheld_fence_and_votes_force_no_pod() {
    for switch in [PAUSE, SCOPE] {
        let mut harness = after_death(gated(SHARES, Mode::Enforce), switch);
        harness.guards_vote = false;
        switch(&mut harness, false);
        harness.run(ms(30_000));
        assert_eq!(harness.forcing(), ["ask"]);
    }
}

/// Without our taint on the Node, a late watch can make an old taint look new.
#[test]
fn withheld_taint_orders_no_proof_off() {
    for switch in [PAUSE, SCOPE] {
        let mut harness = after_death(objects(SHARES, Mode::Enforce), switch);
        harness.change_n0(|node| node.taints.push(out_of_service("NoSchedule")));
        harness.run(ms(5_000));
        let mut recorded = harness.stewards[0].dry_runs.iter();
        assert!(recorded.any(|(_, call)| kind(call) == Some("commit")));
        switch(&mut harness, false);
        harness.run(ms(30_000));
        assert_eq!(harness.forcing(), [""; 0]);
        assert!(harness.missing().contains("set it anew"));
    }
}

#[test]
fn proof_off_behind_a_real_taint_outlasts_a_pause() {
    let mut harness = objects(SHARES, Mode::Enforce).start();
    harness.kill_for(ms(1_000));
    PAUSE(&mut harness, true);
    harness.change_n0(|node| node.taints.push(out_of_service("NoSchedule")));
    harness.run(ms(10_000));
    assert!(harness.has_pod("db"));
    PAUSE(&mut harness, false);
    harness.run(ms(10_000));
    assert!(!harness.has_pod("db"));
}

#[test]
fn withheld_handover_ends_no_connection() {
    for switch in [PAUSE, SCOPE] {
        let mut harness = after_death(objects(SHARES, Mode::Enforce), switch);
        harness
            .api
            .pods
            .get_mut(&uid("n0-web-a"))
            .unwrap()
            .moves_with_volumes = Some(false);
        for pod in harness.api.pods.values_mut() {
            pod.ports = vec![ADMIN_PORT];
        }
        switch(&mut harness, false);
        harness.run(ms(15_000));
        let ends = told(&harness, 0).unwrap().into_iter().map(|(_, ends)| ends);
        assert_eq!(Vec::from_iter(ends), [false, true]);
    }
}
