//! Tests of a webhook whose own pods run on the dead node, and of one that could keep a gate shut.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde_json::json;

use super::slow_api::handed_over;
use super::world::{RemediationHarness, kind, ms, uid};
use crate::Force;
use crate::double::{ApiFault, Effect, Resource};
use crate::model::api::ApiEvent;
use detector_core::judge::JudgeRequest;
use detector_core::message::refusal_list::{ListKind, RefusalScope, RefusedAddress};
use detector_core::mode::Mode;
use detector_core::names;
use detector_core::roster::PublicKey;
use detector_core::verdict::Verdict;
use detector_k8s::objects::webhook::Phase;
use detector_k8s::objects::{ConnectionsEnd, Endpoint, EndpointSlice, Port};

const BACKEND: &str = "n0-tools-0";
pub(super) const WEBHOOK_PORT: u16 = 8443;
const BACKEND_ADDRESS: [u8; 4] = [10, 1, 0, 9];

/// A webhook for this operation on the pods of the namespace `shop`. Its only pod runs on `n0`.
fn cluster(phase: Phase, operation: &str, failure_policy: &str) -> RemediationHarness {
    let mut harness = RemediationHarness::new(9, 3, Mode::Enforce);
    harness.set_deployment();
    harness.add_workload("blog", "n0", 1);
    harness.add_workload("tools", "n0", 1);
    harness.api.pods.get_mut(&uid(BACKEND)).unwrap().addresses = vec![BACKEND_ADDRESS.into()];
    harness.api.pods.get_mut("uid-n0-web-a").unwrap().addresses = vec![[10, 1, 0, 1].into()];
    add_webhook(&mut harness, phase, operation, failure_policy);
    add_backend(&mut harness, "n0");
    harness.run(ms(100));
    harness
}

/// Registers the webhook, which has no pod yet.
pub(super) fn add_webhook(
    harness: &mut RemediationHarness,
    phase: Phase,
    operation: &str,
    failure_policy: &str,
) {
    let webhooks = serde_json::from_value(json!([{
        "clientConfig": {"service": {"namespace": "tools", "name": "injector"}},
        "failurePolicy": failure_policy,
        "rules": [{"operations": [operation], "apiGroups": [""], "resources": ["pods"]}],
        "namespaceSelector": {"matchExpressions": [
            {"key": "kubernetes.io/metadata.name", "operator": "NotIn", "values": ["blog"]},
        ]},
    }]));
    harness.show(&ApiEvent::Webhooks {
        phase,
        name: "injector".into(),
        webhooks: webhooks.unwrap(),
    });
}

/// A pod of the webhook becomes ready on this node.
pub(super) fn add_backend(harness: &mut RemediationHarness, node: &str) {
    harness.api.put_slice(EndpointSlice {
        namespace: "tools".into(),
        name: format!("injector-{node}"),
        port: None,
        tcp_ports: vec![Port {
            name: String::new(),
            number: WEBHOOK_PORT,
        }],
        has_hostnames: false,
        service: "injector".into(),
        endpoints: vec![Some(Endpoint {
            node: node.into(),
            pod: Some(uid(&format!("{node}-tools-0"))),
            addresses: Vec::new(),
            ready: true,
            serving: true,
            ending: false,
        })],
    });
    harness.show_changes();
}

#[test]
fn backend_goes_first_and_its_connections_end_at_once() {
    let mut harness = cluster(Phase::Validating, "UPDATE", "Fail");
    add_backend(&mut harness, "n1");
    harness.kill_node("n0");
    harness.run(ms(20));
    let mut handovers = harness
        .writes
        .iter()
        .filter(|(.., call)| kind(call) == Some("hand over"));
    assert_eq!(
        handovers.next().unwrap().2.object_name(),
        format!("tools/{BACKEND}")
    );
    let first_list = harness.stewards[0].asks.iter().find_map(|request| match request {
        JudgeRequest::SendRefusalList {
            kind: ListKind::Reject,
            addresses,
            ..
        } => Some(addresses),
        _ => None,
    });
    let scopes = first_list
        .unwrap()
        .iter()
        .map(|refused| (refused.address, refused.scope));
    assert_eq!(
        scopes.collect::<Vec<_>>(),
        [
            (IpAddr::from([10, 1, 0, 1]), RefusalScope::New),
            (BACKEND_ADDRESS.into(), RefusalScope::New)
        ]
    );
    let port = RefusedAddress::port((BACKEND_ADDRESS, WEBHOOK_PORT).into(), RefusalScope::All);
    assert_eq!(harness.last_list(ListKind::Reset), [port]);
}

#[test]
fn handovers_are_tried_again_as_soon_as_the_webhook_is_back() {
    for effect in [Effect::Fail, Effect::Hang] {
        let mut harness = cluster(Phase::Validating, "UPDATE", "Fail");
        harness
            .api
            .faults
            .add(ApiFault::new(Resource::Pods, effect.clone()).in_namespace("shop"));
        harness.kill_node("n0");
        harness.run(ms(25_000));
        assert_eq!(handed_over(&harness, "n0"), ["n0-blog-0", BACKEND]);
        harness.api.faults.clear();
        add_backend(&mut harness, "n1");
        harness.run(ms(40));
        assert_eq!(handed_over(&harness, "n0").len(), 4, "{effect:?}");
    }
}

