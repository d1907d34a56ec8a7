//! The forced move in a plan.

use super::*;
use detector_core::identity::BootId;

/// The usual objects, but only with the pod `db-0` and these. Its disk is attached by the driver `disk.example`.
pub(super) fn with_disk(pods: &[Value]) -> Vec<Value> {
    let mut objects = objects();
    objects.retain(|object| object["kind"] != "Pod" || object["metadata"]["name"] == "db-0");
    objects[2]["spec"]["volumeName"] = json!("pv-1");
    objects.extend_from_slice(pods);
    objects.extend([
        json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "pv-1"},
            "spec": {"accessModes": ["ReadWriteOnce"], "csi": {"driver": "disk.example", "volumeHandle": "1"}}}),
        json!({"apiVersion": "storage.k8s.io/v1", "kind": "CSIDriver", "metadata": {"name": "disk.example"},
            "spec": {"attachRequired": true}}),
        json!({"apiVersion": "storage.k8s.io/v1", "kind": "VolumeAttachment", "metadata": {"name": "csi-1"},
            "spec": {"attacher": "disk.example", "nodeName": "worker-1", "source": {"persistentVolumeName": "pv-1"}},
            "status": {"attached": true}}),
    ]);
    objects
}

pub(super) fn plan_with(objects: &[Value], drivers: Option<&[&str]>) -> PlanReport {
    let file = tempfile::NamedTempFile::new().unwrap();
    // A verdict needs two other nodes.
    let others = ["worker-2", "worker-3"].map(|node| pod(node, node, &json!([]), &json!([])));
    std::fs::write(file.path(), list(&[objects, &others].concat()).to_string()).unwrap();
    let force = drivers.map(|drivers| Force {
        drivers: drivers.iter().map(|name| (*name).to_owned()).collect(),
        ..Force::default()
    });
    from_files(
        "worker-1",
        &[file.path().to_owned()],
        &Scope::default(),
        force.as_ref(),
        Duration::ZERO,
    )
    .unwrap()
}

#[test]
fn without_the_switch_there_is_one_line_of_advice_if_a_pod_could_move() {
    let mut objects = with_disk(&[]);
    let report = plan_with(&objects, None);
    assert!(
        report
            .table()
            .contains(" deleted.\nThe option force may move 1 more: "),
        "{}",
        report.table()
    );
    assert!(!report.texts(true).unwrap().0.contains("force"));
    objects[5]["metadata"]["ownerReferences"] = owner("DaemonSet", "db");
    assert!(!plan_with(&objects, None).table().contains("force"));
    assert!(
        plan_with(&objects, Some(&[]))
            .table()
            .contains("none would be forced")
    );
}

#[test]
fn each_pod_has_its_proof_or_what_is_missing() {
    let report = plan_with(&with_disk(&[]), Some(&["disk.example"]));
    let table = report.table();
    assert!(
        table.contains("\nshop/db-0  storage  a detach") && !table.contains("block"),
        "{table}"
    );
    assert!(
        report
            .texts(true)
            .unwrap()
            .0
            .contains(r#""force":{"proof":"storage","blocks_storage":false,"why":"#)
    );
    assert_eq!(report.hint, None);

    let table = plan_with(&with_disk(&[]), Some(&[])).table();
    assert!(
        table.contains("\nshop/db-0  off      the driver disk.example of the claim disk is not in"),
        "{table}"
    );
}

#[test]
fn pods_that_block_the_proof_are_named() {
    let nfs = json!([{"name": "data", "nfs": {"server": "filer", "path": "/"}}]);
    let folder = json!([{"name": "data", "hostPath": {"path": "/data"}}]);
    let pods = [
        pod("on-nfs-0", "worker-1", &owner("StatefulSet", "on-nfs"), &nfs),
        pod("local-0", "worker-1", &owner("StatefulSet", "local"), &folder),
    ];
    let report = plan_with(&with_disk(&pods), Some(&["disk.example"]));
    let table = report.table();
    assert!(table.contains("\nshop/local-0   none  "), "{table}");
    assert!(
        table.contains("Storage: 0. Only when somebody says that the machine is off: 2.\n"),
        "{table}"
    );
    assert!(
        table.contains("whole node:\n  shop/local-0\n  shop/on-nfs-0\n"),
        "{table}"
    );
    assert!(
        table.contains("without their hostPath data:\n  shop/local-0\n"),
        "{table}"
    );
    assert_eq!(
        report.forced().collect::<Vec<_>>(),
        ["shop/db-0", "shop/on-nfs-0"]
    );
}

#[test]
fn missing_objects_of_a_proof_are_named() {
    let mut objects = with_disk(&[]);
    objects.retain(|object| object["kind"] != "CSIDriver");
    let hint = plan_with(&objects, Some(&["disk.example"])).hint.unwrap();
    assert!(hint.contains("`kubectl get csidrivers -A -o json`"), "{hint}");
}

const GATE: &str = "node-failure-detector.io/gate";

/// A KubeVirt VM with a root disk, and with a shared raw disk that a helper pod holds for it.
fn with_hot_plugged_disk() -> Vec<Value> {
    let launcher =
        json!([{"apiVersion": "v1", "kind": "Pod", "name": "db-0", "uid": "uid-db-0", "controller": true}]);
    let claim = json!([{"name": "extra", "persistentVolumeClaim": {"claimName": "extra"}}]);
    let mut helper = pod("hp-volume-k2j4d", "worker-1", &launcher, &claim);
    let host = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": ["worker-1"]});
    helper["spec"]["affinity"] = json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution":
        {"nodeSelectorTerms": [{"matchExpressions": [host]}]}}});
    let mut objects = with_disk(&[
        helper,
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "extra", "namespace": "shop"},
            "spec": {"accessModes": ["ReadWriteMany"], "volumeName": "pv-2"}}),
        json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "pv-2"},
            "spec": {"accessModes": ["ReadWriteMany"], "volumeMode": "Block", "csi": {"driver": "disk.example"}}}),
    ]);
    objects[5]["metadata"]["ownerReferences"] = json!([{"apiVersion": "kubevirt.io/v1",
        "kind": "VirtualMachineInstance", "name": "vm", "uid": "uid-vm", "controller": true}]);
    objects
}

