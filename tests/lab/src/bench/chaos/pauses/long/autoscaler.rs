//! A HorizontalPodAutoscaler on memory, and the metrics that Kubernetes' own controller reads for it.
//!
//! Each pod uses the same memory at all times, so each step up is a mistake. The controller counts all pods with the Deployment's
//! labels, also those that are handed over.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::history::World;
use super::workloads::Workload;
use crate::api::Cluster;
use crate::lab::Lab;

/// The time between two decisions. The default of 15 s would need longer rests. A return that takes 3 s still meets one decision at most.
pub(super) const PERIOD: Duration = Duration::from_secs(5);
/// The use of each pod and the target, in percent of the request. The use is just outside the controller's tolerance of a tenth.
const USED: u64 = 71;
const TARGET: u64 = 80;
const JSON: &str = "application/json";

/// The flag of the controller manager that sets the period.
pub(super) fn controller_flag() -> String {
    format!("--horizontal-pod-autoscaler-sync-period={}s", PERIOD.as_secs())
}

/// Adds the double of the metrics API to a lab.
pub(super) fn install(lab: &Lab) -> Result<()> {
    lab.apply(include_str!("../../../../../manifests/pod-metrics.yaml"))?;
    lab.kubectl(&["wait", "--for=condition=Established", "crd/pods.metrics.k8s.io"])
        .map(drop)
}

/// The autoscaler of [`Workload::Cache`] in one namespace.
#[derive(Debug)]
pub(super) struct Autoscaler<'a> {
    cluster: &'a Cluster,
    namespace: &'a str,
    /// The pods that have metrics.
    measured: BTreeSet<String>,
}

impl<'a> Autoscaler<'a> {
    pub(super) const fn new(cluster: &'a Cluster, namespace: &'a str) -> Self {
        Self {
            cluster,
            namespace,
            measured: BTreeSet::new(),
        }
    }

    /// Creates the HorizontalPodAutoscaler.
    pub(super) fn create(&self) -> Result<()> {
        let (name, target) = (
            Workload::Cache.name(),
            json!({"type": "Utilization", "averageUtilization": TARGET}),
        );
        let object = json!({"metadata": {"name": name}, "spec": {
            "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": name},
            "maxReplicas": 5,
            "metrics": [{"type": "Resource", "resource": {"name": "memory", "target": target}}],
        }});
        self.cluster
            .request("POST", &self.path(), JSON, &object)
            .map(drop)
    }

    /// Whether the controller has read the metrics. Without them, it would never grow, and show nothing.
    pub(super) fn has_read_metrics(&self) -> Result<bool> {
        let list = self.cluster.request("GET", &self.path(), JSON, &Value::Null)?;
        let used = list.pointer("/items/0/status/currentMetrics/0/resource/current/averageUtilization");
        Ok(used == Some(&json!(USED)))
    }

    /// Gives metrics to the running pods, except those on a silent node, which no metrics server could reach.
    pub(super) fn measure(&mut self, world: &World, silent: Option<&str>) -> Result<()> {
        let path = format!("/apis/metrics.k8s.io/v1beta1/namespaces/{}/pods", self.namespace);
        let running = world.pods.iter().filter(|(_, pod)| {
            pod.workload == Workload::Cache && pod.is_running && pod.node.as_deref() != silent
        });
        let running = BTreeSet::from_iter(running.map(|(name, _)| name.clone()));
        for name in self.measured.difference(&running) {
            self.cluster
                .request("DELETE", &format!("{path}/{name}"), JSON, &Value::Null)?;
        }
        for name in running.difference(&self.measured) {
            let metrics = json!({
                "apiVersion": "metrics.k8s.io/v1beta1", "kind": "PodMetrics",
                "metadata": {"name": name, "labels": {"app": Workload::Cache.name()}},
                "timestamp": format!("{:.0}", Timestamp::now()), "window": "15s",
                "containers": [{"name": "responder", "usage": {"memory": format!("{USED}Mi")}}],
            });
            self.cluster.request("POST", &path, JSON, &metrics)?;
        }
        self.measured = running;
        Ok(())
    }

    fn path(&self) -> String {
        format!(
            "/apis/autoscaling/v2/namespaces/{}/horizontalpodautoscalers",
            self.namespace
        )
    }
}
