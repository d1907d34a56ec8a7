//! Follows the replacements of the moved pods, and says for each workload how far they have come.
//!
//! A watch shows the pods of these workloads. It costs the API server less than polling, and the arrival of an event dates
//! a change to the millisecond, whereas the conditions of a pod have whole seconds.

use std::collections::{BTreeMap, BTreeSet};

use super::pod::{PodPhase, WorkloadRef};
use super::{
    CLOCK_TOLERANCE_MS, MAX_PODS, NodeIncident, Obstacle, PodReport, ReplacementState, WorkloadReport, cut,
};
use crate::decide::owner::PodOwner;
use crate::know::cache::Cache;
use detector_k8s::objects::{Pod, ReplicaSet, WorkloadKind};
use detector_k8s::read::{Answer, Read};
use detector_k8s::reply::Outcome;

/// Maximum number of watches for one incident. All pods of Deployments need only one, and so do all of StatefulSets.
const MAX_SELECTORS: usize = 4;

/// Maximum number of remembered pods of one workload that are no replacements, and of those that can be.
const MAX_WORKLOAD_PODS: usize = 5_000;

/// Maximum length of a message, in characters. The scheduler lists a reason for each group of nodes.
const MAX_MESSAGE: usize = 400;

/// A time in an API object is rounded down by at most this, in ms.
const ROUNDING_MS: u64 = 999;

const CONTROLLER_MANAGER_LEASE: &str = "kube-system/kube-controller-manager";
const SCHEDULER_LEASE: &str = "kube-system/kube-scheduler";

/// Selects the pods of all namespaces whose label has one of these values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LabelSelector {
    /// Key of the label.
    pub key: String,
    /// The values.
    pub values: BTreeSet<String>,
}

/// What a watch shows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PodChange {
    /// All pods of this selector.
    All(LabelSelector, Vec<Pod>),
    /// A new or changed pod.
    Applied(Box<Pod>),
    /// A deleted pod.
    Gone(Box<Pod>),
}

/// By workload: the positions of one node's moves among those of all nodes that have died with it. The new pods are shared
/// out in the same order, or each would count as a replacement for each of these nodes.
pub(super) type Places = BTreeMap<String, BTreeSet<usize>>;

/// A pod that was created after the failure.
#[derive(Debug)]
struct NewPod {
    created_ms: u64,
    phase: PodPhase,
    /// When it first became Ready, in ms since the epoch.
    ready_ms: Option<u64>,
}

/// A workload with pods on the failed node.
#[derive(Debug)]
struct Workload {
    id: WorkloadRef,
    /// Whether a watch has listed its pods.
    is_listed: bool,
    /// Its pods on other nodes that are older than the failure.
    survivors: BTreeSet<String>,
    new_pods: BTreeMap<String, NewPod>,
    /// Its ReplicaSet, once it is read. A deleted one wants no pods.
    owner: Option<ReplicaSet>,
    /// When the owner was last asked for, in ms since the epoch.
    asked_ms: u64,
}

/// The workloads of a failed node, and their pods.
#[derive(Debug, Default)]
pub(super) struct Replacements {
    /// The workload of each pod that was on the node. None: it has none, or was gone when the pods were listed.
    workload_of: BTreeMap<String, Option<String>>,
    /// The UIDs of those with a workload.
    old_pods: BTreeSet<String>,
    workloads: BTreeMap<String, Workload>,
}

impl Replacements {
    /// Handles a list of the pods on the failed node.
    pub(super) fn handle_host_pods(&mut self, pods: &[Pod], report: &NodeIncident) {
        for pod in pods {
            let name = pod.id.to_string();
            // Finished pods can be many. They must not take the place of a moved one.
            let is_wanted = PodPhase::of(pod) != PodPhase::Leaving || report.pods.contains_key(&name);
            let has_room = self.old_pods.len() < 2 * MAX_PODS;
            let Some(id) = WorkloadRef::of(pod).filter(|_| is_wanted && has_room) else {
                continue;
            };
            self.workload_of.insert(name, Some(id.name.clone()));
            self.old_pods.insert(pod.id.uid.clone());
            self.workloads.entry(id.name.clone()).or_insert_with(|| Workload {
                id,
                is_listed: false,
                survivors: BTreeSet::new(),
                new_pods: BTreeMap::new(),
                owner: None,
                asked_ms: 0,
            });
        }
        for (name, _) in report.followed_pods() {
            self.workload_of.entry(name.clone()).or_default();
        }
    }

