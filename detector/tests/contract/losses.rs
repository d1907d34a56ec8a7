//! What `plan` says about the things that die with a node, and the JSON in which it says so.
#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "a test may panic")]

use serde_json::{Value, json};

use crate::plans::{add, add_service, claim, cluster, plan, text};
use crate::saved_files::assert_has;

const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";

/// The line of the shop's pod.
fn row(all: &Value, flags: &str) -> Value {
    let lines = text(all, format!("n1 --output=json {flags}").trim_end());
    let mut rows = lines
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap());
    rows.find(|row| row["pod"] == "shop/pod").unwrap()
}

/// Kind, object and seconds of each loss of `n1`. A plan for several nodes must have the same, and both must begin with them.
fn losses(all: &Value) -> Value {
    let found = row(all, "")["node_losses"]
        .as_array()
        .cloned()
        .unwrap_or_default();
    assert_eq!(plan(all, "n1 n6")["losses"], json!(found));
    let lines: String = found
        .iter()
        .map(|loss| format!("\n  {}", loss["text"].as_str().unwrap()))
        .collect();
    assert!(
        found.is_empty()
            || text(all, "n1").starts_with(&format!("What users would lose, worst first:{lines}"))
    );
    assert_has(&text(all, "n1 n6"), &lines);
    let parts = |loss: &Value| json!([loss["kind"], loss["object"], loss["seconds"]]);
    found.iter().map(parts).collect()
}

fn add_lease(all: &mut Value, path: &str, holder: &str, seconds: u64) {
    let spec = json!({"holderIdentity": holder, "leaseDurationSeconds": seconds});
    add(all, "coordination.k8s.io/v1/Lease", path, json!({"spec": spec}));
}

/// Adds a pod of the Deployment `web`, with the label `app` for its name.
fn add_pod<'a>(all: &'a mut Value, name: &str, node: &str) -> &'a mut Value {
    let mut pod = all["pod"].clone();
    (pod["spec"]["nodeName"], pod["metadata"]["labels"]) = (json!(node), json!({"app": name}));
    pod["spec"]["volumes"] = json!([]);
    add(all, "v1/Pod", &format!("shop/{name}"), pod)
}

#[test]
fn nothing_moves_without_an_api_server() {
    for (label, endpoints, is_down) in [
        (Some(CONTROL_PLANE), &[][..], true),
        (Some("node-role.kubernetes.io/controlplane"), &[], true),
        (None, &["192.0.2.1"], true),
        // The server advertises an address that its Node does not have.
        (Some(CONTROL_PLANE), &["198.51.100.1"], true),
        (Some(CONTROL_PLANE), &["192.0.2.1", "198.51.100.1"], false),
        (None, &["198.51.100.1"], false),
    ] {
        let mut all = cluster(6);
        all["n1"]["metadata"]["labels"][label.unwrap_or("other")] = json!("true");
        all["n1"]["status"]["addresses"] = json!([{"type": "InternalIP", "address": "192.0.2.1"}]);
        let slice = add_service(&mut all, "default/kubernetes", &json!({}), &[]);
        (slice["endpoints"], slice["ports"]) = (json!([{"addresses": endpoints}]), json!([{"port": 6443}]));
        let reason = json!(is_down.then_some("no_api_server"));
        assert_eq!(
            row(&all, "")["node_nothing_moves"],
            reason,
            "{label:?} {endpoints:?}"
        );
        assert_eq!(plan(&all, "n1 n6")["nothing_moves"], reason);
        assert_eq!(plan(&all, "n1 n6")["api_servers"]["left"], u8::from(!is_down));
        assert_eq!(
            losses(&all),
            json!(Vec::from_iter(is_down.then(|| json!([
                "control_plane",
                "default/kubernetes",
                null
            ]))))
        );
    }
}

#[test]
fn datastore_without_pods_needs_its_majority() {
    for (label, image, is_stacked) in [
        ("node.kubernetes.io/microk8s-controlplane", "Ubuntu", true),
        ("node.k0sproject.io/role", "Alpine", true),
        ("node.openshift.io/os_id", "RHCOS", true),
        ("other", "Talos (v1.11.2)", true),
        ("other", "Debian", false),
    ] {
        let mut all = cluster(6);
        for node in ["n1", "n2", "n3"] {
            all[node]["metadata"]["labels"] = json!({CONTROL_PLANE: "", label: ""});
            all[node]["status"]["nodeInfo"]["osImage"] = json!(image);
        }
        assert_eq!(losses(&all), json!([]));
        assert_eq!(
            plan(&all, "n1 n2")["nothing_moves"],
            json!(is_stacked.then_some("no_etcd_majority")),
            "{image}"
        );
    }
}

