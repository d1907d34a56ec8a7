//! A steward may write only its marks on Nodes, pods and slices, its own ConfigMaps, and Events.

use anyhow::Result;
use detector_controller::node_incident;
use detector_core::names::{
    DEAD_TAINT, DEGRADED_TAINT, DRILL, OFF, OLD_DEAD_TAINT, REASON, REMEDIATION, SETTINGS, STATUS,
};
use detector_k8s::change::{CostChange, PodChange};
use detector_k8s::objects::{Handover, Owner};
use detector_lab::detector::NAMESPACE;
use serde_json::{Value, json};

use super::account::{Account, JSON, MERGE, PATCH, STRATEGIC, condition, metadata, owners};
use super::objects::{PODS, Pods, change, controller, handover, mark, path, text};

pub(super) fn tries(account: &mut Account<'_>, on: &Pods) -> Result<()> {
    nodes(account);
    pods(account, on)?;
    pod_owners(account, on)?;
    slices(account);
    own(account);
    Ok(())
}

fn nodes(account: &mut Account<'_>) {
    // The taint is added at the end of the list. The API server and its controllers put taints of their own
    // on Nodes without a kubelet.
    let taint = |key: &str, effect: &str| json!([{"op": "add", "path": "/spec/taints/-", "value": {"key": key, "effect": effect}}]);
    let (ours, degraded) = (DEAD_TAINT, DEGRADED_TAINT);
    for key in [ours, degraded] {
        for effect in ["NoSchedule", "PreferNoSchedule"] {
            account.allowed("PATCH", "/api/v1/nodes/own", PATCH, &taint(key, effect));
        }
    }
    account.allowed(
        "PATCH",
        "/api/v1/nodes/busy-plane",
        PATCH,
        &taint(degraded, "NoSchedule"),
    );
    for path in ["/api/v1/nodes/busy-plane", "/api/v1/nodes/plane"] {
        account.allowed("PATCH", path, PATCH, &taint(ours, "NoSchedule"));
    }
    let our_taint = json!({"spec": {"taints": [{"key": ours, "effect": "NoSchedule"}]}});
    let own = ("PATCH", "/api/v1/nodes/own");
    let plane = ("PATCH", "/api/v1/nodes/tainted-plane");
    let cases: &[(&str, (&str, &str), &str, Value)] = &[
        (
            "a steward neither creates nor deletes a Node",
            ("DELETE", own.1),
            JSON,
            Value::Null,
        ),
        (
            "our taint is NoSchedule or PreferNoSchedule",
            own,
            PATCH,
            taint(ours, "NoExecute"),
        ),
        (
            "our taint is NoSchedule or PreferNoSchedule",
            own,
            PATCH,
            taint(degraded, "NoExecute"),
        ),
        ("taints that are not ours", own, PATCH, taint("a", "NoSchedule")),
        (
            "taints that are not ours",
            own,
            PATCH,
            taint("node-failure-detector.io/other", "NoSchedule"),
        ),
        ("taints that are not ours", own, MERGE, our_taint),
        (
            "a tainted control-plane Node gets only the taint dead",
            ("PATCH", "/api/v1/nodes/plane"),
            PATCH,
            taint(degraded, "NoSchedule"),
        ),
        // One of our taints on a control-plane Node does not allow the other one.
        (
            "a tainted control-plane Node gets only the taint dead",
            plane,
            PATCH,
            taint(degraded, "NoSchedule"),
        ),
        (
            "a steward does not cordon",
            own,
            MERGE,
            json!({"spec": {"unschedulable": true}}),
        ),
        (
            "a steward writes only taints of a spec",
            own,
            MERGE,
            json!({"spec": {"providerID": "a"}}),
        ),
        (
            "a steward does not write labels other than withdrawn",
            own,
            MERGE,
            metadata("labels", json!({"a": "b"})),
        ),
        (
            "a steward does not write labels other than withdrawn",
            own,
            MERGE,
            metadata(
                "labels",
                json!({"node.kubernetes.io/exclude-from-external-load-balancers": ""}),
            ),
        ),
        (
            "the label withdrawn only with our taint",
            own,
            MERGE,
            metadata("labels", json!({"node-failure-detector.io/withdrawn": "true"})),
        ),
        (
            "a steward does not write annotations, an agent's key least of all",
            own,
            MERGE,
            metadata("annotations", json!({"node-failure-detector.io/public-key": "b"})),
        ),
        (
            "a steward does not write annotations, an agent's key least of all",
            own,
            MERGE,
            metadata("annotations", json!({DRILL: "1 5"})),
        ),
        (
            "a steward does not write annotations, an agent's key least of all",
            own,
            MERGE,
            metadata("annotations", json!({REMEDIATION: OFF})),
        ),
        (
            "a steward does not write finalizers",
            own,
            MERGE,
            metadata("finalizers", json!(["a.b/c"])),
        ),
        ("a steward does not write owners", own, MERGE, owners()),
    ];
    for (message, request, content, body) in cases {
        account.refused("steward-nodes", message, *request, content, body);
    }

    let status = ("PATCH", "/api/v1/nodes/own/status");
    account.allowed(
        status.0,
        status.1,
        STRATEGIC,
        &condition("node-failure-detector.io/Reachable", "False", "Dead"),
    );
    let cases: &[(&str, Value)] = &[
        (
            "conditions that are not ours",
            condition("DiskPressure", "True", "a"),
        ),
        (
            "addresses",
            json!({"status": {"addresses": [{"type": "InternalIP", "address": "10.1.1.9"}]}}),
        ),
        ("capacity", json!({"status": {"capacity": {"cpu": "1"}}})),
        ("volumes", json!({"status": {"volumesInUse": ["a"]}})),
        ("node info", json!({"status": {"nodeInfo": {"bootID": "a"}}})),
        ("labels", metadata("labels", json!({"a": "b"}))),
        ("annotations", metadata("annotations", json!({"a": "b"}))),
        ("annotations", metadata("annotations", json!({DRILL: "1 5"}))),
        ("finalizers", metadata("finalizers", json!(["a.b/c"]))),
        ("owners", owners()),
    ];
    for (message, body) in cases {
        account.refused("node-status", message, status, STRATEGIC, body);
    }
    // The Node has the taint of an earlier version. Its index is 0, as the taints of the API server come later.
    let untaint = json!([
        {"op": "test", "path": "/spec/taints/0/key", "value": OLD_DEAD_TAINT},
        {"op": "remove", "path": "/spec/taints/0"},
    ]);
    account.allowed(plane.0, plane.1, PATCH, &untaint);
}

