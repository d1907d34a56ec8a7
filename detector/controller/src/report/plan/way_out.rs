//! Finds the changes that let a pod move, or that stop it from blocking a proof.
//!
//! One reason can hide the next, so no advice is given on trust. A *trial* plans the pod again as if the changes so far
//! were made, until the pod moves or meets a reason that no change removes.

use std::collections::BTreeMap;
use std::sync::Arc;

use thiserror::Error;

use super::NodePlan;
use super::release::KEEP_RETRIES;
use crate::decide::action::{DeleteReason, PodAction, StayReason};
use crate::decide::coverage::{AssessedPod, Blocker, Cover, Role};
use crate::decide::owner::PodOwner;
use crate::decide::policy;
use crate::decide::release::{self, Obstacle};
use crate::decide::release_request::Request;
use crate::know::cache::Cache;
use crate::model::settings::Force;
use detector_core::names;
use detector_k8s::objects::placement::Placement;
use detector_k8s::objects::{AddressRequest, ForceConsent, HostContent, Owner, Pod, Releases, WorkloadKind};
use detector_k8s::read::Answer;
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

/// The way out for one pod.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WayOut {
    /// The advice as text for people: the changes to make, or the reason why none helps.
    pub text: String,
    /// Whether the forced move is off, and nothing else is known to hold the pod.
    pub needs_only_force: bool,
    /// Whether the pod is terminating, and its successor waits for an end that no kubelet will confirm.
    pub is_stuck: bool,
}

/// One thing that a user can change. The texts follow the words "if you".
#[derive(Clone, Debug, PartialEq, Eq, Error)]
enum Change {
    #[error("remove its annotation {}", names::REMEDIATION)]
    OptIn,
    #[error("remove the annotation {} from its namespace", names::REMEDIATION)]
    OptNamespaceIn,
    #[error("give its namespace the labels that --enforce-namespaces selects")]
    EnforceNamespace,
    #[error("narrow the toleration that matches our taint")]
    RespectTaint,
    #[error("give its toleration of an unreachable node a tolerationSeconds")]
    LimitToleration,
    #[error(
        "set its annotation {}: \"true\", which accepts that the old pod may still run beside the new one",
        names::MOVE_EARLY
    )]
    MoveEarly,
    #[error("let its template allow other nodes")]
    Unbind,
    #[error("turn its hostNetwork off")]
    LeaveHostNetwork,
    #[error(
        "add {0} to --force-drivers, but only if it meets the rule in deploy/docs/reference/storage.md#proof-storage"
    )]
    ListDriver(String),
    #[error("set the option release-pods")]
    ReleasePods,
    #[error(
        "give its pod template the annotation {}: \"true\", which accepts a twin that can write to the same volumes (deploy/docs/stateful.md#jobs-and-training-runs)",
        names::RELEASE
    )]
    RequestRelease,
    #[error("set its annotation {}: {}", names::FORCE, describe(*.0))]
    Consent(ForceConsent),
    #[error(
        "set its annotation {}: always, which accepts two pods with one address",
        names::FORCE
    )]
    AcceptTwinAddress,
    #[error(
        "set its annotation {}: gate, provided that neither ARP nor BGP announces its address",
        names::FORCE
    )]
    VouchForAddress,
    #[error("set readOnly on the file shares in its volumes, as a container's mount proves nothing")]
    ReadOnlyShares,
    #[error(
        "set its annotation {}: \"true\", provided that a second writer cannot harm its inline CSI volume",
        names::MOVE_WITH_VOLUMES
    )]
    MoveWithVolumes,
    #[error(
        "mount its file shares through a ReadWriteMany claim, which accepts that the old pod may still write to them"
    )]
    ClaimShares,
    #[error(
        "create its claim again with ReadWriteMany as the only access mode, which accepts that the old pod may still write to it"
    )]
    UnmixClaims,
    #[error(
        "set its annotation {}: \"true\", which accepts {}a second writer (harmless for logs, but it can destroy a database)",
        names::MOVE_WITH_VOLUMES,
        if *.has_host_data { "an empty hostPath and " } else { "" }
    )]
    AcceptSecondWriter { has_host_data: bool },
}

/// A value of the annotation, and what its writer vouches for.
const fn describe(consent: ForceConsent) -> &'static str {
    match consent {
        ForceConsent::Unset | ForceConsent::Gate => "gate, provided that its shared disk is on the network",
        ForceConsent::True => "\"true\", which accepts an empty hostPath",
        ForceConsent::Always => "always, which accepts a second writer",
    }
}