#[test]
fn replacements_wait_for_a_webhook_that_they_need() {
    for (phase, failure_policy, waits) in [
        (Phase::Mutating, "Ignore", true),
        (Phase::Mutating, "Fail", true),
        (Phase::Validating, "Fail", true),
        (Phase::Validating, "Ignore", false),
    ] {
        let mut harness = cluster(phase, "CREATE", failure_policy);
        harness.kill_node("n0");
        harness.run(ms(20_000));
        assert_eq!(
            handed_over(&harness, "n0") == ["n0-blog-0", BACKEND],
            waits,
            "{phase:?} {failure_policy}"
        );
        assert_eq!(harness.entries()[0].waits, waits, "it needs no budget meanwhile");
        assert!(harness.api.pods["uid-n0-web-a"].marked);
        add_backend(&mut harness, "n1");
        harness.run(ms(40));
        assert_eq!(handed_over(&harness, "n0").len(), 4);
    }
}

#[test]
fn replacements_wait_for_a_webhook_that_fails_closed_for_30_s_at_most() {
    let mut harness = cluster(Phase::Mutating, "CREATE", "Fail");
    harness.kill_node("n0");
    harness.run(ms(29_900));
    assert_eq!(handed_over(&harness, "n0").len(), 2);
    harness.run(ms(200));
    assert_eq!(handed_over(&harness, "n0").len(), 4);
}

#[test]
fn replacements_wait_for_a_webhook_that_fails_open_however_long_it_takes() {
    let mut harness = cluster(Phase::Mutating, "CREATE", "Ignore");
    harness.kill_node("n0");
    harness.run(ms(45_000));
    harness.lose_node("n0");
    harness.run(ms(150_000));
    assert_eq!(harness.count("hand over"), 2);
    add_backend(&mut harness, "n1");
    harness.run(ms(100));
    assert_eq!(harness.count("hand over"), 4);
    assert!(harness.stewards.iter().all(|steward| steward.alarms.is_empty()));
}

/// An ingress controller checks Ingresses, and another injector changes the pods of all namespaces.
#[test]
fn backend_of_another_webhook_waits_unless_the_injector_waits_for_it() {
    for (resource, waits) in [("ingresses", true), ("pods", false)] {
        let mut harness = cluster(Phase::Mutating, "CREATE", "Ignore");
        harness.add_slice("other", "other", &["n0-web-a"]);
        let webhooks = json!([{
            "clientConfig": {"service": {"namespace": "shop", "name": "other"}},
            "failurePolicy": "Ignore",
            "rules": [{"operations": ["CREATE"], "apiGroups": ["*"], "resources": [resource]}],
        }]);
        harness.show(&ApiEvent::Webhooks {
            phase: Phase::Mutating,
            name: "other".into(),
            webhooks: serde_json::from_value(webhooks).unwrap(),
        });
        harness.show_changes();
        harness.kill_node("n0");
        harness.run(ms(20_000));
        let moved = handed_over(&harness, "n0");
        assert!(
            moved.contains(&BACKEND) && !moved.contains(&"n0-web-b"),
            "{moved:?}"
        );
        assert_eq!(!moved.contains(&"n0-web-a"), waits, "{moved:?}");
    }
}

#[test]
fn replacements_wait_for_a_webhook_that_has_died_with_another_node() {
    let mut harness = cluster(Phase::Mutating, "CREATE", "Ignore");
    harness.kill_node("n0");
    harness.kill_node("n1");
    harness.run(ms(20_000));
    assert_eq!(handed_over(&harness, "n1"), [""; 0]);
    add_backend(&mut harness, "n2");
    harness.run(ms(8_000));
    assert_eq!(handed_over(&harness, "n1").len(), 2);
}

#[test]
fn replacements_do_not_wait_for_a_backend_on_a_node_that_some_still_hear() {
    let mut harness = cluster(Phase::Mutating, "CREATE", "Ignore");
    harness.verdict("n0", Verdict::Partial, None);
    harness.kill_node("n1");
    harness.run(ms(2_000));
    assert_eq!(handed_over(&harness, "n1").len(), 2);
}

#[test]
fn replacements_do_not_wait_for_a_backend_that_has_opted_out() {
    let mut harness = cluster(Phase::Mutating, "CREATE", "Fail");
    harness.api.pods.get_mut(&uid(BACKEND)).unwrap().opted_out = true;
    harness.kill_node("n0");
    harness.run(ms(20));
    assert_eq!(handed_over(&harness, "n0").len(), 3);
}

#[test]
fn webhook_with_other_backends_delays_only_what_it_could_miss() {
    for (failure_policy, at_once) in [("Fail", 4), ("Ignore", 1)] {
        let mut harness = cluster(Phase::Mutating, "CREATE", failure_policy);
        add_backend(&mut harness, "n1");
        harness.kill_node("n0");
        harness.run(ms(20));
        assert_eq!(handed_over(&harness, "n0").len(), at_once);
        harness.run(ms(200));
        assert_eq!(handed_over(&harness, "n0").len(), 4);
    }
}

