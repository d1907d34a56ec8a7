//! Tests of the requests: method, path and body.
#![expect(clippy::indexing_slicing, reason = "a test fails by panicking")]

use super::*;
use crate::change::*;
use crate::http::*;
use crate::objects::Owner;
use crate::objects::{Handover, OwnTaint, PodRef};
use detector_core::identity::{BootId, IncidentId};

const AT: u64 = 1_767_225_600_123;

#[test]
fn each_call_has_its_method_and_path() {
    let pod = PodRef {
        namespace: "shop".into(),
        name: "web-1".into(),
        uid: "u".into(),
    };
    let mark = Call::Mark {
        pod: pod.clone(),
        at_ms: 0,
        ready_in: None,
        with_containers: false,
    };
    let delete = Call::Delete {
        pod,
        resource_version: "7".into(),
        has_no_grace: false,
        may_be_late: false,
    };
    for (call, method, path, content_type) in [
        (
            mark,
            "PATCH",
            "/api/v1/namespaces/shop/pods/web-1/status",
            Some(STRATEGIC),
        ),
        (
            delete,
            "DELETE",
            "/api/v1/namespaces/shop/pods/web-1",
            Some("application/json"),
        ),
        (
            Call::Read(Read::PodsOn { node: "n.1".into() }),
            "GET",
            "/api/v1/pods?fieldSelector=spec.nodeName%3Dn.1",
            None,
        ),
        (
            Call::Read(Read::Ledger),
            "GET",
            "/api/v1/namespaces/node-failure-detector/configmaps/node-failure-detector-ledger",
            None,
        ),
    ] {
        let http = build_request(&call, "i");
        assert_eq!(
            (http.method, http.path.as_str(), http.content_type),
            (method, path, content_type)
        );
    }
}

#[test]
fn event_is_in_the_namespace_of_its_object() {
    let path = |object| {
        let content = ("Normal", "X", "");
        event(("c", "i", "a"), &object, content, AT).path
    };
    let pod = PodRef {
        namespace: "shop".into(),
        ..PodRef::default()
    };
    assert_eq!(
        path(EventObject::pod(pod)),
        "/apis/events.k8s.io/v1/namespaces/shop/events"
    );
    assert_eq!(
        path(EventObject::node("n", "u")),
        "/apis/events.k8s.io/v1/namespaces/default/events"
    );
}

#[test]
fn name_cannot_lead_to_another_path() {
    for name in ["..", "a/../../secrets", "a?x=1", "a#b", "a%2fb", "a&b"] {
        let path = build_request(&Call::Read(Read::Node { name: name.into() }), "i").path;
        let last = path.strip_prefix("/api/v1/nodes/").unwrap_or_default();
        assert!(
            !last.is_empty() && !last.contains(['/', '?', '#', '&']) && last != "..",
            "{path}"
        );
    }
}

#[test]
fn event_fits_the_limits_when_name_and_note_are_long() {
    let event = Call::Event {
        object: EventObject::node(&"n".repeat(253), "u"),
        warning: true,
        reason: "PodsDeleted",
        note: "ü".repeat(2_000),
        at_ms: 1_767_225_600_123,
    };
    let body = build_request(&event, "i").body;
    assert!(
        body["metadata"]["name"]
            .as_str()
            .is_some_and(|name| name.len() <= 253)
    );
    assert!(body["note"].as_str().is_some_and(|note| note.len() <= 1_024));
    assert_eq!(body["regarding"]["uid"], "u");
}

#[test]
fn event_names_its_reporter_within_the_limit() {
    let instance = |reporter: &str| {
        let http = event(
            ("c", reporter, "a"),
            &EventObject::node("n", "u"),
            ("Normal", "X", ""),
            AT,
        );
        http.body["reportingInstance"].as_str().map(str::to_owned)
    };
    let short = "worker-1/0000000000000007";
    assert_eq!(instance(short).as_deref(), Some(short));
    assert_eq!(instance(&"n".repeat(128)), Some("n".repeat(128)));
    // The longest name of a Node, as an agent and as a steward reports it.
    for reporter in [
        format!("a{}", "n".repeat(252)),
        format!("a{}/{short}", "n".repeat(252)),
        format!("a{}", "ü".repeat(200)),
    ] {
        let instance = instance(&reporter).unwrap_or_default();
        assert!((120..=128).contains(&instance.len()), "{instance}");
        assert!(instance.starts_with('a') && instance.ends_with(&reporter[reporter.len() - 20..]));
    }
}