    /// Whether a moved pod has come to the node after the last list.
    pub(super) fn has_unknown_pods(&self, report: &NodeIncident) -> bool {
        report.followed_pods().any(|(name, _)| !self.knows(name))
    }

    /// Whether the pod with this name was looked for in a list of the node's pods.
    pub(super) fn knows(&self, name: &str) -> bool {
        self.workload_of.contains_key(name)
    }

    /// The moved pods of each workload.
    fn moved<'a>(&self, report: &'a NodeIncident) -> BTreeMap<&str, Vec<&'a PodReport>> {
        let mut moved: BTreeMap<&str, Vec<&PodReport>> = BTreeMap::new();
        for (name, pod) in report.followed_pods() {
            if let Some(Some(workload)) = self.workload_of.get(name) {
                moved.entry(workload).or_default().push(pod);
            }
        }
        moved
    }

    /// The workload of each moved pod, and when its move was decided, in ms since the epoch. Until the pods are listed, the
    /// name of a pod suggests its workload.
    pub(super) fn moves<'a>(&'a self, report: &'a NodeIncident) -> impl Iterator<Item = (&'a str, u64)> {
        report.followed_pods().filter_map(|(name, pod)| {
            let workload = match self.workload_of.get(name) {
                Some(known) => known.as_deref()?,
                None => name.rsplit_once('-')?.0,
            };
            Some((workload, report.started_ms.saturating_add(pod.decided_ms)))
        })
    }

    /// The watches that show the replacements. They include workloads whose pods may be moved later, so that they need no
    /// restart then.
    pub(super) fn selectors(&self, report: &NodeIncident) -> Vec<LabelSelector> {
        let moved = self.moved(report);
        let moved = moved.keys().filter_map(|name| self.workloads.get(*name));
        let keys: BTreeSet<&String> = moved.map(|workload| &workload.id.label.0).collect();
        let selector = |key: &String| {
            let labels = self.workloads.values().map(|workload| &workload.id.label);
            LabelSelector {
                key: key.clone(),
                values: labels
                    .filter(|label| label.0 == *key)
                    .map(|label| label.1.clone())
                    .collect(),
            }
        };
        keys.into_iter().take(MAX_SELECTORS).map(selector).collect()
    }

    /// Handles what a watch shows now. `now_ms` counts from the epoch.
    pub(super) fn handle_change(&mut self, change: PodChange, report: &NodeIncident, now_ms: u64) {
        let is_gone = matches!(change, PodChange::Gone(_));
        let (pods, is_live) = match change {
            PodChange::All(selector, pods) => {
                let names: BTreeSet<String> = pods.iter().map(|pod| pod.id.to_string()).collect();
                for workload in self.workloads.values_mut() {
                    let (key, value) = &workload.id.label;
                    if *key == selector.key && selector.values.contains(value) {
                        workload.is_listed = true;
                        workload.survivors.retain(|name| names.contains(name));
                        workload.new_pods.retain(|name, _| names.contains(name));
                    }
                }
                (pods, false)
            }
            PodChange::Applied(pod) | PodChange::Gone(pod) => (vec![*pod], true),
        };
        for pod in pods {
            // A new pod that was sent to the dead node replaces nothing.
            let is_on_dead_node = pod.node == report.node && report.heard_again_ms.is_none();
            let phase = if is_gone || is_on_dead_node || self.old_pods.contains(&pod.id.uid) {
                PodPhase::Leaving
            } else {
                PodPhase::of(&pod)
            };
            if let Some(workload) = WorkloadRef::of(&pod).and_then(|id| self.workloads.get_mut(&id.name)) {
                workload.handle_pod(&pod, phase, is_live, report.started_ms, now_ms);
            }
        }
    }

    /// The ReplicaSets that have not created all replacements.
    fn lacking<'a>(&'a self, report: &'a NodeIncident) -> impl Iterator<Item = &'a Workload> {
        let reports = report.workloads.iter();
        let reports = reports.filter(|(_, workload)| workload.state == ReplacementState::NotCreated);
        let workloads = reports.filter_map(|(name, _)| self.workloads.get(name));
        workloads.filter(|workload| workload.id.owner.is(WorkloadKind::ReplicaSet))
    }

    /// Whether a ReplicaSet may say why a replacement is missing.
    pub(super) fn has_owners_to_read(&self, report: &NodeIncident) -> bool {
        self.lacking(report).next().is_some()
    }

    /// Returns the reads of at most `limit` of these ReplicaSets. They take turns.
    pub(super) fn take_owners_to_read(
        &mut self,
        report: &NodeIncident,
        limit: usize,
        now_ms: u64,
    ) -> Vec<Read> {
        let mut lacking: Vec<&Workload> = self.lacking(report).collect();
        lacking.sort_by_key(|workload| workload.asked_ms);
        let names: Vec<String> = lacking
            .iter()
            .take(limit)
            .map(|workload| workload.id.name.clone())
            .collect();
        let take = |name: &String| {
            let workload = self.workloads.get_mut(name)?;
            workload.asked_ms = now_ms;
            Some(Read::ReplicaSet {
                namespace: workload.id.namespace.clone(),
                name: workload.id.owner.name.clone(),
            })
        };
        names.iter().filter_map(take).collect()
    }

    /// Handles the ReplicaSets that could be read.
    pub(super) fn handle_owners(&mut self, answers: &Cache) {
        let without_deployment = |read: &Read| {
            let mut outcome = answers.last(read)?.clone();
            // The Deployment does not say why a pod is missing, so it is not worth a request.
            if let Outcome::Done(Answer::ReplicaSet(set)) = &mut outcome {
                set.owner = None;
            }
            Some(outcome)
        };
        for Workload { id, owner, .. } in self.workloads.values_mut() {
            match PodOwner::of(&id.namespace, &id.owner, without_deployment) {
                Some(PodOwner::Known(set, _)) => *owner = Some(*set),
                Some(PodOwner::Gone) => *owner = Some(ReplicaSet::default()),
                Some(PodOwner::Unreadable) | None => {}
            }
        }
    }

    /// Returns the workloads whose entry in the report is out of date, each with its new entry. `places` says which of
    /// a workload's new pods replace those of this node.
    pub(super) fn changes(
        &self,
        report: &NodeIncident,
        places: &Places,
        now_ms: u64,
    ) -> Vec<(String, WorkloadReport)> {
        let changes = self.moved(report).into_iter().filter_map(|(name, moved)| {
            let workload = self.workloads.get(name).filter(|workload| workload.is_listed)?;
            let mut new = workload.report(&moved, places.get(name), report, now_ms);
            let Some(old) = report.workloads.get(name) else {
                return Some((name.to_owned(), new));
            };
            // After a restart, the pods that are gone by now are missing here.
            let is_settled = new.pods < old.pods || (new.pods == old.pods && old.state.is_final());
            // When the node is back, its pods return and the ReplicaSet removes the surplus. That is no new obstacle.
            if is_settled || (report.heard_again_ms.is_some() && new.state != ReplacementState::Ready) {
                return None;
            }
            // Until this steward has read the ReplicaSet, what an earlier one has read there still counts.
            let is_from_owner = matches!(
                old.reason,
                Some(Obstacle::Quota | Obstacle::Webhook | Obstacle::Refused)
            );
            if is_from_owner && workload.owner.is_none() && new.state == old.state {
                return None;
            }
            if new.state == old.state && !new.state.is_final() {
                new.since_ms = old.since_ms;
            }
            let mut earlier = old.reason.into_iter().chain(old.delayed_by);
            new.delayed_by = earlier.find(|obstacle| Some(*obstacle) != new.reason);
            (new != *old).then(|| (name.to_owned(), new))
        });
        changes.collect()
    }
}