#[test]
fn replacements_and_their_services_wait_for_the_slowest_leader() {
    let mut all = cluster(6);
    add_service(&mut all, "shop/web", &json!({}), &[("pod", "n1")]);
    assert_eq!(losses(&all), json!([["service", "shop/web", 1.0]]));
    add_lease(&mut all, "kube-system/kube-scheduler", "n1_7", 60);
    add_lease(&mut all, "kube-system/kube-controller-manager", "n1_7", 15);
    add_lease(&mut all, "shop/operator", "n1_7", 137);
    let expected = json!([
        ["service", "shop/web", 60.0],
        ["leader", "kube-system/kube-scheduler", 60.0],
        ["leader", "kube-system/kube-controller-manager", 15.0],
        ["lease", "shop/operator", 137.0]
    ]);
    assert_eq!(losses(&all), expected);
    assert_has(
        &text(&all, "--all-nodes"),
        "outages: shop/web, kube-system/kube-scheduler",
    );
    for (flags, time) in [
        (
            "",
            "waits for the Lease kube-system/kube-scheduler, and starts after 60 s",
        ),
        (
            "--release-leases=kube-system/kube-scheduler",
            "kube-controller-manager, and starts after 15 s",
        ),
        (
            "--release-leases=kube-system/kube-scheduler --move-after=20",
            "starts after 20 s",
        ),
    ] {
        assert_has(&row(&all, flags)["why"], time);
    }
}

#[test]
fn service_that_keeps_a_dead_endpoint_is_a_loss() {
    let kept = json!(["dead_endpoint", "shop/web", null]);
    let spread = [("pod", "n1"), ("b", "n2"), ("c", "n3")];
    for (publishes, address, endpoints, expected) in [
        (true, "10.96.0.7", &spread[..], json!([kept])),
        // The replacement serves only a part of the clients.
        (
            true,
            "10.96.0.7",
            &spread[..1],
            json!([kept, ["service", "shop/web", 1.0]]),
        ),
        (true, "10.96.0.7", &spread[1..], json!([])),
        (true, "None", &spread[..], json!([])),
        (false, "10.96.0.7", &spread[..], json!([])),
    ] {
        let mut all = cluster(6);
        let spec = json!({"publishNotReadyAddresses": publishes, "clusterIP": address});
        add_service(&mut all, "shop/web", &spec, endpoints);
        assert_eq!(losses(&all), expected, "{spec} {endpoints:?}");
        let share = format!("(1 of {} endpoints)", endpoints.len());
        assert_eq!(text(&all, "n1").contains(&share), expected != json!([]));
    }
}

#[test]
fn udp_flows_that_cilium_keeps_are_a_loss() {
    for (plugin, protocol, is_loss) in [
        ("cilium", "UDP", true),
        ("cilium", "TCP", false),
        ("flannel", "UDP", false),
    ] {
        let mut all = cluster(6);
        add_pod(&mut all, "plugin", "n2")["metadata"]["labels"] = json!({"k8s-app": plugin});
        let spec = json!({"ports": [{"port": 8_125, "protocol": protocol}]});
        add_service(&mut all, "shop/web", &spec, &[("pod", "n1"), ("b", "n2")]);
        let expected = is_loss.then(|| json!(["dead_endpoint", "shop/web", null]));
        assert_eq!(
            losses(&all),
            json!(Vec::from_iter(expected)),
            "{plugin} {protocol}"
        );
        assert_eq!(text(&all, "n1").contains("because Cilium moves no flow"), is_loss);
    }
}

