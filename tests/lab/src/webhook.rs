//! An admission webhook, deployed like those of production clusters: the pods of a Deployment behind a Service. Its own
//! namespace is exempt, as with Kyverno. `bin/webhook.rs` is the server.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::join_all;
use k8s_openapi::ByteString;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::api::{self, Cluster};
use crate::certificates::Authority;
use crate::images;
use crate::lab::Lab;
use crate::wait::until;

/// Name of its namespace, Deployment, Service and configuration, and its label `app`.
pub const NAME: &str = "webhook";
/// Port of its pods.
pub const PORT: u16 = 8443;
/// The label that a mutating webhook adds.
pub const MUTATED: &str = "mutated-by-webhook";
/// The webhook denies objects of this name, with a message that names its node.
pub const PROBE: &str = "webhook-probe";
/// The variable of its pods that holds the [`Settings`], as JSON.
pub const VARIABLE: &str = "WEBHOOK";
/// The API server waits this long for an answer. It is the default of Kubernetes.
pub const TIMEOUT: Duration = Duration::from_secs(10);

/// Behaviour and place of a webhook.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Webhook {
    /// The requests that it gets.
    pub rule: Rule,
    /// What the API server does with a request if the webhook does not answer.
    pub failure_policy: FailurePolicy,
    /// Time that it needs for each request.
    pub delay: Duration,
    /// It has one pod on each of these nodes. A replacement can run on any node.
    pub nodes: &'static [&'static str],
    /// Time that a pod needs to start on another node, as if that node had to pull the image.
    pub cold_start: Duration,
}

/// The requests that a webhook gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// It validates CREATE, UPDATE and DELETE of pods, like a policy engine.
    ValidatePods,
    /// It validates CREATE and UPDATE of Nodes.
    ValidateNodes,
    /// It validates CREATE, UPDATE and DELETE of both.
    ValidateBoth,
    /// It validates CREATE and UPDATE of Ingresses, like ingress-nginx.
    ValidateIngresses,
    /// It adds the label [`MUTATED`] to new pods, like a sidecar injector.
    MutatePods,
}

/// The `failurePolicy` of a webhook.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub enum FailurePolicy {
    /// The request fails with status 500.
    Fail,
    /// The request goes on without the webhook.
    Ignore,
}

/// What the server needs to know.
#[derive(Debug, Serialize, Deserialize)]
pub struct Settings {
    /// Whether it adds the label [`MUTATED`].
    pub mutates: bool,
    /// See [`Webhook::delay`].
    pub delay: Duration,
    /// See [`Webhook::nodes`].
    pub nodes: Vec<String>,
    /// See [`Webhook::cold_start`].
    pub cold_start: Duration,
    /// Its certificate, as PEM.
    pub certificate: String,
    /// Its key, as PEM.
    pub key: String,
}

/// A webhook whose pods are Ready.
#[derive(Debug)]
pub struct Running {
    webhook: Webhook,
    /// Each start has a new authority, so that an API server reuses no connection to the pods of an earlier start.
    authority: ByteString,
}

/// Gives all hosts the image of the program `webhook`.
pub fn install(lab: &Lab, program: &Path) -> Result<()> {
    let archive = lab.layout().root().join("webhook.tar");
    images::webhook(program, &archive).context("the image of the webhook")?;
    lab.import(&archive)
}

impl Webhook {
    /// Starts its pods, and waits until each of its nodes has a Ready one. API servers do not call it yet.
    pub fn start(self, lab: &Lab, limit: Duration) -> Result<Running> {
        self.start_beside(lab, &[], limit)
    }

