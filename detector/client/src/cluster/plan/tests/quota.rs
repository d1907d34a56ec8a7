//! Replacements that a ResourceQuota forbids.

use super::shop::{Shop, assert_has};
use super::*;

/// The pods `p1` and `p2` on `n1`, and a quota of which 6 are used.
fn with_quota(resource: &str, hard: &str) -> Shop {
    let mut shop = Shop::new("abc");
    let resources = json!({"requests": {"cpu": "500m"}, "limits": {"cpu": "2", "example.org/gpu": "1"}});
    for name in ["p1", "p2"] {
        shop.add(name, "n1", &json!({"containers": [{"resources": resources}]}));
    }
    shop.get("n2")["status"]["allocatable"]["example.org/gpu"] = json!("2");
    shop.0.push(
        json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "team", "namespace": "shop"},
        "spec": {"hard": {resource: hard}}, "status": {"hard": {resource: hard}, "used": {resource: "6"}}}),
    );
    shop
}

fn count_refused(shop: &Shop, flags: &str) -> usize {
    let rows = shop.json(flags);
    let refused = rows.iter().filter(|row| row.get("cannot_start").is_some());
    refused.count()
}

#[test]
fn replacements_share_what_a_quota_has_left() {
    for (resource, hard, refused) in [
        ("pods", "6", 2),
        ("pods", "7", 1),
        ("pods", "8", 0),
        ("count/pods", "7", 1),
        ("cpu", "6500m", 1),
        ("requests.cpu", "6999m", 1),
        ("requests.cpu", "7", 0),
        ("limits.cpu", "7", 2),
        ("limits.cpu", "9", 1),
        ("requests.example.org/gpu", "7", 1),
        ("limits.memory", "1", 0),
        ("count/secrets", "1", 0),
    ] {
        let shop = with_quota(resource, hard);
        assert_eq!(count_refused(&shop, "n1"), refused, "{resource}: {hard}");
        let (table, _) = shop.texts("n1");
        let reason = format!("exceeds {resource} in the ResourceQuota team");
        assert_eq!(table.matches(&reason).count(), refused, "{table}");
        assert_eq!(table.matches("replaced after 1 s").count(), 2 - refused);
    }
}

#[test]
fn quota_counts_only_for_its_namespace_and_its_scopes() {
    let class = json!({"scopeName": "PriorityClass", "operator": "In", "values": ["high"]});
    for (namespace, spec, refused) in [
        ("other", json!({}), 0),
        ("shop", json!({"scopes": ["NotTerminating"]}), 2),
        ("shop", json!({"scopes": ["Terminating"]}), 0),
        ("shop", json!({"scopeSelector": {"matchExpressions": [class]}}), 0),
    ] {
        let mut shop = with_quota("pods", "6");
        shop.get("team")["metadata"]["namespace"] = json!(namespace);
        shop.get("team")["spec"] = spec.clone();
        assert_eq!(count_refused(&shop, "n1"), refused, "{namespace} {spec}");
    }
}

#[test]
fn forced_pod_frees_its_share_and_a_deleted_one_does_not() {
    let mut shop = with_quota("pods", "6");
    shop.get("web-5d9c")["metadata"]["ownerReferences"] = json!([]);
    shop.get("p2")["metadata"]["ownerReferences"] = owner("StatefulSet", "db");
    let rows = shop.json("n1 --force=on");
    assert_eq!(rows[0]["action"], "delete");
    assert_has(&rows[0]["cannot_start"], "ResourceQuota");
    assert_eq!(rows[1].get("cannot_start"), None);
}

#[test]
fn service_does_not_return_by_a_replacement_that_a_quota_forbids() {
    let mut shop = with_quota("pods", "6");
    shop.0.push(
        json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": {"name": "front", "namespace": "shop", "labels": {"kubernetes.io/service-name": "front"}},
        "endpoints": [{"nodeName": "n1", "targetRef": {"kind": "Pod", "uid": "uid-p1"}}]}),
    );
    let zone = &shop.json("--zone=a")[0];
    assert_has(&zone["losses"][0]["text"], "no replacement is known to start");
    assert_has(&zone["cannot_start"]["shop/p1"], "ResourceQuota");
    assert_eq!(zone["pods_without_room"], json!([]));
}
