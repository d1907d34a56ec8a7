#![expect(clippy::indexing_slicing, reason = "a test fails by panicking")]

mod force;
mod growth;
mod held_alone;
mod placement;
mod quota;
mod room;
mod shop;
mod ways_out;

use std::path::PathBuf;
use std::time::Duration;

use super::*;
use crate::tests::answers::Answers;
use detector_controller::plan::{PlannedAction, PlannedPod};
use detector_k8s::objects::fence::Proof;
use serde_json::{Value, json};

fn owner(kind: &str, name: &str) -> Value {
    json!([{"apiVersion": "apps/v1", "blockOwnerDeletion": true, "controller": true, "kind": kind, "name": name,
        "uid": format!("uid-{name}")}])
}

fn pod(name: &str, node: &str, owner: &Value, volumes: &Value) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"creationTimestamp": "2026-12-01T08:00:00Z", "labels": {"app": "shop"}, "name": name,
            "namespace": "shop", "ownerReferences": owner, "resourceVersion": "812", "uid": format!("uid-{name}")},
        "spec": {
            "containers": [{"image": "nginx:1.29", "name": "main", "resources": {},
                "volumeMounts": [{"mountPath": "/data", "name": "data"}]}],
            "nodeName": node, "restartPolicy": "Always", "terminationGracePeriodSeconds": 30,
            "tolerations": [{"effect": "NoExecute", "key": "node.kubernetes.io/not-ready", "operator": "Exists",
                "tolerationSeconds": 300}],
            "volumes": volumes,
        },
        "status": {"conditions": [{"lastProbeTime": null, "status": "True", "type": "Ready"}], "phase": "Running",
            "podIPs": [{"ip": "10.244.1.7"}]},
    })
}

/// A cluster as `kubectl get … -o json` prints it.
fn objects() -> Vec<Value> {
    let claim = |name: &str| json!([{"name": "data", "persistentVolumeClaim": {"claimName": name}}]);
    let none = json!([]);
    vec![
        json!({"apiVersion": "v1", "kind": "Node",
            "metadata": {"annotations": {"node-failure-detector.io/public-key": "ab".repeat(32)},
                "labels": {"kubernetes.io/hostname": "worker-1"}, "name": "worker-1", "uid": "uid-worker-1"},
            "spec": {"podCIDR": "10.244.1.0/24"},
            "status": {"conditions": [{"reason": "KubeletReady", "status": "True", "type": "Ready"}]}}),
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop", "uid": "uid-shop"},
            "spec": {"finalizers": ["kubernetes"]}, "status": {"phase": "Active"}}),
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "disk", "namespace": "shop"},
            "spec": {"accessModes": ["ReadWriteOnce"]}, "status": {"phase": "Bound"}}),
        json!({"apiVersion": "apps/v1", "kind": "ReplicaSet",
            "metadata": {"name": "web-5d9c", "namespace": "shop", "ownerReferences": owner("Deployment", "web"),
                "uid": "uid-web-5d9c"},
            "spec": {"replicas": 2}, "status": {"replicas": 2}}),
        json!({"apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": {"generation": 1, "name": "web", "namespace": "shop", "uid": "uid-web"},
            "spec": {"replicas": 2, "strategy": {"rollingUpdate": {"maxSurge": "25%", "maxUnavailable": "25%"},
                "type": "RollingUpdate"}},
            "status": {"observedGeneration": 1, "replicas": 2, "updatedReplicas": 2}}),
        pod(
            "web-5d9c-x7k2p",
            "worker-1",
            &owner("ReplicaSet", "web-5d9c"),
            &none,
        ),
        pod(
            "web-5d9c-b4mqz",
            "worker-2",
            &owner("ReplicaSet", "web-5d9c"),
            &none,
        ),
        pod(
            "cache-7f6b-2rlwn",
            "worker-1",
            &owner("ReplicaSet", "web-5d9c"),
            &claim("disk"),
        ),
        pod("db-0", "worker-1", &owner("StatefulSet", "db"), &claim("disk")),
        // Other programs have objects of the same kind.
        json!({"apiVersion": "longhorn.io/v1beta2", "kind": "Node", "metadata": {"name": "worker-1"}, "spec": []}),
        pod("other", "worker-3", &none, &none),
    ]
}

