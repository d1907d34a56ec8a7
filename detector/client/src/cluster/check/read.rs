//! IO: reads the facts about a cluster. Requests that do not depend on each other are sent at the same time.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use futures::future::try_join_all;
use serde::Deserialize;
use serde_json::{Value, json};

use super::facts::{Facts, ForceFacts, Rehearsal};
use super::force;
use super::gate;
use super::metallb;
use super::webhooks::{ConfiguredWebhook, Target, admission};
use crate::read::api::{ClusterApi, has_code};
use crate::read::installation::{Installation, Named, Workload};
use crate::tell::impact;
use crate::tell::taints::Situation;
use detector_controller::Force;
use detector_controller::rehearsal::report::{self, Problem, Report};
use detector_core::names;
use detector_k8s::http::{config_map, with_body};
use detector_k8s::objects::lease::{LIST_PATH, NODE_LEASES};
use detector_k8s::objects::webhook::{Admission, Phase};
use detector_k8s::rights;
use detector_k8s::view::{ConfigMapView, LeaseView, Meta, NodeView, SliceView, WebhooksView};
use detector_options::table;

/// Group and name of each resource that the installation creates.
const RESOURCES: [(&str, &str); 16] = [
    ("", "namespaces"),
    ("", "configmaps"),
    ("", "resourcequotas"),
    ("", "serviceaccounts"),
    ("apps", "daemonsets"),
    ("apps", "deployments"),
    ("policy", "poddisruptionbudgets"),
    ("apiextensions.k8s.io", "customresourcedefinitions"),
    ("rbac.authorization.k8s.io", "roles"),
    ("rbac.authorization.k8s.io", "rolebindings"),
    ("rbac.authorization.k8s.io", "clusterroles"),
    ("rbac.authorization.k8s.io", "clusterrolebindings"),
    ("admissionregistration.k8s.io", "validatingadmissionpolicies"),
    (
        "admissionregistration.k8s.io",
        "validatingadmissionpolicybindings",
    ),
    ("flowcontrol.apiserver.k8s.io", "flowschemas"),
    ("flowcontrol.apiserver.k8s.io", "prioritylevelconfigurations"),
];

const POLICIES: &str = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies";
const BINDINGS: &str = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicybindings";

const DRIVERS: &str = "/apis/storage.k8s.io/v1/csidrivers";

/// One page is enough to show the ranges of the pods. Many network plugins ignore those in the Nodes.
const SOME_SLICES: &str = "/apis/discovery.k8s.io/v1/endpointslices?limit=500";

/// Kubelets renew these objects every 10 s.
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";