impl Workload {
    /// `is_live`: the pod has changed just now, and is not from a list.
    fn handle_pod(&mut self, pod: &Pod, phase: PodPhase, is_live: bool, started_ms: u64, now_ms: u64) {
        let name = pod.id.to_string();
        let ready_at = |since_ms: u64| {
            let latest_ms = since_ms.saturating_add(ROUNDING_MS);
            // An event is late if the watch was interrupted.
            let is_fresh = is_live && now_ms <= latest_ms.saturating_add(CLOCK_TOLERANCE_MS);
            if is_fresh { now_ms } else { now_ms.min(latest_ms) }
        };
        // Only the age can tell a Ready replacement from a survivor. For other pods, the clocks may differ.
        let (ready_ms, tolerance_ms) = match phase {
            PodPhase::Leaving => {
                self.survivors.remove(&name);
                self.new_pods.remove(&name);
                return;
            }
            PodPhase::Ready(since_ms) => (Some(ready_at(since_ms)), 0),
            PodPhase::Pending(_) | PodPhase::Starting(_) => (None, CLOCK_TOLERANCE_MS),
        };
        if let Some(known) = self.new_pods.get_mut(&name) {
            (known.phase, known.ready_ms) = (phase, known.ready_ms.or(ready_ms));
        } else if self.survivors.contains(&name)
            || pod.created_ms.saturating_add(ROUNDING_MS + tolerance_ms) < started_ms
        {
            if self.survivors.len() < MAX_WORKLOAD_PODS {
                self.survivors.insert(name);
            }
        } else if self.new_pods.len() < MAX_WORKLOAD_PODS {
            let new = NewPod {
                created_ms: pod.created_ms,
                phase,
                ready_ms,
            };
            self.new_pods.insert(name, new);
        }
    }