#[test]
fn holder_is_known_in_each_usual_spelling() {
    for (lease, holder, is_held) in [
        ("a", "pod", true),
        ("a", "pod_5c0e", true),
        ("a", "pod-external-cert-manager-controller", true),
        ("a", "N1", true),
        ("a", "n1:2379", true),
        ("a", "n1-6bdf4422-fa0f-55f9-a0db-7bf9effa74f1", true),
        ("cilium-operator-resource-lock", "n1-kTq7xPzW2b", true),
        ("a", "n1-backup", false),
        ("a", "n10_5c0e", false),
        ("a", "pod-two_5c0e", false),
        ("a", "pod-two-external", false),
        ("a", "", false),
    ] {
        let mut all = cluster(6);
        add_pod(&mut all, "pod-two", "n2");
        add_lease(&mut all, &format!("kube-system/{lease}"), holder, 60);
        let expected = json!(Vec::from_iter(is_held.then(|| format!("kube-system/{lease}"))));
        assert_eq!(row(&all, "")["node_leases"], expected, "{holder}");
        assert_eq!(plan(&all, "n1 n6")["leases"], expected, "{holder}");
    }
    let mut all = cluster(6);
    let namesake = json!({"spec": {"nodeName": "n2"}});
    add(&mut all, "v1/Pod", "other/pod", namesake);
    add_lease(&mut all, "other/a", "pod", 60);
    assert_eq!(losses(&all), json!([]));
}

#[test]
fn each_announced_address_is_named_with_its_outage() {
    type Change = fn(&mut Value);
    let table: [(Change, &str); 7] = [
        (
            |all| add_lease(all, "kube-system/cilium-l2announce-my-net-gate", "n1", 120),
            "192.0.2.50 for about 120 to 200 s",
        ),
        (
            |all| add_lease(all, "my-net/kubevip-gate", "n1", 15),
            "192.0.2.50 for about 15 to 25 s",
        ),
        (
            |all| add_lease(all, "kube-system/plndr-svcs-lock", "n1", 5),
            "192.0.2.50 for about 5 to 9 s",
        ),
        (
            |all| add_lease(all, "kube-system/plndr-cp-lock", "n1", 15),
            "API servers for about 15 to 25 s",
        ),
        (
            |all| {
                let status = json!({"node": "n1", "serviceNamespace": "my-net", "serviceName": "gate"});
                add(
                    all,
                    "metallb.io/v1beta1/ServiceL2Status",
                    "metallb/l2-a",
                    json!({"status": status}),
                );
            },
            "192.0.2.50 for about 5 to 9 s, until MetalLB",
        ),
        (
            |all| {
                all["Service my-net/gate"]["metadata"]["annotations"] =
                    json!({"purelb.io/announcing-IPv4": "n1,eth0"});
            },
            "192.0.2.50 for about 5 to 15 s, until PureLB",
        ),
        (
            |all| all["n1"]["status"]["addresses"] = json!([{"type": "ExternalIP", "address": "192.0.2.50"}]),
            "192.0.2.50 for an unknown time",
        ),
    ];
    for (change, words) in table {
        let mut all = cluster(6);
        add_service(&mut all, "my-net/gate", &json!({}), &[("other", "n2")]);
        all["Service my-net/gate"]["status"] = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.50"}]}});
        change(&mut all);
        assert_eq!(losses(&all)[0][0], "address", "{words}");
        assert_has(&text(&all, "n1"), words);
        assert!(!text(&all, "n3").contains("cannot reach"));
    }
}

#[test]
fn pod_waits_for_the_file_server_of_its_claim() {
    for source in [
        json!({"nfs": {"server": "10.96.0.7"}}),
        json!({"csi": {"volumeAttributes": {"server": "share.shop.svc.cluster.local"}}}),
        json!({"csi": {"volumeAttributes": {"source": "//share.shop/media"}}}),
        json!({"csi": {"driver": "driver.longhorn.io"}}),
    ] {
        let mut all = cluster(6);
        (all["pod"]["spec"]["volumes"], all["set"]["spec"]["replicas"]) = (json!([claim()]), json!(2));
        all["share"]["spec"] = source;
        all["share"]["spec"]["claimRef"] = json!({"namespace": "shop", "name": "claim"});
        add_pod(&mut all, "server", "n1");
        add_service(
            &mut all,
            "shop/share",
            &json!({"clusterIP": "10.96.0.7"}),
            &[("server", "n1")],
        );
        assert_eq!(losses(&all), json!([["file_server", "shop/share", 1.0]]));
        assert_has(
            &row(&all, "")["why"],
            "waits for the file server of its claim claim",
        );

        all["Pod shop/server"]["metadata"]["ownerReferences"] = json!([]);
        assert_eq!(losses(&all), json!([["file_server", "shop/share", null]]));
        assert_has(&row(&all, "")["cannot_start"], "file server");
        assert_has(&plan(&all, "n1 n6")["cannot_start"]["shop/pod"], "file server");
        assert_eq!(plan(&all, "n1 n6")["pods_without_room"], json!([]));
    }
}

