//! What `status` and `check` say about the workloads of a node that has failed, or is back.
#![expect(clippy::indexing_slicing, reason = "a test may panic")]

use std::sync::Mutex;

use serde_json::{Value, json};

use crate::Laptop;
use crate::manual::assert_shown;
use crate::servers::{Request, Server, not_found};
use detector_core::identity::BootId;
use detector_core::names;
use detector_k8s::http::time;

/// The date in each answer of the server.
const NOW_MS: u64 = 1_767_225_600_000;

const QUOTA: &str = "pods \"web-5d8f-x2x7q\" is forbidden: exceeded quota: shop, requested: pods=1, used: pods=7, limited: pods=7";

/// An installation in mode `enforce`. Whatever happens, happens to `node-2`.
struct Cluster {
    mesh: Value,
    paused: Option<&'static str>,
    node: Value,
    incidents: Vec<Value>,
    pods: Vec<Value>,
    sets: Vec<Value>,
    /// The end of the paths that the user may not read.
    forbidden: Option<&'static str>,
    /// What has happened when the handed-over pods are listed for the second time.
    later: fn(&mut Self),
    looks: usize,
}

fn member(verdict: &str) -> Value {
    let heard_by = if verdict == "Dead" { 0 } else { 2 };
    json!({"verdict": verdict, "silent": heard_by == 0, "observers": 2, "heard_by": heard_by,
        "version": env!("CARGO_PKG_VERSION"), "echo": "tcx", "links": {"other": {"rtt_us": 210, "loss": 3}}})
}

fn ready(status: &str) -> Value {
    json!([{"type": "Ready", "status": status}])
}

fn owner(kind: &str, name: &str) -> Value {
    json!({"apiVersion": "apps/v1", "kind": kind, "name": name, "uid": name, "controller": true})
}

impl Cluster {
    fn healthy() -> Self {
        let nodes = json!({"node-1": member("Alive"), "node-2": member("Alive"), "node-3": member("Alive")});
        Self {
            mesh: json!({"v": 1, "steward": "node-1", "written_ms": NOW_MS - 4_000, "mode": "enforce", "paused": false,
                "stewards": ["node-1", "node-3"], "members": 3, "nodes": nodes}),
            paused: None,
            node: json!({"metadata": {"name": "node-2"}, "status": {"conditions": ready("True"), "nodeInfo": {"bootID": "b"}}}),
            incidents: Vec::new(),
            pods: Vec::new(),
            sets: Vec::new(),
            forbidden: None,
            later: |_| (),
            looks: 0,
        }
    }

    /// The node died 95 s ago.
    fn dead() -> Self {
        let mut cluster = Self::healthy();
        cluster.mesh["nodes"]["node-2"] = member("Dead");
        cluster.incidents = vec![
            json!({"metadata": {"name": "node-2.1"}, "node": "node-2", "verdict": "Dead", "startedMs": NOW_MS - 95_000}),
        ];
        cluster
    }

    /// The node has been back for so long, and a pod of `web` is still handed over. Its replacement is Ready.
    fn back(seconds: u64) -> Self {
        let mut cluster = Self::dead();
        cluster.mesh["nodes"]["node-2"] = member("Alive");
        cluster.incidents[0]["startedMs"] = json!(NOW_MS - seconds * 1_000 - 8_000);
        cluster.incidents[0]["heardAgainMs"] = json!(8_000);
        cluster.set("web-5d8f", 3, 3);
        cluster.handed_over("web-5d8f-g588m", "b", false);
        cluster
    }

    fn set(&mut self, name: &str, wanted: u32, ready: u32) -> &mut Value {
        let labels = json!({"pod-template-hash": name.rsplit('-').next()});
        self.sets.retain(|set| set["metadata"]["name"] != name);
        self.sets.push(
            json!({"metadata": {"namespace": "shop", "name": name, "uid": name, "labels": labels},
            "spec": {"replicas": wanted}, "status": {"readyReplicas": ready}}),
        );
        self.sets.last_mut().unwrap()
    }

    /// Adds a pod of the ReplicaSet with which its name begins.
    fn pod(&mut self, name: &str, node: &str, status: &str) -> &mut Value {
        let (set, _) = name.rsplit_once('-').unwrap();
        let labels = json!({"pod-template-hash": set.rsplit('-').next()});
        self.pods.push(json!({
            "metadata": {"namespace": "shop", "name": name, "uid": name, "labels": labels, "ownerReferences": [owner("ReplicaSet", set)]},
            "spec": {"nodeName": node}, "status": {"conditions": ready(status)},
        }));
        self.pods.last_mut().unwrap()
    }

