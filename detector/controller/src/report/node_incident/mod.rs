//! The content of a `NodeIncident`, a custom resource that `kubectl get nodeincidents` shows. Stewards write one for
//! each node that they remediate or evacuate, or would. The client commands read them.
//!
//! All times in it count from [`NodeIncident::started_ms`]. Several stewards may write one object: each merges what it
//! knows into what is stored. Earlier versions must be able to read it, and they reject a timeline with an unknown step.
//! New information therefore goes into new fields.

mod draft;
mod force;
mod merge;
mod open_report;
mod pause;
mod pod;
mod replacements;
mod reporter;
#[cfg(test)]
mod tests;
mod timeline;
mod workload;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use detector_core::identity::BootId;
use detector_core::mode::Mode;
use detector_core::names;
use detector_core::verdict::Verdict;

pub use draft::{Draft, StoredIncident, WritePlan};
pub use force::{ForceReport, WriteReport};
pub use pause::Silence;
pub use replacements::{LabelSelector, PodChange};
pub use reporter::{IncidentReporter, ReportCommand, ReportId};
pub use timeline::TimelineStep;
pub use workload::{Obstacle, ReplacementState, WorkloadReport};

/// Maximum number of steps in [`NodeIncident::timeline`].
pub const MAX_STEPS: usize = 100;

/// Maximum number of pods in [`NodeIncident::pods`]. Kubernetes supports 110 pods on a node, and some providers allow
/// 250.
pub const MAX_PODS: usize = 256;

/// Maximum length of a text, in characters. Longer ones are cut.
pub const MAX_TEXT: usize = 200;

/// Maximum number of Leases in [`NodeIncident::leases`].
pub const MAX_LEASES: usize = 64;

/// Stewards use the API server's clock only if their own differs by more than this, in ms. The API server names whole
/// seconds.
const CLOCK_TOLERANCE_MS: u64 = 3_000;

/// By default, Kubernetes takes no Node for lost sooner after its death, in ms.
const EARLIEST_NOT_READY_MS: u64 = 30_000;

/// Path of the objects in the API.
pub const PATH: &str = "/apis/node-failure-detector.io/v1/nodeincidents";

/// Version of the objects.
pub const API_VERSION: &str = "node-failure-detector.io/v1";

/// One incident of one node, as the stewards saw it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeIncident {
    /// Name of the Node.
    pub node: String,
    /// The boot of the host that the incident is about.
    pub boot: BootId,
    /// Name of the Node on which the steward ran that created this object.
    pub steward: String,
    /// Date and time of the first lost probe, in ms since the epoch. If the incident began otherwise, as with a goodbye,
    /// it is that of the first step.
    pub started_ms: u64,
    /// The worst verdict.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verdict: Option<Verdict>,
    /// The host lived, but showed a cause of an evacuation. Such an incident has no verdict, and begins with the diagnosis.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sick: Option<SickReport>,
    /// Whether the steward wrote its decisions to Kubernetes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mode: Option<Mode>,
    /// Time from the first lost probe to the worst verdict, in ms.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detected_ms: Option<u64>,
    /// Number of pods that were handed over or deleted, or would have been.
    pub pods_moved: usize,
    /// The worst state in [`Self::workloads`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replacements: Option<ReplacementState>,
    /// When each of [`Self::followed_pods`] had a Ready replacement: the time to recovery.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recovered_ms: Option<u64>,
    /// The same boot was heard again after `Dead`. So the host was only paused or cut off.
    pub mistaken: bool,
    /// Whether it was heard again before any steward gave its pods up. None: it is still silent, or the stewards are
    /// older than 0.4.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub short_pause: Option<bool>,
    /// An operator asked for this silence or sickness, see [`detector_core::names::DRILL`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub drill: bool,
    /// When the host was heard again, also after a reboot. For a sick one: when its evacuation ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub heard_again_ms: Option<u64>,
    /// When nothing was left to do. The host may still be dead.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ended_ms: Option<u64>,
    /// What the steward saw and did, without Events and the writes about single pods.
    pub timeline: Vec<TimelineStep>,
    /// Number of steps that did not fit into the timeline.
    #[serde(skip_serializing_if = "is_zero")]
    pub omitted_steps: usize,
    /// What happened to each pod of the node, by `namespace/name`.
    pub pods: BTreeMap<String, PodReport>,
    /// Number of pods that did not fit.
    #[serde(skip_serializing_if = "is_zero")]
    pub omitted_pods: usize,
    /// What came of the moved pods, by [`pod::WorkloadRef::name`]. Only with [`Mode::Enforce`].
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub workloads: BTreeMap<String, WorkloadReport>,
    /// The forced move. Its pods are in [`Self::pods`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub force: Option<ForceReport>,
    /// The Leases that the host or its pods held at its death, by `namespace/name`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub leases: BTreeMap<String, LeaseReport>,
    /// The last time without progress, by the kind of write that did not succeed.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub stalls: BTreeMap<String, StallReport>,
    /// What Kubernetes did by itself. Only with [`Mode::Observe`], as a remediation comes before it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kubernetes: Option<KubernetesReaction>,
}

