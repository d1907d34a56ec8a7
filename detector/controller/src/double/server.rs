//! The objects of the API server. It checks the preconditions of a call, makes the change, and notes the watch event.

use std::collections::{BTreeMap, BTreeSet};

use crate::double::Faults;
use crate::model::api::{ApiEvent, Watch};
use detector_core::identity::BootId;
use detector_core::names;
use detector_core::verdict::Verdict;
use detector_k8s::call::Call;
use detector_k8s::change::{CostChange, NodeChange, PodChange, reachable_condition};
use detector_k8s::objects::job::Job;
use detector_k8s::objects::lease::{Heartbeat, Lease, LeaseName};
use detector_k8s::objects::ledger::{Ledger, LedgerObject};
use detector_k8s::objects::webhook::ServiceName;
use detector_k8s::objects::{
    Attachment, Deployment, EndpointSlice, Node, OwnTaint, Pod, PodRef, Releases, ReplicaSet, Routing, Taint,
    Volume,
};
use detector_k8s::read::Answer;
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

/// The key of an object in a namespace: `NAMESPACE/NAME`.
#[must_use]
pub fn key(namespace: &str, name: &str) -> String {
    format!("{namespace}/{name}")
}

/// A namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Namespace {
    /// Whether it has the annotation `remediation: off`.
    pub opted_out: bool,
    /// Whether an option limits the remediation to other namespaces.
    pub is_observed: bool,
    /// The pods that may be released.
    pub releases: Releases,
}

/// An API server in memory. It refuses the same writes as a real one.
///
/// Watches do not show a change that is made directly in a field. They show those of the methods.
#[derive(Debug, Default)]
pub struct ApiServer {
    /// The newest resourceVersion.
    pub version: u64,
    /// The ConfigMap of the ledger.
    pub ledger: LedgerObject,
    /// Nodes by name.
    pub nodes: BTreeMap<String, Node>,
    /// Namespaces by name.
    pub namespaces: BTreeMap<String, Namespace>,
    /// Pods by UID.
    pub pods: BTreeMap<String, Pod>,
    /// EndpointSlices by [`key`].
    pub slices: BTreeMap<String, EndpointSlice>,
    /// The Services whose routing is not the default.
    pub services: BTreeMap<ServiceName, Routing>,
    /// Whether admission refuses to take a mark back.
    pub refuses_restores: bool,
    /// Whether the admission policy allows the phase `Failed` only for a pod that a finalizer keeps after its forced delete.
    pub refuses_early_failure: bool,
    /// ReplicaSets and ReplicationControllers by [`key`].
    pub replica_sets: BTreeMap<String, ReplicaSet>,
    /// Deployments by [`key`].
    pub deployments: BTreeMap<String, Deployment>,
    /// Jobs by [`key`].
    pub jobs: BTreeMap<String, Job>,
    /// Whether several nodes can use a PersistentVolumeClaim at once, by its [`key`].
    pub claims: BTreeMap<String, bool>,
    /// PersistentVolumes. The name of each is the [`key`] of its claim.
    pub volumes: BTreeMap<String, Volume>,
    /// Names of the CSIDrivers.
    pub drivers: BTreeSet<String>,
    /// VolumeAttachments by the name of their Node.
    pub attachments: BTreeMap<String, Vec<Attachment>>,
    /// UIDs of the pods that a finalizer keeps.
    pub finalizers: BTreeSet<String>,
    /// `minAvailable` of each PodDisruptionBudget, by the [`key`] of the ReplicaSet whose pods it selects.
    pub disruption_budgets: BTreeMap<String, usize>,
    /// When each kubelet renewed its Lease last, in ms since the epoch, by the name of its Node.
    pub heartbeats: BTreeMap<String, u64>,
    /// The Leases of leader elections.
    pub leases: BTreeMap<LeaseName, Lease>,
    /// The faults that a try meets on its arrival. [`Self::execute`] comes after them.
    pub faults: Faults,
    /// The value of the pause switch.
    paused: Option<String>,
    events: Vec<ApiEvent>,
}

