//! The operator CloudNativePG from its own manifests, and a database of three instances. One image has the operator and Debian's
//! PostgreSQL.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use serde_json::{Value, json};
use xtask_image::Layer;

use super::{AddOn, apply_when_admitted};
use crate::lab::Lab;
use crate::wait::until;
use crate::{debian, go_program, images, requirements};

/// Time limit for the instances to start, or to follow a new primary.
const LIMIT: Duration = Duration::from_secs(300);
const NAMESPACE: &str = "cnpg-system";
const HEALTHY: &str = "Cluster in healthy state";

/// The tag tells the operator the version of PostgreSQL.
fn version() -> &'static str {
    if debian::is_13() { "17" } else { "15" }
}

fn image() -> String {
    format!("lab.local/cloudnative-pg:{}", version())
}

fn write_image(archive: &Path) -> Result<()> {
    let (mut layer, unpacked, version) = (Layer::default(), tempfile::tempdir()?, version());
    for package in ["postgresql", "postgresql-client"] {
        debian::unpack(
            Command::new("apt-get"),
            &format!("{package}-{version}"),
            unpacked.path(),
        )?;
    }
    let (home, mut programs) = (
        format!("usr/lib/postgresql/{version}"),
        vec![requirements::busybox()?],
    );
    for file in fs::read_dir(unpacked.path().join(&home).join("bin"))? {
        let file = file?;
        let name = file.file_name().display().to_string();
        layer.link(&format!("usr/local/bin/{name}"), &format!("/{home}/bin/{name}"))?;
        programs.push(file.path());
    }
    // The compiler for queries would need LLVM.
    fs::remove_dir_all(unpacked.path().join(&home).join("lib/bitcode"))?;
    fs::remove_file(unpacked.path().join(&home).join("lib/llvmjit.so"))?;
    for folder in [home, format!("usr/share/postgresql/{version}")] {
        images::copy(&mut layer, &unpacked.path().join(&folder), &folder)?;
    }
    images::copy_libraries(&mut layer, &programs)?;
    images::copy(&mut layer, &requirements::busybox()?, "bin/sh")?;
    let manager = format!(
        "operator/manager_{}",
        if cfg!(target_arch = "aarch64") {
            "arm64"
        } else {
            "amd64"
        }
    );
    images::copy(&mut layer, &go_program::find("cloudnative-pg")?, &manager)?;
    layer.link("manager", &manager)?;
    layer.file("etc/passwd", b"postgres:x:26:26::/:/bin/sh\n", 0o644)?;
    layer.folder("usr/share/zoneinfo")?;
    images::write(&image(), &["/manager"], layer, archive)
}

/// Starts the operator, and the DNS by which replicas find their primary.
pub(crate) fn install(lab: &Lab) -> Result<()> {
    super::install(lab, AddOn::Coredns)?;
    let archive = lab.layout().root().join("cloudnative-pg.tar");
    write_image(&archive)?;
    lab.import(&archive)?;
    let mut release = fs::read_to_string(go_program::find("cloudnative-pg-definitions/release.yaml")?)?;
    for (old, new) in [
        ("ghcr.io/cloudnative-pg/cloudnative-pg:1.31.0", image().as_str()),
        ("imagePullPolicy: Always", "imagePullPolicy: Never"),
        // Its Helm chart sets no such limit.
        ("limits:\n            cpu: 100m", "limits:"),
    ] {
        ensure!(release.contains(old), "the operator's manifests lack {old:?}");
        release = release.replace(old, new);
    }
    lab.apply(&release)?;
    let never = json!({"spec": {"template": {"metadata": {"annotations": {detector_core::names::SUSPECT: "never"}}}}});
    let patch = [
        "patch",
        "deployment/cnpg-controller-manager",
        "-p",
        &never.to_string(),
    ];
    lab.kubectl(&[&["-n", NAMESPACE][..], &patch].concat())?;
    await_operator(lab)
}

fn await_operator(lab: &Lab) -> Result<()> {
    let rollout = lab.kubectl(&[
        "-n",
        NAMESPACE,
        "rollout",
        "status",
        "deployments",
        "--timeout=100s",
    ]);
    let logs = || {
        lab.kubectl(&[
            "-n",
            NAMESPACE,
            "logs",
            "--tail=20",
            "deployment/cnpg-controller-manager",
        ])
    };
    rollout.map(drop).with_context(|| logs().unwrap_or_default())
}

/// Deletes the operator's pod. Its successor has no open connection to any instance.
pub(crate) fn restart_operator(lab: &Lab) -> Result<()> {
    lab.kubectl(&["-n", NAMESPACE, "delete", "pods", "--all"])
        .map(drop)
}

/// Lets the operator run on this node, and waits until it leads.
pub(crate) fn place_operator(lab: &Lab, node: &str) -> Result<()> {
    let get = |kind: &str, field: &str| {
        lab.kubectl(&[
            "-n",
            NAMESPACE,
            "get",
            kind,
            &format!("-o=jsonpath={{.items[*].{field}}}"),
        ])
    };
    if get("pods", "spec.nodeName")? != node {
        // After a cordon, the operator would move the primary.
        let others = format!("--selector=kubernetes.io/hostname!={node}");
        lab.kubectl(&["taint", "nodes", &others, "lab.local/operator:NoSchedule"])?;
        restart_operator(lab)?;
        await_operator(lab)?;
        lab.kubectl(&["taint", "nodes", &others, "lab.local/operator-"])?;
    }
    await_operator(lab)?;
    until("the operator leads", LIMIT, || {
        Ok(get("leases", "spec.holderIdentity")?.starts_with(&get("pods", "metadata.name")?))
    })
}

