//! Tests of the lists for which agents only redraw.

use std::net::IpAddr;

use super::rejections::told;
use super::world::{RemediationHarness, START, id, ms, uid};
use crate::model::api::{ApiEvent, Watch};
use detector_core::caps::Cap;
use detector_core::identity::MemberId;
use detector_core::judge::{Extent, JudgeEvent, JudgeRequest, Roll};
use detector_core::message::refusal_list::ListKind;
use detector_core::mode::Mode;
use detector_core::verdict::Verdict;
use detector_k8s::reply::Outcome;

impl RemediationHarness {
    /// Gives the two endpoints on `n0` addresses, and lets the watches catch up.
    pub(super) fn address_endpoints(&mut self) {
        let slice = self.api.slices.get_mut("shop/web-n0").unwrap();
        for (last, endpoint) in (1..).zip(slice.endpoints.iter_mut().flatten()) {
            endpoint.addresses = vec![IpAddr::from([10, 1, 0, last])];
            let pod = self.api.pods.get_mut(endpoint.pod.as_ref().unwrap()).unwrap();
            pod.addresses.clone_from(&endpoint.addresses);
        }
        let event = ApiEvent::Slice(slice.clone());
        self.show(&event);
        self.run(ms(1_100));
    }

    /// The length of each such list that the first steward has sent.
    pub(super) fn redraws(&self) -> Vec<usize> {
        let lists = self.stewards[0].asks.iter().filter_map(|ask| match ask {
            JudgeRequest::SendRefusalList {
                kind: ListKind::Redraw,
                addresses,
                ..
            } => Some(addresses.len()),
            _ => None,
        });
        lists.collect()
    }
}

/// Lets `n0` die after this change, while the API server answers nothing.
fn death_after(mode: Mode, change: impl FnOnce(&mut RemediationHarness)) -> RemediationHarness {
    let mut harness = RemediationHarness::new(9, 1, mode);
    harness.address_endpoints();
    change(&mut harness);
    harness.fault = |_, _| Some(Outcome::GaveUp("timeout".into()));
    harness.kill_node("n0");
    harness.run(ms(1));
    harness
}

/// The changes that forbid redraws.
const STOPS: [fn(&mut RemediationHarness); 5] = [
    |harness| harness.show(&ApiEvent::Paused(Some("true".into()))),
    |harness| {
        harness.show(&ApiEvent::Namespace {
            name: "shop".into(),
            is_open: false,
        });
    },
    |harness| harness.change_node("n0", |node| node.spared = Some("opted out")),
    |harness| harness.change_node("n0", |node| node.is_observed = true),
    |harness| harness.judge(&JudgeEvent::CutOff(true)),
];

#[test]
fn redraws_need_no_request_and_last_half_a_minute() {
    let mut harness = death_after(Mode::Enforce, |_| {});
    assert_eq!(harness.redraws(), [2]);
    harness.run(ms(29_900));
    assert_eq!((harness.redraws(), told(&harness, 0)), (vec![2], None));
    harness.run(ms(200));
    assert_eq!(harness.redraws(), [2, 0]);
}

#[test]
fn redraws_end_when_the_node_is_heard_and_begin_with_its_next_death() {
    let mut harness = death_after(Mode::Enforce, |_| {});
    harness.verdict("n0", Verdict::Alive, None);
    harness.run(ms(1));
    assert_eq!(harness.redraws(), [2, 0]);
    harness.kill_node("n0");
    harness.run(ms(1));
    assert_eq!(harness.redraws(), [2, 0, 2]);
}

#[test]
fn switches_and_opt_outs_hold_before_and_after_the_death() {
    assert!(death_after(Mode::Observe, |_| {}).redraws().is_empty());
    for (number, stop) in STOPS.into_iter().enumerate() {
        assert!(death_after(Mode::Enforce, stop).redraws().is_empty(), "{number}");
        let mut harness = death_after(Mode::Enforce, |_| {});
        stop(&mut harness);
        harness.run(ms(5));
        assert_eq!(harness.redraws(), [2, 0], "{number}");
    }
}

#[test]
fn each_watch_must_have_been_current_just_before_the_death() {
    for watch in Watch::ALL {
        for (ended_for, expected) in [(4_000, &[2][..]), (5_000, &[])] {
            let harness = death_after(Mode::Enforce, |harness| {
                // The second watch ends at once, because its version has expired.
                for (is_running, time) in [(false, ended_for), (true, 10), (false, 10)] {
                    harness.show(&ApiEvent::Watching { watch, is_running });
                    harness.run(ms(time));
                }
            });
            assert_eq!(harness.redraws(), expected, "{watch:?}");
        }
    }
}

#[test]
fn opt_out_of_a_pod_counts_as_soon_as_it_can_be_read() {
    let mut harness = death_after(Mode::Enforce, |harness| {
        harness.api.pods.get_mut(&uid("n0-web-a")).unwrap().opted_out = true;
    });
    harness.run(ms(8_000));
    assert_eq!(harness.redraws(), [2]);
    harness.fault = |_, _| None;
    harness.run(ms(1_100));
    assert_eq!(harness.redraws(), [2, 1]);
}

#[test]
fn address_stays_without_its_endpoint_until_another_pod_has_it() {
    let mut harness = death_after(Mode::Enforce, |_| {});
    let mut slice = harness.api.slices["shop/web-n0"].clone();
    slice.endpoints.truncate(1);
    let endpoint = slice.endpoints[0].as_mut().unwrap();
    (endpoint.node, endpoint.pod) = ("n1".into(), Some(uid("new")));
    harness.show(&ApiEvent::Slice(slice));
    harness.run(ms(5));
    assert_eq!(harness.redraws(), [2, 1]);
}

#[test]
fn last_endpoints_of_a_service_are_left_out() {
    let harness = death_after(Mode::Enforce, |harness| {
        let mut slice = harness.api.slices["shop/web-n0"].clone();
        slice.service = "single".into();
        harness.show(&ApiEvent::Slice(slice));
    });
    assert!(harness.redraws().is_empty());
}

#[test]
fn only_as_many_nodes_get_a_list_as_a_steward_can_send() {
    for (others, expected) in [(49, &[2][..]), (50, &[])] {
        let mut harness = RemediationHarness::new(2_000, 1, Mode::Enforce);
        harness.address_endpoints();
        let members = harness
            .members
            .iter()
            .map(|member| MemberId::of_node(&member.uid));
        let silent = members.filter(|member| *member < id("n0")).take(others);
        harness.judge(&JudgeEvent::Outage {
            members: silent.map(|member| (member, START)).collect(),
            extent: Extent::UpToAThird,
            roll: Roll::default(),
        });
        harness.kill_node("n0");
        harness.run(ms(1));
        assert_eq!(harness.redraws(), expected);
        let capped = harness.stewards[0].remediator.caps().get(Cap::RedrawnNodes);
        assert_eq!(capped, u64::from(expected.is_empty()));
    }
}