fn list(items: &[Value]) -> Value {
    json!({"apiVersion": "v1", "items": items, "kind": "List", "metadata": {"resourceVersion": ""}})
}

fn from_files(
    node: &str,
    files: &[PathBuf],
    scope: &Scope,
    force: Option<&Force>,
    move_after: Duration,
) -> anyhow::Result<PlanReport> {
    let config = PlanConfig {
        scope: scope.clone(),
        force: force.cloned(),
        move_after: Some(move_after),
        ..shop::options(node)
    };
    let files = SavedFiles::read(files).map_err(anyhow::Error::msg)?;
    from_saved(node, &files.objects().map_err(anyhow::Error::msg)?, &config)
}

/// Makes the plan for `worker-1` from files with these contents.
fn plan(contents: &[&[u8]]) -> anyhow::Result<PlanReport> {
    let folder = tempfile::tempdir().unwrap();
    let write = |(n, content): (usize, &&[u8])| {
        let file = folder.path().join(format!("{n}.json"));
        std::fs::write(&file, content).unwrap();
        file
    };
    let files: Vec<PathBuf> = contents.iter().enumerate().map(write).collect();
    from_files("worker-1", &files, &Scope::default(), None, Duration::ZERO)
}

fn actions(report: &PlanReport) -> Vec<(&str, &str)> {
    let rows = report.pods.iter();
    rows.map(|row| (row.pod.as_str(), row.action.word())).collect()
}

const PLANNED: [(&str, &str); 3] = [
    ("shop/cache-7f6b-2rlwn", "stay"),
    ("shop/db-0", "stay"),
    ("shop/web-5d9c-x7k2p", "move"),
];

#[test]
fn each_form_of_saved_lists_gives_the_same_plan() {
    let objects = objects();
    let whole = serde_json::to_string_pretty(&list(&objects)).unwrap();
    let windows = format!("\u{feff}{}\r\n", whole.replace('\n', "\r\n"));
    let utf16 = |bytes: fn(u16) -> [u8; 2]| windows.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
    // The API server leaves the kind of the items out.
    let typed = |api_version: &str, kind: &str| {
        let mut items: Vec<Value> = objects.clone();
        items.retain(|item| item["apiVersion"] == api_version && item["kind"] == kind);
        for item in &mut items {
            item.as_object_mut()
                .unwrap()
                .retain(|key, _| key != "kind" && key != "apiVersion");
        }
        json!({"apiVersion": api_version, "kind": format!("{kind}List"), "items": items}).to_string()
    };
    let kinds = [
        ("v1", "Node"),
        ("v1", "Namespace"),
        ("v1", "PersistentVolumeClaim"),
        ("v1", "Pod"),
        ("apps/v1", "ReplicaSet"),
        ("apps/v1", "Deployment"),
    ];
    let typed = kinds.map(|(api_version, kind)| typed(api_version, kind));
    let single: Vec<String> = objects.iter().map(Value::to_string).collect();
    let with_nulls = whole.replace("\"labels\": {", "\"ownerReferences\": null, \"labels\": {");
    let empty = json!({"apiVersion": "v1", "kind": "PodList", "items": null}).to_string();
    let forms: [Vec<Vec<u8>>; 9] = [
        vec![whole.clone().into_bytes()],
        vec![windows.clone().into_bytes()],
        vec![utf16(u16::to_le_bytes)],
        vec![utf16(u16::to_be_bytes)],
        typed.map(String::into_bytes).to_vec(),
        single.iter().cloned().map(String::into_bytes).collect(),
        vec![single.join("\n").into_bytes()],
        vec![json!([list(&objects), []]).to_string().into_bytes()],
        vec![with_nulls.into_bytes(), empty.into_bytes()],
    ];
    for (n, form) in forms.iter().enumerate() {
        let contents: Vec<&[u8]> = form.iter().map(Vec::as_slice).collect();
        let report = plan(&contents).unwrap();
        assert_eq!(actions(&report), PLANNED, "form {n}");
        assert_eq!((report.remark, report.hint), (None, None), "form {n}");
    }
}