    /// The same with further containers in its pods.
    pub(crate) fn start_beside(self, lab: &Lab, others: &[Value], limit: Duration) -> Result<Running> {
        let folder = tempfile::tempdir()?;
        let authority = Authority::create(folder.path())?;
        let pair = authority.server(NAME, &[format!("{NAME}.{NAME}.svc")])?;
        let settings = Settings {
            mutates: self.rule == Rule::MutatePods,
            delay: self.delay,
            nodes: self.nodes.iter().map(|&node| node.to_owned()).collect(),
            cold_start: self.cold_start,
            certificate: fs::read_to_string(pair.certificate)?,
            key: fs::read_to_string(pair.key)?,
        };
        lab.apply(&workload(&settings, others)?.to_string())?;
        let mut pods = Vec::new();
        lab.with_cluster(|cluster| {
            until("each node of the webhook has a Ready pod", limit, || {
                pods = cluster.pods(NAME)?;
                let ready = pods.iter().filter(|pod| pod.ready && !pod.leaving);
                let nodes: BTreeSet<_> = ready.filter_map(|pod| pod.node.as_deref()).collect();
                Ok(nodes == self.nodes.iter().copied().collect())
            })
        })
        .with_context(|| format!("{pods:#?}"))?;
        Ok(Running {
            webhook: self,
            authority: ByteString(fs::read(authority.certificate())?),
        })
    }

    /// Sends this API server so many objects named [`PROBE`] at once, and returns its answers.
    pub fn probe(self, server: &Cluster, together: usize) -> Result<Vec<String>> {
        let (path, object) = self.rule.probe();
        let probe = api::request("POST", path, "application/json", &object)?;
        let client = server.client();
        let probes = join_all((0..together).map(|_| client.request_text(probe.clone())));
        let results = server.run(async { anyhow::Ok(probes.await) })?;
        Ok(results.iter().map(|result| format!("{result:?}")).collect())
    }

    /// Deletes its configuration and its pods.
    pub fn remove(self, lab: &Lab) -> Result<()> {
        let kind = self.rule.configuration();
        lab.kubectl(&["delete", kind, NAME, "--ignore-not-found", "--wait=false"])?;
        let objects = "deployments,replicasets,pods";
        lab.kubectl(&[
            "-n",
            NAME,
            "delete",
            objects,
            "--all",
            "--force",
            "--grace-period=0",
        ])
        .map(drop)
    }
}

impl Running {
    /// Tells the API servers to call the webhook.
    pub fn register(&self, lab: &Lab) -> Result<()> {
        let rule = self.webhook.rule;
        let configuration = json!({
            "apiVersion": "admissionregistration.k8s.io/v1",
            "kind": rule.configuration(),
            "metadata": {"name": NAME},
            "webhooks": [{
                "name": "webhook.lab.local",
                "admissionReviewVersions": ["v1"],
                "sideEffects": "None",
                "failurePolicy": self.webhook.failure_policy,
                "timeoutSeconds": TIMEOUT.as_secs(),
                "clientConfig": {"service": {"namespace": NAME, "name": NAME}, "caBundle": self.authority},
                "namespaceSelector": {"matchExpressions": [
                    {"key": "kubernetes.io/metadata.name", "operator": "NotIn", "values": [NAME]},
                ]},
                "rules": [{
                    "apiGroups": [rule.group()],
                    "apiVersions": ["v1"],
                    "resources": rule.resources(),
                    "operations": rule.operations(),
                }],
            }],
        });
        lab.apply(&configuration.to_string())
    }

    /// Waits until this API server has called each pod. It then has idle connections to all of them, as in a cluster
    /// that has run for a while.
    pub fn await_calls(&self, server: &Cluster, limit: Duration) -> Result<()> {
        let mut missing = self.webhook.nodes.to_vec();
        let mut answers = Vec::new();
        // An API server chooses a pod only for a new connection, so each try needs more connections than the last.
        let mut together = 0;
        until("the API server calls each pod of the webhook", limit, || {
            together = (together + 8).min(64);
            answers = self.webhook.probe(server, together)?;
            missing.retain(|node| {
                let message = format!("{PROBE} answered on {node}.");
                !answers.iter().any(|answer| answer.contains(&message))
            });
            Ok(missing.is_empty())
        })
        .with_context(|| format!("no answer from {missing:?}: {:?}", answers.first()))
    }
}

