//! A saved cluster that tests change, and the output of `plan` for it.

use super::*;
use detector_options::plan::{cluster_command, config};

pub(super) const HOSTNAME: &str = "kubernetes.io/hostname";
pub(super) const ZONE: &str = "topology.kubernetes.io/zone";

/// Nodes with the names `n1`, `n2` and so on, and the Deployment `web`.
pub(super) struct Shop(pub(super) Vec<Value>);

impl Shop {
    /// Each letter is the zone of one Node.
    pub(super) fn new(zones: &str) -> Self {
        let nodes = (1..).zip(zones.chars()).map(|(number, zone)| {
            let name = format!("n{number}");
            json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": {HOSTNAME: name, ZONE: zone}},
                "status": {"allocatable": {"cpu": "4", "pods": "110"}}})
        });
        Self(nodes.chain(objects().drain(1..5)).collect())
    }

    /// Adds a pod of the Deployment. `spec` has further fields.
    pub(super) fn add(&mut self, name: &str, node: &str, spec: &Value) -> &mut Value {
        let mut pod = pod(name, node, &owner("ReplicaSet", "web-5d9c"), &json!([]));
        pod["spec"]
            .as_object_mut()
            .unwrap()
            .extend(spec.as_object().unwrap().clone());
        self.0.push(pod);
        self.get(name)
    }

    pub(super) fn get(&mut self, name: &str) -> &mut Value {
        self.0
            .iter_mut()
            .find(|object| object["metadata"]["name"] == name)
            .unwrap()
    }

    /// Standard output and standard error.
    pub(super) fn texts(&self, flags: &str) -> (String, String) {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, list(&self.0).to_string()).unwrap();
        texts_from_files(&options(&format!("{flags} --from={}", file.path().display()))).unwrap()
    }

    pub(super) fn json(&self, flags: &str) -> Vec<Value> {
        let (lines, _) = self.texts(&format!("{flags} --output=json"));
        lines
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    }
}

pub(super) fn options(flags: &str) -> PlanConfig {
    let words = std::iter::once("plan").chain(flags.split(' '));
    config(&cluster_command().try_get_matches_from(words).unwrap(), |_| None).unwrap()
}

#[track_caller]
pub(super) fn assert_has(text: &(impl ToString + ?Sized), part: &str) {
    let text = text.to_string();
    assert!(text.contains(part), "{part:?} is not in {text}");
}