impl Change {
    fn apply_to_pod(&self, pod: &mut Pod) {
        match self {
            Self::OptIn => pod.opted_out = false,
            Self::RespectTaint => pod.tolerations.retain(|one| !policy::tolerates_our_taint(one)),
            Self::LimitToleration => {
                for toleration in &mut pod.tolerations {
                    toleration.toleration_seconds.get_or_insert(300);
                }
            }
            Self::MoveEarly => pod.moves_early = Some(true),
            Self::Unbind => pod.placement = Placement::default(),
            Self::LeaveHostNetwork => pod.host_network = false,
            Self::Consent(consent) => pod.force_consent = *consent,
            Self::AcceptTwinAddress => pod.force_consent = ForceConsent::Always,
            Self::VouchForAddress => pod.force_consent = ForceConsent::Gate,
            Self::ReadOnlyShares => pod.shared_volume = false,
            // A trial cannot add a claim, but an inline CSI volume moves by the same rule.
            Self::ClaimShares => (pod.shared_volume, pod.writes_inline_volume) = (false, true),
            Self::MoveWithVolumes | Self::AcceptSecondWriter { .. } => pod.moves_with_volumes = Some(true),
            Self::RequestRelease => pod.release = Some(true),
            Self::OptNamespaceIn
            | Self::EnforceNamespace
            | Self::ListDriver(_)
            | Self::ReleasePods
            | Self::UnmixClaims => {}
        }
    }

    /// Changes an answer about the objects around the pod.
    fn apply_to_answer(&self, answer: &mut Answer) {
        match (self, answer) {
            (Self::OptNamespaceIn, Answer::Namespace { opted_out, .. }) => *opted_out = false,
            (Self::EnforceNamespace, Answer::Namespace { is_observed, .. }) => *is_observed = false,
            (Self::ReleasePods, Answer::Namespace { releases, .. }) => *releases = Releases::AnnotatedPods,
            (Self::Unbind, Answer::ReplicaSet(set)) => *set.template = Placement::default(),
            (Self::UnmixClaims, Answer::Claim { shared, is_mixed, .. }) => {
                *shared |= std::mem::take(is_mixed);
            }
            _ => {}
        }
    }

    /// Whether it is made in the workload. An operator would undo that, or relies on what it has written.
    const fn is_of_workload(&self) -> bool {
        use Change::{EnforceNamespace, ListDriver, OptIn, OptNamespaceIn, ReleasePods};
        !matches!(
            self,
            OptIn | OptNamespaceIn | EnforceNamespace | ListDriver(_) | ReleasePods
        )
    }

    /// Whether this change makes an earlier one needless.
    const fn replaces(&self, earlier: &Self) -> bool {
        matches!(
            (self, earlier),
            (Self::Consent(_) | Self::AcceptTwinAddress, Self::Consent(_))
                | (Self::Consent(ForceConsent::Always), Self::ListDriver(_))
        )
    }
}

/// Where a search ends.
#[derive(Clone, Debug, PartialEq, Eq)]
enum End {
    /// The goal is reached.
    Reached,
    /// The pod moves on a proof.
    Proof,
    /// No change helps, for this reason.
    Never(String),
    /// Only another proof than Storage helps, because of this driver.
    OtherProof(String),
    /// An object that decides could not be read.
    Unknown(String),
    /// The pod is not meant to move.
    Needless,
}

/// What a trial has shown.
enum Next {
    Try(Change),
    End(End),
}

/// The way out of a hard spread by host name.
const RELAX_SPREAD: &str = "its spread stops counting dead and tainted nodes if you give it nodeTaintsPolicy: Honor and no minDomains, \
    which accepts more of its pods on one host";

/// Longhorn writes this pod itself, so a user can change nothing in it.
const SHARE_MANAGER: &str =
    "Longhorn replaces it once the Node is not Ready, or sooner with its setting rwx-volume-fast-failover";

const UNSTICK: &str = "it moves on a proof, or by the taint node.kubernetes.io/out-of-service once the machine is off: see deploy/docs/stateful.md";

const BLOCKS: &str = "it blocks the node's proof as long as it runs there";

const NO_PROOF: &str = "no proof moves it";

