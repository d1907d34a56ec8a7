//! After a death, proxies and load balancers drop the pods of the dead node. None of them runs here: a function stands for
//! the rule by which each one picks its targets, and reads the objects of a real cluster.
#![expect(clippy::indexing_slicing, reason = "a missing field of an object is null")]

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use detector_core::names::HANDED_OVER;
use detector_lab::detector::NAMESPACE;
use detector_lab::failover::await_alive;
use detector_lab::lab::Lab;
use detector_lab::options::Options;
use detector_lab::workload::while_cordoned;
use serde_json::{Value, json};

use crate::{LIMIT, agents_and_stewards, eventually, up};

const VICTIM: &str = "node-2";

/// Deployments with one pod on the victim, and the readiness gate of each.
const DEPLOYMENTS: [(&str, Option<&str>); 3] = [
    ("aws", Some("target-health.elbv2.k8s.aws/web")),
    ("gke", Some("cloud.google.com/load-balancer-neg-ready")),
    ("plain", None),
];

/// A DaemonSet. Its pod on the victim stays, and the others keep the Service alive.
const DAEMON: &str = "daemon";

/// Time from the verdict until stewards delete pods with the readiness gate of a load balancer.
const DELETE_AFTER: Duration = Duration::from_secs(10);

/// The conditions of an endpoint. The EndpointSlice controller sets all three.
#[derive(Clone, Copy, Debug, serde::Deserialize)]
struct Endpoint {
    ready: bool,
    serving: bool,
    terminating: bool,
}

/// Whether a proxy sends traffic to an endpoint.
type Rule = fn(Endpoint) -> bool;

/// Proxies that read only slices. Envoy Gateway drains a terminating endpoint.
const PROXIES: [(&str, Rule); 4] = [
    ("Envoy Gateway", |endpoint| {
        endpoint.serving && !endpoint.terminating
    }),
    ("Traefik", |endpoint| endpoint.ready || endpoint.serving),
    ("MetalLB", |endpoint| endpoint.ready || endpoint.serving),
    ("kube-vip", |endpoint| endpoint.serving),
];

/// The AWS Load Balancer Controller also keeps an endpoint that is not ready, if its containers and its Node are.
fn aws_keeps(endpoint: Endpoint, pod: &Value, node: &Value) -> bool {
    endpoint.ready || (is_true(pod, "ContainersReady") && is_true(node, "Ready") && !endpoint.terminating)
}

/// GKE never reads whether an endpoint is ready.
fn gke_keeps(endpoint: Endpoint) -> bool {
    !endpoint.terminating
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn condition<'a>(object: &'a Value, kind: &str) -> &'a Value {
    let mut conditions = items(&object["status"]["conditions"]);
    conditions
        .find(|condition| condition["type"] == kind)
        .unwrap_or(&Value::Null)
}

fn is_true(object: &Value, kind: &str) -> bool {
    condition(object, kind)["status"] == "True"
}

fn get(lab: &Lab, path: &str) -> Result<Value> {
    lab.with_cluster(|cluster| cluster.request("GET", path, "application/json", &Value::Null))
}

fn pods_on_victim(lab: &Lab, namespace: &str) -> Result<Vec<Value>> {
    let list = get(
        lab,
        &format!("/api/v1/namespaces/{namespace}/pods?fieldSelector=spec.nodeName%3D{VICTIM}"),
    )?;
    Ok(items(&list["items"]).cloned().collect())
}

/// The endpoints of a slice on the victim, with the names of their pods.
fn endpoints_on_victim(slice: &Value) -> Result<Vec<(&Value, Endpoint)>> {
    items(&slice["endpoints"])
        .filter(|endpoint| endpoint["nodeName"] == VICTIM)
        .map(|endpoint| {
            Ok((
                &endpoint["targetRef"]["name"],
                serde_json::from_value(endpoint["conditions"].clone())?,
            ))
        })
        .collect()
}

/// A Service with all workloads, in a namespace of its own.
struct Service<'a> {
    lab: &'a Lab,
    namespace: &'a str,
    /// The version of the slices while all was well.
    version: String,
}