impl NodeIncident {
    /// The pods that the stewards move, or would move. Their write may have failed.
    pub fn moving_pods(&self) -> impl Iterator<Item = (&String, &PodReport)> {
        let pods = self.pods.iter();
        pods.filter(|(_, pod)| pod.outcome != PodOutcome::Stayed)
    }

    /// The moved pods whose replacements are followed. Those of stewards are not: in a cluster of three nodes, one has no
    /// place until the node is back, and no user waits for it.
    pub fn followed_pods(&self) -> impl Iterator<Item = (&String, &PodReport)> {
        self.moving_pods()
            .filter(|(name, _)| name.split('/').next() != Some(names::NAMESPACE))
    }

    /// When Kubernetes evicted this pod. A delete before the Node was lost is somebody else's. Stewards record that too
    /// if the pod vanishes at once, and earlier versions always did.
    #[must_use]
    pub fn evicted_ms(&self, pod: &PodReport) -> Option<u64> {
        let lost_ms = |seen: &KubernetesReaction| seen.not_ready_ms.unwrap_or(EARLIEST_NOT_READY_MS);
        let lost_ms = self.kubernetes.as_ref().map_or(0, lost_ms);
        pod.kubernetes_ms.filter(|ms| *ms >= lost_ms)
    }

    fn cause(&self) -> Option<&str> {
        self.sick.as_ref().map(|sick| sick.cause.as_str())
    }

    /// Whether the node needed a remediation.
    fn has_failed(&self) -> bool {
        self.verdict.is_some_and(Verdict::needs_remediation)
    }

    /// Calculates the fields that follow from the others.
    fn summarize(&mut self) {
        let is_dry_run = self.mode == Some(Mode::Observe);
        let moved = self.moving_pods();
        self.pods_moved = moved
            .filter(|(_, pod)| is_dry_run || pod.written_ms.is_some())
            .count();
        self.mistaken &= self.verdict == Some(Verdict::Dead);
        let workloads = || self.workloads.values();
        self.replacements = workloads().map(|workload| workload.state).max();
        let ready = workloads().filter(|workload| workload.state == ReplacementState::Ready);
        let last_ms = ready.map(|workload| workload.since_ms).max();
        self.recovered_ms = last_ms.filter(|_| self.is_settled());
    }

    /// Whether no moved pod waits for a replacement.
    fn is_settled(&self) -> bool {
        let settled = self
            .workloads
            .values()
            .filter(|workload| workload.state.is_final());
        let pods = settled.fold(0, |sum: usize, workload| sum.saturating_add(workload.pods));
        pods >= self.followed_pods().count()
    }