/// Enough for all changes, one after the other.
const MAX_TRIALS: usize = 16;

impl NodePlan {
    /// The way out for each pod that needs one, by namespace and name.
    ///
    /// # Errors
    /// The cache lacks these reads. Add their outcomes, and call this again.
    pub fn ways_out(&self, cache: &Cache) -> Result<BTreeMap<String, WayOut>, Vec<Read>> {
        let (mut ways, mut missing) = (BTreeMap::new(), Vec::new());
        if self.left_alone.is_some() {
            return Ok(ways);
        }
        let coverage = self.coverage();
        let needs_proof = coverage.0.iter().any(AssessedPod::is_concerned);
        let has_gate = self.has_gate(&coverage);
        for pod in self.listed().to_vec() {
            let assessed = coverage.0.iter().find(|assessed| assessed.pod.id == pod.id);
            let blocks =
                needs_proof && !has_gate && assessed.is_some_and(|one| self.proof_blocker(one).is_some());
            match self.way_out(&pod, blocks, cache) {
                Ok(way) => ways.extend(way.map(|way| (pod.id.to_string(), way))),
                Err(reads) => missing.extend(reads),
            }
        }
        if missing.is_empty() {
            Ok(ways)
        } else {
            Err(missing)
        }
    }

    fn way_out(&self, pod: &Pod, blocks: bool, cache: &Cache) -> Result<Option<WayOut>, Vec<Read>> {
        if (pod.owner.as_ref()).is_some_and(|owner| {
            owner.kind == "ShareManager" && owner.api_version.starts_with("longhorn.io/")
        }) {
            let parts = Vec::from_iter([SHARE_MANAGER].into_iter().chain(blocks.then_some(BLOCKS)));
            return Ok(Some(WayOut {
                text: parts.join("; "),
                ..WayOut::default()
            }));
        }
        let has_force = self.force.is_some();
        let is_ending = self.action(pod) == Some(PodAction::Stay(StayReason::Terminating));
        let (changes, end) = match self.action(pod) {
            Some(PodAction::Stay(reason))
                if (is_ending || !is_needless(reason)) && !self.is_released(pod) =>
            {
                self.search(pod, |plan, pod| plan.towards_move(pod, false), cache)?
            }
            _ => (Vec::new(), End::Needless),
        };
        let needs_only_force =
            !has_force && changes.is_empty() && matches!(end, End::Proof | End::Unknown(_));
        let (is_stuck, may_edit) = (is_ending && end != End::Needless, self.operator(pod).is_none());
        let shortcut = match end {
            End::Proof | End::OtherProof(_) | End::Unknown(_) => {
                Some(self.search(pod, Self::towards_twin, cache)?)
            }
            End::Reached | End::Never(_) | End::Needless => None,
        };
        let mut parts = Vec::from_iter(match end {
            End::Reached => Some(format!("it moves{}", if_you(&changes))),
            End::Proof if is_stuck && changes.is_empty() => Some(UNSTICK.to_owned()),
            End::Proof if !has_force => Some(format!(
                "it moves on a proof{}: see deploy/docs/stateful.md",
                if_you(&changes)
            )),
            End::Proof => (!changes.is_empty()).then(|| format!("it moves on a proof{}", if_you(&changes))),
            End::Never(reason) if reason == NO_PROOF && self.node().is_some_and(|node| node.is_reserved()) => {
                Some(format!("none: {}", Obstacle::ControlPlane))
            }
            End::Never(reason) => Some(format!("none: {reason}")),
            End::OtherProof(driver) => Some(other_proof(&driver)),
            End::Unknown(reason) => Some(format!("not known: {reason}")),
            End::Needless if self.failing_job(pod).is_some_and(|job| !job.has_operator) => Some(KEEP_RETRIES.to_owned()),
            End::Needless => (self.binding_resource_claim(pod).filter(|_| may_edit)).map(|claim| {
                format!("its replacement starts if you use a ResourceClaimTemplate in the place of the claim {claim}")
            }),
        });
        if let Some((changes, End::Reached)) = shortcut {
            parts.insert(0, format!("it moves without a proof{}", if_you(&changes)));
        }
        if let AddressRequest::Indirect(key) = &pod.address_request
            && self.is_replaced(pod)
        {
            parts.push(format!(
                "stewards do not read what its annotation {key} names; if that fixes its address, keep the pod with the annotation {}: \"false\"",
                names::MOVE_WITH_VOLUMES
            ));
        }
        if blocks {
            parts.extend(match self.search(pod, Self::towards_no_block, cache)? {
                (same, End::Reached) if same == changes && !changes.is_empty() => {
                    Some("it then stops blocking the node's proof".to_owned())
                }
                (changes, End::Reached) => {
                    Some(format!("it stops blocking the node's proof{}", if_you(&changes)))
                }
                (_, End::OtherProof(driver)) => Some(other_proof(&driver)),
                (_, End::Unknown(_)) => None,
                _ => Some(BLOCKS.to_owned()),
            });
        }
        parts.extend(self.way_out_of_wait(pod, may_edit));
        parts.extend((may_edit && self.has_unchecked_spread(pod)).then(|| RELAX_SPREAD.to_owned()));
        let text = parts.join("; ");
        Ok((!text.is_empty()).then_some(WayOut {
            text,
            needs_only_force,
            is_stuck,
        }))
    }

