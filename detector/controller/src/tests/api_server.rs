//! Tests of the list with the API server of a dead node.

use std::net::SocketAddr;

use super::resets::{Change, DRILL, LARGE_OUTAGE};
use super::world::{RemediationHarness, ms};
use crate::model::api::ApiEvent;
use detector_core::judge::JudgeEvent;
use detector_core::message::refusal_list::RefusalScope::{All, Redraw};
use detector_core::message::refusal_list::{ListKind, RefusedAddress};
use detector_core::mode::Mode;
use detector_core::verdict::Verdict;
use detector_k8s::reply::Outcome;

fn server(node: u8) -> SocketAddr {
    ([10, 0, 0, node], 6443).into()
}

impl RemediationHarness {
    fn show_servers(&mut self, nodes: &[u8]) {
        self.show(&ApiEvent::ApiServers(nodes.iter().copied().map(server).collect()));
    }

    fn listed_after(&mut self, time: u64) -> &[RefusedAddress] {
        self.run(ms(time));
        self.last_list(ListKind::ApiServer)
    }
}

/// One of three API servers dies with `n0` after this change, and the others answer nothing.
fn death_after(change: Change) -> RemediationHarness {
    death_with(false, change)
}

fn death_with(delays_early_ends: bool, change: Change) -> RemediationHarness {
    let mut harness = RemediationHarness::new(9, 0, Mode::Enforce);
    harness.delays_early_ends = delays_early_ends;
    harness.move_after = ms(1_000);
    for (node, member) in (0..).zip(&mut harness.members) {
        member.addresses = vec![server(node).ip()];
    }
    harness.add_steward();
    harness.reserve_n0();
    harness.show_servers(&[0, 1, 2]);
    change(&mut harness);
    harness.run(ms(1_100));
    harness.fault = |_, _| Some(Outcome::GaveUp("timeout".into()));
    harness.kill_node("n0");
    harness
}

#[test]
fn list_needs_no_request_and_lasts_while_the_node_is_dead() {
    let mut harness = death_after(|_| {});
    for (time, scope) in [(1, Redraw), (800, Redraw), (200, All)] {
        assert_eq!(
            harness.listed_after(time),
            [RefusedAddress::port(server(0), scope)]
        );
    }
    harness.show_servers(&[1, 2]);
    for _ in 0..6 {
        harness.stewards[0].asks.clear();
        assert_eq!(
            harness.listed_after(10_000),
            [RefusedAddress::port(server(0), All)]
        );
    }
    harness.verdict("n0", Verdict::Alive, None);
    assert_eq!(harness.listed_after(1), []);
}

#[test]
fn option_end_connections_after_protects_its_streams() {
    let mut harness = death_with(true, |_| {});
    for (time, scope) in [(9_999, Redraw), (2, All)] {
        assert_eq!(
            harness.listed_after(time),
            [RefusedAddress::port(server(0), scope)]
        );
    }
}

#[test]
fn drill_and_large_outage_reset_nothing() {
    for change in [DRILL, LARGE_OUTAGE] {
        assert_eq!(
            death_after(change).listed_after(1_500),
            [RefusedAddress::port(server(0), Redraw)]
        );
    }
}

#[test]
fn last_server_and_protected_nodes_are_never_listed() {
    let stops: [Change; 4] = [
        |harness| harness.show_servers(&[0]),
        |harness| harness.show(&ApiEvent::Paused(Some("true".into()))),
        |harness| harness.change_node("n0", |node| node.spared = Some("protected")),
        |harness| harness.judge(&JudgeEvent::CutOff(true)),
    ];
    for (case, stop) in stops.into_iter().enumerate() {
        assert_eq!(death_after(stop).listed_after(1_500), [], "{case}");
        let mut harness = death_after(|_| {});
        assert_eq!(harness.listed_after(1_500).len(), 1);
        stop(&mut harness);
        assert_eq!(harness.listed_after(20), [], "{case}");
    }
    assert_eq!(
        death_after(|harness| harness.show_servers(&[1, 2])).listed_after(1_500),
        []
    );
    let mut harness = death_after(|harness| harness.show_servers(&[0, 1]));
    harness.kill_node("n1");
    assert_eq!(harness.listed_after(1_500), []);
}