/// Adds a webhook for the pods with these labels `app`, and its only pod on `n1`.
fn add_webhook<'a>(all: &'a mut Value, name: &str, apps: &[&str]) -> &'a mut Value {
    add_pod(all, name, "n1");
    add_service(all, &format!("shop/{name}"), &json!({}), &[(name, "n1")]);
    let webhook = json!({"name": name, "clientConfig": {"service": {"namespace": "shop", "name": name}},
        "objectSelector": {"matchExpressions": [{"key": "app", "operator": "In", "values": apps}]},
        "rules": [{"apiGroups": [""], "operations": ["CREATE"], "resources": ["pods"]}]});
    let kind = "admissionregistration.k8s.io/v1/ValidatingWebhookConfiguration";
    &mut add(all, kind, &format!("/{name}"), json!({"webhooks": [webhook]}))["webhooks"][0]
}

#[test]
fn webhook_that_loses_its_last_pod_delays_or_blocks_replacements() {
    let excluded = json!({"matchExpressions": [{"key": "kubernetes.io/metadata.name", "operator": "NotIn", "values": ["shop"]}]});
    for (apps, field, value, loss, why) in [
        (
            &["web"][..],
            "failurePolicy",
            json!("Fail"),
            json!(["webhook", "shop/a", 1.0]),
            "waits for the webhook a",
        ),
        (
            &["web", "a"],
            "failurePolicy",
            json!("Fail"),
            json!(["webhook", "shop/a", null]),
            "cannot start: it needs the webhook a",
        ),
        (
            &["web", "a"],
            "failurePolicy",
            json!("Ignore"),
            json!(["service", "shop/a", 1.0]),
            "replaced after 1 s",
        ),
        (
            &["web", "a"],
            "namespaceSelector",
            excluded,
            json!(["webhook", "shop/a", 1.0]),
            "replaced after 1 s",
        ),
    ] {
        let mut all = cluster(6);
        add_webhook(&mut all, "a", apps)[field] = value;
        assert_eq!(losses(&all), json!([loss]));
        assert_has(&row(&all, "")["why"], why);
        for words in ["deadlock", "run a second pod"] {
            assert_eq!(text(&all, "n1").contains(words), loss[2].is_null());
        }
        add_service(&mut all, "shop/a", &json!({}), &[("a", "n1"), ("twin", "n2")]);
        assert_eq!(losses(&all), json!([]));
    }
}

#[test]
fn webhooks_that_admit_each_other_are_a_deadlock() {
    let mut all = cluster(6);
    add_webhook(&mut all, "a", &["b", "c"]);
    add_webhook(&mut all, "b", &["a"]);
    add_webhook(&mut all, "c", &["web"]);
    assert_eq!(text(&all, "n1").matches("deadlock").count(), 2);
    assert_has(&row(&all, "")["cannot_start"], "the webhook c");
}

#[test]
fn last_line_says_what_was_not_checked() {
    let mut all = cluster(6);
    add_service(&mut all, "shop/web", &json!({}), &[]);
    all["Service shop/web"]["metadata"]["annotations"] = json!({"metallb.io/ip-allocated-from-pool": "lan"});
    let missing = [
        "leases",
        "mutatingwebhookconfigurations",
        "resourcequotas",
        "servicel2statuses",
        "validatingwebhookconfigurations",
    ];
    assert_eq!(row(&all, "")["node_unchecked"], json!(missing));
    assert_eq!(plan(&all, "n1 n6")["unchecked"], json!(missing));
    for flags in ["n1", "n1 n6", "--all-nodes"] {
        let text = text(&all, flags);
        let (kinds, command) = text
            .trim_end()
            .lines()
            .last()
            .unwrap()
            .split_once("kubectl get nodes,")
            .unwrap();
        assert!(
            kinds.starts_with("Not checked: addresses that keepalived"),
            "{text}"
        );
        assert_has(&kinds, "locks in ConfigMaps");
        assert!(
            missing
                .iter()
                .all(|name| kinds.contains(name) && command.contains(name)),
            "{text}"
        );
    }
}

#[test]
fn pods_without_a_uid_wait_too() {
    let mut all = cluster(6);
    add_pod(&mut all, "twin", "n1")["metadata"]["uid"] = Value::Null;
    all["pod"]["metadata"]["uid"] = Value::Null;
    add_lease(&mut all, "kube-system/kube-scheduler", "n1", 60);
    assert_eq!(text(&all, "n1").matches("starts after 60 s").count(), 2);
}