    /// Counts all times from another moment. Earlier times become 0.
    fn count_from(&mut self, started_ms: u64) {
        let before_ms = std::mem::replace(&mut self.started_ms, started_ms);
        let mut times: Vec<&mut u64> = Vec::new();
        times.extend(&mut self.recovered_ms);
        times.extend(&mut self.heard_again_ms);
        times.extend(&mut self.ended_ms);
        for step in &mut self.timeline {
            times.push(&mut step.at_ms);
            times.extend(&mut step.last_ms);
        }
        for pod in self.pods.values_mut() {
            times.push(&mut pod.decided_ms);
            times.extend(pod.written_ms.iter_mut().chain(&mut pod.kubernetes_ms));
            times.extend(pod.force.iter_mut().flat_map(WriteReport::times));
        }
        times.extend(self.force.iter_mut().flat_map(ForceReport::times));
        times.extend(self.workloads.values_mut().map(|workload| &mut workload.since_ms));
        for lease in self.leases.values_mut() {
            times.extend(lease.decided_ms.iter_mut().chain(&mut lease.released_ms));
        }
        for stall in self.stalls.values_mut() {
            times.push(&mut stall.since_ms);
            times.extend(&mut stall.until_ms);
        }
        if let Some(seen) = &mut self.kubernetes {
            times.extend(seen.not_ready_ms.iter_mut().chain(&mut seen.checked_ms));
        }
        for ms in times {
            *ms = ms.saturating_add(before_ms).saturating_sub(started_ms);
        }
    }

    /// Gives an object of an earlier release today's meaning. Its times may count from the first suspicion, and a steward of 0.3.0
    /// has left `shortPause` as it was when it added its own moves. Stewards need not call this, because each merge does the same.
    pub fn migrate(&mut self) {
        self.count_from_first_loss();
        self.merge_short_pause(None);
    }

    /// Counts all times from the first lost probe, if the first verdict shows that it was before the start. A steward that starts
    /// while the node is dead sees it long after that.
    fn count_from_first_loss(&mut self) {
        let mut steps = self.timeline.iter();
        let earlier =
            steps.find_map(|step| Some(timeline::silence_ms(&step.step)?.saturating_sub(step.at_ms)));
        self.count_from(self.started_ms.saturating_sub(earlier.unwrap_or_default()));
    }
}

/// Cuts a text to this number of characters.
fn cut(text: &str, length: usize) -> String {
    text.chars().take(length).collect()
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde gives a reference")]
const fn is_zero(number: &usize) -> bool {
    *number == 0
}

/// Why a living node was evacuated, or would have been. It has texts, so that this version can read the causes of later ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SickReport {
    /// The [name](crate::Sickness::name) of the first cause.
    pub cause: String,
    /// What showed it.
    pub evidence: String,
    /// Why the stewards had stopped when they last looked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stopped: Option<String>,
}

/// What a steward does with a pod of a dead node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PodOutcome {
    /// The pod is handed over to its Deployment, so that its ReplicaSet creates a replacement.
    Moved,
    /// The pod is deleted after the confirmation or by force, or evicted from a sick node. Its owner then replaces it.
    Deleted,
    /// The pod is left to Kubernetes.
    Stayed,
}

/// What happened to one pod.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PodReport {
    /// What the steward did, or would have done.
    pub outcome: PodOutcome,
    /// When the steward decided it.
    pub decided_ms: u64,
    /// When the API server had accepted the write. None in mode `observe`, and if the write has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub written_ms: Option<u64>,
    /// How often the write was decided again.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub repeats: usize,
    /// Why the pod stays, or why the write has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// When Kubernetes evicted the pod by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubernetes_ms: Option<u64>,
    /// Its forced delete, which may follow a handover or a graceful delete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub force: Option<WriteReport>,
}

/// A Lease of a leader election that the host held.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LeaseReport {
    /// Its `holderIdentity`. None: it was released before a steward listed the Leases for this report.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub holder: Option<String>,
    /// When a steward decided to release it, also in mode `observe`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub decided_ms: Option<u64>,
    /// When the API server had accepted the release.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub released_ms: Option<u64>,
    /// Why the release has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
}

/// A time in which a remediation or a return made no progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StallReport {
    /// The object and the last error.
    pub reason: String,
    /// When the steward raised the alarm.
    pub since_ms: u64,
    /// When the stall was over.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until_ms: Option<u64>,
}

/// What Kubernetes did by itself about a node that a steward only observed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct KubernetesReaction {
    /// When the Node was not ready any more. From then on, its pods get no traffic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub not_ready_ms: Option<u64>,
    /// When a steward last looked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checked_ms: Option<u64>,
}