/// Why the server does not execute a call.
enum Rejection {
    Missing,
    Conflict,
    Invalid(&'static str),
}

/// The answer to a patch without a version, if the object was created again under its name.
const OTHER_UID: Rejection = Rejection::Invalid("metadata.uid: Invalid value: field is immutable");

type Executed<T = Answer> = Result<T, Rejection>;

impl ApiServer {
    /// Executes a call.
    pub fn execute(&mut self, call: &Call) -> Outcome {
        match self.try_execute(call) {
            Ok(answer) => Outcome::Done(answer),
            Err(Rejection::Missing) => Outcome::Missing,
            Err(Rejection::Conflict) => Outcome::Conflict,
            Err(Rejection::Invalid(message)) => Outcome::Refused(format!("422 {message}")),
        }
    }

    /// The first list of each watch.
    #[must_use]
    pub fn snapshot(&self) -> Vec<ApiEvent> {
        let nodes = self.nodes.values().cloned().map(ApiEvent::Node);
        let slices = self.slices.values().cloned().map(ApiEvent::Slice);
        let pods = self
            .pods
            .values()
            .filter(|pod| has_label(pod))
            .map(Self::pod_event);
        let config_maps = [
            ApiEvent::Ledger(self.ledger.clone()),
            ApiEvent::Paused(self.paused.clone()),
        ];
        let services = self.services.clone().into_iter();
        let services = services.map(|(name, routing)| ApiEvent::Service { name, routing });
        let namespaces = self
            .namespaces
            .iter()
            .map(|(name, namespace)| ApiEvent::Namespace {
                name: name.clone(),
                is_open: !namespace.opted_out && !namespace.is_observed,
            });
        let watches = Watch::ALL.map(|watch| ApiEvent::Watching {
            watch,
            is_running: true,
        });
        nodes
            .chain(services)
            .chain(slices)
            .chain(pods)
            .chain(config_maps)
            .chain(namespaces)
            .chain(watches)
            .collect()
    }

    /// Sets the pause switch.
    pub fn set_paused(&mut self, value: Option<String>) {
        self.events.push(ApiEvent::Paused(value.clone()));
        self.paused = value;
    }

    /// Returns the watch events since the last call.
    pub fn take_events(&mut self) -> Vec<ApiEvent> {
        std::mem::take(&mut self.events)
    }

    /// What the watch of handed-over pods says about this state of a pod.
    #[must_use]
    pub fn pod_event(pod: &Pod) -> ApiEvent {
        if has_label(pod) {
            ApiEvent::HandedOverPod(Box::new(pod.clone()))
        } else {
            gone(pod)
        }
    }

    /// Returns a new resourceVersion.
    pub fn next_version(&mut self) -> String {
        self.version += 1;
        self.version.to_string()
    }

    /// Changes a Node, and gives it a new version. None: it does not exist.
    pub fn update_node(&mut self, name: &str, change: impl FnOnce(&mut Node)) -> Option<&Node> {
        let version = self.next_version();
        let node = self.nodes.get_mut(name)?;
        change(node);
        node.resource_version = version;
        self.events.push(ApiEvent::Node(node.clone()));
        Some(node)
    }

    /// Changes the pod with this UID, and gives it a new version. None: it does not exist.
    pub fn update_pod(&mut self, uid: &str, change: impl FnOnce(&mut Pod)) -> Option<&Pod> {
        let version = self.next_version();
        let pod = self.pods.get_mut(uid)?;
        let had_label = has_label(pod);
        change(pod);
        pod.resource_version = version;
        if had_label || has_label(pod) {
            self.events.push(Self::pod_event(pod));
        }
        Some(pod)
    }

    /// Removes the pod with this UID, as its kubelet does when the containers have ended.
    pub fn remove_pod(&mut self, uid: &str) {
        let removed = self.pods.remove(uid).filter(has_label);
        self.events.extend(removed.as_ref().map(gone));
    }

    /// Creates or replaces an EndpointSlice. A write that changes nothing causes no event.
    pub fn put_slice(&mut self, slice: EndpointSlice) {
        let old = self
            .slices
            .insert(key(&slice.namespace, &slice.name), slice.clone());
        if old.as_ref() != Some(&slice) {
            self.events.push(ApiEvent::Slice(slice));
        }
    }

