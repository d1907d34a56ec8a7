//! The Deployments of a series, their clients, and the changes that users make to them.

use std::time::Duration;

use anyhow::Result;
use serde_json::{Value, json};

use super::recorder::Recorder;
use super::schedule::{NODES, Series};
use crate::api::Cluster;
use crate::bench::chaos::pauses::clients::Client;
use crate::bench::chaos::pauses::neighbours::{ENTRY, cluster_address, expose};
use crate::bench::chaos::pauses::{LIMIT, callers};
use crate::failover::connections::clients::pod_network;
use crate::lab::Lab;
use crate::topology::Host;
use crate::wait::until;
use crate::workload::while_cordoned;

/// The label `version` of the pods before a rollout. Their answers end with it.
pub(super) const FIRST_VERSION: &str = "v1";
/// The time that a replacement of the slow pod needs to start.
const SLOW_START: Duration = Duration::from_secs(12);
/// The same for the pods of a stuck rollout.
pub(super) const ENDLESS_START: Duration = Duration::from_hours(1);

/// A Deployment whose pods are on the victim when a series begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Workload {
    /// One pod behind a Service.
    Single,
    /// Three pods behind a Service. One of them is on another node.
    Web,
    /// One pod behind a Service, which starts slowly on other nodes.
    Slow,
    /// One pod without a Service, such as a scheduler.
    Worker,
    /// One pod with an autoscaler.
    Cache,
}

impl Workload {
    const ALL: [Self; 5] = [Self::Single, Self::Web, Self::Slow, Self::Worker, Self::Cache];
    /// Those that have a Service and a client.
    pub(super) const SERVING: [Self; 3] = [Self::Single, Self::Web, Self::Slow];

    /// The name of its objects, and their label `app`.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Single => "single",
            Self::Web => "web",
            Self::Slow => "slow",
            Self::Worker => "worker",
            Self::Cache => "cache",
        }
    }

    pub(super) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|workload| workload.name() == name)
    }

    const fn pods_on_victim(self) -> usize {
        if matches!(self, Self::Web) { 2 } else { 1 }
    }
}

/// The workloads in the namespace of one series.
#[derive(Debug, Clone, Copy)]
pub(super) struct Workloads<'a> {
    pub(super) lab: &'a Lab,
    pub(super) cluster: &'a Cluster,
    pub(super) namespace: &'a str,
}

impl Workloads<'_> {
    /// Creates them, and waits until all pods are Ready on their nodes.
    pub(super) fn deploy(self, series: &Series, recorder: &Recorder) -> Result<()> {
        let victim = series.victim.name();
        let on_victim = Workload::ALL.map(Workload::pods_on_victim).into_iter().sum();
        let await_placed = |count: usize| {
            until("the pods have their nodes", LIMIT, || {
                let pods = recorder.world().pods;
                Ok(pods.values().filter(|pod| pod.node.is_some()).count() == count)
            })
        };
        self.lab.kubectl(&["create", "namespace", self.namespace])?;
        let others = (1..=NODES).map(Host);
        let others = Vec::from_iter(others.map(|host| host.name()).filter(|name| *name != victim));
        while_cordoned(
            self.lab,
            &Vec::from_iter(others.iter().map(String::as_str)),
            || {
                let manifests = Workload::ALL.map(|workload| self.manifest(workload, series));
                self.lab.apply(&manifests.join("---\n"))?;
                await_placed(on_victim)
            },
        )?;
        while_cordoned(self.lab, &[&victim], || {
            self.scale(Workload::Web, Workload::Web.pods_on_victim() + 1)?;
            await_placed(on_victim + 1)
        })?;
        for name in Workload::SERVING.map(Workload::name) {
            expose(self.lab, self.namespace, name, name, json!({}))?;
        }
        until("all pods are Ready", LIMIT, || {
            Ok(recorder.world().pods.values().all(|pod| pod.is_ready))
        })
    }

    /// Makes a client of each Service, in a pod on a node without gaps.
    pub(super) fn clients(self) -> Result<Vec<(&'static str, Client)>> {
        let network = pod_network(self.lab, ENTRY)?;
        let client = |name| {
            let caller = callers::newcomer(cluster_address(self.lab, self.namespace, name)?);
            Ok((name, Client::new("new connections", &network, [caller]).quick()))
        };
        Workload::SERVING
            .map(Workload::name)
            .into_iter()
            .map(client)
            .collect()
    }

    pub(super) fn scale(self, workload: Workload, replicas: usize) -> Result<()> {
        self.patch(workload, &json!({"replicas": replicas}))
    }

    /// Gives each workload with a Service a second version, whose pods need this time to start on any node.
    pub(super) fn roll_out(self, start: Duration) -> Result<()> {
        let env = json!([
            {"name": "COLD_START", "value": start.as_secs().to_string()},
            {"name": "WARM_NODE", "value": "none"},
        ]);
        let spec = json!({"template": {
            "metadata": {"labels": {"version": "v2"}},
            "spec": {"containers": [{"name": "responder", "env": env}]},
        }});
        Workload::SERVING
            .into_iter()
            .try_for_each(|workload| self.patch(workload, &spec))
    }

    /// Deletes them at once. The deletion of their namespace would end their pods in the middle of the next series.
    pub(super) fn remove(self) -> Result<()> {
        let kinds = "horizontalpodautoscalers,services,deployments,replicasets,pods";
        let at_once = ["--all", "--force", "--grace-period=0", "--wait=false"];
        self.lab
            .kubectl(&[["-n", self.namespace, "delete", kinds], at_once].concat())
            .map(drop)
    }

    fn manifest(self, workload: Workload, series: &Series) -> String {
        let start = if workload == Workload::Slow {
            SLOW_START
        } else {
            Duration::ZERO
        };
        // Kubernetes itself loses connections in a rollout of pods that end at once.
        let ends_at_once = !series.work.ends_pods();
        include_str!("../../../../../manifests/replicas.yaml")
            .replace("$NAMESPACE", self.namespace)
            .replace("$NAME", workload.name())
            .replace("$REPLICAS", &workload.pods_on_victim().to_string())
            .replace("$ENDS_AT_ONCE", &ends_at_once.to_string())
            .replace("$COLD_START", &start.as_secs().to_string())
            .replace("$WARM_NODE", &series.victim.name())
    }

    fn patch(self, workload: Workload, spec: &Value) -> Result<()> {
        let (namespace, name) = (self.namespace, workload.name());
        let path = format!("/apis/apps/v1/namespaces/{namespace}/deployments/{name}");
        let content = "application/strategic-merge-patch+json";
        self.cluster
            .request("PATCH", &path, content, &json!({"spec": spec}))
            .map(drop)
    }
}
