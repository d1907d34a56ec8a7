//! Real add-ons in a lab. Each runs as pods in a namespace of its name, so it can die with its node. None talks to anything
//! outside the lab.

pub(crate) mod cloudnative_pg;
pub mod descheduler;
pub mod metallb;

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use detector_core::names::SUSPECT;
use k8s_openapi::ByteString;
use serde_json::{Value, json};
pub use xtask_options::AddOn;

use crate::certificates::Authority;
use crate::lab::Lab;
use crate::topology::CLUSTER_DNS;
use crate::wait::until;
use crate::{go_program, images};

/// Time limit for the pods of an add-on.
const LIMIT: Duration = Duration::from_secs(120);

/// The ports at which each node answers for Traefik, CoreDNS and Prometheus.
pub const TRAEFIK_PORT: u16 = 30_088;
/// See [`TRAEFIK_PORT`].
pub const DNS_PORT: u16 = 30_053;
/// See [`TRAEFIK_PORT`].
pub const PROMETHEUS_PORT: u16 = 30_090;

/// The settings that `deploy/docs/traffic.md` advises.
pub const TRAEFIK_ADVICE: [&str; 3] = [
    "--providers.providersThrottleDuration=100ms",
    "--serversTransport.forwardingTimeouts.dialTimeout=1s",
    "--serversTransport.forwardingTimeouts.responseHeaderTimeout=2s",
];

/// Without `forward`, it asks no other server. It caches the names of the cluster too, as many clusters do.
const COREFILE: &str = ".:53 {\n  kubernetes cluster.local\n  cache 30\n}\n";

/// Scrapes agents and stewards by the annotations that the chart's value `metrics.scrapeAnnotations` gives them.
const PROMETHEUS: &str = r"
global: {scrape_interval: 5s, evaluation_interval: 5s}
rule_files: [alerts.yaml]
scrape_configs:
- job_name: detector
  kubernetes_sd_configs: [{role: pod, namespaces: {names: [node-failure-detector]}}]
  relabel_configs:
  - {source_labels: [__meta_kubernetes_pod_annotation_prometheus_io_scrape], regex: 'true', action: keep}
";

/// What makes one add-on differ from the others.
struct Recipe {
    replicas: u32,
    arguments: Vec<String>,
    /// The files in its directory `/config`.
    files: BTreeMap<&'static str, String>,
    /// The `spec` of its Service, without the selector.
    service: Value,
    /// A TCP port that it opens when it works.
    port: u16,
    /// Objects that need its pods, and so come last.
    webhooks: Option<Value>,
}

/// The program of an add-on.
pub fn program(add_on: AddOn) -> Result<PathBuf> {
    let found = match add_on {
        AddOn::Jobset | AddOn::Leaderworkerset => go_program::find("gangs"),
        AddOn::Metallb => go_program::find("metallb"),
        AddOn::Traefik | AddOn::Coredns | AddOn::Prometheus => {
            go_program::find(&format!("add-ons/bin/{}", add_on.name()))
        }
    };
    let missing = || {
        format!(
            "{} is missing: `cargo xtask lab up --with {0}` provides it, and needs micromamba, mamba or conda",
            add_on.name()
        )
    };
    found.ok().with_context(missing)
}

/// Starts an add-on, and waits until its pods are Ready.
pub fn install(lab: &Lab, add_on: AddOn) -> Result<()> {
    let name = add_on.name();
    let (image, archive) = (
        format!("lab.local/{name}:1"),
        lab.layout().root().join("add-on.tar"),
    );
    images::of_program(&image, &program(add_on)?, &archive)?;
    lab.import(&archive)?;
    let Some(recipe) = recipe(add_on)? else {
        return metallb::install(lab);
    };
    if recipe.webhooks.is_some() {
        let definition = go_program::find(&format!("gang-definitions/{name}"))?;
        // It is too large for the annotation of a plain apply.
        lab.kubectl(&["apply", "--server-side", "-f", &definition.display().to_string()])?;
    }
    lab.apply(&objects(name, &image, &recipe).to_string())?;
    await_pods(lab, add_on)?;
    recipe
        .webhooks
        .map_or(Ok(()), |webhooks| lab.apply(&webhooks.to_string()))
}

