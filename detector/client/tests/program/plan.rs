//! `plan` with the options of the installed stewards.

use serde_json::{Value, json};

use crate::Laptop;
use crate::servers::{Server, not_found};

/// A cluster with one Node and one pod, whose stewards have these environment variables.
fn cluster(variables: &[(&str, &str)]) -> Server {
    let variables = variables
        .iter()
        .map(|(name, value)| json!({"name": name, "value": value}));
    let container = json!({"env": variables.collect::<Vec<_>>()});
    let stewards = json!({"spec": {"template": {"spec": {"containers": [container]}}}});
    let node = json!({"metadata": {"name": "n1", "uid": "n1", "labels": {"pool": "web"}}});
    let owner =
        json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web", "uid": "r", "controller": true});
    let pod = json!({
        "metadata": {"name": "web-1", "namespace": "shop", "uid": "p", "ownerReferences": [owner]},
        "spec": {"nodeName": "n1"},
        "status": {"phase": "Running"},
    });
    let list = |items: &[&Value]| (200, json!({"metadata": {}, "items": items}));
    Server::https(move |request| match request.target.split('?').next().unwrap() {
        "/apis/apps/v1/namespaces/node-failure-detector/deployments" => list(&[&stewards]),
        "/api/v1/nodes/n1" => (200, node.clone()),
        "/api/v1/nodes" => list(&[&node]),
        "/api/v1/pods" => list(&[&pod]),
        "/api/v1/namespaces/shop" => (200, json!({"metadata": {"name": "shop"}})),
        path if path.ends_with("/leases") => list(&[]),
        // A plan goes on without these.
        "/api/v1/services" => (403, json!({})),
        _ => not_found(),
    })
}

/// The rows and the notes of the plan.
fn plan(api: &Server, flags: &[&str]) -> String {
    let laptop = Laptop::new(api, json!({}), &json!({}));
    let output = laptop
        .program()
        .args(["plan", "n1", "--output=json"])
        .args(flags)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[test]
fn plan_uses_the_installed_scope_unless_a_flag_replaces_it() {
    let unlimited = cluster(&[]);
    for (variable, flag, value) in [
        ("DETECTOR_ENFORCE_NAMESPACES", "--enforce-namespaces", "team=db"),
        ("DETECTOR_ENFORCE_NODES", "--enforce-nodes", "pool=db"),
        ("DETECTOR_MOVE_AFTER", "--move-after", "60"),
        ("DETECTOR_PROTECT_NODES", "--protect-nodes", "pool=web"),
    ] {
        let expected = plan(&unlimited, &[flag, value]);
        assert_ne!(expected, plan(&unlimited, &[]), "{flag}");
        assert_eq!(plan(&cluster(&[(variable, value)]), &[]), expected, "{variable}");
    }
    let limited = cluster(&[("DETECTOR_ENFORCE_NODES", "pool=db")]);
    assert_eq!(
        plan(&limited, &["--enforce-nodes", "pool=web"]),
        plan(&unlimited, &[])
    );
}