/// A `Cluster`.
#[derive(Debug)]
pub(crate) struct Instances<'a> {
    lab: &'a Lab,
    name: &'static str,
}

impl<'a> Instances<'a> {
    /// Replaces the lab's database by one with a new name. `settings` is a manifest with further fields of its `spec`.
    #[expect(
        clippy::indexing_slicing,
        reason = "an index adds a missing key to a JSON object"
    )]
    pub(crate) fn create(lab: &'a Lab, name: &'static str, settings: &str) -> Result<Self> {
        lab.kubectl(&["delete", "clusters.postgresql.cnpg.io", "--all"])?;
        lab.kubectl(&[
            "delete",
            "pods",
            "-l=cnpg.io/cluster",
            "--force",
            "--grace-period=0",
        ])?;
        for host in lab.state()?.hosts {
            let folder = lab.layout().disk(&host.name).join(name);
            fs::create_dir_all(&folder)?;
            fs::set_permissions(&folder, fs::Permissions::from_mode(0o777))?;
            let here = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [host.name]});
            let volume = json!({
                "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": format!("{name}-{}", host.name)},
                "spec": {
                    "storageClassName": name, "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"],
                    "local": {"path": folder},
                    "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}},
                },
            });
            lab.apply(&volume.to_string())?;
        }
        lab.apply(&include_str!("../../manifests/cloudnative-pg.yaml").replace("$NAME", name))?;
        let mut cluster: Value = serde_saphyr::from_str(settings)?;
        cluster["apiVersion"] = json!("postgresql.cnpg.io/v1");
        cluster["kind"] = json!("Cluster");
        cluster["metadata"]["name"] = json!(name);
        let spec = &mut cluster["spec"];
        spec["instances"] = json!(3);
        spec["imageName"] = json!(image());
        spec["storage"] = json!({"size": "1Gi", "storageClass": name});
        spec["resources"] = json!({"requests": {"cpu": "200m"}});
        // By default, a deposed primary serves its open sessions for 3 minutes more.
        spec["smartShutdownTimeout"] = json!(5);
        spec["postgresql"]["pg_hba"] = json!(["host all all all trust"]);
        apply_when_admitted(lab, &cluster.to_string())?;
        let instances = Self { lab, name };
        instances.await_health()?;
        Ok(instances)
    }

    fn status(&self, fields: &str) -> Result<String> {
        let (object, output) = (
            format!("clusters.postgresql.cnpg.io/{}", self.name),
            format!("-o=jsonpath={fields}"),
        );
        self.lab.kubectl(&["get", &object, &output])
    }

    /// The name of the primary's pod.
    pub(crate) fn primary(&self) -> Result<String> {
        self.status("{.status.currentPrimary}")
    }

    /// Whether all instances are ready, and no failover runs.
    pub(crate) fn is_healthy(&self) -> Result<bool> {
        let status = self.status(
            "{.status.phase},{.status.readyInstances},{.status.currentPrimary},{.status.targetPrimary}",
        )?;
        let pods = self.lab.with_cluster(|cluster| cluster.pods("default"))?;
        Ok(
            matches!(*Vec::from_iter(status.split(',')), [HEALTHY, "3", current, target] if current == target)
                && pods
                    .iter()
                    .filter(|pod| pod.name.starts_with(self.name) && pod.ready)
                    .count()
                    == 3,
        )
    }

    pub(crate) fn await_health(&self) -> Result<()> {
        until("the database is healthy", LIMIT, || self.is_healthy()).with_context(|| {
            let pods = self.lab.kubectl(&["get", "pods", "-o=wide"]);
            let logs = self
                .lab
                .kubectl(&["logs", "-l=cnpg.io/cluster", "--tail=5", "--prefix"]);
            format!("{}{}", pods.unwrap_or_default(), logs.unwrap_or_default())
        })
    }

    /// Replaces the pods of the replicas that have restarted. An instance restarts when it is deposed, and the kubelet would
    /// double its wait with each fault, up to five minutes.
    pub(crate) fn renew_replicas(&self) -> Result<()> {
        let (selector, fields) = (
            "--selector=cnpg.io/instanceRole=replica",
            "-o=jsonpath={range .items[*]}{.metadata.name} {.status.containerStatuses[0].restartCount},{end}",
        );
        let pods = self.lab.kubectl(&["get", "pods", selector, fields])?;
        for (pod, restarts) in pods.split(',').filter_map(|pod| pod.split_once(' ')) {
            if restarts != "0" {
                self.lab.kubectl(&["delete", "pod", pod])?;
                self.await_health()?;
            }
        }
        Ok(())
    }

    /// Makes the instance on this node the primary, as `kubectl cnpg promote` does.
    pub(crate) fn promote(&self, node: &str) -> Result<()> {
        let pods = self.lab.with_cluster(|cluster| cluster.pods("default"))?;
        let mut pods = pods
            .into_iter()
            .filter(|pod| pod.name.starts_with(self.name) && pod.ready);
        let pod = pods
            .find(|pod| pod.node.as_deref() == Some(node))
            .context("no instance on that node")?;
        if self.primary()? == pod.name {
            return Ok(());
        }
        let status = json!({"status": {
            "targetPrimary": pod.name, "targetPrimaryTimestamp": format!("{:.6}", Timestamp::now()),
            "phase": "Switchover in progress",
        }});
        let object = format!("clusters.postgresql.cnpg.io/{}", self.name);
        self.lab.kubectl(&[
            "patch",
            &object,
            "--subresource=status",
            "--type=merge",
            "-p",
            &status.to_string(),
        ])?;
        self.await_health()?;
        ensure!(
            self.primary()? == pod.name,
            "the operator has chosen another primary"
        );
        Ok(())
    }
}