#[test]
fn yaml_gives_the_same_plan() {
    let yaml = |object: &Value| serde_saphyr::to_string(object).unwrap();
    let documents: Vec<String> = objects().iter().map(yaml).collect();
    let whole = yaml(&list(&objects()));
    let pasted = format!(
        "```yaml\n$ kubectl get all -o yaml\n{}```\n",
        whole.replace("  ", "\u{a0} ")
    );
    for form in [
        whole.replace('\n', "\r\n"),
        documents.join("---\n"),
        documents.concat(),
        pasted,
    ] {
        let report = plan(&[form.as_bytes()]).unwrap();
        assert_eq!(actions(&report), PLANNED, "{form}");
        assert_eq!((report.remark, report.hint), (None, None), "{form}");
    }
}

#[test]
fn dump_gives_the_same_plan_with_a_remark() {
    let mut others = objects();
    let nodes = json!({"apiVersion": "v1", "kind": "NodeList", "items": [others.remove(0)]});
    others.retain(|object| object["kind"] != "Namespace");
    let log = "==== START logs for container a of pod shop/a ====\n{\"a\": 1}\n\
               no end==== END logs for container a of pod shop/a ====";
    let dump = format!("{nodes:#}\n{log}\n{:#}\n", list(&others));
    let report = plan(&[dump.as_bytes()]).unwrap();
    assert_eq!(actions(&report), PLANNED);
    assert!(report.hint.unwrap().contains("opt-out of a namespace"));

    let off = json!({"node-failure-detector.io/remediation": "off"});
    let shop =
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop", "annotations": off}});
    let report = plan(&[dump.as_bytes(), shop.to_string().as_bytes()]).unwrap();
    assert_eq!((report.count(PlannedAction::Move), report.hint), (0, None));
}

#[test]
fn directory_is_searched_and_other_files_are_named() {
    let folder = tempfile::tempdir().unwrap();
    let inner = folder.path().join("shop");
    std::fs::create_dir(&inner).unwrap();
    std::os::unix::fs::symlink("..", inner.join("circle")).unwrap();
    std::fs::write(inner.join("all.json"), list(&objects()).to_string()).unwrap();
    std::fs::write(inner.join("logs.txt"), "listening").unwrap();
    let plan = || {
        from_files(
            "worker-1",
            &[folder.path().to_owned()],
            &Scope::default(),
            None,
            Duration::ZERO,
        )
        .unwrap()
    };
    assert_eq!((actions(&plan()), plan().hint), (PLANNED.into(), None));
    std::fs::write(inner.join("values.yaml"), "replicas: 2").unwrap();
    assert_eq!(actions(&plan()), PLANNED);
    assert!(plan().hint.unwrap().contains("values.yaml"));
}

#[test]
fn hint_names_what_the_files_lack() {
    let report = |kinds: &[&str]| {
        let mut objects = objects();
        objects.retain(|object| kinds.contains(&object["kind"].as_str().unwrap()));
        plan(&[list(&objects).to_string().as_bytes()]).unwrap()
    };
    let pods_only = report(&["Pod"]);
    assert!(
        pods_only
            .remark
            .is_some_and(|why| why.contains("Node could not be read"))
    );
    for (kinds, lacks) in [
        (
            &["Pod"][..],
            "`kubectl get nodes,namespaces,persistentvolumeclaims,replicasets,deployments -A",
        ),
        (
            &["Node", "Pod"],
            "`kubectl get namespaces,persistentvolumeclaims,replicasets,deployments -A",
        ),
        (
            &["Node", "Pod", "Namespace", "PersistentVolumeClaim", "ReplicaSet"],
            "`kubectl get replicasets,deployments -A",
        ),
        (
            &["Node"],
            "`kubectl get pods -A --field-selector spec.nodeName=worker-1",
        ),
    ] {
        let hint = report(kinds).hint.unwrap();
        assert!(hint.contains(lacks), "{kinds:?}: {hint}");
    }
}

