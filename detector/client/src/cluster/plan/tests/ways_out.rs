//! The ways out in a plan, and ResourceClaims.

use super::force::{arm_gate, plan_with, proof_of_db, with_disk};
use super::shop::{HOSTNAME, Shop, assert_has};
use super::*;

const FORCE: &str = "node-failure-detector.io/force";

fn way<'a>(report: &'a PlanReport, pod: &str) -> &'a str {
    let way = report.ways_out.get(&format!("shop/{pod}"));
    way.map_or("", |way| &way.text)
}

/// A pod of the Deployment `web`, which has two replicas.
fn web(change: impl FnOnce(&mut Value)) -> Value {
    let mut pod = pod("web", "worker-1", &owner("ReplicaSet", "web-5d9c"), &json!([]));
    change(&mut pod);
    pod
}

#[test]
fn way_out_has_each_change_that_the_move_needs() {
    let off = json!({"node-failure-detector.io/remediation": "off"});
    let mut objects = with_disk(&[web(|pod| {
        pod["metadata"]["annotations"] = off.clone();
        pod["spec"]["tolerations"] = json!([{"operator": "Exists", "effect": "NoExecute"}]);
        pod["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": "worker-1"});
    })]);
    objects[1]["metadata"]["annotations"] = off;
    let report = plan_with(&objects, None);
    assert_eq!(
        way(&report, "web"),
        "it moves if you remove its annotation node-failure-detector.io/remediation, \
         and remove the annotation node-failure-detector.io/remediation from its namespace, \
         and give its toleration of an unreachable node a tolerationSeconds, \
         and let its template allow other nodes"
    );
    assert!(way(&report, "db-0").starts_with("it moves on a proof if you remove the annotation"));
    assert!(report.table().contains("\nWays out:\n  shop/db-0: it moves"));
    assert!(
        report
            .texts(true)
            .unwrap()
            .0
            .contains(r#","way_out":"it moves if you"#)
    );
}

#[test]
fn no_change_is_advised_if_another_reason_would_remain() {
    let mut objects = with_disk(&[]);
    objects[7]["spec"] = json!({"accessModes": ["ReadWriteOnce"], "local": {"path": "/disk"}});
    for annotations in [json!({}), json!({"node-failure-detector.io/remediation": "off"})] {
        objects[5]["metadata"]["annotations"] = annotations;
        let report = plan_with(&objects, None);
        assert_eq!(way(&report, "db-0"), "none: its data is on this host");
        assert!(!report.table().contains("force"), "{}", report.table());
    }
}

#[test]
fn pods_that_move_or_belong_to_the_node_need_no_way_out() {
    let daemon = pod("daemon", "worker-1", &owner("DaemonSet", "daemon"), &json!([]));
    let report = plan_with(&with_disk(&[daemon, web(|_| ())]), Some(&["disk.example"]));
    assert!(!report.table().contains("Ways out"), "{}", report.table());
}

#[test]
fn advised_change_ends_a_block() {
    assert_eq!(
        way(&plan_with(&with_disk(&[]), Some(&[])), "db-0"),
        "it stops blocking the node's proof if you add disk.example to --force-drivers, but only if it meets the rule in deploy/docs/reference/storage.md#proof-storage"
    );
    let nfs = json!([{"name": "data", "nfs": {"server": "filer", "path": "/"}}]);
    let mut objects = with_disk(&[pod("on-nfs-0", "worker-1", &owner("StatefulSet", "on-nfs"), &nfs)]);
    let report = plan_with(&objects, Some(&["disk.example"]));
    assert!(way(&report, "on-nfs-0").ends_with("force: always, which accepts a second writer"));
    objects[7]["metadata"]["annotations"] = json!({FORCE: "always"});
    assert_eq!(proof_of_db(&objects), Some(Proof::Storage));

    let mut objects = with_disk(&[]);
    arm_gate(&mut objects);
    objects[5]["spec"]["hostNetwork"] = json!(true);
    assert!(way(&plan_with(&objects, Some(&[])), "db-0").ends_with("if you turn its hostNetwork off"));
}