/// Waits until the pods of an add-on are Ready.
pub(crate) fn await_pods(lab: &Lab, add_on: AddOn) -> Result<()> {
    let (name, timeout) = (add_on.name(), format!("--timeout={}s", LIMIT.as_secs()));
    let logs = || {
        lab.kubectl(&["-n", name, "logs", "--tail=20", "-l", "app"])
            .unwrap_or_default()
    };
    let rollout = lab.kubectl(&[
        "-n",
        name,
        "rollout",
        "status",
        "deployments,daemonsets",
        &timeout,
    ]);
    rollout.map(drop).with_context(logs)
}

/// Applies objects that a webhook of an add-on must admit. API servers need some time to learn its endpoint.
pub(crate) fn apply_when_admitted(lab: &Lab, objects: &str) -> Result<()> {
    let mut last = Ok(());
    let waited = until("the objects are admitted", LIMIT, || {
        last = lab.apply(objects);
        Ok(last.is_ok())
    });
    last.and(waited)
}

/// The results of a query of the Prometheus at the other end of this stream.
pub fn query(mut stream: TcpStream, expression: &str) -> Result<Vec<Value>> {
    stream.set_read_timeout(Some(LIMIT))?;
    let encoded: String = expression
        .bytes()
        .flat_map(|byte| format!("%{byte:02x}").into_bytes())
        .map(char::from)
        .collect();
    write!(stream, "GET /api/v1/query?query={encoded} HTTP/1.0\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let (_, body) = answer.split_once("\r\n\r\n").with_context(|| answer.clone())?;
    let body: Value = serde_json::from_str(body)?;
    let results = body.pointer("/data/result").and_then(Value::as_array);
    results.cloned().with_context(|| answer.clone())
}

/// None: the add-on is no Deployment.
fn recipe(add_on: AddOn) -> Result<Option<Recipe>> {
    let at_nodes = |port: u16, node_port: u16| json!({"type": "NodePort", "ports": [{"port": port, "nodePort": node_port}]});
    let recipe = |arguments: &[&str], files: &[(&'static str, &str)], port, service| Recipe {
        replicas: 1,
        arguments: arguments.iter().map(|word| (*word).to_owned()).collect(),
        files: files
            .iter()
            .map(|(name, text)| (*name, (*text).to_owned()))
            .collect(),
        service,
        port,
        webhooks: None,
    };
    Ok(Some(match add_on {
        AddOn::Metallb => return Ok(None),
        AddOn::Traefik => {
            let own = [
                "--global.checkNewVersion=false",
                "--global.sendAnonymousUsage=false",
                "--entryPoints.web.address=:8000",
                "--providers.kubernetesIngress",
            ];
            recipe(
                &[&own[..], &TRAEFIK_ADVICE].concat(),
                &[],
                8000,
                at_nodes(8000, TRAEFIK_PORT),
            )
        }
        AddOn::Coredns => {
            let ports = json!([{"port": 53, "protocol": "UDP", "nodePort": DNS_PORT}]);
            let service = json!({"type": "NodePort", "clusterIP": CLUSTER_DNS, "ports": ports});
            Recipe {
                replicas: 2,
                ..recipe(
                    &["-conf=/config/Corefile"],
                    &[("Corefile", COREFILE)],
                    53,
                    service,
                )
            }
        }
        AddOn::Prometheus => {
            let files = [
                ("prometheus.yaml", PROMETHEUS),
                ("alerts.yaml", include_str!("../../../deploy/alerts.yaml")),
            ];
            let arguments = [
                "--config.file=/config/prometheus.yaml",
                "--storage.tsdb.path=/data",
            ];
            recipe(&arguments, &files, 9090, at_nodes(9090, PROMETHEUS_PORT))
        }
        AddOn::Jobset | AddOn::Leaderworkerset => {
            let (name, folder) = (add_on.name(), tempfile::tempdir()?);
            let authority = Authority::create(folder.path())?;
            let pair = authority.server(name, &[format!("{name}.{name}.svc")])?;
            let (certificate, key) = (
                fs::read_to_string(pair.certificate)?,
                fs::read_to_string(pair.key)?,
            );
            let service = json!({"ports": [{"port": 443, "targetPort": 9443}]});
            Recipe {
                webhooks: Some(webhooks(add_on, &ByteString(fs::read(authority.certificate())?))),
                ..recipe(
                    &[name],
                    &[("tls.crt", &certificate), ("tls.key", &key)],
                    9443,
                    service,
                )
            }
        }
    }))
}

/// The webhooks that fill in the defaults of a gang, and the labels of its pods.
fn webhooks(add_on: AddOn, authority: &ByteString) -> Value {
    let name = add_on.name();
    let version = if add_on == AddOn::Jobset { "v1alpha2" } else { "v1" };
    let webhook = |group: &str, version: &str, kind: &str, selector: Value| {
        let path = format!("/mutate-{}-{version}-{kind}", group.replace('.', "-"));
        json!({
            "name": format!("{kind}.{name}.lab.local"),
            "admissionReviewVersions": ["v1"],
            "sideEffects": "None",
            "clientConfig": {"service": {"namespace": name, "name": name, "path": path}, "caBundle": authority},
            "objectSelector": selector,
            "rules": [{"apiGroups": [group], "apiVersions": [version], "resources": [format!("{kind}s")], "operations": ["CREATE"]}],
        })
    };
    let own_pods =
        json!({"matchExpressions": [{"key": format!("{name}.sigs.k8s.io/name"), "operator": "Exists"}]});
    let pods = (add_on == AddOn::Leaderworkerset).then(|| webhook("", "v1", "pod", own_pods));
    let gangs = webhook(&format!("{name}.x-k8s.io"), version, name, json!({}));
    json!({
        "apiVersion": "admissionregistration.k8s.io/v1",
        "kind": "MutatingWebhookConfiguration",
        "metadata": {"name": name},
        "webhooks": Vec::from_iter(pods.into_iter().chain([gangs])),
    })
}

/// The objects of an add-on. A lab has one user, so each add-on may do anything.
fn objects(name: &str, image: &str, recipe: &Recipe) -> Value {
    let (metadata, labels) = (json!({"name": name, "namespace": name}), json!({"app": name}));
    let mut service = recipe.service.clone();
    service
        .as_object_mut()
        .into_iter()
        .for_each(|spec| drop(spec.insert("selector".to_owned(), labels.clone())));
    let apart = json!([{"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": labels}}]);
    let pod = json!({
        "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": apart}},
        "containers": [{
            "name": name,
            "image": image,
            "imagePullPolicy": "Never",
            "args": recipe.arguments,
            "resources": {"requests": {"cpu": "100m"}},
            "readinessProbe": {"tcpSocket": {"port": recipe.port}, "periodSeconds": 1},
            "volumeMounts": [{"name": "config", "mountPath": "/config"}],
        }],
        "terminationGracePeriodSeconds": 1,
        "volumes": [{"name": "config", "configMap": {"name": name}}],
    });
    json!({"apiVersion": "v1", "kind": "List", "items": [
        {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}},
        {"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding", "metadata": {"name": name},
         "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"},
         "subjects": [{"kind": "ServiceAccount", "name": "default", "namespace": name}]},
        {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": recipe.files},
        {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": service},
        {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": {
            "replicas": recipe.replicas,
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels, "annotations": {SUSPECT: "never"}}, "spec": pod},
        }},
    ]})
}
