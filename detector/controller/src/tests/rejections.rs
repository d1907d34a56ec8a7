//! Tests of the lists of dead pods that agents get, so that they refuse connections.

use std::net::IpAddr;

use super::judge::{BOOT, changed};
use super::resets::ADMIN_PORT;
use super::world::{RemediationHarness, id, ms, steps, uid};
use crate::model::api::ApiEvent;
use crate::model::incident::Step;
use detector_core::identity::{BootId, IncidentId};
use detector_core::judge::{JudgeEvent, JudgeRequest};
use detector_core::message::refusal_list::{ListKind, RefusalScope, RefusedAddress};
use detector_core::mode::Mode;
use detector_core::pod_ranges::PodRanges;
use detector_core::verdict::{Causes, Verdict};
use detector_k8s::objects::{Endpoint, EndpointSlice};

/// The pods with an address of their own: two that get replacements, one that does not, and one that has opted out.
const PODS: [(&str, u8); 4] = [("web-a", 1), ("web-b", 2), ("db", 3), ("private", 4)];

fn address(last: u8) -> IpAddr {
    IpAddr::from([10, 1, 0, last])
}

fn dead_node(mode: Mode) -> RemediationHarness {
    let mut harness = RemediationHarness::new(9, 2, mode);
    harness.add_pod("n0", "db", "StatefulSet");
    harness.add_pod("n0", "private", "StatefulSet");
    for (name, last) in PODS {
        let pod = harness.api.pods.get_mut(&uid(&format!("n0-{name}"))).unwrap();
        pod.addresses = vec![address(last)];
        pod.ports = vec![ADMIN_PORT];
        pod.opted_out = name == "private";
    }
    harness.run(ms(100));
    harness.kill_node("n0");
    harness
}

/// The last list that this steward has sent: each address, and whether its connections end. None: it has sent no list.
pub(super) fn told(harness: &RemediationHarness, steward: usize) -> Option<Vec<(IpAddr, bool)>> {
    let last = |wanted| {
        let mut asks = harness.stewards[steward].asks.iter().rev();
        asks.find_map(|request| match request {
            JudgeRequest::SendRefusalList { kind, addresses, .. } if *kind == wanted => Some(addresses),
            _ => None,
        })
    };
    let ends = |refused: &RefusedAddress| {
        let port = RefusedAddress::port((refused.address, ADMIN_PORT).into(), RefusalScope::All);
        refused.scope == RefusalScope::All
            || last(ListKind::Reset).is_some_and(|resets| resets.contains(&port))
    };
    let rejected = last(ListKind::Reject)?.iter();
    Some(rejected.map(|refused| (refused.address, ends(refused))).collect())
}

fn count_lists(harness: &RemediationHarness) -> usize {
    let asks = harness.stewards[0].asks.iter();
    asks.filter(|request| {
        matches!(
            request,
            JudgeRequest::SendRefusalList {
                kind: ListKind::Reject,
                ..
            }
        )
    })
    .count()
}

fn list(ends: [bool; 3]) -> Option<Vec<(IpAddr, bool)>> {
    Some((1..).map(address).zip(ends).collect())
}

#[test]
fn connections_are_refused_at_once_and_end_if_no_pod_returns() {
    let mut harness = dead_node(Mode::Enforce);
    harness.run(ms(20));
    assert_eq!(told(&harness, 0), list([false; 3]));
    assert_eq!(told(&harness, 1), list([false; 3]), "so it needs no takeover");
    harness.run(ms(9_900));
    assert_eq!(told(&harness, 0), list([false; 3]));
    harness.run(ms(200));
    assert_eq!(
        told(&harness, 0),
        list([true, true, false]),
        "the database has no replacement"
    );
    harness.lose_node("n0");
    // Further ports wait for the pace of the resets.
    harness.run(ms(250));
    assert_eq!(told(&harness, 0), list([true; 3]));
    let before = count_lists(&harness);
    harness.run(ms(60_000));
    assert_eq!(
        count_lists(&harness),
        before + 6,
        "agents forget the list after a while"
    );
    harness.verdict("n0", Verdict::Alive, None);
    harness.run(ms(1));
    assert_eq!(told(&harness, 0), Some(Vec::new()));
    harness.run(ms(60_000));
    assert_eq!(count_lists(&harness), before + 7);
}

