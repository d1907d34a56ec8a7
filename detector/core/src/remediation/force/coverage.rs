//! Which pods of a dead node wait for a proof, and whether the proofs Storage and Gate cover them.
//!
//! Storage needs all pods of the node, also those that stewards would not force. The taint `out-of-service` is for
//! the whole Node, and five minutes later Kubernetes forces every pod on it that is terminating.

use thiserror::Error;

use crate::fence::Proof;
use crate::names;
use crate::remediation::api::objects::{Owner, Pod, Volume, VolumeSource};
use crate::remediation::force::survey::Survey;
use crate::remediation::placement::{self, Candidates};
use crate::remediation::policy::{self, StayReason, VolumeAccess};
use crate::remediation::settings::Force;

/// Why a pod is not forced, or not covered. The texts follow the name of the pod.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum Gap {
    #[error("{}", .0.text())]
    Stays(StayReason),
    #[error("can write to a folder of its host, which would be empty elsewhere")]
    HostPath,
    #[error("uses the host's network, some of whose ports pass a shut gate")]
    HostNetwork,
    #[error(
        "shares the block device of the claim {0} with other nodes, perhaps by a hypervisor and past the gate"
    )]
    SharedDisk(String),
    #[error("the claim {0} or its volume could not be read")]
    Unreadable(String),
    #[error("must run only once, and writes to no volume that could be taken from it")]
    NoVolume,
    #[error("can write to a network volume that is no claim")]
    NoClaim,
    #[error("the volume of the claim {0} has no CSI driver")]
    NoDriver(String),
    #[error("the driver {driver} of the claim {claim} is not in --force-drivers")]
    Unlisted { claim: String, driver: String },
    #[error("the driver {0} is not installed: it has no CSIDriver object that can be read")]
    NotInstalled(String),
    #[error("the volume of the claim {0} can be attached to several nodes at once")]
    ManyNodes(String),
    #[error("the volume of the claim {0} has no VolumeAttachment that can be read, so no detach revokes it")]
    NotAttached(String),
}

/// What the forced move has to do with a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// It runs elsewhere only after a forced delete.
    Waits,
    /// It has a replacement, which it may keep from running by a quota or an anti-affinity. It causes no commit.
    Replaced,
    /// It would wait, but no proof moves it.
    Held(Gap),
    /// It needs no forced delete.
    Other,
}

/// What the proof Storage says about a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Cover {
    /// A detach takes each volume that it can write to.
    Revoked,
    /// Its owner has allowed the force by an annotation.
    Allowed,
    /// It cannot run elsewhere, or has neither a unique name nor a network volume to write to.
    Harmless,
    /// It blocks the proof.
    Missing(Gap),
}

/// One pod that may still run on the node.
#[derive(Clone, Debug)]
pub(crate) struct AssessedPod {
    pub(crate) pod: Pod,
    pub(crate) role: Role,
    pub(crate) cover: Cover,
    /// Whether stewards may write to it.
    pub(super) is_open: bool,
    /// How it could write while the gate is shut.
    past_gate: Option<Gap>,
}

impl AssessedPod {
    /// Whether only a forced delete could move it.
    pub(crate) const fn is_concerned(&self) -> bool {
        matches!(self.role, Role::Waits | Role::Held(_))
    }

    /// Whether it waits, and is no steward. Two stewards at once do no harm, so one neither needs nor blocks a gate.
    fn waits_for_gate(&self) -> bool {
        self.role == Role::Waits && self.pod.id.namespace != names::NAMESPACE
    }

    /// Why it blocks the proof Gate. The reboot that follows would also hit a pod that has opted out.
    pub(crate) fn gate_gap(&self) -> Option<Gap> {
        let could_move =
            self.waits_for_gate() || (matches!(self.role, Role::Held(_)) && self.cover != Cover::Harmless);
        match &self.cover {
            Cover::Missing(gap) if !self.is_open => Some(gap.clone()),
            _ => self.past_gate.clone().filter(|_| could_move),
        }
    }

    /// Whether it is forced once the node is fenced with this proof.
    pub(crate) const fn is_forced_by(&self, proof: Proof) -> bool {
        match (proof, &self.role, &self.cover) {
            (Proof::Unknown, ..) | (_, Role::Held(_) | Role::Other, _) => false,
            (Proof::Off | Proof::Gate, ..)
            | (_, _, Cover::Revoked | Cover::Allowed)
            | (_, Role::Replaced, Cover::Harmless) => true,
            (Proof::Storage, _, Cover::Harmless | Cover::Missing(_)) => false,
        }
    }
}

