//! Which pods of a dead node wait for a proof, and whether the proofs Storage and Gate cover them.
//!
//! Storage needs all pods of the node, also those that stewards would not force. The taint `out-of-service` is for
//! the whole Node, and five minutes later Kubernetes forces every pod on it that is terminating.

use thiserror::Error;

use crate::decide::action::StayReason;
use crate::decide::candidates::Candidates;
use crate::decide::policy::{self, NamespacePolicy, VolumeAccess};
use crate::decide::release;
use crate::decide::survey::{Survey, read_of_job};
use crate::model::settings::Force;
use detector_core::names;
use detector_k8s::objects::fence::Proof;
use detector_k8s::objects::{
    AddressRequest, ForceConsent, HostContent, Owner, Pod, Volume, VolumeSource, WorkloadKind, placement,
};

/// Why a pod is not forced, or not covered. The texts follow the name of the pod.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum Blocker {
    #[error("{}", .0.text())]
    Stays(StayReason),
    #[error(
        "can write to a hostPath directory ({0}), which would be empty elsewhere; the annotation {force}: \"true\" accepts that",
        force = names::FORCE
    )]
    HostPath(String),
    #[error(
        "would start without the data in its hostPath directory, as Kubernetes forces it from a fenced Node"
    )]
    StartsEmpty,
    #[error("uses the host's network, some of whose ports pass a shut gate")]
    HostNetwork,
    #[error(
        "shares the block device of the claim {0} with other nodes, perhaps by a hypervisor and past the gate; if it is on \
         the network, set the annotation {force}: gate",
        force = names::FORCE
    )]
    SharedDisk(String),
    #[error("has a fixed IP or MAC address, which no detach takes away")]
    FixedAddress,
    #[error("has a fixed IP or MAC address, and ARP passes a shut gate")]
    AnswersArp,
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
    #[error("{0}; its annotation {force} may have another purpose, and accepts a second writer only as `always`", force = names::FORCE)]
    NotWaived(Box<Self>),
}

/// What the forced move has to do with a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// It runs elsewhere only after a forced delete.
    Waits,
    /// It has a replacement, which it may keep from running by a quota or an anti-affinity. It causes no commit.
    Replaced,
    /// It belongs to a Job, and writes to no network volume. It blocks no proof, and only Off commits a move for it.
    Job {
        /// Whether the Job hangs until this pod has ended. Only then is the pod worth a fence, which may be a power cut.
        hangs: bool,
    },
    /// It is released without a proof, only its spec holds it, or its Job cannot be read. It asks for no fence, and only Off
    /// forces it.
    OnlyOff,
    /// It would wait, but no proof moves it.
    Held(Blocker),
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
    Missing(Blocker),
}

/// One pod that may still run on the node.
#[derive(Clone, Debug)]
pub(crate) struct AssessedPod {
    pub(crate) pod: Pod,
    pub(crate) role: Role,
    pub(crate) cover: Cover,
    /// Whether stewards may write to it.
    pub(crate) is_open: bool,
    /// Whether it would wait for a proof if nothing held it.
    would_wait: bool,
    /// How it could write while the gate is shut.
    past_gate: Option<Blocker>,
    /// Whether it loses its data if the Node is fenced, although stewards do not force it.
    pub(crate) starts_empty: bool,
}

impl AssessedPod {
    /// Whether only a forced delete could move it.
    pub(crate) const fn is_concerned(&self) -> bool {
        matches!(self.role, Role::Waits | Role::Held(_) | Role::Job { hangs: true })
    }

    /// Whether a forced delete would cause its replacement.
    pub(crate) const fn moves_by_force(&self) -> bool {
        matches!(self.role, Role::Waits | Role::Job { .. } | Role::OnlyOff)
    }

    /// Whether it is a reason to ask for a fence.
    pub(crate) const fn wants_fence(&self) -> bool {
        matches!(self.role, Role::Waits | Role::Job { hangs: true })
    }