#[test]
fn event_has_a_valid_name_when_that_of_its_object_is_cut() {
    for separator in ["-", ".", "-."] {
        let name = format!("{}{separator}example", "n".repeat(200 - separator.len()));
        let object = EventObject::node(&name, "u");
        let body = event(("c", "i", "a"), &object, ("Normal", "X", ""), AT).body;
        let name = body["metadata"]["name"].as_str().unwrap_or_default();
        let mut parts = name.split('.');
        assert!(
            parts.all(|part| !part.is_empty() && !part.ends_with('-')),
            "{name}"
        );
    }
}

fn foreign(key: &str) -> Taint {
    Taint {
        key: key.into(),
        value: None,
        effect: "NoExecute".into(),
        time_added: Some("2026-01-01T00:00:00Z".into()),
    }
}

#[test]
fn times_have_the_format_of_the_api() {
    assert_eq!(time(AT), "2026-01-01T00:00:00Z");
    assert_eq!(micro_time(AT), "2026-01-01T00:00:00.123000Z");
    assert_eq!(micro_time(1_767_225_600_000), "2026-01-01T00:00:00.000000Z");
    assert_eq!(
        time(u64::MAX),
        "1970-01-01T00:00:00Z",
        "an invalid time does not panic"
    );
}

#[test]
fn our_taint_is_set_once_and_others_stay() {
    let old = [foreign("a"), foreign("b")];
    let once = OwnTaint::Dead.add_to(&old, IncidentId(0xab));
    let twice = OwnTaint::Dead.add_to(&once, IncidentId(0xcd));
    assert_eq!(twice.len(), 3);
    assert_eq!(OwnTaint::Dead.remove_from(&twice), old);
    let both = OwnTaint::Degraded.add_to(&once, IncidentId(0xef));
    assert_eq!(OwnTaint::Degraded.remove_from(&both), once);
    assert_eq!(both.iter().filter(|taint| taint.is_ours()).count(), 2);
    assert_eq!(
        taints_body("u", "7", &once),
        json!({"metadata": {"uid": "u", "resourceVersion": "7"}, "spec": {"taints": [
            {"key": "a", "effect": "NoExecute", "timeAdded": "2026-01-01T00:00:00Z"},
            {"key": "b", "effect": "NoExecute", "timeAdded": "2026-01-01T00:00:00Z"},
            {"key": names::DEAD_TAINT, "value": "00000000000000ab", "effect": "NoSchedule"},
        ]}})
    );
}

#[test]
fn label_goes_with_the_last_taint_that_allows_it() {
    for (own, is_removed) in [
        (OwnTaint::Dead, false),
        (OwnTaint::Evacuation, false),
        (OwnTaint::Degraded, true),
    ] {
        let body = taints_body("u", "7", &own.add_to(&[], IncidentId(1)));
        let removal = is_removed.then(|| json!({names::WITHDRAWN: null}));
        assert_eq!(body.pointer("/metadata/labels"), removal.as_ref(), "{own:?}");
    }
}

#[test]
fn taint_of_an_earlier_version_is_replaced_and_removed() {
    let mut old = [foreign("a"), foreign(names::OLD_DEAD_TAINT)];
    assert!(old[1].is_ours() && OwnTaint::Dead.is(&old[1]));
    let new = OwnTaint::Dead.add_to(&old, IncidentId(1));
    assert_eq!(
        new.iter().map(|taint| taint.key.as_str()).collect::<Vec<_>>(),
        ["a", names::DEAD_TAINT]
    );
    assert_eq!(OwnTaint::Dead.remove_from(&old), [foreign("a")]);
    old[1].key = names::OLD_DEGRADED_TAINT.into();
    assert!(OwnTaint::Degraded.is(&old[1]) && !OwnTaint::Dead.is(&old[1]));
}

#[test]
fn patch_tests_each_endpoint_before_the_change() {
    assert_eq!(
        slice_body(&[0, 2].map(|position| (position, "n".to_owned())).into()),
        json!([
            {"op": "test", "path": "/endpoints/0/nodeName", "value": "n"},
            {"op": "add", "path": "/endpoints/0/conditions/ready", "value": false},
            {"op": "add", "path": "/endpoints/0/conditions/serving", "value": false},
            {"op": "test", "path": "/endpoints/2/nodeName", "value": "n"},
            {"op": "add", "path": "/endpoints/2/conditions/ready", "value": false},
            {"op": "add", "path": "/endpoints/2/conditions/serving", "value": false},
        ])
    );
}

#[test]
fn restore_changes_only_the_conditions_of_the_mark() {
    let restore = |with_containers, with_disruption| {
        let call = Call::Restore {
            pod: PodRef::default(),
            resource_version: "7".into(),
            at_ms: AT,
            with_containers,
            with_disruption,
        };
        build_request(&call, "i").body
    };
    let ready = |r#type: &str| json!({"type": r#type, "status": "True", "reason": null, "message": null, "lastTransitionTime": time(AT)});
    assert_eq!(restore(false, false)["metadata"]["resourceVersion"], "7");
    assert_eq!(
        restore(false, false)["status"]["conditions"],
        json!([ready("Ready")])
    );
    assert_eq!(
        restore(true, true)["status"]["conditions"],
        json!([ready("Ready"), ready("ContainersReady"), {"type": "DisruptionTarget", "$patch": "delete"}])
    );
}

