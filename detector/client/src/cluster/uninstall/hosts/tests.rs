#![expect(clippy::indexing_slicing, reason = "a test may panic")]

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{daemon_set, describe_dirty_hosts, explain_dirty_host, hosts_without_pod};
use detector_core::names;
use detector_k8s::view::PodView;

/// The agents of `deploy/base`, with another directory on the hosts.
fn agents() -> Value {
    let mount = |name: &str, path: &str| json!({"name": name, "mountPath": path});
    let volume = |name: &str, path: &str| json!({"name": name, "hostPath": {"path": path}});
    json!({"spec": {
        "selector": {"matchLabels": {"app.kubernetes.io/component": "agent"}},
        "template": {"spec": {
            "hostNetwork": true,
            "hostPID": true,
            "tolerations": [{"operator": "Exists"}],
            "imagePullSecrets": [{"name": "registry"}],
            "affinity": {"nodeAffinity": {"a": 1}},
            "containers": [{
                "name": "agent", "image": "registry.example/detector:1", "command": ["detector", "agent"],
                "env": [{"name": "DETECTOR_SOFTIRQ", "value": "fifo"}],
                "securityContext": {"privileged": true},
                "volumeMounts": [
                    mount("state", "/var/lib/node-failure-detector"),
                    mount("run", "/run/node-failure-detector"),
                ],
            }],
            "volumes": [volume("state", "/data/detector"), volume("run", "/run/node-failure-detector")],
        }},
    }})
}

#[test]
fn cleanup_runs_where_an_agent_ran_and_after_it() {
    let set = daemon_set(&agents()).unwrap();
    let pod = set.pointer("/spec/template/spec").unwrap();
    for (field, kept) in [
        ("hostNetwork", json!(true)),
        ("hostPID", json!(true)),
        ("tolerations", json!([{"operator": "Exists"}])),
        ("imagePullSecrets", json!([{"name": "registry"}])),
    ] {
        assert_eq!(pod[field], kept, "{field}");
    }
    assert_eq!(pod["affinity"]["nodeAffinity"], json!({"a": 1}));
    let avoided = "/affinity/podAntiAffinity/requiredDuringSchedulingIgnoredDuringExecution/0/labelSelector";
    assert_eq!(pod.pointer(avoided), agents().pointer("/spec/selector"));
    assert_eq!(
        set.pointer("/spec/selector/matchLabels"),
        set.pointer("/spec/template/metadata/labels")
    );
    let cleanup = &pod["initContainers"][0];
    assert_eq!(cleanup["securityContext"], json!({"privileged": true}));
    let command: Vec<&str> = cleanup["command"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(Value::as_str)
        .collect();
    assert_eq!(
        command.join(" "),
        "detector cleanup --bpffs /host/sys/fs/bpf --status-socket /host/run/node-failure-detector/agent.sock \
         --remove-state --state-dir /host/data/detector"
    );
    let stay = pod["containers"][0]["command"].as_array().unwrap();
    assert_eq!(stay.last(), Some(&json!("--stay")));
}

#[test]
fn host_of_an_agent_without_a_pod_is_not_clean() {
    let node = |name: &str, key: &str| json!({"metadata": {"name": name, "annotations": {key: "ab"}}});
    let nodes = [
        node("n1", names::PUBLIC_KEY),
        node("n2", names::PUBLIC_KEY),
        node("virtual", "a"),
    ]
    .map(|node| serde_json::from_value(node).unwrap());
    let pod: PodView = serde_json::from_value(json!({"spec": {"nodeName": "n1"}})).unwrap();
    let wanted = ("n2".to_owned(), "refused".to_owned());
    assert_eq!(hosts_without_pod(&nodes, &[pod], "refused"), [wanted]);
}

#[test]
fn host_that_is_not_clean_is_named_with_reason_and_command() {
    let message = "error: /host/data/detector: Directory not empty";
    let pod: PodView = serde_json::from_value(json!({
        "spec": {"nodeName": "n1"},
        "status": {"initContainerStatuses": [{"lastState": {"terminated": {"message": message}}}]},
    }))
    .unwrap();
    let failed = explain_dirty_host(&pod, &BTreeSet::new());
    assert_eq!(failed, ("n1".to_owned(), message.to_owned()));
    let lost = explain_dirty_host(&pod, &BTreeSet::from(["n1".to_owned()]));
    assert_eq!(lost.1, "its kubelet does not answer");
    let text = describe_dirty_hosts(&[failed], &daemon_set(&agents()).unwrap());
    let command = "--image=registry.example/detector:1 -- detector cleanup --bpffs /host/sys/fs/bpf";
    assert!(
        text.starts_with(&format!("n1 is not clean: {message}\n")) && text.contains(command),
        "{text}"
    );
    assert_eq!(describe_dirty_hosts(&[], &Value::Null), "");
}
