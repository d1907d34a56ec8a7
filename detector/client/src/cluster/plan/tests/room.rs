//! Replacements that cannot start, and clusters in which nothing moves.

use super::shop::{HOSTNAME, Shop, ZONE, assert_has, options};
use super::*;
use detector_core::names;

fn term(key: &str) -> Value {
    json!({"topologyKey": key, "labelSelector": {"matchLabels": {"app": "shop"}}})
}

fn required(kind: &str, term: &Value) -> Value {
    json!({"affinity": {kind: {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}})
}

fn apart(key: &str) -> Value {
    required("podAntiAffinity", &term(key))
}

/// A cluster with a pod `p1`, `p2` and so on for each digit in `nodes`.
fn cluster(zones: &str, nodes: &str, spec: &Value) -> Shop {
    let mut shop = Shop::new(zones);
    for (number, node) in (1..).zip(nodes.chars()) {
        shop.add(&format!("p{number}"), &format!("n{node}"), spec);
    }
    shop
}

/// Why replacements cannot start if `n1` is lost. It is alone in the zone `a`, whose plan must say the same.
fn obstacles(shop: &Shop) -> String {
    let mut found = serde_json::Map::new();
    for row in shop.json("n1") {
        let obstacle = row.get("cannot_start");
        assert_eq!(
            row["why"].to_string().contains("replaced after 1 s"),
            obstacle.is_none(),
            "{row}"
        );
        found.extend(obstacle.map(|why| (row["pod"].as_str().unwrap().to_owned(), why.clone())));
    }
    let zone = &shop.json("--zone=a")[0];
    assert_eq!(zone["cannot_start"], json!(found));
    assert_eq!(zone["pods_without_room"], json!(Vec::from_iter(found.keys())));
    found.values().map(Value::to_string).collect()
}

#[test]
fn many_replacements_wait_for_the_request_limit_of_the_controller_manager() {
    for (pods, when) in [
        (20, "after 1 s"),
        (30, "after 1 to 3 s"),
        (110, "after 1 to 12 s"),
    ] {
        let rows = cluster("abc", &"1".repeat(pods), &json!({})).json("n1");
        assert_eq!(rows.len(), pods);
        for row in rows {
            assert_has(&row["why"], &format!("replaced {when}"));
        }
    }
}

#[test]
fn anti_affinity_needs_a_free_domain() {
    let full = cluster("abc", "123", &apart(HOSTNAME));
    assert_has(&obstacles(&full), "anti-affinity");
    assert_has(&full.texts("n1").0, "Replacements that cannot start: 1.");
    assert_has(&full.texts("--all-nodes").0, "replacements that cannot start: 1");
    assert_has(&full.texts("--zone=a").0, "anti-affinity");
    assert_has(&obstacles(&cluster("abcc", "123", &apart(ZONE))), "anti-affinity");
    assert_eq!(obstacles(&cluster("abcc", "123", &apart(HOSTNAME))), "");
    assert_eq!(obstacles(&cluster("abc", "123", &apart("rack"))), "");
    let mut ended = full;
    ended.get("p3")["status"]["phase"] = json!("Succeeded");
    assert_eq!(obstacles(&ended), "");
}

#[test]
fn old_pod_keeps_its_zone_unless_it_is_forced() {
    let mut shop = cluster("abca", "123", &apart(ZONE));
    assert_has(&shop.json("n1")[0]["cannot_start"], "anti-affinity");
    shop.get("web")["spec"]["strategy"] = json!({"type": "Recreate"});
    shop.get("web")["metadata"]["annotations"] = json!({"node-failure-detector.io/move-early": "true"});
    assert_has(&shop.json("n1")[0]["why"], "cannot start");
    shop.get("p1")["metadata"]["ownerReferences"] = owner("StatefulSet", "db");
    assert_eq!(shop.json("n1 --force=on")[0].get("cannot_start"), None);
    shop.get("n4")["spec"] = json!({"unschedulable": true});
    assert_has(&shop.json("n1 --force=on")[0]["force"]["why"], "cannot start");
}

#[test]
fn anti_affinity_of_either_pod_counts_in_the_namespaces_that_it_names() {
    for (field, value, repels) in [
        ("namespaces", json!([]), false),
        ("namespaces", json!(["shop", "other"]), true),
        ("namespaceSelector", json!({}), true),
        ("namespaceSelector", json!({"matchLabels": {"team": "a"}}), true),
        ("namespaceSelector", json!({"matchLabels": {"team": "b"}}), false),
    ] {
        for holder in ["p1", "p2"] {
            let (mut shop, mut term) = (cluster("abb", "12", &json!({})), term(ZONE));
            term[field] = value.clone();
            shop.get(holder)["spec"]["affinity"] = required("podAntiAffinity", &term)["affinity"].take();
            shop.get("p2")["metadata"]["namespace"] = json!("other");
            shop.0.extend(["shop", "other"].map(|name| {
                json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": {"team": "a"}}})
            }));
            assert_eq!(!obstacles(&shop).is_empty(), repels, "{holder}: {term}");
        }
    }
}

#[test]
fn label_keys_narrow_a_term() {
    for (field, repels) in [("matchLabelKeys", false), ("mismatchLabelKeys", true)] {
        let mut term = term(ZONE);
        term[field] = json!(["version"]);
        let mut shop = cluster("abb", "12", &required("podAntiAffinity", &term));
        for name in ["p1", "p2"] {
            shop.get(name)["metadata"]["labels"]["version"] = json!(name);
        }
        assert_eq!(!obstacles(&shop).is_empty(), repels, "{field}");
    }
}

#[test]
fn replacements_compete_for_the_last_node() {
    for spec in [
        apart(HOSTNAME),
        json!({"containers": [{"ports": [{"hostPort": 80}]}]}),
        json!({"containers": [{"resources": {"requests": {"cpu": 3}}}]}),
    ] {
        let zone = &cluster("aabbcc", "12345", &spec).json("--zone=a")[0];
        assert_eq!(zone["pods_without_room"], json!(["shop/p2"]), "{spec}");
    }
}

#[test]
fn affinity_needs_a_partner_that_moves_too() {
    let mut shop = cluster("abc", "1", &required("podAffinity", &term(HOSTNAME)));
    shop.get("p1")["metadata"]["labels"] = json!({});
    shop.add("p2", "n1", &json!({}));
    assert_eq!(obstacles(&shop), "");
    shop.get("p2")["metadata"]["ownerReferences"] = owner("StatefulSet", "db");
    assert_has(&shop.json("n1")[0]["cannot_start"], "required affinity");
}

#[test]
fn host_port_is_taken_by_number_protocol_and_address() {
    let port = |port: Value| json!({"containers": [{"ports": [port]}]});
    let init =
        |policy: &str| json!({"initContainers": [{"restartPolicy": policy, "ports": [{"hostPort": 80}]}]});
    for (spec, is_taken) in [
        (port(json!({"hostPort": 80, "protocol": "TCP"})), true),
        (port(json!({"hostPort": 80, "hostIP": "0.0.0.0"})), true),
        (port(json!({"hostPort": 80, "hostIP": "192.0.2.2"})), false),
        (port(json!({"hostPort": 80, "protocol": "UDP"})), false),
        (port(json!({"hostPort": 81})), false),
        (port(json!({"containerPort": 80})), false),
        (
            json!({"hostNetwork": true, "containers": [{"ports": [{"containerPort": 80}]}]}),
            true,
        ),
        (init("Always"), true),
        (init(""), false),
    ] {
        let mut shop = cluster("abc", "23", &port(json!({"hostPort": 80, "hostIP": "192.0.2.1"})));
        shop.add("p", "n1", &spec);
        assert_eq!(obstacles(&shop).contains("host port 80"), is_taken, "{spec}");
    }
}

#[test]
fn resource_must_be_offered_and_free() {
    for field in ["requests", "limits"] {
        let spec = json!({"containers": [{"resources": {field: {"nvidia.com/gpu": "1"}}}]});
        let mut shop = cluster("abc", "1", &spec);
        assert_has(&obstacles(&shop), "too little nvidia.com/gpu");
        shop.get("n3")["status"]["allocatable"]["nvidia.com/gpu"] = json!("1");
        assert_eq!(obstacles(&shop), "");
        shop.add("other", "n3", &spec);
        assert_has(&obstacles(&shop), "too little nvidia.com/gpu");
        assert!(!obstacles(&shop).contains("preempt"));
        shop.get("p1")["spec"]["priority"] = json!(1_000);
        assert_has(&obstacles(&shop), "preempt");
    }
}

#[test]
fn volume_keeps_a_replacement_in_its_zone() {
    let volumes = json!({"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "disk"}}]});
    let mut shop = cluster("abc", "1", &volumes);
    shop.get("disk")["spec"] = json!({"accessModes": ["ReadWriteMany"], "volumeName": "pv"});
    let terms = json!([{"matchExpressions": [{"key": ZONE, "operator": "In", "values": ["a"]}]}]);
    shop.0.push(
        json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "pv"},
        "spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": terms}}}}),
    );
    assert_has(&obstacles(&shop), "volumes");
}