fn pods(account: &mut Account<'_>, pods: &Pods) -> Result<()> {
    let of = |pod: &Value| {
        let by_uid = json!({"preconditions": {"uid": text(pod, "/metadata/uid")?}});
        anyhow::Ok((path(text(pod, "/metadata/name")?), by_uid))
    };
    let ((marked, by_uid), (plain, plain_by_uid)) = (of(&pods.marked)?, of(&pods.plain)?);
    let (mirror, mirror_by_uid) = of(&pods.mirror)?;
    account.allowed("DELETE", &marked, JSON, &by_uid);
    let (moved, moved_by_uid) = of(&pods.moved)?;
    account.allowed("DELETE", &moved, JSON, &moved_by_uid);
    let cases: &[(&str, &str, Value)] = &[
        ("no collection", PODS, Value::Null),
        ("by UID", &marked, json!({})),
        ("mirror pod", &mirror, mirror_by_uid),
        (
            "not marked DisruptionTarget/NodeFailureDetected",
            &plain,
            plain_by_uid,
        ),
    ];
    for (message, path, body) in cases {
        account.refused("steward-pods", message, ("DELETE", path), JSON, body);
    }

    let status = format!("{plain}/status");
    account.allowed("PATCH", &status, STRATEGIC, &mark());
    let containers = condition("ContainersReady", "False", REASON);
    account.allowed("PATCH", &status, STRATEGIC, &containers);
    let cases: &[(&str, &str, Value)] = &[
        (
            "status and evictions only",
            &format!("{plain}/ephemeralcontainers"),
            json!({"spec": {"ephemeralContainers": [{"name": "a", "image": "a"}]}}),
        ),
        ("labels", &status, metadata("labels", json!({"a": "b"}))),
        ("annotations", &status, metadata("annotations", json!({"a": "b"}))),
        ("finalizers", &status, metadata("finalizers", json!(["a.b/c"]))),
        ("phase", &status, json!({"status": {"phase": "Failed"}})),
        (
            "addresses",
            &status,
            json!({"status": {"podIP": "10.1.1.1", "podIPs": [{"ip": "10.1.1.1"}]}}),
        ),
        (
            "containers",
            &status,
            json!({"status": {"containerStatuses": [{"name": "c", "image": "i", "imageID": "", "ready": false, "restartCount": 0}]}}),
        ),
        (
            "conditions that are not ours to write",
            &status,
            condition("PodScheduled", "True", "a"),
        ),
        (
            "a restore only over our own mark",
            &status,
            condition("Ready", "True", ""),
        ),
        (
            "DisruptionTarget only with our reason",
            &status,
            condition("DisruptionTarget", "True", "a"),
        ),
    ];
    for (message, path, body) in cases {
        account.refused("steward-pod-status", message, ("PATCH", path), STRATEGIC, body);
    }
    Ok(())
}