/// All pods that may still run on the node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Coverage(pub(crate) Vec<AssessedPod>);

impl Coverage {
    /// Assesses the pods of a survey that is over.
    pub(crate) fn of(survey: &Survey, candidates: Candidates<'_>, force: &Force) -> Self {
        let assess = |pod| PodSurvey { pod, survey, force }.assess(candidates);
        Self(survey.pods().map(assess).collect())
    }

    /// The pods that wait for a proof.
    pub(super) fn waiting(&self) -> impl Iterator<Item = &AssessedPod> {
        self.0.iter().filter(|assessed| assessed.role == Role::Waits)
    }

    /// Whether a pod waits, and none blocks the proof Gate.
    pub(crate) fn allows_gate(&self) -> bool {
        self.0.iter().any(AssessedPod::waits_for_gate)
            && self.0.iter().all(|assessed| assessed.gate_gap().is_none())
    }

    /// Whether no pod blocks the proof Storage, and one waits because of a volume that a detach revokes.
    pub(crate) fn proves_storage(&self) -> bool {
        self.waiting().any(|assessed| assessed.cover == Cover::Revoked)
            && !self
                .0
                .iter()
                .any(|assessed| matches!(assessed.cover, Cover::Missing(_)))
    }
}

/// Whether its controller creates no second pod while this one exists: a StatefulSet, or an operator.
fn is_unique(pod: &Pod) -> bool {
    let is_anonymous = |owner: &Owner| policy::replaces_at_once(owner) || owner.is_job();
    pod.own_controller().is_some_and(|owner| !is_anonymous(owner))
}

/// Whether the proof Gate could move one of a node's pods, as far as the pods alone show it.
pub(super) fn may_use_gate(pods: &[Pod]) -> bool {
    let may_wait = |pod: &Pod| {
        let has_volume = !pod.claims.is_empty() || pod.shared_volume || pod.writes_inline_volume;
        let can_move = pod.own_controller().is_some() && !policy::belongs_to_node(pod);
        can_move && !pod.host_network && (has_volume || is_unique(pod))
    };
    let mut running = pods.iter().filter(|pod| !pod.finished);
    running.clone().any(may_wait) && !running.any(|pod| pod.opted_out)
}

struct PodSurvey<'a> {
    pod: &'a Pod,
    survey: &'a Survey,
    force: &'a Force,
}