    fn other_pod(&mut self, name: &str, kind: &str) {
        let metadata = &mut self.pod(name, "node-2", "False")["metadata"];
        metadata["labels"] = json!({});
        metadata["ownerReferences"] = json!([owner(kind, name.rsplit_once('-').unwrap().0)]);
    }

    fn handed_over(&mut self, name: &str, boot: &str, flaps: bool) -> &mut Value {
        let pod = self.pod(name, "node-2", "True");
        let metadata = &mut pod["metadata"];
        let handover = json!({"owner": metadata["ownerReferences"][0], "boot": BootId::of(boot),
            "incident": "0000000000000002", "flaps": flaps});
        metadata["labels"][names::HANDED_OVER] = json!("true");
        metadata["annotations"] = json!({names::HANDED_OVER: handover.to_string()});
        metadata["ownerReferences"] = json!([owner("Deployment", name.split('-').next().unwrap())]);
        pod
    }

    fn taint(&mut self, key: &str, value: &str) {
        self.node["spec"] = json!({"taints": [{"key": key, "value": value, "effect": "NoSchedule"}]});
    }

    fn answer(&mut self, request: &Request) -> (u16, Value) {
        let (path, query) = request.target.split_once('?').unwrap_or((&request.target, ""));
        if self.forbidden.is_some_and(|end| path.ends_with(end)) {
            return (
                403,
                json!({"kind": "Status", "status": "Failure", "code": 403, "message": "jane may not"}),
            );
        }
        if query.contains("handed-over") {
            self.looks += 1;
            if self.looks == 2 {
                (self.later)(self);
            }
        }
        let query: Vec<_> = form_urlencoded::parse(query.as_bytes()).collect();
        let is_selected = |object: &&Value| {
            let labels = &object["metadata"]["labels"];
            query
                .iter()
                .all(|(key, selector)| match (&**key, selector.split_once(" in ")) {
                    ("fieldSelector", _) => {
                        object["spec"]["nodeName"] == selector.replace("spec.nodeName=", "")
                    }
                    ("labelSelector", Some((label, values))) => {
                        values.split(['(', ',', ')']).any(|value| labels[label] == value)
                    }
                    ("labelSelector", None) => labels.get(&**selector).is_some(),
                    _ => true,
                })
        };
        let select = |objects: &[Value]| json!({"items": Vec::from_iter(objects.iter().filter(is_selected))});
        let object = match path.rsplit('/').next().unwrap() {
            names::STATUS => json!({"data": {"status.json": self.mesh.to_string()}}),
            names::SETTINGS if self.paused.is_some() => json!({"data": {"paused": self.paused}}),
            names::SETTINGS => json!({}),
            "daemonsets" | "deployments" => {
                json!({"items": [{"spec": {"replicas": 3}, "status": {"readyReplicas": 3}}]})
            }
            "nodeincidents" => json!({"items": self.incidents}),
            "nodes" => json!({"items": [self.node]}),
            "node-2" => self.node.clone(),
            "pods" => select(&self.pods),
            "replicasets" => select(&self.sets),
            _ if request.method == "PATCH" => json!({}),
            _ => return not_found(),
        };
        (200, object)
    }

    fn ask(self, words: &[&str]) -> Answer {
        let cluster = Mutex::new(self);
        let api = Server::https(move |request| cluster.lock().unwrap().answer(request));
        let laptop = Laptop::new(&api, json!({}), &json!({}));
        let output = laptop.program().args(words).output().unwrap();
        assert!(!output.stdout.is_empty(), "{output:?}");
        Answer {
            code: output.status.code().unwrap(),
            text: String::from_utf8(output.stdout).unwrap(),
            requests: api.take(),
        }
    }

    /// The exit code of `status`, and why the first pod is still handed over.
    fn judged(self) -> (i32, String) {
        let answer = self.ask(&["status", "-o", "json"]);
        let reason = &answer.json()["handed_over"][0]["reason"];
        (answer.code, reason.as_str().unwrap_or_default().to_owned())
    }

    /// The finding of this check.
    fn finding(self, check: &str) -> Value {
        let findings = self.ask(&["check", "-o", "json"]).json();
        let mut findings = findings.as_array().unwrap().iter();
        let found = findings.find(|finding| finding["check"] == check);
        found.cloned().unwrap_or_default()
    }
}

struct Answer {
    code: i32,
    text: String,
    requests: Vec<Request>,
}