const API_SERVER: [u8; 4] = [192, 168, 0, 1];

/// The injector has a second pod on `n1`, and the API server runs beside the agent of `n5`, or on no node.
fn with_api_server(failure_policy: &str, has_agent: bool) -> RemediationHarness {
    let mut harness = cluster(Phase::Mutating, "CREATE", failure_policy);
    add_backend(&mut harness, "n1");
    harness.members[5].addresses = vec![API_SERVER.into()];
    harness.members[5].key = has_agent.then_some(PublicKey([9; 32]));
    let (roster, now) = (harness.roster(), harness.now);
    for steward in &mut harness.stewards {
        steward.remediator.set_roster(&roster, now);
    }
    harness.show(&ApiEvent::ApiServers(vec![(API_SERVER, 6443).into()]));
    harness
}

#[test]
fn replacements_outwait_the_dead_connections_that_no_agent_ends() {
    for (failure_policy, has_agent, is_annotated, early) in [
        ("Ignore", false, false, 1),
        ("Ignore", true, true, 1),
        ("Ignore", true, false, 4),
        ("Fail", false, false, 4),
    ] {
        let mut harness = with_api_server(failure_policy, has_agent);
        let backend = harness.api.pods.get_mut(&uid(BACKEND)).unwrap();
        backend.connections_end = is_annotated.then_some(Ok(ConnectionsEnd::Never));
        harness.kill_node("n0");
        for time in [300, 90_000] {
            harness.run(ms(time));
            assert_eq!(harness.count("hand over"), early, "{failure_policy} {has_agent}");
        }
        harness.run(ms(1_000));
        assert_eq!(harness.count("hand over"), 4);
    }
}

#[test]
fn wait_for_dead_connections_counts_from_the_death_of_the_backend() {
    let mut harness = with_api_server("Ignore", false);
    harness.kill_node("n0");
    harness.run(ms(60_000));
    harness.kill_node("n2");
    harness.run(ms(30_000));
    assert_eq!(handed_over(&harness, "n2"), [""; 0]);
    harness.run(ms(8_000));
    assert_eq!(handed_over(&harness, "n2").len(), 2);
}

#[test]
fn gate_only_counts_while_a_webhook_could_block_the_write_that_opens_it() {
    let mut harness = RemediationHarness::new(9, 0, Mode::Enforce);
    harness.force = Some(Force {
        after: ms(3_500),
        drivers: Vec::new(),
        lease_namespaces: Vec::new(),
        off_taints: Vec::new(),
    });
    let labels = BTreeMap::from([(names::GATE.to_owned(), "on".to_owned())]);
    harness.api.nodes.get_mut("n0").unwrap().labels = labels.into();
    for _ in 0..3 {
        harness.add_steward();
    }
    let exempt = |role: &str| {
        let user = format!("system:serviceaccount:node-failure-detector:{role}");
        json!({"matchConditions": [{"expression": format!("request.userInfo.username != \"{user}\"")}]})
    };
    let selects = |value: &str| json!({"objectSelector": {"matchLabels": {names::GATE: value}}});
    let rules =
        |resource: &str| json!([{"operations": ["UPDATE"], "apiGroups": [""], "resources": [resource]}]);
    let optional = |seconds: u32| json!({"failurePolicy": "Ignore", "timeoutSeconds": seconds});
    for (changes, mode) in [
        (vec![json!({})], Mode::Observe),
        (vec![], Mode::Enforce),
        (vec![exempt("steward")], Mode::Observe),
        (vec![exempt("agent")], Mode::Enforce),
        (vec![selects("on")], Mode::Observe),
        (vec![selects("30s")], Mode::Enforce),
        (vec![json!({"rules": rules("*")})], Mode::Observe),
        (vec![json!({"rules": rules("nodes/status")})], Mode::Enforce),
        (vec![json!({"failurePolicy": "Ignore"})], Mode::Observe),
        (vec![optional(3), optional(2)], Mode::Enforce),
        (vec![optional(3), optional(3)], Mode::Observe),
    ] {
        let webhook = |change: &serde_json::Value| {
            let mut webhook = json!({"failurePolicy": "Fail", "rules": rules("nodes")});
            let fields = webhook.as_object_mut().unwrap();
            fields.extend(change.as_object().unwrap().clone());
            serde_json::from_value(webhook).unwrap()
        };
        harness.show(&ApiEvent::Webhooks {
            phase: Phase::Validating,
            name: "nodes".into(),
            webhooks: changes.iter().map(webhook).collect(),
        });
        harness.run(ms(2_100));
        let notice = harness.stewards[0].asks.iter().rev().find_map(|ask| match ask {
            JudgeRequest::SendGateNotices(notices) => notices.last(),
            _ => None,
        });
        assert_eq!(notice.unwrap().1.mode, mode, "{changes:?}");
    }
}
