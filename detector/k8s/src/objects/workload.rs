//! The controllers of pods.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::objects::placement::Placement;
use detector_core::identity::{BootId, IncidentId};

/// The controller of an object: its owner reference with `controller: true`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Owner {
    /// `apps/v1`, `v1`, …
    pub api_version: String,
    /// `ReplicaSet`, …
    pub kind: String,
    /// Name of the controller.
    pub name: String,
    /// UID of the controller.
    pub uid: String,
}

/// The kinds of controllers that we tell apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkloadKind {
    /// That of Kubernetes.
    ReplicaSet,
    /// That of Kubernetes.
    ReplicationController,
    /// That of Kubernetes.
    Deployment,
    /// An Argo Rollout.
    Rollout,
    /// That of OpenShift.
    DeploymentConfig,
    /// That of Kubernetes.
    Job,
    /// A Job of another group, such as Volcano's.
    ForeignJob,
    /// That of Kubernetes, or a variant such as OpenKruise's.
    StatefulSet,
    /// That of Kubernetes, or a variant.
    DaemonSet,
    /// The Node of a static pod.
    Node,
    /// Another pod.
    Pod,
    /// Any other controller, also one with a known name in a foreign group.
    Other,
}

impl WorkloadKind {
    /// The kind of an object with these fields `apiVersion` and `kind`.
    #[must_use]
    pub fn of(api_version: &str, kind: &str) -> Self {
        match (api_version, kind) {
            ("apps/v1", "ReplicaSet") => Self::ReplicaSet,
            ("v1", "ReplicationController") => Self::ReplicationController,
            ("apps/v1", "Deployment") => Self::Deployment,
            ("argoproj.io/v1alpha1", "Rollout") => Self::Rollout,
            ("batch/v1", "Job") => Self::Job,
            (_, "Job") => Self::ForeignJob,
            (_, "DeploymentConfig") => Self::DeploymentConfig,
            (_, "StatefulSet") => Self::StatefulSet,
            (_, "DaemonSet") => Self::DaemonSet,
            (_, "Node") => Self::Node,
            (_, "Pod") => Self::Pod,
            _ => Self::Other,
        }
    }

    /// Whether its pods belong to their node, so that nobody waits for them elsewhere.
    #[must_use]
    pub const fn is_per_node(self) -> bool {
        matches!(self, Self::DaemonSet | Self::Node)
    }
}

impl Owner {
    /// The kind of the controller.
    #[must_use]
    pub fn kind(&self) -> WorkloadKind {
        WorkloadKind::of(&self.api_version, &self.kind)
    }

    /// Whether the controller has this kind.
    #[must_use]
    pub fn is(&self, kind: WorkloadKind) -> bool {
        self.kind() == kind
    }

    /// Whether the controller is a custom resource, so that an operator watches its pods.
    #[must_use]
    pub fn is_custom(&self) -> bool {
        !matches!(self.api_version.as_str(), "v1" | "apps/v1" | "batch/v1")
    }
}

/// How to give a pod back that was handed over: the content of the annotation [`detector_core::names::HANDED_OVER`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handover {
    /// The ReplicaSet that the pod belongs to.
    pub owner: Owner,
    /// The boot of its node that was dead.
    pub boot: BootId,
    /// The incident of this death.
    pub incident: IncidentId,
    /// Whether the node had only just come back from an earlier death. The replacement then stays, and this pod goes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub flaps: bool,
}

/// The wishes of a ReplicaSet for its pods.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaSet {
    /// UID of the ReplicaSet.
    pub uid: String,
    /// Its controller, usually a Deployment.
    pub owner: Option<Owner>,
    /// Number of wanted pods.
    pub replicas: u32,
    /// Number of its ready pods.
    pub ready: u32,
    /// Why it cannot create a pod, in the words of the API server.
    pub create_failure: Option<String>,
    /// The revision of the Deployment that it belongs to.
    pub revision: String,
    /// Value of the annotation [`detector_core::names::MOVE_WITH_VOLUMES`]. The Deployment controller copies it from the Deployment.
    pub moves_with_volumes: Option<bool>,
    /// Whether it belongs to a DeploymentConfig of OpenShift that allows no new pod beside an old one.
    pub forbids_surge: bool,
    /// The Nodes that its template allows.
    pub template: Box<Placement>,
    /// The annotation by which its template asks for a fixed IP or MAC address.
    pub fixed_address: Option<Box<str>>,
}

/// The wishes of a Deployment or an Argo Rollout for its pods.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Deployment {
    /// UID of the Deployment.
    pub uid: String,
    /// Its own controller, which writes it.
    pub operator: Option<Owner>,
    /// Whether a new pod may run beside an old one. `Recreate` and `maxSurge: 0` forbid it.
    pub surges: bool,
    /// Whether the annotation [`detector_core::names::MOVE_EARLY`] is `true`.
    pub moves_early: bool,
    /// The newest revision.
    pub revision: String,
    /// Whether all its pods have this revision.
    pub is_complete: bool,
    /// Whether its rollout is paused, or its new pods are refused, as by a full quota.
    pub is_halted: bool,
    /// Time for which a pod must be ready before it counts.
    pub min_ready: Duration,
}