impl Rule {
    const fn configuration(self) -> &'static str {
        match self {
            Self::ValidatePods | Self::ValidateNodes | Self::ValidateBoth | Self::ValidateIngresses => {
                "ValidatingWebhookConfiguration"
            }
            Self::MutatePods => "MutatingWebhookConfiguration",
        }
    }

    const fn group(self) -> &'static str {
        match self {
            Self::ValidatePods | Self::ValidateNodes | Self::ValidateBoth | Self::MutatePods => "",
            Self::ValidateIngresses => "networking.k8s.io",
        }
    }

    const fn resources(self) -> &'static [&'static str] {
        match self {
            Self::ValidatePods | Self::MutatePods => &["pods"],
            Self::ValidateNodes => &["nodes"],
            Self::ValidateBoth => &["pods", "nodes"],
            Self::ValidateIngresses => &["ingresses"],
        }
    }

    const fn operations(self) -> &'static [&'static str] {
        match self {
            Self::ValidatePods | Self::ValidateBoth => &["CREATE", "UPDATE", "DELETE"],
            Self::ValidateNodes | Self::ValidateIngresses => &["CREATE", "UPDATE"],
            Self::MutatePods => &["CREATE"],
        }
    }

    /// Path and body of a request that reaches the webhook, and changes nothing.
    fn probe(self) -> (&'static str, Value) {
        match self {
            Self::ValidatePods | Self::ValidateBoth | Self::MutatePods => (
                "/api/v1/namespaces/default/pods?dryRun=All",
                json!({"metadata": {"name": PROBE}, "spec": {"containers": [{"name": PROBE, "image": images::PAUSE}]}}),
            ),
            Self::ValidateNodes => ("/api/v1/nodes?dryRun=All", json!({"metadata": {"name": PROBE}})),
            Self::ValidateIngresses => (
                "/apis/networking.k8s.io/v1/namespaces/default/ingresses?dryRun=All",
                json!({"metadata": {"name": PROBE}, "spec": {"rules": [{"host": PROBE}]}}),
            ),
        }
    }
}

/// Namespace, Service and Deployment.
fn workload(settings: &Settings, others: &[Value]) -> Result<Value> {
    let (metadata, labels) = (json!({"name": NAME, "namespace": NAME}), json!({"app": NAME}));
    let server = json!({
        "name": NAME,
        "image": images::WEBHOOK,
        "imagePullPolicy": "Never",
        "env": [
            {"name": VARIABLE, "value": serde_json::to_string(settings)?},
            {"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}},
        ],
        "resources": {"requests": {"cpu": "100m"}},
        "readinessProbe": {"tcpSocket": {"port": PORT}, "periodSeconds": 1},
    });
    let pod = json!({
        "automountServiceAccountToken": false,
        "terminationGracePeriodSeconds": 0,
        "affinity": {
            "nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [{
                "weight": 100,
                "preference": {"matchExpressions": [
                    {"key": "kubernetes.io/hostname", "operator": "In", "values": settings.nodes},
                ]},
            }]},
            "podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [{
                "weight": 100,
                "podAffinityTerm": {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": labels}},
            }]},
        },
        "containers": Vec::from_iter([&server].into_iter().chain(others)),
    });
    Ok(json!({"apiVersion": "v1", "kind": "List", "items": [
        {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAME}},
        {"apiVersion": "v1", "kind": "Service", "metadata": metadata,
         "spec": {"selector": labels, "ports": [{"port": 443, "targetPort": PORT}]}},
        {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": {
            "replicas": settings.nodes.len(),
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels, "annotations": {"node-failure-detector.io/suspect": "never"}}, "spec": pod},
        }},
    ]}))
}