impl Answer {
    fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap()
    }

    /// Checks that the text has these parts, wherever its lines break.
    fn says(&self, parts: &[&str]) {
        let words = Vec::from_iter(self.text.split_whitespace()).join(" ");
        for part in parts {
            assert!(words.contains(part), "{part} is not in\n{}", self.text);
        }
    }
}

#[test]
fn manual_shows_a_death_with_its_workloads() {
    let mut cluster = Cluster::dead();
    cluster.taint(names::DEAD_TAINT, "2");
    let failure =
        json!({"type": "ReplicaFailure", "status": "True", "reason": "FailedCreate", "message": QUOTA});
    cluster.set("web-5d8f", 6, 5)["status"]["conditions"] = json!([failure]);
    cluster.set("api-7c4b", 2, 1);
    cluster.set("cart-66f9", 2, 2);
    for name in ["web-5d8f-g588m", "api-7c4b-k2vbn", "cart-66f9-p4wzd"] {
        cluster.handed_over(name, "b", false);
    }
    cluster.pod("api-7c4b-new", "node-1", "False");
    cluster.other_pod("postgres-0", "StatefulSet");
    cluster.other_pod("logs-0", "DaemonSet");
    cluster.incidents[0]["pods"] = json!({"shop/postgres-0":
        {"outcome": "stayed", "decidedMs": 1, "why": "StatefulSet: it may still run under its name"}});
    let answer = cluster.ask(&["status"]);
    assert_eq!(answer.code, 1);
    answer.says(&["Deployment shop/web (5 of 6 ready)", QUOTA]);
    assert!(!answer.text.contains("cart") && !answer.text.contains("logs"));
    assert_shown("status after a death", &answer.text);
}

#[test]
fn replacement_that_does_not_run_has_the_words_of_the_scheduler_or_the_kubelet() {
    let mut cluster = Cluster::dead();
    for set in ["web-5d8f", "api-7c4b"] {
        cluster.set(set, 1, 0);
        cluster.handed_over(&format!("{set}-old"), "b", false);
    }
    cluster.pod("web-5d8f-new", "", "False")["status"] = json!({"conditions":
        [{"type": "PodScheduled", "status": "False", "message": "0/3 nodes are available: 2 Insufficient cpu."}]});
    cluster.pod("api-7c4b-new", "node-1", "False")["status"] =
        json!({"containerStatuses": [{"name": "c", "state": {"waiting": {"reason": "ErrImagePull"}}}]});
    cluster.incidents[0]["workloads"] = json!({"shop/db-0": {"pods": 1, "forced": true, "state": "starting"}, "shop/db-1": {"pods": 1, "ready": 1, "forced": true, "state": "ready"}});
    let answer = cluster.ask(&["status"]);
    answer.says(&[
        "shop/web (0 of 1 ready). The scheduler says: 0/3 nodes are available: 2 Insufficient cpu.",
        "shop/api (0 of 1 ready). The kubelet says: container c: ErrImagePull.",
        "shop/db-0 (lacks 1 pod). Its replacement is starting.",
    ]);
    assert!(!answer.text.contains("db-1"));
}

/// The stewards then write no taint, no condition and no mark, so Kubernetes still counts all pods as ready.
#[test]
fn death_is_reported_while_the_pause_switch_is_on() {
    let paused = || {
        let mut cluster = Cluster::dead();
        cluster.paused = Some("emergency");
        cluster.set("web-5d8f", 3, 3);
        cluster.pod("web-5d8f-a", "node-2", "True");
        cluster
    };
    paused().ask(&["status"]).says(&[
        "node-2 is Dead since 2025-12-31 23:58:25 UTC (95 s ago)",
        "Deployment shop/web (2 of 3 ready). The pause switch is on",
    ]);
    let finding = paused().finding("installation");
    assert_eq!(finding["level"], "degraded", "{finding}");
    assert!(
        finding["found"]
            .as_str()
            .unwrap()
            .starts_with("dead nodes: node-2")
    );
}

#[test]
fn manual_shows_a_pod_that_outlives_the_return() {
    let answer = Cluster::back(60).ask(&["status"]);
    assert_eq!(answer.code, 1, "{}", answer.text);
    assert_shown("status with an overdue pod", &answer.text);
}

#[test]
fn check_fails_on_a_pod_that_outlives_the_return() {
    let finding = Cluster::back(60).finding("handed-over pods");
    assert_eq!(finding["level"], "degraded", "{finding}");
    assert!(finding["found"].as_str().unwrap().contains("shop/web-5d8f-g588m"));
    assert!(
        finding["cure"]
            .as_str()
            .unwrap()
            .contains("kubectl detector give-back")
    );
    assert_eq!(Cluster::back(2).finding("handed-over pods"), Value::Null);
}