#[test]
fn plan_says_if_the_files_are_too_few_for_the_check() {
    for flags in ["n1", "--zone=a"] {
        for (nodes, is_partial) in [("1", true), ("124", true), ("12", false)] {
            let (_, hint) = cluster("abc", nodes, &apart(HOSTNAME)).texts(flags);
            assert_eq!(
                hint.contains("not fully checked"),
                is_partial,
                "{flags} {nodes}: {hint}"
            );
        }
    }
}

#[test]
fn nothing_moves_without_observers_stewards_or_etcd() {
    const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";
    type Change = fn(&mut Shop);
    let cases: [(&str, Change, Option<&str>); 11] = [
        ("a", |_| (), Some("too_few_nodes")),
        ("ab", |_| (), None),
        (
            "ab",
            |shop| shop.get("n1")["metadata"]["labels"][CONTROL_PLANE] = json!(""),
            Some("no_api_server"),
        ),
        (
            "ab",
            |shop| {
                shop.get("n2")["metadata"]["labels"][CONTROL_PLANE] = json!("");
                shop.get("n2")["spec"]["taints"] = json!([{"key": CONTROL_PLANE, "effect": "NoSchedule"}]);
            },
            Some("no_worker"),
        ),
        (
            "ab",
            |shop| shop.get("n2")["status"]["conditions"] = json!([{"type": "Ready", "status": "Unknown"}]),
            Some("too_few_nodes"),
        ),
        ("abc", |_| (), None),
        ("ab", |shop| _ = shop.add("p", "unsaved", &json!({})), None),
        (
            "abc",
            |shop| shop.get("n3")["status"]["conditions"] = json!([{"type": "Ready", "status": "Unknown"}]),
            None,
        ),
        (
            "abc",
            |shop| shop.get("n1")["metadata"]["annotations"] = json!({names::PUBLIC_KEY: "ab".repeat(32)}),
            Some("too_few_nodes"),
        ),
        (
            "abc",
            |shop| shop.get("n1")["metadata"]["labels"]["node-role.kubernetes.io/etcd"] = json!("true"),
            Some("no_etcd_majority"),
        ),
        (
            "abc",
            |shop| {
                shop.add("p", "n2", &json!({}));
                shop.add("s", "n1", &json!({}))["metadata"] = json!({"name": "s", "namespace": names::NAMESPACE, "labels": {"app.kubernetes.io/component": "steward"}});
            },
            Some("no_steward"),
        ),
    ];
    for (zones, change, reason) in cases {
        let mut shop = cluster(zones, "1", &json!({}));
        change(&mut shop);
        let ((table, _), zone) = (shop.texts("n1"), &shop.json("--zone=a")[0]);
        assert_eq!(
            shop.json("n1")[0]["node_nothing_moves"].as_str(),
            reason,
            "{table}"
        );
        assert_eq!(zone["nothing_moves"].as_str(), reason, "{zone}");
        let signs = [
            zone["moved_pods"] == 0,
            table.contains("Nothing would move"),
            table.contains("assumes that the files"),
            !table.contains("and replaced"),
            !table.contains('%'),
            shop.texts("--all-nodes").0.contains("nothing would move"),
        ];
        assert_eq!(signs, [reason.is_some(); 6], "{table}");
    }
}

