//! What came of the moved pods of one workload.

use serde::{Deserialize, Serialize};

/// How far the replacements of a workload have come. Later variants are worse.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplacementState {
    /// The workload was scaled down, rolled out or deleted in the meantime.
    NotNeeded,
    /// Each moved pod has a Ready replacement.
    Ready,
    /// A replacement has a node, and is not Ready.
    Starting,
    /// A replacement has no node.
    Pending,
    /// A replacement does not exist.
    NotCreated,
    /// A state of a later version.
    #[default]
    #[serde(other)]
    Unknown,
}

impl ReplacementState {
    /// Whether nothing is left to wait for.
    #[must_use]
    pub const fn is_final(self) -> bool {
        match self {
            Self::NotNeeded | Self::Ready => true,
            Self::Starting | Self::Pending | Self::NotCreated | Self::Unknown => false,
        }
    }
}

/// What keeps a replacement from becoming Ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Obstacle {
    /// The handover or the delete of the old pod has failed, so its ReplicaSet still counts it.
    NotReleased,
    /// The dead host was the leader of the controller manager, or of the scheduler.
    NoLeader,
    /// A ResourceQuota forbids another pod.
    Quota,
    /// An admission webhook denies the pod, or cannot be called.
    Webhook,
    /// The API server refuses the pod for another reason.
    Refused,
    /// The scheduler finds no node.
    Unschedulable,
    /// A container does not start, or ends again.
    Container,
    /// An obstacle of a later version.
    #[serde(other)]
    Unknown,
}

impl Obstacle {
    /// Classifies the message of a ReplicaSet's condition `ReplicaFailure`. Its reason is `FailedCreate` in all cases.
    pub(super) fn of_failed_create(message: &str) -> Self {
        let has = |parts: [&str; 2]| parts.iter().any(|part| message.contains(part));
        if has(["admission webhook", "failed calling webhook"]) {
            Self::Webhook
        } else if has(["exceeded quota", "failed quota"]) {
            Self::Quota
        } else {
            Self::Refused
        }
    }
}

/// The replacements of one workload, as a steward last saw them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct WorkloadReport {
    /// Name of the Deployment, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deployment: Option<String>,
    /// Number of pods that the stewards move.
    pub pods: usize,
    /// Whether one of them is forced.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub forced: bool,
    /// Number of replacements that have become Ready.
    pub ready: usize,
    /// The state of the slowest replacement.
    pub state: ReplacementState,
    /// When this state began. With [`ReplacementState::Ready`], it is the time to recovery.
    pub since_ms: u64,
    /// What keeps the replacement in this state.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<Obstacle>,
    /// What the scheduler, the API server or the kubelet says about it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The last obstacle that is gone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delayed_by: Option<Obstacle>,
}