    /// The state of the replacements for these moved pods.
    fn report(
        &self,
        moved: &[&PodReport],
        places: Option<&BTreeSet<usize>>,
        incident: &NodeIncident,
        now_ms: u64,
    ) -> WorkloadReport {
        // Kubernetes does not say which pod replaces which. Later ones come from scaling or from another failure. Among
        // those of one second, the slowest ones count.
        let mut new_pods: Vec<&NewPod> = self.new_pods.values().collect();
        if places.is_none_or(|own| own.contains(&0)) {
            // The workload can grow while the stewards wait for `move-after`.
            let first_ms = moved.iter().map(|pod| pod.decided_ms).min().unwrap_or_default();
            let moved_ms = incident.started_ms.saturating_add(first_ms);
            new_pods
                .retain(|pod| pod.created_ms.saturating_add(ROUNDING_MS + CLOCK_TOLERANCE_MS) >= moved_ms);
        }
        new_pods.sort_by_key(|pod| {
            (
                pod.created_ms,
                std::cmp::Reverse(pod.ready_ms.unwrap_or(u64::MAX)),
            )
        });
        let mut place = 0..;
        new_pods.retain(|_| {
            place
                .next()
                .is_some_and(|place| places.is_none_or(|own| own.contains(&place)))
        });
        new_pods.truncate(moved.len());
        let no_leader = |lease: &str| incident.leases.contains_key(lease).then_some(Obstacle::NoLeader);
        let waiting = new_pods.iter().filter(|pod| pod.ready_ms.is_none());
        let waiting = waiting.filter_map(|pod| match &pod.phase {
            PodPhase::Pending(None) => Some((ReplacementState::Pending, no_leader(SCHEDULER_LEASE), None)),
            PodPhase::Pending(message) => Some((
                ReplacementState::Pending,
                Some(Obstacle::Unschedulable),
                message.as_ref(),
            )),
            PodPhase::Starting(message) => Some((
                ReplacementState::Starting,
                message.as_ref().map(|_| Obstacle::Container),
                message.as_ref(),
            )),
            PodPhase::Ready(_) | PodPhase::Leaving => None,
        });
        let slowest = waiting.max_by_key(|(state, _, message)| (*state, message.is_some()));
        let owner = self.owner.as_ref();
        let has_enough =
            owner.is_some_and(|owner| self.survivors.len() + self.new_pods.len() >= owner.replicas as usize);
        let (state, reason, message) = if new_pods.len() < moved.len() && !has_enough {
            let unwritten = || moved.iter().filter(|pod| pod.written_ms.is_none());
            let (reason, message) =
                if let Some(failure) = owner.and_then(|owner| owner.create_failure.as_ref()) {
                    (Some(Obstacle::of_failed_create(failure)), Some(failure))
                } else if new_pods.len() + unwritten().count() >= moved.len() {
                    let why = unwritten().find_map(|pod| pod.why.as_ref());
                    (why.map(|_| Obstacle::NotReleased), why)
                } else {
                    (no_leader(CONTROLLER_MANAGER_LEASE), None)
                };
            (ReplacementState::NotCreated, reason, message)
        } else if new_pods.len() < moved.len() {
            slowest.unwrap_or((ReplacementState::NotNeeded, None, None))
        } else {
            slowest.unwrap_or((ReplacementState::Ready, None, None))
        };
        let ready_times = || new_pods.iter().filter_map(|pod| pod.ready_ms);
        let since_ms = ready_times().max().filter(|_| state == ReplacementState::Ready);
        WorkloadReport {
            deployment: self.id.deployment.clone(),
            pods: moved.len(),
            forced: moved.iter().any(|pod| pod.force.is_some()),
            ready: ready_times().count(),
            state,
            since_ms: since_ms.unwrap_or(now_ms).saturating_sub(incident.started_ms),
            reason,
            message: message.map(|message| cut(message, MAX_MESSAGE)),
            delayed_by: None,
        }
    }
}