#[test]
fn steward_that_was_paused_sends_no_list_until_its_verdicts_are_new() {
    let mut harness = dead_node(Mode::Enforce);
    harness.run(ms(500));
    let before = count_lists(&harness);
    harness.now = harness.now + ms(20_000);
    harness.run(ms(1_900));
    assert_eq!(count_lists(&harness), before);
    harness.run(ms(200));
    assert_eq!(count_lists(&harness), before + 1);
}

#[test]
fn refusals_end_when_tcp_has_given_up() {
    let mut harness = dead_node(Mode::Enforce);
    harness.run(ms(14 * 60_000));
    assert!(told(&harness, 0).is_some_and(|list| !list.is_empty()));
    harness.run(ms(2 * 60_000));
    assert_eq!(told(&harness, 0), Some(Vec::new()));
}

#[test]
fn observing_steward_only_records_the_refusals() {
    let mut harness = dead_node(Mode::Observe);
    harness.run(ms(2_000));
    assert_eq!(told(&harness, 0), None);
    let step = Step::Connections {
        refused: 3,
        ended: 0,
        ports: None,
        enforced: false,
    };
    assert_eq!(
        steps(&harness.stewards[0])
            .iter()
            .filter(|other| **other == step)
            .count(),
        1
    );
}

#[test]
fn pause_switch_ends_the_refusals() {
    let mut harness = dead_node(Mode::Enforce);
    harness.run(ms(100));
    harness.show(&ApiEvent::Paused(Some("true".into())));
    harness.run(ms(100));
    assert_eq!(told(&harness, 0), Some(Vec::new()));
    harness.show(&ApiEvent::Paused(None));
    harness.run(ms(100));
    assert_eq!(told(&harness, 0), list([false; 3]));
}

#[test]
fn global_address_is_listed_only_inside_the_pod_ranges() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.pod_ranges = PodRanges::parse("2001:db8:1::/48").unwrap();
    let ranged = harness.add_steward();
    let [inside, outside] = [1, 2].map(|net| IpAddr::from([0x2001, 0xdb8, net, 0, 0, 0, 0, 1]));
    let pod = harness.api.pods.get_mut(&uid("n0-web-a")).unwrap();
    pod.addresses = vec![address(1), inside, outside];
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(20));
    assert_eq!(told(&harness, 0), Some(vec![(address(1), false)]));
    assert_eq!(
        told(&harness, ranged),
        Some(vec![(address(1), false), (inside, false)])
    );
}

#[test]
fn address_that_belongs_to_others_is_left_out() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    for (name, last) in [("web-a", 1), ("web-b", 2), ("agent", 3)] {
        let pod = harness.api.pods.get_mut(&uid(&format!("n0-{name}"))).unwrap();
        pod.addresses = vec![address(last)];
    }
    harness.members[5].addresses = vec![address(3)];
    let roster = harness.roster();
    let now = harness.now;
    harness.stewards[0].remediator.set_roster(&roster, now);
    harness.kill_node("n0");
    harness.run(ms(20));
    assert_eq!(told(&harness, 0), list([false; 3]).map(|list| list[..2].to_vec()));
    // A new pod gets the address of a dead one.
    let endpoint = Endpoint {
        node: "n4".into(),
        pod: Some("another".into()),
        addresses: vec![address(1)],
        ready: true,
        serving: true,
        ending: false,
    };
    harness.show(&ApiEvent::Slice(EndpointSlice {
        namespace: "shop".into(),
        name: "other".into(),
        port: None,
        tcp_ports: Vec::new(),
        has_hostnames: false,
        endpoints: vec![None, Some(endpoint)],
        service: String::new(),
    }));
    harness.run(ms(5));
    assert_eq!(told(&harness, 0), Some(vec![(address(2), false)]));
}

/// The node of a dead pod reboots. A suspicion about the next boot starts another remediation, which ends the refusals.
#[test]
fn next_boot_ends_the_refusals() {
    let mut harness = dead_node(Mode::Enforce);
    harness.run(ms(3_000));
    let boot = BootId(BOOT.0 + 1);
    harness.judge(&JudgeEvent::Suspected {
        subject: id("n0"),
        boot,
        incident: IncidentId(0x1d),
        at: harness.now,
    });
    harness.run(ms(5));
    assert_eq!(told(&harness, 0), list([false; 3]));
    let alive = changed("n0", boot, Verdict::Alive, Causes::NONE, None, harness.now);
    harness.judge(&alive);
    harness.run(ms(5));
    assert_eq!(told(&harness, 0), Some(Vec::new()));
}