/// A pod on the victim, and which balancers send it traffic.
#[derive(Debug)]
struct Target {
    workload: String,
    pod: Value,
    endpoint: Endpoint,
    is_in_aws: bool,
}

impl<'a> Service<'a> {
    /// Waits until each workload has a ready endpoint on the victim.
    fn deploy(lab: &'a Lab, namespace: &'a str) -> Result<Self> {
        let mut service = Self {
            lab,
            namespace,
            version: String::new(),
        };
        while_cordoned(lab, &["node-1", "node-3"], || {
            lab.apply(&manifests(namespace))?;
            eventually(|| {
                service.register()?;
                let (slices, targets) = (get(lab, &service.slices_path())?, service.targets()?);
                let endpoints = items(&slices["items"]).flat_map(|slice| items(&slice["endpoints"]));
                let ready = endpoints.filter(|endpoint| endpoint["conditions"]["ready"] == true);
                ensure!(targets.len() == 4 && ready.count() == 6, "{slices:#}");
                service.version = slices["metadata"]["resourceVersion"]
                    .as_str()
                    .context("no version")?
                    .to_owned();
                Ok(())
            })
        })?;
        Ok(service)
    }

    /// Opens the readiness gates on the victim, as the controller of a load balancer does.
    fn register(&self) -> Result<()> {
        for pod in pods_on_victim(self.lab, self.namespace)? {
            let gate = pod["spec"]["readinessGates"][0]["conditionType"].as_str();
            let Some(gate) = gate.filter(|gate| !is_true(&pod, gate)) else {
                continue;
            };
            let name = pod["metadata"]["name"].as_str().context("no name")?;
            let patch = json!({"status": {"conditions": [{"type": gate, "status": "True"}]}}).to_string();
            self.lab.kubectl(&[
                "-n",
                self.namespace,
                "patch",
                "pod",
                name,
                "--subresource=status",
                "-p",
                &patch,
            ])?;
        }
        Ok(())
    }

    fn slices_path(&self) -> String {
        format!(
            "/apis/discovery.k8s.io/v1/namespaces/{}/endpointslices",
            self.namespace
        )
    }

    fn targets(&self) -> Result<Vec<Target>> {
        let node = get(self.lab, &format!("/api/v1/nodes/{VICTIM}"))?;
        // Afterwards, Kubernetes itself stops the traffic.
        ensure!(is_true(&node, "Ready"), "Kubernetes has seen the death");
        let slices = get(self.lab, &self.slices_path())?;
        let pods = pods_on_victim(self.lab, self.namespace)?;
        let mut targets = Vec::new();
        for slice in items(&slices["items"]) {
            for (name, endpoint) in endpoints_on_victim(slice)? {
                let pod = pods
                    .iter()
                    .find(|pod| pod["metadata"]["name"] == *name)
                    .context("an endpoint without a pod")?;
                targets.push(Target {
                    workload: pod["metadata"]["labels"]["workload"]
                        .as_str()
                        .context("no workload")?
                        .to_owned(),
                    pod: pod.clone(),
                    endpoint,
                    is_in_aws: aws_keeps(endpoint, pod, &node),
                });
            }
        }
        Ok(targets)
    }

    /// Waits until the workloads with a target on the victim that meets `filter` are exactly these.
    fn await_workloads(&self, what: &str, expected: &[&str], filter: impl Fn(&Target) -> bool) -> Result<()> {
        eventually(|| {
            let targets = self.targets()?;
            let found = targets.iter().filter(|target| filter(target));
            let found: BTreeSet<&str> = found.map(|target| target.workload.as_str()).collect();
            ensure!(
                found.iter().eq(expected),
                "{what}: {found:?}, and not {expected:?}"
            );
            Ok(())
        })
    }

    /// Each state since the deployment in which an endpoint on the victim was not ready.
    fn unready_states(&self) -> Result<Vec<Endpoint>> {
        let watch = format!(
            "{}?watch=1&timeoutSeconds=2&resourceVersion={}",
            self.slices_path(),
            self.version
        );
        let mut states = Vec::new();
        for line in self.lab.kubectl(&["get", "--raw", &watch])?.lines() {
            let event: Value = serde_json::from_str(line)?;
            ensure!(event["type"] != "ERROR", "{event}");
            let endpoints = endpoints_on_victim(&event["object"])?.into_iter();
            states.extend(
                endpoints
                    .map(|(_, endpoint)| endpoint)
                    .filter(|endpoint| !endpoint.ready),
            );
        }
        Ok(states)
    }
}