impl PodSurvey<'_> {
    fn assess(&self, candidates: Candidates<'_>) -> AssessedPod {
        let pod = self.pod;
        let closed = policy::closed_reason(pod, self.survey.namespace(pod));
        let (role, cover) = match (closed, policy::belongs_to_node(pod)) {
            // In a cluster that is enforced only in part, each node has such pods.
            (None | Some(StayReason::NamespaceObserved), true) => (Role::Other, Cover::Harmless),
            (Some(reason), _) => (Role::Other, Cover::Missing(Gap::Stays(reason))),
            (None, false) => match (self.role(), self.bound_reason(candidates)) {
                (Role::Waits, Some(reason)) => (Role::Held(Gap::Stays(reason)), Cover::Harmless),
                (role, Some(_)) => (role, Cover::Harmless),
                (Role::Waits, None) => (self.hindrance().map_or(Role::Waits, Role::Held), self.cover()),
                (role, None) => (role, self.cover()),
            },
        };
        AssessedPod {
            pod: pod.clone(),
            role,
            cover,
            is_open: closed.is_none(),
            past_gate: self.past_gate(),
        }
    }

    /// A hypervisor's disk for one node is detached before its next use. One for several nodes is not, and only the pod's
    /// owner knows whether such a device is reached over the network.
    fn past_gate(&self) -> Option<Gap> {
        if self.pod.host_network {
            return Some(Gap::HostNetwork);
        }
        let is_shared_disk = |volume: &Volume| volume.is_block && !volume.is_for_one_node;
        self.written()
            .find(|(_, volume)| volume.is_some_and(|(_, volume)| is_shared_disk(volume)))
            .filter(|_| !self.pod.allows_force)
            .map(|(claim, _)| Gap::SharedDisk(claim.clone()))
    }

    /// The claims that the pod can write to, each with the name and the content of its volume.
    fn written(&self) -> impl Iterator<Item = (&String, Option<(&str, &Volume)>)> {
        let claims = self.pod.claims.iter();
        let written = claims.filter(|claim| !self.pod.read_only_claims.contains(claim));
        written.map(|claim| (claim, self.survey.volume(self.pod, claim)))
    }

    fn role(&self) -> Role {
        let pod = self.pod;
        let Some(owner) = pod.own_controller() else {
            return Role::Other;
        };
        let is_exclusive = pod.claims.iter().any(|claim| !self.survey.is_shared(pod, claim));
        let writes = pod.writes_inline_volume || self.written().next().is_some();
        let waits = if policy::has_replacement(pod) {
            return Role::Replaced;
        } else if !policy::replaces_at_once(owner) {
            is_unique(self.pod) || is_exclusive || writes || pod.shared_volume
        } else if pod.terminating && !is_exclusive {
            return Role::Replaced;
        } else {
            let (set, deployment) = self.survey.owners(pod);
            let access = if writes {
                VolumeAccess::Shared
            } else {
                VolumeAccess::ReadOnly
            };
            is_exclusive
                || pod.shared_volume
                || policy::held_by_volume(pod, set, access).is_some()
                || deployment.is_some_and(|deployment| !deployment.surges)
        };
        if waits { Role::Waits } else { Role::Other }
    }

    /// Why no replacement can run on another node.
    fn bound_reason(&self, candidates: Candidates<'_>) -> Option<StayReason> {
        let (set, _) = self.survey.owners(self.pod);
        if candidates.is_bound(&self.pod.placement)
            || set.is_some_and(|set| candidates.is_bound(&set.template))
        {
            return Some(StayReason::BoundToHost);
        }
        let claims = self.pod.claims.iter();
        claims
            .filter_map(|claim| self.survey.volume(self.pod, claim))
            .any(|(_, volume)| {
                volume.source == VolumeSource::Local || candidates.selects_only_host(&volume.nodes)
            })
            .then_some(StayReason::VolumeOnHost)
    }

    fn writes_host_path(&self) -> bool {
        let mut volumes = self.written().filter_map(|(_, volume)| volume);
        self.pod.writes_host_path || volumes.any(|(_, volume)| volume.source == VolumeSource::HostPath)
    }

    /// Why no proof moves a pod that waits and could run elsewhere.
    fn hindrance(&self) -> Option<Gap> {
        let pod = self.pod;
        if let Some(claim) = pod
            .claims
            .iter()
            .find(|claim| self.survey.volume(pod, claim).is_none())
        {
            Some(Gap::Unreadable(claim.clone()))
        } else if pod.tolerations.iter().any(policy::tolerates_our_taint) {
            Some(Gap::Stays(StayReason::ToleratesTaint))
        } else if pod.allows_force {
            None
        } else if placement::tolerates_unreachable(pod) {
            Some(Gap::Stays(StayReason::ToleratesUnreachable))
        } else {
            self.writes_host_path().then_some(Gap::HostPath)
        }
    }

    fn cover(&self) -> Cover {
        match self.count_revoked() {
            Ok(1..) => Cover::Revoked,
            _ if self.pod.allows_force => Cover::Allowed,
            Ok(0) if is_unique(self.pod) => Cover::Missing(Gap::NoVolume),
            Ok(0) => Cover::Harmless,
            Err(gap) => Cover::Missing(gap),
        }
    }

    /// Number of network volumes that the pod can write to, if a detach revokes each of them.
    fn count_revoked(&self) -> Result<usize, Gap> {
        if self.pod.shared_volume || self.pod.writes_inline_volume {
            return Err(Gap::NoClaim);
        }
        if is_unique(self.pod) && self.writes_host_path() && !self.pod.allows_force {
            return Err(Gap::HostPath);
        }
        let mut revoked = 0;
        for (claim, volume) in self.written() {
            let claim = claim.clone();
            let Some((name, volume)) = volume else {
                return Err(Gap::Unreadable(claim));
            };
            let driver = match &volume.source {
                VolumeSource::Csi(driver) => driver.clone(),
                VolumeSource::Local | VolumeSource::HostPath => continue,
                VolumeSource::Other => return Err(Gap::NoDriver(claim)),
            };
            if !self.force.lists(&driver) {
                return Err(Gap::Unlisted { claim, driver });
            } else if !self.survey.is_installed(&driver) {
                return Err(Gap::NotInstalled(driver));
            } else if !volume.is_for_one_node {
                // Kubernetes attaches such a volume without waiting for the detach.
                return Err(Gap::ManyNodes(claim));
            } else if !self.survey.is_attached(name) {
                return Err(Gap::NotAttached(claim));
            }
            revoked += 1;
        }
        Ok(revoked)
    }
}