#[test]
fn driver_that_cannot_lock_a_host_out_is_never_advised() {
    for driver in [
        "driver.longhorn.io",
        "rook-ceph.rbd.csi.ceph.com",
        "csi.proxmox.sinextra.dev",
    ] {
        let objects = json!(with_disk(&[])).to_string().replace("disk.example", driver);
        let objects: Vec<Value> = serde_json::from_str(&objects).unwrap();
        assert_eq!(
            way(&plan_with(&objects, Some(&[])), "db-0"),
            format!(
                "{driver} cannot give the proof Storage, so use the gate or a fence agent: see deploy/docs/stateful.md"
            )
        );
    }
}

#[test]
fn missing_object_is_no_reason_to_accept_a_second_writer() {
    let mut objects = with_disk(&[]);
    objects.retain(|object| object["kind"] != "VolumeAttachment");
    let table = plan_with(&objects, Some(&["disk.example"])).table();
    assert!(
        table.contains("no VolumeAttachment") && !table.contains("always"),
        "{table}"
    );
}

#[test]
fn host_path_is_named_with_the_annotation_that_moves_its_pod() {
    let mut objects = with_disk(&[]);
    let spec = &mut objects[5]["spec"];
    let mounts = spec["containers"][0]["volumeMounts"].as_array_mut().unwrap();
    mounts.extend(["state", "time"].map(|name| json!({"name": name, "mountPath": format!("/{name}")})));
    spec["volumes"].as_array_mut().unwrap().extend([
        json!({"name": "state", "hostPath": {"path": "/var/lib/rook"}}),
        json!({"name": "time", "hostPath": {"path": "/etc/localtime"}}),
    ]);
    let report = plan_with(&objects, Some(&["disk.example"]));
    assert!(report.table().contains("hostPath directory (/var/lib/rook)"));
    assert!(way(&report, "db-0").contains("force: \"true\", which accepts an empty hostPath; it then stops"));
    objects[5]["metadata"]["annotations"] = json!({FORCE: "true"});
    assert_eq!(proof_of_db(&objects), Some(Proof::Storage));
}

#[test]
fn instance_manager_of_longhorn_blocks_no_proof() {
    let proof = |api_version: &str| {
        let owner = json!([{"apiVersion": api_version, "kind": "InstanceManager", "name": "m", "uid": "m",
            "controller": true}]);
        let root = json!([{"name": "data", "hostPath": {"path": "/"}}]);
        proof_of_db(&with_disk(&[pod("manager", "worker-1", &owner, &root)]))
    };
    assert_eq!(proof("longhorn.io/v1beta2"), Some(Proof::Storage));
    assert_eq!(proof("other.example/v1"), Some(Proof::Off));
}

fn resource_claim(node: &str) -> Value {
    let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]});
    json!({"apiVersion": "resource.k8s.io/v1beta1", "kind": "ResourceClaim", "metadata": {"name": "gpu", "namespace": "shop"},
        "status": {"allocation": {"nodeSelector": {"nodeSelectorTerms": [term]}}}})
}

#[test]
fn resource_claim_on_the_node_keeps_a_replacement_from_starting() {
    let plan = |field: &str, saved: &[Value]| {
        let pod = web(|pod| pod["spec"]["resourceClaims"] = json!([{"name": "a", field: "gpu"}]));
        plan_with(&with_disk(&[&[pod], saved].concat()), None)
    };
    let on_node = [resource_claim("worker-1")];
    let report = plan("resourceClaimName", &on_node);
    assert!(
        report
            .table()
            .contains("Deployment web, but its replacement cannot start")
    );
    assert!(way(&report, "web").contains("ResourceClaimTemplate"));
    for report in [
        plan("resourceClaimTemplateName", &on_node),
        plan("resourceClaimName", &[resource_claim("worker-2")]),
    ] {
        assert!(report.table().contains("and replaced at once\n"));
    }
    let report = plan("resourceClaimName", &[]);
    assert!(report.table().contains("(not read: ResourceClaim gpu)"));
    assert!(report.hint.unwrap().contains("`kubectl get resourceclaims -A"));
}

