//! The fields of a pod that stewards and client commands need.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::Deserialize;

use super::Amounts;
use super::host_path::HostPath;
use super::resources::{Requirements, ResourceList, combine};
use super::{ConditionView, Meta, Object, address};
use crate::change;
use crate::objects::demands::{Demands, PodTerm, Port};
use crate::objects::milliseconds;
use crate::objects::placement::{Affinity, Placement, Spread};
use crate::objects::{
    AddressRequest, ConnectionsEnd, ForceConsent, Handover, HostContent, Pod, PodRef, Toleration,
    WorkloadKind, seconds,
};
use detector_core::names;

/// Annotation with the source from which the kubelet got the pod.
const SOURCE: &str = "kubernetes.io/config.source";

/// Annotation of a mirror pod.
const MIRROR: &str = "kubernetes.io/config.mirror";

/// Start of the readiness gates of the AWS Load Balancer Controller, and the gate of GKE's network endpoint groups.
const BALANCER_GATES: [&str; 2] = [
    "target-health.elbv2.k8s.aws/",
    "cloud.google.com/load-balancer-neg-ready",
];

/// Group and kind of controllers that create a pod for one Node, and set its `nodeName` themselves. Nothing in such a pod
/// shows that it never runs elsewhere.
const NODE_CONTROLLERS: [(&str, &str); 3] = [
    ("longhorn.io", "InstanceManager"),
    ("longhorn.io", "BackingImageManager"),
    ("longhorn.io", "BackingImageDataSource"),
];

/// Reasons for which each new container waits.
const NORMAL_WAITS: [&str; 2] = ["ContainerCreating", "PodInitializing"];