pub(super) fn arm_gate(objects: &mut [Value]) {
    let guards = [1, 2].map(|member| format!("{member:016x}/0000000000000001"));
    let record =
        json!({"boot": BootId::of("boot"), "epoch": 5, "mode": "enforce", "pauseMs": 0, "guards": guards});
    objects[0]["metadata"]["labels"][GATE] = json!("on");
    objects[0]["metadata"]["annotations"][GATE] = json!(record.to_string());
    objects[0]["status"]["nodeInfo"] = json!({"bootID": "boot"});
}

pub(super) fn proof_of_db(objects: &[Value]) -> Option<Proof> {
    let report = plan_with(objects, Some(&["disk.example"]));
    let mut rows = report.force_rows();
    rows.find(|(pod, _)| *pod == "shop/db-0").unwrap().1.proof
}

#[test]
fn hot_plugged_shared_disk_keeps_its_vm_from_both_proofs() {
    let mut objects = with_hot_plugged_disk();
    assert_eq!(proof_of_db(&objects), Some(Proof::Off));
    arm_gate(&mut objects);
    assert_eq!(proof_of_db(&objects), Some(Proof::Off));
    objects[5]["metadata"]["annotations"] = json!({"node-failure-detector.io/force": "gate"});
    assert_eq!(proof_of_db(&objects), Some(Proof::Gate));
}

#[test]
fn pods_that_block_the_gate_are_named() {
    let mut spared = pod("spared", "worker-1", &owner("DaemonSet", "spared"), &json!([]));
    spared["metadata"]["annotations"] = json!({"node-failure-detector.io/remediation": "off"});
    let mut objects = with_disk(&[spared]);
    objects[8]["spec"]["accessModes"] = json!(["ReadWriteMany"]);
    objects[8]["spec"]["volumeMode"] = json!("Block");
    assert!(!plan_with(&objects, Some(&[])).table().contains("Gate"));

    let mut armed = objects.clone();
    arm_gate(&mut armed);
    // Stewards switch a gate off while a pod blocks it, so the label is enough.
    objects[0]["metadata"]["labels"][GATE] = json!("on");
    for objects in [armed, objects] {
        let report = plan_with(&objects, Some(&[]));
        let table = report.table();
        let (_, blockers) = table
            .split_once("block the proof Gate for the whole node:\n")
            .unwrap();
        assert!(
            blockers.starts_with("  shop/db-0: shares the block device of the claim disk")
                && blockers.contains("\n  shop/spared: opted out")
                && !table.contains("--force-drivers"),
            "{table}"
        );
        let json = report.texts(true).unwrap().0;
        assert!(
            json.contains(r#","blocks_gate":"shares the block device"#),
            "{json}"
        );
    }
}

#[test]
fn read_only_mount_of_a_disk_is_not_enough_for_the_proof_storage() {
    let proof = |claim: Value| {
        let volumes = json!([{"name": "data", "persistentVolumeClaim": claim}]);
        let mut reader = pod("reader", "worker-1", &owner("ReplicaSet", "web-5d9c"), &volumes);
        reader["spec"]["containers"][0]["volumeMounts"][0]["readOnly"] = json!(true);
        proof_of_db(&with_disk(&[
            reader,
            json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "lun", "namespace": "shop"},
                "spec": {"accessModes": ["ReadWriteOnce"], "volumeName": "pv-2"}}),
            json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "pv-2"},
                "spec": {"accessModes": ["ReadWriteOnce"], "iscsi": {}}}),
        ]))
    };
    assert_eq!(proof(json!({"claimName": "lun"})), Some(Proof::Off));
    assert_eq!(
        proof(json!({"claimName": "lun", "readOnly": true})),
        Some(Proof::Storage)
    );
}

#[test]
fn advice_also_counts_a_pod_whose_claim_was_not_read() {
    let mut objects = objects();
    objects.retain(|object| object["kind"] != "PersistentVolumeClaim");
    let table = plan_with(&objects, None).table();
    assert!(
        table.contains("(not read: PersistentVolumeClaim disk)") && table.contains("force may move 2 more"),
        "{table}"
    );
}