    /// Why it blocks the proof Gate. The reboot that follows would also hit a pod that has opted out.
    pub(crate) fn gate_blocker(&self) -> Option<Blocker> {
        let is_held = matches!(self.role, Role::Held(_)) && self.would_wait;
        let could_move = self.role == Role::Waits || (is_held && self.cover != Cover::Harmless);
        match &self.cover {
            Cover::Missing(blocker) if !self.is_open => Some(blocker.clone()),
            _ if self.starts_empty => Some(Blocker::StartsEmpty),
            _ => self.past_gate.clone().filter(|_| could_move),
        }
    }

    /// Whether it is forced once the node is fenced with this proof.
    pub(crate) const fn is_forced_by(&self, proof: Proof) -> bool {
        match (proof, &self.role, &self.cover) {
            (Proof::Unknown, ..) | (_, Role::Held(_) | Role::Other, _) => false,
            (_, Role::OnlyOff, _) => matches!(proof, Proof::Off),
            // A Job that hangs has been promised that its pods do not overlap. Kubernetes itself lets those of others overlap.
            (Proof::Gate, Role::Job { hangs: true }, _) => self.past_gate.is_none(),
            (Proof::Off | Proof::Gate, ..)
            | (_, _, Cover::Revoked | Cover::Allowed)
            | (_, Role::Replaced | Role::Job { hangs: false }, Cover::Harmless) => true,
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
        let helpers: Vec<&Pod> = survey.pods().filter(|pod| is_helper(pod, candidates)).collect();
        let assess = |pod| {
            let own = helpers.iter().copied().filter(|helper| helps(helper, pod));
            let surveyed = PodSurvey {
                pod,
                helpers: own.chain(is_helper(pod, candidates).then_some(pod)).collect(),
                survey,
                force,
            };
            surveyed.assess(candidates)
        };
        Self(survey.pods().map(assess).collect())
    }

    /// The pods that wait for a proof.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = &AssessedPod> {
        self.0.iter().filter(|assessed| assessed.role == Role::Waits)
    }

    /// Whether a pod waits, and none blocks the proof Gate.
    pub(crate) fn allows_gate(&self) -> bool {
        self.waiting().next().is_some() && self.0.iter().all(|assessed| assessed.gate_blocker().is_none())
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
    let is_anonymous = |owner: &Owner| policy::replaces_at_once(owner) || owner.is(WorkloadKind::Job);
    pod.own_controller().is_some_and(|owner| !is_anonymous(owner))
}

/// Whether a pod is bound to the host on behalf of another pod. KubeVirt gives a VM a hot-plugged disk in this way. The VM
/// writes to it, even if the helper does not mount it, and gets it again on its next host.
fn is_helper(pod: &Pod, candidates: Candidates<'_>) -> bool {
    pod.owner
        .as_ref()
        .is_some_and(|owner| owner.is(WorkloadKind::Pod))
        && candidates.is_bound(&pod.placement)
}

/// Whether the claims of a helper count for this pod. A pod of another pod may be a helper itself, and never move.
fn helps(helper: &Pod, pod: &Pod) -> bool {
    helper.id.namespace == pod.id.namespace
        && helper.owner.as_ref().is_some_and(|owner| owner.uid == pod.id.uid)
        && !pod
            .owner
            .as_ref()
            .is_some_and(|owner| owner.is(WorkloadKind::Pod))
}

/// Whether a pod has no volume, name or address that only a proof could move. No gate is worth its price for such a pod.
pub(crate) fn is_stateless(pod: &Pod) -> bool {
    !pod.has_volume() && !is_unique(pod) && !matches!(pod.address_request, AddressRequest::Fixed(_))
}

const fn is_shared_disk(volume: &Volume) -> bool {
    volume.is_block && !volume.is_for_one_node
}

struct PodSurvey<'a> {
    pod: &'a Pod,
    /// The [helpers](is_helper) whose claims count as written by this pod. A helper has itself here.
    helpers: Vec<&'a Pod>,
    survey: &'a Survey,
    force: &'a Force,
}