    fn try_execute(&mut self, call: &Call) -> Executed {
        match call {
            Call::Read(Read::Ledger) => Ok(Answer::Ledger(self.ledger.clone())),
            Call::Read(Read::Node { name }) => get(&self.nodes, name).map(answer_with),
            Call::Read(Read::PodsOn { node }) => Ok(self.list_pods(|pod| pod.node == *node)),
            Call::Read(Read::PodsIn { namespace, hashes }) => Ok(self.list_pods(|pod| {
                let is_selected = pod.template_hash().is_some_and(|hash| hashes.contains(hash));
                pod.id.namespace == *namespace && (hashes.is_empty() || is_selected)
            })),
            Call::Read(Read::PendingPods { namespace }) => Ok(self.list_pods(|pod| {
                pod.id.namespace == *namespace && !(pod.ready || pod.marked || pod.finished)
            })),
            Call::Read(Read::Namespace { name }) => {
                get(&self.namespaces, name).map(|namespace| Answer::Namespace {
                    opted_out: namespace.opted_out,
                    is_observed: namespace.is_observed,
                    releases: namespace.releases,
                    labels: [("kubernetes.io/metadata.name".to_owned(), name.clone())].into(),
                })
            }
            Call::Read(Read::Leases | Read::CachedLeases) => {
                Ok(Answer::Leases(self.leases.values().cloned().collect()))
            }
            Call::Read(Read::KubeletLease { node }) => {
                get(&self.heartbeats, node).map(|_| self.list_heartbeats(|name| name == node))
            }
            Call::Read(Read::KubeletLeases) => Ok(self.list_heartbeats(|_| true)),
            Call::Read(Read::Heartbeat { node }) => Ok(self.list_heartbeats(|name| name == node)),
            Call::Read(Read::RunningPods { hashes }) => Ok(self.list_pods(|pod| {
                (pod.ready || pod.marked) && pod.template_hash().is_some_and(|hash| hashes.contains(hash))
            })),
            Call::Read(Read::Driver { name }) => {
                require(self.drivers.contains(name), Rejection::Missing).map(|()| Answer::Nothing)
            }
            Call::Read(Read::Attachments { node }) => Ok(Answer::Attachments(
                get(&self.attachments, node).unwrap_or_default(),
            )),
            Call::ChangeNode {
                node,
                uid,
                resource_version,
                change,
            } => self.change_node(node, uid, resource_version, change),
            Call::Force {
                pod,
                resource_version,
            } => self.force(pod, resource_version),
            Call::FailPod {
                pod,
                resource_version,
                ..
            } => self.fail(pod, resource_version),
            Call::ReleaseLease {
                lease,
                resource_version,
            } => self.vacate_lease(lease, resource_version),
            Call::Read(Read::Claim { namespace, name }) => {
                let key = key(namespace, name);
                let shared = get(&self.claims, &key)?;
                let volume = self.volumes.contains_key(&key).then_some(key);
                Ok(Answer::Claim {
                    shared,
                    is_mixed: false,
                    volume,
                })
            }
            Call::Read(Read::Volume { name }) => get(&self.volumes, name).map(Answer::Volume),
            Call::Read(Read::ReplicaSet { namespace, name })
            | Call::Read(Read::ReplicationController { namespace, name }) => {
                get(&self.replica_sets, &key(namespace, name)).map(Answer::ReplicaSet)
            }
            Call::Read(Read::Deployment { namespace, name } | Read::Rollout { namespace, name }) => {
                get(&self.deployments, &key(namespace, name)).map(Answer::Deployment)
            }
            Call::Read(Read::Job { namespace, name }) => {
                get(&self.jobs, &key(namespace, name)).map(Answer::Job)
            }
            Call::Ledger {
                resource_version,
                ledger,
                history,
            } => self.write_ledger(resource_version, ledger, history.clone()),
            Call::Taints {
                node,
                uid,
                resource_version,
                taints,
            } => self.write_taints(node, uid, resource_version, taints),
            Call::Slice {
                namespace,
                name,
                endpoints,
            } => self.patch_slice(&key(namespace, name), endpoints),
            Call::Mark {
                pod,
                ready_in,
                with_containers,
                ..
            } => self.mark(pod, *ready_in, *with_containers),
            Call::Restore {
                pod,
                resource_version,
                with_containers,
                with_disruption,
                ..
            } => self.restore(pod, resource_version, *with_containers, *with_disruption),
            Call::ChangePod {
                pod,
                resource_version,
                change,
            } => self.change_pod(pod, resource_version, change),
            Call::Delete {
                pod,
                resource_version,
                ..
            } => self.delete(pod, resource_version),
            Call::Evict { pod } => self.evict(pod),
            Call::Condition {
                node, uid, verdict, ..
            } => self.write_condition(node, uid, *verdict),
            Call::Event { .. } => Ok(Answer::Nothing),
        }
    }