/// `v1/Pod`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct PodView {
    /// Metadata.
    pub metadata: Meta,
    spec: PodSpec,
    status: PodStatus,
}
object!(PodView);

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PodSpec {
    node_name: String,
    containers: Vec<Container>,
    init_containers: Vec<Container>,
    resources: Requirements,
    overhead: ResourceList,
    termination_grace_period_seconds: Option<i64>,
    tolerations: Vec<Toleration>,
    node_selector: BTreeMap<String, String>,
    affinity: Affinities,
    priority: i32,
    preemption_policy: String,
    topology_spread_constraints: Vec<Spread>,
    /// Whether the pod uses the network of its host.
    host_network: bool,
    volumes: Vec<Volume>,
    readiness_gates: Vec<ReadinessGate>,
    resource_claims: Vec<ResourceClaimUse>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Affinities {
    #[serde(flatten)]
    to_nodes: Affinity,
    pod_affinity: PodAffinity,
    pod_anti_affinity: PodAffinity,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct PodAffinity {
    #[serde(rename = "requiredDuringSchedulingIgnoredDuringExecution")]
    required: Vec<PodTerm>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ResourceClaimUse {
    /// None: the claim comes from a template.
    resource_claim_name: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ReadinessGate {
    condition_type: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Container {
    resources: Requirements,
    name: String,
    /// `Always` makes an init container a sidecar.
    restart_policy: String,
    ports: Vec<Port>,
    volume_mounts: Vec<VolumeUse>,
    /// Volumes that the container uses as block devices. It can write to them.
    volume_devices: Vec<VolumeUse>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct VolumeUse {
    name: String,
    mount_path: String,
    read_only: bool,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Volume {
    name: String,
    persistent_volume_claim: Option<ClaimSource>,
    /// An inline volume of a CSI driver. Most have secrets or certificates.
    csi: Option<CsiSource>,
    host_path: Option<HostPath>,
    /// All other sources.
    #[serde(flatten)]
    source: BTreeMap<String, OtherSource>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(untagged, rename_all_fields = "camelCase")]
enum OtherSource {
    WithAccess { read_only: bool },
    Any(serde::de::IgnoredAny),
}

impl Volume {
    /// Whether a second node could write to it beside this one. `readOnly` does not count on a block device, because even
    /// a read-only mount replays the journal.
    fn is_shared(&self) -> bool {
        self.source.iter().any(|(name, source)| match source {
            OtherSource::WithAccess { read_only: true } if FILE_PROTOCOLS.contains(&name.as_str()) => false,
            _ => !LOCAL.contains(&name.as_str()),
        })
    }
}

/// The other volume sources that are local to one host, that belong to one pod alone, or that no pod can write to.
const LOCAL: [&str; 8] = [
    "emptyDir",
    "ephemeral",
    "gitRepo",
    "configMap",
    "secret",
    "downwardAPI",
    "projected",
    "image",
];

/// The volume sources that are made for several writers.
const FILE_PROTOCOLS: [&str; 5] = ["nfs", "cephfs", "glusterfs", "azureFile", "quobyte"];

/// The CSI drivers whose inline volumes hold only secrets, certificates, sockets or the code of an agent.
const DRIVERS_WITHOUT_DATA: [&str; 8] = [
    "secrets-store.csi.k8s.io",
    "secrets-store-gke.csi.k8s.io",
    "csi.sharedresource.openshift.io",
    "csi.cert-manager.io",
    "spiffe.csi.cert-manager.io",
    "csi.spiffe.io",
    "k8s.csi.datadoghq.com",
    "csi.oneagent.dynatrace.com",
];

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ClaimSource {
    claim_name: String,
    read_only: bool,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct CsiSource {
    driver: String,
    read_only: bool,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PodStatus {
    phase: String,
    #[serde(rename = "podIPs")]
    pod_ips: Vec<PodIp>,
    conditions: Vec<ConditionView>,
    container_statuses: Vec<ContainerStatus>,
    init_container_statuses: Vec<ContainerStatus>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ContainerStatus {
    name: String,
    ready: bool,
    state: ContainerState,
    last_state: ContainerState,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct ContainerState {
    waiting: Option<Cause>,
    terminated: Option<Cause>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Cause {
    reason: String,
    message: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct PodIp {
    ip: String,
}

impl PodView {
    /// Addresses that belong to this pod alone.
    fn addresses(&self) -> Vec<IpAddr> {
        let own = self.status.pod_ips.iter().filter(|_| !self.spec.host_network);
        own.filter_map(|address| address.ip.parse().ok()).collect()
    }

    /// How to give the pod back. None: it was not handed over, or somebody has changed the annotation.
    fn handover(&self) -> Option<Handover> {
        let text = self.metadata.annotations.get(names::HANDED_OVER)?;
        let handover: Handover = serde_json::from_str(text).ok()?;
        handover.owner.is(WorkloadKind::ReplicaSet).then_some(handover)
    }

    /// The mounts and devices by which a container can write to this volume.
    fn writers<'a>(&'a self, volume: &'a Volume) -> impl Iterator<Item = &'a VolumeUse> {
        let containers = self.spec.containers.iter().chain(&self.spec.init_containers);
        let uses = containers.flat_map(|container| {
            let mounts = container.volume_mounts.iter().filter(|mount| !mount.read_only);
            mounts.chain(&container.volume_devices)
        });
        uses.filter(|used| used.name == volume.name)
    }

    /// Whether a container can write to this volume, as far as the containers decide.
    fn is_written(&self, volume: &Volume) -> bool {
        self.writers(volume).next().is_some()
    }

    /// Whether a container uses this volume. The kubelet mounts no other.
    fn is_mounted(&self, volume: &Volume) -> bool {
        let containers = self.spec.containers.iter().chain(&self.spec.init_containers);
        let mut uses =
            containers.flat_map(|container| container.volume_mounts.iter().chain(&container.volume_devices));
        uses.any(|used| used.name == volume.name)
    }

    /// Of the `hostPath` volumes that the pod can write to, the one that most likely has data: its content and its path.
    fn host_content(&self) -> (HostContent, &str) {
        let contents = self.spec.volumes.iter().filter_map(|volume| {
            let host_path = volume.host_path.as_ref()?;
            let writers = self.writers(volume);
            let content = writers.map(|used| host_path.content(&used.mount_path)).max()?;
            Some((content, host_path.path.as_str()))
        });
        contents.max().unwrap_or_default()
    }

    /// The Node that its controller has chosen for it. Empty: the scheduler has chosen, or that is not known.
    fn chosen_node(&self) -> String {
        let is_chosen = self.metadata.controller().is_some_and(|owner| {
            let group = owner.api_version.split('/').next().unwrap_or_default();
            NODE_CONTROLLERS.contains(&(group, &owner.kind))
        });
        if is_chosen {
            self.spec.node_name.clone()
        } else {
            String::new()
        }
    }

    /// The claims that no container can write to.
    fn read_only_claims(&self) -> Vec<String> {
        // Two volumes can use the same claim.
        let claims = || {
            let volumes = self.spec.volumes.iter();
            volumes.filter_map(|volume| Some((volume, volume.persistent_volume_claim.as_ref()?)))
        };
        let written: Vec<&String> = claims()
            .filter(|(volume, claim)| !claim.read_only && self.is_written(volume))
            .map(|(_, claim)| &claim.claim_name)
            .collect();
        let names = claims().map(|(_, claim)| &claim.claim_name);
        names.filter(|name| !written.contains(name)).cloned().collect()
    }

    /// The condition of this type, if it has this status.
    fn condition(&self, r#type: &str, status: &str) -> Option<&ConditionView> {
        let mut conditions = self.status.conditions.iter();
        conditions.find(|condition| condition.r#type == r#type && condition.status == status)
    }

    /// The same, if a steward has written it.
    fn own_condition(&self, r#type: &str, status: &str) -> Option<&ConditionView> {
        self.condition(r#type, status)
            .filter(|condition| condition.reason == names::REASON)
    }

    /// The status of each container, in the order in which they start.
    fn container_statuses(&self) -> impl Iterator<Item = &ContainerStatus> {
        (self.status.init_container_statuses.iter()).chain(&self.status.container_statuses)
    }

    /// Why the scheduler finds no node.
    fn scheduler_message(&self) -> Option<&str> {
        let refusal = self.condition("PodScheduled", "False")?;
        Some(refusal.message.as_str()).filter(|message| !message.is_empty())
    }

    /// See [`Pod::obstacle`].
    fn obstacle(&self) -> Option<String> {
        if self.spec.node_name.is_empty() {
            return self.scheduler_message().map(str::to_owned);
        }
        self.container_statuses().find_map(|container| {
            let reason = container.state.waiting.as_ref()?.reason.as_str();
            (!NORMAL_WAITS.contains(&reason)).then(|| format!("container {}: {reason}", container.name))
        })
    }

    /// Why it does not start, in the words of a container, the kubelet or the scheduler. Unlike [`Pod::obstacle`], this may
    /// quote the output of a container.
    #[must_use]
    pub fn problem(&self) -> Option<&str> {
        let causes = self.container_statuses().flat_map(|container| {
            [
                &container.last_state.terminated,
                &container.state.terminated,
                &container.state.waiting,
            ]
        });
        let mut messages = causes.flatten().map(|cause| cause.message.as_str());
        messages
            .find(|message| !message.is_empty())
            .or_else(|| self.scheduler_message())
    }

    /// The Node on which it runs, or for which a DaemonSet has made it.
    #[must_use]
    pub fn node(&self) -> Option<&str> {
        let bound = Some(self.spec.node_name.as_str()).filter(|name| !name.is_empty());
        bound.or_else(|| self.spec.affinity.to_nodes.named_node())
    }

    /// Whether the condition `Ready` is `True`.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.condition("Ready", "True").is_some()
    }

    /// The containers and sidecars.
    fn lasting_containers(&self) -> impl Iterator<Item = &Container> {
        let sidecars = (self.spec.init_containers.iter()).filter(|init| init.restart_policy == "Always");
        self.spec.containers.iter().chain(sidecars)
    }

    /// Whether all containers, sidecars and readiness gates are ready. The kubelet computes `Ready` from these.
    fn are_parts_ready(&self) -> bool {
        let is_ready = |container: &Container| {
            self.container_statuses()
                .any(|status| status.name == container.name && status.ready)
        };
        let mut gates = self.spec.readiness_gates.iter();
        self.lasting_containers().all(is_ready)
            && gates.all(|gate| self.condition(&gate.condition_type, "True").is_some())
    }

    /// The sum of its requests, or of its limits. An init container runs beside the sidecars before it.
    fn total(&self, of_container: fn(&Requirements) -> Amounts, of_pod: &ResourceList) -> Amounts {
        let (mut running, mut starting) = (Amounts::new(), Amounts::new());
        for init in &self.spec.init_containers {
            let mut amounts = of_container(&init.resources);
            combine(&mut amounts, running.clone(), |a, b| a + b);
            if init.restart_policy == "Always" {
                running = amounts;
            } else {
                combine(&mut starting, amounts, f64::max);
            }
        }
        for container in &self.spec.containers {
            combine(&mut running, of_container(&container.resources), |a, b| a + b);
        }
        combine(&mut running, starting, f64::max);
        running.extend(of_pod.amounts());
        combine(&mut running, self.spec.overhead.amounts(), |a, b| a + b);
        // Each pod has a container, so an object without one says nothing about its demands.
        running.extend(self.spec.containers.first().map(|_| (String::from("pods"), 1.0)));
        running
    }

    fn ports(&self) -> impl Iterator<Item = &Port> {
        self.lasting_containers().flat_map(|container| &container.ports)
    }

    fn demands(&self) -> Demands {
        Demands {
            requests: self.total(Requirements::of_container, &self.spec.resources.requests),
            limits: self.total(|own| own.limits.amounts(), &self.spec.resources.limits),
            host_ports: self
                .ports()
                .filter_map(|port| port.on_host(self.spec.host_network))
                .collect(),
            affinity: self.spec.affinity.pod_affinity.required.clone(),
            anti_affinity: self.spec.affinity.pod_anti_affinity.required.clone(),
            never_preempts: self.spec.preemption_policy == "Never",
        }
    }

    /// The pod for the remediation.
    #[must_use]
    pub fn pod(&self) -> Pod {
        let meta = &self.metadata;
        let claims = self.spec.volumes.iter();
        let claims = claims.filter_map(|volume| volume.persistent_volume_claim.as_ref());
        let created = meta.creation_timestamp.as_deref();
        let created_ms = created.and_then(milliseconds).unwrap_or_default();
        let read_only_claims = self.read_only_claims();
        let read_only_mounts = (claims.clone())
            .filter(|claim| !claim.read_only && read_only_claims.contains(&claim.claim_name))
            .map(|claim| claim.claim_name.clone())
            .collect();
        let (host_content, host_path) = self.host_content();
        let due_ms = meta.deletion_timestamp.as_deref().and_then(milliseconds);
        let grace_s =
            u64::try_from(meta.deletion_grace_period_seconds.unwrap_or_default()).unwrap_or_default();
        Pod {
            id: PodRef {
                namespace: meta.namespace.clone(),
                name: meta.name.clone(),
                uid: meta.uid.clone(),
            },
            resource_version: meta.resource_version.clone(),
            node: self.spec.node_name.clone(),
            labels: meta.labels.clone(),
            owner: meta.controller(),
            is_static: meta.annotations.contains_key(MIRROR)
                || meta.annotations.get(SOURCE).is_some_and(|source| source != "api"),
            opted_out: meta.opted_out(),
            created_ms,
            bound_ms: self
                .condition("PodScheduled", "True")
                .and_then(ConditionView::since_ms)
                .unwrap_or(created_ms),
            is_never_suspect: meta.says(names::SUSPECT, names::NEVER),
            terminating: meta.deletion_timestamp.is_some(),
            due_ms,
            deleted_ms: due_ms.map(|due_ms| due_ms.saturating_sub(grace_s.saturating_mul(1_000))),
            is_evicted: self.condition("DisruptionTarget", "True").is_some_and(|target| {
                ["DeletionByTaintManager", "DeletionByPodGC"].contains(&&*target.reason)
            }),
            finished: matches!(self.status.phase.as_str(), "Succeeded" | "Failed"),
            is_failed_by_steward: self
                .own_condition("DisruptionTarget", "True")
                .is_some_and(|mark| {
                    [change::FAILED_MESSAGE, change::RELEASED_MESSAGE].contains(&&*mark.message)
                }),
            priority: self.spec.priority,
            demands: Box::new(self.demands()),
            ports: self.ports().filter_map(Port::of_tcp).collect(),
            ready: self.is_ready(),
            ready_ms: self.condition("Ready", "True").and_then(ConditionView::since_ms),
            obstacle: self.obstacle(),
            marked: self.own_condition("DisruptionTarget", "True").is_some(),
            ready_in: self
                .own_condition("Ready", "False")
                .and_then(|mark| change::ready_in(&mark.message)),
            containers_marked: self.own_condition("ContainersReady", "False").is_some(),
            has_unready_part: !self.are_parts_ready(),
            has_balancer_gate: self.spec.readiness_gates.iter().any(|gate| {
                BALANCER_GATES
                    .iter()
                    .any(|start| gate.condition_type.starts_with(start))
            }),
            handover: self.handover(),
            deletion_cost: meta.annotations.get(names::DELETION_COST).cloned(),
            moves_with_volumes: meta.moves_with_volumes(),
            moves_early: meta.allows(names::MOVE_EARLY),
            release: meta.allows(names::RELEASE),
            connections_end: (meta.annotations.get(names::END_CONNECTIONS_AFTER))
                .map(|value| ConnectionsEnd::parse(value)),
            fail_over_after: (meta.annotations.get(names::FAIL_OVER_AFTER))
                .map(|value| seconds(names::FAIL_OVER_AFTER, value)),
            claims: claims.map(|claim| claim.claim_name.clone()).collect(),
            read_only_claims,
            read_only_mounts,
            writes_inline_volume: self.spec.volumes.iter().any(|volume| {
                let csi = volume.csi.as_ref();
                csi.is_some_and(|csi| !csi.read_only && !DRIVERS_WITHOUT_DATA.contains(&csi.driver.as_str()))
                    && self.is_mounted(volume)
            }),
            shared_volume: self.spec.volumes.iter().any(Volume::is_shared),
            writes_shared_volume: (self.spec.volumes.iter())
                .any(|volume| volume.is_shared() && self.is_written(volume)),
            has_inline_disk: self.spec.volumes.iter().any(|volume| {
                let mut sources = volume.source.keys().map(String::as_str);
                sources.any(|source| !LOCAL.contains(&source) && !FILE_PROTOCOLS.contains(&source))
            }),
            host_network: self.spec.host_network,
            address_request: if self.spec.host_network {
                AddressRequest::Any
            } else {
                address::request(&meta.annotations)
            },
            host_content,
            host_path: host_path.to_owned(),
            resource_claims: (self.spec.resource_claims.iter())
                .filter_map(|claim| claim.resource_claim_name.clone())
                .collect(),
            force_consent: (meta.annotations.get(names::FORCE))
                .map_or(ForceConsent::Unset, |value| ForceConsent::parse(value)),
            is_forced: meta.deletion_grace_period_seconds == Some(0),
            has_finalizer: !meta.finalizers.is_empty(),
            has_no_grace: self.spec.termination_grace_period_seconds == Some(0),
            tolerations: self.spec.tolerations.clone(),
            placement: Placement {
                node_name: self.chosen_node(),
                node_selector: self.spec.node_selector.clone(),
                affinity: self.spec.affinity.to_nodes.clone(),
                topology_spread_constraints: self.spec.topology_spread_constraints.clone(),
            },
            addresses: self.addresses(),
        }
    }
}

#[cfg(test)]
#[expect(clippy::indexing_slicing, reason = "a test fails by panicking")]
mod tests {
    use super::PodView;
    use crate::call::{Call, build_request};
    use crate::objects::PodRef;
    use crate::view::read;
    use detector_core::identity::BootId;
    use serde_json::json;
    use std::net::IpAddr;

    #[test]
    fn ports_are_those_for_tcp_of_containers_and_sidecars() {
        let pod = read::<PodView>(&json!({"spec": {
            "preemptionPolicy": "Never",
            "containers": [{"ports": [{"containerPort": 80}, {"containerPort": 53, "protocol": "UDP"}]}],
            "initContainers": [
                {"ports": [{"containerPort": 81}]},
                {"restartPolicy": "Always", "ports": [{"containerPort": 4143, "protocol": "TCP"}]},
            ],
        }}))
        .pod();
        assert_eq!((pod.ports, pod.demands.never_preempts), (vec![80, 4143], true));
    }

    #[test]
    fn only_a_file_protocol_is_no_disk() {
        for (source, is_disk) in [
            ("nfs", false),
            ("emptyDir", false),
            ("iscsi", true),
            ("rbd", true),
        ] {
            let json = json!({"spec": {"volumes": [{"name": "v", source: {}}]}});
            assert_eq!(read::<PodView>(&json).pod().has_inline_disk, is_disk, "{source}");
        }
    }

    #[test]
    fn binding_and_exemption_are_read_for_the_rule_about_suspects() {
        let mut json = json!({"metadata": {"creationTimestamp": "1970-01-01T00:00:01Z"}});
        let pod = read::<PodView>(&json).pod();
        assert_eq!((pod.bound_ms, pod.is_never_suspect), (1_000, false));
        json["metadata"]["annotations"] = json!({"node-failure-detector.io/suspect": " Never"});
        json["status"] = json!({"conditions": [
            {"type": "PodScheduled", "status": "True", "lastTransitionTime": "1970-01-01T00:05:00Z"},
            {"type": "Ready", "status": "False", "lastTransitionTime": null},
        ]});
        let pod = read::<PodView>(&json).pod();
        assert_eq!(
            (pod.created_ms, pod.bound_ms, pod.is_never_suspect),
            (1_000, 300_000, true)
        );
    }

    #[test]
    fn mark_can_be_undone_only_if_all_parts_are_ready() {
        let boot = BootId(0xb007);
        let mark = Call::Mark {
            pod: PodRef::default(),
            at_ms: 0,
            ready_in: Some(boot),
            with_containers: true,
        };
        let mut conditions = build_request(&mark, "").body["status"]["conditions"].take();
        let gate = "target-health.elbv2.k8s.aws/web";
        conditions
            .as_array_mut()
            .unwrap()
            .insert(0, json!({"type": gate, "status": "True"}));
        let marked = json!({
            "spec": {
                "containers": [{"name": "web"}],
                "initContainers": [{"name": "setup"}, {"name": "proxy", "restartPolicy": "Always"}],
                "readinessGates": [{"conditionType": gate}],
            },
            "status": {
                "conditions": conditions,
                "containerStatuses": [{"name": "web", "ready": true}],
                "initContainerStatuses": [{"name": "setup", "ready": false}, {"name": "proxy", "ready": true}],
            },
        });
        let pod = read::<PodView>(&marked).pod();
        assert!(pod.is_restorable_in(boot) && pod.marked && pod.containers_marked && pod.has_balancer_gate);
        for (field, value) in [
            ("/status/containerStatuses/0/ready", json!(false)),
            ("/status/containerStatuses", json!([])),
            ("/status/initContainerStatuses/1/ready", json!(false)),
            ("/status/conditions/0/status", json!("False")),
            ("/status/conditions/1/reason", json!("ContainersNotReady")),
            ("/status/conditions/1/message", json!("the mark of version 0.1.0")),
        ] {
            let mut changed = marked.clone();
            *changed.pointer_mut(field).unwrap() = value;
            assert!(!read::<PodView>(&changed).pod().is_restorable_in(boot), "{field}");
        }
    }

    #[test]
    fn pod_fields_are_parsed() {
        let pod = read::<PodView>(&json!({
            "metadata": {
                "name": "web-0", "namespace": "shop", "uid": "u", "resourceVersion": "9",
                "ownerReferences": [
                    {"apiVersion": "v1", "kind": "Other", "uid": "x"},
                    {"apiVersion": "apps/v1", "kind": "ReplicaSet", "uid": "rs", "controller": true}],
            },
            "spec": {
                "tolerations": [{"operator": "Exists"}],
                "volumes": [{"name": "a", "emptyDir": {}}, {"name": "b", "persistentVolumeClaim": {"claimName": "data"}},
                    {"name": "c", "ephemeral": {"volumeClaimTemplate": {}}}],
            },
            "status": {"phase": "Running", "conditions": [
                {"type": "Ready", "status": "True"},
                {"type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler"}]},
        }))
        .pod();
        assert_eq!(
            pod.owner.as_ref().map(|owner| owner.kind.as_str()),
            Some("ReplicaSet")
        );
        assert_eq!(pod.claims, ["data"], "the pod's own claim holds no other pod");
        assert!(!pod.shared_volume);
        assert!(pod.ready && !pod.marked, "a mark of another program is not ours");
        assert!(!pod.is_static && !pod.finished && !pod.terminating);
        assert_eq!(pod.tolerations[0].operator.as_deref(), Some("Exists"));
    }

    #[test]
    fn pod_has_the_time_of_its_creation() {
        let pod: PodView = read(&json!({"metadata": {"creationTimestamp": "2026-01-01T00:00:30Z"}}));
        assert_eq!(pod.pod().created_ms, 1_767_225_630_000);
    }

    #[test]
    fn deleted_pod_has_the_time_by_which_it_should_be_gone() {
        let due = |time: &str| {
            let pod: PodView = read(&json!({"metadata": {"deletionTimestamp": time}}));
            (pod.pod().terminating, pod.pod().due_ms)
        };
        assert_eq!(due("2026-01-01T00:00:30Z"), (true, Some(1_767_225_630_000)));
        assert_eq!(due("soon"), (true, None));
    }

    #[test]
    fn eviction_is_the_start_of_the_grace_period() {
        let deleted_ms = |meta| read::<PodView>(&json!({"metadata": meta})).pod().deleted_ms;
        let evicted = |grace: i64| json!({"deletionTimestamp": "1970-01-01T00:06:15Z", "deletionGracePeriodSeconds": grace});
        assert_eq!(deleted_ms(evicted(30)), Some(345_000));
        assert_eq!(deleted_ms(evicted(i64::MAX)), Some(0));
        assert_eq!(deleted_ms(json!({})), None);
    }

    #[test]
    fn drain_is_no_eviction_from_a_lost_node() {
        let is_evicted = |reason: &str| {
            let target = json!({"type": "DisruptionTarget", "status": "True", "reason": reason});
            let pod = json!({"status": {"conditions": [target]}});
            read::<PodView>(&pod).pod().is_evicted
        };
        assert!(is_evicted("DeletionByTaintManager") && is_evicted("DeletionByPodGC"));
        assert!(!is_evicted("EvictionByEvictionAPI"));
    }

    #[test]
    fn pod_of_a_daemon_set_has_its_node_before_it_is_bound() {
        let terms = json!([{"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n1"]}]}]);
        let affinity = json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}});
        let pod: PodView = read(&json!({
            "spec": {"affinity": affinity},
            "status": {"conditions": [{"type": "PodScheduled", "status": "False", "message": "Too many pods"}]},
        }));
        assert_eq!((pod.node(), pod.problem()), (Some("n1"), Some("Too many pods")));
        assert_eq!(read::<PodView>(&json!({})).node(), None);
    }

    #[test]
    fn claim_is_read_only_when_no_container_can_write_to_it() {
        let read_only = |claim: serde_json::Value, mounts: serde_json::Value, devices: serde_json::Value| {
            let pod: PodView = read(&json!({"spec": {
                "volumes": [{"name": "v", "persistentVolumeClaim": claim}],
                "containers": [{"volumeMounts": mounts, "volumeDevices": devices}],
            }}));
            pod.pod().read_only_claims == ["data"]
        };
        let claim = json!({"claimName": "data"});
        let (none, mount) = (json!([]), json!([{"name": "v"}]));
        assert!(!read_only(claim.clone(), mount.clone(), none.clone()));
        assert!(read_only(
            claim.clone(),
            json!([{"name": "v", "readOnly": true}]),
            none.clone()
        ));
        assert!(!read_only(claim, none.clone(), mount.clone()));
        assert!(read_only(
            json!({"claimName": "data", "readOnly": true}),
            mount,
            none
        ));
    }

    #[test]
    fn handover_is_read_only_from_a_valid_annotation() {
        let handover = |text: &str| {
            let annotations = json!({"node-failure-detector.io/handed-over": text});
            let pod: PodView = read(&json!({"metadata": {"annotations": annotations}}));
            pod.pod().handover
        };
        let text = |kind: &str| {
            format!(
                "{{\"owner\":{{\"apiVersion\":\"apps/v1\",\"kind\":\"{kind}\",\"name\":\"w\",\"uid\":\"u\"}},\
                 \"boot\":\"0000000000000001\",\"incident\":\"0000000000000002\"}}"
            )
        };
        assert!(handover(&text("ReplicaSet")).is_some_and(|handover| handover.owner.name == "w"));
        for text in [text("DaemonSet"), String::new(), "{}".to_owned()] {
            assert_eq!(handover(&text), None, "{text}");
        }
    }

    #[test]
    fn pod_in_the_network_of_its_host_has_no_address_of_its_own() {
        let addresses = |host_network: bool| {
            let pod: PodView = read(&json!({
                "spec": {"hostNetwork": host_network},
                "status": {"podIPs": [{"ip": "10.1.0.2"}, {"ip": "fd00::2"}, {"ip": "none"}]},
            }));
            pod.pod().addresses
        };
        let own: Vec<IpAddr> = vec![[10, 1, 0, 2].into(), [0xfd00, 0, 0, 0, 0, 0, 0, 2].into()];
        assert_eq!((addresses(false), addresses(true)), (own, Vec::new()));
    }

    #[test]
    fn grace_period_of_zero_is_noticed() {
        let has_no_grace = |spec| read::<PodView>(&json!({"spec": spec})).pod().has_no_grace;
        assert!(has_no_grace(json!({"terminationGracePeriodSeconds": 0})));
        assert!(!has_no_grace(json!({"terminationGracePeriodSeconds": 30})));
        assert!(!has_no_grace(json!({})));
    }

    #[test]
    fn volume_is_shared_when_another_host_can_write_to_it() {
        for (source, shared) in [
            ("emptyDir", false),
            ("configMap", false),
            ("hostPath", false),
            ("iscsi", true),
            ("nfs", true),
            ("csi", false),
            ("ephemeral", false),
            ("a source of tomorrow", true),
        ] {
            let volumes = json!([{"name": "a", "emptyDir": {}}, {"name": "b", source: {}}]);
            let pod: PodView = read(&json!({"spec": {"volumes": volumes}}));
            assert_eq!(pod.pod().shared_volume, shared, "{source}");
        }
    }

    #[test]
    fn inline_volume_is_written_unless_it_is_read_only() {
        let writes = |csi: serde_json::Value, mount: serde_json::Value| {
            let pod: PodView = read(&json!({"spec": {
                "volumes": [{"name": "v", "csi": csi}],
                "containers": [{"volumeMounts": [mount]}],
            }}));
            pod.pod().writes_inline_volume
        };
        let secrets = json!({"driver": "secrets-store.csi.k8s.io", "readOnly": true});
        let bucket = json!({"driver": "gcsfuse.csi.storage.gke.io"});
        assert!(!writes(secrets, json!({"name": "v"})));
        assert!(writes(bucket.clone(), json!({"name": "v"})));
        assert!(writes(bucket.clone(), json!({"name": "v", "readOnly": true})));
        assert!(!writes(bucket, json!({"name": "other"})));
    }

    #[test]
    fn static_pod_is_recognized_by_its_annotations() {
        for (annotation, value, is_static) in [
            ("kubernetes.io/config.mirror", "x", true),
            ("kubernetes.io/config.source", "file", true),
            ("kubernetes.io/config.source", "api", false),
        ] {
            let pod: PodView = read(&json!({"metadata": {"annotations": {annotation: value}}}));
            assert_eq!(pod.pod().is_static, is_static, "{annotation}={value}");
        }
    }
}
