//! The reads of a steward. All that a new one needs is in this file: its variant, its path and its answer.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::DeserializeOwned;

use crate::http::{config_map, lease_path, namespaced, node_path, segment};
use crate::objects::job::Job;
use crate::objects::lease::{Heartbeat, LIST_PATH, Lease, NODE_LEASES};
use crate::objects::ledger::LedgerObject;
use crate::objects::{
    Attachment, Deployment, EndpointSlice, Labels, Node, Pod, Releases, ReplicaSet, TEMPLATE_HASH, Volume,
    WorkloadKind,
};
use crate::scope::Scope;
use crate::view::{
    AttachmentView, ClaimView, ConfigMapView, DeploymentView, JobView, LeaseView, NamespaceView, NodeView,
    Page, PodView, ReplicaSetView, RolloutView, VolumeView,
};
use detector_core::names;

/// One object or list.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Read {
    /// The ledger.
    Ledger,
    /// A Node.
    Node {
        /// Its name.
        name: String,
    },
    /// The pods with this `spec.nodeName`.
    PodsOn {
        /// Name of the Node.
        node: String,
    },
    /// The pods of a namespace.
    PodsIn {
        /// Name of the namespace.
        namespace: String,
        /// Unless this is empty, only the pods that have one of these values in [`TEMPLATE_HASH`].
        hashes: BTreeSet<String>,
    },
    /// The pods of a namespace that have the phase `Pending`.
    PendingPods {
        /// Name of the namespace.
        namespace: String,
    },
    /// The pods with the phase `Running` that have one of these values in [`TEMPLATE_HASH`].
    RunningPods {
        /// The values.
        hashes: BTreeSet<String>,
    },
    /// The Leases that the kubelets renew.
    KubeletLeases,
    /// The same list with the Lease of only one kubelet. Unlike [`Self::KubeletLease`], it needs no permission of its own.
    Heartbeat {
        /// Name of the Node.
        node: String,
    },
    /// The Leases of all leader elections.
    Leases,
    /// The same from the API server's cache, which also answers while etcd elects a new leader. They may be out of date.
    CachedLeases,
    /// A namespace.
    Namespace {
        /// Its name.
        name: String,
    },
    /// A PersistentVolumeClaim.
    Claim {
        /// Its namespace.
        namespace: String,
        /// Its name.
        name: String,
    },
    /// A PersistentVolume.
    Volume {
        /// Its name.
        name: String,
    },
    /// A CSIDriver. Only its existence matters.
    Driver {
        /// Its name.
        name: String,
    },
    /// The VolumeAttachments of a node. The API server cannot select them, so it sends all.
    Attachments {
        /// Name of the Node.
        node: String,
    },
    /// The Lease that the kubelet of a node renews.
    KubeletLease {
        /// Name of the Node.
        node: String,
    },
    /// A ReplicationController.
    ReplicationController {
        /// Its namespace.
        namespace: String,
        /// Its name.
        name: String,
    },
    /// A ReplicaSet.
    ReplicaSet {
        /// Its namespace.
        namespace: String,
        /// Its name.
        name: String,
    },
    /// A Deployment.
    Deployment {
        /// Its namespace.
        namespace: String,
        /// Its name.
        name: String,
    },
    /// An Argo Rollout.
    Rollout {
        /// Its namespace.
        namespace: String,
        /// Its name.
        name: String,
    },
    /// A Job.
    Job {
        /// Its namespace.
        namespace: String,
        /// Its name.
        name: String,
    },
}

/// Content of the answer to a successful call.
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// The answer has no content that matters.
    Nothing,
    /// The ledger.
    Ledger(LedgerObject),
    /// A Node.
    Node(Box<Node>),
    /// A list of pods.
    Pods(Vec<Pod>),
    /// A namespace.
    Namespace {
        /// Whether the namespace has the annotation `remediation: off`.
        opted_out: bool,
        /// Whether an option limits the remediation to other namespaces.
        is_observed: bool,
        /// The pods that may be released.
        releases: Releases,
        /// Its labels.
        labels: Labels,
    },
    /// A list of Leases.
    Leases(Vec<Lease>),
    /// A claim.
    Claim {
        /// Whether several nodes can use the claim at once, by each of its access modes.
        shared: bool,
        /// Whether it has `ReadWriteMany` beside a mode for one node.
        is_mixed: bool,
        /// Name of its PersistentVolume. None: it has none yet.
        volume: Option<String>,
    },
    /// A PersistentVolume.
    Volume(Volume),
    /// The VolumeAttachments of one node.
    Attachments(Vec<Attachment>),
    /// The Lease of each kubelet, by the name of its Node.
    Heartbeats(BTreeMap<String, Heartbeat>),
    /// A ReplicaSet or a ReplicationController.
    ReplicaSet(ReplicaSet),
    /// A Deployment or a Rollout.
    Deployment(Deployment),
    /// A Job.
    Job(Job),
    /// An EndpointSlice after a write.
    Slice(EndpointSlice),
    /// A pod after a write.
    Pod(Box<Pod>),
}