#[test]
fn normal_seconds_of_a_return_raise_no_alarm() {
    assert_eq!(Cluster::back(5).judged(), (0, "returning".to_owned()));
    // The Node became Ready long after the node was heard.
    let mut cluster = Cluster::back(60);
    cluster.node["status"]["conditions"][0]["lastTransitionTime"] = json!(time(NOW_MS - 6_000));
    assert_eq!(cluster.judged(), (0, "returning".to_owned()));
    // The incident does not have the return yet, and the pod is back at the second look.
    let mut cluster = Cluster::back(60);
    cluster.incidents[0]["heardAgainMs"] = Value::Null;
    cluster.later = |cluster| cluster.pods.clear();
    assert_eq!(cluster.judged(), (0, String::new()));
}

#[test]
fn death_that_the_state_of_the_mesh_lacks_raises_no_alarm() {
    let mut cluster = Cluster::back(60);
    cluster.later = |cluster| {
        let death = json!({"metadata": {"name": "node-2.2"}, "node": "node-2", "startedMs": NOW_MS - 1_000});
        cluster.incidents.push(death);
    };
    assert_eq!(cluster.judged(), (0, "node_down".to_owned()));
}

#[test]
#[ignore = "required: .ci/run"]
fn pod_of_a_flapping_node_may_wait_for_a_replacement_that_starts() {
    let judged = |seconds, node| {
        let mut cluster = Cluster::back(seconds);
        cluster.pods.clear();
        cluster.handed_over("web-5d8f-old", "b", true);
        cluster.set("web-5d8f", 3, 2);
        cluster.pod("web-5d8f-new", node, "False");
        cluster.judged()
    };
    assert_eq!(judged(590, "node-1"), (0, "flapping".to_owned()));
    assert_eq!(judged(700, "node-1"), (1, "overdue".to_owned()));
    assert_eq!(judged(60, ""), (1, "overdue".to_owned()));
}

fn rebooted(seconds: u64) -> Cluster {
    let mut cluster = Cluster::back(seconds);
    cluster.node["status"]["nodeInfo"]["bootID"] = json!("new");
    cluster
}

#[test]
fn pod_may_wait_for_ten_minutes_after_the_taint_of_a_reboot_or_an_evacuation() {
    assert_eq!(rebooted(590).judged(), (0, "recovery".to_owned()));
    assert_eq!(rebooted(700).judged(), (1, "overdue".to_owned()));
    let mut cluster = rebooted(700);
    cluster.taint(names::DEAD_TAINT, "2");
    assert_eq!(cluster.judged(), (0, "recovery".to_owned()));
    let mut cluster = rebooted(700);
    cluster.incidents[0]["endedMs"] = json!(200_000);
    assert_eq!(cluster.judged(), (0, "recovery".to_owned()));
    let mut cluster = Cluster::back(700);
    cluster.taint(names::DEGRADED_TAINT, "2.evacuation");
    assert_eq!(cluster.judged(), (0, "evacuation".to_owned()));
    let mut cluster = Cluster::back(60);
    cluster.incidents[0]["sick"] = json!({"cause": "link"});
    assert_eq!(cluster.judged(), (0, "recovery".to_owned()));
}

#[test]
fn evacuation_of_a_cordoned_node_has_no_taint_and_no_limit() {
    let mut cluster = Cluster::back(700);
    cluster.incidents[0]["sick"] = json!({"cause": "link"});
    cluster.incidents[0]["heardAgainMs"] = Value::Null;
    assert_eq!(cluster.judged(), (0, "evacuation".to_owned()));
}

#[test]
fn return_that_the_state_of_the_mesh_lacks_makes_no_workload_short() {
    let mut cluster = Cluster::back(2);
    cluster.mesh["nodes"]["node-2"] = member("Dead");
    cluster.other_pod("postgres-0", "StatefulSet");
    let answer = cluster.ask(&["status"]);
    answer.says(&[
        "node-2 is back since",
        "(1 pod too many). Its old pod is about to return.",
    ]);
    assert!(!answer.text.contains("SHORT"), "{}", answer.text);
}

#[test]
#[ignore = "required: .ci/run"]
fn pod_that_nobody_wants_may_not_wait_in_any_boot() {
    let mut cluster = rebooted(60);
    cluster.taint(names::DEAD_TAINT, "2");
    cluster.set("web-5d8f", 0, 0);
    assert_eq!(cluster.judged(), (1, "overdue".to_owned()));
    let mut cluster = rebooted(60);
    cluster.sets.clear();
    let answer = cluster.ask(&["status"]);
    answer.says(&["OVERDUE", "Deployment shop/web (1 pod too many)"]);
}

