//! Each field of a patch or a new object exists in Kubernetes, and has the same type there.
#![expect(clippy::unwrap_used, reason = "a test may panic")]

use detector::kube::config_map::ConfigMapWrite;
use detector_core::identity::{BootId, IncidentId};
use detector_core::verdict::Verdict;
use detector_k8s::call::{Call, build_request};
use detector_k8s::change::{CostChange, NodeChange, PodChange};
use detector_k8s::http::Http;
use detector_k8s::objects::fence::{Fence, FenceRequest, Proof};
use detector_k8s::objects::lease::LeaseName;
use detector_k8s::objects::ledger::Ledger;
use detector_k8s::objects::{EventObject, Handover, Owner, PodRef, Taint};
use detector_k8s::read::Read;
use detector_test_support::shape::{Schema, shape, value_faults};
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{ConfigMap, Node, Pod};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::events::v1::Event;
use k8s_openapi::api::policy::v1::Eviction;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::DeleteOptions;
use serde_json::{Value, json};

/// The type of a body, by the first of these texts that its request has.
const TYPES: [(&str, Schema); 9] = [
    ("DELETE ", shape::<DeleteOptions>),
    ("/eviction", shape::<Eviction>),
    ("/configmaps", shape::<ConfigMap>),
    ("/daemonsets", shape::<DaemonSet>),
    ("/endpointslices", shape::<EndpointSlice>),
    ("/events.k8s.io", shape::<Event>),
    ("/leases", shape::<Lease>),
    ("/nodes", shape::<Node>),
    ("/pods", shape::<Pod>),
];

fn faults(request: &str, body: &Value) -> Vec<String> {
    let Some(&(_, schema)) = TYPES.iter().find(|(text, _)| request.contains(*text)) else {
        panic!("add the resource of {request} to TYPES");
    };
    let Value::Array(json_patch) = body else {
        return value_faults(schema, "", body);
    };
    let of_step = |step: &Value| {
        let path = step.get("path").and_then(Value::as_str).unwrap();
        value_faults(schema, path, step.get("value").unwrap_or(&Value::Null))
    };
    json_patch.iter().flat_map(of_step).collect()
}

/// Checks the body of a request, which is given as its method and path.
pub(crate) fn check(request: &str, body: &Value) {
    let faults = faults(request, body);
    assert!(faults.is_empty(), "{request}: {faults:?} in {body}");
}

fn check_http(http: &Http) {
    check(&format!("{} {}", http.method, http.path), &http.body);
}

/// An array with one value for each variant of an enum. It does not compile if a variant is missing.
macro_rules! each_variant {
    ($name:ident: $($variant:ident $fields:tt,)*) => {{
        let _is_exhaustive = |value: &$name| match value {
            $($name::$variant { .. } => (),)*
        };
        [$($name::$variant $fields),*]
    }};
}

/// Each kind of call, with all its optional fields.
fn calls() -> Vec<Call> {
    let text = || String::from("x");
    let (boot, incident, at_ms) = (BootId(1), IncidentId(2), 3);
    let pod = || PodRef {
        namespace: text(),
        name: text(),
        uid: text(),
    };
    let taints = || {
        vec![Taint {
            key: text(),
            value: Some(text()),
            effect: text(),
            time_added: Some(text()),
        }]
    };
    let node_changes = each_variant! { NodeChange:
        Label { taints: Some(taints()), is_withdrawn: true },
        Fence { taints: taints(), fence: Some(Fence { boot, proof: Proof::Off }) },
        Untaint { taints: taints() },
        Request { request: Some(FenceRequest::NeedsReboot), at_ms },
        SetReadyUnknown { at_ms },
    };
    let pod_changes = each_variant! { PodChange:
        HandOver { deployment: Owner::default(), handover: Handover { owner: Owner::default(), boot, incident, flaps: true } },
        GiveBack { controller_uid: text(), owner: Owner::default(), cost: CostChange::Lower },
        LowerCost {},
        RemoveCost {},
        Nudge { at_ms },
    };
    let mut calls = Vec::new();
    for of_node in &node_changes {
        for of_pod in &pod_changes {
            calls.extend(each_variant! { Call:
                Read(Read::Ledger),
                Ledger { resource_version: text(), ledger: Ledger::default(), history: Some(text()) },
                Taints { node: text(), uid: text(), resource_version: text(), taints: taints() },
                ChangeNode { node: text(), uid: text(), resource_version: text(), change: of_node.clone() },
                Slice { namespace: text(), name: text(), endpoints: [(0, text())].into() },
                Mark { pod: pod(), at_ms, ready_in: Some(boot), with_containers: true },
                Restore { pod: pod(), resource_version: text(), at_ms, with_containers: true, with_disruption: true },
                ChangePod { pod: pod(), resource_version: text(), change: of_pod.clone() },
                Delete { pod: pod(), resource_version: text(), has_no_grace: true, may_be_late: true },
                Force { pod: pod(), resource_version: text() },
                FailPod { pod: pod(), resource_version: text(), is_released: true },
                ReleaseLease { lease: LeaseName::default(), resource_version: text() },
                Evict { pod: pod() },
                Condition { node: text(), uid: text(), verdict: Verdict::Dead, at_ms },
                Event { object: EventObject::pod(pod()), warning: true, reason: "X", note: text(), at_ms },
            });
        }
    }
    calls
}

#[test]
fn stewards_write_only_fields_of_kubernetes() {
    for call in calls() {
        check_http(&build_request(&call, "steward"));
    }
    for resource_version in [None, Some("7".to_owned())] {
        let roster = ConfigMapWrite {
            name: "roster",
            resource_version,
            data: Some(("members", String::new())),
        };
        check_http(&roster.http());
    }
}

#[test]
fn cleanup_has_only_fields_of_kubernetes() {
    let agents = json!({"spec": {"template": {"spec": {"containers": [{}]}}}});
    let cleanup = detector_client::cluster::cleanup_daemon_set(&agents).unwrap();
    check("POST /daemonsets", &cleanup);
}

#[test]
fn misspelt_field_and_wrong_type_are_found() {
    let merge = json!({"status": {"conditions": [{"reasons": null, "status": true, "type": "Ready"}]}});
    assert_eq!(
        faults("PATCH /pods", &merge),
        [
            "/status/conditions/*/reasons",
            "/status/conditions/*/status is Text, not true"
        ]
    );
    let path = "/endpoints/0/condition/ready";
    let steps = json!([{"op": "add", "path": path, "value": false}]);
    assert_eq!(faults("PATCH /endpointslices", &steps), [path]);
}