    /// The operator that writes the Deployment of this pod.
    fn operator(&self, pod: &Pod) -> Option<Owner> {
        match self.moves.as_ref()?.owner(pod)? {
            PodOwner::Known(_, deployment) => deployment?.operator,
            PodOwner::Gone | PodOwner::Unreadable => None,
        }
    }

    /// How a pod whose delete waits gets its replacement sooner.
    fn way_out_of_wait(&self, pod: &Pod, may_edit: bool) -> Option<String> {
        if self.prospects.restraint.is_some()
            || self.is_released(pod)
            || self.unreadable_object(pod).is_some()
            || !self.has_other_nodes
        {
            return None;
        }
        let early = Pod {
            moves_early: Some(true),
            ..pod.clone()
        };
        let (PodAction::Delete(now), PodAction::Delete(then)) = (self.action(pod)?, self.action(&early)?)
        else {
            return None;
        };
        let node = match then {
            DeleteReason::NoOtherNode => Some("add a node that fits it".to_owned()),
            DeleteReason::NoNodeInDomain => {
                Some("add a node that fits it to the domain of its spread".to_owned())
            }
            _ => None,
        };
        let annotation = (may_edit && now != then).then(|| Change::MoveEarly.to_string());
        let changes = Vec::from_iter(node.into_iter().chain(annotation));
        (!changes.is_empty()).then(|| format!("it moves sooner{}", if_you(&changes)))
    }

    /// Adds changes for as long as `next` names one.
    fn search(
        &self,
        pod: &Pod,
        next: fn(&Self, &Pod) -> Next,
        cache: &Cache,
    ) -> Result<(Vec<Change>, End), Vec<Read>> {
        let mut changes: Vec<Change> = Vec::new();
        for _ in 0..MAX_TRIALS {
            let mut trial = self.trial(pod, &changes, cache)?;
            trial.cluster = Arc::clone(&self.cluster);
            let changed = trial.listed().iter().find(|listed| listed.id == pod.id);
            let shown = changed.map_or(Next::End(End::Needless), |changed| next(&trial, changed));
            match shown {
                Next::Try(change) => {
                    if let Some(owner) = self.operator(pod).filter(|_| change.is_of_workload()) {
                        let why = format!("the operator of its {} writes its Deployment", owner.kind);
                        return Ok((changes, End::Never(why)));
                    }
                    changes.retain(|earlier| !change.replaces(earlier));
                    changes.push(change);
                }
                Next::End(end) => return Ok((changes, end)),
            }
        }
        Ok((
            changes,
            End::Unknown("no change that was tried has helped".to_owned()),
        ))
    }

    /// The plan for this pod and its helpers alone, with these changes, and with the forced move.
    fn trial(&self, pod: &Pod, changes: &[Change], cache: &Cache) -> Result<Self, Vec<Read>> {
        let mut force = self.force.clone().unwrap_or_default();
        force
            .drivers
            .extend(changes.iter().filter_map(|change| match change {
                Change::ListDriver(driver) => Some(driver.clone()),
                _ => None,
            }));
        let owns = |owner: &Pod, owned: &Pod| owned.owner.as_ref().is_some_and(|one| one.uid == owner.id.uid);
        let mut changed = pod.clone();
        changes
            .iter()
            .for_each(|change| change.apply_to_pod(&mut changed));
        let related = self
            .listed()
            .iter()
            .filter(|other| other.id != pod.id && (owns(other, pod) || owns(pod, other)));
        let pods: Vec<Pod> = related.cloned().chain([changed]).collect();

        Self::from_outcomes(&self.name, Some(force), |read| {
            if let Read::PodsOn { .. } = read {
                return Some(Outcome::Done(Answer::Pods(pods.clone())));
            }
            let mut outcome = cache.last(read)?.clone();
            if let Outcome::Done(answer) = &mut outcome {
                changes.iter().for_each(|change| change.apply_to_answer(answer));
            }
            Some(outcome)
        })
    }