#[test]
fn pod_that_is_ready_is_overdue_without_stewards() {
    for (status, reason) in [("True", "overdue"), ("False", "node_down")] {
        let mut cluster = Cluster::dead();
        cluster.mesh["written_ms"] = json!(NOW_MS - 90_000);
        cluster.set("web-5d8f", 3, 3);
        cluster.handed_over("web-5d8f-old", "b", false)["status"]["conditions"] = ready(status);
        assert_eq!(cluster.judged(), (1, reason.to_owned()));
    }
}

#[test]
fn pod_that_terminates_or_has_only_the_label_is_no_surplus() {
    for (field, value) in [
        ("deletionTimestamp", json!(time(NOW_MS))),
        ("annotations", json!({})),
    ] {
        let mut cluster = Cluster::back(60);
        cluster.pods[0]["metadata"][field] = value;
        let answer = cluster.ask(&["status", "-o", "json"]);
        assert_eq!((answer.code, &answer.json()["workloads"]), (0, &json!([])));
    }
}

#[test]
fn healthy_cluster_costs_one_list_of_our_own_pods() {
    let answer = Cluster::healthy().ask(&["status"]);
    assert!(answer.code == 0 && answer.text.starts_with("mode enforce"));
    // The installation takes four. The others are the time, the mesh and the Nodes.
    assert_eq!(answer.requests.len(), 8, "{:#?}", answer.requests);
}

#[test]
fn screen_and_requests_are_bounded_with_many_full_nodes() {
    let outage = || {
        let mut cluster = Cluster::dead();
        cluster.mesh["members"] = json!(300);
        cluster.mesh["omitted_nodes"] = json!(237);
        for node in 10..70 {
            cluster.mesh["nodes"][format!("node-{node}")] = member("Dead");
        }
        for number in 0..110 {
            cluster.set(&format!("app{number}-h{number}"), 9, 9);
            for node in 10..13 {
                cluster.pod(
                    &format!("app{number}-h{number}-{node}"),
                    &format!("node-{node}"),
                    "True",
                );
            }
        }
        cluster
    };
    let answer = outage().ask(&["status"]);
    answer.says(&["(6 of 9 ready)", "and 105 more", "only 50 of these 61 nodes"]);
    let above_table = answer.text.lines().take_while(|line| !line.starts_with("mode "));
    assert!(above_table.count() <= 20, "{}", answer.text);
    assert!(answer.requests.len() < 90, "{}", answer.requests.len());
    let mut lists = answer
        .requests
        .iter()
        .filter(|request| request.target.contains("/pods"));
    assert!(lists.all(|request| request.target.contains("Selector=")));
    let json = outage().ask(&["status", "-o", "json"]).json();
    assert_eq!(json["workloads"].as_array().unwrap().len(), 110);
    assert_eq!(json["affected_nodes"].as_array().unwrap().len(), 61);
}

#[test]
fn user_who_may_not_read_pods_or_workloads_gets_a_note() {
    for forbidden in ["/pods", "/replicasets"] {
        let mut cluster = Cluster::dead();
        cluster.handed_over("web-5d8f-old", "b", false);
        cluster.forbidden = Some(forbidden);
        cluster.ask(&["status"]).says(&[
            "node-2 is Dead since",
            "workloads and handed-over pods are not checked: jane may not",
        ]);
    }
    let mut cluster = Cluster::healthy();
    cluster.forbidden = Some("/pods");
    assert_eq!(cluster.judged(), (0, String::new()));
    let mut cluster = Cluster::healthy();
    cluster.forbidden = Some("/pods");
    assert_eq!(cluster.finding("handed-over pods")["level"], "fine");
}

#[test]
fn give_back_returns_the_pods() {
    let answer = Cluster::back(60).ask(&["give-back"]);
    assert_eq!(
        (answer.code, &*answer.text),
        (0, "shop/web-5d8f-g588m: given back\n")
    );
    let last = answer.requests.last().unwrap();
    assert!(
        last.method == "PATCH" && last.body.contains("ReplicaSet"),
        "{last:?}"
    );
    assert_eq!(
        Cluster::healthy().ask(&["give-back"]).text,
        "no pod is handed over\n"
    );
}

#[test]
fn damaged_number_in_an_incident_is_a_note() {
    let mut cluster = Cluster::dead();
    cluster.incidents[0]["heardAgainMs"] = json!(-1);
    cluster
        .ask(&["status"])
        .says(&["NOTE", "damaged", "heardAgainMs: -1"]);
}