#[test]
fn unusable_file_is_named_with_the_cure() {
    let node = |change: fn(&mut Value)| {
        let mut node = objects().swap_remove(0);
        change(&mut node);
        list(&[node]).to_string()
    };
    let deep = format!("{}{}", "[".repeat(1_000_000), "]".repeat(1_000_000));
    for (content, expected) in [
        (String::new(), "the file is empty"),
        ("NAME STATUS\nworker-1 Ready\n".to_owned(), "not JSON"),
        (list(&objects()).to_string()[..900].to_owned(), "not JSON"),
        ("7".to_owned(), "no object of Kubernetes"),
        (deep, "in each other"),
        (json!({"kind": "PodList", "items": 7}).to_string(), "`items`"),
        (json!({"metadata": {}}).to_string(), "no `kind`"),
        (
            node(|node| node["metadata"]["name"] = Value::Null),
            "item 1: an object of kind Node has no",
        ),
        (
            node(|node| node["metadata"] = json!("worker-1")),
            "item 1: an object of kind Node",
        ),
        (
            node(|node| node["spec"]["taints"] = json!("none")),
            "/api/v1/nodes/worker-1: invalid object",
        ),
    ] {
        let error = plan(&[content.as_bytes()]).unwrap_err().to_string();
        let start: String = content.chars().take(80).collect();
        assert!(
            error.contains("0.json: ") && error.contains(expected),
            "{start}: {error}"
        );
        assert!(error.contains("kubectl get"), "{start}: {error}");
    }
    let folder = tempfile::tempdir().unwrap();
    let error = from_files(
        "n",
        &[folder.path().to_owned()],
        &Scope::default(),
        None,
        Duration::ZERO,
    )
    .unwrap_err();
    assert!(error.to_string().contains("kubectl get"), "{error}");
    let other = list(&objects()[1..2]).to_string();
    let error = plan(&[other.as_bytes()]).unwrap_err().to_string();
    assert!(error.contains("no Node \"worker-1\""), "{error}");
}

#[test]
fn table_begins_with_a_remark_about_the_node() {
    let off = json!({"node-failure-detector.io/remediation": "off"});
    for (annotations, remark) in [
        (off, "worker-1 is left alone: opted out by its annotation"),
        (json!({}), "worker-1 has no agent yet"),
    ] {
        let mut objects = objects();
        objects[0]["metadata"]["annotations"] = annotations;
        objects.push(pod("red\u{1b}[31m", "worker-1", &Value::Null, &Value::Null));
        let table = plan(&[list(&objects).to_string().as_bytes()]).unwrap().table();
        assert!(table.starts_with(remark), "{table}");
        assert!(table.contains("\nshop/db-0  "), "{table}");
        assert!(!table.contains('\u{1b}'), "{table}");
    }
}

#[tokio::test]
async fn plan_reads_the_cluster_like_a_steward() {
    let objects = objects();
    let pods = json!({"items": [objects[5]]}).to_string();
    let node = objects[0].to_string();
    let answers = vec![(200, node), (200, pods)];
    let forbidden = (403, "{\"message\":\"no\"}".into());
    let server = Answers::new([answers, vec![forbidden]].concat());
    let report = from_cluster("worker-1", &server, &Scope::default(), None)
        .await
        .unwrap();
    assert_eq!(actions(&report), [("shop/web-5d9c-x7k2p", "ignore")]);
    assert!(
        report
            .hint
            .unwrap()
            .contains("the right to get namespaces,replicasets,deployments")
    );
    let mut requests = server.requests();
    requests.sort();
    assert_eq!(
        requests,
        [
            "GET /api/v1/namespaces/shop",
            "GET /api/v1/nodes/worker-1",
            "GET /api/v1/pods?fieldSelector=spec.nodeName%3Dworker-1",
            "GET /apis/apps/v1/namespaces/shop/replicasets/web-5d9c",
        ]
    );
}