    fn list_heartbeats(&self, selects: impl Fn(&str) -> bool) -> Answer {
        let lease = |&renewed_ms| Heartbeat {
            renewed_ms,
            duration_s: 40,
        };
        let leases = self.heartbeats.iter().filter(|(node, _)| selects(node));
        Answer::Heartbeats(leases.map(|(node, at)| (node.clone(), lease(at))).collect())
    }

    fn list_pods(&self, selects: impl Fn(&Pod) -> bool) -> Answer {
        Answer::Pods(self.pods.values().filter(|pod| selects(pod)).cloned().collect())
    }

    /// The pod with this namespace and name. It may have another UID.
    fn pod_named(&self, id: &PodRef) -> Executed<&Pod> {
        let has_name = |pod: &&Pod| (&pod.id.namespace, &pod.id.name) == (&id.namespace, &id.name);
        let same = self.pods.get(&id.uid).filter(has_name);
        same.or_else(|| self.pods.values().find(has_name))
            .ok_or(Rejection::Missing)
    }

    fn require_version(&self, id: &PodRef, version: &str) -> Executed<()> {
        let pod = self.pod_named(id)?;
        require(
            pod.id == *id && pod.resource_version == version,
            Rejection::Conflict,
        )
    }

    /// Changes a pod, and answers with its new state.
    fn patch_pod(&mut self, id: &PodRef, change: impl FnOnce(&mut Pod)) -> Executed {
        let pod = self.update_pod(&id.uid, change).ok_or(Rejection::Missing)?;
        Ok(Answer::Pod(Box::new(pod.clone())))
    }

    fn vacate_lease(&mut self, name: &LeaseName, version: &str) -> Executed {
        let next_version = self.next_version();
        let lease = self.leases.get_mut(name).ok_or(Rejection::Missing)?;
        require(lease.resource_version == version, Rejection::Conflict)?;
        (lease.holder, lease.resource_version) = (String::new(), next_version);
        Ok(Answer::Nothing)
    }

    fn write_ledger(&mut self, version: &str, ledger: &Ledger, history: Option<String>) -> Executed {
        require(self.ledger.resource_version == version, Rejection::Conflict)?;
        self.ledger = LedgerObject {
            resource_version: self.next_version(),
            text: Some(ledger.text()),
            history: history.or(self.ledger.history.take()),
        };
        self.events.push(ApiEvent::Ledger(self.ledger.clone()));
        Ok(Answer::Ledger(self.ledger.clone()))
    }

    fn write_taints(&mut self, name: &str, uid: &str, version: &str, taints: &[Taint]) -> Executed {
        let node = get(&self.nodes, name)?;
        require(
            node.uid == uid && node.resource_version == version,
            Rejection::Conflict,
        )?;
        let (ours, others): (Vec<&Taint>, Vec<&Taint>) = taints.iter().partition(|taint| taint.is_ours());
        require(
            node.taints.iter().filter(|taint| !taint.is_ours()).eq(others)
                && ours
                    .iter()
                    .all(|taint| [names::NO_SCHEDULE, names::PREFER_NO_SCHEDULE].contains(&&*taint.effect)),
            Rejection::Invalid("admission: only our own taints, and none that evicts"),
        )?;
        if node.taints == taints {
            // A write that changes nothing leaves the version as it is.
            return Ok(answer_with(node));
        }
        let node = self.update_node(name, |node| {
            node.taints = taints.to_vec();
            node.is_withdrawn &= taints.iter().any(Taint::allows_withdrawal);
        });
        node.cloned().map(answer_with).ok_or(Rejection::Missing)
    }

