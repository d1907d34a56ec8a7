//! What `plan` promises for ordinary clusters, and the JSON in which it says so.
#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "a test may panic")]

use serde_json::{Value, json};

use crate::saved_files::{assert_has, run};

/// The Nodes `n1`, `n2` and so on, a shared claim, and a Deployment with one pod on `n1`. The keys are their names.
pub(crate) fn cluster(nodes: usize) -> Value {
    let owned = |kind: &str, name: &str| {
        json!({"namespace": "shop", "labels": {"app": "web"},
        "ownerReferences": [{"apiVersion": "apps/v1", "kind": kind, "name": name, "uid": name, "controller": true}]})
    };
    let mut all = json!({
        "shop": {"kind": "Namespace"},
        "web": {"kind": "Deployment", "metadata": {"namespace": "shop"},
            "spec": {"replicas": 1, "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1}}}},
        "set": {"kind": "ReplicaSet", "metadata": owned("Deployment", "web"), "spec": {"replicas": 1}},
        "pod": {"kind": "Pod", "metadata": owned("ReplicaSet", "set"), "spec": {"nodeName": "n1",
            "containers": [{"volumeMounts": [{"name": "v", "mountPath": "/v"}, {"name": "w", "mountPath": "/w"}]}]}},
        "claim": {"kind": "PersistentVolumeClaim", "metadata": {"namespace": "shop"},
            "spec": {"accessModes": ["ReadWriteMany"], "volumeName": "share"}},
        "share": {"kind": "PersistentVolume", "spec": {"accessModes": ["ReadWriteMany"], "nfs": {}}},
    });
    for name in (1..=nodes).map(|number| format!("n{number}")) {
        all[&name] = json!({"kind": "Node", "metadata": {"labels": {"kubernetes.io/hostname": name}}});
    }
    for (name, object) in all.as_object_mut().unwrap() {
        object["apiVersion"] = json!(if name == "web" || name == "set" {
            "apps/v1"
        } else {
            "v1"
        });
        object["metadata"]["name"] = json!(name);
        object["metadata"]["uid"] = json!(name);
    }
    all
}

pub(crate) fn text(cluster: &Value, flags: &str) -> String {
    let objects: Value = cluster.as_object().unwrap().values().cloned().collect();
    let (code, output, errors) = run(&format!("plan {flags} --from"), &objects);
    assert_eq!(code, 0, "{errors}");
    output
}

pub(crate) fn plan(cluster: &Value, flags: &str) -> Value {
    serde_json::from_str(&text(cluster, &format!("{flags} --output=json"))).unwrap()
}

fn annotate(cluster: &mut Value, name: &str) {
    cluster["pod"]["metadata"]["annotations"] = json!({format!("node-failure-detector.io/{name}"): "true"});
}

fn with_lost_node(nodes: usize) -> Value {
    let mut all = cluster(nodes);
    all["n2"]["status"]["conditions"] = json!([{"type": "Ready", "status": "Unknown"}]);
    all
}

#[test]
fn lost_node_holds_deletes_and_releases_back() {
    for (annotation, usual) in [("move-early", "confirmation"), ("release", "force_after")] {
        for (nodes, expected) in [
            (5, json!(["storm", "stay", null])),
            (6, json!(["reduced_quorum", "delete", "kubernetes"])),
            (8, json!(["reduced_quorum", "delete", "kubernetes"])),
            (9, json!([null, "delete", usual])),
        ] {
            let mut all = with_lost_node(nodes);
            all["web"]["spec"]["strategy"] = json!({"type": "Recreate"});
            annotate(&mut all, annotation);
            let row = plan(&all, "n1 --release-pods=on");
            assert_eq!(
                json!([row["node_restraint"], row["action"], row["wait"]]),
                expected,
                "{row}"
            );
        }
    }
}

#[test]
fn second_death_of_five_delays_handovers_and_forces_nothing() {
    let mut all = with_lost_node(5);
    assert_has(&text(&all, "n1"), "Already lost: n2");
    assert_has(&text(&all, "--all-nodes"), "already lost");
    assert_has(&plan(&all, "n1")["why"], "after about 1.5 s");
    assert_eq!(plan(&all, "n1 n2")["restraint"], "storm");
    all["pod"]["metadata"]["ownerReferences"][0]["kind"] = json!("StatefulSet");
    assert_eq!(
        plan(&all, "n1 --force=on")["force"].get("proof"),
        Some(&Value::Null)
    );
}

#[test]
fn one_of_two_and_the_second_of_three_are_handed_over_after_a_roll_call() {
    for all in [cluster(2), with_lost_node(3)] {
        let row = plan(&all, "n1");
        assert_eq!(
            json!([row["node_nothing_moves"], row["node_restraint"], row["action"]]),
            json!([null, "storm", "move"])
        );
        assert_has(&row["why"], "replaced after about 1.5 s");
        assert_has(
            &plan(&all, "n1 --move-after=5")["why"],
            "replaced after about 5 s",
        );
        assert_has(&text(&all, "n1"), "roll call");
    }
    assert_has(&text(&cluster(2), "--all-nodes"), "only handovers");
}

#[test]
fn most_nodes_together_get_one_pod_of_each_workload_first() {
    let group = plan(&cluster(5), "n1 n2 n3");
    assert_eq!(
        json!([
            group["nothing_moves"],
            group["restraint"],
            group["reaction"],
            group["moved_pods"]
        ]),
        json!([null, "most_nodes_silent", "after_leases", 1])
    );
    assert_has(&text(&cluster(5), "n1 n2 n3"), "one pod of each workload");
    assert_eq!(plan(&with_lost_node(5), "n1 n3")["restraint"], "storm");
}

#[test]
fn plan_says_where_kubernetes_stops_evicting() {
    for (nodes, lost, stops) in [
        (5, 3, true),
        (6, 3, false),
        (3, 2, false),
        (3, 3, false),
        (50, 28, true),
        (50, 27, false),
        (51, 40, false),
    ] {
        let names = Vec::from_iter((1..=lost).map(|number| format!("n{number}"))).join(" ");
        let all = cluster(nodes);
        assert_eq!(
            plan(&all, &names)["evictions_stop"] == true,
            stops,
            "{lost} of {nodes}"
        );
        assert_eq!(text(&all, &names).contains("would evict no pod"), stops);
    }
    let mut all = with_lost_node(5);
    all["n3"]["status"] = all["n2"]["status"].clone();
    assert_has(&text(&all, "n1"), "would evict no pod");
    all["n1"]["metadata"]["labels"]["topology.kubernetes.io/zone"] = json!("a");
    assert!(!text(&all, "n1").contains("would evict no pod"));
}

#[test]
fn nodes_count_as_silent_as_they_do_for_stewards() {
    for (ready, reason, taint, is_silent) in [
        ("True", detector_core::names::REASON, "other", true),
        ("Unknown", "Degraded", "other", false),
        ("Unknown", "Leaving", "other", false),
        ("Unknown", "", "ToBeDeletedByClusterAutoscaler", false),
    ] {
        let mut all = cluster(5);
        all["n2"]["spec"]["taints"] = json!([{"key": taint, "effect": "NoSchedule"}]);
        all["n2"]["status"]["conditions"] = json!([{"type": "Ready", "status": ready},
            {"type": "node-failure-detector.io/Reachable", "reason": reason}]);
        assert_eq!(
            plan(&all, "n1").get("node_restraint").is_some(),
            is_silent,
            "{reason}"
        );
    }
}

#[test]
fn hard_spread_by_host_name_gets_no_promise() {
    for (when, taints, domains, warns) in [
        ("DoNotSchedule", None, None, true),
        ("DoNotSchedule", Some("Honor"), Some(6), true),
        ("DoNotSchedule", Some("Honor"), None, false),
        ("ScheduleAnyway", None, None, false),
    ] {
        let mut all = cluster(6);
        all["pod"]["spec"]["topologySpreadConstraints"] = json!([{"topologyKey": "kubernetes.io/hostname", "maxSkew": 1,
            "whenUnsatisfiable": when, "nodeTaintsPolicy": taints, "minDomains": domains, "labelSelector": {"matchLabels": {"app": "web"}}}]);
        let (row, group) = (plan(&all, "n1"), plan(&all, "n1 n2"));
        all["pod"]["metadata"]["ownerReferences"][0]["kind"] = json!("StatefulSet");
        let signs = [
            row["unchecked_spread"] == true,
            !row["why"].to_string().contains("and replaced"),
            row["way_out"].to_string().contains("nodeTaintsPolicy"),
            group["unchecked_spread"] == json!(["shop/pod"]),
            text(&all, "n1 --force=on").contains("Pending"),
            text(&all, "--all-nodes --force=on").contains("Pending"),
        ];
        assert_eq!(signs, [warns; 6], "{row}");
    }
}

pub(crate) fn claim() -> Value {
    json!({"name": "v", "persistentVolumeClaim": {"claimName": "claim"}})
}

#[test]
fn only_writer_of_a_share_is_told_the_annotation_and_each_risk() {
    let mut all = cluster(3);
    all["pod"]["spec"]["volumes"] = json!([claim()]);
    for part in ["move-with-volumes", "destroy a database", "on a proof"] {
        assert_has(&plan(&all, "n1")["way_out"], part);
    }
    let mut disk = all.clone();
    disk["share"]["spec"]["volumeMode"] = json!("Block");
    assert!(!text(&disk, "n1").contains("move-with-volumes"));
    all["pod"]["spec"]["volumes"] = json!([claim(), {"name": "w", "hostPath": {"path": "/srv"}}]);
    assert_has(
        &plan(&all, "n1")["way_out"],
        "an empty hostPath and a second writer",
    );
    annotate(&mut all, "move-with-volumes");
    assert_eq!(plan(&all, "n1")["action"], "move");
}

#[test]
fn writer_of_an_inline_share_is_told_to_use_a_claim() {
    for (replicas, needs_annotation) in [(3, false), (1, true)] {
        let mut all = cluster(3);
        all["set"]["spec"]["replicas"] = json!(replicas);
        all["pod"]["spec"]["volumes"] = json!([{"name": "v", "nfs": {}}]);
        let way = plan(&all, "n1")["way_out"].to_string();
        assert_has(&way, "ReadWriteMany claim");
        assert_eq!(way.contains("move-with-volumes"), needs_annotation);
        all["pod"]["spec"]["volumes"] = json!([claim()]);
        assert_eq!(plan(&all, "n1")["action"] == "stay", needs_annotation);
        all["pod"]["spec"]["volumes"] = json!([{"name": "v", "iscsi": {}}]);
        assert!(!text(&all, "n1").contains("without a proof"));
    }
}

#[test]
fn pod_whose_delete_waits_has_a_way_out() {
    let mut all = cluster(3);
    all["web"]["spec"]["strategy"] = json!({"type": "Recreate"});
    assert_has(&plan(&all, "n1")["way_out"], "move-early");
    annotate(&mut all, "move-early");
    assert_eq!(plan(&all, "n1").get("way_out"), None);
    all["pod"]["spec"]["nodeSelector"] = json!({"pool": "gpu"});
    assert_has(&plan(&all, "n1")["way_out"], "add a node");
}

#[test]
fn what_the_system_fills_is_no_data() {
    for (paths, r#type, action) in [
        (
            "/dev/dri /dev/dri/renderD128 /dev/nvidiactl /dev/video0 /dev/net/tun /dev/bus/usb /etc/ssl/certs",
            "",
            "move",
        ),
        (
            "/dev/sdb /dev/video/films /dev/nullb0 /dev/disk/by-id /dev/mapper /dev/vfio /dev/drive /srv/dri /etc/shop",
            "",
            "stay",
        ),
        ("/dev/shm", "", "stay"),
        ("/dev/input/disk", "BlockDevice", "stay"),
    ] {
        for path in paths.split(' ') {
            let mut all = cluster(3);
            all["pod"]["spec"]["volumes"] =
                json!([{"name": "v", "hostPath": {"path": path, "type": r#type}}]);
            assert_eq!(plan(&all, "n1")["action"], action, "{path}");
        }
    }
}

#[test]
fn node_that_can_have_no_agent_gets_no_failover_and_is_no_observer() {
    for (label, value, platform) in [
        ("kubernetes.io/os", "windows", "Windows"),
        ("eks.amazonaws.com/compute-type", "fargate", "EKS Fargate"),
        ("type", "virtual-kubelet", "virtual-kubelet"),
        ("kubernetes.io/arch", "s390x", "s390x"),
    ] {
        let mut all = cluster(6);
        all["n1"]["metadata"]["labels"][label] = json!(value);
        assert_has(&text(&all, "n1"), &format!("no agent can run on {platform}"));
        assert_eq!(plan(&all, "n1")["action"], "ignore");
        let group = plan(&all, "n1 n2");
        assert_eq!(
            json!([group["unsupported_nodes"], group["moved_pods"]]),
            json!([["n1"], 0])
        );

        let mut small = cluster(2);
        small["n2"]["metadata"]["labels"][label] = json!(value);
        assert_eq!(plan(&small, "n1")["node_nothing_moves"], "too_few_nodes");
    }
}

#[test]
fn times_follow_move_after() {
    let mut all = cluster(4);
    for (flags, time) in [
        ("n1", "replaced after 1 s"),
        ("n1 --move-after=0", "replaced at once"),
        ("n1 --move-after=2.5", "replaced after 2.5 s"),
    ] {
        assert_has(&plan(&all, flags)["why"], time);
    }
    all["set"]["metadata"]["ownerReferences"] = json!([]);
    assert!(!text(&all, "n1").contains("not before"));
    assert_has(&plan(&all, "n1 --move-after=60")["why"], "60 s");
}

/// Adds an object, and returns it. `path` is `NAMESPACE/NAME`.
pub(crate) fn add<'a>(all: &'a mut Value, kind: &str, path: &str, mut object: Value) -> &'a mut Value {
    let (api_version, kind) = kind.rsplit_once('/').unwrap();
    let (namespace, name) = path.split_once('/').unwrap();
    (object["apiVersion"], object["kind"]) = (json!(api_version), json!(kind));
    for (field, value) in [("namespace", namespace), ("name", name), ("uid", name)] {
        object["metadata"][field] = json!(value);
    }
    let place = &mut all[format!("{kind} {path}")];
    *place = object;
    place
}

/// Adds a Service and its EndpointSlice, and returns the latter. An endpoint is the name of a pod and that of its node.
pub(crate) fn add_service<'a>(
    all: &'a mut Value,
    path: &str,
    spec: &Value,
    endpoints: &[(&str, &str)],
) -> &'a mut Value {
    add(all, "v1/Service", path, json!({"spec": spec}));
    let endpoint =
        |(pod, node): &(&str, &str)| json!({"nodeName": node, "targetRef": {"kind": "Pod", "uid": pod}});
    let slice = json!({"metadata": {"labels": {"kubernetes.io/service-name": path.split('/').next_back()}},
        "endpoints": Vec::from_iter(endpoints.iter().map(endpoint))});
    add(all, "discovery.k8s.io/v1/EndpointSlice", path, slice)
}

#[test]
fn services_that_wait_for_move_after_are_named_with_their_tie() {
    let udp = |port: u16| json!({"ports": [{"protocol": "UDP", "port": port}]});
    for (spec, hostname, expected) in [
        (udp(27_015), None, Some(("flows", "UDP"))),
        (
            json!({"sessionAffinity": "ClientIP"}),
            None,
            Some(("affinity", "ClientIP")),
        ),
        (
            json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local"}),
            None,
            Some(("local_address", "outside address")),
        ),
        (json!({}), Some("pod"), Some(("hostname", "DNS"))),
        (json!({"publishNotReadyAddresses": true}), Some("pod"), None),
        (udp(53), None, None),
    ] {
        let mut all = cluster(6);
        let slice = add_service(&mut all, "shop/game", &spec, &[("pod", "n1"), ("twin", "n3")]);
        slice["endpoints"][0]["hostname"] = json!(hostname);
        let field = json!(expected.map(|(tie, _)| [json!({"service": "shop/game", "tie": tie})]));
        assert_eq!(plan(&all, "n1")["node_waiting_services"], field);
        assert_eq!(plan(&all, "n1 n2")["waiting_services"], field);
        for flags in [
            "n1",
            "n1 n2",
            "n2",
            "n2 n4",
            "n1 --move-after=0",
            "n1 n2 --move-after=0",
        ] {
            let text = text(&all, flags);
            let words = expected.filter(|_| flags == "n1" || flags == "n1 n2");
            assert_eq!(
                text.contains("#endpoints-that-wait"),
                words.is_some(),
                "{flags}: {text}"
            );
            assert_has(&text, words.map_or("", |(_, words)| words));
        }
    }
}

#[test]
fn claim_with_mixed_modes_has_its_own_reason_and_way_out() {
    for (replicas, needs_annotation) in [(2, false), (1, true)] {
        let mut all = cluster(3);
        (all["pod"]["spec"]["volumes"], all["set"]["spec"]["replicas"]) = (json!([claim()]), json!(replicas));
        all["claim"]["spec"]["accessModes"] = json!(["ReadWriteOnce", "ReadWriteMany"]);
        let row = plan(&all, "n1");
        assert_eq!(row["action"], "stay");
        assert_has(&row["why"], "ReadWriteMany beside an access mode for one node");
        assert_has(&row["way_out"], "ReadWriteMany as the only access mode");
        assert_eq!(
            row["way_out"].to_string().contains("move-with-volumes"),
            needs_annotation
        );
        all["claim"]["spec"]["accessModes"] = json!(["ReadWriteOnce", "ReadOnlyMany"]);
        assert!(!text(&all, "n1").contains("ReadWriteMany"));
    }
}

#[test]
fn pod_of_an_operator_has_the_time_of_its_mark() {
    let mut all = cluster(3);
    let owner = &mut all["pod"]["metadata"]["ownerReferences"][0];
    (owner["apiVersion"], owner["kind"]) = (json!("postgresql.cnpg.io/v1"), json!("Cluster"));
    for (flags, seconds) in [("n1", 10), ("n1 --move-after=40", 40)] {
        let words = format!("after {seconds} s, and its operator decides about a promotion");
        assert_has(&plan(&all, flags)["why"], &words);
    }
}

#[test]
fn database_of_an_operator_waits_unless_it_has_the_annotation() {
    const KEY: &str = "node-failure-detector.io/fail-over-after";
    let mut all = cluster(3);
    let owner = &mut all["pod"]["metadata"]["ownerReferences"][0];
    (owner["apiVersion"], owner["kind"]) = (json!("postgresql.cnpg.io/v1"), json!("Cluster"));
    all["pod"]["spec"]["volumes"] = json!([{"name": "v", "hostPath": {"path": "/data"}}]);
    assert_has(&plan(&all, "n1")["why"], "by Kubernetes after about 45 s");
    all["pod"]["metadata"]["annotations"] = json!({KEY: "3"});
    assert_has(&plan(&all, "n1")["why"], "marked not ready after 3 s");
}

#[test]
fn share_manager_of_longhorn_is_told_no_annotation() {
    let mut all = cluster(3);
    let owner = &mut all["pod"]["metadata"]["ownerReferences"][0];
    (owner["apiVersion"], owner["kind"]) = (json!("longhorn.io/v1beta2"), json!("ShareManager"));
    all["pod"]["spec"]["volumes"] = json!([{"name": "v", "hostPath": {"path": "/dev"}}]);
    for flags in ["n1", "n1 --force=on"] {
        let way = plan(&all, flags)["way_out"].to_string();
        assert!(
            way.contains("Longhorn replaces it") && !way.contains("annotation"),
            "{way}"
        );
    }
}
