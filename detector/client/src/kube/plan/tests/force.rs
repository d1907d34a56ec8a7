//! The forced move in a plan.

use super::*;

/// The usual objects, but only with the pod `db-0` and these. Its disk is attached by the driver `disk.example`.
fn with_disk(pods: &[Value]) -> Vec<Value> {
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

fn plan_with(objects: &[Value], drivers: Option<&[&str]>) -> PlanReport {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), list(objects).to_string()).unwrap();
    let force = drivers.map(|drivers| Force {
        drivers: drivers.iter().map(|name| (*name).to_owned()).collect(),
        ..Force::default()
    });
    from_files(
        "worker-1",
        &[file.path().to_owned()],
        &Scope::default(),
        force.as_ref(),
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
