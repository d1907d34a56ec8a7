//! With the option `release-pods` alone, a steward may end only the marked pods that an annotation covers.

use anyhow::{Result, ensure};
use detector_core::names::RELEASE;
use detector_lab::api::Cluster;
use detector_lab::detector::NAMESPACE;
use detector_lab::options::Options;
use serde_json::{Value, json};

use super::account::{Account, JSON, STRATEGIC};
use super::objects::{mark, text};
use crate::chart::rendered_file;
use crate::{eventually, up};

/// Namespace, annotation of the pod, whether it mounts a claim for reading only, and whether it may be released.
const CASES: [(&str, Option<&str>, Option<bool>, bool); 8] = [
    ("default", Some(" True"), None, true),
    ("default", Some("true"), Some(false), true),
    ("default", None, None, false),
    ("default", Some("yes"), None, false),
    ("training", None, None, true),
    ("training", None, Some(true), true),
    ("training", None, Some(false), false),
    ("training", Some("false"), None, false),
];

/// Creates and marks a pod. Returns its path and its state.
fn create(admin: &Cluster, number: usize) -> Result<(String, Value)> {
    let (namespace, annotation, is_read_only, _) = CASES[number];
    let owner =
        json!({"apiVersion": "example.org/v1", "kind": "Gang", "name": "a", "uid": "a", "controller": true});
    let mounts = is_read_only
        .map(|is_read_only| json!([{"name": "data", "mountPath": "/data", "readOnly": is_read_only}]));
    let pod = json!({
        "metadata": {"name": format!("pod-{number}"), "ownerReferences": [owner], "annotations": annotation.map(|value| json!({RELEASE: value}))},
        "spec": {
            "containers": [{"name": "c", "image": "none", "volumeMounts": mounts}],
            "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}],
            "nodeName": "other",
        },
    });
    let pods = format!("/api/v1/namespaces/{namespace}/pods");
    // A new namespace has no service account yet.
    eventually(|| admin.request("POST", &pods, JSON, &pod).map(drop))?;
    let path = format!("{pods}/pod-{number}");
    let marked = admin.request("PATCH", &format!("{path}/status"), STRATEGIC, &mark())?;
    Ok((path, marked))
}

#[test]
#[ignore = "required: .ci/run"]
fn release_allows_to_end_only_the_pods_that_an_annotation_covers() -> Result<()> {
    let lab = up(&Options::unique("admission-release").with_nodes(0))?;
    lab.apply_deploy()?;
    for file in ["admission.yaml", "force.yaml"] {
        let objects = tempfile::NamedTempFile::new()?;
        std::fs::write(
            &objects,
            rendered_file(file, &["steward.options.release-pods=on"])?,
        )?;
        lab.kubectl(&["apply", "-f", &objects.path().display().to_string()])?;
    }
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "training", "annotations": {RELEASE: "true"}}});
    lab.apply(&format!(
        "{namespace}\n{}",
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "other"}})
    ))?;
    let (pods, token) = lab.with_cluster(|admin| {
        let pods = (0..CASES.len()).map(|number| create(admin, number));
        Ok((
            pods.collect::<Result<Vec<_>>>()?,
            admin.token(NAMESPACE, "steward", None)?,
        ))
    })?;
    let try_all = |cluster: &Cluster| {
        let mut account = Account::new(cluster);
        for ((path, pod), (.., is_released)) in pods.iter().zip(CASES) {
            let (status, fail) = (format!("{path}/status"), json!({"status": {"phase": "Failed"}}));
            let preconditions = json!({"uid": text(pod, "/metadata/uid")?, "resourceVersion": text(pod, "/metadata/resourceVersion")?});
            let delete = json!({"gracePeriodSeconds": 0, "preconditions": preconditions});
            if is_released {
                account.allowed("PATCH", &status, STRATEGIC, &fail);
                account.allowed("DELETE", path, JSON, &delete);
            } else {
                let messages = [
                    "Failed only for a pod that may be released",
                    "a forced delete only of a pod that may be released",
                ];
                account.refused(
                    "steward-pod-status",
                    messages[0],
                    ("PATCH", &status),
                    STRATEGIC,
                    &fail,
                );
                account.refused("steward-pods", messages[1], ("DELETE", path), JSON, &delete);
            }
        }
        account.forbidden("GET", "/apis/storage.k8s.io/v1/volumeattachments");
        ensure!(account.wrong.is_empty(), "{}", account.wrong.join("\n"));
        Ok(())
    };
    // The policies that these replace stay in force for some seconds.
    eventually(|| lab.with_token(&token, try_all))?;
    lab.down()
}