impl Read {
    /// The read of a workload. None: stewards read none of this kind.
    #[must_use]
    pub fn workload(kind: WorkloadKind, namespace: String, name: String) -> Option<Self> {
        Some(match kind {
            WorkloadKind::ReplicaSet => Self::ReplicaSet { namespace, name },
            WorkloadKind::ReplicationController => Self::ReplicationController { namespace, name },
            WorkloadKind::Deployment => Self::Deployment { namespace, name },
            WorkloadKind::Rollout => Self::Rollout { namespace, name },
            WorkloadKind::Job => Self::Job { namespace, name },
            _ => return None,
        })
    }

    /// The Node with this name.
    #[must_use]
    pub fn node(name: &str) -> Self {
        Self::Node {
            name: name.to_owned(),
        }
    }

    /// The pods on this node.
    #[must_use]
    pub fn pods_on(node: &str) -> Self {
        Self::PodsOn {
            node: node.to_owned(),
        }
    }

    /// All pods of this namespace.
    #[must_use]
    pub fn pods_in(namespace: &str) -> Self {
        Self::PodsIn {
            namespace: namespace.to_owned(),
            hashes: BTreeSet::new(),
        }
    }

    /// The namespace with this name.
    #[must_use]
    pub fn namespace(name: &str) -> Self {
        Self::Namespace {
            name: name.to_owned(),
        }
    }

    /// The claim with this namespace and name.
    #[must_use]
    pub fn claim(namespace: &str, name: &str) -> Self {
        Self::Claim {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        }
    }

    /// The PersistentVolume with this name.
    #[must_use]
    pub fn volume(name: &str) -> Self {
        Self::Volume {
            name: name.to_owned(),
        }
    }

    /// Path and query of the request.
    #[must_use]
    pub fn path(&self) -> String {
        match self {
            Self::Ledger => config_map(names::LEDGER),
            Self::Node { name } => node_path(name),
            Self::PodsOn { node } => format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{}", segment(node)),
            Self::PodsIn { namespace, hashes } if hashes.is_empty() => {
                format!("/api/v1/namespaces/{}/pods", segment(namespace))
            }
            Self::PodsIn { namespace, hashes } => {
                format!("{}?{}", Self::pods_in(namespace).path(), hash_selector(hashes))
            }
            Self::PendingPods { namespace } => {
                Self::pods_in(namespace).path() + "?fieldSelector=status.phase%3DPending"
            }
            Self::RunningPods { hashes } => format!(
                "/api/v1/pods?fieldSelector=status.phase%3DRunning&{}",
                hash_selector(hashes)
            ),
            Self::KubeletLeases => format!("/apis/coordination.k8s.io/v1/namespaces/{NODE_LEASES}/leases"),
            Self::Heartbeat { node } => format!(
                "{}?fieldSelector=metadata.name%3D{}",
                Self::KubeletLeases.path(),
                segment(node)
            ),
            Self::Leases => LIST_PATH.to_owned(),
            Self::CachedLeases => format!("{LIST_PATH}&resourceVersion=0"),
            Self::Namespace { name } => format!("/api/v1/namespaces/{}", segment(name)),
            Self::Claim { namespace, name } => {
                namespaced("api/v1", namespace, "persistentvolumeclaims", name)
            }
            Self::Volume { name } => format!("/api/v1/persistentvolumes/{}", segment(name)),
            Self::Driver { name } => format!("/apis/storage.k8s.io/v1/csidrivers/{}", segment(name)),
            Self::Attachments { .. } => String::from("/apis/storage.k8s.io/v1/volumeattachments"),
            Self::KubeletLease { node } => lease_path(NODE_LEASES, node),
            Self::ReplicationController { namespace, name } => {
                namespaced("api/v1", namespace, "replicationcontrollers", name)
            }
            Self::ReplicaSet { namespace, name } => {
                namespaced("apis/apps/v1", namespace, "replicasets", name)
            }
            Self::Deployment { namespace, name } => {
                namespaced("apis/apps/v1", namespace, "deployments", name)
            }
            Self::Rollout { namespace, name } => {
                namespaced("apis/argoproj.io/v1alpha1", namespace, "rollouts", name)
            }
            Self::Job { namespace, name } => namespaced("apis/batch/v1", namespace, "jobs", name),
        }
    }