fn manifests(namespace: &str) -> String {
    let workload = |kind: &str, name: &str, gate: Option<&str>| {
        let labels = json!({"app": "web", "workload": name});
        let gates = Vec::from_iter(gate.map(|gate| json!({"conditionType": gate})));
        json!({"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name, "namespace": namespace}, "spec": {
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": {
                "automountServiceAccountToken": false,
                "readinessGates": gates,
                "containers": [{"name": "nginx", "image": "lab.local/nginx:1", "imagePullPolicy": "Never"}],
            }},
        }})
    };
    let mut objects = vec![
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}}),
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web", "namespace": namespace},
            "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]}}),
        workload("DaemonSet", DAEMON, None),
    ];
    objects.extend(DEPLOYMENTS.map(|(name, gate)| workload("Deployment", name, gate)));
    json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string()
}

const ALL: [&str; 4] = ["aws", DAEMON, "gke", "plain"];

fn balancers_drop_dead_pods(lab: &Lab) -> Result<()> {
    let service = Service::deploy(lab, "current")?;
    service.await_workloads("targets before the death", &ALL, |target| {
        let is_in_proxies = PROXIES.iter().all(|(_, keeps)| keeps(target.endpoint));
        is_in_proxies && target.is_in_aws && gke_keeps(target.endpoint)
    })?;
    let before_cut = Instant::now();
    lab.cut(VICTIM)?;

    service.await_workloads("targets of AWS", &[], |target| target.is_in_aws)?;
    // The marks have done that, and no delete.
    service.await_workloads("targets of GKE before the deletes", &ALL, |target| {
        gke_keeps(target.endpoint)
    })?;
    service.await_workloads("targets of GKE", &[DAEMON, "plain"], |target| {
        gke_keeps(target.endpoint)
    })?;
    let waited = before_cut.elapsed();
    ensure!(waited >= DELETE_AFTER, "deleted after {waited:?}");

    // The first change of an endpoint stops its traffic, whether it comes from our patch or from the controller.
    let states = service.unready_states()?;
    ensure!(!states.is_empty(), "the slice has never changed");
    for (proxy, keeps) in PROXIES {
        ensure!(
            !states.iter().copied().any(keeps),
            "{proxy} kept an endpoint: {states:?}"
        );
    }
    service.await_workloads("handed over and not deleted", &["plain"], |target| {
        let metadata = &target.pod["metadata"];
        metadata["labels"][HANDED_OVER].is_string() && metadata["deletionTimestamp"].is_null()
    })
}

/// The budget of the stewards allows no eviction now, but the dead one has a replacement. It is Pending, as each other
/// node has a steward.
fn budget_does_not_keep_the_dead_steward(lab: &Lab) -> Result<()> {
    eventually(|| {
        let budget = get(
            lab,
            &format!("/apis/policy/v1/namespaces/{NAMESPACE}/poddisruptionbudgets/steward"),
        )?;
        let numbers = ["expectedPods", "currentHealthy", "disruptionsAllowed"]
            .map(|field| budget["status"][field].as_u64());
        ensure!(numbers == [3, 2, 0].map(Some), "{budget:#}");
        let pods = lab.with_cluster(|cluster| cluster.pods(NAMESPACE))?;
        let stewards = pods.iter().filter(|pod| pod.name.starts_with("steward-"));
        ensure!(stewards.count() == 4, "{pods:#?}");
        Ok(())
    })
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn death_stops_the_traffic() -> Result<()> {
    let lab = up(&Options::unique("balancers").with_detector(agents_and_stewards("enforce")))?;
    await_alive(&lab, LIMIT)?;
    let strictest = r#"--patch={"spec":{"maxUnavailable":1}}"#;
    lab.kubectl(&["-n", NAMESPACE, "patch", "pdb/steward", strictest])?;
    balancers_drop_dead_pods(&lab)?;
    budget_does_not_keep_the_dead_steward(&lab)?;
    lab.down()
}