fn pod_owners(account: &mut Account<'_>, pods: &Pods) -> Result<()> {
    let path_of = |pod: &Value| anyhow::Ok(path(text(pod, "/metadata/name")?));
    let (moved, plain) = (path_of(&pods.moved)?, path_of(&pods.plain)?);
    let deployment = controller(&pods.moved)?;
    let there = handover(&pods.plain, deployment.clone())?;
    account.allowed("PATCH", &plain, STRATEGIC, &there);
    account.allowed(
        "PATCH",
        &plain,
        STRATEGIC,
        &change(&pods.plain, PodChange::LowerCost)?,
    );
    let handed_over = text(
        &pods.moved,
        "/metadata/annotations/node-failure-detector.io~1handed-over",
    )?;
    let handed_over: Handover = serde_json::from_str(handed_over)?;
    let back = |owner: Owner, cost| {
        let give_back = PodChange::GiveBack {
            controller_uid: deployment.uid.clone(),
            owner,
            cost,
        };
        change(&pods.moved, give_back)
    };
    let own = handed_over.owner;
    for cost in [CostChange::None, CostChange::Lower, CostChange::Remove] {
        account.allowed("PATCH", &moved, STRATEGIC, &back(own.clone(), cost)?);
    }
    let other = Owner {
        uid: "00000000-0000-0000-0000-000000000000".to_owned(),
        ..own
    };
    let cost = |value: &str| {
        metadata(
            "annotations",
            json!({"controller.kubernetes.io/pod-deletion-cost": value}),
        )
    };
    let new_pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "new"},
        "spec": {"containers": [{"name": "c", "image": "none"}]}});
    let only_moved = "a controller changes only from a ReplicaSet to a Deployment, and back";
    let cases: &[(&str, (&str, &str), &str, Value)] = &[
        ("a steward creates no pod", ("POST", PODS), JSON, new_pod),
        (
            "a steward does not write a pod's spec",
            ("PATCH", &plain),
            STRATEGIC,
            json!({"spec": {"activeDeadlineSeconds": 1}}),
        ),
        (
            "labels that are not ours",
            ("PATCH", &plain),
            STRATEGIC,
            metadata("labels", json!({"a": "b"})),
        ),
        (
            "annotations that are not ours",
            ("PATCH", &plain),
            STRATEGIC,
            metadata("annotations", json!({"a": "b"})),
        ),
        (
            "an annotation that does not name the ReplicaSet",
            ("PATCH", &plain),
            STRATEGIC,
            metadata(
                "annotations",
                json!({"node-failure-detector.io/handed-over": "a"}),
            ),
        ),
        (
            "a deletion cost that is not ours",
            ("PATCH", &plain),
            STRATEGIC,
            cost("1"),
        ),
        (
            "a steward does not write finalizers",
            ("PATCH", &plain),
            STRATEGIC,
            metadata("finalizers", json!(["a.b/c"])),
        ),
        (
            "owners that are not the controller",
            ("PATCH", &plain),
            STRATEGIC,
            owners(),
        ),
        (
            only_moved,
            ("PATCH", &moved),
            STRATEGIC,
            back(other, CostChange::None)?,
        ),
        (
            only_moved,
            ("PATCH", &plain),
            MERGE,
            metadata("ownerReferences", Value::Null),
        ),
    ];
    for (message, request, content, body) in cases {
        account.refused("steward-pod-owner", message, *request, content, body);
    }
    Ok(())
}