#[tokio::test]
async fn resource_claim_is_read_in_the_version_that_the_cluster_serves() {
    let answers = [
        (404, "{}".into()),
        (404, "{}".into()),
        (200, resource_claim("worker-1").to_string()),
    ];
    let server = Answers::new(answers);
    let nodes = Cluster(&server).resource_claim("shop", "gpu").await.unwrap();
    assert!(nodes.is_some_and(|nodes| nodes != NodeSelector::default()));
    assert_eq!(
        server.requests()[2],
        "GET /apis/resource.k8s.io/v1beta1/namespaces/shop/resourceclaims/gpu"
    );
}

#[test]
fn name_starts_no_row_of_its_own() {
    let mut objects = with_disk(&[]);
    objects[5]["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"] =
        json!("a\u{202e}\nshop/other  storage");
    let report = plan_with(&objects, Some(&[]));
    for text in [report.table(), report.texts(true).unwrap().0] {
        assert!(
            text.contains("shop/other") && !text.contains("\nshop/other") && !text.contains('\u{202e}'),
            "{text}"
        );
    }
}

/// A cluster with one pod on `n1`, whose controller has this type.
fn owned_by(api_version: &str, kind: &str, volumes: &Value) -> Shop {
    let mut shop = Shop::new("abc");
    if kind == "ReplicaSet" {
        shop.add("p", "n1", &json!({"volumes": volumes}));
    } else {
        shop.add("p", "n1", &json!({"volumes": volumes}))["metadata"]["ownerReferences"] =
            json!([{"apiVersion": api_version, "kind": kind, "name": "o", "uid": "o", "controller": true}]);
    }
    shop.get("disk")["spec"]["volumeName"] = json!("pv");
    shop.0.push(
        json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "pv"},
        "spec": {"accessModes": ["ReadWriteOnce"], "csi": {"driver": "disk.example"}}}),
    );
    shop
}

fn disk() -> Value {
    json!([{"name": "data", "persistentVolumeClaim": {"claimName": "disk"}}])
}

#[test]
fn release_is_named_for_a_pod_of_any_controller_unless_it_has_data() {
    let on_host = json!([{"name": "data", "hostPath": {"path": "/srv"}}]);
    for (api_version, kind) in [("tekton.dev/v1", "TaskRun"), ("apps/v1", "StatefulSet")] {
        for volumes in [disk(), on_host.clone()] {
            let (table, _) = owned_by(api_version, kind, &volumes).texts("n1");
            assert!(!table.contains("release"), "{table}");
        }
        let mut shop = owned_by(api_version, kind, &json!([]));
        for part in ["option release-pods", "io/release: ", "on a proof"] {
            assert_has(&shop.json("n1")[0]["way_out"], part);
        }
        shop.get("p")["metadata"]["annotations"] = json!({"node-failure-detector.io/release": "true"});
        assert_eq!(shop.json("n1 --release-pods=on")[0]["action"], "delete");
    }
}

#[test]
fn terminating_pod_is_stuck_if_its_successor_waits_for_it() {
    for (kind, volumes, is_stuck) in [
        ("StatefulSet", disk(), true),
        ("StatefulSet", json!([]), true),
        ("ReplicaSet", disk(), true),
        ("ReplicaSet", json!([]), false),
        ("DaemonSet", json!([]), false),
    ] {
        let mut shop = owned_by("apps/v1", kind, &volumes);
        shop.get("p")["metadata"]["deletionTimestamp"] = json!("2026-12-01T09:00:00Z");
        let row = &shop.json("n1")[0];
        let signs = [
            row["why"].to_string().contains("no successor"),
            row["way_out"].to_string().contains("on a proof"),
            row["way_out"].to_string().contains("out-of-service"),
            shop.json("--zone=a")[0]["staying_pods"] == 1,
        ];
        assert_eq!(signs, [is_stuck; 4], "{kind}: {row}");
    }
}

#[test]
fn no_change_is_advised_for_the_deployment_of_an_operator() {
    let mut shop = Shop::new("abc");
    shop.add("p", "n1", &json!({"nodeSelector": {HOSTNAME: "n1"}}));
    assert_has(&shop.json("n1")[0]["way_out"], "allow other nodes");
    shop.get("web")["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "store.example/v1", "kind": "Store", "name": "main", "controller": true}]);
    assert_eq!(
        shop.json("n1")[0]["way_out"],
        "none: the operator of its Store writes its Deployment"
    );
}
