//! The replacements that a plan would cause. Whether they can start depends on the whole cluster, which only the client reads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use super::NodePlan;
use crate::decide::action::{DeleteWait, PodAction};
use crate::decide::moves;
use crate::decide::survey::Survey;
use detector_core::profile::ROLL_CALL;
use detector_k8s::objects::selector::NodeSelector;
use detector_k8s::objects::{Pod, PodRef, placement};

/// A new pod with the specification of an old one.
#[derive(Clone, Debug)]
pub struct Replacement {
    /// The old pod.
    pub of: PodRef,
    /// What causes it.
    pub cause: Cause,
    /// The earliest time from the death to its cause. None: it waits for a proof.
    pub after: Option<Duration>,
    /// The Nodes that each of its volumes and ResourceClaims allows.
    pub selectors: Vec<NodeSelector>,
}

/// What causes a replacement, in the order of time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// A handover or a plain delete. No kubelet ends the old pod, so the scheduler still counts it.
    Move,
    /// A release, which ends the old pod.
    Release,
    /// A forced move, which ends it too.
    Proof,
}

/// Why stewards hold some steps back, because too few nodes are left. Users read these words in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Restraint {
    /// More than a third are silent. Handovers wait for a roll call, and nothing is deleted.
    Storm,
    /// The same, but more than half fall silent together. Only a workload without another pod gets a replacement at first.
    MostNodesSilent,
    /// A small mesh has lost an observer. Deletes wait until Kubernetes has noticed the death.
    ReducedQuorum,
}

/// What the rest of the cluster means for the replacements.
#[derive(Clone, Debug, Default)]
pub struct Prospects {
    /// Whether stewards could not act at all.
    pub nothing_moves: bool,
    /// The steps that they would hold back, if they could act.
    pub restraint: Option<Restraint>,
    /// The silence before which they move no pod.
    pub move_after: Duration,
    /// The time that the request limit of the controller manager adds for the last replacement.
    pub backlog: Duration,
    /// Why a replacement cannot start, by namespace and name of the old pod.
    pub obstacles: BTreeMap<String, String>,
    /// What else a replacement waits for, by the same key.
    pub delays: BTreeMap<String, Delay>,
}

impl Prospects {
    /// Sets the backlog of the replacements that are caused first, in whole seconds. With its default flags, the ReplicaSet
    /// controller sends 20 requests a second after a burst of 30, and needs about 12 for five pods.
    pub fn set_backlog(&mut self, replacements: &[Replacement]) {
        let times = || replacements.iter().filter_map(|new| new.after);
        let first = times().min();
        let pods = times().filter(|after| Some(*after) == first).count() as u64;
        self.backlog = Duration::from_secs((pods * 12 / 5).saturating_sub(30) / 20);
    }
}

/// Something that dies with the node, and that a replacement needs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Delay {
    /// The earliest time from the death to its return.
    pub time: Duration,
    /// What it is, for people.
    pub cause: String,
}

/// The earliest time from a death to a delete, without `move-after`.
pub(super) const fn shortest(wait: DeleteWait) -> Duration {
    Duration::from_secs(match wait {
        DeleteWait::Confirmation => 1,
        DeleteWait::ForceAfter => 2,
        DeleteWait::TenSeconds => 10,
        DeleteWait::Kubernetes => 40,
    })
}

impl NodePlan {
    /// The replacements, with those that wait for a proof. In a storm, only handovers cause any.
    #[must_use]
    pub fn replacements(&self) -> Vec<Replacement> {
        let coverage = self.coverage();
        let is_forced =
            |pod: &Pod| (coverage.0.iter()).any(|one| one.pod.id == pod.id && one.moves_by_force());
        let replacements = self.listed().iter().filter_map(|pod| {
            if self.is_storm() && !matches!(self.action(pod), Some(PodAction::HandOver(_))) {
                None
            } else if self.is_released(pod) {
                Some(self.replacement(pod, Cause::Release, self.moves.as_ref()?))
            } else if self.is_replaced(pod) {
                Some(self.replacement(pod, Cause::Move, self.moves.as_ref()?))
            } else {
                is_forced(pod).then(|| self.replacement(pod, Cause::Proof, &self.proof))
            }
        });
        replacements.collect()
    }

    fn replacement(&self, pod: &Pod, cause: Cause, survey: &Survey) -> Replacement {
        let allocated = pod.resource_claims.iter().filter(|_| cause == Cause::Move);
        let devices = allocated.map(|name| {
            self.resource_claims
                .get(&(pod.id.namespace.clone(), name.clone()))?
                .as_ref()
        });
        let own_wait = match (cause, self.action(pod)) {
            (Cause::Proof, _) => None,
            (Cause::Release, _) => Some(shortest(self.wait(DeleteWait::ForceAfter))),
            (Cause::Move, Some(PodAction::Delete(reason))) => Some(shortest(self.wait(reason.wait()))),
            (Cause::Move, _) => Some(self.handover_wait()),
        };
        Replacement {
            of: pod.id.clone(),
            cause,
            after: own_wait.map(|wait| wait.max(self.prospects.move_after)),
            selectors: moves::volume_nodes(pod, survey)
                .chain(devices)
                .flatten()
                .cloned()
                .collect(),
        }
    }

    /// Sets what becomes of the [replacements](Self::replacements).
    pub fn set_prospects(&mut self, prospects: Arc<Prospects>) {
        self.prospects = prospects;
    }

    /// What a delete waits for in this cluster, if it usually has this wait.
    pub(super) fn wait(&self, usual: DeleteWait) -> DeleteWait {
        if self.prospects.restraint == Some(Restraint::ReducedQuorum) {
            DeleteWait::Kubernetes
        } else {
            usual
        }
    }

    /// The time from a death to the first handover. `move-after` runs during a roll call.
    pub(super) fn handover_wait(&self) -> Duration {
        let verdict = if self.is_storm() {
            ROLL_CALL
        } else {
            Duration::ZERO
        };
        verdict.max(self.prospects.move_after)
    }

    pub(super) fn is_storm(&self) -> bool {
        matches!(
            self.prospects.restraint,
            Some(Restraint::Storm | Restraint::MostNodesSilent)
        )
    }

    /// Whether only the scheduler can tell if a replacement of this pod starts.
    pub(super) fn has_unchecked_spread(&self, pod: &Pod) -> bool {
        placement::spreads_over_unusable_hosts(pod)
            && self.cannot_start(pod).is_none()
            && (self.is_replaced(pod)
                || self.is_released(pod)
                || self.assessed(pod).is_some_and(|one| one.moves_by_force()))
    }

    /// Why the replacement of this pod cannot start.
    pub(super) fn cannot_start(&self, pod: &Pod) -> Option<String> {
        match self.binding_resource_claim(pod) {
            Some(claim) => Some(format!(
                "the old pod keeps the ResourceClaim {claim} allocated on this node"
            )),
            None => self.prospects.obstacles.get(&pod.id.to_string()).cloned(),
        }
    }
}