    fn change_node(&mut self, name: &str, uid: &str, version: &str, change: &NodeChange) -> Executed {
        let node = get(&self.nodes, name)?;
        require(
            node.uid == uid && node.resource_version == version,
            Rejection::Conflict,
        )?;
        let is_dead = node.own_taint(OwnTaint::Dead).is_some();
        let is_admitted = match change {
            NodeChange::Fence { fence, .. } => fence.is_none() || is_dead,
            NodeChange::Untaint { .. } => true,
            NodeChange::Label { taints, is_withdrawn } => {
                !is_withdrawn
                    || taints
                        .as_ref()
                        .unwrap_or(&node.taints)
                        .iter()
                        .any(Taint::allows_withdrawal)
            }
            NodeChange::Request { request, .. } => request.is_none() || is_dead || node.fence.is_some(),
            NodeChange::SetReadyUnknown { .. } => node.fence.is_some(),
        };
        require(
            is_admitted,
            Rejection::Invalid("admission: only a dead Node is fenced, and only a tainted one is withdrawn"),
        )?;
        let node = self.update_node(name, |node| match change {
            NodeChange::Fence { taints, fence } => (node.taints, node.fence) = (taints.clone(), *fence),
            NodeChange::Untaint { taints } => node.taints.clone_from(taints),
            NodeChange::Label { taints, is_withdrawn } => {
                node.taints = taints.clone().unwrap_or_else(|| node.taints.clone());
                node.is_withdrawn = *is_withdrawn;
            }
            NodeChange::Request { request, .. } => node.fence_wanted = *request,
            NodeChange::SetReadyUnknown { .. } => node.is_lost = true,
        });
        node.cloned().map(answer_with).ok_or(Rejection::Missing)
    }

    fn force(&mut self, id: &PodRef, version: &str) -> Executed {
        self.require_version(id, version)?;
        require(
            self.pod_named(id)?.marked,
            Rejection::Invalid("admission: only a marked pod is forced"),
        )?;
        if self.finalizers.contains(&id.uid) {
            self.update_pod(&id.uid, |pod| {
                (pod.terminating, pod.is_forced, pod.has_finalizer) = (true, true, true);
            });
        } else {
            self.remove_pod(&id.uid);
        }
        Ok(Answer::Nothing)
    }

    fn fail(&mut self, id: &PodRef, version: &str) -> Executed {
        self.require_version(id, version)?;
        let pod = self.pod_named(id)?;
        require(
            pod.marked && (!self.refuses_early_failure || (pod.is_forced && pod.has_finalizer)),
            Rejection::Invalid("admission: phase"),
        )?;
        self.patch_pod(id, |pod| (pod.finished, pod.is_failed_by_steward) = (true, true))
    }

    fn write_condition(&mut self, name: &str, uid: &str, verdict: Verdict) -> Executed {
        require(get(&self.nodes, name)?.uid == uid, OTHER_UID)?;
        let (reason, _) = reachable_condition(verdict);
        self.update_node(name, |node| node.reachable = Some(reason.to_owned()));
        Ok(Answer::Nothing)
    }

    fn patch_slice(&mut self, key: &str, endpoints: &BTreeMap<usize, String>) -> Executed {
        let mut slice = get(&self.slices, key)?;
        for (&position, node) in endpoints {
            match slice.endpoints.get_mut(position) {
                Some(Some(endpoint)) if endpoint.node == *node => {
                    endpoint.ready = false;
                    endpoint.serving = false;
                }
                _ => return Err(Rejection::Conflict),
            }
        }
        self.put_slice(slice.clone());
        Ok(Answer::Slice(slice))
    }