impl PodSurvey<'_> {
    fn assess(&self, candidates: Candidates<'_>) -> AssessedPod {
        let pod = self.pod;
        let namespace = self.survey.policy_of(&pod.id.namespace);
        let closed = policy::closed_reason(pod, namespace.unwrap_or(NamespacePolicy::Unreadable));
        let (role, cover) = match (closed, policy::belongs_to_node(pod)) {
            // In a cluster that is enforced only in part, each node has such pods.
            (None | Some(StayReason::NamespaceObserved), true) => (Role::Other, Cover::Harmless),
            (Some(reason), _) => (Role::Other, Cover::Missing(Blocker::Stays(reason))),
            (None, false)
                if !policy::has_replacement(pod) && release::is_released(pod, self.survey, candidates) =>
            {
                (Role::OnlyOff, Cover::Harmless)
            }
            (None, false) => match (self.role(), self.bound_reason(candidates)) {
                (role @ (Role::Job { .. } | Role::OnlyOff), bound) => {
                    let role = match bound.or_else(|| self.toleration()) {
                        None => role,
                        Some(reason) if role == (Role::Job { hangs: true }) => {
                            Role::Held(Blocker::Stays(reason))
                        }
                        Some(_) => Role::Other,
                    };
                    (role, bound.map_or_else(|| self.cover(), |_| Cover::Harmless))
                }
                (Role::Waits, Some(reason)) => (Role::Held(Blocker::Stays(reason)), self.cover_of_bound()),
                (role, Some(_)) => (role, Cover::Harmless),
                (Role::Waits, None) => (self.hindrance().map_or(Role::Waits, Role::Held), self.cover()),
                (role, None) => (role, self.cover()),
            },
        };
        AssessedPod {
            starts_empty: matches!(role, Role::Held(_))
                && cover != Cover::Harmless
                && self.would_start_empty(),
            pod: pod.clone(),
            role,
            cover,
            is_open: closed.is_none(),
            would_wait: self.role() == Role::Waits,
            past_gate: self.past_gate(),
        }
    }

    /// A hypervisor's disk for one node is detached before its next use. One for several nodes is not, and only the pod's
    /// owner knows whether such a device is reached over the network.
    fn past_gate(&self) -> Option<Blocker> {
        if self.pod.host_network {
            return Some(Blocker::HostNetwork);
        }
        if self.has_fixed_address() && self.pod.force_consent < ForceConsent::Gate {
            return Some(Blocker::AnswersArp);
        }
        self.written()
            .find(|(_, volume)| volume.is_some_and(|(_, volume)| is_shared_disk(volume)))
            .filter(|_| self.pod.force_consent < ForceConsent::Gate)
            .map(|(claim, _)| Blocker::SharedDisk(claim.clone()))
    }

    /// Whether Kubernetes would take a database from its data by forcing this pod. The `hostPath` of an operator's pod does
    /// not count, because some storage systems have such a pod on each node, and set its `nodeName` themselves.
    fn would_start_empty(&self) -> bool {
        let pod = self.pod;
        let is_evicted = pod.terminating || !placement::tolerates_unreachable(pod);
        let has_data = if pod
            .own_controller()
            .is_some_and(|owner| owner.is(WorkloadKind::StatefulSet))
        {
            self.data_on_host().is_some()
        } else {
            is_unique(pod) && self.host_path_claim().is_some()
        };
        has_data && is_evicted && !self.is_allowed()
    }

    /// Whether a replacement would get its address. A pod without a controller gets no replacement.
    fn has_fixed_address(&self) -> bool {
        self.pod.owner.is_some() && self.survey.fixed_address(self.pod).is_some()
    }

    const fn is_allowed(&self) -> bool {
        matches!(self.pod.force_consent, ForceConsent::True | ForceConsent::Always)
    }

    /// The claims of its helpers.
    fn lent_claims(&self) -> impl Iterator<Item = &String> {
        self.helpers.iter().flat_map(|helper| &helper.claims)
    }

    /// The claims that the pod can write to, each with the name and the content of its volume.
    fn written(&self) -> impl Iterator<Item = (&String, Option<(&str, &Volume)>)> {
        let claims = self.pod.claims.iter();
        let written = claims.filter(|claim| !self.pod.read_only_claims.contains(claim));
        (written.chain(self.lent_claims())).map(|claim| (claim, self.survey.volume(self.pod, claim)))
    }

    fn role(&self) -> Role {
        let pod = self.pod;
        let Some(owner) = pod.own_controller() else {
            return Role::Other;
        };
        let is_exclusive = pod.claims.iter().any(|claim| !self.survey.is_shared(pod, claim));
        let writes = pod.writes_inline_volume || self.written().next().is_some();
        let mut is_held = false;
        let waits = if policy::has_replacement(pod) {
            return Role::Replaced;
        } else if self.has_fixed_address() {
            true
        } else if !policy::replaces_at_once(owner) {
            let is_own = pod.id.namespace == names::NAMESPACE;
            (is_unique(pod) && !is_own) || is_exclusive || writes || pod.shared_volume
        } else if pod.terminating && !is_exclusive {
            return Role::Replaced;
        } else {
            let (set, deployment) = self.survey.owners(pod);
            let access = if writes {
                VolumeAccess::Shared
            } else {
                VolumeAccess::ReadOnly
            };
            // Routers and our own stewards allow no surge only because two of them cannot share the ports of one host.
            let bears_twin = pod.host_network || policy::moves_early(pod, deployment);
            is_held = policy::held_by_spec(pod, set, deployment).is_some();
            is_exclusive
                || pod.shared_volume
                || policy::held_by_volume(pod, set, access).is_some()
                || (policy::forbids_surge(set, deployment) && (writes || !bears_twin))
        };
        if waits {
            Role::Waits
        } else if is_held || read_of_job(pod).is_some_and(|read| self.survey.is_refused(&read)) {
            Role::OnlyOff
        } else if owner.is(WorkloadKind::Job) {
            let hangs = self.survey.job(pod).is_some_and(|job| job.awaits_pod_end);
            Role::Job { hangs }
        } else {
            Role::Other
        }
    }

    /// The toleration that keeps it on a dead node.
    fn toleration(&self) -> Option<StayReason> {
        if policy::may_return_to_dead_node(self.pod) {
            return Some(StayReason::ToleratesTaint);
        }
        (placement::tolerates_unreachable(self.pod) && !self.is_allowed())
            .then_some(StayReason::ToleratesUnreachable)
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

    /// The first claim with a `hostPath` volume that the pod can write to.
    fn host_path_claim(&self) -> Option<&String> {
        self.written()
            .find(|(_, volume)| volume.is_some_and(|(_, volume)| volume.source == VolumeSource::HostPath))
            .map(|(claim, _)| claim)
    }

    /// Where the pod may keep data on its host, for people.
    fn data_on_host(&self) -> Option<String> {
        if self.pod.host_content >= HostContent::Unclear {
            return Some(self.pod.host_path.clone());
        }
        self.host_path_claim().map(|claim| format!("the claim {claim}"))
    }

    /// Why no proof moves a pod that waits and could run elsewhere.
    fn hindrance(&self) -> Option<Blocker> {
        let pod = self.pod;
        let mut claims = pod.claims.iter().chain(self.lent_claims());
        if let Some(claim) = claims.find(|claim| self.survey.volume(pod, claim).is_none()) {
            Some(Blocker::Unreadable(claim.clone()))
        } else if let Some(reason) = self.toleration() {
            Some(Blocker::Stays(reason))
        } else if self.is_allowed() {
            None
        } else {
            self.data_on_host().map(Blocker::HostPath)
        }
    }

    /// A pod that cannot leave the host does no harm. But a helper whose owner is gone may hold the disk of a VM that still runs.
    fn cover_of_bound(&self) -> Cover {
        let is_helper = self.helpers.iter().any(|helper| helper.id == self.pod.id);
        if is_helper && !self.survey.pods().any(|pod| helps(self.pod, pod)) {
            self.count_revoked()
                .map_or_else(Cover::Missing, |_| Cover::Harmless)
        } else {
            Cover::Harmless
        }
    }

    fn cover(&self) -> Cover {
        match (self.count_revoked(), self.pod.force_consent) {
            _ if self.has_fixed_address() => Cover::Missing(Blocker::FixedAddress),
            (Ok(1..), _) => Cover::Revoked,
            (Err(blocker), ForceConsent::True) if self.has_other_use_for_annotation() => {
                Cover::Missing(Blocker::NotWaived(Box::new(blocker)))
            }
            _ if self.is_allowed() => Cover::Allowed,
            (Ok(0), _) if is_unique(self.pod) => Cover::Missing(Blocker::NoVolume),
            (Ok(0), _) => Cover::Harmless,
            (Err(blocker), _) => Cover::Missing(blocker),
        }
    }

    /// Whether its owner may have written `true` only to let another proof move it, and never accepted a second writer.
    /// Builds without the values `gate` and `always` ask for `true` on each pod with a shared disk or a writable `hostPath`.
    fn has_other_use_for_annotation(&self) -> bool {
        self.pod.host_content != HostContent::Nothing
            || self.host_path_claim().is_some()
            || placement::tolerates_unreachable(self.pod)
            || (self.written()).any(|(_, volume)| volume.is_none_or(|(_, volume)| is_shared_disk(volume)))
    }

    /// Number of network volumes that the pod can write to, if a detach revokes each that its node can write to.
    fn count_revoked(&self) -> Result<usize, Blocker> {
        let pod = self.pod;
        if pod.shared_volume || pod.writes_inline_volume {
            return Err(Blocker::NoClaim);
        }
        if let Some(place) = self
            .data_on_host()
            .filter(|_| is_unique(pod) && !self.is_allowed())
        {
            return Err(Blocker::HostPath(place));
        }
        let mut revoked = 0;
        for (claim, _) in self.written() {
            revoked += usize::from(self.is_revoked(claim)?);
        }
        // A node writes to ext4 or XFS at the unmount, whatever its containers may do. Nodes share only file protocols.
        for claim in (pod.read_only_mounts.iter()).filter(|claim| !self.survey.is_shared(pod, claim)) {
            self.is_revoked(claim)?;
        }
        Ok(revoked)
    }

    /// Whether a detach revokes the volume of this claim. False: it is on the host, and needs none.
    fn is_revoked(&self, claim: &str) -> Result<bool, Blocker> {
        let found = self.survey.volume(self.pod, claim);
        let claim = claim.to_owned();
        let Some((name, volume)) = found else {
            return Err(Blocker::Unreadable(claim));
        };
        let driver = match &volume.source {
            VolumeSource::Csi(driver) => driver.clone(),
            VolumeSource::Local | VolumeSource::HostPath => return Ok(false),
            VolumeSource::Other => return Err(Blocker::NoDriver(claim)),
        };
        if !volume.is_for_one_node {
            // Kubernetes attaches such a volume without waiting for the detach, so listing its driver would not help.
            Err(Blocker::ManyNodes(claim))
        } else if !self.force.lists(&driver) {
            Err(Blocker::Unlisted { claim, driver })
        } else if !self.survey.is_installed(&driver) {
            Err(Blocker::NotInstalled(driver))
        } else if !self.survey.is_attached(name) {
            Err(Blocker::NotAttached(claim))
        } else {
            Ok(true)
        }
    }
}
