//! Removes workloads, objects of the cluster, and the namespace.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::bail;
use futures::future::try_join_all;
use serde_json::{Value, json};

use crate::read::api::ClusterApi;
use crate::read::installation::{Component, Named};
use crate::terminal::{pause, print};
use detector_core::names;
use detector_k8s::http::{Http, config_map, with_body};
use detector_k8s::view::{Meta, PodView};
use detector_support::text::list;

/// Interval between two requests while the command waits.
const POLL: Duration = Duration::from_secs(1);

/// Number of requests without progress until a wait fails. A namespace needs a few seconds.
const POLLS: usize = 120;

/// Number of requests without progress until the kubelets of the remaining pods count as lost. Our pods have 5 s to end, but
/// Kubernetes needs 45 s to notice a death.
const SILENT_POLLS: usize = 15;

const CLUSTER_ROLES: &str = "/apis/rbac.authorization.k8s.io/v1/clusterroles";

/// The lists in which we have objects outside our namespace. Bindings come first, as nothing works without them. The
/// roles for Leases are in the namespaces of the Leases.
const RESOURCES: [&str; 10] = [
    "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings",
    "/apis/rbac.authorization.k8s.io/v1/rolebindings?fieldSelector=metadata.name%3Dnode-failure-detector-steward-leases",
    "/apis/rbac.authorization.k8s.io/v1/roles?fieldSelector=metadata.name%3Dnode-failure-detector-steward-leases",
    CLUSTER_ROLES,
    "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicybindings",
    "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies",
    "/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas",
    "/apis/flowcontrol.apiserver.k8s.io/v1/prioritylevelconfigurations",
    "/apis/security.openshift.io/v1/securitycontextconstraints",
    "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
];

/// Our objects outside our namespace, also those of earlier versions. Others may have similar names, such as a
/// ClusterRole `node-failure-detector-viewer`.
const OBJECTS: [&str; 16] = [
    "node-failure-detector-agent",
    "node-failure-detector-node-status",
    "node-failure-detector-steward",
    "node-failure-detector-steward-force",
    "node-failure-detector-steward-leases",
    "node-failure-detector-steward-node-status",
    "node-failure-detector-steward-nodes",
    "node-failure-detector-steward-openshift",
    "node-failure-detector-steward-own",
    "node-failure-detector-steward-pod-owner",
    "node-failure-detector-steward-pod-status",
    "node-failure-detector-steward-pods",
    "node-failure-detector-steward-rebalance",
    "node-failure-detector-steward-slices",
    "node-failure-detector-uninstall",
    "nodeincidents.node-failure-detector.io",
];

/// The request that deletes an object. `grace` is the grace period of a pod in seconds.
fn delete(path: String, grace: Option<u32>) -> Http {
    let body = json!({
        "apiVersion": "v1", "kind": "DeleteOptions",
        "propagationPolicy": "Background", "gracePeriodSeconds": grace,
    });
    with_body("DELETE", path, body)
}

/// Whether this object outside our namespace belongs to the installation.
fn is_ours(name: &str) -> bool {
    OBJECTS.contains(&name)
}

/// Deletes the workloads of a component, and waits until their pods are gone. `lost` are the Nodes without a kubelet, and
/// gets those that are found meanwhile. Returns false if there were none.
pub(super) async fn remove_workloads(
    api: &ClusterApi,
    component: Component,
    lost: &mut BTreeSet<String>,
) -> anyhow::Result<bool> {
    let list_path = component.workloads_path();
    let workloads: Vec<Named> = api.list(&list_path).await?;
    let folder = list_path.split('?').next().unwrap_or_default();
    for workload in &workloads {
        let path = format!("{folder}/{}", workload.metadata.name);
        api.send::<Value>(&delete(path, None)).await?;
    }
    let mut left = Vec::new();
    let (mut idle, mut fewest) = (0, usize::MAX);
    // In a large cluster, Kubernetes needs minutes to delete all pods.
    while idle < POLLS {
        let pods: Vec<PodView> = api.list(&component.pods_path()).await?;
        if pods.is_empty() {
            return Ok(!workloads.is_empty());
        }
        if idle >= SILENT_POLLS {
            let overdue = pods
                .iter()
                .filter(|pod| pod.metadata.deletion_timestamp.is_some());
            lost.extend(overdue.filter_map(PodView::node).map(str::to_owned));
        }
        // Nobody else would confirm the end of these pods. If their host returns, its kubelet ends them.
        for pod in pods
            .iter()
            .filter(|pod| pod.node().is_some_and(|node| lost.contains(node)))
        {
            let path = format!(
                "/api/v1/namespaces/{}/pods/{}",
                names::NAMESPACE,
                pod.metadata.name
            );
            api.send::<Value>(&delete(path, Some(0))).await?;
        }
        idle = if pods.len() < fewest { 0 } else { idle + 1 };
        fewest = fewest.min(pods.len());
        left = pods.into_iter().map(|pod| pod.metadata.name).collect();
        pause(POLL).await;
    }
    bail!(
        "these pods do not end: {}. Look at their Nodes, then run this command again",
        list(&left)
    )
}