    /// Name of the object, for logs.
    pub(crate) fn object_name(&self) -> String {
        match self {
            Self::Ledger => String::from("ledger"),
            Self::Leases | Self::CachedLeases => String::from("leases"),
            Self::RunningPods { .. } => String::from("pods"),
            Self::KubeletLeases => NODE_LEASES.to_owned(),
            Self::Attachments { .. } => String::from("volumeattachments"),
            Self::KubeletLease { node } | Self::Heartbeat { node } => format!("{NODE_LEASES}/{node}"),
            Self::Node { name }
            | Self::PodsOn { node: name }
            | Self::PodsIn { namespace: name, .. }
            | Self::PendingPods { namespace: name }
            | Self::Namespace { name }
            | Self::Volume { name }
            | Self::Driver { name } => name.clone(),
            Self::Claim { namespace, name }
            | Self::ReplicationController { namespace, name }
            | Self::ReplicaSet { namespace, name }
            | Self::Job { namespace, name }
            | Self::Rollout { namespace, name }
            | Self::Deployment { namespace, name } => format!("{namespace}/{name}"),
        }
    }

    /// Decodes the body of a successful answer.
    pub(crate) fn decode(&self, body: &[u8], scope: &Scope) -> Result<Answer, String> {
        Ok(match self {
            Self::Ledger => Answer::Ledger(parse::<ConfigMapView>(body)?.ledger()),
            Self::Node { .. } => Answer::Node(Box::new(parse::<NodeView>(body)?.node(scope))),
            Self::PodsOn { .. }
            | Self::PodsIn { .. }
            | Self::PendingPods { .. }
            | Self::RunningPods { .. } => {
                Answer::Pods(items(body)?.map(|view: PodView| view.pod()).collect())
            }
            Self::Leases | Self::CachedLeases => {
                Answer::Leases(items(body)?.map(|view: LeaseView| view.lease()).collect())
            }
            Self::KubeletLeases | Self::Heartbeat { .. } => {
                let named = |view: LeaseView| (view.metadata.name.clone(), view.heartbeat());
                Answer::Heartbeats(items(body)?.map(named).collect())
            }
            Self::Namespace { .. } => {
                let namespace = parse::<NamespaceView>(body)?;
                Answer::Namespace {
                    opted_out: namespace.opted_out(),
                    is_observed: scope.observes_namespace(namespace.labels()),
                    releases: match (scope.releases_pods, namespace.releases_pods()) {
                        (false, _) => Releases::Off,
                        (true, false) => Releases::AnnotatedPods,
                        (true, true) => Releases::AllPods,
                    },
                    labels: namespace.metadata.labels,
                }
            }
            Self::Claim { .. } => {
                let claim = parse::<ClaimView>(body)?;
                Answer::Claim {
                    shared: claim.shared(),
                    is_mixed: claim.is_mixed(),
                    volume: claim.volume(),
                }
            }
            Self::Volume { .. } => Answer::Volume(parse::<VolumeView>(body)?.volume()),
            Self::Driver { .. } => Answer::Nothing,
            Self::Attachments { node } => Answer::Attachments(
                items(body)?
                    .filter_map(|view: AttachmentView| view.on(node))
                    .collect(),
            ),
            Self::KubeletLease { node } => {
                Answer::Heartbeats([(node.clone(), parse::<LeaseView>(body)?.heartbeat())].into())
            }
            Self::ReplicaSet { .. } | Self::ReplicationController { .. } => {
                Answer::ReplicaSet(parse::<ReplicaSetView>(body)?.replica_set())
            }
            Self::Rollout { .. } => Answer::Deployment(parse::<RolloutView>(body)?.deployment()),
            Self::Deployment { .. } => Answer::Deployment(parse::<DeploymentView>(body)?.deployment()),
            Self::Job { .. } => Answer::Job(parse::<JobView>(body)?.job()),
        })
    }
}

fn hash_selector(hashes: &BTreeSet<String>) -> String {
    let values = Vec::from_iter(hashes.iter().map(|hash| segment(hash)));
    format!("labelSelector={TEMPLATE_HASH}+in+%28{}%29", values.join("%2C"))
}

pub(crate) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, String> {
    serde_json::from_slice(body).map_err(|error| format!("invalid object: {error}"))
}

fn items<T: DeserializeOwned>(body: &[u8]) -> Result<impl Iterator<Item = T>, String> {
    Ok(parse::<Page<T>>(body)?.items.into_iter())
}
