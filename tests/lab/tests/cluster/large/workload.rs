//! The pods and EndpointSlices of the large cluster, and the faults that make stewards use all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use anyhow::{Result, anyhow, bail, ensure};
use detector::kube::client::Servers;
use detector::kube::writer::Writer;
use detector_controller::api::{ApiEvent, Request, RequestId};
use detector_controller::incident::Step;
use detector_controller::verdicts::Verdicts;
use detector_core::identity::IncidentId;
use detector_k8s::call::{Call, WriteKind};
use detector_k8s::read::{Answer, Read};
use detector_k8s::reply::Outcome;
use detector_k8s::scope::Scope;
use detector_k8s::view::{MANAGED_BY, SLICE_CONTROLLER};
use detector_lab::failover::await_alive;
use detector_lab::failover::gap::Gap;
use detector_lab::failover::sickness::{Sickness, serving};
use detector_lab::lab::Lab;
use detector_lab::moment::Moment;
use detector_lab::pods::incidents;
use detector_lab::topology::STEWARDS;
use detector_lab::wait::{runtime, until};
use serde_json::{Value, json};

use super::{MOST_NODES, create, name};
use crate::{LIMIT, eventually};

const PODS_OF_A_SLICE: u32 = 4;
const SLICES: u32 = MOST_NODES;
const PODS: u32 = SLICES * PODS_OF_A_SLICE;
const REPLICA_SETS: u32 = 50;

const STATEFUL_SET: &str = r"
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  replicas: 2
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: db}}}
      containers: [{name: c, image: lab.local/nginx:1, imagePullPolicy: Never}]
";

/// Starts two real pods, and returns their nodes.
pub(super) fn deploy(lab: &Lab) -> Result<[String; 2]> {
    lab.apply(STATEFUL_SET)?;
    until("the StatefulSet is ready", LIMIT, || {
        Ok(serving(lab, "db-")?.len() == 2)
    })?;
    serving(lab, "db-")?
        .try_into()
        .map_err(|nodes| anyhow!("{nodes:?}"))
}

fn uid(number: u32) -> String {
    format!("00000000-0000-4000-8000-{number:012}")
}

fn pod(number: u32) -> Value {
    let set = number % REPLICA_SETS;
    let app = format!("application-{set}");
    json!({
        "metadata": {"name": format!("{app}-{number}"),
            "labels": {"app.kubernetes.io/name": app, "app.kubernetes.io/instance": app, "pod-template-hash": format!("h{set}")},
            "ownerReferences": [{"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": app, "uid": uid(set), "controller": true}]},
        "spec": {"containers": [{"name": "main", "image": "none", "env": [{"name": "FILLER", "value": "x".repeat(12_000)}]}]},
    })
}

/// It has one further endpoint on a real node. Its Service is headless, so no kube-proxy reads it.
fn slice(number: u32, real_node: &str, nodes: &Range<u32>) -> Value {
    let endpoint = |index| {
        let pod: u32 = number * PODS_OF_A_SLICE + index;
        let [.., high, low] = pod.to_be_bytes();
        json!({"addresses": [format!("198.19.{high}.{low}")], "nodeName": name(nodes.start + pod % MOST_NODES),
            "targetRef": {"kind": "Pod", "uid": uid(pod)}})
    };
    let mut endpoints = Vec::from_iter((0..PODS_OF_A_SLICE).map(endpoint));
    endpoints.push(json!({"addresses": ["198.19.255.1"], "nodeName": real_node}));
    let service = format!("service-{number}");
    json!({
        "metadata": {"name": service,
            "labels": {MANAGED_BY: SLICE_CONTROLLER, "kubernetes.io/service-name": service, "service.kubernetes.io/headless": ""}},
        "addressType": "IPv4", "endpoints": endpoints, "ports": [{"port": 80}],
    })
}

/// Creates all pods and EndpointSlices, in the namespace of the real pods.
pub(super) fn fill(lab: &Lab, real_node: &str, nodes: &Range<u32>) -> Result<()> {
    create(lab, "/api/v1/namespaces/default/pods", 0..PODS, pod)?;
    let path = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
    create(lab, path, 0..SLICES, |number| slice(number, real_node, nodes))
}

/// The number of pods that the stewards' writer gets for each read.
async fn count_pods(kubeconfig: &std::path::Path, reads: &[Read]) -> Result<Vec<usize>> {
    let (sender, mut answers) = tokio::sync::mpsc::channel(1);
    let servers = Servers::connect(Some(kubeconfig)).await?;
    let writer = Writer::new(
        servers,
        Verdicts::default(),
        String::new(),
        Scope::default(),
        sender,
    );
    let mut counts = Vec::new();
    for (id, read) in (0..).map(RequestId).zip(reads) {
        writer.execute(Request {
            id,
            incident: IncidentId(0),
            precondition: None,
            undoes: false,
            call: Call::Read(read.clone()),
        });
        match answers.recv().await {
            Some(ApiEvent::Answered {
                outcome: Outcome::Done(Answer::Pods(pods)),
                ..
            }) => counts.push(pods.len()),
            other => bail!("{read:?}: {other:?}"),
        }
    }
    Ok(counts)
}

/// A steward does not show what it has listed, so this counts with its writer.
pub(super) fn check_lists(lab: &Lab) -> Result<()> {
    let some = Read::PodsIn {
        namespace: "default".into(),
        hashes: ["h1", "h3"].map(String::from).into(),
    };
    let kubeconfig = lab.layout().kubeconfig("admin");
    let counts = lab
        .hub()?
        .enter(|| runtime()?.block_on(count_pods(&kubeconfig, &[Read::pods_in("default"), some])))??;
    let wanted = [PODS + 2, PODS / REPLICA_SETS * 2].map(|pods| pods as usize);
    ensure!(counts == wanted, "{counts:?}");
    Ok(())
}

/// Stewards list the whole namespace at least twice before they evict the pod of a StatefulSet.
pub(super) fn evacuate(lab: &Lab, node: &str) -> Result<()> {
    let (state, began) = (lab.state()?, Moment::now());
    let is_eviction = |step: &Step| matches!(step, Step::Written { write, .. } if *write == WriteKind::Evict);
    Sickness::Condition.during(lab, node, || {
        until("the pod is evicted", LIMIT * 4, || {
            Ok(incidents(lab, &state, began)?
                .iter()
                .any(|record| is_eviction(&record.step)))
        })
    })
}

/// Cuts off the node that is in all EndpointSlices. During a pause, each of the other stewards records all its patches.
pub(super) fn check_slices(lab: &Lab, node: &str) -> Result<()> {
    lab.set_paused(true)?;
    await_alive(lab, LIMIT)?;
    let check = |began| {
        let mut slices: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for record in incidents(lab, &lab.state()?, began)? {
            if let Step::Decided { write, object, .. } = record.step
                && write == WriteKind::Slice
            {
                slices.entry(record.steward).or_default().insert(object);
            }
        }
        let counts = Vec::from_iter(slices.values().map(BTreeSet::len));
        ensure!(
            counts == [SLICES as usize; STEWARDS - 1],
            "the stewards know {counts:?} EndpointSlices"
        );
        Ok(())
    };
    Gap::make(lab, node, |began| eventually(|| check(began))).map(drop)
}