#[test]
fn mark_is_bound_to_the_uid_and_sets_two_conditions() {
    let body = mark_body("u", AT, None, false);
    assert_eq!(body["metadata"], json!({"uid": "u"}));
    let said: Vec<_> = body["status"]["conditions"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|condition| (condition["type"].as_str(), condition["status"].as_str()))
        .collect();
    assert_eq!(
        said,
        [
            (Some("Ready"), Some("False")),
            (Some("DisruptionTarget"), Some("True"))
        ]
    );
}

#[test]
fn pod_changes_its_controller_and_keeps_everything_else() {
    let owner = |kind: &str, uid: &str| Owner {
        api_version: "apps/v1".into(),
        kind: kind.into(),
        name: "web".into(),
        uid: uid.into(),
    };
    let handover = Handover {
        owner: owner("ReplicaSet", "set"),
        boot: BootId(1),
        incident: IncidentId(2),
        flaps: false,
    };
    let there = PodChange::HandOver {
        deployment: owner("Deployment", "deployment"),
        handover: handover.clone(),
    };
    let text = "{\"owner\":{\"apiVersion\":\"apps/v1\",\"kind\":\"ReplicaSet\",\"name\":\"web\",\"uid\":\"set\"},\
        \"boot\":\"0000000000000001\",\"incident\":\"0000000000000002\"}";
    assert_eq!(
        pod_body("u", "9", &there),
        json!({"metadata": {
            "uid": "u", "resourceVersion": "9",
            "labels": {"node-failure-detector.io/handed-over": "true"},
            "annotations": {"node-failure-detector.io/handed-over": text},
            "ownerReferences": [{"$patch": "delete", "uid": "set"},
                {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web", "uid": "deployment", "controller": true}],
        }})
    );
    assert_eq!(
        serde_json::from_str::<Handover>(text).ok(),
        Some(handover.clone())
    );
    let back = |cost| PodChange::GiveBack {
        controller_uid: "deployment".into(),
        owner: handover.owner.clone(),
        cost,
    };
    let cost = "controller.kubernetes.io/pod-deletion-cost";
    for (cost, label, annotations) in [
        (CostChange::None, json!(null), json!({names::HANDED_OVER: null})),
        (
            CostChange::Lower,
            json!("true"),
            json!({names::HANDED_OVER: null, cost: names::SURPLUS_COST}),
        ),
        (
            CostChange::Remove,
            json!(null),
            json!({names::HANDED_OVER: null, cost: null}),
        ),
    ] {
        let metadata = &pod_body("u", "9", &back(cost))["metadata"];
        assert_eq!(metadata["labels"][names::HANDED_OVER], label);
        assert_eq!(metadata["annotations"], annotations);
        assert_eq!(
            metadata["ownerReferences"][0],
            json!({"$patch": "delete", "uid": "deployment"})
        );
        assert_eq!(metadata["ownerReferences"][1]["uid"], "set");
    }
}

#[test]
fn delete_is_graceful_and_bound_to_uid_and_version() {
    let delete_body = |uid: &str, version: &str, has_no_grace| {
        let pod = PodRef {
            uid: uid.into(),
            ..PodRef::default()
        };
        let call = Call::Delete {
            pod,
            resource_version: version.into(),
            has_no_grace,
            may_be_late: false,
        };
        build_request(&call, "").body
    };
    let body = delete_body("u", "9", false);
    assert_eq!(body["preconditions"], json!({"uid": "u", "resourceVersion": "9"}));
    assert_eq!(body["gracePeriodSeconds"], json!(null));
    let body = delete_body("u", "9", true);
    assert_eq!(body["gracePeriodSeconds"], json!(1));
}

#[test]
fn each_verdict_has_its_own_reason() {
    use Verdict::{Alive, Away, Dead, Deaf, Degraded, Leaving, Partial, Unknown};
    let all = [Unknown, Alive, Degraded, Away, Partial, Deaf, Leaving, Dead];
    let reasons: std::collections::BTreeSet<_> = all
        .map(|verdict| reachable_condition(verdict).0)
        .into_iter()
        .collect();
    assert_eq!(reasons.len(), all.len());
}

#[test]
fn ledger_is_urgent_and_a_forced_delete_is_not() {
    let delete = Call::Force {
        pod: PodRef::default(),
        resource_version: "1".into(),
    };
    assert_eq!(Call::Read(Read::Ledger).priority(), Priority::Urgent);
    assert_eq!(delete.priority(), Priority::Normal);
}