fn slices(account: &mut Account<'_>) {
    let ours = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/ours";
    let theirs = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/theirs";
    let set = |path: &str, value: Value| json!([{"op": "add", "path": path, "value": value}]);
    // The second endpoint is terminating.
    for field in [
        "0/conditions/ready",
        "0/conditions/serving",
        "1/conditions/serving",
    ] {
        let body = set(&format!("/endpoints/{field}"), json!(false));
        account.allowed("PATCH", ours, PATCH, &body);
    }
    let cases: &[(&str, (&str, &str), Value)] = &[
        (
            "a steward neither creates nor deletes a slice",
            ("DELETE", ours),
            Value::Null,
        ),
        (
            "another controller's slice: nobody would put it right",
            ("PATCH", theirs),
            set("/endpoints/0/conditions/ready", json!(false)),
        ),
        (
            "another controller's slice: nobody would put it right",
            (
                "PATCH",
                "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes",
            ),
            set("/endpoints/0/conditions/ready", json!(false)),
        ),
        ("labels, ports", ("PATCH", ours), set("/ports/0/port", json!(81))),
        (
            "annotations, owners",
            ("PATCH", ours),
            set("/metadata/annotations", json!({"a": "b"})),
        ),
        (
            "addresses",
            ("PATCH", ours),
            set("/endpoints/0/addresses/0", json!("10.1.1.9")),
        ),
        (
            "node names",
            ("PATCH", ours),
            set("/endpoints/0/nodeName", json!("other")),
        ),
        (
            "targets",
            ("PATCH", ours),
            set("/endpoints/0/targetRef/uid", json!("u2")),
        ),
        (
            "targets",
            ("PATCH", ours),
            set("/endpoints/0/targetRef/name", json!("b")),
        ),
        (
            "hints",
            ("PATCH", ours),
            set("/endpoints/0/hints/forZones/0/name", json!("y")),
        ),
        (
            "zones, host names",
            ("PATCH", ours),
            set("/endpoints/0/zone", json!("y")),
        ),
        (
            "finalizers",
            ("PATCH", ours),
            set("/metadata/finalizers", json!(["a.b/c"])),
        ),
        (
            "ready only from true to false",
            ("PATCH", ours),
            set("/endpoints/1/conditions/ready", json!(true)),
        ),
        (
            "ready only from true to false",
            ("PATCH", ours),
            json!([{"op": "remove", "path": "/endpoints/1/conditions/ready"}]),
        ),
        (
            "serving only from true to false",
            ("PATCH", ours),
            set("/endpoints/2/conditions/serving", json!(true)),
        ),
        (
            "serving only from true to false",
            ("PATCH", ours),
            json!([{"op": "remove", "path": "/endpoints/2/conditions/serving"}]),
        ),
        (
            "terminating",
            ("PATCH", ours),
            set("/endpoints/0/conditions/terminating", json!(true)),
        ),
        (
            "terminating",
            ("PATCH", ours),
            set("/endpoints/1/conditions/terminating", json!(false)),
        ),
    ];
    for (message, request, body) in cases {
        account.refused("steward-slices", message, *request, PATCH, body);
    }
}

fn own(account: &mut Account<'_>) {
    let maps = format!("/api/v1/namespaces/{NAMESPACE}/configmaps");
    let map = |name: &str| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}});
    let events = "/apis/events.k8s.io/v1/namespaces/default/events";
    let event = |controller: &str, kind: &str| {
        json!({"apiVersion": "events.k8s.io/v1", "kind": "Event", "metadata": {"name": "a.1", "namespace": "default"},
            "eventTime": "2026-01-01T00:00:00.000000Z", "reportingController": controller, "reportingInstance": "a",
            "action": "a", "reason": "a", "type": "Warning", "regarding": {"kind": kind, "name": "own"}})
    };
    account.allowed("POST", &maps, JSON, &map("node-failure-detector-roster-0"));
    let status = json!({"data": {"a": "b"}});
    account.allowed("PATCH", &format!("{maps}/{STATUS}"), MERGE, &status);
    let incident =
        json!({"apiVersion": node_incident::API_VERSION, "kind": "NodeIncident", "metadata": {"name": "a"}});
    account.allowed("POST", node_incident::PATH, JSON, &incident);
    account.allowed(
        "POST",
        events,
        JSON,
        &event("node-failure-detector.io/steward", "Node"),
    );
    let ledger = format!("{maps}/node-failure-detector-ledger");
    let elsewhere = "/api/v1/namespaces/default/configmaps";
    let cases: &[(&str, (&str, &str), Value)] = &[
        ("a steward deletes neither", ("DELETE", &ledger), Value::Null),
        ("a ConfigMap that is not a steward's", ("POST", &maps), map("a")),
        (
            "a ConfigMap that is not a steward's",
            ("POST", elsewhere),
            map("node-failure-detector-roster-0"),
        ),
        (
            "a ConfigMap that is not a steward's",
            ("POST", elsewhere),
            map(STATUS),
        ),
        (
            "an Event that is not a steward's",
            ("POST", events),
            event("a", "Node"),
        ),
        (
            "an Event that is not a steward's",
            ("POST", events),
            event("node-failure-detector.io/steward", "Secret"),
        ),
    ];
    for (message, request, body) in cases {
        account.refused("steward-own", message, *request, JSON, body);
    }
    let scale = format!("/apis/apps/v1/namespaces/{NAMESPACE}/deployments/steward/scale");
    let replicas = |number: u8| json!({"spec": {"replicas": number}});
    account.allowed("PATCH", &scale, MERGE, &replicas(2));
    for number in [0, 4] {
        let (message, body) = ("one to three stewards", replicas(number));
        account.refused("steward-own", message, ("PATCH", &scale), MERGE, &body);
    }
    let switch = format!("{maps}/{SETTINGS}");
    account.allowed("PATCH", &switch, MERGE, &json!({"data": {"paused": "lost"}}));
    for value in [json!("false"), json!(" false "), Value::Null] {
        account.refused(
            "steward-own",
            "a ConfigMap that is not a steward's",
            ("PATCH", &switch),
            MERGE,
            &json!({"data": {"paused": value}}),
        );
    }
}
