//! An agent may write only annotations and conditions of its own Node, and Events about it.

use detector_controller::node_incident;
use detector_core::names::{DEGRADED_TAINT, DRILL, OFF, REMEDIATION, STATUS};
use detector_lab::detector::NAMESPACE;
use serde_json::{Value, json};

use super::account::{Account, JSON, MERGE, STRATEGIC, condition, metadata, owners};

pub(super) fn tries(account: &mut Account<'_>) {
    let own = ("PATCH", "/api/v1/nodes/own");
    for key in [
        "node-failure-detector.io/public-key",
        "node-failure-detector.io/alive",
        "node-failure-detector.io/machine",
        "node-failure-detector.io/gate",
    ] {
        account.allowed(own.0, own.1, MERGE, &metadata("annotations", json!({key: "a"})));
    }
    let nothing_but = "an agent writes nothing but annotations and conditions of a Node, and Events about it";
    let status_map = format!("/api/v1/namespaces/{NAMESPACE}/configmaps/{STATUS}");
    let steward_token = format!("/api/v1/namespaces/{NAMESPACE}/serviceaccounts/steward/token");
    let cases: &[(&str, (&str, &str), Value)] = &[
        (
            "annotations that are not an agent's",
            own,
            metadata("annotations", json!({"theirs": "b"})),
        ),
        (
            "annotations that are not an agent's",
            own,
            metadata("annotations", json!({"theirs": null})),
        ),
        // An agent that does so could silence its host, or protect it from the stewards.
        (
            "annotations that are not an agent's",
            own,
            metadata("annotations", json!({DRILL: "1 5"})),
        ),
        (
            "annotations that are not an agent's",
            own,
            metadata("annotations", json!({REMEDIATION: OFF})),
        ),
        (
            "an agent does not write a Node's spec",
            own,
            json!({"spec": {"unschedulable": true}}),
        ),
        (
            "an agent does not write a Node's spec",
            own,
            json!({"spec": {"taints": [
                {"key": "theirs", "effect": "NoSchedule"},
                {"key": DEGRADED_TAINT, "effect": "NoSchedule"},
            ]}}),
        ),
        (
            "an agent does not write labels",
            own,
            metadata("labels", json!({"a": "b"})),
        ),
        (
            "an agent does not write finalizers",
            own,
            metadata("finalizers", json!(["a.b/c"])),
        ),
        ("an agent does not write owners", own, owners()),
        (
            "an agent writes about its own Node only, with a bound token",
            ("PATCH", "/api/v1/nodes/other"),
            metadata("annotations", json!({"node-failure-detector.io/alive": "a"})),
        ),
        (nothing_but, ("DELETE", "/api/v1/nodes/own"), Value::Null),
        (
            nothing_but,
            ("PATCH", "/api/v1/namespaces/default/pods/bare"),
            metadata("labels", json!({"a": "b"})),
        ),
        (nothing_but, ("PATCH", &status_map), json!({"data": {"a": "b"}})),
    ];
    for (message, request, body) in cases {
        account.refused("agent", message, *request, MERGE, body);
    }
    let incident =
        json!({"apiVersion": node_incident::API_VERSION, "kind": "NodeIncident", "metadata": {"name": "a"}});
    let token =
        json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {"audiences": []}});
    for (path, body) in [(node_incident::PATH, incident), (steward_token.as_str(), token)] {
        account.refused("agent", nothing_but, ("POST", path), JSON, &body);
    }

    let status = ("PATCH", "/api/v1/nodes/own/status");
    for kind in ["node-failure-detector.io/KernelReady", "NetworkingReady"] {
        account.allowed(status.0, status.1, STRATEGIC, &condition(kind, "False", "a"));
    }
    for kind in ["Ready", "node-failure-detector.io/Reachable"] {
        let body = condition(kind, "True", "a");
        account.refused(
            "node-status",
            "conditions that are not ours",
            status,
            STRATEGIC,
            &body,
        );
    }
    let drill = metadata("annotations", json!({DRILL: "1 5"}));
    account.refused("node-status", "annotations", status, STRATEGIC, &drill);

    let events = ("POST", "/apis/events.k8s.io/v1/namespaces/default/events");
    let event = |controller: &str, node: &str| {
        json!({"apiVersion": "events.k8s.io/v1", "kind": "Event", "metadata": {"name": "a.1", "namespace": "default"},
            "eventTime": "2026-01-01T00:00:00.000000Z", "reportingController": controller, "reportingInstance": "a",
            "action": "a", "reason": "a", "type": "Warning", "regarding": {"kind": "Node", "name": node}})
    };
    let ours = "node-failure-detector.io/agent";
    account.allowed(events.0, events.1, JSON, &event(ours, "own"));
    for (message, body) in [
        ("an Event that is not an agent's", event("a", "own")),
        (
            "an agent writes about its own Node only, with a bound token",
            event(ours, "other"),
        ),
    ] {
        account.refused("agent", message, events, JSON, &body);
    }
}
