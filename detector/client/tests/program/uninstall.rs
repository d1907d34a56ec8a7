//! The output of `uninstall` that the manual shows.

use std::collections::BTreeMap;
use std::sync::Mutex;

use serde_json::{Value, json};

use crate::Laptop;
use crate::manual::assert_shown;
use crate::servers::{Request, Server, not_found};

const COMPONENT: &str = "app.kubernetes.io/component";
const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];

/// The objects of an installation, by their paths.
struct Cluster(BTreeMap<String, Value>);

impl Cluster {
    fn installed() -> Self {
        let mut cluster = Self(BTreeMap::new());
        for name in NODES {
            let metadata = json!({"name": name, "resourceVersion": "1", "annotations": {"node-failure-detector.io/public-key": "k"}});
            cluster.add(
                "/api/v1/nodes",
                json!({"metadata": metadata, "status": {"conditions": ready()}}),
            );
        }
        for (kind, name) in [("deployments", "steward"), ("daemonsets", "agent")] {
            let spec = json!({"template": {"spec": {"containers": [{}]}}});
            let workload = json!({"metadata": {"name": name, "labels": {COMPONENT: name}}, "spec": spec});
            cluster.add(
                &format!("/apis/apps/v1/namespaces/node-failure-detector/{kind}"),
                workload,
            );
        }
        cluster.add(
            "/api/v1/namespaces",
            json!({"metadata": {"name": "node-failure-detector"}}),
        );
        cluster
    }

    fn add(&mut self, list: &str, object: Value) {
        let name = object.pointer("/metadata/name").and_then(Value::as_str).unwrap();
        self.0.insert(format!("{list}/{name}"), object);
    }

    /// The objects below a path. A DaemonSet that cleans the hosts has a ready pod on each.
    fn list(&self, path: &str, query: &str) -> Vec<Value> {
        if path.ends_with("/pods") {
            let is_cleaning =
                query.contains("cleanup") && self.0.keys().any(|path| path.ends_with("/cleanup"));
            let pod = |node| json!({"spec": {"nodeName": node}, "status": {"conditions": ready()}});
            return NODES.iter().filter(|_| is_cleaning).map(pod).collect();
        }
        let is_selected = |object: &&Value| {
            let component = object
                .pointer("/metadata/labels")
                .and_then(|labels| labels.get(COMPONENT)?.as_str());
            component.is_none_or(|component| query.contains(component))
        };
        let below = self.0.iter().filter(|(key, _)| key.starts_with(path));
        below
            .map(|(_, object)| object)
            .filter(is_selected)
            .cloned()
            .collect()
    }

    fn answer(&mut self, request: &Request) -> (u16, Value) {
        let (path, query) = request.target.split_once('?').unwrap_or((&request.target, ""));
        let object = match request.method.as_str() {
            "GET" if path.ends_with('s') => Some(json!({"items": self.list(path, query)})),
            "POST" => {
                self.add(path, serde_json::from_str(&request.body).unwrap());
                Some(json!({}))
            }
            "DELETE" => self.0.remove(path),
            _ => self.0.get(path).cloned(),
        };
        object.map_or_else(not_found, |object| (200, object))
    }
}

fn ready() -> Value {
    json!([{"type": "Ready", "status": "True"}])
}

#[test]
fn manual_shows_an_uninstall() {
    let cluster = Mutex::new(Cluster::installed());
    let api = Server::https(move |request| cluster.lock().unwrap().answer(request));
    let laptop = Laptop::new(&api, json!({}), &json!({}));
    let output = laptop.program().args(["uninstall", "--yes"]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_shown("uninstall", &String::from_utf8(output.stdout).unwrap());
}