    fn mark(&mut self, id: &PodRef, ready_in: Option<BootId>, with_containers: bool) -> Executed {
        require(self.pod_named(id)?.id == *id, OTHER_UID)?;
        self.patch_pod(id, |pod| {
            (pod.marked, pod.ready, pod.ready_in) = (true, false, ready_in);
            pod.containers_marked |= with_containers;
        })
    }

    fn restore(
        &mut self,
        id: &PodRef,
        version: &str,
        with_containers: bool,
        with_disruption: bool,
    ) -> Executed {
        self.require_version(id, version)?;
        require(
            !self.refuses_restores,
            Rejection::Invalid("admission: a policy of the user"),
        )?;
        require(
            !self.pod_named(id)?.has_unready_part,
            Rejection::Invalid("admission: a container or a readiness gate is not ready"),
        )?;
        self.patch_pod(id, |pod| {
            (pod.ready, pod.ready_in) = (true, None);
            pod.containers_marked &= !with_containers;
            pod.marked &= !with_disruption;
        })
    }

    fn change_pod(&mut self, id: &PodRef, version: &str, change: &PodChange) -> Executed {
        if matches!(change, PodChange::LowerCost | PodChange::Nudge { .. }) {
            require(self.pod_named(id)?.id == *id, OTHER_UID)?;
        } else {
            self.require_version(id, version)?;
        }
        self.patch_pod(id, |pod| match change {
            PodChange::HandOver { deployment, handover } => {
                (pod.owner, pod.handover) = (Some(deployment.clone()), Some(handover.clone()));
            }
            PodChange::GiveBack { owner, cost, .. } => {
                (pod.owner, pod.handover) = (Some(owner.clone()), None);
                match cost {
                    CostChange::None => {}
                    CostChange::Lower => pod.deletion_cost = Some(names::SURPLUS_COST.to_owned()),
                    CostChange::Remove => pod.deletion_cost = None,
                }
            }
            PodChange::LowerCost => pod.deletion_cost = Some(names::SURPLUS_COST.to_owned()),
            PodChange::RemoveCost => pod.deletion_cost = None,
            PodChange::Nudge { .. } => {}
        })
    }

    fn delete(&mut self, id: &PodRef, version: &str) -> Executed {
        self.require_version(id, version)?;
        self.update_pod(&id.uid, |pod| pod.terminating = true);
        Ok(Answer::Nothing)
    }

    /// The writer takes the 429 of a PodDisruptionBudget for a conflict.
    fn evict(&mut self, id: &PodRef) -> Executed {
        let pod = self.pod_named(id)?;
        require(pod.id == *id, Rejection::Conflict)?;
        if let Some(set) = replica_set_key(pod)
            && let Some(&min_available) = self.disruption_budgets.get(&set)
        {
            let others = self.pods.values().filter(|other| {
                other.id != *id
                    && other.ready
                    && !other.terminating
                    && replica_set_key(other).as_ref() == Some(&set)
            });
            require(others.count() >= min_available, Rejection::Conflict)?;
        }
        self.update_pod(&id.uid, |pod| pod.terminating = true);
        Ok(Answer::Nothing)
    }
}

fn get<T: Clone>(objects: &BTreeMap<String, T>, key: &str) -> Executed<T> {
    objects.get(key).cloned().ok_or(Rejection::Missing)
}

fn answer_with(node: Node) -> Answer {
    Answer::Node(Box::new(node))
}

fn require(holds: bool, otherwise: Rejection) -> Executed<()> {
    if holds { Ok(()) } else { Err(otherwise) }
}

/// Whether the pod has the label [`names::HANDED_OVER`].
fn has_label(pod: &Pod) -> bool {
    pod.handover.is_some() || pod.has_our_cost()
}

fn gone(pod: &Pod) -> ApiEvent {
    ApiEvent::HandedOverPodGone {
        node: pod.node.clone(),
        uid: pod.id.uid.clone(),
    }
}

/// The key of the ReplicaSet that made a pod. A handover does not change the labels that a budget selects.
fn replica_set_key(pod: &Pod) -> Option<String> {
    Some(key(&pod.id.namespace, &pod.own_controller()?.name))
}
