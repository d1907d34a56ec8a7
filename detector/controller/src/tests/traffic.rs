//! Tests of the writes that proxies and load balancers read.

use super::world::{RemediationHarness, ms};
use crate::double::{ApiFault, Effect, Resource, Verb};
use crate::model::api::ApiEvent;
use detector_core::mode::Mode;
use detector_core::verdict::Verdict;
use detector_k8s::call::Call;
use detector_k8s::objects::Routing;
use detector_k8s::objects::webhook::ServiceName;
use detector_k8s::reply::Outcome;

const POD: &str = "uid-n0-web-a";

fn cluster() -> RemediationHarness {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.set_deployment();
    harness.run(ms(100));
    harness
}

#[test]
fn terminating_endpoint_stops_serving() {
    let mut harness = cluster();
    let mut slice = harness.api.slices["shop/web-n0"].clone();
    for endpoint in slice.endpoints.iter_mut().flatten() {
        (endpoint.ready, endpoint.ending) = (false, true);
    }
    harness.api.put_slice(slice);
    harness.show_changes();
    harness.kill_node("n0");
    harness.run(ms(20));
    assert_eq!(harness.endpoint("web-n0"), (false, false));
}

#[test]
fn service_that_publishes_unready_addresses_is_never_patched() {
    let mut harness = cluster();
    harness.add_slice("peers", "peers", &["n0-web-a", "n1-web-a"]);
    harness.show(&ApiEvent::Service {
        name: ServiceName {
            namespace: "shop".into(),
            name: "peers".into(),
        },
        routing: Routing {
            publishes_unready: true,
            ..Routing::default()
        },
    });
    harness.kill_node("n0");
    harness.run(ms(20_000));
    assert_eq!(harness.endpoint("peers"), (true, true));
    assert_eq!(harness.endpoint("web-n0"), (false, false));
}

#[test]
fn endpoint_is_not_patched_before_its_pod_is_known() {
    for verdict in [Verdict::Dead, Verdict::Leaving] {
        let mut harness = cluster();
        harness.api.pods.get_mut(POD).unwrap().opted_out = true;
        let slow_list = ApiFault::new(Resource::Pods, Effect::Slow(ms(300))).on(Verb::Read);
        harness.api.faults.add(slow_list);
        harness.verdict("n0", verdict, None);
        harness.run(ms(400));
        let endpoints = harness.api.slices["shop/web-n0"].endpoints.iter().flatten();
        let ready: Vec<_> = endpoints.map(|endpoint| endpoint.ready).collect();
        assert_eq!(ready, [true, false], "{verdict:?}");
    }
}

#[test]
fn endpoints_wait_for_a_list_that_hangs() {
    let mut harness = cluster();
    harness
        .api
        .faults
        .add(ApiFault::new(Resource::Pods, Effect::Hang).on(Verb::Read));
    harness.kill_node("n0");
    harness.run(ms(5_000));
    assert_eq!(harness.endpoint("web-n0"), (true, true));
    harness.api.faults.clear();
    harness.run(ms(20_000));
    assert_eq!(harness.endpoint("web-n0"), (false, false));
}

#[test]
fn containers_are_marked_after_the_confirmation() {
    let mut harness = cluster();
    harness.kill_node("n0");
    harness.run(ms(1_000));
    assert!(harness.api.pods[POD].marked && !harness.api.pods[POD].containers_marked);
    harness.run(ms(50));
    assert!(harness.api.pods[POD].containers_marked);
}

#[test]
fn pod_behind_a_cloud_load_balancer_is_deleted_after_ten_seconds() {
    let mut harness = cluster();
    harness.api.pods.get_mut(POD).unwrap().has_balancer_gate = true;
    harness.kill_node("n0");
    harness.run(ms(9_900));
    assert_eq!(harness.terminating("n0"), [""; 0]);
    harness.run(ms(1_300));
    assert_eq!(harness.terminating("n0"), ["n0-web-a"]);
}

/// A refusal, as by a webhook of the user, must not weaken the later patches.
#[test]
fn patch_after_a_refused_one_also_ends_serving() {
    let mut harness = cluster();
    harness.fault = |call, _| matches!(call, Call::Slice { .. }).then(|| Outcome::Refused("403".into()));
    harness.kill_node("n0");
    harness.run(ms(20));
    assert_eq!(harness.endpoint("web-n0"), (true, true));
    harness.fault = |call, _| matches!(call, Call::Mark { .. }).then(|| Outcome::GaveUp("timeout".into()));
    harness.run(ms(5_000));
    assert_eq!(harness.endpoint("web-n0"), (false, false));
}

#[test]
fn pod_whose_mark_is_refused_gets_a_plain_one() {
    let mut harness = cluster();
    harness.fault = |call, _| {
        matches!(
            call,
            Call::Mark {
                ready_in: Some(_),
                ..
            }
        )
        .then(|| Outcome::Refused("422".into()))
    };
    harness.kill_node("n0");
    harness.run(ms(30_000));
    let pods = harness.api.pods.values().filter(|pod| pod.node == "n0");
    assert_eq!(pods.filter(|pod| pod.marked && !pod.ready).count(), 3);
    let marks = harness
        .tries
        .iter()
        .filter(|(.., call)| matches!(call, Call::Mark { .. }));
    assert_eq!(marks.count(), 6, "one refusal for each pod");
}

#[test]
fn node_local_service_serves_until_its_node_is_down() {
    let mut harness = cluster();
    harness.add_slice("logs", "logs", &["n0-agent", "n1-agent"]);
    harness.show(&ApiEvent::Service {
        name: harness.api.slices["shop/logs"].service_name(),
        routing: Routing {
            is_node_local: true,
            ..Routing::default()
        },
    });
    harness.run(ms(100));
    for (verdict, serves) in [(Verdict::Leaving, true), (Verdict::Dead, false)] {
        harness.verdict("n0", verdict, None);
        harness.run(ms(20_000));
        assert_eq!(harness.endpoint("logs"), (serves, serves), "{verdict:?}");
        assert_eq!(harness.api.pods["uid-n0-agent"].ready, serves);
        assert_eq!(harness.endpoint("web-n0"), (false, false));
    }
}
