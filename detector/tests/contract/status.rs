//! What `kubectl detector status` and `check` say in JSON about workloads and handed-over pods, and the command `give-back`.
#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "the server is a thread, and a test may panic"
)]

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::process::Command;

use serde_json::{Value, json};

/// The date in each answer of the server.
const NOW_MS: u64 = 1_767_225_600_000;

/// `n1` is dead with a pod of a StatefulSet. `n2` has been back for a minute, and one of its pods is still handed over.
fn object(target: &str) -> Option<Value> {
    let owner = |kind, name| json!({"apiVersion": "apps/v1", "kind": kind, "name": name, "uid": name, "controller": true});
    let member = |verdict, heard_by| json!({"verdict": verdict, "observers": 2, "heard_by": heard_by});
    let ready = json!({"conditions": [{"type": "Ready", "status": "True"}]});
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    Some(match path.rsplit('/').next()? {
        "node-failure-detector-status" => {
            let mesh = json!({"v": 1, "steward": "n0", "written_ms": NOW_MS, "mode": "observe", "paused": false,
                "stewards": ["n0"], "members": 3,
                "nodes": {"n0": member("Alive", 2), "n1": member("Dead", 0), "n2": member("Alive", 2)}});
            json!({"data": {"status.json": mesh.to_string()}})
        }
        "nodeincidents" => json!({"items": [
            {"metadata": {"name": "n1.1"}, "node": "n1", "startedMs": NOW_MS - 9_000},
            {"metadata": {"name": "n2.1"}, "node": "n2", "startedMs": NOW_MS - 68_000, "heardAgainMs": 8_000},
        ]}),
        "n2" => json!({"metadata": {"name": "n2"}, "status": ready}),
        "pods" if query.contains("handed-over") => {
            let handover = json!({"owner": owner("ReplicaSet", "web-5d"), "boot": "0000000000000001", "incident": "0000000000000002"});
            json!({"items": [{"spec": {"nodeName": "n2"}, "status": ready, "metadata": {
                "namespace": "shop", "name": "web-5d-a", "labels": {"pod-template-hash": "5d"},
                "annotations": {"node-failure-detector.io/handed-over": handover.to_string()},
                "ownerReferences": [owner("Deployment", "web")],
            }}]})
        }
        "pods" if query.contains("n1") => json!({"items": [{"spec": {"nodeName": "n1"},
            "metadata": {"namespace": "shop", "name": "db-0", "ownerReferences": [owner("StatefulSet", "db")]}}]}),
        "replicasets" => json!({"items": [{"metadata": {"uid": "web-5d"}, "spec": {"replicas": 0}}]}),
        "web-5d-a" => json!({}),
        _ => return None,
    })
}

/// Runs `detector` against that cluster. Returns the exit code and the output.
fn ask(words: &[&str]) -> (Option<i32>, String) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let server = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            let mut reader = BufReader::new(&stream);
            let head = reader.by_ref().lines().map_while(Result::ok);
            let head = Vec::from_iter(head.take_while(|line| !line.is_empty()));
            let length = head
                .iter()
                .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            let _closed = reader.take(length.unwrap_or(0)).read_to_end(&mut Vec::new());
            let found = head.first().and_then(|line| object(line.split(' ').nth(1)?));
            let missing = json!({"kind": "Status", "status": "Failure", "code": 404});
            let (code, body) = found.map_or((404, missing), |object| (200, object));
            let head = "date: Thu, 01 Jan 2026 00:00:00 GMT\r\nconnection: close";
            let _closed = stream.write_all(format!("HTTP/1.1 {code} x\r\n{head}\r\n\r\n{body}").as_bytes());
        }
    });
    let config = json!({
        "current-context": "c",
        "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
        "clusters": [{"name": "c", "cluster": {"server": server}}],
        "users": [{"name": "u", "user": {}}],
    });
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, config.to_string()).unwrap();
    let mut program = Command::new(env!("CARGO_BIN_EXE_detector"));
    program.args(words).arg("--kubeconfig").arg(file.path());
    let output = program.env_clear().output().unwrap();
    assert!(!output.stdout.is_empty(), "{output:?}");
    (output.status.code(), String::from_utf8(output.stdout).unwrap())
}

#[test]
fn status_keeps_its_fields() {
    let (code, text) = ask(&["cluster", "status", "--output=json"]);
    let mut status: Value = serde_json::from_str(&text).unwrap();
    assert_eq!(code, Some(1));
    for field in ["problems", "unobserved", "taints", "unchecked"] {
        assert!(status[field].is_array(), "{field}: {text}");
    }
    assert!(status["age_s"] == 0 && status["mesh"].is_object(), "{text}");
    assert_eq!(
        status["affected_nodes"],
        json!([
            {"node": "n1", "state": "failed", "verdict": "Dead", "since_ms": 1_767_225_591_000_u64},
            {"node": "n2", "state": "back", "verdict": "Alive", "since_ms": 1_767_225_540_000_u64},
        ])
    );
    assert_eq!(
        status["handed_over"],
        json!([{"pod": "shop/web-5d-a", "node": "n2", "reason": "overdue"}])
    );
    for workload in status["workloads"].as_array_mut().unwrap() {
        for sentence in ["why", "fix"] {
            assert!(
                workload
                    .as_object_mut()
                    .unwrap()
                    .remove(sentence)
                    .unwrap()
                    .is_string()
            );
        }
    }
    assert_eq!(
        status["workloads"],
        json!([
            {"kind": "StatefulSet", "name": "shop/db", "wanted": null, "missing": 1, "surplus": 0, "reason": "observed"},
            {"kind": "Deployment", "name": "shop/web", "wanted": 0, "missing": 0, "surplus": 1, "reason": "overdue"},
        ])
    );
}

#[test]
fn states_of_nodes_keep_their_names() {
    use detector_client::cluster::NodeState::*;
    let states = json!([Failed, Evacuated, Back, Unclear]);
    assert_eq!(states, json!(["failed", "evacuated", "back", "unclear"]));
}

#[test]
fn reasons_keep_their_names() {
    use detector_client::cluster::Reason::*;
    let reasons = json!([
        Stays, Paused, Observed, Held, NotMoved, NotCreated, Pending, Starting, NodeDown, Returning,
        Flapping, Recovery, Evacuation, Overdue
    ]);
    let names = "stays paused observed held not_moved not_created pending starting node_down returning flapping \
        recovery evacuation overdue";
    assert_eq!(reasons, json!(Vec::from_iter(names.split(' '))));
}

#[test]
fn check_keeps_the_name_of_its_finding_about_handed_over_pods() {
    let (_, text) = ask(&["cluster", "check", "--output=json"]);
    let findings: Vec<Value> = serde_json::from_str(&text).unwrap();
    let found = findings
        .iter()
        .find(|finding| finding["check"] == "handed-over pods");
    assert_eq!(found.unwrap()["level"], "degraded");
}

#[test]
fn give_back_is_a_command_of_the_plugin_and_of_the_daemon() {
    for words in [&["cluster", "give-back"][..], &["give-back"]] {
        assert_eq!(ask(words), (Some(0), "shop/web-5d-a: given back\n".to_owned()));
    }
}