#[tokio::test]
async fn cluster_of_one_moves_no_pod() {
    let mut shop = cluster("a", "1", &json!({}));
    let (pods, set) = (
        list(&[shop.get("p1").clone()]),
        json!({"metadata": {"uid": "uid-web-5d9c"}}),
    );
    let answers = [
        &shop.0[0],
        &pods,
        &set,
        &set,
        &list(&shop.0[..1]),
        &pods,
        &list(&[]),
    ];
    let server = Answers::new(answers.map(|body| (200, body.to_string())));
    let (line, remark) = texts_from_cluster(&options("n1 --output=json"), &server)
        .await
        .unwrap();
    assert_has(&line, r#""node_move_share":0.0"#);
    assert!(
        remark.starts_with("Nothing would move") && !remark.contains("files"),
        "{remark}"
    );
    // The last answer serves for each of nine lists.
    assert_eq!(server.requests().len(), answers.len() + 8);
}

#[test]
fn list_without_nodes_or_namespaces_is_planned_with_a_remark() {
    for (lacks, command) in [
        (&["n1", "n2", "n3", "shop"][..], "get nodes,namespaces -A"),
        (&["n1"], "get nodes -A"),
        (&["shop"], "get namespaces -A"),
    ] {
        let mut shop = cluster("abc", "12", &json!({}));
        shop.0
            .retain(|object| !lacks.iter().any(|name| object["metadata"]["name"] == *name));
        let (table, hint) = shop.texts("n1");
        assert_has(&table, "1 of 1 pods would move");
        assert_eq!(table.contains("Node could not be read"), lacks.contains(&"n1"));
        assert_has(&hint, command);
    }
}