#[tokio::test]
async fn plan_names_the_leases_of_the_host_and_its_pods() {
    let lease = |namespace: &str, name: &str, holder: Value| {
        json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
            "metadata": {"name": name, "namespace": namespace, "labels": {}}, "spec": {"holderIdentity": holder}})
    };
    let leases = [
        lease("kube-node-lease", "worker-1", json!("worker-1")),
        lease("kube-system", "kube-controller-manager", json!("worker-10_77aa")),
        lease("kube-system", "kube-scheduler", json!("w1.example_5c0e")),
        lease("kube-system", "released", Value::Null),
        lease("shop", "primary", json!("db-0")),
    ];
    let mut objects = objects();
    objects[0]["status"]["addresses"] = json!([{"type": "Hostname", "address": "w1.example"}]);
    let (saved, saved_leases) = (list(&objects).to_string(), list(&leases).to_string());
    let report = plan(&[saved.as_bytes(), saved_leases.as_bytes()]).unwrap();
    assert!(
        report
            .table()
            .starts_with("What users would lose, worst first:\n  \
                The Lease kube-system/kube-scheduler has no leader for about 15 to 25 s, and all replacements wait for it.\n  \
                The Lease shop/primary has no leader for about 15 to 25 s.\n\n"),
        "{}",
        report.table()
    );
    let (lines, _) = report.texts(true).unwrap();
    assert_eq!(lines.lines().count(), PLANNED.len());
    let field = r#","node_leases":["kube-system/kube-scheduler","shop/primary"]}"#;
    assert!(
        lines
            .lines()
            .all(|line| line.starts_with("{\"pod\":") && line.ends_with(field)),
        "{lines}"
    );

    let without = plan(&[saved.as_bytes()]).unwrap();
    assert!(without.damage.unchecked.contains(&"leases") && without.damage.leases.is_none());
    let wrong = lease("shop", "primary", json!(7)).to_string();
    let error = plan(&[saved.as_bytes(), wrong.as_bytes()])
        .unwrap_err()
        .to_string();
    assert!(error.contains("1.json: Lease shop/primary: "), "{error}");

    // The Node, its pods, all Nodes and all pods. Services and EndpointSlices fail.
    let none = list(&[]).to_string();
    let start = [
        objects[0].to_string(),
        none.clone(),
        list(&objects[..1]).to_string(),
        none.clone(),
    ];
    let rest = [
        (403, none.clone()),
        (500, none.clone()),
        (200, saved_leases),
        (200, none),
    ];
    let server = Answers::new(Vec::from_iter(
        start.map(|body| (200, body)).into_iter().chain(rest),
    ));
    let report = make("worker-1", &Cluster(&server), &shop::options("worker-1"))
        .await
        .unwrap();
    assert_eq!(
        report.damage.leases.as_deref().unwrap(),
        ["kube-system/kube-scheduler"]
    );
    assert_eq!(
        server.requests()[6],
        "GET /apis/coordination.k8s.io/v1/leases?fieldSelector=metadata.namespace%21%3Dkube-node-lease"
    );
    shop::assert_has(
        &report.table(),
        "endpointslices, services, which could not be listed",
    );
}

#[tokio::test]
async fn unknown_node_and_forbidden_list_are_errors() {
    for (code, expected) in [
        (404, "there is no Node"),
        (403, "refused: 403 no"),
        (500, "try again"),
    ] {
        let server = Answers::new(vec![(code, "{\"message\":\"no\"}".into())]);
        let plan = from_cluster("worker-1", &server, &Scope::default(), None).await;
        let error = plan.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}