/// Removes the records of helm about this installation. They can be in another namespace.
async fn remove_releases(api: &ClusterApi) -> anyhow::Result<()> {
    let roles: Vec<Named> = api.list(CLUSTER_ROLES).await?;
    let ours: Vec<&Named> = roles.iter().filter(|role| is_ours(&role.metadata.name)).collect();
    if ours
        .iter()
        .any(|role| role.metadata.annotations.contains_key(names::SUBCHART))
    {
        return print(
            "the release of helm stays, as it has other charts, too: remove this one from their parent\n",
        );
    }
    let annotation = |meta: &Meta, key: &str| meta.annotations.get(&format!("meta.helm.sh/{key}")).cloned();
    let releases = ours.iter().filter_map(|role| {
        let meta = &role.metadata;
        Some((
            annotation(meta, "release-namespace")?,
            annotation(meta, "release-name")?,
        ))
    });
    for (namespace, release) in releases.collect::<BTreeSet<_>>() {
        let secrets = format!("/api/v1/namespaces/{namespace}/secrets");
        let selector = format!("labelSelector=owner%3Dhelm%2Cname%3D{release}");
        let records: Vec<Named> = api.list(&format!("{secrets}?{selector}")).await?;
        for record in &records {
            let path = format!("{secrets}/{}", record.metadata.name);
            api.send::<Value>(&delete(path, None)).await?;
        }
        if !records.is_empty() {
            print(&format!("removed the release {release} of helm\n"))?;
        }
    }
    Ok(())
}

/// Removes the ConfigMaps that stewards may have created.
pub(super) async fn remove_config_maps(api: &ClusterApi) -> anyhow::Result<()> {
    let maps = [
        names::LEDGER,
        names::SETTINGS,
        names::SILENCES,
        names::STATUS,
        names::STEWARDS,
    ];
    for name in maps.into_iter().chain(names::ROSTER_SHARDS) {
        api.send::<Value>(&delete(config_map(name), None)).await?;
    }
    Ok(())
}

/// Removes the namespace, and all our objects outside it.
pub(super) async fn remove_all(api: &ClusterApi) -> anyhow::Result<()> {
    // The roles name the release, so they go later.
    remove_releases(api).await?;
    tokio::try_join!(remove_cluster_objects(api), remove_namespace(api)).map(drop)
}

async fn remove_cluster_objects(api: &ClusterApi) -> anyhow::Result<()> {
    for list_path in RESOURCES {
        let resource = list_path.split('?').next().unwrap_or_default();
        let (group, kind) = resource.rsplit_once('/').unwrap_or_default();
        let objects: Vec<Named> = api.list(list_path).await?;
        let (names, paths): (Vec<String>, Vec<String>) = objects
            .into_iter()
            .filter(|object| is_ours(&object.metadata.name))
            .map(|object| {
                let Meta { namespace, name, .. } = object.metadata;
                if namespace.is_empty() {
                    (name.clone(), format!("{resource}/{name}"))
                } else {
                    let path = format!("{group}/namespaces/{namespace}/{kind}/{name}");
                    (format!("{namespace}/{name}"), path)
                }
            })
            .unzip();
        try_join_all(paths.iter().map(|path| remove(api, path))).await?;
        if !names.is_empty() {
            print(&format!("removed {} {kind}: {}\n", names.len(), list(&names)))?;
        }
    }
    Ok(())
}

async fn remove_namespace(api: &ClusterApi) -> anyhow::Result<()> {
    if remove(api, &format!("/api/v1/namespaces/{}", names::NAMESPACE)).await? {
        print(&format!("removed the namespace {}\n", names::NAMESPACE))?;
    }
    Ok(())
}

/// Deletes an object, and waits until it is gone. Returns false if it did not exist.
async fn remove(api: &ClusterApi, path: &str) -> anyhow::Result<bool> {
    if api.send::<Value>(&delete(path.to_owned(), None)).await?.is_none() {
        return Ok(false);
    }
    for _ in 0..POLLS {
        if api.get::<Value>(path).await?.is_none() {
            return Ok(true);
        }
        pause(POLL).await;
    }
    bail!("{path} was deleted, but it still exists; its field `status` says what Kubernetes waits for")
}

#[cfg(test)]
mod tests {
    use super::is_ours;

    #[test]
    fn all_objects_of_the_manifests_are_ours() {
        for manifest in [
            include_str!("../../../../../deploy/base/admission.yaml"),
            include_str!("../../../../../deploy/base/crd.yaml"),
            include_str!("../../../../../deploy/base/flowschema.yaml"),
            include_str!("../../../../../deploy/base/rbac.yaml"),
            include_str!("../../../../../deploy/chart/templates/leases.yaml"),
            include_str!("../../../../../deploy/force/rights.yaml"),
            include_str!("../../../../../deploy/openshift/rights.yaml"),
            include_str!("../../../../../deploy/rebalance/rights.yaml"),
        ] {
            let manifest = manifest.replace("{{ $labels }}", "");
            let lines = manifest.lines();
            let names = lines.filter_map(|line| line.strip_prefix("metadata: {name: ")?.strip_suffix('}'));
            // Objects with a namespace end with it.
            let names: Vec<&str> = names.filter(|name| !name.contains(',')).collect();
            assert!(
                !names.is_empty() && names.iter().all(|name| is_ours(name)),
                "{names:?}"
            );
        }
    }

    #[test]
    fn objects_of_others_stay() {
        for name in [
            "",
            "cluster-admin",
            "node-failure-detector-viewer",
            "node-failure-detectors",
            "my-node-failure-detector",
            "node-failure-detector.io.example.com",
        ] {
            assert!(!is_ours(name), "{name}");
        }
    }
}
