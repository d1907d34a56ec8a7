//! What a pod holds alone: fixed addresses and inline volumes.

use super::force::{arm_gate, proof_of_db, with_disk};
use super::shop::{Shop, assert_has};
use super::*;
use detector_core::names;

const CALICO: &str = "cni.projectcalico.org/ipAddrs";
const MULTUS: &str = "k8s.v1.cni.cncf.io/networks";
const MAC: &str = "02:00:5e:00:53:01";

/// One pod with these annotations. Kube-OVN has given it an address, as it does to each pod.
fn annotated(annotations: &Value, is_in_template: bool) -> Shop {
    let mut shop = Shop::new("abc");
    let of_pod = &mut shop.add("p", "n1", &json!({}))["metadata"]["annotations"];
    *of_pod = annotations.clone();
    of_pod["ovn.kubernetes.io/allocated"] = json!("true");
    if is_in_template {
        shop.get("web-5d9c")["spec"]["template"] = json!({"metadata": {"annotations": annotations}});
    }
    shop
}

#[test]
fn pod_with_a_fixed_address_stays() {
    // The last column is the action if only the pod has the annotation, so that a plugin may have written it.
    for (key, value, without_template) in [
        (CALICO, r#"["192.0.2.1"]"#, "stay"),
        (
            "cni.projectcalico.org/ipAddrsNoIpam",
            r#"["2001:db8::1"]"#,
            "stay",
        ),
        ("cni.projectcalico.org/floatingIPs", r#"["192.0.2.1"]"#, "stay"),
        ("cni.projectcalico.org/hwAddr", MAC, "stay"),
        ("cni.cilium.io/mac-address", "02-00-5E-00-53-01", "stay"),
        ("ipam.antrea.io/pod-ips", "192.0.2.1, 2001:db8::1", "stay"),
        ("ipam.spidernet.io/ippool-ip-number", "+0", "stay"),
        ("k8s.ovn.org/primary-udn-ipamclaim", "vm.blue", "stay"),
        (
            MULTUS,
            r#"[{"name": "a"}, {"name": "b", "ips": ["192.0.2.1/24"]}]"#,
            "stay",
        ),
        (MULTUS, r#" [{"name": "a", "MAC": "02:00:5e:00:53:01"}]"#, "stay"),
        (
            MULTUS,
            r#"[{"name": "a", "cni-args": {"ips": ["192.0.2.1"]}}]"#,
            "stay",
        ),
        (
            MULTUS,
            r#"[{"name": "a", "ipam-claim-reference": "vm.a"}]"#,
            "stay",
        ),
        (
            "v1.multus-cni.io/default-network",
            r#"{"name": "a", "ips": "192.0.2.1"}"#,
            "stay",
        ),
        ("ovn.kubernetes.io/ip_pool", "192.0.2.1;192.0.2.2", "stay"),
        ("lan.shop.kubernetes.io/ip_address", "192.0.2.1", "stay"),
        ("ovn.kubernetes.io/ip_address", "192.0.2.1", "move"),
        ("ovn.kubernetes.io/mac_address", MAC, "move"),
        ("kube-ipam.ip", "192.0.2.1", "move"),
        ("cni.example/static-ip", "192.0.2.1/24", "move"),
    ] {
        let row = &annotated(&json!({key: value}), true).json("n1")[0];
        assert_eq!(row["action"], "stay", "{key}: {value}");
        assert_has(&row["why"], key);
        assert_has(&row["way_out"], "it moves on a proof");
        let row = &annotated(&json!({key: value}), false).json("n1")[0];
        assert_eq!(row["action"], without_template, "{key}: {value}");
    }
}

#[test]
fn status_pools_and_other_addresses_keep_no_pod() {
    for (key, value, is_unknown) in [
        (CALICO, "[]", false),
        ("cni.projectcalico.org/podIP", "192.0.2.1/32", false),
        ("cni.projectcalico.org/podIPs", "192.0.2.1/32", false),
        ("cni.projectcalico.org/ipv4pools", r#"["192.0.2.0/24"]"#, false),
        (
            "k8s.v1.cni.cncf.io/network-status",
            r#"[{"ips": ["192.0.2.1"]}]"#,
            false,
        ),
        (
            "k8s.ovn.org/pod-networks",
            r#"{"default": {"ip_address": "192.0.2.1/24"}}"#,
            false,
        ),
        ("ovn.kubernetes.io/ip_pool", "pool-1", false),
        ("ipam.spidernet.io/ippool-ip-number", "+1", false),
        (
            "traffic.sidecar.istio.io/excludeOutboundIPRanges",
            "192.0.2.1/32",
            false,
        ),
        ("ipam.spidernet.io/ippool", r#"{"ipv4": ["pool-1"]}"#, true),
        (MULTUS, "shop/macvlan@net1, ips", true),
        (
            MULTUS,
            r#"[{"name": "mac", "ips": [], "mac": "", "default-route": ["192.0.2.1"]}]"#,
            true,
        ),
        (MULTUS, &"[".repeat(10_000), true),
    ] {
        let row = &annotated(&json!({key: value}), true).json("n1")[0];
        let names_annotation = row["way_out"].to_string().contains(names::MOVE_WITH_VOLUMES);
        assert_eq!(
            (&row["action"], names_annotation),
            (&json!("move"), is_unknown),
            "{key}: {value}"
        );
    }
}

#[test]
fn only_the_strongest_consent_gives_an_address_a_twin() {
    for (key, value, action) in [
        (names::MOVE_EARLY, "true", "stay"),
        (names::MOVE_WITH_VOLUMES, "true", "stay"),
        (names::RELEASE, "true", "stay"),
        (names::FORCE, "true", "stay"),
        (names::FORCE, "always", "move"),
    ] {
        let mut shop = annotated(&json!({CALICO: "192.0.2.1", key: value}), false);
        let row = &shop.json("n1 --release-pods=on --force=on")[0];
        assert_eq!(row["action"], action, "{row}");
        if action == "stay" {
            assert_eq!(row["force"]["proof"], "off", "{row}");
            assert_has(&row["way_out"], "always, which accepts two pods with one address");
        }
        shop.get("p")["spec"]["hostNetwork"] = json!(true);
        assert_eq!(shop.json("n1")[0]["action"], "move", "no plugin serves this pod");
    }
}

#[test]
fn address_in_the_template_of_a_job_prevents_the_release() {
    let annotations = json!({"ovn.kubernetes.io/ip_address": "192.0.2.1", names::RELEASE: "true"});
    for (of_template, action) in [(&annotations, "stay"), (&json!({}), "delete")] {
        let mut shop = annotated(&annotations, false);
        shop.get("p")["metadata"]["ownerReferences"] =
            json!([{"apiVersion": "batch/v1", "kind": "Job", "name": "j", "controller": true}]);
        shop.0.push(
            json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "j", "namespace": "shop"},
            "spec": {"template": {"metadata": {"annotations": of_template}}}}),
        );
        assert_eq!(shop.json("n1 --release-pods=on")[0]["action"], action);
    }
}

/// The only pod of its Deployment, whose container mounts this volume.
fn with_volume(source: &str, fields: &Value, is_mount_read_only: bool) -> Shop {
    let mut shop = Shop::new("abc");
    shop.get("web-5d9c")["spec"]["replicas"] = json!(1);
    let pod = shop.add("p", "n1", &json!({"volumes": [{"name": "data", source: fields}]}));
    pod["spec"]["containers"][0]["volumeMounts"][0]["readOnly"] = json!(is_mount_read_only);
    shop
}

#[test]
fn inline_volume_without_a_writer_neither_keeps_its_pod_nor_blocks_a_proof() {
    let read_only = json!({"readOnly": true});
    for (source, fields, is_harmless) in [
        ("nfs", &read_only, true),
        ("cephfs", &read_only, true),
        ("azureFile", &read_only, true),
        ("glusterfs", &read_only, true),
        ("csi", &json!({"driver": "csi.cert-manager.io"}), true),
        (
            "csi",
            &json!({"driver": "smb.csi.k8s.io", "readOnly": true}),
            true,
        ),
        ("csi", &json!({"driver": "smb.csi.k8s.io"}), false),
        ("nfs", &json!({}), false),
        ("nfs", &json!({"readOnly": "yes"}), false),
        ("iscsi", &read_only, false),
        ("rbd", &read_only, false),
        ("flexVolume", &read_only, false),
    ] {
        for is_mount_read_only in [false, true] {
            let mut shop = with_volume(source, fields, is_mount_read_only);
            let moves = shop.json("n1")[0]["action"] == "move";
            shop.get("p")["spec"]["nodeName"] = json!("worker-1");
            let proves = proof_of_db(&with_disk(&[shop.get("p").clone()])) == Some(Proof::Storage);
            assert_eq!([moves, proves], [is_harmless; 2], "{source}: {fields}");
        }
    }
}

#[test]
fn way_out_names_what_only_the_owner_of_an_inline_volume_knows() {
    let mut shop = with_volume("csi", &json!({"driver": "new.example"}), false);
    assert_has(&shop.json("n1")[0]["way_out"], names::MOVE_WITH_VOLUMES);
    shop.get("p")["metadata"]["annotations"] = json!({names::MOVE_WITH_VOLUMES: "true"});
    assert_eq!(shop.json("n1")[0]["action"], "move");
    for (source, only_reads, way) in [
        ("nfs", true, "it moves if you set readOnly"),
        ("nfs", false, "it moves on a proof"),
        ("iscsi", true, "it moves on a proof"),
    ] {
        assert_has(
            &with_volume(source, &json!({}), only_reads).json("n1")[0]["way_out"],
            way,
        );
    }
}

#[test]
fn fixed_address_blocks_the_proof_gate_unless_its_owner_vouches() {
    for (consent, proof) in [("", Proof::Off), ("gate", Proof::Gate)] {
        let mut objects = with_disk(&[]);
        arm_gate(&mut objects);
        objects[5]["metadata"]["annotations"] = json!({CALICO: "192.0.2.1", names::FORCE: consent});
        assert_eq!(proof_of_db(&objects), Some(proof));
    }
}