    pub(super) fn assessed(&self, pod: &Pod) -> Option<AssessedPod> {
        self.coverage()
            .0
            .into_iter()
            .find(|assessed| assessed.pod.id == pod.id)
    }

    /// `accepts_twin`: a release is tried for any pod, and not only for those of Jobs.
    fn towards_move(&self, pod: &Pod, accepts_twin: bool) -> Next {
        let is_awaited = || self.assessed(pod).is_some_and(|one| one.is_concerned());
        let reason = match self.action(pod) {
            Some(PodAction::Stay(StayReason::Terminating)) if !self.is_released(pod) && !is_awaited() => {
                return Next::End(End::Needless);
            }
            Some(PodAction::Stay(reason)) if !self.is_released(pod) => reason,
            Some(_) => return Next::End(End::Reached),
            None => return Next::End(End::Needless),
        };
        let is_job = matches!(reason, StayReason::Job | StayReason::JobHangs);
        if accepts_twin || is_job || pod.release == Some(true) {
            match self
                .candidates()
                .map(|candidates| release::obstacle(pod, Request::Pod, &self.proof, candidates))
            {
                Some(None) if self.proof.releases_in(&pod.id.namespace) == Releases::Off => {
                    return Next::Try(Change::ReleasePods);
                }
                Some(None) => return Next::Try(Change::RequestRelease),
                Some(Some(Obstacle::Stays(reason))) => return against_reason(reason, pod),
                Some(Some(Obstacle::OneWriter | Obstacle::FixedAddress | Obstacle::WritableVolume))
                | None => {}
                Some(Some(Obstacle::ControlPlane)) => return against_reason(reason, pod),
            }
        }
        let writes_claim = pod
            .claims
            .iter()
            .any(|claim| !pod.read_only_claims.contains(claim));
        match reason {
            StayReason::SharedVolume if !pod.has_inline_disk && !pod.writes_shared_volume => {
                return Next::Try(Change::ReadOnlyShares);
            }
            // The annotation would cover claims and data on the host too.
            StayReason::OnlyWriter | StayReason::PerhapsOnlyWriter
                if !writes_claim && pod.host_content != HostContent::Data =>
            {
                return Next::Try(Change::MoveWithVolumes);
            }
            _ => {}
        }
        match self.assessed(pod).map(|assessed| assessed.role) {
            Some(Role::Waits | Role::Job { .. } | Role::OnlyOff) => Next::End(End::Proof),
            Some(Role::Held(blocker)) => against_blocker(&blocker, pod),
            _ => against_reason(reason, pod),
        }
    }

    /// The same for an owner who accepts a twin, also on a file share. A disk, data on the host, or a volume that
    /// was not read, gets no such advice.
    fn towards_twin(&self, pod: &Pod) -> Next {
        let is_share = |claim: &String| {
            self.proof
                .volume(pod, claim)
                .is_some_and(|(_, volume)| !volume.is_block)
        };
        let has_only_shares = !pod.has_inline_disk && pod.claims.iter().all(is_share);
        match self.action(pod).filter(|_| has_only_shares) {
            Some(PodAction::Stay(StayReason::SharedVolume)) if pod.writes_shared_volume => {
                Next::Try(Change::ClaimShares)
            }
            Some(PodAction::Stay(StayReason::ExclusiveClaim)) if self.mixed_claim(pod).is_some() => {
                Next::Try(Change::UnmixClaims)
            }
            Some(PodAction::Stay(StayReason::NoSurge | StayReason::ToleratesLong)) => {
                Next::Try(Change::MoveEarly)
            }
            Some(PodAction::Stay(StayReason::OnlyWriter)) => Next::Try(Change::AcceptSecondWriter {
                has_host_data: pod.host_content == HostContent::Data,
            }),
            _ => self.towards_move(pod, pod.host_content < HostContent::Unclear),
        }
    }