/// The control plane elects its leaders here.
const ELECTIONS: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Version {
    git_version: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Binding {
    spec: BindingSpec,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct BindingSpec {
    policy_name: String,
    validation_actions: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Driver {
    metadata: Meta,
    spec: DriverSpec,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct DriverSpec {
    attach_required: Option<bool>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Policy {
    metadata: Meta,
    spec: PolicySpec,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PolicySpec {
    variables: Vec<Variable>,
}

#[derive(Deserialize)]
struct Variable {
    name: String,
}

pub(super) async fn read(api: &ClusterApi) -> anyhow::Result<Facts> {
    let (version, forbidden, nodes, installation, policies, mesh, clocks, leases, rehearsal) = tokio::try_join!(
        api.get::<Version>("/version"),
        forbidden(api),
        api.list::<NodeView>("/api/v1/nodes"),
        Installation::read(api),
        async { if_allowed(policies(api).await) },
        api.mesh_status(),
        async { if_allowed(clocks(api).await) },
        async { if_allowed(api.list::<LeaseView>(ELECTIONS).await) },
        rehearsal(api),
    )?;
    let (now_ms, lacks_evictions, force, gate_webhooks, daemon_sets, pod_addresses) = tokio::try_join!(
        api.time_ms(),
        lacks_evictions(api, &installation),
        force_facts(api, &installation),
        gate_webhooks(api, &nodes),
        daemon_sets(api, &installation),
        pod_addresses(api),
    )?;
    let released = installation.option(table::RELEASE_LEASES).unwrap_or_default();
    let situation = Situation {
        installation: &installation,
        mesh: mesh.as_ref(),
        now_ms,
    };
    Ok(Facts {
        impact: impact::read(api, &situation).await,
        version: version.unwrap_or_default().git_version,
        forbidden,
        nodes,
        pod_addresses,
        released_leases: released.iter().map(ToString::to_string).collect(),
        installation,
        policies,
        mesh,
        now_ms,
        clocks,
        leases: (leases.iter().flatten())
            .map(|view| (view.lease(), view.duration_s()))
            .collect(),
        // This is only advice about another program, so no error counts.
        advertisements: api.list(metallb::PATH).await.unwrap_or_default(),
        pools: api.list(metallb::POOLS).await.unwrap_or_default(),
        lacks_evictions,
        daemon_sets,
        force,
        gate_webhooks,
        rehearsal,
    })
}

async fn pod_addresses(api: &ClusterApi) -> anyhow::Result<BTreeSet<IpAddr>> {
    let slices = if_allowed(api.list_once::<SliceView>(SOME_SLICES).await)?.unwrap_or_default();
    let endpoints = slices.iter().flat_map(|view| view.slice().endpoints).flatten();
    let of_pods = endpoints.filter(|endpoint| endpoint.pod.is_some());
    Ok(of_pods.flat_map(|endpoint| endpoint.addresses).collect())
}

/// Reads nothing unless the stewards have the option `evacuate`.
async fn daemon_sets(api: &ClusterApi, installation: &Installation) -> anyhow::Result<Vec<Workload>> {
    if !installation.evacuates() {
        return Ok(Vec::new());
    }
    Ok(if_allowed(api.list("/apis/apps/v1/daemonsets").await)?.unwrap_or_default())
}

/// None: the user may not read this. The other checks go on.
fn if_allowed<T>(result: anyhow::Result<T>) -> anyhow::Result<Option<T>> {
    match result {
        Err(error) if has_code(&error, 403) => Ok(None),
        result => result.map(Some),
    }
}

/// Asks the API server what this user may not create.
async fn forbidden(api: &ClusterApi) -> anyhow::Result<Vec<&'static str>> {
    let reviews = RESOURCES.map(|(group, resource)| async move {
        let attributes = json!({
            "verb": "create", "group": group, "resource": resource, "namespace": names::NAMESPACE,
        });
        let spec = json!({"resourceAttributes": attributes});
        let is_allowed = review(api, "SelfSubjectAccessReview", spec).await?;
        anyhow::Ok((!is_allowed).then_some(resource))
    });
    Ok(try_join_all(reviews).await?.into_iter().flatten().collect())
}

/// Whether the API server would allow the request that `spec` describes.
async fn review(api: &ClusterApi, kind: &str, spec: Value) -> anyhow::Result<bool> {
    let path = format!("/apis/authorization.k8s.io/v1/{}s", kind.to_ascii_lowercase());
    let body = json!({"apiVersion": "authorization.k8s.io/v1", "kind": kind, "spec": spec});
    let request = with_body("POST", path, body);
    let review: Option<Value> = api.send(&request).await?;
    Ok(review.is_some_and(|review| review.pointer("/status/allowed") == Some(&json!(true))))
}

/// Whether the stewards have the option `rebalance` or `evacuate` without their role. Only the chart grants the one with the other.
async fn lacks_evictions(api: &ClusterApi, installation: &Installation) -> anyhow::Result<bool> {
    if !installation.evacuates() && installation.option(table::REBALANCE) != Some(true) {
        return Ok(false);
    }
    is_denied(
        api,
        json!({"verb": "create", "resource": "pods", "subresource": "eviction"}),
    )
    .await
}

/// Whether the stewards may not send this request. False if the user may not ask.
async fn is_denied(api: &ClusterApi, attributes: Value) -> anyhow::Result<bool> {
    let spec = json!({
        "user": format!("system:serviceaccount:{}:steward", names::NAMESPACE),
        "resourceAttributes": attributes,
    });
    Ok(if_allowed(review(api, "SubjectAccessReview", spec).await)? == Some(false))
}

/// Names of the policies that exist and deny requests.
async fn policies(api: &ClusterApi) -> anyhow::Result<BTreeSet<String>> {
    let (policies, bindings) = tokio::try_join!(api.list::<Named>(POLICIES), api.list::<Binding>(BINDINGS))?;
    let bound: BTreeSet<String> = bindings
        .into_iter()
        .filter(|binding| {
            binding
                .spec
                .validation_actions
                .iter()
                .any(|action| action == "Deny")
        })
        .map(|binding| binding.spec.policy_name)
        .collect();
    let names = policies.into_iter().map(|policy| policy.metadata.name);
    Ok(names.filter(|name| bound.contains(name)).collect())
}

/// Compares the clocks of the kubelets with that of the API server, which answers after it has read the Leases.
async fn clocks(api: &ClusterApi) -> anyhow::Result<BTreeMap<String, i64>> {
    let leases: Vec<LeaseView> = api.list(LEASES).await?;
    let now_ms = i64::try_from(api.time_ms().await?)?;
    let ahead = |lease: LeaseView| {
        let renewed_ms = i64::try_from(lease.renewed_ms()).ok().filter(|ms| *ms > 0)?;
        Some((lease.metadata.name, renewed_ms - now_ms))
    };
    Ok(leases.into_iter().filter_map(ahead).collect())
}

/// Reads nothing unless the stewards have the option `force`.
async fn force_facts(api: &ClusterApi, installation: &Installation) -> anyhow::Result<ForceFacts> {
    let Some(options) = installation.settings().ok().and_then(|settings| settings.force) else {
        return Ok(ForceFacts::default());
    };
    let (drivers, missing_rights, policies, leases) = tokio::try_join!(
        async { if_allowed(api.list::<Driver>(DRIVERS).await) },
        missing_rights(api, &options),
        async { if_allowed(api.list::<Policy>(POLICIES).await) },
        async { if_allowed(api.list::<LeaseView>(LIST_PATH).await) },
    )?;
    let is_strict = |policy: &Policy| {
        let mut variables = policy.spec.variables.iter();
        force::POLICIES.contains(&policy.metadata.name.as_str())
            && !variables.any(|variable| variable.name.starts_with("force"))
    };
    let attaches = |driver: Driver| (driver.metadata.name, driver.spec.attach_required != Some(false));
    let duration = |view: LeaseView| (view.lease().id, view.duration_s());
    Ok(ForceFacts {
        drivers: drivers.map(|drivers| drivers.into_iter().map(attaches).collect()),
        missing_rights,
        strict_policies: policies
            .into_iter()
            .flatten()
            .filter(is_strict)
            .map(|policy| policy.metadata.name)
            .collect(),
        leases: leases.into_iter().flatten().map(duration).collect(),
    })
}

/// The rights of the option `force` that the stewards lack.
async fn missing_rights(api: &ClusterApi, options: &Force) -> anyhow::Result<Vec<String>> {
    let on_leases = |verb, namespace| (verb, "coordination.k8s.io", "leases", namespace);
    let of_cluster = rights::FORCE
        .iter()
        .map(|right| (right.verb, right.group, right.resource, ""));
    let releases = options
        .lease_namespaces
        .iter()
        .map(|namespace| on_leases("patch", namespace.as_str()));
    let needed = of_cluster.chain([on_leases("get", NODE_LEASES)]).chain(releases);
    let reviews = needed.map(|(verb, group, resource, namespace)| async move {
        let attributes = json!({"verb": verb, "group": group, "resource": resource, "namespace": namespace});
        let place = if namespace.is_empty() { "" } else { " in " };
        anyhow::Ok(
            is_denied(api, attributes)
                .await?
                .then(|| format!("{verb} {resource}{place}{namespace}")),
        )
    });
    Ok(try_join_all(reviews).await?.into_iter().flatten().collect())
}

/// Reads the last rehearsal, and what explains its problems.
async fn rehearsal(api: &ClusterApi) -> anyhow::Result<Option<Result<Rehearsal, String>>> {
    let map: Option<ConfigMapView> = api.get(&config_map(names::STATUS)).await?;
    let Some(text) = map.and_then(|mut map| map.data.remove(report::KEY)) else {
        return Ok(None);
    };
    let report = match Report::decode(&text) {
        Ok(report) => report,
        Err(error) => return Ok(Some(Err(error))),
    };
    let (now_ms, targets, webhooks) = tokio::try_join!(
        api.time_ms(),
        try_join_all(report.problems.iter().map(|problem| target(api, problem))),
        async { if_allowed(webhooks(api).await) },
    )?;
    Ok(Some(Ok(Rehearsal {
        age_s: now_ms.saturating_sub(report.finished_ms) / 1_000,
        report,
        targets,
        webhooks,
    })))
}

/// Reads nothing unless a Node has opted in to the gate.
async fn gate_webhooks(api: &ClusterApi, nodes: &[NodeView]) -> anyhow::Result<Vec<ConfiguredWebhook>> {
    if gate::labelled(nodes).next().is_none() {
        return Ok(Vec::new());
    }
    Ok(if_allowed(webhooks(api).await)?.unwrap_or_default())
}

async fn webhooks(api: &ClusterApi) -> anyhow::Result<Vec<ConfiguredWebhook>> {
    let mut webhooks = Vec::new();
    for phase in [Phase::Mutating, Phase::Validating] {
        let path = format!("/apis/admissionregistration.k8s.io/v1/{}", phase.resource());
        for configuration in api.list::<WebhooksView>(&path).await? {
            webhooks.extend(ConfiguredWebhook::all_of(configuration, phase));
        }
    }
    Ok(webhooks)
}

/// Reads the labels of the object of a problem, and of its namespace.
async fn target(api: &ClusterApi, problem: &Problem) -> anyhow::Result<Target> {
    let labels = async |path: String| {
        let object = if_allowed(api.get::<Named>(&path).await)?.flatten();
        anyhow::Ok(object.map(|object| object.metadata.labels))
    };
    let Problem { namespace, name, .. } = problem;
    let Admission { group, resource, .. } = admission(problem.write);
    let root = if group.is_empty() {
        "/api/v1".to_owned()
    } else {
        format!("/apis/{group}/v1")
    };
    if namespace.is_empty() {
        let object = labels(format!("{root}/{resource}/{name}")).await?;
        return Ok(Target {
            object,
            namespace: None,
        });
    }
    Ok(Target {
        object: labels(format!("{root}/namespaces/{namespace}/{resource}/{name}")).await?,
        namespace: labels(format!("/api/v1/namespaces/{namespace}")).await?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decoders_read_only_fields_of_kubernetes() {
        use detector_test_support::shape::decoder_faults;
        use k8s_openapi::api::admissionregistration::v1 as admission;

        let faults = [
            decoder_faults::<Version, k8s_openapi::apimachinery::pkg::version::Info>(),
            decoder_faults::<Driver, k8s_openapi::api::storage::v1::CSIDriver>(),
            decoder_faults::<Binding, admission::ValidatingAdmissionPolicyBinding>(),
            decoder_faults::<Policy, admission::ValidatingAdmissionPolicy>(),
        ];
        assert!(faults.iter().all(Vec::is_empty), "{faults:?}");
    }
}
