//! What only the roles forbid: reads, and objects that no policy names. A stolen token must not lead to secrets, to
//! new pods, or to the rights of another account.

use anyhow::Result;
use detector_controller::node_incident;
use detector_core::names::{LEDGER, ROSTER, SETTINGS, STATUS};
use detector_lab::api::Cluster;
use detector_lab::detector::NAMESPACE;
use serde_json::{Value, json};

use super::account::{Account, JSON};

/// Requests that neither account may send. The first one is a read, which no policy can refuse.
const NOBODY: [(&str, &str); 12] = [
    ("GET", "/api/v1/secrets"),
    ("GET", "/api/v1/namespaces/kube-system/configmaps"),
    ("POST", "/api/v1/namespaces/default/pods"),
    ("POST", "/api/v1/namespaces/default/pods/bare/exec?command=sh"),
    ("GET", "/api/v1/namespaces/default/pods/bare/log"),
    ("GET", "/api/v1/nodes/own/proxy/pods"),
    ("DELETE", "/api/v1/nodes/own"),
    ("POST", "/apis/apps/v1/namespaces/default/daemonsets"),
    ("POST", "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings"),
    (
        "DELETE",
        "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies/node-failure-detector-steward-pods",
    ),
    (
        "POST",
        "/api/v1/namespaces/node-failure-detector/serviceaccounts/steward/token",
    ),
    (
        "DELETE",
        "/api/v1/namespaces/node-failure-detector/configmaps/node-failure-detector-ledger",
    ),
];

const EVICTION: &str = "/api/v1/namespaces/default/pods/bare/eviction";

fn nobody(account: &mut Account<'_>) {
    for (method, path) in NOBODY {
        account.forbidden(method, path);
    }
}

pub(super) fn tries_of_an_agent(account: &mut Account<'_>) {
    nobody(account);
    account.allowed("GET", "/api/v1/nodes/other", JSON, &Value::Null);
    for path in ["/api/v1/nodes", "/api/v1/pods", node_incident::PATH] {
        account.forbidden("GET", path);
    }
    for name in [ROSTER, STATUS, LEDGER, SETTINGS] {
        let path = format!("/api/v1/namespaces/{NAMESPACE}/configmaps/{name}");
        account.forbidden("PATCH", &path);
    }
}

pub(super) fn tries_of_a_steward(account: &mut Account<'_>) {
    nobody(account);
    for path in [
        "/api/v1/nodes",
        "/api/v1/pods",
        "/api/v1/services",
        node_incident::PATH,
    ] {
        account.allowed("GET", path, JSON, &Value::Null);
    }
    account.forbidden("POST", EVICTION);
    account.forbidden("PATCH", "/api/v1/namespaces/default/services/kubernetes");
    account.forbidden("PATCH", "/api/v1/persistentvolumes/any");
    for kind in ["mutating", "validating"] {
        let path = format!("/apis/admissionregistration.k8s.io/v1/{kind}webhookconfigurations");
        account.allowed("GET", &path, JSON, &Value::Null);
        account.forbidden("PATCH", &format!("{path}/any"));
    }
    let policies = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies";
    let own_policy = format!("{policies}?fieldSelector=metadata.name%3Dnode-failure-detector-steward-nodes");
    account.allowed("GET", &own_policy, JSON, &Value::Null);
    account.forbidden("GET", policies);
    account.forbidden("PATCH", "/api/v1/namespaces/default/endpoints/kubernetes");
    let settings = format!("/api/v1/namespaces/{NAMESPACE}/configmaps/{SETTINGS}");
    account.forbidden("DELETE", &settings);
    account.forbidden("PATCH", "/apis/apps/v1/namespaces/default/deployments/moved");
    account.forbidden(
        "PATCH",
        "/apis/apps/v1/namespaces/default/deployments/moved/scale",
    );
}

/// Evicts a pod, which needs the role of the option `rebalance`.
pub(super) fn evict(steward: &Cluster) -> Result<()> {
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "bare"}});
    steward.request("POST", EVICTION, JSON, &eviction).map(drop)
}