    fn towards_no_block(&self, pod: &Pod) -> Next {
        let blocker = self
            .assessed(pod)
            .and_then(|assessed| self.proof_blocker(&assessed));
        blocker.map_or(Next::End(End::Reached), |blocker| against_blocker(&blocker, pod))
    }

    /// Why a pod blocks the proof that its node is set up for: Gate where a gate is wanted, and otherwise Storage.
    fn proof_blocker(&self, assessed: &AssessedPod) -> Option<Blocker> {
        match &assessed.cover {
            _ if self.wants_gate() => assessed.gate_blocker(),
            Cover::Missing(blocker) => Some(blocker.clone()),
            Cover::Revoked | Cover::Allowed | Cover::Harmless => None,
        }
    }
}

/// Whether nobody wants such a pod to move, or the plan already names the right that it lacks.
const fn is_needless(reason: StayReason) -> bool {
    reason.needs_no_replacement()
        || matches!(
            reason,
            StayReason::NamespaceUnreadable | StayReason::OwnerUnreadable
        )
}

fn against_reason(reason: StayReason, pod: &Pod) -> Next {
    let never = |why: &str| Next::End(End::Never(why.to_owned()));
    let has_template =
        (pod.owner.as_ref()).is_some_and(|owner| !owner.is_custom() && !owner.is(WorkloadKind::Pod));
    match reason {
        _ if is_needless(reason) => Next::End(End::Needless),
        StayReason::OptedOut => Next::Try(Change::OptIn),
        StayReason::NamespaceOptedOut => Next::Try(Change::OptNamespaceIn),
        StayReason::NamespaceObserved => Next::Try(Change::EnforceNamespace),
        StayReason::ToleratesTaint => Next::Try(Change::RespectTaint),
        StayReason::ToleratesUnreachable => Next::Try(Change::LimitToleration),
        StayReason::NoSurge | StayReason::ToleratesLong => Next::Try(Change::MoveEarly),
        StayReason::DataOnHost => Next::Try(Change::Consent(ForceConsent::True)),
        StayReason::BoundToHost if has_template => Next::Try(Change::Unbind),
        StayReason::BoundToHost => never("its controller has bound it to this host"),
        StayReason::VolumeOnHost => never("its data is on this host"),
        StayReason::NoController => never("only a controller, such as a Deployment, would create it again"),
        _ => never(NO_PROOF),
    }
}

fn against_blocker(blocker: &Blocker, pod: &Pod) -> Next {
    match blocker {
        Blocker::Stays(reason) => against_reason(*reason, pod),
        Blocker::HostPath(_) | Blocker::StartsEmpty => Next::Try(Change::Consent(ForceConsent::True)),
        Blocker::FixedAddress => Next::Try(Change::AcceptTwinAddress),
        Blocker::AnswersArp => Next::Try(Change::VouchForAddress),
        Blocker::HostNetwork => Next::Try(Change::LeaveHostNetwork),
        Blocker::SharedDisk(_) => Next::Try(Change::Consent(ForceConsent::Gate)),
        Blocker::Unlisted { driver, .. } if Force::is_unsafe_driver(driver) => {
            Next::End(End::OtherProof(driver.clone()))
        }
        Blocker::Unlisted { driver, .. } => Next::Try(Change::ListDriver(driver.clone())),
        // A missing right or file is no reason to accept a second writer.
        Blocker::Unreadable(_) | Blocker::NotInstalled(_) | Blocker::NotAttached(_) => {
            Next::End(End::Unknown(blocker.to_string()))
        }
        Blocker::NoVolume
        | Blocker::NoClaim
        | Blocker::NoDriver(_)
        | Blocker::ManyNodes(_)
        | Blocker::NotWaived(_) => Next::Try(Change::Consent(ForceConsent::Always)),
    }
}

fn other_proof(driver: &str) -> String {
    format!(
        "{driver} cannot give the proof Storage, so use the gate or a fence agent: see deploy/docs/stateful.md"
    )
}

/// The changes as the end of a sentence.
fn if_you(changes: &[impl ToString]) -> String {
    let changes: Vec<String> = changes.iter().map(ToString::to_string).collect();
    if changes.is_empty() {
        return String::new();
    }
    format!(" if you {}", changes.join(", and "))
}
